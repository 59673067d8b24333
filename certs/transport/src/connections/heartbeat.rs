//! Detects failed connections by heartbeats.
//!
//! The monitoring side sends pings, the other side responds with pongs. In a LAN, the dialling side
//! pings twice per second, or less often if both sides agree to rare pings. On the WAN, each side
//! sets its own rate ([`HeartbeatRate`]): high while it sends requests, once per second to detect
//! failures, and none for unused connections.
//!
//! ```text
//!   ping --> lost   grace          1 s and a round trip   1.9 s: failed
//!    |----------------|--ping--ping--ping--|.................|
//!    unanswered since      every 250 ms      WAN: every 40 ms
//! ```
//!
//! If a ping is not answered in the usual time, further pings follow quickly. If nothing is
//! received within [`ANSWER_TIMEOUT`] after the first of them, the connection has failed and is
//! closed. If packets arrive but no heartbeats, the peer's process hangs, and the timeout is longer.
//! In a LAN, the accepting side only checks for silence. Delays of this node itself do not count,
//! nor does the time that an answer waits behind a long transfer or on a very slow path.
//!
//! The federation does not wait for connections to close if a whole datacenter is silent. So that
//! it can tell a pause (an interruption of up to 1 s) from a loss early, the last ping is repeated
//! rapidly from the moment when a pause would be over ([`silence_limit`]).
//!
//! A check is one run of `HeartbeatMonitor::check`. Each heartbeat carries a payload, which is a
//! short status of its sender. A local delay is a time in which this process did not run.

mod window;

use std::time::Duration;

use bytes::Bytes;
use tokio::time::Instant;

use self::window::LossWindow;
use crate::{config::NetworkProfile, frames::datagram::HeartbeatFrame};

/// Interval between pings at [`HeartbeatRate::Normal`].
pub const HEARTBEAT_INTERVAL: Duration = Duration::from_secs(1);

/// Longest interval between rare heartbeats. It is half of the 30 s after which firewalls forget a
/// flow of UDP packets, and after which QUIC closes an idle connection.
pub const RARE_HEARTBEAT_INTERVAL: Duration = Duration::from_secs(15);

/// How long a ping can remain unanswered, while no other packet arrives either, before the
/// connection has failed.
pub(crate) const ANSWER_TIMEOUT: Duration = Duration::from_millis(1900);

/// How long a ping can remain unanswered while other packets still arrive from the peer.
const HANG_TIMEOUT: Duration = Duration::from_millis(4100);

/// How long the accepting side in a LAN waits for any packet before the connection has failed. It
/// waits twice as long for a heartbeat. Neither limit applies after it has agreed to rare pings.
const SILENCE_TIMEOUT: Duration = Duration::from_millis(2200);

/// Interval between pings after an unanswered one.
const RETRY_INTERVAL: Duration = Duration::from_millis(250);

/// The longest interruption of a WAN line, or pause of a peer, that must not look like a failure.
const PAUSE_MAX: Duration = Duration::from_secs(1);

/// Interval at which a ping on the WAN is repeated once it has been unanswered for `PAUSE_MAX` plus
/// a round trip.
const REPEAT_INTERVAL: Duration = Duration::from_millis(40);

/// Margin that [`silence_limit`] adds to a pause. Three repetitions fit into it, so that a lost packet
/// or a busy peer does not prolong a pause into a failure.
const REPEAT_MARGIN: Duration = Duration::from_millis(100);

/// Limits of the time that a ping may stay unanswered before the quick retries begin. That time is
/// twice the round trip plus 100 ms: 260 ms for a round trip of 80 ms.
const ANSWER_GRACE_MIN: Duration = Duration::from_millis(200);
const ANSWER_GRACE_MAX: Duration = Duration::from_millis(600);

/// Longest time between two checks on a side that expects pings and sends none. Each ping causes
/// a check, so this timer only expires if a ping is missing.
const CHECK_INTERVAL: Duration = Duration::from_millis(750);

