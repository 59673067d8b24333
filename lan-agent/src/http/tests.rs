//! Tests the interface over real connections, with a fake RPC client.

pub(super) mod fake;
mod ignored_fields;

mod acl;
mod agent_services;
mod catalog;
mod config;
mod coordinates;
mod limits;
mod listeners;
mod namespaces;

use std::time::Duration;

use api::{
    catalog::{AnswerFormat, CatalogLookup, LookupSubject, PreparedQueryRun, Selection},
    rpc::{
        Answer, AnswerMeta, AnswerOutcome, Blocking, Consistency, KvOp, KvVerb, Operation,
        RecordRead, RecordWrite, RpcError, TxnOp, UnionLookup,
        operation::{FailoverExplain, FederationScope, RaftChange, RemovalMode},
    },
};
use proptest::prelude::*;
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    net::TcpStream,
};
use topology::Datacenter;

use fake::{FakeRpcClient, HttpFixture, TestHttpClient, found, raw_exchange};

fn meta(index: u64) -> AnswerMeta {
    AnswerMeta {
        index,
        known_leader: Some(true),
        last_contact: Duration::from_millis(4),
        consistency: Consistency::Default,
        path: Vec::new(),
        mirrored: false,
        served: Vec::new(),
        unconfirmed: false,
        partial: false,
        parts: Vec::new(),
        filtered: false,
        lock_fence: None,
        body_digest: None,
    }
}

