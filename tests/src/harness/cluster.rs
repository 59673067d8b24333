//! Datacenters of agents with a common certificate authority.

use std::{
    net::IpAddr,
    path::{Path, PathBuf},
    time::Duration,
};

use base64::{Engine, engine::general_purpose::STANDARD};
use certs::{
    ca::{Authority, CertificateSubject, KeyAlgorithm, San},
    identity::Identity,
    store::WallClock,
};
use serde_json::{Value, json};
use tempfile::TempDir;
use topology::NodeRole;
use uuid::Uuid;

use super::{
    agent::{AgentProcess, base_config},
    block::Block,
    namespaces::Namespaces,
    relay::Relay,
    timeouts, until,
};

/// Offset of an agent's advertised address from its own, if a relay is used.
const ADVERTISED_OFFSET: u8 = 100;

/// Validity of certificates.
const CERTIFICATE_DAYS: u32 = 2;

/// The agents of a datacenter.
#[derive(Debug, Clone, Copy)]
pub struct DatacenterSpec {
    pub dc: &'static str,
    pub servers: u8,
    pub clients: u8,
}

/// Returns the plan of a single datacenter.
pub fn dc1(servers: u8, clients: u8) -> [DatacenterSpec; 1] {
    [DatacenterSpec { dc: "dc1", servers, clients }]
}

/// A group of agents. Dropping it stops all processes and then removes their files.
pub struct Cluster {
    /// All agents. In each datacenter servers come first.
    pub agents: Vec<AgentProcess>,
    /// Forwards all packets between agents, if the cluster was created with a relay.
    pub relay: Option<Relay>,
    authority: Authority,
    gossip_key: String,
    dir: TempDir,
    addresses: AddressSource,
}

/// Source of the agents' addresses. Dropped after the agents.
enum AddressSource {
    /// Loopback addresses.
    Loopback(Block),
    /// Loopback addresses, with an additional advertised address per agent.
    Relayed(Block),
    /// A separate host for each agent.
    Hosts(Namespaces),
}

impl Cluster {
    /// Creates the agents without starting them.
    pub fn plan(specs: &[DatacenterSpec]) -> Self {
        Self::describe(specs, AddressSource::Loopback(Block::claim()))
    }

    /// Like [`Self::plan`], with a separate host for each agent, in order.
    pub fn plan_on_hosts(hosts: Namespaces, specs: &[DatacenterSpec]) -> Self {
        Self::describe(specs, AddressSource::Hosts(hosts))
    }

    /// Like [`Self::plan`], with a relay between all agents.
    pub fn plan_relayed(specs: &[DatacenterSpec]) -> Self {
        let mut cluster = Self::describe(specs, AddressSource::Relayed(Block::claim()));
        let indexes = 0..cluster.agents.len();
        let hosts: Vec<(IpAddr, IpAddr)> =
            indexes.map(|index| (cluster.agents[index].host, cluster.advertised(index))).collect();
        cluster.relay = Some(Relay::bind(&hosts).expect("the addresses of the block are free"));
        cluster
    }

    /// Starts agents and waits until they are ready.
    pub async fn start(specs: &[DatacenterSpec]) -> Self {
        let mut cluster = Self::plan(specs);
        cluster.launch().await;
        cluster
    }

    fn describe(specs: &[DatacenterSpec], addresses: AddressSource) -> Self {
        let key = [Uuid::new_v4().into_bytes(), Uuid::new_v4().into_bytes()].concat();
        let now = WallClock::System.now();
        let mut cluster = Self {
            agents: Vec::new(),
            relay: None,
            authority: Authority::create("tests", KeyAlgorithm::EcdsaP256, now, CERTIFICATE_DAYS)
                .expect("a certificate authority"),
            gossip_key: STANDARD.encode(key),
            dir: tempfile::Builder::new()
                .prefix("causeway-")
                .tempdir()
                .expect("could not create a directory"),
            addresses,
        };
        let authority = cluster.authority.certificate_pem();
        std::fs::write(cluster.dir.path().join("ca.pem"), authority)
            .expect("could not write a file");
        for spec in specs {
            for _ in 0..spec.servers {
                cluster.add(spec.dc, NodeRole::Server);
            }
            for _ in 0..spec.clients {
                cluster.add(spec.dc, NodeRole::Client);
            }
        }
        for spec in specs {
            let servers: Vec<usize> = cluster.servers(spec.dc);
            for server in &servers {
                let expect = json!({ "bootstrap_expect": servers.len() });
                cluster.agents[*server].configure(expect);
            }
        }
        cluster
    }

