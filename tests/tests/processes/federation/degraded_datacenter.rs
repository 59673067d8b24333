//! Requests to a datacenter during an outage: killed, frozen, one-way, leaderless, slow. Each test
//! prints a table of the results per second.

use std::{
    collections::{BTreeMap, BTreeSet},
    net::IpAddr,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering::Relaxed},
    },
    time::Duration,
};

use hickory_proto::{op::ResponseCode, rr::RecordType};
use hyper::StatusCode;
use parking_lot::Mutex;
use serde_json::{Value, json};
use tests::harness::{
    client::Client,
    cluster::{Cluster, DatacenterSpec},
    dns::{DnsClient, summarize},
    timeouts, until,
};
use tokio::{task::JoinSet, time::Instant};

/// How long requests are observed before the fault and after its detection.
const OBSERVATION: Duration = Duration::from_secs(3);

/// Each type of request is sent at this interval, even if earlier ones are still in progress.
const PROBE_INTERVAL: Duration = Duration::from_millis(150);

/// Clients that send requests to a frozen datacenter at the same time.
const CONCURRENT_CLIENTS: usize = 1000;

const DNS_PORT: u16 = 8600;

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum ProbeRequest {
    /// A write in the local datacenter.
    LocalWrite,
    /// A default read from the remote datacenter.
    RemoteRead,
    /// A stale lookup in the remote datacenter.
    StaleLookup,
    /// A DNS lookup of a service in the remote datacenter.
    DnsQuery,
    /// A write in the remote datacenter.
    RemoteWrite,
}

const KINDS: [ProbeRequest; 5] = [
    ProbeRequest::LocalWrite,
    ProbeRequest::RemoteRead,
    ProbeRequest::StaleLookup,
    ProbeRequest::DnsQuery,
    ProbeRequest::RemoteWrite,
];

#[derive(Debug)]
struct ProbeResult {
    kind: ProbeRequest,
    started: Duration,
    took: Duration,
    outcome: Result<(), String>,
}

/// Sends all types of requests and records the results.
struct Prober {
    start: Instant,
    results: Arc<Mutex<Vec<ProbeResult>>>,
    running: JoinSet<()>,
    stop: Arc<AtomicBool>,
}

/// Times since the prober was started.
struct PhaseTimes {
    injected: Duration,
    detected: Duration,
    cleared: Duration,
    recovered: Duration,
}

impl Prober {
    /// Starts to send requests of all types through an agent.
    fn begin(client: &Client, dns: DnsClient) -> Self {
        let mut prober = Self {
            start: Instant::now(),
            results: Arc::default(),
            running: JoinSet::new(),
            stop: Arc::<AtomicBool>::default(),
        };
        for kind in KINDS {
            let start = prober.start;
            let results = prober.results.clone();
            let stop = prober.stop.clone();
            let client = client.clone();
            prober.running.spawn(async move {
                let mut under_way = JoinSet::new();
                while !stop.load(Relaxed) {
                    let client = client.clone();
                    let results = results.clone();
                    under_way.spawn(async move {
                        let started = start.elapsed();
                        let outcome = probe(kind, &client, dns);
                        let outcome = tokio::time::timeout(timeouts::ANSWER, outcome).await;
                        let outcome = outcome.unwrap_or_else(|_| panic!("{kind:?} hangs"));
                        let took = start.elapsed() - started;
                        let result = ProbeResult { kind, started, took, outcome };
                        results.lock().push(result);
                    });
                    tokio::time::sleep(PROBE_INTERVAL).await;
                }
                under_way.join_all().await;
            });
        }
        prober
    }

    /// Stops the requests and returns all results.
    async fn end(self) -> Vec<ProbeResult> {
        self.stop.store(true, Relaxed);
        self.running.join_all().await;
        std::mem::take(&mut *self.results.lock())
    }
}

