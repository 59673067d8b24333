//! The attempts to complete one request, and their possible effects.

use std::{net::SocketAddr, pin::pin, time::Duration};

use api::rpc::{Answer, RpcError, RpcRequest, wire};
use futures::future::select_all;
use tokio::time::{Instant, sleep};
use topology::Datacenter;
use tracing::debug;
use transport::{
    LinkRequest, RETRIES_RENEWED_AFTER,
    error::{CallEffect, CallError},
};

use super::{LinkRpcClientInner, RPC, target};
use crate::servers::LocalServer;

/// Maximum number of servers tried per request.
const ATTEMPTS_MAX: usize = 5;

/// If a server sends no packet for this long, not even an acknowledgement, the next one is called
/// as well. Several round trips of any LAN.
const SILENT_AFTER: Duration = Duration::from_millis(500);

enum AttemptOutcome {
    /// Return this result.
    Final(Result<Answer, RpcError>),
    /// This server cannot answer. Another one may.
    TryNextServer(RpcError),
    /// The connection was lost. Another server may answer. Contains the reason and the possible
    /// effect.
    ConnectionLost(String, CallEffect),
}

struct CompletedAttempt {
    server: LocalServer,
    began: Instant,
    outcome: AttemptOutcome,
}

/// A server and why it was selected.
#[derive(Clone)]
struct SelectedServer {
    server: LocalServer,
    /// Whether it was selected because it is the leader.
    as_leader: bool,
}

pub(super) struct RequestAttempts {
    is_read_only: bool,
    tried: Vec<SocketAddr>,
    /// The tried servers whose attempts have ended.
    ended: Vec<SocketAddr>,
    /// Whether no server is left to try.
    exhausted: bool,
    effect: CallEffect,
    last_error: Option<RpcError>,
}

impl LinkRpcClientInner {
    /// Calls one server after the other until one answers.
    pub(super) async fn call_until_answered(
        &self,
        request: &RpcRequest,
    ) -> Result<Answer, RpcError> {
        if let Some(error) = self.disconnected_error() {
            return Err(error);
        }
        let mut disconnected = pin!(self.wait_disconnected());
        let mut attempts = RequestAttempts::new(request);
        let mut calls = Vec::new();
        let start = Instant::now();
        let mut next = self.first_server(request, &mut attempts);
        loop {
            let unresponsive = self.wait_unresponsive(request, next.as_ref());
            calls.extend(
                next.clone().map(|next| Box::pin(self.attempt(next.server, request, start))),
            );
            let ended = tokio::select! {
                biased;
                ended = next_completed(&mut calls) => ended,
                () = unresponsive, if attempts.can_retry() => {
                    // The server may have failed, which takes a while to detect. Do not wait for
                    // that.
                    next = self.next_server(&mut attempts);
                    continue;
                }
                error = &mut disconnected => return attempts.finish(Err(error), calls.len()),
            };
            let Some(CompletedAttempt { server, began, outcome }) = ended else {
                let unreachable = || RpcError::Disconnected(self.unavailable_reason());
                let error = attempts.last_error.take().unwrap_or_else(unreachable);
                return attempts.finish(Err(error), 0);
            };
            match outcome {
                AttemptOutcome::Final(outcome) => return attempts.finish(outcome, calls.len()),
                AttemptOutcome::TryNextServer(error) => attempts.last_error = Some(error),
                AttemptOutcome::ConnectionLost(why, effect) => {
                    let trace = request.trace_id;
                    // Servers that restart close their connections, too.
                    debug!(%trace, server = %server.name, error = %why, "connection to server lost, retrying");
                    attempts.record(effect);
                    let now = Instant::now();
                    let changes = self.servers.lock().record_failure(server.link, began, now, why);
                    self.apply_changes(changes).await;
                }
            }
            if request.blocking.is_some() && began.elapsed() >= RETRIES_RENEWED_AFTER {
                attempts.forget_ended();
            }
            attempts.ended.push(server.link);
            next = self.next_server(&mut attempts);
        }
    }

    /// Selects the first server and marks it as tried.
    fn first_server(
        &self,
        request: &RpcRequest,
        attempts: &mut RequestAttempts,
    ) -> Option<SelectedServer> {
        if is_for_leader(request, &self.dc)
            && let Some(server) = self.servers.lock().leader_for_request(Instant::now())
        {
            attempts.tried.push(server.link);
            return Some(SelectedServer { server, as_leader: true });
        }
        self.next_server(attempts)
    }

    /// Selects the next server and marks it as tried.
    fn next_server(&self, attempts: &mut RequestAttempts) -> Option<SelectedServer> {
        let left = attempts.can_retry();
        let server =
            left.then(|| self.servers.lock().next(&attempts.tried, Instant::now())).flatten();
        match &server {
            Some(server) => attempts.tried.push(server.link),
            None => attempts.exhausted = true,
        }
        server.map(|server| SelectedServer { server, as_leader: false })
    }

    async fn attempt(
        &self,
        server: LocalServer,
        request: &RpcRequest,
        start: Instant,
    ) -> CompletedAttempt {
        debug!(server = %server.name, addr = %server.link, "asking a server");
        let began = Instant::now();
        let body = wire::encode_request(&request.retried_after(began - start), began);
        let link_request = LinkRequest { kind: RPC, deadline: request.deadline, body };
        let outcome = match self.endpoint.call(&target(&self.dc, &server), link_request).await {
            Ok(reply) => match wire::decode_reply(reply.body) {
                // A server that has just started may not know all datacenters yet.
                Err(
                    error @ (RpcError::NoLeader
                    | RpcError::Disconnected(_)
                    | RpcError::NoPath { .. }),
                ) => AttemptOutcome::TryNextServer(error),
                outcome => AttemptOutcome::Final(outcome),
            },
            Err(error) => classify_error(&error),
        };
        CompletedAttempt { server, began, outcome }
    }

