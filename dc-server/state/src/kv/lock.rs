//! The locks of keys.

use std::sync::Arc;

use api::catalog::Text;
use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::{KvEntry, KvKey, KvTable};
use crate::ChangeSet;

/// How many fencing numbers are skipped if unknown ones may have been given out: by another cluster
/// after its snapshot, or by lost servers. This is far more than a cluster writes in years. A thousand
/// gaps still fit into the integers of JavaScript.
pub const FENCE_GAP: u64 = 1 << 40;

/// More than a cluster writes. Fencing numbers stay exact in JSON, below 2^53, until the year 2248.
const FENCES_PER_MS: u64 = 1024;

/// Returns a fencing number above all that any copy of a state has given out until `now_ms`, also after
/// restores and recoveries of its own. `None` if the clock is behind the `known` number.
pub(crate) fn fence_by_clock(known: u64, now_ms: u64) -> Option<u64> {
    Some(now_ms.saturating_mul(FENCES_PER_MS)).filter(|fence| *fence > known.max(FENCE_GAP))
}

/// The lock of a key that was locked at least once.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct KeyLock {
    /// How often the key was locked: `LockIndex`.
    #[serde(rename = "n")]
    pub acquisitions: u64,
    #[serde(rename = "h", default, skip_serializing_if = "Option::is_none")]
    pub holder: Option<LockHolder>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct LockHolder {
    #[serde(rename = "s")]
    pub session: Text,
    /// Higher than that of any earlier holder, also if the key was deleted in the meantime: the log
    /// index at which the session has locked the key, unless the datacenter was restored from the
    /// snapshot of another cluster.
    #[serde(rename = "f")]
    pub fence: u64,
}

impl KvEntry {
    /// Returns who has locked the key.
    pub fn holder(&self) -> Option<&LockHolder> {
        self.lock.as_ref()?.holder.as_ref()
    }

    /// Returns the fencing number of the lock, if the key is locked.
    pub fn fence(&self) -> Option<u64> {
        self.holder().map(|holder| holder.fence)
    }

    pub(super) fn session(&self) -> Option<&Text> {
        self.holder().map(|holder| &holder.session)
    }
}

impl KvTable {
    /// Returns the keys that a session has locked, sorted.
    pub fn locked_by(&self, session: &Text) -> impl Iterator<Item = &KvKey> + use<'_> {
        let session = session.clone();
        let from = (session.clone(), KvKey::default());
        self.locked
            .range(from..)
            .take_while(move |(other, _)| *other == session)
            .map(|(_, key)| key)
    }

    /// Sets a key and locks it. Returns the fencing number, or `None` if another session has locked
    /// it. The holder keeps its number.
    pub fn acquire(
        &mut self,
        index: u64,
        key: KvKey,
        (value, flags): (Bytes, u64),
        session: &Text,
        touched: &mut ChangeSet,
    ) -> Option<u64> {
        let current = self.get(&key).and_then(|entry| entry.lock.clone());
        let (lock, fence) = match current.as_ref().and_then(|lock| lock.holder.as_ref()) {
            Some(holder) if holder.session != *session => return None,
            Some(holder) => (current.clone(), holder.fence),
            None => {
                let acquisitions = current.map_or(0, |lock| lock.acquisitions) + 1;
                let fence = index.saturating_add(self.fence_offset);
                let holder = Some(LockHolder { session: session.clone(), fence });
                (Some(Arc::new(KeyLock { acquisitions, holder })), fence)
            }
        };
        self.put(index, key, (value, flags), lock, touched);
        Some(fence)
    }

    /// Sets a key and unlocks it. Returns `false` if the session has not locked it.
    pub fn release(
        &mut self,
        index: u64,
        key: KvKey,
        (value, flags): (Bytes, u64),
        session: &Text,
        touched: &mut ChangeSet,
    ) -> bool {
        let Some(lock) = self.get(&key).and_then(|entry| entry.lock.clone()) else { return false };
        if lock.holder.as_ref().is_none_or(|holder| holder.session != *session) {
            return false;
        }
        let unlocked = KeyLock { acquisitions: lock.acquisitions, holder: None };
        self.put(index, key, (value, flags), Some(Arc::new(unlocked)), touched);
        true
    }

    /// Unlocks a key, regardless of which session holds the lock.
    pub fn unlock(&mut self, index: u64, key: &KvKey, touched: &mut ChangeSet) {
        let Some(entry) = self.get(key).cloned() else { return };
        if let Some(holder) = entry.holder() {
            let content = (entry.value.clone(), entry.flags);
            self.release(index, key.clone(), content, &holder.session, touched);
        }
    }

    /// Raises all fencing numbers, also those of the current holders.
    pub(crate) fn skip_fences(&mut self, index: u64, gap: u64, touched: &mut ChangeSet) {
        self.fence_offset = self.fence_offset.saturating_add(gap);
        let fence = index.saturating_add(self.fence_offset);
        for (session, key) in self.locked.clone() {
            let Some(entry) = self.get(&key).cloned() else { continue };
            let acquisitions = entry.lock.as_ref().map_or(0, |lock| lock.acquisitions);
            let lock = KeyLock { acquisitions, holder: Some(LockHolder { session, fence }) };
            self.put(index, key, (entry.value.clone(), entry.flags), Some(lock.into()), touched);
        }
    }

    /// Updates the list of locked keys, after an entry was replaced or removed.
    pub(super) fn update_locked(
        &mut self,
        key: &KvKey,
        previous: Option<&KvEntry>,
        session: Option<Text>,
    ) {
        let previous = previous.and_then(KvEntry::session);
        if previous == session.as_ref() {
            return;
        }

        if let Some(previous) = previous {
            let listed = self.locked.remove(&(previous.clone(), key.clone()));
            debug_assert!(listed.is_some(), "every locked key is listed under its holder");
        }
        if let Some(session) = session {
            let listed = self.locked.insert((session, key.clone()));
            debug_assert!(listed.is_none(), "a key is only listed under its current holder");
        }
    }
}
