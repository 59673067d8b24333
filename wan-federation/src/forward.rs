//! Sends a request to another datacenter and returns the response.
//!
//! ```text
//!   known? -> not lost? -> path allowed? -> within limits? -> responsive servers, at most 2
//!      |          |                           |                       |
//!      error      +---------------------------+-----------------------+
//!                                             v
//!                     detours: servers of other datacenters relay it (relay); in
//!                     parallel if a direct server has missed a heartbeat
//!                                             v
//!                     unresponsive servers, if there is time left
//! ```
//!
//! Late attempts only go to servers that respond right now, so that a request fails within 2 s when
//! no server is left. A server that can't relay a request rejects it immediately. Every request has
//! an ID and is applied once, so that writes can be retried on any route.
//!
//! A request for the own datacenter comes from a server that can't reach its leader and goes
//! through another datacenter, see [`crate::protocol::envelope`].

pub mod attempt;
mod detours;
pub mod relay;
pub mod request;

use std::{ops::ControlFlow, sync::Arc, time::Duration};

use arc_swap::ArcSwap;
use bytes::Bytes;
use parking_lot::Mutex;
use tokio::time::Instant;
use topology::Datacenter;
use transport::error::CallEffect;

use self::{
    attempt::{AttemptLog, CONNECT_TIMEOUT, EnvelopeTransport},
    detours::{DetourAttempt, DetourPacing},
    request::{ForwardAttempt, ServerSelection},
};
use crate::{
    error::ForwardError,
    health::{DatacenterHealth, Degradation, HealthVerdict},
    protocol::envelope::Envelope,
    routing::{
        detour::{Detours, OnwardPath, RelayRefusals, RelayTarget},
        limiter::{self, RequestLimiter},
        ranking::ServerRequirement,
        table::{RemoteDatacenter, RemoteServer, RoutingTable},
    },
};

/// How long it takes until the rows of the matrix reflect a health change: heartbeats announce a
/// new row, which is requested at most once per second.
const HEALTH_PROPAGATION_TIME: Duration = Duration::from_secs(3);

/// A response and the route of its request.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Forwarded {
    /// The response, encoded by the server that answered.
    pub answer: Bytes,
    /// The datacenters from the sender to the one that answered: two or three.
    pub path: Vec<Datacenter>,
}

impl Forwarded {
    /// Returns whether the request was relayed.
    pub fn is_detour(&self) -> bool {
        self.path.len() > 2
    }
}

pub(crate) struct Forwarder {
    pub(crate) dc: Datacenter,
    pub(crate) detours: Detours,
    pub(crate) table: Arc<ArcSwap<RoutingTable>>,
    pub(crate) transport: Arc<dyn EnvelopeTransport>,
    start: Instant,
    /// Limits requests that reach the local leader through other datacenters.
    pub(crate) local_detours: Arc<RequestLimiter>,
    refusals: Mutex<RelayRefusals>,
}

impl Forwarder {
    pub(crate) fn new(
        dc: Datacenter,
        detours: Detours,
        start: Instant,
        table: Arc<ArcSwap<RoutingTable>>,
        transport: Arc<dyn EnvelopeTransport>,
    ) -> Self {
        let local_detours = RequestLimiter::new(limiter::DETOURS_UNDER_WAY_MAX);
        Self { dc, detours, table, transport, start, local_detours, refusals: Mutex::default() }
    }

