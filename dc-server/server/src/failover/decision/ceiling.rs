//! The ceiling of a target: the part of the lookups that it accepts, from 0 to 1. Pure functions. A
//! target is the instances of a service in one datacenter, and its substitutes are the other
//! targets of the policy. A capacity is a sum of the weights of instances.
//!
//! Each fact sets a limit, and the lowest limit is the ceiling:
//!
//! | fact | limit |
//! | --- | --- |
//! | its datacenter or a mesh gateway cannot be reached | 0 |
//! | its mirror is from before an outage ([`crate::failover::facts::outages`]) | 0 |
//! | fewer instances than `min_healthy` | 0; with `spill`, the healthy part of the minimum |
//! | missing instances ([`crate::failover::facts::size`]) | `healthy / (normal * return_healthy)`, as sums of weights |
//! | a drain | the part that has not moved |
//! | a lossy, slow or leaderless datacenter, or a lagging mirror | the part that its substitutes cannot carry |
//! | callers cannot connect to its instances ([`crate::failover::signals`]) | 0 |
//! | errors | the step of the move, or the part that its substitutes cannot carry |
//! | the leader has stored a ceiling ([`crate::failover::returns::progress`]) | the stored ceiling |
//!
//! Missing instances only count with `by_capacity` or `weights`, in a target that is completely drained or has a stored ceiling,
//! and if the policy overflows and fewer than half of the counted instances are healthy.
//!
//! Example: ten instances of weight 1, and `return_healthy` is 80 %. Six fail, so the ceiling is 4 / (10 * 0.8) = 0.5, and the
//! leader stores 50 %. Six new ones pass: the stored ceiling is now the lowest limit, until the leader raises it.

use answers::forecast::Reason;
use api::failover_policy::{FailoverMode, FailoverPolicy, InstanceCount, ReturnMode};
use state::failovers::{CeilingCause, StoredCeiling};

/// The facts about a target from which its ceiling is calculated.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct TargetStatus {
    pub count: InstanceCount,
    /// The healthy and the registered instances of the service that the lookup's tags or filter leave out. A number in
    /// `min_healthy` may be a quorum, so it counts them too.
    pub unselected: (usize, usize),
    /// The normal size, as a sum of weights. Only a declared size can be less than `count.healthy_weight`.
    pub normal: u64,
    /// The part of `normal` that is healthy or has failed; all of a declared size.
    pub counted: u64,
    /// The weight of the instances that are neither starting nor spare; 0 with a declared size.
    pub in_use: u64,
    /// Whether instances are missing for another reason than a deployment or scaling in.
    pub has_failures: bool,
    /// Whether the callers can reach the target: its datacenter accepts requests, has updated its mirror since its last
    /// outage, and any mesh gateways on the route are working.
    pub reachable: bool,
    pub evidence: Evidence,
    /// Whether the target's datacenter is lossy, slow or has no leader, or its mirror lags.
    pub is_degraded: bool,
    /// Whether several agents have tested connections to the target's instances, and have failed.
    pub is_blocked: bool,
    /// Whether all agents that test these connections have failed, even if that is too little evidence to skip the target.
    pub has_failed_path: bool,
    /// Whether the target's hold-down time and overflow have ended, because they sent lookups to a failed path.
    pub keeps_lookups: bool,
    /// The percentage of its lookups that the target keeps while errors move the rest away; `None` without
    /// such a move.
    pub errors: Option<u8>,
    /// The percentage of the target's lookups that a drain moves away; 0 without a drain.
    pub drained: u8,
    /// The weight of the target's datacenter in the `weights` of the policy; 0 if it is not listed.
    pub weight: u32,
    /// The percentage of the [`StoredCeiling`] that the leader has stored for the target; `None` if there is
    /// none.
    pub stored: Option<u8>,
    /// Whether the stored ceiling waits for an operator if the return is manual.
    pub awaits_permission: bool,
    /// Whether the cause of the stored ceiling has also moved the lookups of the callers in the target's own datacenter.
    pub has_lost_own_callers: bool,
}

