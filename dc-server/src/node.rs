//! Builds and runs a node from its configuration: a client agent or a server.
//!
//! ```text
//!            ┌─ http, dns, xds ◀── applications
//!            ▼
//!          Agent ── pool (LAN) ◀──▶ other nodes
//!            │ Caller
//!   client:  RemoteCaller ── link ──▶ servers
//!   server:  ServerAgent ── dispatcher ──┬── raft ◀──▶ peers (link)
//!                                        └── federation ◀──▶ other datacenters
//! ```
//!
//! [`start`] binds all addresses before it returns, so that clients can connect at once.
//! [`LocalNode::run`] runs the node until the agent is told to stop, then shuts down in reverse
//! order. The interfaces for applications stop first, so that no request reaches a partly stopped
//! server. A leader transfers its leadership before it stops.

pub mod auto_config;
pub mod enrolment;
pub mod gossip_keys;
pub mod join;
pub mod keys;
pub mod preflight;
pub mod reload;
pub mod telemetry;

mod client;
mod interface;
mod lan_pool;
mod server;
mod services;
mod upgrade;
mod wan;

use std::{
    collections::BTreeMap,
    future::Future,
    hash::{DefaultHasher, Hash, Hasher},
    net::SocketAddr,
    path::PathBuf,
    pin::Pin,
    sync::Arc,
    time::Duration,
};

use ::client::forward_proxy::ForwardProxies;
use ::server::{
    cluster::autopilot::{EXPECT_TAG, READ_REPLICA_TAG},
    dispatch::{request_rates::RequestLimiter, server_agent::ServerAgent},
    metrics,
};
use anyhow::Context;
use certs::{store::KeyStore, verify::AcceptPolicy};
use cli::release::{self, Revision};
use futures::future::OptionFuture;
use lan_agent::{
    agent::{
        self, Agent, anti_entropy, coordinates, events, lookup, mesh::envoy_support::GrpcPorts,
        process::ProcessHandles,
    },
    callers,
    checks::{self, CheckRunner},
    dns,
    http::{self, listen::BoundAddress},
    local, path_checks,
    pool::LanPool,
    remote_exec,
    servers::{cluster_memory::CACHE_FILE, rpc_client::RpcClient},
    tokens::AgentTokens,
    watches::WatchRunner,
};
use tokio::{
    task::JoinSet,
    time::{Instant, timeout},
};
use tokio_util::sync::CancellationToken;
use topology::{
    MemberProfile, NodeId, NodeRole,
    gateway::GATEWAYS_TAG,
    site::{SITE_TAG, WITNESS_TAG},
};
use tracing::{error, info, warn};
use transport::{
    LinkConfig, LinkEndpoint, LinkLimits, Listener, NetworkProfile, sockets::KernelSockets,
};
use uuid::Builder;
use wan_federation::pool::gateway_directory;

use self::{
    join::{JoinAddresses, PoolJoiner},
    reload::ReloadTargets,
    upgrade::FirstStart,
};
use crate::{config::AgentConfig, data_dir::DataDir};

/// A server that has left only leads again if others leave, too. Then its successor has probably stopped already.
const TRANSFER_TIMEOUT_AFTER_LEAVE: Duration = Duration::from_millis(500);

/// Timeout for notifying peers before the links are closed.
const SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(1);

/// Randomness, time and other resources from outside the node.
pub struct Environment {
    /// Seed for all random choices; different at each start.
    pub seed: u64,
    /// Start of the process in Unix milliseconds; higher at each start.
    pub boot_ms: u64,
    /// The same moment on the monotonic clock.
    pub boot: Instant,
    pub process: ProcessHandles,
    pub revision: Revision,
    /// Directory of the user's development CA.
    pub development_ca_dir: PathBuf,
    /// Address of the Docker engine for checks; empty for the default.
    pub docker_host: String,
    /// For requests to other systems.
    pub proxies: ForwardProxies,
    pub join: JoinAddresses,
}

type BackgroundTask = Pin<Box<dyn Future<Output = ()> + Send>>;

/// Tasks that start with [`LocalNode::run`], and run until the node stops.
#[derive(Default)]
struct Tasks(Vec<BackgroundTask>);

