//! Reads the intentions of a cluster, as one record for each destination.
//!
//! All sources of a destination are written at once, so that a wildcard never allows a service whose own deny is still
//! missing.

use answers::failure::Failure;
use anyhow::Context;
use api::config_entry::SERVICE_INTENTIONS;
use client::response::ApiResponse;
use hyper::StatusCode;
use serde_json::{Map, Value};
use state::consul_snapshot::intentions;

use super::{
    cluster::{Cluster, Inventory},
    record::{RecordKind, Unsupported},
};

/// All versions of Consul have this list. Its index changes with every intention.
pub(super) const LIST: &str = "/v1/connect/intentions";

/// Tells whether a cluster has no such records. Any other error must not look like their deletion.
pub(super) fn is_absent(response: &ApiResponse) -> bool {
    response.status == StatusCode::NOT_FOUND || response.failure() == Some(Failure::MeshUnsupported)
}

pub(super) async fn read(cluster: &mut Cluster) -> anyhow::Result<Inventory> {
    let mut notes = Vec::new();
    let mut entries: Vec<Map<String, Value>> =
        list(cluster, &format!("/v1/config/{SERVICE_INTENTIONS}")).await?;
    if entries.is_empty() {
        entries = intentions::group(&list(cluster, LIST).await?, &mut notes);
    }
    let mut inventory = Inventory::default();
    for entry in entries.into_iter().filter_map(|entry| intentions::restrict(entry, &mut notes)) {
        inventory.add(RecordKind::Intention, &entry.into(), 0);
    }
    let notes = notes.into_iter().map(|it| Unsupported { name: it.name, reason: it.reason.into() });
    inventory.unsupported.extend(notes);
    Ok(inventory)
}

/// Reads a list that a cluster may not have.
pub(super) async fn list<T: serde::de::DeserializeOwned>(
    cluster: &mut Cluster,
    path: &str,
) -> anyhow::Result<Vec<T>> {
    let response = cluster.get(path).await?;
    if is_absent(&response) {
        return Ok(Vec::new());
    }
    let items: Option<Vec<T>> =
        response.json().with_context(|| format!("{}: {path}", cluster.name))?;
    Ok(items.unwrap_or_default())
}
