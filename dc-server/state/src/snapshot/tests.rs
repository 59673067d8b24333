//! Snapshots decode to the encoded state, and any damage is detected.

use api::{
    acl::Secret,
    acl_record::{AclDefinition, Token},
    catalog::{CheckStatus, Deregistration, DeregistrationTarget, HealthCheck, Registration, Text},
    config_entry::ConfigEntryDefinition,
    rpc::{
        RequestId,
        acl::Confidential,
        coordinate::CoordinateUpdate,
        session::{KvLock, LockVerb, SessionDefinition},
    },
};
use bytes::Bytes;
use primitives::msgpack;
use proptest::prelude::*;
use topology::Coordinate;
use uuid::Uuid;

use super::{
    END, FRAME_HEAD_LEN, FRAME_LEN_AIM, FrameTotals, HEADER, MAGIC, SnapshotDecoder,
    SnapshotEncoder, SnapshotFormatError, checksum, frames::FrameReader,
};
use crate::{
    ChangeSet, LogCommand, ReplicatedState, WriteOp,
    autopilot::AutopilotSettings,
    fixtures::{
        self, catalog_commands, check, create_session, create_token, lock, lock_commands, node,
        register, service, set_key, state, state_after,
    },
    record_table::RecordKey,
    restore::RestoreScope,
};

/// Raft stores a description of the log here.
fn meta(index: u64) -> String {
    format!("entries up to {index}")
}

fn encoded(state: &ReplicatedState) -> Vec<u8> {
    let mut encoder = SnapshotEncoder::new(state.clone(), meta(state.applied()));
    let mut bytes = Vec::new();
    while let Some(chunk) = encoder.next_chunk().unwrap() {
        bytes.extend_from_slice(&chunk);
    }
    bytes
}

fn decoded(
    bytes: &[u8],
    chunk_len: usize,
) -> Result<(ReplicatedState, String), SnapshotFormatError> {
    let mut decoder = SnapshotDecoder::default();
    for chunk in bytes.chunks(chunk_len) {
        decoder.feed(chunk)?;
    }
    decoder.finish()
}

#[test]
fn a_state_reads_back_as_it_was_written() {
    for (keys, value_len) in [(0, 0), (1, 10), (5000, 100), (10, 300_000)] {
        let state = state(keys, value_len);
        let bytes = encoded(&state);
        for chunk_len in [37, 4096, 1 << 20] {
            let read = decoded(&bytes, chunk_len).unwrap();
            assert_eq!(read, (state.clone(), meta(state.applied())));
        }
    }
}

#[test]
fn coordinates_read_back_from_several_frames_with_their_index() {
    let node = |number: u64| Text::from(format!("node-{number:04}"));
    let registrations = (0..2_000).map(|number| register(fixtures::node(&node(number))));
    let coordinate = |number: u64| Coordinate { height: number as f64 / 1e6, ..Coordinate::ORIGIN };
    let updates = (0..2_000)
        .map(|number| CoordinateUpdate { node: node(number), coordinate: coordinate(number) })
        .collect();
    let removed = Deregistration { node: node(7), target: DeregistrationTarget::Node };
    let ops: Vec<WriteOp> = registrations
        .chain([WriteOp::Coordinates { updates }, WriteOp::Deregister(removed)])
        .collect();
    let state = state_after(&ops);
    assert_eq!(state.coordinates().all().count(), 1_999);
    let (read, _) = decoded(&encoded(&state), 4096).unwrap();
    assert_eq!(read.coordinates(), state.coordinates());
    assert_eq!(read.coordinates().index(), 2_002);
    assert_eq!(read, state);
}

#[test]
fn acl_records_read_back_from_several_frames() {
    let token = |number: u64| {
        AclDefinition::token(Token {
            accessor_id: format!("t{number}").into(),
            secret_id: Secret::new(format!("s{number}")),
            local: number.is_multiple_of(2),
            ..Token::default()
        })
    };
    let set = |number| WriteOp::AclSet { definition: token(number), new: true };
    let keys = vec![RecordKey::new(&"acl-token".into(), "t7")];
    let bootstrap = WriteOp::bootstrap_acl(&token(0), 0);
    let others = [bootstrap, WriteOp::AclDelete { keys }];
    let state = state_after(&(1..=4_000).map(set).chain(others).collect::<Vec<_>>());
    let (read, _) = decoded(&encoded(&state), 4096).unwrap();
    assert_eq!(read.acl(), state.acl());
    assert!(read.acl().token(&Secret::new("s8")).is_some());
    assert_eq!(read, state);
}

proptest! {
    #[test]
    fn a_catalog_reads_back_as_it_was_written(ops in prop::collection::vec(catalog_commands::ops(), 0..60)) {
        let state = state_after(&ops);
        let read = decoded(&encoded(&state), 1000).unwrap();
        prop_assert_eq!(read, (state.clone(), meta(state.applied())));
    }
}

