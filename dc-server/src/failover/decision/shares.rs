//! Chooses the targets that answer a lookup: the local instances, other datacenters, or both. Pure
//! functions.
//!
//! ```text
//! targets in order of preference, the local one first
//!    sufficient healthy instances  >  insufficient  >  none, or datacenter unreachable
//!
//! grades, recorded failover, weights ─▶ shares of the lookups ─▶ without drained ones ─▶ instances
//! ```
//!
//! The first target with enough instances answers. If lookups have left a target, they return as far
//! as the leader has recorded ([`crate::failover::progress`]). If no target has enough instances, several
//! answer together. A failover that is needed is never delayed.
//!
//! If several targets share the lookups, the answer contains instances of all of them: as many of each
//! as its share requires, with weights that correct the rounding. The number of instances for a share
//! follows from the registered ones, so that a failure in one target removes no instances of another.

use api::failover_policy::{FailoverPolicy, InstanceCount};

use crate::query::InstancePortion;

/// All lookups, as a sum of shares.
const ALL: u32 = 10_000;

/// What a choice needs to know about a target.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct TargetStatus {
    pub count: InstanceCount,
    /// Whether the caller can reach its datacenter.
    pub reachable: bool,
    /// Whether its datacenter is not healthy.
    pub is_degraded: bool,
    /// The percentage of its lookups that others answer, because its datacenter is drained.
    pub drained: u8,
    /// Its part of the lookups while all targets are healthy, relative to the others.
    pub weight: u32,
    /// Whether lookups have left it, and most of its instances are not back yet.
    pub is_recovering: bool,
}

/// A failover that the leader has recorded. Targets are positions in the order of preference.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ActiveFailover {
    /// The target that answers instead of better ones.
    pub target: usize,
    /// The better target that lookups are returning to, and the percentage that have returned.
    pub returning: Option<(usize, u8)>,
    /// Whether the instances of `target` answer even if their checks fail.
    pub ignores_checks: bool,
}

/// A target that answers, and how many of its instances do.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct TargetPart {
    pub target: usize,
    pub portion: InstancePortion,
}

/// The grades of a target, the best first.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Grade {
    Sufficient,
    Insufficient,
    Unavailable,
}

impl TargetStatus {
    /// Returns whether it has an instance that can answer.
    pub fn is_usable(&self) -> bool {
        self.reachable && self.count.healthy > 0
    }

    /// Lets all its instances fail.
    pub fn fail(&mut self) {
        self.count = InstanceCount { total: self.count.total, ..InstanceCount::default() };
    }

    /// Returns the status if nothing had failed.
    fn intact(&self) -> Self {
        let count = InstanceCount { healthy: self.count.total, ..self.count };
        Self { count, reachable: true, is_recovering: false, ..*self }
    }
}

impl TargetPart {
    pub fn all(target: usize) -> Self {
        Self { target, portion: InstancePortion::default() }
    }

    /// Returns whether its instances replace the requested ones, or share their lookups. Then they must
    /// pass all checks.
    pub fn is_substitute(&self) -> bool {
        self.target != 0 || self.portion.limit.is_some()
    }
}

/// Chooses the targets that answer. The first one is the requested target.
pub fn choose(
    policy: &FailoverPolicy,
    targets: &[TargetStatus],
    active: Option<&ActiveFailover>,
) -> Vec<TargetPart> {
    let Some(first) = targets.first() else { return Vec::new() };
    // The instances of a drained datacenter fail because they are stopped.
    let has_instances = |active: &&ActiveFailover| {
        let TargetStatus { reachable, count, drained, .. } = targets[active.target];
        reachable && drained == 0 && count.healthy + count.failing > 0
    };
    if let Some(active) = active.filter(|active| active.ignores_checks).filter(has_instances) {
        let portion = InstancePortion { ignores_checks: true, ..InstancePortion::default() };
        return vec![TargetPart { target: active.target, portion }];
    }
    if policy.spill && first.drained == 0 && first.reachable {
        return spill_parts(policy, targets);
    }
    match targets.iter().map(|target| grade(policy, target)).min() {
        Some(Grade::Sufficient) => {
            let intact: Vec<TargetStatus> = targets.iter().map(TargetStatus::intact).collect();
            let answer_len = answer_len(&intact, &shares(policy, &intact, active));
            portions(targets, &shares(policy, targets, active), answer_len)
        }
        Some(Grade::Insufficient) => combine(policy, targets),
        _ => vec![TargetPart::all(0)],
    }
}

/// Returns whether the requested target answers all lookups, whatever the state of the others, if no
/// failover is recorded.
pub fn answers_alone(policy: &FailoverPolicy, requested: &TargetStatus) -> bool {
    grade(policy, requested) == Grade::Sufficient
        && requested.drained == 0
        && policy.weights.is_empty()
        && !(policy.by_capacity && capacity_percent(policy, requested) < 100)
}

