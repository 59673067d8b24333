//! Determines for the leader which tombstones have expired.
//!
//! The state contains indexes, but no times. The leader records the index of the table regularly,
//! and removes the tombstones up to that index after [`TOMBSTONE_TTL`]. A new leader starts over,
//! so a tombstone is kept for at least [`TOMBSTONE_TTL`]. Above [`TOMBSTONES_MAX`], it is only kept for
//! [`TOMBSTONE_TTL_MIN`], so that short-lived keys do not fill the memory and the snapshots.

use std::{collections::VecDeque, time::Duration};

/// How long a tombstone is usually kept, as in Consul.
pub const TOMBSTONE_TTL: Duration = Duration::from_secs(15 * 60);

/// Minimum time that a tombstone is kept. A watcher or a mirror that is between two requests still has to see the deletion.
pub const TOMBSTONE_TTL_MIN: Duration = Duration::from_secs(60);

/// The number of tombstones above which they expire early. They take about 2 MiB.
pub const TOMBSTONES_MAX: usize = 8192;

/// How often the index is recorded, as in Consul.
pub const GRANULARITY: Duration = Duration::from_secs(30);

/// The recorded indexes of the table.
#[derive(Debug, Default)]
pub struct TombstoneReaper {
    history: VecDeque<(Duration, u64)>,
    last_index: u64,
}

impl TombstoneReaper {
    /// Records the index of the table, and returns the index up to which tombstones have expired.
    /// Has to be called about every [`GRANULARITY`]. Then there are at most
    /// `TOMBSTONE_TTL / GRANULARITY` records. `tombstones` is their present number.
    pub fn tick(&mut self, now: Duration, index: u64, tombstones: usize) -> Option<u64> {
        let ttl = if tombstones > TOMBSTONES_MAX { TOMBSTONE_TTL_MIN } else { TOMBSTONE_TTL };
        let mut expired = None;
        while let Some((recorded, upto)) = self.history.front().copied()
            && now.saturating_sub(recorded) >= ttl
        {
            expired = Some(upto);
            self.history.pop_front();
        }
        if index != self.last_index {
            self.last_index = index;
            self.history.push_back((now, index));
        }
        expired
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_index_is_due_once_after_the_ttl() {
        let mut reaper = TombstoneReaper::default();
        assert_eq!(reaper.tick(Duration::ZERO, 7, 1), None);
        assert_eq!(reaper.tick(GRANULARITY, 7, 1), None);
        assert_eq!(reaper.tick(GRANULARITY * 2, 9, 1), None);
        assert_eq!(reaper.tick(TOMBSTONE_TTL, 9, 1), Some(7));
        assert_eq!(reaper.tick(TOMBSTONE_TTL + GRANULARITY, 9, 1), None);
        assert_eq!(reaper.tick(TOMBSTONE_TTL + GRANULARITY * 2, 9, 1), Some(9));
        assert_eq!(reaper.tick(TOMBSTONE_TTL * 3, 9, 1), None);
    }

    #[test]
    fn too_many_tombstones_expire_early_except_for_the_latest() {
        let mut reaper = TombstoneReaper::default();
        let many = 2 * TOMBSTONES_MAX;
        assert_eq!(reaper.tick(Duration::ZERO, 7, many), None);
        assert_eq!(reaper.tick(GRANULARITY, 8, many), None);
        assert_eq!(reaper.tick(TOMBSTONE_TTL_MIN, 9, many), Some(7));
        assert_eq!(reaper.tick(TOMBSTONE_TTL_MIN * 2, 9, TOMBSTONES_MAX), None);
    }
}
