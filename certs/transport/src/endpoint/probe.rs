//! Measures the path to a peer for an operator.
//!
//! Each probe has a connection of its own, so that it shows what works now, and not what worked
//! when the link, the regular connection to the peer, was opened. The probe's connection takes the
//! same route as the link, also through gateways. It carries no heartbeats, so neither side ever
//! uses it as its link.

use std::{collections::BTreeMap, io, sync::Arc, time::Duration};

use certs::{expiry::ChainCertificate, identity::Identity};
use tokio::time::{Instant, interval, sleep, sleep_until, timeout, timeout_at};
use topology::gateway;

use super::handle::LinkEndpoint;
use crate::{
    calls::tcp,
    config::{LinkTarget, NetworkProfile},
    connections::{certificate_monitor, close::CloseCode, settings},
    error::ConnectError,
    frames::datagram::{Datagram, EchoReply, micros},
};

/// Longest wait for the connection of a probe. It leaves time for the test packets within the usual
/// deadline of a request.
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(6);

/// The number of test packets, and the time between two of them.
const ECHOES: usize = 100;
const ECHO_INTERVAL: Duration = Duration::from_millis(20);

/// With fewer test packets, one or two lost ones would look like a lossy line.
const ECHOES_MIN: usize = 50;

/// After the last test packet, the probe waits this long plus two round trips. Packets that still
/// have no response then count as lost.
const ECHO_MARGIN: Duration = Duration::from_millis(500);

const TCP_TIMEOUT: Duration = Duration::from_secs(3);

/// Length of the IP and UDP headers.
const HEADERS_LEN_V4: u16 = 28;
const HEADERS_LEN_V6: u16 = 48;

/// The result of [`LinkEndpoint::probe_udp`].
#[derive(Debug, Clone)]
pub struct PathMeasurement {
    pub peer: Identity,
    /// The certificate of the peer's chain that expires first, which may be a CA.
    pub earliest_expiry: ChainCertificate,
    /// The largest packet that the peer has acknowledged, with IP and UDP headers.
    pub packet_len: u16,
    /// Percentage of the test packets that got no response; `None` if the deadline left no time to
    /// send enough of them.
    pub loss_percent: Option<u32>,
    /// Median round-trip time of the test packets, or QUIC's estimate if none got a response.
    pub rtt: Duration,
    /// How far the peer's clock is ahead (negative if it is behind), to within half a round trip;
    /// `None` without a response.
    pub clock_ahead: Option<time::Duration>,
}

/// The result of [`LinkEndpoint::probe_tcp`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum TcpResponse {
    Open,
    /// The machine, or a firewall, responds that the port is closed.
    Refused,
    /// No response in time, or an error other than a refusal.
    None,
}

struct EchoSample {
    rtt: Duration,
    clock_ahead: time::Duration,
}

impl LinkEndpoint {
    /// Connects to a peer, and exchanges test packets for two seconds. Ends by the deadline.
    pub async fn probe_udp(
        &self,
        to: &LinkTarget,
        deadline: Instant,
    ) -> Result<PathMeasurement, ConnectError> {
        let addr = to.addr;
        let config = &self.0.node.config;
        let failed = |reason: String| ConnectError::Failed { addr, reason: reason.into() };
        let mut client = settings::client(&config.keys, config.profile, &to.expect)
            .map_err(|error| failed(error.to_string()))?;
        // Use the WAN's settings in a LAN, too: only they search for the largest packet size in
        // small steps.
        client.transport_config(Arc::new(settings::transport(NetworkProfile::Wan)));

        let after = HANDSHAKE_TIMEOUT.min(deadline.saturating_duration_since(Instant::now()));
        let connected = timeout(after, self.0.connect_quic(to, client)).await;
        let quic = connected.unwrap_or(Err(ConnectError::Timeout { addr, after }))?;
        // Without a confirmation, no time remains for test packets, and the loss is unknown.
        let _ = timeout_at(deadline, await_confirmation(&quic)).await;

        let exchanged = self.exchange_echoes(&quic, deadline).await;
        let stats = quic.stats();
        let chain = certificate_monitor::peer_chain(&quic);
        quic.close((CloseCode::Unwanted as u32).into(), b"the probe is over");

        // In TLS 1.3, the peer rejects this node's certificate only after the handshake has ended on this side.
        let (sent, mut samples) = exchanged.map_err(|error| self.0.dial_error(to, &error))?;
        let lost = sent - samples.len();

        samples.sort_by_key(|sample| sample.rtt);
        let is_v4 = quic.remote_address().ip().to_canonical().is_ipv4();
        let expiry = config.keys.expiry_of(&chain).map_err(|error| failed(error.to_string()))?;
        Ok(PathMeasurement {
            peer: self.0.node.identity_of(&chain).map_err(failed)?,
            earliest_expiry: expiry.earliest().clone(),
            packet_len: stats.path.current_mtu
                + if is_v4 { HEADERS_LEN_V4 } else { HEADERS_LEN_V6 },
            loss_percent: (sent >= ECHOES_MIN).then(|| (lost * 100 / sent) as u32),
            rtt: samples.get(samples.len() / 2).map_or(stats.path.rtt, |sample| sample.rtt),
            clock_ahead: samples.first().map(|fastest| fastest.clock_ahead),
        })
    }

