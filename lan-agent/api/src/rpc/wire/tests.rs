//! Encoding tests: expected bytes, round trips, invalid input.

use std::sync::Arc;

use expect_test::expect;
use proptest::prelude::*;
use topology::Coordinate;
use uuid::Uuid;

use super::{error_head::ErrorHead, reply::ReplyHead, *};
use crate::{
    catalog::{
        AnswerFormat, CatalogLookup, CatalogNode, CatalogService, Deregistration,
        DeregistrationTarget, HealthCheck, LookupSubject, Registration, Selection,
    },
    rpc::{
        Answer, AnswerMeta, AnswerOutcome, CatalogOp, CatalogRecord, CatalogVerb, FeedRequest,
        KvOp, KvVerb, RecordRead, RecordWrite, TxnOp, UnionLookup, UnionPart, acl,
        coordinate::{CoordinateRead, CoordinateUpdate},
        feed::FeedPage,
        operation,
    },
};

mod sessions;
mod stable_requests;

fn now() -> Instant {
    Instant::now()
}

fn request(operation: Operation) -> RpcRequest {
    RpcRequest {
        dc: None,
        consistency: Consistency::Default,
        max_stale: None,
        blocking: None,
        token: Secret::default(),
        trace_id: TraceId(Uuid::from_u128(1)),
        request_id: RequestId(Uuid::from_u128(2)),
        author: Default::default(),
        agent: Default::default(),
        known_cluster: None,
        deadline: now() + Duration::from_secs(10),
        operation,
    }
}

#[test]
fn a_remote_request_names_a_body_and_may_get_a_deflated_one() {
    let read = request(Operation::StatusPeers);
    let digest = Some(BodyDigest::of(b"body"));
    let known = known_body(&encode_remote_request(&read, now(), digest)).unwrap();
    assert_eq!((Some(known.digest), known.deflated_len_max), (digest, DEFLATED_LEN_MAX));
    assert_eq!(known_body(&encode_request(&read, now())), None);

    let reply = |len| {
        let body = primitives::deflate::deflate(&vec![7; len]);
        decode_reply(encode_deflated_reply(&Answer::plain(body)))
    };
    assert!(reply(5 << 20) == Ok(Answer::plain(vec![7; 5 << 20])));
    assert!(matches!(reply(DEFLATED_LEN_MAX + 1), Err(RpcError::Failed(_))));
}

fn hex(bytes: &[u8]) -> String {
    let lines = bytes.chunks(32).map(|line| {
        let text = line.iter().map(|b| if b.is_ascii_graphic() { char::from(*b) } else { '.' });
        let text: String = text.collect();
        let hex: String = line.iter().map(|byte| format!("{byte:02x}")).collect();
        format!("{hex:64} {text}\n")
    });
    lines.collect()
}

/// Encodes with exactly 10 s until the deadline.
fn golden(request: &RpcRequest) -> String {
    hex(&encode_request(request, request.deadline - Duration::from_secs(10)))
}

/// One operation of each kind.
fn acl_operations() -> Vec<Operation> {
    let filter = acl::AclFilter { policy: "p".into(), ..acl::AclFilter::default() };
    let list = acl::AclRead { select: acl::AclSelect::All(filter), ..acl::AclRead::default() };
    let select = acl::AclSelect::Self_;
    let own = acl::AclRead { kind: acl::AclKind::Token, select, expanded: true };
    let kind = acl::AclKind::AuthMethod;
    let select = acl::AclSelect::Id("k".into());
    let one = acl::AclRead { kind, select, expanded: false };
    let from = "dc2".parse().unwrap();
    let changes = Bytes::from("c").into();
    let body = || acl::Confidential("{}".into());
    let preview = acl::TemplatedPolicyRead::Preview { name: "t".into(), body: "{}".into() };
    vec![
        Operation::AclRead(list),
        Operation::AclRead(own),
        Operation::AclRead(one),
        Operation::AclWrite(acl::AclWrite::new(
            acl::AclKind::Role,
            acl::AclVerb::Update,
            "r",
            "{}",
        )),
        Operation::AclWrite(acl::AclWrite::new(acl::AclKind::Token, acl::AclVerb::Delete, "t", "")),
        Operation::AclTemplatedPolicy(acl::TemplatedPolicyRead::All),
        Operation::AclTemplatedPolicy(preview),
        Operation::AclBootstrap { body: body() },
        Operation::AclLogin { body: body() },
        Operation::AclLogout,
        Operation::AclAgentToken { node: "n1".into() },
        Operation::AclResolve,
        Operation::Read(RecordRead::AclReplicate { known: None }),
        Operation::Write(RecordWrite::AclRecover { from, changes, for_logins: false }),
        Operation::AclReplicationStatus,
    ]
}

