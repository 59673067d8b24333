//! Records calls of clients on locks, and when their sessions may have ended.
//!
//! A session ends after twice its TTL at the earliest, counted from the moment when its last
//! successful renewal was sent, unless the client destroys it or its node fails.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use parking_lot::Mutex;

use super::{
    SessionRequest,
    linearizability::{self, CLOCK_FACTOR, LockCall, LockOp, LockOutcome, NEVER, SessionNumber},
};

/// All calls and sessions. Clones share the same history.
#[derive(Clone, Default)]
pub struct LockHistory(Arc<Mutex<HistoryLog>>);

#[derive(Default)]
struct HistoryLog {
    last_event: Duration,
    sessions: Vec<SessionRecord>,
    calls: BTreeMap<String, Vec<LockCall>>,
}

struct SessionRecord {
    id: String,
    client: usize,
    request: SessionRequest,
    created_at: Duration,
    /// When the last successful renewal was sent, or the request that created the session.
    renewed_at: Duration,
    /// When the client first tried to destroy it.
    destroyed_at: Option<Duration>,
    /// When the first answer said that it has expired. It may still exist if the leader fails before
    /// it ends the session.
    expired_by: Option<Duration>,
    /// When the first answer showed that it does not exist any more.
    ended_by: Option<Duration>,
}

/// A call in progress. Its outcome is unknown if it is dropped without one.
pub struct PendingLockCall {
    history: LockHistory,
    key: String,
    index: usize,
}

impl HistoryLog {
    /// Returns a time after all earlier events, so that the order of events is known.
    fn next_event(&mut self, now: Duration) -> Duration {
        self.last_event = now.max(self.last_event + Duration::from_nanos(1));
        self.last_event
    }
}

impl SessionRecord {
    fn earliest_end(&self) -> Duration {
        if self.request.checks_node {
            return self.created_at;
        }
        let expiry = self.renewed_at + self.request.ttl.mul_f64(2.0 * CLOCK_FACTOR);
        self.destroyed_at.map_or(expiry, |destroyed| expiry.min(destroyed))
    }

    fn check(&self) -> Result<(), String> {
        let earliest = self.earliest_end();
        match self.expired_by {
            Some(ended) if ended < earliest => Err(format!(
                "session {} of client {} ended by {ended:?}, but was renewed at {:?} with TTL {:?}",
                self.id, self.client, self.renewed_at, self.request.ttl
            )),
            _ => Ok(()),
        }
    }

    /// Returns its end for the search of an order.
    fn end(&self, session: SessionNumber) -> LockCall {
        LockCall {
            client: self.client,
            op: LockOp::SessionEnd { session, lock_delay: self.request.lock_delay },
            begin: self.earliest_end(),
            end: self.ended_by.unwrap_or(NEVER),
            outcome: self.ended_by.map_or(LockOutcome::Unknown, |_| LockOutcome::Done),
        }
    }
}

impl LockHistory {
    /// Records a new session. `requested_at` is when the request was sent.
    pub fn add_session(
        &self,
        client: usize,
        id: &str,
        request: SessionRequest,
        requested_at: Duration,
    ) -> SessionNumber {
        let mut log = self.0.lock();
        log.sessions.push(SessionRecord {
            id: id.to_owned(),
            client,
            request,
            created_at: requested_at,
            renewed_at: requested_at,
            destroyed_at: None,
            expired_by: None,
            ended_by: None,
        });
        log.sessions.len() - 1
    }

    /// Returns the number of a session that an answer shows.
    ///
    /// # Panics
    ///
    /// If no client has created it.
    pub fn session(&self, id: &str) -> SessionNumber {
        let number = self.0.lock().sessions.iter().position(|session| session.id == id);
        number.unwrap_or_else(|| panic!("an unknown session holds a lock: {id}"))
    }

    /// Records a successful renewal.
    pub fn renewed(&self, session: SessionNumber, sent_at: Duration) {
        let session = &mut self.0.lock().sessions[session];
        session.renewed_at = session.renewed_at.max(sent_at);
    }

    /// Records that the client is about to destroy its session.
    pub fn destroying(&self, session: SessionNumber, now: Duration) {
        self.0.lock().sessions[session].destroyed_at.get_or_insert(now);
    }

    /// Records an answer that says that a session has expired.
    pub fn session_expired(&self, session: SessionNumber, now: Duration) {
        self.0.lock().sessions[session].expired_by.get_or_insert(now);
    }

    /// Records an answer that shows that a session does not exist any more.
    pub fn session_ended(&self, session: SessionNumber, now: Duration) {
        self.session_expired(session, now);
        let mut log = self.0.lock();
        let now = log.next_event(now);
        log.sessions[session].ended_by.get_or_insert(now);
    }

