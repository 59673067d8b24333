//! Announces in gossip that this agent cannot write to its servers ([`SyncFailure`]).
//!
//! While gossip reaches the agent, the servers take its checks for current. After its certificate has expired, behind a
//! firewall or without a valid token, they are not. The agent then says so where it still can, and names the instances
//! whose failure it could not report. Its other instances keep their lookups, so a mistake on all machines moves nothing.
//!
//! An agent that can sync does no work here. While its datacenter has no leader or no servers, the announcement stays as it
//! is: that is not the failure of one agent, and thousands of announcements would only load the pool.

use std::time::Duration;

use api::{
    catalog::{SYNC_FAILURE_TAG, SyncFailure, SyncFailureCause, UnreportedFailures},
    rpc::RpcError,
};
use rand::{RngExt, SeedableRng, rngs::SmallRng};
use tokio::{
    sync::watch,
    time::{Instant, sleep},
};
use topology::{NodeRole, member::TAGS_MAX};
use tracing::warn;

use super::Agent;
use crate::{local::sync, servers::server_status::Reachability};

/// How long a failure lasts before it is announced: longer than an election, and than the replication of a new token.
const ANNOUNCE_AFTER: Duration = Duration::from_secs(10);

/// The least time between two announcements.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// The tags that a server gets after its start: its cluster, the index of its gossip keys, and a segment.
const LATER_TAGS: usize = 3;

const UNREACHABLE: SyncHealth = SyncHealth::Failing(SyncFailureCause::Unreachable);

/// Whether the agent can write to its servers.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum SyncHealth {
    Working,
    Failing(SyncFailureCause),
    /// The datacenter accepts no writes from any agent.
    Unknown,
}

impl SyncHealth {
    pub(super) fn after(error: &RpcError) -> Self {
        match error {
            RpcError::NoLeader | RpcError::OutcomeUnknown => Self::Unknown,
            RpcError::Disconnected(_) | RpcError::Deadline(_) => UNREACHABLE,
            RpcError::Denied(_) | RpcError::Rebuilt { .. } => {
                Self::Failing(SyncFailureCause::Denied)
            }
            RpcError::Bad(_)
            | RpcError::TooLarge(_)
            | RpcError::Busy(_)
            | RpcError::RateLimited { .. }
            | RpcError::NoPath { .. }
            | RpcError::NoServer { .. }
            | RpcError::NotPrimary(_)
            | RpcError::Failed(_) => Self::Failing(SyncFailureCause::Failed),
        }
    }
}

/// Runs until the agent stops. `last_sync` has the result of the last attempt to sync.
pub(super) async fn run(agent: &Agent, last_sync: watch::Receiver<SyncHealth>, seed: u64) {
    // Other members would drop the record of a server with too many tags.
    if agent.config.me.tags.len() + LATER_TAGS < TAGS_MAX {
        agent.stopping().run_until_cancelled(announce_failures(agent, last_sync, seed)).await;
    }
}

async fn announce_failures(agent: &Agent, mut last_sync: watch::Receiver<SyncHealth>, seed: u64) {
    let mut random = SmallRng::seed_from_u64(seed);
    let mut status = agent.rpc_client.server_status();
    loop {
        let spread = agent.pool.poll_interval(Duration::ZERO).mul_f64(random.random());
        announce_until_working(agent, &last_sync, spread).await;
        tokio::select! {
            biased;
            Ok(()) = last_sync.changed() => {}
            Ok(()) = status.changed() => {}
            else => return,
        }
    }
}

/// Without a failed instance, the announcement only warns the operator. It then waits for `spread` in addition, so that the
/// agents of a large pool do not all announce at once.
async fn announce_until_working(
    agent: &Agent,
    last_sync: &watch::Receiver<SyncHealth>,
    spread: Duration,
) {
    let mut announced = None;
    let mut failing_since = Instant::now();
    loop {
        let last_sync = *last_sync.borrow();
        match health(agent, last_sync) {
            SyncHealth::Working => break,
            SyncHealth::Unknown => failing_since = Instant::now(),
            SyncHealth::Failing(cause) => {
                let unreported = agent.local.read(sync::unreported_failures);
                let is_urgent = unreported != UnreportedFailures::Instances(Vec::new());
                let delay = if is_urgent { ANNOUNCE_AFTER } else { ANNOUNCE_AFTER + spread };
                let is_due = announced.is_some() || failing_since.elapsed() >= delay;

                let failure = Some(SyncFailure::new(cause, &unreported));
                if is_due && announced != failure {
                    let cause = cause.as_str();
                    warn!(cause, ?unreported, "cannot write to the servers; announced in gossip");
                    announce(agent, failure.as_ref()).await;
                    announced = failure;
                }
            }
        }
        sleep(CHECK_INTERVAL).await;
    }

    if announced.is_some() {
        announce(agent, None).await;
    }
}

fn health(agent: &Agent, last_sync: SyncHealth) -> SyncHealth {
    let has_live_server = || {
        let members = agent.pool.members();
        members.iter().any(|member| member.is_alive() && member.profile.role == NodeRole::Server)
    };
    let reachability = agent.rpc_client.server_status().borrow().reachability.clone();
    let health = match reachability {
        Reachability::Connected => last_sync,
        Reachability::Disconnected(_) if has_live_server() => UNREACHABLE,
        Reachability::Disconnected(_) | Reachability::Leaderless => SyncHealth::Unknown,
    };
    if health == UNREACHABLE && agent.rpc_client.has_rejected_certificate() {
        return SyncHealth::Failing(SyncFailureCause::Certificate);
    }
    health
}

async fn announce(agent: &Agent, failure: Option<&SyncFailure>) {
    let tag = (SYNC_FAILURE_TAG, failure.map(SyncFailure::to_tag));
    // An error means that the pool has stopped.
    let _stopped = agent.pool.set_tags(vec![tag]).await;
}
