//! Selects an instance by weight.
//!
//! Tickets are consecutive numbers. Multiplied by the golden ratio, they cover the range of all
//! weights evenly even in short runs, without any state that depends on the instances.

use tokio::time::Instant;

/// 2^64 divided by the golden ratio.
const GOLDEN_STEP: u64 = 0x9e37_79b9_7f4a_7c15;

#[derive(Debug, Clone, Copy)]
pub(crate) struct Candidate<T> {
    pub(crate) item: T,
    pub(crate) weight: u64,
    /// The time of a recent failure.
    pub(crate) avoided_since: Option<Instant>,
}

/// Selects among the candidates that are not avoided, or else the one that failed longest ago.
pub(crate) fn select<T: Copy>(candidates: &[Candidate<T>], ticket: u64) -> Option<T> {
    let available = || candidates.iter().filter(|it| it.avoided_since.is_none());
    let total = available().map(|it| it.weight).fold(0, u64::saturating_add);
    let point = (u128::from(ticket.wrapping_mul(GOLDEN_STEP)) * u128::from(total)) >> 64;
    let mut end = 0;
    let selected = available().find(|it| {
        end += u128::from(it.weight);
        point < end
    });
    selected.or_else(|| candidates.iter().min_by_key(|it| it.avoided_since)).map(|it| it.item)
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    fn counts<const N: usize>(candidates: [(u64, Option<Instant>); N], first: u64) -> [u32; N] {
        let candidates = candidates.into_iter().enumerate();
        let candidates: Vec<_> = candidates
            .map(|(item, (weight, avoided_since))| Candidate { item, weight, avoided_since })
            .collect();
        let mut counts = [0; N];
        for ticket in 0..100 {
            counts[select(&candidates, first.wrapping_add(ticket)).unwrap()] += 1;
        }
        counts
    }

    #[test]
    fn a_hundred_connections_follow_the_weights_closely() {
        for first in [0, 12_345, u64::MAX - 7] {
            let counts = counts([(1, None), (3, None), (6, None)], first);
            let is_close = |(count, share): (&u32, u32)| count.abs_diff(share) <= 2;
            assert!(counts.iter().zip([10, 30, 60]).all(is_close), "{counts:?}");
        }
    }

    #[test]
    fn failed_instances_are_only_selected_if_all_have_failed() {
        let earlier = Instant::now();
        let later = Instant::now() + Duration::from_secs(1);
        assert_eq!(counts([(9, Some(earlier)), (1, None)], 0), [0, 100]);
        assert_eq!(counts([(9, Some(later)), (1, Some(earlier))], 0), [0, 100]);
        assert_eq!(select::<usize>(&[], 0), None);
    }
}
