//! Checks that acknowledged writes are present and applied once. A function of the history.
//!
//! - Each client writes its own keys once. An acknowledged key must exist with its value at the
//!   end. If its modify index is above its create index, it was written twice.
//! - A conditional create of a key that nobody else writes can only conflict with an earlier
//!   application of the same write.
//! - Keys written by several clients must be linearizable ([`linearizable`]).
//! - An instance exists if its last acknowledged change was a registration.
//!
//! Keys used before the disks of a datacenter were erased may be missing.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use answers::kv::KvEntry;
use topology::{Datacenter, NodeRole};

use crate::drill::{
    history::{DrillHistory, OperationKind, OperationOutcome, RecordedOperation, stored_text},
    linearizable,
};

/// Maximum number of findings with details; the counters include all.
const FINDINGS_MAX: usize = 20;

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct WriteAudit {
    pub acknowledged: usize,
    /// Acknowledged, but missing or with another value.
    pub lost: usize,
    pub duplicated: usize,
    /// Shared keys whose calls are not linearizable.
    pub not_linearizable: usize,
    /// Number of shared keys checked.
    pub shared_keys: usize,
    /// Acknowledged registrations and deregistrations that were compared with the catalog.
    pub registrations: usize,
    /// Instances whose registration differs from the catalog.
    pub catalog_mismatches: Vec<String>,
    /// Datacenters whose data could not be read.
    pub unreadable: Vec<String>,
    /// The first problems, in words.
    pub findings: Vec<String>,
}

impl WriteAudit {
    fn record(&mut self, finding: String) {
        if self.findings.len() < FINDINGS_MAX {
            self.findings.push(finding);
        }
    }

    fn record_lost(&mut self, finding: String) {
        self.lost += 1;
        self.record(finding);
    }

    fn record_duplicate(&mut self, finding: String) {
        self.duplicated += 1;
        self.record(finding);
    }
}

pub fn check(history: &DrillHistory) -> WriteAudit {
    let mut audit = WriteAudit::default();
    let erased = erased_keys(history);
    let not_erased = |op: &&RecordedOperation| !erased.contains(&(op.to.clone(), op.key.clone()));
    for operation in &history.operations {
        let RecordedOperation { key, to, kind, outcome, .. } = operation;
        match outcome {
            OperationOutcome::Done if kind.is_write() => audit.acknowledged += 1,
            OperationOutcome::Conflict if *kind == OperationKind::Create => {
                audit.record_duplicate(format!(
                    "{key} in {to} was written twice: its only create was answered with a conflict"
                ));
            }
            OperationOutcome::WrongAnswer(what) if not_erased(&operation) => {
                audit.record_lost(format!("{key} in {to}: {what}"))
            }
            _ => (),
        }
    }
    for dc in &history.datacenters {
        let Some(stored) = history.final_state.stored.get(dc) else {
            audit.unreadable.push(dc.to_string());
            continue;
        };
        let stored: BTreeMap<&str, &KvEntry> =
            stored.iter().map(|stored_key| (stored_key.key.as_str(), stored_key)).collect();
        let operations = history.operations.iter().filter(|op| op.to == *dc);
        check_own_keys(&mut audit, operations.filter(not_erased), &stored);
    }
    let erased: BTreeSet<String> = erased.iter().map(|(dc, key)| format!("{dc}: {key}")).collect();
    for (key, calls) in history.shared_keys.iter().filter(|(key, _)| !erased.contains(*key)) {
        audit.shared_keys += 1;
        if let Err(violation) = linearizable::check(key, calls) {
            audit.not_linearizable += 1;
            audit.record(violation.to_string());
        }
    }
    check_registrations(&mut audit, history, not_erased);
    audit
}

/// Returns the keys used in a datacenter before its disks were erased.
fn erased_keys(history: &DrillHistory) -> BTreeSet<(Datacenter, Arc<str>)> {
    let mut erased = BTreeSet::new();
    for fault in history.faults.iter().filter(|fault| !fault.affected.erased.is_empty()) {
        let operations = history.operations.iter().filter(|op| {
            // Client agents keep their own registrations.
            fault.affected.erased.contains(&op.to)
                && op.start < fault.injected_at
                && (!op.kind.is_registration() || op.via.role == NodeRole::Server)
        });
        erased.extend(operations.map(|op| (op.to.clone(), op.key.clone())));
    }
    erased
}

