//! Runs a task of this process while it holds a lock.
//!
//! Unlike a program of `causeway lock`, the task may overlap with the next holder for a moment: it
//! is asked to stop when the lock is lost, but nothing ends it by force.

use anyhow::anyhow;
use client::AgentConnection;
use futures::future::OptionFuture;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;
use tracing::warn;

use super::{
    engine::{LockEngine, LockError, Output, Settings, StopReason},
    exchange::LockExchange,
    keys::LockKeys,
};

/// Waits for the lock at a key, runs the task and releases the lock. The task receives a token that
/// is canceled when the lock is lost, or with `shutdown`; it must end soon after. Returns its
/// result, or `None` if it never had the lock.
pub(crate) async fn run_locked<T>(
    agent: AgentConnection,
    key: &str,
    session_name: &str,
    shutdown: &CancellationToken,
    task: impl AsyncFnOnce(CancellationToken) -> T,
) -> anyhow::Result<Option<T>> {
    let keys = LockKeys::Exclusive { key: key.to_owned() };
    let started = LockExchange::start(agent, keys.clone(), session_name.to_owned()).await;
    let (mut exchange, session) =
        started.map_err(|error| anyhow!("could not create a session: {error}"))?;
    let settings = Settings { give_up_at: None, monitor_retries: u32::MAX };
    let (mut engine, first) = LockEngine::start(keys, settings, session);
    let stop = shutdown.child_token();
    let mut task = Some(task);
    let mut running = None;
    let mut result = None;
    let mut is_shutting_down = false;
    let mut outputs = vec![first];
    loop {
        for output in outputs {
            match exchange.send(output) {
                Some(Output::StartChild { .. }) => {
                    running = task.take().map(|task| Box::pin(task(stop.clone())));
                }
                Some(Output::StopChild(reason)) => {
                    if let StopReason::Lost(reason) = reason {
                        warn!(key, reason, "lock lost");
                    }
                    stop.cancel();
                }
                Some(Output::Retrying(error)) => warn!(key, error, "waiting for the lock failed"),
                Some(Output::Exit(Ok(()) | Err(LockError::Canceled))) => return Ok(result),
                Some(Output::Exit(Err(error))) => match result {
                    // The session ends soon, and with it the lock.
                    Some(result) => return Ok(Some(result)),
                    None => return Err(error.into()),
                },
                _ => {}
            }
        }
        outputs = tokio::select! {
            biased;
            outputs = exchange.drive(&mut engine) => outputs,
            Some(ended) = OptionFuture::from(running.as_mut()) => {
                (running, result) = (None, Some(ended));
                engine.on_child_exit(Instant::now())
            }
            () = shutdown.cancelled(), if !is_shutting_down => {
                is_shutting_down = true;
                engine.on_shutdown(Instant::now())
            }
        };
    }
}