impl Tasks {
    fn add(&mut self, task: impl Future<Output = ()> + Send + 'static) {
        self.0.push(Box::pin(task));
    }
}

/// A node whose addresses are bound.
pub struct LocalNode {
    parts: ReloadTargets,
    link: LinkEndpoint,
    server: Option<ServerAgent>,
    joiner: PoolJoiner,
    tasks: Tasks,
    /// Ends by itself when the agent stops.
    http: BackgroundTask,
    http_addresses: Vec<BoundAddress>,
    /// Keeps the lock on the directory until everything has stopped.
    data_dir: Option<DataDir>,
}

/// Builds a node and binds its addresses.
pub async fn start(config: &AgentConfig, environment: Environment) -> anyhow::Result<LocalNode> {
    for warning in config.insecure_settings() {
        warn!("{warning}");
    }
    let data_dir = config.data_dir.as_deref().map(DataDir::open).transpose()?;
    let me = profile(config, data_dir.as_ref(), &environment)?;
    let saved_tokens = config.data_dir.as_deref().filter(|_| config.acl.token_persistence);
    let tokens = AgentTokens::new(config.acl.tokens.clone(), saved_tokens);

    let (keys, renewal) = match &config.enrolment {
        Some(enrolment) => {
            let (keys, renewal) = enrolment::keys(config, enrolment, tokens.clone()).await?;
            (keys, Some(renewal))
        }
        None => (keys::for_links(config, &environment.development_ca_dir)?, None),
    };

    let tasks = Tasks::default();
    let builder = NodeBuilder { config, environment, me, keys, tokens, tasks, data_dir };
    match config.role {
        NodeRole::Server => builder.start_server().await,
        NodeRole::Client => builder.start_client(renewal),
    }
}

impl LocalNode {
    pub fn agent(&self) -> &Arc<Agent> {
        &self.parts.agent
    }

    /// Returns the addresses of the HTTP and DNS interfaces.
    pub fn client_addresses(&self) -> Vec<String> {
        let dns = self.parts.dns.addresses().iter().map(|addr| format!("dns://{addr}"));
        self.http_addresses.iter().map(ToString::to_string).chain(dns).collect()
    }

    /// Runs the node until its agent is told to stop. Returns an error if the agent stops because
    /// it could not join a pool, or has found members that are too old.
    pub async fn run(mut self) -> anyhow::Result<()> {
        let mut running = JoinSet::from_iter(self.tasks.0);
        let first_start =
            self.server.as_ref().and_then(|server| FirstStart::of(server, self.data_dir.as_ref()));
        let outcome = tokio::select! {
            biased;
            () = &mut self.http => Ok(()),
            Some(Err(error)) = OptionFuture::from(first_start.map(FirstStart::check)) => Err(error),
            error = self.joiner.run_until_failure() => Err(error),
        };
        if let Err(error) = &outcome {
            error!(reason = format!("{error:#}"), "join failed, shutting down");
            self.parts.agent.stopping().cancel();
            self.http.await;
        }
        self.parts.agent.save_cache().await;
        if let Some(server) = &self.server {
            self.link.release_clients().await;
            step_down(server).await;
            server.raft.shutdown().await;
        }
        // Close both together: a request that arrives over one link could not be answered over the
        // other.
        let notify_peers = async {
            let federation = self.server.as_ref().and_then(|server| server.federation.as_ref());
            let wan =
                OptionFuture::from(federation.map(|it| it.shutdown("the server is stopping")));
            tokio::join!(self.link.shutdown("the agent is stopping"), wan)
        };
        if timeout(SHUTDOWN_TIMEOUT, notify_peers).await.is_err() {
            info!("peers were not notified of the shutdown in time");
        }
        running.shutdown().await;
        outcome
    }
}

/// Hands over the leadership. Otherwise, writes would wait until the other servers notice that their leader is gone.
async fn step_down(server: &ServerAgent) {
    let wait =
        if server.leaving.is_cancelled() { TRANSFER_TIMEOUT_AFTER_LEAVE } else { Duration::MAX };
    if let Ok(Err(error)) = timeout(wait, server.raft.step_down()).await {
        warn!(%error, "could not transfer leadership, the other servers elect a leader");
    }
}

