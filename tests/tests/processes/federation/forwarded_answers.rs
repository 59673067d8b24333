//! Large answers, abandoned requests and timeouts between datacenters.

use hyper::StatusCode;
use rand::{RngExt, SeedableRng, rngs::SmallRng};
use serde_json::{Value, json};
use tests::harness::{
    client::Client,
    cluster::{Cluster, DatacenterSpec},
    timeouts, until,
};
use tokio::task::JoinSet;

/// The maximum length of a value.
const VALUE_LEN: usize = 512 * 1024;

/// Number of values in a large answer: about 21 MiB of JSON.
const VALUES: usize = 32;

/// Concurrent blocking queries, each on its own connection: half of the limit per client.
const BLOCKED_QUERIES: usize = 100;

async fn start_federation() -> Cluster {
    let one = |dc| DatacenterSpec { dc, servers: 1, clients: 0 };
    let dc1 = DatacenterSpec { dc: "dc1", servers: 1, clients: 1 };
    let mut cluster = Cluster::plan_relayed(&[dc1, one("dc2"), one("dc3")]);
    for agent in &mut cluster.agents {
        // Mirrors would add requests to the numbers that the tests check.
        agent.configure(json!({ "federation": { "mirrors": false } }));
        // Without optimisations, a large answer may take longer than the default on a busy machine.
        agent.configure(json!({ "limits": { "rpc_client_timeout": "60s" } }));
    }
    cluster.launch().await;
    cluster
}

/// Cuts dc1 from dc2 and waits until requests take a detour.
async fn cut_direct_path(cluster: &Cluster) {
    let hosts = |index: usize| vec![cluster.agents[index].host];
    cluster.relay.as_ref().unwrap().cut(&hosts(0), &hosts(2));
    let client = cluster.agents[0].client();
    until(timeouts::RECOVERY, "requests take a detour", async || {
        let read = client.get("/v1/kv/any?dc=dc2").await.map_err(|error| error.to_string())?;
        match read.header("x-causeway-path") {
            "dc1, dc3, dc2" => Ok(()),
            path => Err(path.to_owned()),
        }
    })
    .await;
}

/// Returns a WAN statistic of an agent.
async fn wan_stat(client: &Client, key: &str) -> Result<usize, String> {
    let info: Value = client.json("/v1/agent/self").await.map_err(|error| format!("{error:#}"))?;
    let text = info["Stats"]["wan"][key].as_str().unwrap_or_default();
    text.parse().map_err(|_| format!("{key} is {text:?}"))
}

