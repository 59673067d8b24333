//! Compares the targets of a plan with each other: healthy instances are not held back if that overloads the instances
//! which get their lookups. Pure functions.
//!
//! The callers of each target ask as much as its normal size. The callers of other targets are assumed to follow the
//! *simplest rule*: they use their first target with a healthy instance. The *load* of a target is what it gets, divided by
//! its healthy capacity, so 1 is normal. A division *overloads* if its highest load is above 2, and higher than that of
//! the alternative.
//!
//! Example with `min_healthy = "50%"`: dc1 has four of ten instances left, so its load is 10 / 4 = 2.5. If dc2 has ten, a
//! move gives (10 + 10) / 10 = 2, and happens. If dc2 has one, a move gives 11, and does not.
//!
//! The comparison only overrules what Causeway concludes from normal sizes. It never overrules an operator: a number in
//! `min_healthy`, weights, a manual return or a drain. Its result does not swing with one flapping instance, because
//! lookups that have moved only come back by the rules for a return ([`crate::failover::returns::progress`]).

use std::iter::zip;

use api::{failover_policy::FailoverPolicy, rpc::operation::OVERLOAD_PERCENT};

use super::{
    ceiling::{Ceiling, Exemption, TargetStatus},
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
    /// Sets the exemption of each target, and whether its return is urgent. `targets[0]` is the requested one.
    pub(crate) fn exempt(self, targets: &mut [TargetStatus]) {
        for target in targets.iter_mut() {
            target.exemption = Exemption::None;
            target.is_urgent = false;
        }
        if self.avoided_overload(targets).is_some() {
            for target in targets.iter_mut().filter(|target| self.is_held_back(target)) {
                target.exemption = Exemption::MissingInstances;
            }
        }

        let has_collapse =
            targets.iter().any(|target| target.is_usable() && target.has_collapsed());
        for at in 0..targets.len() {
            let target = targets[at];
            let is_complete = target.is_complete(self.policy);
            if target.stored.is_none() || !target.is_usable() || (is_complete && !has_collapse) {
                continue;
            }

            // Compare the two ends of the return, so that the result does not change with its steps.
            let with_ceiling = |stored| {
                let mut targets = targets.to_vec();
                targets[at].stored = stored;
                self.highest_load(&targets)
            };
            let Some(overload) = overloads(with_ceiling(Some(0)), with_ceiling(None)) else {
                continue;
            };

            targets[at].is_urgent = targets[overload.target].has_collapsed();
            if !is_complete {
                targets[at].exemption = Exemption::ReturnHealthy;
            }
        }
    }

    /// Returns the overload that the limits for missing instances would cause; `None` if they may apply.
    pub(crate) fn avoided_overload(self, targets: &[TargetStatus]) -> Option<HighestLoad> {
        if !targets.iter().any(|target| self.is_held_back(target)) {
            return None;
        }
        // The stored ceilings of these targets only follow the result.
        let with = |exemption| {
            let change = |target: &TargetStatus| match *target {
                held if self.is_held_back(&held) => {
                    TargetStatus { stored: None, exemption, ..held }
                }
                other => other,
            };
            self.highest_load(&Vec::from_iter(targets.iter().map(change)))
        };
        overloads(with(Exemption::None), with(Exemption::MissingInstances))
    }

    /// Returns the overload that remains although the simplest rule would avoid it.
    pub(crate) fn present_overload(self, targets: &[TargetStatus]) -> Option<HighestLoad> {
        let mut simplest = self.other_demand(targets, |_| true);
        let first = targets.iter().position(|target| target.is_usable() && !target.is_blocked)?;
        simplest[first] += own_demand(targets);
        // The same orders hold back the callers of the other datacenters.
        let accepts = |target: &TargetStatus| Ceiling::of(self.policy, target).value() > 0.0;
        let present = self.load_with(targets, self.other_demand(targets, accepts));
        overloads(present, highest(targets, &simplest))
    }

    /// Returns whether missing instances lower the ceiling of a target that has healthy ones.
    fn is_held_back(self, target: &TargetStatus) -> bool {
        let limit = |exemption| {
            Ceiling::of(self.policy, &TargetStatus { stored: None, exemption, ..*target }).instances
        };
        target.is_usable() && limit(Exemption::None) < limit(Exemption::MissingInstances)
    }

    fn highest_load(self, targets: &[TargetStatus]) -> Option<HighestLoad> {
        self.load_with(targets, self.other_demand(targets, |target| target.drained < 100))
    }

    /// Adds the lookups that this decision divides to the `demands` of the other callers.
    fn load_with(self, targets: &[TargetStatus], mut demands: Vec<f64>) -> Option<HighestLoad> {
        let mut divided = own_demand(targets);
        // The callers of all datacenters follow the same weights.
        if self.policy.mode.weights().is_some() {
            divided += demands.iter().sum::<f64>();
            demands.fill(0.0);
        }
        for (demand, share) in zip(&mut demands, divide(self.policy, targets)) {
            *demand += divided * share;
        }
        highest(targets, &demands)
    }

    /// Returns what each target gets from the callers of the substitutes, if these use the first healthy target that
    /// `accepts` them, or else the first healthy one.
    fn other_demand(
        self,
        targets: &[TargetStatus],
        accepts: impl Fn(&TargetStatus) -> bool,
    ) -> Vec<f64> {
        let mut order = Vec::from_iter(1..targets.len());
        if let Some(position) = self.listed_after {
            order.insert(position.min(order.len()), 0);
        }

        let mut demands = vec![0.0; targets.len()];
        for caller in (1..targets.len()).filter(|caller| targets[*caller].reachable) {
            let all = [caller].into_iter().chain(order.iter().copied());
            let usable = all.filter(|at| targets[*at].is_usable());
            if let Some(at) = usable.min_by_key(|at| !accepts(&targets[*at])) {
                demands[at] += targets[caller].normal as f64;
            }
        }
        demands
    }
}

