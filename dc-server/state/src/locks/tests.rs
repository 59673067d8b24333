//! The rules of sessions and locks one by one, and what every command preserves.

use std::collections::BTreeMap;

use api::{
    catalog::{CatalogNode, CheckStatus, Deregistration, DeregistrationTarget, Registration, Text},
    prepared_query::PreparedQueryDefinition,
    rpc::{
        CatalogOp, CatalogRecord, CatalogVerb, KvOp, KvVerb, RequestId, TxnOp,
        session::{LockVerb, SessionBehavior, SessionDefinition},
    },
};
use proptest::prelude::*;
use uuid::Uuid;

use crate::{
    ApplyResult, ChangeSet, LogCommand, ReplicatedState, WriteOp,
    catalog::WriteRejection,
    fixtures::{self, lock, lock_commands, node, register, set_key as set},
    kv::{KvEntry, KvKey},
    sessions::{BYTES_MAX, Session, SessionChange},
};

/// A state with a clock that advances with each command.
#[derive(Default)]
struct TestState {
    state: ReplicatedState,
    stamp_ms: u64,
}

impl TestState {
    /// Applies a command at the next index, some time after the previous one.
    fn apply_after(&mut self, pause_ms: u64, op: &WriteOp) -> (ApplyResult, ChangeSet) {
        self.stamp_ms = self.stamp_ms.max(1_000_000) + pause_ms;
        let command = LogCommand { stamp_ms: Some(self.stamp_ms), ..LogCommand::new(None, op) };
        let mut touched = ChangeSet::default();
        let applied = self.state.apply(self.state.applied() + 1, &command, &mut touched).unwrap();
        (applied, touched)
    }

    fn apply(&mut self, op: &WriteOp) -> ApplyResult {
        self.apply_after(0, op).0
    }

    /// Returns a state with a node, a passing check, and a session that depends on it.
    fn with_session(definition: SessionDefinition) -> Self {
        let mut test = Self::default();
        test.apply(&check(CheckStatus::Passing));
        let created = test.apply(&create("s1", definition));
        assert_eq!(created, ApplyResult::Session("s1".into()));
        test
    }

    fn entry(&self, key: &str) -> Option<&KvEntry> {
        self.state.kv().get(key).map(|entry| &**entry)
    }
}

fn definition() -> SessionDefinition {
    SessionDefinition {
        node: "n1".into(),
        node_checks: vec!["c1".into()],
        lock_delay_ms: 15_000,
        ..SessionDefinition::default()
    }
}

fn create(id: &str, definition: SessionDefinition) -> WriteOp {
    WriteOp::SessionCreate { id: id.into(), definition }
}

fn check(status: CheckStatus) -> WriteOp {
    let checks = vec![fixtures::check("c1", status)];
    register(Registration { checks, ..node("n1") })
}

fn remove(target: DeregistrationTarget) -> WriteOp {
    WriteOp::Deregister(Deregistration { node: "N1".into(), target })
}

fn acquire(key: &str, session: &str) -> WriteOp {
    WriteOp::KvLock(lock(LockVerb::Acquire, key, session))
}

fn release(key: &str, session: &str) -> WriteOp {
    WriteOp::KvLock(lock(LockVerb::Release, key, session))
}

fn refusal(applied: &ApplyResult) -> &str {
    let ApplyResult::Refused(WriteRejection { sentence, .. }) = applied else {
        panic!("not refused: {applied:?}")
    };
    sentence
}

#[test]
fn a_session_needs_a_node_and_checks_that_are_not_critical() {
    let mut test = TestState::default();
    let applied = test.apply(&create("s1", definition()));
    assert_eq!(refusal(&applied), "Missing node registration");
    test.apply(&check(CheckStatus::Critical));
    let applied = test.apply(&create("s1", definition()));
    assert_eq!(refusal(&applied), "Check 'c1' is in critical state");
    let unknown = SessionDefinition { service_checks: vec!["c2".into()], ..definition() };
    test.apply(&check(CheckStatus::Warning));
    assert_eq!(refusal(&test.apply(&create("s1", unknown))), "Missing check 'c2' registration");
    assert_eq!(test.apply(&create("s1", definition())), ApplyResult::Session("s1".into()));
}

