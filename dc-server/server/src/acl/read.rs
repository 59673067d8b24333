//! Answers requests for tokens, policies, roles, auth methods and binding rules as Consul's JSON.
//!
//! Links contain the current names of policies and roles. Links to deleted ones are left out.
//! Expired tokens are not returned, even if they were not deleted yet.

use std::sync::Arc;

use api::{
    acl::{Resource, Rule, RuleName, RuleSet, Secret},
    acl_record::{
        AclContent, Grants, Link, Policy, Role, TemplatedPolicy, Token, content_hash, fields,
        template,
    },
    rpc::{
        RpcError,
        acl::{AclFilter, AclKind, AclRead, AclSelect, TemplatedPolicyRead},
    },
};
use bytes::Bytes;
use serde::Serialize;
use serde_json::{Map, Value, json};
use state::acl::{AclRecord, AclRecordId, AclTable};
use topology::Datacenter;

/// Shown instead of secrets that the client may not see, as in Consul.
const HIDDEN: &str = "<hidden>";

/// What an answer depends on besides the records.
#[derive(Debug, Clone, Copy)]
pub struct ReadContext<'a> {
    /// The token of the request.
    pub token: &'a Secret,
    /// Whether the token may change records. Others do not see the secrets of tokens.
    pub sees_secrets: bool,
    /// Unix time in milliseconds.
    pub now_ms: u64,
    /// Only what is valid in this datacenter counts for the permissions of a token; `None`: in any.
    pub dc: Option<&'a Datacenter>,
}

/// Returns one record or a list of records as JSON; `None` if there is no such record.
pub fn answer(
    table: &AclTable,
    read: &AclRead,
    cx: ReadContext<'_>,
) -> Result<Option<Bytes>, RpcError> {
    let found = match &read.select {
        AclSelect::All(filter) => {
            let candidates = match read.linked_id() {
                Some(id) => table.linked_to(read.kind, id),
                None => table.all(read.kind).collect(),
            };
            let records = candidates.into_iter().filter(|record| matches(record, filter));
            let list = records.filter(|record| !is_expired(record, cx.now_ms));
            return Ok(Some(to_bytes(&list.map(|it| listed(table, &it, cx)).collect::<Vec<_>>())));
        }
        AclSelect::Id(id) => table.get(read.kind, id),
        AclSelect::Name(name) => match read.kind {
            AclKind::Policy | AclKind::Role => table.find(read.kind, name),
            AclKind::Token | AclKind::AuthMethod | AclKind::BindingRule => {
                return Err(RpcError::Bad("only policies and roles are read by name".to_owned()));
            }
        },
        AclSelect::Self_ => table.token(cx.token),
    };
    let is_own = read.select == AclSelect::Self_;
    let Some(record) = found.filter(|record| !is_expired(record, cx.now_ms)) else {
        return if is_own { Err(RpcError::token_not_found()) } else { Ok(None) };
    };
    let cx = ReadContext { sees_secrets: cx.sees_secrets || is_own, ..cx };
    let mut answer = whole(table, &record, cx);
    if let Some(token) = record.definition.as_token().filter(|_| read.expanded) {
        expand(table, token, cx.dc, &mut answer);
    }
    Ok(Some(to_bytes(&answer)))
}

/// Returns the record that a command has written; `None` if it was deleted in the meantime.
pub fn written(table: &AclTable, id: &AclRecordId, is_bootstrap: bool) -> Option<Bytes> {
    let record = table.stored(&id.kind, &id.id)?;
    let cx = ReadContext { token: &Secret::default(), sees_secrets: true, now_ms: 0, dc: None };
    let mut answer = whole(table, record, cx);
    if is_bootstrap && let Some(token) = record.definition.as_token() {
        // Clients of Consul 1.3 and earlier read the secret here.
        answer.insert("ID".to_owned(), token.secret_id.expose().into());
    }
    Some(to_bytes(&answer))
}

