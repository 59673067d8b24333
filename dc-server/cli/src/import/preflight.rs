//! Checks before an import: whether the tokens permit everything, so that no record is missing without a message, and
//! whether both clusters belong together.

use anyhow::{Context, bail, ensure};
use api::acl_record::GLOBAL_MANAGEMENT_ID;
use hyper::StatusCode;
use serde_json::Value;

use super::{
    cluster::Cluster,
    journal::Clusters,
    record::{RecordKind, Unsupported},
};
use crate::response::{list, text};

/// Kinds of configuration entries that have no equivalent.
const UNUSED_ENTRIES: [&str; 5] =
    ["api-gateway", "http-route", "tcp-route", "mesh", "jwt-provider"];

/// What an import depends on.
#[derive(Debug)]
pub(super) struct Preflight {
    pub(super) datacenter: String,
    pub(super) clusters: Clusters,
    pub(super) kinds: Vec<RecordKind>,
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
    let from = own_datacenter(consul).await?;
    let to = match datacenter {
        Some(name) => name.to_owned(),
        None => own_datacenter(causeway).await?,
    };
    ensure!(
        from == to,
        "the agent of Consul belongs to datacenter {from}, that of Causeway to {to}: use agents of the same datacenter"
    );
    let clusters = Clusters { consul: servers(consul).await?, causeway: servers(causeway).await? };
    let kinds = RecordKind::ALL.into_iter().filter(|kind| consul_acls || !kind.is_acl());
    Ok(Preflight { datacenter: to, clusters, kinds: kinds.collect() })
}

/// Fails if Consul is another cluster than before, or if the token has lost its permissions: missing records do not mean
/// that somebody has deleted them then.
pub(super) async fn check_source(consul: &mut Cluster, clusters: &Clusters) -> anyhow::Result<()> {
    has_acls(consul, "-from-token").await?;
    let servers = servers(consul).await?;
    ensure!(
        servers.iter().any(|server| clusters.consul.contains(server)),
        "Consul has lost its state, or is another cluster: nothing is deleted in Causeway"
    );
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

async fn own_datacenter(cluster: &mut Cluster) -> anyhow::Result<String> {
    let agent = cluster.json("/v1/agent/self").await?;
    Ok(text(&agent["Config"], "Datacenter").to_owned())
}

/// Returns the node IDs of the servers.
async fn servers(cluster: &mut Cluster) -> anyhow::Result<Vec<String>> {
    let servers = cluster.items("/v1/catalog/service/consul").await?;
    Ok(servers.iter().map(|server| text(server, "ID").to_owned()).collect())
}

/// Lists everything in Consul that an import cannot copy, unless Causeway has it from a snapshot of Consul.
pub(super) async fn without_equivalent(
    consul: &mut Cluster,
    causeway: &mut Cluster,
) -> anyhow::Result<Vec<Unsupported>> {
    let mut found = Vec::new();
    let mut add = |name: String, reason: &str| {
        found.push(Unsupported { name, reason: reason.to_owned() });
    };
    if has_authority(consul).await? {
        let reason = "Causeway has its own, and proxies get new certificates";
        add("certificate authority of the service mesh".to_owned(), reason);
    }
    for kind in UNUSED_ENTRIES {
        let path = format!("/v1/config/{kind}");
        let entries = optional_items(consul, &path).await?;
        let stored = optional_items(causeway, &path).await?;
        for name in entries.iter().map(|entry| text(entry, "Name")) {
            if !stored.iter().any(|entry| text(entry, "Name") == name) {
                add(format!("config entry {kind}/{name}"), "Causeway does not use this kind");
            }
        }
    }
    let sessions = optional_items(consul, "/v1/session/list").await?.len();
    if sessions > 0 {
        let reason = "applications create new ones, and acquire their locks again";
        add(format!("sessions ({sessions})"), reason);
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
