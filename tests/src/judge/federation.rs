//! The real servers and agents of the judge, and what schedulers, operators and callers do with them.
//!
//! dc1 has three servers and two client agents. dc2 and dc3 have one server each. In each datacenter, one source registers the
//! instances, and holds a lease on them. In dc1, the second client agent registers the instances of some services instead.

use std::{sync::Arc, time::Duration};

use api::{
    catalog::{
        CONSUL_SERVICE, CatalogService, CheckStatus, Deregistration, DeregistrationTarget,
        HealthCheck, LEASE_META_KEY, Registration, Weights,
    },
    definition,
    rpc::{Consistency, FailoverExplain, Operation, RecordWrite, RpcRequest, operation},
};
use bytes::Bytes;
use findings::Summary;
use futures::{StreamExt, stream};
use lan_agent::{Agent, local::state::DefinitionSource};
use raft::Raft;
use rand::{RngExt, SeedableRng, rngs::SmallRng};
use serde_json::{Value, json};
use uuid::Uuid;

use super::{
    DATACENTERS, SETTLING_TIME, datacenter_name,
    story::{Caller, Selection},
    truth::{Condition, Instance, Instances, Network},
};
use crate::{
    credentials::credentials,
    machine::TIME_SLICE,
    rpc_store::rpc_request,
    simulated_callers::Callers,
    simulated_cluster::{SERVER_PORT, SimulatedCluster, snapshots},
};

/// The servers of each datacenter.
const SERVERS: [&[usize]; DATACENTERS] = [&[0, 1, 2], &[5], &[6]];

/// The node at which the applications of each datacenter run.
const APPLICATIONS: [usize; DATACENTERS] = [3, 5, 6];

/// The node in dc1 whose agent registers instances.
const AGENT: usize = 4;

const REQUEST_TIMEOUT: Duration = Duration::from_secs(30);

/// The number of requests that the applications of a datacenter send at the same time.
const PARALLEL_REQUESTS: usize = 32;

/// The port of an instance tells its number, also in DNS.
const FIRST_PORT: u16 = 30_000;

const LEASE: &str = "scheduler";
const RENEW_INTERVAL: Duration = Duration::from_secs(4);

/// A snapshot of a datacenter, and the instances of each service at that time.
pub(super) struct Backup {
    snapshot: Bytes,
    registered: Vec<Instances>,
}

#[derive(Clone, Copy)]
pub(super) struct Lookup {
    pub(super) service: usize,
    pub(super) selection: Selection,
    pub(super) caller: Caller,
}

/// An instance in an answer, with its weight there.
pub(super) struct Answered {
    pub(super) number: usize,
    pub(super) weight: f64,
}

pub(super) struct Federation {
    pub(super) cluster: SimulatedCluster,
    pub(super) network: Network,
    callers: Vec<Callers>,
    /// Of the node [`AGENT`].
    agent: Arc<Agent>,
    /// What the catalogs have of each service.
    registered: Vec<Instances>,
    /// When the sources have last renewed their leases.
    renewed: Duration,
    rng: SmallRng,
}

pub(super) fn service_name(service: usize) -> String {
    format!("s{service}")
}

impl Federation {
    pub(super) fn start(seed: u64, services: usize) -> Self {
        let mut rng = SmallRng::seed_from_u64(seed);
        let idle = Arc::new(|_, _, _, _| Box::pin(std::future::pending()) as _);
        let mut cluster = SimulatedCluster::new(credentials(), 3, 2, rng.random(), idle);
        cluster.add_datacenter(2);
        cluster.add_datacenter(3);
        cluster.clock_error_max = 1;
        cluster.settings.snapshot_entries = 4000;
        (0..cluster.len()).for_each(|node| cluster.start(node));
        cluster.run(2 * SETTLING_TIME);

        let callers = APPLICATIONS.map(|node| Callers::start(&mut cluster, node, 1)).to_vec();
        let registered = vec![Instances::new(); services];
        Self {
            agent: cluster.start_agent(AGENT, Default::default()),
            cluster,
            network: Network::Intact,
            callers,
            registered,
            renewed: Duration::ZERO,
            rng,
        }
    }

    /// Lets time pass, while the sources that run renew their leases.
    pub(super) fn run(&mut self, time: Duration) {
        let end = self.cluster.now() + time;
        while self.cluster.now() < end {
            if self.cluster.now() >= self.renewed + RENEW_INTERVAL {
                self.renew_leases();
            }
            let until = end.min(self.renewed + RENEW_INTERVAL);
            self.cluster.run(until.saturating_sub(self.cluster.now()));
        }
    }

