//! The table compared with a model, and the guarantees of its indexes.

use std::collections::BTreeMap;

use api::config_entry::ConfigEntryDefinition;
use primitives::msgpack;
use proptest::prelude::*;

use super::{
    DELETIONS_MAX, Record, RecordDefinition, RecordKey, StoredRecord,
    changes::{Change, ChangeKind, ChangeTime, RecordChanges},
};
use crate::{
    ApplyResult, ChangeSet, LogCommand, ReplicatedState, WriteOp, config_entries::ConfigEntryTable,
};

fn definition(kind: &str, name: &str, value: u8) -> ConfigEntryDefinition {
    let body = format!(r#"{{"Kind":"{kind}","Name":"{name}","Meta":{{"value":"{value}"}}}}"#);
    ConfigEntryDefinition::from_stored(kind.into(), name.into(), body.into())
}

fn kinds() -> impl Strategy<Value = &'static str> {
    prop::sample::select(&["service-resolver", "service-defaults"][..])
}

fn names() -> impl Strategy<Value = &'static str> {
    prop::sample::select(&["web", "Web", "db"][..])
}

fn ops() -> impl Strategy<Value = WriteOp> {
    let cas = || proptest::option::weighted(0.4, 0_u64..9);
    let row = (kinds(), names(), 0_u8..3, 1_u64..9).prop_map(|(kind, name, value, index)| {
        let mut table = ConfigEntryTable::default();
        set(&mut table, index, &definition(kind, name, value));
        Record::clone(table.all().next().unwrap())
    });
    prop_oneof![
        5 => (kinds(), names(), 0_u8..3, cas()).prop_map(|(kind, name, value, cas)| {
            WriteOp::ConfigSet { definition: definition(kind, name, value), cas }
        }),
        3 => (kinds(), names(), cas()).prop_map(|(kind, name, cas)| {
            WriteOp::ConfigDelete { kind: kind.into(), name: name.into(), cas }
        }),
        1 => (prop::collection::vec(row, 0..3), prop::collection::vec((kinds(), names()), 0..3))
            .prop_map(|(set, deleted)| {
                let mut changes = RecordChanges::default();
                for (kind, name) in deleted {
                    changes.delete(kind.into(), name.into(), ChangeTime::UNKNOWN);
                }
                for entry in &set {
                    changes.set(entry);
                }
                WriteOp::ConfigReplicate(changes)
            }),
    ]
}

fn set(table: &mut ConfigEntryTable, index: u64, definition: &ConfigEntryDefinition) {
    table.set(index, ChangeTime::at(index), definition, None, &mut Vec::new());
}

type ConfigEntryModel = BTreeMap<(String, String), (ConfigEntryDefinition, u64, u64)>;

fn key(kind: &str, name: &str) -> (String, String) {
    (kind.to_owned(), name.to_lowercase())
}

/// Applies an operation to the model.
fn apply(model: &mut ConfigEntryModel, index: u64, op: &WriteOp) -> ApplyResult {
    match op {
        WriteOp::ConfigSet { definition, cas } => {
            let key = key(&definition.kind, &definition.name);
            let found = model.get(&key).cloned();
            if cas.is_some_and(|cas| cas != found.as_ref().map_or(0, |found| found.2)) {
                return ApplyResult::Done(false);
            }
            match found {
                Some((same, ..)) if same == *definition => {}
                found => {
                    let create = found.as_ref().map_or(index, |found| found.1);
                    let modify = found.map_or(index, |found| index.max(found.2 + 1));
                    model.insert(key, (definition.clone(), create, modify));
                }
            }
            ApplyResult::Done(true)
        }
        WriteOp::ConfigDelete { kind, name, cas } => {
            let key = key(kind, name);
            let found = model.get(&key).map(|found| found.2);
            if cas.is_some_and(|cas| found != Some(cas)) {
                return ApplyResult::Done(false);
            }
            model.remove(&key);
            ApplyResult::Done(true)
        }
        WriteOp::ConfigReplicate(changes) => {
            for (kind, name, _) in changes.deleted() {
                model.remove(&key(kind, name));
            }
            for row in changes.records() {
                let entry = row.clone().record::<ConfigEntryDefinition>();
                let key = key(&entry.definition.kind, &entry.definition.name);
                model.insert(key, (entry.definition, entry.create_index, entry.modify_index));
            }
            ApplyResult::Nothing
        }
        _ => unreachable!("not generated here"),
    }
}

