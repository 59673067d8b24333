//! The stamps of a leader's commands: the time that expiring data is based on.
//!
//! The first leader of a datacenter starts with its system clock. Each following leader continues
//! from the last stamp that it has applied, and adds the time that has passed on its own monotonic
//! clock. So the time that the servers agree on
//! ([`ReplicatedClock`](state::clock::ReplicatedClock)) neither jumps nor stops if the
//! system clock of a new leader is years ahead or behind. The time without a leader is not counted:
//! data is kept longer by that time, never shorter. A leader does not stamp commands until it has
//! applied what earlier leaders wrote, because it does not know their stamps before.

use tokio::time::Instant;

#[derive(Debug)]
pub(super) struct Stamps {
    /// Start time of this server in milliseconds since 1970. The stamps start from it if the
    /// datacenter has none yet.
    first_ms: u64,
    /// The clock of the last term in which this server has stamped a command; `None` before the
    /// first.
    term_clock: Option<TermClock>,
}

/// The stamps of one term.
#[derive(Debug)]
struct TermClock {
    term: u64,
    /// The stamp at the instant `since`, in milliseconds.
    from_ms: u64,
    /// When this server became the leader of the term.
    since: Instant,
}

impl Stamps {
    /// `first_ms` is the first stamp if no command was ever stamped, in milliseconds since 1970.
    pub(super) fn new(first_ms: u64) -> Self {
        Self { first_ms, term_clock: None }
    }

    /// Returns when this server was started, in milliseconds since 1970.
    pub(super) fn boot_ms(&self) -> u64 {
        self.first_ms
    }

    /// Returns the stamp of a command in a term that this server has led `since`. `last_ms` is the
    /// last stamp that was applied here; 0 before the first.
    ///
    /// Example: the previous leader's last stamp was 5,000. Two seconds after its election, this
    /// server stamps 7,000, however long the election took.
    pub(super) fn next(&mut self, term: u64, since: Instant, last_ms: u64, now: Instant) -> u64 {
        if self.term_clock.as_ref().is_none_or(|clock| clock.term != term) {
            let from_ms = if last_ms == 0 { self.first_ms } else { last_ms };
            self.term_clock = Some(TermClock { term, from_ms, since });
        }
        self.term_clock.as_ref().map_or(self.first_ms, |clock| {
            let elapsed = now.saturating_duration_since(clock.since).as_millis();
            clock.from_ms.saturating_add(u64::try_from(elapsed).unwrap_or(u64::MAX))
        })
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use proptest::prelude::*;
    use state::clock::ReplicatedClock;

    use super::*;

    const HOUR_MS: u64 = 3_600_000;

    /// Lets a leader with a clock of its own stamp a command every 500 ms for ten seconds.
    fn lead_for_ten_seconds(clock: &mut ReplicatedClock, clock_ms: u64, term: u64, begin: Instant) {
        let mut stamps = Stamps::new(clock_ms);
        for step in 0..=20 {
            let now = begin + Duration::from_millis(500) * step;
            clock.advance(stamps.next(term, begin, clock.stamp_ms(), now));
        }
    }

    #[test]
    fn a_leader_change_does_not_shift_the_time_whatever_the_clocks_say() {
        let mut clock = ReplicatedClock::default();
        let now = Instant::now();
        lead_for_ten_seconds(&mut clock, 1_000 * HOUR_MS, 1, now);
        let begin = clock.now_ms();
        lead_for_ten_seconds(&mut clock, 2_000 * HOUR_MS, 2, now);
        assert_eq!(clock.now_ms() - begin, 10_000);
        lead_for_ten_seconds(&mut clock, HOUR_MS, 3, now);
        assert_eq!(clock.now_ms() - begin, 20_000);
    }

    proptest! {
        /// The leadership changes between servers with different clocks.
        #[test]
        fn the_agreed_time_is_the_time_that_leaders_measured(
            steps in prop::collection::vec((any::<Option<bool>>(), 0..3_000_u64), 2..80),
            clocks in any::<[u32; 2]>(),
        ) {
            let mut leaders = clocks.map(|clock| Stamps::new(u64::from(clock) * 1_000 + 1));
            let mut clock = ReplicatedClock::default();
            let mut now = Instant::now();
            let mut leader = 0;
            let mut term = 1;
            let mut since = now;
            clock.advance(leaders[0].next(term, since, 0, now));
            let mut expected = clock.now_ms();
            for (elected, pause) in steps {
                if let Some(other) = elected {
                    (leader, term, since) = (usize::from(other), term + 1, now);
                }
                now += Duration::from_millis(pause);
                expected += pause;
                clock.advance(leaders[leader].next(term, since, clock.stamp_ms(), now));
                prop_assert_eq!(clock.now_ms(), expected);
            }
        }
    }
}
