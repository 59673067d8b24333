//! The size of a target: how many instances it normally has. It stands for the demand of the target's callers. Pure functions.
//!
//! | an instance that | is |
//! | --- | --- |
//! | has been critical since its registration | *starting* |
//! | is not healthy, and was not either when the healthy ones last reached the size, or the number left by scaling in | *spare* |
//! | is registered, and neither starting nor spare | *counted* |
//!
//! The size rises to a number of instances that have been healthy for [`GROWTH_TIME`], so that the second set of a blue-green
//! deployment does not double it. It falls to the counted instances when they have been fewer for `scale_in_delay`, because a
//! scheduler may deregister crashed instances before a check notices.
//!
//! Every server applies the present count to the stored size ([`present`]), so a failure moves lookups at once. Only the leader
//! changes the size ([`SizeTimers`]).

use std::time::Duration;

use api::failover_policy::InstanceCount;
use state::sizes::TargetSize;

/// How long additional instances must be healthy before the size rises. It is longer than the overlap of most deployments.
const GROWTH_TIME: Duration = Duration::from_secs(10 * 60);

/// A new target has finished starting when no instance has been added for this long. Later
/// instances may be the surge of a rolling update.
const START_GAP: Duration = Duration::from_secs(60);

/// A size as sums of the present weights of the instances.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct WeightedSize {
    /// The size, or the healthy instances if they are more.
    pub(crate) normal: u64,
    /// The counted instances. `healthy <= counted <= normal`.
    pub(crate) counted: u64,
}

/// The timers of one target. They restart when the leader changes.
#[derive(Debug, Default)]
pub(crate) struct SizeTimers {
    /// Until this time, the target counts as new, and its size rises without delay.
    new_until: Option<Duration>,
    /// Numbers above the size, in ascending order, each with the time since which that many instances have been healthy.
    levels: Vec<(u64, Duration)>,
    /// When the size falls, unless the counted instances reach it before.
    falls_at: Option<Duration>,
}

/// Returns the size of a target without a record. At most `failed_max` of its failed instances count.
pub(crate) fn first(count: InstanceCount, failed_max: u64) -> TargetSize {
    let failed = count.failed() as u64;
    let spare = failed.saturating_sub(failed_max);
    let instances = count.healthy as u64 + failed - spare;
    present(TargetSize { instances, spare, ..TargetSize::default() }, count)
}

/// Returns the stored size with the spare instances and the weights of `count`.
///
/// Example: a target of size 10 is scaled in to 2. Two new instances pass, and the two old ones are switched off but stay
/// registered. They are spare, because the target needs only 2.
pub(crate) fn present(stored: TargetSize, count: InstanceCount) -> TargetSize {
    let healthy = count.healthy as u64;
    let failed = count.failed() as u64;
    let still_spare = stored.spare.min(failed);
    let gone = stored.instances.saturating_sub(healthy + failed - still_spare);
    let removed = if healthy >= stored.instances { 0 } else { stored.removed.max(gone) };

    // Removing all instances is never a deliberate scale-in, so an emptied target still needs its whole size.
    let needed = stored.instances - if removed < stored.instances { removed } else { 0 };
    let spare = if healthy >= needed { failed } else { still_spare };
    resized(TargetSize { spare, removed, ..stored }, stored.instances, count)
}

/// Returns the size after `causeway failover return`: the healthy instances. If they are less than half of the registered ones,
/// the others may be about to start, so only the deregistered ones are given up.
pub(crate) fn accepted(size: TargetSize, count: InstanceCount) -> TargetSize {
    let healthy = count.healthy as u64;
    let registered = (count.total as u64).saturating_sub(size.spare);
    let instances =
        if 2 * healthy >= registered { healthy } else { registered.min(size.instances) };
    present(resized(size, instances, count), count)
}

/// Returns how many instances the target lacks because they have failed. `size` is a [`present`] one.
pub(crate) fn failed(size: TargetSize, count: InstanceCount) -> u64 {
    (count.failed() as u64).saturating_sub(size.spare).min(missing(size, count))
}

/// Returns how many healthy instances the target lacks.
pub(crate) fn missing(size: TargetSize, count: InstanceCount) -> u64 {
    size.instances.saturating_sub(count.healthy as u64)
}

