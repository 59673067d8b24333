//! Assembles one agent from the parts that a process uses.

use std::{net::SocketAddr, sync::Arc, time::Duration};

use api::{
    catalog::{CatalogNode, Text},
    definition::{self, CheckDefinition, OUTPUT_LEN_MAX, SIDECAR_PORTS},
    rpc::{Blocking, Operation, RecordRead, RpcRequest, acl::Confidential},
};
use certs::{identity::Identity, store::KeyStore, verify::AcceptPolicy};
use lan_agent::{
    agent::{self, Agent, anti_entropy, coordinates},
    local::{self, CheckControl, LocalServices, state::DefinitionSource},
    pool::{
        self, LanPool,
        encryption::KeyRing,
        gossip_keys::{KeyUpdater, KeyUpdaterConfig, KeysInUse},
    },
    servers::{
        cluster_memory::ClusterMemory,
        fallback::FallbackServers,
        link_client::{ClientLinkService, LinkRpcClient},
    },
};
use primitives::hash::mix;
use serde_json::{Value, json};
use tokio::{
    sync::mpsc,
    time::{Instant, sleep},
};
use tokio_util::sync::CancellationToken;
use topology::{MemberProfile, gossip::GossipConfig};
use transport::LinkEndpoint;

use crate::{
    Failure, link_socket::UnbatchedSockets, shared_socket::SharedSocket, unlisted::UnlistedPuller,
};

/// The default of Consul's clients.
const WAIT: Duration = Duration::from_secs(300);

/// Pause after a failed query, as in Consul's watches.
const RETRY_DELAY: Duration = Duration::from_secs(5);

/// An agent repeats its query within this time after a change. All at once would delay each other by seconds.
const SPLAY_MS: u64 = 5000;

/// Each one has every hundredth agent.
const SERVICES: u64 = 100;

pub(crate) struct AgentStart {
    pub(crate) me: MemberProfile,
    pub(crate) identity: Identity,
    pub(crate) keys: KeyStore,
    pub(crate) servers: Vec<String>,
    pub(crate) boot_ms: u64,
    pub(crate) seed: u64,
    pub(crate) keeps_list: bool,
    /// The final size of the pool.
    pub(crate) members: usize,
    /// Receives the lines that the program prints when all agents have sent them.
    pub(crate) events: mpsc::UnboundedSender<String>,
}

struct NoChecks;

impl CheckControl for NoChecks {
    fn start(&self, _: &CheckDefinition) {}

    fn stop(&self, _: &Text) {}
}

impl AgentStart {
    pub(crate) fn start(self, gossip: &SharedSocket) -> Result<(), Failure> {
        let dc = &self.me.dc;
        let seed = self.seed;
        let link = self.link()?;
        let pool = self.pool(&link, gossip)?;
        let memory = ClusterMemory::open(dc.clone(), None);
        let (client, run) =
            LinkRpcClient::new(dc.clone(), link.clone(), pool.clone(), memory, seed);
        tokio::spawn(run);
        // It only asks for the list, which is empty without other datacenters.
        let fallback_servers = FallbackServers::open(dc.clone(), link.clone(), None);
        tokio::spawn(fallback_servers.run(client.clone(), pool.clone()));
        let keys = KeyUpdaterConfig {
            me: self.me.clone(),
            link,
            pool: pool.clone(),
            cluster: None,
            servers: self.servers.iter().map(|ip| format!("{ip}:8300")).collect(),
            setting: Confidential(None),
            in_use: KeysInUse::new(Default::default()),
            files: None,
            seed,
        };
        tokio::spawn(KeyUpdater::new(keys).run());
        let client = Arc::new(client);
        let stop = CancellationToken::new();
        let config = self.config();
        let local = self.services()?;
        let agent = Agent::new(config, Value::Null, pool, client, local, Default::default(), stop);
        tokio::spawn(anti_entropy::run(agent.clone(), seed));
        tokio::spawn(coordinates::run(agent.clone(), seed));
        tokio::spawn(watch(agent, Duration::from_millis(seed % SPLAY_MS), self.events));
        Ok(())
    }

