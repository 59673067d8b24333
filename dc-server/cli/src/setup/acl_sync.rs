//! Makes the ACL records of the primary datacenter match the inventory.
//!
//! The IDs of all tokens are stored before the first request, so any step can be repeated. A file lists
//! the tokens that have existed. If one of them is missing, somebody may have revoked it, so it is only
//! created again on request.

use std::{
    collections::{BTreeMap, BTreeSet},
    net::SocketAddr,
};

use answers::failure::Failure;
use anyhow::{anyhow, ensure};
use client::response::ApiResponse;
use hyper::StatusCode;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use super::{
    acl_records::{AclRecords, policy_name, pool_purpose},
    connection::{MachineConnection, MachineConnector},
    directory::{MANAGEMENT_TOKEN_FILE, SetupDirectory},
    secrets::Secrets,
};
use crate::response::{ReadResponse, list, text};

const CREATED_FILE: &str = "secrets/created.json";

pub(super) struct AclSync<'a> {
    directory: &'a SetupDirectory,
    management_token: String,
    on_revoked: OnRevoked,
    created: CreatedTokens,
    pub changes: AclChanges,
}

/// What to do about a token that was deleted or has lost a policy, and about a policy that has lost a rule.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum OnRevoked {
    Report,
    Recreate,
}

#[derive(Default, derive_more::Display)]
#[display(
    "Policies: {policies_created} created, {policies_deleted} deleted. Tokens: {tokens_created} created, {tokens_deleted} deleted."
)]
pub(super) struct AclChanges {
    policies_created: usize,
    policies_deleted: usize,
    tokens_created: usize,
    tokens_deleted: usize,
}

#[derive(Default, Serialize, Deserialize)]
struct CreatedTokens {
    management: bool,
    accessors: BTreeSet<String>,
}

impl<'a> AclSync<'a> {
    pub(super) fn load(
        directory: &'a SetupDirectory,
        on_revoked: OnRevoked,
    ) -> anyhow::Result<Self> {
        Ok(Self {
            directory,
            management_token: directory.management_token()?,
            on_revoked,
            created: directory.read_json(CREATED_FILE)?.unwrap_or_default(),
            changes: AclChanges::default(),
        })
    }

    /// Connects with the management token. In a new federation, creates that token first.
    pub(super) async fn log_in(
        &mut self,
        connector: &MachineConnector<'_>,
        address: SocketAddr,
    ) -> anyhow::Result<MachineConnection> {
        let mut server = connector.open(address, &self.management_token)?;
        let response = server.get("/v1/acl/token/self", &[]).await?;
        if response.status == StatusCode::FORBIDDEN || response.failure() == Some(Failure::Rebuilt)
        {
            let remedy =
                format!("If the token was replaced, write the new one to {MANAGEMENT_TOKEN_FILE}");
            ensure!(
                !self.created.management || self.on_revoked == OnRevoked::Recreate,
                "the management token is unknown. Rebuilt servers first have to copy it from another \
                 datacenter. {remedy}. If all datacenters have lost their data, add -recreate"
            );
            let body = json!({ "BootstrapSecret": self.management_token });
            let created = connector.open(address, "")?.put("/v1/acl/bootstrap", &body).await;
            created
                .read_body("cannot create the management token")
                .map_err(|error| anyhow!("{error}. {remedy}"))?;
            self.changes.tokens_created += 1;
        } else {
            response.ok()?;
        }

        self.created.management = true;
        self.directory.write_json(CREATED_FILE, &self.created)?;
        Ok(server)
    }

    /// Returns the names of the policies that lack a rule, and stay so.
    pub(super) async fn sync_policies(
        &mut self,
        server: &mut MachineConnection,
        wanted: &AclRecords,
        secrets: &Secrets,
    ) -> anyhow::Result<Vec<String>> {
        let response = server.get("/v1/acl/policies", &[]).await;
        let existing = by_field(response.read_json("cannot list the policies")?, "Name");
        let mut changed = Vec::new();
        for policy in &wanted.policies {
            let name = text(policy, "Name");
            let mut path = "/v1/acl/policy".to_owned();
            if let Some(listed) = existing.get(name) {
                path = format!("{path}/{}", text(listed, "ID"));
                let response = server.get(&path, &[]).await;
                let stored: Value = response.read_json(format!("cannot read the policy {name}"))?;
                if has_rules(&stored, policy) {
                    continue;
                }
                if self.on_revoked == OnRevoked::Report {
                    changed.push(name.to_owned());
                    continue;
                }
            }
            server
                .put(&path, policy)
                .await
                .read_body(format!("cannot create the policy {name}"))?;
            self.changes.policies_created += 1;
        }

        for name in secrets.removed.keys().map(|accessor| policy_name(&pool_purpose(*accessor))) {
            if let Some(policy) = existing.get(&name) {
                let path = format!("/v1/acl/policy/{}", text(policy, "ID"));
                server.delete(&path).await.read_body(format!("cannot delete the policy {name}"))?;
                self.changes.policies_deleted += 1;
            }
        }
        Ok(changed)
    }

    /// Returns the descriptions of the tokens that stay revoked.
    pub(super) async fn sync_tokens(
        &mut self,
        server: &mut MachineConnection,
        wanted: &AclRecords,
        secrets: &Secrets,
    ) -> anyhow::Result<Vec<String>> {
        let current = wanted.tokens.iter().map(|token| text(token, "AccessorID").to_owned());
        let accessors = current.chain(secrets.removed.keys().map(ToString::to_string));
        let existing = by_field(read_tokens(server, accessors).await?, "AccessorID");
        for (accessor, name) in &secrets.removed {
            if existing.contains_key(&accessor.to_string()) {
                let path = format!("/v1/acl/token/{accessor}");
                server
                    .delete(&path)
                    .await
                    .read_body(format!("cannot delete the token of {name}"))?;
                self.changes.tokens_deleted += 1;
            }
        }

        let mut revoked = Vec::new();
        for token in &wanted.tokens {
            let accessor = text(token, "AccessorID");
            let holder = text(token, "Description");
            let stored = existing.get(accessor);
            if !stored.is_some_and(|stored| has_policies(stored, token)) {
                let has_existed = stored.is_some() || self.created.accessors.contains(accessor);
                if has_existed && self.on_revoked == OnRevoked::Report {
                    revoked.push(holder.to_owned());
                    continue;
                }
                let path = match stored {
                    Some(_) => &format!("/v1/acl/token/{accessor}"),
                    None => "/v1/acl/token",
                };
                server
                    .put(path, token)
                    .await
                    .read_body(format!("cannot create the token of {holder}"))?;
                self.changes.tokens_created += 1;
            }

            if self.created.accessors.insert(accessor.to_owned()) {
                self.directory.write_json(CREATED_FILE, &self.created)?;
            }
        }
        Ok(revoked)
    }
}

/// Returns the tokens that exist, at least those with these accessor IDs.
async fn read_tokens(
    server: &mut MachineConnection,
    accessors: impl Iterator<Item = String>,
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
