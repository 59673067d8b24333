//! Coalesces identical concurrent requests to the servers.
//!
//! ```text
//! requests      a    b  c      d
//! calls         |---1---|---2---|---3---|
//! join          a: 1    b, c: 2     d: 3
//! join_current  a, b, c: 1      d: 2
//! ```
//!
//! A read must not return a state from before it was requested. Therefore [`Coalescer::join`] never
//! joins a call that has already started; all requests during a call share the next one. Requests
//! that accept an older state use [`Coalescer::join_current`].

use std::{collections::BTreeMap, pin::pin, sync::Arc, time::Duration};

use api::rpc::{Answer, RpcError};
use parking_lot::{Mutex, MutexGuard};
use tokio::{sync::watch, time::Instant};
use transport::progress::Progress;

/// Requests wait for the current call only if it started less than this long ago. Otherwise they
/// are sent individually.
const JOIN_WINDOW: Duration = Duration::from_millis(100);

/// Most simultaneous calls that [`Coalescer::join_current`] starts. Each takes a few KiB.
const CALLS_MAX: usize = 16 * 1024;

/// The calls in progress. Clones share them.
#[derive(Clone)]
pub struct Coalescer<K, T = Answer> {
    calls: Arc<Mutex<CallTable<K, T>>>,
    /// See [`JOIN_WINDOW`].
    join_window: Duration,
}

type CallTable<K, T> = BTreeMap<K, InFlightCall<T>>;

struct InFlightCall<T> {
    current: PendingCall<T>,
    /// The following call, which waits for the current one.
    next: Option<PendingCall<T>>,
}

/// Receives the result of a call.
#[derive(Clone)]
pub struct PendingCall<T = Answer> {
    started: Instant,
    /// Shared with the call before it, for which it waits.
    progress: Progress,
    result: watch::Receiver<Option<Result<T, RpcError>>>,
}

type ResultSender<T> = watch::Sender<Option<Result<T, RpcError>>>;

impl<K, T> Coalescer<K, T> {
    /// Makes requests wait for the current call regardless of its duration. For large answers, of
    /// which separate copies would cost more.
    pub(crate) fn without_join_window() -> Self {
        Self { calls: Arc::default(), join_window: Duration::MAX }
    }
}

impl<K, T> Default for Coalescer<K, T> {
    fn default() -> Self {
        Self { calls: Arc::default(), join_window: JOIN_WINDOW }
    }
}

impl<K, T> Coalescer<K, T>
where
    K: Ord + Clone + Send + 'static,
    T: Clone + Send + Sync + 'static,
{
    /// Joins the next call for `key`, or starts it with `send`. The call continues if its callers
    /// are dropped. Returns `None` if the current call takes too long.
    pub(crate) fn join<F>(&self, key: &K, send: impl FnOnce() -> F) -> Option<PendingCall<T>>
    where
        F: Future<Output = Result<T, RpcError>> + Send + 'static,
    {
        let mut calls = self.calls.lock();
        let Some(in_flight) = calls.get_mut(key).filter(|it| it.current.is_running()) else {
            return Some(self.start(calls, key, send));
        };
        if let Some(next) = &in_flight.next {
            return Some(next.clone());
        }
        if in_flight.current.started.elapsed() > self.join_window {
            return None;
        }
        let (result, next) = PendingCall::new(in_flight.current.progress.clone());
        in_flight.next = Some(next.clone());
        let before = in_flight.current.clone();
        drop(calls);
        let coalescer = self.clone();
        let key = key.clone();
        let call = send();
        let mut current = next.clone();
        tokio::spawn(async move {
            before.completed().await;
            // Requests from now on belong to the next call.
            current.started = Instant::now();
            let call = current.progress.scope(call);
            coalescer.calls.lock().insert(key.clone(), InFlightCall { current, next: None });
            coalescer.run(key, call, result).await;
        });
        Some(next)
    }

    /// Joins the current call for `key`, or starts one with `send`. The call continues if its
    /// callers are dropped. Returns `None` if there are too many calls.
    pub fn join_current<F>(&self, key: &K, send: impl FnOnce() -> F) -> Option<PendingCall<T>>
    where
        F: Future<Output = Result<T, RpcError>> + Send + 'static,
    {
        let calls = self.calls.lock();
        match calls.get(key).filter(|it| it.current.is_running()) {
            Some(in_flight) => Some(in_flight.current.clone()),
            None if calls.len() >= CALLS_MAX => {
                host::metrics::count_overflow("coalesced_requests");
                None
            }
            None => Some(self.start(calls, key, send)),
        }
    }

    fn start<F>(
        &self,
        mut calls: MutexGuard<'_, CallTable<K, T>>,
        key: &K,
        send: impl FnOnce() -> F,
    ) -> PendingCall<T>
    where
        F: Future<Output = Result<T, RpcError>> + Send + 'static,
    {
        let (result, current) = PendingCall::new(Progress::default());
        calls.insert(key.clone(), InFlightCall { current: current.clone(), next: None });
        drop(calls);
        tokio::spawn(self.clone().run(key.clone(), current.progress.scope(send()), result));
        current
    }

    async fn run(
        self,
        key: K,
        call: impl Future<Output = Result<T, RpcError>>,
        result: ResultSender<T>,
    ) {
        let answer = call.await;
        let mut calls = self.calls.lock();
        if calls.get(&key).is_some_and(|in_flight| in_flight.next.is_none()) {
            calls.remove(&key);
        }
        drop(calls);
        result.send_replace(Some(answer));
    }
}

