//! A connection to a verified peer, and the task that runs it.
//!
//! The task accepts streams, receives datagrams and sends heartbeats until one side closes the
//! connection. When this side closes it, the reason is sent to the peer.
//!
//! Each heartbeat carries a payload, which is a short status of its sender. The dialling side can
//! ask for rare pings, up to 15 s apart. A channel is a long-lived stream that carries many short
//! calls.

use std::{
    net::SocketAddr,
    ops::Range,
    pin::pin,
    sync::{
        Arc, OnceLock,
        atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering},
    },
};

use bytes::Bytes;
use parking_lot::Mutex;
use quinn::{ConnectionError, TransportErrorCode, VarInt};
use tokio::{
    sync::{Semaphore, SetOnce, watch},
    time::{Instant, sleep_until},
};
use tokio_util::sync::CancellationToken;

use crate::{
    identity::Identity,
    link::{
        HEARTBEAT_PAYLOAD_LEN_MAX, HeartbeatRate, RARE_HEARTBEAT_INTERVAL,
        call::StreamCalls,
        certificate_monitor::{CertificateCheck, CertificateMonitor},
        channel::{CallChannels, long_reply},
        endpoint::EndpointState,
        frame::{Datagram, HeartbeatFrame},
        heartbeat::{
            HeartbeatActions, HeartbeatMonitor, HeartbeatSchedule, Initiator, PathFailure,
        },
        probe::{self, EchoReply},
        repetition::Repetitions,
        serve, transport,
    },
    metrics::RejectionReason,
    store::KeyGeneration,
};

/// A peer's reason for closing is cut to this many characters before it is stored and logged.
const REASON_LEN_MAX: usize = 300;

/// Application error code for closing a connection.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum CloseCode {
    /// The node or its endpoint shuts down.
    Shutdown = 0,
    /// Another connection to the same peer is used instead, or a new one is needed because the
    /// gateway routes have changed the peer's address.
    Duplicate = 1,
    /// The peer did not respond.
    Silent = 2,
    /// The peer has restarted and connected again.
    Replaced = 3,
    /// The peer's first heartbeat did not arrive in time, or its identity cannot be read.
    Refused = 4,
    /// The dialling side no longer needs it.
    Unwanted = 5,
    /// The peer's certificate is no longer valid.
    Distrusted = 6,
}

/// The side that ended a handshake with a TLS alert, usually because of the other's certificate.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum RejectedBy {
    ThisNode,
    Peer,
}

#[derive(Debug)]
pub(super) struct LinkConnection {
    pub(super) quic: quinn::Connection,
    /// The address that identifies the peer. Behind a gateway it is virtual, and differs from the
    /// address to which `quic` sends packets.
    pub(super) addr: SocketAddr,
    pub(super) peer: Arc<Identity>,
    pub(super) initiator: Initiator,
    /// The random number that the peer chose at its start, which reveals a restart. Unset until the
    /// peer's first heartbeat has brought the connection up.
    pub(super) instance: SetOnce<u64>,
    pub(super) heartbeat: Mutex<HeartbeatMonitor>,
    pub(super) heartbeat_rate: watch::Sender<HeartbeatRate>,
    /// Whether both sides have agreed to [`HeartbeatRate::Rare`]. Versions before 0.3 never agree.
    permits_rare_pings: AtomicBool,
    /// The payload that this node last sent in a pong or a [`Datagram::Rare`]. If the current
    /// payload differs, this node must send it to a peer that pings rarely.
    sent_payload: Mutex<Bytes>,
    /// Limits the number of large request bodies that are buffered.
    pub(super) large_bodies: Arc<Semaphore>,
    /// Generation of this node's certificate and authorities when the handshake started.
    key_generation: KeyGeneration,
    /// Set on the dialling side when the peer reports that it has replaced the certificate that it
    /// showed.
    pub(super) peer_requests_renewal: AtomicBool,
    /// Number of running calls in both directions. Draining a connection, for example a duplicate,
    /// waits until this number is zero and then closes it.
    active_calls: AtomicUsize,
    pub(super) channels: CallChannels,
    pub(super) stream_calls: StreamCalls,
    pub(super) repetitions: Repetitions,
    /// Cancelling this token ends the TCP channel on which this node answers the peer's requests.
    pub(super) tcp_channel: Mutex<CancellationToken>,
    /// Number of reply frames received on channels. They show that the peer is alive, and QUIC's
    /// statistics do not count those that arrive over TCP.
    replies: AtomicU64,
    /// Why this node closed the connection; unset if it has not.
    local_close_reason: OnceLock<Arc<str>>,
}

