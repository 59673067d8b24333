//! Divides the lookups among the targets of a policy. Pure functions.
//!
//! The demand of the callers in a target's datacenter is assumed to equal the target's normal size.
//! The *load* of a target is the demand that it gets, divided by its healthy capacity, so 1 is
//! normal. Its *room* is what it can still take up to a load of [`LOAD_MAX`].
//!
//! 1. The first target that has a size keeps its ceiling. With `weights`, each target keeps that part of its weight.
//! 2. The other targets take their ceiling of the rest, up to their room. One that lacks instances takes nothing yet.
//! 3. All targets fill their room in order, whatever their ceiling, unless they have a [`Hold`].
//! 4. They divide what remains by their healthy capacity.
//!
//! Example: dc1 has 2 of 10 instances, dc2 has 3 of 3, and dc3 has 2 of 2. dc1 keeps 2 / 8 = 25 %. The rooms of dc2 and dc3 are
//! 2 * 3 - 3 = 3 and 2, which is 30 and 20 %. dc1 has room for another 15 %, and the last 10 % are divided by 2 : 3 : 2.
//!
//! Invariant: the shares add up to 1 if any target has a reachable healthy instance, and are otherwise 0.

use std::iter::zip;

use api::{
    failover_policy::{FailoverMode, FailoverPolicy, MinHealthy},
    rpc::operation::OVERLOAD_PERCENT,
};

use super::ceiling::{Ceiling, Evidence, TargetStatus, ceilings};

/// Smaller differences between shares are rounding errors.
pub(crate) const EPSILON: f64 = 1e-9;

/// A load above this is an overload. Capacity planned for the loss of one of two datacenters carries twice its normal load.
pub(crate) const LOAD_MAX: f64 = OVERLOAD_PERCENT as f64 / 100.0;

/// The reasons why a target gets no more than its ceiling, even if other targets are overloaded. If all targets have a hold, the
/// weakest hold is overridden. Holds are compared field by field, so the first field is the strongest. The default is no hold.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Hold {
    cannot_answer: bool,
    is_blocked: bool,
    /// The target has fewer healthy instances than an absolute number in `min_healthy`.
    is_below_number: bool,
    awaits_operator: bool,
    is_drained: bool,
    /// The target returns errors, its datacenter is degraded, or its instances await confirmation.
    is_doubtful: bool,
}

#[derive(Debug, Clone)]
pub(crate) struct Division {
    /// Each target's part of the lookups, from 0 to 1.
    pub(crate) shares: Vec<f64>,
    /// The weakest hold of any target.
    pub(crate) hold: Hold,
    /// The part of the lookups for which no target had room.
    pub(crate) excess: f64,
    /// Whether a target gets more than its ceiling, because the others have no room.
    pub(crate) relieves_others: bool,
    demand: Demand,
}

/// The demand of the callers in all datacenters, as sums of weights.
#[derive(Debug, Clone)]
struct Demand {
    /// The demand of the callers for which this decision is made.
    asked: f64,
    /// The fraction of `asked` that is first offered to each target.
    offers: Vec<f64>,
    /// The demand that each target keeps from the callers in its own datacenter, if they are not the callers of this decision.
    others: Vec<f64>,
    /// The fraction of all moving lookups that comes from the callers of this decision. They get
    /// that fraction of each target's room.
    part: f64,
}

/// Returns each target's part of the lookups. `targets[0]` is the requested target.
pub(crate) fn divide(policy: &FailoverPolicy, targets: &[TargetStatus]) -> Vec<f64> {
    Division::new(policy, targets, &ceilings(policy, targets), LOAD_MAX).shares
}

/// Returns the target whose hold-down time or overflow ends, because it sends lookups to a later target whose path has failed.
pub(crate) fn keeper(policy: &FailoverPolicy, targets: &[TargetStatus]) -> Option<usize> {
    if !targets.iter().any(|target| target.has_failed_path) {
        return None;
    }
    let ceilings = ceilings(policy, targets);
    let shares = divide(policy, targets);
    let failed =
        (0..targets.len()).rfind(|at| targets[*at].has_failed_path && shares[*at] > 0.0)?;
    (0..failed).find(|at| {
        let has_hold = Hold::of(policy, &targets[*at], &ceilings[*at]) != Hold::default();
        !has_hold && !targets[*at].has_failed_path && ceilings[*at].value() < 1.0
    })
}

