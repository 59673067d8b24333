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
        deadline: now() + Duration::from_secs(10),
        operation,
    }
}

#[test]
fn a_remote_request_names_a_body_and_may_get_a_deflated_one() {
    let (read, digest) = (request(Operation::StatusPeers), Some(BodyDigest::of(b"body")));
    let known = known_body(&encode_remote_request(&read, now(), digest)).unwrap();
    assert_eq!((Some(known.digest), known.deflated_len_max), (digest, DEFLATED_LEN_MAX));
    assert_eq!(known_body(&encode_request(&read, now())), None);

    let reply = |len| {
        let body = topology::deflate::deflate(&vec![7; len]);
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

#[test]
fn kv_get_encoding_is_stable() {
    let get = request(Operation::Read(RecordRead::KvGet { key: "web/port".to_owned(), raw: true }));
    expect![[r#"
        0000005c85a46b696e6401ab636f6e73697374656e6379a764656661756c74a5 ...\..kind..consistency.default.
        7472616365c41000000000000000000000000000000001a772657175657374c4 trace...................request.
        1000000000000000000000000000000002ab646561646c696e655f6d73cd2710 ..................deadline_ms.'.
        82a36b6579a87765622f706f7274a3726177c3                           ..key.web/port.raw.
    "#]].assert_eq(&golden(&get));
}

#[test]
fn kv_put_encoding_is_stable() {
    let value = Bytes::from_static(b"8080");
    let put = RpcRequest {
        dc: Some(Datacenter::new("dc2").unwrap()),
        consistency: Consistency::Stale,
        max_stale: None,
        blocking: Some(Blocking { index: 7, wait: Duration::from_secs(300) }),
        token: Secret::new("secret"),
        ..request(Operation::Write(RecordWrite::KvPut {
            key: "web/port".to_owned(),
            value,
            flags: 42,
            cas: Some(9),
        }))
    };
    expect![[r#"
        0000008289a46b696e6404a26463a3646332ab636f6e73697374656e6379a573 ......kind..dc.dc2.consistency.s
        74616c65a5696e64657807a7776169745f6d73ce000493e0a5746f6b656ea673 tale.index..wait_ms......token.s
        6563726574a57472616365c41000000000000000000000000000000001a77265 ecret.trace...................re
        7175657374c41000000000000000000000000000000002ab646561646c696e65 quest...................deadline
        5f6d73cd271084a36b6579a87765622f706f7274a576616c7565c40438303830 _ms.'...key.web/port.value..8080
        a5666c6167732aa363617309                                         .flags*.cas.
    "#]].assert_eq(&golden(&put));
}

#[test]
fn kv_transaction_encoding_is_stable() {
    let value = Bytes::from_static(b"v");
    let op = KvOp { verb: KvVerb::DeleteCas, key: "k".to_owned(), value, flags: 1, index: 2 };
    expect![[r#"
        0000005c85a46b696e6407ab636f6e73697374656e6379a764656661756c74a5 ...\..kind..consistency.default.
        7472616365c41000000000000000000000000000000001a772657175657374c4 trace...................request.
        1000000000000000000000000000000002ab646561646c696e655f6d73cd2710 ..................deadline_ms.'.
        81a36f70739185a476657262aa64656c6574652d636173a36b6579a16ba57661 ..ops...verb.delete-cas.key.k.va
        6c7565c40176a5666c61677301a5696e64657802                         lue..v.flags..index.
    "#]].assert_eq(&golden(&request(Operation::Txn { ops: vec![TxnOp::Kv(op)] })));
}

#[test]
fn catalog_transaction_encoding_is_stable() {
    let node = CatalogNode { name: "n1".into(), ..CatalogNode::default() };
    let service =
        CatalogService { id: "web".into(), name: "web".into(), ..CatalogService::default() };
    let check = HealthCheck { id: "k".into(), ..HealthCheck::default() };
    let ops = [
        (CatalogVerb::Get, CatalogRecord::Node(node)),
        (CatalogVerb::DeleteCas, CatalogRecord::Service("n1".into(), service)),
        (CatalogVerb::Set, CatalogRecord::Check("n1".into(), check)),
    ];
    let op = |(verb, record)| TxnOp::Catalog(Box::new(CatalogOp { verb, record, index: 7 }));
    expect![[r#"
        0000005c85a46b696e6407ab636f6e73697374656e6379a764656661756c74a5 ...\..kind..consistency.default.
        7472616365c41000000000000000000000000000000001a772657175657374c4 trace...................request.
        1000000000000000000000000000000002ab646561646c696e655f6d73cd2710 ..................deadline_ms.'.
        81a36f70739383a2646fa3676574a47769746881a46e6f646582a16ea26e31a1 ..ops...do.get.with..node..n.n1.
        61a0a1690783a2646faa64656c6574652d636173a47769746881a77365727669 a..i...do.delete-cas.with..servi
        636592a26e3184a26964a3776562a16ea3776562a17000a17782a17001a17701 ce..n1..id.web.n.web.p..w..p..w.
        a1690783a2646fa3736574a47769746881a5636865636b92a26e3183a26964a1 .i...do.set.with..check..n1..id.
        6ba16ea0a173a8637269746963616ca16907                             k.n..s.critical.i.
    "#]].assert_eq(&golden(&request(Operation::Txn { ops: ops.map(op).into() })));
}

#[test]
fn lookup_encoding_is_stable() {
    let lookup = CatalogLookup {
        subject: LookupSubject::Health { service: "web".into(), passing: true },
        selection: Selection {
            node_meta: [("rack".into(), "r1".into())].into(),
            tags: vec!["v1".into()],
            filter: "ID == a".into(),
            near: "n1".into(),
            wan: true,
            ..Selection::default()
        },
        format: AnswerFormat::Records,
    };
    expect![[r#"
        0000005c85a46b696e640eab636f6e73697374656e6379a764656661756c74a5 ...\..kind..consistency.default.
        7472616365c41000000000000000000000000000000001a772657175657374c4 trace...................request.
        1000000000000000000000000000000002ab646561646c696e655f6d73cd2710 ..................deadline_ms.'.
        83a17381a66865616c746882a773657276696365a3776562a770617373696e67 ..s..health..service.web.passing
        c3a17785a26e6d81a47261636ba27231a17491a27631a166a74944203d3d2061 ..w..nm..rack.r1.t..v1.f.ID.==.a
        a46e656172a26e31a377616ec3a4666f726da77265636f726473             .near.n1.wan..form.records
    "#]].assert_eq(&golden(&request(Operation::Lookup(lookup))));
    let subject = LookupSubject::State(None);
    let lookup =
        CatalogLookup { subject, selection: Selection::default(), format: AnswerFormat::Json };
    expect![[r#"
        0000005c85a46b696e640eab636f6e73697374656e6379a764656661756c74a5 ...\..kind..consistency.default.
        7472616365c41000000000000000000000000000000001a772657175657374c4 trace...................request.
        1000000000000000000000000000000002ab646561646c696e655f6d73cd2710 ..................deadline_ms.'.
        83a17381a57374617465c0a17780a4666f726da46a736f6e                 ..s..state..w..form.json
    "#]].assert_eq(&golden(&request(Operation::Lookup(lookup))));
}

#[test]
fn deregistration_encoding_is_stable() {
    let what = DeregistrationTarget::Check("k".into());
    let deregister = Operation::Write(RecordWrite::Deregister(Deregistration {
        node: "n1".into(),
        target: what,
    }));
    expect![[r#"
        0000005c85a46b696e640dab636f6e73697374656e6379a764656661756c74a5 ...\..kind..consistency.default.
        7472616365c41000000000000000000000000000000001a772657175657374c4 trace...................request.
        1000000000000000000000000000000002ab646561646c696e655f6d73cd2710 ..................deadline_ms.'.
        82a16ea26e31a17781a5636865636ba16b                               ..n.n1.w..check.k
    "#]].assert_eq(&golden(&request(deregister)));
}

#[test]
fn feed_encoding_is_stable() {
    let page = Some(FeedPage { version: 9, after: "n1".into() });
    let prefixes = vec!["config/".to_owned()];
    let feed = FeedRequest {
        created_ms: 5,
        catalog: 7,
        page,
        prefixes,
        kv_index: 8,
        kv_reaped: 3,
        gateways: None,
    };
    let feed =
        RpcRequest { max_stale: Some(Duration::from_secs(2)), ..request(Operation::Feed(feed)) };
    expect![[r#"
        0000006c86a46b696e640fab636f6e73697374656e6379a764656661756c74ac ...l..kind..consistency.default.
        6d61785f7374616c655f6d73cd07d0a57472616365c410000000000000000000 max_stale_ms....trace...........
        00000000000001a772657175657374c410000000000000000000000000000000 ........request.................
        02ab646561646c696e655f6d73cd271086a16205a16307a17082a17609a161a2 ..deadline_ms.'...b..c..p..v..a.
        6e31a16b91a7636f6e6669672fa16908a17203                           n1.k..config/.i..r.
    "#]].assert_eq(&golden(&feed));
}

#[test]
fn federation_encoding_is_stable() {
    let dc = Datacenter::new("dc2").unwrap();
    let about = Some(dc.clone());
    let timeline =
        Operation::FederationTimeline { about, scope: operation::FederationScope::Datacenter };
    let remove =
        Operation::FederationRemove { dc: dc.clone(), mode: operation::RemovalMode::IfGone };
    let promote = Operation::FederationPromote { force: true };
    let step_down = Operation::FederationStepDown { epoch: 3, dc: dc.clone() };
    let fallback_servers = Operation::FallbackServers;
    let all = [Operation::FederationStatus, timeline, remove, fallback_servers, promote, step_down];
    let bytes: Vec<String> = all.into_iter().map(|operation| golden(&request(operation))).collect();
    expect![[r#"
        0000005c85a46b696e6414ab636f6e73697374656e6379a764656661756c74a5 ...\..kind..consistency.default.
        7472616365c41000000000000000000000000000000001a772657175657374c4 trace...................request.
        1000000000000000000000000000000002ab646561646c696e655f6d73cd2710 ..................deadline_ms.'.
        80                                                               .

        0000005c85a46b696e6415ab636f6e73697374656e6379a764656661756c74a5 ...\..kind..consistency.default.
        7472616365c41000000000000000000000000000000001a772657175657374c4 trace...................request.
        1000000000000000000000000000000002ab646561646c696e655f6d73cd2710 ..................deadline_ms.'.
        82a561626f7574a3646332a573636f7065aa6461746163656e746572         ..about.dc2.scope.datacenter

        0000005c85a46b696e6416ab636f6e73697374656e6379a764656661756c74a5 ...\..kind..consistency.default.
        7472616365c41000000000000000000000000000000001a772657175657374c4 trace...................request.
        1000000000000000000000000000000002ab646561646c696e655f6d73cd2710 ..................deadline_ms.'.
        82a26463a3646332a872656d6f76696e67a769665f676f6e65               ..dc.dc2.removing.if_gone

        0000005c85a46b696e6410ab636f6e73697374656e6379a764656661756c74a5 ...\..kind..consistency.default.
        7472616365c41000000000000000000000000000000001a772657175657374c4 trace...................request.
        1000000000000000000000000000000002ab646561646c696e655f6d73cd2710 ..................deadline_ms.'.
        80                                                               .

        0000005c85a46b696e642bab636f6e73697374656e6379a764656661756c74a5 ...\..kind+.consistency.default.
        7472616365c41000000000000000000000000000000001a772657175657374c4 trace...................request.
        1000000000000000000000000000000002ab646561646c696e655f6d73cd2710 ..................deadline_ms.'.
        81a5666f726365c3                                                 ..force.

        0000005c85a46b696e642cab636f6e73697374656e6379a764656661756c74a5 ...\..kind,.consistency.default.
        7472616365c41000000000000000000000000000000001a772657175657374c4 trace...................request.
        1000000000000000000000000000000002ab646561646c696e655f6d73cd2710 ..................deadline_ms.'.
        82a565706f636803a26463a3646332                                   ..epoch..dc.dc2
    "#]].assert_eq(&bytes.join("\n"));
}

#[test]
fn prepared_query_encoding_is_stable() {
    let set =
        Operation::Write(RecordWrite::QuerySet { id: "i".into(), query: "{}".into(), new: true });
    let delete = Operation::Write(RecordWrite::QueryDelete { id: "i".into() });
    let one = Operation::Read(RecordRead::QueryRead { id: Some("i".into()) });
    let all = Operation::Read(RecordRead::QueryRead { id: None });
    let explain = Operation::Read(RecordRead::QueryExplain { name: "q".into() });
    let run = crate::catalog::PreparedQueryRun {
        name: "q".into(),
        limit: 3,
        agent: "n1".into(),
        connect: false,
    };
    let selection = Selection {
        without_tags: vec!["a".into()],
        service_meta: [("v".into(), "1".into())].into(),
        worst_status: Some(crate::catalog::CheckStatus::Warning),
        ignored_checks: vec!["c".into()],
        ..Selection::default()
    };
    let lookup =
        CatalogLookup { subject: LookupSubject::Query(run), selection, format: AnswerFormat::Json };
    let all = [set, delete, one, all, explain, Operation::Lookup(lookup)];
    let bytes = all.map(|operation| golden(&request(operation)));
    expect![[r#"
        0000005c85a46b696e6419ab636f6e73697374656e6379a764656661756c74a5 ...\..kind..consistency.default.
        7472616365c41000000000000000000000000000000001a772657175657374c4 trace...................request.
        1000000000000000000000000000000002ab646561646c696e655f6d73cd2710 ..................deadline_ms.'.
        83a26964a169a57175657279a27b7da36e6577c3                         ..id.i.query.{}.new.

        0000005c85a46b696e641aab636f6e73697374656e6379a764656661756c74a5 ...\..kind..consistency.default.
        7472616365c41000000000000000000000000000000001a772657175657374c4 trace...................request.
        1000000000000000000000000000000002ab646561646c696e655f6d73cd2710 ..................deadline_ms.'.
        81a26964a169                                                     ..id.i

        0000005c85a46b696e641bab636f6e73697374656e6379a764656661756c74a5 ...\..kind..consistency.default.
        7472616365c41000000000000000000000000000000001a772657175657374c4 trace...................request.
        1000000000000000000000000000000002ab646561646c696e655f6d73cd2710 ..................deadline_ms.'.
        81a26964a169                                                     ..id.i

        0000005c85a46b696e641bab636f6e73697374656e6379a764656661756c74a5 ...\..kind..consistency.default.
        7472616365c41000000000000000000000000000000001a772657175657374c4 trace...................request.
        1000000000000000000000000000000002ab646561646c696e655f6d73cd2710 ..................deadline_ms.'.
        80                                                               .

        0000005c85a46b696e641cab636f6e73697374656e6379a764656661756c74a5 ...\..kind..consistency.default.
        7472616365c41000000000000000000000000000000001a772657175657374c4 trace...................request.
        1000000000000000000000000000000002ab646561646c696e655f6d73cd2710 ..................deadline_ms.'.
        81a46e616d65a171                                                 ..name.q

        0000005c85a46b696e640eab636f6e73697374656e6379a764656661756c74a5 ...\..kind..consistency.default.
        7472616365c41000000000000000000000000000000001a772657175657374c4 trace...................request.
        1000000000000000000000000000000002ab646561646c696e655f6d73cd2710 ..................deadline_ms.'.
        83a17381a5717565727983a16ea171a16c03a161a26e31a17784a2736d81a176 ..s..query..n.q.l..a.n1.w..sm..v
        a131a26e7491a161a168a77761726e696e67a2696391a163a4666f726da46a73 .1.nt..a.h.warning.ic..c.form.js
        6f6e                                                             on
    "#]].assert_eq(&bytes.join("\n"));
}

#[test]
fn union_and_failover_encoding_is_stable() {
    let dc = Datacenter::new("dc2").unwrap();
    let (selection, form) = (Selection::default(), AnswerFormat::Json);
    let lookup = CatalogLookup { subject: LookupSubject::Nodes, selection, format: form };
    let union =
        UnionLookup { datacenters: vec![dc.clone()], lookup, seen: [(dc.clone(), 7)].into() };
    let explain = operation::FailoverExplain {
        service: Some("web".into()),
        lost: vec![dc],
        overload_percent: 200,
        scope: operation::FederationScope::Federation,
        is_complete: false,
    };
    let all = [Operation::Union(union), Operation::FailoverExplain(explain)];
    let bytes = all.map(|operation| golden(&request(operation)));
    expect![[r#"
        0000005c85a46b696e6418ab636f6e73697374656e6379a764656661756c74a5 ...\..kind..consistency.default.
        7472616365c41000000000000000000000000000000001a772657175657374c4 trace...................request.
        1000000000000000000000000000000002ab646561646c696e655f6d73cd2710 ..................deadline_ms.'.
        83a26f6691a3646332a66c6f6f6b757083a173a56e6f646573a17780a4666f72 ..of..dc2.lookup..s.nodes.w..for
        6da46a736f6ea47365656e81a364633207                               m.json.seen..dc2.

        0000005c85a46b696e6417ab636f6e73697374656e6379a764656661756c74a5 ...\..kind..consistency.default.
        7472616365c41000000000000000000000000000000001a772657175657374c4 trace...................request.
        1000000000000000000000000000000002ab646561646c696e655f6d73cd2710 ..................deadline_ms.'.
        84a773657276696365a3776562a46c6f737491a3646332b06f7665726c6f6164 ..service.web.lost..dc2.overload
        5f70657263656e74ccc8a573636f7065aa66656465726174696f6e           _percent...scope.federation
    "#]].assert_eq(&bytes.join("\n"));
}

#[test]
fn coordinate_encoding_is_stable() {
    let update = CoordinateUpdate { node: "n1".into(), coordinate: Coordinate::ORIGIN };
    let operations = [
        Operation::CoordinateUpdate(update),
        Operation::Read(RecordRead::CoordinateRead(CoordinateRead { node: Some("n1".into()) })),
        Operation::Read(RecordRead::CoordinateRead(CoordinateRead { node: None })),
        Operation::CoordinateDatacenters,
    ];
    let bytes = operations.map(|operation| golden(&request(operation)));
    expect![[r#"
        0000005c85a46b696e6428ab636f6e73697374656e6379a764656661756c74a5 ...\..kind(.consistency.default.
        7472616365c41000000000000000000000000000000001a772657175657374c4 trace...................request.
        1000000000000000000000000000000002ab646561646c696e655f6d73cd2710 ..................deadline_ms.'.
        82a16ea26e31a16384a356656398cb0000000000000000cb0000000000000000 ..n.n1.c..Vec...................
        cb0000000000000000cb0000000000000000cb0000000000000000cb00000000 ................................
        00000000cb0000000000000000cb0000000000000000a54572726f72cb3ff800 .......................Error.?..
        0000000000aa41646a7573746d656e74cb0000000000000000a6486569676874 ......Adjustment..........Height
        cb3ee4f8b588e368f1                                               .>.....h.

        0000005c85a46b696e6429ab636f6e73697374656e6379a764656661756c74a5 ...\..kind).consistency.default.
        7472616365c41000000000000000000000000000000001a772657175657374c4 trace...................request.
        1000000000000000000000000000000002ab646561646c696e655f6d73cd2710 ..................deadline_ms.'.
        81a16ea26e31                                                     ..n.n1

        0000005c85a46b696e6429ab636f6e73697374656e6379a764656661756c74a5 ...\..kind).consistency.default.
        7472616365c41000000000000000000000000000000001a772657175657374c4 trace...................request.
        1000000000000000000000000000000002ab646561646c696e655f6d73cd2710 ..................deadline_ms.'.
        80                                                               .

        0000005c85a46b696e642aab636f6e73697374656e6379a764656661756c74a5 ...\..kind*.consistency.default.
        7472616365c41000000000000000000000000000000001a772657175657374c4 trace...................request.
        1000000000000000000000000000000002ab646561646c696e655f6d73cd2710 ..................deadline_ms.'.
        80                                                               .
    "#]].assert_eq(&bytes.join("\n"));
}

#[test]
fn config_entry_encoding_is_stable() {
    let set = Operation::Write(RecordWrite::ConfigSet { entry: "{}".into(), cas: Some(7) });
    let kind = || "proxy-defaults".into();
    let delete = Operation::Write(RecordWrite::ConfigDelete {
        kind: kind(),
        name: "global".into(),
        cas: None,
    });
    let one = Operation::Read(RecordRead::ConfigRead {
        kind: Some(kind()),
        name: Some("global".into()),
        replicate: false,
    });
    let all = Operation::Read(RecordRead::ConfigRead { kind: None, name: None, replicate: false });
    let recover = Operation::Write(RecordWrite::ConfigRecover {
        from: "dc2".parse().unwrap(),
        changes: "c".into(),
    });
    let operations = [set, delete, one, all, Operation::CONFIG_REPLICATE, recover];
    let bytes = operations.map(|operation| golden(&request(operation)));
    expect![[r#"
        0000005c85a46b696e6411ab636f6e73697374656e6379a764656661756c74a5 ...\..kind..consistency.default.
        7472616365c41000000000000000000000000000000001a772657175657374c4 trace...................request.
        1000000000000000000000000000000002ab646561646c696e655f6d73cd2710 ..................deadline_ms.'.
        82a5656e747279a27b7da363617307                                   ..entry.{}.cas.

        0000005c85a46b696e6412ab636f6e73697374656e6379a764656661756c74a5 ...\..kind..consistency.default.
        7472616365c41000000000000000000000000000000001a772657175657374c4 trace...................request.
        1000000000000000000000000000000002ab646561646c696e655f6d73cd2710 ..................deadline_ms.'.
        82a46b696e64ae70726f78792d64656661756c7473a46e616d65a6676c6f6261 ..kind.proxy-defaults.name.globa
        6c                                                               l

        0000005c85a46b696e6413ab636f6e73697374656e6379a764656661756c74a5 ...\..kind..consistency.default.
        7472616365c41000000000000000000000000000000001a772657175657374c4 trace...................request.
        1000000000000000000000000000000002ab646561646c696e655f6d73cd2710 ..................deadline_ms.'.
        82a46b696e64ae70726f78792d64656661756c7473a46e616d65a6676c6f6261 ..kind.proxy-defaults.name.globa
        6c                                                               l

        0000005c85a46b696e6413ab636f6e73697374656e6379a764656661756c74a5 ...\..kind..consistency.default.
        7472616365c41000000000000000000000000000000001a772657175657374c4 trace...................request.
        1000000000000000000000000000000002ab646561646c696e655f6d73cd2710 ..................deadline_ms.'.
        80                                                               .

        0000005c85a46b696e6413ab636f6e73697374656e6379a764656661756c74a5 ...\..kind..consistency.default.
        7472616365c41000000000000000000000000000000001a772657175657374c4 trace...................request.
        1000000000000000000000000000000002ab646561646c696e655f6d73cd2710 ..................deadline_ms.'.
        81a97265706c6963617465c3                                         ..replicate.

        0000005c85a46b696e641dab636f6e73697374656e6379a764656661756c74a5 ...\..kind..consistency.default.
        7472616365c41000000000000000000000000000000001a772657175657374c4 trace...................request.
        1000000000000000000000000000000002ab646561646c696e655f6d73cd2710 ..................deadline_ms.'.
        82a466726f6da3646332a76368616e676573c40163                       ..from.dc2.changes..c
    "#]].assert_eq(&bytes.join("\n"));
}

/// One operation of each kind.
fn acl_operations() -> Vec<Operation> {
    let filter = acl::AclFilter { policy: "p".into(), ..acl::AclFilter::default() };
    let list = acl::AclRead { select: acl::AclSelect::All(filter), ..acl::AclRead::default() };
    let select = acl::AclSelect::Self_;
    let own = acl::AclRead { kind: acl::AclKind::Token, select, expanded: true };
    let (kind, select) = (acl::AclKind::AuthMethod, acl::AclSelect::Id("k".into()));
    let one = acl::AclRead { kind, select, expanded: false };
    let (from, changes) = ("dc2".parse().unwrap(), Bytes::from("c").into());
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
        Operation::Read(RecordRead::AclReplicate),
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
    let (trace, request) = (TraceId(Uuid::nil()), RequestId(Uuid::nil()));
    let invented_later = vec![1, 2, 3];
    let head = LaterHead { kind, trace, request, deadline_ms: 5, invented_later };
    let mut out = encode_head(&head, 0);
    write(&mut out, &LaterKvGet { key: "k", invented_later: true });
    out.freeze()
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
        let error = ErrorHead { kind: 999, text, dc: None, no_effect, retry_after_ms: None };
        let bytes = encode_head(&ReplyHead { answer: None, error: Some(error) }, 0).freeze();
        assert_eq!(decode_reply(bytes), Err(expected));
    }
}

#[test]
fn operations_over_their_limits_are_too_large() {
    let value = Bytes::from(vec![0; operation::WRITE_LEN_MAX + 64 * 1024]);
    let half = value.slice(..operation::WRITE_LEN_MAX / 2);
    let (key, empty) = ("k".to_owned(), Bytes::new());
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
            about: about.map(|dc| Datacenter::new(dc).unwrap()),
            scope: operation::FederationScope::Datacenter,
        }),
        (proptest::option::of("[a-z]{1,9}"), 100..1000_u32).prop_map(|(name, overload_percent)| {
            Operation::FailoverExplain(operation::FailoverExplain {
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
        let (path, served): (Vec<Datacenter>, Vec<Datacenter>) = (dcs(&path), dcs(&served));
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
