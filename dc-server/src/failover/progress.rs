//! Decides how the failover of a service continues: when lookups leave a target for longer than a
//! moment, and how they return. Pure functions, called by the leader ([`crate::failover::task`]).
//!
//! ```text
//! too few instances ──▶ another target answers
//!                            │  enough instances again: 80 % of those before the failover
//!                            ▼
//!                       hold-down time ──▶ lookups return in steps ──▶ done
//! ```
//!
//! If the instances become too few again, all lookups leave immediately, and the hold-down time starts
//! again. If a service was made smaller in the meantime, all its instances are enough after a while.

use std::time::Duration;

use api::{
    catalog::Text,
    failover_policy::{FailoverPolicy, InstanceCount, ReturnMode},
};
use state::failovers::{ReturningLookups, ServiceFailover};

use super::decision::{
    Candidate,
    shares::{Grade, TargetStatus, grade},
};

/// Number of steps in which lookups return.
const STEPS: u32 = 10;

/// How long the number of instances must be unchanged, and all of them healthy, until it counts as the
/// new size of the service. Longer than most deployments pause.
const SIZE_SETTLED: Duration = Duration::from_secs(10 * 60);

/// How often to check whether a person has permitted the return.
const PERMISSION_CHECK: Duration = Duration::from_secs(1);

/// A target with its name in the record of the failover.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct NamedTarget {
    pub name: Text,
    pub status: TargetStatus,
    /// The highest number of healthy instances in the last minutes.
    pub healthy_before: u32,
}

/// What the leader remembers of a service between two checks.
#[derive(Debug, Clone, Default)]
pub struct ProgressMemory {
    /// The better target that is ready, when its lookups begin to return, and the steps that were taken
    /// until then.
    ready: Option<(Text, Duration, u32)>,
    /// The last number of instances of the better target, and since when.
    size: Option<(InstanceCount, Duration)>,
    /// When to check the service again although nothing has changed.
    pub next_check: Option<Duration>,
}

impl ProgressMemory {
    fn check_at(&mut self, at: Duration) {
        self.next_check = Some(self.next_check.map_or(at, |known| known.min(at)));
    }
}

/// Returns the failover of a service at time `now`; `None` if the requested target answers, which is
/// the first one. There is at least one target.
pub fn advance(
    policy: &FailoverPolicy,
    targets: &[NamedTarget],
    known: Option<&ServiceFailover>,
    memory: &mut ProgressMemory,
    now: Duration,
) -> Option<ServiceFailover> {
    if let Some(known) = known.filter(|known| known.ignores_checks) {
        let has_ended = known.may_return || is_ready(policy, &targets[0], known, memory, now);
        return (!has_ended).then(|| known.clone());
    }
    if policy.spill {
        return None;
    }
    let is_sufficient = |target: &&NamedTarget| grade(policy, &target.status) == Grade::Sufficient;
    let Some(first) = targets.iter().find(is_sufficient) else { return known.cloned() };
    // A drained target may be stopped in part. Its lookups then return as after a failure.
    let is_complete = |NamedTarget { status, healthy_before, .. }: &&NamedTarget| {
        let is_stopped =
            status.drained > 0 && is_short(policy, status.count.healthy, *healthy_before);
        !status.is_recovering && !is_stopped
    };
    let current = known.and_then(|known| targets.iter().find(|it| it.name == known.target));
    // The target after a drained one already has its lookups. Their return continues from there.
    if let Some((known, stopped)) =
        known.zip(current.filter(|it| it.status.drained == 100 && !is_sufficient(it)))
    {
        let later = targets.iter().skip_while(|it| it.name != stopped.name).filter(is_sufficient);
        if let Some(successor) = later.filter(|it| it.status.drained == 0).find(is_complete) {
            let left = leave(targets, successor, Some(known), &mut ProgressMemory::default())?;
            let (returning, may_return) = (known.returning.clone(), known.may_return);
            memory.check_at(now + PERMISSION_CHECK);
            return Some(ServiceFailover { returning, may_return, ..left });
        }
    }
    let Some((known, current)) = known.zip(current.filter(is_sufficient)) else {
        return match targets.iter().filter(is_sufficient).find(is_complete) {
            Some(best) => leave(targets, best, known, memory),
            // The few instances that are back answer until a target is complete.
            None => known.cloned(),
        };
    };
    // Without a complete one, the first may be complete because the service was made smaller.
    let best =
        better_than(targets, current).filter(is_sufficient).find(is_complete).unwrap_or(first);
    // The order of preference may have changed.
    if best.name == current.name {
        memory.ready = None;
        // A target that is only less preferred than before is no reason for a record.
        let is_missed = |name: &Text| match targets.iter().find(|it| it.name == *name) {
            Some(it) => it.status.is_degraded || !is_sufficient(&it) || !is_complete(&it),
            None => !known.may_return,
        };
        let left = known.left.iter().filter(|(name, _)| is_missed(name)).cloned().collect();
        return record(targets, ServiceFailover { returning: None, left, ..known.clone() });
    }
    let percent = returned_percent(policy, best, known, memory, now);
    if percent < 100 {
        let returning = ReturningLookups { target: best.name.clone(), percent };
        let returning = Some(returning).filter(|_| percent > 0);
        return Some(ServiceFailover { returning, ..known.clone() });
    }
    *memory = ProgressMemory::default();
    let is_better = |name: &Text| better_than(targets, best).any(|it| it.name == *name);
    let left = known.left.iter().filter(|(name, _)| is_better(name)).cloned().collect();
    record(targets, ServiceFailover { target: best.name.clone(), left, ..Default::default() })
}

