//! Detects the loss of a whole datacenter from the silence of all connections together.
//!
//! A single connection needs up to a second until its next heartbeat is due, and then 1.9 s to
//! fail. But the connections to a datacenter send their heartbeats at different times, so one of
//! them is due almost at once. The datacenter is silent when that first heartbeat has been missing
//! for longer than a pause can explain, and no connection has received anything meanwhile:
//!
//! ```text
//!           failure                          silent
//!   a1-b1  --o-|------------x-------------------|     o  last packet
//!   a1-b2  o---|--------x-----------------------|     x  heartbeat is due
//!   a2-b1  ----|-x------------------------------|
//!                 <------- silence limit ------->
//! ```
//!
//! The limit follows the round trip ([`silence_limit`]). A third datacenter could not shorten it,
//! because a paused datacenter is silent for all others, too.

use std::time::Duration;

use transport::{HEARTBEAT_INTERVAL, silence_limit};

use super::{OBSERVERS_MIN, Observation, ObservedServer, PathStatus};

/// A connection without packets for this long has missed a heartbeat. The margin is for jitter.
const MISSED_AFTER: Duration = HEARTBEAT_INTERVAL.saturating_add(Duration::from_millis(100));

/// How long a heartbeat may be unanswered before it is late: a round trip of 300 ms, and the same
/// again. Requests then prefer other servers, and the local peers learn of the silence.
pub const DELAYED_AFTER: Duration = Duration::from_millis(600);

/// Why the servers of a silent datacenter are down.
pub(super) const REASON: &str = "no packet for over 1s";

/// The time for which a connection has received no packet.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Silence {
    pub lasted: Duration,
    /// The part of `lasted` since a heartbeat was due. Only this part shows a problem.
    pub overdue: Duration,
}

impl Silence {
    /// `awaited_for` is how long a ping of this side has been unanswered. Without such a ping, the
    /// peer's own ping is due one interval after the last packet.
    pub(crate) fn new(lasted: Duration, awaited_for: Option<Duration>) -> Self {
        let own_ping = awaited_for.unwrap_or_default().min(lasted);
        Self { lasted, overdue: own_ping.max(lasted.saturating_sub(HEARTBEAT_INTERVAL)) }
    }

    /// Returns whether the silence is longer than the usual gap between two heartbeats.
    pub(crate) fn is_unusual(self) -> bool {
        self.lasted >= MISSED_AFTER || self.overdue >= DELAYED_AFTER
    }

    /// Returns the silence after it has lasted for some more time.
    pub(crate) fn after(self, elapsed: Duration) -> Self {
        Self {
            lasted: self.lasted.saturating_add(elapsed),
            overdue: self.overdue.saturating_add(elapsed),
        }
    }
}

/// Returns whether all of these servers of a datacenter have been silent for longer than a pause.
///
/// Each server needs [`OBSERVERS_MIN`] observers, even if the local datacenter has fewer: a single
/// connection whose congestion window is full stays silent for some time after a pause.
pub(super) fn are_all_silent<'a>(servers: impl Iterator<Item = &'a ObservedServer>) -> bool {
    let mut silences = Vec::new();
    let mut rtt = Duration::ZERO;
    for server in servers {
        let has_result = |seen: &&Observation| seen.path != PathStatus::Unknown;
        let observations = || server.observations.values().filter(has_result);
        if observations().count() < OBSERVERS_MIN {
            return false;
        }
        for seen in observations() {
            let Some(silence) = seen.silence else { return false };
            silences.push(silence);
            rtt = rtt.max(seen.rtt.unwrap_or_default());
        }
    }

    let Some(lasted) = silences.iter().map(|silence| silence.lasted).min() else { return false };
    // A heartbeat that was missing before the last packet of the datacenter belongs to an earlier
    // failure of one server or connection.
    let overdue = silences.iter().map(|silence| silence.overdue);
    let overdue = overdue.filter(|overdue| *overdue <= lasted.saturating_add(rtt)).max();
    overdue.is_some_and(|overdue| overdue.min(lasted) >= silence_limit(rtt))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The limit for the round trip of [`server`].
    const LIMIT: u64 = 1260;

    /// Returns a server with an observer for each silence, given as `lasted` and `overdue` in ms.
    fn server(silences: &[Option<(u64, u64)>]) -> ObservedServer {
        let observation = |(number, silence): (usize, &Option<(u64, u64)>)| {
            let silence = silence.map(|(lasted, overdue)| Silence {
                lasted: Duration::from_millis(lasted),
                overdue: Duration::from_millis(overdue),
            });
            let rtt = Some(Duration::from_millis(80));
            let seen = Observation { path: PathStatus::Up, silence, rtt, ..Observation::UNKNOWN };
            (format!("a{number}").parse().unwrap(), seen)
        };
        let observations = silences.iter().enumerate().map(observation).collect();
        ObservedServer { left: false, observations }
    }

    fn is_silent(servers: &[&[Option<(u64, u64)>]]) -> bool {
        let servers: Vec<_> = servers.iter().map(|silences| server(silences)).collect();
        are_all_silent(servers.iter())
    }

    #[test]
    fn the_first_missing_heartbeat_of_any_connection_starts_the_limit() {
        let late = Some((1400, 400));
        assert!(is_silent(&[&[Some((2200, LIMIT)), late], &[late, late]]));
        assert!(!is_silent(&[&[Some((2200, LIMIT - 1)), late], &[late, late]]));
    }

    #[test]
    fn one_recent_packet_or_a_single_observer_prevents_the_verdict() {
        let long = Some((2200, LIMIT));
        assert!(!is_silent(&[&[long, long], &[long, None]]));
        assert!(!is_silent(&[&[long, long], &[long, Some((LIMIT - 1, 300))]]));
        assert!(!is_silent(&[&[long, long], &[long]]));
        assert!(!is_silent(&[]));
    }

    #[test]
    fn a_server_that_failed_earlier_does_not_turn_a_pause_into_a_loss() {
        let failed = Some((60_000, 59_000));
        assert!(!is_silent(&[&[failed, failed], &[Some((1900, 900)); 2]]));
        assert!(is_silent(&[&[failed, failed], &[Some((2300, 1300)); 2]]));
    }
}
