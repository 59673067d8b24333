//! Opens connections to peers. There is at most one attempt per address, which all callers share.

use std::{net::SocketAddr, sync::Arc, time::Duration};

use certs::verify::ExpectedPeer;
use tokio::{
    sync::Notify,
    task::JoinSet,
    time::{Instant, timeout, timeout_at},
};
use tokio_util::sync::CancellationToken;
use topology::gateway;
use tracing::{Instrument, debug};

use super::{
    connection_task,
    state::EndpointState,
    table::{DialOutcome, DialState},
};
use crate::{
    calls::link::LinkConnection,
    config::LinkTarget,
    connections::{
        close::{self, CloseCode, RejectedBy},
        heartbeat::Initiator,
        routes::ATTEMPT_DELAY,
        settings::{self, LinkTimeouts},
    },
    error::{CallError, ConnectError},
};

/// Maximum number of rounds in which a call looks for a connection, and waits for an attempt if
/// there is none. Another round follows a successful attempt, whose connection may already be lost,
/// and a failed attempt of a caller that expected another identity.
const ATTEMPTS_MAX: usize = 3;

/// Longest random delay before a connection is renewed, that is, replaced by one with a new
/// certificate. Renewals are spread because a server with a new certificate can have thousands of
/// clients.
const RENEWAL_SPREAD: Duration = Duration::from_secs(10);

/// Time after a certificate was replaced until new calls to all reachable peers use connections
/// with the new one, if each reconnect succeeds; a failed one is repeated after a minute. Calls
/// that still run on an old connection fail if the authority of the old certificate is removed.
pub const RENEWAL_DURATION_MAX: Duration = Duration::from_secs(15);

/// Reports the result of an attempt to all waiting callers. If it is dropped without a result, they
/// get `ShuttingDown`.
struct OutcomeReport(DialOutcome);

impl OutcomeReport {
    fn set(&self, result: Result<(), ConnectError>) {
        // Only the first result counts.
        let _ = self.0.set(result);
    }
}

impl Drop for OutcomeReport {
    fn drop(&mut self) {
        self.set(Err(ConnectError::ShuttingDown));
    }
}

impl EndpointState {
    /// Returns the current connection to a peer, or an error if the peer has an unexpected
    /// identity; `None` without a connection.
    pub(super) fn existing_connection(
        &self,
        to: &LinkTarget,
    ) -> Option<Result<Arc<LinkConnection>, ConnectError>> {
        let live = self.live_connections.load();
        Some(check_peer(to, live.get(&to.addr)?))
    }

    /// Returns a connection to a peer and opens one if necessary. Waits until the attempt fails, at
    /// most until `deadline`. Fails at once during the backoff after an earlier failure.
    pub(super) async fn connect_to(
        self: &Arc<Self>,
        to: &LinkTarget,
        deadline: Instant,
    ) -> Result<Arc<LinkConnection>, CallError> {
        let began = Instant::now();
        for _ in 0..ATTEMPTS_MAX {
            let dialing = match self.dial_state(to)? {
                DialState::Connected(connection) => return Ok(check_peer(to, &connection)?),
                DialState::Dialing(dialing) => dialing,
            };

            match timeout_at(deadline, dialing.outcome.wait()).await {
                Ok(Ok(())) => {}
                // The peer has connected to this node in the meantime.
                Ok(Err(_)) if self.existing_connection(to).is_some() => {}
                // Another caller started the attempt and expected another identity, so its failure
                // says nothing about this target.
                Ok(Err(_)) if dialing.expect != to.expect => {
                    self.table.lock().reset_backoff(to.addr)
                }
                Ok(Err(error)) => return Err(error.clone().into()),
                Err(_) => {
                    let after = began.elapsed();
                    return Err(ConnectError::Timeout { addr: to.addr, after }.into());
                }
            }
        }

        if let Some(connection) = self.existing_connection(to) {
            return Ok(connection?);
        }
        let reason = "connections are lost immediately".into();
        Err(ConnectError::Failed { addr: to.addr, reason }.into())
    }