/// Longest time between two checks, except on a side that has accepted rare pings. A connection
/// without heartbeats needs checks, too, because its certificates can expire.
const IDLE_CHECK_INTERVAL: Duration = Duration::from_secs(2);

/// A check that runs at least this late was delayed by this node, for example by suspension or
/// overload.
const LOCAL_DELAY_MIN: Duration = Duration::from_millis(500);

/// The longest round trip that [`ANSWER_TIMEOUT`] and [`HANG_TIMEOUT`] allow for. A longer round
/// trip extends both by the difference.
const RTT_EXPECTED_MAX: Duration = Duration::from_millis(300);

/// If this many bytes arrive within [`RETRY_INTERVAL`], or between two checks that are further
/// apart, a long transfer is under way. 4 KiB in 250 ms are 130 kbit/s.
const TRANSFER_LEN_MIN: u64 = 4 << 10;

/// Percentage of lost pings from which the fast rate replaces the normal rate. It is below the loss
/// at which a datacenter counts as lossy, so that the recovery of a lossy datacenter is measured at
/// the fast rate.
const FAST_FROM_PERCENT: u32 = 7;

/// Heartbeat rate of a connection ([`crate::LinkEndpoint::monitor`]). In a LAN, only the dialling side
/// pings, and all rates except `Rare` mean two pings per second.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default)]
pub enum HeartbeatRate {
    /// On the WAN, no pings once the connection is up; the peer's pings are still answered. The
    /// connection closes after 30 s without traffic.
    #[default]
    Off,
    /// One heartbeat per given interval, for an agent that can rely on gossip or belongs to a large
    /// pool. The interval must not exceed [`RARE_HEARTBEAT_INTERVAL`]. The normal rate is used
    /// until the peer has agreed to this one. The peer then reports changes of its payload without
    /// waiting for a ping.
    Rare(Duration),
    /// One ping per second: a failed peer is detected within 3 s, or later on a very slow path.
    /// While many pings are lost, the fast rate is used instead.
    Normal,
    /// One ping every 300 ms, for the servers of a datacenter to which requests were sent recently.
    Fast,
}

/// Which side dialled the connection.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Initiator {
    Local,
    Remote,
}

/// Determines which heartbeats a side sends and expects.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(crate) struct HeartbeatSchedule {
    /// `None` if this side sends no pings.
    ping_interval: Option<Duration>,
    /// Whether the connection fails if the peer's pings stop.
    expects_pings: bool,
    /// Whether this side sends no pings while the peer does.
    defers_to_peer: bool,
    /// Whether an unanswered ping is repeated every [`REPEAT_INTERVAL`] once it has waited longer
    /// than a pause can explain. True on the WAN.
    repeats_pings: bool,
}

/// Heartbeat state of a connection.
#[derive(Debug)]
pub(crate) struct HeartbeatMonitor {
    started: Instant,
    /// Scheduled time of the next check.
    next_check: Instant,
    last_check: Instant,
    /// When the last heartbeat arrived, or the data of a long transfer that delays heartbeats.
    /// Local delays move this time forward.
    pub(crate) last_heard: Instant,
    /// When the first unanswered ping was sent; `None` if no answer is outstanding. Local delays
    /// and long transfers move this time forward.
    pub(crate) unanswered_since: Option<Instant>,
    last_ping: Option<Instant>,
    pings_sent: u64,
    /// When the peer's last ping arrived; `None` if it has sent none.
    last_peer_ping: Option<Instant>,
    /// When a packet of any kind was last noticed. Packets other than heartbeats are only noticed
    /// at the next check.
    last_packet: Instant,
    /// The earliest time at which the last packet can have arrived: the time of the check before
    /// the one that noticed it.
    last_packet_earliest: Instant,
    /// QUIC's total of received packets at the last check.
    packets_received: u64,
    /// QUIC's total of received bytes at an earlier check, and the time of that check.
    bytes_received: (u64, Instant),
    pub(crate) pings: RecentPings,
    /// Payload of the peer's last heartbeat.
    pub(crate) payload: Bytes,
}

