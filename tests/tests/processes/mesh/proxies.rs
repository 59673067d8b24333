//! Sidecar proxies: intentions, changes of their registration, and failures around them.

pub(crate) mod fixture;

use std::collections::BTreeSet;

use serde_json::{Value, json};
use tests::harness::{agent::AgentProcess, client::Client, cluster::Cluster, timeouts, until};
use tokio::process::Command;

use self::fixture::{EchoClient, EchoService, ProxyProcess, at, put, register, set_intention};
use crate::mesh::{
    envoy::fixture::{add_service, call, expect, http_service, plan, set_entry, with_sidecar},
    pairs::{Pair, Proxy, test_all_pairs},
};

async fn start_web(agent: &AgentProcess) -> ProxyProcess {
    ProxyProcess::start(agent, &format!("proxy -service=web -upstream=db:{}", at(agent, 9191)))
        .await
}

test_all_pairs!(sidecars_follow_registrations_and_intentions_and_report_their_usage);
async fn sidecars_follow_registrations_and_intentions_and_report_their_usage(pair: Pair) {
    let mut cluster = plan(&["dc1"]);
    cluster.launch().await;
    let agent = &cluster.agents[0];
    let _service = EchoService::start(at(agent, 7000), "db").await;
    add_service(agent, "db", "db", 7000, &[]).await;
    add_service(agent, "web", "web", 7002, &[]).await;
    if pair.destination.is_envoy() {
        // Any deny closes the connections that only the default policy allows.
        set_intention(agent, "web", "db", "allow").await;
    }
    let db = pair.destination.sidecar(agent, "db").await;
    let _web = pair.source.sidecar(agent, "web").await;

    let query = json!({ "Name": "any-db", "Service": { "Service": "db" } }).to_string();
    agent.client().post("/v1/query", query).await.unwrap().ok().unwrap();
    let mut web = with_sidecar(agent, "web", "web", 7002, &[("any-db", 9192), ("db", 9191)]);
    web["Connect"]["SidecarService"]["Proxy"]["Upstreams"][0]["DestinationType"] =
        "prepared_query".into();
    register(agent, web).await;
    EchoClient::reach(at(agent, 9192), "db").await.assert_echoes(1).await;
    let mut open = EchoClient::reach(at(agent, 9191), "db").await;
    open.assert_echoes(3_000_000).await;

    set_intention(agent, "other", "db", "deny").await;
    until(timeouts::CHANGE, "the open connection is reported", async || {
        if pair.destination.is_envoy() {
            // Envoy 1.36 only reports while new connections arrive.
            EchoClient::connect(at(agent, 9191)).await?;
        }
        let usage = agent.client().json("/v1/federation/mesh/usage").await.unwrap();
        let is_reported = |it: &Value| it["Service"] == "db" && it["OpenConnections"] == 1;
        usage.as_array().unwrap().iter().any(is_reported).then_some(()).ok_or(usage.to_string())
    })
    .await;
    open.assert_echoes(1).await;

    set_intention(agent, "web", "db", "deny").await;
    open.assert_closed().await;
    db.wait_for_denial("db", at(agent, 9191)).await;
    set_intention(agent, "web", "db", "allow").await;
    EchoClient::reach(at(agent, 9191), "db").await;
}

