//! `import -follow -catalog-only`: keeps a copy of the catalog of a Consul datacenter that stays in use.
//!
//! Each copied node names the lease [`lease::CURRENT`]. The import only renews it when the copy is known to be current:
//!
//! ```text
//! each second:  read the indexes of both catalogs ──▶ copy, if one has changed ──▶ renew the lease
//! ```
//!
//! The indexes come from the leaders. So the lease expires if this command stops or hangs, if Consul has no leader or cannot
//! be reached, or if the token is no longer valid. A record that cannot be copied only makes its own node unconfirmed
//! ([`lease`]): an end of the lease would take all other instances away from their callers.

use std::{io::Write, time::Duration};

use answers::failure::Failure;
use anyhow::{Context, ensure};
use api::catalog::LEASE_TIME;
use bytes::Bytes;
use client::ApiRequest;
use hyper::Method;
use tokio::time::{Instant, sleep_until, timeout};

use super::{
    cluster::Cluster,
    follow::{Messages, unless_interrupted},
    lease, preflight,
    record::RecordKind,
    report,
    transfer::{KindReport, Transfer, TransferResult},
};
use crate::{Invocation, interrupt::Interrupt};

const CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// Time for the short requests of a check. After it, they use new connections.
const CHECK_TIMEOUT: Duration = Duration::from_secs(10);

/// Short lists whose indexes change with any node, instance or check.
const INDEXED_LISTS: [&str; 4] = [
    "/v1/catalog/nodes?consistent&node-meta=causeway-none:none",
    "/v1/catalog/services?consistent&no-failover",
    "/v1/health/state/critical?consistent&no-failover",
    "/v1/health/state/warning?consistent&no-failover",
];

/// Copies changes until it is interrupted.
pub(super) async fn run(call: &mut Invocation<'_>, transfer: &mut Transfer) -> anyhow::Result<()> {
    let mut interrupt = Interrupt::listen()?;
    let mut first = TransferResult::default();
    unless_interrupted(transfer.pass(&mut first), &mut interrupt).await?;
    call.show(report::summary(&first, &transfer.preflight.notes, transfer.mode))?;
    call.print("\nCopying changes until Ctrl-C.")?;
    call.io.out.flush()?;

    let mut messages = Messages::after(&first);
    tokio::select! {
        biased;
        () = interrupt.wait() => {}
        failure = follow(call, transfer, &mut messages) => failure?,
    }
    let seconds = LEASE_TIME.as_secs();
    call.print(format!("\nStopped. The copied instances become unconfirmed within {seconds} s."))
}

/// Only returns if the output fails.
async fn follow(
    call: &mut Invocation<'_>,
    transfer: &mut Transfer,
    messages: &mut Messages,
) -> anyhow::Result<()> {
    let mut copied = None;
    loop {
        let started = Instant::now();
        match check(transfer, &mut copied).await {
            Ok(report) => messages.copied(call, RecordKind::Catalog, &report)?,
            Err(error) => {
                messages.problem(call, "catalog", &error)?;
                copied = None;
                transfer.consul.reconnect();
                transfer.causeway.reconnect();
            }
        }
        sleep_until(started + CHECK_INTERVAL).await;
    }
}

/// Updates the copy, and renews the lease. `copied` has the [`versions`] from before the last complete copy.
async fn check(
    transfer: &mut Transfer,
    copied: &mut Option<[Vec<u64>; 2]>,
) -> anyhow::Result<KindReport> {
    let started = Instant::now();
    let servers = transfer.preflight.source.clone();
    let of_consul = async {
        // A token without permissions gets empty lists, which never change.
        preflight::check_source(&mut transfer.consul, &mut transfer.preflight).await?;
        versions(&mut transfer.consul).await
    };
    let of_consul =
        timeout(CHECK_TIMEOUT, of_consul).await.ok().context("Consul does not respond")??;
    let of_causeway = async {
        // After a failure, the servers of Causeway may have been rebuilt.
        if copied.is_none() || servers != transfer.preflight.source {
            transfer.begin().await?;
        }
        versions(&mut transfer.causeway).await
    };
    let of_causeway =
        timeout(CHECK_TIMEOUT, of_causeway).await.ok().context("Causeway does not respond")??;
    let present = [of_consul, of_causeway];

    let mut report = KindReport::default();
    if copied.as_ref() != Some(&present) {
        let copy = timeout(3 * LEASE_TIME, transfer.copy(RecordKind::Catalog)).await;
        report = copy.context("copying the catalog takes too long")??;
        *copied = Some(present);
    }

    ensure!(started.elapsed() < LEASE_TIME, "the copy was outdated when it was complete");
    let path = format!("/v1/catalog/lease/{}", lease::CURRENT);
    let request = ApiRequest { method: Method::PUT, path: &path, query: &[], body: Bytes::new() };
    let renewed = transfer.causeway.connections[0].send(request, CHECK_TIMEOUT).await;
    renewed.and_then(|response| response.ok()).context("cannot renew the lease")?;
    Ok(report)
}

/// Returns the index and the length of each list. The length also changes with the permissions of the token.
async fn versions(cluster: &mut Cluster) -> anyhow::Result<Vec<u64>> {
    let mut versions = Vec::new();
    for path in INDEXED_LISTS {
        let response = cluster.get(path).await?;
        let index = response.number("x-consul-index").unwrap_or_default();
        // Rebuilt servers fail instead of giving an empty list, and need the copy most.
        if response.failure() != Some(Failure::Rebuilt) {
            let body =
                response.ok().with_context(|| format!("cannot read from {}", cluster.name))?;
            versions.extend([index, body.len() as u64]);
        }
    }
    Ok(versions)
}