#[tokio::test]
async fn kv_read_has_consul_headers() {
    let rig = HttpFixture::start(FakeRpcClient::answering(found(meta(13), r#"[{"Key":"a"}]"#)));
    let got = rig.client.get("/v1/kv/web%2fport%20x?dc=DC2").await;
    assert_eq!(got.status, 200);
    assert_eq!(got.body, r#"[{"Key":"a"}]"#);
    assert_eq!(got.header("content-type"), "application/json");
    assert_eq!(got.header("x-consul-index"), "13");
    assert_eq!(got.header("x-consul-knownleader"), "true");
    assert_eq!(got.header("x-consul-lastcontact"), "4");
    assert_eq!(got.header("x-consul-effective-consistency"), "leader");
    assert_eq!(got.header("x-consul-default-acl-policy"), "allow");
    assert_eq!(got.header("vary"), "Accept-Encoding");
    assert_eq!(got.header("x-content-type-options"), "nosniff");
    let request = rig.fake.last_request();
    assert_eq!(
        request.operation,
        Operation::Read(RecordRead::KvGet { key: "web/port x".to_owned(), raw: false })
    );
    assert_eq!(request.dc.unwrap().as_str(), "dc2");
}

#[tokio::test]
async fn datacenter_is_the_long_form_of_dc() {
    let rig = HttpFixture::start(FakeRpcClient::answering(found(meta(13), "true")));
    for query in ["datacenter=dc2", "dc=&datacenter=dc2", "dc=dc2&datacenter=dc2"] {
        rig.client.send("PUT", &format!("/v1/kv/a?{query}"), &[], "b").await;
        assert_eq!(rig.fake.last_request().dc.unwrap().as_str(), "dc2", "{query}");
    }
    let refused = rig.client.send("PUT", "/v1/kv/a?dc=dc2&datacenter=dc3", &[], "b").await;
    assert_eq!((refused.status, rig.fake.count()), (400, 3), "{}", refused.body);
}

#[tokio::test]
async fn datacenter_path_header_is_set() {
    let path = || ["dc1", "dc3", "dc2"].map(|dc| Datacenter::new(dc).unwrap()).to_vec();
    let read = AnswerMeta { path: path(), ..meta(13) };
    let rig = HttpFixture::start(FakeRpcClient::answering(found(read, "[]")));
    let got = rig.client.get("/v1/kv/a?dc=dc2").await;
    assert_eq!(got.header("x-causeway-path"), "dc1, dc3, dc2");
    let written = AnswerMeta { path: path(), ..AnswerMeta::default() };
    let rig = HttpFixture::start(FakeRpcClient::answering(found(written, "true")));
    let got = rig.client.send("PUT", "/v1/kv/a?dc=dc2", &[], "b").await;
    assert_eq!(got.header("x-causeway-path"), "dc1, dc3, dc2");
    assert_eq!(got.header("x-consul-index"), "");
}

#[tokio::test]
async fn mirrored_answer_has_source_header() {
    let mirrored = AnswerMeta { mirrored: true, ..meta(13) };
    let rig = HttpFixture::start(FakeRpcClient::answering(found(mirrored, "[]")));
    let got = rig.client.get("/v1/kv/a?dc=dc2&stale").await;
    assert_eq!(got.header("x-causeway-source"), "mirror");
    assert_eq!(rig.fake.last_request().max_stale, None);
    let rig = HttpFixture::start(FakeRpcClient::answering(found(meta(13), "[]")));
    assert_eq!(rig.client.get("/v1/kv/a").await.header("x-causeway-source"), "");
}

#[tokio::test]
async fn filtered_answer_has_header() {
    const MARK: &str = "x-consul-results-filtered-by-acls";
    for (filtered, expected) in [(true, "true"), (false, "")] {
        let answer = found(AnswerMeta { filtered, ..meta(13) }, "[]");
        let rig = HttpFixture::start(FakeRpcClient::answering(answer));
        for path in ["/v1/catalog/nodes", "/v1/catalog/nodes?dc=*", "/v1/kv/?recurse"] {
            assert_eq!(rig.client.get(path).await.header(MARK), expected, "{path}");
        }
    }
}

#[tokio::test]
async fn max_stale_implies_stale() {
    let rig = HttpFixture::start(FakeRpcClient::answering(found(meta(13), "[]")));
    rig.client.get("/v1/kv/a?max_stale=3s").await;
    let request = rig.fake.last_request();
    assert_eq!(
        (request.consistency, request.max_stale),
        (Consistency::Stale, Some(Duration::from_secs(3)))
    );
    let refused = rig.client.get("/v1/kv/a?max_stale=x").await;
    assert_eq!((refused.status, &*refused.body), (400, "Invalid max_stale value \"x\""));
    let refused = rig.client.get("/v1/kv/a?max_stale=3s&consistent").await;
    assert_eq!(refused.status, 400);
}

#[tokio::test]
async fn other_websites_change_nothing() {
    let rig = HttpFixture::start(FakeRpcClient::answering(found(meta(1), "true")));
    let foreign = ("origin", "http://other.example");
    for (method, path) in [
        ("POST", "/v1/query"),
        ("PUT", "/v1/kv/a"),
        ("DELETE", "/v1/kv/a"),
        ("PUT", "/v1/agent/leave"),
    ] {
        let answer = rig.client.send(method, path, &[foreign], "{}").await;
        assert_eq!((answer.status, rig.fake.count()), (403, 0), "{method} {path}: {}", answer.body);
    }
    assert_eq!(rig.client.send("GET", "/v1/kv/a", &[foreign], "").await.status, 200);
    assert_eq!(rig.client.send("PUT", "/v1/kv/a", &[], "{}").await.status, 200);
}

#[tokio::test]
async fn header_names_are_capitalized_like_go() {
    let rig = HttpFixture::start(FakeRpcClient::answering(found(meta(1), "[]")));
    let text =
        raw_exchange(rig.addr, b"GET /v1/kv/a HTTP/1.1\r\nHost: x\r\nConnection: close\r\n\r\n");
    let text = text.await;
    assert!(text.contains("\r\nX-Consul-Index: 1\r\n"), "{text}");
    assert!(text.contains("\r\nX-Consul-Knownleader: true\r\n"), "{text}");
}

#[tokio::test]
async fn requests_are_mapped_to_operations() {
    let text = |text: &str| text.to_owned();
    let rig = HttpFixture::start(FakeRpcClient::answering(found(meta(1), "true")));
    let value = bytes::Bytes::from_static(b"v");
    let put = |flags, cas| {
        Operation::Write(RecordWrite::KvPut { key: text("a"), value: value.clone(), flags, cas })
    };
    let get = |key, raw| Operation::Read(RecordRead::KvGet { key: text(key), raw });
    let delete = |cas| Operation::Write(RecordWrite::KvDelete { key: text("a"), cas });
    let timeline = |about: Option<&str>| Operation::FederationTimeline {
        latest: None,
        about: about.map(|dc| dc.parse().unwrap()),
        scope: FederationScope::Federation,
    };
    let change = Operation::RaftChange;
    let transfer =
        |to: Option<&str>| change(RaftChange::TransferLeadership { to: to.map(Into::into) });
    let remove =
        |removing| Operation::FederationRemove { dc: "dc2".parse().unwrap(), mode: removing };
    let table = [
        ("GET", "/v1/kv/a", get("a", false)),
        ("GET", "/v1/kv/a?raw", get("a", true)),
        ("GET", "/v1/kv/a+b", get("a+b", false)),
        ("GET", "/v1/kv/a/", get("a/", false)),
        ("GET", "/v1/kv/?recurse", Operation::Read(RecordRead::KvList { prefix: text("") })),
        ("GET", "/v1/kv/a?recurse=true", Operation::Read(RecordRead::KvList { prefix: text("a") })),
        (
            "GET",
            "/v1/kv/a?keys&recurse&separator=/",
            Operation::Read(RecordRead::KvKeys { prefix: text("a"), separator: text("/") }),
        ),
        ("PUT", "/v1/kv/a", put(0, None)),
        ("PUT", "/v1/kv/a?flags=7&cas=0", put(7, Some(0))),
        ("DELETE", "/v1/kv/a", delete(None)),
        ("DELETE", "/v1/kv/a?cas=3", delete(Some(3))),
        (
            "DELETE",
            "/v1/kv/?recurse",
            Operation::Write(RecordWrite::KvDeleteTree { prefix: text("") }),
        ),
        ("GET", "/v1/status/leader", Operation::StatusLeader),
        ("GET", "/v1/status/peers", Operation::StatusPeers),
        ("GET", "/v1/catalog/datacenters", Operation::Datacenters),
        ("GET", "/v1/operator/raft/configuration", Operation::RaftConfiguration),
        ("GET", "/v1/operator/segment", Operation::Segments),
        ("PUT", "/v1/operator/raft/transfer-leader", transfer(None)),
        ("POST", "/v1/operator/raft/transfer-leader?id=a", transfer(Some("a"))),
        ("DELETE", "/v1/operator/raft/peer?id=a", change(RaftChange::RemoveId("a".into()))),
        (
            "DELETE",
            "/v1/operator/raft/peer?address=10.0.0.1:8300",
            Operation::RaftChange(RaftChange::RemoveAddress("10.0.0.1:8300".into())),
        ),
        ("GET", "/v1/federation/status", Operation::FederationStatus),
        ("GET", "/v1/federation/timeline", timeline(None)),
        ("PUT", "/v1/federation/remove/dc2", remove(RemovalMode::IfGone)),
        ("PUT", "/v1/federation/remove/dc2?force", remove(RemovalMode::Force)),
        ("PUT", "/v1/federation/remove/dc2?undo", remove(RemovalMode::Undo)),
        ("PUT", "/v1/federation/promote/dc2", Operation::FederationPromote { force: false }),
        ("PUT", "/v1/federation/promote/dc2?force", Operation::FederationPromote { force: true }),
        ("GET", "/v1/federation/timeline?dc=dc2", timeline(Some("dc2"))),
    ];
    for (method, path, operation) in table {
        let got = rig.client.send(method, path, &[], "v").await;
        assert_eq!(got.status, 200, "{method} {path}: {}", got.body);
        assert_eq!(rig.fake.last_request().operation, operation, "{method} {path}");
    }
}

#[tokio::test]
async fn union_and_query_requests_are_mapped_to_operations() {
    let query_id = "00000000-0000-0000-0000-00000000000a";
    let query_path = "/v1/query/00000000-0000-0000-0000-00000000000A";
    let run = |name: &str, limit, near: &str| {
        let subject = LookupSubject::Query(PreparedQueryRun {
            name: name.into(),
            limit,
            agent: "n1".into(),
            connect: false,
        });
        let selection =
            Selection { near: near.into(), client: "127.0.0.1".into(), ..Selection::default() };
        Operation::Lookup(CatalogLookup { subject, selection, format: AnswerFormat::Json })
    };
    let union = |subject, of: &[&str], seen: &[(&str, u64)]| {
        let selection = Selection::default();
        let form = AnswerFormat::Json;
        Operation::Union(UnionLookup {
            datacenters: of.iter().map(|dc| dc.parse().unwrap()).collect(),
            lookup: CatalogLookup { subject, selection, format: form },
            seen: seen.iter().map(|(dc, index)| (dc.parse().unwrap(), *index)).collect(),
        })
    };
    let table = [
        ("GET", "/v1/query", Operation::Read(RecordRead::QueryRead { id: None })),
        ("GET", query_path, Operation::Read(RecordRead::QueryRead { id: Some(query_id.into()) })),
        ("DELETE", query_path, Operation::Write(RecordWrite::QueryDelete { id: query_id.into() })),
        (
            "GET",
            "/v1/query/a-b/explain",
            Operation::Read(RecordRead::QueryExplain { name: "a-b".into() }),
        ),
        ("GET", "/v1/query/web/execute?limit=3&near=_agent", run("web", 3, "n1")),
        ("GET", "/v1/query/web/execute?limit=-1", run("web", 0, "")),
        ("GET", "/v1/catalog/nodes?dc=*", union(LookupSubject::Nodes, &[], &[])),
        (
            "GET",
            "/v1/health/service/web?dc=dc1,dc2&index=dc1:7,dc2:9",
            union(
                LookupSubject::Health { service: "web".into(), passing: false },
                &["dc1", "dc2"],
                &[("dc1", 7), ("dc2", 9)],
            ),
        ),
    ];
    assert_operations(&table).await;
}

#[tokio::test]
async fn forecast_requests_are_mapped_to_operations() {
    let explain = |service: Option<&str>, lost: &[&str], overload_percent| {
        let lost = lost.iter().map(|dc| dc.parse().unwrap()).collect();
        let service = service.map(Into::into);
        let scope = FederationScope::Federation;
        Operation::FailoverExplain(FailoverExplain {
            services: Vec::new(),
            service,
            lost,
            overload_percent,
            scope,
            is_complete: false,
        })
    };
    let table = [
        ("GET", "/v1/federation/failover", explain(None, &[], 200)),
        ("GET", "/v1/federation/failover?lose=dc2,dc3", explain(None, &["dc2", "dc3"], 200)),
        (
            "GET",
            "/v1/federation/failover?lose=dc2&lose=dc3&service=web&overload=1.5",
            explain(Some("web"), &["dc2", "dc3"], 150),
        ),
    ];
    assert_operations(&table).await;
}

/// Sends each request, given as method and path, and checks the operation that the agent makes of it.
async fn assert_operations(table: &[(&str, &str, Operation)]) {
    let rig = HttpFixture::start(FakeRpcClient::answering(found(meta(1), "true")));
    for (method, path, operation) in table {
        let got = rig.client.send(method, path, &[], "v").await;
        assert_eq!(got.status, 200, "{method} {path}: {}", got.body);
        assert_eq!(rig.fake.last_request().operation, *operation, "{method} {path}");
    }
}

#[tokio::test]
async fn invalid_requests_are_rejected_before_any_call() {
    let rig = HttpFixture::start(FakeRpcClient::answering(found(meta(1), "true")));
    let number = "is not a number from 0 to 18446744073709551615";
    let table = [
        ("GET", "/v1/kv/", "Missing key name".to_owned()),
        ("PUT", "/v1/kv/", "Missing key name".to_owned()),
        ("DELETE", "/v1/kv/", "Missing key name".to_owned()),
        ("GET", "/v1/kv/a?index=x", "Invalid index".to_owned()),
        ("GET", "/v1/kv/a?wait=5", "Invalid wait time".to_owned()),
        (
            "GET",
            "/v1/kv/a?stale&consistent",
            "Cannot specify ?stale with ?consistent, conflicting semantics.".to_owned(),
        ),
        ("PUT", "/v1/kv/a?flags=x", format!("Invalid flags: \"x\" {number}")),
        ("PUT", "/v1/kv/a?cas=", format!("Invalid cas: \"\" {number}")),
        ("PUT", "/v1/kv/a?cas=0&acquire=zz", "Conflicting flags: acquire=zz&cas=0".to_owned()),
        ("DELETE", "/v1/kv/a?cas=1&recurse", "Conflicting flags: cas=1&recurse=".to_owned()),
        ("GET", "/v1/kv/%ff", "The path is not UTF-8".to_owned()),
        ("PUT", "/v1/txn", "Failed to parse body: EOF".to_owned()),
        (
            "DELETE",
            "/v1/operator/raft/peer",
            "Must specify either ?id with the server's ID or ?address with IP:port of peer to remove"
                .to_owned(),
        ),
        (
            "DELETE",
            "/v1/operator/raft/peer?id=a&address=b",
            "Must specify only one of ?id or ?address".to_owned(),
        ),
    ];
    for (method, path, text) in table {
        let got = rig.client.send(method, path, &[], "").await;
        assert_eq!(got.status, 400, "{method} {path}");
        assert_eq!(got.body, text, "{method} {path}");
        assert_eq!(got.header("content-type"), "text/plain; charset=utf-8");
    }
    assert_eq!(rig.fake.count(), 0);
}

#[tokio::test]
async fn other_methods_are_rejected_with_allow_header() {
    let rig = HttpFixture::start(FakeRpcClient::answering(found(meta(1), "true")));
    for (method, path, allow) in [
        ("POST", "/v1/kv/a", "OPTIONS,GET,PUT,DELETE"),
        ("POST", "/v1/kv/", "OPTIONS,GET,PUT,DELETE"),
        ("GET", "/v1/txn", "OPTIONS,PUT"),
        ("PUT", "/v1/catalog/datacenters", "OPTIONS,GET"),
        ("GET", "/v1/agent/leave", "OPTIONS,PUT"),
        ("GET", "/v1/agent/join/x", "OPTIONS,PUT"),
    ] {
        let got = rig.client.send(method, path, &[], "").await;
        assert_eq!((got.status, got.header("allow")), (405, allow), "{method} {path}");
        assert_eq!(got.body, format!("method {method} not allowed"));
        let got = rig.client.send("OPTIONS", path, &[], "").await;
        assert_eq!((got.status, got.header("allow")), (200, allow), "{path}");
    }
    let got = rig.client.send("HEAD", "/v1/kv/a", &[], "").await;
    assert_eq!(got.status, 405);
}

#[tokio::test]
async fn proxies_forward_the_address_of_the_client() {
    let rig = HttpFixture::start(FakeRpcClient::answering(found(meta(1), "{}")));
    for (forwarded, client) in
        [("198.18.0.9, 10.0.0.1", "198.18.0.9"), ("::1", "::1"), ("unknown", "127.0.0.1")]
    {
        let headers = [("X-Forwarded-For", forwarded)];
        rig.client.send("GET", "/v1/query/web/execute?near=_ip", &headers, "").await;
        let Operation::Lookup(lookup) = rig.fake.last_request().operation else { panic!() };
        assert_eq!((&*lookup.selection.near, &*lookup.selection.client), ("_ip", client));
    }
}

#[tokio::test]
async fn unknown_paths_are_404_and_missing_slash_redirects() {
    let rig = HttpFixture::start(FakeRpcClient::answering(found(meta(1), "true")));
    for path in ["/v1/nothing", "/v1/agent/nothing", "/v1/kvx"] {
        let got = rig.client.get(path).await;
        let text = format!("GET {path}: no such endpoint");
        assert_eq!((got.status, got.body), (404, text), "{path}");
    }
    let got = rig.client.get("/v1/kv").await;
    assert_eq!((got.status, got.header("location")), (301, "/v1/kv/"));
    let got = rig.client.get("//v1/kv/a?raw").await;
    assert_eq!((got.status, got.header("location")), (301, "/v1/kv/a?raw"));
    let got = rig.client.send("PUT", "//v1/kv/a", &[], "b").await;
    assert_eq!((got.status, got.header("location")), (308, "/v1/kv/a"));
}

#[tokio::test]
async fn absent_key_is_404_with_index() {
    let absent = Answer { outcome: AnswerOutcome::Absent, meta: meta(0), body: "[]".into() };
    let rig = HttpFixture::start(FakeRpcClient::answering(Ok(absent)));
    let got = rig.client.get("/v1/kv/none").await;
    assert_eq!((got.status, got.body.as_str()), (404, ""));
    assert_eq!(got.header("x-consul-index"), "1");
    assert!(!got.headers.contains_key("content-type"));
}

#[tokio::test]
async fn raw_values_are_sandboxed_plain_text() {
    let rig = HttpFixture::start(FakeRpcClient::answering(found(meta(5), "<script>")));
    let got = rig.client.get("/v1/kv/a?raw&pretty").await;
    assert_eq!(got.body, "<script>");
    assert_eq!(got.header("content-type"), "text/plain");
    assert_eq!(got.header("content-security-policy"), "sandbox");
    assert_eq!(got.header("x-consul-index"), "5");
}

#[tokio::test]
async fn errors_match_consul() {
    let dc = || "dc9".parse().unwrap();
    let table = [
        (RpcError::Bad("no".to_owned()), 400, "no"),
        (RpcError::TooLarge("big".to_owned()), 413, "big"),
        (RpcError::Busy("later".to_owned()), 429, "later"),
        (RpcError::NoLeader, 500, "No cluster leader"),
        (
            RpcError::OutcomeUnknown,
            500,
            "No cluster leader any more: the write was sent and may have been applied",
        ),
        (RpcError::NoPath { dc: dc(), reason: String::new() }, 500, "No path to datacenter"),
        (
            RpcError::NoPath { dc: dc(), reason: "unknown datacenter dc9".to_owned() },
            500,
            "No path to datacenter: unknown datacenter dc9",
        ),
        (
            RpcError::NoServer { dc: dc(), reason: "lost since 3 s".to_owned() },
            500,
            "Remote DC has no server currently reachable: lost since 3 s",
        ),
        (RpcError::Disconnected("none".to_owned()), 500, "No known Consul servers: none"),
        (RpcError::Deadline("x".to_owned()), 500, "deadline exceeded: x"),
        (RpcError::Failed("disk full".to_owned()), 500, "disk full"),
    ];
    for (error, status, text) in table {
        let rig = HttpFixture::start(FakeRpcClient::answering(Err(error)));
        let got = rig.client.get("/v1/kv/a").await;
        assert_eq!((got.status, got.body.as_str()), (status, text));
        assert!(!got.headers.contains_key("x-consul-index"));
        assert_eq!(got.headers.contains_key("x-causeway-trace"), status == 500);
    }
}

#[tokio::test]
async fn blocking_reads_have_index_wait_and_deadline() {
    let rig = HttpFixture::start(FakeRpcClient::answering(found(meta(1), "[]")));
    let began = tokio::time::Instant::now();
    rig.client.get("/v1/kv/a?index=7&wait=16s&consistent").await;
    let request = rig.fake.last_request();
    let wait = Duration::from_secs(16);
    assert_eq!(request.blocking, Some(Blocking { index: 7, wait }));
    assert_eq!(request.consistency, Consistency::Consistent);
    let time = request.deadline - began;
    assert!(time >= Duration::from_secs(27) && time < Duration::from_secs(60), "{time:?}");
    rig.client.get("/v1/kv/a?stale").await;
    let request = rig.fake.last_request();
    assert_eq!((request.blocking, request.consistency), (None, Consistency::Stale));
    rig.client.send("PUT", "/v1/kv/a?index=7", &[], "v").await;
    assert_eq!(rig.fake.last_request().blocking, None);
}

#[tokio::test]
async fn requests_have_unique_ids_and_the_client_trace_id() {
    let rig = HttpFixture::start(FakeRpcClient::answering(found(meta(1), "true")));
    let given = "4bf92f35-77b3-4da6-a3ce-929d0e0e4736";
    let trace = "4bf92f3577b34da6a3ce929d0e0e4736";
    let headers = [("X-Causeway-Trace", given), ("X-Consul-Token", "t0")];
    let got = rig.client.send("PUT", "/v1/kv/a", &headers, "v").await;
    let first = rig.fake.last_request();
    assert_eq!(got.header("x-causeway-trace"), trace);
    assert_eq!((first.trace_id.to_string().as_str(), first.token.expose()), (trace, "t0"));
    rig.client.send("PUT", "/v1/kv/a?token=t1", &headers, "v").await;
    let second = rig.fake.last_request();
    assert_eq!(second.token.expose(), "t1");
    assert_ne!(first.request_id, second.request_id);
    assert_ne!(second.request_id.0, second.trace_id.0);
}

#[tokio::test]
async fn transaction_conflicts_are_409() {
    let conflict =
        Answer { outcome: AnswerOutcome::Conflict, meta: AnswerMeta::default(), body: "{}".into() };
    let rig = HttpFixture::start(FakeRpcClient::answering(Ok(conflict)));
    let body = r#"[{"KV":{"Verb":"cas","Key":"a","Value":"aGk=","Index":3}}]"#;
    let got = rig.client.send("PUT", "/v1/txn", &[], body).await;
    assert_eq!((got.status, got.body.as_str()), (409, "{}"));
    let value = b"hi".as_slice().into();
    let op = KvOp { verb: KvVerb::Cas, key: "a".to_owned(), value, flags: 0, index: 3 };
    assert_eq!(rig.fake.last_request().operation, Operation::Txn { ops: vec![TxnOp::Kv(op)] });
    let got = rig.client.send("PUT", "/v1/txn", &[], r#"[{"KV":{"Verb":"frob"}}]"#).await;
    assert_eq!(got.status, 409);
    let expected = r#"{"Results":null,"Errors":[{"OpIndex":0,"What":"unknown KV verb \"frob\""}]}"#;
    assert_eq!(got.body, expected);
    let got = rig.client.send("PUT", "/v1/txn", &[], "[]").await;
    assert_eq!((got.status, got.body.as_str()), (200, r#"{"Results":[],"Errors":null}"#));
    assert_eq!(rig.fake.count(), 1);
}

#[tokio::test]
async fn pretty_indents_and_gzip_is_used_for_large_bodies_on_request() {
    let body = format!("[\"{}\"]", "a".repeat(5000));
    let rig = HttpFixture::start(FakeRpcClient::answering(found(meta(1), &body)));
    let got = rig.client.get("/v1/kv/a?pretty").await;
    assert_eq!(got.body, format!("[\n    \"{}\"\n]\n", "a".repeat(5000)));
    let got = rig.client.send("GET", "/v1/kv/a", &[("Accept-Encoding", "gzip")], "").await;
    assert_eq!(got.header("content-encoding"), "gzip");
    assert_eq!(got.unzipped(), body);
    let rig = HttpFixture::start(FakeRpcClient::answering(found(meta(1), "[]")));
    let got = rig.client.send("GET", "/v1/kv/a", &[("Accept-Encoding", "gzip")], "").await;
    assert!(!got.headers.contains_key("content-encoding"));
}

#[tokio::test]
async fn disconnected_client_cancels_its_request() {
    let rig = HttpFixture::start(FakeRpcClient::hanging());
    let mut stream = TcpStream::connect(rig.addr).await.unwrap();
    stream.write_all(b"GET /v1/kv/a?index=5 HTTP/1.1\r\nHost: x\r\n\r\n").await.unwrap();
    rig.fake.wait_received().await;
    drop(stream);
    rig.fake.wait_cancelled().await;
}

#[tokio::test]
async fn http2_without_tls_is_supported() {
    let rig = HttpFixture::start(FakeRpcClient::answering(found(meta(1), "[]")));
    let client = TestHttpClient::http2(rig.addr);
    assert_eq!(client.get("/v1/kv/a").await.body, "[]");
}

#[tokio::test]
async fn connections_per_client_are_limited() {
    let rig = HttpFixture::with(FakeRpcClient::answering(found(meta(1), "[]")), |config| {
        config.connections_per_client_max = crate::http::AdjustableLimit::new(1);
    });
    assert_eq!(rig.client.get("/v1/kv/a").await.status, 200);
    let mut second = TcpStream::connect(rig.addr).await.unwrap();
    let mut text = String::new();
    second.read_to_string(&mut text).await.unwrap();
    assert!(text.starts_with("HTTP/1.1 429 Too Many Requests\r\n"), "{text}");
    let (head, body) = text.split_once("\r\n\r\n").unwrap();
    assert!(head.contains(&format!("Content-Length: {}", body.len())), "{text}");
}

#[tokio::test]
async fn stopping_ends_blocking_reads() {
    let rig = HttpFixture::start(FakeRpcClient::hanging());
    let blocked =
        tokio::spawn(raw_exchange(rig.addr, b"GET /v1/kv/a?index=5 HTTP/1.1\r\nHost: x\r\n\r\n"));
    rig.fake.wait_received().await;
    rig.stop.cancel();
    let text = blocked.await.unwrap();
    assert!(text.contains("this agent is stopping"), "{text}");
    rig.server.await.unwrap();
    assert!(TcpStream::connect(rig.addr).await.is_err());
}

#[tokio::test]
async fn configured_headers_are_on_every_response() {
    let rig = HttpFixture::with(FakeRpcClient::answering(found(meta(1), "[]")), |config| {
        let name = axum::http::HeaderName::from_static("x-frame-options");
        config.headers = vec![(name, axum::http::HeaderValue::from_static("DENY"))];
    });
    for path in ["/v1/kv/a", "/v1/nothing"] {
        assert_eq!(rig.client.get(path).await.header("x-frame-options"), "DENY");
    }
}

#[tokio::test]
async fn forbidden_requests_are_403() {
    let rig = HttpFixture::with(FakeRpcClient::answering(found(meta(1), "true")), |config| {
        config.rules.blocked = vec!["/v1/agent/".to_owned()];
        config.rules.writers = vec!["10.0.0.0/8".parse().unwrap()];
    });
    let got = rig.client.get("/v1/agent/self").await;
    assert_eq!(got.status, 403);
    assert_eq!(got.body, "Endpoint is blocked by agent configuration");
    let got = rig.client.send("PUT", "/v1/kv/a", &[], "v").await;
    assert_eq!((got.status, got.body.as_str()), (403, "Access is restricted"));
    assert_eq!(rig.fake.count(), 0);
    assert_eq!(rig.client.get("/v1/kv/a").await.status, 200);
}

#[tokio::test]
async fn allowed_network_may_write() {
    let rig = HttpFixture::with(FakeRpcClient::answering(found(meta(1), "true")), |config| {
        config.rules.writers = vec!["127.0.0.0/8".parse().unwrap()];
    });
    assert_eq!(rig.client.send("PUT", "/v1/kv/a", &[], "v").await.status, 200);
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(64))]

    #[test]
    fn invalid_connection_data_does_not_stop_the_server(bytes: Vec<u8>) {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
        runtime.block_on(async {
            let rig = HttpFixture::start(FakeRpcClient::answering(found(meta(1), "[]")));
            let mut stream = TcpStream::connect(rig.addr).await.unwrap();
            let _sent = stream.write_all(&bytes).await;
            drop(stream);
            assert_eq!(rig.client.get("/v1/kv/a").await.status, 200);
        });
    }
}

#[tokio::test]
async fn a_page_whose_name_was_rebound_to_the_agent_cannot_read() {
    let fixture = HttpFixture::start(FakeRpcClient::answering(found(meta(1), "[]")));
    let host = ("host", "www.example.com:8500");
    for path in ["/v1/kv/?recurse", "/v1/snapshot", "/v1/agent/self"] {
        let response =
            fixture.client.send("GET", path, &[host, ("accept-language", "en")], "").await;
        assert_eq!(response.status, 403, "{path}");
    }
    assert_eq!(fixture.fake.count(), 0);

    let of_program = fixture.client.send("GET", "/v1/kv/?recurse", &[host], "").await;
    assert_eq!(of_program.status, 200);
}
