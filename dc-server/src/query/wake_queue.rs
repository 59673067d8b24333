//! Lets blocking queries continue in small groups after a change has woken them.
//!
//! One change, such as the loss of a datacenter, can wake ten thousand queries. Tokio runs tasks in the order
//! in which they were woken, so Raft's heartbeats and all other requests would wait until every query has its
//! answer. Instead, a woken query first joins this queue, which costs little. Only a few at a time leave it:
//!
//! ```text
//! without   q1 q2 q3 ... q10000  heartbeat
//! with      q1 ... q16  heartbeat  q17 ... q32  write  q33 ...
//! ```

use tokio::{sync::Semaphore, task::yield_now};

/// The number of queries that run between two rounds of all other tasks. Each takes about 0.1 ms, and a write
/// needs about ten rounds.
const GROUP_LEN: usize = 16;

#[derive(Debug)]
pub(super) struct WakeQueue(Semaphore);

impl WakeQueue {
    pub(super) async fn wait_for_turn(&self) {
        // The semaphore is never closed.
        let _permit = self.0.acquire().await;
        // Hold the permit while the other woken queries run, so that they queue up behind it.
        yield_now().await;
    }
}

impl Default for WakeQueue {
    fn default() -> Self {
        Self(Semaphore::new(GROUP_LEN))
    }
}

#[cfg(test)]
mod tests {
    use std::sync::{
        Arc,
        atomic::{AtomicUsize, Ordering::Relaxed},
    };

    use super::*;

    #[tokio::test]
    async fn other_tasks_run_between_the_groups_of_queries() {
        const QUERIES: usize = 1000;
        let queue = Arc::new(WakeQueue::default());
        let answered = Arc::new(AtomicUsize::new(0));
        for _ in 0..QUERIES {
            let queue = queue.clone();
            let answered = answered.clone();
            tokio::spawn(async move {
                queue.wait_for_turn().await;
                answered.fetch_add(1, Relaxed);
            });
        }
        let heartbeats = tokio::spawn(async move {
            let mut before = 0;
            while before < QUERIES {
                let now = answered.load(Relaxed);
                assert!(now - before <= 2 * GROUP_LEN, "queries {before} to {now} ran in a row");
                before = now;
                yield_now().await;
            }
        });
        heartbeats.await.unwrap();
    }
}
