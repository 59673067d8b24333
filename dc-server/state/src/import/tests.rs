//! Who has written which record, and imported locks.

use std::{collections::BTreeMap, sync::Arc};

use api::catalog::{CatalogNode, CheckStatus, HealthCheck, Registration};
use api::rpc::{
    RequestId,
    import::{ImportedLocks, ImportedSession},
    session::{KvLock, LockVerb, SessionDefinition},
};
use proptest::prelude::*;
use uuid::Uuid;

use super::*;
use crate::{
    fixtures::set_key,
    snapshot::{SnapshotDecoder, SnapshotEncoder},
};

/// Each command takes a second.
fn write(state: &mut ReplicatedState, author: Author, op: &WriteOp) -> ApplyResult {
    let index = state.applied() + 1;
    let command = LogCommand::new(Some(RequestId(Uuid::from_u128(index.into()))), op);
    let command = LogCommand { author, stamp_ms: Some(index * 1000), ..command };
    state.apply(index, &command, &mut ChangeSet::default()).unwrap()
}

fn begin(state: &mut ReplicatedState, server: &str) -> ApplyResult {
    write(state, Author::User, &WriteOp::ImportFrom { source: vec![server.into()], force: false })
}

fn keys_of_users(state: &ReplicatedState) -> Vec<String> {
    state.authorship().written_by_users.unwrap().iter().map(|it| it.1.to_string()).collect()
}

fn import_lock(state: &mut ReplicatedState, holder: Option<(&str, &[&str])>) {
    let session = |(id, keys): (&str, &[&str])| ImportedSession {
        id: id.into(),
        definition: SessionDefinition { lock_delay_ms: 2500, ..SessionDefinition::default() },
        keys: keys.iter().map(|key| (*key).into()).collect(),
    };
    let locks = ImportedLocks { sessions: Vec::from_iter(holder.map(session)), delays: Vec::new() };
    write(state, Author::Import, &WriteOp::ImportLocks(Arc::new(locks)));
}

fn acquire(state: &mut ReplicatedState) -> ApplyResult {
    let key = "lock".to_owned();
    let session = "own".into();
    let lock = KvLock { verb: LockVerb::Acquire, key, session, value: "own".into(), flags: 0 };
    write(state, Author::User, &WriteOp::KvLock(lock))
}

/// A session of Consul holds `lock`, and users have the session `own`.
fn locked_state() -> ReplicatedState {
    let mut state = ReplicatedState::default();
    begin(&mut state, "s1");
    let definition = SessionDefinition { remote: true, ..SessionDefinition::default() };
    write(&mut state, Author::User, &WriteOp::SessionCreate { id: "own".into(), definition });
    write(&mut state, Author::Import, &set_key("lock", "consul"));
    import_lock(&mut state, Some(("theirs", &["lock"])));
    assert_eq!(acquire(&mut state), ApplyResult::Done(false));
    state
}

#[test]
fn what_exists_before_the_first_import_belongs_to_the_users_unless_it_is_a_snapshot_of_consul() {
    let mut state = ReplicatedState::default();
    write(&mut state, Author::User, &set_key("a", "1"));
    let mut converted = state.clone();
    converted.mark_imported();
    for (state, expected) in [(&mut state, &["a"][..]), (&mut converted, &[])] {
        assert_eq!(keys_of_users(state), expected);
        assert_eq!(begin(state, "s1"), ApplyResult::Done(true));
        assert_eq!(keys_of_users(state), expected);
        assert_eq!(begin(state, "another cluster"), ApplyResult::Done(false));
    }
}

#[test]
fn without_room_for_the_list_no_record_is_replaced() {
    let mut state = ReplicatedState::default();
    begin(&mut state, "s1");
    write(&mut state, Author::User, &set_key("a".repeat(BYTES_MAX), "1"));
    assert_eq!(state.authorship().written_by_users, None);
    let refused = write(&mut state, Author::Import, &set_key("b", "1"));
    assert!(matches!(refused, ApplyResult::Refused(_)), "{refused:?}");
}

#[test]
fn a_lock_that_was_released_in_consul_is_free_at_once() {
    let mut state = locked_state();
    import_lock(&mut state, Some(("theirs", &[])));
    assert!(matches!(acquire(&mut state), ApplyResult::Locked(_)));
}

