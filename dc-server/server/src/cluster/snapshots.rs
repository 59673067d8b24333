//! Saves and restores the replicated state.

mod conversion;
mod global_records;
mod open_saves;

use std::{fmt::Display, sync::Arc, time::Duration};

use api::{
    go_json,
    rpc::{
        Answer, AnswerMeta, RpcError, RpcRequest,
        snapshot::{
            ConversionReport, GlobalChanges, GlobalOutcome, RestoreRequest, SnapshotPart,
            SnapshotRequest,
        },
    },
};
use bytes::Bytes;
use host::blocking::in_place;
use raft::{RaftLeader, RaftServer, ReadConsistency};
use state::{
    ApplyResult, LogCommand, ReplicatedState, WriteOp,
    restore::{ABANDONED, RestoreScope},
    snapshot::SnapshotFormatError,
};
use tokio::{sync::Semaphore, time::sleep};
use topology::{Datacenter, Primary};
use tracing::{info, warn};
use uuid::Uuid;
use wan_federation::health::timeline::TimelineEventKind;

use crate::context::{Context, json, retry::RetryReason};
use conversion::PendingImport;
use open_saves::{OpenSaves, SnapshotSource};

/// How often another server is asked for a part, if the connection fails.
const FORWARD_ATTEMPTS: usize = 3;

const RETRY_INTERVAL: Duration = Duration::from_millis(100);

/// Keeps the command that ends sessions far below the size of a Raft log entry.
const SESSIONS_PER_WRITE: usize = 1024;

pub(crate) struct Snapshots {
    context: Arc<Context>,
    saves: OpenSaves,
    import: PendingImport,
    /// Admits one part at a time, so that no restore begins between the check of a dry run and its write.
    staging: Semaphore,
    /// Whether the configuration has addresses of other datacenters.
    joins_wan: bool,
    /// Whether this server knew another datacenter before its start. The other datacenter may have been down since then.
    had_federation: bool,
}

impl Snapshots {
    pub(crate) fn new(context: Arc<Context>, joins_wan: bool, had_federation: bool) -> Self {
        Self {
            context,
            saves: OpenSaves::default(),
            import: PendingImport::default(),
            staging: Semaphore::new(1),
            joins_wan,
            had_federation,
        }
    }

    /// Saves from the state of this server, and restores as the leader.
    pub(crate) async fn answer(
        &self,
        request: &RpcRequest,
        snapshot: &SnapshotRequest,
    ) -> Result<Answer, RetryReason> {
        match snapshot {
            SnapshotRequest::Begin => {
                self.context.confirm_unless_stale(request).await?;
                let (encoder, index) = self.context.raft.archive(self.context.home.clone());
                info!(index, "saving a snapshot");
                self.begin_save(request, SnapshotSource::Encoder(encoder.into()), index, None)
            }
            SnapshotRequest::BeginForConsul => {
                self.context.confirm_unless_stale(request).await?;
                let (source, index, report) = self.export_for_consul().await?;
                self.begin_save(request, source, index, Some(report))
            }
            SnapshotRequest::Next { server, id, part } if *server == self.context.raft.id() => {
                Ok(Answer::plain(self.save_part(*id, *part)?.encode()))
            }
            SnapshotRequest::Next { server, .. } => self.forward_to_server(request, *server).await,
            SnapshotRequest::Upload { id, part, data, is_dry_run } => {
                self.stage(request, *id, *part, data.0.clone(), *is_dry_run).await
            }
            SnapshotRequest::Restore(wanted) => self.restore(request, wanted).await,
            SnapshotRequest::Preview(wanted) => {
                let primary = self.context.primary.current();
                Ok(json(&self.preview(request, wanted, &primary).await?))
            }
            SnapshotRequest::Cancel { id } => {
                self.import.remove(*id);
                let applied =
                    self.context.write(request, &WriteOp::CancelRestore { id: *id }, None).await?;
                Ok(self.restore_answer(&applied)?)
            }
            SnapshotRequest::Import { id, part, data, is_dry_run } => {
                self.import.add(*id, *part, data.0.clone(), *is_dry_run)?;
                Ok(Answer::plain("true"))
            }
            SnapshotRequest::Convert { id, parts } => {
                let (source, report) = self.convert(*id, *parts).await?;
                self.begin_save(request, source, 0, report)
            }
        }
    }

