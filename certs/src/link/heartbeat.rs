//! Detects failed connections by heartbeats.
//!
//! The monitoring side sends pings, the other side responds with pongs. In a LAN, the dialling side
//! monitors, rarely if both agree. On the WAN, each side sets its own rate ([`HeartbeatRate`]): high while
//! requests are pending, once per second to detect failures, and none for unused connections.
//!
//! ```text
//!   ping ---------> lost        answer grace      1.9 s: failed
//!    |------------------------------|--ping--ping--ping--|
//!    unanswered since                   every 250 ms
//! ```
//!
//! If a ping is not answered in the usual time, further pings follow quickly. If nothing is
//! received within [`ANSWER_TIMEOUT`] after the first of them, the connection has failed and is
//! closed. With 2 % packet loss in each direction and 300 ms round-trip time, five consecutive
//! losses are necessary to close a working connection; this happens about once a day for a hundred
//! idle connections. If packets arrive but no heartbeats, the peer's process hangs, and the timeout
//! is longer. In a LAN, the accepting side only checks for silence. Delays of this node itself do
//! not count, nor does the time that an answer waits behind a long transfer or on a very slow path.

mod window;

use std::time::Duration;

use bytes::Bytes;
use tokio::time::Instant;

use self::window::LossWindow;
use crate::link::{HeartbeatRate, NetworkProfile, frame::HeartbeatFrame};

/// How long a ping can remain unanswered before the connection has failed.
pub(super) const ANSWER_TIMEOUT: Duration = Duration::from_millis(1900);

/// The same if packets arrive, but no heartbeats.
const HANG_TIMEOUT: Duration = Duration::from_millis(4100);

/// How long a peer that sends pings can be silent.
const SILENCE_TIMEOUT: Duration = Duration::from_millis(2200);

/// Interval between pings after an unanswered one.
const RETRY_INTERVAL: Duration = Duration::from_millis(250);

/// Additional time for an answer before pings are repeated: twice the round-trip time plus a
/// margin, within these limits.
const ANSWER_GRACE: (Duration, Duration) = (Duration::from_millis(200), Duration::from_millis(600));

/// Interval of the checks if the peer sends pings.
const CHECK_INTERVAL: Duration = Duration::from_millis(500);

/// Interval of the checks without heartbeats, because certificates can expire.
const IDLE_CHECK_INTERVAL: Duration = Duration::from_secs(2);

/// A check that is later than this was delayed by this node, for example by suspension or overload.
const LOCAL_DELAY_MIN: Duration = Duration::from_millis(500);

/// The timeouts allow for this round-trip time. A longer one extends them.
const RTT_EXPECTED_MAX: Duration = Duration::from_millis(300);

/// If this many bytes arrive between two checks, a long transfer is under way: at least 130 kbit/s.
const TRANSFER_LEN_MIN: u64 = 4 << 10;

/// From this loss, a connection is pinged at the fast rate. A datacenter can only be lossy above it.
const FAST_FROM_PERCENT: u32 = 7;

/// Which side dialled the connection.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Initiator {
    Local,
    Remote,
}

/// Determines which heartbeats a side sends and expects.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(super) struct HeartbeatSchedule {
    /// `None` if this side sends no pings.
    ping_interval: Option<Duration>,
    expects_pings: bool,
    /// Whether this side sends no pings while the peer does.
    defers_to_peer: bool,
}

/// Heartbeat state of a connection.
#[derive(Debug)]
pub(super) struct HeartbeatMonitor {
    started: Instant,
    /// Scheduled time of the next check.
    next_check: Instant,
    pub(super) last_heard: Instant,
    /// When the first unanswered ping was sent.
    pub(super) unanswered_since: Option<Instant>,
    last_ping: Option<Instant>,
    pings_sent: u64,
    last_peer_ping: Option<Instant>,
    /// Time of the last packet of any kind, and the number of packets.
    last_packet: Instant,
    packets_received: u64,
    bytes_received: u64,
    pub(super) pings: RecentPings,
    /// Payload of the peer's last heartbeat.
    pub(super) payload: Bytes,
}

/// Which of the recent pings of both sides were received.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct RecentPings {
    own: LossWindow,
    peer: LossWindow,
}

/// Result of a check.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct HeartbeatActions {
    /// Sequence number of the ping to send now.
    pub(super) ping: Option<u64>,
    pub(super) next_check: Instant,
}

/// Why a connection has failed.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub(super) enum PathFailure {
    #[error("no packet for {0:.1?}")]
    Silent(Duration),
    #[error(
        "no heartbeat for {0:.1?} although packets arrive: the peer hangs, or most packets are lost"
    )]
    Unanswered(Duration),
}