/// Keeps a call counted in [`LinkConnection::active_calls()`] until it is dropped.
pub(super) struct ActiveCall(Arc<LinkConnection>);

impl Drop for ActiveCall {
    fn drop(&mut self) {
        self.0.active_calls.fetch_sub(1, Ordering::Relaxed);
    }
}

impl LinkConnection {
    pub(super) fn new(
        shared: &EndpointState,
        quic: quinn::Connection,
        addr: SocketAddr,
        peer: Identity,
        initiator: Initiator,
        key_generation: KeyGeneration,
    ) -> Arc<Self> {
        Arc::new(Self {
            quic,
            addr,
            peer: Arc::new(peer),
            initiator,
            instance: SetOnce::new(),
            heartbeat: Mutex::new(HeartbeatMonitor::new(Instant::now())),
            heartbeat_rate: watch::Sender::default(),
            permits_rare_pings: AtomicBool::new(false),
            sent_payload: Mutex::default(),
            large_bodies: Arc::new(Semaphore::new(shared.config.limits.large_bodies)),
            key_generation,
            peer_requests_renewal: AtomicBool::new(false),
            active_calls: AtomicUsize::new(0),
            channels: CallChannels::default(),
            stream_calls: StreamCalls::default(),
            repetitions: Repetitions::default(),
            tcp_channel: Mutex::default(),
            replies: AtomicU64::new(0),
            local_close_reason: OnceLock::new(),
        })
    }

    pub(super) fn begin_call(self: &Arc<Self>) -> ActiveCall {
        self.active_calls.fetch_add(1, Ordering::Relaxed);
        ActiveCall(Arc::clone(self))
    }

    pub(super) fn count_reply(&self) {
        self.replies.fetch_add(1, Ordering::Relaxed);
    }

    pub(super) fn replies(&self) -> u64 {
        self.replies.load(Ordering::Relaxed)
    }

    pub(super) fn active_calls(&self) -> usize {
        self.active_calls.load(Ordering::Relaxed)
    }

    /// Closes the connection and sends the reason to the peer.
    pub(super) fn close(&self, close: CloseCode, reason: &str) {
        // Only the first reason is kept.
        let _ = self.local_close_reason.set(reason.into());
        self.quic.close(VarInt::from_u32(close as u32), reason.as_bytes());
    }

    /// Returns why the connection was closed. If it is still open, returns "its channel for
    /// requests was closed", because a call is also lost when only its channel ends.
    pub(super) fn close_reason(&self) -> Arc<str> {
        if let Some(reason) = self.local_close_reason.get() {
            return Arc::clone(reason);
        }
        match self.quic.close_reason() {
            Some(error) => describe(&error).into(),
            None => "its channel for requests was closed".into(),
        }
    }

    /// Tells whether QUIC's idle timeout has closed the connection.
    pub(super) fn timed_out(&self) -> bool {
        self.quic.close_reason() == Some(ConnectionError::TimedOut)
    }

    /// Tells whether the peer has closed the connection because it is shutting down.
    pub(super) fn has_peer_stopped(&self) -> bool {
        let code = VarInt::from_u32(CloseCode::Shutdown as u32);
        matches!(self.quic.close_reason(), Some(ConnectionError::ApplicationClosed(close)) if close.error_code == code)
    }

    /// Tells whether the peer has dialled this connection and has ever asked for rare pings,
    /// whatever its current rate is. The heartbeat task then sleeps for up to a minute, and
    /// [`super::reminders`] wakes it if the payload or the keys change.
    pub(super) fn is_rarely_pinged(&self) -> bool {
        self.initiator == Initiator::Remote && self.permits_rare_pings.load(Ordering::Relaxed)
    }

    pub(super) fn send(&self, datagram: &Datagram) {
        if let Datagram::Pong(heartbeat) | Datagram::Rare(heartbeat) = datagram {
            self.sent_payload.lock().clone_from(&heartbeat.payload);
        }
        // A heartbeat that can't be sent counts as lost.
        let _ = self.quic.send_datagram(datagram.encode());
    }
}