/// Whether the instances of a target are confirmed. For a lost datacenter, only [`TargetStatus::reachable`] matters.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum Evidence {
    #[default]
    Confirmed,
    /// Some or all instances are unconfirmed, and do not count as healthy.
    Missing,
    /// Unconfirmed instances still count as healthy. They keep their lookups, but no return continues.
    Awaited,
}

/// The limits on the lookups of a target, as in the table in the module documentation; `instances`
/// covers the two rows about instances. Each is between 0 (accepts no lookups) and 1 (accepts all),
/// and [`Ceiling::value`] is the lowest.
#[derive(Debug, Clone, Copy, PartialEq)]
pub struct Ceiling {
    pub drain: f64,
    pub reach: f64,
    pub instances: f64,
    pub degraded: f64,
    pub path: f64,
    pub errors: f64,
    pub stored: f64,
    pub evidence: Evidence,
}

impl TargetStatus {
    /// Returns whether the target is reachable and has at least one healthy instance.
    pub fn is_usable(&self) -> bool {
        self.reachable && self.count.healthy > 0
    }

    /// Returns whether the target is reachable and meets `min_healthy`.
    pub fn is_sufficient(&self, policy: &FailoverPolicy) -> bool {
        self.reachable && self.fulfilment(policy) >= 1.0
    }

    /// Returns whether the target may take all its lookups back: it meets both `min_healthy` and `return_healthy`.
    pub fn is_complete(&self, policy: &FailoverPolicy) -> bool {
        self.may_answer(policy) && self.health(policy, self.normal) >= 1.0
    }

    /// Returns whether the ceiling may rise. If the policy does not overflow, enough of the failed instances must have recovered.
    pub fn has_recovered(&self, policy: &FailoverPolicy) -> bool {
        self.may_answer(policy) && (policy.overflows() || self.health(policy, self.counted) >= 1.0)
    }

    /// Returns whether a lower ceiling needs an alert, and an operator if the return is manual.
    pub fn has_failed(&self, policy: &FailoverPolicy) -> bool {
        let is_serious = self.is_below_half() || !self.is_sufficient(policy);
        self.has_failures && (is_serious || policy.returns == ReturnMode::Manual)
    }

    /// Returns whether anything but a drain limits the target, or instances are missing. A target that never had
    /// instances is not impaired.
    pub fn is_impaired(&self, policy: &FailoverPolicy) -> bool {
        let is_empty = self.count.total == 0 && self.normal == 0;
        let is_whole = self.count.healthy == self.count.total
            && self.count.healthy_weight >= self.normal
            && !self.is_degraded
            && Ceiling::of(policy, self).by_condition() == 1.0;
        self.stored.is_some() || !(is_empty || is_whole)
    }

    /// Returns the status that the target would have if all its instances failed.
    pub fn failed(self) -> Self {
        let InstanceCount { total, total_weight, .. } = self.count;
        Self { count: InstanceCount { total, total_weight, ..InstanceCount::default() }, ..self }
    }

    /// Returns the status that the target would have if nothing limited it: reachable, not drained, and at
    /// its normal size. A target without a size has its starting instances.
    pub fn intact(self) -> Self {
        let normal = if self.capacity() > 0 { self.capacity() } else { self.count.total_weight };
        let mean = self.count.total_weight.checked_div(self.count.total as u64).unwrap_or(1);
        let healthy = normal.div_ceil(mean.max(1)) as usize;
        let count = InstanceCount { healthy, healthy_weight: normal, ..self.count };
        let unselected = (self.unselected.1, self.unselected.1);
        let intact = Self { reachable: true, weight: self.weight, ..Self::default() };
        Self { count, unselected, normal, counted: normal, ..intact }
    }

