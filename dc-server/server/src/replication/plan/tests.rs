//! Replication from a primary datacenter that may lose some of its state.

use std::collections::BTreeMap;

use api::{
    acl::Authorizer,
    config_entry::ConfigEntryDefinition,
    rpc::{Operation, RecordRead, RecordWrite, RequestId},
};
use primitives::msgpack;
use proptest::prelude::*;
use serde_json::Value;
use state::{
    ChangeSet, LogCommand, ReplicatedState, WriteOp,
    config_entries::{ConfigEntry, ConfigEntryTable},
    record_table::StoredRecord,
};
use uuid::Uuid;

use super::*;
use crate::query::QueryEngine;

/// Applies a client's write with the given time.
fn write(state: &mut ReplicatedState, time: u64, op: &WriteOp) {
    let request = Some(RequestId(Uuid::from_u128(time.into())));
    apply(state, &LogCommand { written_ms: Some(time), ..LogCommand::new(request, op) });
}

fn apply(state: &mut ReplicatedState, command: &LogCommand) {
    let index = state.applied() + 1;
    state.apply(index, command, &mut ChangeSet::default()).unwrap();
}

fn answer(state: &ReplicatedState, operation: &Operation) -> Bytes {
    let answers = QueryEngine::new("dc1".parse().unwrap());
    answers.answer(&state.clone().into(), operation, &Authorizer::unrestricted()).unwrap().body
}

fn plan_for(primary: &ReplicatedState, secondary: &ReplicatedState) -> SyncPlan {
    let remote = parse(&answer(primary, &Operation::CONFIG_REPLICATE)).unwrap();
    plan(secondary.config_entries(), TableOrigin::Copy, &remote)
}

/// Runs one round of replication. Returns the numbers of changes that were pushed and pulled.
fn sync(primary: &mut ReplicatedState, secondary: &mut ReplicatedState) -> (usize, usize) {
    let SyncPlan { pull: take, push: give_back } = plan_for(primary, secondary);
    for changes in give_back.iter() {
        let from = "dc2".parse().unwrap();
        let changes = changes.encode();
        let op = WriteOp::from_operation(&Operation::Write(RecordWrite::ConfigRecover {
            from,
            changes,
        }))
        .unwrap()
        .unwrap();
        apply(primary, &LogCommand::new(None, &op));
    }
    apply_pulled(secondary, &take);
    (give_back.changes(), take.changes())
}

fn sync_all(primary: &mut ReplicatedState, others: &mut [ReplicatedState]) {
    for other in others {
        sync(primary, other);
    }
}

fn apply_pulled(secondary: &mut ReplicatedState, take: &ChangeBatches) {
    for changes in take.iter() {
        apply(secondary, &LogCommand::new(None, &WriteOp::ConfigReplicate(changes.clone())));
    }
}

fn set(name: &str, said: u64) -> WriteOp {
    let text = format!(
        r#"{{"Kind":"service-resolver","Name":"{name}","Redirect":{{"Service":"x"}},"Meta":{{"said":"{said}<"}}}}"#
    );
    WriteOp::ConfigSet { definition: ConfigEntryDefinition::parse(&text).unwrap(), cas: None }
}

fn delete(name: &str) -> WriteOp {
    WriteOp::ConfigDelete { kind: "service-resolver".into(), name: name.into(), cas: None }
}

/// Returns all entries as clients see them.
fn client_view(state: &ReplicatedState) -> String {
    let list = Operation::Read(RecordRead::ConfigRead {
        kind: None,
        name: None,
        replicate: false,
        known: None,
    });
    String::from_utf8(answer(state, &list).to_vec()).unwrap()
}

/// Returns the `said` value of each entry by its name.
fn values(state: &ReplicatedState) -> BTreeMap<String, u64> {
    let said = |entry: &ConfigEntry| {
        let body: Value = serde_json::from_str(&entry.definition.body).unwrap();
        body["Meta"]["said"].as_str().unwrap().trim_end_matches('<').parse().unwrap()
    };
    let all = state.config_entries().all();
    all.map(|entry| (entry.definition.name.to_lowercase(), said(entry))).collect()
}

fn names(state: &ReplicatedState) -> Vec<String> {
    values(state).into_keys().collect()
}