#[test]
fn long_ttls_and_many_checks_count_towards_the_size_of_all_sessions() {
    let sessions = TestState::default().state.sessions().clone();
    let many_checks = vec!["c1".into(); BYTES_MAX / 100];
    for large in [
        SessionDefinition { ttl_text: "0".repeat(BYTES_MAX).as_str().into(), ..definition() },
        SessionDefinition { service_checks: many_checks, ..definition() },
    ] {
        assert!(sessions.check_capacity(&large).is_err());
    }
    assert_eq!(sessions.check_capacity(&definition()), Ok(()));
}

#[test]
fn a_repeated_request_returns_the_first_session() {
    let mut test = TestState::with_session(definition());
    let request = Some(RequestId(Uuid::from_u128(1)));
    let mut create = |index, id| {
        let command = LogCommand::new(request, &create(id, definition()));
        test.state.apply(index, &command, &mut ChangeSet::default()).unwrap()
    };
    assert_eq!(create(5, "s5"), ApplyResult::Session("s5".into()));
    assert_eq!(create(6, "s6"), ApplyResult::Session("s5".into()));
    assert_eq!(test.state.sessions().len(), 2);
}

#[test]
fn a_lock_ends_in_the_command_that_invalidates_its_session() {
    let invalidations = [
        check(CheckStatus::Critical),
        remove(DeregistrationTarget::Check("C1".into())),
        remove(DeregistrationTarget::Node),
        WriteOp::SessionDestroy { ids: vec!["s1".into()] },
    ];
    for invalidation in invalidations {
        let mut test = TestState::with_session(definition());
        test.apply(&acquire("k", "s1"));
        let (_, touched) = test.apply_after(0, &invalidation);
        assert!(test.state.sessions().is_empty());
        let entry = test.entry("k").unwrap();
        assert_eq!((entry.holder(), entry.modify_index, &*entry.value), (None, 4, &b"v"[..]));
        assert_eq!(touched.keys, ["k".into()]);
        assert_eq!(touched.sessions.len(), 1);
    }
}

#[test]
fn the_node_of_a_remote_session_is_in_another_catalog() {
    let remote = SessionDefinition { remote: true, node_checks: Vec::new(), ..definition() };
    let mut test = TestState::default();
    assert_eq!(test.apply(&create("s1", remote)), ApplyResult::Session("s1".into()));
    test.apply(&check(CheckStatus::Passing));
    test.apply(&remove(DeregistrationTarget::Node));
    assert_eq!(test.state.sessions().len(), 1);
}

#[test]
fn keys_are_deleted_with_the_session_on_request() {
    let behavior = SessionBehavior::Delete;
    let mut test = TestState::with_session(SessionDefinition { behavior, ..definition() });
    test.apply(&acquire("k", "s1"));
    test.apply(&set("other", "v"));
    test.apply(&check(CheckStatus::Critical));
    assert!(test.entry("k").is_none() && test.entry("other").is_some());
    assert_eq!(test.state.kv().index_below("k"), 5);
    test.apply(&check(CheckStatus::Passing));
    test.apply(&create("s2", definition()));
    assert_eq!(test.apply(&acquire("k", "s2")), ApplyResult::Done(false), "the delay applies");
}

