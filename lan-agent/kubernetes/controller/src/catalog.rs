//! Reads regularly what this cluster has registered, and keeps the metadata of its node current.
//!
//! The first read tells a new leader what exists. Later ones find what somebody else has changed, or
//! what servers with new disks have lost.

use std::{
    sync::{Arc, atomic::Ordering::Relaxed},
    time::Duration,
};

use decisions::{
    export::{self, Catalog, Record},
    names,
    objects::{Labels, nullable},
};
use serde::Deserialize;
use serde_json::json;
use tokio::{
    sync::{mpsc, watch},
    time::{Instant, timeout},
};
use tracing::warn;

use crate::{
    context::{Backoff, Context},
    error::Result,
};

const INTERVAL: Duration = Duration::from_secs(30);

/// A node needs an address, but all pods have their own.
const NODE_ADDRESS: &str = "kubernetes.invalid";

/// The metadata with which a node names its lease.
const LEASE_META: &str = "causeway-lease";

/// The metadata that the readiness rule `egress` of the servers reads.
const EGRESS_META: &str = "causeway-egress-policies";

pub(crate) struct Snapshot {
    /// It contains all writes that had ended by this time.
    pub(crate) begun_at: Instant,
    pub(crate) catalog: Catalog,
}

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct NodeServices {
    node: Option<Node>,
    services: Option<Vec<Record>>,
}

#[derive(Deserialize)]
struct Node {
    #[serde(rename = "Meta", default, deserialize_with = "nullable")]
    meta: Labels,
}

pub(crate) async fn run(
    context: Arc<Context>,
    mut egress_namespaces: watch::Receiver<String>,
    snapshots: mpsc::Sender<Snapshot>,
) {
    let mut backoff = Backoff::default();
    loop {
        let namespaces = egress_namespaces.borrow_and_update().clone();
        let result = read(&context, namespaces).await;
        backoff.record(&result);
        context.metrics.connected.store(result.is_ok().into(), Relaxed);
        match result {
            Ok(snapshot) => {
                let Ok(()) = snapshots.send(snapshot).await else { return };
                // The supervisor only drops the sender together with this task.
                let _ = timeout(INTERVAL, egress_namespaces.changed()).await;
            }
            Err(error) => {
                warn!(%error, "cannot read the catalog");
                backoff.wait().await;
            }
        }
    }
}

async fn read(
    Context { causeway, rules, .. }: &Context,
    egress_namespaces: String,
) -> Result<Snapshot> {
    let begun_at = Instant::now();
    let node = names::catalog_node(&rules.datacenter);
    let found: NodeServices =
        causeway.get(&format!("/v1/catalog/node-services/{node}")).await?.value;

    // The lease has the name of the node, so the permission for the node covers it.
    let registered = found.node.map(|node| node.meta).unwrap_or_default();
    let mut meta = registered.clone();
    meta.insert(LEASE_META.into(), node.clone());
    meta.insert(EGRESS_META.into(), egress_namespaces);
    meta.retain(|name, value| name != EGRESS_META || !value.is_empty());
    if meta != registered {
        let registration = json!({"Node": node, "Address": NODE_ADDRESS, "NodeMeta": meta});
        causeway.put("/v1/catalog/register", &registration).await?;
    }

    let checks = causeway.get(&format!("/v1/health/node/{node}")).await?.value;
    Ok(Snapshot { begun_at, catalog: export::catalog(found.services.unwrap_or_default(), checks) })
}