/// A primary with the entries `web` and `api`, and a secondary that has replicated them.
fn pair() -> (ReplicatedState, ReplicatedState) {
    let mut primary = ReplicatedState::default();
    let mut secondary = ReplicatedState::default();
    write(&mut primary, 1_001, &set("web", 1));
    write(&mut primary, 1_002, &set("api", 1));
    sync(&mut primary, &mut secondary);
    assert_eq!(client_view(&primary), client_view(&secondary));
    (primary, secondary)
}

/// An event in a federation of a primary and two secondary datacenters.
#[derive(Debug, Clone)]
enum FederationEvent {
    Set(usize),
    Delete(usize),
    /// A secondary replicates once.
    Sync(usize),
    /// The primary's data is backed up.
    Backup,
    /// The primary starts from the backup, or empty if there is none.
    Restore,
    /// The primary starts with empty disks.
    Rebuild,
}

fn steps() -> impl Strategy<Value = Vec<FederationEvent>> {
    let step = prop_oneof![
        8 => (0..6_usize).prop_map(FederationEvent::Set),
        4 => (0..6_usize).prop_map(FederationEvent::Delete),
        8 => (0..2_usize).prop_map(FederationEvent::Sync),
        1 => Just(FederationEvent::Backup),
        1 => Just(FederationEvent::Restore),
        1 => Just(FederationEvent::Rebuild),
    ];
    prop::collection::vec(step, 1..40)
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 100, ..ProptestConfig::default() })]
    /// Whatever the primary loses, all datacenters converge to the latest change of each entry that
    /// any of them knew. The entry `first` gives the tables a shared history.
    #[test]
    fn all_datacenters_converge_to_the_latest_changes(steps in steps()) {
        let written = ["a", "A", "b", "c", "d", "é"];
        let mut primary = ReplicatedState::default();
        write(&mut primary, 1_000, &set("first", 0));
        let mut others = [ReplicatedState::default(), ReplicatedState::default()];
        sync_all(&mut primary, &mut others);
        let mut copy = primary.clone();
        for (time, step) in (2_000..).zip(steps) {
            match step {
                FederationEvent::Set(name) => write(&mut primary, time, &set(written[name], time)),
                FederationEvent::Delete(name) => write(&mut primary, time, &delete(written[name])),
                FederationEvent::Sync(other) => {
                    sync(&mut primary, &mut others[other]);
                }
                FederationEvent::Backup => copy = primary.clone(),
                FederationEvent::Restore => primary = copy.clone(),
                FederationEvent::Rebuild => {
                    primary = ReplicatedState::default();
                    // Restores the shared history before the next write.
                    sync(&mut primary, &mut others[0]);
                }
            }
        }
        let mut latest: BTreeMap<RecordKey, Change> = BTreeMap::new();
        for table in [&primary, &others[0], &others[1]].map(ReplicatedState::config_entries) {
            for key in record_keys(table) {
                let change = table.latest_change(&key).unwrap();
                let known = latest.entry(key).or_insert(change);
                if known.time < change.time {
                    *known = change;
                }
            }
        }
        for _ in 0..3 {
            sync_all(&mut primary, &mut others);
        }
        for state in [&primary, &others[0], &others[1]] {
            for (key, change) in &latest {
                prop_assert_eq!(state.config_entries().latest_change(key), Some(*change), "{:?}", key);
            }
            prop_assert_eq!(client_view(state), client_view(&primary));
        }
        for other in &mut others {
            prop_assert_eq!(sync(&mut primary, other), (0, 0));
        }
    }
}

#[test]
fn a_rebuilt_primary_recovers_lost_entries_even_after_new_writes() {
    for first in [None, Some(set("db", 2))] {
        let (before, mut secondary) = pair();
        let mut rebuilt = ReplicatedState::default();
        first.iter().for_each(|op| write(&mut rebuilt, 2_000, op));
        assert_eq!(sync(&mut rebuilt, &mut secondary).0, 2);
        sync(&mut rebuilt, &mut secondary);
        assert_eq!(client_view(&rebuilt), client_view(&secondary));
        let expected = ["api", "db", "web"].into_iter().filter(|it| first.is_some() || *it != "db");
        assert_eq!(names(&rebuilt), expected.collect::<Vec<_>>());
        // The indexes are restored as well.
        let modify_index = |state: &ReplicatedState| {
            state.config_entries().get("service-resolver", "web").unwrap().modify_index
        };
        assert_eq!(modify_index(&rebuilt), modify_index(&before));
    }
}