/// Answers a request about templated policies; `None` if there is no such template.
pub fn templated_policy(read: &TemplatedPolicyRead) -> Result<Option<Bytes>, RpcError> {
    match read {
        TemplatedPolicyRead::All => Ok(Some(to_bytes(&template::all_to_json()))),
        TemplatedPolicyRead::Name(name) => Ok(template::to_json(name).map(|it| to_bytes(&it))),
        TemplatedPolicyRead::Preview { name, .. } if template::to_json(name).is_none() => Ok(None),
        TemplatedPolicyRead::Preview { name, body } => {
            let variables = fields::parse(body, fields::TEMPLATE_VARIABLES)?;
            let link = TemplatedPolicy {
                template_name: name.clone(),
                template_variables: Some(fields::convert(variables)?),
                datacenters: Vec::new(),
            };
            template::check(name, link.name()).map_err(RpcError::Bad)?;
            Ok(Some(to_bytes(&policy(&Policy::synthetic(&link), (0, 0)))))
        }
    }
}

fn is_expired(record: &AclRecord, now_ms: u64) -> bool {
    record.definition.as_token().is_some_and(|token| token.is_expired(now_ms))
}

fn matches(record: &AclRecord, filter: &AclFilter) -> bool {
    let AclFilter { policy, role, service_name, auth_method } = filter;
    let links =
        |links: &[Link], id: &str| links.iter().any(|link| link.id.eq_ignore_ascii_case(id));
    let serves = |grants: &Grants| {
        grants.service_identities.iter().any(|identity| identity.service_name == *service_name)
    };
    match record.definition.content() {
        AclContent::Token(token) => {
            (policy.is_empty() || links(&token.grants.policies, policy))
                && (role.is_empty() || links(&token.roles, role))
                && (service_name.is_empty() || serves(&token.grants))
                && (auth_method.is_empty() || token.auth_method.eq_ignore_ascii_case(auth_method))
        }
        AclContent::Role(role) => policy.is_empty() || links(&role.grants.policies, policy),
        AclContent::Login(record) => {
            auth_method.is_empty() || record.text("AuthMethod").eq_ignore_ascii_case(auth_method)
        }
        AclContent::Policy(_) | AclContent::Unknown => true,
    }
}

/// Returns a record as part of a list: without rules and the configuration of auth methods.
fn listed(table: &AclTable, record: &AclRecord, cx: ReadContext<'_>) -> Map<String, Value> {
    let mut listed = whole(table, record, cx);
    match record.definition.content() {
        AclContent::Policy(_) => listed.shift_remove("Rules"),
        AclContent::Login(_) => listed.shift_remove("Config"),
        AclContent::Token(_) | AclContent::Role(_) | AclContent::Unknown => None,
    };
    listed
}

fn whole(table: &AclTable, record: &AclRecord, cx: ReadContext<'_>) -> Map<String, Value> {
    let indexes = (record.create_index, record.modify_index);
    match record.definition.content() {
        AclContent::Token(it) => token(table, it, indexes, cx),
        AclContent::Policy(it) => policy(it, indexes),
        AclContent::Role(it) => role(table, it, indexes),
        AclContent::Login(record) => with_indexes(record.0.clone(), indexes),
        AclContent::Unknown => {
            let id = Map::from_iter([("ID".to_owned(), (**record.definition.id()).into())]);
            with_indexes(id, indexes)
        }
    }
}

/// Names the variable of templated policies `name`, as in Consul. It is stored as `Name`.
fn name_variables(fields: &mut Map<String, Value>) {
    for (field, value) in fields.iter_mut() {
        let holders = match field.as_str() {
            "BindVars" => vec![value],
            "TemplatedPolicies" => {
                let policies = value.as_array_mut().into_iter().flatten();
                policies.filter_map(|policy| policy.get_mut("TemplateVariables")).collect()
            }
            _ => continue,
        };
        for variables in holders.into_iter().filter_map(Value::as_object_mut) {
            if let Some(name) = variables.shift_remove("Name") {
                variables.insert("name".to_owned(), name);
            }
        }
    }
}

