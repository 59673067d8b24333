//! Lets the first of several attempts to acquire a lock go ahead of the others.
//!
//! When a lock is released, all clients that wait for it try to acquire it at the same moment. Only
//! one can succeed, but each attempt is a write to Raft.
//!
//! ```text
//! attempts   a b  c d           e
//! writes     |--a--|--b, c, d--||--e--|
//! ```
//!
//! The first attempt is written alone, so that the lock is handed over in the shortest time. Those
//! that arrive meanwhile wait for it, and are then written together. They take place at the same time,
//! so their order is arbitrary anyway. Each one is written, although its failure is certain: if it is
//! sent twice, the log ensures that both copies have the same result.

use std::collections::BTreeMap;

use api::rpc::{
    Operation, RecordWrite,
    session::{KvLock, LockVerb},
};
use parking_lot::Mutex;
use tokio_util::sync::{CancellationToken, DropGuard};

/// The attempts that go ahead, by key. Each belongs to a request in progress, which bounds their
/// number.
#[derive(Default)]
pub(crate) struct LockAttempts(Mutex<BTreeMap<String, CancellationToken>>);

/// Lets the other attempts continue when it is dropped.
pub(crate) struct FirstAttempt<'a> {
    attempts: &'a LockAttempts,
    key: &'a str,
    _ended: DropGuard,
}

impl LockAttempts {
    /// Waits for the attempt that goes ahead, or returns a guard if this is the first one. Does
    /// nothing for other operations.
    pub(crate) async fn begin<'a>(&'a self, operation: &'a Operation) -> Option<FirstAttempt<'a>> {
        let Operation::Write(RecordWrite::KvLock(KvLock { verb: LockVerb::Acquire, key, .. })) =
            operation
        else {
            return None;
        };
        let first_ended = {
            let mut first = self.0.lock();
            match first.get(key) {
                Some(ended) => ended.clone(),
                None => {
                    let ended = CancellationToken::new();
                    first.insert(key.clone(), ended.clone());
                    return Some(FirstAttempt { attempts: self, key, _ended: ended.drop_guard() });
                }
            }
        };
        first_ended.cancelled().await;
        None
    }
}

impl Drop for FirstAttempt<'_> {
    fn drop(&mut self) {
        self.attempts.0.lock().remove(self.key);
    }
}

#[cfg(test)]
mod tests {
    use futures::FutureExt;

    use super::*;

    fn lock(verb: LockVerb, key: &str) -> Operation {
        let key = key.to_owned();
        let session = "s".into();
        Operation::Write(RecordWrite::KvLock(KvLock {
            verb,
            key,
            session,
            value: Default::default(),
            flags: 0,
        }))
    }

    #[test]
    fn attempts_wait_for_the_first_one_and_then_continue_together() {
        let attempts = LockAttempts::default();
        let acquire = lock(LockVerb::Acquire, "a");
        let first = attempts.begin(&acquire).now_or_never().unwrap();
        assert!(first.is_some());
        let mut others = [(); 2].map(|()| Box::pin(attempts.begin(&acquire)));
        assert!(others.iter_mut().all(|other| other.now_or_never().is_none()));
        drop(first);
        for other in &mut others {
            assert!(other.now_or_never().unwrap().is_none());
        }
        assert!(attempts.begin(&acquire).now_or_never().unwrap().is_some());
        assert!(attempts.0.lock().is_empty());
    }

    #[test]
    fn other_keys_and_operations_do_not_wait() {
        let attempts = LockAttempts::default();
        let acquire = lock(LockVerb::Acquire, "a");
        let _first = attempts.begin(&acquire).now_or_never().unwrap();
        assert!(attempts.begin(&lock(LockVerb::Release, "a")).now_or_never().unwrap().is_none());
        assert!(attempts.begin(&lock(LockVerb::Acquire, "b")).now_or_never().unwrap().is_some());
    }
}
