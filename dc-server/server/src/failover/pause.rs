//! A short pause costs a short time. Pure, called by the leader.
//!
//! A target is interrupted by an outage of its datacenter, or because its instances become unconfirmed, as in a restart of
//! its servers. Lookups leave it at once, and the leader stores its ceiling, because nobody knows yet how long that will
//! last. If the target is confirmed again within [`PAUSE_MAX`], it gets back the ceiling that it had before. Usually that is
//! none, so its lookups return at once and need no operator. Instances that have failed meanwhile count as any other failure.
//!
//! A line that keeps flapping is lossy for longer than a pause, so its lookups return by the usual rules. They also do under
//! a leader that was elected during the pause.

use std::{collections::BTreeMap, time::Duration};

use api::catalog::Text;
use state::failovers::StoredCeiling;

use super::{candidate::Candidate, ceiling::Evidence, outages::PAUSE_MAX};

/// The targets whose ceilings may have fallen for a pause only.
#[derive(Debug, Clone, Default)]
pub(super) struct PausedTargets(BTreeMap<Text, Pause>);

#[derive(Debug, Clone)]
struct Pause {
    end: Duration,
    before: Option<StoredCeiling>,
}

impl PausedTargets {
    /// Gives the targets that are back in time their earlier ceilings. Returns whether there were any.
    pub(super) fn restore(&mut self, candidates: &mut [Candidate], now: Duration) -> bool {
        self.0.retain(|_, pause| now < pause.end);
        let mut has_restored = false;
        for candidate in candidates.iter_mut().filter(|candidate| !is_interrupted(candidate)) {
            if let Some(pause) = self.0.remove(&candidate.name) {
                candidate.status = candidate.status.with_stored(pause.before.as_ref());
                candidate.stored = pause.before;
                has_restored = true;
            }
        }
        has_restored
    }

    /// Notes the interrupted targets whose `next` ceilings are lower than their stored ones. `outage_end` tells until when
    /// an outage of a target's datacenter counts as a pause.
    pub(super) fn note(
        &mut self,
        candidates: &[Candidate],
        next: &[StoredCeiling],
        outage_end: impl Fn(&Candidate) -> Option<Duration>,
        now: Duration,
    ) {
        for candidate in candidates.iter().filter(|candidate| is_interrupted(candidate)) {
            let percent = candidate.status.stored.unwrap_or(100);
            let falls =
                next.iter().any(|next| next.target == candidate.name && next.percent < percent);
            let is_unconfirmed = candidate.status.evidence == Evidence::Missing;
            let end = outage_end(candidate).or(is_unconfirmed.then_some(now + PAUSE_MAX));
            if let Some(end) = end.filter(|_| falls) {
                let pause = || Pause { end, before: candidate.stored.clone() };
                self.0.entry(candidate.name.clone()).or_insert_with(pause);
            }
        }
    }

    pub(super) fn next_check(&self) -> Option<Duration> {
        self.0.values().map(|pause| pause.end).min()
    }
}

/// After an outage, a datacenter may still be degraded for a moment.
fn is_interrupted(Candidate { status, .. }: &Candidate) -> bool {
    !status.reachable || status.is_degraded || status.evidence != Evidence::Confirmed
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::failover::{ceiling::TargetStatus, fixture::candidate};

    /// Returns whether a target that has lost its lookups with this status at 0 s gets them back when it recovers.
    fn is_restored(interrupted: TargetStatus, outage_end: Option<u64>, recovery: u64) -> bool {
        let mut paused = PausedTargets::default();
        let left = candidate(2, interrupted);
        let stored = StoredCeiling { target: left.name.clone(), ..Default::default() };
        let end = |_: &Candidate| outage_end.map(Duration::from_secs);
        paused.note(&[left], std::slice::from_ref(&stored), end, Duration::ZERO);

        let recovered = TargetStatus { reachable: true, ..Default::default() };
        let mut back = [Candidate { stored: Some(stored), ..candidate(2, recovered) }];
        paused.restore(&mut back, Duration::from_secs(recovery));
        back[0].stored.is_none()
    }

    #[test]
    fn only_a_short_outage_or_a_short_lack_of_evidence_is_forgotten() {
        let unreachable = TargetStatus::default();
        let failed = TargetStatus { reachable: true, ..unreachable };
        let unconfirmed = TargetStatus { evidence: Evidence::Missing, ..failed };
        assert!(is_restored(unreachable, Some(10), 9));
        assert!(!is_restored(unreachable, Some(10), 10));
        assert!(is_restored(unconfirmed, None, 9));
        assert!(!is_restored(unconfirmed, None, 10));
        assert!(!is_restored(failed, Some(10), 1));
    }
}