/// Returns the share that the target at index `at` would get if it were intact, while the others stay as they
/// are.
pub(crate) fn intact_share(policy: &FailoverPolicy, targets: &[TargetStatus], at: usize) -> f64 {
    let mut targets = targets.to_vec();
    targets[at] = targets[at].intact();
    divide(policy, &targets)[at]
}

/// Returns the part of the lookups, from 0 to 1, that go to other targets than they would if all were intact.
/// Usual shares of 90 and 10 % that are now 45 and 55 % give 0.45.
pub(crate) fn moved(policy: &FailoverPolicy, targets: &[TargetStatus], shares: &[f64]) -> f64 {
    let usual = divide(policy, &Vec::from_iter(targets.iter().copied().map(TargetStatus::intact)));
    zip(shares, usual).map(|(share, usual)| (share - usual).max(0.0)).sum()
}

/// Converts a share to a percentage that is only 0 for nothing, and only 100 for everything.
pub(crate) fn percent(share: f64) -> u8 {
    match share {
        _ if share < EPSILON => 0,
        _ if share > 1.0 - EPSILON => 100,
        _ => (share * 100.0).round_ties_even().clamp(1.0, 99.0) as u8,
    }
}

impl Division {
    /// Takes the steps of the module documentation, with rooms up to the load `load_max`.
    pub(crate) fn new(
        policy: &FailoverPolicy,
        targets: &[TargetStatus],
        ceilings: &[Ceiling],
        load_max: f64,
    ) -> Self {
        let hold_of = |(target, ceiling)| Hold::of(policy, target, ceiling);
        let holds = Vec::from_iter(zip(targets, ceilings).map(hold_of));
        let hold = holds.iter().copied().min().expect("a plan has the requested target");
        let demand = Demand::estimate(targets, ceilings);
        let kept = zip(&demand.offers, ceilings).map(|(offer, ceiling)| offer * ceiling.value());
        let mut division =
            Self { shares: kept.collect(), hold, excess: 0.0, relieves_others: false, demand };
        if hold.cannot_answer {
            return division;
        }

        // Without overflow, the first target that accepts all lookups ends the list, and only its room matters.
        let has_one_substitute = !policy.overflows() && policy.mode != FailoverMode::ByCapacity;
        let last = ceilings.iter().position(|ceiling| ceiling.value() == 1.0);
        let len = last.filter(|_| has_one_substitute).map_or(targets.len(), |at| at + 1);
        let room = |division: &Self, at: usize| division.room(&targets[at], at, load_max);

        let substitutes = (0..len).filter_map(|at| {
            let has_declined = division.shares[at] < division.demand.offers[at];
            let lacks_instances =
                ceilings[at].instances < 1.0 && policy.mode != FailoverMode::Spill;
            let is_exact = has_one_substitute && ceilings[at].value() < 1.0;
            let room = if is_exact { 1.0 } else { room(&division, at) };
            (!has_declined && !lacks_instances).then_some((at, ceilings[at].value(), room))
        });
        division.offer_rest(&policy.mode, &Vec::from_iter(substitutes));

        let takers = Vec::from_iter((0..len).filter(|at| holds[*at] == hold));
        if hold == Hold::default() {
            let before = division.shares.clone();
            takers.iter().for_each(|at| division.give(*at, room(&division, *at)));
            division.excess = division.rest();
            division.spread(targets, &takers);
            let exceeds =
                |at: &usize| ceilings[*at].value() < 1.0 && division.shares[*at] > before[*at];
            division.relieves_others = takers.len() > 1 && takers.iter().any(exceeds);
        } else {
            // These targets answer as if they had no hold. Targets below the number in `min_healthy` take
            // nothing in this loop, so `spread` divides the lookups among all of them.
            for at in takers.iter().copied() {
                let kept = division.shares[at];
                division.give(at, (kept + division.rest()) * ceilings[at].instances - kept);
            }
            division.spread(targets, &takers);
        }

        assert!(division.rest().abs() < 1e-6, "{targets:?} get the shares {:?}", division.shares);
        division
    }

    /// Returns the load of each target, assuming that the callers in other datacenters divide their
    /// moving lookups in the same way. A target without a healthy instance has a load of 0.
    pub(crate) fn loads(&self, targets: &[TargetStatus]) -> Vec<f64> {
        let load = |(at, target): (usize, &TargetStatus)| {
            f64::from(target.is_usable()) * self.taken(at)
                / target.count.healthy_weight.max(1) as f64
        };
        targets.iter().enumerate().map(load).collect()
    }

    /// Returns the demand that a target has taken so far.
    fn taken(&self, at: usize) -> f64 {
        self.demand.others[at] + self.shares[at] * self.demand.per_share(at)
    }

