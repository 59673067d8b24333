//! Determines for the leader which tombstones have expired.
//!
//! The state contains indexes, but no times. The leader records the index of the table regularly,
//! and removes the tombstones up to that index after [`TOMBSTONE_TTL`]. A new leader starts over,
//! so a tombstone is kept for at least [`TOMBSTONE_TTL`]. That holds however many there are: a watcher of a
//! prefix that was disconnected only notices a deletion by its tombstone.

use std::{collections::VecDeque, time::Duration};

/// Minimum time that a tombstone is kept, as in Consul.
pub const TOMBSTONE_TTL: Duration = Duration::from_secs(15 * 60);

/// How often the index is recorded, as in Consul.
pub const GRANULARITY: Duration = Duration::from_secs(30);

/// The recorded indexes of the table.
#[derive(Debug, Default)]
pub struct TombstoneReaper {
    history: VecDeque<(Duration, u64)>,
    last_index: u64,
    /// The index up to which tombstones have expired, until they are removed.
    expired: Option<u64>,
}

impl TombstoneReaper {
    /// Records the index of the table, and returns the index up to which tombstones have expired.
    /// Has to be called about every [`GRANULARITY`]. Then there are at most
    /// `TOMBSTONE_TTL / GRANULARITY` records. Returns an expired index again until [`Self::mark_reaped`].
    pub fn tick(&mut self, now: Duration, index: u64) -> Option<u64> {
        while let Some((recorded, upto)) = self.history.front().copied()
            && now.saturating_sub(recorded) >= TOMBSTONE_TTL
        {
            self.expired = Some(upto);
            self.history.pop_front();
        }
        if index != self.last_index {
            self.last_index = index;
            self.history.push_back((now, index));
        }
        self.expired
    }

    /// Records that the expired tombstones were removed.
    pub fn mark_reaped(&mut self) {
        self.expired = None;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_index_is_due_once_after_the_ttl() {
        let mut reaper = TombstoneReaper::default();
        assert_eq!(reaper.tick(Duration::ZERO, 7), None);
        assert_eq!(reaper.tick(GRANULARITY, 7), None);
        assert_eq!(reaper.tick(GRANULARITY * 2, 9), None);
        assert_eq!(reaper.tick(TOMBSTONE_TTL, 9), Some(7));
        reaper.mark_reaped();
        assert_eq!(reaper.tick(TOMBSTONE_TTL + GRANULARITY, 9), None);
        assert_eq!(reaper.tick(TOMBSTONE_TTL + GRANULARITY * 2, 9), Some(9));
        reaper.mark_reaped();
        assert_eq!(reaper.tick(TOMBSTONE_TTL * 3, 9), None);
    }

    #[test]
    fn an_index_stays_due_after_a_failed_removal() {
        let mut reaper = TombstoneReaper::default();
        assert_eq!(reaper.tick(Duration::ZERO, 7), None);
        assert_eq!(reaper.tick(TOMBSTONE_TTL, 7), Some(7));
        assert_eq!(reaper.tick(TOMBSTONE_TTL + GRANULARITY, 7), Some(7));
    }
}
