//! The part of an eviction that needs the running datacenter: its gossip key and its catalog.
//!
//! ```text
//! all servers have the revocation list --> new gossip key --> the agent fails --> it leaves the catalog
//! ```
//!
//! Agents get gossip keys over their links, so the new key is only secret once every server refuses the
//! revoked certificate. Each step can be repeated.

use anyhow::{Context, ensure};
use api::rpc::keyring::PoolKeys;
use cli::response::{ReadResponse, text};
use hyper::Method;
use serde_json::{Value, json};
use topology::Datacenter;

use super::{connection::MachineConnection, inventory::Inventory, secrets::Evictions};

const KEYRING: &str = "/v1/operator/keyring";
const LOCAL_ONLY: (&str, &str) = ("local-only", "true");

/// The status of a member in `/v1/agent/members`, as in Serf.
const ALIVE: u64 = 1;

/// `server` belongs to `dc`. Fails while an evicted agent still counts as alive.
pub(super) async fn complete(
    server: &mut MachineConnection,
    inventory: &Inventory,
    dc: &Datacenter,
    evictions: &Evictions,
) -> anyhow::Result<()> {
    replace_gossip_key(server, &evictions.gossip_key).await?;

    let members: Vec<Value> =
        server.get("/v1/agent/members", &[]).await.read_json("cannot list the members")?;
    let nodes: Vec<Value> =
        server.get("/v1/catalog/nodes", &[]).await.read_json("cannot list the nodes")?;
    let mut remaining = Vec::new();
    for node in nodes.iter().map(|node| text(node, "Node")) {
        if !evictions.agents.iter().any(|agent| agent.has_node(node)) {
            continue;
        }
        let is_listed =
            inventory.agents.iter().any(|agent| agent.dc == *dc && agent.has_node(node));
        let response = match members.iter().find(|member| member["Name"] == node) {
            // This agent has the new key, so it has a new bundle.
            Some(member) if member["Status"] == ALIVE && is_listed => continue,
            Some(_) => {
                let path = format!("/v1/agent/force-leave/{node}");
                server.write(Method::PUT, &path, &[("prune", "1")], None).await
            }
            None => {
                let body = json!({ "Node": node });
                server.write(Method::PUT, "/v1/catalog/deregister", &[], Some(&body)).await
            }
        };
        response.read_body(format!("cannot remove {node}"))?;
        remaining.push(node);
    }
    ensure!(remaining.is_empty(), "the catalog still has {}", remaining.join(", "));
    Ok(())
}

/// Fails until all live agents encrypt with the key.
async fn replace_gossip_key(server: &mut MachineConnection, key: &str) -> anyhow::Result<()> {
    let pools = read_keys(server).await?;
    let installed = &pools.first().context("the datacenter has no gossip pool")?.keys;
    let others = installed.keys().map(String::as_str).filter(|other| *other != key);
    let removals = others.map(|other| (Method::DELETE, other));
    for (method, key) in [(Method::POST, key), (Method::PUT, key)].into_iter().chain(removals) {
        let body = json!({ "Key": key });
        let response =
            server.write(method, KEYRING, &[LOCAL_ONLY, ("force", "true")], Some(&body)).await;
        response.read_body("cannot change the gossip key")?;
    }

    let is_complete = |pool: &PoolKeys| pool.primary_keys.get(key) == Some(&pool.num_nodes);
    ensure!(
        read_keys(server).await?.iter().all(is_complete),
        "agents without the new gossip key still count as alive"
    );
    Ok(())
}

async fn read_keys(server: &mut MachineConnection) -> anyhow::Result<Vec<PoolKeys>> {
    server.get(KEYRING, &[LOCAL_ONLY]).await.read_json("cannot list the gossip keys")
}