impl HeartbeatSchedule {
    /// Returns the schedule for a connection. A new connection is always pinged.
    pub(super) fn new(
        profile: NetworkProfile,
        initiator: Initiator,
        rate: HeartbeatRate,
        proven: bool,
    ) -> Self {
        match (profile, initiator) {
            (NetworkProfile::Lan, Initiator::Local) if rate.is_rare() => {
                Self { ping_interval: rate.interval(), ..Self::default() }
            }
            // QUIC's idle timeout ends the connection of a failed peer.
            (NetworkProfile::Lan, Initiator::Remote) if rate.is_rare() => Self::default(),
            (NetworkProfile::Lan, Initiator::Local) => {
                Self { ping_interval: Some(Duration::from_millis(500)), ..Self::default() }
            }
            (NetworkProfile::Lan, Initiator::Remote) => {
                Self { expects_pings: true, ..Self::default() }
            }
            (NetworkProfile::Wan, Initiator::Local) => {
                let rate = if proven { rate } else { HeartbeatRate::Fast };
                Self { ping_interval: rate.interval(), ..Self::default() }
            }
            // Pings from the peer do not prove that requests reach it.
            (NetworkProfile::Wan, Initiator::Remote) => Self {
                ping_interval: rate.interval(),
                expects_pings: false,
                defers_to_peer: rate != HeartbeatRate::Fast,
            },
        }
    }
}

impl HeartbeatRate {
    pub(super) fn is_rare(self) -> bool {
        matches!(self, HeartbeatRate::Rare(_))
    }

    fn interval(self) -> Option<Duration> {
        match self {
            HeartbeatRate::Off => None,
            HeartbeatRate::Rare(interval) => Some(interval),
            HeartbeatRate::Normal => Some(Duration::from_secs(1)),
            HeartbeatRate::Fast => Some(Duration::from_millis(300)),
        }
    }
}

/// Returns how much longer than usual an answer takes with this round-trip time.
pub(super) fn excess_rtt(rtt: Duration) -> Duration {
    rtt.saturating_sub(RTT_EXPECTED_MAX)
}

impl RecentPings {
    /// Returns the number of pings, and how many of them were lost.
    pub(super) fn counts(&self) -> (u32, u32) {
        let ((own, own_lost), (peer, peer_lost)) = (self.own.counts(), self.peer.counts());
        (own + peer, own_lost + peer_lost)
    }

    /// Returns the rate to use instead of `wanted`. Fast pings show sooner that a lossy line is normal again.
    pub(super) fn adjust(&self, wanted: HeartbeatRate) -> HeartbeatRate {
        let (count, lost) = self.counts();
        let is_lossy = lost * 100 >= FAST_FROM_PERCENT * count.max(window::LEN);
        if wanted == HeartbeatRate::Normal && is_lossy { HeartbeatRate::Fast } else { wanted }
    }

    /// Adds the pings of the previous connection. A line that loses many packets also loses its connections.
    pub(super) fn inherit(&mut self, earlier: &Self) {
        self.own.inherit(&earlier.own);
        self.peer.inherit(&earlier.peer);
    }
}

impl HeartbeatMonitor {
    pub(super) fn new(now: Instant) -> Self {
        Self {
            started: now,
            next_check: now,
            last_heard: now,
            unanswered_since: None,
            last_ping: None,
            pings_sent: 0,
            last_peer_ping: None,
            last_packet: now,
            packets_received: 0,
            bytes_received: 0,
            pings: RecentPings::default(),
            payload: Bytes::new(),
        }
    }

    /// Checks the connection and returns the next actions. `packets` is the total number of
    /// received packets. Call this at [`HeartbeatActions::next_check`] or earlier.
    pub(super) fn check(
        &mut self,
        now: Instant,
        packets: u64,
        schedule: HeartbeatSchedule,
        rtt: Duration,
    ) -> Result<HeartbeatActions, PathFailure> {
        self.compensate_local_delay(now);
        if packets != self.packets_received {
            self.packets_received = packets;
            self.last_packet = now;
        }
        let mut actions = HeartbeatActions { ping: None, next_check: now + IDLE_CHECK_INTERVAL };
        if let Some(interval) = schedule.ping_interval {
            let failure_at = self.check_answer(now, excess_rtt(rtt))?;
            let grace = (rtt * 2 + ANSWER_GRACE.0 / 2).clamp(ANSWER_GRACE.0, ANSWER_GRACE.1);
            if now >= self.next_ping(interval, grace, schedule.defers_to_peer) {
                self.pings_sent += 1;
                self.last_ping = Some(now);
                self.unanswered_since.get_or_insert(now);
                actions.ping = Some(self.pings_sent);
            }
            let next = self.next_ping(interval, grace, schedule.defers_to_peer);
            actions.next_check = actions.next_check.min(next).min(failure_at.unwrap_or(next));
        } else {
            self.unanswered_since = None;
            if schedule.expects_pings {
                actions.next_check = self.check_silence(now)?.min(now + CHECK_INTERVAL);
            }
        }
        self.next_check = actions.next_check;
        Ok(actions)
    }