/// Returns the node's own entry in the LAN pool.
fn profile(
    config: &AgentConfig,
    data_dir: Option<&DataDir>,
    environment: &Environment,
) -> anyhow::Result<MemberProfile> {
    // The ID is public, and the seed must stay secret, so the ID contains only hashes of the seed.
    let half = |half: u8| {
        let mut hasher = DefaultHasher::new();
        (environment.seed, environment.boot_ms, half).hash(&mut hasher);
        u128::from(hasher.finish())
    };
    let random = half(0) << 64 | half(1);
    let fresh = NodeId(Builder::from_random_bytes(random.to_be_bytes()).into_uuid());
    let id = match (config.node_id, data_dir) {
        (Some(id), _) => id,
        (None, Some(dir)) => dir.node_id(fresh)?,
        (None, None) => fresh,
    };
    let addresses = &config.addresses;
    let mut tags = BTreeMap::new();
    if config.bootstrap_expect > 0 {
        tags.insert(EXPECT_TAG.to_owned(), config.bootstrap_expect.to_string());
    }
    if config.acl.settings.enabled {
        tags.insert("acls".to_owned(), "1".to_owned());
    }
    if config.is_server() {
        tags.extend(upgrade::command_tags());
    }
    if config.is_server() && config.read_replica {
        tags.insert(READ_REPLICA_TAG.to_owned(), "1".to_owned());
    }
    tags.extend(config.site.iter().map(|site| (SITE_TAG.to_owned(), site.to_string())));
    if config.witness {
        tags.insert(WITNESS_TAG.to_owned(), "1".to_owned());
    }
    let gateways = &config.federation.gateways;
    if config.is_server() && !gateways.is_empty() {
        tags.insert(GATEWAYS_TAG.to_owned(), gateway_directory::format_tag(gateways));
    }
    let profile = MemberProfile {
        name: config.node_name.clone(),
        id,
        dc: config.datacenter.clone(),
        role: config.role,
        addr: addresses.lan.advertise,
        link: config.is_server().then_some(addresses.link.advertise),
        wan: addresses.wan.map(|wan| wan.advertise),
        version: release::VERSION.to_owned(),
        tags,
    };
    Ok(profile.in_segment(&config.segment))
}

/// What the parts of a node are built from. Each module adds the methods for its part.
struct NodeBuilder<'a> {
    config: &'a AgentConfig,
    environment: Environment,
    me: MemberProfile,
    keys: KeyStore,
    tokens: AgentTokens,
    /// The tasks of the parts that exist so far.
    tasks: Tasks,
    data_dir: Option<DataDir>,
}

/// The parts of a node below its interfaces.
struct NodeCore {
    link: LinkEndpoint,
    pool: LanPool,
    rpc_client: Arc<dyn RpcClient>,
    limiter: RequestLimiter,
    server: Option<ServerAgent>,
}

