//! The replicated state of a datacenter: what every server computes from the same log.
//!
//! [`ReplicatedState::apply`] depends only on the state, the log index and the command. It uses no
//! clock and no randomness, so that all servers compute equal states. The tables are persistent
//! maps, which are cheap to clone. So the whole state is published as one immutable value after
//! each batch of commands, and a snapshot is a clone.
//!
//! An unknown command results in [`ApplyError::UnknownKind`], unless it is marked as optional: a
//! server that skipped a command that others have applied would give different answers from then
//! on.

pub mod acl;
pub mod autopilot;
pub mod caller_limits;
pub mod catalog;
pub mod clock;
pub mod command;
pub mod config_entries;
pub mod consul_snapshot;
pub mod coordinates;
pub mod drains;
pub mod failovers;
#[cfg(any(test, feature = "fixtures"))]
pub mod fixtures;
pub mod gossip_keys;
pub mod import;
pub mod kv;
pub mod lock_delays;
pub mod locks;
pub mod mesh_ca;
mod migrations;
pub mod prepared_queries;
pub mod primary;
pub mod rebuild;
pub mod record_table;
pub mod requests;
pub mod restore;
pub mod service_table;
pub mod sessions;
pub mod sizes;
pub mod snapshot;
pub mod tombstone_reaper;
pub mod txn;
pub mod view;
pub mod watch;

use std::{ops::Bound, sync::Arc};

use api::catalog::Text;
use serde::{Deserialize, Serialize};
use uuid::Uuid;

pub use command::{ApplyError, LogCommand, WriteOp};

use catalog::{Catalog, CatalogPart, WriteRejection};
use clock::ReplicatedClock;
use kv::KvKey;
use record_table::RecordKey;

/// The result of a command. It is remembered for repeated requests.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum ApplyResult {
    /// No result: a blank entry, a membership change, or housekeeping.
    Nothing,
    /// `false`: a comparison failed, and nothing was changed.
    Done(bool),
    /// The results of a transaction, or why it was rolled back.
    Txn(Arc<txn::TxnOutcome>),
    /// The command was applied before, but its result is no longer remembered.
    Forgotten,
    /// A record of access control was written.
    AclRecord(acl::AclRecordId),
    /// A session with this ID was created.
    Session(Text),
    /// A key was locked, with this fencing number.
    Locked(u64),
    /// Nothing was changed, because another datacenter became the primary. Never remembered.
    PrimaryChanged,
    /// Nothing was changed, for this reason.
    Refused(WriteRejection),
}

/// What a batch of commands has changed, to wake the watchers.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct ChangeSet {
    /// Keys that were set or deleted.
    pub keys: Vec<KvKey>,
    /// Changed parts of the catalog. May contain duplicates.
    pub catalog_parts: Vec<CatalogPart>,
    /// Configuration entries that were set or deleted.
    pub config_entries: Vec<RecordKey>,
    /// Nodes whose coordinates have changed or were removed.
    pub coordinates: Vec<catalog::FoldedKey>,
    /// Whether prepared queries were set or deleted.
    pub queries: bool,
    /// Records of access control that were set or deleted.
    pub acl: Vec<RecordKey>,
    /// What the changed entries and records of access control refer to, or referred to before the change.
    pub links: Vec<record_table::Link>,
    /// Sessions that were created, have ended, or have locked other keys than before.
    pub sessions: Vec<Arc<sessions::Session>>,
    /// IDs of sessions that have acquired or lost a lock. Each command moves them to `sessions`.
    pub lock_holders: Vec<Text>,
    /// Services whose failover or sizes have changed.
    pub failovers: Vec<catalog::FoldedKey>,
    /// Whether a datacenter is drained differently.
    pub drains: bool,
    /// Whether the certificate authority of the service mesh has changed.
    pub mesh_ca: bool,
    /// Whether a snapshot has replaced everything.
    pub replaced: bool,
}