    /// Records the begin of a call. Must be called before the request is sent.
    pub fn begin(&self, client: usize, key: &str, op: LockOp, now: Duration) -> PendingLockCall {
        let mut log = self.0.lock();
        let begin = log.next_event(now);
        let calls = log.calls.entry(key.to_owned()).or_default();
        calls.push(LockCall { client, op, begin, end: NEVER, outcome: LockOutcome::Unknown });
        PendingLockCall { history: self.clone(), key: key.to_owned(), index: calls.len() - 1 }
    }

    /// Returns the calls on each key, in the order of their begin.
    pub fn calls(&self) -> BTreeMap<String, Vec<LockCall>> {
        self.0.lock().calls.clone()
    }

    /// Checks all sessions and the calls on all keys. Returns the first violation.
    pub fn check(&self) -> Result<(), String> {
        let log = self.0.lock();
        log.sessions.iter().try_for_each(SessionRecord::check)?;
        let ends = log.sessions.iter().enumerate().map(|(number, session)| session.end(number));
        let ends: Vec<LockCall> = ends.collect();
        log.calls.iter().try_for_each(|(key, calls)| {
            let acquires = |session| calls.iter().any(|call| call.op == LockOp::Acquire(session));
            let ends = ends.iter().enumerate().filter(|(session, _)| acquires(*session));
            let events: Vec<LockCall> =
                calls.iter().chain(ends.map(|(_, end)| end)).copied().collect();
            linearizability::check(&events).map_err(|violation| format!("lock {key}: {violation}"))
        })
    }
}

impl PendingLockCall {
    /// Discards a call that certainly had no effect.
    pub fn discard(self) {
        self.update(|call| call.op = LockOp::Read);
    }

    /// Records the outcome. Must be called after the answer was received.
    pub fn complete(self, outcome: LockOutcome, now: Duration) {
        let end = self.history.0.lock().next_event(now);
        self.update(|call| (call.end, call.outcome) = (end, outcome));
    }

    fn update(&self, change: impl FnMut(&mut LockCall)) {
        let mut log = self.history.0.lock();
        let call = log.calls.get_mut(&self.key).and_then(|calls| calls.get_mut(self.index));
        call.into_iter().for_each(change);
    }
}

#[cfg(test)]
mod tests {
    use api::rpc::session::SessionBehavior;

    use super::*;

    const TTL: Duration = Duration::from_secs(10);

    fn at(second: u64) -> Duration {
        Duration::from_secs(second)
    }

    fn session(history: &LockHistory, checks_node: bool) -> SessionNumber {
        let request = SessionRequest {
            node: None,
            ttl: TTL,
            lock_delay: Duration::ZERO,
            behavior: SessionBehavior::Release,
            checks_node,
        };
        history.add_session(0, &format!("id-{checks_node}"), request, at(1))
    }

    #[test]
    fn session_must_live_for_twice_its_ttl_after_each_renewal() {
        let history = LockHistory::default();
        let session = session(&history, false);
        history.renewed(session, at(5));
        history.session_ended(session, at(25));
        assert_eq!(history.check(), Ok(()));
        history.renewed(session, at(6));
        assert!(history.check().unwrap_err().contains("renewed at 6s with TTL 10s"));
    }

    #[test]
    fn session_may_end_early_if_destroyed_or_bound_to_a_node() {
        let history = LockHistory::default();
        let destroyed = session(&history, false);
        let bound = session(&history, true);
        history.destroying(destroyed, at(3));
        for session in [destroyed, bound] {
            history.session_ended(session, at(4));
        }
        assert_eq!(history.check(), Ok(()));
    }

    #[test]
    fn lock_of_another_session_before_twice_the_ttl_is_a_violation() {
        for (acquired_at, valid) in [(20, false), (22, true)] {
            let history = LockHistory::default();
            let one = session(&history, false);
            let other = session(&history, true);
            let acquire = |session, now, fence| {
                let call = history.begin(0, "key", LockOp::Acquire(session), at(now));
                call.complete(LockOutcome::Acquired(fence), at(now));
            };
            acquire(one, 1, 5);
            acquire(other, acquired_at, 6);
            assert_eq!(history.check().is_ok(), valid, "acquired after {acquired_at} s");
        }
    }

    #[test]
    fn discarded_call_explains_nothing() {
        let history = LockHistory::default();
        let session = session(&history, false);
        history.begin(0, "key", LockOp::Acquire(session), at(1)).discard();
        let refused = history.begin(0, "key", LockOp::Acquire(session), at(2));
        refused.complete(LockOutcome::Refused, at(3));
        assert!(history.check().is_err());
    }
}