    /// Completes when the next server should be called as well.
    async fn wait_unresponsive(&self, request: &RpcRequest, selected: Option<&SelectedServer>) {
        let silence = self.wait_silent(request, selected.map(|selected| &selected.server));
        match selected {
            Some(SelectedServer { server, as_leader: true }) => tokio::select! {
                biased;
                () = silence => self.avoid_leader(),
                () = self.wait_replaced(server) => {}
            },
            _ => silence.await,
        }
    }

    /// Sends requests through other servers for a while, including those that wait for the leader.
    pub(super) fn avoid_leader(&self) {
        self.servers.lock().avoid_leader(Instant::now());
        self.leader_changed.notify_waiters();
    }

    /// Completes when the server has sent nothing for [`SILENT_AFTER`].
    async fn wait_silent(&self, request: &RpcRequest, server: Option<&LocalServer>) {
        let packets =
            || server.and_then(|it| self.endpoint.packets_received(&target(&self.dc, it)));
        let before = packets();
        // A change makes all agents repeat a blocking query at once. They must not all connect to a second server.
        match request.blocking.map(|_| self.ping_interval_min()).filter(|it| *it > SILENT_AFTER) {
            Some(in_crowd) => sleep(in_crowd).await,
            None => self.timer.sleep(SILENT_AFTER).await,
        }
        let responds = packets() != before;
        let is_expected = request.blocking.is_some() || request.operation.is_batched();
        if !responds || !is_expected {
            self.start_probing();
        }
        if responds {
            // The server responds. If it fails later, the connection reports that.
            std::future::pending::<()>().await;
        }
    }

    /// Completes when requests are no longer sent directly to this leader.
    async fn wait_replaced(&self, leader: &LocalServer) {
        loop {
            let mut changed = pin!(self.leader_changed.notified());
            // Register before the check, so that no notification is missed.
            changed.as_mut().enable();
            if self.servers.lock().leader(Instant::now()).as_ref() != Some(leader) {
                return;
            }
            changed.await;
        }
    }
}

/// Waits for one of the calls and removes it; `None` if there are none. `FuturesUnordered` would wake
/// another thread for each call.
async fn next_completed<T>(calls: &mut Vec<impl Future<Output = T> + Unpin>) -> Option<T> {
    if calls.is_empty() {
        return None;
    }
    let (completed, index, _) = select_all(calls.iter_mut()).await;
    drop(calls.swap_remove(index));
    Some(completed)
}

/// Tells whether to send a request directly to the leader. Blocking queries are not: they are
/// forwarded once and then wait, and would have to be repeated when the leader changes.
fn is_for_leader(request: &RpcRequest, home: &Datacenter) -> bool {
    request.blocking.is_none()
        && request.dc.as_ref().is_none_or(|dc| dc == home)
        && request.needs_leader()
        // The primary datacenter may be another one.
        && !request.operation.is_for_primary()
}

fn classify_error(error: &CallError) -> AttemptOutcome {
    let text = error.to_string();
    match error {
        CallError::Dial(_) | CallError::ConnectionLost { .. } => {
            AttemptOutcome::ConnectionLost(text, error.effect())
        }
        CallError::Rejected { .. } => AttemptOutcome::TryNextServer(RpcError::Disconnected(text)),
        CallError::Deadline { .. } => AttemptOutcome::Final(Err(RpcError::Deadline(text))),
        CallError::TooLarge { .. } => AttemptOutcome::Final(Err(RpcError::TooLarge(text))),
        CallError::ReplyTooLarge { .. } => AttemptOutcome::Final(Err(RpcError::Failed(text))),
    }
}

/// Replaces an error that excludes an effect if an earlier attempt may have had one.
pub(super) fn admit_effect(earlier: CallEffect, error: RpcError) -> RpcError {
    if earlier == CallEffect::None || !error.had_no_effect() {
        return error;
    }
    RpcError::Failed(format!(
        "the connection was lost after the request was sent; it may have been applied. \
         Retry failed: {error}"
    ))
}

impl RequestAttempts {
    pub(super) fn new(request: &RpcRequest) -> Self {
        Self {
            is_read_only: request.operation.is_read_only(),
            tried: Vec::new(),
            ended: Vec::new(),
            exhausted: false,
            effect: CallEffect::None,
            last_error: None,
        }
    }

    fn can_retry(&self) -> bool {
        !self.exhausted && self.tried.len() < ATTEMPTS_MAX
    }

    /// Makes the servers of earlier attempts available again.
    fn forget_ended(&mut self) {
        let ended = std::mem::take(&mut self.ended);
        self.tried.retain(|server| !ended.contains(server));
        self.exhausted = false;
    }

    fn record(&mut self, effect: CallEffect) {
        if !self.is_read_only && effect == CallEffect::Unknown {
            self.effect = effect;
        }
    }

    /// Returns the final result. `others` is the number of attempts that are still running.
    pub(super) fn finish(
        mut self,
        outcome: Result<Answer, RpcError>,
        others: usize,
    ) -> Result<Answer, RpcError> {
        if others > 0 {
            self.record(CallEffect::Unknown);
        }
        outcome.map_err(|error| admit_effect(self.effect, error))
    }
}