    pub(super) fn renew_leases(&mut self) {
        self.renewed = self.cluster.now();
        for dc in (0..DATACENTERS).filter(|dc| self.network.reaches(*dc, *dc)) {
            let Some(client) = self.cluster.client(APPLICATIONS[dc]) else { continue };
            let id = Uuid::from_u128(self.rng.random());
            self.cluster.spawn(APPLICATIONS[dc], async move {
                let renewal = Operation::LeaseRenew { name: LEASE.into() };
                // A source only notices a failure, and renews again later.
                client.call(rpc_request(id, RENEW_INTERVAL, renewal)).await.is_ok()
            });
        }
    }

    pub(super) fn back_up(&mut self, dc: usize) -> Backup {
        let snapshot =
            snapshots::save(|operation| self.cluster.request(APPLICATIONS[dc], operation).unwrap());
        Backup { snapshot, registered: self.registered.clone() }
    }

    /// Restores a backup. The source corrects the catalog with its next [`Self::register`].
    pub(super) fn restore(&mut self, dc: usize, backup: &Backup) {
        let id = Uuid::from_u128(self.rng.random());
        let request = |operation| self.cluster.request(APPLICATIONS[dc], operation).unwrap();
        snapshots::restore(backup.snapshot.clone(), id, request);
        for (registered, saved) in self.registered.iter_mut().zip(&backup.registered) {
            registered.retain(|_, instance| instance.dc != dc);
            registered.extend(saved.iter().filter(|(_, instance)| instance.dc == dc));
        }
    }

    /// Cuts only the leader of dc1 off from the other datacenters, until the next [`Self::set_network`].
    pub(super) fn cut_leader_off(&mut self) {
        let leader = self.cluster.host(self.leader());
        let remote =
            Vec::from_iter(SERVERS[1..].concat().into_iter().map(|it| self.cluster.host(it)));
        self.cluster.network.links().cut(&[leader], &remote);
    }

    /// Blocks the server port for the agent that registers instances, until the next [`Self::set_network`]. Returns its name.
    pub(super) fn block_agent(&mut self) -> String {
        let servers = Vec::from_iter(SERVERS[0].iter().map(|server| self.cluster.host(*server)));
        self.cluster.network.links().block_port(self.cluster.host(AGENT), &servers, SERVER_PORT);
        self.agent.config.me.name.to_string()
    }

    /// Stops a follower in dc1, and then the leader, right after its vote for the third server. Returns the stopped servers.
    pub(super) fn leave_leader_alone(&mut self) -> [usize; 2] {
        let leader = self.leader();
        let [dead, successor] = [1, 2].map(|offset| (leader + offset) % SERVERS[0].len());
        self.cluster.crash(dead);

        let raft = self.cluster.with_raft(leader, Raft::clone).unwrap();
        let id = self.cluster.with_raft(successor, Raft::id);
        self.cluster.spawn(leader, async move { raft.transfer_leadership(id).await });
        let end = self.cluster.now() + SETTLING_TIME;
        while !self.leads(successor) {
            assert!(self.cluster.now() < end, "the leadership was not transferred");
            self.cluster.run(TIME_SLICE);
        }
        self.cluster.crash(leader);
        [dead, leader]
    }

    /// Returns the leader of dc1.
    fn leader(&self) -> usize {
        *SERVERS[0].iter().find(|server| self.leads(**server)).unwrap()
    }

    fn leads(&self, server: usize) -> bool {
        self.cluster.with_raft(server, Raft::is_leader) == Some(true)
    }

