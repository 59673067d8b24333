//! Decides when sessions expire. Only the leader needs this, and only in memory.
//!
//! ```text
//! add ──▶ deadline = now + lifetime(TTL) ──▶ expired ──▶ remove
//!            ▲                     │
//!            └─────── renew ───────┘
//! ```
//!
//! As in Consul, a session ends after twice its TTL. A client that has not renewed it for one TTL
//! gives up its locks, and has as long again until others can have them. Some clients depend on the
//! whole time: Patroni requests half of the TTL that it needs. A new leader adds all sessions again,
//! which restarts their timers in full.
//!
//! Callers pass the time of a monotonic clock. If it jumps, because the process was suspended or
//! overloaded, only [`STEP_MAX`] counts: renewals may be waiting in the sockets of the server.
//!
//! A renewal only changes the deadline. The queue keeps the earlier one, and is corrected when that
//! has passed: once per lifetime, however often the session is renewed.

use std::{
    collections::{BTreeSet, HashMap},
    time::Duration,
};

use api::catalog::Text;

/// The most that counts of the time between two calls.
pub const STEP_MAX: Duration = Duration::from_secs(2);

#[derive(Debug, Default)]
pub struct SessionTimers {
    clock: SteadyClock,
    running: HashMap<Text, SessionTimer>,
    /// One entry for each running session, with its deadline or an earlier one.
    queue: BTreeSet<(Duration, Text)>,
    /// Sessions that are being destroyed.
    expired: BTreeSet<Text>,
}

#[derive(Debug)]
struct SessionTimer {
    ttl: Duration,
    deadline: Duration,
    /// The deadline in the queue.
    queued: Duration,
}

/// Never faster than the clock that it follows.
#[derive(Debug, Default)]
struct SteadyClock {
    now: Duration,
    followed: Duration,
}

impl SteadyClock {
    fn advance(&mut self, to: Duration) -> Duration {
        self.now += to.saturating_sub(self.followed).min(STEP_MAX);
        self.followed = self.followed.max(to);
        self.now
    }
}

/// Returns how long a session exists after it was created or renewed.
pub const fn lifetime(ttl: Duration) -> Duration {
    ttl.saturating_mul(2)
}

impl SessionTimers {
    /// Starts the TTL of a session.
    pub fn add(&mut self, at: Duration, id: &Text, ttl: Duration) {
        self.remove(id);
        let deadline = self.clock.advance(at) + lifetime(ttl);
        self.queue.insert((deadline, id.clone()));
        self.running.insert(id.clone(), SessionTimer { ttl, deadline, queued: deadline });
    }

    /// Removes a session that has ended.
    pub fn remove(&mut self, id: &Text) {
        if let Some(timer) = self.running.remove(id) {
            self.queue.remove(&(timer.queued, id.clone()));
        }
        self.expired.remove(id);
    }

    /// Restarts the TTL of a session. Returns `false` if the session has expired. Unknown sessions
    /// are still to be added, and get their full TTL then.
    pub fn renew(&mut self, at: Duration, id: &Text) -> bool {
        let now = self.clock.advance(at);
        if let Some(timer) = self.running.get_mut(id) {
            timer.deadline = now + lifetime(timer.ttl);
        }
        !self.expired.contains(id)
    }

