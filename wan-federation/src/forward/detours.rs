//! Detours: servers of other datacenters are asked to relay a request.
//!
//! Without a direct path they are tried one after the other. If the directly contacted servers have
//! missed heartbeats, detours start immediately and overlap, so that a request that was in progress
//! when its datacenter failed has tried all routes within 2 s: the relaying servers also give up at
//! the first missed heartbeat. Detours also overlap just after a datacenter was marked as lost,
//! because the other datacenters may not have reported the loss yet and each attempt would fail.
//! Blocking queries are excluded: one late heartbeat would start a second query that waits as long
//! as the first.

use std::{
    collections::BTreeSet, future::Future, ops::ControlFlow, pin::pin, sync::Arc, time::Duration,
};

use bytes::Bytes;
use futures::{StreamExt, stream::FuturesUnordered};
use tokio::{
    sync::Notify,
    time::{Instant, sleep},
};
use topology::Datacenter;
use tracing::debug;

use super::{
    Forwarded, Forwarder,
    attempt::{ForwardAction, RetryTarget},
    relay_target,
    request::{AttemptStep, ForwardAttempt, NoAnswer, outcome_of},
};
use crate::routing::{
    breaker::CallOutcome,
    detour::{self, Detours, OnwardPath, RelayCandidate},
    limiter::RequestLimiter,
    ranking::ServerRequirement,
    table::{RemoteDatacenter, RemoteServer, RoutingTable},
};

/// The delay between overlapping attempts.
const OVERLAP: Duration = Duration::from_millis(50);

/// How several detours are tried.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum DetourPacing {
    /// One after the other.
    Sequential,
    /// Overlapping, [`OVERLAP`] apart.
    Overlapping,
}

type RemoteEntry<'t> = (&'t Datacenter, &'t RemoteDatacenter);

/// What a request needs from a detour.
#[derive(Clone, Copy)]
struct DetourTarget<'a> {
    dc: &'a Datacenter,
    requirement: ServerRequirement,
    is_blocking: bool,
}

/// The detours of one request.
pub(super) struct DetourAttempt<'a> {
    forwarder: &'a Forwarder,
    table: &'a RoutingTable,
    pub(super) relay_attempt: ForwardAttempt<'a>,
    /// Whether no detour is left to try, because detours have already been started or are turned
    /// off.
    is_done: bool,
}

impl<'a> DetourAttempt<'a> {
    pub(super) fn new(
        forwarder: &'a Forwarder,
        table: &'a RoutingTable,
        direct: &ForwardAttempt<'a>,
    ) -> Self {
        let is_done = forwarder.detours == Detours::Off;
        Self { forwarder, table, relay_attempt: direct.via_other_datacenters(), is_done }
    }

    /// Waits for the direct attempt, and starts detours in parallel if its server has missed a
    /// heartbeat. The first response wins.
    pub(super) async fn run_alongside(
        &mut self,
        direct: impl Future<Output = AttemptStep<Bytes>>,
        missed_heartbeat: &Notify,
        remote: &RemoteDatacenter,
        requirement: ServerRequirement,
    ) -> AttemptStep<Forwarded> {
        let forwarder = self.forwarder;
        let envelope = self.relay_attempt.envelope;
        let direct_result = |step: AttemptStep<Bytes>| {
            step.map_break(|result| Ok(forwarder.forwarded(envelope, None, result?)))
        };

        let mut direct = pin!(direct);
        tokio::select! {
            biased;
            step = &mut direct => return direct_result(step),
            () = missed_heartbeat.notified(), if !envelope.blocking && !self.is_done => {}
        }

        let mut detours =
            pin!(self.run(&remote.limiters.detours, requirement, DetourPacing::Overlapping));
        tokio::select! {
            biased;
            step = &mut direct => match step {
                ControlFlow::Continue(()) => detours.await,
                step => direct_result(step),
            },
            step = &mut detours => match step {
                ControlFlow::Break(Ok(_)) => step,
                step => match direct.await {
                    ControlFlow::Continue(()) => step,
                    direct => direct_result(direct),
                },
            },
        }
    }

    /// Asks servers of other datacenters to relay the request, best first. Does nothing the second
    /// time.
    pub(super) async fn run(
        &mut self,
        limiter: &Arc<RequestLimiter>,
        requirement: ServerRequirement,
        pace: DetourPacing,
    ) -> AttemptStep<Forwarded> {
        if std::mem::replace(&mut self.is_done, true) {
            return ControlFlow::Continue(());
        }

        let envelope = self.relay_attempt.envelope;
        let target = DetourTarget { dc: &envelope.dc, requirement, is_blocking: envelope.blocking };
        let (others, ranked) =
            self.forwarder.rank_detours(self.table, target, self.relay_attempt.spread());
        if ranked.is_empty() {
            return ControlFlow::Continue(());
        }

        let permit = match limiter.acquire() {
            Ok(permit) => permit,
            Err(rejection) => {
                self.relay_attempt.log.record(format!("no detour: {rejection}"));
                return ControlFlow::Continue(());
            }
        };

        let started = Instant::now();
        let candidates = ranked.into_iter().filter_map(|(relay, server)| {
            let (dc, remote): RemoteEntry<'a> = others[relay];
            Some((dc, remote.servers.get(server)?))
        });
        let (step, outcome) = self.try_servers(candidates, requirement, pace).await;
        match &step {
            ControlFlow::Break(result) => permit.finish(outcome_of(result, started)),
            ControlFlow::Continue(()) => permit.finish(outcome),
        }
        step
    }

