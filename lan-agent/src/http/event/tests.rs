//! Firing and listing events over HTTP.

use std::{sync::Arc, time::Duration};

use api::{
    acl::{DefaultPolicy, Resource, Rule, RuleName, Secret},
    remote_exec::REMOTE_EXEC,
    rpc::{
        AnswerMeta, Blocking, Operation,
        event::{EventError, UserEvent},
    },
};
use serde_json::{Value, json};
use tokio::{sync::mpsc, task::JoinHandle};
use uuid::Uuid;

use crate::{
    agent::{Agent, events::EventQuery, fixture},
    http::{
        self,
        listen::BoundAddress,
        tests::fake::{FakeRpcClient, TestHttpClient, found},
    },
    pool::{PoolCommand, event_log::ReceivedEvent},
};

struct EventFixture {
    agent: Arc<Agent>,
    rpc_client: Arc<FakeRpcClient>,
    commands: mpsc::Receiver<PoolCommand>,
    client: Arc<TestHttpClient>,
}

impl EventFixture {
    fn start(rpc_client: FakeRpcClient, acls: bool) -> Self {
        let rpc_client = Arc::new(rpc_client);
        let fixture = fixture::agent(rpc_client.clone(), |config| {
            config.acl.enabled = acls;
            config.acl.default_policy = DefaultPolicy::Deny;
            config.acl.token_ttl = Duration::ZERO;
        });
        let config = http::Config::new(vec!["127.0.0.1:0".parse().unwrap()]);
        let (addresses, run) = http::bind(config, fixture.agent.clone()).unwrap();
        tokio::spawn(run);
        let [BoundAddress::Http(addr)] = addresses[..] else { panic!("{addresses:?}") };
        let client = Arc::new(TestHttpClient::http1(addr));
        Self { agent: fixture.agent, rpc_client, commands: fixture.commands, client }
    }

    /// Adds an event that this node has received.
    fn receive(&self, number: u128, name: &str) {
        let event = UserEvent {
            id: Uuid::from_u128(number),
            name: name.into(),
            payload: "data".into(),
            node_filter: "".into(),
            service_filter: "".into(),
            tag_filter: "".into(),
        };
        self.agent.events.push(ReceivedEvent { event, ltime: 1 });
    }

    fn list(&self, query: &str) -> JoinHandle<(String, Vec<Value>)> {
        let client = self.client.clone();
        let path = format!("/v1/event/list{query}");
        tokio::spawn(async move {
            let response = client.get(&path).await;
            let events: Vec<Value> = serde_json::from_str(&response.body).unwrap();
            let names = events.iter().map(|event| event["Name"].clone()).collect();
            (response.header("x-consul-index").to_owned(), names)
        })
    }
}

fn server() -> FakeRpcClient {
    FakeRpcClient::answering(found(AnswerMeta::default(), "true"))
}

#[tokio::test]
async fn events_are_fired_in_the_pool() {
    let mut fixture = EventFixture::start(server(), false);
    for (result, status) in [(Ok(()), 200), (Err(EventError::Busy), 429)] {
        let client = fixture.client.clone();
        let fired = tokio::spawn(async move {
            client.send("PUT", "/v1/event/fire/a%20b?service=web&tag=x", &[], "data").await
        });
        let Some(PoolCommand::Fire { event, done }) = fixture.commands.recv().await else {
            panic!("no event was fired")
        };
        let texts = [&event.name, &event.node_filter, &event.service_filter, &event.tag_filter];
        assert_eq!(texts.map(|text| &**text), ["a b", "", "web", "x"]);
        done.send(result).unwrap();
        let response = fired.await.unwrap();
        assert_eq!(response.status, status);
        if status == 200 {
            let expected = json!({
                "ID": event.id, "Name": "a b", "Payload": "ZGF0YQ==", "NodeFilter": "",
                "ServiceFilter": "web", "TagFilter": "x", "Version": 1, "LTime": 0
            });
            assert_eq!(response.body, expected.to_string());
        }
    }
    assert_eq!(fixture.rpc_client.count(), 0, "servers are not needed");
}

