//! Hedged reads: decides when a response is late enough to ask a second server as well.
//!
//! ```text
//!   request ------- slower than 95 % of the reads ---> also sent to a second server
//!     first server   ................................. (slow, or losing packets)
//!     second server                                    ......> the first response is used
//! ```
//!
//! If few reads are slow, this adds 5 % more requests. If all are slow, as in an overloaded
//! datacenter, it would double the load. Therefore every read adds a share of a second request to a
//! budget, which limits them.

use std::time::Duration;

/// The number of response times used for the threshold: enough for a stable 95th percentile, few
/// enough to adapt within seconds.
const SAMPLES: usize = 128;

/// No read is hedged until this many response times are known.
const SAMPLES_MIN: usize = 16;

/// The threshold is recomputed after this many responses.
const RECOMPUTE_EVERY: usize = 8;

/// The lower limit of the threshold. Any machine stalls for this long now and then, so a shorter
/// wait says nothing about the server.
const THRESHOLD_MIN: Duration = Duration::from_millis(5);

/// Added to the threshold, because timers have a resolution of milliseconds.
const TIMER_GRANULARITY: Duration = Duration::from_millis(1);

/// The number of reads that allow one second request. Limits the additional load to 10 %.
const READS_PER_HEDGE: u32 = 10;

/// The maximum number of second requests in the budget.
const HEDGES_MAX: u32 = 20;

/// Tracks the response times of a datacenter and the budget for second requests.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Hedge {
    /// The last [`SAMPLES`] response times, as a ring buffer.
    samples: Vec<Duration>,
    /// The position in `samples` that the next response time takes.
    next: usize,
    threshold: Option<Duration>,
    /// The budget for second requests. Each read adds 1, and each second request costs
    /// [`READS_PER_HEDGE`]: after 35 reads, three second requests can be sent.
    credit: u32,
    sent: u64,
}

impl Hedge {
    /// Records the response time of a read.
    pub fn record(&mut self, duration: Duration) {
        match self.samples.get_mut(self.next) {
            Some(oldest) => *oldest = duration,
            None => self.samples.push(duration),
        }
        self.next = (self.next + 1) % SAMPLES;
        self.credit = (self.credit + 1).min(HEDGES_MAX * READS_PER_HEDGE);
        if self.samples.len() >= SAMPLES_MIN && self.next.is_multiple_of(RECOMPUTE_EVERY) {
            self.threshold =
                Some(percentile(&self.samples, 95).max(THRESHOLD_MIN) + TIMER_GRANULARITY);
        }
    }

    /// Returns the time after which a read is late; `None` until there are enough samples.
    pub fn late_after(&self) -> Option<Duration> {
        self.threshold
    }

    /// Takes a second request from the budget; `false` if it is exhausted.
    pub fn try_spend(&mut self) -> bool {
        let Some(left) = self.credit.checked_sub(READS_PER_HEDGE) else { return false };
        self.credit = left;
        self.sent += 1;
        true
    }

    /// Returns how many second requests were taken from the budget so far.
    pub fn sent(&self) -> u64 {
        self.sent
    }
}

/// Returns the smallest sample that `percent` percent of the samples do not exceed: for 95 % of 128
/// samples, the 122nd smallest. Panics without samples.
fn percentile(samples: &[Duration], percent: usize) -> Duration {
    let mut samples = samples.to_vec();
    let index = (samples.len() * percent).div_ceil(100).saturating_sub(1);
    *samples.select_nth_unstable(index).1
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn millis(number: u64) -> Duration {
        Duration::from_millis(number)
    }

    fn after(times: impl IntoIterator<Item = u64>) -> Hedge {
        let mut hedge = Hedge::default();
        times.into_iter().for_each(|time| hedge.record(millis(time)));
        hedge
    }

    #[test]
    fn no_threshold_without_enough_samples() {
        assert_eq!(after(vec![30; SAMPLES_MIN - 1]).late_after(), None);
        assert_eq!(after(vec![30; SAMPLES_MIN]).late_after(), Some(millis(31)));
    }

    #[test]
    fn threshold_is_95th_percentile() {
        let mut times: Vec<u64> = (1..=SAMPLES as u64).collect();
        assert_eq!(after(times.clone()).late_after(), Some(millis(123)));
        times.reverse();
        assert_eq!(after(times).late_after(), Some(millis(123)));
    }

    #[test]
    fn threshold_has_lower_limit() {
        assert_eq!(after(vec![0; SAMPLES]).late_after(), Some(THRESHOLD_MIN + TIMER_GRANULARITY));
    }

    #[test]
    fn threshold_adapts_to_changed_path() {
        let hedge = after([vec![30; SAMPLES], vec![90; SAMPLES]].concat());
        assert_eq!(hedge.late_after(), Some(millis(91)));
    }

    #[test]
    fn budget_grows_with_reads_up_to_maximum() {
        let mut hedge = after(vec![30; 25]);
        assert_eq!((hedge.try_spend(), hedge.try_spend(), hedge.try_spend()), (true, true, false));
        assert_eq!(hedge.sent(), 2);
        let mut rich = after(vec![30; 10_000]);
        let spent = std::iter::repeat_with(|| rich.try_spend()).take_while(|it| *it).count();
        assert_eq!(spent as u32, HEDGES_MAX);
    }

    proptest! {
        #[test]
        fn threshold_is_a_sample_and_few_are_longer(
            times in proptest::collection::vec(5u64..1000, SAMPLES_MIN..300),
        ) {
            let whole = times.len() / RECOMPUTE_EVERY * RECOMPUTE_EVERY;
            let times = &times[..whole];
            let last = &times[times.len().saturating_sub(SAMPLES)..];
            let threshold = after(times.iter().copied()).late_after().unwrap();
            prop_assert!(last.iter().any(|time| millis(*time) + TIMER_GRANULARITY == threshold));
            let is_late = |time: &&u64| millis(**time) + TIMER_GRANULARITY > threshold;
            let longer = last.iter().filter(is_late).count();
            prop_assert!(longer * 20 <= last.len(), "{} of {}", longer, last.len());
        }
    }
}
