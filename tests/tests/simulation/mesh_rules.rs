//! The intentions that agents give to their proxies never return to an older state, whichever server answers.

use std::{sync::Arc, time::Duration};

use api::rpc::{Operation, RecordRead, RecordWrite, mesh::MeshRead};
use bytes::Bytes;
use client::{AgentConnection, ApiRequest};
use hyper::Method;
use lan_agent::{http::in_process, servers::rpc_client::RpcClient};
use parking_lot::Mutex;
use serde_json::{Value, json};
use tests::{fault_schedule::ActiveFaults, simulated_cluster::SimulatedCluster};
use tokio::time::sleep;

const SERVERS: usize = 3;
const WRITER: usize = SERVERS;
const READER: usize = SERVERS + 1;
const TIMEOUT: Duration = Duration::from_secs(15);

/// Changes an intention twice a second.
async fn write(mut agent: AgentConnection) {
    for version in 0_u64.. {
        let source = json!({ "Name": "web", "Action": "deny", "Description": version.to_string() });
        let entry = json!({ "Kind": "service-intentions", "Name": "db", "Sources": [source] });
        let body = entry.to_string().into();
        let request = ApiRequest { method: Method::PUT, path: "/v1/config", query: &[], body };
        drop(agent.send(request, TIMEOUT).await);
        sleep(Duration::from_millis(500)).await;
    }
}

/// Asks as a proxy does, and records the index of the intention in each answer.
async fn read(mut agent: AgentConnection, seen: Arc<Mutex<Vec<u64>>>) {
    let query = [("by", "destination"), ("name", "db"), ("cached", "")];
    loop {
        let path = "/v1/connect/intentions/match";
        let request = ApiRequest { method: Method::GET, path, query: &query, body: Bytes::new() };
        if let Ok(answer) = agent.send(request, TIMEOUT).await.and_then(|it| it.json::<Value>()) {
            seen.lock().push(answer["db"][0]["ModifyIndex"].as_u64().unwrap_or_default());
        }
        sleep(Duration::from_millis(200)).await;
    }
}

#[test]
fn intentions_of_a_proxy_never_go_backwards() {
    for seed in seeds::of(0..2) {
        let no_workload = |_, _, _: Arc<dyn RpcClient>, _| Box::pin(async {}) as _;
        let mut cluster =
            SimulatedCluster::new(super::credentials(), SERVERS, 2, seed, Arc::new(no_workload));
        cluster.apply_faults(&ActiveFaults::default());
        cluster.run_until(Duration::from_secs(30), "a leader", |it| it.leader().is_some());
        let [writer, reader] = [WRITER, READER].map(|number| {
            let agent = cluster.start_agent(number, Default::default());
            cluster.enter(number, || in_process::connect(agent))
        });
        let seen = Arc::new(Mutex::new(Vec::new()));
        cluster.spawn(WRITER, write(writer));
        cluster.spawn(READER, read(reader, seen.clone()));
        let cut = |node: usize, others: Vec<usize>| {
            others.into_iter().flat_map(move |other| [(node, other), (other, node)])
        };
        for lagging in 0..SERVERS {
            let others = Vec::from_iter((0..SERVERS).filter(|it| *it != lagging));
            let before = seen.lock().last().copied();
            let mut faults = ActiveFaults::default();
            faults.cut_links.extend(cut(lagging, [&others[..], &[WRITER, READER]].concat()));
            cluster.apply_faults(&faults);
            cluster.run(Duration::from_secs(10));
            // Then the reader reaches only the server that has missed these changes.
            faults.cut_links = cut(lagging, [&others[..], &[WRITER]].concat()).collect();
            faults.cut_links.extend(cut(READER, others));
            cluster.apply_faults(&faults);
            cluster.run(Duration::from_secs(30));
            cluster.apply_faults(&ActiveFaults::default());
            let lagged = seen.lock().last().copied().max(before);
            let has_news = |_: &SimulatedCluster| seen.lock().last().copied() > lagged;
            cluster.run_until(Duration::from_secs(90), "the reader sees changes again", has_news);
            cluster.run(Duration::from_secs(15));
        }
        let seen = seen.lock();
        assert_eq!(seen.windows(2).find(|pair| pair[1] < pair[0]), None, "seed {seed}");
    }
}

#[test]
fn rebuilt_primary_does_not_answer_before_its_intentions_are_restored() {
    for seed in seeds::of(0..2) {
        let no_workload = Arc::new(|_, _, _: Arc<dyn RpcClient>, _| Box::pin(async {}) as _);
        let policy = Default::default();
        let mut cluster =
            SimulatedCluster::federated(super::credentials(), 2, policy, seed, no_workload);
        (0..2).for_each(|number| cluster.start(number));
        cluster.run(TIMEOUT);
        let source = json!({ "Name": "web", "Action": "deny" });
        let entry = json!({ "Kind": "service-intentions", "Name": "db", "Sources": [source] });
        cluster
            .request(
                0,
                Operation::Write(RecordWrite::ConfigSet {
                    entry: entry.to_string().into(),
                    cas: None,
                }),
            )
            .unwrap();
        cluster.run_until(TIMEOUT, "dc2 has the deny", |it| {
            !it.state(1).unwrap().config_entries().is_empty()
        });
        cluster.rebuild(0);
        // The replication then retries at its longest interval.
        cluster.run(Duration::from_secs(30));
        cluster.start(0);
        let end = cluster.now() + 8 * TIMEOUT;
        let first = loop {
            cluster.run(Duration::from_millis(100));
            let other = entry.to_string().replace("db", "other").into();
            drop(
                cluster.request(
                    0,
                    Operation::Write(RecordWrite::ConfigSet { entry: other, cas: None }),
                ),
            );
            match cluster.request(0, Operation::Read(RecordRead::MeshRead(MeshRead::Intentions))) {
                Ok(answer) => break serde_json::from_slice::<Value>(&answer.body).unwrap(),
                Err(error) => assert!(cluster.now() < end, "seed {seed}: {error}"),
            }
        };
        assert_eq!(first[0]["DestinationName"], "db", "seed {seed}");
    }
}