#[tokio::test]
async fn servers_forward_events_to_other_datacenters() {
    let fixture = EventFixture::start(server(), false);
    let response = fixture.client.send("PUT", "/v1/event/fire/a?dc=dc2&node=n", &[], "").await;
    assert_eq!(response.status, 200, "{}", response.body);
    let request = fixture.rpc_client.last_request();
    let Operation::EventFire(event) = request.operation else { panic!("{:?}", request.operation) };
    assert_eq!((&*event.name, &*event.node_filter), ("a", "n"));
    assert_eq!(request.dc.unwrap().as_str(), "dc2");
    let body: Value = serde_json::from_str(&response.body).unwrap();
    assert_eq!((&body["ID"], &body["Payload"]), (&json!(event.id), &Value::Null));
}

#[tokio::test]
async fn invalid_events_are_rejected() {
    let fixture = EventFixture::start(server(), false);
    let [largest, too_large] = [1024, 1025].map(|len| "x".repeat(len));
    for (path, body, status, text) in [
        ("", "", 400, "Missing name"),
        ("a?tag=x", "", 400, "Cannot provide tag filter without service filter"),
        ("a?node=(", "", 400, "Invalid node filter: "),
        ("a", largest.as_str(), 400, "the event is too large: "),
        ("a", &too_large, 413, "Request body(1025 bytes) too large"),
    ] {
        let path = format!("/v1/event/fire/{path}");
        let response = fixture.client.send("PUT", &path, &[], body).await;
        assert_eq!(response.status, status, "{path}");
        assert!(response.body.starts_with(text), "{}", response.body);
    }
}

#[tokio::test]
async fn queries_wait_for_another_last_event() {
    let fixture = EventFixture::start(server(), false);
    fixture.receive(9, REMOTE_EXEC);
    assert_eq!(fixture.list("").await.unwrap(), ("1".to_owned(), vec![]));
    let waiting = fixture.list("?name=deploy&index=1");
    fixture.receive(2, "other");
    assert_eq!(fixture.list("?index=1").await.unwrap(), ("2".to_owned(), vec!["other".into()]));
    fixture.receive(7, "deploy");
    assert_eq!(waiting.await.unwrap(), ("7".to_owned(), vec!["deploy".into()]));
    let unchanged = fixture.list("?index=7&wait=10ms").await.unwrap();
    assert_eq!(unchanged, ("7".to_owned(), vec!["other".into(), "deploy".into()]));
}

#[tokio::test]
async fn tokens_need_permissions() {
    let name = |name: &str| RuleName::Exact(name.into());
    let server = server()
        .with_token("", (Resource::Event, name("none"), Rule::Read))
        .with_token("reader", (Resource::Event, name("a"), Rule::Read));
    let fixture = EventFixture::start(server, true);
    let token = [("x-consul-token", "reader")];
    let refused = fixture.client.send("PUT", "/v1/event/fire/a", &token, "").await;
    assert_eq!(refused.status, 403);
    assert!(refused.body.contains("'event:write' on \"a\""), "{}", refused.body);
    fixture.receive(1, "a");
    fixture.receive(2, "b");
    let found = fixture.client.send("GET", "/v1/event/list", &token, "").await;
    assert!(found.body.contains("\"a\"") && !found.body.contains("\"b\""), "{}", found.body);
    assert_eq!(found.header("x-consul-results-filtered-by-acls"), "true");
    assert_eq!(fixture.client.get("/v1/event/list").await.body, "[]");
}

#[tokio::test]
async fn deleted_tokens_get_no_further_events() {
    let rule = (Resource::Event, RuleName::Prefix("".into()), Rule::Read);
    let fixture = EventFixture::start(server().with_token("reader", rule), true);
    let blocking = Some(Blocking { index: 1, wait: Duration::from_secs(60) });
    let query = EventQuery { name: String::new(), token: Secret::new("reader"), blocking };
    let mut waiting = Box::pin(fixture.agent.list_events(&query));
    tokio::select! {
        biased;
        _ = &mut waiting => panic!("there is no event yet"),
        () = tokio::task::yield_now() => {}
    }
    fixture.rpc_client.delete_tokens();
    fixture.receive(7, "deploy");
    assert!(waiting.await.is_err());
}