impl ChangeSet {
    fn append(&mut self, changes: Self) {
        let Self {
            keys,
            catalog_parts,
            config_entries,
            coordinates,
            queries,
            acl,
            links,
            sessions,
            lock_holders,
            failovers,
            drains,
            mesh_ca,
            replaced,
        } = changes;
        self.keys.extend(keys);
        self.catalog_parts.extend(catalog_parts);
        self.config_entries.extend(config_entries);
        self.coordinates.extend(coordinates);
        self.queries |= queries;
        self.acl.extend(acl);
        self.links.extend(links);
        self.sessions.extend(sessions);
        self.lock_holders.extend(lock_holders);
        self.failovers.extend(failovers);
        self.drains |= drains;
        self.mesh_ca |= mesh_ca;
        self.replaced |= replaced;
    }
}

#[derive(Debug, Clone, Default, PartialEq)]
pub struct ReplicatedState {
    applied: u64,
    clock: ReplicatedClock,
    cluster: Option<Uuid>,
    primary: primary::PrimaryRecord,
    rebuild: rebuild::RebuildRecord,
    kv: kv::KvTable,
    catalog: Catalog,
    config_entries: config_entries::ConfigEntryTable,
    queries: prepared_queries::PreparedQueryTable,
    requests: requests::RecentRequests,
    coordinates: coordinates::CoordinateTable,
    acl: acl::AclTable,
    sessions: sessions::SessionTable,
    lock_delays: lock_delays::LockDelays,
    gossip_keys: gossip_keys::GossipKeys,
    autopilot: autopilot::AutopilotRecord,
    failovers: failovers::FailoverTable,
    sizes: sizes::SizeTable,
    caller_limits: caller_limits::CallerLimitTable,
    drains: drains::DrainTable,
    mesh_ca: mesh_ca::MeshCaRecord,
    import: Option<import::ImportState>,
    staged: Option<Arc<restore::StagedSnapshot>>,
}

impl ReplicatedState {
    /// Creates a state from some of its tables.
    pub fn from_parts(
        applied: u64,
        clock: ReplicatedClock,
        kv: kv::KvTable,
        catalog: Catalog,
        config_entries: config_entries::ConfigEntryTable,
    ) -> Self {
        Self { applied, clock, kv, catalog, config_entries, ..Self::default() }
    }

    /// Adds the failovers to the state of a mirror.
    pub fn with_failovers(self, failovers: failovers::FailoverTable) -> Self {
        Self { failovers, ..self }
    }

    /// Returns the index of the last applied log entry.
    pub fn applied(&self) -> u64 {
        self.applied
    }

    /// Returns the time that the servers agree on.
    pub fn clock(&self) -> ReplicatedClock {
        self.clock
    }

    /// Returns the ID that the cluster received when it was created. It distinguishes the cluster
    /// from others with the same datacenter name. `None` before that, and without a WAN.
    pub fn cluster(&self) -> Option<Uuid> {
        self.cluster
    }

    /// Returns which datacenter was promoted to the primary one.
    pub fn primary(&self) -> &primary::PrimaryRecord {
        &self.primary
    }

    pub fn kv(&self) -> &kv::KvTable {
        &self.kv
    }

    pub fn catalog(&self) -> &Catalog {
        &self.catalog
    }

    pub fn config_entries(&self) -> &config_entries::ConfigEntryTable {
        &self.config_entries
    }

    pub fn coordinates(&self) -> &coordinates::CoordinateTable {
        &self.coordinates
    }

    pub fn queries(&self) -> &prepared_queries::PreparedQueryTable {
        &self.queries
    }

    /// Returns the tables with a limit on their size, each with the percentage that it uses.
    pub fn table_use(&self) -> impl Iterator<Item = (&'static str, usize)> + use<> {
        [
            ("global ACL records", self.acl().global().used_percent()),
            ("local ACL records", self.acl().local().used_percent()),
            ("configuration entries", self.config_entries().used_percent()),
            ("prepared queries", self.queries().used_percent()),
            ("sessions", self.sessions().used_percent()),
        ]
        .into_iter()
    }

    /// Returns the records of access control.
    pub fn acl(&self) -> &acl::AclTable {
        &self.acl
    }

    pub fn sessions(&self) -> &sessions::SessionTable {
        &self.sessions
    }

