//! Lets consistent reads share a round, in which the leader asks a quorum to confirm that it still
//! leads (ReadIndex).
//!
//! ```text
//! reads      a      b  c  d          e
//! rounds     |--a------------|--b c d------|--e--
//! ```
//!
//! A read only joins a round that has not begun: the quorum must confirm the leader after the read
//! has arrived.

use std::sync::Arc;

use futures::{
    FutureExt,
    future::{BoxFuture, Shared},
};
use parking_lot::Mutex;

use crate::RaftError;

type Round = Shared<BoxFuture<'static, Result<(), RaftError>>>;

#[derive(Default)]
pub(super) struct ReadRounds {
    /// The round that has not begun yet, and that new reads join; `None` if no read waits.
    next: Mutex<Option<Round>>,
    /// Locked while a round asks the quorum, so that only one round runs at a time.
    turn: tokio::sync::Mutex<()>,
}

impl ReadRounds {
    /// Returns the result of a round that begins after this call. `ask` creates the request to the
    /// quorum, and is only called if no round is waiting yet.
    pub(super) fn join<F>(self: &Arc<Self>, ask: impl FnOnce() -> F) -> Round
    where
        F: Future<Output = Result<(), RaftError>> + Send + 'static,
    {
        let new_round = || {
            let rounds = self.clone();
            let question = ask();
            // The round runs as a task. In the shared future itself, each of its steps would wake
            // all reads.
            let round = tokio::spawn(async move {
                let _turn = rounds.turn.lock().await;
                rounds.next.lock().take();
                question.await
            });
            round.map(|ended| ended.unwrap_or(Err(RaftError::Shutdown))).boxed().shared()
        };
        self.next.lock().get_or_insert_with(new_round).clone()
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use futures::future::join_all;
    use tokio::time::{Instant, sleep};

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn reads_share_a_question_that_is_asked_after_they_have_arrived() {
        let rounds = Arc::new(ReadRounds::default());
        let start = Instant::now();
        // Fails with the time at which it was asked.
        let ask = || async move {
            let asked = start.elapsed().as_millis();
            sleep(Duration::from_millis(10)).await;
            Err(RaftError::Refused(asked.to_string()))
        };
        let read = async |arrival| {
            sleep(Duration::from_millis(arrival)).await;
            rounds.join(ask).await.unwrap_err().to_string()
        };
        assert_eq!(join_all([0, 1, 9, 11, 50].map(read)).await, ["0", "10", "10", "20", "50"]);
    }
}
