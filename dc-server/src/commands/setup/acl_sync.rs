//! Creates, updates and deletes ACL records until the federation has the records that the inventory needs.
//!
//! The IDs of all tokens are known before the first request, so any step can be repeated. Planning only
//! reads, and works at any datacenter. If a token that has existed is missing, an operator may have
//! revoked it, so it is only created again on request.

use std::collections::{BTreeMap, BTreeSet};

use answers::failure::Failure;
use cli::response::{ReadResponse, list, text};
use client::response::ApiResponse;
use hyper::Method;
use serde_json::{Value, json};

use super::{
    acl_records::{AclRecords, POLICY_MARK, TOKEN_MARK},
    connection::MachineConnection,
    secrets::Secrets,
};

/// A policy without rules, whose description has the latest revision that `setup tokens` has begun to
/// apply. Policies reach all datacenters, and come back after a rebuild.
const REVISION_POLICY: &str = "setup-revision";

/// What to do about a token that was deleted or has lost a policy, and about a policy that has lost a rule.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum OnRevoked {
    Report,
    Recreate,
}

/// The stored policies by name, without their rules.
pub(super) struct StoredPolicies(BTreeMap<String, Value>);

pub(super) struct AclPlanner<'a> {
    pub wanted: &'a AclRecords,
    pub secrets: &'a Secrets,
    /// The accessor IDs of the tokens that have existed.
    pub created: &'a BTreeSet<String>,
    pub on_revoked: OnRevoked,
}

#[derive(Default)]
pub(super) struct AclPlan {
    pub writes: Vec<AclWrite>,
    /// The holders of the tokens that stay revoked.
    pub revoked: Vec<String>,
    /// The policies that lack a rule, and stay so.
    pub weakened: Vec<String>,
}

pub(super) struct AclWrite {
    pub change: AclChange,
    path: String,
    /// The record to write or delete.
    record: Value,
}

#[derive(Clone, Copy, PartialEq, Eq, derive_more::Display)]
pub(super) enum AclChange {
    #[display("write the policy")]
    WritePolicy,
    #[display("delete the policy")]
    DeletePolicy,
    #[display("create the token of")]
    WriteToken,
    #[display("delete the token of")]
    DeleteToken,
}

impl StoredPolicies {
    pub(super) async fn read(server: &mut MachineConnection) -> anyhow::Result<Self> {
        let response = server.get("/v1/acl/policies", &[]).await;
        Ok(Self(by_field(response.read_json("cannot list the policies")?, "Name")))
    }

    pub(super) fn revision(&self) -> Option<&str> {
        self.0.get(REVISION_POLICY).map(|policy| text(policy, "Description"))
    }

    pub(super) fn write_revision(&self, revision: &str) -> AclWrite {
        self.write(json!({ "Name": REVISION_POLICY, "Description": revision }))
    }

    fn write(&self, record: Value) -> AclWrite {
        let path = match self.0.get(text(&record, "Name")) {
            Some(stored) => policy_path(stored),
            None => "/v1/acl/policy".to_owned(),
        };
        AclWrite { change: AclChange::WritePolicy, path, record }
    }
}

