//! Agent information, members, join and leave.

use std::{net::SocketAddr, sync::Arc, time::Duration};

use api::{
    acl::{Authorizer, Secret},
    rpc::{RpcError, SendFuture},
};
use parking_lot::Mutex;
use serde_json::Value;
use tokio::time::Instant;

use super::*;
use crate::{
    agent::fixture::profile,
    http::tests::fake::{FakeRpcClient, HttpFixture, TestResponse},
    pool::{LanPoolError, PoolCommand},
    servers::rpc_client::ServerControl,
};

/// Records the calls that it receives.
#[derive(Default)]
struct FakeServerControl {
    calls: std::sync::Arc<Mutex<Vec<String>>>,
}

impl FakeServerControl {
    fn record(&self, line: String) {
        self.calls.lock().push(line);
    }
}

impl ServerControl for FakeServerControl {
    fn release_clients(&self) -> SendFuture<()> {
        Box::pin(async {})
    }

    fn resign(&self, _: bool) -> SendFuture<Result<(), RpcError>> {
        Box::pin(std::future::ready(Ok(())))
    }

    fn authorizer(&self, _secret: &Secret) -> SendFuture<Result<Arc<Authorizer>, RpcError>> {
        Box::pin(std::future::ready(Ok(Authorizer::unrestricted())))
    }

    fn wan_members(&self) -> Vec<PoolMember> {
        vec![PoolMember { profile: profile("n1", NodeRole::Server), status: MemberStatus::Alive }]
    }

    fn wan_join(&self, addrs: Vec<SocketAddr>) -> SendFuture<Result<usize, String>> {
        self.record(format!("wan join {addrs:?}"));
        Box::pin(async move { Ok(addrs.len()) })
    }

    fn wan_force_leave(&self, name: &str, prune: bool) -> SendFuture<Result<(), String>> {
        let prune = if prune { " prune" } else { "" };
        self.record(format!("wan force-leave {name}{prune}"));
        Box::pin(async { Ok(()) })
    }

    fn leave(&self) -> SendFuture<Result<(), String>> {
        self.record("leave".to_owned());
        Box::pin(async { Ok(()) })
    }

    fn force_leave(&self, node: &str, prune: bool) -> SendFuture<Result<bool, String>> {
        let prune = if prune { " prune" } else { "" };
        self.record(format!("force-leave {node}{prune}"));
        let in_wan = node != "nobody";
        Box::pin(async move { Ok(in_wan) })
    }

    fn stats(&self) -> Vec<(&'static str, String, String)> {
        vec![("raft", "term".to_owned(), "3".to_owned())]
    }
}

fn client() -> FakeRpcClient {
    FakeRpcClient::answering(Err(RpcError::NoLeader))
}

fn json(got: &TestResponse) -> Value {
    serde_json::from_str(&got.body).unwrap()
}