fn model_of(table: &ConfigEntryTable) -> ConfigEntryModel {
    let entries = table.all().map(|entry| {
        let key = key(&entry.definition.kind, &entry.definition.name);
        (key, (entry.definition.clone(), entry.create_index, entry.modify_index))
    });
    entries.collect()
}

proptest! {
    #[test]
    fn the_table_matches_the_model(ops in prop::collection::vec(ops(), 1..40)) {
        let mut state = ReplicatedState::default();
        let mut model = ConfigEntryModel::new();
        for (index, op) in (1..).zip(&ops) {
            let before = state.config_entries().clone();
            let old = model.clone();
            let expected = apply(&mut model, index, op);
            let mut touched = ChangeSet::default();
            let applied = state.apply(index, &LogCommand::new(None, op), &mut touched).unwrap();
            let table = state.config_entries();
            prop_assert_eq!(applied, expected);
            prop_assert_eq!(&model_of(table), &model);
            // Every change is reported and raises the indexes that cover it. Nothing else does.
            for kind in ["service-resolver", "service-defaults"] {
                let mut any = false;
                for name in ["web", "db"] {
                    let entry_key = RecordKey::new(&kind.into(), name);
                    let changed = old.get(&key(kind, name)) != model.get(&key(kind, name));
                    any |= changed;
                    if changed {
                        prop_assert!(touched.config_entries.contains(&entry_key));
                        if let Some(entry) = table.get(kind, name) {
                            prop_assert_eq!(entry.changed_index, index);
                        }
                    }
                }
                let known = table.kinds.contains_key(kind);
                if any {
                    prop_assert_eq!((table.index_of_kind(kind), table.index()), (index, index));
                } else if known && touched.config_entries.iter().all(|entry_key| &*entry_key.kind != kind) {
                    prop_assert_eq!(table.index_of_kind(kind), before.index_of_kind(kind));
                }
            }
            if touched.config_entries.is_empty() {
                prop_assert_eq!((&table.kinds, table.index), (&before.kinds, before.index));
            }
            prop_assert!(table.deletions().all(|(at, _)| table.get(&at.kind, &at.name).is_none()));
            let bytes: usize = table.all().map(|entry| entry.len()).sum();
            prop_assert_eq!(table.bytes, bytes);
        }
    }

    #[test]
    fn rows_make_the_same_table(ops in prop::collection::vec(ops(), 0..40)) {
        let mut state = ReplicatedState::default();
        for (index, op) in (1..).zip(&ops) {
            state.apply(index, &LogCommand::new(None, op), &mut ChangeSet::default()).unwrap();
        }
        let table = state.config_entries();
        let mut read = ConfigEntryTable::default();
        let mut after = None;
        // One at a time, like a snapshot with large entries.
        loop {
            let next = table.after(after.as_ref()).next();
            let Some((position, entry)) = next else { break };
            let bytes = msgpack::encode(&StoredRecord::of(entry)).unwrap();
            read.restore(msgpack::decode(&bytes).unwrap());
            after = Some(position);
        }
        read.restore_indexes(table.indexes());
        prop_assert_eq!(&read, table);
        prop_assert_eq!(&ConfigEntryTable::decode(&table.encode()).unwrap().0, table);
    }
}

#[test]
fn each_change_of_an_entry_is_later_than_the_one_before_whatever_the_clocks_say() {
    let mut table = ConfigEntryTable::default();
    let [first, second] = [1, 2].map(|value| definition("service-resolver", "web", value));
    let entry_key = RecordKey::new(&first.kind, &first.name);
    let mut touched = Vec::new();
    let mut last = ChangeTime::CONFIGURED;
    for (index, ms) in [(1, 5_000), (4, 3_000), (7, 9_000)] {
        let time = ChangeTime::at(ms);
        for (step, definition) in [&first, &second].into_iter().enumerate() {
            table.set(index + step as u64, time, definition, None, &mut touched);
            let Some(Change { kind: ChangeKind::Set, time }) = table.latest_change(&entry_key)
            else {
                panic!()
            };
            assert!(time > last);
            last = time;
        }
        table.delete(index + 2, time, &entry_key, None, &mut touched);
        let Some(Change { kind: ChangeKind::Delete, time }) = table.latest_change(&entry_key)
        else {
            panic!()
        };
        assert!(time > last);
        last = time;
    }
}