/// Returns the weights of a [`present`] size.
///
/// Example: the size is 5, with a weight of 20. One instance of weight 4 is healthy, two of weight 1 have failed, and two are
/// gone. Then 4 + 2 = 6 is counted, and 20 is normal.
pub(crate) fn weighted(size: TargetSize, count: InstanceCount) -> WeightedSize {
    let failed = failed(size, count);
    let counted = weight_with_failed(count, failed);
    let gone = missing(size, count) - failed;
    WeightedSize {
        normal: if gone == 0 { counted } else { size.weight.max(counted + gone) },
        counted,
    }
}

/// Returns the weight of the instances that are neither starting nor spare. After growth, it exceeds the [`present`] size.
pub(crate) fn in_use(size: TargetSize, count: InstanceCount) -> u64 {
    weight_with_failed(count, (count.failed() as u64).saturating_sub(size.spare))
}

/// Returns the weight of the healthy instances and of `failed` others.
fn weight_with_failed(count: InstanceCount, failed: u64) -> u64 {
    let failed_weight = count.total_weight - count.healthy_weight - count.starting_weight;
    count.healthy_weight + failed * failed_weight / count.failed().max(1) as u64
}

fn resized(size: TargetSize, instances: u64, count: InstanceCount) -> TargetSize {
    // The remaining instances say nothing about the weights of the ones that are gone.
    let failed = (count.failed() as u64).saturating_sub(size.spare);
    let counted = count.healthy as u64 + failed;
    let weight = if counted >= instances || size.weight == 0 {
        instances * weight_with_failed(count, failed) / counted.max(1)
    } else {
        instances * size.weight / size.instances.max(1)
    };
    let removed = if instances == size.instances { size.removed } else { 0 };
    TargetSize { instances, weight, removed, ..size }
}

impl SizeTimers {
    /// Begins the time in which the size of a new target rises at once: its first instances rarely start together.
    pub(crate) fn begin_new_target(&mut self, now: Duration) {
        self.new_until = Some(now + START_GAP);
    }

    /// Returns the size at `now`. `size` is the [`present`] one. `scale_in_delay` is `None` while the target gets no lookups, and
    /// so has no reason to grow back. Call it when the count changes, and at [`Self::next_check`].
    pub(crate) fn settle(
        &mut self,
        size: TargetSize,
        count: InstanceCount,
        scale_in_delay: Option<Duration>,
        now: Duration,
    ) -> TargetSize {
        let healthy = count.healthy as u64;
        let mut instances = size.instances.max(self.lasting_level(healthy, now));
        self.levels.retain(|(level, _)| *level > instances);
        if self.new_until.is_some() && instances > size.instances {
            self.begin_new_target(now);
        }

        let counted = healthy + failed(size, count);
        let delay = scale_in_delay.filter(|_| counted < instances);
        self.falls_at = delay.map(|delay| self.falls_at.unwrap_or(now.saturating_add(delay)));
        if self.falls_at.take_if(|at| *at <= now).is_some() {
            instances = counted;
        }
        present(resized(size, instances, count), count)
    }

    /// Returns when the size may change by itself; `None` if these timers can be dropped.
    pub(crate) fn next_check(&self) -> Option<Duration> {
        let rises_at = self.levels.first().map(|(_, since)| *since + GROWTH_TIME);
        [self.new_until, rises_at, self.falls_at].into_iter().flatten().min()
    }

    /// Notes the present number of healthy instances, and returns the highest number that has lasted long enough.
    fn lasting_level(&mut self, healthy: u64, now: Duration) -> u64 {
        self.new_until.take_if(|end| *end <= now);
        if self.new_until.is_some() {
            return healthy;
        }

        let reached = self.levels.iter().find(|(level, _)| *level >= healthy);
        let since = reached.map_or(now, |(_, since)| *since);
        self.levels.retain(|(level, _)| *level < healthy);
        self.levels.push((healthy, since));
        let lasting = self.levels.iter().rfind(|(_, since)| *since + GROWTH_TIME <= now);
        lasting.map_or(0, |(level, _)| *level)
    }
}

#[cfg(test)]
mod tests;
