//! Keeps configuration entries and the global records of access control identical in all
//! datacenters.
//!
//! ```text
//! primary     leader ──▶ writes the entries of its own configuration, if absent
//! secondary   leader ──blocking query──▶ primary ────changes────▶ plan ──commands──▶ Raft
//!                                        primary ◀──changes that it lost── plan
//! ```
//!
//! When the primary datacenter is unreachable, a secondary one continues with its current records
//! and retries with exponential backoff. A new leader, and the first request after a failure, compare the
//! whole table, so no progress is saved. The tables are replicated independently of each other ([`follower`]).
//!
//! A primary that was rebuilt, or restored from an old backup, gets the lost changes back from the
//! secondary datacenters. Until it has accepted them, nothing is copied from it. A datacenter that knows of its rebuild
//! does not wait for that, or for the primary: it asks all datacenters ([`recovery`]).
//! A datacenter that joins with records of its own waits for an acceptance ([`joining`]).

pub(crate) mod joining;
pub(crate) mod recovery;
pub mod status;

mod follower;
mod merged_tokens;
mod plan;
mod table;

use std::{sync::Arc, time::Duration};

use api::{
    acl_record::AclDefinition,
    catalog::Text,
    config_entry::ConfigEntryDefinition,
    rpc::{Operation, RecordWrite, RpcError},
};
use futures::future::join_all;
use lan_agent::servers::rpc_client::RpcClient;
use raft::RaftRole;
use state::{ApplyResult, LogCommand, WriteOp, record_table::RecordDefinition};
use tokio::time::sleep;
use topology::{Datacenter, Primary};
use tracing::{debug, info, warn};
use wan_federation::health::timeline::{TimelineEventKind, TimelineNote};

use crate::context::Context;
use follower::{PrimaryFollower, ReplicationContext};
use status::ReplicationStatus;
use table::ReplicatedTable;

/// Delay before a failed write is repeated.
const WRITE_RETRY: Duration = Duration::from_millis(500);

/// Maximum number of names in a log message or an event.
const NAMES_MAX: usize = 10;

/// Replicates records while this server is the leader.
pub struct RecordReplicator {
    pub context: Arc<Context>,
    pub client: Arc<dyn RpcClient>,
    /// Entries that the primary's configuration defines (`config_entries.bootstrap`).
    pub bootstrap: Vec<ConfigEntryDefinition>,
    /// Also determines whether the records of access control are replicated.
    pub status: ReplicationStatus,
}

impl RecordReplicator {
    /// Runs until it is dropped.
    pub async fn run(self) {
        let mut leadership = self.context.raft.leadership();
        loop {
            // Only the leader reports failures.
            for metrics in self.tables().map(ReplicatedTable::metrics) {
                metrics.failing.set(0.0);
                metrics.lag.set(0.0);
            }
            self.status.stop();
            if leadership.borrow_and_update().role == RaftRole::Leader {
                tokio::select! {
                    biased;
                    Ok(()) = leadership.changed() => {}
                    () = self.run_as_leader() => {}
                }
                continue;
            }
            if leadership.changed().await.is_err() {
                return;
            }
        }
    }

    fn tables(&self) -> impl Iterator<Item = ReplicatedTable> {
        let acl = self.status.includes_acl().then_some(ReplicatedTable::Acl);
        [ReplicatedTable::ConfigEntries].into_iter().chain(acl)
    }

    /// Returns when another datacenter becomes the primary.
    async fn run_as_leader(&self) {
        let Context { home, primary: view, .. } = &*self.context;
        let primary = &view.current();
        let context = ReplicationContext {
            server: &self.context,
            client: &*self.client,
            primary,
            status: &self.status,
        };
        let replicate = async {
            while let Err(error) = joining::note_primary(&self.context, primary).await {
                debug!(%error, "could not record the origin of the global records, retrying");
                sleep(WRITE_RETRY).await;
            }
            if *home == primary.dc {
                self.write_bootstrap_entries().await;
                return std::future::pending().await;
            }
            let follow = self.tables().map(|table| PrimaryFollower::new(context, table).run());
            join_all(follow).await;
        };
        tokio::select! {
            () = view.replaced(primary) => {}
            () = replicate => {}
        }
    }

    /// Writes the configured entries that don't exist yet.
    async fn write_bootstrap_entries(&self) {
        for definition in &self.bootstrap {
            let kind = &definition.kind;
            let name = &definition.name;
            let op = WriteOp::ConfigSet { definition: definition.clone(), cas: Some(0) };
            while self.context.raft.view().load().config_entries().get(kind, name).is_none() {
                match self.context.raft.write(LogCommand::new(None, &op)).await {
                    Ok(ApplyResult::Done(true)) => {
                        info!(%kind, %name, "configured config entry created");
                    }
                    // Another writer created it, but the change is not visible here yet.
                    Ok(_) => sleep(WRITE_RETRY).await,
                    Err(error) => {
                        debug!(%kind, %name, %error, "could not create the configured config entry, retrying");
                        sleep(WRITE_RETRY).await;
                    }
                }
            }
        }
    }
}

/// Copies the changes that were not replicated yet from the primary datacenter.
pub async fn copy_once(
    server: &Context,
    client: &dyn RpcClient,
    primary: &Primary,
) -> Result<(), RpcError> {
    let status = &ReplicationStatus::new(false);
    let context = ReplicationContext { server, client, primary, status };
    // The other datacenter sends nothing if it has no records of access control.
    for table in [ReplicatedTable::ConfigEntries, ReplicatedTable::Acl] {
        let copied = PrimaryFollower::new(context, table).copy().await;
        copied.map_err(|error| RpcError::Failed(error.to_string()))?;
    }
    Ok(())
}

/// Reports changes that only this datacenter had, after they were restored in the primary one.
/// `names` are kinds and names of records, as in `service-resolver/web`.
async fn report_restored(context: &Context, primary: &Datacenter, names: Vec<Text>) {
    let count = names.len();
    let home = &context.home;
    let mut listed = names.iter().take(NAMES_MAX).map(|name| &**name).collect::<Vec<_>>();
    if count > NAMES_MAX {
        listed.push("...");
    }
    let listed = listed.join(", ");
    warn!(%primary, changes = count, names = listed, "restored changes that the primary datacenter did not have");
    let op = WriteOp::ReportRestored { names };
    if let Err(error) = context.raft.write(LogCommand::new(None, &op)).await {
        info!(%error, "the federation status does not show the restored changes");
    }
    if let Some(federation) = &context.federation {
        let text = format!("{count} changes restored from {home}");
        let names = format!(": {listed}");
        let note = TimelineNote::with_details(primary, TimelineEventKind::Primary, text, &names);
        // It fails only while this server is shutting down.
        let _ = federation.record(note).await;
    }
}

/// Logs that another datacenter restored records that this one had lost.
pub(crate) fn log_recovery(operation: &Operation, op: &WriteOp) {
    let (from, changes, records) = match (operation, op) {
        (
            Operation::Write(RecordWrite::ConfigRecover { from, .. }),
            WriteOp::ConfigReplicate(changes),
        ) => (from, changes.len(), ConfigEntryDefinition::RECORDS),
        (
            Operation::Write(RecordWrite::AclRecover { from, for_logins: false, .. }),
            WriteOp::AclReplicate(changes),
        ) => (from, changes.len(), AclDefinition::RECORDS),
        _ => return,
    };
    warn!(%from, changes, "lost {records} restored from another datacenter");
}
