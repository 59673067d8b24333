//! Sessions and locks over HTTP. The defaults and errors are those of Consul 1.8.7.

use api::rpc::{
    Answer, AnswerMeta, AnswerOutcome, Operation, RecordRead, RecordWrite,
    session::{KvLock, LockVerb, SessionBehavior, SessionDefinition, SessionSelect},
};

use crate::http::tests::fake::{FakeRpcClient, HttpFixture, found};

fn fixture() -> HttpFixture {
    HttpFixture::start(FakeRpcClient::answering(found(AnswerMeta::default(), "true")))
}

async fn definition(fixture: &HttpFixture, query: &str, body: &str) -> SessionDefinition {
    let path = format!("/v1/session/create{query}");
    let response = fixture.client.send("PUT", &path, &[], body).await;
    assert_eq!(response.status, 200, "{body}: {}", response.body);
    match fixture.fake.last_request().operation {
        Operation::SessionCreate(definition) => definition,
        other => panic!("{other:?}"),
    }
}

fn default_definition() -> SessionDefinition {
    SessionDefinition {
        node: "n1".into(),
        lock_delay_ms: 15_000,
        node_checks: vec!["serfHealth".into()],
        ..SessionDefinition::default()
    }
}

#[tokio::test]
async fn a_session_belongs_to_the_agent_by_default() {
    let fixture = fixture();
    for body in ["", "{}", r#"{"TTL":"","ID":"x","CreateIndex":7}"#] {
        assert_eq!(definition(&fixture, "", body).await, default_definition(), "{body}");
    }
    let same_datacenter = definition(&fixture, "?dc=DC1", "").await;
    assert_eq!(same_datacenter, default_definition());
}

#[tokio::test]
async fn all_fields_are_read() {
    let body = r#"{"name":"a","Node":"ext","LockDelay":"30s","Behavior":"delete","TTL":"1m30s",
        "NodeChecks":["up"],"ServiceChecks":[{"ID":"web","Namespace":""}]}"#;
    let expected = SessionDefinition {
        name: "a".into(),
        node: "ext".into(),
        remote: false,
        lock_delay_ms: 30_000,
        behavior: SessionBehavior::Delete,
        ttl_ms: Some(90_000),
        ttl_text: "1m30s".into(),
        node_checks: vec!["up".into()],
        service_checks: vec!["web".into()],
    };
    assert_eq!(definition(&fixture(), "", body).await, expected);
}

