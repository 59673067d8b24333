//! What does not move to a datacenter when it is promoted, or has not moved.
//!
//! ```text
//! (future) primary ──▶ each other datacenter: its Holdings ──▶ findings
//! ```
//!
//! Nothing is stored, so a finding disappears as soon as an operator has dealt with it. A datacenter
//! that does not answer is a finding of its own.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use answers::promotion::LeftBehind;
use api::{
    acl::{Access, Authorizer, Name, Permission, Resource, Secret, TokenPermissions},
    acl_record::{AUTH_METHOD, Link, TOKEN, Token},
    catalog::Text,
    rpc::{Answer, Consistency, Operation, RpcError, RpcRequest, acl::AclKind},
};
use serde::{Deserialize, Serialize};
use serde_json::json;
use state::{ReplicatedState, acl::AclTable};
use tokio::time::Instant;
use topology::Datacenter;

use crate::context::{Context, access::HIDDEN, decode, forward::GATHER_TIMEOUT, json};

/// Maximum number of tokens that are named for a datacenter.
const TOKENS_MAX: usize = 20;

/// The permissions to write what only the primary datacenter writes. It checks them itself.
const PRIMARY_WRITES: [Permission<'static>; 3] = [
    Permission { resource: Resource::Acl, access: Access::Write, name: Name::None },
    Permission { resource: Resource::Mesh, access: Access::Write, name: Name::None },
    Permission { resource: Resource::Intention, access: Access::Write, name: Name::Any },
];

/// What a datacenter has, and a primary would need.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
struct Holdings {
    has_acls: bool,
    has_mesh_ca: bool,
    /// Names of the auth methods for global tokens.
    auth_methods: Vec<Text>,
    /// Accessor IDs of the tokens that have one of [`PRIMARY_WRITES`] here, but not in the primary.
    tokens: Vec<Text>,
    /// Names of the auth methods for local tokens whose logins can get such a token.
    local_auth_methods: Vec<Text>,
}

/// The datacenter that is or becomes the primary.
struct Candidate<'a> {
    dc: &'a Datacenter,
    state: &'a ReplicatedState,
    has_acls: bool,
    /// Whether the token of the request may read ACL records.
    shows_names: bool,
}

/// Lists what does not move to this datacenter.
pub(crate) async fn answer(context: &Context, token: &Authorizer) -> Result<Answer, RpcError> {
    let request = |dc: &Datacenter| RpcRequest {
        dc: Some(dc.clone()),
        consistency: Consistency::Stale,
        deadline: Instant::now() + GATHER_TIMEOUT,
        ..context.internal_request(Operation::PrimaryHoldings { primary: context.home.clone() })
    };
    let answers = context.ask_datacenters(&context.remote_datacenters(), request).await;
    let others = answers.into_iter().map(|(dc, answer)| (dc, answer.and_then(|it| decode(&it))));
    let state = context.raft.view().load();
    let candidate = Candidate {
        dc: &context.home,
        state: &state,
        has_acls: context.acl.settings().enabled,
        shows_names: token.allows(&Permission::new(Resource::Acl, Access::Read)),
    };
    Ok(json(&candidate.findings(&others.collect::<Vec<_>>())))
}

/// Returns the holdings of this datacenter to the one that is or becomes the primary.
pub(crate) async fn holdings(
    context: &Arc<Context>,
    primary: &Datacenter,
) -> Result<Answer, RpcError> {
    let server = context.clone();
    let primary = primary.clone();
    let collect = move || {
        let state = server.raft.view().load();
        let methods = state.acl().local().of_kind(AUTH_METHOD).map(|record| &record.definition);
        let methods =
            methods.filter(|it| it.as_login_record().is_some_and(|it| it.has_global_tokens()));
        // The tokens of other datacenters never wrote anything in the primary.
        let was_primary = server.primary.is_or_was(&server.home);
        let mut holdings = Holdings {
            has_acls: server.acl.settings().enabled,
            has_mesh_ca: state.mesh_ca().get().is_some(),
            auth_methods: methods.map(|method| method.id().clone()).collect(),
            ..Holdings::default()
        };
        if was_primary {
            holdings.tokens = weaker_tokens(&server, &state, &primary);
            holdings.local_auth_methods = weaker_logins(&server, state.acl(), &primary);
        }
        Ok(json(&holdings))
    };
    context.queries.run_apart(context.acl.unrestricted(), collect).await
}

