//! Converts between the two forms of a service's stored failover (its record). The new form has a
//! ceiling for each limited target: the percentage of its lookups that it accepts. Versions before
//! 0.4 name the one target that answers. Records have both forms, so that a failover continues
//! through a rolling upgrade. Pure functions.

use api::{catalog::Text, failover_policy::InstanceCount};
use state::failovers::{ReturnPhase, ReturningLookups, ServiceFailover, StoredCeiling};

use super::candidate::Candidate;
use crate::failover::facts::scope::scope_of;

/// Returns the stored ceiling of the target `name`; `None` if it has none. A record from before 0.4 counts
/// instances instead of weights, so the mean weight in `count` converts it.
pub(crate) fn stored_ceiling(
    record: &ServiceFailover,
    name: &Text,
    count: InstanceCount,
) -> Option<StoredCeiling> {
    if !record.ceilings.is_empty() || record.ignores_checks {
        return record.ceilings.iter().find(|stored| stored.target == *name).cloned();
    }

    let (_, instances) =
        record.left.iter().find(|(left, _)| *left == *name && *left != record.target)?;
    let returning = record.returning.as_ref().filter(|returning| returning.target == *name);
    Some(StoredCeiling {
        target: name.clone(),
        percent: returning.map_or(0, |returning| returning.percent.min(99)),
        normal: (f64::from(*instances) * mean_weight(count)).round() as u64,
        phase: ReturnPhase::from_flags(returning.is_some(), record.may_return),
        ..StoredCeiling::default()
    })
}

/// Returns the record with these ceilings, in both forms; `None` if there are no ceilings. `shares`
/// has each candidate's part of the lookups, in the same order as `candidates`. These are the targets of the whole service.
pub(crate) fn with_ceilings(
    ceilings: Vec<StoredCeiling>,
    candidates: &[Candidate],
    shares: &[f64],
) -> Option<ServiceFailover> {
    // The old form only lists targets that lookups have left entirely or are returning to. Versions before
    // 0.4 calculate the shares of a partial failure by themselves.
    let is_rising = |stored: &StoredCeiling| stored.phase == ReturnPhase::Rising;
    let of_service = ceilings.iter().filter(|stored| scope_of(&stored.target).is_empty());
    let left = Vec::from_iter(of_service.filter(|stored| stored.percent == 0 || is_rising(stored)));

    let has_left =
        |candidate: &Candidate| left.iter().any(|stored| stored.target == candidate.name);
    let answering = candidates
        .iter()
        .zip(shares)
        .find(|(candidate, share)| **share > 0.0 && !has_left(candidate));

    let instances = |stored: &&StoredCeiling| {
        let candidate = candidates.iter().find(|candidate| candidate.name == stored.target);
        let mean = candidate.map_or(1.0, |candidate| mean_weight(candidate.status.count));
        (stored.target.clone(), (stored.normal as f64 / mean).round() as u32)
    };

    let returning = left.iter().find(|stored| is_rising(stored));
    let record = ServiceFailover {
        target: answering.map_or(&candidates[0], |(candidate, _)| candidate).name.clone(),
        returning: returning.map(|stored| ReturningLookups {
            target: stored.target.clone(),
            percent: stored.percent,
        }),
        left: left.iter().map(instances).collect(),
        may_return: ceilings.iter().all(|stored| stored.phase != ReturnPhase::Waiting),
        ..ServiceFailover::default()
    };
    (!ceilings.is_empty()).then_some(ServiceFailover { ceilings, ..record })
}

fn mean_weight(count: InstanceCount) -> f64 {
    count.total_weight.max(1) as f64 / count.total.max(1) as f64
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::failover::{decision::shares::tests::target, fixture::candidate};

    #[test]
    fn earlier_versions_can_continue_a_return_and_hand_it_back() {
        let mut candidates = [candidate(1, target(10)), candidate(2, target(10))];
        candidates[0].status.count.total_weight = 50;
        let name = candidates[0].name.clone();
        let count = candidates[0].status.count;
        let stored = StoredCeiling {
            target: name.clone(),
            percent: 30,
            normal: 50,
            phase: ReturnPhase::Rising,
            ..StoredCeiling::default()
        };
        let record = with_ceilings(vec![stored.clone()], &candidates, &[0.3, 0.7]).unwrap();
        let earlier = ServiceFailover { ceilings: Vec::new(), ..record };
        assert_eq!(
            (&earlier.target, &*earlier.left),
            (&candidates[1].name, &[(name.clone(), 10)][..])
        );
        assert_eq!(stored_ceiling(&earlier, &name, count), Some(stored));
        assert_eq!(stored_ceiling(&earlier, &candidates[1].name, count), None);
    }
}
