//! Prepared queries: lookups of services that operators define once and clients execute by name.
//!
//! ```text
//! client's JSON ──▶ PreparedQueryDefinition ──▶ canonical JSON, in the log and in snapshots
//! name ──▶ query with this name, or template with the longest matching prefix ──▶ rendered query
//! ```
//!
//! Invalid definitions are rejected when they are written. Error texts that scripts may depend on
//! are Consul's.

mod schema;
mod template;

use std::{sync::Arc, time::Duration};

use primitives::duration;
use serde::{Deserialize, Serialize};
use topology::Datacenter;

pub use template::TemplateError;

use crate::{
    acl::Secret,
    catalog::{CheckStatus, Selection, StrMap, Text},
    error::RpcError,
    json_record::ignored::IgnoredFields,
};
use template::QueryTemplate;

/// Maximum length of a definition as JSON, in bytes.
pub const DEFINITION_LEN_MAX: usize = 64 * 1024;

/// The only supported type of template.
const NAME_PREFIX_MATCH: &str = "name_prefix_match";

#[derive(Debug, Clone)]
pub struct PreparedQueryDefinition {
    fields: QueryFields,
    /// Canonical JSON: compact, with a fixed order of fields.
    body: Text,
    dns_ttl: Option<Duration>,
    template: Option<Arc<QueryTemplate>>,
}

/// What a prepared query looks up.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct QuerySpec {
    pub service: Text,
    /// Applies instead of the client's token, if it is not empty.
    pub token: Secret,
    pub selection: Selection,
    /// Number of other datacenters to try, the nearest first.
    pub nearest: usize,
    /// Further datacenters to try, in this order.
    pub datacenters: Vec<Datacenter>,
    /// How long DNS clients may cache the answer; `None` if the query does not specify it.
    pub dns_ttl: Option<Duration>,
    /// The TTL as written in the definition.
    pub dns_ttl_text: String,
}

/// Consul's JSON format.
#[derive(Serialize)]
#[serde(rename_all = "PascalCase")]
struct PreparedQueryView<'a> {
    #[serde(rename = "ID")]
    id: &'a str,
    #[serde(flatten)]
    fields: &'a QueryFields,
    create_index: u64,
    modify_index: u64,
}

/// The fields of a definition, with Consul's names.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
struct QueryFields {
    /// Not part of the stored JSON: the state stores it separately.
    #[serde(rename = "ID", skip_serializing)]
    id: String,
    name: String,
    session: String,
    token: Secret,
    template: QueryTemplateFields,
    service: QueryServiceFields,
    #[serde(rename = "DNS")]
    dns: QueryDnsFields,
}

#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
struct QueryTemplateFields {
    #[serde(rename = "Type")]
    kind: String,
    regexp: String,
    remove_empty_tags: bool,
}

#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
struct QueryServiceFields {
    service: String,
    failover: QueryFailoverFields,
    only_passing: bool,
    #[serde(rename = "IgnoreCheckIDs")]
    ignore_check_ids: Option<Vec<String>>,
    near: String,
    tags: Option<Vec<String>>,
    node_meta: Option<StrMap>,
    service_meta: Option<StrMap>,
    connect: bool,
}

#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
struct QueryFailoverFields {
    nearest_n: i64,
    datacenters: Option<Vec<String>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    targets: Option<Vec<QueryTargetFields>>,
}

#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
struct QueryTargetFields {
    #[serde(skip_serializing_if = "String::is_empty")]
    peer: String,
    /// Only read to reject it.
    #[serde(skip_serializing_if = "String::is_empty")]
    service: String,
    datacenter: String,
}

#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default)]
struct QueryDnsFields {
    #[serde(rename = "TTL")]
    ttl: String,
}

impl PreparedQueryDefinition {
    /// Parses and validates a client's definition. `is_new`: the query is being created, so it must
    /// not contain an ID.
    pub fn parse(text: &str, is_new: bool) -> Result<Self, RpcError> {
        let mut fields: QueryFields =
            schema::parse(text, &IgnoredFields::default()).map_err(undecoded)?;
        if is_new && !fields.id.is_empty() {
            let reason = "ID must be empty when creating a new prepared query";
            return Err(RpcError::Failed(reason.to_owned()));
        }
        fields.id.clear();
        Self::from_fields(fields)
    }

