//! `snapshot agent`: saves snapshots at regular intervals.
//!
//! ```text
//! run_locked ──▶ Saver ──▶ save::to_file ──▶ Storage: directory or S3 ──▶ retention
//!  (one agent)     │
//!                  └ SavingStatus ──▶ Registration: service with TTL checks
//! ```
//!
//! Of all agents with the same lock key, only the holder of the lock saves snapshots. It gives the
//! lock to another one after several failures in sequence, for example because its disk is full.

mod account;
mod config_files;
mod names;
mod registration;
mod s3;
mod saver;
mod settings;
mod storage;

use std::{
    collections::BTreeMap, convert::Infallible, future::pending, path::Path, time::Duration,
};

use anyhow::{Context, bail};
use client::{AgentConnection, ApiRequest};
use serde_json::json;
use tokio::{sync::watch, time::sleep};
use tokio_util::sync::CancellationToken;
use tracing::{info, warn};

use self::{
    registration::{Registration, SavingStatus},
    saver::{Saver, StopReason},
    settings::Settings,
    storage::Storage,
};
use super::super::{CliCommand, Invocation, interrupt::Interrupt, lock::task::run_locked};
use crate::{account::is_trial, api_client::ApiClient, flags::ParsedArgs, logging};

pub(crate) const COMMAND: CliCommand = CliCommand {
    name: "snapshot agent",
    about: "Save snapshots at regular intervals",
    help: "Saves snapshots of the datacenter to a directory or to S3-compatible storage, and\n\
           deletes old ones. Run it on several nodes: one of them saves the snapshots, and\n\
           another one takes over if it fails. The service consul-snapshot shows their health.\n\n    \
           $ % snapshot agent -local-path=/var/backups/causeway\n    \
           $ % snapshot agent -aws-s3-bucket=backups -aws-s3-region=eu-west-1\n\n\
           With -interval=0, it saves one snapshot and exits:\n\n    \
           $ % snapshot agent -interval=0 -local-path=/var/backups/causeway\n\n\
           Configuration files have the format of Consul Enterprise.",
    flags: settings::FLAGS,
    ..CliCommand::for_datacenter(run)
};

/// Timeout of short requests to the agent. Long enough for the election of a leader.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);

/// Pause before the agent is asked again, or competes for the lock again. Others that wait for the
/// lock get it at once.
const RETRY_DELAY: Duration = Duration::from_secs(3);

/// Checks a configuration file, and returns the ACL rules that it needs. `None` if it has its own token.
pub fn acl_rules(file: &Path) -> anyhow::Result<Option<String>> {
    let flags = vec![("config-file", file.to_string_lossy().into_owned())];
    let mut args = ParsedArgs { flags, ..ParsedArgs::default() };
    config_files::apply(&mut args)?;
    let Settings { lock_key, service, .. } = Settings::new(&args, &BTreeMap::new())?;
    Ok(args.text("token").is_none().then(|| {
        format!(
            "acl = \"write\"\nkey {} {{ policy = \"write\" }}\nsession_prefix \"\" {{ policy = \"write\" }}\n\
             service {} {{ policy = \"write\" }}",
            json!(lock_key),
            json!(service)
        )
    }))
}

fn run(call: &mut Invocation<'_>) -> anyhow::Result<()> {
    let mut args = call.args.clone();
    config_files::apply(&mut args)?;
    let settings = Settings::new(&args, call.env)?;
    let left_root = account::leave_root(&args, call.env, &settings);
    let storage = Storage::open(&settings.storage)?;
    let datacenter = args.text("datacenter").map(str::to_owned);
    let (_, source) = ApiClient::new(&args, call.env)?.into_parts();
    // Only the snapshot itself may be stale.
    args = args.without(&["stale"]);
    if settings.interval.is_some() {
        // The lock, the session and the service belong to the datacenter of the agent.
        args = args.without(&["datacenter"]);
    }
    let (runtime, agent) = ApiClient::new(&args, call.env)?.into_parts();
    if is_trial(call.env) {
        return account::check_access(&args, call.env, &settings);
    }
    let _logging = logging::start(&settings.log)?;
    if let Err(reason) = left_root {
        warn!("the snapshot agent runs as root: {reason:#}");
    }
    let agent = SnapshotAgent { settings: &settings, agent, source, storage, datacenter };
    match settings.interval {
        Some(interval) => runtime.block_on(run_daemon(agent, interval)),
        None => runtime.block_on(save_once(agent)),
    }
}