#[test]
fn an_invalidated_lock_is_delayed_and_a_released_one_is_not() {
    let mut test = TestState::with_session(definition());
    test.apply(&create("s2", definition()));
    test.apply(&acquire("k", "s1"));
    assert_eq!(test.apply(&acquire("k", "s2")), ApplyResult::Done(false));
    assert_eq!(test.apply(&release("k", "s2")), ApplyResult::Done(false));
    assert_eq!(test.apply(&release("k", "s1")), ApplyResult::Done(true));
    assert_eq!(test.apply(&acquire("k", "s2")), ApplyResult::Locked(8));
    test.apply(&WriteOp::SessionDestroy { ids: vec!["s2".into()] });
    let until = || test.state.until_lock_delay_ends().map(|delay| delay.as_millis());
    assert_eq!(until(), Some(15_000));
    assert_eq!(test.apply_after(7_000, &acquire("k", "s1")).0, ApplyResult::Done(false));
    assert_eq!(test.apply_after(7_999, &acquire("k", "s1")).0, ApplyResult::Done(false));
    assert_eq!(test.apply_after(1, &acquire("k", "s1")).0, ApplyResult::Locked(12));
    test.apply(&WriteOp::EndLockDelays {});
    assert!(test.state.lock_delays().is_empty());
    assert_eq!(test.state.until_lock_delay_ends(), None);
}

#[test]
fn the_lock_delay_is_a_minute_at_most() {
    let mut test =
        TestState::with_session(SessionDefinition { lock_delay_ms: 100_000, ..definition() });
    test.apply(&acquire("k", "s1"));
    test.apply(&WriteOp::SessionDestroy { ids: vec!["s1".into()] });
    assert_eq!(test.state.until_lock_delay_ends().unwrap().as_secs(), 60);
    // The leader writes a command every few seconds. A single one advances the time by 10 s at most.
    (0..12).for_each(|_| drop(test.apply_after(5_000, &WriteOp::EndLockDelays {})));
    assert!(test.state.lock_delays().is_empty());
}

#[test]
fn the_fencing_number_grows_with_each_holder() {
    let mut test = TestState::with_session(definition());
    assert_eq!(test.apply(&acquire("k", "s1")), ApplyResult::Locked(3));
    assert_eq!(test.apply(&acquire("k", "s1")), ApplyResult::Locked(3), "it still has the lock");
    assert_eq!(test.entry("k").unwrap().modify_index, 3);
    test.apply(&release("k", "s1"));
    assert_eq!(test.apply(&acquire("k", "s1")), ApplyResult::Locked(6));
    assert_eq!(test.entry("k").unwrap().lock.as_ref().unwrap().acquisitions, 2);
    test.apply(&WriteOp::KvDelete { key: "k".into(), cas: None });
    assert_eq!(test.apply(&acquire("k", "s1")), ApplyResult::Locked(8));
    assert_eq!(test.entry("k").unwrap().lock.as_ref().unwrap().acquisitions, 1, "as in Consul");
}

#[test]
fn a_write_without_a_session_keeps_the_lock() {
    let mut test = TestState::with_session(definition());
    test.apply(&acquire("k", "s1"));
    test.apply(&set("k", "new"));
    let entry = test.entry("k").unwrap();
    assert_eq!((&*entry.value, entry.fence(), entry.modify_index), (&b"new"[..], Some(3), 4));
}

fn txn(test: &mut TestState, ops: Vec<TxnOp>) -> Vec<String> {
    let ApplyResult::Txn(outcome) = test.apply(&WriteOp::Txn { ops }) else { panic!() };
    outcome.failures.iter().map(|failure| failure.what.clone()).collect()
}