/// Which of the recent pings of both sides were received.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct RecentPings {
    /// Pings of this node; one counts as received when its pong arrives.
    own: LossWindow,
    peer: LossWindow,
}

/// Result of a check.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct HeartbeatActions {
    /// Sequence number of the ping to send now; `None` if no ping is due.
    pub(crate) ping: Option<u64>,
    pub(crate) next_check: Instant,
}

/// Why a connection has failed.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum PathFailure {
    #[error("no packet for {0:.1?}")]
    Silent(Duration),
    #[error(
        "no heartbeat for {0:.1?} although packets arrive: the peer hangs, or most packets are lost"
    )]
    Unanswered(Duration),
}

impl HeartbeatSchedule {
    /// Returns the schedule for a connection. `proven` tells whether a heartbeat of the peer has
    /// arrived. Until then, the dialling side on the WAN pings fast, whatever `rate` says.
    pub(crate) fn new(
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
                Self { ping_interval: rate.interval(), repeats_pings: true, ..Self::default() }
            }
            // The peer's pings do not prove that requests reach the peer. So they only replace this
            // side's pings below the fast rate, which is used while requests are pending.
            (NetworkProfile::Wan, Initiator::Remote) => Self {
                ping_interval: rate.interval(),
                expects_pings: false,
                defers_to_peer: rate != HeartbeatRate::Fast,
                repeats_pings: true,
            },
        }
    }
}

impl HeartbeatRate {
    pub(crate) fn is_rare(self) -> bool {
        matches!(self, HeartbeatRate::Rare(_))
    }

    fn interval(self) -> Option<Duration> {
        match self {
            HeartbeatRate::Off => None,
            HeartbeatRate::Rare(interval) => Some(interval),
            HeartbeatRate::Normal => Some(HEARTBEAT_INTERVAL),
            HeartbeatRate::Fast => Some(Duration::from_millis(300)),
        }
    }
}

/// Returns by how much a round trip exceeds [`RTT_EXPECTED_MAX`]: 200 ms for 500 ms, and zero for
/// 80 ms.
pub(crate) fn excess_rtt(rtt: Duration) -> Duration {
    rtt.saturating_sub(RTT_EXPECTED_MAX)
}

/// Returns how long a ping on the WAN can stay unanswered because of a pause: 1.26 s for a round
/// trip of 80 ms. The federation takes a longer silence for a failure, although the connection only
/// closes later.
///
/// A pause also hits a ping that was sent up to a round trip before it. The first ping after the
/// pause then needs another round trip.
pub fn silence_limit(rtt: Duration) -> Duration {
    PAUSE_MAX + rtt * 2 + REPEAT_MARGIN
}

impl RecentPings {
    /// Returns the number of pings, and how many of them were lost.
    pub(crate) fn counts(&self) -> (u32, u32) {
        let (own, own_lost) = self.own.counts();
        let (peer, peer_lost) = self.peer.counts();
        (own + peer, own_lost + peer_lost)
    }

    /// Returns the fast rate instead of the normal one while many pings are lost, because fast
    /// pings show sooner that the line has recovered.
    ///
    /// The lost pings are divided by at least 64, even if fewer were sent, so a new connection
    /// needs five losses: 4 of 64 are 6.25 %, and 5 are 7.8 %.
    pub(crate) fn adjust(&self, wanted: HeartbeatRate) -> HeartbeatRate {
        let (count, lost) = self.counts();
        let is_lossy = lost * 100 >= FAST_FROM_PERCENT * count.max(window::LEN);
        if wanted == HeartbeatRate::Normal && is_lossy { HeartbeatRate::Fast } else { wanted }
    }

    /// Adds the pings of the previous connection. A line that loses many packets also loses its
    /// connections, and would otherwise look healthy after each reconnect.
    pub(crate) fn inherit(&mut self, earlier: &Self) {
        self.own.inherit(&earlier.own);
        self.peer.inherit(&earlier.peer);
    }
}

