//! Decides what `causeway lock` does next: a state machine without I/O and without a clock.
//!
//! ```text
//!              acquired             child has exited
//!   Waiting ──────────────▶ Running ───────────────▶ Releasing ──▶ Finished
//!      │                       │ lock lost, shutdown    ▲  ▲
//!      │                       └───────▶ Stopping ──────┘  │
//!      └───────────────────────────────────────────────────┘
//!                       shutdown, timeout
//! ```
//!
//! Two requests can be outstanding: one about the keys of the lock, one about the session. Each new
//! request replaces the previous one of its kind.
//!
//! The child must never run longer than the session certainly exists ([`Lease`]). The engine states
//! this time in advance ([`Output::KillAt`]), because it may be suspended when the time comes.

use std::time::Duration;

use answers::kv::KvEntry;
use primitives::backoff::Backoff;
use tokio::time::Instant;

use super::{
    keys::{AcquireStep, KvWrite, LockKeys},
    lease::{GRACE_PERIOD, Lease},
};

/// Time between failed attempts. It doubles up to the maximum.
const RETRY: Backoff = Backoff::new(Duration::from_millis(50), Duration::from_secs(1));

/// Refused writes of a semaphore that are repeated without a pause.
const CONFLICTS_MAX: u32 = 3;

#[derive(Debug)]
pub(super) struct LockEngine {
    keys: LockKeys,
    settings: Settings,
    /// `None` while a new one is created, because the previous one has ended.
    session: Option<Session>,
    phase: Phase,
    /// The outstanding request about keys is a write.
    is_writing: bool,
    /// When to read the keys again.
    read_at: Option<Instant>,
    /// When to renew the session, or to create one.
    renew_at: Option<Instant>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Settings {
    /// When to give up waiting. There is always one attempt.
    pub(super) give_up_at: Option<Instant>,
    /// How often in sequence monitoring the lock may fail.
    pub(super) monitor_retries: u32,
}

#[derive(Debug, Clone)]
pub(super) struct Session {
    pub(super) id: String,
    pub(super) lease: Lease,
}

#[derive(Debug)]
enum Phase {
    /// `failures`: unsuccessful attempts since the lock was last seen taken.
    Waiting {
        has_tried: bool,
        failures: u32,
    },
    /// `entries`: the keys as last read.
    Running {
        entries: Vec<KvEntry>,
        failures: u32,
    },
    /// The child was asked to exit.
    Stopping,
    Releasing(Outcome),
    /// The session is being destroyed.
    Finished(Outcome),
}

pub(super) type Outcome = Result<(), LockError>;

/// The messages of Consul.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub(super) enum LockError {
    #[error("Shutdown triggered or timeout during lock acquisition")]
    Canceled,
    #[error("Lock acquisition failed: {0}")]
    NotAcquired(String),
    #[error("Lock release failed: {0}")]
    NotReleased(String),
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Output {
    /// Reads all keys of the lock. With an index, waits for a change.
    Read {
        after: Option<u64>,
    },
    Write {
        write: KvWrite,
        session: String,
    },
    CreateSession,
    RenewSession(String),
    DestroySession(String),
    StartChild {
        fence: Option<u64>,
    },
    /// When the child must be killed. Follows [`Output::StartChild`], and later replaces the previous
    /// time.
    KillAt(Instant),
    /// Asks the child to exit.
    StopChild(StopReason),
    /// An attempt to acquire the lock has failed for the first time. More will follow.
    Retrying(String),
    Exit(Outcome),
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum StopReason {
    Shutdown,
    Lost(String),
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum KeysAnswer {
    Read {
        index: u64,
        entries: Vec<KvEntry>,
    },
    Written,
    /// Another session has locked or changed the key, or there is a lock delay.
    Refused,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum SessionAnswer {
    Created(String),
    /// It was renewed or destroyed.
    Confirmed,
    /// The session to renew does not exist.
    Missing,
}

#[derive(Debug, Clone, PartialEq, Eq, derive_more::Display)]
pub(super) enum RequestError {
    /// Another attempt may succeed.
    Temporary(String),
    Permanent(String),
}

impl LockEngine {
    /// Also returns the first request.
    pub(super) fn start(keys: LockKeys, settings: Settings, session: Session) -> (Self, Output) {
        let engine = Self {
            keys,
            settings,
            phase: Phase::Waiting { has_tried: false, failures: 0 },
            is_writing: false,
            read_at: None,
            renew_at: Some(session.lease.renew_at()),
            session: Some(session),
        };
        (engine, Output::Read { after: None })
    }

    /// Returns when to call [`Self::on_time`].
    pub(super) fn wake_at(&self) -> Option<Instant> {
        [self.phase_ends_at(), self.read_at, self.renew_at].into_iter().flatten().min()
    }

    fn phase_ends_at(&self) -> Option<Instant> {
        match &self.phase {
            Phase::Waiting { has_tried: true, .. } => self.settings.give_up_at,
            Phase::Running { .. } => self.session.as_ref().map(|session| session.lease.stop_at()),
            _ => None,
        }
    }

    pub(super) fn on_time(&mut self, now: Instant) -> Vec<Output> {
        if self.phase_ends_at().is_some_and(|end| end <= now) {
            return match self.phase {
                Phase::Running { .. } => self.lose(now, "the session could not be renewed"),
                _ => self.cancel(),
            };
        }
        let mut outputs = Vec::new();
        if self.renew_at.take_if(|at| *at <= now).is_some() {
            outputs.push(match &self.session {
                Some(session) => Output::RenewSession(session.id.clone()),
                None => Output::CreateSession,
            });
        }
        if self.read_at.take_if(|at| *at <= now).is_some() {
            outputs.push(Output::Read { after: None });
        }
        outputs
    }

    /// Handles a signal that ends the command.
    pub(super) fn on_shutdown(&mut self, now: Instant) -> Vec<Output> {
        match &self.phase {
            Phase::Waiting { .. } => self.cancel(),
            Phase::Running { .. } => self.stop(now, StopReason::Shutdown),
            // The user does not want to wait for an unreachable server. The session will expire.
            Phase::Releasing(_) => self.finish(Err(LockError::NotReleased("interrupted".into()))),
            Phase::Stopping | Phase::Finished(_) => Vec::new(),
        }
    }

    /// Handles the end of the child, or an error at its start.
    pub(super) fn on_child_exit(&mut self, now: Instant) -> Vec<Output> {
        let phase = std::mem::replace(&mut self.phase, Phase::Releasing(Ok(())));
        (self.read_at, self.renew_at) = (None, None);
        match phase {
            // This is usually still true, so that one request frees the lock.
            Phase::Running { entries, .. } => self.release(now, &entries),
            _ => vec![Output::Read { after: None }],
        }
    }

    /// Handles the answer to the last [`Output::Read`] or [`Output::Write`].
    pub(super) fn on_keys(
        &mut self,
        now: Instant,
        answer: Result<KeysAnswer, RequestError>,
    ) -> Vec<Output> {
        self.is_writing = false;
        let is_irrelevant = match &self.phase {
            Phase::Waiting { .. } => self.session.is_none(),
            Phase::Running { .. } | Phase::Releasing(_) => false,
            Phase::Stopping | Phase::Finished(_) => true,
        };
        match answer {
            _ if is_irrelevant => Vec::new(),
            Ok(KeysAnswer::Read { index, entries }) => match &self.phase {
                Phase::Releasing(_) => self.release(now, &entries),
                _ => self.acquire(now, index, entries),
            },
            Ok(KeysAnswer::Written) => vec![Output::Read { after: None }],
            Ok(KeysAnswer::Refused) => match (&mut self.phase, &self.keys) {
                // Another contender was faster.
                (Phase::Waiting { failures, .. }, LockKeys::Semaphore { .. })
                    if *failures < CONFLICTS_MAX =>
                {
                    *failures += 1;
                    vec![Output::Read { after: None }]
                }
                // Perhaps there is a lock delay. No blocking query reports its end.
                (Phase::Waiting { .. }, _) => self.pause(now),
                _ => vec![Output::Read { after: None }],
            },
            Err(RequestError::Temporary(error)) => self.retry(now, error),
            Err(RequestError::Permanent(error)) => self.fail(now, error),
        }
    }

    /// Handles the answer to the last request about the session, which was sent at `sent`.
    pub(super) fn on_session(
        &mut self,
        now: Instant,
        sent: Instant,
        answer: Result<SessionAnswer, RequestError>,
    ) -> Vec<Output> {
        match (&self.phase, answer) {
            (Phase::Finished(outcome), _) => vec![Output::Exit(outcome.clone())],
            // The session may expire now.
            (Phase::Releasing(_), _) => Vec::new(),
            (_, Ok(SessionAnswer::Created(id))) => {
                let lease = Lease::new(sent);
                self.renew_at = Some(lease.renew_at());
                self.session = Some(Session { id, lease });
                vec![Output::Read { after: None }]
            }
            (phase, Ok(SessionAnswer::Confirmed)) => {
                let lease = Lease::new(sent);
                self.renew_at = Some(lease.renew_at());
                self.session.iter_mut().for_each(|session| session.lease = lease);
                match phase {
                    Phase::Running { .. } => vec![Output::KillAt(lease.kill_at())],
                    _ => Vec::new(),
                }
            }
            (Phase::Waiting { .. }, Ok(SessionAnswer::Missing)) => {
                (self.session, self.read_at) = (None, None);
                vec![Output::CreateSession]
            }
            (Phase::Running { .. }, Ok(SessionAnswer::Missing)) => {
                self.lose(now, "the session has ended")
            }
            (Phase::Stopping, _) => Vec::new(),
            (_, Err(RequestError::Temporary(_))) => {
                self.renew_at = Some(now.max(sent + RETRY.max()));
                Vec::new()
            }
            (_, Err(RequestError::Permanent(error))) => self.fail(now, error),
        }
    }

    /// Continues to acquire the lock, or to hold it.
    fn acquire(&mut self, now: Instant, index: u64, entries: Vec<KvEntry>) -> Vec<Output> {
        let Some(Session { id, lease }) = self.session.clone() else { return Vec::new() };
        let is_running = matches!(self.phase, Phase::Running { .. });
        match self.keys.acquire(&entries, &id) {
            // There is no time left for a child: wait for the next renewal.
            Ok(AcquireStep::Held { .. }) if !is_running && lease.stop_at() <= now => {
                self.pause(now)
            }
            Ok(AcquireStep::Held { fence }) => {
                self.phase = Phase::Running { entries, failures: 0 };
                let start = [Output::StartChild { fence }, Output::KillAt(lease.kill_at())];
                let start = start.into_iter().filter(|_| !is_running);
                start.chain([Output::Read { after: Some(index) }]).collect()
            }
            Ok(_) if is_running => self.lose(now, "the session does not hold it any more"),
            Ok(AcquireStep::Taken) => {
                self.phase = Phase::Waiting { has_tried: true, failures: 0 };
                vec![Output::Read { after: Some(index) }]
            }
            Ok(AcquireStep::Write(write)) => self.write(write),
            Err(error) => self.fail(now, error.to_string()),
        }
    }

    fn release(&mut self, now: Instant, entries: &[KvEntry]) -> Vec<Output> {
        let Phase::Releasing(outcome) = &self.phase else { return Vec::new() };
        let session = self.session.as_ref().map_or("", |session| &session.id);
        match self.keys.release(entries, session) {
            Ok(Some(write)) => self.write(write),
            Ok(None) => self.finish(outcome.clone()),
            Err(error) => self.fail(now, error.to_string()),
        }
    }

    fn write(&mut self, write: KvWrite) -> Vec<Output> {
        self.is_writing = true;
        let session = self.session.as_ref().map_or_else(String::new, |session| session.id.clone());
        vec![Output::Write { write, session }]
    }

    /// Tries again after a temporary error.
    fn retry(&mut self, now: Instant, error: String) -> Vec<Output> {
        let has_expired = self.session.as_ref().is_none_or(|session| session.lease.end() <= now);
        match &mut self.phase {
            Phase::Waiting { failures, .. } => {
                let is_first = *failures == 0;
                // Perhaps the session has ended.
                self.renew_at = self.renew_at.map(|_| now);
                let mut outputs = self.pause(now);
                outputs.extend(is_first.then_some(Output::Retrying(error)));
                outputs
            }
            Phase::Running { failures, .. } if *failures < self.settings.monitor_retries => {
                *failures += 1;
                self.read_at = Some(now + RETRY.max());
                Vec::new()
            }
            Phase::Releasing(_) if !has_expired => {
                self.read_at = Some(now + RETRY.max());
                Vec::new()
            }
            _ => self.fail(now, error),
        }
    }

    /// Waits before the next attempt to acquire the lock.
    fn pause(&mut self, now: Instant) -> Vec<Output> {
        if let Phase::Waiting { has_tried, failures } = &mut self.phase {
            *has_tried = true;
            *failures += 1;
            self.read_at = Some(now + RETRY.delay(*failures));
        }
        Vec::new()
    }

    /// Handles an error that other attempts would not change.
    fn fail(&mut self, now: Instant, error: String) -> Vec<Output> {
        match &self.phase {
            Phase::Waiting { .. } => self.finish(Err(LockError::NotAcquired(error))),
            Phase::Running { .. } => self.lose(now, &error),
            Phase::Releasing(outcome) => {
                self.finish(outcome.clone().and(Err(LockError::NotReleased(error))))
            }
            Phase::Stopping | Phase::Finished(_) => Vec::new(),
        }
    }

    fn lose(&mut self, now: Instant, reason: &str) -> Vec<Output> {
        self.stop(now, StopReason::Lost(reason.to_owned()))
    }

    fn stop(&mut self, now: Instant, reason: StopReason) -> Vec<Output> {
        self.phase = Phase::Stopping;
        self.read_at = None;
        let grace_end = now + GRACE_PERIOD;
        let lease_end = self.session.as_ref().map(|session| session.lease.kill_at());
        let kill_at = lease_end.map_or(grace_end, |end| end.min(grace_end));
        vec![Output::StopChild(reason), Output::KillAt(kill_at)]
    }

    /// Gives up waiting.
    fn cancel(&mut self) -> Vec<Output> {
        (self.read_at, self.renew_at) = (None, None);
        if self.session.is_none() {
            return self.finish(Err(LockError::Canceled));
        }
        self.phase = Phase::Releasing(Err(LockError::Canceled));
        // The pending write may still acquire the lock, so the read waits for its result.
        if self.is_writing { Vec::new() } else { vec![Output::Read { after: None }] }
    }

    fn finish(&mut self, outcome: Outcome) -> Vec<Output> {
        (self.read_at, self.renew_at) = (None, None);
        self.phase = Phase::Finished(outcome.clone());
        vec![match &self.session {
            Some(session) => Output::DestroySession(session.id.clone()),
            None => Output::Exit(outcome),
        }]
    }
}

#[cfg(test)]
mod tests;