proptest! {
    #[test]
    fn sessions_and_locks_read_back_as_they_were_written(
        steps in prop::collection::vec(lock_commands::steps(), 0..60),
    ) {
        let mut state = ReplicatedState::default();
        let mut stamp_ms = 1_000_000;
        for (index, (pause_ms, op)) in (1..).zip(steps) {
            stamp_ms += pause_ms;
            let command = LogCommand { stamp_ms: Some(stamp_ms), ..LogCommand::new(None, &op) };
            state.apply(index, &command, &mut ChangeSet::default()).unwrap();
        }
        let read = decoded(&encoded(&state), 1000).unwrap();
        prop_assert_eq!(read, (state.clone(), meta(state.applied())));
    }
}

#[test]
fn thousands_of_sessions_and_lock_delays_take_several_frames() {
    let ops = (0..3_000).flat_map(|number| {
        let session = format!("s{number}");
        let key = format!("locks/{number}/{}", "x".repeat(100));
        let lock = lock(LockVerb::Acquire, &key, &session);
        [create_session(&session), WriteOp::KvLock(lock)]
    });
    let destroyed = (0..2_000).map(|number| format!("s{number}").into()).collect();
    let ops: Vec<WriteOp> = ops.chain([WriteOp::SessionDestroy { ids: destroyed }]).collect();
    let state = state_after(&ops);
    assert_eq!((state.sessions().len(), state.lock_delays().len()), (1_000, 2_000));
    let (read, _) = decoded(&encoded(&state), 4096).unwrap();
    assert_eq!(read.sessions().index(), 6_001);
    assert_eq!(read, state);
}

#[test]
fn a_restore_continues_from_a_snapshot() {
    let id = Uuid::from_u128(7);
    let archive = encoded(&state(2_000, 100));
    let stage = |(part, data): (usize, &[u8])| WriteOp::StageSnapshot {
        id,
        part: part as u32,
        data: Bytes::copy_from_slice(data).into(),
    };
    let parts: Vec<WriteOp> = archive.chunks(50_000).enumerate().map(stage).collect();
    assert!(parts.len() > 4);
    let state = state_after(&parts[..3]);
    let (mut read, _) = decoded(&encoded(&state), 4096).unwrap();
    assert_eq!(read, state);
    let restore = WriteOp::RestoreSnapshot {
        id,
        parts: parts.len() as u32,
        scope: RestoreScope::Primary,
        now_ms: None,
        marks_nodes: false,
        notes_sizes: false,
    };
    for (index, op) in (4..).zip(parts[3..].iter().chain([&restore])) {
        read.apply(index, &LogCommand::new(None, op), &mut ChangeSet::default()).unwrap();
    }
    assert_eq!(read.kv().len(), 1_999);
}

#[test]
fn a_node_with_very_many_services_takes_several_frames() {
    let registrations = (1..=2000).map(|number| {
        let name = format!("web-{number}");
        let service_id = name.as_str().into();
        let output = "x".repeat(100).into();
        let check = HealthCheck { service_id, output, ..check(&name, CheckStatus::default()) };
        let service = Some(service(&name, &name));
        let checks = vec![check];
        register(Registration { service, checks, ..node("sync") })
    });
    let state = state_after(&registrations.collect::<Vec<_>>());
    let mut encoder = SnapshotEncoder::new(state.clone(), meta(2000));
    let mut chunks = Vec::new();
    while let Some(chunk) = encoder.next_chunk().unwrap() {
        chunks.push(chunk);
    }
    assert!(chunks.iter().all(|chunk| chunk.len() < 3 * FRAME_LEN_AIM), "one frame is too large");
    assert!(chunks.len() > 10);
    assert_eq!(decoded(&chunks.concat(), 1 << 20).unwrap().0, state);
}

#[test]
fn a_restored_state_forgets_the_same_requests_as_the_original() {
    let mut state = state(3000, 1);
    let mut read = decoded(&encoded(&state), 4096).unwrap().0;
    for index in 4000..8000 {
        let request = Some(RequestId(Uuid::from_u128(u128::from(index * 31 % 8000))));
        let set = set_key("k", index.to_string());
        let stamp_ms = Some(1_000_000 + index * 40);
        let command = LogCommand { stamp_ms, ..LogCommand::new(request, &set) };
        let [applied, restored] = [&mut state, &mut read]
            .map(|state| state.apply(index, &command, &mut ChangeSet::default()).unwrap());
        assert_eq!(applied, restored);
    }
    assert_eq!(state, read);
    assert!(state.requests().len() < 3000, "{} are remembered", state.requests().len());
}