    /// Adds an agent that joins through all existing servers, without starting it, and returns its
    /// index.
    pub fn add(&mut self, dc: &str, role: NodeRole) -> usize {
        let letter = if role == NodeRole::Server { 's' } else { 'c' };
        let prefix = format!("{dc}-{letter}");
        let existing = self.agents.iter().filter(|agent| agent.name.starts_with(&prefix));
        let name = format!("{prefix}{}", existing.count() + 1);
        let number = u8::try_from(self.agents.len() + 1).expect("fewer than 256 agents");
        let host = match &self.addresses {
            AddressSource::Loopback(block) | AddressSource::Relayed(block) => block.host(number),
            AddressSource::Hosts(hosts) => hosts.lan(number),
        };
        let dir = self.dir.path().join(&name);
        let mut config = base_config(&name, dc, host, &dir);
        let tls = self.issue(&dir, dc, role, &name, host);
        for (key, value) in [
            ("encrypt", json!(self.gossip_key)),
            ("server", json!(role == NodeRole::Server)),
            ("tls", tls),
        ] {
            config[key] = value;
        }
        let mut agent = AgentProcess::new(&name, host, dir, config);
        match &self.addresses {
            AddressSource::Loopback(_) => {}
            AddressSource::Relayed(block) => {
                let advertised = block.host(number + ADVERTISED_OFFSET);
                agent.configure(json!({
                    "advertise_addr": advertised,
                    "advertise_addr_wan": advertised,
                }));
            }
            AddressSource::Hosts(hosts) => {
                agent.http_host = hosts.management(number);
                agent.namespace = Some(hosts.host(number));
                agent.configure(json!({ "client_addr": agent.http_host }));
            }
        }
        self.agents.push(agent);
        self.agents.len() - 1
    }

    /// Issues a certificate into a directory and returns the `tls` block for it.
    fn issue(&self, dir: &Path, dc: &str, role: NodeRole, name: &str, host: IpAddr) -> Value {
        let identity = Identity::new(
            dc.parse().expect("a valid name"),
            role,
            Some(name.parse().expect("a valid name")),
        );
        issue(&self.authority, &self.ca_file(), dir, identity, host)
    }

    /// Returns the hosts if every agent has its own.
    pub fn hosts(&self) -> Option<&Namespaces> {
        match &self.addresses {
            AddressSource::Hosts(hosts) => Some(hosts),
            AddressSource::Loopback(_) | AddressSource::Relayed(_) => None,
        }
    }

    /// Returns an address of the cluster for other purposes. Agents use the lowest numbers,
    /// starting at 1.
    ///
    /// # Panics
    ///
    /// If the agents have separate hosts.
    pub fn spare_host(&self, number: u8) -> IpAddr {
        match &self.addresses {
            AddressSource::Loopback(block) | AddressSource::Relayed(block) => block.host(number),
            AddressSource::Hosts(_) => {
                panic!("clusters with separate hosts have no spare addresses")
            }
        }
    }

    /// Returns the path of the CA certificate.
    pub fn ca_file(&self) -> PathBuf {
        self.dir.path().join("ca.pem")
    }

    pub fn dir(&self) -> &Path {
        self.dir.path()
    }

    pub fn authority(&self) -> &Authority {
        &self.authority
    }

    fn advertised(&self, index: usize) -> IpAddr {
        match self.agents[index].config["advertise_addr"].as_str() {
            Some(advertised) => advertised.parse().expect("a valid address"),
            None => self.agents[index].host,
        }
    }

    fn advertised_wan(&self, index: usize) -> String {
        let configured = self.agents[index].config["advertise_addr_wan"].as_str();
        configured.map_or_else(|| self.advertised(index).to_string(), str::to_owned)
    }