impl<T: Clone> PendingCall<T> {
    fn new(progress: Progress) -> (ResultSender<T>, Self) {
        let (sender, result) = watch::channel(None);
        (sender, Self { started: Instant::now(), progress, result })
    }

    /// Returns whether the call has neither completed nor been aborted.
    fn is_running(&self) -> bool {
        self.result.has_changed().is_ok()
    }

    /// Waits for the result until the call has taken this long.
    pub(crate) async fn answer_within(self, timeout: Duration) -> Result<T, RpcError> {
        let deadline = self.started + timeout;
        self.answer(deadline).await
    }

    /// Waits for the result until the deadline, or while a long one arrives.
    pub async fn answer(self, deadline: Instant) -> Result<T, RpcError> {
        let timeout = |_| Err(RpcError::Deadline("no server answered in time".to_owned()));
        let stopped = || Err(RpcError::Disconnected("this agent is stopping".to_owned()));
        let progress = self.progress.clone();
        let result = pin!(async { self.completed().await.unwrap_or_else(stopped) });
        progress.timeout_at(deadline, result).await.unwrap_or_else(timeout)
    }

    async fn completed(mut self) -> Option<Result<T, RpcError>> {
        self.result.wait_for(Option::is_some).await.ok()?.clone()
    }
}

#[cfg(test)]
mod tests {
    use tokio::{sync::oneshot, time::sleep};

    use super::*;

    /// Joins with a call that completes when its text is sent.
    fn join(
        coalescer: &Coalescer<&'static str>,
        key: &'static str,
    ) -> (Option<PendingCall>, oneshot::Sender<&'static str>) {
        let (complete, text) = oneshot::channel();
        let send = || async move {
            let body = text.await.unwrap();
            Ok(Answer::plain(body))
        };
        (coalescer.join(&key, send), complete)
    }

    async fn body(pending: Option<PendingCall>) -> String {
        let answer =
            pending.unwrap().answer(Instant::now() + Duration::from_secs(5)).await.unwrap();
        String::from_utf8(answer.body.to_vec()).unwrap()
    }

    #[tokio::test(start_paused = true)]
    async fn requests_during_a_call_share_the_next_call() {
        let coalescer = Coalescer::default();
        let web = "web";
        let (first, complete_first) = join(&coalescer, web);
        let (second, complete_second) = join(&coalescer, web);
        let (third, complete_third) = join(&coalescer, web);
        assert!(complete_third.is_closed(), "the third request starts no call");
        let (other, complete_other) = join(&coalescer, "db");
        complete_other.send("db").unwrap();
        assert_eq!(body(other).await, "db", "different requests do not wait");
        complete_second.send("new").unwrap();
        sleep(Duration::from_millis(1)).await;
        assert!(
            second.as_ref().unwrap().result.borrow().is_none(),
            "sent after the first call has completed"
        );
        complete_first.send("old").unwrap();
        assert_eq!(body(first).await, "old");
        assert_eq!([body(second).await, body(third).await], ["new", "new"]);
        assert!(coalescer.calls.lock().is_empty(), "completed calls are removed");
    }

    #[tokio::test(start_paused = true)]
    async fn requests_during_the_next_call_wait_for_the_one_after_it() {
        let coalescer = Coalescer::default();
        let web = "web";
        let (first, complete_first) = join(&coalescer, web);
        let (second, complete_second) = join(&coalescer, web);
        complete_first.send("1").unwrap();
        assert_eq!(body(first).await, "1");
        sleep(Duration::from_millis(1)).await;
        let (third, complete_third) = join(&coalescer, web);
        complete_second.send("2").unwrap();
        complete_third.send("3").unwrap();
        assert_eq!([body(second).await, body(third).await], ["2", "3"]);
    }

    #[tokio::test(start_paused = true)]
    async fn slow_calls_are_not_joined_and_deadlines_are_kept() {
        let coalescer = Coalescer::default();
        let web = "web";
        let (first, _complete) = join(&coalescer, web);
        sleep(JOIN_WINDOW + Duration::from_millis(1)).await;
        assert!(join(&coalescer, web).0.is_none(), "it is sent individually");
        let timeout = first.unwrap().answer(Instant::now() + Duration::from_secs(1)).await;
        assert!(matches!(timeout, Err(RpcError::Deadline(_))), "{timeout:?}");
    }

    #[tokio::test(start_paused = true)]
    async fn call_survives_its_caller_and_a_failed_call_is_replaced() {
        let coalescer = Coalescer::default();
        let web = "web";
        let (first, complete_first) = join(&coalescer, web);
        drop(first);
        let (second, complete_second) = join(&coalescer, web);
        complete_first.send("1").unwrap();
        complete_second.send("2").unwrap();
        assert_eq!(body(second).await, "2");
        let (failed, sender) = join(&coalescer, web);
        drop(sender);
        assert!(failed.unwrap().answer(Instant::now() + JOIN_WINDOW).await.is_err());
        let (after, complete_after) = join(&coalescer, web);
        complete_after.send("3").unwrap();
        assert_eq!(body(after).await, "3");
    }

    #[tokio::test(start_paused = true)]
    async fn requests_for_the_current_call_share_it() {
        let coalescer = Coalescer::default();
        let (complete, text) = oneshot::channel();
        let first =
            coalescer.join_current(&"web", || async { Ok(Answer::plain(text.await.unwrap())) });
        let second = coalescer.join_current(&"web", || async { unreachable!() });
        complete.send("1").unwrap();
        assert_eq!([body(first).await, body(second).await], ["1", "1"]);
        let third = coalescer.join_current(&"web", || async { Ok(Answer::plain("2")) });
        assert_eq!(body(third).await, "2");
    }
}