    /// Returns the further share that a target can take.
    fn room(&self, target: &TargetStatus, at: usize, load_max: f64) -> f64 {
        let free = load_max * target.count.healthy_weight as f64 - self.taken(at);
        free.max(0.0) / self.demand.per_share(at)
    }

    /// Returns the lookups that no target has taken yet.
    fn rest(&self) -> f64 {
        1.0 - self.shares.iter().sum::<f64>()
    }

    fn give(&mut self, at: usize, share: f64) {
        let share = share.min(self.rest());
        if share > EPSILON {
            self.shares[at] += share;
        }
    }

    /// Offers the rest to the substitutes, each of which is given by its index, its ceiling and its room.
    fn offer_rest(&mut self, mode: &FailoverMode, substitutes: &[(usize, f64, f64)]) {
        let rooms: f64 = substitutes.iter().map(|(_, ceiling, room)| ceiling * room).sum();
        let filling = (self.rest() / rooms.max(EPSILON)).min(1.0);
        for (at, ceiling, room) in substitutes {
            let offer = match mode {
                FailoverMode::InOrder | FailoverMode::Weights(_) => self.rest(),
                FailoverMode::Spill => 1.0,
                FailoverMode::ByCapacity => room * filling,
            };
            self.give(*at, room.min(ceiling * offer));
        }
    }

    /// Divides the rest among the `takers` by their healthy capacity.
    fn spread(&mut self, targets: &[TargetStatus], takers: &[usize]) {
        let capacity = |at: &usize| targets[*at].count.healthy_weight as f64;
        let per_weight = self.rest() / takers.iter().map(capacity).sum::<f64>();
        takers.iter().for_each(|at| self.give(*at, per_weight * capacity(at)));
    }
}

impl Hold {
    fn of(policy: &FailoverPolicy, target: &TargetStatus, ceiling: &Ceiling) -> Self {
        let has_number = matches!(policy.min_healthy, MinHealthy::Instances(_))
            && policy.mode != FailoverMode::Spill;
        let is_awaited = target.evidence == Evidence::Awaited && ceiling.stored < 1.0;
        Self {
            cannot_answer: !target.is_usable(),
            is_blocked: target.is_blocked,
            is_below_number: has_number && !target.is_sufficient(policy),
            awaits_operator: target.needs_permission(policy),
            is_drained: ceiling.drain < 1.0,
            is_doubtful: ceiling.errors.min(ceiling.degraded) < 1.0 || is_awaited,
        }
    }
}

impl Demand {
    fn estimate(targets: &[TargetStatus], ceilings: &[Ceiling]) -> Self {
        let mut others = vec![0.0; targets.len()];
        let size = |target: &TargetStatus| f64::from(target.reachable) * target.demand() as f64;

        // The callers of all datacenters follow the same weights.
        let weights: f64 = targets.iter().map(|target| f64::from(target.weight)).sum();
        if weights > 0.0 {
            let offers = targets.iter().map(|target| f64::from(target.weight) / weights).collect();
            let asked = targets.iter().map(size).sum::<f64>().max(1.0);
            return Self { asked, offers, others, part: 1.0 };
        }

        // If the callers have no local instances, they count as part of the demand of the first target that has any.
        let first = targets.iter().position(|target| target.capacity() > 0).unwrap_or(0);
        let asked = targets[first].demand().max(1) as f64;
        let own_moving = (asked * (1.0 - ceilings[first].value())).max(EPSILON);
        let mut moving = own_moving;
        for (at, target) in targets.iter().enumerate().filter(|(at, _)| *at != first) {
            // Only these limits also move other callers. The remaining limits describe the
            // connection from this decision's callers.
            let Ceiling { instances, drain, stored, .. } = ceilings[at];
            let stored = if target.has_lost_own_callers { stored } else { 1.0 };
            others[at] = size(target) * instances.min(drain).min(stored);
            moving += size(target) - others[at];
        }
        let offers = (0..targets.len()).map(|at| f64::from(at == first)).collect();
        Self { asked, offers, others, part: own_moving / moving }
    }

    /// Returns the demand that a target gets with a share of 1. At a target that they are offered first, the callers of
    /// this decision count alone; at any other target, the moving lookups of other callers are added.
    fn per_share(&self, at: usize) -> f64 {
        if self.offers[at] > 0.0 { self.asked } else { self.asked / self.part }
    }
}

#[cfg(test)]
pub(crate) mod tests;
