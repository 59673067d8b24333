//! Runs commands that `causeway exec` or `consul exec` sends to many nodes. Disabled by default
//! (`disable_remote_exec`).
//!
//! ```text
//! causeway exec ──1 job──▶ KV store ◀──3 job, acknowledgement, output, exit code──▶ agents
//!       └───────────────2 event ──▶ gossip ──────────────────────────────────────────▲
//! ```
//!
//! The session of the client locks all keys of a [job](api::remote_exec), and deletes them when it ends. An agent
//! acknowledges a job before it runs the [`command`], which the servers accept only once per node
//! and only while the session exists. It stops the command when the session ends, or if it cannot
//! confirm for a while that the session exists ([`runner`]). All requests have the token of the
//! agent.

mod command;
mod runner;

use std::sync::Arc;

use api::remote_exec::{JobKeys, REMOTE_EXEC};
use tokio::task::JoinSet;
use tracing::warn;

use self::runner::JobRunner;
use crate::agent::Agent;

/// Maximum number of simultaneous commands. Further ones wait, unless their clients give up.
const JOBS_MAX: usize = 16;

/// Runs commands until the agent stops.
pub async fn run(agent: Arc<Agent>) {
    let mut events = agent.events.subscribe();
    let mut jobs = JoinSet::new();
    loop {
        let event = tokio::select! {
            biased;
            () = agent.stopping().cancelled() => break,
            Some(_) = jobs.join_next() => continue,
            event = events.next(), if jobs.len() < JOBS_MAX => event,
        };
        let Some(event) = event else { break };
        if &*event.event.name == REMOTE_EXEC {
            match serde_json::from_slice::<JobKeys>(&event.event.payload) {
                Ok(keys) => drop(jobs.spawn(JobRunner::new(agent.clone(), keys).run())),
                Err(error) => warn!(id = %event.event.id, %error, "invalid remote execution event"),
            }
        }
    }
    // Kills the running commands.
    jobs.shutdown().await;
}