fn better_than<'a>(
    targets: &'a [NamedTarget],
    target: &'a NamedTarget,
) -> impl Iterator<Item = &'a NamedTarget> {
    targets.iter().take_while(|it| it.name != target.name)
}

/// Returns `None` if there is nothing to return to.
fn record(targets: &[NamedTarget], failover: ServiceFailover) -> Option<ServiceFailover> {
    Some(failover).filter(|it| it.target != targets[0].name && !it.left.is_empty())
}

/// Lookups move to the best target at once, because the previous one has too few instances.
fn leave(
    targets: &[NamedTarget],
    best: &NamedTarget,
    known: Option<&ServiceFailover>,
    memory: &mut ProgressMemory,
) -> Option<ServiceFailover> {
    memory.ready = None;
    let mut left = known.map(|known| known.left.clone()).unwrap_or_default();
    left.retain(|(name, _)| *name != best.name);
    // Lookups have not left a datacenter in which the service does not run.
    let has_existed = |it: &&NamedTarget| it.healthy_before > 0 || it.status.count.total > 0;
    for target in better_than(targets, best).filter(has_existed) {
        if !left.iter().any(|(name, _)| *name == target.name) {
            left.push((target.name.clone(), target.healthy_before));
        }
    }
    record(targets, ServiceFailover { target: best.name.clone(), left, ..Default::default() })
}

/// Returns the percentage of the lookups that `better` answers again.
fn returned_percent(
    policy: &FailoverPolicy,
    better: &NamedTarget,
    known: &ServiceFailover,
    memory: &mut ProgressMemory,
    now: Duration,
) -> u8 {
    if !is_ready(policy, better, known, memory, now) {
        memory.ready = None;
        return 0;
    }
    if policy.returns == ReturnMode::Manual && !known.may_return {
        memory.ready = None;
        memory.check_at(now + PERMISSION_CHECK);
        return 0;
    }
    let step = policy.return_over() / STEPS;
    let (begins, taken) = match &memory.ready {
        Some((name, begins, taken)) if *name == better.name => (*begins, *taken),
        // Another leader has begun.
        _ => match known.returning.as_ref().filter(|returning| returning.target == better.name) {
            Some(returning) => (now, u32::from(returning.percent) * STEPS / 100),
            None => (now + policy.hold_down, 1),
        },
    };
    memory.ready = Some((better.name.clone(), begins, taken));
    let Some(elapsed) = now.checked_sub(begins) else {
        memory.check_at(begins);
        return 0;
    };
    memory.check_at(now + step);
    let later = elapsed.as_millis().checked_div(step.as_millis()).unwrap_or(u128::from(STEPS));
    let steps = u128::from(taken) + later;
    (steps.min(u128::from(STEPS)) * 100 / u128::from(STEPS)) as u8
}

/// Returns whether lookups have left a target, and most of its instances are not back yet.
pub fn is_recovering(
    policy: &FailoverPolicy,
    known: Option<&ServiceFailover>,
    name: &Text,
    healthy: usize,
) -> bool {
    let left = known.and_then(|known| known.left.iter().find(|(left, _)| left == name));
    left.is_some_and(|(_, before)| is_short(policy, healthy, *before))
}

fn is_short(policy: &FailoverPolicy, healthy: usize, before: u32) -> bool {
    healthy * 100 < before as usize * usize::from(policy.return_healthy.0)
}

/// Returns how many instances of a target must be healthy for lookups to return.
pub fn required_healthy(
    policy: &FailoverPolicy,
    known: &ServiceFailover,
    name: &Text,
    count: InstanceCount,
) -> usize {
    let before = known.left.iter().find(|(left, _)| left == name).map_or(0, |it| it.1);
    // Without an earlier number, the registered instances are those that are expected.
    let expected = if before == 0 { count.total } else { before as usize };
    let required = (expected * usize::from(policy.return_healthy.0)).div_ceil(100);
    required.max(policy.min_healthy.missing(InstanceCount { healthy: 0, ..count }))
}

/// Returns the record after an operator has permitted the return. If a service was made smaller, its
/// present size counts. Nothing returns to a reachable target from which it was removed.
pub fn permit_return(known: &ServiceFailover, targets: &[Candidate]) -> ServiceFailover {
    let resize = |(name, before): &(Text, u32)| {
        let status = targets.iter().find(|it| it.name == *name).map(|it| it.status);
        let size = match status {
            Some(status) if status.count.total > 0 => {
                u32::try_from(status.count.total).map_or(*before, |total| total.min(*before))
            }
            Some(status) if status.reachable && !known.ignores_checks => return None,
            _ => *before,
        };
        Some((name.clone(), size))
    };
    ServiceFailover {
        may_return: true,
        left: known.left.iter().filter_map(resize).collect(),
        ..known.clone()
    }
}

/// Returns whether a target has enough healthy instances for lookups to return.
fn is_ready(
    policy: &FailoverPolicy,
    target: &NamedTarget,
    known: &ServiceFailover,
    memory: &mut ProgressMemory,
    now: Duration,
) -> bool {
    let count = target.status.count;
    let since = match memory.size {
        Some((size, since)) if size == count => since,
        _ => now,
    };
    memory.size = Some((count, since));
    let required = required_healthy(policy, known, &target.name, count);
    let is_settled = count.healthy == count.total && now >= since + SIZE_SETTLED;
    let is_ready = count.healthy >= required || is_settled;
    if !is_ready && now < since + SIZE_SETTLED {
        memory.check_at(since + SIZE_SETTLED);
    }
    is_ready
}

#[cfg(test)]
mod tests;
