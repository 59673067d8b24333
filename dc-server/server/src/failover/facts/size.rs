//! The normal size of a target: its healthy instances and the missing ones, as a sum of weights. It stands for the demand
//! of the target's callers. Pure functions.
//!
//! | an instance | counts as missing |
//! | --- | --- |
//! | has never passed | no |
//! | has passed, and fails | until it passes again, or a new instance replaces it |
//! | has failed, and was deregistered | the same, for at most [`LOST_TIME`] |
//! | was deregistered while passing | only under proportional policies, for `scale_in_delay`. The last one counts as failed |
//! | has a lower weight than before | no |
//! | has only been seen unconfirmed, as after a rebuild | like one that was deregistered while passing, and is expected back |
//! | had passed according to the backup of a rebuilt datacenter, and fails | like one that has passed here |
//!
//! The new instance may also come first, as in a blue-green deployment.
//!
//! Scaling in looks like the start of a clean shutdown. The difference shows if the target is drained or empty within
//! [`LOST_TIME`]. Its callers are then assumed to ask as much as before ([`earlier`]), which limits their return.
//!
//! Every server computes the present size from the stored one and the catalog ([`follow`]), so a failure moves lookups
//! at once. The leader lets entries expire ([`SizeTimers`]), and stores the result.

use std::{collections::VecDeque, time::Duration};

use api::failover_policy::{FailoverPolicy, InstanceCount};
use state::sizes::{Amount, TargetSize};

/// How long a failed instance counts after its deregistration, and the longest that an added instance may replace one
/// that fails. This is longer than most deployments pause, and than a scheduler needs to replace instances.
pub(crate) const LOST_TIME: Duration = Duration::from_secs(10 * 60);

/// How long an added instance may replace one that is deregistered while passing.
const ADDED_TIME: Duration = Duration::from_secs(24 * 60 * 60);

/// Instances that follow a size which has lasted less than this belong to the same deployment, and replace nothing.
const STEADY_MIN: Duration = Duration::from_secs(5);

/// An instance that follows a removal within this time probably takes the place of the removed one, as in a rolling deployment.
/// It may only replace a failing instance for as long as that gap has lasted.
const GAP_MAX: Duration = Duration::from_secs(60);

/// When the entries of a size expire. Only the leader has these timers, and a new leader begins them again.
#[derive(Debug, Default)]
pub(crate) struct SizeTimers {
    lost: Deadlines,
    left: Deadlines,
    stopped: Deadlines,
    added: Deadlines,
    just_added: Deadlines,
    /// Since when the target has had its size, without the instances that were just added; `None` if that is long ago.
    steady_since: Option<Duration>,
    /// When the target has last grown, unless that size has settled.
    grown_at: Option<Duration>,
    /// When the target has last shrunk, unless that is longer ago than [`GAP_MAX`].
    shrunk_at: Option<Duration>,
}

/// Numbers of instances with the time at which they expire, the oldest first.
#[derive(Debug, Default)]
struct Deadlines(VecDeque<(u64, Duration)>);

/// Returns the size of a target that has not been observed before. At most `failed` of its unhealthy instances are known
/// to have passed.
pub(crate) fn first(count: InstanceCount, failed: u64) -> TargetSize {
    let (healthy, unhealthy) = amounts(count);
    let failed = failed.min(unhealthy.instances);
    let size =
        TargetSize { healthy, unhealthy, newest: count.newest, failed, ..TargetSize::default() };
    expect_unconfirmed(size, count)
}

/// Returns the lowest create index of the instances that count as registered after `before` was observed; `None` if there
/// are none.
///
/// The oldest instances never count as new. A restore gives all instances the same new index, but they are still the ones
/// that were observed, and their failures must not be forgotten.
pub(crate) fn first_new_index(before: TargetSize, count: InstanceCount) -> Option<u64> {
    let known = before.newest.max(count.oldest);
    (count.newest > known).then_some(known + 1)
}

