//! Locks, and what happens to them when a session ends. These rules involve several tables.
//!
//! A key is only locked by a session that exists: every command that ends a session also releases
//! its locks. As in Consul, each end of a session starts the lock delay, also if it was destroyed on
//! request. Only a released lock is available immediately.

use std::time::Duration;

use api::{
    catalog::{CheckStatus, HealthCheck, Text},
    rpc::session::{KvLock, LOCK_DELAY_MAX, LockVerb, SessionBehavior, SessionDefinition},
};

use super::{
    ApplyResult, ChangeSet, ReplicatedState,
    catalog::WriteRejection,
    kv::{FENCE_GAP, KvKey, fence_by_clock},
    lock_delays::ALL_KEYS,
    record_table::changes::ChangeTime,
    sessions::{Session, SessionTable},
};

/// Why a lock was not acquired or released.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum LockFailure {
    /// There is no such session.
    Session(String),
    /// The lock delay has not ended.
    Delayed,
    /// Another session has locked the key.
    Held,
    /// The session has not locked the key.
    NotHeld,
}

impl ReplicatedState {
    /// Returns how long after the last command the first lock delay ends; `None` if there is none.
    pub fn until_lock_delay_ends(&self) -> Option<Duration> {
        let end_ms = self.lock_delays.first_end_ms()?;
        Some(Duration::from_millis(end_ms.saturating_sub(self.clock.now_ms())))
    }

    /// Returns the checks of the type `session` that name a session.
    pub fn checks_following(
        &self,
        session: &SessionDefinition,
    ) -> impl Iterator<Item = &HealthCheck> {
        let host = self.catalog.host(&session.node).filter(|_| !session.remote);
        let checks = host.into_iter().flat_map(|host| host.checks()).map(|check| &check.value);
        checks.filter(|check| check.follows_session(&session.name))
    }

    pub(super) fn create_session(
        &mut self,
        session: Session,
        touched: &mut ChangeSet,
    ) -> ApplyResult {
        // The request was sent again after its result was forgotten.
        if self.sessions.get(&session.id).is_some() {
            return ApplyResult::Session(session.id);
        }
        if let Err(rejection) = SessionTable::check(&session, &self.catalog) {
            return ApplyResult::Refused(rejection);
        }
        self.sessions.create(session.clone(), touched);
        self.update_session_checks(session.create_index, &session, touched);
        ApplyResult::Session(session.id)
    }

    /// Sets the checks that follow a session which has begun or ended. Others may have its name.
    fn update_session_checks(&mut self, index: u64, session: &Session, touched: &mut ChangeSet) {
        if !session.sets_checks {
            return;
        }
        let SessionDefinition { node, name, .. } = &session.definition;
        let exists =
            self.sessions.of_node(node).any(|it| it.sets_checks && it.definition.name == *name);
        // The ID of a session permits to use its locks, so the output does not have it.
        let (status, output) = if exists {
            (CheckStatus::Passing, "The session exists.")
        } else {
            (CheckStatus::Critical, "The session has ended.")
        };
        let updated =
            |check: &HealthCheck| HealthCheck { status, output: output.into(), ..check.clone() };
        let checks = self.checks_following(&session.definition).map(updated).collect();
        self.catalog.update_checks(index, node, checks, touched);
    }

    /// Ends sessions. The locks that they hold are released, or their keys are deleted.
    pub(super) fn end_sessions(&mut self, index: u64, ids: &[Text], touched: &mut ChangeSet) {
        for id in ids {
            let Some(session) = self.sessions.remove(index, id, touched) else { continue };
            self.update_session_checks(index, &session, touched);
            self.queries.delete_with_session(index, id, touched);

            let keys: Vec<_> = self.kv.locked_by(id).cloned().collect();
            for key in keys {
                match session.definition.behavior {
                    SessionBehavior::Release => self.kv.unlock(index, &key, touched),
                    SessionBehavior::Delete => {
                        self.kv.delete(index, &key, None, touched);
                    }
                }
                self.delay_lock(key, &session.definition);
            }
            debug_assert!(self.kv.locked_by(id).next().is_none(), "an ended session holds no lock");
        }
    }

