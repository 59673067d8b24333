//! What client agents do over minutes: they repair their catalog entries, survive an unstable link to all servers,
//! and say in gossip what they cannot report.

use std::{sync::Arc, time::Duration};

use api::{
    catalog::{
        AnswerFormat, CatalogLookup, CatalogNode, CatalogService, CheckStatus, Deregistration,
        DeregistrationTarget, HealthCheck, LookupSubject, Registration, Selection, StrMap,
    },
    definition,
    failover_policy::FailoverPolicy,
    rpc::{Consistency, Operation, RecordWrite},
};
use lan_agent::{
    agent::{Agent, lookup::LookupRequest},
    cache::{CacheKey, CachedRead, rules::CacheControl},
    local::state::DefinitionSource,
};
use parking_lot::Mutex;
use rand::{RngExt, SeedableRng, rngs::SmallRng};
use serde_json::{Value, json};
use tests::{
    fault_schedule::ActiveFaults,
    simulated_cluster::{SERVER_PORT, SimulatedCluster},
};
use tokio::time::{Instant, sleep};

/// Maximum time until a new datacenter shows a service.
const START_MAX: Duration = Duration::from_secs(30);

/// The interval of the full synchronisation with its random spread, on a slow clock.
const REPAIR_MAX: Duration = Duration::from_secs(125);

/// Maximum recovery time after the last change of a link. It would be exceeded if each change
/// increased the retry delay.
const RECOVERY_MAX: Duration = Duration::from_secs(10);

/// Time between changes of the link: shorter and longer than the 2 s that detection takes.
const STATE_DURATION: std::ops::Range<Duration> =
    Duration::from_millis(200)..Duration::from_secs(6);

/// Time until connections that are no longer needed have closed.
const SETTLE_TIME: Duration = Duration::from_secs(15);

/// Starts servers, and a client agent with the service `web`. It is the last node. With a policy, the servers have a WAN.
fn start(
    seed: u64,
    servers: usize,
    failover: Option<FailoverPolicy>,
) -> (SimulatedCluster, Arc<Agent>) {
    let idle = |_, _, _, _| Box::pin(std::future::pending()) as _;
    let mut cluster = SimulatedCluster::new(super::credentials(), servers, 1, seed, Arc::new(idle));
    cluster.failover = failover;
    cluster.apply_faults(&ActiveFaults::default());
    cluster.run_until(START_MAX, "there is a leader", |it| it.leader().is_some());
    let agent = cluster.start_agent(servers, rack("7"));
    let web = json!({
        "ID": "web1", "Name": "web", "Port": 80, "Tags": ["v1"],
        "Check": { "CheckID": "up", "TTL": "1h", "Status": "passing" },
    });
    register(&mut cluster, &agent, &web);
    (cluster, agent)
}

fn rack(number: &str) -> StrMap {
    [("rack".into(), number.into())].into_iter().collect()
}

/// Registers a service at the last node, and waits until the catalog has it.
fn register(cluster: &mut SimulatedCluster, agent: &Agent, service: &Value) {
    let local = agent.local.clone();
    let service = definition::service(service).unwrap();
    let register = async move { local.register(service, DefinitionSource::Api, false) };
    cluster.complete(cluster.len() - 1, register).unwrap().unwrap();
    cluster.run_until(START_MAX, "the service is synchronised", |cluster| {
        let status = cluster.enter(cluster.len() - 1, || agent.local.sync_status());
        status.pending == 0 && status.last_full.is_some()
    });
}

/// Returns the agent's node with its services and checks, as the first server has them.
fn catalog_entry(cluster: &SimulatedCluster, agent: &Agent) -> String {
    let state = cluster.state(0).unwrap();
    let host = state.catalog().host(&agent.config.me.name.as_str().into()).unwrap();
    let node: &CatalogNode = &host.node().value;
    let services: Vec<&CatalogService> = host.instances().map(|it| &it.service().value).collect();
    let checks: Vec<&HealthCheck> = host.checks().map(|it| &it.value).collect();
    format!("{node:?} {services:?} {checks:?}")
}

