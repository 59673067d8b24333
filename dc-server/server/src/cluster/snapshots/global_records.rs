//! Decides whether a restore replaces the global records, and lists how they differ from the snapshot.
//!
//! The records stay if other datacenters have them: the snapshot would make revoked tokens valid again everywhere, and
//! an operator usually only wants the keys back. A snapshot of Consul is usually meant to bring its tokens, so there
//! the operator has to choose.

use std::collections::BTreeSet;

use api::{
    acl::ANONYMOUS_ACCESSOR,
    acl_record::{AclDefinition, TOKEN, builtin},
    catalog::Text,
    rpc::{
        RpcError,
        snapshot::{ChangedRecord, GlobalChanges, GlobalOutcome, RestoreRequest},
    },
};
use raft::RaftError;
use state::{
    ReplicatedState,
    record_table::{Record, RecordDefinition, RecordKey, RecordTable, changes::RecordChanges},
};

use super::{Snapshots, invalid};
use crate::{context::retry::RetryReason, replication::recovery::RemoteCopies};

impl Snapshots {
    /// Returns what restoring a snapshot in the primary datacenter does to the global records.
    pub(super) async fn global_changes(
        &self,
        snapshot: &ReplicatedState,
        wanted: &RestoreRequest,
    ) -> Result<GlobalChanges, RetryReason> {
        let view = self.context.raft.view();
        // Snapshots of Consul have no time of creation.
        let created_ms = snapshot.clock().created_ms();
        let is_of_consul = created_ms == 0;
        let is_of_other_cluster = !is_of_consul && created_ms != view.load().clock().created_ms();
        let (outcome, incomplete) = if wanted.global {
            (GlobalOutcome::Undone, false)
        } else if is_of_other_cluster {
            let (outcome, incomplete) = self.recover().await?;
            (if wanted.keeps_global { GlobalOutcome::Kept } else { outcome }, incomplete)
        } else if wanted.keeps_global {
            (GlobalOutcome::Kept, false)
        } else if self.is_only_datacenter().await {
            (GlobalOutcome::Undone, false)
        } else if is_of_consul {
            return Err(missing_choice().into());
        } else {
            (GlobalOutcome::Kept, false)
        };

        let mut changes = GlobalChanges { outcome, incomplete, ..GlobalChanges::default() };
        let current = view.load();
        add_changes(&mut changes, snapshot.acl().global(), current.acl().global(), describe);
        add_changes(&mut changes, snapshot.config_entries(), current.config_entries(), |_| None);
        correct_builtins(&mut changes, snapshot, &current);
        if changes.outcome == GlobalOutcome::Kept {
            let revoked = BTreeSet::from_iter(later_revocations(snapshot, &current).keys());
            let is_kept = |it: &ChangedRecord| {
                !revoked.contains(&RecordKey::new(&it.kind.as_str().into(), &it.name))
            };
            changes.created.retain(is_kept);
            changes.changed.retain(is_kept);
        }
        Ok(changes)
    }

    /// Copies the global records of the other datacenters to this rebuilt primary. Returns the outcome of a restore, and
    /// whether records may still be missing.
    async fn recover(&self) -> Result<(GlobalOutcome, bool), RaftError> {
        if self.misses_datacenters() {
            return Ok((GlobalOutcome::Kept, true));
        }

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

    async fn is_only_datacenter(&self) -> bool {
        self.context.remote_datacenters().is_empty()
            && !self.had_federation
            && !(self.joins_wan && self.context.has_unreached_wan_address().await)
    }

    /// Returns whether another datacenter is lost, or this server has yet to join the federation.
    fn misses_datacenters(&self) -> bool {
        let Some(federation) = &self.context.federation else { return false };
        let remote = self.context.remote_datacenters();
        let expects_others = self.joins_wan || self.had_federation;
        (expects_others && remote.is_empty()) || remote.iter().any(|dc| federation.is_lost(dc))
    }
}

fn missing_choice() -> RpcError {
    invalid(
        "a snapshot of Consul, and other datacenters share the configuration entries, policies, roles and global tokens \
         of this one. To replace these records everywhere, use causeway snapshot restore -global-records, and to keep \
         them, -global-records=false (over HTTP: ?global-records=true or false)",
    )
}

/// Returns the changes of ACL records that the snapshot has, and the other datacenters had missed when the primary was lost:
/// deletions, and changes of records that exist here. They apply although the restore keeps the global records.
pub(super) fn later_revocations(
    saved: &ReplicatedState,
    current: &ReplicatedState,
) -> RecordChanges {
    let saved = saved.acl().global();
    let current = current.acl().global();
    let mut changes = RecordChanges::default();
    for (key, time) in saved.deletions() {
        if current.latest_change(key).is_none_or(|known| known.time < *time) {
            changes.delete(key.kind.clone(), Text::from(&*key.name), *time);
        }
    }
    for record in saved.all() {
        let known = current.get(record.definition.kind(), record.definition.name());
        if known.is_some_and(|known| {
            known.created == record.created && known.modified < record.modified
        }) {
            changes.set(record);
        }
    }
    changes.recovered()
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

#[cfg(test)]
mod tests {
    use api::{acl::Secret, acl_record::Token};
    use state::{ChangeSet, LogCommand, WriteOp};

    use super::*;

    fn apply(state: &mut ReplicatedState, op: &WriteOp, time_ms: u64) {
        let command = LogCommand { written_ms: Some(time_ms), ..LogCommand::new(None, op) };
        state.apply(state.applied() + 1, &command, &mut ChangeSet::default()).unwrap();
    }

    #[test]
    fn a_token_stays_revoked_if_only_the_snapshot_or_only_the_copy_knows_that() {
        let mut copy = ReplicatedState::default();
        for id in ["a", "b", "c"] {
            let token =
                Token { accessor_id: id.into(), secret_id: Secret::new(id), ..Token::default() };
            apply(
                &mut copy,
                &WriteOp::AclSet { definition: AclDefinition::token(token), new: true },
                1_000,
            );
        }
        let mut snapshot = copy.clone();
        let delete = |id| WriteOp::AclDelete { keys: vec![RecordKey::new(&TOKEN.into(), id)] };
        apply(&mut snapshot, &delete("a"), 2_000);
        apply(&mut copy, &delete("b"), 3_000);

        let changes = later_revocations(&snapshot, &copy);
        apply(&mut copy, &WriteOp::AclReplicate(changes), 4_000);
        let exists = |id| copy.acl().token(&Secret::new(id)).is_some();
        assert_eq!(["a", "b", "c"].map(exists), [false, false, true]);
    }
}
