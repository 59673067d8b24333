//! Runs work that takes longer than a few milliseconds without delaying other requests.
//!
//! The threads that serve requests also run Raft: a leader that is busy on them misses heartbeats. Long
//! work runs on threads for blocking work instead, one piece at a time. Clients take turns, so one that
//! sends many requests delays mostly its own:
//!
//! ```text
//! client a   1 2 3 ──▶ first ─┐
//! client b   1     ──▶ first ─┼─▶ turn ─▶ thread        order: a1 b1 a2 a3
//! ```

use std::{collections::HashMap, hash::Hash, sync::Arc};

use api::rpc::RpcError;
use parking_lot::Mutex;
use tokio::{
    sync::{OwnedSemaphorePermit, Semaphore},
    task::spawn_blocking,
};

/// Maximum number of waiting requests of a client. More would not be processed within the 10 s that a
/// request may take.
const CLIENT_REQUESTS_MAX: usize = 1024;

/// Clones share the turns.
#[derive(Clone, derive_more::Debug)]
#[debug("LongWork {{ clients: {} }}", _0.clients.lock().len())]
pub struct LongWork<C: Eq + Hash>(Arc<LongWorkState<C>>);

struct LongWorkState<C: Eq + Hash> {
    turn: Arc<Semaphore>,
    /// The clients with requests.
    clients: Mutex<HashMap<C, ClientQueue>>,
}

struct ClientQueue {
    /// Only the first request of a client waits for the turn.
    first: Arc<Semaphore>,
    requests: usize,
}

/// A request of a client, until its work ends.
struct ClientRequest<C: Eq + Hash> {
    state: Arc<LongWorkState<C>>,
    client: C,
}

#[derive(Debug, thiserror::Error)]
pub enum LongWorkError {
    #[error("too many large answers are waiting to be encoded: retry later")]
    Busy,
    /// The work has panicked, or the agent is stopping.
    #[error("could not encode the answer: {0}")]
    Aborted(#[from] tokio::task::JoinError),
}

impl<C: Eq + Hash + Clone + Send + 'static> LongWork<C> {
    /// Runs `work` when it is the client's turn. It continues if the caller stops waiting.
    pub async fn run<T: Send + 'static>(
        &self,
        client: &C,
        work: impl FnOnce() -> T + Send + 'static,
    ) -> Result<T, LongWorkError> {
        let Some((request, first)) = self.enqueue(client) else {
            api::limits::exceeded("large_answers_waiting");
            return Err(LongWorkError::Busy);
        };
        let permits = [acquire(first).await, acquire(self.0.turn.clone()).await];

        let working = spawn_blocking(move || {
            let result = work();
            // This lets the next request run.
            drop((permits, request));
            result
        });
        Ok(working.await?)
    }

    /// Returns `None` if the client has too many requests.
    fn enqueue(&self, client: &C) -> Option<(ClientRequest<C>, Arc<Semaphore>)> {
        let mut clients = self.0.clients.lock();
        let queue = clients
            .entry(client.clone())
            .or_insert_with(|| ClientQueue { first: Arc::new(Semaphore::new(1)), requests: 0 });
        if queue.requests == CLIENT_REQUESTS_MAX {
            return None;
        }
        queue.requests += 1;
        let request = ClientRequest { state: self.0.clone(), client: client.clone() };
        Some((request, queue.first.clone()))
    }
}

/// The semaphores are never closed.
async fn acquire(semaphore: Arc<Semaphore>) -> Option<OwnedSemaphorePermit> {
    semaphore.acquire_owned().await.ok()
}

impl<C: Eq + Hash> Drop for ClientRequest<C> {
    fn drop(&mut self) {
        let mut clients = self.state.clients.lock();
        if let Some(queue) = clients.get_mut(&self.client) {
            queue.requests -= 1;
            if queue.requests == 0 {
                clients.remove(&self.client);
            }
        }
    }
}

impl From<LongWorkError> for RpcError {
    fn from(error: LongWorkError) -> Self {
        match error {
            LongWorkError::Busy => RpcError::Busy(error.to_string()),
            LongWorkError::Aborted(_) => RpcError::Failed(error.to_string()),
        }
    }
}

impl<C: Eq + Hash> Default for LongWork<C> {
    fn default() -> Self {
        let turn = Arc::new(Semaphore::new(1));
        Self(Arc::new(LongWorkState { turn, clients: Mutex::default() }))
    }
}

#[cfg(test)]
mod tests {
    use futures::future::join_all;

    use super::*;

    #[tokio::test]
    async fn clients_take_turns() {
        let long_work = LongWork::default();
        let order = Arc::new(Mutex::new(Vec::new()));
        let requests = ["a1", "a2", "a3", "b1", "c1", "b2"].map(|name| {
            let order = order.clone();
            let client = name.as_bytes()[0];
            let long_work = long_work.clone();
            async move { long_work.run(&client, move || order.lock().push(name)).await }
        });
        // All requests are queued before any work ends.
        let turn = acquire(long_work.0.turn.clone()).await;
        let mut results = join_all(requests);
        assert!(futures::poll!(&mut results).is_pending());
        drop(turn);
        assert!(results.await.iter().all(Result::is_ok));
        assert_eq!(*order.lock(), ["a1", "b1", "c1", "a2", "b2", "a3"]);
        assert!(long_work.0.clients.lock().is_empty());
    }

    #[tokio::test]
    async fn a_client_with_too_many_requests_does_not_exclude_others() {
        let long_work = LongWork::default();
        // No work can start, and so none can end, before the queue is full.
        let turn = acquire(long_work.0.turn.clone()).await;
        let mut waiting = Vec::new();
        for _ in 0..CLIENT_REQUESTS_MAX {
            let mut request = Box::pin(long_work.run(&1, || ()));
            assert!(futures::poll!(&mut request).is_pending());
            waiting.push(request);
        }
        assert!(matches!(long_work.run(&1, || ()).await, Err(LongWorkError::Busy)));
        drop(turn);
        let other = long_work.run(&2, || 7);
        let (other, waited) = futures::join!(other, join_all(waiting));
        assert_eq!(other.unwrap(), 7);
        assert!(waited.iter().all(Result::is_ok));
        assert!(long_work.0.clients.lock().is_empty());
    }

    #[tokio::test]
    async fn abandoned_requests_give_up_their_place() {
        let long_work = LongWork::default();
        for _ in 0..2 * CLIENT_REQUESTS_MAX {
            let mut request = Box::pin(long_work.run(&1, || ()));
            let _ = futures::poll!(&mut request);
        }
        assert!(long_work.run(&1, || ()).await.is_ok());
    }
}