fn token(
    table: &AclTable,
    token: &Token,
    indexes: (u64, u64),
    cx: ReadContext<'_>,
) -> Map<String, Value> {
    let secret_id = if cx.sees_secrets { token.secret_id.clone() } else { Secret::new(HIDDEN) };
    let grants = with_policy_names(table, &token.grants);
    let roles = with_names(table, AclKind::Role, &token.roles);
    let hashed = Token { secret_id: Secret::default(), ..token.clone() };
    let token = Token { secret_id, grants, roles, ..token.clone() };
    with_hash(&token, &hashed, indexes)
}

fn policy(policy: &Policy, indexes: (u64, u64)) -> Map<String, Value> {
    with_hash(policy, policy, indexes)
}

fn role(table: &AclTable, role: &Role, indexes: (u64, u64)) -> Map<String, Value> {
    let grants = with_policy_names(table, &role.grants);
    with_hash(&Role { grants, ..role.clone() }, role, indexes)
}

/// Adds the policies and roles that apply to a token, and what it permits in this datacenter.
fn expand(
    table: &AclTable,
    token: &Token,
    dc: Option<&Datacenter>,
    answer: &mut Map<String, Value>,
) {
    let applying = table.policies_of(token);
    let mut rules = RuleSet::default();
    applying
        .iter()
        .filter(|it| dc.is_none_or(|dc| it.is_valid_in(dc)))
        .for_each(|it| rules.merge(&it.rule_set));
    let policies = applying.into_iter().map(|it| {
        let record = table.get(AclKind::Policy, &it.id);
        policy(&it, record.map_or((0, 0), |record| (record.create_index, record.modify_index)))
    });
    let roles = table.roles_of(token);
    let roles = roles.iter().filter_map(|record| {
        let indexes = (record.create_index, record.modify_index);
        Some(role(table, record.definition.as_role()?, indexes))
    });
    answer.insert("ExpandedPolicies".to_owned(), policies.collect());
    answer.insert("ExpandedRoles".to_owned(), roles.collect());
    answer.insert("EffectiveRules".to_owned(), rules.iter().map(effective_rule).collect());
}

/// Returns a rule of the combined policies. Consul has no such list.
fn effective_rule((resource, name, rule): (Resource, &RuleName, Rule)) -> Value {
    let (matching, name) = match name {
        RuleName::None => ("all", ""),
        RuleName::Exact(name) => ("exact", &**name),
        RuleName::Prefix(prefix) => ("prefix", &**prefix),
    };
    json!({ "Resource": resource.as_str(), "Match": matching, "Name": name, "Rule": rule })
}

fn with_policy_names(table: &AclTable, grants: &Grants) -> Grants {
    Grants { policies: with_names(table, AclKind::Policy, &grants.policies), ..grants.clone() }
}

/// Adds the current names to links, and removes links to deleted records.
fn with_names(table: &AclTable, kind: AclKind, links: &[Link]) -> Vec<Link> {
    let named = links.iter().filter_map(|link| {
        let record: Arc<AclRecord> = table.get(kind, &link.id)?;
        Some(Link { id: link.id.clone(), name: record.definition.unique_name()?.clone() })
    });
    named.collect()
}

/// Returns the fields of a record with the hash of `hashed`.
fn with_hash(
    record: &impl Serialize,
    hashed: &impl Serialize,
    indexes: (u64, u64),
) -> Map<String, Value> {
    let Value::Object(mut fields) = json!(record) else { return Map::new() };
    fields.insert("Hash".to_owned(), content_hash(json!(hashed).to_string().as_bytes()).into());
    with_indexes(fields, indexes)
}

fn with_indexes(
    mut fields: Map<String, Value>,
    (create, modify): (u64, u64),
) -> Map<String, Value> {
    name_variables(&mut fields);
    fields.insert("CreateIndex".to_owned(), create.into());
    fields.insert("ModifyIndex".to_owned(), modify.into());
    fields
}

fn to_bytes(value: &impl Serialize) -> Bytes {
    serde_json::to_vec(value).expect("maps with text keys can always be encoded").into()
}

#[cfg(test)]
mod tests;
