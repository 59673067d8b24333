//! Sends the requests that a [`LockEngine`] decides on, and waits for their answers.

use std::{
    future::{Future, pending},
    mem,
    pin::Pin,
};

use client::AgentConnection;
use futures::future::OptionFuture;
use tokio::time::{Instant, sleep_until};

use super::{
    engine::{KeysAnswer, LockEngine, Output, RequestError, Session, SessionAnswer},
    keys::LockKeys,
    lease::Lease,
    requests::LockRequest,
};

/// The outstanding requests of a contender for a lock: at most one about the keys of the lock, and
/// one about the session.
pub(super) struct LockExchange {
    keys: LockKeys,
    session_name: String,
    about_keys: Requests<KeysResult>,
    about_session: Requests<SessionResult>,
}

type KeysResult = Result<KeysAnswer, RequestError>;
/// With the time at which the request was sent.
type SessionResult = (Instant, Result<SessionAnswer, RequestError>);

/// At most one request at a time.
struct Requests<A> {
    agent: AgentConnection,
    outstanding: Option<Exchange<A>>,
}

/// Returns the connection together with the answer.
type Exchange<A> = Pin<Box<dyn Future<Output = (AgentConnection, A)>>>;

impl LockExchange {
    /// Creates the session of a contender.
    pub(super) async fn start(
        mut agent: AgentConnection,
        keys: LockKeys,
        session_name: String,
    ) -> Result<(Self, Session), RequestError> {
        let sent = Instant::now();
        let request = LockRequest::create_session(&keys, &session_name);
        let SessionAnswer::Created(id) = request.session(&mut agent).await? else {
            return Err(RequestError::Permanent("unexpected response from the agent".to_owned()));
        };
        let about_keys = Requests { agent: agent.another(), outstanding: None };
        let about_session = Requests { agent, outstanding: None };
        let exchange = Self { keys, session_name, about_keys, about_session };
        Ok((exchange, Session { id, lease: Lease::new(sent) }))
    }

    /// Sends a request, which replaces the outstanding one of its kind. Returns the output if it is
    /// not a request.
    pub(super) fn send(&mut self, output: Output) -> Option<Output> {
        match output {
            Output::Read { after } => self.send_keys(LockRequest::read(&self.keys, after)),
            Output::Write { write, session } => self.send_keys(LockRequest::write(write, &session)),
            Output::CreateSession => {
                self.send_session(LockRequest::create_session(&self.keys, &self.session_name));
            }
            Output::RenewSession(id) => self.send_session(LockRequest::renew_session(&id)),
            Output::DestroySession(id) => self.send_session(LockRequest::destroy_session(&id)),
            other => return Some(other),
        }
        None
    }

    /// Waits for the engine's timer or for the next answer, and returns what the engine then decides. Can be canceled and
    /// called again.
    pub(super) async fn drive(&mut self, engine: &mut LockEngine) -> Vec<Output> {
        let timer = OptionFuture::from(engine.wake_at().map(sleep_until));
        tokio::select! {
            // If this process was suspended, a lost lock must be noticed before its effects.
            biased;
            Some(()) = timer => engine.on_time(Instant::now()),
            (sent, answer) = self.about_session.next() => engine.on_session(Instant::now(), sent, answer),
            answer = self.about_keys.next() => engine.on_keys(Instant::now(), answer),
        }
    }

    fn send_keys(&mut self, request: LockRequest) {
        self.about_keys.start(async move |agent| request.keys(agent).await);
    }

    fn send_session(&mut self, request: LockRequest) {
        self.about_session.start(async move |agent| (Instant::now(), request.session(agent).await));
    }
}

impl<A: 'static> Requests<A> {
    /// Cancels the outstanding request, if there is one.
    fn start(&mut self, send: impl AsyncFnOnce(&mut AgentConnection) -> A + 'static) {
        let next = self.agent.another();
        let mut agent = mem::replace(&mut self.agent, next);
        self.outstanding = Some(Box::pin(async move {
            let answer = send(&mut agent).await;
            (agent, answer)
        }));
    }

    /// Waits for the answer. Can be canceled and called again.
    async fn next(&mut self) -> A {
        let Some(outstanding) = &mut self.outstanding else { return pending().await };
        let (agent, answer) = outstanding.await;
        (self.agent, self.outstanding) = (agent, None);
        answer
    }
}
