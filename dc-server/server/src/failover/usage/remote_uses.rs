//! The bounded table of what local callers use in other datacenters.
//!
//! The readiness has one finding for each datacenter and kind of use. So when the table is full, the uses that are too rare
//! to count leave first, and then the oldest ones of the kinds with the most entries. A flood of one kind displaces no
//! other kind, and remains a finding itself.
//!
//! A displaced lock is remembered by its session alone, which still tells when it has ended.

use std::{
    cmp::Reverse,
    collections::{BTreeMap, HashMap},
    time::Duration,
};

use api::catalog::Text;
use tokio::time::Instant;
use topology::Datacenter;

use super::{REQUESTS_MIN, RemoteUse, UseKind};

/// Maximum number of remembered uses with a name. More would not fit into a report that people read.
pub(super) const USES_MAX: usize = 4096;

/// Maximum number of sessions whose locks are remembered without their names.
pub(super) const LOCK_SESSIONS_MAX: usize = 2 * USES_MAX;

/// If a use is evicted before it has enough requests to count, the table counts as incomplete for
/// this long after its last request. The use may have been about to count.
pub(super) const RARE_MEMORY: Duration = Duration::from_secs(60);

#[derive(Debug, Default)]
pub(super) struct RemoteUseTable {
    /// For each use: the number of its requests, and when it expires.
    uses: HashMap<RemoteUse, (u32, Instant)>,
    /// The displaced locks, with an empty name, and when they expire.
    lock_sessions: HashMap<RemoteUse, Instant>,
    /// Until when the table may lack uses of a kind in a datacenter.
    pub(super) dropped: BTreeMap<(Datacenter, UseKind), Instant>,
}

impl RemoteUseTable {
    /// Counts a request. Returns whether it has made the use a dependency.
    pub(super) fn record(&mut self, used: RemoteUse, now: Instant) -> bool {
        if self.uses.len() >= USES_MAX && !self.uses.contains_key(&used) {
            self.make_room(now);
        }
        let kind = used.kind;
        let (count, end) = self.uses.entry(used).or_insert((0, now));
        *count = if *end > now { count.saturating_add(1) } else { 1 };
        *end = now + kind.memory();
        *count == kind.requests_min()
    }

    /// Shrinks the table to seven eighths of its limit, so that the next new use does not have to sort again.
    fn make_room(&mut self, now: Instant) {
        self.expire(now);
        let mut newest_first = Vec::from_iter(self.uses.drain());
        newest_first.sort_unstable_by(|one, other| {
            (Reverse(one.1.1), &one.0).cmp(&(Reverse(other.1.1), &other.0))
        });

        let mut counts = BTreeMap::<_, usize>::new();
        let mut ranked = Vec::new();
        for (used, (count, end)) in newest_first {
            let is_rare = count < used.kind.requests_min();
            let newer = counts.entry((is_rare, used.dc.clone(), used.kind)).or_default();
            *newer += 1;
            ranked.push(((is_rare, *newer), used, (count, end)));
        }
        ranked.sort_by_key(|(rank, ..)| *rank);

        for (position, ((is_rare, _), used, (count, end))) in ranked.into_iter().enumerate() {
            if position < USES_MAX * 7 / 8 {
                self.uses.insert(used, (count, end));
            } else if is_rare {
                let until = end.checked_sub(used.kind.memory().saturating_sub(RARE_MEMORY));
                self.note_dropped(used, until.unwrap_or(now), now);
            } else {
                self.displace(used, end, now);
            }
        }
    }

    fn displace(&mut self, used: RemoteUse, end: Instant, now: Instant) {
        let unnamed = RemoteUse { name: Text::default(), ..used };
        let has_room = self.lock_sessions.len() < LOCK_SESSIONS_MAX
            || self.lock_sessions.contains_key(&unnamed);
        if unnamed.kind == UseKind::Lock && has_room {
            let known = self.lock_sessions.entry(unnamed).or_insert(end);
            *known = end.max(*known);
        } else {
            self.note_dropped(unnamed, end, now);
        }
    }

    fn note_dropped(&mut self, used: RemoteUse, until: Instant, now: Instant) {
        if until > now {
            host::metrics::count_overflow("remote_uses");
            let known = self.dropped.entry((used.dc, used.kind)).or_insert(until);
            *known = until.max(*known);
        }
    }

    pub(super) fn expire(&mut self, now: Instant) {
        self.uses.retain(|_, (_, end)| *end > now);
        self.lock_sessions.retain(|_, end| *end > now);
        self.dropped.retain(|_, until| *until > now);
    }

    /// Removes the uses for which `is_over` is true, unless they have had a request after
    /// `known_at`. Returns how many it removed.
    pub(super) fn forget(
        &mut self,
        known_at: Instant,
        is_over: impl Fn(&RemoteUse) -> bool,
    ) -> usize {
        let leaves = |used: &RemoteUse, end: &Instant| {
            *end <= known_at + used.kind.memory() && is_over(used)
        };
        self.uses.extract_if(|used, (_, end)| leaves(used, end)).count()
            + self.lock_sessions.extract_if(|used, end| leaves(used, end)).count()
    }

    /// Returns the uses that have had enough requests to count, and when they expire.
    pub(super) fn dependencies(&self) -> impl Iterator<Item = (&RemoteUse, &Instant)> {
        let counted =
            self.uses.iter().filter(|(used, (count, _))| *count >= used.kind.requests_min());
        counted.map(|(used, (_, end))| (used, end)).chain(&self.lock_sessions)
    }

    pub(super) fn restore(&mut self, dependencies: impl Iterator<Item = (RemoteUse, Instant)>) {
        for (used, end) in dependencies {
            if used.kind == UseKind::Lock && used.name.is_empty() {
                self.lock_sessions.insert(used, end);
            } else {
                self.uses.insert(used, (REQUESTS_MIN, end));
            }
        }
    }
}
