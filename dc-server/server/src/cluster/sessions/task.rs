//! Ends sessions whose TTL has expired, and lock delays. Runs on all servers, and acts on the leader.
//!
//! [`SessionTimers`] decide when a session expires. Renewals only change these timers: they write
//! nothing to Raft. A renewal counts if this server was still the leader afterwards. Then a later
//! leader, which restarts the timers of all sessions, was elected after it.

use std::{future::Future, sync::Arc, time::Duration};

use api::catalog::Text;
use parking_lot::Mutex;
use raft::{Raft, RaftRole};
use state::{
    LogCommand, ReplicatedState, WriteOp,
    sessions::{Session, SessionChange, SessionTable},
};
use tokio::time::Instant;
use tracing::info;

use super::ttl::SessionTimers;
use crate::{
    cluster::task::{RetryLater, attempt},
    metrics::SessionMetrics,
};

const CHECK_INTERVAL: Duration = Duration::from_millis(500);

/// The time that the servers agree on only advances with commands, and by 10 seconds at most. So
/// there is a command at least this often while there are lock delays.
const LOCK_DELAY_INTERVAL: Duration = Duration::from_secs(5);

/// Maximum number of sessions that one command ends. Each may hold many locks.
const DESTROYED_MAX: usize = 1_000;

/// Renews sessions. Clones share the timers.
#[derive(Clone)]
pub struct SessionRenewal(Arc<SharedTimers>);

struct SharedTimers {
    start: Instant,
    timers: Mutex<SessionTimers>,
    metrics: SessionMetrics,
}

struct SessionExpiry {
    raft: Raft,
    renewal: SessionRenewal,
    /// The term in which this server is the leader.
    term: Option<u64>,
    /// The sessions that have timers, and those without a TTL.
    known: SessionTable,
    /// The time that the servers agree on, and since when it has not advanced.
    clock: (u64, Instant),
}

/// Returns the handle for renewals, and the task that ends sessions.
pub fn start(raft: Raft) -> (SessionRenewal, impl Future<Output = ()> + Send + 'static) {
    let start = Instant::now();
    let timers = Mutex::default();
    let metrics = SessionMetrics::resolve();
    let renewal = SessionRenewal(Arc::new(SharedTimers { start, timers, metrics }));
    let expiry = SessionExpiry {
        raft,
        renewal: renewal.clone(),
        term: None,
        known: SessionTable::default(),
        clock: (0, start),
    };
    (renewal, expiry.run())
}

impl SessionRenewal {
    /// Restarts the TTL of a session. Returns `false` if the session has expired.
    pub fn renew(&self, id: &Text) -> bool {
        let renewed = self.0.timers.lock().renew(self.0.start.elapsed(), id);
        self.0.metrics.renewed.increment(u64::from(renewed));
        renewed
    }
}

impl SessionExpiry {
    async fn run(mut self) {
        let mut tick = api::poll::interval(CHECK_INTERVAL);
        loop {
            tick.tick().await;
            self.check().await;
        }
    }

    async fn check(&mut self) {
        let leadership = *self.raft.leadership().borrow();
        let term = (leadership.role == RaftRole::Leader).then_some(leadership.term);
        if self.term != term {
            self.term = term;
            self.known = SessionTable::default();
            *self.renewal.0.timers.lock() = SessionTimers::default();
        }
        let state = self.raft.view().load();
        self.renewal.0.metrics.active.set(state.sessions().len() as f64);
        if term.is_some() {
            let expired = self.update_timers(state.sessions());
            let is_delay_due = self.is_command_due_for_lock_delays(&state);
            drop(state);
            self.end_sessions(&expired).await;
            if is_delay_due {
                let command = LogCommand::new(None, &WriteOp::EndLockDelays {});
                let _retry_later = self.write("ending lock delays", command).await;
            }
        }
    }

    /// Adds new sessions, removes ended ones, and returns those that have expired.
    fn update_timers(&mut self, sessions: &SessionTable) -> Vec<Text> {
        let now = self.renewal.0.start.elapsed();
        let mut timers = self.renewal.0.timers.lock();
        for change in sessions.changes_since(&self.known) {
            match change {
                SessionChange::Created(Session { id, definition, .. }) => {
                    if let Some(ttl_ms) = definition.ttl_ms {
                        timers.add(now, id, Duration::from_millis(ttl_ms));
                    }
                }
                SessionChange::Ended(session) => timers.remove(&session.id),
            }
        }
        let expired = timers.expired(now);
        drop(timers);
        self.known = sessions.clone();
        expired
    }

    fn is_command_due_for_lock_delays(&mut self, state: &ReplicatedState) -> bool {
        let now_ms = state.clock().now_ms();
        if self.clock.0 != now_ms {
            self.clock = (now_ms, Instant::now());
        }
        let left = state.until_lock_delay_ends();
        left.is_some_and(|left| self.clock.1.elapsed() >= left.min(LOCK_DELAY_INTERVAL))
    }

    async fn end_sessions(&self, expired: &[Text]) {
        for ids in expired.chunks(DESTROYED_MAX) {
            info!(sessions = ids.len(), first = %ids[0], "sessions expired");
            let command = LogCommand::new(None, &WriteOp::SessionDestroy { ids: ids.to_vec() });
            if self.write("ending expired sessions", command).await.is_ok() {
                self.renewal.0.metrics.expired.increment(ids.len() as u64);
            }
        }
    }

    async fn write(&self, what: &'static str, command: LogCommand) -> Result<(), RetryLater> {
        attempt(what, async { self.raft.write(command).await.map(|_applied| ()) }).await
    }
}