    pub fn with_stored(self, stored: Option<&StoredCeiling>) -> Self {
        let awaits_permission = stored.is_some_and(StoredCeiling::awaits_permission);
        let has_lost_own_callers = stored.is_some_and(|stored| {
            !matches!(stored.cause, CeilingCause::Connection | CeilingCause::Errors)
        });
        let stored = stored.map(|ceiling| ceiling.percent);
        Self { stored, awaits_permission, has_lost_own_callers, ..self }
    }

    /// Returns the status in which instances that warn count as healthy, with their weights for warnings. A weight of 0 says
    /// that they want no traffic.
    pub fn with_warnings(mut self) -> Self {
        let count = &mut self.count;
        if count.available > count.healthy && count.available_weight > count.healthy_weight {
            count.healthy = count.available;
            count.healthy_weight = count.available_weight;
            count.weight_max = count.available_weight_max;
        }
        self
    }

    pub fn needs_permission(&self, policy: &FailoverPolicy) -> bool {
        self.awaits_permission && policy.returns == ReturnMode::Manual
    }

    /// Returns the demand of the callers in the target's datacenter, as a sum of weights. A failure
    /// just after a scale-out does not lower it.
    pub fn demand(&self) -> u64 {
        self.normal.max(self.in_use)
    }

    /// Returns the capacity that the target has if it is intact.
    pub fn capacity(&self) -> u64 {
        self.normal.max(self.count.healthy_weight)
    }

    /// Returns whether the target meets `min_healthy`. With `spill`, one healthy instance is
    /// enough, because the target may be smaller than `min_healthy` by design.
    fn may_answer(&self, policy: &FailoverPolicy) -> bool {
        if policy.mode == FailoverMode::Spill {
            self.is_usable()
        } else {
            self.is_sufficient(policy)
        }
    }

    fn is_below_half(&self) -> bool {
        2 * self.count.healthy_weight < self.counted
    }

    /// Returns how much of `min_healthy` is met: 1 or more if the instances are enough.
    fn fulfilment(&self, policy: &FailoverPolicy) -> f64 {
        if self.count.healthy == 0 {
            return 0.0;
        }
        let healthy = self.count.healthy + self.unselected.0;
        policy.min_healthy.fulfilment(InstanceCount { healthy, ..self.count }, self.counted)
    }

    /// Returns the healthy capacity divided by the capacity that `return_healthy` requires. With a
    /// `size` of 10 and 80 %, a healthy capacity of 6 gives 6 / 8 = 0.75, and one of 10 gives 1.25.
    fn health(&self, policy: &FailoverPolicy, size: u64) -> f64 {
        let required = size * u64::from(policy.return_healthy.0);
        (self.count.healthy_weight * 100) as f64 / required.max(1) as f64
    }
}

impl Ceiling {
    /// Returns the limits that only depend on the target itself. `degraded` is always 1, and `errors`
    /// may be too low: [`ceilings`] corrects them by what the other targets can carry.
    pub fn of(policy: &FailoverPolicy, target: &TargetStatus) -> Self {
        let is_proportional = policy.mode.is_proportional()
            || target.stored.is_some()
            || target.drained == 100
            || (policy.overflows() && target.is_below_half());
        let instances = match target.fulfilment(policy) {
            _ if target.keeps_lookups && target.is_usable() => 1.0,
            fulfilment @ ..1.0 if policy.mode == FailoverMode::Spill => fulfilment,
            ..1.0 => 0.0,
            _ if is_proportional => target.health(policy, target.normal).min(1.0),
            _ => 1.0,
        };

        Self {
            drain: 1.0 - f64::from(target.drained) / 100.0,
            reach: f64::from(target.reachable),
            instances,
            degraded: 1.0,
            path: f64::from(!target.is_blocked),
            errors: f64::from(target.errors.unwrap_or(100)) / 100.0,
            stored: f64::from(target.stored.filter(|_| !target.keeps_lookups).unwrap_or(100))
                / 100.0,
            evidence: target.evidence,
        }
    }

