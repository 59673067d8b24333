//! The lock operations of a transaction.

use api::rpc::session::{KvLock, LockVerb};

use super::{TxnKvResult, TxnResult};
use crate::{ChangeSet, ReplicatedState, locks::LockFailure};

/// Executes an operation, and adds the key to `results`. Fails with a message for the client.
pub(super) fn apply(
    state: &mut ReplicatedState,
    index: u64,
    op: KvLock,
    results: &mut Vec<TxnResult>,
    touched: &mut ChangeSet,
) -> Result<(), String> {
    let key = op.key.clone();
    if key.is_empty() {
        return Err("Must provide key".to_owned());
    }
    let changed = match op.verb {
        LockVerb::Acquire => state.acquire_lock(index, op, touched).map(|_fence| ()),
        LockVerb::Release => state.release_lock(index, op, touched),
        LockVerb::Check => {
            check_session(state, &op)?;
            Ok(())
        }
    };
    changed.map_err(|failure| match failure {
        LockFailure::Session(reason) => reason,
        LockFailure::Delayed => format!("failed to lock key {key:?} due to lock delay"),
        LockFailure::Held => format!("failed to lock key {key:?}, lock is already held"),
        LockFailure::NotHeld => {
            format!("failed to unlock key {key:?}, lock isn't held, or is held by another session")
        }
    })?;
    let entry = state.kv.get(&key);
    results.extend(entry.map(|entry| TxnResult::Entry(TxnKvResult::without_value(&key, entry))));
    Ok(())
}

fn check_session(
    state: &ReplicatedState,
    KvLock { key, session, .. }: &KvLock,
) -> Result<(), String> {
    let Some(entry) = state.kv.get(key) else {
        return Err(format!("failed to check session, key {key:?} doesn't exist"));
    };
    let holder = entry.holder().map_or("", |holder| &holder.session);
    if holder == &**session {
        Ok(())
    } else {
        Err(format!(
            "failed session check for key {key:?}, current session {holder:?} != {session:?}"
        ))
    }
}
