//! Writes with a field or a parameter that has no effect: they are rejected only if that would do harm.

use api::rpc::{AnswerMeta, Operation};

use super::fake::{FakeRpcClient, HttpFixture, found};

const REGISTER: &str = "/v1/catalog/register";
const DEREGISTER: &str = "/v1/catalog/deregister";
const QUERY: &str = "/v1/query/40e4a748-2192-161a-0510-9bf59fe950b5";
const SESSION: &str = "/v1/session/create";

/// In a row of a test, the part that has no effect stands between these characters.
const MARKS: [char; 2] = ['<', '>'];

fn fixture() -> HttpFixture {
    HttpFixture::start(FakeRpcClient::answering(found(AnswerMeta::default(), "true")))
}

fn registration(fields: &str) -> String {
    format!(r#"{{"Node":"n1","Address":"10.0.0.1"{fields}}}"#)
}

fn with_extra(text: &str) -> String {
    text.replace(MARKS, "")
}

fn without_extra(text: &str) -> String {
    text.split(MARKS).step_by(2).collect()
}

fn method(path: &str) -> &'static str {
    if path.contains("recurse") { "DELETE" } else { "PUT" }
}

/// Returns the warning, the datacenter that gets the request, and the operation.
async fn write(fixture: &HttpFixture, path: &str, body: &str) -> (String, String, Operation) {
    let response = fixture.client.send(method(path), path, &[], body).await;
    assert_eq!(response.status, 200, "{path} {body}: {}", response.body);
    let request = fixture.fake.last_request();
    (
        response.header("x-causeway-warning").to_owned(),
        format!("{:?}", request.dc),
        request.operation,
    )
}

