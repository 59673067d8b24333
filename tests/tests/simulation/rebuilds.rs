//! Each kind of datacenter is rebuilt, with and without a backup, the primary and the WAN, while its client agents keep running.
//!
//! The seed draws when an instance fails, and when an agent from another installation joins. Callers are never told that an instance,
//! a key or a token does not exist, and never get an instance that the servers know to have failed. No lock gets a second holder, no backup
//! is taken of the empty state, a revoked token stays revoked, and nobody can bootstrap the ACLs again.

mod callers;

use std::{net::IpAddr, sync::Arc, time::Duration};

use api::{
    acl::{ANONYMOUS_ACCESSOR, AclSettings, DefaultPolicy, Secret},
    catalog::CheckStatus,
    definition,
    rpc::{Answer, Operation, RpcRequest, rebuild::InstanceState},
    token_name::TokenName,
};
use bytes::Bytes;
use client::{AgentConnection, ApiRequest};
use hyper::Method;
use lan_agent::{Agent, agent::ClientFailover, http::in_process, local::state::DefinitionSource};
use parking_lot::Mutex;
use rand::{
    RngExt, SeedableRng,
    rngs::SmallRng,
    seq::{IndexedRandom, SliceRandom},
};
use serde_json::{Value, json};
use tests::{
    rpc_store::rpc_request,
    simulated_cluster::{NodeWorkload, SimulatedCluster, snapshots},
};
use uuid::Uuid;

use self::callers::{Caller, Expectation, Facts};

const ROOT: &str = "11111111-1111-4111-8111-111111111111";
const REVOKED: &str = "22222222-2222-4222-8222-222222222222";
const REVOKED_ACCESSOR: &str = "33333333-3333-4333-8333-333333333333";
const LOCAL: &str = "44444444-4444-4444-8444-444444444444";

/// The servers and the client agents of dc1 and dc2. dc3 only has a server.
const SERVERS: [&[usize]; 2] = [&[0, 1, 2], &[5]];
const CLIENTS: [[usize; 2]; 2] = [[3, 4], [7, 8]];
const THIRD_SERVER: usize = 6;

const TIMEOUT: Duration = Duration::from_secs(10);
const SETTLING_TIME: Duration = Duration::from_secs(20);

const LONG_OUTAGE: Duration = Duration::from_secs(140);

/// How often the facts are updated. A failure counts as known to the servers after two such steps.
const STEP: Duration = Duration::from_secs(1);

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Kind {
    Single,
    Primary,
    Secondary,
}

/// What else has failed during the rebuild.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Outage {
    None,
    Primary,
    Wan,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Recovery {
    Restore,
    Accept,
}