#[test]
fn only_the_latest_deletions_are_remembered() {
    let mut table = ConfigEntryTable::default();
    for number in 0..=DELETIONS_MAX as u64 {
        let definition = definition("service-resolver", &format!("s{number}"), 0);
        set(&mut table, number + 1, &definition);
        let entry_key = RecordKey::new(&definition.kind, &definition.name);
        let time = ChangeTime::at(10_000 + number);
        table.delete(number + 1, time, &entry_key, None, &mut Vec::new());
    }
    assert_eq!(table.deletions().count(), DELETIONS_MAX);
    let [forgotten, remembered] = [10_000, 10_001].map(ChangeTime::at);
    assert!(table.may_have_forgotten(forgotten) && !table.may_have_forgotten(remembered));
}

#[test]
fn the_replicated_table_stops_growing_with_its_deletions() {
    let mut table = ConfigEntryTable::default();
    // All names and times have the same length.
    let lens = [100_000, 200_000].map(|first: u64| {
        let mut changes = RecordChanges::default();
        for number in first..=first + DELETIONS_MAX as u64 {
            let name = format!("s{number}");
            changes.delete("service-resolver".into(), name.into(), ChangeTime::at(number));
        }
        table.replicate(first, &changes, &mut Vec::new());
        table.encode().len()
    });
    assert_eq!(lens[0], lens[1]);
}

/// Returns a table with one deletion for each of these times.
fn with_deletions(times: impl Iterator<Item = u64>) -> ConfigEntryTable {
    let mut changes = RecordChanges::default();
    for time in times {
        changes.delete("service-resolver".into(), format!("s{time}").into(), ChangeTime::at(time));
    }
    let mut table = ConfigEntryTable::default();
    table.replicate(1, &changes, &mut Vec::new());
    table
}

/// Applies the response to a request for the changes after `index`. Returns its length, and whether the digests match.
fn update(local: &ConfigEntryTable, primary: &ConfigEntryTable, index: u64) -> (usize, bool) {
    let bytes = primary.encode_changes(Some(local.known(index)));
    let (received, digest) = ConfigEntryTable::decode(&bytes).unwrap();
    let mut changes = RecordChanges::default();
    for record in received.all() {
        changes.set(record);
    }
    for (key, time) in received.deletions() {
        changes.delete(key.kind.clone(), key.name.clone(), *time);
    }
    let mut updated = local.clone();
    updated.replicate(index, &changes, &mut Vec::new());
    (bytes.len(), updated.has_digest(digest.unwrap()))
}

#[test]
fn known_records_and_deletions_are_not_transferred_again() {
    let end = 1_000 + DELETIONS_MAX as u64;
    let mut local = with_deletions(1_000..end);
    // The primary has three further deletions, and has forgotten the first three.
    let mut primary = with_deletions(1_000..end + 3);
    for number in 0..100 {
        let entry = definition("service-resolver", &format!("known-{number}"), 0);
        set(&mut local, 2, &entry);
        set(&mut primary, 2, &entry);
    }
    set(&mut primary, 3, &definition("service-resolver", "web", 0));

    let (len, is_equal) = update(&local, &primary, 2);
    assert!(is_equal && len < 1024, "{len}");
}

#[test]
fn a_difference_that_is_not_transferred_is_noticed() {
    let complete = with_deletions(10..20);
    let with_gap = with_deletions((10..20).filter(|time| *time != 15));
    let mut with_record = complete.clone();
    set(&mut with_record, 2, &definition("service-resolver", "web", 0));
    for other in [&with_gap, &with_record] {
        assert!(!update(other, &complete, 2).1);
        assert!(!update(&complete, other, 2).1);
    }
    assert!(!update(&complete, &with_deletions(10..19), 2).1);
}

#[test]
fn an_entry_beyond_the_capacity_is_refused_unless_it_replaces_one() {
    let mut table = ConfigEntryTable::default();
    let large = |name: &str, len: usize| {
        ConfigEntryDefinition::from_stored(
            "service-defaults".into(),
            name.into(),
            "x".repeat(len).into(),
        )
    };
    let most = large("a", ConfigEntryDefinition::BYTES_MAX - 1_000);
    assert_eq!(table.check_capacity(&most), Ok(()));
    set(&mut table, 1, &most);
    assert!(table.check_capacity(&large("b", 1_000)).is_err());
    assert_eq!(table.check_capacity(&large("A", 1_000)), Ok(()));
}