/// Returns the updated size of a target. `count` has all current instances, and `new` only the instances from
/// [`first_new_index`] on.
///
/// The numbers tell what has happened to the earlier instances. If four fewer are healthy and one fewer is registered,
/// one has left while passing, and three have failed.
pub(crate) fn follow(before: TargetSize, count: InstanceCount, new: InstanceCount) -> TargetSize {
    let (healthy, unhealthy) = amounts(count);
    let (new_healthy, new_unhealthy) = amounts(new);
    let still_healthy = healthy.minus(new_healthy);
    let still_registered = still_healthy.plus(unhealthy.minus(new_unhealthy));
    let removed = before.healthy.plus(before.unhealthy).minus(still_registered).instances;
    let no_longer_healthy = before.healthy.minus(still_healthy);
    let leaving = no_longer_healthy.part(removed);
    let failing = no_longer_healthy.instances - leaving.instances;
    let failed_and_removed = before.unhealthy.part(before.failed.min(removed - leaving.instances));

    // Instances that were added lately replace older ones that go. If that does not only undo a growth, the size is as
    // short as before they came. A replacement takes an old and a new instance, so it explains at most half of the failures
    // of an outage: after scaling from 2 to 30, the 28 new instances cannot all stand in for each other.
    let most_replaced = if failing > 0 { before.healthy.instances / 2 } else { u64::MAX };
    let replacements = before.just_added.min(most_replaced);
    let replaced = replacements.min(failing);
    let gone = leaving.plus(no_longer_healthy.part(replaced));
    let mut size = TargetSize {
        healthy,
        unhealthy,
        // The index only rises with new instances, so that a restore does not change the records of all services.
        newest: if new.total > 0 { count.newest } else { before.newest.min(count.newest) },
        failed: before.failed - failed_and_removed.instances + failing - replaced,
        lost: before.lost.plus(failed_and_removed),
        left: before.left.plus(gone.part(gone.instances.saturating_sub(before.added))),
        added: before.added.saturating_sub(gone.instances),
        just_added: replacements.saturating_sub(gone.instances),
        stopped: before.stopped + leaving.instances,
        awaits_stopped: before.awaits_stopped,
        in_backup: before.in_backup,
    };

    // Instances that begin to pass replace missing ones. The rest is growth.
    let gained = new_healthy.instances + still_healthy.minus(before.healthy).instances;
    let after_failed = gained.saturating_sub(size.failed);
    let after_lost = after_failed.saturating_sub(size.lost.instances);
    let growth = after_lost.saturating_sub(size.left.instances);
    size.failed = size.failed.saturating_sub(gained).min(unhealthy.instances);
    size.lost = size.lost.minus(size.lost.part(after_failed));
    size.left = size.left.minus(size.left.part(after_lost));
    size.stopped = size.stopped.saturating_sub(after_lost);
    if !before.healthy.is_empty() {
        size.added = (size.added + growth).min(healthy.instances);
        size.just_added = (size.just_added + after_lost).min(healthy.instances);
    }

    if healthy.is_empty() && !before.healthy.is_empty() && !size.has_failed() {
        size.lost = before.healthy.part(1);
        size.left = size.left.minus(size.left.part(1));
        size.stopped = size.stopped.saturating_sub(1);
    }
    size = recall_failures(size, count);
    size.awaits_stopped &= size.stopped > 0;
    debug_assert!(size.failed <= size.unhealthy.instances, "only unhealthy instances have failed");
    expect_unconfirmed(size, count)
}

/// Counts the unhealthy instances of a rebuilt datacenter as failed, as far as they had passed according to its backup.
/// With four in the backup, one healthy and five unhealthy instances, three have failed. Instances that are no longer
/// registered do not count, because the service may have been scaled in since the backup.
fn recall_failures(size: TargetSize, count: InstanceCount) -> TargetSize {
    let unconfirmed = count.unconfirmed as u64;
    if size.healthy.is_empty() && unconfirmed > 0 {
        // The check results may still be the ones of the backup.
        return size;
    }

    let known = size.healthy.instances + unconfirmed + size.failed + size.lost.instances;
    let unexplained = size.unhealthy.instances.saturating_sub(unconfirmed + size.failed);
    let recalled = unexplained.min(size.in_backup.saturating_sub(known));
    TargetSize {
        failed: size.failed + recalled,
        stopped: size.stopped.saturating_sub(recalled),
        in_backup: if unconfirmed > 0 { size.in_backup } else { 0 },
        ..size
    }
}

/// A rebuilt datacenter knows its instances only from the backup. They have run before, so their start is no first deployment.
/// Only one counts as failed, because the service may have been scaled in since the backup.
fn expect_unconfirmed(size: TargetSize, count: InstanceCount) -> TargetSize {
    if count.unconfirmed == 0 || !size.healthy.is_empty() || size.has_failed() {
        return size;
    }
    let stopped = size.stopped.max(count.unconfirmed as u64 - 1);
    TargetSize { lost: size.unhealthy.part(1), stopped, awaits_stopped: stopped > 0, ..size }
}

/// Returns the normal size as a number of instances and the sum of their weights.
pub(crate) fn normal(size: TargetSize, policy: &FailoverPolicy) -> Amount {
    let left = if policy.mode.is_proportional() { size.left } else { Amount::default() };
    size.healthy.plus(size.unhealthy.part(size.failed)).plus(size.lost).plus(left)
}

/// Returns the size of a target before its instances were stopped cleanly, at the mean weight in `count`; 0 unless these
/// instances are expected back.
pub(crate) fn earlier(size: TargetSize, count: InstanceCount) -> u64 {
    let instances = size.healthy.instances + size.failed + size.lost.instances + size.stopped;
    let registered = Amount { instances: count.total as u64, weight: count.total_weight };
    let known = if registered.is_empty() { size.lost } else { registered };
    u64::from(size.awaits_stopped) * instances * known.weight / known.instances.max(1)
}