#[test]
fn writes_after_the_rebuild_take_precedence() {
    let (_, mut secondary) = pair();
    let mut rebuilt = ReplicatedState::default();
    write(&mut rebuilt, 2_000, &set("web", 7));
    write(&mut rebuilt, 2_001, &set("api", 7));
    write(&mut rebuilt, 2_002, &delete("api"));
    sync(&mut rebuilt, &mut secondary);
    assert_eq!(values(&rebuilt), BTreeMap::from([("web".to_owned(), 7)]));
    assert_eq!(client_view(&rebuilt), client_view(&secondary));
}

#[test]
fn written_entries_take_precedence_over_configured_ones() {
    let (_, mut secondary) = pair();
    let mut rebuilt = ReplicatedState::default();
    apply(&mut rebuilt, &LogCommand::new(None, &set("web", 0)));
    apply(&mut rebuilt, &LogCommand::new(None, &set("new", 0)));
    sync(&mut rebuilt, &mut secondary);
    sync(&mut rebuilt, &mut secondary);
    assert_eq!(
        values(&rebuilt),
        [("api", 1), ("new", 0), ("web", 1)].map(|(a, b)| (a.to_owned(), b)).into()
    );
    assert_eq!(client_view(&rebuilt), client_view(&secondary));
}

#[test]
fn a_primary_restored_from_a_backup_recovers_later_changes() {
    let (mut primary, mut secondary) = pair();
    let mut copy = primary.clone();
    write(&mut primary, 2_000, &set("db", 2));
    write(&mut primary, 2_001, &set("web", 2));
    write(&mut primary, 2_002, &delete("api"));
    sync(&mut primary, &mut secondary);
    // The index exceeds the one before the backup was restored.
    (0..9).for_each(|step| write(&mut copy, 3_000 + step, &set("new", step)));
    sync(&mut copy, &mut secondary);
    assert_eq!(
        values(&copy),
        [("db", 2), ("new", 8), ("web", 2)].map(|(a, b)| (a.to_owned(), b)).into()
    );
    sync(&mut copy, &mut secondary);
    assert_eq!(client_view(&copy), client_view(&secondary));
}

/// Creates and deletes so many entries that all earlier deletions are forgotten.
fn forget_deletions(state: &mut ReplicatedState) {
    for number in 0..4_100 {
        let name = format!("short-lived-{number}");
        write(state, 10_000 + 2 * number, &set(&name, 0));
        write(state, 10_001 + 2 * number, &delete(&name));
    }
}

#[test]
fn an_old_disk_does_not_revive_an_entry_whose_deletion_is_forgotten() {
    let (mut primary, mut secondary) = pair();
    let mut old_disk = primary.clone();
    write(&mut primary, 2_000, &delete("api"));
    sync(&mut primary, &mut secondary);
    forget_deletions(&mut primary);
    sync(&mut primary, &mut secondary);

    write(&mut old_disk, 50_000, &set("new", 1));
    for _ in 0..2 {
        sync(&mut old_disk, &mut secondary);
        assert_eq!(names(&secondary), ["new", "web"]);
        assert_eq!(names(&old_disk), ["new", "web"]);
    }
}

#[test]
fn old_entries_of_a_joining_datacenter_are_not_taken_for_revived_ones() {
    let (mut primary, mut secondary) = pair();
    write(&mut primary, 2_000, &delete("api"));
    sync(&mut primary, &mut secondary);
    forget_deletions(&mut primary);
    sync(&mut primary, &mut secondary);

    let mut joining = ReplicatedState::default();
    write(&mut joining, 1_500, &set("own", 1));
    sync(&mut primary, &mut joining);
    sync(&mut primary, &mut secondary);
    assert_eq!(names(&secondary), ["own", "web"]);
}

#[test]
fn a_former_primary_does_not_delete_what_it_has_never_seen() {
    let (mut former, mut promoted) = pair();
    write(&mut promoted, 2_000, &set("new", 1));
    forget_deletions(&mut former);

    let local = former.config_entries();
    let remote = parse(&answer(&promoted, &Operation::CONFIG_REPLICATE)).unwrap();
    let SyncPlan { pull, .. } = plan(local, TableOrigin::Unknown, &remote);
    assert_eq!(pull.names(), ["service-resolver/new".into()]);
}

