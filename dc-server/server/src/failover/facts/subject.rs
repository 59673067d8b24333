//! The requests that failover applies to: lookups of a service and prepared queries.

use std::{borrow::Cow, fmt, time::Duration};

use api::{
    catalog::{
        AnswerFormat, CONSUL_SERVICE, CatalogLookup, LookupSubject, Selection, TargetSelection,
        Text, fold,
    },
    config_entry::SERVICE_RESOLVER,
    drill::TEST_SERVICE,
    filter::without_check_status,
    gateway_mode::GatewayMode,
    prepared_query::QuerySpec,
    rpc::RpcError,
};
use bytes::Bytes;
use primitives::msgpack;
use serde::{Deserialize, Serialize};
use serde_json::Value;
use state::{ReplicatedState, sizes::InstanceFilter, watch::WatchTopic};
use topology::Datacenter;
use uuid::Uuid;

use crate::query::lan_segment;

/// Number of characters of a prepared query's ID that messages show. Whoever knows the whole ID can execute
/// the query.
const QUERY_ID_SHOWN: usize = 8;

/// Everything in a lookup that its decision depends on.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum FailoverSubject {
    Service(ServiceSubject),
    Query {
        /// The name or ID of a query, or a name that matches a template.
        name: Text,
        /// LAN segment of the agent, which a template may contain.
        segment: Text,
        connect: bool,
        /// The mesh gateways that the caller needs to reach other datacenters.
        #[serde(default)]
        gateway: GatewayMode,
    },
}

#[derive(Debug, Clone, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(default)]
pub struct ServiceSubject {
    pub name: Text,
    /// Whether the lookup asks for the proxies of the service instead of its instances.
    pub connect: bool,
    pub target: TargetSelection,
    pub filter: Option<Box<InstanceFilter>>,
    /// Whether the caller rejects instances with warnings.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub passing: bool,
}

/// Returns whether a service belongs to Causeway itself: `consul`, or the test service of drills.
/// Such a service neither needs failover nor holds up a drain.
pub fn is_internal_service(name: &str) -> bool {
    [CONSUL_SERVICE, TEST_SERVICE].iter().any(|own| own.eq_ignore_ascii_case(name))
}

impl FailoverSubject {
    /// All instances of a service.
    pub fn service(name: &Text) -> Self {
        Self::Service(ServiceSubject { name: name.clone(), ..ServiceSubject::default() })
    }

    /// The proxies of a service, or of a target of its discovery chain.
    pub fn proxies(name: &Text, target: TargetSelection) -> Self {
        Self::Service(ServiceSubject {
            name: name.clone(),
            connect: true,
            target,
            ..Default::default()
        })
    }

    /// Returns the subject of a health lookup, with the service name in lower case, or of a prepared query;
    /// `None` for all other lookups, and for health lookups with `no_failover`. It does not check whether the
    /// service has a policy.
    pub fn from_lookup(lookup: &CatalogLookup, state: &ReplicatedState) -> Option<Self> {
        let Selection { connect, no_failover, target, tags, node_meta, filter, .. } =
            &lookup.selection;
        match &lookup.subject {
            LookupSubject::Health { service, passing } if !no_failover => {
                // Ignore conditions on the check status: monitoring uses them to list failing
                // instances, and such a selection must not fail over.
                let expression = without_check_status(filter);
                let is_filtered =
                    !(tags.is_empty() && node_meta.is_empty() && expression.is_empty());
                let filter = is_filtered.then(|| {
                    let tags = tags.clone();
                    let node_meta = node_meta.clone();
                    Box::new(InstanceFilter { tags, node_meta, expression: (*expression).into() })
                });
                let name = fold(service);
                let target = target.clone();
                Some(Self::Service(ServiceSubject {
                    name,
                    connect: *connect,
                    target,
                    filter,
                    passing: *passing,
                }))
            }
            LookupSubject::Query(run) => Some(Self::Query {
                name: run.name.clone(),
                segment: lan_segment::of_node(state.catalog(), &run.agent).into(),
                connect: run.connect,
                gateway: target.gateway,
            }),
            _ => None,
        }
    }

    pub fn with_passing(self, passing: bool) -> Self {
        match self {
            Self::Service(service) => Self::Service(ServiceSubject { passing, ..service }),
            query @ Self::Query { .. } => query,
        }
    }

    pub fn as_service(&self) -> Option<&ServiceSubject> {
        match self {
            Self::Service(service) => Some(service),
            Self::Query { .. } => None,
        }
    }

    /// Returns whether the lookup asks who would answer if the present instances failed.
    pub fn is_standby(&self) -> bool {
        self.as_service().is_some_and(|lookup| lookup.target.standby)
    }