    /// Lists the records that an import must not change.
    pub(crate) async fn authorship(&self) -> Result<Answer, RetryReason> {
        self.context.raft.confirm_leadership(ReadConsistency::Lease).await?;
        Ok(Answer::plain(go_json::to_string(&self.context.raft.view().load().authorship())))
    }

    /// Returns the first part of a snapshot to index `index`, which is 0 for a converted file.
    fn begin_save(
        &self,
        request: &RpcRequest,
        source: SnapshotSource,
        index: u64,
        conversion: Option<ConversionReport>,
    ) -> Result<Answer, RetryReason> {
        let raft = &self.context.raft;
        let last_contact = raft.last_contact();
        let part = self.save_part(self.saves.begin(source, index > 0)?, 0)?;
        let answer = Answer::plain(SnapshotPart { conversion, ..part }.encode());
        let known_leader = Some(raft.leader().is_some());
        let consistency = request.consistency;
        let meta = AnswerMeta { index, known_leader, last_contact, consistency, ..answer.meta };
        Ok(Answer { meta, ..answer })
    }

    fn save_part(&self, id: u64, part: u32) -> Result<SnapshotPart, RpcError> {
        let (data, more) = self.saves.part(id, part)?;
        if !more && self.saves.is_backup(id) {
            // The backup does not wait for other datacenters.
            tokio::spawn(self.context.clone().record_backup());
        }
        let server = self.context.raft.id();
        Ok(SnapshotPart { server, id, more, data: data.into(), conversion: None })
    }

    /// Forwards a request to the server that keeps the state.
    async fn forward_to_server(
        &self,
        request: &RpcRequest,
        server: u64,
    ) -> Result<Answer, RetryReason> {
        let mut servers = self.context.raft.servers().into_iter();
        let Some(RaftServer { id, name, addr, .. }) = servers.find(|it| it.id == server) else {
            let text = "the server that was sending the snapshot is gone: save it again";
            return Err(RpcError::Failed(text.to_owned()).into());
        };
        let server = Some(RaftLeader { id, name: name.clone(), addr });
        for _ in 0..FORWARD_ATTEMPTS {
            match self.context.forward_to_leader(request, &server).await {
                Err(RetryReason::LeaderChanged | RetryReason::OutcomeUnknown) => {
                    sleep(RETRY_INTERVAL).await;
                }
                answered => return answered,
            }
        }
        let text =
            format!("{name}, which was sending the snapshot, does not respond: save it again");
        Err(RpcError::Failed(text).into())
    }

    /// Writes a part of a snapshot to the Raft log. A first part replaces the parts of another upload.
    async fn stage(
        &self,
        request: &RpcRequest,
        id: Uuid,
        part: u32,
        data: Bytes,
        is_dry_run: bool,
    ) -> Result<Answer, RetryReason> {
        let raft = &self.context.raft;
        let _turn = self.staging.acquire().await;
        if is_dry_run {
            raft.confirm_leadership(ReadConsistency::Index).await?;
            if raft.view().load().staged().is_some_and(|staged| staged.id() != id) {
                return Err(upload_in_progress().into());
            }
        }

        let op = WriteOp::StageSnapshot { id, part, data: data.into() };
        let applied = self.context.write(request, &op, None).await?;
        let state = raft.view().load();
        let staged = state.staged().filter(|staged| staged.id() == id);
        staged.map_or(Ok(()), |staged| staged.check()).map_err(invalid)?;
        Ok(self.restore_answer(&applied)?)
    }