pub fn grade(policy: &FailoverPolicy, target: &TargetStatus) -> Grade {
    match target.count.healthy {
        _ if !target.reachable => Grade::Unavailable,
        0 => Grade::Unavailable,
        _ if policy.min_healthy.missing(target.count) == 0 => Grade::Sufficient,
        _ => Grade::Insufficient,
    }
}

/// A target's part of the lookups.
#[derive(Debug, Clone, Copy, Default)]
struct Share {
    /// Out of [`ALL`].
    size: u32,
    /// What it takes from targets with few instances. [`leave_drained`] would move that back to them,
    /// so it is added to `size` last.
    excess: u32,
    /// The percentage of its instances that answer, because lookups leave it or return to it.
    offered: u32,
}

/// Divides the lookups among the targets with enough instances. There is at least one.
fn shares(
    policy: &FailoverPolicy,
    targets: &[TargetStatus],
    active: Option<&ActiveFailover>,
) -> Vec<Share> {
    let is_sufficient = |at: &usize| grade(policy, &targets[*at]) == Grade::Sufficient;
    let sufficient = || (0..targets.len()).filter(is_sufficient);
    let active = active.filter(|active| !active.ignores_checks);
    let returning = active.and_then(|active| active.returning);
    let complete = || sufficient().filter(|at| !targets[*at].is_recovering);
    // It already has the lookups of a drained target, so stopping that one moves nothing.
    let drained = active.map(|it| it.target).filter(|at| targets[*at].drained == 100);
    let successor =
        drained.and_then(|from| complete().find(|at| *at > from && targets[*at].drained == 0));
    let recorded = [active.map(|it| it.target), successor, returning.map(|(at, _)| at)];
    let recorded = recorded.into_iter().flatten().filter(is_sufficient);
    let main = recorded.chain(complete()).chain(sufficient()).next().unwrap_or(0);
    // Lookups have left the better targets, and may be returning to one of them.
    let offered = |at: usize| match returning {
        _ if !is_sufficient(&at) => 0,
        _ if at == main => 100,
        Some((target, percent)) if target == at => u32::from(percent),
        _ if at < main || targets[at].is_recovering => 0,
        _ => 100,
    };
    let mut shares: Vec<Share> =
        (0..targets.len()).map(|at| Share { offered: offered(at), ..Share::default() }).collect();
    if policy.by_capacity && divide_by_capacity(policy, targets, &mut shares) {
        return shares;
    }
    divide_by_weights(policy, targets, main, &mut shares);
    leave_drained(targets, &mut shares);
    shares.iter_mut().for_each(|share| share.size += share.excess);
    shares
}

/// Returns the percentage of its usual lookups that a target can take: all, while as many instances are
/// healthy as a return requires.
fn capacity_percent(policy: &FailoverPolicy, target: &TargetStatus) -> u32 {
    let InstanceCount { healthy, total, .. } = target.count;
    let required = total * usize::from(policy.return_healthy.0);
    (healthy * 100 * 100 / required.max(1)).min(100) as u32
}

/// Returns whether a target gets less than its weight, because instances have failed.
pub fn has_lost_weight(policy: &FailoverPolicy, target: &TargetStatus) -> bool {
    let is_whole =
        grade(policy, target) == Grade::Sufficient && capacity_percent(policy, target) == 100;
    target.weight > 0 && target.count.total > 0 && !is_whole
}

/// Gives each target its weight, or without weights the returning one its percentage. `main` gets the
/// rest.
fn divide_by_weights(
    policy: &FailoverPolicy,
    targets: &[TargetStatus],
    main: usize,
    shares: &mut [Share],
) {
    let weights: u64 = targets.iter().map(|target| u64::from(target.weight)).sum();
    let mut rest = ALL;
    for (at, target) in targets.iter().enumerate() {
        let wanted = match weights {
            0 if at < main => rest,
            0 => 0,
            _ => (u64::from(ALL) * u64::from(target.weight) / weights) as u32,
        };
        let size = wanted * shares[at].offered / 100;
        rest -= size;
        // The few instances that are left must not get the lookups of all. The excess goes where all would
        // go without them.
        let mut others = (main..targets.len()).filter(|it| *it != at && shares[*it].offered == 100);
        let receiver = others.clone().next().unwrap_or(at);
        let free = others.find(|it| targets[*it].drained == 0);
        let kept = if weights == 0 { size } else { size * capacity_percent(policy, target) / 100 };
        shares[at].size += kept;
        match free {
            Some(free) => {
                let moved = (size - kept) * u32::from(targets[receiver].drained) / 100;
                shares[receiver].excess += size - kept - moved;
                shares[free].excess += moved;
            }
            None => shares[receiver].size += size - kept,
        }
    }
    shares[main].size += rest;
}

