//! Sidecar proxies: intentions, changes of their registration, and failures around them.

pub(crate) mod fixture;

use std::collections::BTreeSet;

use serde_json::{Value, json};
use tests::harness::{agent::AgentProcess, cluster::Cluster, timeouts, until};

use self::fixture::{
    EchoClient, EchoService, ProxyProcess, at, put, register, set_intention, wait_for_metric,
};

/// Registers a service on the host of the agent, with a sidecar.
async fn register_with_sidecar(agent: &AgentProcess, name: &str, port: u16, upstreams: Value) {
    let host = agent.host.to_string();
    let sidecar = json!({
        "Check": { "TTL": "1h", "Status": "passing" },
        "Proxy": { "LocalServiceAddress": host, "Upstreams": upstreams },
    });
    let connect = json!({ "SidecarService": sidecar });
    register(agent, json!({ "Name": name, "Address": host, "Port": port, "Connect": connect }))
        .await;
}

async fn start_web(agent: &AgentProcess) -> ProxyProcess {
    ProxyProcess::start(agent, &format!("proxy -service=web -upstream=db:{}", at(agent, 9191)))
        .await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn sidecars_follow_registrations_and_intentions_and_report_their_usage() {
    let cluster = Cluster::start(&crate::dc1(1, 0)).await;
    let agent = &cluster.agents[0];
    let _service = EchoService::start(at(agent, 7000), "db").await;
    register_with_sidecar(agent, "db", 7000, json!([])).await;
    register_with_sidecar(agent, "web", 7002, json!([])).await;
    let metrics = at(agent, 9102);
    let _db =
        ProxyProcess::start(agent, &format!("proxy -sidecar-for=db -metrics-addr={metrics}")).await;
    let _web = ProxyProcess::start(agent, "proxy -sidecar-for=web -threads=2").await;

    let query = json!({ "Name": "any-db", "Service": { "Service": "db" } }).to_string();
    agent.client().post("/v1/query", query).await.unwrap().ok().unwrap();
    let upstream = |kind, name, port| {
        json!({
            "DestinationType": kind, "DestinationName": name,
            "LocalBindAddress": agent.host, "LocalBindPort": port,
        })
    };
    let upstreams =
        json!([upstream("service", "db", 9191), upstream("prepared_query", "any-db", 9192)]);
    register_with_sidecar(agent, "web", 7002, upstreams).await;
    EchoClient::reach(at(agent, 9192), "db").await.assert_echoes(1).await;
    let mut open = EchoClient::reach(at(agent, 9191), "db").await;
    open.assert_echoes(3_000_000).await;

    set_intention(agent, "other", "db", "deny").await;
    until(timeouts::CHANGE, "the open connection is reported", async || {
        let usage = agent.client().json("/v1/federation/mesh/usage").await.unwrap();
        let is_reported = |it: &Value| it["Service"] == "db" && it["OpenConnections"] == 1;
        usage.as_array().unwrap().iter().any(is_reported).then_some(()).ok_or(usage.to_string())
    })
    .await;
    open.assert_echoes(1).await;

    set_intention(agent, "web", "db", "deny").await;
    open.assert_closed().await;
    assert!(EchoClient::connect(at(agent, 9191)).await.is_err());
    wait_for_metric(metrics, "causeway_proxy_failures{service=\"db\",reason=\"denied\"}", 1.0)
        .await;
    set_intention(agent, "web", "db", "allow").await;
    EchoClient::reach(at(agent, 9191), "db").await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn no_connection_fails_while_instances_die_freeze_and_stop() {
    let cluster = Cluster::start(&crate::dc1(1, 0)).await;
    let (agent, upstream) = (&cluster.agents[0], at(&cluster.agents[0], 9191));
    let _web = start_web(agent).await;
    let (mut services, mut proxies, mut open) = (Vec::new(), Vec::new(), Vec::new());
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
    let (mut stopping, frozen) = (open.remove(3), open.remove(2));
    frozen.assert_closed().await;
    stopping.assert_echoes(1).await;
    drop(stopping);
    assert_eq!(proxies[3].exit_code().await, Some(0));
    assert_eq!(agent.client().get("/v1/agent/service/db-proxy-7006").await.unwrap().status, 404);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn proxies_continue_without_their_agent_and_follow_it_again() {
    let mut cluster = Cluster::start(&crate::dc1(1, 1)).await;
    let agent = &cluster.agents[1];
    let (allowed, denied) = (at(agent, 9191), at(agent, 9192));
    set_intention(agent, "other", "db", "deny").await;
    let _service = EchoService::start(at(agent, 7000), "db").await;
    let _db = ProxyProcess::in_front_of(agent, "db", 7000).await;
    let web = start_web(agent).await;
    let args = format!("proxy -service=other -upstream=db:{denied} -log-level=debug");
    let other = ProxyProcess::start(agent, &args).await;
    let mut open = EchoClient::reach(allowed, "db").await;
    // A proxy listens before it knows the instances of its upstreams.
    let denials = || other.log().matches("check the intentions").count();
    until(timeouts::CHANGE, "the other proxy reaches the proxy of db", async || {
        assert!(EchoClient::connect(denied).await.is_err());
        (denials() > 0).then_some(()).ok_or("no connection was denied".to_owned())
    })
    .await;

    cluster.agents[1].kill();
    web.wait_for_log("query to the agent failed", 1).await;
    open.assert_echoes(1).await;
    EchoClient::connect(allowed).await.unwrap().assert_echoes(1).await;
    let before = denials();
    assert!(EchoClient::connect(denied).await.is_err());
    other.wait_for_log("check the intentions", before + 1).await;

    cluster.run(1).await;
    set_intention(&cluster.agents[0], "other", "db", "allow").await;
    EchoClient::reach(denied, "db").await;
    open.assert_echoes(1).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn no_connection_fails_while_the_root_is_replaced() {
    let cluster = Cluster::start(&crate::dc1(1, 0)).await;
    let (agent, upstream) = (&cluster.agents[0], at(&cluster.agents[0], 9191));
    let _service = EchoService::start(at(agent, 7000), "db").await;
    let proxies = [ProxyProcess::in_front_of(agent, "db", 7000).await, start_web(agent).await];
    let mut open = EchoClient::reach(upstream, "db").await;
    put(agent, "/v1/federation/mesh/rotate-ca", Value::Null).await;
    // Each proxy loads its first certificates, the new root, and its new leaf.
    let count = |proxy: &ProxyProcess| proxy.log().matches("certificates loaded").count();
    until(timeouts::CHANGE, "both proxies have new certificates", async || {
        let counts = proxies.each_ref().map(count);
        for _ in 0..5 {
            EchoClient::connect(upstream).await.unwrap().assert_echoes(1).await;
        }
        counts.iter().all(|count| *count >= 3).then_some(()).ok_or(format!("{counts:?}"))
    })
    .await;
    open.assert_echoes(1).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn connections_are_limited_and_idle_ones_are_closed() {
    let cluster = Cluster::start(&crate::dc1(1, 0)).await;
    let (agent, upstream) = (&cluster.agents[0], at(&cluster.agents[0], 9191));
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
