//! A partition of one datacenter: five servers and three client agents on separate hosts, connected
//! by two switches with a trunk between them.
//!
//! Without network namespaces, which require root and `ip`, the test uses a relay instead;
//! `NAMESPACES=required` makes it fail.

use std::collections::BTreeSet;

use serde_json::json;
use tests::{
    harness::{cluster::Cluster, dns::DnsClient, namespaces::Namespaces, timeouts, until},
    workload::Workload,
};

use crate::{
    agent::disconnected::{
        DNS, WEB, check_rejected, register, wait_for_dns_count, wait_for_nodes,
        wait_for_server_status,
    },
    dc1,
};

/// Without `?passing`, an agent would list the instances that it knows to have failed as critical.
const STALE: &str = "/v1/health/service/web?stale&passing";
const CACHED: &str = "/v1/health/service/web?cached&passing";

/// The agents on the smaller side of the partition.
const MINORITY: [usize; 4] = [0, 1, MINORITY_CLIENT, KILLED_CLIENT];

/// Client agents: two in the minority, of which one is killed, and one in the majority.
const MINORITY_CLIENT: usize = 5;
const KILLED_CLIENT: usize = 6;
const MAJORITY_CLIENT: usize = 7;

/// Keys that clients of all agents use during the partition. No acknowledged write may be lost.
const KEYS: u64 = 4;

/// Creates a cluster of five servers and three client agents that can be partitioned, with separate
/// hosts or a relay.
fn plan_cluster(hosts: Option<Namespaces>) -> Cluster {
    match hosts {
        Some(hosts) => Cluster::plan_on_hosts(hosts, &dc1(5, 3)),
        None => Cluster::plan_relayed(&dc1(5, 3)),
    }
}

fn split(cluster: &Cluster) {
    match (&cluster.relay, cluster.hosts()) {
        (Some(relay), _) => relay.isolate(&MINORITY.map(|index| cluster.agents[index].host)),
        (None, hosts) => hosts.unwrap().cut(),
    }
}

fn heal(cluster: &Cluster) {
    match (&cluster.relay, cluster.hosts()) {
        (Some(relay), _) => relay.heal(),
        (None, hosts) => hosts.unwrap().heal(),
    }
}

#[test]
fn minority_serves_stale_reads_and_rejects_other_requests() {
    let run = |hosts| {
        let mut runtime = tokio::runtime::Builder::new_multi_thread();
        let runtime = runtime.worker_threads(2).enable_all().build().unwrap();
        runtime.block_on(run_partition(hosts));
    };
    let left = MINORITY.map(|index| u8::try_from(index).unwrap() + 1);
    match Namespaces::create(8, &BTreeSet::from(left)) {
        Ok(hosts) => Namespaces::run_in_management(|| run(Some(hosts))),
        Err(error) => {
            tests::harness::skip(&format!("no network namespaces, using a relay instead: {error}"));
            run(None);
        }
    }
}

async fn run_partition(hosts: Option<Namespaces>) {
    let mut cluster = plan_cluster(hosts);
    for agent in &mut cluster.agents {
        agent.configure(json!({
            "performance": { "rpc_hold_timeout": "1s" },
            "ports": { "dns": DNS, "https": -1 },
        }));
    }
    cluster.launch().await;
    for index in [MINORITY_CLIENT, KILLED_CLIENT, MAJORITY_CLIENT] {
        register(&cluster.agents[index], "web").await;
    }
    let name = |index: usize| cluster.agents[index].name.clone();
    let names = [name(MINORITY_CLIENT), name(KILLED_CLIENT), name(MAJORITY_CLIENT)];
    let [minority_name, killed_name, majority_name] = names.each_ref().map(String::as_str);
    let minority = cluster.agents[MINORITY_CLIENT].client();
    let majority = cluster.agents[MAJORITY_CLIENT].client();
    for path in [WEB, STALE, CACHED] {
        wait_for_nodes(&minority, path, &[minority_name, killed_name, majority_name]).await;
    }
    let dns = DnsClient((cluster.agents[MINORITY_CLIENT].http_host, DNS).into());
    wait_for_dns_count(&dns, 3).await;
    let workload = Workload::start(cluster.agents.iter(), "load/", KEYS);

    split(&cluster);
    wait_for_server_status(&minority, "leaderless").await;
    // Nodes on the other side look failed.
    for path in [STALE, CACHED] {
        let answer = wait_for_nodes(&minority, path, &[minority_name, killed_name]).await;
        assert_eq!(answer.header("x-consul-knownleader"), "false", "{path}");
        assert_ne!(answer.header("x-consul-lastcontact"), "0", "{path}");
    }
    let cached = minority.get(CACHED).await.unwrap();
    assert_eq!(cached.header("x-cache"), "HIT");
    check_rejected(&minority, "No cluster leader").await;
    register(&cluster.agents[MINORITY_CLIENT], "late").await;
    cluster.agents[KILLED_CLIENT].kill();
    for path in [STALE, CACHED] {
        wait_for_nodes(&minority, path, &[minority_name]).await;
    }
    wait_for_dns_count(&dns, 1).await;
    // The majority continues without the minority.
    wait_for_nodes(&majority, "/v1/health/service/web?passing", &[majority_name]).await;
    until(timeouts::CHANGE, "the majority accepts writes", async || {
        majority.kv_put("majority", "yes").await.map_err(|error| format!("{error:#}"))
    })
    .await;

    heal(&cluster);
    wait_for_server_status(&minority, "connected").await;
    wait_for_nodes(&minority, "/v1/health/service/web?passing", &[minority_name, majority_name])
        .await;
    wait_for_nodes(&majority, "/v1/health/service/late?consistent", &[minority_name]).await;
    assert_eq!(minority.kv_get("majority").await.unwrap().unwrap().value, "yes");
    workload.finish(&cluster.agents[MINORITY_CLIENT]).await;
    for (index, agent) in cluster.agents.iter_mut().enumerate() {
        assert_eq!(agent.is_running(), index != KILLED_CLIENT, "{}", agent.name);
    }
}
