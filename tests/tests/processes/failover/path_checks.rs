//! Real agents connect to the instances that would take over. The simulation `signals` has what follows from their
//! results.

use std::net::SocketAddr;

use serde_json::json;
use tests::harness::{
    cluster::{Cluster, DatacenterSpec},
    timeouts, until,
};
use tokio::net::TcpListener;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_closed_port_at_the_wan_address_is_a_finding_until_it_opens() {
    let dc = |dc, clients| DatacenterSpec { dc, servers: 1, clients };
    let mut cluster = Cluster::plan(&[dc("dc1", 1), dc("dc2", 0)]);
    for agent in &mut cluster.agents {
        agent.configure(json!({ "failover": { "min_healthy": 1 }, "translate_wan_addrs": true }));
        if agent.name.starts_with("dc1") {
            agent.configure(json!({ "path_checks": { "enabled": true, "exclude": ["udp-*"] } }));
        }
    }
    cluster.launch().await;
    cluster.wait_for_mirrors().await;
    let wan = SocketAddr::new(cluster.spare_host(1), 7000);
    for (dc, name) in ["dc1", "dc2"].into_iter().flat_map(|dc| [(dc, "web"), (dc, "udp-logs")]) {
        let tagged = json!({ "wan": { "Address": wan.ip(), "Port": wan.port() } });
        let service = json!({ "Name": name, "Port": 7001, "TaggedAddresses": tagged });
        let client = cluster.agents[cluster.servers(dc)[0]].client();
        client.put("/v1/agent/service/register", service.to_string()).await.unwrap().ok().unwrap();
    }
    let agent = &cluster.agents[cluster.servers("dc2")[0]];
    let wait_for_readiness = async |is_expected: &dyn Fn(&str) -> bool| {
        until(2 * timeouts::CHANGE, "the readiness follows the path", async || {
            let (_, out, _) = agent.run(&["federation", "ready", "dc1"]);
            is_expected(&out).then_some(()).ok_or(out)
        })
        .await;
    };
    let failure =
        format!("callers in dc1 cannot reach its instances in dc2: {wan}: Connection refused");
    let untested = "1 of 2 paths from dc1, whether callers in dc2 can reach";
    wait_for_readiness(&|out| out.contains(&failure) && out.contains(untested)).await;
    let _listener = TcpListener::bind(wan).await.unwrap();
    wait_for_readiness(&|out| !out.contains("cannot reach") && out.contains(untested)).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn by_default_a_blocked_path_ends_the_hold_down() {
    let dc = |dc, clients| DatacenterSpec { dc, servers: 1, clients };
    let mut cluster = Cluster::plan(&[dc("dc1", 1), dc("dc2", 0)]);
    let failover = json!({ "min_healthy": 1, "hold_down": "1h" });
    for agent in &mut cluster.agents {
        agent.configure(json!({ "failover": failover, "translate_wan_addrs": true }));
    }
    cluster.launch().await;
    cluster.wait_for_mirrors().await;

    // The instances listen on their own address, but not on the one that other datacenters get.
    let host = cluster.spare_host(1);
    let _listener = TcpListener::bind((host, 7001)).await.unwrap();
    let server = |dc| &cluster.agents[cluster.servers(dc)[0]];
    let register = async |dc, status: &str| {
        let service = json!({
            "Name": "web", "Address": host, "Port": 7001,
            "TaggedAddresses": { "wan": { "Address": host, "Port": 7000 } },
            "Check": { "TTL": "1h", "Status": status },
        });
        let client = server(dc).client();
        client.put("/v1/agent/service/register", service.to_string()).await.unwrap().ok().unwrap();
    };
    let caller = cluster.agents[cluster.clients("dc1")[0]].client();
    let wait_until_served_by = async |dc: &str| {
        until(2 * timeouts::CHANGE, &format!("{dc} answers"), async || {
            let found = caller.get("/v1/health/service/web?passing").await.unwrap();
            let is_served = found.header("x-causeway-served-dc") == dc && found.text() != "[]";
            is_served.then_some(()).ok_or(found.text().to_owned())
        })
        .await;
    };
    let set_check = async |verb: &str| {
        let path = format!("/v1/agent/check/{verb}/service:web");
        server("dc1").client().put(&path, "").await.unwrap().ok().unwrap();
    };

    register("dc1", "passing").await;
    wait_until_served_by("dc1").await;
    register("dc2", "passing").await;
    set_check("fail").await;
    wait_until_served_by("dc2").await;
    server("dc1").wait_for_log("callers cannot reach the instances that would take over").await;
    wait_until_served_by("dc2").await;
    set_check("pass").await;
    wait_until_served_by("dc1").await;

    // The path stays in the checks, so that its repair is noticed.
    let _repaired = TcpListener::bind((host, 7000)).await.unwrap();
    server("dc1").wait_for_log("the path does not fail any more").await;
}
