//! Replaces the state with that of a snapshot, as one change.
//!
//! ```text
//! StageSnapshot part 0, 1, 2, ...   every server keeps the parts, and decodes them on arrival
//! RestoreSnapshot                   the decoded state replaces the current one
//! ```
//!
//! The parts are in the Raft log and in the snapshots of Raft, so that all servers agree after a
//! restart or an election. The leader has decoded them before it writes the second command. A server
//! that cannot do the same is older, and stops. Nothing changes before that command. If the client
//! disappears, the parts are deleted after [`STAGED_TTL_MS`].
//!
//! Afterwards, every record was created by that command: each index is higher than all earlier ones,
//! so blocking queries return, comparisons with earlier indexes fail, and mirrors in other
//! datacenters start over. What belongs to the cluster rather than to its users stays: the clock, the
//! cluster ID, the primary datacenter, the progress of a rebuild, gossip keys, recent requests, and lock delays.
//! So do the leader's records of failovers, but another cluster adds the sizes and the waits in the snapshot.

use std::sync::Arc;

use api::rpc::acl::Confidential;
use bytes::Bytes;
use imbl::Vector;
use serde::{Deserialize, Serialize, de::IgnoredAny};
use topology::Datacenter;
use uuid::Uuid;

use super::{
    ApplyError, ApplyResult, ChangeSet, ReplicatedState,
    catalog::WriteRejection,
    import::ImportState,
    kv::{FENCE_GAP, fence_by_clock},
    lock_delays::LockDelays,
    record_table::changes::ChangeTime,
    requests::RecentRequests,
    snapshot::{SnapshotDecoder, SnapshotFormatError},
};

/// How long the parts are kept after the last one arrived, in milliseconds. The agent gives up
/// earlier if its client sends nothing.
pub const STAGED_TTL_MS: u64 = 120_000;

/// Maximum number of parts: 64 GiB.
pub const PARTS_MAX: usize = 65_536;

/// A snapshot that is being uploaded.
#[derive(Debug, Clone)]
pub struct StagedSnapshot {
    id: Uuid,
    /// When the last part arrived, in the time that the servers agree on.
    at_ms: u64,
    parts: Vector<Bytes>,
    /// Computed from the parts.
    decoded: Result<SnapshotDecoder<IgnoredAny>, SnapshotFormatError>,
}

/// The fields of [`WriteOp::RestoreSnapshot`](crate::WriteOp::RestoreSnapshot).
pub(super) struct Restore {
    pub(super) id: Uuid,
    pub(super) parts: u32,
    pub(super) scope: RestoreScope,
    pub(super) now_ms: Option<u64>,
    pub(super) marks_nodes: bool,
    pub(super) notes_sizes: bool,
}

/// Which records the snapshot replaces. Encoded as whether this is the primary datacenter.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(from = "bool", into = "bool")]
pub enum RestoreScope {
    /// Everything. Other datacenters copy the configuration entries and the global records of access
    /// control.
    Primary,
    /// Not the records that belong to the primary datacenter. Also used in a primary datacenter that
    /// keeps its newer records.
    Secondary,
}

impl From<bool> for RestoreScope {
    fn from(is_primary: bool) -> Self {
        if is_primary { Self::Primary } else { Self::Secondary }
    }
}

impl From<RestoreScope> for bool {
    fn from(scope: RestoreScope) -> Self {
        scope == RestoreScope::Primary
    }
}

impl StagedSnapshot {
    pub fn new(id: Uuid, at_ms: u64, parts: Vector<Bytes>) -> Self {
        let mut staged =
            Self { id, at_ms, parts: Vector::new(), decoded: Ok(SnapshotDecoder::default()) };
        parts.into_iter().for_each(|part| staged.add(at_ms, part));
        staged
    }

    pub fn id(&self) -> Uuid {
        self.id
    }

    pub fn at_ms(&self) -> u64 {
        self.at_ms
    }

