//! Checks before an import: whether the tokens permit everything, so that no record is missing without a message, and
//! whether both clusters belong together.

use std::collections::BTreeSet;

use anyhow::{Context, bail, ensure};
use api::{acl_record::GLOBAL_MANAGEMENT_ID, config_entry::UNUSED_KINDS};
use hyper::StatusCode;
use serde_json::Value;

use super::{
    cluster::Cluster,
    record::{RecordKind, Unsupported},
};
use crate::response::{list, text};

/// The servers of a datacenter, as every token that may read the catalog sees them.
const SERVERS_IN_CATALOG: &str = "/v1/catalog/service/consul?consistent";

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum ImportScope {
    Everything,
    /// Nodes, services and checks. That only needs the permission to read them.
    Catalog,
}

/// What an import depends on.
#[derive(Debug)]
pub(super) struct Preflight {
    datacenter: String,
    /// The node IDs of Consul's servers.
    pub(super) source: Vec<String>,
    pub(super) is_primary: bool,
    pub(super) scope: ImportScope,
    pub(super) kinds: Vec<RecordKind>,
    /// What operators must know, although it is no difference.
    pub(super) notes: Vec<String>,
}

/// `datacenter` is the one of Causeway, if it is not that of its agent.
pub(super) async fn check(
    consul: &mut Cluster,
    causeway: &mut Cluster,
    datacenter: Option<&str>,
) -> anyhow::Result<Preflight> {
    let consul_acls = has_acls(consul, "-from-token").await?;
    let causeway_acls = has_acls(causeway, "-token").await?;
    ensure!(
        causeway_acls || !consul_acls,
        "Consul has ACLs, but Causeway does not: set acl.enabled in its configuration, and run 'acl bootstrap'"
    );
    let (from, _) = datacenters(consul).await?;
    let (to, primary) = check_datacenter(causeway, &from, datacenter).await?;
    let source = servers(consul, "ID").await?;
    let is_primary = primary.is_empty() || primary == to;
    let mut notes = Vec::new();
    if !is_primary {
        notes.push(format!(
            "Policies, roles, global tokens, configuration entries and intentions are not compared: import them in {primary}."
        ));
    }
    if has_authority(consul).await? {
        notes.push(
            "The certificate authority of the service mesh is not copied: proxies get new certificates.".to_owned(),
        );
    }
    let kinds = RecordKind::ALL.into_iter().filter(|kind| consul_acls || !kind.is_acl());
    Ok(Preflight {
        datacenter: to,
        source,
        is_primary,
        scope: ImportScope::Everything,
        kinds: kinds.collect(),
        notes,
    })
}

/// Like [`check`], for [`ImportScope::Catalog`].
pub(super) async fn check_catalog(
    consul: &mut Cluster,
    causeway: &mut Cluster,
    datacenter: Option<&str>,
) -> anyhow::Result<Preflight> {
    let causeway_acls = has_acls(causeway, "-token").await?;
    let servers = servers_in_catalog(consul).await?;
    let (to, _) = check_datacenter(causeway, text(&servers[0], "Datacenter"), datacenter).await?;

    let mut notes = Vec::new();
    if consul.get("/v1/acl/token/self").await?.status != StatusCode::UNAUTHORIZED {
        notes.push(
            "Only the nodes and services that the token of Consul may read are copied.".to_owned(),
        );
        if !causeway_acls {
            notes.push(
                "Causeway has no ACLs, so everyone who can reach it can read the copy.".to_owned(),
            );
        }
    }
    Ok(Preflight {
        datacenter: to,
        source: texts(&servers, "ID"),
        is_primary: false,
        scope: ImportScope::Catalog,
        kinds: vec![RecordKind::Catalog],
        notes,
    })
}

/// Fails unless the import goes to the datacenter `from`. Returns that datacenter, and the primary one.
async fn check_datacenter(
    causeway: &mut Cluster,
    from: &str,
    datacenter: Option<&str>,
) -> anyhow::Result<(String, String)> {
    let (own, primary) = datacenters(causeway).await?;
    let to = datacenter.map_or(own, str::to_owned);
    ensure!(
        from == to,
        "the agent of Consul belongs to datacenter {from}, that of Causeway to {to}: use agents of the same datacenter"
    );
    Ok((to, primary))
}

/// Returns at least one server.
async fn servers_in_catalog(consul: &mut Cluster) -> anyhow::Result<Vec<Value>> {
    let servers = consul.items(SERVERS_IN_CATALOG).await?;
    ensure!(
        !servers.is_empty(),
        "Consul lists none of its servers: set -from-token to a token that may read all nodes and services"
    );
    Ok(servers)
}