test_all_pairs!(both_sidecars_report_the_errors_of_a_service);
async fn both_sidecars_report_the_errors_of_a_service(pair: Pair) {
    let mut cluster = plan(&["dc1"]);
    cluster.launch().await;
    let agent = &cluster.agents[0];
    let fail = async |stream: tokio::net::TcpStream| {
        let respond = hyper::service::service_fn(async |_| {
            hyper::Response::builder().status(500).body(String::new())
        });
        hyper::server::conn::http1::Builder::new()
            .serve_connection(hyper_util::rt::TokioIo::new(stream), respond)
            .await
    };
    let _service = fixture::serve(at(agent, 7000), fail).await;
    fixture::put(
        agent,
        "/v1/config",
        json!({ "Kind": "service-defaults", "Name": "db", "Protocol": "http" }),
    )
    .await;
    add_service(agent, "db", "db", 7000, &[]).await;
    add_service(agent, "web", "web", 7002, &[("db", 9191)]).await;
    let _db = pair.destination.sidecar(agent, "db").await;
    let _web = pair.source.sidecar(agent, "web").await;
    let caller = tests::harness::client::Client::new(at(agent, 9191));
    until(timeouts::CHANGE, "the callers and the instances report errors", async || {
        for _ in 0..10 {
            caller.get("/").await.map_err(|error| error.to_string())?;
        }
        let answer =
            agent.client().json("/v1/federation/failover/errors?service=DB").await.unwrap();
        let mostly_fails =
            |it: &&Value| it["Errors"].as_u64().unwrap() * 2 > it["Requests"].as_u64().unwrap();
        (answer["Rates"].as_array().unwrap().iter().filter(mostly_fails).count() == 2)
            .then_some(())
            .ok_or(answer.to_string())
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn no_connection_fails_while_instances_die_freeze_and_stop() {
    let cluster = Cluster::start(&crate::dc1(1, 0)).await;
    let agent = &cluster.agents[0];
    let upstream = at(&cluster.agents[0], 9191);
    let _web = start_web(agent).await;
    let mut services = Vec::new();
    let mut proxies = Vec::new();
    let mut open = Vec::new();
    for (name, port) in ["a", "b", "c", "d", "e"].into_iter().zip((7000..).step_by(2)) {
        services.push(EchoService::start(at(agent, port), name).await);
        proxies.push(ProxyProcess::in_front_of(agent, "db", port).await);
        open.push(EchoClient::reach(upstream, name).await);
    }
    // The agent still lists a, b and c as healthy.
    drop(services.remove(0));
    proxies[1].signal("KILL");
    proxies[2].signal("STOP");
    proxies[3].signal("TERM");
    proxies[3].wait_for_log("proxy stopping", 1).await;
    let mut names = BTreeSet::new();
    for _ in 0..20 {
        names.insert(EchoClient::connect(upstream).await.unwrap().name);
    }
    assert_eq!(names, ["e".to_owned()].into());

    put(agent, "/v1/agent/service/deregister/db-proxy-7004", Value::Null).await;
    let mut stopping = open.remove(3);
    let frozen = open.remove(2);
    frozen.assert_closed().await;
    stopping.assert_echoes(1).await;
    drop(stopping);
    assert_eq!(proxies[3].exit_code().await, Some(0));
    assert_eq!(agent.client().get("/v1/agent/service/db-proxy-7006").await.unwrap().status, 404);
}

test_all_pairs!(proxies_continue_without_their_agent_and_follow_it_again);
async fn proxies_continue_without_their_agent_and_follow_it_again(pair: Pair) {
    let mut cluster = Cluster::plan(&crate::dc1(1, 1));
    cluster.agents[1].configure(json!({ "ports": { "dns": -1, "grpc": 8502 } }));
    cluster.launch().await;
    let agent = &cluster.agents[1];
    let allowed = at(agent, 9191);
    let denied = at(agent, 9192);
    set_intention(agent, "other", "db", "deny").await;
    set_intention(agent, "web", "db", "allow").await;
    let _service = EchoService::start(at(agent, 7000), "db").await;
    add_service(agent, "db", "db", 7000, &[]).await;
    add_service(agent, "web", "web", 7010, &[("db", 9191)]).await;
    add_service(agent, "other", "other", 7012, &[("db", 9192)]).await;
    let db = pair.destination.sidecar(agent, "db").await;
    let web = pair.source.sidecar(agent, "web").await;
    let _other = pair.source.sidecar(agent, "other").await;
    let mut open = EchoClient::reach(allowed, "db").await;
    // A proxy listens before it knows the instances of its upstreams.
    db.wait_for_denial("db", denied).await;

    cluster.agents[1].kill();
    web.wait_for_disconnection().await;
    open.assert_echoes(1).await;
    EchoClient::connect(allowed).await.unwrap().assert_echoes(1).await;
    db.wait_for_denial("db", denied).await;

    cluster.run(1).await;
    set_intention(&cluster.agents[0], "other", "db", "allow").await;
    EchoClient::reach(denied, "db").await;
    open.assert_echoes(1).await;
}

/// Waits until the public port of a proxy presents a leaf of its agent that is not among the known ones, and
/// adds that. Checks the traffic meanwhile.
async fn wait_for_new_leaf(
    agent: &AgentProcess,
    (service, port): (&str, u16),
    known: &mut BTreeSet<String>,
    check_traffic: impl AsyncFn(),
) {
    let path = format!("/v1/agent/connect/ca/leaf/{service}");
    let url = format!("https://{}/", at(agent, port));
    let leaf = until(2 * timeouts::CHANGE, &format!("{service} has a new leaf"), async || {
        for _ in 0..5 {
            check_traffic().await;
        }
        let issued = agent.client().json(&path).await.map_err(|error| error.to_string())?;
        let pem = issued["CertPEM"].as_str().unwrap();
        let leaf = pem.split_once("-----END").unwrap().0.to_owned();
        let args = ["-sk", "-m", "5", "--noproxy", "*", "-w", "%{certs}", &url];
        let output = Command::new("curl").args(args).output().await.unwrap();
        let presented = String::from_utf8(output.stdout).unwrap();
        (!known.contains(&leaf) && presented.contains(&leaf)).then_some(leaf).ok_or(presented)
    })
    .await;
    known.insert(leaf);
}

test_all_pairs!(no_request_fails_while_the_server_restarts_and_the_root_is_replaced);
async fn no_request_fails_while_the_server_restarts_and_the_root_is_replaced(pair: Pair) {
    let mut cluster = plan(&["dc1"]);
    cluster.launch().await;
    let agent = &cluster.agents[0];
    let _api = http_service(at(agent, 7000), "api").await;
    let _db = EchoService::start(at(agent, 7002), "db").await;
    // Envoy ends a handshake if its service does not listen.
    let _web = EchoService::start(at(agent, 7010), "web").await;
    set_entry(agent, "service-defaults", "api", json!({ "Protocol": "http" })).await;
    add_service(agent, "api", "api", 7000, &[]).await;
    add_service(agent, "db", "db", 7002, &[]).await;
    add_service(agent, "web", "web", 7010, &[("api", 9191), ("db", 9192)]).await;
    let proxies = [
        pair.destination.sidecar(agent, "api").await,
        pair.destination.sidecar(agent, "db").await,
        pair.source.sidecar(agent, "web").await,
    ];
    let api = Client::new(at(agent, 9191));
    let db = at(agent, 9192);
    expect(&api, "GET /", "200").await;
    let mut open = EchoClient::reach(db, "db").await;
    let assert_served = async || {
        assert_eq!(call(&api, "GET /").await, "200 api /");
        EchoClient::connect(db).await.unwrap().assert_echoes(1).await;
    };
    let mut leaves = BTreeSet::new();
    let mut wait_for_leaves = async |agent: &AgentProcess| {
        for sidecar in [("api", 7001), ("db", 7003), ("web", 7011)] {
            wait_for_new_leaf(agent, sidecar, &mut leaves, &assert_served).await;
        }
    };
    wait_for_leaves(agent).await;

    cluster.agents[0].kill();
    assert_served().await;
    cluster.run(0).await;
    wait_for_leaves(&cluster.agents[0]).await;
    cluster.ready().await;
    put(&cluster.agents[0], "/v1/federation/mesh/rotate-ca", Value::Null).await;
    wait_for_leaves(&cluster.agents[0]).await;
    open.assert_echoes(100).await;
    assert_served().await;
    for envoy in proxies.iter().filter_map(Proxy::envoy) {
        assert_eq!(envoy.stat("manager.(cluster%7Clistener)_(modified%7Cremoved)").await, 0);
        envoy.assert_nothing_rejected().await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn connections_are_limited_and_idle_ones_are_closed() {
    let cluster = Cluster::start(&crate::dc1(1, 0)).await;
    let agent = &cluster.agents[0];
    let upstream = at(&cluster.agents[0], 9191);
    let _service = EchoService::start(at(agent, 7000), "db").await;
    let _db = ProxyProcess::in_front_of(agent, "db", 7000).await;
    let args = format!("proxy -service=web -upstream=db:{upstream}");
    let limited = ProxyProcess::start(agent, &format!("{args} -max-connections=1")).await;
    let _open = EchoClient::reach(upstream, "db").await;
    assert!(EchoClient::connect(upstream).await.is_err());
    let words: Vec<&str> = ["connect"].into_iter().chain(args.split(' ')).collect();
    let (code, _, error) = agent.run(&words);
    assert!(code == Some(1) && error.contains(&format!("cannot listen on {upstream}")), "{error}");
    drop(limited);
    let _impatient = ProxyProcess::start(agent, &format!("{args} -idle-timeout=500ms")).await;
    EchoClient::reach(upstream, "db").await.assert_closed().await;
}
