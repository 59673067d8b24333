//! What a datacenter knows about its import from Consul: which records its own users have written.
//!
//! Every command has an author. The record begins with the restore of a snapshot of Consul, where no
//! record is one of the users, or with the first import, where all are. So the import never has to
//! guess: everything else is a copy, which it may replace or delete.
//!
//! After the migration, users keep writing, until the list is too long and is dropped.

mod locks;

use std::collections::BTreeSet;

use api::{
    catalog::{Text, fold},
    rpc::{
        CatalogRecord, TxnOp,
        import::{Author, Authorship, KEY, NODE, QUERY},
    },
};
use imbl::OrdSet;
use serde::{Deserialize, Serialize};

use crate::{
    ApplyError, ApplyResult, ChangeSet, LogCommand, ReplicatedState, WriteOp,
    catalog::WriteRejection, record_table::RecordKey,
};

/// Maximum size of the list: about 100,000 records.
const BYTES_MAX: usize = 8 * 1024 * 1024;

/// Approximate size of an item without its name.
const ITEM_LEN: usize = 48;

/// The kind and the name of a record. A node stands for its services and checks, too.
type RecordName = (Text, Text);

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(from = "StoredImport", into = "StoredImport")]
pub struct ImportState {
    /// The node IDs of Consul's servers; empty after a restore.
    source: Vec<Text>,
    by_users: OrdSet<RecordName>,
    /// Those of them that were copies before. If Consul lacks one, it was deleted there.
    changed_copies: OrdSet<RecordName>,
    bytes: usize,
    /// Whether `by_users` was dropped.
    is_incomplete: bool,
    /// The IDs of the sessions that come from Consul.
    sessions: OrdSet<Text>,
    /// When an import has last been running, in the time that the servers agree on.
    active_ms: u64,
}

#[derive(Serialize, Deserialize)]
struct StoredImport {
    source: Vec<Text>,
    by_users: Vec<RecordName>,
    is_incomplete: bool,
    sessions: Vec<Text>,
    active_ms: u64,
    #[serde(default)]
    changed_copies: Vec<RecordName>,
}

impl ImportState {
    pub fn active_ms(&self) -> u64 {
        self.active_ms
    }

    /// Returns whether the state was converted from a snapshot of Consul, and has never been that of a cluster.
    pub(super) fn is_converted_snapshot(&self) -> bool {
        self.active_ms == 0
    }

    pub(super) fn restored(self, now_ms: u64) -> Self {
        Self { active_ms: now_ms, ..self }
    }

    fn is_by_users(&self, name: &RecordName) -> bool {
        self.is_incomplete || self.by_users.contains(name)
    }

    fn add(&mut self, name: RecordName) {
        if self.is_incomplete {
            return;
        }
        let len = ITEM_LEN + name.1.len();
        self.bytes += if self.by_users.insert(name).is_none() { len } else { 0 };
        if self.bytes > BYTES_MAX {
            (self.by_users, self.bytes, self.is_incomplete) = (OrdSet::new(), 0, true);
            self.changed_copies.clear();
        }
    }

    fn remove(&mut self, name: &RecordName) {
        self.changed_copies.remove(name);
        self.bytes -= self.by_users.remove(name).map_or(0, |name| ITEM_LEN + name.1.len());
    }
}

impl ReplicatedState {
    /// Returns `None` if nothing was ever imported.
    pub fn import(&self) -> Option<&ImportState> {
        self.import.as_ref()
    }

    /// Declares that everything in this state comes from Consul.
    pub fn mark_imported(&mut self) {
        let sessions = self.sessions.all().map(|session| session.id.clone()).collect();
        self.import = Some(ImportState { sessions, ..ImportState::default() });
    }

    pub fn authorship(&self) -> Authorship {
        let import = self.import.clone().unwrap_or_else(|| self.first_import());
        let names = import.by_users.iter().cloned();
        Authorship {
            written_by_users: (!import.is_incomplete).then(|| names.collect()),
            changed_copies: import.changed_copies.into_iter().collect(),
        }
    }

    /// A node does not count: it may have services of both the users and Consul.
    fn has_record(&self, (kind, name): &RecordName) -> bool {
        match &**kind {
            KEY => self.kv.get(name).is_some(),
            QUERY => self.queries.get(name).is_some(),
            _ => {
                let mut acl = [self.acl.global(), self.acl.local()].into_iter();
                self.config_entries.get(kind, name).is_some()
                    || acl.any(|it| it.get(kind, name).is_some())
            }
        }
    }

    pub(super) fn import_from(&mut self, source: Vec<Text>, force: bool) -> bool {
        let import = self.import.take().unwrap_or_else(|| self.first_import());
        let import = self.import.insert(import);
        // Some IDs stay when servers are replaced.
        let is_same =
            import.source.is_empty() || import.source.iter().any(|id| source.contains(id));
        if is_same || force {
            (import.source, import.active_ms) = (source, self.clock.now_ms());
        }
        is_same || force
    }

