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
mod core;
mod interface;
mod lan_pool;
mod leader_tasks;
mod server;
mod services;
mod upgrade;
mod wan;

use std::{
    collections::BTreeMap,
    future::Future,
    hash::{DefaultHasher, Hash, Hasher},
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
use certs::{identity::Identity, store::KeyStore};
use cli::release::{self, Revision};
use futures::future::OptionFuture;
use lan_agent::{
    agent::{
        self, Agent, anti_entropy, coordinates, events, lookup, mesh::envoy_support::GrpcPorts,
        process::ProcessHandles,
    },
    callers,
    checks::{self, CheckRunner},
    dns::{self, DnsHandle},
    http::{self, listen::BoundAddress},
    local, path_checks,
    pool::{LanPool, packets::PacketNetwork},
    remote_exec,
    servers::{cluster_memory::CACHE_FILE, rpc_client::RpcClient},
    tokens::AgentTokens,
    watches::WatchRunner,
};
use primitives::duration;
use tokio::time::{Instant, timeout};
use tokio_util::sync::CancellationToken;
use topology::{
    MemberProfile, NodeId, NodeRole,
    gateway::GATEWAYS_TAG,
    site::{SITE_TAG, WITNESS_TAG},
};
use tracing::{error, info, warn};
use transport::{LinkEndpoint, sockets::SocketFactory};
use uuid::Builder;
use wan_federation::pool::gateway_directory;

use self::{
    join::{JoinAddresses, PoolJoiner},
    reload::ReloadTargets,
    upgrade::FirstStart,
};
use crate::{config, data_dir::DataDir};

/// A server that has left only leads again if others leave, too. Then its successor has probably stopped already.
const TRANSFER_TIMEOUT_AFTER_LEAVE: Duration = Duration::from_millis(500);

/// Timeout for notifying peers before the links are closed.
const SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(1);

/// Sockets, randomness, time and other resources from outside the node.
pub struct Environment {
    /// For links.
    pub sockets: Arc<dyn SocketFactory>,
    /// For the LAN pool.
    pub packets: Arc<dyn PacketNetwork>,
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
    /// Address of the Docker engine for checks; `None` for the default.
    pub docker_host: Option<String>,
    /// For requests to other systems.
    pub proxies: ForwardProxies,
    pub join: JoinAddresses,
}

impl Environment {
    /// Returns the current Unix time in milliseconds.
    fn now_ms(&self) -> u64 {
        let passed = duration::millis(self.boot.elapsed());
        self.boot_ms.saturating_add(passed)
    }
}

type BackgroundTask = Pin<Box<dyn Future<Output = ()> + Send>>;

/// A node whose addresses are bound.
pub struct LocalNode {
    parts: ReloadTargets,
    link: LinkEndpoint,
    server: Option<ServerAgent>,
    joiner: PoolJoiner,
    /// Run until the node stops.
    tasks: Vec<BackgroundTask>,
    /// Ends by itself when the agent stops.
    http: BackgroundTask,
    http_addresses: Vec<BoundAddress>,
    /// Keeps the lock on the directory until everything has stopped.
    data_dir: Option<DataDir>,
}

/// Builds a node and binds its addresses.
pub async fn start(
    config: &config::AgentConfig,
    environment: Environment,
) -> anyhow::Result<LocalNode> {
    for warning in config.insecure_settings() {
        warn!("{warning}");
    }
    let data_dir = config.data_dir.as_deref().map(DataDir::open).transpose()?;
    let me = profile(config, data_dir.as_ref(), &environment)?;
    let saved_tokens = data_dir.as_ref().filter(|_| config.acl.token_persistence);
    let tokens = AgentTokens::new(config.acl.tokens.clone(), saved_tokens.map(DataDir::path));
    if let Some(enrolment) = &config.enrolment {
        let sockets = environment.sockets.clone();
        let (keys, renewal) = enrolment::keys(config, enrolment, sockets, tokens.clone()).await?;
        let base = NodeBase { me, keys, tokens, data_dir };
        return client::start(config, environment, base, Some(renewal));
    }
    let identity = Identity::new(me.dc.clone(), me.role, Some(me.name.clone()));
    let keys = keys::for_links(config, &identity, &environment.development_ca_dir)?;
    let base = NodeBase { me, keys, tokens, data_dir };
    match config.role {
        NodeRole::Server => server::start(config, environment, base).await,
        NodeRole::Client => client::start(config, environment, base, None),
    }
}

impl LocalNode {
    pub fn agent(&self) -> &Arc<Agent> {
        &self.parts.agent
    }

    /// Returns the addresses of the HTTP interface.
    pub fn http_addresses(&self) -> &[BoundAddress] {
        &self.http_addresses
    }

    pub fn dns(&self) -> &DnsHandle {
        &self.parts.dns
    }

    /// Runs the node until its agent is told to stop. Returns an error if the agent stops because
    /// it could not join a pool, or has found members that are too old.
    pub async fn run(mut self) -> anyhow::Result<()> {
        let mut running = tokio::task::JoinSet::new();
        for task in self.tasks {
            running.spawn(task);
        }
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
    config: &config::AgentConfig,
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

/// What a node has before it binds its addresses.
struct NodeBase {
    me: MemberProfile,
    keys: KeyStore,
    tokens: AgentTokens,
    data_dir: Option<DataDir>,
}

/// The parts of a node below its interfaces.
struct NodeCore {
    link: LinkEndpoint,
    limiter: RequestLimiter,
    server: Option<ServerAgent>,
    joiner: PoolJoiner,
    tasks: Vec<BackgroundTask>,
}

fn agent_config(
    config: &config::AgentConfig,
    environment: &Environment,
    base: &NodeBase,
    grpc_ports: GrpcPorts,
) -> agent::Config {
    let NodeBase { me, tokens, data_dir, .. } = base;
    agent::Config {
        primary_dc: config.primary().clone(),
        me: me.clone(),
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
        tokens: tokens.clone(),
        cache_file: data_dir.as_ref().map(|dir| dir.path().join(CACHE_FILE)),
        seed: environment.seed,
        started_ms: environment.boot_ms,
    }
}

/// Returns the tasks that only need the agent.
fn agent_tasks(agent: &Arc<Agent>, config: &config::AgentConfig, seed: u64) -> Vec<BackgroundTask> {
    let mut tasks: Vec<BackgroundTask> = vec![
        Box::pin(local::check_metrics::run(agent.local.clone())),
        Box::pin(checks::status_log::run(agent.local.clone())),
        Box::pin(lookup::maintain_cache(agent.clone())),
        Box::pin(coordinates::run(agent.clone(), seed)),
        Box::pin(events::run(agent.clone())),
    ];
    if let Some(settings) = &config.path_checks {
        tasks.push(Box::pin(path_checks::run(agent.clone(), settings.clone())));
    }
    if config.remote_exec {
        tasks.push(Box::pin(remote_exec::run(agent.clone())));
    }
    tasks
}

/// Binds the HTTP, gRPC and DNS interfaces and completes the node.
fn finish(
    config: &config::AgentConfig,
    environment: &Environment,
    base: NodeBase,
    pool: LanPool,
    rpc_client: Arc<dyn RpcClient>,
    core: NodeCore,
) -> anyhow::Result<LocalNode> {
    let identity = Identity::new(base.me.dc.clone(), base.me.role, Some(base.me.name.clone()));
    let (xds, grpc_acceptor) =
        interface::bind_grpc(config, &identity, &environment.development_ca_dir)?;
    let settings = agent_config(config, environment, &base, xds.ports());
    let NodeBase { me, keys, data_dir, .. } = base;
    let NodeCore { link, limiter, server, joiner, mut tasks } = core;
    limiter.configure(&config.request_rates, Instant::now());
    let runner = CheckRunner::default();
    let local = services::open(config, &me, data_dir.as_ref(), &runner)?;
    let dir = data_dir.as_ref().map(|dir| dir.path().to_owned());
    tasks.push(Box::pin(metrics::run_node_metrics(me, rpc_client.server_status(), dir)));
    let stop = CancellationToken::new();
    let redacted_config = config.to_redacted_json();
    let process = environment.process.clone();
    let agent = Agent::new(
        settings,
        redacted_config,
        pool,
        rpc_client,
        local.clone(),
        process,
        stop.clone(),
    );
    tasks.push(Box::pin(anti_entropy::run(agent.clone(), environment.seed)));
    tasks.extend(server.iter().map(|it| services::sync_after_restores(it.raft.view(), &local)));
    tasks.extend(agent_tasks(&agent, config, environment.seed));
    let checks = services::checks(config, environment);
    tasks.push(Box::pin(callers::run(agent.clone(), checks.connections.clone())));
    tasks.push(Box::pin(runner.run(checks, local, Arc::new(agent.clone()), stop)));
    let watches = WatchRunner::new(agent.clone(), environment.proxies.clone());
    watches.set(&config.definitions.watches);
    let (settings, acceptor) =
        interface::settings(config, &identity, &environment.development_ca_dir)?;
    let connections_max = settings.connections_per_client_max.clone();
    let (http_addresses, interface) = http::bind(settings, agent.clone())?;
    if let Some(settings) = interface::health_url(config)? {
        tasks.push(Box::pin(http::bind(settings, agent.clone())?.1));
    }
    let settings = dns::Config {
        listen: config.addresses.dns.clone(),
        settings: config.dns.in_domain(&config.domain),
    };
    let (dns, run) = dns::bind(settings, agent.clone())?;
    tasks.push(Box::pin(run));
    tasks.push(Box::pin(xds.run(agent.clone())));
    for acceptor in acceptor.iter().chain(&grpc_acceptor) {
        tasks.push(Box::pin(acceptor.clone().watch()));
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