    /// Starts an agent that joins the servers of its datacenter and one server of each other
    /// datacenter.
    pub fn spawn(&mut self, index: usize) {
        let dc = self.dc(index);
        let join: Vec<String> = self
            .servers(&dc)
            .into_iter()
            .filter(|server| *server != index)
            .map(|server| self.advertised(server).to_string())
            .collect();
        let mut changes = json!({ "retry_join": join });
        if self.agents[index].config["server"] == true {
            let first = |dc: &String| self.servers(dc).first().copied();
            let others: Vec<String> = self.datacenters().into_iter().filter(|d| *d != dc).collect();
            let join_addresses = |server: usize| {
                let gateways = self.agents[server].config["federation"]["gateways"].as_array();
                let gateways = gateways.map(|all| all.iter().filter_map(Value::as_str));
                match gateways {
                    Some(gateways) => gateways.map(str::to_owned).collect(),
                    None => vec![self.advertised_wan(server)],
                }
            };
            let wan: Vec<String> =
                others.iter().filter_map(first).flat_map(join_addresses).collect();
            changes["retry_join_wan"] = json!(wan);
        }
        self.agents[index].configure(changes);
        self.agents[index].spawn();
    }

    /// Starts an agent and waits until it answers HTTP requests.
    pub async fn run(&mut self, index: usize) {
        self.spawn(index);
        self.agents[index].wait_for_http().await;
    }

    /// Starts all stopped agents and waits until the cluster is ready.
    pub async fn launch(&mut self) {
        for index in 0..self.agents.len() {
            if !self.agents[index].is_running() {
                self.spawn(index);
            }
        }
        for agent in &mut self.agents {
            agent.wait_for_http().await;
        }
        self.ready().await;
    }

    /// Waits until every agent is in the catalog and reaches every datacenter, and all servers are Raft peers.
    pub async fn ready(&self) {
        // Wait for the members first: earlier requests would only fill the logs with errors.
        for index in 0..self.agents.len() {
            self.sees_all_members(index).await;
        }
        for agent in &self.agents {
            let client = agent.client();
            for dc in self.datacenters() {
                let peers = self.servers(&dc).len();
                let what = format!("{} reaches {dc}", agent.name);
                until(timeouts::CHANGE, &what, async || {
                    let path = format!("/v1/status/peers?dc={dc}");
                    let found = client.json(&path).await.map_err(|error| format!("{error:#}"))?;
                    let count = found.as_array().map_or(0, Vec::len);
                    if count != peers {
                        return Err(format!("{count} peers: {found}"));
                    }
                    let path = format!("harness/ready?dc={dc}");
                    client.kv_get(&path).await.map(drop).map_err(|error| format!("{error:#}"))
                })
                .await;
            }
            // Sessions need this check.
            until(timeouts::CHANGE, &format!("{} is in the catalog", agent.name), async || {
                let checks = client.json("/v1/health/state/any").await;
                let checks = checks.map_err(|error| format!("{error:#}"))?;
                let mut all = checks.as_array().into_iter().flatten();
                let is_found =
                    all.any(|it| it["Node"] == *agent.name && it["CheckID"] == "serfHealth");
                if is_found { Ok(()) } else { Err(checks.to_string()) }
            })
            .await;
        }
    }

    /// Waits until every server has a mirror of every other datacenter. Until then, a lookup with failover fails if it finds
    /// no instance.
    pub async fn wait_for_mirrors(&self) {
        let datacenters = self.datacenters();
        for server in datacenters.iter().flat_map(|dc| self.servers(dc)) {
            let agent = &self.agents[server];
            until(timeouts::CHANGE, &format!("{} has all mirrors", agent.name), async || {
                let status = agent.client().json("/v1/federation/status").await;
                let status = status.map_err(|error| format!("{error:#}"))?;
                let all = status["Datacenters"].as_array().into_iter().flatten();
                let mirrors = all.filter(|dc| dc["MirrorAgeSeconds"].is_number()).count();
                if mirrors + 1 == datacenters.len() { Ok(()) } else { Err(status.to_string()) }
            })
            .await;
        }
    }