#[tokio::test]
async fn members_match_consul() {
    let rig = HttpFixture::start(client());
    rig.pool.publish(vec![
        PoolMember { profile: profile("c1", NodeRole::Client), status: MemberStatus::Failed },
        PoolMember { profile: profile("n1", NodeRole::Server), status: MemberStatus::Alive },
    ]);
    let members = json(&rig.client.get("/v1/agent/members").await);
    assert_eq!(members[0]["Status"], 4);
    assert_eq!(members[0]["Tags"]["role"], "node");
    expect_test::expect![[r#"{"Name":"n1","Addr":"127.0.0.1","Port":8301,"Tags":{"acls":"0","build":"1.14.0:","causeway_version":"0.1.0","dc":"dc1","expect":"3","id":"00000000-0000-0000-0000-000000000007","port":"8300","raft_vsn":"3","role":"consul","segment":"","vsn":"2","vsn_max":"3","vsn_min":"2","wan_join_port":"8302"},"Status":1,"ProtocolMin":1,"ProtocolMax":5,"ProtocolCur":2,"DelegateMin":2,"DelegateMax":5,"DelegateCur":4}"#]].assert_eq(&members[1].to_string());
    let wan = json(&rig.client.get("/v1/agent/members?wan").await);
    assert_eq!(wan, json!([]));
}

#[tokio::test]
async fn members_are_those_of_the_requested_segment() {
    let rig = HttpFixture::start(client());
    let client = profile("c1", NodeRole::Client).in_segment("alpha");
    rig.pool.publish(vec![PoolMember { profile: client, status: MemberStatus::Alive }]);
    for query in ["", "?segment", "?segment=_all"] {
        let members = json(&rig.client.get(&format!("/v1/agent/members{query}")).await);
        assert_eq!(members[0]["Tags"]["segment"], "alpha", "{query}");
    }
    let refused = rig.client.get("/v1/agent/members?segment=beta").await;
    assert_eq!(refused.status, 400);
    assert!(refused.body.contains("this agent is not in LAN segment \"beta\""), "{}", refused.body);
}

#[tokio::test]
async fn members_can_be_filtered() {
    let rig = HttpFixture::start(client().with_server(FakeServerControl::default()));
    rig.pool.publish(vec![
        PoolMember { profile: profile("c1", NodeRole::Client), status: MemberStatus::Failed },
        PoolMember { profile: profile("n1", NodeRole::Server), status: MemberStatus::Alive },
    ]);
    let members = json(&rig.client.get("/v1/agent/members?filter=Tags.role+==+consul").await);
    assert_eq!((&members[0]["Name"], members.as_array().unwrap().len()), (&json!("n1"), 1));
    assert_eq!(rig.client.get("/v1/agent/members?wan&filter=Name+==+x").await.body, "[]");
    assert_eq!(rig.client.get("/v1/agent/members?filter=Name+=").await.status, 400);
}

#[tokio::test]
async fn members_of_the_wan_are_named_with_their_datacenter() {
    let rig = HttpFixture::start(client().with_server(FakeServerControl::default()));
    let wan = json(&rig.client.get("/v1/agent/members?wan=1").await);
    assert_eq!(wan[0]["Name"], "n1.dc1");
}

#[tokio::test]
async fn self_has_configuration_member_and_stats() {
    let rig = HttpFixture::start(client().with_server(FakeServerControl::default()));
    let agent = json(&rig.client.get("/v1/agent/self").await);
    assert_eq!(agent["Config"]["Datacenter"], "dc1");
    assert_eq!(agent["Config"]["Server"], true);
    assert_eq!(agent["Member"]["Name"], "n1");
    assert_eq!(agent["Stats"]["raft"]["term"], "3");
    assert_eq!(agent["Stats"]["agent"]["sync_last"], "never");
    assert_eq!(agent["Stats"]["agent"]["sync_pending"], "1", "the node itself");
    assert_eq!(agent["Stats"]["serf_lan"]["encrypted"], "false");
    assert_eq!(agent["DebugConfig"]["NodeName"], "n1");
    assert_eq!(agent["Config"]["Version"], CONSUL_VERSION);
    assert_eq!(agent["Config"]["CausewayVersion"], "0.1.0");
    let sections = agent.as_object().unwrap().keys().map(String::as_str).collect::<Vec<_>>();
    assert_eq!(sections, ["Config", "DebugConfig", "Coord", "Member", "Stats", "Meta"]);
}

#[test]
fn only_server_has_the_bootstrap_tag() {
    let mut me = profile("n1", NodeRole::Server);
    assert_eq!(tags(&me).get("bootstrap"), None);
    me.tags.insert("expect".to_owned(), "1".to_owned());
    assert_eq!(tags(&me).get("bootstrap"), Some(&"1".into()));
}

#[tokio::test]
async fn host_metrics_and_version_answer() {
    let rig = HttpFixture::start(client());
    let version = json(&rig.client.get("/v1/agent/version").await);
    let expected =
        r#"{"SHA":"abc","BuildDate":"2026-11-21T04:00:00Z","HumanVersion":"0.1.0","FIPS":""}"#;
    assert_eq!(version.to_string(), expected);
    let host = json(&rig.client.get("/v1/agent/host").await);
    assert!(host["Memory"]["total"].as_u64().unwrap() > 0, "{host}");
    let metrics = json(&rig.client.get("/v1/agent/metrics").await);
    assert!(metrics["Gauges"].is_array(), "{metrics}");
    let text = rig.client.get("/v1/agent/metrics?format=prometheus").await;
    assert_eq!(text.header("content-type"), "text/plain; version=0.0.4; charset=utf-8");
}

#[tokio::test]
async fn metrics_format_depends_on_the_accept_header() {
    let rig = HttpFixture::start(client());
    let prometheus = "text/plain; version=0.0.4; charset=utf-8";
    let json = "application/json";
    for (accepted, format) in [
        ("application/openmetrics-text;version=1.0.0,text/plain;version=0.0.4;q=0.5", prometheus),
        ("text/plain;version=0.0.4;q=1,*/*;q=0.1", prometheus),
        ("text/plain", json),
        ("application/json", json),
        ("*/*", json),
    ] {
        let got = rig.client.send("GET", "/v1/agent/metrics", &[("Accept", accepted)], "").await;
        assert_eq!(got.header("content-type"), format, "{accepted}");
    }
}

#[tokio::test]
async fn join_error_is_returned_to_the_client() {
    let mut rig = HttpFixture::start(client());
    let answer = async {
        let Some(PoolCommand::Join { addrs, done }) = rig.commands.recv().await else { panic!() };
        done.send(Err(LanPoolError::Join("Failed to join x".to_owned()))).unwrap();
        addrs
    };
    let (got, addrs) =
        tokio::join!(rig.client.send("PUT", "/v1/agent/join/10.0.0.1:9", &[], ""), answer);
    assert_eq!((got.status, got.body.as_str()), (500, "Failed to join x"));
    assert_eq!(addrs, ["10.0.0.1:9"]);
    let got = rig.client.send("PUT", "/v1/agent/join/10.0.0.1?wan=1", &[], "").await;
    assert_eq!(got.body, "Must be a server to join WAN cluster");
}

#[tokio::test]
async fn wan_join_calls_the_server() {
    let server = FakeServerControl::default();
    let log = server.calls.clone();
    let rig = HttpFixture::start(client().with_server(server));
    let got = rig.client.send("PUT", "/v1/agent/join/10.0.0.1?wan=1", &[], "").await;
    assert_eq!((got.status, got.body.as_str()), (200, ""));
    let got = rig.client.send("PUT", "/v1/agent/force-leave/n2.dc2?wan", &[], "").await;
    assert_eq!(got.status, 200);
    let path = "/v1/agent/force-leave/n2.dc2?wan=1&prune";
    assert_eq!(rig.client.send("PUT", path, &[], "").await.status, 200);
    let expected =
        ["wan join [10.0.0.1:8302]", "wan force-leave n2.dc2", "wan force-leave n2.dc2 prune"];
    assert_eq!(*log.lock(), expected);
}

#[tokio::test]
async fn force_leave_applies_to_both_pools() {
    let server = FakeServerControl::default();
    let log = server.calls.clone();
    let mut rig = HttpFixture::start(client().with_server(server));
    let unknown = |name: &str| Err(LanPoolError::NoMember { name: name.to_owned() });
    for (path, expected, in_lan, answer) in [
        ("n2?prune", ("n2", true), Ok(()), (200, "")),
        ("n2.dc1", ("n2", false), Ok(()), (200, "")),
        ("n2.dc2", ("n2.dc2", false), Ok(()), (200, "")),
        ("n3.dc1", ("n3", false), unknown("n3"), (200, "")),
        (
            "nobody.dc1",
            ("nobody", false),
            unknown("nobody"),
            (500, "agent: No node found with name 'nobody.dc1'"),
        ),
    ] {
        let pool = async {
            let Some(PoolCommand::ForceLeave { name, prune, done }) = rig.commands.recv().await
            else {
                panic!()
            };
            done.send(in_lan).unwrap();
            (name, prune)
        };
        let path = format!("/v1/agent/force-leave/{path}");
        let (got, (name, prune)) = tokio::join!(rig.client.send("PUT", &path, &[], ""), pool);
        assert_eq!((got.status, got.body.as_str()), answer, "{path}");
        assert_eq!((name.as_str(), prune), expected, "{path}");
    }
    let expected =
        ["n2 prune", "n2", "n2.dc2", "n3", "nobody"].map(|it| format!("force-leave {it}"));
    assert_eq!(*log.lock(), expected);
}

#[test]
fn node_name_may_include_the_datacenter() {
    let dc = "dc1".parse().unwrap();
    let member = |name| PoolMember {
        profile: profile(name, NodeRole::Server),
        status: MemberStatus::Failed,
    };
    let members = [member("n1"), member("web.dc1")];
    for (given, node) in [
        ("n1", "n1"),
        ("n1.dc1", "n1"),
        ("web.dc1", "web.dc1"),
        ("n1.dc2", "n1.dc2"),
        ("dc1", "dc1"),
    ] {
        assert_eq!(node_name(given, &dc, &members), node);
    }
}

#[tokio::test]
async fn leave_informs_servers_then_pool_then_stops() {
    let server = FakeServerControl::default();
    let log = server.calls.clone();
    let mut rig = HttpFixture::start(client().with_server(server));
    let answer = async {
        let Some(PoolCommand::Leave { done }) = rig.commands.recv().await else { panic!() };
        assert_eq!(*log.lock(), ["leave"]);
        done.send(()).unwrap();
    };
    let (got, ()) = tokio::join!(rig.client.send("PUT", "/v1/agent/leave", &[], ""), answer);
    assert_eq!(got.status, 200);
    rig.server.await.unwrap();
}

#[tokio::test]
async fn leaving_agent_answers_until_drained() {
    let drain = Duration::from_millis(300);
    let mut rig = HttpFixture::draining(client().with_server(FakeServerControl::default()), drain);
    let began = Instant::now();
    let answer = async {
        let Some(PoolCommand::Leave { done }) = rig.commands.recv().await else { panic!() };
        done.send(()).unwrap();
        assert_eq!(rig.client.get("/v1/agent/version").await.status, 200);
    };
    let (got, ()) = tokio::join!(rig.client.send("PUT", "/v1/agent/leave", &[], ""), answer);
    assert_eq!(got.status, 200);
    assert!(began.elapsed() >= drain);
    rig.server.await.unwrap();
}