    /// Returns whether a service lookup accepts instances with warnings; `false` for a prepared
    /// query, which has its own rule for checks.
    pub fn accepts_warnings(&self) -> bool {
        self.as_service().is_some_and(|lookup| !lookup.passing)
    }

    pub fn is_connect(&self) -> bool {
        let (Self::Service(ServiceSubject { connect, .. }) | Self::Query { connect, .. }) = self;
        *connect
    }

    /// Returns the total length in bytes of the subject's name, segment, tags and filters. Callers choose
    /// these texts, so the tables that store subjects limit their size by this length.
    pub fn text_len(&self) -> usize {
        match self {
            Self::Service(ServiceSubject { name, filter, .. }) => {
                let texts = filter.iter().flat_map(|filter| {
                    let meta = filter.node_meta.iter().flat_map(|(key, value)| [key, value]);
                    filter.tags.iter().chain(meta).chain([&filter.expression])
                });
                texts.chain([name]).map(|text| text.len()).sum()
            }
            Self::Query { name, segment, .. } => name.len() + segment.len(),
        }
    }

    /// Returns whether the lookup may be answered by other datacenters than a lookup of its whole
    /// service, so that it needs a forecast of its own. Standby lookups, which ask who would answer
    /// if the present instances failed, never get one.
    pub fn needs_own_forecast(&self) -> bool {
        self.as_service().is_none_or(|lookup| {
            !lookup.target.standby
                && *self != Self::service(&lookup.name).with_passing(lookup.passing)
        })
    }

    /// Returns the index of the last change of any resolver for a service lookup, or of any
    /// prepared query for the run of a query.
    pub fn rules_index(&self, state: &ReplicatedState) -> u64 {
        match self {
            Self::Service(_) => state.config_entries().index_of_kind(SERVICE_RESOLVER),
            Self::Query { .. } => state.queries().index(),
        }
    }

    /// Returns the topics that announce changes of the lookup's rules: its resolvers and stored failover, or
    /// its prepared query.
    pub fn topics(&self) -> Vec<WatchTopic> {
        match self {
            Self::Service(service) => {
                let resolvers = WatchTopic::ConfigKind(SERVICE_RESOLVER.into());
                vec![resolvers, WatchTopic::Failover(fold(&service.name))]
            }
            Self::Query { .. } => vec![WatchTopic::Queries],
        }
    }
}

/// Describes how the subject differs from a lookup of all instances, such as `tag primary`.
impl fmt::Display for FailoverSubject {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let ServiceSubject { connect, target, filter, passing, .. } = match self {
            Self::Service(service) => service,
            Self::Query { name, gateway, .. } => {
                let shown = if Uuid::try_parse(name).is_ok() { QUERY_ID_SHOWN } else { name.len() };
                let parts = [format!("prepared query {name:.shown$}")].into_iter();
                return f.write_str(&Vec::from_iter(parts.chain(through(*gateway))).join(", "));
            }
        };

        let mut parts: Vec<String> = connect.then(|| "proxies".to_owned()).into_iter().collect();
        parts.extend(target.subset.iter().map(|subset| format!("subset {subset}")));
        parts.extend(target.dc.iter().map(|dc| format!("preferring {dc}")));
        parts.extend(through(target.gateway));
        if let Some(InstanceFilter { tags, node_meta, expression }) = filter.as_deref() {
            parts.extend(tags.iter().map(|tag| format!("tag {}", tag.escape_debug())));
            parts.extend(
                node_meta.iter().map(|(key, value)| format!("node-meta {key:?}={value:?}")),
            );
            parts.extend((!expression.is_empty()).then(|| format!("filter {expression:?}")));
        }
        parts.extend(passing.then(|| "only passing".to_owned()));
        f.write_str(&parts.join(", "))
    }
}

fn through(mode: GatewayMode) -> Option<String> {
    (mode != GatewayMode::None).then(|| format!("through {} mesh gateways", mode.as_str()))
}

