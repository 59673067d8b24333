//! A short pause of a datacenter costs a short time. Pure, called by the leader.
//!
//! Lookups leave an unreachable target at once, and the leader stores its ceiling, because nobody knows yet how long the
//! outage will last. If the target is confirmed again while the outage still counts as a pause ([`super::outages`]), it gets
//! back the ceiling that it had before. Usually that is none, so its lookups return at once and need no operator. Instances
//! that have failed meanwhile count as any other failure.
//!
//! A line that keeps flapping is lossy for longer than a pause, so its lookups return by the usual rules. They also do under
//! a leader that was elected during the pause.

use std::{collections::BTreeMap, time::Duration};

use api::catalog::Text;
use state::failovers::StoredCeiling;

use super::{candidate::Candidate, ceiling::Evidence};

/// The targets that are interrupted by a pause.
#[derive(Debug, Clone, Default)]
pub(super) struct PausedTargets(BTreeMap<Text, Pause>);

#[derive(Debug, Clone)]
struct Pause {
    end: Duration,
    before: Option<StoredCeiling>,
}

impl PausedTargets {
    /// Notes the ceilings of the targets that a pause has just interrupted, and restores those of the targets that are
    /// back. `pause_end` tells until when the datacenter of a target pauses. Returns whether a ceiling was restored.
    pub(super) fn update(
        &mut self,
        candidates: &mut [Candidate],
        pause_end: impl Fn(&Candidate) -> Option<Duration>,
        now: Duration,
    ) -> bool {
        self.0.retain(|_, pause| now < pause.end);
        let mut has_restored = false;
        for candidate in candidates {
            let status = candidate.status;
            if !status.reachable || status.is_degraded || status.evidence != Evidence::Confirmed {
                if let Some(end) = pause_end(candidate) {
                    let pause = || Pause { end, before: candidate.stored.clone() };
                    self.0.entry(candidate.name.clone()).or_insert_with(pause);
                }
            } else if let Some(pause) = self.0.remove(&candidate.name) {
                candidate.status = status.with_stored(pause.before.as_ref());
                candidate.stored = pause.before;
                has_restored = true;
            }
        }
        has_restored
    }

    pub(super) fn next_check(&self) -> Option<Duration> {
        self.0.values().map(|pause| pause.end).min()
    }
}