    /// Adds the fields of a client's definition that have no effect to `ignored`, which has the parameters of its request.
    /// Fails if ignoring one of them would do harm.
    pub fn check_fields(text: &str, ignored: &IgnoredFields) -> Result<(), RpcError> {
        schema::parse(text, ignored).map(drop).map_err(undecoded)
    }

    /// Restores a definition from storage; `None` if this version can't parse it.
    pub fn from_stored(body: &Text) -> Option<Self> {
        Self::from_fields(serde_json::from_str(body).ok()?).ok()
    }

    fn from_fields(fields: QueryFields) -> Result<Self, RpcError> {
        let invalid =
            |reason: String| RpcError::Failed(format!("Invalid prepared query: {reason}"));
        let is_template = !fields.template.kind.is_empty();
        if fields.name.is_empty() && !is_template && fields.session.is_empty() {
            return Err(invalid("Must be bound to a session".to_owned()));
        }
        let template = compile_template(&fields)
            .map_err(|error| RpcError::Failed(format!("failed compiling template: {error}")))?;
        fields.service.check().map_err(invalid)?;
        let dns_ttl = parse_ttl(&fields.dns.ttl).map_err(invalid)?;
        let body = serde_json::to_string(&fields).map_err(|error| invalid(error.to_string()))?;
        if body.len() > DEFINITION_LEN_MAX {
            return Err(RpcError::TooLarge(format!(
                "Invalid prepared query: {} bytes are too many, max: {DEFINITION_LEN_MAX}",
                body.len()
            )));
        }
        Ok(Self { fields, body: body.into(), dns_ttl, template: template.map(Arc::new) })
    }

    /// Returns the name. It is empty for a template that matches every name, and for a query that is
    /// only executed by its ID.
    pub fn name(&self) -> &str {
        &self.fields.name
    }

    /// Returns the ID of the session that the query ends with; empty if there is none.
    pub fn session(&self) -> &str {
        &self.fields.session
    }

    /// Tells whether it applies to all names that start with its own.
    pub fn is_template(&self) -> bool {
        self.template.is_some()
    }

    /// Returns the canonical JSON for [`PreparedQueryDefinition::from_stored`].
    pub fn body(&self) -> &Text {
        &self.body
    }

    /// Returns the definition for clients that must not see its token.
    pub fn without_token(&self) -> Self {
        let mut shown = self.clone();
        if !shown.fields.token.is_empty() {
            shown.fields.token = Secret::new("<hidden>");
        }
        shown
    }

    /// Returns the query for a name and an agent in a LAN segment; empty for the default one. Variables
    /// of a template are replaced.
    pub fn render(&self, name: &str, segment: &str) -> Result<Self, RpcError> {
        let Some(template) = &self.template else { return Ok(self.clone()) };
        let mut fields = self.fields.clone();
        let failed = |error: TemplateError| {
            RpcError::Failed(format!("prepared query {:?}: {error}", self.fields.name))
        };
        template.render(&mut fields.service, name, &self.fields.name, segment).map_err(failed)?;
        if self.fields.template.remove_empty_tags
            && let Some(tags) = &mut fields.service.tags
        {
            tags.retain(|tag| !tag.is_empty());
        }
        Ok(Self { fields, ..self.clone() })
    }