    /// Tries servers until one responds. The outcome is for the circuit breaker if none does:
    /// `Failed` if any server failed, and `Abandoned` if all of them only refused.
    async fn try_servers(
        &mut self,
        mut candidates: impl Iterator<Item = (&'a Datacenter, &'a RemoteServer)>,
        requirement: ServerRequirement,
        pace: DetourPacing,
    ) -> (AttemptStep<Forwarded>, CallOutcome) {
        let wanted = &self.relay_attempt.envelope.dc;
        let mut outcome = CallOutcome::Abandoned;
        // Datacenters in which no server can relay the request.
        let mut closed = BTreeSet::new();
        let mut under_way = FuturesUnordered::new();
        let mut pick = |closed: &BTreeSet<_>| candidates.find(|(dc, _)| !closed.contains(dc));
        let mut next = pick(&closed);

        loop {
            if let Some((dc, server)) = next {
                debug!(server = %server.name, through = %dc, to = %wanted, "taking a detour");
                let attempt = self.relay_attempt.attempt(server, ForwardAction::Relay);
                under_way.push(async move { (dc, server, attempt.await) });
            }

            let ended = tokio::select! {
                biased;
                ended = under_way.next() => ended,
                () = sleep(OVERLAP), if pace == DetourPacing::Overlapping && next.is_some() => {
                    next = pick(&closed);
                    continue;
                }
            };
            let Some((dc, server, result)) = ended else {
                return (ControlFlow::Continue(()), outcome);
            };

            match self.relay_attempt.record_result(server, ForwardAction::Relay, result) {
                ControlFlow::Break(result) => {
                    let envelope = self.relay_attempt.envelope;
                    let with_path = |answer| self.forwarder.forwarded(envelope, Some(dc), answer);
                    return (ControlFlow::Break(result.map(with_path)), outcome);
                }
                ControlFlow::Continue(NoAnswer::Refused(retry_on)) => {
                    let mut target = relay_target(self.table, wanted, requirement, server);
                    if retry_on == RetryTarget::Datacenter {
                        target.server = None;
                        closed.insert(dc);
                    }
                    self.forwarder.refusals.lock().record(self.forwarder.start.elapsed(), target);
                }
                ControlFlow::Continue(NoAnswer::Failed) => outcome = CallOutcome::Failed,
            }
            next = pick(&closed);
        }
    }
}

impl Forwarder {
    /// Returns whether a server of another datacenter may be able to reach the local leader.
    pub(crate) fn can_detour_to_leader(&self) -> bool {
        let table = self.table.load();
        let target = DetourTarget {
            dc: &self.dc,
            requirement: ServerRequirement::Leader,
            is_blocking: false,
        };
        self.detours == Detours::On && !self.rank_detours(&table, target, 0).1.is_empty()
    }

    /// Ranks the detours, best first. Returns the other datacenters, and indexes into them and into
    /// their servers.
    fn rank_detours<'t>(
        &self,
        table: &'t RoutingTable,
        target: DetourTarget<'_>,
        spread: u64,
    ) -> (Vec<RemoteEntry<'t>>, Vec<(usize, usize)>) {
        let may_relay =
            |(dc, remote): &RemoteEntry<'t>| *dc != target.dc && !remote.limiters.direct.is_open();
        let others: Vec<RemoteEntry<'t>> = table.remotes.iter().filter(may_relay).collect();
        let relay = |(dc, remote): &(&Datacenter, &RemoteDatacenter)| {
            self.relay_candidate(table, dc, remote, target)
        };
        let relays: Vec<RelayCandidate> = others.iter().map(relay).collect();
        let ranked = detour::rank(&relays, spread);
        if ranked.is_empty() {
            debug!(to = %target.dc, ?relays, "no detour");
        }
        (others, ranked)
    }

    /// Collects what is known about a datacenter that may relay a request.
    fn relay_candidate(
        &self,
        table: &RoutingTable,
        dc: &Datacenter,
        remote: &RemoteDatacenter,
        DetourTarget { dc: wanted, requirement, is_blocking }: DetourTarget<'_>,
    ) -> RelayCandidate {
        let now = self.start.elapsed();
        let refusals = self.refusals.lock();
        let refused = |server: &RemoteServer| {
            refusals.contains(now, &relay_target(table, wanted, requirement, server))
        };
        let servers = remote.servers.iter().enumerate();
        RelayCandidate {
            rtt: remote.rtt(),
            onward: OnwardPath::of(&table.matrix, dc, wanted, requirement),
            refused: servers
                .filter(|(_, server)| refused(server))
                .map(|(index, _)| index)
                .collect(),
            servers: remote.servers.iter().map(RemoteServer::candidate).collect(),
            is_blocking,
        }
    }
}