/// Fails if Consul is another cluster than before, or if the token has lost its permissions: missing records do not mean
/// that somebody has deleted them then.
pub(super) async fn check_source(
    consul: &mut Cluster,
    preflight: &mut Preflight,
) -> anyhow::Result<()> {
    let servers = match preflight.scope {
        ImportScope::Everything => {
            has_acls(consul, "-from-token").await?;
            servers(consul, "ID").await?
        }
        ImportScope::Catalog => texts(&servers_in_catalog(consul).await?, "ID"),
    };
    ensure!(
        servers.iter().any(|server| preflight.source.contains(server)),
        "Consul has lost its state, or is another cluster: nothing is deleted in Causeway. To accept this cluster, \
         restart the import with -overwrite"
    );
    // During a long import, all servers may be replaced one by one.
    preflight.source = servers;
    Ok(())
}

/// Returns whether a cluster uses ACLs. Fails if the token does not permit everything then.
async fn has_acls(cluster: &mut Cluster, flag: &str) -> anyhow::Result<bool> {
    let response = cluster.get("/v1/acl/token/self").await?;
    let name = cluster.name;
    match response.status {
        // ACLs are disabled.
        StatusCode::UNAUTHORIZED => return Ok(false),
        StatusCode::FORBIDDEN => {
            bail!("{name} does not accept the token: set {flag} to a management token")
        }
        _ => {}
    }
    let token: Value =
        response.json().with_context(|| format!("cannot read the token of {name}"))?;
    let is_management =
        list(&token, "Policies").iter().any(|policy| text(policy, "ID") == GLOBAL_MANAGEMENT_ID);
    ensure!(
        is_management,
        "{name}: the import needs a token with the policy global-management, because it would miss records that \
         other tokens cannot read: set {flag}"
    );
    Ok(true)
}

/// Returns the datacenter of the agent, and the primary one.
async fn datacenters(cluster: &mut Cluster) -> anyhow::Result<(String, String)> {
    let agent = cluster.json("/v1/agent/self").await?;
    let name = |field| text(&agent["Config"], field).to_owned();
    Ok((name("Datacenter"), name("PrimaryDatacenter")))
}

/// Returns a field of each server.
async fn servers(cluster: &mut Cluster, field: &str) -> anyhow::Result<Vec<String>> {
    // After a restore, the catalog lacks them for a minute.
    let raft = cluster.json("/v1/operator/raft/configuration").await?;
    Ok(texts(list(&raft, "Servers"), field))
}

fn texts(records: &[Value], field: &str) -> Vec<String> {
    records.iter().map(|record| text(record, field).to_owned()).collect()
}

impl Preflight {
    /// Returns the nodes that are not copied, in lower case: those that agents of Causeway maintain, and Consul's servers
    /// unless they stay in use.
    pub(super) async fn own_nodes(
        &self,
        consul: &mut Cluster,
        causeway: &mut Cluster,
    ) -> anyhow::Result<BTreeSet<String>> {
        const ALIVE: u64 = 1;
        let members = causeway.items("/v1/agent/members").await?;
        let members = members
            .iter()
            .filter(|it| it["Status"] == ALIVE && text(&it["Tags"], "dc") == self.datacenter)
            .map(|member| text(member, "Name").to_owned());
        let mut own = servers(causeway, "Node").await?;
        if self.scope == ImportScope::Everything {
            own.extend(servers(consul, "Node").await?);
        }
        Ok(members.chain(own).map(|name| name.to_lowercase()).collect())
    }
}

/// Lists the entries of kinds that an import cannot copy, unless both clusters have them: Causeway gets them from
/// a snapshot of Consul.
pub(super) async fn unused_entries(
    consul: &mut Cluster,
    causeway: &mut Cluster,
) -> anyhow::Result<Vec<Unsupported>> {
    let mut found = Vec::new();
    for kind in UNUSED_KINDS {
        let path = format!("/v1/config/{kind}");
        let entries = optional_items(consul, &path).await?;
        let stored = optional_items(causeway, &path).await?;
        for (own, other, reason) in [
            (&entries, &stored, "Causeway does not use this kind"),
            (&stored, &entries, "deleted in Consul: delete it with `causeway config delete`"),
        ] {
            let is_missing = |name: &&str| other.iter().all(|entry| text(entry, "Name") != *name);
            let missing = own.iter().map(|entry| text(entry, "Name")).filter(is_missing);
            found.extend(missing.map(|name| Unsupported {
                name: format!("{kind}/{name}"),
                reason: reason.to_owned(),
            }));
        }
    }
    Ok(found)
}

/// Without a certificate authority, some versions of Consul answer with an error.
async fn has_authority(consul: &mut Cluster) -> anyhow::Result<bool> {
    let roots: Value = consul.get("/v1/connect/ca/roots").await?.json().unwrap_or_default();
    Ok(!list(&roots, "Roots").is_empty())
}

/// Returns an empty list if the cluster does not have the endpoint.
async fn optional_items(cluster: &mut Cluster, path: &str) -> anyhow::Result<Vec<Value>> {
    let response = cluster.get(path).await?;
    if !response.status.is_success() {
        return Ok(Vec::new());
    }
    Ok(match response.json()? {
        Value::Array(items) => items,
        _ => Vec::new(),
    })
}
