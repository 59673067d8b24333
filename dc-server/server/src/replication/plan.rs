//! Computes the changes that make the records of this datacenter and the primary one identical.
//! Pure functions of both tables.
//!
//! ```text
//! latest change of a record
//! here      primary
//! any       the same     nothing to do
//! any       newer        pull
//! any       older        push: the primary lost the newer change
//! -         any          pull
//! any       -            push: the primary lost the record, or never had it
//! ```
//!
//! A record is only deleted here if the primary remembers the deletion. Deletions are forgotten
//! some time, and earlier versions do not remember them. In that case a missing record counts as
//! deleted if the two tables share history, which means that they have a record in common.
//!
//! A primary that starts from an old disk also has records whose deletion this datacenter has
//! forgotten. They are recognised by their age, and deleted again ([`revived_records`]).
//!
//! Tables without shared history were written independently: a datacenter joined with records of
//! its own, or the primary was rebuilt. If both have a record with the same name, the primary's
//! wins, unless it only comes from the primary's configuration.

use std::collections::BTreeSet;

use api::catalog::Text;
use bytes::Bytes;
use state::record_table::{
    Record, RecordDefinition, RecordKey, RecordTable, RecordText, TableDigest,
    changes::{Change, ChangeKind, ChangeTime, RecordChanges},
};

/// Size at which a new command is started: all entries together may exceed the limit of one
/// command.
const COMMAND_LEN_AIM: usize = 1024 * 1024;

/// The response of the primary datacenter is invalid. Nothing is changed.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("invalid records in the response of the primary datacenter: {0}")]
pub(super) struct InvalidResponse(String);

impl InvalidResponse {
    pub(super) fn new(reason: impl ToString) -> Self {
        Self(reason.to_string())
    }
}

#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct SyncPlan {
    /// Changes to apply here.
    pub(super) pull: ChangeBatches,
    /// Changes that the primary datacenter lost.
    pub(super) push: ChangeBatches,
}

/// Changes, grouped into as few commands as possible.
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct ChangeBatches {
    all: Vec<RecordChanges>,
    /// Size of the last command in bytes.
    len: usize,
}

/// Who has made the changes in the table of this datacenter.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum TableOrigin {
    /// The primary datacenter. So this datacenter has seen every record that is older than its latest change.
    Copy,
    /// Possibly this datacenter, while it was cut off and took itself for the primary.
    Unknown,
}

/// The table of the primary datacenter, as received.
pub(super) type PrimaryTable = RecordTable<RecordText>;

/// Compares the records of this datacenter with those of the primary.
pub(super) fn plan<D: RecordDefinition>(
    local: &RecordTable<D>,
    origin: TableOrigin,
    primary: &PrimaryTable,
) -> SyncPlan {
    let SyncPlan { mut pull, mut push } = SyncPlan::default();
    let is_related = shares_history(local, primary);
    let mut keys: BTreeSet<_> = record_keys(local).chain(record_keys(primary)).collect();

    // These deletions come first, because the others remove the evidence for them.
    if is_related && origin == TableOrigin::Copy {
        for record in revived_records(local, primary) {
            let key = record.key();
            let deletion = Change { kind: ChangeKind::Delete, time: record.modified.next() };
            push.add(local, &key, deletion);
            keys.remove(&key);
        }
    }

    for key in keys {
        match (local.latest_change(&key), primary.latest_change(&key)) {
            (Some(_), Some(_)) if is_in_sync(local, primary, &key) => {}
            (Some(ours), Some(theirs))
                if ours.time > theirs.time
                    && (is_related || is_bootstrap_default(ours, theirs)) =>
            {
                push.add(local, &key, ours);
            }
            // The record of this deletion would expire at once.
            (None, Some(theirs))
                if theirs.kind == ChangeKind::Delete && local.may_have_forgotten(theirs.time) => {}
            (_, Some(theirs)) => pull.add(primary, &key, theirs),
            (Some(ours), None) => match (ours.kind, primary.may_have_forgotten(ours.time)) {
                (ChangeKind::Set, true) if is_related => {
                    let kind = ChangeKind::Delete;
                    let time = ours.time.next();
                    pull.add(local, &key, Change { kind, time });
                }
                (ChangeKind::Delete, true) => {}
                (ChangeKind::Set, _) | (ChangeKind::Delete, false) => {
                    push.add(local, &key, ours);
                }
            },
            (None, None) => {}
        }
    }
    SyncPlan { pull, push }
}

/// Plans to apply the latest changes of the primary. Fails unless they lead to the table with `digest`.
pub(super) fn plan_changes<D: RecordDefinition>(
    local: &RecordTable<D>,
    changes: &PrimaryTable,
    digest: TableDigest,
) -> Result<SyncPlan, InvalidResponse> {
    let pull = later_changes(local, changes);
    let mut updated = local.clone();
    pull.iter().for_each(|batch| updated.replicate(local.index(), batch, &mut Vec::new()));
    if !updated.has_digest(digest) {
        return Err(InvalidResponse::new("the tables differ in more than the latest changes"));
    }
    Ok(SyncPlan { pull, push: ChangeBatches::default() })
}