#[test]
fn agent_repairs_changed_catalog_entries() {
    for seed in seeds::of(0..1) {
        let (mut cluster, agent) = start(seed, 1, None);
        register(&mut cluster, &agent, &json!({ "Name": "db" }));
        cluster.run(Duration::from_secs(5));
        let before = catalog_entry(&cluster, &agent);
        let name = agent.config.me.name.as_str();
        let node = CatalogNode { name: name.into(), ..CatalogNode::default() };
        let service = |id: &str, name: &str| {
            let id = id.into();
            let name = name.into();
            let tags = ["evil".into()].into();
            Some(CatalogService { id, name, tags, port: 666, ..CatalogService::default() })
        };
        let check = |id: &str, service_id: &str| HealthCheck {
            id: id.into(),
            name: id.into(),
            status: CheckStatus::Critical,
            service_id: service_id.into(),
            ..HealthCheck::default()
        };
        // Add foreign entries, change existing ones, and delete one.
        let on_node =
            Registration { node: node.clone(), skip_node_update: true, ..Registration::default() };
        let checks = vec![check("haunted", ""), check("up", "web1")];
        let moved = CatalogNode { address: "192.0.2.66".into(), meta: rack("6"), ..node };
        let changes = [
            Registration { service: service("ghost", "ghost"), checks, ..on_node.clone() },
            Registration { service: service("web1", "web"), ..on_node },
            Registration { node: moved, ..Registration::default() },
        ];
        for change in changes {
            cluster.request(0, Operation::Write(RecordWrite::Register(Arc::new(change)))).unwrap();
        }
        let target = DeregistrationTarget::Service("db".into());
        let gone = Deregistration { node: name.into(), target };
        cluster.request(0, Operation::Write(RecordWrite::Deregister(gone))).unwrap();
        assert_ne!(catalog_entry(&cluster, &agent), before);
        let is_repaired = |cluster: &SimulatedCluster| catalog_entry(cluster, &agent) == before;
        cluster.run_until(REPAIR_MAX, "the agent repairs its catalog entries", is_repaired);
    }
}

/// Looks up `web`, and fails unless the answer has the agent's own instance.
async fn look_up(agent: &Arc<Agent>, cached: Option<CacheControl>) -> Result<(), String> {
    let lookup = CachedRead::Catalog(CatalogLookup {
        subject: LookupSubject::Health { service: "web".into(), passing: false },
        selection: Selection::default(),
        format: AnswerFormat::Json,
    });
    let request = LookupRequest {
        key: CacheKey { dc: None, token: Default::default(), lookup },
        consistency: if cached.is_some() { Consistency::Default } else { Consistency::Stale },
        max_stale: None,
        blocking: None,
        cached,
        is_probe: false,
        trace_id: agent.new_trace_id(),
        deadline: Instant::now() + agent.config.request_timeout,
    };
    let found = agent.look_up(request).await.map_err(|error| error.to_string())?;
    let body = String::from_utf8_lossy(&found.answer.body);
    if body.contains("web1") { Ok(()) } else { Err(body.into_owned()) }
}

/// Returns the instances of a service that callers of the first server get.
fn answered_ids(cluster: &mut SimulatedCluster, service: &str) -> Vec<String> {
    let subject = LookupSubject::Health { service: service.into(), passing: true };
    let lookup = CatalogLookup { format: AnswerFormat::Json, ..CatalogLookup::records(subject) };
    let answer = cluster.request(0, Operation::Lookup(lookup)).unwrap();
    let rows: Vec<Value> = serde_json::from_slice(&answer.body).unwrap();
    rows.iter().map(|row| row["Service"]["ID"].as_str().unwrap().to_owned()).collect()
}

/// Returns what `/v1/federation/status` says about the agents that cannot sync.
fn sync_failures(cluster: &mut SimulatedCluster) -> Value {
    let answer = cluster.request(0, Operation::FederationStatus).unwrap();
    let status: Value = serde_json::from_slice(&answer.body).unwrap();
    status["Datacenters"][0]["SyncFailures"].clone()
}