/// Runs a connection until it is closed, and then records its end in the table of peers. Must be
/// spawned once for each new connection.
pub(super) async fn run(shared: Arc<EndpointState>, connection: Arc<LinkConnection>) {
    tokio::join!(
        accept_streams(&shared, &connection),
        long_reply::accept(&connection),
        run_heartbeats(&shared, &connection),
    );
    shared.connection_ended(&connection);
}

async fn accept_streams(shared: &Arc<EndpointState>, connection: &Arc<LinkConnection>) {
    let limit = shared.config.limits.streams;
    let mut allowed = transport::STREAMS_START;
    while let Ok((send, receive)) = connection.quic.accept_bi().await {
        let busy = connection.begin_call();
        // Streams use memory, so the peer's limit only doubles when half of it is in use: the 65th
        // call raises it from 128 to 256.
        if connection.active_calls() > allowed as usize / 2 && allowed < limit {
            allowed = allowed.saturating_mul(2).min(limit);
            connection.quic.set_max_concurrent_bi_streams(allowed.into());
        }
        let shared = Arc::clone(shared);
        let role = connection.peer.role;
        let served = Box::pin(serve::serve(
            Arc::clone(&shared),
            busy,
            Arc::clone(connection),
            send,
            receive,
        ));
        tokio::spawn(async move { shared.serve_in_turn(role, served).await });
    }
}

fn handle_datagram(
    shared: &Arc<EndpointState>,
    connection: &Arc<LinkConnection>,
    datagram: Datagram,
) {
    match (datagram, connection.initiator) {
        (Datagram::Application(data), _) => {
            if let Some(service) = shared.service() {
                service.datagram(&connection.peer, connection.addr, data);
            }
        }
        (Datagram::Ping(heartbeat), _) => {
            connection.send(&Datagram::Pong(own_heartbeat(shared, heartbeat.seq)));
            handle_heartbeat(shared, connection, &heartbeat, HeartbeatMonitor::receive_ping);
        }
        (Datagram::Pong(heartbeat), _) => {
            handle_heartbeat(shared, connection, &heartbeat, HeartbeatMonitor::receive_pong);
        }
        (Datagram::Rare(heartbeat), initiator) => {
            connection.permits_rare_pings.store(true, Ordering::Relaxed);
            if initiator == Initiator::Remote {
                connection.send(&Datagram::Rare(own_heartbeat(shared, 0)));
            }
            handle_heartbeat(shared, connection, &heartbeat, HeartbeatMonitor::receive);
        }
        (Datagram::Repeated { stream, frame }, _) => {
            connection.repetitions.receive(stream, frame);
        }
        (Datagram::Advancing { stream }, _) => connection.stream_calls.record_progress(stream),
        (Datagram::Echo { number }, _) => {
            let clock = probe::micros(shared.config.keys.clock().now());
            connection.send(&Datagram::EchoReply(EchoReply { number, clock }));
        }
        (Datagram::Renew, Initiator::Local) => {
            connection.peer_requests_renewal.store(true, Ordering::Relaxed);
        }
        // Only the dialling side renews, and only a probe expects echo replies.
        (Datagram::Renew | Datagram::EchoReply(_), _) => {}
    }
}

/// Handles a heartbeat of the peer; the first one brings the connection up. `receive` records the
/// heartbeat, and returns whether the peer's payload has changed.
fn handle_heartbeat(
    shared: &Arc<EndpointState>,
    connection: &Arc<LinkConnection>,
    heartbeat: &HeartbeatFrame,
    receive: fn(&mut HeartbeatMonitor, Instant, &HeartbeatFrame) -> bool,
) {
    let payload_changed = receive(&mut connection.heartbeat.lock(), Instant::now(), heartbeat);
    if connection.instance.set(heartbeat.instance).is_ok() {
        shared.publish(connection, heartbeat.instance);
    } else if payload_changed {
        shared.notify_change();
    }
}