fn check_own_keys<'a>(
    audit: &mut WriteAudit,
    operations: impl Iterator<Item = &'a RecordedOperation>,
    stored: &BTreeMap<&str, &KvEntry>,
) {
    for operation in
        operations.filter(|op| matches!(op.kind, OperationKind::Create | OperationKind::Put))
    {
        let name = format!("{} in {}", operation.key, operation.to);
        let acknowledged = operation.outcome == OperationOutcome::Done;
        let Some(entry) = stored.get(&*operation.key) else {
            if acknowledged {
                audit.record_lost(format!("{name} was acknowledged, but is missing"));
            }
            continue;
        };

        let KvEntry { create_index, modify_index, .. } = entry;
        let value = stored_text(entry);
        if acknowledged && value != *operation.key {
            audit.record_lost(format!("{name} was acknowledged, but has the value {value:?}"));
        } else if modify_index != create_index {
            audit.record_duplicate(format!(
                "{name} was written once, but applied at indexes {create_index} and {modify_index}"
            ));
        }
    }
}

/// Compares the catalog with the last change of each instance.
fn check_registrations(
    audit: &mut WriteAudit,
    history: &DrillHistory,
    not_erased: impl Fn(&&RecordedOperation) -> bool,
) {
    let changes =
        history.operations.iter().filter(not_erased).filter(|op| op.kind.is_registration());
    let mut last: BTreeMap<_, &RecordedOperation> = BTreeMap::new();
    for change in changes {
        let known = last.entry((&change.to, &change.key)).or_insert(change);
        if change.start >= known.start {
            *known = change;
        }
    }
    for ((dc, id), change) in last {
        let Some(registered) = history.final_state.registered.get(dc) else {
            let unreadable = format!("the catalog of {dc}");
            if !audit.unreadable.contains(&unreadable) {
                audit.unreadable.push(unreadable);
            }
            continue;
        };
        // The effect of an unacknowledged change is unknown.
        audit.registrations += usize::from(change.outcome == OperationOutcome::Done);
        let is_registered = change.kind == OperationKind::Register;
        if change.outcome == OperationOutcome::Done && registered.contains(&**id) != is_registered {
            let (was, is) =
                if is_registered { ("registered", "missing") } else { ("deregistered", "present") };
            let finding = format!("{id} in {dc} was {was}, but is {is}");
            audit.catalog_mismatches.push(finding.clone());
            audit.record(finding);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::drill::{
        linearizable::{RegisterCall, RegisterOp, RegisterOutcome as Answer},
        sample,
    };

    #[test]
    fn clean_history_has_no_findings() {
        let audit = check(&sample::history());
        assert_eq!((audit.acknowledged, audit.lost, audit.duplicated), (4, 0, 0), "{audit:?}");
        assert!(audit.findings.is_empty(), "{audit:?}");
    }

    #[test]
    fn missing_acknowledged_key_is_lost() {
        let mut history = sample::history();
        history.final_state.stored.values_mut().for_each(Vec::clear);
        assert_eq!(check(&history).lost, 3);
    }

    #[test]
    fn keys_written_before_erasure_may_be_missing() {
        let mut history = sample::history();
        history.final_state.stored.values_mut().for_each(Vec::clear);
        for fault in &mut history.faults {
            fault.affected.erased = history.datacenters.iter().cloned().collect();
            fault.injected_at = history.ended;
        }
        assert_eq!(check(&history).lost, 0);
    }

    #[test]
    fn key_with_two_indexes_was_applied_twice() {
        let mut history = sample::history();
        history.final_state.stored.values_mut().flatten().next().unwrap().modify_index += 1;
        assert_eq!(check(&history).duplicated, 1);
    }

    #[test]
    fn conflict_on_an_unshared_key_is_a_duplicate_write() {
        let mut history = sample::history();
        let create =
            history.operations.iter_mut().find(|op| op.kind == OperationKind::Create).unwrap();
        create.outcome = OperationOutcome::Conflict;
        assert_eq!(check(&history).duplicated, 1);
    }

    #[test]
    fn non_linearizable_calls_are_reported() {
        let mut history = sample::history();
        let call =
            |op, begin, outcome| RegisterCall { client: 0, op, begin, end: begin + 1, outcome };
        let calls = vec![
            call(RegisterOp::Write(1), 1, Answer::Done),
            call(RegisterOp::Read, 3, Answer::Saw(None)),
        ];
        history.shared_keys.insert("dc1: drill/contest/0".to_owned(), calls);
        assert_eq!(check(&history).not_linearizable, 1);
    }

    #[test]
    fn registered_instance_must_be_in_the_catalog() {
        let mut history = sample::history();
        history.final_state.registered.values_mut().for_each(|ids| ids.clear());
        let audit = check(&history);
        assert_eq!(
            audit.catalog_mismatches,
            ["drill-visitor-1 in dc1 was registered, but is missing"]
        );
        assert_eq!(audit.findings, audit.catalog_mismatches);
    }

    #[test]
    fn unreadable_datacenter_is_reported() {
        let mut history = sample::history();
        history.final_state.stored.pop_last();
        assert_eq!(check(&history).unreadable, ["dc2"]);
    }
}