    /// Waits until an agent sees all members of its datacenter alive, and a server all servers of
    /// all datacenters.
    async fn sees_all_members(&self, index: usize) {
        let agent = &self.agents[index];
        let dc = self.dc(index);
        let indexes = [self.servers(&dc), self.clients(&dc)].concat();
        let mut expected =
            vec![("", indexes.iter().map(|p| self.agents[*p].name.clone()).collect())];
        if agent.config["server"] == true {
            let server_names = |dc: &String| {
                let servers = self.servers(dc).into_iter();
                servers.map(|p| format!("{}.{dc}", self.agents[p].name)).collect::<Vec<_>>()
            };
            expected.push(("?wan=1", self.datacenters().iter().flat_map(server_names).collect()));
        }
        for (pool, names) in expected {
            let names: Vec<String> = names;
            let what = format!("{} sees all members", agent.name);
            until(timeouts::CHANGE, &what, async || {
                let found = agent.client().json(&format!("/v1/agent/members{pool}")).await;
                let found = found.map_err(|error| format!("{error:#}"))?;
                let alive = |name: &String| {
                    let members = found.as_array().into_iter().flatten();
                    members.filter(|m| m["Status"] == 1).any(|m| m["Name"] == **name)
                };
                let missing: Vec<_> = names.iter().filter(|name| !alive(name)).collect();
                if missing.is_empty() { Ok(()) } else { Err(format!("missing: {missing:?}")) }
            })
            .await;
        }
    }

    /// Returns the datacenter of an agent.
    pub fn dc(&self, index: usize) -> String {
        self.agents[index].config["datacenter"].as_str().expect("a datacenter").to_owned()
    }

    pub fn datacenters(&self) -> Vec<String> {
        let mut all: Vec<String> = (0..self.agents.len()).map(|index| self.dc(index)).collect();
        all.sort();
        all.dedup();
        all
    }

    /// Returns the indexes of a datacenter's servers.
    pub fn servers(&self, dc: &str) -> Vec<usize> {
        self.agent_indexes(dc, true)
    }

    /// Returns the indexes of a datacenter's client agents.
    pub fn clients(&self, dc: &str) -> Vec<usize> {
        self.agent_indexes(dc, false)
    }

    fn agent_indexes(&self, dc: &str, server: bool) -> Vec<usize> {
        let matches = |agent: &AgentProcess| {
            agent.config["datacenter"] == dc && agent.config["server"] == server
        };
        (0..self.agents.len()).filter(|index| matches(&self.agents[*index])).collect()
    }

    /// Waits until the running servers of a datacenter, except `without`, agree on a leader.
    pub async fn leader(&mut self, dc: &str, without: Option<usize>) -> usize {
        let servers = self.servers(dc);
        let running: Vec<usize> = servers
            .into_iter()
            .filter(|index| Some(*index) != without && self.agents[*index].is_running())
            .collect();
        until(timeouts::CHANGE, "the servers agree on a leader", async || {
            let mut leaders = Vec::new();
            for index in &running {
                leaders.push(self.leader_of(*index, Duration::from_secs(2)).await?);
            }
            leaders.dedup();
            match leaders.as_slice() {
                [leader] if running.contains(leader) => Ok(*leader),
                _ => Err(format!("leaders {leaders:?}, running servers {running:?}")),
            }
        })
        .await
    }

    /// Returns the leader that an agent reports.
    pub async fn leader_of(&self, index: usize, timeout: Duration) -> Result<usize, String> {
        let client = self.agents[index].client().with_timeout(timeout);
        let leader = client.json("/v1/status/leader").await;
        let leader = leader.map_err(|error| format!("{error:#}"))?;
        let addr = leader.as_str().unwrap_or_default();
        let host = addr.rsplit_once(':').map_or(addr, |(host, _)| host);
        let matches = |index: &usize| self.advertised(*index).to_string() == host;
        (0..self.agents.len())
            .find(matches)
            .ok_or_else(|| format!("{addr:?} does not belong to an agent"))
    }
}

/// Issues a certificate into a directory and returns the `tls` block for it.
pub fn issue(
    authority: &Authority,
    ca_file: &Path,
    dir: &Path,
    identity: Identity,
    host: IpAddr,
) -> Value {
    std::fs::create_dir_all(dir).expect("could not create a directory");
    let mut subject = CertificateSubject::new(identity);
    subject.sans.push(San::Ip(host));
    let cert = dir.join("cert.pem");
    let key = dir.join("key.pem");
    let issued = authority
        .issue(&subject, WallClock::System.now(), CERTIFICATE_DAYS)
        .expect("a certificate");
    issued.write(&cert, &key).expect("could not write the certificate");
    json!({ "defaults": { "ca_file": ca_file, "cert_file": cert, "key_file": key } })
}
