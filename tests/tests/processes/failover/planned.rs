//! What a maintenance needs besides the decision: the state on disk, commands, DNS names and watches. The
//! simulation `forecasts` compares forecasts with facts.

use std::fs;

use hickory_proto::rr::RecordType;
use hyper::StatusCode;
use serde_json::{Value, json};
use tests::harness::{
    agent::AgentProcess,
    dns::{DnsClient, summarize},
    timeouts, until,
};

use crate::failover::lookups::{ADDRESSES, DNS_PORT, set_status, start, wait_until_served_by};

/// Waits until `federation ready dc2` has exactly these findings about lookups and locks.
async fn wait_for_findings(agent: &AgentProcess, expected: &[&str]) {
    until(timeouts::CHANGE, "the findings change", async || {
        let (_, out, err) = agent.run(&["federation", "ready", "dc2"]);
        let is_wanted =
            |line: &&str| line.starts_with("  nowhere") || line.starts_with("  dependency");
        let found: Vec<&str> = out.lines().filter(is_wanted).collect();
        let matches = found.len() == expected.len()
            && found.iter().zip(expected).all(|(line, text)| line.contains(text));
        if matches { Ok(()) } else { Err(out + &err) }
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn used_lookups_survive_a_restart_and_locks_count_until_they_end() {
    let mut cluster = start(json!({ "min_healthy": 1 })).await;
    let server = cluster.servers("dc1")[0];
    let dc2 = cluster.agents[cluster.servers("dc2")[0]].client();
    set_status(&cluster, 0, "passing").await;
    set_status(&cluster, 1, "passing").await;
    let client = cluster.agents[server].client();
    let only_in_dc2 = format!("/v1/health/service/web?filter=Node.Address==%22{}%22", ADDRESSES[1]);
    wait_until_served_by(&client, &only_in_dc2, &[1]).await;
    let file = cluster.agents[server].data_dir().join("usage.json");
    until(timeouts::CHANGE, "the lookup is saved", async || {
        fs::read(&file).map_err(|it| it.to_string())
    })
    .await;
    cluster.agents[server].kill();
    cluster.run(server).await;
    let agent = &cluster.agents[server];
    wait_for_findings(agent, &["only find instances in dc2"]).await;
    let accepted =
        agent.run(&["federation", "accept", "-finding=nowhere:web", "-reason=a test", "dc2"]);
    assert_eq!(accepted.0, Some(0), "{accepted:?}");
    wait_for_findings(agent, &["accepted (a test)"]).await;

    let created = client.put("/v1/session/create?dc=dc2", r#"{"TTL":"1h"}"#).await.unwrap();
    let created: Value = serde_json::from_slice(&created.body).unwrap();
    let session = created["ID"].as_str().unwrap();
    let locked = client.put(&format!("/v1/kv/leader?dc=dc2&acquire={session}"), "").await.unwrap();
    assert_eq!(locked.text(), "true");
    wait_for_findings(agent, &["1 lock in dc2 is held from dc1", "accepted"]).await;
    dc2.put(&format!("/v1/session/destroy/{session}"), "").await.unwrap().ok().unwrap();
    wait_for_findings(agent, &["accepted"]).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_drained_datacenter_tells_balancers_and_watches_and_can_be_tested() {
    let mut cluster = start(json!({ "min_healthy": 1 })).await;
    let index = cluster.clients("dc1")[0];
    let events = cluster.agents[index].data_dir().join("events.json");
    let watch = json!({ "type": "federation", "handler": format!("cat >> {}", events.display()) });
    cluster.agents[index].kill();
    cluster.agents[index].configure(json!({ "watches": [watch] }));
    cluster.run(index).await;
    cluster.ready().await;
    let agent = &cluster.agents[index];
    let client = cluster.agents[index].client();
    set_status(&cluster, 0, "passing").await;
    set_status(&cluster, 1, "passing").await;
    let serves = async || client.get("/v1/federation/serves/web").await.unwrap().status;
    assert_eq!(serves().await, StatusCode::OK);

    let drain = ["federation", "drain", "-now", "-expires=1h", "-override=primary", "-wait", "dc1"];
    let out = until(timeouts::CHANGE, "dc1 is drained", async || match agent.run(&drain) {
        (Some(0), out, _) => Ok(out),
        other => Err(format!("{other:?}")),
    })
    .await;
    assert!(out.contains("dc1: drained, 100 %"), "{out}");
    assert_eq!(serves().await, StatusCode::SERVICE_UNAVAILABLE);
    let dns = DnsClient((agent.host, DNS_PORT).into());
    for (name, dc) in [("web.service.dc1.consul.", 1), ("web.no-failover.consul.", 0)] {
        assert_eq!(summarize(&dns.query(name, RecordType::A).await.unwrap()).1, [ADDRESSES[dc]]);
    }
    assert!(agent.run(&["failover", "status"]).1.contains("dc1 is in a drain"));
    until(timeouts::CHANGE, "the watch reports the drain", async || {
        // It ignores what has happened before its first query.
        assert_eq!(agent.run(&["federation", "drain", "-extend=1s", "dc1"]).0, Some(0));
        let text = fs::read_to_string(&events).unwrap_or_default();
        if text.contains("drain extended") { Ok(()) } else { Err(text) }
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_drained_datacenter_that_has_left_stays_drained() {
    let cluster = start(json!({ "min_healthy": 1 })).await;
    let agent = &cluster.agents[cluster.servers("dc1")[0]];
    let wait_for = async |command: &[&str], text: &str| {
        until(timeouts::RECOVERY, text, async || {
            let (_, out, err) = agent.run(command);
            if out.contains(text) { Ok(()) } else { Err(out + &err) }
        })
        .await;
    };
    wait_for(&["federation", "drain", "-now", "-expires=1h", "-wait", "dc3"], "dc3: drained").await;
    assert_eq!(cluster.agents[cluster.servers("dc3")[0]].run(&["leave"]).0, Some(0));
    wait_for(&["federation", "ready", "dc2"], "is in a drain, and has left").await;
    wait_for(&["federation", "drain"], "dc3: drained").await;
    wait_for(&["federation", "return", "-over=1s", "dc3"], "return waits: dc3 has left").await;
}