    /// Opens a TCP connection to the port of a peer and closes it. `None` if the peer is reached through gateways.
    pub async fn probe_tcp(&self, to: &LinkTarget, deadline: Instant) -> Option<TcpResponse> {
        if gateway::is_virtual(to.addr) || self.gateways(to.addr).is_some() {
            return None;
        }
        let deadline = deadline.min(Instant::now() + TCP_TIMEOUT);
        Some(match timeout_at(deadline, tcp::open(&self.0.node, to.addr)).await {
            Ok(Ok(_)) => TcpResponse::Open,
            Ok(Err(error)) if error.kind() == io::ErrorKind::ConnectionRefused => {
                TcpResponse::Refused
            }
            Ok(Err(_)) | Err(_) => TcpResponse::None,
        })
    }

    /// Sends up to `ECHOES` test packets, fewer if the deadline is near. Returns their number, and
    /// a sample for each response. Fails if the connection closes.
    async fn exchange_echoes(
        &self,
        quic: &quinn::Connection,
        deadline: Instant,
    ) -> Result<(usize, Vec<EchoSample>), quinn::ConnectionError> {
        let wait = quic.rtt() * 2 + ECHO_MARGIN;
        let mut pending = BTreeMap::new();
        let mut samples = Vec::new();
        let mut ticks = interval(ECHO_INTERVAL);
        let mut end = deadline;

        loop {
            let sent = pending.len() + samples.len();
            let may_send = sent < ECHOES && Instant::now() + wait < deadline;
            if !may_send && pending.is_empty() {
                return Ok((sent, samples));
            }

            tokio::select! {
                biased;
                received = quic.read_datagram() => {
                    if let Some(Datagram::EchoReply(reply)) = Datagram::decode(received?)
                        && let Some(sent_at) = pending.remove(&reply.number)
                    {
                        samples.push(self.sample(sent_at, reply));
                    }
                }
                _ = ticks.tick(), if may_send => {
                    let number = sent as u64;
                    pending.insert(number, Instant::now());
                    end = deadline.min(Instant::now() + wait);
                    // A packet that cannot be sent counts as lost.
                    let _ = quic.send_datagram(Datagram::Echo { number }.encode());
                }
                () = sleep_until(end) => return Ok((sent, samples)),
            }
        }
    }

    /// Measures the round trip and the offset of the peer's clock, assuming that the peer read its
    /// clock halfway through the round trip.
    ///
    /// A packet leaves at 100 ms and returns at 140 ms with the peer's time of 150 ms. The peer
    /// read its clock at 120 ms, so it is 30 ms ahead.
    fn sample(&self, sent_at: Instant, reply: EchoReply) -> EchoSample {
        let rtt = sent_at.elapsed();
        let own = micros(self.clock().now() - rtt / 2);
        EchoSample {
            rtt,
            clock_ahead: time::Duration::microseconds(reply.clock.saturating_sub(own)),
        }
    }
}

/// Waits until the peer has completed the handshake too, or the connection has closed. Until then, the peer drops
/// test packets, so the loss of one handshake packet would count as the loss of many. quinn has no event for this.
async fn await_confirmation(quic: &quinn::Connection) {
    while quic.stats().frame_rx.handshake_done == 0 && quic.close_reason().is_none() {
        sleep(ECHO_INTERVAL).await;
    }
}
