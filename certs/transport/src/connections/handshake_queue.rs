//! Lets the handshakes of a datacenter take turns, so that a server completes those that it begins.
//!
//! When servers fail or restart, thousands of agents dial within seconds. Handshakes that share the processor all
//! become slow, time out and are repeated, and the heartbeats of open connections fail with them. A few at a time
//! proceed at the pace of the machine. Only incoming handshakes in a LAN queue, and peers that this node
//! dials itself, such as the other servers, skip the queue.
//!
//! A burst waits. If that takes too long, the queue stays short until the overload has ended, and the excess is
//! refused before it has cost anything (after Maurer 2015, "Fail at Scale", controlled delay). These agents retry
//! later ([`crate::LinkEndpoint::spread_retries`]).

use std::time::Duration;

use parking_lot::Mutex;
use tokio::{
    sync::{Semaphore, SemaphorePermit},
    time::{Instant, timeout},
};

/// Number of handshakes that may hold a turn at the same time.
const TURNS: usize = 16;

/// After this time, a handshake passes its turn on and continues without it, so that peers that
/// stall cannot block the queue.
const TURN_TIME: Duration = Duration::from_millis(400);

/// Longest wait for a turn: half of the 2 s that a peer in a LAN allows for its handshake. An
/// overload also lasts this long after the last refusal.
const WAIT_MAX: Duration = Duration::from_secs(1);

/// Maximum number of waiting handshakes during an overload. It is enough to fill each turn that
/// becomes free.
const OVERLOADED_WAITING_MAX: usize = TURNS / 2;

pub(crate) struct HandshakeQueue {
    turns: Semaphore,
    state: Mutex<QueueState>,
}

#[derive(Default)]
struct QueueState {
    waiting: usize,
    /// Until when the queue is kept short. A wait that times out starts an overload, and each
    /// refusal extends it to [`WAIT_MAX`] from then.
    overloaded_until: Option<Instant>,
}

/// Permission to run a handshake. The default holds no permit, and is for peers that skip the
/// queue.
#[derive(Default)]
pub(crate) struct HandshakeTurn<'a>(Option<SemaphorePermit<'a>>);

impl HandshakeQueue {
    pub(crate) fn new() -> Self {
        Self { turns: Semaphore::new(TURNS), state: Mutex::default() }
    }

    /// Tells whether a further peer may wait: always, except during an overload with a full queue.
    /// A result of `false` extends the overload, and the caller must refuse the peer. Call this
    /// before [`Self::wait`].
    pub(crate) fn admit(&self) -> bool {
        let mut state = self.state.lock();
        let now = Instant::now();
        let is_overloaded = state.overloaded_until.is_some_and(|until| now < until);
        let is_full = is_overloaded && state.waiting >= OVERLOADED_WAITING_MAX;
        if is_full {
            state.overloaded_until = Some(now + WAIT_MAX);
        }
        !is_full
    }

    /// Waits for a turn; `None` after [`WAIT_MAX`], which starts an overload and means that the
    /// handshake must be refused. The future must only be dropped when the endpoint closes, because
    /// it would stay counted as waiting.
    pub(crate) async fn wait(&self) -> Option<HandshakeTurn<'_>> {
        self.state.lock().waiting += 1;
        let permit = timeout(WAIT_MAX, self.turns.acquire()).await.ok().and_then(Result::ok);
        let mut state = self.state.lock();
        state.waiting -= 1;
        if permit.is_none() {
            state.overloaded_until = Some(Instant::now() + WAIT_MAX);
        }
        permit.map(|permit| HandshakeTurn(Some(permit)))
    }
}

impl HandshakeTurn<'_> {
    /// Runs a handshake to its end, and passes the turn on then or after [`TURN_TIME`], whichever
    /// is earlier.
    pub(crate) async fn run<T>(self, handshake: impl Future<Output = T>) -> T {
        let mut handshake = std::pin::pin!(handshake);
        if let Ok(result) = timeout(TURN_TIME, &mut handshake).await {
            return result;
        }
        drop(self.0);
        handshake.await
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use tokio::time::sleep;

    use super::*;

    /// Lets a peer arrive after each `spacing`. Returns how long each one has waited, and whether it got a turn.
    async fn arrive(peers: usize, spacing: Duration, cost: Duration) -> Vec<(Duration, bool)> {
        let queue = Arc::new(HandshakeQueue::new());
        let mut handshakes = Vec::new();
        for _ in 0..peers {
            let queue = Arc::clone(&queue);
            let began = Instant::now();
            handshakes.push(tokio::spawn(async move {
                let turn = if queue.admit() { queue.wait().await } else { None };
                let Some(turn) = turn else { return (began.elapsed(), false) };
                let waited = began.elapsed();
                turn.run(sleep(cost)).await;
                (waited, true)
            }));
            if !spacing.is_zero() {
                sleep(spacing).await;
            }
        }
        let mut results = Vec::new();
        for handshake in handshakes {
            results.push(handshake.await.unwrap());
        }
        results
    }

    #[tokio::test(start_paused = true)]
    async fn a_burst_waits_and_is_not_refused() {
        let peers = arrive(256, Duration::ZERO, Duration::from_millis(50)).await;
        assert!(peers.iter().all(|(_, has_turn)| *has_turn));
    }

    #[tokio::test(start_paused = true)]
    async fn lasting_overload_uses_all_turns_and_refuses_the_rest_early() {
        let peers = arrive(10_000, Duration::from_millis(2), Duration::from_millis(160)).await;
        let served = peers.iter().filter(|(_, has_turn)| *has_turn).count();
        assert!((1950..2100).contains(&served), "100 in each of 20 seconds: {served}");
        let is_early = |(waited, has_turn): &(Duration, bool)| {
            if *has_turn { *waited <= WAIT_MAX / 5 } else { waited.is_zero() }
        };
        assert_eq!(peers[1000..].iter().position(|it| !is_early(it)), None);
    }

    #[tokio::test(start_paused = true)]
    async fn stalled_handshakes_pass_their_turns_on() {
        let peers = arrive(3 * TURNS, Duration::ZERO, Duration::from_secs(60)).await;
        assert!(peers.iter().all(|(_, has_turn)| *has_turn));
    }
}
