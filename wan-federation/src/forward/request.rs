//! One request to a datacenter: selects servers, sends the request, and evaluates the results.
//!
//! Reads that should be answered immediately are hedged ([`crate::routing::hedge`]): if the response is
//! late, a second server is asked as well, and the first response is used. Blocking queries are
//! never hedged, nor is a long response that has begun to arrive.

use std::{ops::ControlFlow, pin::pin, sync::Arc, time::Duration};

use bytes::Bytes;
use parking_lot::Mutex;
use tokio::{
    sync::Notify,
    time::{Instant, timeout},
};
use tracing::debug;
use transport::{RETRIES_RENEWED_AFTER, error::CallEffect, progress::Progress};

use super::attempt::{
    AttemptLog, EnvelopeSendError, EnvelopeTransport, ForwardAction, RetryTarget,
    SHORT_CONNECT_TIMEOUT, attempt, wait_for_missed_heartbeat,
};
use crate::{
    error::ForwardError,
    protocol::envelope::Envelope,
    routing::{
        breaker::CallOutcome,
        hedge::Hedge,
        limiter::{RequestLimiter, RequestRejection},
        ranking::{self, ServerCandidate, ServerReachability, ServerRequirement},
        table::{RemoteDatacenter, RemoteServer},
    },
};

/// The maximum number of servers in the target datacenter that get a request, not counting those
/// that failed. More would only add load to a datacenter with problems.
pub const ATTEMPTS_MAX: usize = 2;

/// How long after its start a request may still go to an unresponsive server. Together with
/// [`crate::forward::attempt::CONNECT_TIMEOUT`], this is less than 2 s.
const RECONNECT_WINDOW: Duration = Duration::from_millis(1100);

/// A request that reaches its deadline only counts as a failure of the datacenter if it had at
/// least this much time.
const COUNTED_DEADLINE_MIN: Duration = Duration::from_secs(1);

/// Which servers of the target datacenter are considered.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum ServerSelection {
    /// Servers that can be expected to answer: live ones, those that have missed a heartbeat or
    /// two, and those that still have to be dialled while no other server has failed.
    Suitable(ServerRequirement),
    /// Like `Suitable`, but without servers that have missed a heartbeat. A relay uses this,
    /// because it has to answer or refuse quickly.
    Responsive(ServerRequirement),
    /// All servers that have not been tried, including unresponsive ones.
    Remaining,
}

/// One request: the servers tried so far, and those that are left.
pub(crate) struct ForwardAttempt<'a> {
    transport: &'a dyn EnvelopeTransport,
    pub(crate) envelope: &'a Envelope,
    body: Bytes,
    started_at: Instant,
    pub(crate) log: AttemptLog,
    /// Notified when a contacted server has missed a heartbeat.
    pub(crate) missed_heartbeat: Arc<Notify>,
    /// How long to wait for a connection to a server of the target datacenter.
    connect_timeout: Duration,
    /// Whether to give up on a server that missed a heartbeat, instead of waiting until it is
    /// certainly dead.
    gives_up_early: bool,
    /// All servers of the target datacenter.
    servers: &'a [RemoteServer],
    /// The number of servers of the target datacenter that did not receive the request or did not
    /// respond. Each failure allows a further attempt. After the first, unconnected servers are
    /// only tried as a last resort, because they may have failed as well.
    failures: usize,
    /// Servers of the target datacenter that have not been tried.
    pub(crate) remaining: Vec<&'a RemoteServer>,
    /// The number of servers of the target datacenter that were tried.
    pub(crate) attempts: usize,
    /// The answer of a server that rejected the request, although another one may accept it.
    refused: Option<ForwardError>,
}

/// Breaks with the result of the request, or continues with the next server.
pub(crate) type AttemptStep<T, C = ()> = ControlFlow<Result<T, ForwardError>, C>;

/// Why there is no response from a server.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum NoAnswer {
    /// The server rejected the request.
    Refused(RetryTarget),
    /// The server did not receive the request, or did not respond.
    Failed,
}

impl<'a> ForwardAttempt<'a> {
    pub(crate) fn new(
        transport: &'a dyn EnvelopeTransport,
        envelope: &'a Envelope,
        remote: Option<&'a RemoteDatacenter>,
        connect_timeout: Duration,
    ) -> Result<Self, ForwardError> {
        let servers = remote.map_or(&[][..], |remote| &remote.servers);
        Ok(Self {
            transport,
            envelope,
            body: envelope.encode()?,
            started_at: Instant::now(),
            log: AttemptLog::default(),
            missed_heartbeat: Arc::default(),
            connect_timeout,
            gives_up_early: false,
            servers,
            failures: 0,
            remaining: servers.iter().collect(),
            attempts: 0,
            refused: None,
        })
    }

    /// Gives up on servers that miss a heartbeat: the sender tries other routes. Does not apply to
    /// blocking queries.
    pub(crate) fn give_up_early(self) -> Self {
        Self { gives_up_early: !self.envelope.blocking, ..self }
    }