    pub fn parts(&self) -> &Vector<Bytes> {
        &self.parts
    }

    /// Returns whether this is a certain restore, with this number of parts.
    pub fn has_parts(&self, id: Uuid, parts: u32) -> bool {
        self.id == id && self.parts.len() == parts as usize
    }

    /// Checks the parts that have arrived.
    pub fn check(&self) -> Result<(), SnapshotFormatError> {
        self.decoded.as_ref().map(|_| ()).map_err(Clone::clone)
    }

    /// Returns where the snapshot was saved; `None` if it does not say so.
    pub fn datacenter(&self) -> Option<&Datacenter> {
        self.decoded.as_ref().ok()?.datacenter()
    }

    /// Returns the state in a complete snapshot.
    pub fn state(&self) -> Result<ReplicatedState, SnapshotFormatError> {
        Ok(self.decoded.clone()?.finish()?.0)
    }

    fn add(&mut self, now_ms: u64, part: Bytes) {
        if let Ok(decoder) = &mut self.decoded
            && let Err(error) = decoder.feed(&part)
        {
            self.decoded = Err(error);
        }
        self.at_ms = now_ms;
        self.parts.push_back(part);
    }
}

/// The rest is computed from these.
impl PartialEq for StagedSnapshot {
    fn eq(&self, other: &Self) -> bool {
        (self.id, self.at_ms, &self.parts) == (other.id, other.at_ms, &other.parts)
    }
}

impl ReplicatedState {
    /// Returns the snapshot that is being uploaded.
    pub fn staged(&self) -> Option<&StagedSnapshot> {
        self.staged.as_deref()
    }

    /// Returns the state for a snapshot that users keep: without what only matters to the cluster.
    pub fn archived(&self) -> Self {
        Self {
            requests: RecentRequests::default(),
            gossip_keys: Default::default(),
            rebuild: Default::default(),
            lock_delays: LockDelays::default(),
            staged: None,
            ..self.clone()
        }
    }

    /// Keeps a part of a snapshot.
    pub(super) fn stage_snapshot(
        &mut self,
        id: Uuid,
        part: u32,
        Confidential(data): Confidential<Bytes>,
    ) -> ApplyResult {
        let now_ms = self.clock.now_ms();
        let part = part as usize;
        match &mut self.staged {
            Some(staged) if staged.id == id && part < staged.parts.len() => {}
            Some(staged) if staged.id == id && part == staged.parts.len() && part < PARTS_MAX => {
                Arc::make_mut(staged).add(now_ms, data);
            }
            // Replaces another one that was not completed: its client may be gone.
            _ if part == 0 => {
                let staged = StagedSnapshot::new(id, now_ms, Vector::unit(data));
                self.staged = Some(staged.into());
            }
            _ => return refuse_abandoned(),
        }
        ApplyResult::Done(true)
    }

    pub(super) fn cancel_restore(&mut self, id: Uuid) -> ApplyResult {
        self.staged.take_if(|staged| staged.id == id);
        ApplyResult::Done(true)
    }

    pub(super) fn remove_expired_snapshot(&mut self) {
        let now_ms = self.clock.now_ms();
        self.staged.take_if(|staged| now_ms >= staged.at_ms + STAGED_TTL_MS);
    }