impl HeartbeatMonitor {
    pub(crate) fn new(now: Instant) -> Self {
        Self {
            started: now,
            next_check: now,
            last_check: now,
            last_heard: now,
            unanswered_since: None,
            last_ping: None,
            pings_sent: 0,
            last_peer_ping: None,
            last_packet: now,
            last_packet_earliest: now,
            packets_received: 0,
            bytes_received: (0, now),
            pings: RecentPings::default(),
            payload: Bytes::new(),
        }
    }

    /// Checks the connection and returns the next actions. A returned ping already counts as sent, so
    /// the caller must send it; after an error, it must close the connection. `packets` is the total
    /// number of received packets. Call this at [`HeartbeatActions::next_check`] or earlier.
    pub(crate) fn check(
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
            self.last_packet_earliest = self.last_check;
        }
        self.last_check = now;

        let mut actions = HeartbeatActions { ping: None, next_check: now + IDLE_CHECK_INTERVAL };
        if let Some(interval) = schedule.ping_interval {
            let failure_at = self.check_answer(now, excess_rtt(rtt))?;
            if now >= self.next_ping(interval, rtt, schedule) {
                // A repetition keeps its number, so that it does not count as another lost ping.
                if self.repeats_from(rtt, schedule).is_none_or(|from| now < from) {
                    self.pings_sent += 1;
                }
                self.last_ping = Some(now);
                self.unanswered_since.get_or_insert(now);
                actions.ping = Some(self.pings_sent);
            }
            let next = self.next_ping(interval, rtt, schedule);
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

    /// Handles the answer to a ping. Any such answer ends the wait for all pings sent so far.
    /// Returns whether the peer's payload has changed.
    pub(crate) fn receive_pong(&mut self, now: Instant, heartbeat: &HeartbeatFrame) -> bool {
        // Ignore answers to pings that were never sent.
        if heartbeat.seq <= self.pings_sent {
            self.unanswered_since = None;
            if self.pings.own.receive(heartbeat.seq) {
                self.pings.peer.note_opposite_ping();
            }
        }
        self.receive(now, heartbeat)
    }

    /// Handles a ping of the peer. Returns whether the payload has changed.
    pub(crate) fn receive_ping(&mut self, now: Instant, heartbeat: &HeartbeatFrame) -> bool {
        // Ignore sequence numbers that the peer cannot have reached, even with a ping every 10 ms:
        // after 2 s, those above 210. They would count as a long run of losses.
        let possible = now.duration_since(self.started).as_millis() as u64 / 10 + 10;
        if heartbeat.seq <= possible && self.pings.peer.receive(heartbeat.seq) {
            self.pings.own.note_opposite_ping();
        }
        self.last_peer_ping = Some(now);
        self.receive(now, heartbeat)
    }

    /// Restarts the wait for a pong if a long transfer is arriving. Its data shows that the peer is
    /// alive, while the pong waits behind that data. Call this before each check, with the total
    /// number of received bytes.
    pub(crate) fn note_received_bytes(&mut self, now: Instant, bytes: u64) {
        let (before, counted_at) = self.bytes_received;
        let is_transfer = bytes - before >= TRANSFER_LEN_MIN;
        if is_transfer || self.unanswered_since.is_none() || now >= counted_at + RETRY_INTERVAL {
            self.bytes_received = (bytes, now);
        }
        if self.unanswered_since.is_some() && is_transfer {
            self.last_heard = now;
            self.unanswered_since = Some(now);
        }
    }

    /// Records that a heartbeat of any kind has arrived. Returns whether its payload differs from
    /// the previous one.
    pub(crate) fn receive(&mut self, now: Instant, heartbeat: &HeartbeatFrame) -> bool {
        self.last_heard = now;
        self.last_packet = now;
        if self.payload == heartbeat.payload {
            return false;
        }
        // Copy it, because a slice would keep the buffer of the whole packet alive.
        self.payload = Bytes::copy_from_slice(&heartbeat.payload);
        true
    }

    /// Returns since when no packet has arrived. The time by which a check is overdue does not
    /// count, because this node may then have left packets unread.
    pub(crate) fn silent_since(&self, now: Instant) -> Instant {
        let overdue = now.saturating_duration_since(self.next_check);
        self.last_heard.max(self.last_packet_earliest) + overdue
    }

    /// Extends the timeouts by the time that this check is late, if that is at least
    /// `LOCAL_DELAY_MIN`. This node was then delayed itself, and may not have processed the peer's
    /// packets yet.
    fn compensate_local_delay(&mut self, now: Instant) {
        let late = now.saturating_duration_since(self.next_check);
        if late < LOCAL_DELAY_MIN {
            return;
        }
        self.last_heard = (self.last_heard + late).min(now);
        self.last_packet = (self.last_packet + late).min(now);
        self.last_packet_earliest = (self.last_packet_earliest + late).min(now);
        self.unanswered_since =
            self.unanswered_since.map(|first_unanswered| (first_unanswered + late).min(now));
    }

    /// Fails if a ping has been unanswered for too long. Otherwise returns when that will be the
    /// case; `None` if no answer is outstanding. `excess` extends the timeouts.
    fn check_answer(&self, now: Instant, excess: Duration) -> Result<Option<Instant>, PathFailure> {
        let Some(first_unanswered) = self.unanswered_since else { return Ok(None) };
        let expected = first_unanswered + excess;
        let silence_timeout = expected.max(self.last_packet) + ANSWER_TIMEOUT;
        self.check_timeouts(now, silence_timeout, expected + HANG_TIMEOUT).map(Some)
    }

    /// Fails if a peer that should send pings has been silent for too long. Otherwise returns when
    /// that will be the case.
    fn check_silence(&self, now: Instant) -> Result<Instant, PathFailure> {
        let silence_timeout = self.last_packet.max(self.last_heard) + SILENCE_TIMEOUT;
        self.check_timeouts(now, silence_timeout, self.last_heard + SILENCE_TIMEOUT * 2)
    }

    /// Fails if one of the two times has passed, and otherwise returns the earlier one.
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

    /// Returns from when the unanswered ping is repeated rapidly; `None` if all pings are answered,
    /// and in a LAN.
    fn repeats_from(&self, rtt: Duration, schedule: HeartbeatSchedule) -> Option<Instant> {
        let first_unanswered = self.unanswered_since.filter(|_| schedule.repeats_pings)?;
        Some(first_unanswered + PAUSE_MAX + rtt)
    }

    /// Returns when to send the next ping.
    ///
    /// With an interval of 1 s and a round trip of 80 ms, an unanswered ping at 0 ms is followed by
    /// pings at 260, 510, 760 and 1010 ms, and on the WAN by repetitions from 1080 ms. While no
    /// answer is outstanding, a side that defers to its peer only pings when the peer has not done
    /// so for one and a half intervals.
    fn next_ping(&self, interval: Duration, rtt: Duration, schedule: HeartbeatSchedule) -> Instant {
        let peer_ping = self.last_peer_ping.filter(|_| schedule.defers_to_peer);
        let deferred = peer_ping.map(|peer| peer + interval * 3 / 2);
        let Some(pinged) = self.last_ping else { return deferred.unwrap_or(self.started) };

        let regular = pinged + interval;
        let Some(first_unanswered) = self.unanswered_since else {
            return deferred.map_or(regular, |deferred| deferred.max(regular));
        };

        let grace = (rtt * 2 + ANSWER_GRACE_MIN / 2).clamp(ANSWER_GRACE_MIN, ANSWER_GRACE_MAX);
        let retry = (pinged + RETRY_INTERVAL).max(first_unanswered + grace).min(regular);
        let repeat =
            self.repeats_from(rtt, schedule).map(|from| from.max(pinged + REPEAT_INTERVAL));
        repeat.map_or(retry, |repeat| repeat.min(retry))
    }
}

#[cfg(test)]
mod tests;
