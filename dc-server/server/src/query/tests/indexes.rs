//! A changed answer has a new index, also if it has changed with the records of another table.

use api::{
    acl::{Authorizer, Secret},
    acl_record::{AclDefinition, GLOBAL_KINDS, Grants, Link, Policy, Role, Token},
    catalog::Text,
    rpc::{
        Answer, AnswerMeta, Operation, RecordRead,
        acl::{AclKind, AclRead, AclSelect},
        coordinate::{CoordinateRead, CoordinateUpdate},
        session::SessionSelect,
    },
};
use proptest::{prelude::*, sample::select};
use state::{
    ChangeSet, LogCommand, ReplicatedState, WriteOp,
    fixtures::{self, lock_commands},
    record_table::RecordKey,
};
use topology::Coordinate;

use super::{answer, lookups::is_woken};
use crate::{
    acl::read::{self, ReadContext},
    query::{head, lan_segment::SEGMENT_META},
};

/// The IDs and the names of all records.
const NAMES: [&str; 2] = ["a", "b"];

pub(super) struct AppliedCommand<'a> {
    pub(super) op: &'a WriteOp,
    pub(super) index: u64,
    /// The state before the command.
    pub(super) was: &'a ReplicatedState,
    pub(super) touched: &'a ChangeSet,
}

impl AppliedCommand<'_> {
    /// Checks the answers to a read before and after the command.
    pub(super) fn check(&self, operation: &Operation, before: &Answer, now: &Answer) {
        let op = self.op;
        assert!(now.meta.index >= before.meta.index, "{operation:?} after {op:?}");
        if now.body != before.body {
            assert_eq!(now.meta.index, self.index, "{operation:?} after {op:?}");
            assert!(is_woken(self.was, operation, self.touched), "{operation:?} after {op:?}");
        }
    }
}

fn check_all(ops: &[WriteOp], reads: &[Operation]) {
    let mut state = ReplicatedState::default();
    for (index, op) in (2..).zip(ops) {
        let was = state.clone();
        let mut touched = ChangeSet::default();
        state.apply(index, &LogCommand::new(None, op), &mut touched).unwrap();
        let applied = AppliedCommand { op, index, was: &was, touched: &touched };
        for operation in reads {
            applied.check(operation, &read(&was, operation), &read(&state, operation));
        }
    }
}

fn read(state: &ReplicatedState, operation: &Operation) -> Answer {
    let Operation::AclRead(wanted) = operation else {
        return answer(state.clone(), operation).unwrap();
    };
    let cx = ReadContext { token: &Secret::new("a"), sees_secrets: true, now_ms: 0, dc: None };
    let body = read::answer(state.acl(), wanted, cx).ok().flatten().unwrap_or_default();
    let index = head(state, operation, &Authorizer::unrestricted()).index;
    Answer { meta: AnswerMeta { index, ..AnswerMeta::default() }, ..Answer::plain(body) }
}

fn names() -> impl Strategy<Value = Text> {
    select(&NAMES[..]).prop_map(Text::from)
}

/// Creates, renames and deletes records that link to each other.
fn acl_ops() -> impl Strategy<Value = WriteOp> {
    let set = (0..4_u8, names(), names(), any::<bool>()).prop_map(|(kind, id, name, new)| {
        let links = vec![Link::to_id(&name)];
        let grants = Grants { policies: links.clone(), ..Grants::default() };
        let definition = match kind {
            0 => AclDefinition::policy(Policy { id, name, ..Policy::default() }),
            1 => AclDefinition::role(Role { id, name, grants, ..Role::default() }),
            _ => AclDefinition::token(Token {
                secret_id: Secret::new(id.clone()),
                accessor_id: id,
                grants,
                roles: links,
                local: kind == 2,
                ..Token::default()
            }),
        };
        WriteOp::AclSet { definition, new }
    });
    let delete = (select(&GLOBAL_KINDS[..]), names()).prop_map(|(kind, id)| WriteOp::AclDelete {
        keys: vec![RecordKey::new(&kind.into(), &id)],
    });
    prop_oneof![4 => set, 1 => delete]
}

fn acl_reads() -> Vec<Operation> {
    let mut reads = Vec::new();
    let mut add = |kind, select, expanded| {
        reads.push(Operation::AclRead(AclRead { kind, select, expanded }));
    };
    for kind in [AclKind::Token, AclKind::Role, AclKind::Policy] {
        add(kind, AclSelect::all(), false);
        add(kind, AclSelect::Id("a".into()), false);
        add(kind, AclSelect::Name("b".into()), false);
    }
    add(AclKind::Token, AclSelect::Self_, false);
    add(AclKind::Token, AclSelect::Id("b".into()), true);
    reads
}

/// Moves nodes, also to another LAN segment.
fn coordinate_ops() -> impl Strategy<Value = WriteOp> {
    let register = (select(&NAMES[..]), names()).prop_map(|(node, segment)| {
        let mut registration = fixtures::node(node);
        registration.node.meta = [(Text::from(SEGMENT_META), segment)].into_iter().collect();
        fixtures::register(registration)
    });
    let update = (names(), 0.0..1.0).prop_map(|(node, height)| {
        let coordinate = Coordinate { height, ..Coordinate::ORIGIN };
        WriteOp::Coordinates { updates: vec![CoordinateUpdate { node, coordinate }] }
    });
    prop_oneof![register, update]
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(32))]

    #[test]
    fn changed_acl_records_have_a_new_index_and_wake(ops in prop::collection::vec(acl_ops(), 1..30)) {
        check_all(&ops, &acl_reads());
    }

    #[test]
    fn changed_sessions_have_a_new_index_and_wake(
        steps in prop::collection::vec(lock_commands::steps(), 20..60),
    ) {
        let ops: Vec<_> = steps.into_iter().map(|(_, op)| op).collect();
        let selects = [SessionSelect::All, SessionSelect::Node("n1".into()), SessionSelect::Id("s1".into())];
        check_all(&ops, &selects.map(RecordRead::SessionRead).map(Operation::Read));
    }

    #[test]
    fn changed_coordinates_have_a_new_index_and_wake(
        ops in prop::collection::vec(coordinate_ops(), 1..12),
    ) {
        let reads = [None, Some("a".into())].map(|node| Operation::Read(RecordRead::CoordinateRead(CoordinateRead { node })));
        check_all(&ops, &reads);
    }
}