/// Returns the size without the instances that are no longer registered.
pub(crate) fn registered(size: TargetSize) -> TargetSize {
    TargetSize {
        lost: Amount::default(),
        left: Amount::default(),
        stopped: 0,
        awaits_stopped: false,
        in_backup: 0,
        ..size
    }
}

/// Returns the healthy and the unhealthy instances.
fn amounts(count: InstanceCount) -> (Amount, Amount) {
    let healthy = Amount { instances: count.healthy as u64, weight: count.healthy_weight };
    let all = Amount { instances: count.total as u64, weight: count.total_weight };
    (healthy, all.minus(healthy))
}

impl SizeTimers {
    /// Returns the size without the entries that have expired at `now`. `stored` is the size at the previous call, or in the
    /// record. Call it when the size changes, and at [`Self::next_check`].
    pub(crate) fn expire(
        &mut self,
        stored: Option<TargetSize>,
        mut size: TargetSize,
        policy: &FailoverPolicy,
        now: Duration,
    ) -> TargetSize {
        if stored.is_none_or(|stored| stored.healthy.is_empty()) && !size.healthy.is_empty() {
            self.steady_since = Some(now);
        }
        let has_grown = stored.is_some_and(|stored| size.added > stored.added);
        let steady_for = self.steady_since.map_or(LOST_TIME, |since| LOST_TIME.min(now - since));
        let has_shrunk = stored.is_some_and(|stored| size.left.instances > stored.left.instances);
        self.shrunk_at =
            if has_shrunk { Some(now) } else { self.shrunk_at.filter(|at| now < *at + GAP_MAX) };
        let replaces_for = self.shrunk_at.map_or(steady_for, |at| steady_for.min(now - at));

        // A larger size counts against failures when it has lasted as long as the one before it.
        let added_time = if steady_for < STEADY_MIN { Duration::ZERO } else { ADDED_TIME };
        let just_added = size.just_added;
        size.added = self.added.remaining(size.added, added_time, now);
        size.just_added = self.just_added.remaining(just_added, replaces_for, now);
        if size.just_added < just_added {
            self.steady_since = self.steady_since.max(self.grown_at.take());
        }
        if has_grown {
            self.grown_at = Some(now);
        }
        self.steady_since = self.steady_since.filter(|since| now < *since + LOST_TIME);

        // However long an outage lasts, the first instance that starts does not get the lookups of all.
        if size.healthy.is_empty() {
            self.lost = Deadlines::default();
        } else {
            size.lost = size.lost.part(self.lost.remaining(size.lost.instances, LOST_TIME, now));
        }
        let left_time =
            if policy.mode.is_proportional() { policy.scale_in_delay } else { Duration::ZERO };
        size.left = size.left.part(self.left.remaining(size.left.instances, left_time, now));
        size
    }

    /// Returns the size without the stopped instances that are no longer expected back. Their time only runs while the target
    /// can get lookups, because it has no reason to grow before.
    pub(crate) fn expire_stopped(
        &mut self,
        size: TargetSize,
        is_drained: bool,
        now: Duration,
    ) -> TargetSize {
        if is_drained || size.healthy.is_empty() {
            self.stopped = Deadlines::default();
            return size;
        }
        let stopped = self.stopped.remaining(size.stopped, LOST_TIME, now);
        TargetSize { stopped, awaits_stopped: size.awaits_stopped && stopped > 0, ..size }
    }

    /// Returns when the next entry expires; `None` if these timers can be dropped.
    pub(crate) fn next_check(&self) -> Option<Duration> {
        let all = [&self.lost, &self.left, &self.stopped, &self.added, &self.just_added];
        let deadlines =
            all.into_iter().flat_map(|deadlines| &deadlines.0).map(|(_, deadline)| *deadline);
        let settled = self.steady_since.map(|since| since + LOST_TIME);
        deadlines.chain(settled).chain(self.shrunk_at.map(|at| at + GAP_MAX)).min()
    }
}

impl Deadlines {
    /// Returns how many of the `instances` have not expired. Those that are new since the last call get `lifetime`. If
    /// there are fewer than before, the newest ones are gone, so that a size that keeps changing settles too.
    fn remaining(&mut self, instances: u64, lifetime: Duration, now: Duration) -> u64 {
        let mut unknown = instances;
        for (known, _) in &mut self.0 {
            *known = unknown.min(*known);
            unknown -= *known;
        }
        self.0.extend((unknown > 0).then(|| (unknown, now.saturating_add(lifetime))));
        self.0.retain(|(known, deadline)| *known > 0 && *deadline > now);
        self.0.iter().map(|(known, _)| known).sum()
    }
}

#[cfg(test)]
mod tests;
