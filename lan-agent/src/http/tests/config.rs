//! `/v1/config`: mapping of requests, validation, and responses.

use api::rpc::{
    Answer, AnswerOutcome, Operation, RecordRead, RecordWrite, operation::CONFIG_ENTRY_LEN_MAX,
};

use super::{
    fake::{FakeRpcClient, HttpFixture, found},
    meta,
};

fn answering(body: &str) -> HttpFixture {
    HttpFixture::start(FakeRpcClient::answering(found(meta(7), body)))
}

#[tokio::test]
async fn config_entry_is_passed_on_unchanged() {
    let rig = answering("true");
    let entry = r#"{ "kind": "x", "Name": "web" }"#;
    for (path, cas) in
        [("/v1/config", None), ("/v1/config?cas=0", Some(0)), ("/v1/config?cas=9", Some(9))]
    {
        let got = rig.client.send("PUT", path, &[], entry).await;
        assert_eq!((got.status, got.body.as_str()), (200, "true"), "{path}");
        assert!(got.headers.get("x-consul-index").is_none());
        assert_eq!(
            rig.fake.last_request().operation,
            Operation::Write(RecordWrite::ConfigSet { entry: entry.into(), cas })
        );
    }
}

#[tokio::test]
async fn entries_are_read_by_kind_and_name() {
    let rig = answering("[]");
    let read = |kind: &str, name: Option<&str>| {
        Operation::Read(RecordRead::ConfigRead {
            kind: Some(kind.into()),
            name: name.map(Into::into),
            replicate: false,
            known: None,
        })
    };
    let everything = Operation::Read(RecordRead::ConfigRead {
        kind: None,
        name: None,
        replicate: false,
        known: None,
    });
    for (path, operation) in [
        ("", everything),
        ("service-resolver", read("service-resolver", None)),
        ("service-resolver/", read("service-resolver", None)),
        ("service-resolver/web", read("service-resolver", Some("web"))),
        ("service-resolver/a%2Fb", read("service-resolver", Some("a/b"))),
    ] {
        let got = rig.client.get(&format!("/v1/config/{path}?index=5&wait=3s&stale&dc=dc2")).await;
        assert_eq!((got.status, got.body.as_str()), (200, "[]"), "{path}");
        assert_eq!(got.header("x-consul-index"), "7");
        let request = rig.fake.last_request();
        assert_eq!(request.operation, operation, "{path}");
        assert_eq!(request.blocking.map(|blocking| blocking.index), Some(5));
        assert_eq!(request.dc.unwrap().as_str(), "dc2");
    }
}

#[tokio::test]
async fn missing_config_entry_is_404_with_text() {
    let absent = Answer { outcome: AnswerOutcome::Absent, meta: meta(7), body: Default::default() };
    let rig = HttpFixture::start(FakeRpcClient::answering(Ok(absent)));
    let got = rig.client.get("/v1/config/service-defaults/web").await;
    let expected = "Config entry not found for \"service-defaults\" / \"web\"";
    assert_eq!((got.status, got.body.as_str()), (404, expected));
    assert_eq!(got.header("content-type"), "text/plain; charset=utf-8");
    assert_eq!(got.header("x-consul-index"), "7");
}

#[tokio::test]
async fn deletion_returns_success_only_with_cas() {
    let rig = answering("true");
    for (path, cas, body) in [("", None, "{}"), ("?cas=4", Some(4), "true")] {
        let path = format!("/v1/config/service-defaults/web{path}");
        let got = rig.client.send("DELETE", &path, &[], "").await;
        assert_eq!((got.status, got.body.as_str()), (200, body));
        let kind = "service-defaults".into();
        let name = "web".into();
        assert_eq!(
            rig.fake.last_request().operation,
            Operation::Write(RecordWrite::ConfigDelete { kind, name, cas })
        );
    }
}

#[tokio::test]
async fn invalid_config_entries_are_rejected_by_the_agent() {
    let rig = answering("true");
    let large = "x".repeat(CONFIG_ENTRY_LEN_MAX + 1);
    for (method, path, body, status, text) in [
        ("PUT", "/v1/config", "", 400, "Request decode failed: EOF"),
        ("PUT", "/v1/config?cas=x", "{}", 400, "Invalid cas: \"x\" is not a number"),
        ("PUT", "/v1/config", large.as_str(), 413, "Request body("),
        ("DELETE", "/v1/config/service-defaults", "", 400, "Must specify a kind and a name"),
        ("DELETE", "/v1/config/a/b?cas=-1", "", 400, "Invalid cas: \"-1\""),
        ("GET", "/v1/config", "", 405, "method GET not allowed"),
        ("GET", "/v1/config/service-default", "", 400, "invalid config entry kind: service-de"),
        ("GET", "/v1/config//web", "", 400, "Missing kind of config entry"),
    ] {
        let got = rig.client.send(method, path, &[], body).await;
        assert_eq!(got.status, status, "{path}");
        assert!(got.body.starts_with(text), "{}", got.body);
    }
    assert_eq!(rig.fake.count(), 0);
}

#[tokio::test]
async fn entries_of_a_kind_can_be_filtered() {
    let entries =
        r#"[{"Kind":"service-defaults","Name":"a"},{"Kind":"service-defaults","Name":"b"}]"#;
    let rig = HttpFixture::start(FakeRpcClient::answering(found(meta(7), entries)));
    let got = rig.client.get("/v1/config/service-defaults?filter=Name+==+b").await;
    assert_eq!(got.body, r#"[{"Kind":"service-defaults","Name":"b"}]"#);
    assert_eq!(got.header("x-consul-index"), "7");
    assert_eq!(rig.client.get("/v1/config/service-defaults").await.body, entries);
}