    /// Returns what to look up. Templates must be rendered first.
    pub fn spec(&self) -> QuerySpec {
        let query = &self.fields.service;
        let failover = &query.failover;
        let texts = |all: &Option<Vec<String>>| -> Vec<Text> {
            all.iter().flatten().map(|text| text.as_str().into()).collect()
        };
        let (without, with): (Vec<Text>, Vec<Text>) =
            texts(&query.tags).into_iter().partition(|tag| tag.starts_with('!'));
        let selection = Selection {
            node_meta: query.node_meta.clone().unwrap_or_default(),
            service_meta: query.service_meta.clone().unwrap_or_default(),
            tags: with,
            without_tags: without.iter().map(|tag| tag[1..].into()).collect(),
            near: query.near.as_str().into(),
            worst_status: Some(if query.only_passing {
                CheckStatus::Passing
            } else {
                CheckStatus::Warning
            }),
            ignored_checks: texts(&query.ignore_check_ids),
            connect: query.connect,
            ..Selection::default()
        };
        let targets = failover.targets.iter().flatten().map(|target| &target.datacenter);
        let datacenters = failover.datacenters.iter().flatten().chain(targets);
        QuerySpec {
            service: query.service.as_str().into(),
            token: self.fields.token.clone(),
            selection,
            nearest: usize::try_from(failover.nearest_n).unwrap_or(0),
            // A template may produce an invalid datacenter name, which is ignored.
            datacenters: datacenters.filter_map(|name| Datacenter::new(name).ok()).collect(),
            dns_ttl: self.dns_ttl,
            dns_ttl_text: self.fields.dns.ttl.clone(),
        }
    }

    /// Returns Consul's JSON.
    pub fn to_json(
        &self,
        id: &str,
        create_index: u64,
        modify_index: u64,
    ) -> serde_json::Result<String> {
        serde_json::to_string(&PreparedQueryView {
            id,
            fields: &self.fields,
            create_index,
            modify_index,
        })
    }
}

/// All other fields are derived from the body.
impl PartialEq for PreparedQueryDefinition {
    fn eq(&self, other: &Self) -> bool {
        self.body == other.body
    }
}

impl Eq for PreparedQueryDefinition {}

impl QueryServiceFields {
    fn check(&self) -> Result<(), String> {
        if self.service.is_empty() {
            return Err("Must provide a Service name to query".to_owned());
        }
        let QueryFailoverFields { nearest_n, datacenters, targets } = &self.failover;
        if *nearest_n < 0 {
            return Err(format!("Bad NearestN '{nearest_n}', must be >= 0"));
        }
        let mut named = datacenters.iter().flatten();
        let Some(targets) = targets.as_ref().filter(|targets| !targets.is_empty()) else {
            return named.try_for_each(|name| check_dc(name));
        };
        if *nearest_n > 0 || named.count() > 0 {
            return Err("Targets cannot be populated with NearestN or Datacenters".to_owned());
        }
        targets.iter().try_for_each(|target| match &*target.peer {
            "" if !target.service.is_empty() => Err("Failover.Targets cannot name a Service: use a service-resolver to fail over to another service".to_owned()),
            "" => check_dc(&target.datacenter),
            peer => Err(format!("Failover.Targets names the peer {peer:?}: peering is not supported, name a Datacenter")),
        })
    }
}

/// Rejects invalid datacenter names, except those with template variables.
fn check_dc(name: &str) -> Result<(), String> {
    if name.contains("${") {
        return Ok(());
    }
    Datacenter::new(name).map(drop).map_err(|error| format!("Failover: {error}"))
}

fn undecoded(error: serde_json::Error) -> RpcError {
    RpcError::Bad(format!("Request decode failed: {error}"))
}

fn compile_template(fields: &QueryFields) -> Result<Option<QueryTemplate>, TemplateError> {
    match &*fields.template.kind {
        "" => Ok(None),
        NAME_PREFIX_MATCH => {
            QueryTemplate::compile(&fields.template.regexp, &fields.service).map(Some)
        }
        kind => Err(TemplateError::Kind(kind.to_owned())),
    }
}

/// Parses the TTL for DNS answers.
fn parse_ttl(text: &str) -> Result<Option<Duration>, String> {
    if text.is_empty() {
        return Ok(None);
    }
    if text.starts_with('-') {
        return Err(format!("DNS TTL '{text}', must be >=0"));
    }
    duration::parse(text).map(Some).map_err(|error| format!("Bad DNS TTL '{text}': {error}"))
}

#[cfg(test)]
mod tests;