/// Returns the tokens that lose a permission in `primary`: they are local, or their policies are limited to
/// other datacenters.
fn weaker_tokens(context: &Context, state: &ReplicatedState, primary: &Datacenter) -> Vec<Text> {
    let is_weaker = |token: &Token| {
        let authorizers = [&context.home, primary]
            .map(|dc| context.acl.permissions(&token.secret_id, dc).map(Authorizer::from));
        let [Some(here), Some(there)] = authorizers else { return false };
        loses_writes(&here, &there)
    };
    // Thousands of tokens share few policies. Identities grant none of these permissions.
    let mut known = BTreeMap::new();
    let now_ms = context.acl.now_ms();
    let weaker = state.acl().all(AclKind::Token).filter_map(|record| {
        let token = record.definition.as_token().filter(|token| !token.is_expired(now_ms))?;
        let grants = &token.grants;
        let links = json!([token.local, grants.policies, grants.templated_policies, token.roles]);
        let is_weaker = *known.entry(links.to_string()).or_insert_with(|| is_weaker(token));
        is_weaker.then(|| token.accessor_id.clone())
    });
    weaker.take(TOKENS_MAX).collect()
}

/// Returns the auth methods whose local tokens can have a permission that they lose in `primary`.
fn weaker_logins(context: &Context, acl: &AclTable, primary: &Datacenter) -> Vec<Text> {
    // In another datacenter, a local token counts as the anonymous one.
    let Some(anonymous) = context.acl.permissions(&Secret::default(), primary) else {
        return Vec::new();
    };
    let there = Authorizer::from(anonymous.clone());
    let is_weaker = |method: &Text| {
        let mut token = Token { roles: bound(acl, method, AclKind::Role), ..Token::default() };
        token.grants.policies = bound(acl, method, AclKind::Policy);
        let policies = acl.policies_of(&token);
        // One by one, because a login may get only some of them.
        policies.iter().filter(|policy| policy.is_valid_in(&context.home)).any(|policy| {
            let rules = vec![policy.rule_set.clone()];
            loses_writes(&TokenPermissions { rules, ..anonymous.clone() }.into(), &there)
        })
    };
    let methods = acl.local().of_kind(AUTH_METHOD).map(|record| &record.definition);
    let local = methods.filter(|it| it.as_login_record().is_some_and(|it| !it.has_global_tokens()));
    local.map(|method| method.id().clone()).filter(is_weaker).collect()
}

/// Returns the roles or the policies that the binding rules of an auth method can select. A name with
/// variables stands for all that begin like it.
fn bound(acl: &AclTable, method: &str, kind: AclKind) -> Vec<Link> {
    let bind_type = if kind == AclKind::Role { "role" } else { "policy" };
    let mut rules = acl.binding_rules(method);
    rules.retain(|rule| rule.text("BindType") == bind_type);
    let is_bound = |name: &str| {
        rules.iter().map(|rule| rule.text("BindName").to_ascii_lowercase()).any(|bind_name| {
            let name = name.to_ascii_lowercase();
            bind_name
                .split_once("${")
                .map_or(name == bind_name, |(start, _)| name.starts_with(start))
        })
    };
    let records = acl.all(kind);
    let records =
        records.filter(|it| it.definition.unique_name().is_some_and(|name| is_bound(name)));
    records.map(|record| Link { id: record.definition.id().clone(), ..Link::default() }).collect()
}

fn loses_writes(here: &Authorizer, there: &Authorizer) -> bool {
    PRIMARY_WRITES.iter().any(|write| here.allows(write) && !there.allows(write))
}