    fn first_import(&self) -> ImportState {
        let keys = self.kv.entries_from("").map(|(key, _)| (KEY.into(), key.clone()));
        let nodes = self.catalog.hosts().map(|host| node_name(&host.node().value.name));
        let queries = self.queries.after(None).map(|(id, _)| (QUERY.into(), fold(&id)));
        let acl = self.acl.global().all().chain(self.acl.local().all()).map(|it| it.key());
        let records = self.config_entries.all().map(|it| it.key()).chain(acl).map(RecordKey::into);
        let mut import = ImportState::default();
        for name in keys.chain(nodes).chain(queries).chain(records) {
            import.add(name);
            if import.is_incomplete {
                break;
            }
        }
        import
    }

    /// Executes a command, and records who has written what it changes.
    pub(super) fn execute_with_author(
        &mut self,
        index: u64,
        command: &LogCommand,
        op: WriteOp,
        touched: &mut ChangeSet,
    ) -> Result<ApplyResult, ApplyError> {
        // The leader creates the management token of its configuration.
        let is_requested = command.request.is_some()
            || matches!(op, WriteOp::AclSet { .. } | WriteOp::AclBootstrap { .. });
        let is_recorded = self.import.as_ref().is_some_and(|import| {
            is_requested && !(import.is_incomplete && command.author.is_user())
        });
        // These commands only change locks, so the authors of the keys stay the same.
        let is_about_locks = matches!(
            op,
            WriteOp::ImportLocks(_) | WriteOp::SessionDestroy { .. } | WriteOp::FenceLocks {}
        );
        if !is_recorded || is_about_locks {
            return self.execute(index, command.change_time(), op, touched);
        }
        let before = self.clone();
        let mut names = named_records(&op);
        let mut changes = ChangeSet::default();
        let result = self.execute(index, command.change_time(), op, &mut changes)?;
        if changes.catalog_parts.is_empty() && !changes.queries {
            names.clear();
        }
        names.extend(changes.keys.iter().map(|key| (KEY.into(), key.clone())));
        names.extend(changes.config_entries.iter().chain(&changes.acl).cloned().map(Into::into));
        if let Some(import) = &mut self.import {
            let conflict = names.iter().find(|name| import.is_by_users(name));
            if let Some((kind, name)) = conflict.filter(|_| command.author == Author::Import) {
                *self = before;
                let reason = format!("{kind} {name} was written in Causeway: use -overwrite");
                return Ok(ApplyResult::Refused(WriteRejection::conflict(reason)));
            }
            match command.author {
                Author::User => {
                    for name in names {
                        if !import.is_by_users(&name) && before.has_record(&name) {
                            import.changed_copies.insert(name.clone());
                        }
                        import.add(name);
                    }
                }
                Author::Import | Author::OverwritingImport => {
                    // A node may still have services of the users.
                    let taken = names.iter().filter(|(kind, _)| &**kind != NODE);
                    taken.for_each(|name| import.remove(name));
                }
            }
        }
        touched.append(changes);
        Ok(result)
    }
}

/// Returns the nodes and queries that a command may change. Its changes do not name these.
fn named_records(op: &WriteOp) -> BTreeSet<RecordName> {
    let of_operation = |op: &TxnOp| match op {
        TxnOp::Catalog(catalog) if !op.is_read_only() => Some(match &catalog.record {
            CatalogRecord::Node(node) => node_name(&node.name),
            CatalogRecord::Service(node, _) | CatalogRecord::Check(node, _) => node_name(node),
        }),
        _ => None,
    };
    match op {
        WriteOp::Register(registration) => [node_name(&registration.node.name)].into(),
        WriteOp::Deregister(what) => [node_name(&what.node)].into(),
        WriteOp::Txn { ops } => ops.iter().filter_map(of_operation).collect(),
        WriteOp::QuerySet { id, .. } | WriteOp::QueryDelete { id } => {
            [(QUERY.into(), fold(id))].into()
        }
        _ => BTreeSet::new(),
    }
}

fn node_name(node: &Text) -> RecordName {
    (NODE.into(), fold(node))
}

impl From<ImportState> for StoredImport {
    fn from(import: ImportState) -> Self {
        let ImportState { source, is_incomplete, active_ms, .. } = import;
        let by_users = import.by_users.into_iter().collect();
        let sessions = import.sessions.into_iter().collect();
        let changed_copies = import.changed_copies.into_iter().collect();
        Self { source, by_users, is_incomplete, sessions, active_ms, changed_copies }
    }
}

impl From<StoredImport> for ImportState {
    fn from(stored: StoredImport) -> Self {
        let StoredImport { source, by_users, is_incomplete, sessions, active_ms, changed_copies } =
            stored;
        let changed_copies = changed_copies.into_iter().collect();
        let sessions = sessions.into_iter().collect();
        let mut import =
            Self { source, is_incomplete, sessions, active_ms, changed_copies, ..Self::default() };
        by_users.into_iter().for_each(|name| import.add(name));
        import
    }
}

#[cfg(test)]
mod tests;