#[test]
fn the_lock_of_a_session_that_has_ended_in_consul_is_delayed() {
    let mut state = locked_state();
    import_lock(&mut state, None);
    assert!(state.sessions().get("theirs").is_none() && state.sessions().get("own").is_some());
    let results = [(); 3].map(|()| matches!(acquire(&mut state), ApplyResult::Locked(_)));
    assert_eq!(results, [false, false, true]);
}

#[test]
fn a_failed_check_does_not_end_the_copy_of_a_session() {
    let mut state = locked_state();
    let node = CatalogNode { name: "n1".into(), ..Default::default() };
    let node_checks = vec!["serfHealth".into()];
    let keys = vec!["lock".into()];
    let definition =
        SessionDefinition { node: node.name.clone(), node_checks, ..Default::default() };
    let sessions = vec![ImportedSession { id: "theirs".into(), definition, keys }];
    write(
        &mut state,
        Author::Import,
        &WriteOp::ImportLocks(Arc::new(ImportedLocks { sessions, delays: Vec::new() })),
    );
    let status = CheckStatus::Critical;
    let checks = vec![HealthCheck { id: "serfHealth".into(), status, ..Default::default() }];
    let registration = Registration { node, checks, ..Default::default() };
    write(&mut state, Author::Import, &WriteOp::Register(Arc::new(registration)));
    assert!(state.sessions().get("theirs").is_some());
}

#[test]
fn after_a_recovery_all_locks_are_delayed_and_their_numbers_rise() {
    let mut state = locked_state();
    let fence = |state: &ReplicatedState| state.kv().get("lock").unwrap().fence().unwrap();
    let before = fence(&state);
    write(&mut state, Author::User, &WriteOp::FenceLocks {});
    assert!(fence(&state) > before + (1 << 32));
    import_lock(&mut state, Some(("theirs", &[])));
    let attempts = (0..100).take_while(|_| acquire(&mut state) == ApplyResult::Done(false)).count();
    assert_eq!(attempts, 58);
}

#[test]
fn a_later_recovery_from_the_same_data_has_higher_numbers() {
    let fence_at = |written_ms| {
        let mut state = locked_state();
        let command = LogCommand {
            written_ms: Some(written_ms),
            ..LogCommand::new(None, &WriteOp::FenceLocks {})
        };
        state.apply(state.applied() + 1, &command, &mut ChangeSet::default()).unwrap();
        state.kv().get("lock").unwrap().fence().unwrap()
    };
    assert!(fence_at(160_000) > fence_at(100_000) + 3_000_000);
}

proptest! {
    #[test]
    fn an_import_only_changes_what_users_have_not_written(
        steps in prop::collection::vec((0..3_usize, "[abc]", prop::option::of("[12]")), 0..30),
    ) {
        let mut state = ReplicatedState::default();
        begin(&mut state, "s1");
        let mut values = BTreeMap::new();
        let mut by_users = BTreeSet::new();
        for (author, key, value) in steps {
            let author = [Author::User, Author::Import, Author::OverwritingImport][author];
            let op = match &value {
                Some(value) => set_key(key.clone(), value.clone()),
                None => WriteOp::KvDelete { key: key.as_str().into(), cas: None },
            };
            write(&mut state, author, &op);
            let is_refused = author == Author::Import && by_users.contains(&key);
            if !is_refused && values.insert(key.clone(), value.clone()).flatten() != value {
                if author.is_user() { by_users.insert(key) } else { by_users.remove(&key) };
            }
        }
        prop_assert_eq!(keys_of_users(&state), Vec::from_iter(by_users));
        for (key, value) in values {
            prop_assert_eq!(state.kv().get(&key).map(|it| it.value.clone()), value.map(Into::into));
        }
        let mut encoder = SnapshotEncoder::new(state.clone(), ());
        let mut decoder = SnapshotDecoder::<()>::default();
        while let Some(chunk) = encoder.next_chunk().unwrap() {
            decoder.feed(&chunk).unwrap();
        }
        prop_assert_eq!(decoder.finish().unwrap().0.import, state.import);
    }
}
