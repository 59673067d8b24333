//! Compares the targets of a plan with each other: healthy instances are not held back if that overloads the instances
//! which get their lookups. Pure functions.
//!
//! The callers of each target ask as much as its normal size. The *load* of a target is what it gets, divided by its
//! healthy capacity, so 1 is normal. A target that Causeway's own caution holds back gets a *floor*: enough lookups
//! to keep the others at a load of 2, or at its own load if that is higher.
//!
//! | dc1, normally ten | dc2 | floor of dc1 |
//! | --- | --- | --- |
//! | ten, in their hold-down time | ten | 0: dc2 has (10 + 10) / 10 = 2 |
//! | the same | one | 90 %: dc2 has (1 + 1) / 1 = 2 |
//! | four, below a `min_healthy` of 50 % | one | 88 %: dc1 has 8.8 / 4 = 2.2, and so has dc2 |
//!
//! A floor follows from the present facts alone, so every server and every forecast finds the same one.

use std::iter::{once, zip};

use api::failover_policy::FailoverPolicy;

use super::{
    ceiling::{Ceiling, LOAD_MAX, TargetStatus, ceilings},
    rank::Rank,
    shares::{EPSILON, divide},
};

/// The load of the busiest target.
#[derive(Debug, Clone, Copy, PartialEq)]
pub(crate) struct HighestLoad {
    pub(crate) target: usize,
    pub(crate) load: f64,
}

/// The targets of a plan, with what the comparison needs to know about their other callers.
#[derive(Clone, Copy)]
pub(crate) struct Comparison<'a> {
    pub(crate) policy: &'a FailoverPolicy,
    /// See [`super::plan::FailoverPlan::listed_after`].
    pub(crate) listed_after: Option<usize>,
}