#[test]
fn acl_encoding_is_stable() {
    // The start is the same as in the other requests.
    let encoded = acl_operations().into_iter().map(|operation| {
        let bytes = encode_request(&request(operation), now());
        let (_, body) = split_head(&bytes).unwrap();
        // The number of the operation is the first field of the head.
        format!("{} {}", bytes[10], hex(body))
    });
    expect![[r#"
        50 82a16ba5746f6b656ea17381a3616c6c81a170a170                       ..k.token.s..all..p.p
        50 83a16ba5746f6b656ea173a473656c66a178c3                           ..k.token.s.self.x.
        50 82a16bab617574685f6d6574686f64a17381a26964a16b                   ..k.auth_method.s..id.k
        51 85a16ba4726f6c65a176a6757064617465a26964a172a162a27b7da173a6676c ..k.role.v.update.id.r.b.{}.s.gl
        6f62616c                                                         obal
        51 85a16ba5746f6b656ea176a664656c657465a26964a174a162a0a173a8657869 ..k.token.v.delete.id.t.b..s.exi
        7374696e67                                                       sting
        52 a3616c6c                                                         .all
        52 81a77072657669657782a46e616d65a174a4626f6479a27b7d               ..preview..name.t.body.{}
        53 81a4626f6479a27b7d                                               ..body.{}
        54 81a4626f6479a27b7d                                               ..body.{}
        55 80                                                               .
        60 81a46e6f6465a26e31                                               ..node.n1
        56 80                                                               .
        57 80                                                               .
        58 82a466726f6da3646332a76368616e676573c40163                       ..from.dc2.changes..c
        59 80                                                               .
    "#]].assert_eq(&encoded.collect::<String>());
}

#[test]
fn acl_operations_round_trip_and_hide_their_bodies() {
    for operation in acl_operations() {
        let sent = request(operation);
        let read = decode_request(&encode_request(&sent, now()), now()).unwrap();
        assert_eq!(read.operation, sent.operation);
    }
    let login = Operation::AclLogin { body: acl::Confidential("s3cret".into()) };
    assert!(!format!("{login:?}").contains("s3cret"));
    let body = acl::Confidential("x".repeat(acl::ACL_BODY_LEN_MAX + 1).into());
    let too_large = encode_request(&request(Operation::AclLogin { body }), now());
    assert!(matches!(decode_request(&too_large, now()), Err(RpcError::TooLarge(_))));
}

#[test]
fn too_large_config_entry_is_rejected() {
    let entry = "x".repeat(operation::CONFIG_ENTRY_LEN_MAX + 1).into();
    let too_large = request(Operation::Write(RecordWrite::ConfigSet { entry, cas: None }));
    let refused = decode_request(&encode_request(&too_large, now()), now());
    assert!(matches!(refused, Err(RpcError::TooLarge(_))), "{refused:?}");
}

#[test]
fn too_many_mirrored_prefixes_are_rejected() {
    let prefixes = vec![String::new(); PREFIXES_MAX + 1];
    let too_large = request(Operation::Feed(FeedRequest { prefixes, ..FeedRequest::default() }));
    let refused = decode_request(&encode_request(&too_large, now()), now());
    assert!(matches!(refused, Err(RpcError::TooLarge(_))), "{refused:?}");
}

#[test]
fn answer_encoding_is_stable() {
    let meta = AnswerMeta {
        index: 12,
        known_leader: Some(true),
        last_contact: Duration::from_millis(3),
        consistency: Consistency::Stale,
        path: Vec::new(),
        mirrored: false,
        served: Vec::new(),
        parts: Vec::new(),
        filtered: false,
        lock_fence: None,
        body_digest: None,
        unconfirmed: false,
        partial: false,
    };
    let found = Answer { outcome: AnswerOutcome::Found, meta, body: Bytes::from_static(b"[]") };
    expect![[r#"
        0000005181a6616e7377657285a76f7574636f6d65a5666f756e64a5696e6465 ...Q..answer..outcome.found.inde
        780cac6b6e6f776e5f6c6561646572c3af6c6173745f636f6e746163745f7573 x..known_leader..last_contact_us
        cd0bb8ab636f6e73697374656e6379a57374616c655b5d                   ....consistency.stale[]
    "#]].assert_eq(&hex(&encode_reply(&Ok(found))));
}

#[test]
fn remote_answer_encoding_is_stable() {
    let path = ["dc1", "dc3", "dc2"].map(|dc| Datacenter::new(dc).unwrap()).to_vec();
    let meta = AnswerMeta { path, mirrored: true, ..AnswerMeta::default() };
    let found = Answer { outcome: AnswerOutcome::Found, meta, body: Bytes::from_static(b"[]") };
    expect![[r#"
        0000005f81a6616e7377657286a76f7574636f6d65a5666f756e64a5696e6465 ..._..answer..outcome.found.inde
        7800af6c6173745f636f6e746163745f757300ab636f6e73697374656e6379a7 x..last_contact_us..consistency.
        64656661756c74a47061746893a3646331a3646333a3646332a86d6972726f72 default.path..dc1.dc3.dc2.mirror
        6564c35b5d                                                       ed.[]
    "#]].assert_eq(&hex(&encode_reply(&Ok(found))));
}

#[test]
fn error_encoding_is_stable() {
    let dc = Datacenter::new("dc2").unwrap();
    let lost = RpcError::NoServer { dc, reason: "lost since 3 s".to_owned() };
    expect![[r#"
        0000003481a56572726f7284a46b696e6406a474657874ae6c6f73742073696e ...4..error..kind..text.lost.sin
        636520332073a26463a3646332a96e6f5f656666656374c3                 ce.3.s.dc.dc2.no_effect.
    "#]].assert_eq(&hex(&encode_reply(&Err(lost))));
}

#[derive(Serialize)]
struct LaterHead {
    kind: u16,
    trace: TraceId,
    request: RequestId,
    deadline_ms: u64,
    invented_later: Vec<u8>,
}

#[derive(Serialize)]
struct LaterKvGet {
    key: &'static str,
    invented_later: bool,
}

fn request_of_later_version(kind: u16) -> Bytes {
    let trace = TraceId(Uuid::nil());
    let request = RequestId(Uuid::nil());
    let invented_later = vec![1, 2, 3];
    let head = LaterHead { kind, trace, request, deadline_ms: 5, invented_later };
    let mut out = encode_head(&head, 0);
    write(&mut out, &LaterKvGet { key: "k", invented_later: true });
    out.into()
}

#[test]
fn unknown_fields_are_ignored_and_missing_fields_have_defaults() {
    let read = decode_request(&request_of_later_version(1), now()).unwrap();
    assert_eq!(
        read.operation,
        Operation::Read(RecordRead::KvGet { key: "k".to_owned(), raw: false })
    );
    assert_eq!(read.consistency, Consistency::Default);
    assert_eq!(read.dc, None);
}

#[test]
fn unknown_operations_are_rejected_with_a_reason() {
    let error = decode_request(&request_of_later_version(999), now()).unwrap_err();
    let text = "this server does not support operation 999: upgrade it";
    assert_eq!(error, RpcError::Bad(text.to_owned()));
}

#[test]
fn unknown_errors_keep_their_text_and_effect() {
    for (no_effect, expected) in [
        (true, RpcError::Busy("moon phase".to_owned())),
        (false, RpcError::Failed("moon phase".to_owned())),
    ] {
        let text = "moon phase".into();
        let error =
            ErrorHead { kind: 999, text, dc: None, no_effect, retry_after_ms: None, lost: None };
        let bytes = encode_head(&ReplyHead { answer: None, error: Some(error) }, 0).into();
        assert_eq!(decode_reply(bytes), Err(expected));
    }
}

#[test]
fn operations_over_their_limits_are_too_large() {
    let value = Bytes::from(vec![0; operation::WRITE_LEN_MAX + 64 * 1024]);
    let half = value.slice(..operation::WRITE_LEN_MAX / 2);
    let key = "k".to_owned();
    let empty = Bytes::new();
    let op = KvOp { verb: KvVerb::Get, key: key.clone(), value: empty, flags: 0, index: 0 };
    let set = KvOp { verb: KvVerb::Set, value: half, ..op.clone() };
    let output = "x".repeat(operation::WRITE_LEN_MAX + 1).into();
    let long = Registration {
        checks: vec![HealthCheck { output, ..HealthCheck::default() }],
        ..Registration::default()
    };
    for operation in [
        Operation::Write(RecordWrite::KvPut { key, value, flags: 0, cas: None }),
        Operation::Txn { ops: vec![TxnOp::Kv(set); 2] },
        Operation::Txn { ops: vec![TxnOp::Kv(op); operation::TXN_OPS_MAX + 1] },
        Operation::Write(RecordWrite::Register(Arc::new(long))),
    ] {
        let bytes = encode_request(&request(operation), now());
        let error = decode_request(&bytes, now()).unwrap_err();
        assert!(matches!(error, RpcError::TooLarge(_)), "{error}");
    }
}

#[test]
fn key_does_not_count_towards_the_largest_value() {
    let value = Bytes::from(vec![0; operation::WRITE_LEN_MAX]);
    let put = Operation::Write(RecordWrite::KvPut {
        key: "k".repeat(60_000),
        value,
        flags: 0,
        cas: None,
    });
    assert!(decode_request(&encode_request(&request(put), now()), now()).is_ok());
}

#[test]
fn deadline_is_capped() {
    let began = now();
    let deadline = began + Duration::from_secs(1_000_000);
    let far = RpcRequest { deadline, ..request(Operation::StatusPeers) };
    let read = decode_request(&encode_request(&far, began), began).unwrap();
    assert_eq!(read.deadline, began + DEADLINE_MAX);
}

#[test]
fn reply_body_is_not_copied() {
    let bytes = encode_reply(&Ok(Answer::plain(vec![7; 1000])));
    let body = decode_reply(bytes.clone()).unwrap().body;
    assert_eq!(body.as_ptr(), bytes[bytes.len() - 1000..].as_ptr());
}

fn kv_verbs() -> impl Strategy<Value = KvVerb> {
    prop_oneof![
        Just(KvVerb::Set),
        Just(KvVerb::Cas),
        Just(KvVerb::Get),
        Just(KvVerb::GetOrEmpty),
        Just(KvVerb::GetTree),
        Just(KvVerb::CheckIndex),
        Just(KvVerb::CheckNotExists),
        Just(KvVerb::Delete),
        Just(KvVerb::DeleteTree),
        Just(KvVerb::DeleteCas),
    ]
}

fn key_operations() -> impl Strategy<Value = Operation> {
    let value = proptest::collection::vec(any::<u8>(), 0..200).prop_map(Bytes::from);
    let op = (kv_verbs(), any::<String>(), value.clone(), any::<u64>(), any::<u64>()).prop_map(
        |(verb, key, value, flags, index)| TxnOp::Kv(KvOp { verb, key, value, flags, index }),
    );
    prop_oneof![
        any::<(String, bool)>()
            .prop_map(|(key, raw)| Operation::Read(RecordRead::KvGet { key, raw })),
        any::<String>().prop_map(|prefix| Operation::Read(RecordRead::KvList { prefix })),
        any::<(String, String)>().prop_map(|(prefix, separator)| Operation::Read(
            RecordRead::KvKeys { prefix, separator }
        )),
        (any::<String>(), value, any::<u64>(), any::<Option<u64>>()).prop_map(
            |(key, value, flags, cas)| Operation::Write(RecordWrite::KvPut {
                key,
                value,
                flags,
                cas
            })
        ),
        any::<(String, Option<u64>)>()
            .prop_map(|(key, cas)| Operation::Write(RecordWrite::KvDelete { key, cas })),
        any::<String>().prop_map(|prefix| Operation::Write(RecordWrite::KvDeleteTree { prefix })),
        proptest::collection::vec(op, 0..5).prop_map(|ops| Operation::Txn { ops }),
    ]
}

fn operations() -> impl Strategy<Value = Operation> {
    let others = prop_oneof![
        any::<String>().prop_map(|name| {
            let subject = LookupSubject::Node(name.into());
            Operation::Lookup(CatalogLookup {
                subject,
                selection: Selection::default(),
                format: AnswerFormat::Json,
            })
        }),
        any::<(u64, u64, Vec<String>)>().prop_map(|(born_ms, catalog, prefixes)| {
            let prefixes = prefixes.into_iter().take(PREFIXES_MAX).collect();
            Operation::Feed(FeedRequest {
                gateways: None,
                created_ms: born_ms,
                catalog,
                prefixes,
                ..FeedRequest::default()
            })
        }),
        any::<(String, u64)>().prop_map(|(name, index)| {
            let record =
                CatalogRecord::Node(CatalogNode { name: name.into(), ..CatalogNode::default() });
            let op = CatalogOp { verb: CatalogVerb::Cas, record, index };
            Operation::Txn { ops: vec![TxnOp::Catalog(Box::new(op))] }
        }),
        config_operations(),
        any::<(String, String)>().prop_map(|(node, id)| {
            let what = DeregistrationTarget::Service(id.into());
            Operation::Write(RecordWrite::Deregister(Deregistration {
                node: node.into(),
                target: what,
            }))
        }),
        any::<(String, String)>().prop_map(|(name, output)| {
            let mut registration = Registration::default();
            registration.node.name = name.into();
            registration
                .checks
                .push(HealthCheck { output: output.into(), ..HealthCheck::default() });
            Operation::Write(RecordWrite::Register(Arc::new(registration)))
        }),
        Just(Operation::StatusLeader),
        coordinate_operations(),
        prop::sample::select(sessions::operations()),
        prop::sample::select(acl_operations()),
        Just(Operation::StatusPeers),
        Just(Operation::Datacenters),
        Just(Operation::RaftConfiguration),
        Just(Operation::Segments),
        Just(Operation::FederationStatus),
        federation_operations(),
    ];
    prop_oneof![1 => key_operations(), 2 => others]
}

fn federation_operations() -> impl Strategy<Value = Operation> {
    prop_oneof![
        proptest::option::of("[a-z]{1,9}").prop_map(|about| Operation::FederationTimeline {
            latest: None,
            about: about.map(|dc| Datacenter::new(dc).unwrap()),
            scope: operation::FederationScope::Datacenter,
        }),
        (proptest::option::of("[a-z]{1,9}"), 100..1000_u32).prop_map(|(name, overload_percent)| {
            Operation::FailoverExplain(operation::FailoverExplain {
                services: Vec::new(),
                service: name.as_deref().map(Into::into),
                lost: name.iter().map(|dc| Datacenter::new(dc).unwrap()).collect(),
                overload_percent,
                scope: operation::FederationScope::Datacenter,
                is_complete: false,
            })
        }),
        "[a-z]{1,9}".prop_map(|dc| Operation::FederationRemove {
            dc: Datacenter::new(dc).unwrap(),
            mode: operation::RemovalMode::Force,
        }),
        any::<bool>().prop_map(|force| Operation::FederationPromote { force }),
        any::<Option<String>>().prop_map(|to| {
            let to = to.map(Into::into);
            Operation::RaftChange(operation::RaftChange::TransferLeadership { to })
        }),
        any::<String>()
            .prop_map(|id| { Operation::RaftChange(operation::RaftChange::RemoveId(id.into())) }),
        any::<String>().prop_map(|address| {
            Operation::RaftChange(operation::RaftChange::RemoveAddress(address.into()))
        }),
        (any::<u64>(), "[a-z]{1,9}").prop_map(|(epoch, dc)| Operation::FederationStepDown {
            epoch,
            dc: Datacenter::new(dc).unwrap(),
        }),
    ]
}

fn coordinate_operations() -> impl Strategy<Value = Operation> {
    prop_oneof![
        (any::<String>(), -9.0..9.0).prop_map(|(node, height): (String, f64)| {
            let coordinate = Coordinate { height, ..Coordinate::ORIGIN };
            Operation::CoordinateUpdate(CoordinateUpdate { node: node.into(), coordinate })
        }),
        any::<Option<String>>().prop_map(|node| {
            Operation::Read(RecordRead::CoordinateRead(CoordinateRead {
                node: node.map(Into::into),
            }))
        }),
        Just(Operation::CoordinateDatacenters),
    ]
}

fn config_operations() -> impl Strategy<Value = Operation> {
    prop_oneof![
        any::<(String, String, bool)>().prop_map(|(id, query, new)| Operation::Write(
            RecordWrite::QuerySet { id: id.into(), query: query.into(), new }
        )),
        any::<String>().prop_map(|id| Operation::Write(RecordWrite::QueryDelete { id: id.into() })),
        any::<Option<String>>()
            .prop_map(|id| Operation::Read(RecordRead::QueryRead { id: id.map(Into::into) })),
        any::<String>()
            .prop_map(|name| Operation::Read(RecordRead::QueryExplain { name: name.into() })),
        any::<(String, Option<u64>)>().prop_map(|(entry, cas)| Operation::Write(
            RecordWrite::ConfigSet { entry: entry.into(), cas }
        )),
        any::<(String, String, Option<u64>)>().prop_map(|(kind, name, cas)| {
            Operation::Write(RecordWrite::ConfigDelete {
                kind: kind.into(),
                name: name.into(),
                cas,
            })
        }),
        any::<(Option<String>, Option<String>)>().prop_map(|(kind, name)| {
            Operation::Read(RecordRead::ConfigRead {
                kind: kind.map(Into::into),
                name: name.map(Into::into),
                replicate: false,
                known: None,
            })
        }),
    ]
}

fn errors() -> impl Strategy<Value = RpcError> {
    let dc = || Datacenter::new("dc7").unwrap();
    prop_oneof![
        any::<String>().prop_map(RpcError::Bad),
        any::<String>().prop_map(RpcError::TooLarge),
        any::<String>().prop_map(RpcError::Busy),
        any::<(String, u32)>().prop_map(|(reason, millis)| {
            let retry_after = Duration::from_millis(millis.into());
            RpcError::RateLimited { reason, retry_after }
        }),
        Just(RpcError::NoLeader),
        Just(RpcError::OutcomeUnknown),
        any::<String>().prop_map(move |reason| RpcError::NoPath { dc: dc(), reason }),
        any::<String>().prop_map(move |reason| RpcError::NoServer { dc: dc(), reason }),
        any::<String>().prop_map(RpcError::Disconnected),
        any::<String>().prop_map(RpcError::Denied),
        any::<String>().prop_map(RpcError::NotPrimary),
        any::<String>().prop_map(RpcError::Deadline),
        any::<String>().prop_map(RpcError::Failed),
    ]
}

proptest! {
    #[test]
    fn requests_round_trip(
        operation in operations(),
        dc in proptest::option::of("[a-z0-9]{1,20}"),
        token: String,
        index in proptest::option::of(1u64..),
        wait_ms in 0u64..600_000,
        left_ms in 0u64..900_000,
        ids: (u128, u128),
    ) {
        let began = now();
        let wait = Duration::from_millis(wait_ms);
        let sent = RpcRequest {
            dc: dc.map(|dc| Datacenter::new(dc).unwrap()),
            consistency: Consistency::Consistent,
            max_stale: None,
            blocking: index.map(|index| Blocking { index, wait }),
            token: Secret::new(token),
            trace_id: TraceId(Uuid::from_u128(ids.0)),
            request_id: RequestId(Uuid::from_u128(ids.1)),
            author: Default::default(),
            agent: Default::default(),
            known_cluster: None,
            deadline: began + Duration::from_millis(left_ms),
            operation,
        };
        let read = decode_request(&encode_request(&sent, began), began).unwrap();
        prop_assert_eq!(format!("{read:?}"), format!("{sent:?}"));
        prop_assert_eq!(read.token, sent.token);
    }

    #[test]
    fn replies_round_trip(
        body: Vec<u8>,
        index: u64,
        known_leader: Option<bool>,
        contact_us in 0u64..1_000_000_000,
        path in proptest::collection::vec("[a-z0-9_-]{1,8}", 0..4),
        mirrored: bool,
        served in proptest::collection::vec("[a-z0-9_-]{1,8}", 0..3),
        error in errors(),
    ) {
        let last_contact = Duration::from_micros(contact_us);
        let dcs = |names: &[String]| names.iter().map(|dc| Datacenter::new(dc).unwrap()).collect();
        let path: Vec<Datacenter> = dcs(&path);
        let served: Vec<Datacenter> = dcs(&served);
        let consistency = Consistency::Stale;
        let part = |dc: &Datacenter| UnionPart {
            dc: dc.clone(),
            index,
            age: last_contact,
            rows: path.len(),
            status: "lost".to_owned(),
            mirrored,
            error: known_leader.map(|_| "it is lost".to_owned()),
        };
        let parts = served.iter().map(part).collect();
        let meta = AnswerMeta {
            index,
            known_leader,
            last_contact,
            consistency,
            path,
            mirrored,
            served,
            parts,
            filtered: !mirrored,
            lock_fence: known_leader.map(|_| index),
            body_digest: None,
            unconfirmed: false,
            partial: false,
        };
        let answer = Answer { outcome: AnswerOutcome::Absent, meta, body: body.into() };
        prop_assert_eq!(decode_reply(encode_reply(&Ok(answer.clone()))), Ok(answer));
        prop_assert_eq!(decode_reply(encode_reply(&Err(error.clone()))), Err(error));
    }

    #[test]
    fn invalid_bytes_are_rejected(bytes: Vec<u8>) {
        let refused = matches!(decode_request(&bytes, now()), Err(RpcError::Bad(_)));
        prop_assert!(refused);
        prop_assert!(decode_reply(bytes.into()).is_err());
    }

    #[test]
    fn damaged_requests_do_not_panic(operation in operations(), at: usize, flip: u8) {
        let bytes = encode_request(&request(operation), now());
        let at = at % bytes.len();
        let _truncated = decode_request(&bytes[..at], now());
        let mut flipped = bytes.to_vec();
        flipped[at] ^= flip;
        let _flipped = decode_request(&flipped, now());
    }
}
