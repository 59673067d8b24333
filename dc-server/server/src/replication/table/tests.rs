//! Replication of tokens, policies and roles from a primary datacenter that may lose its state.

use api::{
    acl::{Authorizer, Secret},
    acl_record::{Token, kind_name},
    rpc::{Answer, acl::AclKind},
};
use proptest::prelude::*;
use state::{ChangeSet, LogCommand, record_table::RecordKey};

use super::*;
use crate::query::QueryEngine;

const ACL: ReplicatedTable = ReplicatedTable::Acl;

fn apply(state: &mut ReplicatedState, written_ms: Option<u64>, op: &WriteOp) {
    let index = state.applied() + 1;
    let command = LogCommand { written_ms, ..LogCommand::new(None, op) };
    state.apply(index, &command, &mut ChangeSet::default()).unwrap();
}

/// Creates or changes a token. Its accessor ID is also its secret.
fn set(state: &mut ReplicatedState, time: u64, id: &str, description: &str) {
    let token = Token {
        accessor_id: id.into(),
        secret_id: Secret::new(id),
        description: description.into(),
        ..Token::default()
    };
    let new = state.acl().get(AclKind::Token, id).is_none();
    let definition = AclDefinition::token(token);
    apply(state, Some(time), &WriteOp::AclSet { definition, new });
}

fn delete(state: &mut ReplicatedState, time: u64, id: &str) {
    let keys = vec![RecordKey::new(&kind_name(AclKind::Token).into(), id)];
    apply(state, Some(time), &WriteOp::AclDelete { keys });
}

fn request(
    primary: &ReplicatedState,
    secondary: &ReplicatedState,
    read: &Operation,
) -> Result<SyncPlan, InvalidResponse> {
    let answers = QueryEngine::new("dc1".parse().unwrap());
    let state = primary.clone().into();
    let Answer { body, .. } = answers.answer(&state, read, &Authorizer::unrestricted()).unwrap();
    Ok(ACL.compare(secondary, TableOrigin::Copy, &body)?.plan)
}

/// Runs one round of replication. Returns the numbers of changes that were restored and copied.
fn sync(primary: &mut ReplicatedState, secondary: &mut ReplicatedState) -> (usize, usize) {
    let SyncPlan { pull, push } = request(primary, secondary, &ACL.read()).unwrap();
    for changes in push.iter() {
        let operation = ACL.recover("dc2".parse().unwrap(), changes);
        apply(primary, None, &WriteOp::from_operation(&operation).unwrap().unwrap());
    }
    for changes in pull.iter() {
        apply(secondary, None, &ACL.write(changes.clone()));
    }
    (push.changes(), pull.changes())
}

/// Returns the IDs and descriptions of all global tokens.
fn tokens(state: &ReplicatedState) -> Vec<(String, String)> {
    let records = state.acl().global().all();
    let tokens = records.filter_map(|record| record.definition.as_token());
    tokens.map(|it| (it.accessor_id.to_string(), it.description.to_string())).collect()
}

fn knows(state: &ReplicatedState, secret: &str) -> bool {
    state.acl().resolve(&Secret::new(secret), &"dc2".parse().unwrap(), 0).is_some()
}

#[test]
fn tokens_survive_a_primary_that_lost_its_state() {
    let mut primary = ReplicatedState::default();
    let mut secondary = ReplicatedState::default();
    set(&mut primary, 1_000, "a", "1");
    set(&mut primary, 1_001, "b", "1");
    assert_eq!(sync(&mut primary, &mut secondary), (0, 2));
    assert!(knows(&secondary, "a"));
    let mut rebuilt = ReplicatedState::default();
    set(&mut rebuilt, 2_000, "c", "1");
    assert_eq!(sync(&mut rebuilt, &mut secondary), (2, 1));
    for secret in ["a", "b", "c"] {
        assert!(knows(&rebuilt, secret) && knows(&secondary, secret), "{secret}");
    }
    assert_eq!(sync(&mut rebuilt, &mut secondary), (0, 0));
}

#[test]
fn deleted_tokens_are_rejected_everywhere_after_the_next_round() {
    let mut primary = ReplicatedState::default();
    let mut secondary = ReplicatedState::default();
    set(&mut primary, 1_000, "a", "1");
    set(&mut primary, 1_001, "b", "1");
    sync(&mut primary, &mut secondary);
    delete(&mut primary, 2_000, "a");
    assert_eq!(sync(&mut primary, &mut secondary), (0, 1));
    assert!(!knows(&secondary, "a") && knows(&secondary, "b"));
}

