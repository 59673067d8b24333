//! Decides whether a restore replaces the global records, and lists how they differ from the snapshot.
//!
//! An operator who rolls the primary datacenter back wants the earlier tokens and policies. An operator
//! who has rebuilt it only wants its keys back: the other datacenters have newer global records, and the
//! snapshot would make revoked tokens valid again everywhere.

use api::{
    acl::ANONYMOUS_ACCESSOR,
    acl_record::{AclDefinition, TOKEN, builtin},
    catalog::Text,
    rpc::snapshot::{ChangedRecord, GlobalChanges, GlobalOutcome},
};
use raft::RaftError;
use state::{
    ReplicatedState,
    record_table::{Record, RecordDefinition, RecordTable},
};

use super::Snapshots;
use crate::federation::primary::replication::recovery::RemoteCopies;

impl Snapshots {
    /// Returns what restoring a snapshot in the primary datacenter does to the global records.
    /// `is_forced`: the operator has asked for the records of the snapshot.
    pub(super) async fn global_changes(
        &self,
        snapshot: &ReplicatedState,
        is_forced: bool,
    ) -> Result<GlobalChanges, RaftError> {
        let view = self.context.raft.view();
        // Snapshots of Consul have no time of creation.
        let created_ms = snapshot.clock().created_ms();
        let is_of_other_cluster = created_ms != 0 && created_ms != view.load().clock().created_ms();
        let mut changes =
            GlobalChanges { outcome: GlobalOutcome::Undone, ..GlobalChanges::default() };
        if is_of_other_cluster && !is_forced {
            changes.incomplete = self.misses_datacenters();
            if changes.incomplete {
                changes.outcome = GlobalOutcome::Kept;
            } else {
                (changes.outcome, changes.incomplete) = self.recover().await?;
            }
        }

        let current = view.load();
        add_changes(&mut changes, snapshot.acl().global(), current.acl().global(), describe);
        add_changes(&mut changes, snapshot.config_entries(), current.config_entries(), |_| None);
        correct_builtins(&mut changes, snapshot, &current);
        Ok(changes)
    }

    /// Copies the global records of the other datacenters to this rebuilt primary. Returns the outcome of a restore, and
    /// whether records may still be missing.
    async fn recover(&self) -> Result<(GlobalOutcome, bool), RaftError> {
        let copies = RemoteCopies::fetch(&self.context).await;
        copies.merge(&self.context).await?;
        if !copies.silent().is_empty() {
            return Ok((GlobalOutcome::Kept, true));
        }

        let state = self.context.raft.view().load();
        let is_unused = state.config_entries().is_empty() && state.acl().global().is_empty();
        let is_only_datacenter = copies.answered() == 0;
        let outcome = if is_only_datacenter || is_unused {
            GlobalOutcome::Undone
        } else {
            GlobalOutcome::Kept
        };
        Ok((outcome, false))
    }

    /// Returns whether another datacenter is lost, or this server has yet to join the federation.
    fn misses_datacenters(&self) -> bool {
        let Some(federation) = &self.context.federation else { return false };
        let remote = self.context.remote_datacenters();
        (self.joins_wan && remote.is_empty()) || remote.iter().any(|dc| federation.is_lost(dc))
    }
}

/// Built-in records exist without being stored, so they are never created or deleted. But the anonymous
/// token may have gained or lost permissions.
fn correct_builtins(
    changes: &mut GlobalChanges,
    saved: &ReplicatedState,
    current: &ReplicatedState,
) {
    let permissions = |state: &ReplicatedState| {
        let stored = state.acl().stored(TOKEN, ANONYMOUS_ACCESSOR);
        let token = stored.and_then(|record| record.definition.as_token());
        token.map(|token| (token.grants.clone(), token.roles.clone())).unwrap_or_default()
    };
    let is_changed = permissions(saved) != permissions(current);

    for records in [&mut changes.created, &mut changes.deleted] {
        let builtins =
            records.extract_if(.., |record| builtin(&record.kind, &record.name).is_some());
        changes
            .changed
            .extend(builtins.filter(|record| is_changed && record.name == ANONYMOUS_ACCESSOR));
    }
}

fn describe(definition: &AclDefinition) -> Option<&Text> {
    definition.as_token().map(|token| &token.description).or(definition.unique_name())
}

fn add_changes<D: RecordDefinition>(
    changes: &mut GlobalChanges,
    saved: &RecordTable<D>,
    current: &RecordTable<D>,
    describe: fn(&D) -> Option<&Text>,
) {
    let entry = |record: &Record<D>| ChangedRecord {
        kind: record.definition.kind().to_string(),
        name: record.definition.name().to_string(),
        description: describe(&record.definition).map(Text::to_string).unwrap_or_default(),
    };
    for record in current.all() {
        match saved.get(record.definition.kind(), record.definition.name()) {
            None => changes.created.push(entry(record)),
            Some(earlier) if earlier.definition != record.definition => {
                changes.changed.push(entry(record))
            }
            Some(_) => {}
        }
    }
    for record in saved.all() {
        let is_absent = current.get(record.definition.kind(), record.definition.name()).is_none();
        // Without a known deletion, the record may still arrive from another datacenter.
        if is_absent && (!changes.incomplete || current.latest_change(&record.key()).is_some()) {
            changes.deleted.push(entry(record));
        }
    }
}