    /// Returns the sessions that have expired and were not removed yet.
    pub fn expired(&mut self, at: Duration) -> Vec<Text> {
        let now = self.clock.advance(at);
        while self.queue.first().is_some_and(|(queued, _)| *queued <= now) {
            let Some((_, id)) = self.queue.pop_first() else { break };
            match self.running.get_mut(&id) {
                Some(timer) if timer.deadline > now => {
                    timer.queued = timer.deadline;
                    self.queue.insert((timer.deadline, id));
                }
                _ => {
                    self.running.remove(&id);
                    self.expired.insert(id);
                }
            }
        }
        self.expired.iter().cloned().collect()
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    const TTL: Duration = Duration::from_secs(10);

    fn at(ms: u64) -> Duration {
        Duration::from_millis(ms)
    }

    /// Returns which sessions have expired at a time, with calls every 500 ms until then.
    fn expired_at(timers: &mut SessionTimers, from_ms: u64, ms: u64) -> Vec<Text> {
        let mut expired = Vec::new();
        for time in (from_ms..=ms).step_by(500) {
            expired = timers.expired(at(time));
        }
        expired
    }

    #[test]
    fn a_session_expires_after_twice_its_ttl() {
        let mut timers = SessionTimers::default();
        timers.add(at(0), &"a".into(), TTL);
        assert!(expired_at(&mut timers, 0, 19_500).is_empty());
        assert_eq!(expired_at(&mut timers, 19_500, 20_000), ["a".into()]);
    }

    #[test]
    fn a_renewal_restarts_the_ttl() {
        let mut timers = SessionTimers::default();
        timers.add(at(0), &"a".into(), TTL);
        expired_at(&mut timers, 0, 19_500);
        assert!(timers.renew(at(19_700), &"a".into()));
        assert!(expired_at(&mut timers, 19_700, 39_200).is_empty());
        assert_eq!(expired_at(&mut timers, 39_200, 39_700), ["a".into()]);
    }

    #[test]
    fn an_expired_session_cannot_be_renewed() {
        let mut timers = SessionTimers::default();
        timers.add(at(0), &"a".into(), TTL);
        expired_at(&mut timers, 0, 20_000);
        assert!(!timers.renew(at(20_000), &"a".into()));
        assert_eq!(timers.expired(at(20_500)), ["a".into()], "until it was destroyed");
        timers.remove(&"a".into());
        assert!(timers.expired(at(21_000)).is_empty());
    }

    #[test]
    fn renewals_that_waited_while_the_leader_was_suspended_are_in_time() {
        let mut timers = SessionTimers::default();
        timers.add(at(0), &"a".into(), TTL);
        assert!(expired_at(&mut timers, 0, 17_000).is_empty());
        assert!(timers.expired(at(60_000)).is_empty());
        assert!(timers.renew(at(60_001), &"a".into()));
        assert!(expired_at(&mut timers, 60_001, 79_501).is_empty());
    }

    #[test]
    fn ended_sessions_take_no_memory() {
        let mut timers = SessionTimers::default();
        for round in 0..100 {
            timers.add(at(round), &"a".into(), TTL);
            timers.renew(at(round), &"a".into());
            timers.remove(&"a".into());
        }
        assert!(timers.running.is_empty() && timers.queue.is_empty() && timers.expired.is_empty());
    }

    #[derive(Debug, Clone)]
    enum Step {
        Add,
        Renew,
        Remove,
        Check,
    }

    proptest! {
        #[test]
        fn sessions_never_expire_early_and_always_expire(
            steps in prop::collection::vec(
                (prop::sample::select(vec![Step::Add, Step::Renew, Step::Remove, Step::Check]), 0..4_u8, 0..4_000_u64),
                1..200,
            ),
        ) {
            let mut timers = SessionTimers::default();
            let mut started: HashMap<Text, Duration> = HashMap::new();
            let mut now = Duration::ZERO;
            for (step, session, pause_ms) in steps {
                now += at(pause_ms);
                let id: Text = session.to_string().into();
                match step {
                    Step::Add => {
                        timers.add(now, &id, TTL);
                        started.insert(id, now);
                    }
                    Step::Renew => {
                        if timers.renew(now, &id) && started.contains_key(&id) {
                            started.insert(id, now);
                        }
                    }
                    Step::Remove => {
                        timers.remove(&id);
                        started.remove(&id);
                    }
                    Step::Check => {
                        for id in timers.expired(now) {
                            prop_assert!(now >= started[&id] + lifetime(TTL));
                        }
                    }
                }
                prop_assert_eq!(timers.queue.len(), timers.running.len());
            }
            for _ in 0..=40 {
                now += at(500);
                timers.expired(now);
            }
            prop_assert_eq!(timers.expired(now).len(), started.len());
        }
    }
}
