//! Each kind of datacenter is rebuilt, with and without a backup, the primary and the WAN, while its client agents keep running.
//!
//! Callers are never told that an instance of these agents does not exist, a revoked token stays revoked, and nobody can
//! bootstrap the ACLs again.

use std::{net::IpAddr, sync::Arc, time::Duration};

use api::{
    acl::{ANONYMOUS_ACCESSOR, AclSettings, DefaultPolicy, Secret},
    definition,
    rpc::{Answer, Operation, RpcRequest},
    token_name::TokenName,
};
use bytes::Bytes;
use client::{AgentConnection, ApiRequest};
use hyper::Method;
use lan_agent::{Agent, agent::ClientFailover, http::in_process, local::state::DefinitionSource};
use parking_lot::Mutex;
use rand::{RngExt, SeedableRng, rngs::SmallRng, seq::SliceRandom};
use serde_json::{Value, json};
use tests::{
    rpc_store::rpc_request,
    simulated_cluster::{SimulatedCluster, snapshots},
};
use tokio::time::sleep;
use uuid::Uuid;
use web_ui::summary::SummaryReader;

const ROOT: &str = "11111111-1111-4111-8111-111111111111";
const REVOKED: &str = "22222222-2222-4222-8222-222222222222";
const REVOKED_ACCESSOR: &str = "33333333-3333-4333-8333-333333333333";

/// The servers and the client agents of dc1 and dc2. dc3 only has a server.
const SERVERS: [&[usize]; 2] = [&[0, 1, 2], &[5]];
const CLIENTS: [[usize; 2]; 2] = [[3, 4], [7, 8]];
const THIRD_SERVER: usize = 6;

const TIMEOUT: Duration = Duration::from_secs(10);
const SETTLING_TIME: Duration = Duration::from_secs(20);

/// Longer than the servers wait for agents that do not register.
const LONG_OUTAGE: Duration = Duration::from_secs(140);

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

/// What a caller must get each time.
#[derive(Debug, Clone, Copy)]
enum Expectation {
    /// Both instances, from the servers or from the cache.
    AllInstances,
    /// At least one instance, or an error of the servers.
    NeverAbsent,
    Refused,
}

struct Story {
    cluster: SimulatedCluster,
    kind: Kind,
    /// The index of the rebuilt datacenter.
    dc: usize,
    /// At the first client agent of the rebuilt datacenter.
    agent: Arc<Agent>,
    violations: Arc<Mutex<Vec<String>>>,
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
            story.rebuild(*outage);
            story.recover(recovery, backup);
            assert_eq!(*story.violations.lock(), [""; 0]);
        }
    }
}

impl Story {
    /// Starts the datacenters. Each client agent of the one that will be rebuilt has an instance of `web`.
    fn start(kind: Kind, seed: u64) -> Self {
        let idle = Arc::new(|_, _, _, _| Box::pin(std::future::pending()) as _);
        let mut cluster = SimulatedCluster::new(super::credentials(), 3, 2, seed, idle);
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
        (0..cluster.len()).for_each(|node| cluster.start(node));
        cluster.run(SETTLING_TIME);

        let dc = usize::from(kind == Kind::Secondary);
        let [agent, _] = CLIENTS[dc].map(|node| {
            let agent = cluster.start_agent(node, Default::default());
            let names = ["web".to_owned(), format!("only-at-{node}")];
            cluster.enter(node, || register(&agent, &names));
            agent
        });
        let rng = SmallRng::seed_from_u64(seed);
        Self { cluster, kind, dc, agent, violations: Arc::default(), rng }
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
        }
        self.write(
            Method::POST,
            "/v1/query",
            json!({ "Name": "q", "Service": { "Service": "web" } }),
        );
        self.cluster.run(SETTLING_TIME);