#[test]
fn deletions_reach_a_datacenter_that_was_unreachable() {
    let (mut primary, mut secondary) = pair();
    let mut disconnected = secondary.clone();
    write(&mut primary, 2_000, &delete("web"));
    sync(&mut primary, &mut secondary);
    assert_eq!(sync(&mut primary, &mut disconnected), (0, 1));
    assert_eq!(
        (names(&primary), names(&disconnected)),
        (vec!["api".to_owned()], vec!["api".to_owned()])
    );
    // The former secondary, now the primary, knows of the deletion too.
    let (_, mut disconnected) = pair();
    sync(&mut secondary, &mut disconnected);
    assert_eq!(
        (names(&secondary), names(&disconnected)),
        (vec!["api".to_owned()], vec!["api".to_owned()])
    );
}

#[test]
fn a_joining_datacenter_does_not_overwrite_entries() {
    let (mut primary, _) = pair();
    let mut joining = ReplicatedState::default();
    write(&mut joining, 2_000, &set("api", 9));
    write(&mut joining, 2_001, &delete("api"));
    write(&mut joining, 2_002, &set("web", 9));
    write(&mut joining, 2_003, &set("own", 9));
    sync(&mut primary, &mut joining);
    sync(&mut primary, &mut joining);
    assert_eq!(
        values(&primary),
        [("api", 1), ("own", 9), ("web", 1)].map(|(a, b)| (a.to_owned(), b)).into()
    );
    assert_eq!(client_view(&primary), client_view(&joining));
}

#[test]
fn data_of_an_earlier_version_replicates_and_survives_a_rebuild() {
    let earlier = |state: &ReplicatedState| {
        // Their snapshots have neither change times nor deletions.
        let rows = state.config_entries().all().map(|entry| {
            let created = ChangeTime::UNKNOWN;
            let modified = ChangeTime::UNKNOWN;
            StoredRecord::of(&ConfigEntry { created, modified, ..Record::clone(entry) })
        });
        let mut table = ConfigEntryTable::default();
        rows.for_each(|row| table.restore(row));
        let indexes = msgpack::encode(&BTreeMap::from([("i", state.applied())])).unwrap();
        table.restore_indexes(msgpack::decode(&indexes).unwrap());
        ReplicatedState::from_parts(
            state.applied(),
            state.clock(),
            Default::default(),
            Default::default(),
            table,
        )
    };
    let (mut primary, secondary) = pair();
    write(&mut primary, 2_000, &delete("web"));
    let mut upgraded = earlier(&primary);
    let mut disconnected = earlier(&secondary);
    assert_eq!(sync(&mut upgraded, &mut disconnected), (0, 1));
    assert_eq!(names(&disconnected), ["api"]);
    let mut rebuilt = ReplicatedState::default();
    apply(&mut rebuilt, &LogCommand::new(None, &set("api", 0)));
    sync(&mut rebuilt, &mut earlier(&secondary));
    assert_eq!(values(&rebuilt), [("api", 1), ("web", 1)].map(|(a, b)| (a.to_owned(), b)).into());
}

#[test]
fn an_invalid_response_changes_nothing() {
    for body in [
        "",
        "null",
        "{}",
        "[1]",
        r#"[{"Kind":"k","Name":"n"}]"#,
        r#"[{"Kind":"k","CreateIndex":1,"ModifyIndex":1}]"#,
    ] {
        let read = parse(&body.into());
        assert!(read.is_err(), "{body}: {read:?}");
    }
}

#[test]
fn many_entries_are_split_into_several_commands() {
    let mut primary = ReplicatedState::default();
    let mut secondary = ReplicatedState::default();
    write(&mut secondary, 1_000, &set("gone", 1));
    for number in 0..80 {
        let text = format!(
            r#"{{"Kind":"service-defaults","Name":"s{number}","ExternalSNI":"{}"}}"#,
            "x".repeat(50_000)
        );
        let definition = ConfigEntryDefinition::parse(&text).unwrap();
        write(&mut primary, 2_000 + number, &WriteOp::ConfigSet { definition, cas: None });
    }
    assert_eq!(plan_for(&primary, &secondary).pull.iter().count(), 4);
    sync(&mut primary, &mut secondary);
    sync(&mut primary, &mut secondary);
    assert_eq!(client_view(&primary), client_view(&secondary));
}