struct SnapshotAgent<'a> {
    settings: &'a Settings,
    agent: AgentConnection,
    /// For the snapshots, with the options `-stale` and `-datacenter`.
    source: AgentConnection,
    storage: Storage,
    /// The value of `-datacenter`.
    datacenter: Option<String>,
}

async fn save_once(own: SnapshotAgent<'_>) -> anyhow::Result<()> {
    let SnapshotAgent { settings, agent, source, storage, datacenter } = own;
    let mut interrupt = Interrupt::listen()?;
    let stop = CancellationToken::new();
    let saving = async {
        let datacenter = match datacenter {
            Some(datacenter) => datacenter,
            None => local_datacenter(agent).await?,
        };
        Saver { agent: source, datacenter, storage, settings }.save(&stop).await.map(drop)
    };
    tokio::select! {
        outcome = saving => outcome,
        never = cancel_when_interrupted(&mut interrupt, &stop) => match never {},
    }
}

/// Saves snapshots until the process is asked to stop.
async fn run_daemon(own: SnapshotAgent<'_>, interval: Duration) -> anyhow::Result<()> {
    let SnapshotAgent { settings, agent, source, storage, datacenter } = own;
    let mut interrupt = Interrupt::listen()?;
    info!("snapshot agent running");
    let local = async {
        loop {
            match local_datacenter(agent.another()).await {
                Ok(local) => return local,
                Err(error) => warn!(error = format!("{error:#}"), "cannot reach the servers"),
            }
            sleep(RETRY_DELAY).await;
        }
    };
    let local = tokio::select! {
        local = local => local,
        () = interrupt.wait() => return Ok(()),
    };
    if let Some(datacenter) = datacenter.filter(|datacenter| *datacenter != local) {
        bail!(
            "snapshots of another datacenter ({datacenter}) require -interval=0: run this command \
             there, or repeat it with a timer"
        );
    }
    let (status, statuses) = watch::channel(SavingStatus::Standby);
    let saver = Saver { agent: source, datacenter: local, storage, settings };
    let mut registration = Registration::new(agent.another(), settings);
    let shutdown = CancellationToken::new();
    tokio::select! {
        () = save_in_turns(agent, saver, interval, &status, &shutdown) => {}
        never = registration.run(statuses) => match never {},
        never = cancel_when_interrupted(&mut interrupt, &shutdown) => match never {},
    }
    registration.remove().await;
    Ok(())
}

/// Saves snapshots whenever this agent has the lock, until the shutdown.
async fn save_in_turns(
    agent: AgentConnection,
    mut saver: Saver<'_>,
    interval: Duration,
    status: &watch::Sender<SavingStatus>,
    shutdown: &CancellationToken,
) {
    let Settings { lock_key: key, max_failures, .. } = saver.settings;
    while !shutdown.is_cancelled() {
        info!(key, "waiting to obtain leadership");
        let session = "Consul Snapshot Agent";
        let save = async |stop| saver.run(interval, status, stop).await;
        let outcome = run_locked(agent.another(), key, session, shutdown, save).await;
        status.send_if_modified(SavingStatus::end_leadership);
        match outcome {
            Ok(Some(StopReason::Failures)) => {
                warn!(failures = max_failures, "leadership given up: another agent may take over");
            }
            Ok(Some(StopReason::Stopped) | None) => {}
            Err(error) => warn!(error = format!("{error:#}"), "could not obtain leadership"),
        }
        shutdown.run_until_cancelled(sleep(RETRY_DELAY)).await;
    }
}

/// Cancels the token when the process is asked to stop. The caller then waits for its work to end.
async fn cancel_when_interrupted(
    interrupt: &mut Interrupt,
    stop: &CancellationToken,
) -> Infallible {
    interrupt.wait().await;
    info!("shutting down");
    stop.cancel();
    pending().await
}

/// Returns the datacenter of the agent.
async fn local_datacenter(mut agent: AgentConnection) -> anyhow::Result<String> {
    let request = ApiRequest::get("/v1/catalog/datacenters", &[]);
    let datacenters: Vec<String> = agent.send(request, REQUEST_TIMEOUT).await?.json()?;
    datacenters.into_iter().next().context("the agent knows no datacenter")
}