impl AclPlanner<'_> {
    pub(super) async fn plan(
        &self,
        server: &mut MachineConnection,
        policies: &StoredPolicies,
    ) -> anyhow::Result<AclPlan> {
        let mut plan = AclPlan::default();
        for policy in &self.wanted.policies {
            let name = text(policy, "Name");
            if let Some(listed) = policies.0.get(name)
                && listed["Description"] == policy["Description"]
            {
                let response = server.get(&policy_path(listed), &[]).await;
                let stored: Value = response.read_json(format!("cannot read the policy {name}"))?;
                if has_rules(&stored, policy) {
                    continue;
                }
                if self.on_revoked == OnRevoked::Report {
                    plan.weakened.push(name.to_owned());
                    continue;
                }
            }
            plan.writes.push(policies.write(policy.clone()));
        }

        self.plan_tokens(server, &mut plan).await?;

        let wanted =
            BTreeSet::from_iter(self.wanted.policies.iter().map(|policy| text(policy, "Name")));
        for (name, stored) in &policies.0 {
            if text(stored, "Description").starts_with(POLICY_MARK)
                && !wanted.contains(name.as_str())
            {
                plan.add(AclChange::DeletePolicy, policy_path(stored), stored);
            }
        }
        Ok(plan)
    }

    async fn plan_tokens(
        &self,
        server: &mut MachineConnection,
        plan: &mut AclPlan,
    ) -> anyhow::Result<()> {
        let removed = BTreeSet::from_iter(self.secrets.removed.keys().map(ToString::to_string));
        let wanted = self.wanted.tokens.iter().map(|token| text(token, "AccessorID"));
        let accessors = wanted.chain(removed.iter().map(String::as_str));
        let mut existing = by_field(read_tokens(server, accessors).await?, "AccessorID");

        for token in &self.wanted.tokens {
            let accessor = text(token, "AccessorID");
            let path = match existing.remove(accessor) {
                Some(stored) if has_policies(&stored, token) => continue,
                None if !self.created.contains(accessor) => "/v1/acl/token".to_owned(),
                _ if self.on_revoked == OnRevoked::Report => {
                    plan.revoked.push(holder(token).to_owned());
                    continue;
                }
                Some(_) => format!("/v1/acl/token/{accessor}"),
                None => "/v1/acl/token".to_owned(),
            };
            plan.add(AclChange::WriteToken, path, token);
        }

        for (accessor, record) in existing {
            if removed.contains(&accessor) || text(&record, "Description").ends_with(TOKEN_MARK) {
                plan.add(AclChange::DeleteToken, format!("/v1/acl/token/{accessor}"), &record);
            }
        }
        Ok(())
    }
}

impl AclPlan {
    fn add(&mut self, change: AclChange, path: String, record: &Value) {
        self.writes.push(AclWrite { change, path, record: record.clone() });
    }
}

impl AclWrite {
    pub(super) fn describe(&self) -> String {
        let name = match self.change {
            AclChange::WritePolicy | AclChange::DeletePolicy => text(&self.record, "Name"),
            AclChange::WriteToken | AclChange::DeleteToken => holder(&self.record),
        };
        format!("{} {name}", self.change)
    }

    pub(super) async fn send(&self, server: &mut MachineConnection) -> anyhow::Result<()> {
        let (method, body) = match self.change {
            AclChange::WritePolicy | AclChange::WriteToken => (Method::PUT, Some(&self.record)),
            AclChange::DeletePolicy | AclChange::DeleteToken => (Method::DELETE, None),
        };
        let response = server.write(method, &self.path, &[], body).await;
        response.read_body(format!("cannot {}", self.describe())).map(drop)
    }
}

/// Returns the tokens that exist, at least those with these accessor IDs.
async fn read_tokens(
    server: &mut MachineConnection,
    accessors: impl Iterator<Item = &str>,
) -> anyhow::Result<Vec<Value>> {
    let needs_backup = |response: &Result<ApiResponse, _>| {
        response.as_ref().is_ok_and(|response| response.failure() == Some(Failure::Rebuilt))
    };
    let response = server.get("/v1/acl/tokens", &[]).await;
    if !needs_backup(&response) {
        return response.read_json("cannot list the tokens");
    }

    // A rebuilt datacenter gives no list, because it has lost its local tokens. But these tokens are global, like the policies that it has listed.
    let mut tokens = Vec::new();
    for accessor in accessors {
        let response = server.get(&format!("/v1/acl/token/{accessor}"), &[]).await;
        if !needs_backup(&response) {
            tokens.push(response.read_json(format!("cannot read the token {accessor}"))?);
        }
    }
    Ok(tokens)
}

fn by_field(records: Vec<Value>, field: &str) -> BTreeMap<String, Value> {
    records.into_iter().map(|record| (text(&record, field).to_owned(), record)).collect()
}

fn policy_path(stored: &Value) -> String {
    format!("/v1/acl/policy/{}", text(stored, "ID"))
}

fn holder(token: &Value) -> &str {
    text(token, "Description").trim_end_matches(TOKEN_MARK)
}

/// Further rules that an operator has added do not matter.
fn has_rules(stored: &Value, wanted: &Value) -> bool {
    text(wanted, "Rules").lines().all(|rule| text(stored, "Rules").contains(rule))
}

/// Further policies that an operator has added do not matter.
fn has_policies(stored: &Value, wanted: &Value) -> bool {
    let links = list(stored, "Policies");
    list(wanted, "Policies")
        .iter()
        .all(|policy| links.iter().any(|link| link["Name"] == policy["Name"]))
}