async fn wait_for_stat(client: &Client, key: &str, expected: usize) {
    until(timeouts::RECOVERY, key, async || match wan_stat(client, key).await? {
        found if found == expected => Ok(()),
        found => Err(found.to_string()),
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_long_answer_crosses_the_wan_deflated_and_only_after_a_change() {
    const DIGITS: usize = 400_000;
    let cluster = start_federation().await;
    let local = cluster.agents[0].client();
    let remote = cluster.agents[2].client();
    let relayed = || cluster.relay.as_ref().unwrap().relayed() as usize;
    for seed in 0..2 {
        let digits = SmallRng::seed_from_u64(seed).random_iter::<u8>().take(DIGITS);
        let value: String = digits.map(|it| char::from(b'0' + it % 2)).collect();
        assert!(remote.kv_put("long", &value).await.unwrap());
        let mut packets = Vec::new();
        for _ in 0..11 {
            let before = relayed();
            assert!(local.get("/v1/kv/long?raw&dc=dc2").await.unwrap().text() == value);
            packets.push(relayed() - before);
        }
        assert!(packets[0] < DIGITS / 1500, "not deflated: {packets:?}");
        // A digit takes at least a bit. Heartbeats and gossip add packets to some of the reads.
        let is_left_out = |packets: &usize| *packets < DIGITS / 8 / 1500;
        assert!(packets[1..].iter().any(is_left_out), "sent again: {packets:?}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn large_answers_arrive_complete_directly_and_by_detour() {
    let cluster = start_federation().await;
    let remote = cluster.agents[2].client();
    let value = "x".repeat(VALUE_LEN);
    for number in 0..VALUES {
        assert!(remote.kv_put(&format!("large/{number:03}"), &value).await.unwrap());
    }
    let expected = remote.get("/v1/kv/large?recurse").await.unwrap();
    assert!(expected.body.len() > VALUE_LEN * VALUES);
    let client = cluster.agents[1].client().with_timeout(timeouts::RECOVERY);
    let direct = client.get("/v1/kv/large?recurse&dc=dc2").await.unwrap();
    assert!(direct.body == expected.body, "received {} bytes", direct.body.len());
    cut_direct_path(&cluster).await;
    let detour = client.get("/v1/kv/large?recurse&dc=dc2").await.unwrap();
    assert_eq!(detour.header("x-causeway-path"), "dc1, dc3, dc2");
    assert!(detour.body == expected.body, "received {} bytes", detour.body.len());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn abandoned_queries_end_in_every_datacenter_on_the_path() {
    let cluster = start_federation().await;
    let [server, agent, third] = [0, 1, 3].map(|index| cluster.agents[index].client());
    assert!(agent.kv_put("waited?dc=dc2", "for").await.unwrap());
    for round in ["straight", "around"] {
        if round == "around" {
            cut_direct_path(&cluster).await;
        }
        let index = agent.get("/v1/kv/waited?dc=dc2").await.unwrap().index();
        let mut queries = JoinSet::new();
        for number in 0..BLOCKED_QUERIES {
            // Each query has its own connection, which closes with it.
            let client =
                Client::new(cluster.agents[1].http_addr()).with_timeout(5 * timeouts::LONG);
            let path = format!("/v1/kv/waited?dc=dc2&index={index}&wait=10m&number={number}");
            queries.spawn(async move { client.get(&path).await.map(|answer| answer.text()) });
        }
        tokio::select! {
            () = wait_for_stat(&server, "dc2_under_way", BLOCKED_QUERIES) => {}
            ended = queries.join_next() => panic!("a query has ended ({round}): {ended:?}"),
        }
        let relays = if round == "around" { BLOCKED_QUERIES } else { 0 };
        wait_for_stat(&third, "dc2_relays_under_way", relays).await;
        queries.shutdown().await;
        wait_for_stat(&server, "dc2_under_way", 0).await;
        wait_for_stat(&third, "dc2_relays_under_way", 0).await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn request_fails_after_the_configured_client_timeout() {
    let specs = [
        DatacenterSpec { dc: "dc1", servers: 1, clients: 1 },
        DatacenterSpec { dc: "dc2", servers: 3, clients: 0 },
    ];
    let mut cluster = Cluster::plan(&specs);
    for agent in &mut cluster.agents {
        agent.configure(json!({
            "limits": { "rpc_client_timeout": "2s" },
            "performance": { "rpc_hold_timeout": "120s" },
        }));
    }
    cluster.launch().await;
    let leader = cluster.leader("dc2", None).await;
    let follower = *cluster.servers("dc2").iter().find(|index| **index != leader).unwrap();
    [leader, follower].into_iter().for_each(|index| cluster.agents[index].kill());
    // The remaining server waits for a leader longer than its clients do.
    for index in [0, 1] {
        let client = cluster.agents[index].client().with_timeout(timeouts::ANSWER);
        let read = client.get("/v1/kv/any?dc=dc2").await.unwrap();
        let write = client.put("/v1/kv/any?dc=dc2", "x").await.unwrap();
        for response in [read, write] {
            // Client and server time out at the same moment, so either may report the error.
            let error = response.text();
            assert_eq!(response.status, StatusCode::INTERNAL_SERVER_ERROR, "{error}");
            let is_clear =
                ["deadline exceeded", "No cluster leader"].iter().any(|it| error.contains(it));
            assert!(is_clear, "{error}");
        }
    }
}