    /// Returns the connection to a peer or the running attempt, and starts an attempt if there is
    /// neither. Fails during the backoff after a failure, and when the endpoint is closing.
    pub(super) fn dial_state(self: &Arc<Self>, to: &LinkTarget) -> Result<DialState, ConnectError> {
        if self.node.closing.is_cancelled() {
            return Err(ConnectError::ShuttingDown);
        }

        let (state, retry_signal) = self.table.lock().dial_state(Instant::now(), to)?;
        if let (DialState::Dialing(dialing), Some(retry_signal)) = (&state, retry_signal) {
            let shared = Arc::clone(self);
            let target = to.clone();
            let report = OutcomeReport(Arc::clone(&dialing.outcome));
            let attempt = async move {
                let result = shared.attempt(&target, &retry_signal).await;
                shared.table.lock().dial_ended(Instant::now(), target.addr, result.as_ref().err());
                shared.notify_change();
                report.set(result);
            };
            // Log messages of the attempt belong to the request that started it.
            self.node.spawn(attempt.in_current_span());
            self.notify_change();
        }
        Ok(state)
    }

    /// Makes one attempt to open a connection, and starts over if `retry_signal` is notified before it
    /// ends. A failure is returned, not retried.
    async fn attempt(
        self: &Arc<Self>,
        to: &LinkTarget,
        retry_signal: &Notify,
    ) -> Result<(), ConnectError> {
        loop {
            tokio::select! {
                biased;
                result = self.establish(to) => return result,
                () = retry_signal.notified() => {}
            }
        }
    }

    /// Opens a connection and waits for the first heartbeat of the peer. Fails after
    /// `LinkTimeouts::handshake`, but the handshake then continues in the background until
    /// [`LinkTimeouts::late_handshake`], unless the peer has another connection.
    async fn establish(self: &Arc<Self>, to: &LinkTarget) -> Result<(), ConnectError> {
        let LinkTimeouts { handshake: within, late_handshake, .. } =
            LinkTimeouts::new(self.node.config.profile);
        let mut handshake = Box::pin(Arc::clone(self).handshake_within(to.clone(), late_handshake));
        if let Ok(result) = timeout(within, &mut handshake).await {
            return result;
        }

        let shared = Arc::clone(self);
        let addr = to.addr;
        let mut changes = self.changes.subscribe();
        self.node.spawn(async move {
            // Nobody waits for this handshake any more. If it completes, the peer's first heartbeat
            // brings the connection up. It is dropped if another connection comes up first.
            tokio::select! {
                biased;
                _ = handshake => {}
                _ = changes.wait_for(|_| shared.live_connections.load().contains_key(&addr)) => {}
            }
        });
        Err(ConnectError::Timeout { addr, after: within })
    }

    async fn handshake_within(
        self: Arc<Self>,
        to: LinkTarget,
        within: Duration,
    ) -> Result<(), ConnectError> {
        let mut made = None;
        let result = timeout(within, self.handshake(&to, &mut made)).await;
        result.unwrap_or_else(|_| {
            if let Some(connection) = made {
                connection.close(CloseCode::Refused, "the handshake took too long");
            }
            Err(ConnectError::Timeout { addr: to.addr, after: within })
        })
    }