    /// Returns an attempt for the detours of the same envelope. It has its own log, and no servers
    /// of the target datacenter.
    pub(crate) fn via_other_datacenters(&self) -> Self {
        Self {
            body: self.body.clone(),
            log: AttemptLog::default(),
            missed_heartbeat: Arc::default(),
            servers: &[],
            failures: 0,
            remaining: Vec::new(),
            attempts: 0,
            refused: None,
            ..*self
        }
    }

    /// Returns a number that differs between requests, which distributes them among equally good
    /// servers.
    pub(crate) fn spread(&self) -> u64 {
        self.envelope.request_id.as_u64_pair().1
    }

    /// Tries servers of the target datacenter, if the limiter admits the request.
    pub(crate) async fn ask_datacenter(
        &mut self,
        limiter: &Arc<RequestLimiter>,
        hedges: Option<&Mutex<Hedge>>,
        choice: ServerSelection,
    ) -> AttemptStep<Bytes> {
        let Some(first) = self.next_server(choice) else { return ControlFlow::Continue(()) };
        let permit = match limiter.acquire() {
            Ok(permit) => permit,
            // The datacenter is overloaded. Trying other routes would add to that.
            Err(RequestRejection::Full { under_way }) => {
                let dc = self.envelope.dc.clone();
                return ControlFlow::Break(Err(ForwardError::Busy { dc, under_way }));
            }
            Err(rejection) => {
                self.remaining.clear();
                self.log.record(rejection.to_string());
                return ControlFlow::Continue(());
            }
        };

        // Writes and blocking queries are not hedged.
        let hedges = hedges.filter(|_| self.envelope.read_only && !self.envelope.blocking);
        let started = Instant::now();
        let mut next = Some(first);
        let mut failed = Vec::new();
        while let Some(server) = next {
            let began = Instant::now();
            self.attempts += 1;
            if let ControlFlow::Break(result) = self.ask_hedged(server, hedges, choice).await {
                if let (Some(hedges), Ok(_)) = (hedges, &result) {
                    hedges.lock().record(started.elapsed());
                }
                permit.finish(outcome_of(&result, started));
                return ControlFlow::Break(result);
            }

            if self.envelope.blocking && began.elapsed() >= RETRIES_RENEWED_AFTER {
                // The servers that failed earlier may have restarted by now, so they may be tried
                // again, and only this failure still counts.
                self.remaining.append(&mut failed);
                self.attempts = 1;
                self.failures = 1;
            }
            failed.push(server);
            next = self.next_server(choice);
        }

        permit.finish(match self.refused {
            Some(_) => CallOutcome::Answered,
            None => CallOutcome::Failed,
        });
        ControlFlow::Continue(())
    }

    /// Tries one server, and another one as well if the response is late.
    async fn ask_hedged(
        &mut self,
        server: &'a RemoteServer,
        hedges: Option<&Mutex<Hedge>>,
        choice: ServerSelection,
    ) -> AttemptStep<Bytes, NoAnswer> {
        let threshold = hedges.and_then(|hedges| Some((hedges, hedges.lock().late_after()?)));
        let first = self.attempt(server, ForwardAction::Answer);
        let Some((hedges, after)) = threshold else {
            return self.record_result(server, ForwardAction::Answer, first.await);
        };

        let progress = Progress::current().part();
        let mut first = pin!(progress.scope(first));
        if let Ok(result) = timeout(after, &mut first).await {
            return self.record_result(server, ForwardAction::Answer, result);
        }

        let is_hedged = !progress.is_advancing() && hedges.lock().try_spend();
        let another = if is_hedged { self.next_server(choice) } else { None };
        let Some(another) = another else {
            return self.record_result(server, ForwardAction::Answer, first.await);
        };

        debug!(late = %server.name, server = %another.name, dc = %server.dc, "late response, trying a second server");
        self.attempts += 1;
        let mut second = Box::pin(self.attempt(another, ForwardAction::Answer));
        tokio::select! {
            biased;
            result = &mut first => {
                self.record_result(server, ForwardAction::Answer, result)?;
                self.record_result(another, ForwardAction::Answer, second.await)
            }
            () = progress.wait() => {
                // The first response has begun to arrive. Cancel the second request, because two
                // copies of a long response would share the line.
                drop(second);
                self.record_result(server, ForwardAction::Answer, first.await)
            }
            result = &mut second => {
                self.record_result(another, ForwardAction::Answer, result)?;
                self.record_result(server, ForwardAction::Answer, first.await)
            }
        }
    }

    /// Removes the best server from `remaining` and returns it; `None` if no server fits `choice`,
    /// or the attempts are used up.
    fn next_server(&mut self, choice: ServerSelection) -> Option<&'a RemoteServer> {
        if self.attempts >= ATTEMPTS_MAX + self.failures {
            return None;
        }