async fn probe(kind: ProbeRequest, client: &Client, dns: DnsClient) -> Result<(), String> {
    let response = match kind {
        ProbeRequest::LocalWrite => client.put("/v1/kv/own", "x").await,
        ProbeRequest::RemoteRead => client.get("/v1/kv/far?dc=dc2").await,
        ProbeRequest::StaleLookup => client.get("/v1/health/service/web?dc=dc2&stale").await,
        ProbeRequest::RemoteWrite => client.put("/v1/kv/far?dc=dc2", "x").await,
        ProbeRequest::DnsQuery => {
            let answer = dns.query("web.service.dc2.consul.", RecordType::A).await?;
            let is_there =
                summarize(&answer) == (ResponseCode::NoError, vec!["10.9.0.1".to_owned()]);
            return if is_there { Ok(()) } else { Err(format!("{:?}", summarize(&answer))) };
        }
    };
    let response = response.map_err(|error| format!("{error:#}"))?;
    let detected = kind != ProbeRequest::StaleLookup || response.text().contains("10.9.0.1");
    if response.status == StatusCode::OK && detected { Ok(()) } else { Err(response.text()) }
}

/// Prints one line per second: successful and failed requests of each type, and the slowest one.
fn print_table(what: &str, results: &[ProbeResult], times: &PhaseTimes) {
    println!(
        "{what}: fault injected at {:.1?}, detected at {:.1?}",
        times.injected, times.detected
    );
    println!("cleared at {:.1?}, recovered at {:.1?}", times.cleared, times.recovered);
    println!("{:>6} {}", "second", KINDS.map(|kind| format!("{kind:>22?}")).join(" "));
    let last = results.iter().map(|result| result.started.as_secs()).max().unwrap_or_default();
    for second in 0..=last {
        let cell = |kind| {
            let in_second =
                || results.iter().filter(|it| it.kind == kind && it.started.as_secs() == second);
            let failed = in_second().filter(|result| result.outcome.is_err()).count();
            let slowest =
                in_second().map(|result| result.took.as_millis()).max().unwrap_or_default();
            format!("{:>3} ok {failed:>2} err {slowest:>5} ms", in_second().count() - failed)
        };
        println!("{second:>6} {}", KINDS.map(|kind| format!("{:>22}", cell(kind))).join(" "));
    }
}

/// Starts dc1 with two servers and a client agent, and dc2 with three servers, connected by a
/// relay.
async fn start_federation() -> Cluster {
    let dc1 = DatacenterSpec { dc: "dc1", servers: 2, clients: 1 };
    let dc2 = DatacenterSpec { dc: "dc2", servers: 3, clients: 0 };
    let mut cluster = Cluster::plan_relayed(&[dc1, dc2]);
    for agent in &mut cluster.agents {
        agent.configure(json!({ "ports": { "dns": DNS_PORT, "https": -1 } }));
    }
    // Requests in a leaderless datacenter must fail before the other one detects that it is
    // leaderless.
    for server in cluster.servers("dc2") {
        cluster.agents[server].configure(json!({ "performance": { "rpc_hold_timeout": "1s" } }));
    }
    cluster.launch().await;
    let source = cluster.agents[cluster.servers("dc2")[0]].client();
    let web = json!({ "Node": "n", "Address": "10.9.0.1", "Service": { "Service": "web" } });
    source.put("/v1/catalog/register", web.to_string()).await.unwrap().ok().unwrap();
    assert!(source.kv_put("far", "x").await.unwrap());
    let (client, dns) = probe_clients(&cluster);
    // Any server may answer a stale read, from its own state or from its mirror.
    for server in [cluster.servers("dc2"), cluster.servers("dc1")].concat() {
        let server = cluster.agents[server].client();
        let has_instance = async || probe(ProbeRequest::StaleLookup, &server, dns).await;
        until(timeouts::RECOVERY, "each server has the instance", has_instance).await;
    }
    for kind in KINDS {
        until(timeouts::RECOVERY, "all requests succeed", async || probe(kind, &client, dns).await)
            .await;
    }
    cluster
}

