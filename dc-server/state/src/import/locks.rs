//! Copies of Consul's sessions and locks.
//!
//! They exist as long as the import repeats them. Afterwards a holder renews its session here, and
//! keeps its locks. Otherwise the session expires, and its lock delay begins, as in Consul.

use std::collections::BTreeSet;

use api::{
    catalog::Text,
    rpc::{
        import::{ImportedLocks, ImportedSession, KEY},
        session::{LOCK_DELAY_MAX, SessionDefinition, TTL_MIN},
    },
};
use primitives::duration;

use super::ImportState;
use crate::{ChangeSet, ReplicatedState, sessions::Session};

impl ReplicatedState {
    pub(crate) fn import_locks(
        &mut self,
        index: u64,
        locks: &ImportedLocks,
        touched: &mut ChangeSet,
    ) {
        let Some(mut import) = self.import.take() else { return };
        let listed: BTreeSet<&Text> = locks.sessions.iter().map(|session| &session.id).collect();
        let ended = import.sessions.iter().filter(|id| !listed.contains(id)).cloned();
        self.end_sessions(index, &ended.collect::<Vec<_>>(), touched);
        for session in &locks.sessions {
            self.renew_imported(index, session, &import, touched);
        }
        for ImportedSession { id, keys, .. } in &locks.sessions {
            debug_assert!(
                self.sessions.get(id).is_some(),
                "only a session that exists gets a lock"
            );
            for key in keys.iter().filter(|key| !is_users_key(&import, key)) {
                let Some(entry) = self.kv.get(key) else { continue };
                self.kv.acquire(
                    index,
                    key.clone(),
                    (entry.value.clone(), entry.flags),
                    id,
                    touched,
                );
            }
        }
        let now_ms = self.clock.now_ms();
        for (key, delay_ms) in locks.delays.iter().filter(|(key, _)| !key.is_empty()) {
            let end_ms = now_ms + (LOCK_DELAY_MAX.as_millis() as u64).min(*delay_ms);
            if !self.lock_delays.is_delayed(key, end_ms) {
                self.lock_delays.insert(key.clone(), end_ms);
            }
        }
        (import.sessions, import.active_ms) = (listed.into_iter().cloned().collect(), now_ms);
        self.import = Some(import);
    }

    /// Creates a session anew, which restarts its TTL. Releases the locks that it no longer holds.
    fn renew_imported(
        &mut self,
        index: u64,
        ImportedSession { id, definition, keys }: &ImportedSession,
        import: &ImportState,
        touched: &mut ChangeSet,
    ) {
        // Its node and its checks may be missing until the agent has moved. So it needs a TTL.
        let mut definition = SessionDefinition { remote: true, ..definition.clone() };
        if definition.ttl_ms.is_none() {
            definition.ttl_ms = Some(TTL_MIN.as_millis() as u64);
            definition.ttl_text = duration::format(TTL_MIN).into();
        }
        self.sessions.remove(index, id, touched);
        self.sessions.create(Session::new(id.clone(), definition, index), touched);
        let held: BTreeSet<&Text> = keys.iter().collect();
        let is_released = |key: &&Text| !held.contains(key) && !is_users_key(import, key);
        let released: Vec<_> = self.kv.locked_by(id).filter(is_released).cloned().collect();
        released.iter().for_each(|key| self.kv.unlock(index, key, touched));
    }
}

/// Without the list, the locks of all keys are copied: that never gives a key a second holder.
fn is_users_key(import: &ImportState, key: &Text) -> bool {
    import.by_users.contains(&(KEY.into(), key.clone()))
}