        // Only live servers get a late attempt, so that a request fails within 2 s when no server
        // is left.
        let only_live =
            self.attempts >= ATTEMPTS_MAX || self.started_at.elapsed() > RECONNECT_WINDOW;
        let candidates: Vec<ServerCandidate> =
            self.remaining.iter().map(|server| server.candidate()).collect();
        let ranked = ranking::rank(&candidates, self.envelope.consistency, self.spread());
        let may_dial = self.failures == 0
            && ranking::none_unreachable(self.servers.iter().map(RemoteServer::reachability));

        let best = ranked.into_iter().find(|index| {
            let candidate = &candidates[*index];
            let is_live = candidate.reachability == ServerReachability::Live;
            let can_dial = candidate.reachability == ServerReachability::Dialing && may_dial;
            let is_suitable = match choice {
                ServerSelection::Suitable(requirement) => {
                    (candidate.reachability.is_responsive() || can_dial)
                        && candidate.meets(requirement)
                }
                ServerSelection::Responsive(requirement) => {
                    (is_live || can_dial) && candidate.meets(requirement)
                }
                ServerSelection::Remaining => true,
            };
            is_suitable && (is_live || !only_live)
        })?;
        Some(self.remaining.remove(best))
    }

    /// Sends the request to one server. Notifies `missed_heartbeat` if the server misses one.
    pub(crate) fn attempt<'s>(
        &self,
        server: &'s RemoteServer,
        action: ForwardAction,
    ) -> impl Future<Output = Result<Bytes, EnvelopeSendError>> + use<'a, 's> {
        debug!(server = %server.name, dc = %server.dc, ?action, "sending request");
        let connect_timeout = match action {
            ForwardAction::Answer => self.connect_timeout,
            ForwardAction::Relay => SHORT_CONNECT_TIMEOUT,
        };
        let transport = self.transport;
        let body = self.body.clone();
        let missed_heartbeat = self.missed_heartbeat.clone();
        let until = (connect_timeout, self.envelope.deadline);
        let gives_up_early = self.gives_up_early;

        async move {
            let missed = wait_for_missed_heartbeat(server.reachability.clone());
            let mut attempt = pin!(attempt(transport, server, action, body, until));
            tokio::select! {
                biased;
                result = &mut attempt => return result,
                () = missed => missed_heartbeat.notify_one(),
            }
            if gives_up_early {
                return Err(EnvelopeSendError::Lost("missed a heartbeat".to_owned()));
            }
            attempt.await
        }
    }

    /// Evaluates the result of one server.
    pub(crate) fn record_result(
        &mut self,
        server: &RemoteServer,
        action: ForwardAction,
        result: Result<Bytes, EnvelopeSendError>,
    ) -> AttemptStep<Bytes, NoAnswer> {
        match result {
            Ok(answer) => return ControlFlow::Break(Ok(answer)),
            Err(EnvelopeSendError::Refused { code, message, retry_on }) => {
                self.log.record_failure(server, action, &message);
                let server = format!("{}.{}", server.name, server.dc);
                let error = ForwardError::Refused { server, code, message };
                if retry_on == RetryTarget::None {
                    return ControlFlow::Break(Err(error));
                }
                // A failed relay says nothing about the target datacenter.
                if action == ForwardAction::Answer {
                    self.refused = Some(error);
                }
                return ControlFlow::Continue(NoAnswer::Refused(retry_on));
            }
            Err(EnvelopeSendError::Deadline) => {
                let waited = self.started_at.elapsed().as_secs_f64();
                return ControlFlow::Break(Err(ForwardError::Deadline {
                    dc: self.envelope.dc.clone(),
                    evidence: format!("no response from {} within {waited:.1}s", server.name),
                    effect: CallEffect::Unknown,
                }));
            }
            Err(EnvelopeSendError::NotSent(why)) => self.log.record_failure(server, action, &why),
            Err(EnvelopeSendError::Lost(why)) => {
                self.log.record_failure(server, action, &why);
                self.log.effect = CallEffect::Unknown;
            }
        }

        self.failures += usize::from(action == ForwardAction::Answer);
        ControlFlow::Continue(NoAnswer::Failed)
    }

    /// Returns the error when no server is left.
    pub(crate) fn into_error(self) -> ForwardError {
        let effect = self.log.effect;
        if let (Some(refused), CallEffect::None) = (self.refused, effect) {
            return refused;
        }
        let dc = self.envelope.dc.clone();
        ForwardError::Unreachable { dc, evidence: self.log.summary(), effect }
    }
}

/// Returns how the result of a request counts for the circuit breaker of its route. A request whose
/// deadline was very short says nothing about the route.
pub(crate) fn outcome_of<T>(result: &Result<T, ForwardError>, started: Instant) -> CallOutcome {
    match result {
        Err(ForwardError::Deadline { .. }) if started.elapsed() >= COUNTED_DEADLINE_MIN => {
            CallOutcome::Failed
        }
        Err(ForwardError::Deadline { .. }) => CallOutcome::Abandoned,
        _ => CallOutcome::Answered,
    }
}