#[test]
fn transactions_fail_with_consuls_messages() {
    let mut test = TestState::with_session(definition());
    test.apply(&create("s2", definition()));
    test.apply(&acquire("k", "s1"));
    let lock = |verb, key, session| TxnOp::Lock(lock(verb, key, session));
    let failures = txn(
        &mut test,
        vec![
            lock(LockVerb::Acquire, "k", "s2"),
            lock(LockVerb::Release, "k", "s2"),
            lock(LockVerb::Check, "k", "s2"),
            lock(LockVerb::Check, "none", "s2"),
            lock(LockVerb::Acquire, "q", ""),
            lock(LockVerb::Acquire, "q", "s3"),
        ],
    );
    expect_test::expect![[r#"
        failed to lock key "k", lock is already held
        failed to unlock key "k", lock isn't held, or is held by another session
        failed session check for key "k", current session "s1" != "s2"
        failed to check session, key "none" doesn't exist
        missing session
        invalid session "s3""#]]
    .assert_eq(&failures.join("\n"));
    test.apply(&WriteOp::SessionDestroy { ids: vec!["s1".into()] });
    let failures = txn(&mut test, vec![lock(LockVerb::Acquire, "k", "s2")]);
    assert_eq!(failures, [r#"failed to lock key "k" due to lock delay"#]);
}

#[test]
fn a_transaction_ends_sessions_before_its_next_operation() {
    let mut test = TestState::with_session(definition());
    let node = CatalogNode { name: "n1".into(), ..CatalogNode::default() };
    let deregister = TxnOp::Catalog(Box::new(CatalogOp {
        verb: CatalogVerb::Delete,
        record: CatalogRecord::Node(node),
        index: 0,
    }));
    let lock = TxnOp::Lock(lock(LockVerb::Acquire, "k", "s1"));
    let failures = txn(&mut test, vec![lock.clone(), deregister.clone(), lock.clone()]);
    assert_eq!(failures, [r#"failed to lock key "k" due to lock delay"#]);
    assert_eq!(test.state.sessions().len(), 1, "the transaction was rolled back");
    let read = KvOp {
        verb: KvVerb::Get,
        key: "k".to_owned(),
        value: Default::default(),
        flags: 0,
        index: 0,
    };
    assert_eq!(txn(&mut test, vec![lock, deregister, TxnOp::Kv(read)]), Vec::<String>::new());
    assert!(test.state.sessions().is_empty() && test.entry("k").unwrap().holder().is_none());
}

#[test]
fn a_prepared_query_ends_with_its_session() {
    let mut test = TestState::with_session(definition());
    let query = |id: &str, session: &str| {
        let text = format!(r#"{{"Session":"{session}","Service":{{"Service":"web"}}}}"#);
        let definition = PreparedQueryDefinition::parse(&text, true).unwrap();
        WriteOp::QuerySet { id: id.into(), definition: Some(Box::new(definition)), new: true }
    };
    assert_eq!(refusal(&test.apply(&query("q1", "s2"))), r#"invalid session "s2""#);
    test.apply(&create("s2", definition()));
    for (id, session) in [("q1", "s1"), ("q2", "s2"), ("q3", "s1")] {
        assert_eq!(test.apply(&query(id, session)), ApplyResult::Done(true));
    }
    let (_, touched) = test.apply_after(0, &WriteOp::SessionDestroy { ids: vec!["s1".into()] });
    assert!(touched.queries);
    let left: Vec<&str> = test.state.queries().all().map(|query| &*query.id).collect();
    assert_eq!(left, ["q2"]);
}

/// The holders of all locked keys, with their fencing numbers.
fn holders(state: &ReplicatedState) -> BTreeMap<KvKey, (Text, u64)> {
    let locked = state.kv().entries_below("").filter_map(|(key, entry)| {
        let holder = entry.holder()?;
        Some((key.clone(), (holder.session.clone(), holder.fence)))
    });
    locked.collect()
}

fn check_consistency(state: &ReplicatedState) {
    let holders = holders(state);
    for (key, (session, _)) in &holders {
        assert!(state.sessions().get(session).is_some(), "{key} is locked by {session}");
    }
    for session in state.sessions().all() {
        let locked: Vec<&KvKey> = state.kv().locked_by(&session.id).collect();
        let expected = holders.iter().filter(|(_, (holder, _))| *holder == session.id);
        assert_eq!(locked, expected.map(|(key, _)| key).collect::<Vec<_>>());
        check_validity(state, session);
    }
    let on = |node: &str| state.sessions().of_node(&node.into()).count();
    assert_eq!(on("n1") + on("n2"), state.sessions().len());
}

/// Sessions only exist with their node and checks.
fn check_validity(state: &ReplicatedState, session: &Session) {
    let SessionDefinition { node, node_checks, remote, .. } = &session.definition;
    let host = state.catalog().host(node);
    assert!(*remote || host.is_some(), "{node} does not exist");
    for id in node_checks {
        let status = host.unwrap().check(id).map(|check| check.value.status);
        assert!(status.is_some_and(|status| status != CheckStatus::Critical), "{id} is {status:?}");
    }
}

/// Returns the IDs of the sessions that a change of the table has created or ended.
fn changes(before: &ReplicatedState, after: &ReplicatedState) -> Vec<(bool, Text)> {
    let changes = after.sessions().changes_since(before.sessions()).map(|change| match change {
        SessionChange::Created(session) => (true, session.id.clone()),
        SessionChange::Ended(session) => (false, session.id.clone()),
    });
    changes.collect()
}

proptest! {
    #[test]
    fn locks_and_sessions_are_consistent_after_every_command(
        steps in prop::collection::vec(lock_commands::steps(), 1..80),
    ) {
        let mut test = TestState::default();
        let mut fences: BTreeMap<KvKey, (Text, u64)> = BTreeMap::new();
        for (pause_ms, op) in steps {
            let before = test.state.clone();
            let (applied, touched) = test.apply_after(pause_ms, &op);
            let state = &test.state;
            check_consistency(state);
            let held_before = holders(&before);
            let held = holders(state);
            for (key, (session, fence)) in &held {
                match held_before.get(key) {
                    Some(same) if same.0 == *session && same.1 == *fence => {}
                    _ => {
                        prop_assert_eq!(*fence, state.applied());
                        prop_assert!(fences.get(key).is_none_or(|(_, last)| last < fence));
                        let is_delayed =
                            before.lock_delays().is_delayed(key, state.clock().now_ms());
                        prop_assert!(!is_delayed, "{} was locked too early", key);
                    }
                }
                fences.insert(key.clone(), (session.clone(), *fence));
            }
            if let (ApplyResult::Locked(fence), WriteOp::KvLock(lock)) = (&applied, &op) {
                prop_assert_eq!(held.get(&*lock.key), Some(&(lock.session.clone(), *fence)));
            }
            for key in lock_commands::KEYS {
                let is_same = state.kv().get(key) == before.kv().get(key);
                prop_assert!(is_same || touched.keys.iter().any(|touched| **touched == *key));
            }
            let changed = changes(&before, state);
            for (_, id) in &changed {
                prop_assert!(touched.sessions.iter().any(|session| session.id == *id));
            }
            let has_changed = !touched.sessions.is_empty();
            prop_assert_eq!(state.sessions().index() == state.applied(), has_changed);
            prop_assert!(has_changed || changed.is_empty());
        }
    }
}

#[test]
fn a_session_check_passes_while_a_session_has_its_name() {
    let mut test = TestState::default();
    let mut check = fixtures::check("c1", CheckStatus::Critical);
    (check.kind, check.definition) = ("session".into(), r#"{"SessionName":"esm"}"#.into());
    test.apply(&register(Registration { checks: vec![check], ..node("n1") }));
    let named = SessionDefinition { name: "esm".into(), ..definition() };
    // Servers of earlier versions apply this command, too.
    assert_eq!(
        refusal(&test.apply(&create("s1", named.clone()))),
        "Check 'c1' is in critical state"
    );
    for id in ["s1", "s2"] {
        test.apply(&WriteOp::SessionCreateWithChecks { id: id.into(), definition: named.clone() });
    }
    test.apply(&create("dependent", definition()));
    for (id, status, left) in [("s1", CheckStatus::Passing, 2), ("s2", CheckStatus::Critical, 0)] {
        test.apply(&WriteOp::SessionDestroy { ids: vec![id.into()] });
        assert_eq!(test.state.checks_following(&named).next().unwrap().status, status);
        assert_eq!(test.state.sessions().len(), left);
    }
}