impl NodeBuilder<'_> {
    /// Binds a socket for connections within the datacenter.
    fn bind_link(&self, addr: SocketAddr) -> anyhow::Result<(LinkEndpoint, Listener)> {
        let accept = AcceptPolicy::Datacenter(self.me.dc.clone());
        LinkEndpoint::bind(self.link_config(addr, accept, NetworkProfile::Lan), &KernelSockets)
            .with_context(|| format!("cannot bind {addr} (UDP) for the server link"))
    }

    fn link_config(
        &self,
        addr: SocketAddr,
        accept: AcceptPolicy,
        profile: NetworkProfile,
    ) -> LinkConfig {
        let me = self.config.identity();
        let keys = self.keys.clone();
        LinkConfig { addr, me, keys, accept, profile, seed: None, limits: LinkLimits::default() }
    }

    /// Binds the HTTP, gRPC and DNS interfaces and completes the node.
    fn finish(mut self, core: NodeCore) -> anyhow::Result<LocalNode> {
        let config = self.config;
        let NodeCore { link, pool, rpc_client, limiter, server } = core;
        let federation = server.as_ref().and_then(|server| server.federation.clone());
        let joiner = PoolJoiner::new(config, &self.environment.join, pool.clone(), federation);
        let (xds, grpc_acceptor) =
            interface::bind_grpc(config, &self.environment.development_ca_dir)?;
        limiter.configure(&config.request_rates, Instant::now());

        let runner = CheckRunner::default();
        let local = services::open(config, &self.me, &runner)?;
        let status = rpc_client.server_status();
        self.tasks.add(metrics::run_node_metrics(self.me.clone(), status, config.data_dir.clone()));

        let stop = CancellationToken::new();
        let agent = Agent::new(
            self.agent_config(xds.ports()),
            config.to_redacted_json(),
            pool,
            rpc_client,
            local.clone(),
            self.environment.process.clone(),
            stop.clone(),
        );
        self.add_agent_tasks(&agent, server.as_ref());

        let Self { environment, keys, mut tasks, data_dir, .. } = self;
        let checks = services::checks(config, &environment);
        tasks.add(callers::run(agent.clone(), checks.connections.clone()));
        tasks.add(runner.run(checks, local, Arc::new(agent.clone()), stop));
        let watches = WatchRunner::new(agent.clone(), environment.proxies.clone());
        watches.set(&config.definitions.watches);

        let (settings, acceptor) = interface::settings(config, &environment.development_ca_dir)?;
        let connections_max = settings.connections_per_client_max.clone();
        let (http_addresses, interface) = http::bind(settings, agent.clone())?;
        if let Some(settings) = interface::health_url(config)? {
            tasks.add(http::bind(settings, agent.clone())?.1);
        }

        let settings = dns::Config {
            listen: config.addresses.dns.clone(),
            settings: config.dns.in_domain(&config.domain),
        };
        let (dns, run) = dns::bind(settings, agent.clone())?;
        tasks.add(run);
        tasks.add(xds.run(agent.clone()));
        for acceptor in acceptor.iter().chain(&grpc_acceptor) {
            tasks.add(acceptor.clone().watch());
        }

        let parts = ReloadTargets {
            agent,
            keys,
            acceptor,
            grpc_acceptor,
            connections_max,
            limiter,
            dns,
            watches,
        };
        let http = Box::pin(interface);
        Ok(LocalNode { parts, link, server, joiner, tasks, http, http_addresses, data_dir })
    }

    fn agent_config(&self, grpc_ports: GrpcPorts) -> agent::Config {
        let Self { config, environment, .. } = self;
        agent::Config {
            primary_dc: config.primary().clone(),
            me: self.me.clone(),
            revision: environment.revision.commit,
            build_date: environment.revision.date,
            request_timeout: config.limits.rpc_client_timeout,
            hold_timeout: config.rpc_hold_timeout,
            transfer_timeout: config.limits.rpc_transfer_timeout,
            drain_time: if config.is_server() { config.leave.drain_time } else { Duration::ZERO },
            remote_scripts: config.checks.remote_scripts,
            default_intention: config.mesh.default_intention,
            grpc_ports,
            translate_wan: config.translate_wan,
            failover: config.http.client_failover(),
            acl: config.acl.settings.clone(),
            tokens: self.tokens.clone(),
            cache_file: config.data_file(CACHE_FILE),
            seed: environment.seed,
            started_ms: environment.boot_ms,
        }
    }

    /// Adds the tasks that maintain the state of the agent.
    fn add_agent_tasks(&mut self, agent: &Arc<Agent>, server: Option<&ServerAgent>) {
        let Self { config, environment, tasks, .. } = self;
        tasks.add(anti_entropy::run(agent.clone(), environment.seed));
        if let Some(server) = server {
            tasks.add(services::sync_after_restores(
                server.raft.view().clone(),
                agent.local.clone(),
            ));
        }
        tasks.add(local::check_metrics::run(agent.local.clone()));
        tasks.add(checks::status_log::run(agent.local.clone()));
        tasks.add(lookup::maintain_cache(agent.clone()));
        tasks.add(coordinates::run(agent.clone(), environment.seed));
        tasks.add(events::run(agent.clone()));
        if let Some(settings) = &config.path_checks {
            tasks.add(path_checks::run(agent.clone(), settings.clone()));
        }
        if config.remote_exec {
            tasks.add(remote_exec::run(agent.clone()));
        }
    }
}