/// Where the callers never had instances, the normal size of their usual target stands for their demand.
fn own_demand(targets: &[TargetStatus]) -> f64 {
    let has_size = |target: &&TargetStatus| target.normal > 0 || target.count.healthy > 0;
    targets.iter().find(has_size).map_or(0.0, |target| target.normal as f64)
}

/// Returns `None` if no target has a healthy instance.
fn highest(targets: &[TargetStatus], demands: &[f64]) -> Option<HighestLoad> {
    let load = |target: usize| HighestLoad {
        target,
        load: demands[target] / targets[target].count.healthy_weight as f64,
    };
    let usable = (0..targets.len()).filter(|at| targets[*at].is_usable());
    usable.map(load).max_by(|one, other| one.load.total_cmp(&other.load))
}

fn overloads(wanted: Option<HighestLoad>, alternative: Option<HighestLoad>) -> Option<HighestLoad> {
    let limit = alternative?.load.max(f64::from(OVERLOAD_PERCENT) / 100.0);
    wanted.filter(|wanted| wanted.load > limit + EPSILON)
}

#[cfg(test)]
mod tests {
    use api::failover_policy::{FailoverMode, MinHealthy};

    use super::*;
    use crate::failover::decision::shares::{percent, tests::sized};

    /// Takes the healthy and the normal instances of each target.
    fn percents(policy: &FailoverPolicy, sizes: &[(usize, usize)]) -> Vec<u8> {
        let mut targets =
            Vec::from_iter(sizes.iter().map(|(healthy, all)| sized(*healthy, *all, 1)));
        Comparison { policy, listed_after: Some(0) }.exempt(&mut targets);
        divide(policy, &targets).into_iter().map(percent).collect()
    }

    fn at_least(min_healthy: MinHealthy) -> FailoverPolicy {
        FailoverPolicy { min_healthy, ..FailoverPolicy::default() }
    }

    #[test]
    fn a_percentage_moves_lookups_unless_that_overloads_the_substitute() {
        let half = at_least(MinHealthy::Percent(50));
        assert_eq!(percents(&half, &[(4, 10), (10, 10)]), [0, 100]);
        assert_eq!(percents(&half, &[(4, 10), (1, 1)]), [100, 0]);
        assert_eq!(percents(&half, &[(1, 10), (2, 2)]), [0, 100], "a load of 6 instead of 10");
    }

    #[test]
    fn the_callers_of_a_failed_datacenter_count_where_they_go() {
        let half = at_least(MinHealthy::Percent(50));
        let mut targets = [sized(4, 10, 1), sized(10, 10, 1), sized(0, 10, 1)];
        Comparison { policy: &half, listed_after: Some(1) }.exempt(&mut targets);
        assert_eq!(divide(&half, &targets), [1.0, 0.0, 0.0]);
    }

    #[test]
    fn a_number_is_an_order_that_the_status_warns_of() {
        let policy = at_least(MinHealthy::Instances(2));
        let mut targets = [sized(1, 1, 10), sized(2, 2, 1)];
        let comparison = Comparison { policy: &policy, listed_after: Some(0) };
        comparison.exempt(&mut targets);
        assert_eq!(divide(&policy, &targets), [0.0, 1.0]);
        assert_eq!(
            comparison.present_overload(&targets),
            Some(HighestLoad { target: 1, load: 6.0 })
        );
    }

    #[test]
    fn by_capacity_does_not_send_lookups_to_a_target_that_is_worse_off() {
        let policy = FailoverPolicy { mode: FailoverMode::ByCapacity, ..FailoverPolicy::default() };
        assert_eq!(percents(&policy, &[(4, 10), (10, 10)]), [50, 50]);
        assert_eq!(percents(&policy, &[(4, 10), (3, 10)]), [100, 0]);
    }
}
