//! Keeps the metric up to date that tells whether the local datacenter can be lost.

use std::{sync::Arc, time::Duration};

use answers::readiness::Readiness;
use tokio::time::sleep;
use wan_federation::Federation;

use super::requests::ReadinessRequests;
use crate::metrics::ReadinessMetrics;

/// The time between two evaluations of the readiness metric is this interval times the number of datacenters,
/// which counts as at least three.
const READINESS_INTERVAL: Duration = Duration::from_secs(10);

/// An evaluation of the readiness metric takes longer with more services, so the leader skips one
/// evaluation per this many services in the largest catalog. With 5000, it runs every third one.
const READINESS_SERVICES: usize = 2000;

/// Updates the metric that tells whether this datacenter can be lost: 1 for yes, 0 for no, and
/// -1 for unknown. Only the leader evaluates that; other servers report unknown. Runs until the
/// future is dropped.
pub async fn watch_readiness(requests: Arc<ReadinessRequests>, federation: Federation) {
    let metrics = ReadinessMetrics::resolve();
    let mut skipped = 0;
    loop {
        // Each datacenter asks all others, so the interval grows with the number of datacenters.
        let count = u32::try_from(federation.datacenters().len()).unwrap_or(u32::MAX);
        sleep(READINESS_INTERVAL * count.max(3)).await;

        let is_leader = requests.context.raft.is_leader();
        let skips = requests.failover.view().largest_catalog_len() / READINESS_SERVICES;
        if is_leader && skipped < skips {
            skipped += 1;
            continue;
        }
        skipped = 0;

        let value = if is_leader {
            requests.own_readiness().await.unwrap_or(Readiness::Unknown)
        } else {
            Readiness::Unknown
        };

        let value = match value {
            Readiness::Yes => 1.0,
            Readiness::No => 0.0,
            Readiness::Unknown => -1.0,
        };
        metrics.ready.with([federation.me().dc.as_str()]).set(value);
    }
}