#[derive(Debug, Clone, Copy)]
enum Step {
    StartServer(usize),
    ConnectClient(usize),
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Phase {
    Healthy,
    /// No server runs.
    Lost,
    /// Some servers run, and some client agents reach them.
    Rebuilding,
    Registered,
    Recovered,
}

const PHASES: [Phase; 5] =
    [Phase::Healthy, Phase::Lost, Phase::Rebuilding, Phase::Registered, Phase::Recovered];

struct Story {
    cluster: SimulatedCluster,
    kind: Kind,
    /// The index of the rebuilt datacenter.
    dc: usize,
    /// The client agents of that datacenter. The callers use the first one, and the instance of the second one fails.
    agents: [Arc<Agent>; 2],
    /// A client agent from another installation.
    stranger: usize,
    instance_fails: Phase,
    stranger_joins: Phase,
    lost_at: Option<Duration>,
    /// For how many steps the servers have known of the failed instance.
    failure_steps: u32,
    facts: Arc<Mutex<Facts>>,
    rng: SmallRng,
}

#[test]
fn a_rebuilt_primary_gives_no_false_answers() {
    for seed in seeds::of(0..1) {
        rebuild_with_each_recovery(seed, Kind::Primary, &[Outage::None, Outage::Wan]);
    }
}

#[test]
fn a_rebuilt_secondary_gives_no_false_answers() {
    for seed in seeds::of(0..1) {
        let outages = [Outage::None, Outage::Primary, Outage::Wan];
        rebuild_with_each_recovery(seed, Kind::Secondary, &outages);
    }
}

#[test]
fn a_rebuilt_single_datacenter_gives_no_false_answers() {
    for seed in seeds::of(0..1) {
        rebuild_with_each_recovery(seed, Kind::Single, &[Outage::None]);
    }
}

fn rebuild_with_each_recovery(seed: u64, kind: Kind, outages: &[Outage]) {
    let mut rng = SmallRng::seed_from_u64(seed);
    for outage in outages {
        for recovery in [Recovery::Restore, Recovery::Accept] {
            println!("{kind:?}, outage: {outage:?}, {recovery:?}");
            let mut story = Story::start(kind, rng.random());
            let backup = story.write_records();
            story.start_callers();
            story.begin(Phase::Healthy);
            story.expect_no_rebuild();
            story.rebuild(*outage);
            story.recover(recovery, backup);
            assert_eq!(story.facts.lock().violations, [""; 0]);
        }
    }
}

impl Story {
    /// Starts the datacenters. Each client agent of the one that will be rebuilt has an instance of `web`.
    fn start(kind: Kind, seed: u64) -> Self {
        let mut cluster = SimulatedCluster::new(super::credentials(), 3, 2, seed, idle());
        cluster.clock_error_max = 1;
        // A single datacenter has no copy of its tokens.
        if kind != Kind::Single {
            let default_policy = DefaultPolicy::Deny;
            cluster.acl = AclSettings { enabled: true, default_policy, ..AclSettings::default() };
            assert_eq!([2, 3].map(|dc| cluster.add_datacenter(dc)), [SERVERS[1][0], THIRD_SERVER]);
        }
        if kind == Kind::Secondary {
            assert_eq!([2, 2].map(|dc| cluster.add_client(dc)), CLIENTS[1]);
        }
        let dc = usize::from(kind == Kind::Secondary);
        let stranger = cluster.add_client([1, 2][dc]);
        cluster.move_agent(stranger, &other_installation(seed), 1);
        (0..stranger).for_each(|node| cluster.start(node));
        cluster.run(SETTLING_TIME);

        let agents = CLIENTS[dc].map(|node| {
            let agent = cluster.start_agent(node, Default::default());
            cluster.enter(node, || register(&agent, node));
            agent
        });
        let healthy = Vec::from_iter(agents.iter().map(|agent| agent.config.me.name.to_string()));
        let facts = Arc::new(Mutex::new(Facts { healthy, ..Facts::default() }));

        let mut rng = SmallRng::seed_from_u64(seed);
        let [instance_fails, stranger_joins] = [(); 2].map(|()| *PHASES.choose(&mut rng).unwrap());
        println!("the instance fails: {instance_fails:?}, the stranger joins: {stranger_joins:?}");
        Self {
            cluster,
            kind,
            dc,
            agents,
            stranger,
            instance_fails,
            stranger_joins,
            lost_at: None,
            failure_steps: 0,
            facts,
            rng,
        }
    }

    /// Lets the events happen that were drawn for a phase.
    fn begin(&mut self, phase: Phase) {
        if phase == self.instance_fails {
            self.facts.lock().healthy.pop();
            let check = "service:web".into();
            let fail = || self.agents[1].local.report(&check, CheckStatus::Critical, "").unwrap();
            self.cluster.enter(CLIENTS[self.dc][1], fail);
        }
        if phase == self.stranger_joins {
            self.cluster.start(self.stranger);
            self.run(STEP);
            let agent = self.cluster.start_agent(self.stranger, Default::default());
            self.cluster.enter(self.stranger, || set_tokens(&agent));
        }
    }

    /// Runs the cluster, and updates the facts.
    fn run(&mut self, time: Duration) {
        for _ in 0..time.as_secs() {
            self.cluster.run(STEP);
            let is_known = self.states_of(1).iter().all(|state| *state == InstanceState::Critical);
            let is_connected = self.agents[0].rpc_client.current_status().is_connected();
            self.failure_steps = if is_known && is_connected { self.failure_steps + 1 } else { 0 };

            let mut facts = self.facts.lock();
            facts.since_loss = self.lost_at.map(|at| self.cluster.now() - at);
            if self.failure_steps > 2 {
                facts.known_failure = Some(self.agents[1].config.me.name.to_string());
            }
        }
    }

