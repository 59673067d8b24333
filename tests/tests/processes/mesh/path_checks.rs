//! Path checks with real sidecars and mesh gateways: only the port that a caller would use decides.

use std::collections::BTreeSet;

use serde_json::json;
use tests::harness::{agent::AgentProcess, timeouts, until};

use crate::mesh::{
    envoy::fixture::{Envoy, add_service, plan, with_sidecar},
    proxies::fixture::{EchoService, ProxyProcess, at, register},
};

/// Services with their ports. Each is named after the gateway mode with which its caller reaches it.
const SERVICES: [(&str, u16); 3] = [("none", 7000), ("local", 7002), ("remote", 7004)];

const GATEWAY_PORT: u16 = 8443;

/// Registers the services and a mesh gateway. All of them count as healthy, whether they run or not.
async fn register_services(agent: &AgentProcess) {
    for (name, port) in SERVICES {
        add_service(agent, name, name, port, &[]).await;
    }
    let gateway = json!({ "Kind": "mesh-gateway", "Name": "gateway", "Address": agent.host, "Port": GATEWAY_PORT });
    register(agent, gateway).await;
}

async fn register_caller(agent: &AgentProcess) {
    let upstreams: Vec<_> = SERVICES.iter().map(|(name, _)| *name).zip(9191_u16..).collect();
    let mut web = with_sidecar(agent, "web", "web", 7010, &upstreams);
    for (index, (mode, _)) in SERVICES.into_iter().enumerate() {
        let upstream = &mut web["Connect"]["SidecarService"]["Proxy"]["Upstreams"][index];
        upstream["MeshGateway"] = json!({ "Mode": mode });
    }
    register(agent, web).await;
}

/// Waits until all paths from dc1 are tested, and exactly these services have a finding that contains the given text.
async fn expect_findings(agent: &AgentProcess, expected: &[(&str, String)]) {
    until(2 * timeouts::CHANGE, &format!("the failed paths are {expected:?}"), async || {
        let answer = agent.client().json("/v1/federation/readiness?dc=dc1").await;
        let answer = answer.map_err(|error| format!("{error:#}"))?;
        let report = &answer[0];
        let all = report["Findings"].as_array().unwrap();
        let findings: Vec<_> = all.iter().filter(|finding| finding["Rule"] == "path").collect();

        let subjects: BTreeSet<_> = findings.iter().map(|it| it["Subject"].as_str()).collect();
        let is_found = |(service, text): &(&str, String)| {
            let mut own = findings.iter().filter(|finding| finding["Subject"] == *service);
            own.any(|it| {
                it["Answer"] == "no" && it["Text"].as_str().unwrap().contains(text.as_str())
            })
        };
        let gaps = report["NotChecked"].to_string();
        let is_tested = !gaps.contains("paths from dc1") && !gaps.contains("callers in dc1");
        let is_met = is_tested && subjects.len() == expected.len() && expected.iter().all(is_found);
        is_met.then_some(()).ok_or(report.to_string())
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_path_is_a_finding_until_the_port_that_its_callers_use_opens() {
    let Some(envoy) = Envoy::find("newest") else { return };
    let mut cluster = plan(&["dc1", "dc2"]);
    for agent in &mut cluster.agents {
        agent.configure(json!({ "failover": { "min_healthy": 1 } }));
    }
    cluster.agents[0].configure(json!({ "path_checks": { "enabled": true } }));
    cluster.launch().await;
    cluster.wait_for_mirrors().await;
    let [dc1, dc2] = &cluster.agents[..] else { unreachable!() };
    register_caller(dc1).await;
    register_services(dc1).await;
    register_services(dc2).await;
    let refused = |agent: &AgentProcess, port| format!("{}: Connection refused", at(agent, port));

    // Only wrong ports are open: the applications, and the sidecars that callers reach through gateways.
    let direct_application = EchoService::start(at(dc2, 7000), "none").await;
    let _applications = [
        EchoService::start(at(dc2, 7002), "local").await,
        EchoService::start(at(dc2, 7004), "remote").await,
    ];
    let _sidecars = (
        ProxyProcess::start(dc2, "proxy -sidecar-for=local").await,
        envoy.start(dc2, 19000, "-sidecar-for=remote").await,
    );
    let direct = ("none", refused(dc2, 7001));
    let local = ("local", refused(dc1, GATEWAY_PORT));
    let remote = ("remote", refused(dc2, GATEWAY_PORT));
    expect_findings(dc2, &[direct, local.clone(), remote]).await;

    drop(direct_application);
    let _direct_sidecar = envoy.start(dc2, 19001, "-sidecar-for=none").await;
    let _remote_gateway = envoy.start(dc2, 19002, "-gateway=mesh -proxy-id=gateway").await;
    expect_findings(dc2, &[local]).await;

    let _local_gateway = ProxyProcess::start(dc1, "gateway -proxy-id=gateway").await;
    expect_findings(dc2, &[]).await;
}