impl Comparison<'_> {
    /// Sets the floor of each target. `targets[0]` is the requested one.
    pub(crate) fn set_floors(self, targets: &mut [TargetStatus]) {
        targets.iter_mut().for_each(|target| target.floor = 0);
        if are_intact_and_equal(targets) {
            return;
        }

        let ceiling =
            |target, floor| Ceiling::of(self.policy, &TargetStatus { floor, ..target }).value();
        let is_held_back = |at: &usize| {
            targets[*at].is_usable() && ceiling(targets[*at], 0) < ceiling(targets[*at], 100)
        };
        let mut held_back = Vec::from_iter((0..targets.len()).filter(is_held_back));

        // The target that lacks the least helps first.
        let lack =
            |at: usize| targets[at].demand() as f64 / targets[at].count.healthy_weight as f64;
        held_back.sort_by(|one, other| lack(*one).total_cmp(&lack(*other)));
        for at in held_back {
            targets[at].floor = self.floor(targets, at);
        }
    }

    /// Returns whether the callers are better off with the `other` statuses: these have a better rank, apart from Causeway's own
    /// caution, or they lower a load above 2.
    pub(crate) fn prefers(self, other: &[TargetStatus], targets: &[TargetStatus]) -> bool {
        let measure = |targets: &[TargetStatus]| {
            let ranks = zip(targets, ceilings(self.policy, targets));
            let rank = ranks
                .filter_map(|(target, ceiling)| Rank::of(self.policy, target, &ceiling))
                .min()?;
            let answering = zip(self.loads(targets), divide(self.policy, targets))
                .filter(|(_, share)| *share > 0.0);
            Some((rank.without_caution(), answering.map(|(load, _)| load).fold(LOAD_MAX, f64::max)))
        };
        let Some((rank, load)) = measure(other) else { return false };
        measure(targets).is_none_or(|present| (rank, load + EPSILON) < present)
    }

    /// Returns the overload that the limits for missing instances would cause; `None` if no floor overrules them.
    pub(crate) fn avoided_overload(self, targets: &[TargetStatus]) -> Option<HighestLoad> {
        targets.iter().find(|target| target.floor > 0 && !target.is_complete(self.policy))?;
        let without_floors =
            Vec::from_iter(targets.iter().map(|target| TargetStatus { floor: 0, ..*target }));
        overload(&self.loads(&without_floors), &self.loads(targets))
    }

    /// Returns the overload that remains although the *simplest rule* would avoid it: all callers use their first target with
    /// a healthy instance.
    pub(crate) fn present_overload(self, targets: &[TargetStatus]) -> Option<HighestLoad> {
        let unlimited = Vec::from_iter(targets.iter().map(|target| {
            let TargetStatus { count, reachable, is_blocked, .. } = *target;
            TargetStatus {
                count,
                reachable,
                is_blocked,
                normal: target.demand(),
                ..TargetStatus::default()
            }
        }));
        let simplest = Comparison { policy: &FailoverPolicy::default(), ..self }.loads(&unlimited);
        overload(&self.loads(targets), &simplest)
    }

    fn floor(self, targets: &[TargetStatus], at: usize) -> u8 {
        let present = self.loads(targets);
        if present.iter().all(|load| *load <= LOAD_MAX + EPSILON) {
            return 0;
        }

        let loads_with = |floor| {
            let mut targets = targets.to_vec();
            targets[at].floor = floor;
            self.loads(&targets)
        };
        // A target that its own callers overload gains nothing from the floor.
        let lowest = loads_with(100);
        let relieved =
            (0..targets.len()).filter(|other| lowest[*other] < present[*other] - EPSILON);
        let own_and_others = |floor| {
            let loads = loads_with(floor);
            (loads[at], relieved.clone().map(|other| loads[other]).fold(0.0, f64::max))
        };

        // A lack of instances can last for hours, so the floor then takes twice the excess. That leaves room for a wrong estimate.
        let excess = own_and_others(0).1 - LOAD_MAX;
        let wanted =
            if targets[at].is_complete(self.policy) { LOAD_MAX } else { LOAD_MAX - excess };

        let percentages: [u8; 100] = std::array::from_fn(|percent| percent as u8);
        let floor = percentages.partition_point(|floor| {
            let (own, others) = own_and_others(*floor);
            others > own.max(wanted) + EPSILON
        }) as u8;
        // For a very small target, the last percent does more harm than good.
        floor - u8::from(floor > 0 && own_and_others(floor).0 > own_and_others(floor - 1).1)
    }

    /// Returns the load of each target; 0 if it has no healthy instance.
    fn loads(self, targets: &[TargetStatus]) -> Vec<f64> {
        // Callers that never had instances of their own are part of the demand for which their usual target is sized.
        let usual =
            targets.iter().position(|target| target.demand() > 0 || target.count.healthy > 0);
        let mut divided = 0.0;
        let mut demands = vec![0.0; targets.len()];
        for (at, target) in targets.iter().enumerate().filter(|(_, target)| target.demand() > 0) {
            // The callers of all datacenters follow the same weights.
            if Some(at) == usual || (target.reachable && self.policy.mode.weights().is_some()) {
                divided += target.demand() as f64;
            } else if target.reachable {
                self.add_other_callers(targets, at, &mut demands);
            }
        }

        let all = zip(targets, zip(demands, divide(self.policy, targets)));
        all.map(|(target, (demand, share))| {
            (demand + divided * share) / target.count.healthy_weight.max(1) as f64
        })
        .collect()
    }

    /// Adds the demand of the callers beside the target `own`. They follow the same ceilings, in their own order. But they are
    /// assumed to leave a target that only lacks some instances for complete targets alone, so that two damaged datacenters do not swap
    /// their callers.
    fn add_other_callers(self, targets: &[TargetStatus], own: usize, demands: &mut [f64]) {
        // Their leader stores a ceiling of 0 if no instance passes. Ours only does if that moves our own lookups.
        let for_them = |at: usize| TargetStatus {
            stored: if targets[at].only_warns { Some(0) } else { targets[at].stored },
            ..targets[at]
        };
        let target = TargetStatus { is_blocked: false, is_degraded: false, ..for_them(own) };
        let accepted = Ceiling::of(self.policy, &TargetStatus { floor: 0, ..target }).value();
        if accepted == 1.0 {
            demands[own] += target.demand() as f64;
            return;
        }
        let is_damaged = accepted > 0.0 && !target.is_complete(self.policy);

        let mut listed = Vec::from_iter(1..targets.len());
        if let Some(position) = self.listed_after {
            listed.insert(position.min(listed.len()), 0);
        }
        listed.retain(|at| *at != own);
        let in_order = Vec::from_iter(once(target).chain(listed.iter().copied().map(for_them)));
        for (at, share) in zip(once(own).chain(listed), divide(self.policy, &in_order)) {
            let stays = is_damaged && !targets[at].is_complete(self.policy);
            demands[if stays { own } else { at }] += target.demand() as f64 * share;
        }
    }
}

/// Equal datacenters are built to stand in for each other, so they keep their hold-down times whatever their load.
fn are_intact_and_equal(targets: &[TargetStatus]) -> bool {
    let mut sized = targets.iter().filter(|target| target.reachable && target.capacity() > 0);
    let size = sized.clone().next().map_or(0, TargetStatus::demand);
    // The instances in a drained datacenter may have been stopped on purpose.
    let is_intact = |target: &TargetStatus| {
        target.drained == 100 || (!target.has_failed && target.count.healthy_weight == size)
    };
    sized.all(|target| target.demand() == size && is_intact(target))
}

