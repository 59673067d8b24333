//! Lets lookups move back at once after a short outage, called a *pause*. Pure functions, called by the leader.
//!
//! A target is interrupted by an outage of its datacenter, or because its instances become unconfirmed, as in a restart of
//! its servers. Lookups leave it at once, and the leader stores its ceiling, because nobody knows yet how long that will
//! last. If the target is confirmed again within [`PAUSE_MAX`], it gets back the ceiling that it had before. Usually that is
//! none, so its lookups return at once and need no operator. Instances that have failed meanwhile count as any other failure.
//!
//! If the lease of the callers' own target has expired, the pause lasts up to [`LEASE_PAUSE_MAX`]. Only the program that
//! reports the instances was away, so its return must not leave local callers in another datacenter.
//!
//! The lookups of a target that keeps flapping return by the usual rules. They also do under
//! a leader that was elected during the pause.

use std::{collections::BTreeMap, time::Duration};

use api::{
    catalog::{Text, Unconfirmed},
    failover_policy::FailoverPolicy,
};
use state::failovers::StoredCeiling;

use crate::failover::{
    decision::{candidate::Candidate, ceiling::Evidence},
    facts::outages::PAUSE_MAX,
};

/// How many times in a row a target gets its ceiling back, where "in a row" means within [`FLAPPING_TIME`] of the last time.
const RESTORES_MAX: u8 = 2;
const FLAPPING_TIME: Duration = Duration::from_secs(60);

const LEASE_PAUSE_MAX: Duration = Duration::from_secs(24 * 60 * 60);

#[derive(Debug, Clone, Default)]
pub(super) struct PausedTargets {
    /// The targets whose ceilings may have fallen for a pause only.
    pauses: BTreeMap<Text, Pause>,
    /// How often in a row each target has got its ceiling back, and until when that counts.
    restores: BTreeMap<Text, (u8, Duration)>,
}

#[derive(Debug, Clone)]
struct Pause {
    start: Duration,
    end: Duration,
    before: Option<StoredCeiling>,
}

impl PausedTargets {
    /// Gives the targets that are back in time their earlier ceilings.
    pub(super) fn restore(
        &mut self,
        policy: &FailoverPolicy,
        candidates: &mut [Candidate],
        now: Duration,
    ) {
        self.pauses.retain(|_, pause| now < pause.end);
        self.restores.retain(|_, (_, end)| now < *end);

        for candidate in
            candidates.iter_mut().filter(|candidate| !is_interrupted(policy, candidate))
        {
            let Some(pause) = self.pauses.remove(&candidate.name) else { continue };
            let (count, end) = self.restores.entry(candidate.name.clone()).or_default();
            *count = count.saturating_add(1);
            *end = now + FLAPPING_TIME;
            if *count <= RESTORES_MAX {
                candidate.status = candidate.status.with_stored(pause.before.as_ref());
                candidate.stored = pause.before;
            }
        }
    }

    /// Notes the interrupted targets whose `next` ceilings are lower than their stored ones. `outage_end` tells until when
    /// an outage of a target's datacenter counts as a pause.
    pub(super) fn note(
        &mut self,
        policy: &FailoverPolicy,
        candidates: &[Candidate],
        next: &[StoredCeiling],
        outage_end: impl Fn(&Candidate) -> Option<Duration>,
        now: Duration,
    ) {
        for candidate in candidates.iter().filter(|candidate| is_interrupted(policy, candidate)) {
            let percent = candidate.status.stored.unwrap_or(100);
            let falls =
                next.iter().any(|next| next.target == candidate.name && next.percent < percent);
            let is_unconfirmed = candidate.status.evidence == Evidence::Missing;
            let end = outage_end(candidate).or(is_unconfirmed.then_some(now + PAUSE_MAX));
            if let Some(end) = end.filter(|_| falls) {
                let pause = || Pause { start: now, end, before: candidate.stored.clone() };
                self.pauses.entry(candidate.name.clone()).or_insert_with(pause);
            }

            // The instances may have been unconfirmed for another reason when the pause began, so
            // extend it even if the ceiling does not fall again.
            if has_expired_local_lease(candidate)
                && let Some(pause) = self.pauses.get_mut(&candidate.name)
            {
                pause.end = pause.start + LEASE_PAUSE_MAX;
            }
        }
    }

    pub(super) fn next_check(&self) -> Option<Duration> {
        let restores = self.restores.values().map(|(_, end)| *end);
        self.pauses.values().map(|pause| pause.end).chain(restores).min()
    }
}