#[test]
fn agent_behind_a_firewall_only_vouches_for_instances_that_have_not_failed() {
    const AGENT: usize = 1;
    for seed in seeds::of(0..1) {
        let (mut cluster, agent) = start(seed, AGENT, Some(FailoverPolicy::default()));
        for id in ["web2", "web3"] {
            register(&mut cluster, &agent, &json!({ "ID": id, "Name": "web" }));
        }
        let name = agent.config.me.name.as_str();
        let reported = |unconfirmed: usize| {
            json!([{
                "Cause": "unreachable", "Count": 1, "Nodes": [name], "UnconfirmedInstances": unconfirmed,
            }])
        };

        let servers = [cluster.host(0)];
        cluster.network.links().block_port(cluster.host(AGENT), &servers, SERVER_PORT);
        cluster.run(Duration::from_secs(30));
        assert_eq!(sync_failures(&mut cluster), reported(0));
        assert_eq!(answered_ids(&mut cluster, "web"), ["web1", "web2", "web3"]);

        cluster.enter(AGENT, || {
            agent.local.report(&"up".into(), CheckStatus::Critical, "").unwrap();
            agent.local.deregister(&"web2".into()).unwrap();
        });
        cluster.run(Duration::from_secs(5));
        assert_eq!(sync_failures(&mut cluster), reported(2));
        assert_eq!(answered_ids(&mut cluster, "web"), ["web3"]);

        cluster
            .enter(AGENT, || agent.local.report(&"up".into(), CheckStatus::Passing, ""))
            .unwrap();
        cluster.network.links().heal_all();
        cluster.run(Duration::from_secs(30));
        assert_eq!(sync_failures(&mut cluster), Value::Null);
        assert_eq!(answered_ids(&mut cluster, "web"), ["web1", "web3"]);
    }
}

fn put() -> Operation {
    Operation::Write(RecordWrite::KvPut {
        key: "flap".to_owned(),
        value: "x".into(),
        flags: 0,
        cas: None,
    })
}

/// Counts the packets of an idle cluster.
fn idle_packets(cluster: &mut SimulatedCluster) -> u64 {
    cluster.run(SETTLE_TIME);
    let before = cluster.network.links().trace().sent;
    cluster.run(Duration::from_secs(5));
    cluster.network.links().trace().sent - before
}

#[test]
fn link_that_flaps_fails_no_stale_read_and_does_not_delay_the_recovery() {
    const AGENT: usize = 3;
    for seed in seeds::of(0..1) {
        let (mut cluster, agent) = start(seed, AGENT, None);
        let is_connected =
            |_: &SimulatedCluster| agent.rpc_client.server_status().borrow().is_connected();
        let servers = [0, 1, 2].map(|it| cluster.host(it));
        let own = [cluster.host(AGENT)];
        let packets_before = idle_packets(&mut cluster);
        let results = Arc::new(Mutex::new(Vec::new()));
        let stop = agent.stopping().child_token();
        for cached in [None, Some(CacheControl::default())] {
            let agent = agent.clone();
            let results = results.clone();
            let stop = stop.clone();
            cluster.spawn(AGENT, async move {
                while !stop.is_cancelled() {
                    let result = look_up(&agent, cached).await;
                    results.lock().push(result);
                    sleep(Duration::from_millis(50)).await;
                }
            });
        }
        cluster.run(Duration::from_secs(1));
        let mut rng = SmallRng::seed_from_u64(seed);
        let end = cluster.now() + Duration::from_secs(seeds::size(seed, 30, 120));
        while cluster.now() < end {
            cluster.network.links().cut(&own, &servers);
            cluster.run(rng.random_range(STATE_DURATION));
            cluster.network.links().heal_all();
            cluster.run(rng.random_range(STATE_DURATION));
        }
        cluster.run_until(RECOVERY_MAX, "the agent is connected", is_connected);
        // The agent still detects changes in time.
        let begin = cluster.now();
        cluster.network.links().cut(&own, &servers);
        cluster.run_until(RECOVERY_MAX, "the agent is disconnected", |it| !is_connected(it));
        cluster.request(AGENT, put()).unwrap_err();
        cluster.network.links().heal_all();
        cluster.run_until(RECOVERY_MAX, "the agent is connected again", is_connected);
        cluster.request(AGENT, put()).unwrap();
        assert!(cluster.now() - begin < RECOVERY_MAX, "{:?}", cluster.now() - begin);
        stop.cancel();
        let results = std::mem::take(&mut *results.lock());
        assert!(results.len() > 500, "only {} answers", results.len());
        assert_eq!(results.into_iter().find_map(Result::err), None);
        let packets_after = idle_packets(&mut cluster);
        assert!(packets_after < packets_before * 3 / 2, "{packets_before}, then {packets_after}");
    }
}