    /// Handles the answer to a ping. Returns whether the payload has changed.
    pub(super) fn receive_pong(&mut self, now: Instant, heartbeat: &HeartbeatFrame) -> bool {
        // Ignore answers to pings that were never sent.
        if heartbeat.seq <= self.pings_sent {
            self.unanswered_since = None;
            self.pings.own.receive(heartbeat.seq);
            self.pings.peer.note_opposite_ping();
        }
        self.receive(now, heartbeat)
    }

    /// Handles a ping of the peer. Returns whether the payload has changed.
    pub(super) fn receive_ping(&mut self, now: Instant, heartbeat: &HeartbeatFrame) -> bool {
        // Ignore sequence numbers that are impossible after this time.
        let possible = now.duration_since(self.started).as_millis() as u64 / 10 + 10;
        if heartbeat.seq <= possible {
            self.pings.peer.receive(heartbeat.seq);
            self.pings.own.note_opposite_ping();
        }
        self.last_peer_ping = Some(now);
        self.receive(now, heartbeat)
    }

    /// Takes the total number of received bytes, before each check. The data of a long transfer shows that the peer
    /// is alive, while its heartbeats wait behind that data.
    pub(super) fn note_received_bytes(&mut self, now: Instant, bytes: u64) {
        let before = std::mem::replace(&mut self.bytes_received, bytes);
        if self.unanswered_since.is_some() && bytes - before >= TRANSFER_LEN_MIN {
            (self.last_heard, self.unanswered_since) = (now, Some(now));
        }
    }

    /// Returns whether the payload has changed.
    pub(super) fn receive(&mut self, now: Instant, heartbeat: &HeartbeatFrame) -> bool {
        self.last_heard = now;
        self.last_packet = now;
        if self.payload == heartbeat.payload {
            return false;
        }
        // Copy it, because a slice would keep the buffer of the whole packet alive.
        self.payload = Bytes::copy_from_slice(&heartbeat.payload);
        true
    }

    /// A late check means that this node was delayed and has not processed all received packets
    /// yet.
    fn compensate_local_delay(&mut self, now: Instant) {
        let late = now.saturating_duration_since(self.next_check);
        if late < LOCAL_DELAY_MIN {
            return;
        }
        self.last_heard = (self.last_heard + late).min(now);
        self.last_packet = (self.last_packet + late).min(now);
        self.unanswered_since =
            self.unanswered_since.map(|first_unanswered| (first_unanswered + late).min(now));
    }

    /// Returns when the connection fails unless something is received.
    fn check_answer(&self, now: Instant, excess: Duration) -> Result<Option<Instant>, PathFailure> {
        let Some(first_unanswered) = self.unanswered_since else { return Ok(None) };
        let expected = first_unanswered + excess;
        let silence_timeout = expected.max(self.last_packet) + ANSWER_TIMEOUT;
        self.check_timeouts(now, silence_timeout, expected + HANG_TIMEOUT).map(Some)
    }

    /// The same for a peer that sends pings.
    fn check_silence(&self, now: Instant) -> Result<Instant, PathFailure> {
        let silence_timeout = self.last_packet.max(self.last_heard) + SILENCE_TIMEOUT;
        self.check_timeouts(now, silence_timeout, self.last_heard + SILENCE_TIMEOUT * 2)
    }

    fn check_timeouts(
        &self,
        now: Instant,
        silence_timeout: Instant,
        hang_timeout: Instant,
    ) -> Result<Instant, PathFailure> {
        if now >= silence_timeout {
            let last_received = self.last_packet.max(self.last_heard);
            return Err(PathFailure::Silent(now.duration_since(last_received)));
        }
        if now >= hang_timeout {
            // The peer's own pings may still arrive.
            let since = self.unanswered_since.unwrap_or(now).min(self.last_heard);
            return Err(PathFailure::Unanswered(now.duration_since(since)));
        }
        Ok(silence_timeout.min(hang_timeout))
    }

    /// Returns when to send the next ping.
    fn next_ping(&self, interval: Duration, grace: Duration, defers_to_peer: bool) -> Instant {
        let Some(pinged) = self.last_ping else {
            // While the peer sends pings, none are necessary from the start.
            let peer = self.last_peer_ping.filter(|_| defers_to_peer);
            return peer.map_or(self.started, |peer| peer + interval * 3 / 2);
        };
        match (self.unanswered_since, self.last_peer_ping.filter(|_| defers_to_peer)) {
            (Some(first_unanswered), _) => {
                let retry = (pinged + interval.min(RETRY_INTERVAL)).max(first_unanswered + grace);
                retry.min(pinged + interval)
            }
            (None, Some(peer)) => (pinged + interval).max(peer + interval * 3 / 2),
            (None, None) => pinged + interval,
        }
    }
}

#[cfg(test)]
mod tests;