    /// Returns the lowest limit.
    pub fn value(&self) -> f64 {
        self.by_condition().min(self.drain).min(self.stored)
    }

    /// Returns the lowest limit that the present condition of the target causes, without the drain and the stored ceiling.
    pub fn by_condition(&self) -> f64 {
        self.instances.min(self.errors).min(self.by_connection())
    }

    /// Returns the lowest limit that the connection between the callers and the target causes.
    pub fn by_connection(&self) -> f64 {
        self.reach.min(self.degraded).min(self.path)
    }

    /// Returns the reason for the lowest limit; `Waiting` if only the stored ceiling is that low. The result
    /// has no meaning if the ceiling is 1.
    pub fn reason(&self) -> Reason {
        let unless =
            |evidence, reason| if self.evidence == evidence { Reason::Unconfirmed } else { reason };
        let limits = [
            (self.drain, Reason::Drained),
            (self.reach, unless(Evidence::Missing, Reason::Unreachable)),
            (self.instances, unless(Evidence::Missing, Reason::TooFewHealthy)),
            (self.path, Reason::PathFails),
            (self.degraded, unless(Evidence::Awaited, Reason::Degraded)),
            (self.errors, Reason::Errors),
        ];
        let value = self.value();
        let lowest = limits.into_iter().find(|(limit, _)| *limit == value);
        lowest.map_or(Reason::Waiting, |(_, reason)| reason)
    }
}

/// Returns the ceilings of all targets, including the limits that depend on the other targets. `targets[0]`
/// is the requested target.
///
/// A degraded target, or one with errors, still answers, so it keeps the lookups that its substitutes cannot
/// carry. If its normal size is 10, `return_healthy` is 80 %, and the substitute has a capacity of 6, it
/// keeps at least 1 - 6 / 8 = 25 %.
pub fn ceilings(policy: &FailoverPolicy, targets: &[TargetStatus]) -> Vec<Ceiling> {
    let mut ceilings = Vec::from_iter(targets.iter().map(|target| Ceiling::of(policy, target)));
    let own = ceilings.clone();

    let still_answers = |target: &TargetStatus| target.is_degraded || target.errors.is_some();
    for (at, target) in targets.iter().enumerate().filter(|(_, target)| still_answers(target)) {
        let others = targets.iter().zip(&own).enumerate().filter(|(other, _)| *other != at);
        let healthy_weight = carried(policy, others.map(|(_, other)| other));
        let instead =
            TargetStatus { count: InstanceCount { healthy_weight, ..target.count }, ..*target };
        let not_carried = (1.0 - instead.health(policy, target.normal)).max(0.0);
        ceilings[at].errors = ceilings[at].errors.max(not_carried);
        if target.is_degraded {
            ceilings[at].degraded = not_carried;
        }
    }
    ceilings
}

/// Returns the capacity (a sum of weights) that the `others` offer for the lookups of a target that is
/// degraded or has errors; 0 if none of them accepts all lookups.
fn carried<'a>(
    policy: &FailoverPolicy,
    others: impl Iterator<Item = (&'a TargetStatus, &'a Ceiling)>,
) -> u64 {
    let receivers = others.filter(|(_, ceiling)| ceiling.value() > 0.0).map(|(target, ceiling)| {
        (target.count.healthy_weight, ceiling.value() == 1.0 && !target.is_degraded)
    });

    if policy.mode == FailoverMode::ByCapacity {
        return receivers
            .filter(|(_, accepts_all)| *accepts_all)
            .map(|(capacity, _)| capacity)
            .sum();
    }

    // The lookups pass through the targets in order, up to the first that accepts all. Each of these gets
    // some, so the smallest one sets the limit.
    let mut smallest = u64::MAX;
    for (capacity, accepts_all) in receivers {
        smallest = smallest.min(capacity);
        if accepts_all {
            return smallest;
        }
    }
    0
}