    /// Replaces the state with an uploaded snapshot, after checking that it is complete.
    async fn restore(
        &self,
        request: &RpcRequest,
        wanted: &RestoreRequest,
    ) -> Result<Answer, RetryReason> {
        let primary = self.context.primary.current();
        let changes = self.preview(request, wanted, &primary).await?;
        let (scope, epoch) = match changes.outcome {
            GlobalOutcome::Undone => (RestoreScope::Primary, Some(primary.epoch)),
            GlobalOutcome::Kept | GlobalOutcome::NotPrimary => (RestoreScope::Secondary, None),
        };

        if changes.outcome == GlobalOutcome::Kept {
            self.apply_later_revocations().await?;
        }

        let op = WriteOp::RestoreSnapshot {
            id: wanted.id,
            parts: wanted.parts,
            scope,
            now_ms: Some(self.context.unix_time_ms()),
            marks_nodes: true,
            notes_sizes: true,
        };
        let actor = self.context.actor(request);
        let was_rebuilt = self.context.lost_records(None).is_some();
        let applied = self.context.write(request, &op, epoch).await?;
        let answer = self.restore_answer(&applied)?;
        if was_rebuilt {
            self.end_restored_sessions().await?;
        }
        warn!(global_changes = ?changes.outcome, "restored the state of this datacenter from a snapshot");
        let text = match scope {
            RestoreScope::Primary => "snapshot restored, with its global records",
            RestoreScope::Secondary => "snapshot restored",
        };
        let subject = (&self.context.home, TimelineEventKind::Restore);
        self.context.record_action(&actor, subject, text.to_owned(), "").await;
        Ok(Answer { body: json(&changes).body, ..answer })
    }

    /// The rebuilt datacenter has told the holders that these sessions have ended, so nobody would release their locks.
    async fn end_restored_sessions(&self) -> Result<(), RetryReason> {
        let raft = &self.context.raft;
        let ids =
            Vec::from_iter(raft.view().load().sessions().all().map(|session| session.id.clone()));
        for ids in ids.chunks(SESSIONS_PER_WRITE) {
            raft.write(LogCommand::new(None, &WriteOp::SessionDestroy { ids: ids.to_vec() }))
                .await?;
        }
        Ok(())
    }

    async fn apply_later_revocations(&self) -> Result<(), RetryReason> {
        let state = self.context.raft.view().load();
        let Some(staged) = state.staged() else { return Ok(()) };
        let snapshot = in_place(|| staged.state()).map_err(invalid)?;
        let changes = global_records::later_revocations(&snapshot, &state);
        if !changes.is_empty() {
            info!(changes = changes.len(), "applying changes of ACLs that only the snapshot has");
            self.context.raft.write(LogCommand::new(None, &WriteOp::AclReplicate(changes))).await?;
        }
        Ok(())
    }

    /// Checks that an uploaded snapshot is complete and belongs here, and returns what restoring it does to the
    /// global records.
    async fn preview(
        &self,
        request: &RpcRequest,
        wanted: &RestoreRequest,
        primary: &Primary,
    ) -> Result<GlobalChanges, RetryReason> {
        let RestoreRequest { id, parts, .. } = *wanted;
        if parts == 0 {
            return Err(invalid(SnapshotFormatError::Empty).into());
        }

        // No server can apply the command to an invalid snapshot, so this must be certain.
        self.context.raft.confirm_leadership(ReadConsistency::Lease).await?;
        let state = self.context.raft.view().load();
        let staged = match state.staged().filter(|staged| staged.has_parts(id, parts)) {
            Some(staged) => staged,
            // A retry gets the first result of the write. The earlier records are no longer known.
            None if state.requests().get(request.request_id).is_some() => {
                return Ok(GlobalChanges::default());
            }
            None => return Err(RpcError::Failed(ABANDONED.to_owned()).into()),
        };
        let snapshot = in_place(|| staged.state()).map_err(invalid)?;
        let home = &self.context.home;
        let is_own = snapshot.cluster().is_some() && snapshot.cluster() == state.cluster();
        let origin = staged.datacenter().or(is_own.then_some(home));
        check_origin(origin, wanted.from.as_ref(), home)?;
        if wanted.from.is_none() {
            check_cluster(&snapshot, &state, home)?;
        }
        drop(state);

        if primary.dc != *home {
            return Ok(GlobalChanges::default());
        }
        self.global_changes(&snapshot, wanted).await
    }