/// Wraps the instances that a query found in the body of its answer. `failovers` is the number of
/// other datacenters that were tried; `sorted` whether the instances are sorted by distance.
pub fn query_body(
    form: AnswerFormat,
    query: &QuerySpec,
    dc: &Datacenter,
    failovers: usize,
    sorted: bool,
    nodes: &Bytes,
) -> Result<Bytes, RpcError> {
    let failed = |error: String| RpcError::Failed(format!("could not encode the answer: {error}"));
    if form == AnswerFormat::Json {
        let service = Value::from(&*query.service);
        let ttl = Value::from(&*query.dns_ttl_text);
        let before = format!("{{\"Service\":{service},\"Nodes\":");
        let after = format!(
            ",\"DNS\":{{\"TTL\":{ttl}}},\"Datacenter\":\"{dc}\",\"Failovers\":{failovers}}}"
        );
        return Ok([before.as_bytes(), nodes, after.as_bytes()].concat().into());
    }

    // Write an `api::catalog::PreparedQueryResult` as a MessagePack map by hand, because `nodes`, the value
    // of its last field, is already encoded. 0x83 and 0x84 begin maps of three and four fields, 0xa1 begins a
    // key of one letter, and 0xc3 is `true`.
    let seconds = query.dns_ttl.as_ref().map(Duration::as_secs);
    let ttl = seconds.map(|seconds| u32::try_from(seconds).unwrap_or(u32::MAX));
    let service = msgpack::encode(&query.service).map_err(|error| failed(error.to_string()))?;
    let ttl = msgpack::encode(&ttl).map_err(|error| failed(error.to_string()))?;

    let (fields, sorted): (&[u8], &[u8]) =
        if sorted { (b"\x84", b"\xa1o\xc3") } else { (b"\x83", b"") };
    let parts: [Cow<'_, [u8]>; 8] = [
        fields.into(),
        sorted.into(),
        b"\xa1s"[..].into(),
        service.into(),
        b"\xa1t"[..].into(),
        ttl.into(),
        b"\xa1i"[..].into(),
        nodes[..].into(),
    ];
    Ok(parts.concat().into())
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use api::{
        catalog::{
            CatalogNode, CatalogService, InstanceWithChecks, PreparedQueryResult, PreparedQueryRun,
        },
        prepared_query::PreparedQueryDefinition,
    };

    use super::*;

    fn query(ttl: &str) -> QuerySpec {
        let query =
            format!(r#"{{"Name":"q","Service":{{"Service":"a\"b"}},"DNS":{{"TTL":"{ttl}"}}}}"#);
        PreparedQueryDefinition::parse(&query, true).unwrap().spec()
    }

    #[test]
    fn queries_and_services_have_different_subjects() {
        let subject = |subject| {
            let selection = Selection::default();
            let format = AnswerFormat::Json;
            let lookup = CatalogLookup { subject, selection, format };
            FailoverSubject::from_lookup(&lookup, &ReplicatedState::default()).unwrap()
        };
        let service =
            |name: &str| subject(LookupSubject::Health { service: name.into(), passing: false });
        let run =
            PreparedQueryRun { name: "Web".into(), limit: 0, agent: "n1".into(), connect: false };
        assert_ne!(subject(LookupSubject::Query(run)), service("Web"));
        assert_eq!(service("Web"), service("wEB"));
    }

    #[test]
    fn a_filter_for_failing_instances_is_decided_like_the_whole_service() {
        let subject = LookupSubject::Health { service: "web".into(), passing: false };
        let mut lookup = CatalogLookup::records(subject);
        lookup.selection.filter = "Checks.Status != passing".into();
        let subject = FailoverSubject::from_lookup(&lookup, &ReplicatedState::default());
        assert_eq!(subject, Some(FailoverSubject::service(&"web".into())));
    }

    #[test]
    fn descriptions_do_not_reveal_the_id_of_a_query() {
        let name = "8f246b77-f3e1-ff88-5b48-8ec93abf3e05".into();
        let (segment, gateway) = Default::default();
        let query = FailoverSubject::Query { name, segment, connect: false, gateway };
        assert_eq!(query.to_string(), "prepared query 8f246b77");
    }

    #[test]
    fn query_bodies_can_be_decoded() {
        let node = CatalogNode { name: "n".into(), ..CatalogNode::default() };
        let node = Arc::new(node);
        let service = Arc::new(CatalogService::default());
        let instances = vec![InstanceWithChecks { node, service, checks: Vec::new(), dc: None }];
        let list = Bytes::from(msgpack::encode(&instances).unwrap());
        let dc = "dc2".parse().unwrap();
        for (text, ttl, sorted) in [("", None, false), ("90s", Some(90), true)] {
            let body =
                query_body(AnswerFormat::Records, &query(text), &dc, 1, sorted, &list).unwrap();
            let found: PreparedQueryResult = msgpack::decode(&body).unwrap();
            let service = "a\"b".into();
            let instances = instances.clone();
            assert_eq!(found, PreparedQueryResult { service, ttl, sorted, instances });
        }
        let body =
            query_body(AnswerFormat::Json, &query("90s"), &dc, 1, true, &Bytes::from_static(b"[]"))
                .unwrap();
        assert_eq!(
            body,
            r#"{"Service":"a\"b","Nodes":[],"DNS":{"TTL":"90s"},"Datacenter":"dc2","Failovers":1}"#
        );
    }
}
