//! `federation diagnose` tells working paths from the usual mistakes.

use std::net::TcpListener;

use serde_json::{Value, json};
use tests::harness::{
    agent::AgentProcess,
    cluster::{Cluster, DatacenterSpec},
    timeouts, until,
};

const DC1_CLIENT: usize = 2;
const DC2_SERVER: usize = 3;
const DC3_SERVER: usize = 4;

/// Returns the exit code and the tested paths.
fn diagnose(agent: &AgentProcess, addresses: &[&str]) -> (Option<i32>, Vec<Value>) {
    let (code, out, err) =
        agent.run(&[&["federation", "diagnose", "-format=json"], addresses].concat());
    let diagnosis: Value = serde_json::from_str(&out).unwrap_or_else(|_| panic!("{out}{err}"));
    (code, diagnosis["Paths"].as_array().unwrap().clone())
}

fn check(path: &Value, [udp, tcp, certificate]: [&str; 3], problem: &str) {
    let found = [&path["UDP"], &path["TCP"], &path["Certificate"]];
    assert_eq!(found, [udp, tcp, certificate], "{path}");
    assert!(path["Problems"].to_string().contains(problem), "{path}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn members_and_addresses_are_tested() {
    let one = |dc| DatacenterSpec { dc, servers: 1, clients: 0 };
    let dc1 = DatacenterSpec { dc: "dc1", servers: 2, clients: 1 };
    let mut cluster = Cluster::start(&[dc1, one("dc2"), one("dc3")]).await;
    let stranger = Cluster::start(&[one("dc9")]).await;
    // A busy machine can delay test packets until they count as lost.
    let paths = until(timeouts::RECOVERY, "no path has a problem", async || {
        match diagnose(&cluster.agents[DC1_CLIENT], &[]) {
            (Some(0), paths) if paths.len() == 3 => Ok(paths),
            other => Err(format!("{other:?}")),
        }
    })
    .await;
    check(&paths[0], ["ok", "open", "valid"], "[]");
    check(&paths[1], ["ok", "closed", "valid"], "[]");
    assert_eq!(paths[1]["Server"], "dc2-s1.dc2");
    assert!(paths[1]["ClockAheadMs"].is_i64() && paths[1]["RTTMs"].is_number(), "{}", paths[1]);

    cluster.agents[DC3_SERVER].kill();
    let only_tcp = TcpListener::bind((cluster.spare_host(1), 0)).unwrap();
    let addresses = [
        cluster.agents[DC2_SERVER].host.to_string(),
        only_tcp.local_addr().unwrap().to_string(),
        stranger.agents[0].host.to_string(),
        format!("{}:8300", cluster.agents[DC2_SERVER].host),
    ];
    let agent = &cluster.agents[DC1_CLIENT];
    let (code, paths) = diagnose(agent, &addresses.each_ref().map(String::as_str));
    assert_eq!((code, &paths[0]["Server"]), (Some(2), &json!("dc2-s1.dc2")));
    check(&paths[1], ["no response", "open", "unknown"], "Consul server");
    check(&paths[2], ["ok", "closed", "rejected"], "rejects its certificate");
    check(&paths[3], ["ok", "open", "unknown"], "not the WAN port");

    let (code, out, _) = agent.run(&["federation", "diagnose"]);
    assert_eq!(code, Some(2), "{out}");
    assert!(out.contains("  - dc3-s1.dc3: ") && out.contains("allow UDP port 8302"), "{out}");
}