/// Returns the highest of the `loads` if it is above 2, and higher than all loads of the `alternative`.
fn overload(loads: &[f64], alternative: &[f64]) -> Option<HighestLoad> {
    let (target, load) =
        loads.iter().copied().enumerate().max_by(|one, other| one.1.total_cmp(&other.1))?;
    let limit = alternative.iter().copied().fold(LOAD_MAX, f64::max);
    (load > limit + EPSILON).then_some(HighestLoad { target, load })
}

#[cfg(test)]
mod tests {
    use api::failover_policy::{FailoverMode, InstanceCount, MinHealthy};

    use super::*;
    use crate::failover::decision::shares::{percent, tests::sized};

    /// Takes the healthy and the normal instances of each target.
    fn percents(policy: &FailoverPolicy, sizes: &[(usize, usize)]) -> Vec<u8> {
        let mut targets =
            Vec::from_iter(sizes.iter().map(|(healthy, all)| sized(*healthy, *all, 1)));
        Comparison { policy, listed_after: Some(0) }.set_floors(&mut targets);
        divide(policy, &targets).into_iter().map(percent).collect()
    }

    fn at_least(min_healthy: MinHealthy) -> FailoverPolicy {
        FailoverPolicy { min_healthy, ..FailoverPolicy::default() }
    }

    #[test]
    fn a_percentage_moves_lookups_unless_that_overloads_the_substitute() {
        let half = at_least(MinHealthy::Percent(50));
        assert_eq!(percents(&half, &[(4, 10), (10, 10)]), [0, 100]);
        assert_eq!(percents(&half, &[(4, 10), (1, 1)]), [88, 12]);
        assert_eq!(percents(&half, &[(4, 10), (5, 5)]), [67, 33]);
        assert_eq!(percents(&half, &[(1, 10), (2, 2)]), [40, 60], "both have a load of 4");
    }

    #[test]
    fn the_callers_of_a_failed_datacenter_count_where_they_go() {
        let half = at_least(MinHealthy::Percent(50));
        let mut targets = [sized(4, 10, 1), sized(10, 10, 1), sized(0, 10, 1)];
        Comparison { policy: &half, listed_after: Some(1) }.set_floors(&mut targets);
        assert_eq!(percent(divide(&half, &targets)[0]), 86, "30 on 14 instances");
    }

    #[test]
    fn two_targets_that_only_warn_do_not_rely_on_each_other_to_keep_their_callers() {
        let failed = TargetStatus { has_failed: true, ..sized(0, 3, 1) };
        let count = InstanceCount { available: 3, available_weight: 3, ..failed.count };
        let warning = TargetStatus { count, ..failed }.with_warnings();
        let mut targets = [TargetStatus { stored: Some(0), ..warning }, sized(3, 3, 1), warning];

        let policy = FailoverPolicy::default();
        Comparison { policy: &policy, listed_after: Some(1) }.set_floors(&mut targets);
        assert_eq!(divide(&policy, &targets), [1.0, 0.0, 0.0]);
    }

    #[test]
    fn a_number_is_an_order_that_the_status_warns_of() {
        let policy = at_least(MinHealthy::Instances(2));
        let mut targets = [sized(1, 1, 10), sized(2, 2, 1)];
        let comparison = Comparison { policy: &policy, listed_after: Some(0) };
        comparison.set_floors(&mut targets);
        assert_eq!(divide(&policy, &targets), [0.0, 1.0]);
        assert_eq!(
            comparison.present_overload(&targets),
            Some(HighestLoad { target: 1, load: 6.0 })
        );
    }

    #[test]
    fn two_damaged_targets_are_relieved_by_an_intact_one() {
        let policy = FailoverPolicy { mode: FailoverMode::ByCapacity, ..FailoverPolicy::default() };
        assert_eq!(percents(&policy, &[(3, 10), (3, 10), (30, 30)]), [38, 7, 56]);
    }

    #[test]
    fn by_capacity_does_not_send_lookups_to_a_target_that_is_worse_off() {
        let policy = FailoverPolicy { mode: FailoverMode::ByCapacity, ..FailoverPolicy::default() };
        assert_eq!(percents(&policy, &[(4, 10), (10, 10)]), [50, 50]);
        assert_eq!(percents(&policy, &[(4, 10), (3, 10)]), [100, 0]);
        assert_eq!(percents(&policy, &[(4, 10), (1, 1)]), [88, 12]);
    }
}