    /// Replaces the state with the snapshot that was uploaded in `parts` parts.
    pub(super) fn restore_snapshot(
        &mut self,
        index: u64,
        time: ChangeTime,
        Restore { id, parts, scope, now_ms, marks_nodes, notes_sizes }: Restore,
        touched: &mut ChangeSet,
    ) -> Result<ApplyResult, ApplyError> {
        let Some(staged) = self.staged.take_if(|staged| staged.has_parts(id, parts)) else {
            return Ok(refuse_abandoned());
        };
        let decoded = Arc::unwrap_or_clone(staged).decoded;
        let restored = decoded.and_then(SnapshotDecoder::finish);
        let (snapshot, _) =
            restored.map_err(|error| ApplyError::UnreadableSnapshot { why: error.to_string() })?;
        let fence_offset = self.fence_offset_after(index, &snapshot, now_ms);
        let replaced = self.catalog.clone();
        self.replace_records(index, time, &snapshot, scope, fence_offset);
        // The agents in a snapshot of Consul still run, but have yet to be replaced by agents of Causeway.
        if marks_nodes && !snapshot.import.as_ref().is_some_and(ImportState::is_converted_snapshot)
        {
            self.catalog.keep_current_evidence(index, &replaced, touched);
        }
        // The cluster that has saved the snapshot has observed its instances since then.
        if notes_sizes && self.clock.created_ms() != snapshot.clock.created_ms() {
            self.sizes.adopt(index, &snapshot.sizes, touched);
            self.failovers.adopt(index, &snapshot.failovers, touched);
        }
        self.rebuild.record_restore(scope);
        touched.replaced = true;
        Ok(ApplyResult::Done(true))
    }

    fn replace_records(
        &mut self,
        index: u64,
        time: ChangeTime,
        snapshot: &Self,
        scope: RestoreScope,
        fence_offset: u64,
    ) {
        self.delay_lost_locks(snapshot);
        self.kv = snapshot.kv.restored(index, &self.kv, fence_offset);
        self.catalog = snapshot.catalog.restored(index);
        self.queries = snapshot.queries.restored(index);
        self.coordinates = snapshot.coordinates.restored(index);
        self.sessions = snapshot.sessions.restored(index);
        self.import = snapshot.import.clone().map(|import| import.restored(self.clock.now_ms()));
        self.mesh_ca = self.mesh_ca.restored(index, &snapshot.mesh_ca);
        let mut acl = self.acl.replaced(index, time, &snapshot.acl, scope);
        if self.rebuild().is_some() && self.clock.created_ms() != snapshot.clock.created_ms() {
            acl.keep_agent_tokens(index, time, &self.acl);
        }
        self.acl = acl;
        if scope == RestoreScope::Primary {
            self.config_entries =
                self.config_entries.replaced(index, time, &snapshot.config_entries);
        }
        if let Some(settings) = snapshot.autopilot.settings() {
            self.autopilot.set(index, settings.clone(), None);
        }
    }

    /// Delays the locks that sessions lose, as if the sessions had ended.
    fn delay_lost_locks(&mut self, snapshot: &Self) {
        for (session, key) in self.kv.clone().locked() {
            let holder = snapshot.kv.get(key).and_then(|entry| entry.holder());
            if holder.is_some_and(|holder| holder.session == *session) {
                continue;
            }
            if let Some(ended) = self.sessions.get(session).cloned() {
                self.delay_lock(key.clone(), &ended.definition);
            }
        }
    }

    /// Returns the offset with which new fencing numbers are higher than all that this cluster and
    /// the one of the snapshot have given out.
    fn fence_offset_after(&self, index: u64, snapshot: &Self, now_ms: Option<u64>) -> u64 {
        let own = self.kv.fence_offset();
        let other = snapshot.kv.fence_offset();
        if self.clock.created_ms() == snapshot.clock.created_ms() {
            return own.max(other);
        }
        let known = snapshot.applied.saturating_add(other);
        let by_clock = now_ms.and_then(|now_ms| fence_by_clock(known, now_ms));
        own.max(by_clock.unwrap_or(known.saturating_add(FENCE_GAP)).saturating_sub(index))
    }
}

/// Why an unknown or incomplete snapshot is not restored.
pub const ABANDONED: &str =
    "the restore was cancelled, or replaced by another one, and changed nothing";

fn refuse_abandoned() -> ApplyResult {
    ApplyResult::Refused(WriteRejection::conflict(ABANDONED))
}

#[cfg(test)]
mod tests;
