//! A deny holds when a token is deleted or a datacenter is rebuilt, and names stay hidden.

use std::fs;

use hyper::Method;
use serde_json::{Value, json};
use tests::harness::{
    agent::AgentProcess,
    cluster::{Cluster, DatacenterSpec},
    timeouts, until,
};
use tokio::net::TcpStream;

use crate::mesh::{
    envoy::fixture::{add_service, with_sidecar},
    pairs::{Pair, test_all_pairs},
    proxies::fixture::{EchoClient, EchoService, at, register, set_intention},
};

/// Starts datacenters with one server each. Requests without a token may do everything.
async fn start(datacenters: &[&'static str], has_acls: bool) -> Cluster {
    let spec = |dc: &&'static str| DatacenterSpec { dc, servers: 1, clients: 0 };
    let mut cluster = Cluster::plan(&Vec::from_iter(datacenters.iter().map(spec)));
    let root = uuid::Uuid::new_v4().to_string();
    let tokens = json!({ "initial_management": root, "default": root, "replication": root });
    let acl = json!({
        "enabled": has_acls, "default_policy": "deny", "enable_token_replication": true,
        "enable_mesh_gateway_policy": true, "tokens": tokens,
    });
    for agent in &mut cluster.agents {
        agent.configure(json!({
            "primary_datacenter": "dc1", "acl": acl, "default_intention_policy": "allow", "ports": { "grpc": 8502 },
        }));
    }
    cluster.launch().await;
    cluster
}

async fn create(agent: &AgentProcess, kind: &str, record: Value) -> Value {
    let created = agent.client().put(&format!("/v1/acl/{kind}"), record.to_string()).await.unwrap();
    created.ok().unwrap();
    serde_json::from_slice(&created.body).unwrap()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn mesh_gateways_need_a_permission_of_their_own_at_agents_and_servers() {
    let cluster = start(&["dc1"], true).await;
    let agent = &cluster.agents[0];
    let rules = r#"mesh = "write""#;
    create(agent, "policy", json!({ "Name": "mesh", "Rules": rules })).await;
    let service = json!({ "Kind": "mesh-gateway", "Name": "web", "Port": 1 });
    let in_catalog = json!({ "Node": agent.name, "SkipNodeUpdate": true, "Address": agent.host,
        "Service": { "Kind": "mesh-gateway", "Service": "web", "ID": "other", "Port": 2 } });
    for (policies, expected) in [(json!([]), 403), (json!([{ "Name": "mesh" }]), 200)] {
        let token =
            json!({ "ServiceIdentities": [{ "ServiceName": "web" }], "Policies": policies });
        let token = create(agent, "token", token).await;
        let headers = [("x-consul-token", token["SecretID"].as_str().unwrap())];
        for (path, body) in
            [("/v1/agent/service/register", &service), ("/v1/catalog/register", &in_catalog)]
        {
            let answer = agent
                .client()
                .send_with(Method::PUT, path, &headers, body.to_string())
                .await
                .unwrap();
            assert_eq!(answer.status, expected, "{path}: {}", answer.text());
        }
    }
}

test_all_pairs!(sidecar_without_a_valid_token_closes_its_port_until_it_has_another_one);
async fn sidecar_without_a_valid_token_closes_its_port_until_it_has_another_one(pair: Pair) {
    let cluster = start(&["dc1"], true).await;
    let agent = &cluster.agents[0];
    let file = agent.dir.join("token");
    let new_token = async || {
        let identity = json!({ "ServiceIdentities": [{ "ServiceName": "db" }] });
        let token = create(agent, "token", identity).await;
        fs::write(&file, token["SecretID"].as_str().unwrap()).unwrap();
        token["AccessorID"].as_str().unwrap().to_owned()
    };
    let accessor = new_token().await;
    let _db = EchoService::start(at(agent, 7000), "db").await;
    register(agent, with_sidecar(agent, "db", "db", 7000, &[])).await;
    let proxy = json!({ "DestinationServiceName": "web", "DestinationServiceID": "db" });
    register(
        agent,
        json!({ "Kind": "connect-proxy", "Name": "impostor", "Port": 7005, "Proxy": proxy }),
    )
    .await;
    let flags = format!("db -token-file={}", file.display());
    let _sidecar = pair.destination.sidecar(agent, &flags).await;
    add_service(agent, "shop", "shop", 7010, &[("db", 9191)]).await;
    let _shop = pair.source.sidecar(agent, "shop").await;
    let db = at(agent, 9191);
    let open = EchoClient::reach(db, "db").await;

    assert_eq!(agent.run(&["acl", "token", "delete", "-accessor-id", &accessor]).0, Some(0));
    // Otherwise, the token of an Envoy is only checked every ten seconds.
    if pair.destination.is_envoy() {
        set_intention(agent, "other", "db", "deny").await;
    }
    open.assert_closed().await;
    until(timeouts::CHANGE, "the port is closed", async || {
        TcpStream::connect(at(agent, 7001)).await.err().ok_or("open".to_owned())
    })
    .await;
    new_token().await;
    EchoClient::reach(db, "db").await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn rebuilt_datacenter_does_not_claim_that_there_are_no_intentions() {
    let mut cluster = start(&["dc1", "dc2"], false).await;
    set_intention(&cluster.agents[0], "web", "db", "deny").await;
    let check = ["intention", "check", "web", "db"];
    let is_denied = async |agent: &AgentProcess| {
        let (code, _, error) = agent.run(&check);
        (code == Some(1)).then_some(()).ok_or(error)
    };
    until(timeouts::CHANGE, "dc2 has the deny", async || is_denied(&cluster.agents[1]).await).await;
    cluster.agents.iter_mut().for_each(AgentProcess::kill);
    fs::remove_dir_all(cluster.agents[1].data_dir().join("raft")).unwrap();
    cluster.run(1).await;
    cluster.leader("dc2", None).await;
    assert_eq!(cluster.agents[1].run(&check).0, Some(2));
    cluster.run(0).await;
    until(timeouts::RECOVERY, "dc2 has it again", async || is_denied(&cluster.agents[1]).await)
        .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_rebuilt_primary_gets_back_its_intentions_and_its_policies_together() {
    let mut cluster = start(&["dc1", "dc2"], true).await;
    set_intention(&cluster.agents[0], "web", "db", "deny").await;
    create(&cluster.agents[0], "policy", json!({ "Name": "kept" })).await;
    let has_both = async |agent: &AgentProcess| {
        for path in ["/v1/config/service-intentions/db", "/v1/acl/policy/name/kept"] {
            agent.client().json(path).await.map_err(|error| format!("{path}: {error:#}"))?;
        }
        Ok(())
    };
    until(timeouts::RECOVERY, "dc2 has both", async || has_both(&cluster.agents[1]).await).await;
    cluster.agents.iter_mut().for_each(AgentProcess::kill);
    fs::remove_dir_all(cluster.agents[0].data_dir().join("raft")).unwrap();
    cluster.run(0).await;
    cluster.leader("dc1", None).await;
    cluster.run(1).await;
    until(timeouts::CHANGE, "dc1 has both", async || has_both(&cluster.agents[0]).await).await;
    let log = fs::read_to_string(cluster.agents[0].log_path()).unwrap();
    for table in ["ACL records", "config entries"] {
        assert!(
            log.matches(&format!("lost {table} restored")).count() <= 1,
            "{table} needed two attempts"
        );
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn timeline_and_drains_name_only_services_that_the_token_may_read() {
    let cluster = start(&["dc1", "dc2"], true).await;
    let agent = &cluster.agents[0];
    let client = cluster.agents[0].client();
    register(&cluster.agents[1], json!({ "Name": "secret-project", "Port": 1 })).await;
    let rules = r#"service_prefix "" { policy = "deny" } operator = "read""#;
    create(agent, "policy", json!({ "Name": "operator", "Rules": rules })).await;
    let token = create(agent, "token", json!({ "Policies": [{ "Name": "operator" }] })).await;
    until(timeouts::RECOVERY, "the drain starts", async || {
        let path = "/v1/federation/drain/dc2?expires=1h&override=nowhere:secret-project";
        client.put(path, "").await.unwrap().ok().map(drop).map_err(|error| format!("{error:#}"))
    })
    .await;
    for path in ["timeline", "drain"] {
        let path = format!("/v1/federation/{path}");
        until(timeouts::CHANGE, &path, async || {
            let text = client.get(&path).await.unwrap().text();
            text.contains("secret-project").then_some(()).ok_or(text)
        })
        .await;
        let path = format!("{path}?token={}", token["SecretID"].as_str().unwrap());
        let text = client.get(&path).await.unwrap().text();
        assert!(text.contains("(hidden)") && !text.contains("secret-project"), "{path}: {text}");
    }
}
