//! The leader writes the network coordinates of all agents in batches ([`CoordinateWriter`]).
//!
//! ```text
//! updates ──▶ CoordinateWriter ──every 5 s──▶ one command ──▶ Raft ──▶ each sender gets its answer
//! ```
//!
//! The first update after a pause is written immediately, later ones after five seconds. A thousand
//! agents therefore cost one command every five seconds. An update is acknowledged after it was
//! committed. If the leader changes before that, the sender's request is retried on the new leader.

use std::{future::Future, time::Duration};

use api::rpc::{Answer, RpcError, coordinate::CoordinateUpdate};
use state::{LogCommand, WriteOp, coordinates::latest_updates};
use tokio::{
    sync::{mpsc, oneshot},
    time::{Instant, sleep_until},
};
use topology::coordinate::CoordinateError;

use crate::{Raft, RaftError};

/// Minimum time between two commands.
const WRITE_INTERVAL: Duration = Duration::from_secs(5);

/// Maximum number of updates in a command (about 150 bytes each), and in the queue for the next
/// one. Normal load is 64 per second, or 320 per command. Further updates are rejected and sent
/// again later.
const UPDATES_MAX: usize = 4096;

/// Tells the sender of an update, once it is written, whether the catalog knows its node.
type UpdateReply = oneshot::Sender<Result<bool, RaftError>>;

/// Writes coordinate updates in batches.
#[derive(Debug, Clone)]
pub struct CoordinateWriter(mpsc::Sender<(CoordinateUpdate, UpdateReply)>);

/// Returns the writer and its task, which the caller has to run. The task ends when all clones of the
/// writer are dropped.
pub fn writer(raft: Raft) -> (CoordinateWriter, impl Future<Output = ()> + Send + 'static) {
    let (sender, updates) = mpsc::channel(UPDATES_MAX);
    (CoordinateWriter(sender), write_batches(raft, updates))
}

/// Rejects invalid coordinates.
pub fn check(update: &CoordinateUpdate) -> Result<(), RpcError> {
    update.coordinate.validate().map_err(|error: CoordinateError| RpcError::Bad(error.to_string()))
}

impl CoordinateWriter {
    /// Adds an update to the next command and waits until it is committed, which only succeeds on the
    /// leader. The answer is `true` if the catalog knows the node, and `false` if the update was ignored.
    pub async fn write(&self, update: CoordinateUpdate) -> Result<Answer, CoordinateUpdateError> {
        check(&update)?;
        let (done, outcome) = oneshot::channel();
        self.0
            .try_send((update, done))
            .map_err(|_full| RpcError::Busy("too many pending coordinate updates".to_owned()))?;
        // The task only ends with the server.
        let known = outcome.await.map_err(|_ended| RaftError::Shutdown)??;
        Ok(Answer::plain(if known { "true" } else { "false" }))
    }
}

#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum CoordinateUpdateError {
    /// The coordinate is invalid, or the queue is full.
    #[error(transparent)]
    Rejected(#[from] RpcError),
    #[error(transparent)]
    Raft(#[from] RaftError),
}

async fn write_batches(raft: Raft, mut updates: mpsc::Receiver<(CoordinateUpdate, UpdateReply)>) {
    let mut next = Instant::now();
    while let Some(first) = updates.recv().await {
        let mut waiting = vec![first];
        sleep_until(next).await;
        while waiting.len() < UPDATES_MAX
            && let Ok(more) = updates.try_recv()
        {
            waiting.push(more);
        }
        next = Instant::now() + WRITE_INTERVAL;
        write_batch(&raft, waiting).await;
    }
}

async fn write_batch(raft: &Raft, waiting: Vec<(CoordinateUpdate, UpdateReply)>) {
    let updates = latest_updates(waiting.iter().map(|(update, _)| update.clone()));
    let written = raft.write(LogCommand::new(None, &WriteOp::Coordinates { updates })).await;
    let state = raft.view().load();
    for (update, done) in waiting {
        let known = || state.coordinates().get(&update.node).is_some();
        // The sender may have stopped waiting.
        let _gone = done.send(written.clone().map(|_applied| known()));
    }
}
