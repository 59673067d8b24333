//! Servers that restart with their data at new addresses, like containers and pods.

use std::net::IpAddr;

use serde_json::{Value, json};
use tests::harness::{
    cluster::{Cluster, DatacenterSpec},
    timeouts, until,
};

use crate::dc1;

/// Changes the address of a stopped agent.
fn relocate(cluster: &mut Cluster, index: usize, host: IpAddr) {
    let agent = &mut cluster.agents[index];
    (agent.host, agent.http_host) = (host, host);
    agent.configure(json!({ "bind_addr": host, "client_addr": host }));
}

/// Waits until an agent has saved the address of another one. This takes a few seconds after they
/// meet.
async fn wait_until_saved(cluster: &Cluster, index: usize, file: &str, other: usize) {
    let path = cluster.agents[index].data_dir().join(file);
    let host = cluster.agents[other].host.to_string();
    until(timeouts::CHANGE, &format!("{} has {host}", path.display()), async || {
        let text = std::fs::read_to_string(&path).map_err(|error| error.to_string())?;
        if text.contains(&format!("{host}:")) { Ok(()) } else { Err(text) }
    })
    .await;
}

/// Waits until all APIs of an agent show the current addresses of the servers.
async fn wait_for_addresses(cluster: &Cluster, index: usize) {
    let mut hosts: Vec<String> =
        cluster.servers("dc1").iter().map(|it| cluster.agents[*it].host.to_string()).collect();
    hosts.sort();
    let client = cluster.agents[index].client();
    until(timeouts::CHANGE, "all APIs show the new addresses", async || {
        for (path, list, field) in [
            ("/v1/status/peers", "", ""),
            ("/v1/operator/raft/configuration", "/Servers", "/Address"),
            ("/v1/catalog/service/consul", "", "/Address"),
            ("/v1/catalog/nodes", "", "/Address"),
        ] {
            let found = client.json(path).await.map_err(|error| format!("{error:#}"))?;
            let addrs = found.pointer(list).and_then(Value::as_array).into_iter().flatten();
            let addrs = addrs.filter_map(|it| it.pointer(field)?.as_str());
            let mut shown: Vec<&str> =
                addrs.map(|addr| addr.split_once(':').map_or(addr, |(host, _)| host)).collect();
            shown.retain(|addr| *addr != cluster.agents[index].host.to_string());
            shown.sort();
            if shown != hosts {
                return Err(format!("{path} returns {found} instead of {hosts:?}"));
            }
        }
        Ok(())
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn servers_restarted_at_new_addresses_elect_a_leader_and_are_found() {
    let remote = DatacenterSpec { dc: "dc2", servers: 1, clients: 0 };
    let mut cluster = Cluster::start(&[dc1(3, 1)[0], remote]).await;
    let agent = 3;
    let b1 = 4;
    assert!(cluster.agents[agent].client().kv_put("kept", "safe").await.unwrap());

    let hosts = [101, 102, 103].map(|number| cluster.spare_host(number));
    for index in 0..3 {
        wait_until_saved(&cluster, index, "lan-roster.json", agent).await;
        wait_until_saved(&cluster, index, "wan-roster.json", b1).await;
    }
    for index in 0..3 {
        cluster.agents[index].kill();
    }
    for (index, host) in hosts.into_iter().enumerate() {
        relocate(&mut cluster, index, host);
    }
    for index in 0..3 {
        // The servers know the client agent and dc2 only from their saved rosters.
        let servers = json!({ "retry_join": hosts, "retry_join_wan": [] });
        cluster.agents[index].configure(servers);
        cluster.agents[index].spawn();
    }
    for index in 0..3 {
        cluster.agents[index].wait_for_http().await;
    }

    let leader = cluster.leader("dc1", None).await;
    assert!(leader < 3);
    for (index, path) in [(0, "kept"), (agent, "kept"), (b1, "kept?dc=dc1")] {
        let client = cluster.agents[index].client();
        let kept = until(timeouts::RECOVERY, "dc1 responds", async || {
            client.kv_get(path).await.map_err(|error| format!("{error:#}"))
        })
        .await;
        assert_eq!(kept.expect("an acknowledged write").value, "safe");
    }
    wait_for_addresses(&cluster, agent).await;
    cluster.ready().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn servers_with_swapped_addresses_restore_quorum() {
    let mut cluster = Cluster::start(&dc1(3, 1)).await;
    assert!(cluster.agents[3].client().kv_put("kept", "safe").await.unwrap());
    // Without a quorum the new addresses cannot be written to the Raft log.
    let hosts = [cluster.agents[1].host, cluster.agents[2].host];
    cluster.agents[1].kill();
    cluster.agents[2].kill();
    relocate(&mut cluster, 1, hosts[1]);
    relocate(&mut cluster, 2, hosts[0]);
    cluster.run(1).await;
    cluster.leader("dc1", None).await;
    assert!(cluster.agents[3].client().kv_put("kept", "again").await.unwrap());
    cluster.run(2).await;
    cluster.ready().await;
    wait_for_addresses(&cluster, 3).await;
}