    fn restore_answer(&self, applied: &ApplyResult) -> Result<Answer, RpcError> {
        self.context.queries.write_answer(applied, self.context.acl.unrestricted())
    }
}

/// Refuses a snapshot unless it was saved in the datacenter that the operator has `named`, or by default in this one.
fn check_origin(
    origin: Option<&Datacenter>,
    named: Option<&Datacenter>,
    home: &Datacenter,
) -> Result<(), RpcError> {
    let expected = named.unwrap_or(home);
    match origin {
        Some(origin) if origin == home && expected != home => {
            Err(invalid(format!("from {home}, not from {expected}: omit from-datacenter")))
        }
        Some(origin) if origin != expected => Err(invalid(format!(
            "from {origin}, not from {expected}. To restore {origin}, add -datacenter={origin} (over HTTP: ?dc={origin}). \
             To replace the data of {home} with the data of {origin}, use causeway snapshot restore \
             -from-datacenter={origin} (over HTTP: ?from-datacenter={origin})"
        ))),
        None if named.is_none() => Err(invalid(format!(
            "from another cluster, and does not name its datacenter. If it was saved in {home}, use causeway \
             snapshot restore -from-datacenter={home} (over HTTP: ?from-datacenter={home})"
        ))),
        Some(_) | None => Ok(()),
    }
}

/// Refuses the snapshot of another cluster with the same name, such as a test system, if keys would be lost that it has
/// never had. So the backup of an earlier cluster can be restored repeatedly.
fn check_cluster(
    snapshot: &ReplicatedState,
    state: &ReplicatedState,
    home: &Datacenter,
) -> Result<(), RpcError> {
    let is_foreign = snapshot.cluster().is_some() && snapshot.cluster() != state.cluster();
    let awaits_restore = state.rebuild().is_some_and(|rebuild| rebuild.awaits_restore);
    let has_all_keys =
        || state.kv().entries_below("").all(|(key, _)| snapshot.kv().get(key).is_some());
    if !is_foreign || awaits_restore || in_place(has_all_keys) {
        return Ok(());
    }
    Err(invalid(format!(
        "from another cluster with the name {home}, and lacks keys of this one. To delete them, use causeway \
         snapshot restore -from-datacenter={home} (over HTTP: ?from-datacenter={home})"
    )))
}

fn upload_in_progress() -> RpcError {
    RpcError::Busy("another snapshot is being restored: repeat the dry run afterwards".to_owned())
}

fn invalid(error: impl Display) -> RpcError {
    RpcError::Bad(format!("cannot restore the snapshot, nothing was changed: the file is {error}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_snapshot_must_come_from_the_named_datacenter_or_by_default_from_this_one() {
        let [dc1, dc2, dc3] = ["dc1", "dc2", "dc3"].map(|name| Datacenter::new(name).unwrap());
        let names = [None, Some(&dc1), Some(&dc2), Some(&dc3)];
        let accepted = |origin| names.map(|named| check_origin(origin, named, &dc1).is_ok());

        assert_eq!(accepted(Some(&dc1)), [true, true, false, false]);
        assert_eq!(accepted(Some(&dc2)), [false, false, true, false]);
        assert_eq!(accepted(None), [false, true, true, true]);
    }
}