/// Returns the changes of any other datacenter that are later than those here. Unlike [`plan`], it never concludes anything
/// from a record that the other datacenter lacks.
pub(super) fn later_changes<D: RecordDefinition>(
    local: &RecordTable<D>,
    remote: &PrimaryTable,
) -> ChangeBatches {
    let mut batches = ChangeBatches::default();
    for key in record_keys(remote) {
        let later = remote.latest_change(&key).filter(|theirs| match local.latest_change(&key) {
            Some(ours) => ours.time < theirs.time,
            None => !local.may_have_forgotten(theirs.time),
        });
        if let Some(change) = later {
            batches.add(remote, &key, change);
        }
    }
    batches
}

/// Returns the records that the primary only has because it has lost their deletion, and whose
/// deletion this datacenter has forgotten.
///
/// An old record can also be new here because a third datacenter has just joined with it. So records
/// only count as revived while the primary evidently lacks deletions.
fn revived_records<'a, D: RecordDefinition>(
    local: &RecordTable<D>,
    primary: &'a PrimaryTable,
) -> Vec<&'a Record<RecordText>> {
    let has_lost_deletions = local.deletions().any(|(key, time)| {
        !primary.may_have_forgotten(*time)
            && primary.latest_change(key).is_none_or(|known| known.time < *time)
    });
    if !has_lost_deletions {
        return Vec::new();
    }

    let is_revived = |record: &&Record<RecordText>| {
        record.modified != ChangeTime::CONFIGURED
            && local.may_have_forgotten(record.modified)
            && local.latest_change(&record.key()).is_none()
    };
    primary.all().map(|record| &**record).filter(is_revived).collect()
}

impl ChangeBatches {
    pub(super) fn iter(&self) -> impl Iterator<Item = &RecordChanges> {
        self.all.iter()
    }

    /// Returns the total number of changes.
    pub(super) fn changes(&self) -> usize {
        self.iter().map(RecordChanges::len).sum()
    }

    /// Returns the kinds and names of the changed records, as in `service-resolver/web`.
    pub(super) fn names(&self) -> Vec<Text> {
        let name = |key: RecordKey| Text::from(format!("{}/{}", key.kind, key.name));
        self.iter().flat_map(RecordChanges::keys).map(name).collect()
    }

    fn add<D: RecordDefinition>(
        &mut self,
        table: &RecordTable<D>,
        key: &RecordKey,
        change: Change,
    ) {
        if self.all.is_empty() || self.len >= COMMAND_LEN_AIM {
            self.all.push(RecordChanges::default());
            self.len = 0;
        }
        let Some(batch) = self.all.last_mut() else { return };
        let record = table.get(&key.kind, &key.name);
        self.len += match record.filter(|_| change.kind == ChangeKind::Set) {
            Some(record) => batch.set(record),
            None => batch.delete(key.kind.clone(), Text::from(&*key.name), change.time),
        };
    }
}

/// Returns the keys of all existing and deleted records.
fn record_keys<D: RecordDefinition>(
    table: &RecordTable<D>,
) -> impl Iterator<Item = RecordKey> + use<'_, D> {
    let deleted = table.deletions().map(|(key, _)| key.clone());
    table.all().map(|record| record.key()).chain(deleted)
}

/// Tells whether both have the same version of a record, and the time of its last change is known
/// here if the primary knows it.
fn is_in_sync<D: RecordDefinition>(
    local: &RecordTable<D>,
    primary: &PrimaryTable,
    key: &RecordKey,
) -> bool {
    match (local.get(&key.kind, &key.name), primary.get(&key.kind, &key.name)) {
        (Some(ours), Some(theirs)) => {
            theirs.modified <= ours.modified && is_same_version(ours, theirs)
        }
        (None, None) => local.latest_change(key) == primary.latest_change(key),
        (Some(_), None) | (None, Some(_)) => false,
    }
}

fn is_same_version<D: RecordDefinition>(ours: &Record<D>, theirs: &Record<RecordText>) -> bool {
    let indexes = (ours.create_index, ours.modify_index);
    indexes == (theirs.create_index, theirs.modify_index)
        && ours.definition.name() == theirs.definition.name()
        && ours.definition.body() == theirs.definition.body()
}

/// Tells whether the primary's entry only comes from its configuration, while somebody wrote the
/// one here.
fn is_bootstrap_default(ours: Change, theirs: Change) -> bool {
    ours.kind == ChangeKind::Set && theirs.time == ChangeTime::CONFIGURED
}

/// Tells whether the tables have a record that was created by the same write.
pub(super) fn shares_history<D: RecordDefinition>(
    local: &RecordTable<D>,
    primary: &PrimaryTable,
) -> bool {
    let is_there = |record: &Record<D>| {
        let found = primary.get(record.definition.kind(), record.definition.name());
        // Configured records may have equal indexes by chance.
        record.created != ChangeTime::CONFIGURED
            && found.is_some_and(|found| {
                (found.create_index, found.created) == (record.create_index, record.created)
            })
    };
    if primary.is_empty() {
        // An unchanged table has the index 0, or 1 in a response.
        primary.index() > 1
    } else {
        local.all().any(|record| is_there(record))
    }
}

/// Parses a whole table in the response of another datacenter.
pub(super) fn parse(body: &Bytes) -> Result<PrimaryTable, InvalidResponse> {
    match PrimaryTable::decode(body).map_err(InvalidResponse::new)? {
        (table, None) => Ok(table),
        (_, Some(_)) => Err(InvalidResponse::new("it only has the latest changes")),
    }
}

#[cfg(test)]
mod tests;
