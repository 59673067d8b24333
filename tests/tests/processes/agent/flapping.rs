//! An unstable link between an agent and all its servers: HTTP and DNS keep answering, and no process
//! leaks. The simulation `agents` checks longer periods, recovery times and packets.

use std::{
    collections::BTreeSet,
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicU64, Ordering},
    },
    time::Duration,
};

use hickory_proto::{op::ResponseCode, rr::RecordType};
use parking_lot::Mutex;
use serde_json::json;
use tests::harness::{
    agent::{AgentProcess, Usage},
    client::Client,
    cluster::Cluster,
    dns::{DnsClient, summarize},
    timeouts, until,
};
use tokio::{task::JoinSet, time::sleep};

use crate::{
    agent::disconnected::{
        CACHED, DNS, STALE, WEB, nodes, register, wait_for_nodes, wait_for_server_status,
    },
    dc1,
};

/// How often the link is cut.
const CUTS: usize = 3;

/// Maximum memory growth of a process, by caches of libraries and freed memory that the allocator
/// keeps.
const GROWTH_MAX_KIB: usize = 24 * 1024;

/// Pause between two requests of a client.
const REQUEST_INTERVAL: Duration = Duration::from_millis(20);

/// Results of the agent's clients.
#[derive(Default)]
struct ClientCounters {
    stop: AtomicBool,
    answers: AtomicU64,
    failures: Mutex<BTreeSet<String>>,
}

impl ClientCounters {
    fn is_active(&self) -> bool {
        !self.stop.load(Ordering::Relaxed)
    }

    fn record(&self, what: &str, outcome: Result<(), String>) {
        match outcome {
            Ok(()) => drop(self.answers.fetch_add(1, Ordering::Relaxed)),
            Err(error) => drop(self.failures.lock().insert(format!("{what}: {error}"))),
        }
    }
}

/// Repeats a lookup that the agent has cached. It must always succeed.
async fn look_up(counters: Arc<ClientCounters>, client: Client, path: &str, own: String) {
    while counters.is_active() {
        let answered = async {
            let response = client.get(path).await.map_err(|error| format!("{error:#}"))?;
            let found = nodes(&response)?;
            if found.contains(&own) { Ok(()) } else { Err(format!("{found:?}")) }
        };
        counters.record(path, answered.await);
        sleep(REQUEST_INTERVAL).await;
    }
}

/// Repeats a DNS lookup, which must always succeed.
async fn resolve(counters: Arc<ClientCounters>, dns: DnsClient) {
    while counters.is_active() {
        let answered = async {
            let (code, answers) = summarize(&dns.query("web.service.consul", RecordType::A).await?);
            let good = code == ResponseCode::NoError && !answers.is_empty();
            if good { Ok(()) } else { Err(format!("{code}: {answers:?}")) }
        };
        counters.record("DNS", answered.await);
        sleep(REQUEST_INTERVAL).await;
    }
}

/// Repeats a write, which only succeeds while the link works.
async fn write(counters: Arc<ClientCounters>, client: Client) {
    while counters.is_active() {
        drop(client.kv_put("flap", "x").await);
        sleep(5 * REQUEST_INTERVAL).await;
    }
}

/// Cuts the link until the agent has noticed it, and restores it.
async fn toggle_link(cluster: &Cluster) {
    let relay = cluster.relay.as_ref().unwrap();
    let agent = &cluster.agents[3];
    let client = agent.client();
    relay.isolate(&[agent.host]);
    wait_for_server_status(&client, "cut off").await;
    client.kv_put("flap", "no").await.unwrap_err();
    relay.heal();
    wait_for_server_status(&client, "connected").await;
    until(timeouts::ANSWER, "a write succeeds", async || {
        client.kv_put("flap", "yes").await.map_err(|error| format!("{error:#}"))
    })
    .await;
}

fn usage(cluster: &Cluster) -> Vec<Usage> {
    cluster.agents.iter().map(AgentProcess::usage).collect()
}

/// Waits until processes have closed all file descriptors opened since `before`, and checks their
/// memory and threads.
async fn check_no_leaks(cluster: &Cluster, before: &[Usage]) {
    until(timeouts::CHANGE, "unused file descriptors are closed", async || {
        let after = usage(cluster);
        let closed = before.iter().zip(&after).all(|(before, after)| after.files <= before.files);
        if closed { Ok(()) } else { Err(format!("{before:?}, then {after:?}")) }
    })
    .await;
    for (agent, (before, after)) in cluster.agents.iter().zip(before.iter().zip(usage(cluster))) {
        let grown = after.resident_kib.saturating_sub(before.resident_kib);
        assert!(grown < GROWTH_MAX_KIB, "{}: {before:?}, then {after:?}", agent.name);
        assert!(after.threads <= before.threads, "{}: {before:?}, then {after:?}", agent.name);
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_link_that_flaps_fails_no_stale_read_and_leaks_nothing() {
    let mut cluster = Cluster::plan_relayed(&dc1(3, 1));
    cluster.agents[3].configure(json!({ "ports": { "dns": DNS, "https": -1 } }));
    cluster.launch().await;
    let agent = &cluster.agents[3];
    let client = agent.client();
    let own = agent.name.clone();
    let dns = DnsClient((agent.host, DNS).into());
    // One instance on each side: during long cuts each side marks the other as failed.
    let both = [own.as_str(), cluster.agents[0].name.as_str()];
    for index in [0, 3] {
        register(&cluster.agents[index], "web").await;
    }
    for path in [WEB, STALE, CACHED] {
        wait_for_nodes(&client, path, &both).await;
    }
    dns.query("web.service.consul", RecordType::A).await.unwrap();
    // The first cut may create permanent resources, so measure after it.
    toggle_link(&cluster).await;
    // The client could keep idle connections open, which would change the number of files.
    drop(client);
    let before = usage(&cluster);

    let counters = Arc::new(ClientCounters::default());
    let mut clients = JoinSet::new();
    for path in [STALE, CACHED] {
        clients.spawn(look_up(counters.clone(), agent.client(), path, own.clone()));
    }
    clients.spawn(resolve(counters.clone(), dns));
    clients.spawn(write(counters.clone(), agent.client()));
    for _ in 0..CUTS {
        toggle_link(&cluster).await;
    }
    wait_for_nodes(&agent.client(), "/v1/health/service/web?consistent", &both).await;
    counters.stop.store(true, Ordering::Relaxed);
    clients.join_all().await;
    let failures = std::mem::take(&mut *counters.failures.lock());
    assert!(failures.is_empty(), "{:?} answers, failures: {failures:#?}", counters.answers);
    assert!(counters.answers.load(Ordering::Relaxed) > 0, "no answers");
    check_no_leaks(&cluster, &before).await;
}