    /// Makes the catalogs equal to these instances of each service.
    pub(super) fn register<'a>(&mut self, services: impl Iterator<Item = &'a Instances>) {
        let mut writes: [Vec<Operation>; DATACENTERS] = Default::default();
        for (service, instances) in services.enumerate() {
            let before = std::mem::replace(&mut self.registered[service], instances.clone());
            for (number, old) in before.iter().filter(|(it, _)| !instances.contains_key(it)) {
                let node = node_name(service, *number).into();
                if old.has_agent {
                    self.cluster.enter(AGENT, || self.agent.local.deregister(&node)).unwrap();
                    continue;
                }
                let removal = Deregistration { node, target: DeregistrationTarget::Node };
                writes[old.dc].push(Operation::Write(RecordWrite::Deregister(removal)));
            }
            for (number, new) in instances.iter().filter(|(it, new)| before.get(it) != Some(new)) {
                if new.has_agent {
                    self.cluster.enter(AGENT, || register_with(&self.agent, service, *number, new));
                    continue;
                }
                let registration = Arc::new(registration(service, *number, new));
                writes[new.dc].push(Operation::Write(RecordWrite::Register(registration)));
            }
        }
        for (dc, operations) in
            writes.into_iter().enumerate().filter(|(_, writes)| !writes.is_empty())
        {
            self.ask_all(dc, operations);
        }
        self.renew_leases();
    }

    pub(super) fn ask(&mut self, dc: usize, operation: Operation) -> Value {
        self.ask_all(dc, vec![operation]).remove(0)
    }

    pub(super) fn ask_all(&mut self, dc: usize, operations: Vec<Operation>) -> Vec<Value> {
        let client = self.cluster.client(APPLICATIONS[dc]).unwrap();
        let ids = Vec::from_iter(operations.iter().map(|_| Uuid::from_u128(self.rng.random())));
        let call = move |(operation, id)| {
            let client = client.clone();
            async move {
                let request = rpc_request(id, REQUEST_TIMEOUT, operation);
                let request = RpcRequest { consistency: Consistency::Default, ..request };
                serde_json::from_slice(&client.call(request).await.unwrap().body).unwrap()
            }
        };
        let calls = stream::iter(operations.into_iter().zip(ids)).map(call);
        self.cluster
            .complete(APPLICATIONS[dc], calls.buffered(PARALLEL_REQUESTS).collect())
            .unwrap()
    }

    /// Returns what the callers in a datacenter get for each of these services.
    pub(super) fn look_up(&mut self, dc: usize, lookups: &[Lookup]) -> Vec<Vec<Answered>> {
        self.send_all(dc, lookups, Lookup::instances)
    }

    /// Returns whether the health URL of each of these services says 200 in a datacenter.
    pub(super) fn serves(&mut self, dc: usize, lookups: &[Lookup]) -> Vec<bool> {
        self.send_all(dc, lookups, |lookup, callers| async move {
            let path = format!("/v1/federation/serves/{}", service_name(lookup.service));
            callers.send(path, lookup.parameter()).await.0 == 200
        })
    }

    /// Returns the status of all services as a datacenter reports it, with the forecast for the loss of another one.
    pub(super) fn explain(&mut self, by: usize, lost: Option<usize>) -> Value {
        let explain = FailoverExplain {
            services: Vec::new(),
            service: None,
            lost: lost.into_iter().map(datacenter_name).collect(),
            overload_percent: operation::OVERLOAD_PERCENT,
            scope: operation::FederationScope::Federation,
            is_complete: false,
        };
        self.ask(by, Operation::FailoverExplain(explain))
    }

    /// Returns what `causeway status` says in a datacenter.
    pub(super) fn status(&mut self, dc: usize) -> Summary {
        self.renew_leases();
        self.cluster.complete(APPLICATIONS[dc], self.callers[dc].clone().status()).unwrap()
    }

    /// Returns the datacenters in which a service counts for the alert `CausewayServicesFailedOver`.
    pub(super) fn alerts(&self, service: usize) -> Vec<usize> {
        let name = service_name(service).into();
        let is_counted = |dc: &usize| {
            let state = self.cluster.state(SERVERS[*dc][0]);
            state.is_some_and(|it| it.failovers().get(&name).is_some_and(|it| it.is_failover()))
        };
        (0..DATACENTERS).filter(is_counted).collect()
    }

    pub(super) fn servers(dc: usize) -> &'static [usize] {
        SERVERS[dc]
    }

    /// Returns the node name of the first server of a datacenter.
    pub(super) fn server_name(&self, dc: usize) -> String {
        let state = self.cluster.state(SERVERS[dc][0]).unwrap();
        let (host, _) = state.catalog().instances(&CONSUL_SERVICE.into()).next().unwrap();
        host.node().value.name.to_string()
    }

    /// Restores the network, and then isolates a datacenter or switches its servers off.
    pub(super) fn set_network(&mut self, network: Network) {
        self.cluster.network.links().heal_all();
        if let Network::Off(dc) = std::mem::replace(&mut self.network, network) {
            SERVERS[dc].iter().for_each(|server| self.cluster.start(*server));
            let is_loaded = |cluster: &SimulatedCluster| cluster.client(APPLICATIONS[dc]).is_some();
            self.cluster.run_until(SETTLING_TIME, "the servers start", is_loaded);
            self.callers[dc] = Callers::start(&mut self.cluster, APPLICATIONS[dc], 1);
            if network == Network::Intact {
                self.run(SETTLING_TIME);
            }
        }

        match network {
            Network::Intact | Network::Starting(_) | Network::SourceOff(_) => {}
            Network::Off(dc) => SERVERS[dc].iter().for_each(|server| self.cluster.crash(*server)),
            Network::Isolated(dc) => {
                let hosts = |is_inside: bool| {
                    let nodes = 0..self.cluster.len();
                    let name = datacenter_name(dc);
                    let nodes =
                        nodes.filter(|it| (*self.cluster.datacenter(*it) == name) == is_inside);
                    Vec::from_iter(nodes.map(|node| self.cluster.host(node)))
                };
                self.cluster.network.links().cut(&hosts(true), &hosts(false));
            }
        }
    }

    fn send_all<T: Send + 'static, Sent: Future<Output = T> + Send + 'static>(
        &mut self,
        dc: usize,
        lookups: &[Lookup],
        send: fn(Lookup, Callers) -> Sent,
    ) -> Vec<T> {
        let requests =
            Vec::from_iter(lookups.iter().map(|lookup| send(*lookup, self.callers[dc].clone())));
        let answers = stream::iter(requests).buffered(PARALLEL_REQUESTS);
        self.cluster.complete(APPLICATIONS[dc], answers.collect()).unwrap()
    }
}