    pub fn lock_delays(&self) -> &lock_delays::LockDelays {
        &self.lock_delays
    }

    pub fn gossip_keys(&self) -> &gossip_keys::GossipKeys {
        &self.gossip_keys
    }

    pub fn autopilot(&self) -> &autopilot::AutopilotRecord {
        &self.autopilot
    }

    pub fn failovers(&self) -> &failovers::FailoverTable {
        &self.failovers
    }

    pub fn sizes(&self) -> &sizes::SizeTable {
        &self.sizes
    }

    pub fn caller_limits(&self) -> &caller_limits::CallerLimitTable {
        &self.caller_limits
    }

    pub fn drains(&self) -> &drains::DrainTable {
        &self.drains
    }

    pub fn mesh_ca(&self) -> &mesh_ca::MeshCaRecord {
        &self.mesh_ca
    }

    pub fn requests(&self) -> &requests::RecentRequests {
        &self.requests
    }

    /// Advances the index past a log entry without a command.
    pub fn skip_to(&mut self, index: u64) {
        self.applied = index;
    }

    /// Applies the command at `index` and adds what it changed to `touched`.
    ///
    /// If the request was applied before, nothing changes, and the first result is returned.
    pub fn apply(
        &mut self,
        index: u64,
        command: &LogCommand,
        touched: &mut ChangeSet,
    ) -> Result<ApplyResult, ApplyError> {
        let op = match command.op() {
            Ok(op) => op,
            Err(ApplyError::UnknownKind { kind, .. }) if command::is_optional(kind) => {
                tracing::warn!(kind, index, "skipping an optional command of a newer version");
                self.advance(index, command);
                return Ok(ApplyResult::Nothing);
            }
            Err(error) => return Err(error),
        };
        self.advance(index, command);
        if let Some(applied) = command.request.and_then(|id| self.requests.get(id)) {
            return Ok(applied.clone());
        }
        // A later epoch than the known one: an earlier version has skipped the promotion here.
        if command.epoch.is_some_and(|epoch| epoch < self.primary.epoch()) {
            return Ok(ApplyResult::PrimaryChanged);
        }
        let first_change = touched.catalog_parts.len();
        let first_entry = touched.config_entries.len();
        let first_acl = touched.acl.len();
        let before = (self.config_entries.clone(), self.acl.clone());
        let applied = self.execute_with_author(index, command, op, touched)?;
        for (entries, acl) in [(&before.0, &before.1), (&self.config_entries, &self.acl)] {
            touched.links.extend(entries.links_of(&touched.config_entries[first_entry..]));
            for table in [acl.global(), acl.local()] {
                touched.links.extend(table.links_of(&touched.acl[first_acl..]));
            }
        }

        self.catalog.link_gateways(&self.config_entries, touched);
        self.end_invalid_sessions(index, first_change, touched);
        self.sessions.record_lock_changes(index, touched);
        let removed = self.coordinates.remove_deregistered(
            index,
            &self.catalog,
            &touched.catalog_parts[first_change..],
        );
        touched.coordinates.extend(removed);
        if let Some(request) = command.request {
            self.requests.remember(self.clock.now_ms(), index, request, applied.clone());
        }
        Ok(applied)
    }

    fn advance(&mut self, index: u64, command: &LogCommand) {
        self.applied = index;
        if let Some(stamp_ms) = command.stamp_ms {
            self.clock.advance(stamp_ms);
            self.remove_expired_snapshot();
        }
    }
}

/// Returns the range of the keys after this one, or of all keys.
fn range_after(after: Option<&Text>) -> (Bound<&str>, Bound<&str>) {
    (after.map_or(Bound::Unbounded, |after| Bound::Excluded(&**after)), Bound::Unbounded)
}

fn is_zero(number: &u64) -> bool {
    *number == 0
}

fn apply_result(result: Result<(), WriteRejection>) -> ApplyResult {
    match result {
        Ok(()) => ApplyResult::Done(true),
        Err(rejection) => ApplyResult::Refused(rejection),
    }
}

#[cfg(test)]
mod tests;