/// Receives datagrams, sends pings and checks certificates until the connection is closed. Closes it if
/// the peer is silent or no longer trusted, and starts its renewal if a certificate was replaced.
async fn run_heartbeats(shared: &Arc<EndpointState>, connection: &Arc<LinkConnection>) {
    let keys = &shared.config.keys;
    let mut certificates =
        CertificateMonitor::new(keys, connection.key_generation, &connection.quic);
    let mut rates = connection.heartbeat_rate.subscribe();
    let mut timer = pin!(sleep_until(Instant::now()));
    loop {
        tokio::select! {
            biased;
            () = &mut timer => {}
            data = connection.quic.read_datagram() => {
                let Ok(data) = data else { return };
                // Datagrams of later versions are ignored.
                let Some(datagram) = Datagram::decode(data) else { continue };
                let is_heartbeat = matches!(datagram, Datagram::Ping(_) | Datagram::Pong(_));
                handle_datagram(shared, connection, datagram);
                // A heartbeat postpones the next check. Moving the timer now saves a wake-up, which
                // is most of the cost of an idle server.
                if !is_heartbeat {
                    continue;
                }
            }
            // The sender exists as long as the connection.
            _ = rates.changed() => {}
        };
        if connection.quic.close_reason().is_some() {
            return;
        }
        let rate = negotiate_rate(shared, connection, *rates.borrow_and_update());
        let actions = match check_heartbeat(shared, connection, rate) {
            Ok(actions) => actions,
            Err(failure) => {
                shared.note_gateway_failure(connection);
                connection.close(CloseCode::Silent, &failure.to_string());
                return;
            }
        };
        match (certificates.check(keys, connection), connection.initiator) {
            (CertificateCheck::Valid, _) => {}
            (CertificateCheck::Renew, Initiator::Local) => shared.renew(connection),
            (CertificateCheck::Renew, Initiator::Remote) => connection.send(&Datagram::Renew),
            (CertificateCheck::Invalid(reason), _) => {
                shared.warn_once(
                    connection.addr,
                    "connection closed: peer certificate no longer valid",
                    &reason,
                );
                connection.close(CloseCode::Distrusted, &reason);
                return;
            }
        }
        let next = if connection.is_rarely_pinged() {
            certificates.next_check(keys)
        } else {
            actions.next_check
        };
        timer.as_mut().reset(next);
        if let Some(seq) = actions.ping {
            connection.send(&Datagram::Ping(own_heartbeat(shared, seq)));
        }
    }
}

/// Returns the heartbeat rate to use instead of `wanted`, and sends what rare pings need.
///
/// A dialling side that wants rare pings asks for them at each check, and uses the normal rate,
/// until the peer agrees. After agreeing, the accepting side sends each new payload without waiting
/// for a ping.
fn negotiate_rate(
    shared: &EndpointState,
    connection: &LinkConnection,
    wanted: HeartbeatRate,
) -> HeartbeatRate {
    match (connection.initiator, connection.permits_rare_pings.load(Ordering::Relaxed)) {
        (Initiator::Remote, true) => {
            let heartbeat = own_heartbeat(shared, 0);
            if heartbeat.payload != *connection.sent_payload.lock() {
                connection.send(&Datagram::Rare(heartbeat));
            }
            HeartbeatRate::Rare(RARE_HEARTBEAT_INTERVAL)
        }
        (initiator, false) if wanted.is_rare() => {
            if initiator == Initiator::Local {
                connection.send(&Datagram::Rare(own_heartbeat(shared, 0)));
            }
            HeartbeatRate::Normal
        }
        (Initiator::Local, _) | (Initiator::Remote, false) => wanted,
    }
}

/// Returns the ping to send, if any, and the time of the next check. An error means that the peer
/// no longer responds. If packets were lost, also starts sending short calls and replies twice.
fn check_heartbeat(
    shared: &EndpointState,
    connection: &LinkConnection,
    rate: HeartbeatRate,
) -> Result<HeartbeatActions, PathFailure> {
    let proven = connection.instance.initialized();
    let rate = connection.heartbeat.lock().pings.adjust(rate);
    let schedule =
        HeartbeatSchedule::new(shared.config.profile, connection.initiator, rate, proven);
    let stats = connection.quic.stats();
    let now = Instant::now();
    connection.repetitions.note_losses(stats.path.lost_packets, now);
    let mut heartbeat = connection.heartbeat.lock();
    heartbeat.note_received_bytes(now, stats.udp_rx.bytes);
    heartbeat.check(now, stats.udp_rx.datagrams, schedule, stats.path.rtt)
}