    /// Returns what each running server knows about the instance of `web` at a client agent.
    fn states_of(&self, client: usize) -> Vec<InstanceState> {
        let node = self.agents[client].config.me.name.as_str().into();
        let states = SERVERS[self.dc].iter().filter_map(|server| self.cluster.state(*server));
        states.map(|state| state.catalog().instance_state(&node, &"web".into())).collect()
    }

    fn expect_no_rebuild(&mut self) {
        self.run(SETTLING_TIME);
        assert_eq!(self.leader_state().rebuild(), None);
        if self.kind != Kind::Single {
            let title = format!("Agents in dc{} come from another cluster", self.dc + 1);
            assert_eq!(self.has_problem(&title), self.stranger_joins == Phase::Healthy);
        }
    }

    /// Returns a backup, in which the revoked token is still valid.
    fn write_records(&mut self) -> Bytes {
        if self.kind != Kind::Single {
            self.write(Method::PUT, "/v1/acl/bootstrap", json!({ "BootstrapSecret": ROOT }));
            self.cluster.run(SETTLING_TIME / 2);
            let rules =
                r#"node_prefix "" { policy = "read" } service_prefix "" { policy = "read" }"#;
            self.write(Method::PUT, "/v1/acl/policy", json!({ "Name": "read", "Rules": rules }));
            let anonymous = format!("/v1/acl/token/{ANONYMOUS_ACCESSOR}");
            self.write(Method::PUT, &anonymous, json!({ "Policies": [{ "Name": "read" }] }));
            let token = json!({ "AccessorID": REVOKED_ACCESSOR, "SecretID": REVOKED });
            self.write(Method::PUT, "/v1/acl/token", token);
            self.write(Method::PUT, "/v1/acl/token", json!({ "SecretID": LOCAL, "Local": true }));
        }
        self.write(Method::PUT, "/v1/kv/config/db", json!("blue"));
        self.write(
            Method::POST,
            "/v1/query",
            json!({ "Name": "q", "Service": { "Service": "web" } }),
        );
        self.cluster.run(SETTLING_TIME);

        self.write(Method::PUT, "/v1/session/create", json!({ "Name": "early", "NodeChecks": [] }));
        let backup = snapshots::save(|operation| self.call(operation));
        if self.kind != Kind::Single {
            self.write(Method::DELETE, &format!("/v1/acl/token/{REVOKED_ACCESSOR}"), Value::Null);
            self.cluster.run(SETTLING_TIME / 4);
        }

        let node = CLIENTS[self.dc][0];
        let mut holder = self.connect(node, &self.agents[0]);
        let fence = self.cluster.complete(node, async move { callers::acquire(&mut holder).await });
        self.facts.lock().fence = fence.flatten().unwrap();
        backup
    }

    fn start_callers(&mut self) {
        use Expectation::{
            HealthyInstances, NeverAbsent, NeverCreated, NeverUnknown, NoEmptyBackup, Refused,
        };
        let [first, second] = CLIENTS[self.dc];
        let caller = |method, path: &str, query: &[_], expectation| Caller {
            method,
            path: path.to_owned(),
            query: query.to_vec(),
            expectation,
        };
        let get =
            |path: &str, query: &[_], expectation| caller(Method::GET, path, query, expectation);
        let root = ("token", ROOT);
        let stale = ("stale", "");
        let other_service = &format!("/v1/health/service/only-at-{second}");
        let mut local = vec![
            get("/v1/health/service/web", &[stale, ("passing", "")], HealthyInstances),
            get("/v1/query/q/execute", &[stale], HealthyInstances),
            get(other_service, &[("consistent", "")], NeverAbsent),
            get("/v1/kv/config/db", &[root, ("index", "1"), ("wait", "3s")], NeverAbsent),
            get("/v1/kv/config/", &[root, stale, ("recurse", "")], NeverAbsent),
            caller(Method::PUT, "/v1/kv/config/db", &[root, ("cas", "0")], NeverCreated),
            get("/v1/snapshot", &[root], NoEmptyBackup),
        ];

        if self.kind != Kind::Single {
            local.push(get("/v1/acl/token/self", &[("token", REVOKED)], Refused));
            local.push(get("/v1/acl/token/self", &[("token", LOCAL)], NeverUnknown));
            local.push(caller(Method::PUT, "/v1/acl/bootstrap", &[], Refused));
            let remote = self.cluster.lookup_agent(THIRD_SERVER, "caller", ClientFailover::Lookups);
            let dc = ("dc", ["dc1", "dc2"][self.dc]);
            for query in [&[dc][..], &[dc, stale]] {
                self.start_caller(THIRD_SERVER, &remote, get(other_service, query, NeverAbsent));
            }
        }
        for call in local {
            self.start_caller(first, &self.agents[0], call);
        }
        let contender = self.connect(first, &self.agents[0]);
        self.cluster.spawn(first, callers::contend(contender, self.facts.clone()));
        self.run(SETTLING_TIME / 4);
    }