#[tokio::test]
async fn a_harmless_field_changes_nothing_but_gets_a_warning() {
    let fixture = fixture();
    let text = |body: &str| body.to_owned();
    for (path, body, name) in [
        ("/v1/kv/a?<DC=dc1>", text("one"), "DC"),
        ("/v1/kv/a?dc=dc2<&DC=dc2>", text("one"), "DC"),
        ("/v1/kv/a?<falgs=3>", text("one"), "falgs"),
        ("/v1/kv/a?acquire=s<&session=s>", text("one"), "session"),
        ("/v1/kv/a/?recurse<&prefix=a/>", text(""), "prefix"),
        ("/v1/session/create?dc=dc2", text(r#"{"TTL":"15s"<,"Datacenter":"dc2">}"#), "Datacenter"),
        ("/v1/session/create?<ttl=15s>", text(r#"{"TTL":"15s"}"#), "ttl"),
        ("/v1/session/create?<ttl=60s>", text(r#"{"TTL":"1m"}"#), "ttl"),
        ("/v1/kv/a?<ttl=10s>", text("one"), "ttl"),
        ("/v1/catalog/register?<dc=dc2>", registration(r#","Datacenter":"dc1""#), "dc"),
        (SESSION, text(r#"{"Node":"n1"<,"Note":"a">}"#), "Note"),
        (SESSION, text(r#"{<"Nmae":"a">}"#), "Nmae"),
        (
            "/v1/catalog/deregister?<ServiceID=a>",
            text(r#"{"Node":"n1","ServiceID":"a"}"#),
            "ServiceID",
        ),
        ("/v1/catalog/register?<DC=dc2>", registration(r#","Datacenter":"dc2""#), "DC"),
        (REGISTER, registration(r#"<,"Meta":{"a":"b"}>"#), "Meta"),
        (REGISTER, registration(r#","Service":{"Service":"x"<,"Tag":["a"]>}"#), "Tag"),
        // The Java library consul-client sends the check of an agent to the catalog.
        (REGISTER, registration(r#","Check":{<"ID":"1","HTTP":"http://a",>"Name":"k"}"#), "ID"),
        // node-consul sends the names of Go's fields.
        (
            REGISTER,
            registration(
                r#","Check":{"Name":"k","Definition":{"TCP":"a:1"<,"IntervalDuration":"5s">}}"#,
            ),
            "IntervalDuration",
        ),
        (
            "/v1/txn",
            text(r#"[{"Check":{"Verb":"set",<"Node":"n1",>"Check":{"Node":"n1","Name":"a"}}}]"#),
            "Node",
        ),
        ("/v1/txn", text(r#"[{"KV":{"Verb":"set","Key":"a"<,"Colour":"red">}}]"#), "Colour"),
        ("/v1/txn", text(r#"[{"KV":{"Verb":"delete-tree"}<,"Comment":"all">}]"#), "Comment"),
        ("/v1/txn", text(r#"[{"KV":{"Verb":"cas","Key":"a","Index":7}<,"Index":7>}]"#), "Index"),
    ] {
        let (none, dc, operation) =
            write(&fixture, &without_extra(path), &without_extra(&body)).await;
        let (warning, same_dc, same_operation) =
            write(&fixture, &with_extra(path), &with_extra(&body)).await;
        assert_eq!((none.as_str(), dc, operation), ("", same_dc, same_operation), "{path} {body}");
        assert!(warning.contains(&format!("{name:?} is ignored")), "{path} {body}: {warning}");
    }
}

#[tokio::test]
async fn a_field_whose_loss_would_do_harm_is_rejected() {
    let fixture = fixture();
    let text = |body: &str| body.to_owned();
    for (path, body, name) in [
        ("/v1/kv/a?aquire=s", text(""), "aquire"),
        ("/v1/kv/a?session=s", text(""), "session"),
        ("/v1/kv/a?flags=1&CAS=0", text(""), "CAS"),
        ("/v1/kv/a?acquire=s&DC=dc2", text(""), "DC"),
        ("/v1/kv/?recurse&prefix=a/", text(""), "prefix"),
        ("/v1/kv/?recurse&key=a/", text(""), "key"),
        ("/v1/kv/?recurse", text(r#"{"Prefix":"a/"}"#), "Prefix"),
        ("/v1/txn?prefix=a/", text(r#"[{"KV":{"Verb":"delete-tree"}}]"#), "prefix"),
        ("/v1/txn", text(r#"[{"KV":{"Verb":"set","Key":"a","Value":"dg==","CAS":3}}]"#), "CAS"),
        ("/v1/kv/a?cd=dc2", text(""), "cd"),
        ("/v1/session/create?node=n2", text(""), "node"),
        ("/v1/catalog/register?skip-node-update", registration(""), "skip-node-update"),
        (QUERY, text(r#"{"Service":{"Service":"a","Failover":{"DCs":["dc2"]}}}"#), "DCs"),
        (&format!("{QUERY}?passing"), text(r#"{"Service":{"Service":"a"}}"#), "passing"),
        ("/v1/event/fire/a?tags=b", text(""), "tags"),
        ("/v1/federation/drain/dc1?dry_run", text(""), "dry_run"),
        ("/v1/federation/drain/dc1?service=web", text(""), "service"),
        ("/v1/session/create?ttl=15s", text(""), "ttl"),
        ("/v1/session/create?ttl=15s", text(r#"{"TTL":"1h"}"#), "ttl"),
        (SESSION, text(r#"{"TLL":"10s"}"#), "TLL"),
        (SESSION, text(r#"{"Datacenter":"dc2"}"#), "Datacenter"),
        ("/v1/txn", text(r#"[{"KV":{"Verb":"get","Key":"a","dc":"dc2"}}]"#), "dc"),
        (&format!("{DEREGISTER}?ServiceID=web"), text(r#"{"Node":"n1"}"#), "ServiceID"),
        ("/v1/catalog/register?DC=dc2", registration(""), "DC"),
        (REGISTER, registration(r#","SkipNodeUpdates":true"#), "SkipNodeUpdates"),
        (REGISTER, registration(r#","Service":{"Service":"x","Check":{"Name":"k"}}"#), "Check"),
        (REGISTER, registration(r#","Check":{"Name":"k","ServiceIDs":["x"]}"#), "ServiceIDs"),
        (
            "/v1/agent/service/register",
            text(r#"{"Name":"web","Connect":{"Check":{"TTL":"1m"}}}"#),
            "Check",
        ),
    ] {
        let got = fixture.client.send(method(path), path, &[], &body).await;
        assert_eq!((got.status, fixture.fake.count()), (400, 0), "{path} {body}: {}", got.body);
        assert!(got.body.contains(&format!("{name:?}")), "{}", got.body);
    }
}

#[tokio::test]
async fn parameters_that_libraries_always_send_get_no_warning() {
    let path = "/v1/kv/a?cas=0&dc=dc2&pretty&ns=default&partition=default&_=2";
    assert_eq!(write(&fixture(), path, "").await.0, "");
}

#[tokio::test]
async fn a_prepared_query_gets_a_warning_from_the_agent() {
    let body = r#"{"Name":"a","Meta":{"a":"b"},"Service":{"Service":"web","Naer":"_agent"}}"#;
    let got = fixture().client.send("POST", "/v1/query", &[], body).await;
    assert_eq!(
        got.header("x-causeway-warning"),
        r#"field "Naer" is ignored (did you mean "Near"?); field "Meta" is ignored"#
    );
}