/// Returns clients of the client agent in dc1.
fn probe_clients(cluster: &Cluster) -> (Client, DnsClient) {
    let agent = &cluster.agents[cluster.clients("dc1")[0]];
    let client = Client::multiplexed(agent.http_addr()).with_timeout(timeouts::ANSWER);
    (client, DnsClient((agent.host, DNS_PORT).into()))
}

fn hosts(cluster: &Cluster, dc: &str) -> Vec<IpAddr> {
    let indexes = [cluster.servers(dc), cluster.clients(dc)].concat();
    indexes.iter().map(|index| cluster.agents[*index].host).collect()
}

/// Waits until both servers of dc1 report one of these states for dc2.
async fn wait_for_health(cluster: &Cluster, healths: &[&str]) {
    for server in cluster.servers("dc1") {
        let client = cluster.agents[server].client();
        until(timeouts::RECOVERY, "dc1 reports the health of dc2", async || {
            let status = client.json("/v1/federation/status").await;
            let status = status.map_err(|error| format!("{error:#}"))?;
            let all = status["Datacenters"].as_array().expect("a list");
            let dc2 = all.iter().find(|dc| dc["Name"] == "dc2").unwrap_or(&Value::Null);
            let health = dc2["Health"].as_str().unwrap_or_default();
            if healths.contains(&health) { Ok(()) } else { Err(dc2.to_string()) }
        })
        .await;
    }
}

/// Injects a fault in dc2, waits until it is detected, clears it, and returns the results of all
/// requests. `known_as` has the states of dc2 that count as detection.
async fn run_outage(
    what: &str,
    cluster: &mut Cluster,
    known_as: &[&str],
    mut inject: impl AsyncFnMut(&mut Cluster),
    mut clear: impl AsyncFnMut(&mut Cluster),
) -> (Vec<ProbeResult>, PhaseTimes) {
    wait_for_health(cluster, &["healthy"]).await;
    let (client, dns) = probe_clients(cluster);
    let prober = Prober::begin(&client, dns);
    tokio::time::sleep(OBSERVATION).await;
    let injected = prober.start.elapsed();
    inject(cluster).await;
    wait_for_health(cluster, known_as).await;
    let detected = prober.start.elapsed();
    tokio::time::sleep(OBSERVATION).await;
    let cleared = prober.start.elapsed();
    clear(cluster).await;
    wait_for_health(cluster, &["healthy"]).await;
    for kind in KINDS {
        until(timeouts::RECOVERY, "all requests succeed again", async || {
            probe(kind, &client, dns).await
        })
        .await;
    }
    let times = PhaseTimes { injected, detected, cleared, recovered: prober.start.elapsed() };
    tokio::time::sleep(OBSERVATION).await;
    let results = prober.end().await;
    print_table(what, &results, &times);
    check_unaffected_requests(&results, &times);
    (results, times)
}

/// Checks what must hold during any outage: local requests, DNS lookups and
/// stale reads succeed. All requests succeed before the fault and after the recovery.
fn check_unaffected_requests(results: &[ProbeResult], times: &PhaseTimes) {
    for result in results {
        let healthy =
            result.started + result.took < times.injected || result.started > times.recovered;
        let unaffected = matches!(
            result.kind,
            ProbeRequest::LocalWrite | ProbeRequest::StaleLookup | ProbeRequest::DnsQuery
        );
        assert!(result.outcome.is_ok() || !(healthy || unaffected), "{result:?}");
    }
    let mut by_kind: BTreeMap<ProbeRequest, usize> = BTreeMap::new();
    results.iter().for_each(|result| *by_kind.entry(result.kind).or_default() += 1);
    assert!(by_kind.values().all(|count| *count > 20), "{by_kind:?}");
}