#[test]
fn headers_with_missing_and_unknown_fields_are_read() {
    #[derive(serde::Serialize)]
    struct FutureHeader {
        invented: Vec<u8>,
        meta: String,
        applied: u64,
        kv_index: u64,
    }
    let header = FutureHeader { invented: vec![1, 2], meta: meta(7), applied: 7, kv_index: 5 };
    let mut bytes = MAGIC.to_vec();
    let mut sum = FrameTotals::default();
    let mut push = |kind: u8, payload: Vec<u8>| {
        let crc = checksum(kind, &payload);
        let head = [&[kind][..], &(payload.len() as u32).to_be_bytes(), &crc.to_be_bytes()];
        bytes.extend([head.concat(), payload.clone()].concat());
        (payload.len(), crc)
    };
    let (len, crc) = push(HEADER, msgpack::encode(&header).unwrap());
    sum.add(FRAME_HEAD_LEN + len, crc);
    push(END, msgpack::encode(&sum).unwrap());
    let (state, read) = decoded(&bytes, 100).unwrap();
    assert_eq!((state.applied(), state.kv().index(), read), (7, 5, meta(7)));
    assert_eq!(state.clock(), Default::default());
    assert!(state.catalog().is_empty());
}

#[test]
fn the_same_state_gives_the_same_bytes() {
    assert_eq!(encoded(&state(500, 20)), encoded(&state(500, 20)));
}

/// A state with something in every section.
fn full_state() -> ReplicatedState {
    let mut state = state(50, 10);
    let mut registration = node("n1");
    registration.node.id = "1".into();
    registration.service = Some(service("w", "web"));
    registration.checks = vec![check("c", CheckStatus::default())];
    let entry = r#"{"Kind":"service-resolver","Name":"web","Redirect":{"Service":"alt"}}"#;
    let definition = ConfigEntryDefinition::parse(entry).unwrap();
    let session = |id: &str| {
        let node = "n1".into();
        let lock_delay_ms = 15_000;
        let definition = SessionDefinition { node, lock_delay_ms, ..SessionDefinition::default() };
        WriteOp::SessionCreate { id: id.into(), definition }
    };
    let lock = |key: &str, session: &str| {
        WriteOp::KvLock(KvLock { value: Bytes::new(), ..lock(LockVerb::Acquire, key, session) })
    };
    let updates = vec![CoordinateUpdate { node: "n1".into(), coordinate: Coordinate::ORIGIN }];
    let keys = Confidential(vec!["a".into(), "b".into()]);
    let id = Uuid::from_u128(7);
    let data = Bytes::from_static(MAGIC).into();
    let ops = [
        register(registration),
        WriteOp::ConfigSet { definition, cas: None },
        create_token("s1", "s1", false),
        create_token("s2", "s2", true),
        WriteOp::Coordinates { updates },
        session("s1"),
        session("s2"),
        lock("l1", "s1"),
        lock("l2", "s2"),
        WriteOp::SessionDestroy { ids: vec!["s2".into()] },
        WriteOp::SetGossipKeys { keys, index: 0 },
        WriteOp::SetAutopilot { settings: AutopilotSettings::default(), cas: None },
        WriteOp::StageSnapshot { id, part: 0, data },
    ];
    for (index, op) in (100..).zip(&ops) {
        let request = Some(RequestId(Uuid::from_u128(index)));
        let command = LogCommand { stamp_ms: Some(2_000_000), ..LogCommand::new(request, op) };
        state.apply(index as u64, &command, &mut ChangeSet::default()).unwrap();
    }
    state
}

#[test]
fn encoding_of_snapshots_is_stable() {
    let state = full_state();
    let bytes = encoded(&state);
    let mut reader = FrameReader::default();
    reader.feed(&bytes);
    let mut frames = String::new();
    while let Some(frame) = reader.next_frame().unwrap() {
        let crc = checksum(frame.kind, &frame.payload);
        frames.push_str(&format!("{} {} {crc:08x}\n", frame.kind, frame.payload.len()));
    }
    expect_test::expect![[r#"
        1 458 98be418f
        2 1779 6bb68b94
        3 16 dcbba123
        5 30 65b10017
        6 39 2a5ac001
        7 35 c314687a
        8 17 7837e9c0
        9 109 b46a632f
        10 318 84955a9f
        140 141 76130d10
        11 134 e7dff7d2
        13 133 7aa38bc1
        14 33 efce5ff3
        15 8 5f0a55c0
        4 957 1e72f121
        16 240 d38d5fc3
        17 10 dad9091c
    "#]]
    .assert_eq(&frames);
    assert_eq!(decoded(&bytes, 100).unwrap().0, state);
}

#[test]
fn every_damaged_byte_and_every_truncation_is_detected() {
    let valid = encoded(&state(20, 10));
    assert_eq!(&valid[..8], MAGIC);
    for at in 0..valid.len() {
        let mut bytes = valid.clone();
        bytes[at] ^= 0x04;
        assert!(decoded(&bytes, 512).is_err(), "damage at {at} was not detected");
        assert!(decoded(&valid[..at], 512).is_err(), "truncation at {at} was not detected");
    }
}
