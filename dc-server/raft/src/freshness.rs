//! The maximum age of a follower's state.
//!
//! ```text
//! leader     commits 7, commits 8     sends "8 is committed"
//! follower                             receives it ---- applies 7 -- applies 8
//!                                      '--- the state is as fresh as this ---'
//! ```
//!
//! Each message from a leader contains the index up to which the log was committed when the message
//! was sent. The state is as fresh as the message once it is applied up to that index: an isolated
//! follower receives messages again seconds before it has caught up. A message only counts if its
//! sender was sure that there was no other leader.
//!
//! Messages can be delayed for seconds: they are retransmitted, or wait in the kernel while the
//! process is suspended. Therefore leaders include a send time from a clock of their own. If a
//! message took longer than the fastest recent one, the difference is added to its age.

use std::{collections::VecDeque, sync::Arc, time::Duration};

use parking_lot::Mutex;
use tokio::time::Instant;

/// Maximum number of messages that are remembered until the state has caught up with them. Beyond
/// that, a new message replaces the last one, and the state seems older than it is.
const PENDING_MAX: usize = 64;

/// Length of the windows in which the fastest message of a leader is determined. Only the last two
/// windows count, because the clocks of the two servers drift apart.
const FASTEST_WINDOW: Duration = Duration::from_secs(10);

/// How long a leader must have been sending messages before its send times count. The first
/// messages may all have been delayed, so until then they count as sent at the start of this
/// server.
const CALIBRATION_TIME: Duration = Duration::from_millis(250);

/// Tells how old this server's state may be, from the messages of leaders; clones share the data.
#[derive(Debug, Clone, Default)]
pub(super) struct StateFreshness(Arc<Mutex<CommitReports>>);

/// What leaders have reported as committed, and when.
#[derive(Debug)]
struct CommitReports {
    /// When this server started. No message counts as older than this.
    start: Instant,
    /// The latest time at which the applied state is known to have been up to date; `None` until it
    /// has caught up with a leader, because the state on disk can have any age.
    caught_up: Option<Instant>,
    /// Send time and commit index of the messages that the state may not have caught up with yet,
    /// sorted by commit index. A leader records its own writes and confirmations here.
    pending: VecDeque<(Instant, u64)>,
    /// Transit times of the latest leader; `None` before its first message with a send time.
    transit: Option<TransitTimes>,
}

/// Transit times of a leader's messages, plus the unknown offset between both clocks.
#[derive(Debug)]
struct TransitTimes {
    /// Term and ID of the leader. A leader in another term starts a new measurement.
    leader: (u64, u64),
    /// When the first message of this leader arrived. Arrival times are counted from here.
    first: Instant,
    /// The shortest transit time in the previous and in the current window, in microseconds. It can
    /// be negative, because it includes the offset between the clocks.
    fastest: [i128; 2],
    /// Start of the current window.
    since: Instant,
}

impl StateFreshness {
    /// Records that the state is as fresh as `at` once it is applied up to `committed`. A follower
    /// records the messages of leaders here, and a leader its own writes and confirmations.
    pub(super) fn record(&self, at: Instant, committed: u64) {
        let pending = &mut self.0.lock().pending;
        let is_full = pending.len() >= PENDING_MAX;
        // Messages may arrive out of order.
        match pending.back_mut() {
            Some((last_at, last_committed)) if committed <= *last_committed => {
                if committed == *last_committed {
                    *last_at = (*last_at).max(at);
                }
            }
            Some(last) if is_full => *last = (at, committed),
            Some(_) | None => pending.push_back((at, committed)),
        }
    }

    /// Estimates when a message was sent, on this server's clock. `leader` is the sender's term and
    /// ID, and `sent_us` the send time on the sender's clock. The first messages of a leader count
    /// as sent at the start of this server, and a message without a send time as not delayed.
    ///
    /// Example: arrival time minus send time is 7 ms for the fastest recent message, and 507 ms for
    /// this one. The offset between the clocks cancels out: this message counts as sent 500 ms
    /// before it was `received`.
    pub(super) fn estimate_sent(
        &self,
        leader: (u64, u64),
        sent_us: u64,
        received: Instant,
    ) -> Instant {
        let CommitReports { start, transit, .. } = &mut *self.0.lock();
        let known = transit.take().filter(|transit| transit.leader == leader);
        let new =
            TransitTimes { leader, first: received, fastest: [i128::MAX; 2], since: received };
        let transit = transit.insert(known.unwrap_or(new));

        let received_us =
            received.saturating_duration_since(transit.first).as_micros().cast_signed();
        let transit_us = received_us - i128::from(sent_us);
        if received.saturating_duration_since(transit.since) >= FASTEST_WINDOW {
            transit.fastest = [transit.fastest[1], transit_us];
            transit.since = received;
        }
        transit.fastest[1] = transit.fastest[1].min(transit_us);

        let delay = transit_us - transit.fastest[0].min(transit.fastest[1]);
        let delay = Duration::from_micros(u64::try_from(delay).unwrap_or(u64::MAX));
        let is_calibrated = received.saturating_duration_since(transit.first) >= CALIBRATION_TIME;
        let sent = received.checked_sub(delay).filter(|_| is_calibrated);
        sent.map_or(*start, |sent| sent.max(*start))
    }