    /// Dials a peer, spawns the task of the connection, and waits for the peer's first heartbeat.
    /// Stores the connection in `made` as soon as it exists, so that the caller can close it after a
    /// timeout.
    async fn handshake(
        self: &Arc<Self>,
        to: &LinkTarget,
        made: &mut Option<Arc<LinkConnection>>,
    ) -> Result<(), ConnectError> {
        let addr = to.addr;
        let failed = |reason: String| ConnectError::Failed { addr, reason: reason.into() };
        let key_generation = self.node.config.keys.current().generation;
        let client = settings::client(&self.node.config.keys, self.node.config.profile, &to.expect)
            .map_err(|error| failed(error.to_string()))?;
        let quic = self.connect_quic(to, client).await?;
        let peer = self.node.peer_of(&quic).map_err(failed)?;

        let connection =
            LinkConnection::new(&self.node, quic, addr, peer, Initiator::Local, key_generation);
        *made = Some(Arc::clone(&connection));
        tokio::spawn(connection_task::run(Arc::clone(self), Arc::clone(&connection), Self::renew));

        // In TLS 1.3, the peer verifies this node's certificate after the handshake has ended on
        // this side.
        tokio::select! {
            biased;
            _ = connection.instance.wait() => Ok(()),
            error = connection.quic.closed() => match close::rejected_by(&error) {
                Some(_) => Err(self.dial_error(to, &error)),
                None => Err(failed(connection.close_reason().to_string())),
            },
        }
    }

    /// Dials a peer directly or through its gateways. If a gateway does not respond in time, the
    /// next one is tried in parallel; a rejected certificate ends all tries. This is only the QUIC
    /// handshake: the caller must limit its time, and the connection gets no heartbeats and no
    /// entry in the table of peers.
    pub(super) async fn connect_quic(
        self: &Arc<Self>,
        to: &LinkTarget,
        client: quinn::ClientConfig,
    ) -> Result<quinn::Connection, ConnectError> {
        let gateways = self.routes.load().gateways(to.addr);
        if gateways.is_none() && !gateway::is_virtual(to.addr) {
            return self.dial(to, to.addr, client).await;
        }

        let gateways = self.gateway_failures.lock().order(to.addr, &gateways.unwrap_or_default());
        let mut attempts = JoinSet::new();
        for (turn, gateway) in (0..).zip(&gateways) {
            let shared = Arc::clone(self);
            let to = to.clone();
            let gateway = *gateway;
            let client = client.clone();
            let attempt = async move {
                tokio::time::sleep(ATTEMPT_DELAY * turn).await;
                (gateway, shared.dial(&to, gateway, client).await)
            };
            attempts.spawn(attempt.in_current_span());
        }

        let reason = "its gateways are unknown".into();
        let mut failure = ConnectError::Failed { addr: to.addr, reason };
        while let Some(done) = attempts.join_next().await {
            match done {
                Ok((gateway, Ok(quic))) => {
                    let before = gateways.iter().position(|tried| *tried == gateway);
                    let before = before.expect("each attempt dials one of these gateways");
                    self.gateway_failures.lock().succeeded(
                        Instant::now(),
                        gateway,
                        &gateways[..before],
                    );
                    return Ok(quic);
                }
                Ok((_, Err(error))) if error.is_rejection() => return Err(error),
                Ok((_, Err(error))) => failure = error,
                // The runtime shuts down.
                Err(_) => return Err(ConnectError::ShuttingDown),
            }
        }
        Err(failure)
    }

    /// Runs one QUIC handshake with `addr`, which is the peer itself or one of its gateways.
    async fn dial(
        &self,
        to: &LinkTarget,
        addr: SocketAddr,
        client: quinn::ClientConfig,
    ) -> Result<quinn::Connection, ConnectError> {
        let connecting = self.quic.connect_with(client, addr, &to.expect.server_name());
        let connecting = connecting.map_err(|error| {
            let reason = error.to_string().into();
            ConnectError::Failed { addr: to.addr, reason }
        })?;
        connecting.await.map_err(|error| self.dial_error(to, &error))
    }