impl Lookup {
    async fn instances(self, callers: Callers) -> Vec<Answered> {
        let name = service_name(self.service);
        let path = match self.caller {
            Caller::Passing => format!("/v1/health/service/{name}"),
            Caller::Query => format!("/v1/query/{name}/execute"),
            Caller::Dns => {
                let tag = if self.selection == Selection::Tag { "wanted." } else { "" };
                let records = callers.ports(&format!("{tag}{name}.service.consul.")).await;
                let answered = |(port, weight): (u16, u16)| Answered {
                    number: (port - FIRST_PORT).into(),
                    weight: weight.into(),
                };
                return records.into_iter().map(answered).collect();
            }
        };

        let (status, body) = callers.send(path, self.parameter()).await;
        // After a rebuild, an error takes the place of an empty answer. The callers get no instance either way.
        if status == 500 && body.contains("may not have registered again") {
            return Vec::new();
        }
        // `from_str` would be compiled in this crate, without optimisation.
        let answer: Value = body.parse().unwrap_or_else(|_| panic!("{status}: {body}"));
        let answered = |row: &Value| {
            let names = [&row["Service"]["ID"], &row["Node"]["Node"]];
            let number =
                names.iter().find_map(|name| name.as_str()?.rsplit_once('-')?.1.parse().ok());
            Answered {
                number: number.unwrap(),
                weight: row["Service"]["Weights"]["Passing"].as_f64().unwrap(),
            }
        };
        answer.get("Nodes").unwrap_or(&answer).as_array().unwrap().iter().map(answered).collect()
    }

    fn parameter(self) -> (&'static str, &'static str) {
        match self.selection {
            Selection::All => ("passing", ""),
            Selection::Tag => ("tag", "wanted"),
            Selection::Subset => ("subset", "wanted"),
        }
    }
}

fn node_name(service: usize, number: usize) -> String {
    format!("{}-{number}", service_name(service))
}

fn registration(service: usize, number: usize, instance: &Instance) -> Registration {
    let name = service_name(service);
    let mut registration = Registration::default();
    registration.node.name = node_name(service, number).into();
    registration.node.meta = [(LEASE_META_KEY.into(), LEASE.into())].into();
    registration.node.address =
        format!("10.{}.{service}.{}", 100 + instance.dc, number % 256).into();
    registration.service = Some(CatalogService {
        id: name.as_str().into(),
        name: name.as_str().into(),
        port: FIRST_PORT + number as u16,
        tags: vec![tag(instance).into()],
        weights: Weights { passing: instance.weight, warning: instance.weight },
        ..CatalogService::default()
    });

    registration.checks = vec![HealthCheck {
        id: "up".into(),
        name: "up".into(),
        service_id: name.into(),
        status: status(instance),
        ..HealthCheck::default()
    }];
    registration
}

fn register_with(agent: &Agent, service: usize, number: usize, instance: &Instance) {
    let id = node_name(service, number);
    let definition = json!({
        "ID": id,
        "Name": service_name(service),
        "Port": FIRST_PORT + number as u16,
        "Tags": [tag(instance)],
        "Weights": { "Passing": instance.weight, "Warning": instance.weight },
        "Check": { "CheckID": id, "TTL": "24h" },
    });
    agent
        .local
        .register(definition::service(&definition).unwrap(), DefinitionSource::Api, false)
        .unwrap();
    agent.local.report(&id.into(), status(instance), "").unwrap();
}

fn tag(instance: &Instance) -> &'static str {
    if instance.is_wanted { "wanted" } else { "other" }
}

fn status(instance: &Instance) -> CheckStatus {
    match instance.condition {
        Condition::Healthy | Condition::Crashed => CheckStatus::Passing,
        Condition::Warning => CheckStatus::Warning,
        Condition::Starting | Condition::Failed | Condition::Replaced => CheckStatus::Critical,
    }
}