/// Leaves the requested target what it can take, and divides the rest by the numbers of healthy
/// instances. Returns `false` if no other target can take any.
fn divide_by_capacity(
    policy: &FailoverPolicy,
    targets: &[TargetStatus],
    shares: &mut [Share],
) -> bool {
    let offered = |at: usize| shares[at].offered * (100 - u32::from(targets[at].drained)) / 100;
    let offered: Vec<u32> = (0..targets.len()).map(offered).collect();
    let capacity = |at: usize| targets[at].count.healthy as u64 * u64::from(offered[at]);
    let Some(largest) = (1..targets.len()).max_by_key(|at| capacity(*at)) else { return false };
    let others: u64 = (1..targets.len()).map(capacity).sum();
    if others == 0 {
        return false;
    }
    let kept = offered[0] * capacity_percent(policy, &targets[0]) * (ALL / 100) / 100;
    for (at, share) in shares.iter_mut().enumerate() {
        let part = (u64::from(ALL - kept) * capacity(at) / others) as u32;
        (share.size, share.offered) = (if at == 0 { kept } else { part }, offered[at]);
    }
    shares[largest].size += ALL - shares.iter().map(|share| share.size).sum::<u32>();
    true
}

/// Moves the lookups of drained targets to the first one that is neither drained nor recovering.
fn leave_drained(targets: &[TargetStatus], shares: &mut [Share]) {
    let is_free = |at: &usize| targets[*at].drained == 0 && shares[*at].offered == 100;
    let Some(receiver) = (0..targets.len()).find(is_free) else { return };
    for (at, target) in targets.iter().enumerate() {
        let moved = shares[at].size * u32::from(target.drained) / 100;
        shares[at].size -= moved;
        shares[at].offered = shares[at].offered * (100 - u32::from(target.drained)) / 100;
        shares[receiver].size += moved;
    }
}

/// Returns the largest number of instances in an answer with which no target exceeds what it offers.
fn answer_len(targets: &[TargetStatus], shares: &[Share]) -> f64 {
    let len = |(target, share): (&TargetStatus, &Share)| {
        let offered = (target.count.healthy as f64 * f64::from(share.offered) / 100.0).ceil();
        offered.max(1.0) * f64::from(ALL) / f64::from(share.size)
    };
    targets.iter().zip(shares).filter(|(_, share)| share.size > 0).map(len).fold(f64::MAX, f64::min)
}

/// Converts shares to numbers of instances, and to weights that correct the rounding.
fn portions(targets: &[TargetStatus], shares: &[Share], answer_len: f64) -> Vec<TargetPart> {
    let parts = || (0..targets.len()).filter(|at| shares[*at].size > 0);
    if let Some(only) = parts().find(|at| shares[*at].size == ALL) {
        return vec![TargetPart::all(only)];
    }
    let size = |at: usize| f64::from(shares[at].size) / f64::from(ALL);
    let healthy = |at: usize| targets[at].count.healthy as f64;
    let number = |at: usize| (answer_len * size(at)).round().clamp(1.0, healthy(at));
    let load = |at: usize| size(at) / number(at);
    let highest = parts().map(load).fold(0.0, f64::max);
    let weight = |at: usize| (100.0 * load(at) / highest).round().max(1.0) as u8;
    let is_even = parts().all(|at| weight(at) == 100);
    let part = |at: usize| {
        let weight = (!is_even).then(|| weight(at));
        let portion =
            InstancePortion { limit: Some(number(at) as usize), weight, ignores_checks: false };
        TargetPart { target: at, portion }
    };
    parts().map(part).collect()
}

/// Uses as many targets together as are needed for enough instances, in order of preference. Drained
/// ones come last.
fn combine(policy: &FailoverPolicy, targets: &[TargetStatus]) -> Vec<TargetPart> {
    let mut order: Vec<usize> = (0..targets.len()).collect();
    order.retain(|at| grade(policy, &targets[*at]) != Grade::Unavailable);
    order.sort_by_key(|at| targets[*at].drained == 100);
    let (mut parts, mut sum) = (Vec::new(), InstanceCount::default());
    for at in order {
        let count = targets[at].count;
        sum.healthy += count.healthy;
        sum.total = sum.total.max(count.total);
        parts.push(TargetPart::all(at));
        if policy.min_healthy.missing(sum) == 0 {
            break;
        }
    }
    parts
}

/// Returns the local instances and as many remote ones as are missing.
fn spill_parts(policy: &FailoverPolicy, targets: &[TargetStatus]) -> Vec<TargetPart> {
    let mut missing = policy.min_healthy.missing(targets[0].count);
    let mut parts = vec![TargetPart::all(0)];
    let has_free = targets.iter().any(|target| target.is_usable() && target.drained == 0);
    for (at, target) in targets.iter().enumerate().skip(1) {
        let is_emptied = target.drained > 0 && has_free;
        if missing == 0 || !target.is_usable() || is_emptied {
            continue;
        }
        let taken = missing.min(target.count.healthy);
        let portion = InstancePortion { limit: Some(taken), ..InstancePortion::default() };
        parts.push(TargetPart { target: at, portion });
        missing -= taken;
    }
    parts
}

#[cfg(test)]
mod tests;