impl Candidate<'_> {
    fn findings(&self, others: &[(Datacenter, Result<Holdings, RpcError>)]) -> Vec<LeftBehind> {
        let home = self.dc;
        let mut findings: Vec<LeftBehind> =
            others.iter().flat_map(|(dc, holdings)| self.findings_in(dc, holdings)).collect();
        let mut add = |kind, text| findings.push(LeftBehind::new(kind, text));
        let known: Vec<&Holdings> = others.iter().filter_map(|(_, it)| it.as_ref().ok()).collect();
        for method in self.missing_auth_methods(&known) {
            add(
                "auth-method",
                format!(
                    "auth method {} has issued global tokens, but no datacenter that answers has it: create it \
                 and its binding rules in {home}, and log in there",
                    self.name(&method)
                ),
            );
        }
        if !self.has_acls && known.iter().any(|it| it.has_acls) {
            add(
                "acl",
                format!(
                    "{home} has no ACLs, so policies, roles and global tokens cannot be changed: set \
                 acl.enabled on its servers"
                ),
            );
        }
        match self.state.mesh_ca().get() {
            None if known.iter().any(|it| it.has_mesh_ca) => add(
                "mesh-ca",
                format!(
                    "{home} has no copy of the mesh CA: wait a few seconds, or check connect.enabled on its servers"
                ),
            ),
            Some(ca) if ca.bundle.is_external && ca.root_key.is_none() => add(
                "mesh-ca",
                format!(
                    "{home} does not have the key of the external root of the mesh CA, and cannot renew \
                 intermediates: once it is the primary, provide the key with `causeway connect ca set-config`"
                ),
            ),
            Some(_) | None => {}
        }
        findings
    }

    fn findings_in(
        &self,
        dc: &Datacenter,
        holdings: &Result<Holdings, RpcError>,
    ) -> Vec<LeftBehind> {
        let home = self.dc;
        let unknown = |text| vec![LeftBehind::new("unknown", text)];
        let holdings = match holdings {
            Ok(holdings) => holdings,
            Err(error) => return unknown(format!("what stays in {dc} is unknown: {error}")),
        };
        let global = holdings.auth_methods.iter().map(|method| LeftBehind::new("auth-method", format!(
                "auth method {} stays in {dc}: its logins need both {dc} and {home}. To do without {dc}, \
                 create it in {home} under another name, log in there, and then delete this one",
                self.name(method)
            )));
        let local = holdings.local_auth_methods.iter().map(|method| LeftBehind::new("auth-method", format!(
                "auth method {} issues local tokens that may write ACLs, configuration entries or intentions \
                 in {dc}, but not in {home}: create it in {home}, and log in there for these writes",
                self.name(method)
            )));
        let tokens = holdings.tokens.iter().map(|token| LeftBehind::new("token", format!(
                "token {} may write ACLs, configuration entries or intentions in {dc}, but not in {home}: \
                 replace it with a global token whose policies are valid in {home}",
                self.name(token)
            )));
        global.chain(local).chain(tokens).collect()
    }

    /// Returns the auth methods of global tokens that are probably in a lost datacenter.
    fn missing_auth_methods(&self, known: &[&Holdings]) -> BTreeSet<Text> {
        let acl = self.state.acl();
        let tokens = acl.global().of_kind(TOKEN).filter_map(|record| record.definition.as_token());
        let mut methods: BTreeSet<Text> = tokens.map(|token| token.auth_method.clone()).collect();
        methods.retain(|name| {
            let mut remote = known.iter().flat_map(|holdings| &holdings.auth_methods);
            !name.is_empty()
                && acl.auth_method(name).is_none()
                && !remote.any(|other| other.eq_ignore_ascii_case(name))
        });
        methods
    }

    fn name(&self, name: &str) -> String {
        if self.shows_names { format!("{name:?}") } else { HIDDEN.to_owned() }
    }
}

#[cfg(test)]
mod tests {
    use api::{acl::Secret, acl_record::AclDefinition};
    use expect_test::expect;
    use state::{ChangeSet, LogCommand, WriteOp, record_table::changes::RecordChanges};

    use super::*;

    /// A datacenter with the replicated token of a login.
    fn state() -> ReplicatedState {
        let definition = AclDefinition::token(Token {
            accessor_id: "t".into(),
            secret_id: Secret::new("s"),
            auth_method: "pods".into(),
            ..Token::default()
        });
        let mut table = ReplicatedState::default().acl().global().clone();
        table.set(1, Default::default(), &definition, None, &mut Vec::new());
        let mut changes = RecordChanges::default();
        changes.set(table.get(TOKEN, "t").unwrap());
        let command = LogCommand::new(None, &WriteOp::AclReplicate(changes));
        let mut state = ReplicatedState::default();
        state.apply(1, &command, &mut ChangeSet::default()).unwrap();
        state
    }

    fn texts(holdings: Result<Holdings, RpcError>, has_acls: bool, shows_names: bool) -> String {
        let [dc1, dc2] = ["dc1", "dc2"].map(|name| Datacenter::new(name).unwrap());
        let candidate = Candidate { dc: &dc2, state: &state(), has_acls, shows_names };
        let findings = candidate.findings(&[(dc1, holdings)]);
        findings.iter().map(|it| format!("{}: {}\n", it.kind, it.text)).collect()
    }

    #[test]
    fn tokens_reveal_the_auth_methods_of_a_lost_primary() {
        expect![[r#"
            unknown: what stays in dc1 is unknown: No cluster leader
            auth-method: auth method "pods" has issued global tokens, but no datacenter that answers has it: create it and its binding rules in dc2, and log in there
        "#]]
        .assert_eq(&texts(Err(RpcError::NoLeader), true, true));
    }

    #[test]
    fn everything_is_listed_without_names_that_the_token_may_not_read() {
        let holdings = Holdings {
            has_acls: true,
            has_mesh_ca: true,
            auth_methods: vec!["Pods".into()],
            tokens: vec!["t".into()],
            local_auth_methods: Vec::new(),
        };
        expect![[r#"
            auth-method: auth method (hidden) stays in dc1: its logins need both dc1 and dc2. To do without dc1, create it in dc2 under another name, log in there, and then delete this one
            token: token (hidden) may write ACLs, configuration entries or intentions in dc1, but not in dc2: replace it with a global token whose policies are valid in dc2
            acl: dc2 has no ACLs, so policies, roles and global tokens cannot be changed: set acl.enabled on its servers
            mesh-ca: dc2 has no copy of the mesh CA: wait a few seconds, or check connect.enabled on its servers
        "#]]
        .assert_eq(&texts(Ok(holdings), false, false));
    }
}