#[tokio::test]
async fn short_lock_delays_are_seconds() {
    let fixture = fixture();
    for (delay, millis) in [
        ("0", 0),
        ("5", 5_000),
        ("15000000000", 15_000),
        ("1.5e10", 15_000),
        ("1000", 1),
        ("-1", 0),
        (r#""-1s""#, 0),
        (r#""20s""#, 20_000),
        (r#""5ns""#, 5_000),
        ("null", 15_000),
    ] {
        let created = definition(&fixture, "", &format!(r#"{{"LockDelay":{delay}}}"#)).await;
        assert_eq!(created.lock_delay_ms, millis, "{delay}");
    }
}

#[tokio::test]
async fn legacy_checks_are_node_checks() {
    let fixture = fixture();
    for (body, checks) in [
        (r#"{"Checks":[]}"#, &[][..]),
        (r#"{"NodeChecks":[]}"#, &[]),
        (r#"{"Checks":["serfHealth"]}"#, &["serfHealth"]),
        (r#"{"Checks":["up"]}"#, &["serfHealth", "up"]),
        (r#"{"Checks":["up"],"NodeChecks":["disk"]}"#, &["disk", "up"]),
        (r#"{"Checks":[],"NodeChecks":["disk"]}"#, &["disk"]),
    ] {
        let created = definition(&fixture, "", body).await;
        assert_eq!(created.node_checks.iter().map(|id| &**id).collect::<Vec<_>>(), checks);
    }
}

#[tokio::test]
async fn a_session_in_another_datacenter_has_no_checks() {
    let fixture = fixture();
    let remote = definition(&fixture, "?dc=dc2", r#"{"TTL":"15s"}"#).await;
    let expected = SessionDefinition {
        node: "n1.dc1".into(),
        remote: true,
        ttl_ms: Some(15_000),
        ttl_text: "15s".into(),
        node_checks: Vec::new(),
        ..default_definition()
    };
    assert_eq!(remote, expected);
    let of_node = definition(&fixture, "?dc=dc2", r#"{"Node":"n2"}"#).await;
    assert_eq!(of_node, SessionDefinition { node: "n2".into(), ..default_definition() });
}

#[tokio::test]
async fn invalid_sessions_are_rejected() {
    let fixture = fixture();
    for (body, status, text) in [
        (r#"{"Node":""}"#, 500, "Must provide Node"),
        (r#"{"Behavior":"x"}"#, 500, "Invalid Behavior setting 'x'"),
        (
            r#"{"TTL":"10"}"#,
            500,
            r#"Session TTL '10' invalid: time: missing unit in duration "10""#,
        ),
        (
            r#"{"LockDelay":"5"}"#,
            400,
            r#"Request decode failed: time: missing unit in duration "5""#,
        ),
    ] {
        let response = fixture.client.send("PUT", "/v1/session/create", &[], body).await;
        assert_eq!((response.status, &*response.body), (status, text), "{body}");
    }
    for body in ["x", "[1]", r#"{"TTL":10}"#, r#"{"LockDelay":true}"#] {
        let response = fixture.client.send("PUT", "/v1/session/create", &[], body).await;
        assert_eq!(response.status, 400, "{body}");
        assert!(response.body.starts_with("Request decode failed: "), "{}", response.body);
    }
    assert_eq!(fixture.fake.count(), 0);
}

#[tokio::test]
async fn requests_are_mapped_to_operations() {
    let fixture = fixture();
    let read = |select| Operation::Read(RecordRead::SessionRead(select));
    let lock = |verb, session: &str, flags| {
        let key = "a".to_owned();
        let session = session.into();
        let value = "v".into();
        Operation::Write(RecordWrite::KvLock(KvLock { verb, key, session, value, flags }))
    };
    for (method, path, operation) in [
        ("GET", "/v1/session/list", read(SessionSelect::All)),
        ("GET", "/v1/session/node/n1", read(SessionSelect::Node("n1".into()))),
        ("GET", "/v1/session/info/s", read(SessionSelect::Id("s".into()))),
        ("PUT", "/v1/session/renew/s", Operation::SessionRenew { id: "s".into() }),
        (
            "PUT",
            "/v1/session/destroy/s",
            Operation::Write(RecordWrite::SessionDestroy { id: "s".into() }),
        ),
        ("PUT", "/v1/kv/a?acquire=s&flags=7", lock(LockVerb::Acquire, "s", 7)),
        ("PUT", "/v1/kv/a?release=s", lock(LockVerb::Release, "s", 0)),
        ("PUT", "/v1/kv/a?acquire", lock(LockVerb::Acquire, "", 0)),
    ] {
        let response = fixture.client.send(method, path, &[], "v").await;
        assert_eq!(response.status, 200, "{method} {path}: {}", response.body);
        assert_eq!(fixture.fake.last_request().operation, operation, "{method} {path}");
    }
}

#[tokio::test]
async fn missing_ids_are_rejected() {
    let fixture = fixture();
    for (method, path, text) in [
        ("PUT", "/v1/session/destroy", "Missing session"),
        ("PUT", "/v1/session/renew", "Missing session"),
        ("GET", "/v1/session/info", "Missing session"),
        ("GET", "/v1/session/node", "Missing node name"),
    ] {
        let response = fixture.client.send(method, &format!("{path}/"), &[], "").await;
        assert_eq!((response.status, &*response.body), (400, text), "{path}");
        let response = fixture.client.send(method, path, &[], "").await;
        assert_eq!((response.status, response.header("location")), (301, &*format!("{path}/")));
    }
}

#[tokio::test]
async fn an_ended_session_cannot_be_renewed() {
    let absent = Answer { outcome: AnswerOutcome::Absent, ..Answer::plain("") };
    let fixture = HttpFixture::start(FakeRpcClient::answering(Ok(absent)));
    let response = fixture.client.send("PUT", "/v1/session/renew/s", &[], "").await;
    assert_eq!((response.status, &*response.body), (404, "Session id 's' not found"));
}

#[tokio::test]
async fn the_fencing_number_is_in_a_header() {
    let meta = AnswerMeta { lock_fence: Some(42), ..AnswerMeta::default() };
    let fixture = HttpFixture::start(FakeRpcClient::answering(found(meta, "true")));
    let response = fixture.client.send("PUT", "/v1/kv/a?acquire=s", &[], "").await;
    assert_eq!(response.header("x-causeway-lock-fence"), "42");
}
