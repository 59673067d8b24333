//! Fills the Raft logs before the clients of a drill start, so that every server saves a snapshot.
//!
//! A drill injects no fault before these snapshots exist. The clients would write enough entries, too, but most of
//! their requests are reads: on a busy machine, they need half a minute or more.

use api::drill::KEY_PREFIX;
use futures::{StreamExt, future::join_all, stream};
use topology::Datacenter;

use crate::{
    drill::workload::{ANSWER_TIMEOUT, DrillTargets},
    http_client::{HttpClient, ensure_success},
};

/// Concurrent writes in each datacenter. They share messages and disk flushes.
const WRITES_MAX: usize = 16;

/// Adds this many entries to the log of each datacenter.
pub(crate) async fn fill(http: &HttpClient, targets: &DrillTargets, entries: u32) {
    let datacenters = targets.datacenters();
    join_all(datacenters.iter().map(|dc| fill_datacenter(http, targets, dc, entries))).await;
}

/// Stops at the first failed write. The clients then write the remaining entries, and record their own errors.
async fn fill_datacenter(http: &HttpClient, targets: &DrillTargets, dc: &Datacenter, entries: u32) {
    let Some(agent) = targets.agents_serving(dc).pop() else { return };
    let path = format!("/v1/kv/{KEY_PREFIX}filler?dc={dc}");
    let writes = stream::iter(0..entries)
        .map(|number| http.put(agent.http, &path, number.to_string(), ANSWER_TIMEOUT));
    let mut answers = writes.buffer_unordered(WRITES_MAX);
    while answers.next().await.is_some_and(|answer| ensure_success(answer).is_ok()) {}
}