/// Returns a heartbeat with the service's current payload, and records that payload for
/// [`super::reminders`]. The payload is empty if it would be too long, or if there is no service.
pub(super) fn own_heartbeat(shared: &EndpointState, seq: u64) -> HeartbeatFrame {
    let mut payload =
        shared.service().map(|service| service.heartbeat_payload()).unwrap_or_default();
    // A truncated payload could be misread, so none is sent.
    if payload.len() > HEARTBEAT_PAYLOAD_LEN_MAX {
        payload.clear();
    }
    shared.payload.lock().record(&payload);
    HeartbeatFrame { instance: shared.instance, seq, payload }
}

/// Describes why a connection was closed.
pub(super) fn describe(error: &ConnectionError) -> String {
    match error {
        ConnectionError::TransportError(error) if is_crypto(error.code.into()) => {
            strip_rustls_prefix(&error.reason).to_owned()
        }
        ConnectionError::ConnectionClosed(close) if is_crypto(close.error_code.into()) => {
            strip_rustls_prefix(&sanitize_reason(&close.reason)).to_owned()
        }
        _ if is_refusal(error) => {
            "refused by the peer: it is stopping, or has too many connections or handshakes"
                .to_owned()
        }
        ConnectionError::ApplicationClosed(close) => {
            format!("closed by the peer: {}", sanitize_reason(&close.reason))
        }
        ConnectionError::Reset => {
            "the peer does not know the connection: it has closed it, or was restarted".to_owned()
        }
        ConnectionError::LocallyClosed => "closed by this node".to_owned(),
        other => other.to_string(),
    }
}

/// Removes the prefix that rustls adds to custom errors.
fn strip_rustls_prefix(reason: &str) -> &str {
    reason.strip_prefix("other error: ").unwrap_or(reason)
}

/// Returns which side sent the TLS alert that closed the connection; `None` for other errors. The
/// alert usually rejects a certificate, but may also reject the protocol name, for example.
pub(super) fn rejected_by(error: &ConnectionError) -> Option<RejectedBy> {
    match error {
        ConnectionError::TransportError(error) if is_crypto(error.code.into()) => {
            Some(RejectedBy::ThisNode)
        }
        ConnectionError::ConnectionClosed(close) if is_crypto(close.error_code.into()) => {
            Some(RejectedBy::Peer)
        }
        _ => None,
    }
}

/// Tells whether the peer has refused a connection before the handshake, which carries no reason.
pub(super) fn is_refusal(error: &ConnectionError) -> bool {
    matches!(error, ConnectionError::ConnectionClosed(close) if close.error_code == TransportErrorCode::CONNECTION_REFUSED)
}

/// Tells whether the peer has answered with the TLS alert `no_application_protocol`, as it does if
/// a LAN endpoint dials a WAN port, for example.
pub(super) fn is_other_protocol(error: &ConnectionError) -> bool {
    matches!(error, ConnectionError::ConnectionClosed(close) if close.error_code == TransportErrorCode::crypto(120))
}

/// Returns the reason under which the metrics count a rejected handshake; `None` if the error is no
/// rejection, or if the certificate verifier has already counted it.
pub(super) fn uncounted_rejection(error: &ConnectionError) -> Option<RejectionReason> {
    // Alerts that follow a verifier error: handshake failure, certificate errors, and decrypt error
    // for an invalid signature.
    const VERIFIER_ALERTS: [u64; 9] = [40, 42, 43, 44, 45, 46, 48, 49, 51];
    const CERTIFICATE_REQUIRED: u64 = 116;
    match (rejected_by(error)?, error) {
        (RejectedBy::Peer, _) => Some(RejectionReason::ByPeer),
        (RejectedBy::ThisNode, ConnectionError::TransportError(error)) => {
            match u64::from(error.code) - CRYPTO.start {
                CERTIFICATE_REQUIRED => Some(RejectionReason::NoCertificate),
                alert => (!VERIFIER_ALERTS.contains(&alert)).then_some(RejectionReason::Protocol),
            }
        }
        (RejectedBy::ThisNode, _) => None,
    }
}

/// Error codes of TLS alerts (RFC 9001, section 4.8).
const CRYPTO: Range<u64> = 0x100..0x200;

fn is_crypto(code: u64) -> bool {
    CRYPTO.contains(&code)
}

/// Prepares a peer's text for the log: limits its length and removes control characters.
fn sanitize_reason(reason: &[u8]) -> String {
    let reason = String::from_utf8_lossy(reason);
    let mut text: String = reason.chars().take(REASON_LEN_MAX).collect();
    text.retain(|c| !c.is_control());
    if text.is_empty() { "no reason given".to_owned() } else { text }
}