    /// Sends an envelope to its datacenter, by its deadline.
    pub(crate) async fn forward(&self, envelope: Envelope) -> Result<Forwarded, ForwardError> {
        let table = self.table.load_full();
        let remote =
            if envelope.dc == self.dc { None } else { Some(find_remote(&table, &envelope.dc)?) };
        let envelope = envelope.with_hop(&self.dc)?;
        let mut attempt =
            ForwardAttempt::new(&*self.transport, &envelope, remote, CONNECT_TIMEOUT)?;
        let mut detours = DetourAttempt::new(self, &table, &attempt);

        let reachable = remote.filter(|remote| remote.verdict.health.accepts_requests());
        // Without `remote`, the request is for this server's own leader, so only a server that
        // knows the leader can help.
        let requirement = remote
            .map_or(ServerRequirement::Leader, |remote| remote.requirement(envelope.consistency));
        if let Some(remote) = reachable {
            let missed_heartbeat = attempt.missed_heartbeat.clone();
            let limiter = &remote.limiters.direct;
            let hedges = Some(&*remote.limiters.hedges);
            let direct =
                attempt.ask_datacenter(limiter, hedges, ServerSelection::Suitable(requirement));
            let step = detours.run_alongside(direct, &missed_heartbeat, remote, requirement).await;
            if let ControlFlow::Break(result) = step {
                return result;
            }
        }

        let limiter = remote.map_or(&self.local_detours, |remote| &remote.limiters.detours);
        let is_recent = remote.is_some_and(|remote| self.is_recently_lost(remote));
        let pace = if is_recent && !envelope.blocking {
            DetourPacing::Overlapping
        } else {
            DetourPacing::Sequential
        };
        let step = detours.run(limiter, requirement, pace).await;
        attempt.log.merge(detours.relay_attempt.log);
        if let ControlFlow::Break(result) = step {
            return result;
        }

        if let Some(remote) = reachable {
            let step = attempt
                .ask_datacenter(&remote.limiters.direct, None, ServerSelection::Remaining)
                .await;
            if let ControlFlow::Break(result) = step {
                return result.map(|answer| self.forwarded(&envelope, None, answer));
            }
        }

        let lost = remote.filter(|remote| !remote.verdict.health.accepts_requests());
        Err(match lost.filter(|_| attempt.log.effect == CallEffect::None) {
            Some(remote) => self.lost_error(&envelope.dc, remote, &attempt.log),
            None => attempt.into_error(),
        })
    }

    fn forwarded(
        &self,
        envelope: &Envelope,
        through: Option<&Datacenter>,
        answer: Bytes,
    ) -> Forwarded {
        let path = envelope.path.iter().chain(through).chain([&envelope.dc]);
        Forwarded { answer, path: path.cloned().collect() }
    }

    pub(crate) fn may_recover(&self, dc: &Datacenter, limit: Duration) -> bool {
        self.table.load().remotes.get(dc).is_some_and(|remote| match remote.verdict.health {
            DatacenterHealth::Degraded(Degradation::Leaderless) => {
                self.start.elapsed() < remote.verdict.since.saturating_add(limit)
            }
            health => health.accepts_requests(),
        })
    }

    /// Returns whether a datacenter was marked as lost so recently that the others may not have
    /// reported it yet.
    fn is_recently_lost(&self, remote: &RemoteDatacenter) -> bool {
        let HealthVerdict { health, since, .. } = remote.verdict;
        !health.accepts_requests() && self.start.elapsed() < since + HEALTH_PROPAGATION_TIME
    }

    fn lost_error(
        &self,
        dc: &Datacenter,
        remote: &RemoteDatacenter,
        log: &AttemptLog,
    ) -> ForwardError {
        let tried = if log.is_empty() { String::new() } else { format!("; {}", log.summary()) };
        ForwardError::Lost {
            dc: dc.clone(),
            since: self.start.elapsed().saturating_sub(remote.verdict.since),
            evidence: format!("{}{tried}", remote.verdict.evidence),
        }
    }
}

/// Finds a datacenter that has not left.
pub(crate) fn find_remote<'a>(
    table: &'a RoutingTable,
    dc: &Datacenter,
) -> Result<&'a RemoteDatacenter, ForwardError> {
    table
        .remotes
        .get(dc)
        .filter(|remote| {
            remote.verdict.health != DatacenterHealth::Left && !remote.servers.is_empty()
        })
        .ok_or_else(|| ForwardError::UnknownDatacenter { dc: dc.clone() })
}

/// Returns the key under which a refusal of `server` to relay to `wanted` is remembered.
fn relay_target(
    table: &RoutingTable,
    wanted: &Datacenter,
    requirement: ServerRequirement,
    server: &RemoteServer,
) -> RelayTarget {
    let onward = OnwardPath::of(&table.matrix, &server.dc, wanted, requirement);
    let reports_path = matches!(onward, OnwardPath::Open(_));
    RelayTarget {
        wanted: wanted.clone(),
        requirement,
        through: server.dc.clone(),
        reports_path,
        server: Some(server.name.clone()),
    }
}

#[cfg(test)]
mod tests;