    fn start_caller(&self, node: usize, agent: &Arc<Agent>, caller: Caller) {
        self.cluster.spawn(node, caller.run(self.connect(node, agent), self.facts.clone()));
    }

    /// Starts the new servers and lets the client agents reach them, in any order. Ends the outage much later.
    fn rebuild(&mut self, outage: Outage) {
        let servers = self.hosts(SERVERS[self.dc]);
        SERVERS[self.dc].iter().for_each(|server| self.cluster.rebuild(*server));
        self.lost_at = Some(self.cluster.now());
        self.begin(Phase::Lost);
        self.cluster.network.links().cut(&servers, &self.hosts(&CLIENTS[self.dc]));
        match outage {
            Outage::None => {}
            Outage::Primary => SERVERS[0].iter().for_each(|server| self.cluster.crash(*server)),
            Outage::Wan => {
                let remote = [SERVERS[1 - self.dc], &[THIRD_SERVER]].concat();
                self.cluster.network.links().cut(&servers, &self.hosts(&remote));
            }
        }

        let starts = SERVERS[self.dc].iter().copied().map(Step::StartServer);
        let mut steps = Vec::from_iter(starts.chain(CLIENTS[self.dc].map(Step::ConnectClient)));
        steps.shuffle(&mut self.rng);
        let halfway = self.rng.random_range(1..steps.len());
        for (number, step) in steps.into_iter().enumerate() {
            if number == halfway {
                self.begin(Phase::Rebuilding);
            }
            let pause = Duration::from_secs(self.rng.random_range(0..15));
            self.run(pause);
            match step {
                Step::StartServer(server) => self.cluster.start(server),
                Step::ConnectClient(client) => {
                    self.cluster.network.links().heal(&servers, &self.hosts(&[client]));
                }
            }
        }

        if outage == Outage::Wan {
            self.run(LONG_OUTAGE);
            self.cluster.network.links().heal_all();
        }
        let end = self.cluster.now() + LONG_OUTAGE;
        let is_late = |state: &_| matches!(state, InstanceState::Unknown | InstanceState::Absent);
        while [0, 1].into_iter().flat_map(|client| self.states_of(client)).any(|it| is_late(&it)) {
            assert!(self.cluster.now() < end, "{:?}", self.leader_state().rebuild());
            self.run(STEP);
        }
        self.begin(Phase::Registered);
        self.run(SETTLING_TIME);

        // Only the backup can know of an instance without an agent.
        let (status, text) = self.send(Method::GET, "/v1/health/service/none", Value::Null);
        assert_eq!(status, 500);
        assert!(text.contains("snapshot restore") && text.contains("operator accept"), "{text}");
        if outage == Outage::Primary {
            SERVERS[0].iter().for_each(|server| self.cluster.start(*server));
        }
    }

    fn recover(&mut self, recovery: Recovery, backup: Bytes) {
        assert!(self.warns_of_rebuild());
        self.facts.lock().is_recovering = true;
        match recovery {
            Recovery::Restore => {
                let id = Uuid::from_u128(self.rng.random());
                snapshots::restore(backup, id, |operation| self.call(operation));
            }
            Recovery::Accept => {
                let query = json!({ "Name": "q", "Service": { "Service": "web" } });
                self.write(Method::POST, "/v1/query", query);
                self.write(Method::PUT, "/v1/kv/config/db", json!("green"));
                self.write(Method::PUT, "/v1/operator/accept/empty-state", Value::Null);
            }
        }
        self.begin(Phase::Recovered);
        self.run(SETTLING_TIME);
        assert!(!self.warns_of_rebuild());
        assert!(self.facts.lock().known_failure.is_some());
        let (_, sessions) = self.send(Method::GET, "/v1/session/list", Value::Null);
        assert!(!sessions.contains("early"), "a lost session is back: {sessions}");
        let unknown = self.send(Method::GET, "/v1/health/service/none", Value::Null);
        assert_eq!(unknown, (200, "[]".into()));
        assert_eq!(self.leader_state().primary().merged_tokens(), []);
    }

