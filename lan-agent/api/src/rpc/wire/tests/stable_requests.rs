//! The bytes of requests, which agents of other versions must understand.

use super::*;
use crate::rpc::signals::SignalRequest;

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
        failovers: None,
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
    let timeline = Operation::FederationTimeline {
        latest: None,
        about,
        scope: operation::FederationScope::Datacenter,
    };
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
    let selection = Selection::default();
    let form = AnswerFormat::Json;
    let lookup = CatalogLookup { subject: LookupSubject::Nodes, selection, format: form };
    let union =
        UnionLookup { datacenters: vec![dc.clone()], lookup, seen: [(dc.clone(), 7)].into() };
    let explain = operation::FailoverExplain {
        services: Vec::new(),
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
        known: None,
    });
    let all = Operation::Read(RecordRead::ConfigRead {
        kind: None,
        name: None,
        replicate: false,
        known: None,
    });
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

#[test]
fn error_observers_encoding_is_stable() {
    let services = vec!["web".into()];
    let ask = request(Operation::Signals(SignalRequest::ErrorObservers { services }));
    let bytes = encode_request(&ask, now());
    let (_, body) = split_head(&bytes).unwrap();
    assert_eq!(body, b"\x81\xaferror_witnesses\x81\xa8services\x91\xa3web");
}