    fn link(&self) -> Result<LinkEndpoint, Failure> {
        let config = transport::LinkConfig {
            addr: SocketAddr::new(self.me.addr.ip(), 0),
            me: self.identity.clone(),
            keys: self.keys.clone(),
            accept: AcceptPolicy::Datacenter(self.me.dc.clone()),
            profile: transport::NetworkProfile::Lan,
            seed: None,
            limits: Default::default(),
        };
        let (link, listener) = LinkEndpoint::bind(config, &UnbatchedSockets)?;
        tokio::spawn(listener.serve(Arc::new(ClientLinkService)));
        Ok(link)
    }

    fn pool(&self, link: &LinkEndpoint, gossip: &SharedSocket) -> Result<LanPool, Failure> {
        let config = pool::Config {
            me: self.me.clone(),
            bind: self.me.addr,
            ring: KeyRing::parse(&[] as &[Text])?,
            join: self.servers.iter().map(|ip| format!("{ip}:8301")).collect(),
            retry_interval: pool::RETRY_INTERVAL,
            roster: None,
            rejoin: false,
            seed: self.seed,
            boot: self.boot_ms,
            gossip: GossipConfig::lan(),
            expects_key: false,
            rtt_measurement: pool::RttMeasurement::On,
        };
        let puller = Arc::new(UnlistedPuller::new(link.clone(), self));
        let (pool, _addr, run) = LanPool::bind(config, Vec::new(), gossip, puller)?;
        tokio::spawn(run);
        Ok(pool)
    }

    fn services(&self) -> Result<LocalServices, Failure> {
        let node = CatalogNode {
            name: self.me.name.as_str().into(),
            id: self.me.id.to_string().into(),
            address: self.me.addr.ip().to_string().into(),
            ..CatalogNode::default()
        };
        let config = local::Config {
            node,
            output_delay: Duration::ZERO,
            discard_output: false,
            output_len_max: OUTPUT_LEN_MAX,
            remote_scripts: false,
            sidecar_ports: SIDECAR_PORTS,
            expose_ports: local::EXPOSE_PORTS,
        };
        let local = LocalServices::new(config, None, Arc::new(NoChecks));
        let name = format!("service-{}", mix(self.seed) % SERVICES);
        let check = json!({ "TTL": "24h", "Status": "passing" });
        let service = definition::service(&json!({ "Name": name, "Port": 80, "Check": check }))?;
        local.register(service, DefinitionSource::File, false)?;
        Ok(local)
    }

    fn config(&self) -> agent::Config {
        agent::Config {
            me: self.me.clone(),
            primary_dc: self.me.dc.clone(),
            revision: "",
            build_date: None,
            request_timeout: agent::REQUEST_TIMEOUT,
            hold_timeout: agent::HOLD_TIMEOUT,
            transfer_timeout: transport::progress::EXTENSION_MAX,
            drain_time: Duration::ZERO,
            remote_scripts: false,
            translate_wan: false,
            failover: lan_agent::agent::ClientFailover::Lookups,
            acl: Default::default(),
            default_intention: Default::default(),
            grpc_ports: Default::default(),
            tokens: Default::default(),
            cache_file: None,
            seed: self.seed,
            started_ms: self.boot_ms,
        }
    }
}

/// Reports each value of the watched key once.
async fn watch(agent: Arc<Agent>, splay: Duration, events: mpsc::UnboundedSender<String>) {
    let mut index = 0;
    loop {
        let blocking = (index > 0).then_some(Blocking { index, wait: WAIT });
        let operation = Operation::Read(RecordRead::KvGet { key: "watched".to_owned(), raw: true });
        let deadline = Instant::now() + agent.timeout(blocking);
        let request = RpcRequest::new(operation, agent.new_request_id().0, deadline);
        match agent.call(RpcRequest { blocking, ..request }).await {
            Ok(answer) if answer.meta.index != index => {
                index = answer.meta.index;
                let _ended = events.send(format!("seen {}", String::from_utf8_lossy(&answer.body)));
                sleep(splay).await;
            }
            Ok(_) => {}
            Err(_) => sleep(RETRY_DELAY).await,
        }
    }
}