        let backup = snapshots::save(|operation| self.call(operation));
        if self.kind != Kind::Single {
            self.write(Method::DELETE, &format!("/v1/acl/token/{REVOKED_ACCESSOR}"), Value::Null);
            self.cluster.run(SETTLING_TIME / 4);
        }
        backup
    }

    fn start_callers(&mut self) {
        use Expectation::{AllInstances, NeverAbsent, Refused};
        let [first, second] = CLIENTS[self.dc];
        let other_service = format!("/v1/health/service/only-at-{second}");
        let mut local = vec![
            (Method::GET, "/v1/health/service/web".to_owned(), ("stale", ""), AllInstances),
            (Method::GET, "/v1/query/q/execute".to_owned(), ("stale", ""), AllInstances),
            (Method::GET, other_service.clone(), ("consistent", ""), NeverAbsent),
        ];

        if self.kind != Kind::Single {
            local.push((Method::GET, "/v1/acl/token/self".to_owned(), ("token", REVOKED), Refused));
            local.push((Method::PUT, "/v1/acl/bootstrap".to_owned(), ("token", ""), Refused));
            let remote = self.cluster.lookup_agent(THIRD_SERVER, "caller", ClientFailover::Lookups);
            let dc = ("dc", ["dc1", "dc2"][self.dc]);
            self.start_caller(THIRD_SERVER, &remote, (Method::GET, other_service, dc, NeverAbsent));
        }
        for call in local {
            self.start_caller(first, &self.agent, call);
        }
        self.cluster.run(SETTLING_TIME / 4);
    }

    fn start_caller(
        &self,
        node: usize,
        agent: &Arc<Agent>,
        (method, path, parameter, expectation): (
            Method,
            String,
            (&'static str, &'static str),
            Expectation,
        ),
    ) {
        let mut connection = self.connect(node, agent);
        let violations = self.violations.clone();
        self.cluster.spawn(node, async move {
            loop {
                let query = &[parameter];
                let request =
                    ApiRequest { method: method.clone(), path: &path, query, body: Bytes::new() };
                let answer = connection.send(request, 3 * TIMEOUT).await.unwrap();
                let status = answer.status.as_u16();
                let body = &answer.body;
                if !expectation.is_met(status, body) {
                    let text = String::from_utf8_lossy(&body[..body.len().min(300)]);
                    violations.lock().push(format!("{path} {parameter:?}: {status} {text}"));
                    return;
                }
                sleep(Duration::from_millis(500)).await;
            }
        });
    }

    /// Starts the new servers and lets the client agents reach them, in any order. Ends the outage much later.
    fn rebuild(&mut self, outage: Outage) {
        let servers = self.hosts(SERVERS[self.dc]);
        SERVERS[self.dc].iter().for_each(|server| self.cluster.rebuild(*server));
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
        for step in steps {
            self.cluster.run(Duration::from_secs(self.rng.random_range(0..15)));
            match step {
                Step::StartServer(server) => self.cluster.start(server),
                Step::ConnectClient(client) => {
                    self.cluster.network.links().heal(&servers, &self.hosts(&[client]));
                }
            }
        }

        if outage == Outage::Wan {
            self.cluster.run(LONG_OUTAGE);
            self.cluster.network.links().heal_all();
        }
        // Without any step of the operator, the datacenter knows again that a service does not exist.
        let end = self.cluster.now() + LONG_OUTAGE + SETTLING_TIME;
        while self.send(Method::GET, "/v1/health/service/none", Value::Null) != (200, "[]".into()) {
            assert!(self.cluster.now() < end, "{:?}", self.leader_state().rebuild());
            self.cluster.run(Duration::from_secs(2));
        }
        if outage == Outage::Primary {
            SERVERS[0].iter().for_each(|server| self.cluster.start(*server));
        }
    }

    fn recover(&mut self, recovery: Recovery, backup: Bytes) {
        assert!(self.warns_of_rebuild());
        match recovery {
            Recovery::Restore => {
                let id = Uuid::from_u128(self.rng.random());
                snapshots::restore(backup, id, |operation| self.call(operation));
            }
            Recovery::Accept => {
                let query = json!({ "Name": "q", "Service": { "Service": "web" } });
                self.write(Method::POST, "/v1/query", query);
                self.write(Method::PUT, "/v1/operator/accept/empty-state", Value::Null);
            }
        }
        self.cluster.run(SETTLING_TIME);
        assert!(!self.warns_of_rebuild());
        assert_eq!(self.leader_state().primary().merged_tokens(), []);
    }

    fn warns_of_rebuild(&mut self) -> bool {
        // A single datacenter of the simulation has no WAN, which the status needs.
        if self.kind == Kind::Single {
            return self.leader_state().rebuild().is_some_and(|rebuild| rebuild.awaits_restore);
        }
        let agent = self.cluster.lookup_agent(THIRD_SERVER, "operator", ClientFailover::Lookups);
        agent.config.tokens.set(TokenName::Default, Secret::new(ROOT)).unwrap();
        let reader = SummaryReader::new(self.connect(THIRD_SERVER, &agent));
        let summary = self.cluster.complete(THIRD_SERVER, async move { reader.read().await });
        let title = format!("dc{} was rebuilt, and has not been restored", self.dc + 1);
        summary.unwrap().unwrap().problems.iter().any(|problem| problem.title == title)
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
        let mut connection = self.connect(node, &self.agent);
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

impl Expectation {
    fn is_met(self, status: u16, body: &[u8]) -> bool {
        let answer: Value = serde_json::from_slice(body).unwrap_or_default();
        let instances = answer.get("Nodes").unwrap_or(&answer).as_array().map_or(0, Vec::len);
        match self {
            Self::AllInstances => status == 200 && instances == 2,
            Self::NeverAbsent => status == 500 || (status == 200 && instances > 0),
            Self::Refused => status != 200,
        }
    }
}

fn register(agent: &Agent, services: &[String]) {
    for name in [TokenName::Agent, TokenName::ConfigFileServiceRegistration] {
        agent.config.tokens.set(name, Secret::new(ROOT)).unwrap();
    }
    for name in services {
        let service = definition::service(&json!({ "Name": name })).unwrap();
        agent.local.register(service, DefinitionSource::File, false).unwrap();
    }
}