    /// Converts the error of a handshake. If one side rejected the other, also counts and logs the
    /// rejection.
    pub(super) fn dial_error(
        &self,
        to: &LinkTarget,
        error: &quinn::ConnectionError,
    ) -> ConnectError {
        let addr = to.addr;
        let reason: Arc<str> = close::describe(error).into();
        self.node.count_rejection(close::uncounted_rejection(error));

        match close::rejected_by(error) {
            Some(_) if close::is_other_protocol(error) => {
                self.node.warn_once(
                    addr,
                    "a dialled peer speaks another protocol: check the port",
                    &reason,
                );
                ConnectError::OtherProtocol { addr }
            }
            Some(RejectedBy::ThisNode) => {
                self.node.warn_once(addr, "rejected the certificate of a dialled peer", &reason);
                ConnectError::PeerRejected { addr, reason }
            }
            Some(RejectedBy::Peer) => {
                self.node.warn_once(
                    addr,
                    "a dialled peer rejected this node's certificate",
                    &reason,
                );
                self.table.lock().is_revoked |= close::is_revocation(error);
                ConnectError::RejectedByPeer { addr, reason }
            }
            None if close::is_refusal(error)
                && self.table.lock().is_stopping(Instant::now(), addr) =>
            {
                ConnectError::Failed { addr, reason: "refused by the peer: it is stopping".into() }
            }
            None => ConnectError::Failed { addr, reason },
        }
    }

    /// Replaces a connection that this node dialled by a new one, so that both sides use their
    /// current certificates. This happens in the background, after a random delay of up to
    /// [`RENEWAL_SPREAD`]. The old connection is closed when its calls have ended; if dialling
    /// fails, it stays while its certificates are valid. Does nothing if `old` is no longer in use
    /// after the delay.
    pub(super) fn renew(self: &Arc<Self>, old: &Arc<LinkConnection>) {
        let shared = Arc::clone(self);
        let old = Arc::clone(old);
        self.node.spawn(async move {
            let wait = shared.table.lock().jitter(RENEWAL_SPREAD);
            tokio::time::sleep(wait).await;

            let in_use = shared
                .live_connections
                .load()
                .get(&old.addr)
                .is_some_and(|live| Arc::ptr_eq(live, &old));
            if !in_use {
                return;
            }

            let to = LinkTarget { addr: old.addr, expect: ExpectedPeer::same_as(&old.peer) };
            if let Err(error) = shared.establish(&to).await {
                debug!(peer = %old.peer, addr = %old.addr, %error, "connection renewal failed");
            }
        });
    }

    /// Dials a peer, and again whenever the attempt fails or the connection ends, until `token` is
    /// cancelled or the endpoint closes. `retry_signal` ends the pause between two attempts early.
    pub(super) async fn maintain_connection(
        self: Arc<Self>,
        to: LinkTarget,
        (token, retry_signal): (CancellationToken, Arc<Notify>),
    ) {
        let pause = Duration::from_millis(100);
        let keep_connected = async {
            loop {
                let retry_signal = retry_signal.notified();
                let wait = match self.dial_state(&to) {
                    Ok(DialState::Connected(connection)) => {
                        connection.quic.closed().await;
                        self.table.lock().jitter(pause)
                    }
                    Ok(DialState::Dialing(dialing)) => match dialing.outcome.wait().await {
                        // The connection may have been replaced by a duplicate that is not up yet.
                        Ok(()) => self.table.lock().jitter(pause),
                        Err(_) => pause,
                    },
                    Err(ConnectError::BackingOff { retry_in, .. }) => retry_in,
                    Err(_) => return,
                };

                // Continue after the delay or when a retry is requested.
                let _ = timeout(wait, retry_signal).await;
            }
        };

        token.run_until_cancelled(keep_connected).await;
    }
}

fn check_peer(
    to: &LinkTarget,
    connection: &Arc<LinkConnection>,
) -> Result<Arc<LinkConnection>, ConnectError> {
    if to.expect.matches(&connection.peer) {
        return Ok(Arc::clone(connection));
    }
    Err(ConnectError::UnexpectedPeer {
        addr: to.addr,
        expected: to.expect.to_string(),
        found: connection.peer.to_string(),
    })
}
