//! Finds the outages in the attempts of a probe. They decide how long the runner waits, and the report lists them.
//!
//! ```text
//!   attempts   . . . x x x . x . . . . . . . . . . x . . .
//!   outages          ├─────────┤                   ├─┤
//!                             ╰────── calm ──────╯
//! ```
//!
//! An outage lasts from the start of a failed attempt until the next attempt has succeeded. Failures with less than the
//! calm time between them belong to one outage.

use std::time::Duration;

/// One execution of a probe. Times are relative to the start of the drill.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Attempt {
    pub(super) start: Duration,
    pub(super) end: Duration,
    /// The number that a data probe wrote.
    pub(super) record: Option<u32>,
    pub(super) result: AttemptResult,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum AttemptResult {
    Passed,
    Failed(String),
    /// The container in which the probe runs was a target of the fault.
    Skipped,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Outage {
    pub(super) from: Duration,
    pub(super) to: Duration,
    /// Whether an attempt has followed the last failure.
    pub(super) has_ended: bool,
    pub(super) failed: usize,
    /// All attempts from the first failure to the last one.
    pub(super) attempts: usize,
    pub(super) first_error: String,
}

impl Outage {
    pub(super) fn duration(&self) -> Duration {
        self.to.saturating_sub(self.from)
    }
}

/// Returns the outages in attempts that are sorted by their start.
pub(super) fn outages(attempts: &[Attempt], calm: Duration) -> Vec<Outage> {
    let mut outages: Vec<Outage> = Vec::new();
    let mut first_index = 0;
    for (index, attempt) in attempts.iter().enumerate() {
        let current = outages.last_mut().filter(|it| !it.has_ended || attempt.start < it.to + calm);
        match (&attempt.result, current) {
            (AttemptResult::Failed(_), Some(outage)) => {
                (outage.to, outage.has_ended) = (attempt.end, false);
                outage.failed += 1;
                outage.attempts = index - first_index + 1;
            }
            (AttemptResult::Failed(error), None) => {
                first_index = index;
                outages.push(Outage {
                    from: attempt.start,
                    to: attempt.end,
                    has_ended: false,
                    failed: 1,
                    attempts: 1,
                    first_error: error.clone(),
                });
            }
            (AttemptResult::Passed | AttemptResult::Skipped, Some(outage)) if !outage.has_ended => {
                (outage.to, outage.has_ended) = (attempt.end, true);
            }
            (AttemptResult::Passed | AttemptResult::Skipped, _) => {}
        }
    }
    outages
}

/// Returns since when a probe has worked, but not earlier than `since`; `None` until it has worked for the calm time.
pub(super) fn calm_since(
    attempts: &[Attempt],
    calm: Duration,
    since: Duration,
) -> Option<Duration> {
    let began = match outages(attempts, calm).pop() {
        Some(outage) if !outage.has_ended => return None,
        Some(outage) => outage.to.max(since),
        None => since,
    };
    (attempts.last()?.start >= began + calm).then_some(began)
}

#[cfg(test)]
pub(super) mod tests {
    use proptest::prelude::*;

    use super::*;

    const CALM: Duration = Duration::from_secs(5);

    /// Returns one attempt per second: `.` passes, `x` fails, `-` is skipped. The records count from 100000000.
    pub(in crate::application) fn attempts(pattern: &str) -> Vec<Attempt> {
        let attempt = |(second, mark): (u32, char)| {
            let result = match mark {
                'x' => AttemptResult::Failed("refused".to_owned()),
                '-' => AttemptResult::Skipped,
                _ => AttemptResult::Passed,
            };
            let start = Duration::from_secs(second.into());
            Attempt { start, end: start, record: Some(100_000_000 + second), result }
        };
        (0..).zip(pattern.chars()).map(attempt).collect()
    }

    fn seconds(pattern: &str) -> Vec<u64> {
        outages(&attempts(pattern), CALM).iter().map(|it| it.duration().as_secs()).collect()
    }

    #[test]
    fn an_outage_lasts_until_the_next_success() {
        assert_eq!(seconds("..xxx.."), [3]);
        assert_eq!(seconds("..xx.....x."), [2, 1]);
        assert_eq!(seconds("..--.."), [0; 0]);
    }

    #[test]
    fn a_probe_that_fails_every_third_time_has_one_long_outage() {
        let all = outages(&attempts("x..x..x..x..x.."), CALM);
        assert_eq!((all.len(), all[0].duration().as_secs()), (1, 13));
        assert_eq!((all[0].failed, all[0].attempts), (5, 13));
    }

    #[test]
    fn only_attempts_after_a_change_make_a_probe_calm() {
        let since = |pattern, at| calm_since(&attempts(pattern), CALM, Duration::from_secs(at));
        assert_eq!(since("........", 2), Some(Duration::from_secs(2)));
        assert_eq!(since("........", 3), None);
        assert_eq!(since(".xx......", 0), Some(Duration::from_secs(3)));
        assert_eq!(since("........x", 0), None);
    }

    proptest! {
        #[test]
        fn every_failure_is_in_one_outage(pattern in "[.x-]{0,60}") {
            let all = outages(&attempts(&pattern), CALM);
            prop_assert_eq!(all.iter().map(|it| it.failed).sum::<usize>(), pattern.matches('x').count());
            for (second, _) in pattern.match_indices('x') {
                let at = Duration::from_secs(second as u64);
                prop_assert_eq!(all.iter().filter(|it| (it.from..=it.to).contains(&at)).count(), 1);
            }
        }

        #[test]
        fn a_later_failure_does_not_extend_the_outage_of_a_calm_probe(pattern in "[.x]{1,9}\\.{0,9}") {
            if calm_since(&attempts(&pattern), CALM, Duration::ZERO).is_some() {
                prop_assert_eq!(seconds(&format!("{pattern}x")).len(), seconds(&pattern).len() + 1);
            }
        }
    }
}