    /// Delays the next lock of a key that a session has lost.
    pub(super) fn delay_lock(&mut self, key: KvKey, session: &SessionDefinition) {
        let delay_ms = session.lock_delay_ms.min(LOCK_DELAY_MAX.as_millis() as u64);
        if delay_ms > 0 {
            self.lock_delays.insert(key, self.clock.now_ms() + delay_ms);
        }
    }

    /// Assumes that any key may have a holder that this state does not know: all fencing numbers are
    /// higher than its own from now on, and it gets the longest lock delay to stop.
    pub(super) fn fence_locks(&mut self, index: u64, time: ChangeTime, touched: &mut ChangeSet) {
        // An earlier recovery may have started from the same data, so the gap grows faster than a cluster writes.
        const WRITES_PER_MS: u64 = 64;
        let age_ms = time.ms().saturating_sub(self.clock.created_ms());
        let known = index.saturating_add(self.kv.fence_offset());
        let gap = match fence_by_clock(known, time.ms()) {
            Some(fence) => fence - known,
            None => FENCE_GAP.saturating_add(age_ms.saturating_mul(WRITES_PER_MS)),
        };
        self.kv.skip_fences(index, gap, touched);
        let end_ms = self.clock.now_ms() + LOCK_DELAY_MAX.as_millis() as u64;
        self.lock_delays.insert(ALL_KEYS.into(), end_ms);
    }

    /// Ends the sessions that changes of the catalog have invalidated: those in `touched` from
    /// `first_change` on.
    pub(super) fn end_invalid_sessions(
        &mut self,
        index: u64,
        mut first_change: usize,
        touched: &mut ChangeSet,
    ) {
        // The end of a session may fail checks that other sessions depend on.
        while first_change < touched.catalog_parts.len() {
            let changed = &touched.catalog_parts[first_change..];
            first_change = touched.catalog_parts.len();
            let invalidated = self.sessions.invalidated(&self.catalog, changed);
            self.end_sessions(index, &invalidated, touched);
        }
    }

    /// Acquires, releases or checks the lock of a key.
    pub(super) fn lock_key(
        &mut self,
        index: u64,
        lock: KvLock,
        touched: &mut ChangeSet,
    ) -> ApplyResult {
        let changed = match lock.verb {
            LockVerb::Acquire => self.acquire_lock(index, lock, touched).map(ApplyResult::Locked),
            LockVerb::Release => {
                self.release_lock(index, lock, touched).map(|()| ApplyResult::Done(true))
            }
            LockVerb::Check => {
                let holder = self.kv.get(&lock.key).and_then(|entry| entry.holder());
                Ok(ApplyResult::Done(holder.is_some_and(|holder| holder.session == lock.session)))
            }
        };
        changed.unwrap_or_else(|failure| match failure {
            LockFailure::Session(reason) => ApplyResult::Refused(WriteRejection::conflict(reason)),
            LockFailure::Delayed | LockFailure::Held | LockFailure::NotHeld => {
                ApplyResult::Done(false)
            }
        })
    }

    /// Returns the fencing number.
    pub(super) fn acquire_lock(
        &mut self,
        index: u64,
        KvLock { key, session, value, flags, .. }: KvLock,
        touched: &mut ChangeSet,
    ) -> Result<u64, LockFailure> {
        if self.lock_delays.is_delayed(&key, self.clock.now_ms()) {
            return Err(LockFailure::Delayed);
        }
        check_session_id(&session)?;
        if self.sessions.get(&session).is_none() {
            return Err(LockFailure::Session(format!("invalid session {session:?}")));
        }
        let acquired = self.kv.acquire(index, key.into(), (value, flags), &session, touched);
        acquired.ok_or(LockFailure::Held)
    }

    pub(super) fn release_lock(
        &mut self,
        index: u64,
        KvLock { key, session, value, flags, .. }: KvLock,
        touched: &mut ChangeSet,
    ) -> Result<(), LockFailure> {
        check_session_id(&session)?;
        if self.kv.release(index, key.into(), (value, flags), &session, touched) {
            Ok(())
        } else {
            Err(LockFailure::NotHeld)
        }
    }
}

fn check_session_id(id: &Text) -> Result<(), LockFailure> {
    if id.is_empty() { Err(LockFailure::Session("missing session".to_owned())) } else { Ok(()) }
}

#[cfg(test)]
mod tests;