#[test]
fn changes_are_rejected_if_the_primary_has_lost_the_only_deletion() {
    let mut primary = ReplicatedState::default();
    let mut secondary = ReplicatedState::default();
    set(&mut primary, 1_000, "a", "1");
    let old_disk = primary.clone();
    set(&mut primary, 2_000, "b", "1");
    delete(&mut primary, 2_001, "b");
    sync(&mut primary, &mut secondary);
    let read = ACL.read_changes(&secondary, primary.acl().global().index());
    assert!(request(&primary, &secondary, &read).is_ok());
    assert!(request(&old_disk, &secondary, &read).is_err());
}

#[test]
fn local_records_are_not_replicated() {
    let mut primary = ReplicatedState::default();
    let mut secondary = ReplicatedState::default();
    for state in [&mut primary, &mut secondary] {
        let local = Token { accessor_id: "l".into(), local: true, ..Token::default() };
        let definition = AclDefinition::token(local);
        apply(state, None, &WriteOp::AclSet { definition, new: true });
    }
    assert_eq!(sync(&mut primary, &mut secondary), (0, 0));
}

#[derive(Debug, Clone)]
enum Event {
    Set(usize),
    Delete(usize),
    Sync,
    /// The primary starts with empty disks, and is restored before the next write.
    Rebuild,
}

fn events() -> impl Strategy<Value = Vec<Event>> {
    let event = prop_oneof![
        6 => (0..4_usize).prop_map(Event::Set),
        3 => (0..4_usize).prop_map(Event::Delete),
        4 => Just(Event::Sync),
        1 => Just(Event::Rebuild),
    ];
    prop::collection::vec(event, 1..40)
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 100, ..ProptestConfig::default() })]
    /// What the secondary datacenter has copied is never lost, and both end with the same tokens.
    #[test]
    fn both_datacenters_converge(events in events()) {
        let ids = ["a", "b", "c", "d"];
        let mut primary = ReplicatedState::default();
        let mut secondary = ReplicatedState::default();
        set(&mut primary, 1_000, "first", "");
        sync(&mut primary, &mut secondary);
        for (time, event) in (2_000..).zip(events) {
            match event {
                Event::Set(id) => set(&mut primary, time, ids[id], &time.to_string()),
                Event::Delete(id) => delete(&mut primary, time, ids[id]),
                Event::Sync => {
                    sync(&mut primary, &mut secondary);
                    prop_assert_eq!(tokens(&primary), tokens(&secondary));
                }
                Event::Rebuild => {
                    let copied = tokens(&secondary);
                    primary = ReplicatedState::default();
                    sync(&mut primary, &mut secondary);
                    prop_assert_eq!(tokens(&primary), copied);
                }
            }
        }
        sync(&mut primary, &mut secondary);
        prop_assert_eq!(tokens(&primary), tokens(&secondary));
        prop_assert_eq!(sync(&mut primary, &mut secondary), (0, 0));
    }

    /// The changes lead to the same plan as the whole table. They are only rejected after the primary has lost some.
    #[test]
    fn changes_are_as_good_as_the_whole_table(events in events()) {
        let ids = ["a", "b", "c", "d"];
        let mut primary = ReplicatedState::default();
        let mut secondary = ReplicatedState::default();
        set(&mut primary, 1_000, "first", "");
        sync(&mut primary, &mut secondary);
        let old_disk = primary.clone();
        let mut table_index = primary.acl().global().index();
        let mut has_lost_changes = false;
        for (time, event) in (2_000..).zip(events) {
            match event {
                Event::Set(id) => set(&mut primary, time, ids[id], &time.to_string()),
                Event::Delete(id) => delete(&mut primary, time, ids[id]),
                Event::Rebuild => (primary, has_lost_changes) = (old_disk.clone(), true),
                Event::Sync => {
                    let whole = request(&primary, &secondary, &ACL.read()).unwrap();
                    match request(&primary, &secondary, &ACL.read_changes(&secondary, table_index)) {
                        Ok(plan) => prop_assert_eq!(plan, whole),
                        Err(error) => prop_assert!(has_lost_changes, "{}", error),
                    }
                    table_index = primary.acl().global().index();
                    sync(&mut primary, &mut secondary);
                    has_lost_changes = false;
                }
            }
        }
    }
}