    fn warns_of_rebuild(&mut self) -> bool {
        // A single datacenter of the simulation has no WAN, which the status needs.
        if self.kind == Kind::Single {
            return self.leader_state().rebuild().is_some_and(|rebuild| rebuild.awaits_restore);
        }
        self.has_problem(&format!("dc{} was rebuilt, and has not been restored", self.dc + 1))
    }

    fn has_problem(&mut self, title: &str) -> bool {
        let agent = self.cluster.lookup_agent(THIRD_SERVER, "operator", ClientFailover::Lookups);
        agent.config.tokens.set(TokenName::Default, Secret::new(ROOT)).unwrap();
        let mut connection = self.connect(THIRD_SERVER, &agent);
        let summary = self
            .cluster
            .complete(THIRD_SERVER, async move { cli::status::read(&mut connection).await });
        summary.unwrap().unwrap().problems.iter().any(|problem| problem.title.starts_with(title))
    }

    fn leader_state(&self) -> state::ReplicatedState {
        let states = SERVERS[self.dc].iter().filter_map(|server| self.cluster.state(*server));
        states.max_by_key(state::ReplicatedState::applied).unwrap()
    }

    fn hosts(&self, nodes: &[usize]) -> Vec<IpAddr> {
        nodes.iter().map(|node| self.cluster.host(*node)).collect()
    }

    fn connect(&self, node: usize, agent: &Arc<Agent>) -> AgentConnection {
        self.cluster.enter(node, || in_process::connect(agent.clone()))
    }

    fn write(&mut self, method: Method, path: &str, body: Value) {
        let (status, text) = self.send(method, path, body);
        assert_eq!(status, 200, "{path}: {text}");
    }

    /// Sends a request with the management token to the first client agent.
    fn send(&mut self, method: Method, path: &str, body: Value) -> (u16, String) {
        let node = CLIENTS[self.dc][0];
        let mut connection = self.connect(node, &self.agents[0]);
        let path = path.to_owned();
        let body = if body.is_null() { Bytes::new() } else { body.to_string().into() };
        let send = async move {
            let request = ApiRequest { method, path: &path, query: &[("token", ROOT)], body };
            connection.send(request, 3 * TIMEOUT).await.unwrap()
        };
        let answer = self.cluster.complete(node, send).unwrap();
        (answer.status.as_u16(), String::from_utf8_lossy(&answer.body).trim().to_owned())
    }

    fn call(&mut self, operation: Operation) -> Answer {
        let node = CLIENTS[self.dc][0];
        let client = self.cluster.client(node).unwrap();
        let id = Uuid::from_u128(self.rng.random());
        let call = async move {
            let token = Secret::new(ROOT);
            client.call(RpcRequest { token, ..rpc_request(id, TIMEOUT, operation) }).await
        };
        self.cluster.complete(node, call).unwrap().unwrap()
    }
}

fn idle() -> NodeWorkload {
    Arc::new(|_, _, _, _| Box::pin(std::future::pending()) as _)
}

/// Returns a running cluster with a server and a client agent.
fn other_installation(seed: u64) -> SimulatedCluster {
    let mut cluster = SimulatedCluster::new(super::credentials(), 1, 1, !seed, idle());
    (0..cluster.len()).for_each(|node| cluster.start(node));
    cluster.run(SETTLING_TIME);
    cluster
}

fn set_tokens(agent: &Agent) {
    for name in [TokenName::Agent, TokenName::ConfigFileServiceRegistration] {
        agent.config.tokens.set(name, Secret::new(ROOT)).unwrap();
    }
}

fn register(agent: &Agent, node: usize) {
    set_tokens(agent);
    let web = json!({ "Name": "web", "Check": { "TTL": "24h", "Status": "passing" } });
    for service in [web, json!({ "Name": format!("only-at-{node}") })] {
        let service = definition::service(&service).unwrap();
        agent.local.register(service, DefinitionSource::File, false).unwrap();
    }
}
