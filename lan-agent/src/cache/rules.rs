//! Decides when the cache may answer, as pure functions.

use std::time::Duration;

use primitives::backoff::Backoff;
use rand::{Rng, RngExt};

/// Delays between failed attempts to refresh an answer. The maximum is the same as in Consul.
pub const REFRESH_BACKOFF: Backoff =
    Backoff::new(Duration::from_millis(500), Duration::from_secs(60));

/// Time added per refreshed entry to the period over which refreshes resume: 1,000 per second.
const STAGGER_PER_ENTRY: Duration = Duration::from_millis(1);

/// Upper limit of the period over which refreshes resume.
const STAGGER_MAX: Duration = Duration::from_secs(15);

/// The supported directives of a request's `Cache-Control` header.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct CacheControl {
    /// Reject older answers.
    pub max_age: Option<Duration>,
    /// Reject answers that are not confirmed as current.
    pub must_revalidate: bool,
    /// Accept an answer up to this age if the servers are unavailable.
    pub stale_if_error: Option<Duration>,
}

impl CacheControl {
    /// Parses the header; `None` if a number is invalid. Unknown directives are ignored.
    pub fn parse(header: &str) -> Option<Self> {
        let mut control = Self::default();
        for part in header.split(',').map(str::trim) {
            let (name, value) = part.split_once('=').unwrap_or((part, ""));
            let seconds = || value.trim().parse().ok().map(Duration::from_secs);
            match name.trim().to_ascii_lowercase().as_str() {
                "must-revalidate" => control.must_revalidate = true,
                "max-age" => control.max_age = Some(seconds()?),
                "stale-if-error" => control.stale_if_error = Some(seconds()?),
                _ => {}
            }
        }
        Some(control)
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum RefreshState {
    /// The entry is not refreshed.
    None,
    /// A blocking query waits for the next change.
    Active,
    /// The refresh is interrupted because no server answers.
    Interrupted,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct EntryFreshness {
    pub refresh: RefreshState,
    /// Time since the answer was certainly current.
    pub age: Duration,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum CacheDecision {
    UseCached,
    Fetch {
        /// Whether to use the cached answer if the servers are unavailable.
        or_cached: bool,
    },
}

/// Decides whether to use the cached answer. `reachable` is whether servers are known to be
/// reachable.
pub fn decide(
    control: CacheControl,
    cached: Option<EntryFreshness>,
    reachable: bool,
) -> CacheDecision {
    let Some(EntryFreshness { refresh, age }) = cached else {
        return CacheDecision::Fetch { or_cached: false };
    };
    if refresh == RefreshState::Active {
        // The answer is current, which satisfies any maximum age.
        return CacheDecision::UseCached;
    }

    let too_old = control.must_revalidate || control.max_age.is_some_and(|max| age > max);
    if too_old {
        return CacheDecision::Fetch {
            or_cached: control.stale_if_error.is_some_and(|max| age <= max),
        };
    }

    match refresh {
        // No task refreshes the entry.
        RefreshState::None if reachable => CacheDecision::Fetch { or_cached: true },
        _ => CacheDecision::UseCached,
    }
}

/// Returns a random delay for one of `entries` refreshes after servers have returned.
pub fn stagger(entries: usize, random: &mut impl Rng) -> Duration {
    let entries = u32::try_from(entries).unwrap_or(u32::MAX);
    let over = STAGGER_PER_ENTRY.saturating_mul(entries).min(STAGGER_MAX);
    over.mul_f64(random.random_range(0.0..1.0))
}

#[cfg(test)]
mod tests {
    use rand::{SeedableRng, rngs::SmallRng};

    use super::*;

    fn secs(secs: u64) -> Duration {
        Duration::from_secs(secs)
    }

    fn decision(header: &str, refresh: RefreshState, age: u64, reachable: bool) -> CacheDecision {
        let cached = EntryFreshness { refresh, age: secs(age) };
        decide(CacheControl::parse(header).unwrap(), Some(cached), reachable)
    }

    #[test]
    fn cache_control_is_parsed() {
        let read =
            CacheControl::parse("max-age=5, Must-Revalidate ,stale-if-error=60,no-cache").unwrap();
        let all = CacheControl {
            max_age: Some(secs(5)),
            must_revalidate: true,
            stale_if_error: Some(secs(60)),
        };
        assert_eq!(read, all);
        assert_eq!(CacheControl::parse(""), Some(CacheControl::default()));
        for bad in ["max-age=x", "max-age", "stale-if-error=-1", "max-age=1.5"] {
            assert_eq!(CacheControl::parse(bad), None, "{bad}");
        }
    }

    #[test]
    fn refreshed_answer_satisfies_any_max_age() {
        for header in ["", "max-age=0", "must-revalidate"] {
            assert_eq!(
                decision(header, RefreshState::Active, 0, true),
                CacheDecision::UseCached,
                "{header}"
            );
        }
    }

    #[test]
    fn unrefreshed_answer_is_used_only_without_servers() {
        assert_eq!(
            decision("", RefreshState::None, 5, true),
            CacheDecision::Fetch { or_cached: true }
        );
        assert_eq!(decision("", RefreshState::None, 5, false), CacheDecision::UseCached);
        assert_eq!(decision("", RefreshState::Interrupted, 5, true), CacheDecision::UseCached);
    }

    #[test]
    fn too_old_answer_needs_stale_if_error() {
        for refresh in [RefreshState::None, RefreshState::Interrupted] {
            let refused = CacheDecision::Fetch { or_cached: false };
            assert_eq!(decision("max-age=4", refresh, 5, false), refused);
            assert_eq!(decision("must-revalidate", refresh, 0, false), refused);
            let header = "max-age=4, stale-if-error=10";
            assert_eq!(
                decision(header, refresh, 5, false),
                CacheDecision::Fetch { or_cached: true }
            );
            assert_eq!(decision(header, refresh, 11, false), refused);
            assert_eq!(
                decision("max-age=5", RefreshState::Interrupted, 5, false),
                CacheDecision::UseCached
            );
        }
    }

    #[test]
    fn missing_answer_is_fetched() {
        assert_eq!(
            decide(CacheControl::default(), None, false),
            CacheDecision::Fetch { or_cached: false }
        );
    }

    #[test]
    fn retry_delay_grows_to_a_minute() {
        let mut random = SmallRng::seed_from_u64(7);
        for failures in 1..100 {
            let pause = REFRESH_BACKOFF.jittered_delay(failures, &mut random);
            let longest = secs(60)
                .min(Duration::from_millis(500) * 2u32.saturating_pow(failures.min(17) - 1));
            assert!(pause >= longest / 2 && pause <= longest, "{failures}: {pause:?}");
        }
    }

    #[test]
    fn refreshes_resume_staggered() {
        let mut random = SmallRng::seed_from_u64(7);
        let mut all: Vec<_> = (0..10_000).map(|_| stagger(10_000, &mut random)).collect();
        all.sort();
        let in_first_second = all.iter().filter(|it| **it < secs(1)).count();
        assert!((850..1150).contains(&in_first_second), "{in_first_second}");
        assert!(stagger(10, &mut random) <= Duration::from_millis(10));
        assert!(stagger(usize::MAX, &mut random) <= STAGGER_MAX);
    }
}