/// Checks that between detection and recovery exactly the requests that need dc2 failed.
fn check_failures_after_detection(results: &[ProbeResult], times: &PhaseTimes) {
    let meanwhile = |result: &&ProbeResult| {
        result.started > times.detected && result.started + result.took < times.cleared
    };
    let mut failed = 0;
    for result in results.iter().filter(meanwhile) {
        let needs_dc2 = matches!(result.kind, ProbeRequest::RemoteRead | ProbeRequest::RemoteWrite);
        assert_eq!(result.outcome.is_err(), needs_dc2, "{result:?}");
        failed += u32::from(needs_dc2);
    }
    assert!(failed > 10, "only {failed} requests failed");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn killed_datacenter_affects_only_its_own_requests() {
    let mut cluster = start_federation().await;
    let servers = cluster.servers("dc2");
    let kill = async |cluster: &mut Cluster| {
        servers.iter().for_each(|server| cluster.agents[*server].kill());
    };
    let (results, times) = run_outage("killed", &mut cluster, &["lost"], kill, async |cluster| {
        for server in &servers {
            cluster.run(*server).await;
        }
    })
    .await;
    check_failures_after_detection(&results, &times);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn frozen_datacenter_with_a_thousand_clients_affects_only_its_own_requests() {
    let mut cluster = start_federation().await;
    let servers = cluster.servers("dc2");
    let signal = |cluster: &Cluster, name| {
        servers.iter().for_each(|server| cluster.agents[*server].signal(name));
    };
    let agent = &cluster.agents[cluster.servers("dc1")[0]];
    let client = Client::multiplexed(agent.http_addr()).with_timeout(timeouts::ANSWER);
    let stop = Arc::<AtomicBool>::default();
    let mut asking = JoinSet::new();
    let freeze = async |cluster: &mut Cluster| {
        signal(cluster, "STOP");
        for _ in 0..CONCURRENT_CLIENTS {
            let client = client.clone();
            let stop = stop.clone();
            asking.spawn(async move {
                while !stop.load(Relaxed) {
                    // The results of these requests do not matter.
                    let _ = client.get("/v1/kv/far?dc=dc2").await;
                    tokio::time::sleep(OBSERVATION).await;
                }
            });
        }
    };
    let (results, times) = run_outage("frozen", &mut cluster, &["lost"], freeze, async |cluster| {
        stop.store(true, Relaxed);
        signal(cluster, "CONT");
    })
    .await;
    asking.shutdown().await;
    check_failures_after_detection(&results, &times);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn one_way_datacenter_affects_only_its_own_requests() {
    let mut cluster = start_federation().await;
    let ours = hosts(&cluster, "dc1");
    let theirs = hosts(&cluster, "dc2");
    let from_there: BTreeSet<_> =
        theirs.iter().flat_map(|their| ours.iter().map(|our| (*their, *our))).collect();
    let cut = async |cluster: &mut Cluster| {
        cluster.relay.as_ref().unwrap().set_cuts(&from_there, Duration::ZERO);
    };
    let known_as = ["lost", "one-way"];
    let (results, times) = run_outage("one-way", &mut cluster, &known_as, cut, {
        async |cluster: &mut Cluster| cluster.relay.as_ref().unwrap().heal()
    })
    .await;
    check_failures_after_detection(&results, &times);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn leaderless_datacenter_affects_only_its_own_requests() {
    let mut cluster = start_federation().await;
    let stopped = cluster.servers("dc2").split_off(1);
    let stop = async |cluster: &mut Cluster| {
        stopped.iter().for_each(|server| cluster.agents[*server].kill());
    };
    let (results, times) =
        run_outage("leaderless", &mut cluster, &["leaderless"], stop, async |it| {
            for server in &stopped {
                it.run(*server).await;
            }
        })
        .await;
    check_failures_after_detection(&results, &times);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn added_latency_fails_no_request() {
    let mut cluster = start_federation().await;
    let theirs = hosts(&cluster, "dc2");
    let delay = |cluster: &Cluster, by| cluster.relay.as_ref().unwrap().delay(&theirs, by);
    let (results, _) = run_outage(
        "slow",
        &mut cluster,
        &["healthy"],
        async |cluster| {
            delay(cluster, Duration::from_millis(200));
            tokio::time::sleep(2 * OBSERVATION).await;
        },
        async |cluster| delay(cluster, Duration::ZERO),
    )
    .await;
    assert!(results.iter().all(|result| result.outcome.is_ok()), "requests must only be slower");
}
