//! Namespaces and partitions: only `default` reaches the servers.

use api::rpc::AnswerMeta;

use super::fake::{FakeRpcClient, HttpFixture, found};

/// `NAME` stands for the namespace or the partition.
const REQUESTS: [(&str, &str, &str, &str); 14] = [
    ("GET", "/v1/kv/a?ns=NAME", "", ""),
    ("PUT", "/v1/kv/a?ns=default&ns=NAME", "", "one"),
    ("DELETE", "/v1/kv/?recurse&partition=NAME", "", ""),
    ("PUT", "/v1/kv/a", "x-consul-namespace", "one"),
    ("PUT", "/v1/kv/a", "x-consul-partition", "one"),
    ("PUT", "/v1/txn", "", r#"[{"KV":{"Verb":"delete","Key":"a","Namespace":"NAME"}}]"#),
    ("PUT", "/v1/session/create", "", r#"{"Namespace":"NAME"}"#),
    ("POST", "/v1/query", "", r#"{"Name":"q","Service":{"Service":"a","Namespace":"NAME"}}"#),
    ("PUT", "/v1/catalog/register", "", r#"{"Node":"n","Address":"a","Partition":"NAME"}"#),
    (
        "PUT",
        "/v1/catalog/register",
        "",
        r#"{"Node":"n","Address":"a","Service":{"Service":"a","Namespace":"NAME"}}"#,
    ),
    ("PUT", "/v1/catalog/deregister", "", r#"{"Node":"n","ServiceID":"a","Namespace":"NAME"}"#),
    ("PUT", "/v1/agent/service/register", "", r#"{"Name":"a","Namespace":"NAME"}"#),
    ("PUT", "/v1/agent/check/register", "", r#"{"Name":"a","TTL":"1h","Partition":"NAME"}"#),
    (
        "PUT",
        "/v1/agent/service/register",
        "",
        r#"{"Name":"p","Kind":"connect-proxy","Port":1,"Proxy":{"DestinationServiceName":"a",
            "Upstreams":[{"DestinationName":"b","DestinationNamespace":"NAME","LocalBindPort":2}]}}"#,
    ),
];

#[tokio::test]
async fn only_the_default_namespace_and_partition_are_accepted() {
    let fixture =
        HttpFixture::start(FakeRpcClient::answering(found(AnswerMeta::default(), "true")));
    for (method, path, header, body) in REQUESTS {
        for (name, status) in [("team-a", 400), ("default", 200), ("", 200)] {
            let [path, body] = [path, body].map(|text| text.replace("NAME", name));
            let headers: &[_] = if header.is_empty() { &[] } else { &[(header, name)] };
            let response = fixture.client.send(method, &path, headers, &body).await;

            assert_eq!(response.status, status, "{path} {header} {body}: {}", response.body);
            assert_eq!(response.body.contains("no namespaces or partitions"), status == 400);
            assert_eq!(response.header("x-causeway-warning"), "");
        }
    }
}