/// Returns whether a target is unreachable, degraded or unconfirmed. Degraded counts because a datacenter may
/// stay so for a moment after an outage. A few unconfirmed instances do not count if the others are enough.
fn is_interrupted(policy: &FailoverPolicy, Candidate { status, .. }: &Candidate) -> bool {
    let lacks_evidence = match status.evidence {
        Evidence::Confirmed => false,
        Evidence::Missing => !status.is_complete(policy),
        Evidence::Awaited => true,
    };
    !status.reachable || status.is_degraded || lacks_evidence
}

fn has_expired_local_lease(Candidate { target, status, .. }: &Candidate) -> bool {
    target.dc.is_none() && status.count.unconfirmed_by == Some(Unconfirmed::LeaseExpired)
}

#[cfg(test)]
mod tests {
    use api::failover_policy::InstanceCount;

    use super::*;
    use crate::failover::{decision::ceiling::TargetStatus, fixture::candidate};

    /// Interrupts a target from the first to the second of `seconds`, and returns whether it gets its lookups back then.
    /// One of its instances stays unconfirmed.
    fn is_restored(
        paused: &mut PausedTargets,
        interrupted: TargetStatus,
        seconds: [u64; 2],
    ) -> bool {
        let policy = FailoverPolicy::default();
        let [start, recovery] = seconds.map(Duration::from_secs);
        let left = candidate(2, interrupted);
        let stored = StoredCeiling { target: left.name.clone(), ..Default::default() };
        let outage_end = |it: &Candidate| (!it.status.reachable).then_some(start + PAUSE_MAX);
        paused.note(&policy, &[left], std::slice::from_ref(&stored), outage_end, start);

        let count =
            InstanceCount { healthy: 9, healthy_weight: 9, unconfirmed: 1, ..Default::default() };
        let recovered = TargetStatus { count, normal: 10, ..unconfirmed() };
        let mut back = [Candidate { stored: Some(stored), ..candidate(2, recovered) }];
        paused.restore(&policy, &mut back, recovery);
        back[0].stored.is_none()
    }

    fn unconfirmed() -> TargetStatus {
        TargetStatus { reachable: true, evidence: Evidence::Missing, ..Default::default() }
    }

    #[test]
    fn only_a_short_outage_or_a_short_lack_of_evidence_is_forgotten() {
        let once =
            |status, seconds| is_restored(&mut PausedTargets::default(), status, [0, seconds]);
        let unreachable = TargetStatus::default();
        assert_eq!([once(unreachable, 9), once(unreachable, 10)], [true, false]);
        assert_eq!([once(unconfirmed(), 9), once(unconfirmed(), 10)], [true, false]);
        assert!(
            !once(TargetStatus { reachable: true, ..unreachable }, 1),
            "its instances have failed"
        );
    }

    #[test]
    fn only_local_callers_wait_a_day_for_an_expired_lease() {
        use Unconfirmed::{AgentMissing, LeaseExpired, Restarted};

        // The marks follow each other within seconds, and the ceiling falls to 0 with the first one.
        let is_restored_after = |is_local: bool, marks: &[Unconfirmed], hours: u64| {
            let policy = FailoverPolicy::default();
            let mut target = candidate(1, unconfirmed());
            target.target.dc.take_if(|_| is_local);
            let stored = StoredCeiling { target: target.name.clone(), ..Default::default() };
            let mut paused = PausedTargets::default();
            for (second, mark) in (0..).zip(marks) {
                target.status.count.unconfirmed_by = Some(*mark);
                let now = Duration::from_secs(second);
                let next = std::slice::from_ref(&stored);
                paused.note(&policy, std::slice::from_ref(&target), next, |_| Some(PAUSE_MAX), now);
                target.status = target.status.with_stored(Some(&stored));
                target.stored = Some(stored.clone());
            }

            target.status = TargetStatus { reachable: true, ..Default::default() };
            let mut back = [target];
            paused.restore(&policy, &mut back, Duration::from_secs(hours * 3600));
            back[0].stored.is_none()
        };

        assert!(is_restored_after(true, &[LeaseExpired], 23));
        assert!(is_restored_after(true, &[Restarted, LeaseExpired], 23));
        assert!(!is_restored_after(true, &[LeaseExpired, LeaseExpired], 24));
        assert!(!is_restored_after(true, &[AgentMissing], 1));
        assert!(!is_restored_after(false, &[LeaseExpired], 1));
    }

    #[test]
    fn a_flapping_source_is_held_down() {
        let mut paused = PausedTargets::default();
        let restored =
            [0, 25, 50, 200].map(|at| is_restored(&mut paused, unconfirmed(), [at, at + 5]));
        assert_eq!(restored, [true, true, false, true]);
    }
}
