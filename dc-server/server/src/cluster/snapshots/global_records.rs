//! Decides whether a restore replaces the global records, and lists how they differ from the snapshot.
//!
//! An operator who rolls the primary datacenter back wants the earlier tokens and policies. An operator
//! who has rebuilt it only wants its keys back: the other datacenters have newer global records, and the
//! snapshot would make revoked tokens valid again everywhere.

use std::time::Duration;

use api::{
    acl::ANONYMOUS_ACCESSOR,
    acl_record::{AclDefinition, TOKEN, builtin},
    catalog::Text,
    rpc::{
        Operation, RecordRead, RpcRequest,
        snapshot::{ChangedRecord, GlobalChanges, GlobalOutcome},
    },
};
use state::{
    ReplicatedState,
    record_table::{Record, RecordDefinition, RecordTable, RecordText},
};
use tokio::time::{Instant, sleep};
use topology::Datacenter;

use super::{RETRY_INTERVAL, Snapshots};

/// Maximum wait for the other datacenters to restore the global records. Their replication retries about
/// every 10 seconds after a long outage.
const RECOVERY_TIMEOUT: Duration = Duration::from_secs(15);

type RemoteTable = RecordTable<RecordText>;

impl Snapshots {
    /// Returns what restoring a snapshot in the primary datacenter does to the global records.
    /// `is_forced`: the operator has asked for the records of the snapshot.
    pub(super) async fn global_changes(
        &self,
        snapshot: &ReplicatedState,
        is_forced: bool,
        deadline: Instant,
    ) -> GlobalChanges {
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
                (changes.outcome, changes.incomplete) = self.wait_for_recovery(deadline).await;
            }
        }

        let current = view.load();
        add_changes(&mut changes, snapshot.acl().global(), current.acl().global(), describe);
        add_changes(&mut changes, snapshot.config_entries(), current.config_entries(), |_| None);
        correct_builtins(&mut changes, snapshot, &current);
        changes
    }

    /// Waits until this rebuilt primary has the global records of the other datacenters, which restore each
    /// table separately. Returns the outcome of a restore, and whether records may still be missing.
    async fn wait_for_recovery(&self, deadline: Instant) -> (GlobalOutcome, bool) {
        // The restore needs the rest of the time.
        let now = Instant::now();
        let until = now + RECOVERY_TIMEOUT.min(deadline.saturating_duration_since(now) / 2);

        let read_acl = Operation::Read(RecordRead::AclReplicate { known_deletions: None });
        let (Some(entries), Some(acl)) = tokio::join!(
            self.remote_tables(Operation::CONFIG_REPLICATE),
            self.remote_tables(read_acl)
        ) else {
            return (GlobalOutcome::Kept, true);
        };

        let view = self.context.raft.view();
        let is_unused = view.load().config_entries().is_empty()
            && view.load().acl().global().is_empty()
            && entries.iter().chain(&acl).all(|table| table.is_empty());
        let is_only_datacenter = entries.is_empty();
        if is_only_datacenter || is_unused {
            return (GlobalOutcome::Undone, false);
        }

        let is_recovered = || {
            let state = view.load();
            entries.iter().all(|table| has_caught_up(state.config_entries(), table))
                && acl.iter().all(|table| has_caught_up(state.acl().global(), table))
        };
        while !is_recovered() {
            if Instant::now() >= until {
                return (GlobalOutcome::Kept, true);
            }
            sleep(RETRY_INTERVAL).await;
        }
        (GlobalOutcome::Kept, false)
    }

    /// Reads a table from every other datacenter. Returns `None` if one of them does not send it.
    async fn remote_tables(&self, read: Operation) -> Option<Vec<RemoteTable>> {
        let context = &self.context;
        let remote = context.remote_datacenters();
        let request = |dc: &Datacenter| RpcRequest {
            dc: Some(dc.clone()),
            ..context.internal_request(read.clone())
        };
        let answers = context.ask_datacenters(&remote, request).await;
        answers
            .into_iter()
            .map(|(_, answer)| RemoteTable::decode(&answer.ok()?.body).ok())
            .collect()
    }

    /// Returns whether another datacenter is lost, or this server has yet to join the federation.
    fn misses_datacenters(&self) -> bool {
        let Some(federation) = &self.context.federation else { return false };
        let remote = self.context.remote_datacenters();
        (self.joins_wan && remote.is_empty()) || remote.iter().any(|dc| federation.is_lost(dc))
    }
}

/// Returns whether `local` reflects every change in `remote`, or a later change of the same record.
fn has_caught_up<D: RecordDefinition>(local: &RecordTable<D>, remote: &RemoteTable) -> bool {
    let has_records = remote.all().all(|record| {
        local.latest_change(&record.key()).is_some_and(|change| change.time >= record.modified)
    });
    let has_deletions = remote.deletions().all(|(key, time)| {
        local.get(&key.kind, &key.name).is_none_or(|record| record.modified >= *time)
    });
    has_records && has_deletions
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