    /// Returns the maximum age of a state that is applied up to an index; `None` if it has not
    /// caught up with any leader since the start.
    pub(super) fn age(&self, applied: u64) -> Option<Duration> {
        self.as_of(applied).map(|at| at.elapsed())
    }

    fn as_of(&self, applied: u64) -> Option<Instant> {
        let CommitReports { caught_up, pending, .. } = &mut *self.0.lock();
        while let Some((at, committed)) = pending.front().copied()
            && committed <= applied
        {
            *caught_up = (*caught_up).max(Some(at));
            // The last report stays in the queue, so that a heartbeat with the same commit index
            // only has to update its time.
            if pending.len() == 1 {
                break;
            }
            pending.pop_front();
        }
        *caught_up
    }
}

impl Default for CommitReports {
    fn default() -> Self {
        Self { start: Instant::now(), caught_up: None, pending: VecDeque::new(), transit: None }
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn a_state_is_as_fresh_as_the_last_message_it_has_caught_up_with() {
        let start = Instant::now();
        let reports = StateFreshness::default();
        let at = |ms| start + Duration::from_millis(ms);
        assert_eq!(reports.as_of(7), None);
        reports.record(at(100), 8);
        reports.record(at(200), 9);
        assert_eq!(reports.as_of(7), None);
        assert_eq!(reports.as_of(8), Some(at(100)));
        reports.record(at(300), 9);
        assert_eq!(reports.as_of(8), Some(at(100)));
        assert_eq!(reports.as_of(9), Some(at(300)));
        reports.record(at(400), 9);
        assert_eq!(reports.as_of(9), Some(at(400)));
    }

    #[test]
    fn delayed_messages_count_as_older() {
        let reports = StateFreshness::default();
        let start = reports.0.lock().start;
        let at = |ms| start + Duration::from_millis(ms);
        // The leader's clock started long ago, and a message takes 5 ms.
        let sent = |ms: u64| 7_000_000 + ms * 1000;
        let receive = |leader, sent_ms, received_ms| {
            reports.estimate_sent((leader, 1), sent(sent_ms), at(received_ms))
        };
        assert_eq!(receive(1, 0, 2000), start, "it may have been delayed");
        assert_eq!(receive(1, 2000, 2005), start);
        assert_eq!(receive(1, 2300, 2305), at(2305));
        assert_eq!(receive(1, 2400, 4900), at(2405), "delayed by 2.5 s");
        for second in 5..60 {
            let sent = second * 1000;
            let received = second * 1000 + 5;
            assert_eq!(receive(1, sent, received), at(received));
        }
        assert_eq!(receive(1, 60_000, 90_000), at(60_005), "whatever the delay");
        assert_eq!(receive(2, 91_000, 91_005), start, "another leader has another clock");
        assert_eq!(receive(2, 92_000, 92_005), at(92_005));
    }

    proptest! {
        #[test]
        fn no_state_is_fresher_than_the_messages_it_has_caught_up_with(
            steps in prop::collection::vec((0..50_u64, 0..20_u64), 1..300),
        ) {
            let start = Instant::now();
            let reports = StateFreshness::default();
            let mut now = start;
            let mut committed = 0;
            let mut applied = 0;
            let mut received = Vec::new();
            for (ms, more) in steps {
                now += Duration::from_millis(ms);
                committed += more;
                reports.record(now, committed);
                received.push((now, committed));
                applied = (applied + 9).min(committed);
                let expected = received.iter().rev().find(|(_, committed)| *committed <= applied);
                let as_of = reports.as_of(applied);
                prop_assert!(as_of <= expected.map(|(at, _)| *at));
                prop_assert!(reports.0.lock().pending.len() <= PENDING_MAX);
                if applied == committed {
                    prop_assert_eq!(as_of, Some(now));
                }
            }
        }
    }
}
