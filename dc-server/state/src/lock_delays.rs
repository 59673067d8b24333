//! Keys that nobody can lock for some time, because the session that held the lock was invalidated.
//!
//! The former holder may not know it yet. The delay gives it time to stop. The ends are in the time
//! that the servers agree on ([`ReplicatedClock`](super::clock::ReplicatedClock)), which only advances
//! with commands. So the leader writes a command when the first delay ends.

use imbl::{OrdMap, OrdSet};

use super::{kv::KvKey, range_after};

/// Stands for all keys. No key is empty.
pub(super) const ALL_KEYS: &str = "";

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct LockDelays {
    ends_ms: OrdMap<KvKey, u64>,
    by_end: OrdSet<(u64, KvKey)>,
}

impl LockDelays {
    /// Returns whether a key can't be locked yet.
    pub fn is_delayed(&self, key: &str, now_ms: u64) -> bool {
        [key, ALL_KEYS].into_iter().filter_map(|key| self.ends_ms.get(key)).any(|end| *end > now_ms)
    }

    /// Returns the end of the first delay.
    pub fn first_end_ms(&self) -> Option<u64> {
        self.by_end.get_min().map(|(end_ms, _)| *end_ms)
    }

    pub fn len(&self) -> usize {
        self.ends_ms.len()
    }

    pub fn is_empty(&self) -> bool {
        self.ends_ms.is_empty()
    }

    /// Adds or replaces the delay of a key.
    pub fn insert(&mut self, key: KvKey, end_ms: u64) {
        if let Some(previous) = self.ends_ms.insert(key.clone(), end_ms) {
            self.by_end.remove(&(previous, key.clone()));
        }
        self.by_end.insert((end_ms, key));
        self.assert_invariants();
    }

    pub(super) fn remove_ended(&mut self, now_ms: u64) {
        while self.first_end_ms().is_some_and(|end_ms| end_ms <= now_ms) {
            if let Some((_, key)) = self.by_end.remove_min() {
                self.ends_ms.remove(&key);
            }
        }
        self.assert_invariants();
    }

    fn assert_invariants(&self) {
        debug_assert_eq!(self.ends_ms.len(), self.by_end.len(), "each delayed key has one end");
    }

    /// Returns the delays after a key, or all delays, sorted by key.
    pub fn after(&self, key: Option<&KvKey>) -> impl Iterator<Item = (KvKey, u64)> {
        let delays = self.ends_ms.range::<_, str>(range_after(key));
        delays.map(|(key, end_ms)| (key.clone(), *end_ms))
    }
}
