//! The agent of one node: its configuration, its LAN pool membership and its access to the servers.
//!
//! HTTP and DNS requests go through an [`Agent`]. It holds no state of its own except the counter
//! for IDs: the pool has its own task, and servers have their own request dispatch.

pub mod anti_entropy;
mod authorization;
pub mod coordinates;
pub mod events;
pub(crate) mod hold;
pub mod lookup;
pub mod mesh;
pub mod process;
pub(crate) mod registrations;
pub(crate) mod remote_lookups;
mod sync_failure;

use std::{
    hash::{DefaultHasher, Hash, Hasher},
    path::PathBuf,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
    time::Duration,
};

use api::{
    acl::{AclSettings, DefaultPolicy, Secret},
    catalog::CatalogLookup,
    failover_policy::CallingAgent,
    rpc::{
        Answer, Blocking, Consistency, Operation, RequestId, RpcError, RpcRequest, SendFuture,
        TraceId,
    },
};
use arc_swap::ArcSwap;
use primitives::{duration, hash::short_hash};
use serde::de::DeserializeOwned;
use serde_json::Value;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;
use topology::{Datacenter, MemberProfile};
use transport::coarse_timer::CoarseTimer;
use uuid::{Builder, Uuid};

use self::{
    mesh::{envoy_support::GrpcPorts, leaf_table::LeafTable},
    process::ProcessHandles,
    remote_lookups::RemoteLookups,
};
use crate::{
    cache::{Cache, CacheKey},
    checks::CatalogReader,
    limits::large_bodies::LargeBodies,
    local::LocalServices,
    metrics::AgentMetrics,
    pool::{LanPool, event_log::EventLog},
    servers::{coalescer::Coalescer, rpc_client::RpcClient},
    tokens::{AgentTokens, cache::TokenCache},
};

/// Key of Causeway's own version, in tags of members and metadata of services.
pub const CAUSEWAY_VERSION_KEY: &str = "causeway_version";

/// Default timeout of a request that does not block.
pub const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);

/// Default of [`Config::hold_timeout`], as in Consul.
pub const HOLD_TIMEOUT: Duration = Duration::from_secs(7);

/// Time that a blocking query may take in addition to its wait and the jitter of 1/16.
const BLOCKING_SLACK: Duration = Duration::from_secs(10);

/// Longest duration of a graceful leave. The agent stops afterwards in any case.
const LEAVE_TIMEOUT: Duration = Duration::from_secs(15);

/// Which reads of an agent's clients follow failovers and drains.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ClientFailover {
    /// `http_config.failover = false`: only prepared queries and lookups of the service mesh.
    Off,
    Lookups,
    /// `http_config.catalog_failover`: also the lists of the catalog.
    LookupsAndCatalog,
}

#[derive(Debug, Clone)]
pub struct Config {
    /// This node's profile in the LAN pool.
    pub me: MemberProfile,
    /// The datacenter that owns the configuration entries; usually the local one.
    pub primary_dc: Datacenter,
    /// Git commit of the build; empty if unknown.
    pub revision: &'static str,
    /// Date of that commit in RFC 3339 format; `None` if unknown.
    pub build_date: Option<&'static str>,
    /// Timeout of a request that does not block.
    pub request_timeout: Duration,
    /// How long the local servers may be silent before HTTP requests no longer wait for them (`rpc_hold_timeout`).
    pub hold_timeout: Duration,
    /// How long after its timeout a request may continue, while a long transfer advances.
    pub transfer_timeout: Duration,
    /// How long a leaving agent keeps answering, so that its clients can switch to another one
    /// (`leave_drain_time`).
    pub drain_time: Duration,
    /// Whether checks registered through the API may run programs (`enable_script_checks`).
    pub remote_scripts: bool,
    /// Whether results from other datacenters show WAN addresses (`translate_wan_addrs`).
    pub translate_wan: bool,
    pub failover: ClientFailover,
    pub acl: AclSettings,
    /// For connections in the service mesh that match no intention.
    pub default_intention: DefaultPolicy,
    pub grpc_ports: GrpcPorts,
    /// The agent's own tokens.
    pub tokens: AgentTokens,
    /// The file that preserves the cache across restarts; `None` disables it.
    pub cache_file: Option<PathBuf>,
    /// Seed for IDs. Must differ at each start.
    pub seed: u64,
    /// Start time of the process, in milliseconds since 1970.
    pub started_ms: u64,
}

pub struct Agent {
    pub config: Config,
    pub pool: LanPool,
    /// Sends requests to the servers.
    pub rpc_client: Arc<dyn RpcClient>,
    /// The services and checks of this node.
    pub local: LocalServices,
    /// The events that concern this node.
    pub events: EventLog,
    pub cache: Cache,
    token_cache: TokenCache,
    token_recency: crate::tokens::recency::TokenRecency,
    large_bodies: LargeBodies,
    /// Shared calls of lookups that need a current answer. The key includes whether they are `?consistent`.
    lookups: Coalescer<(CacheKey, bool)>,
    /// Shared calls of lookups that accept a stale or cached answer.
    fetches: Coalescer<CacheKey>,
    pub(crate) leaves: LeafTable,
    pub(crate) remote_lookups: RemoteLookups,
    /// For short timeouts of requests.
    pub(crate) timer: Arc<CoarseTimer>,
    pub metrics: AgentMetrics,
    pub process: ProcessHandles,
    settings: ArcSwap<Value>,
    ids: AtomicU64,
    /// The first half of all trace IDs: a hash of the seed.
    trace_prefix: u64,
    started: Instant,
    stop: CancellationToken,
}

impl Agent {
    /// Creates an agent and loads its cache file. `settings` is the complete configuration as shown
    /// by `agent/self`, without secrets. Cancelling `stop` stops the agent.
    pub fn new(
        config: Config,
        settings: Value,
        pool: LanPool,
        rpc_client: Arc<dyn RpcClient>,
        local: LocalServices,
        process: ProcessHandles,
        stop: CancellationToken,
    ) -> Arc<Self> {
        let mut seed_hash = DefaultHasher::new();
        config.seed.hash(&mut seed_hash);
        Arc::new(Self {
            cache: Cache::open(config.cache_file.clone(), config.started_ms),
            config,
            pool,
            rpc_client,
            local,
            events: EventLog::default(),
            token_cache: TokenCache::default(),
            token_recency: Default::default(),
            large_bodies: LargeBodies::default(),
            lookups: Coalescer::default(),
            fetches: Coalescer::default(),
            leaves: LeafTable::default(),
            remote_lookups: RemoteLookups::default(),
            timer: Arc::default(),
            metrics: AgentMetrics::resolve(),
            process,
            settings: ArcSwap::from_pointee(settings),
            ids: AtomicU64::new(1),
            trace_prefix: seed_hash.finish(),
            started: Instant::now(),
            stop,
        })
    }

    /// Sends a request and waits for the answer until its deadline, or while a long one arrives.
    ///
    /// Blocking queries end immediately when the agent stops.
    ///
    /// Not an `async fn`, whose future would contain the request: each caller copies that future.
    pub fn call(&self, request: RpcRequest) -> impl Future<Output = Result<Answer, RpcError>> {
        let deadline = request.deadline;
        let blocking = request.blocking.is_some();
        let answer = self.rpc_client.call(request);
        async move {
            tokio::select! {
                biased;
                answer = transport::progress::timeout_within(deadline, self.config.transfer_timeout, answer) => match answer {
                    Ok(answer) => self.large_bodies.add(answer?),
                    Err(_) => Err(RpcError::Deadline("no server answered in time".to_owned())),
                },
                () = self.stop.cancelled(), if blocking => {
                    Err(RpcError::Disconnected("this agent is stopping".to_owned()))
                }
            }
        }
    }

    /// Returns whether no server of the local datacenter is reachable.
    fn is_disconnected(&self) -> bool {
        self.rpc_client.current_status().disconnect_reason().is_some()
    }

    pub fn new_request_id(&self) -> RequestId {
        RequestId(self.new_id(self.config.seed))
    }

    /// Sends a request on behalf of the agent itself, to the local datacenter.
    pub(crate) async fn call_as_agent(&self, operation: Operation) -> Result<Answer, RpcError> {
        self.call(self.own_request(operation)).await
    }

    /// Like [`Agent::call_as_agent`], and decodes the answer as JSON.
    pub(crate) async fn call_for_json<T: DeserializeOwned>(
        &self,
        operation: Operation,
    ) -> Result<T, RpcError> {
        let answer = self.call_as_agent(operation).await?;
        serde_json::from_slice(&answer.body).map_err(|error| RpcError::Failed(error.to_string()))
    }

    /// Returns a request to the local datacenter with the token of the agent.
    pub(crate) fn own_request(&self, operation: Operation) -> RpcRequest {
        self.request(operation, self.config.tokens.current().for_agent().clone(), None)
    }

    /// Like [`Agent::call_as_agent`], with another token than that of the agent.
    pub async fn call_with_token(
        &self,
        operation: Operation,
        token: Secret,
    ) -> Result<Answer, RpcError> {
        self.call(self.request(operation, token, None)).await
    }

    /// Returns a request to the local datacenter.
    pub(crate) fn request(
        &self,
        operation: Operation,
        token: Secret,
        blocking: Option<Blocking>,
    ) -> RpcRequest {
        let agent = matches!(operation, Operation::Lookup(_)).then(|| CallingAgent {
            seed: short_hash(self.config.me.name.as_str().as_bytes()),
            serves_balancers: self.config.failover == ClientFailover::LookupsAndCatalog,
            has_no_caller: false,
        });
        RpcRequest {
            agent: agent.unwrap_or_default(),
            dc: None,
            consistency: Consistency::Default,
            max_stale: None,
            blocking,
            token,
            trace_id: self.new_trace_id(),
            request_id: self.new_request_id(),
            author: Default::default(),
            known_cluster: None,
            deadline: Instant::now() + self.timeout(blocking),
            operation,
        }
    }

    /// Returns the timeout of a request, which covers the wait of a blocking query and its jitter.
    pub fn timeout(&self, blocking: Option<Blocking>) -> Duration {
        match blocking {
            Some(Blocking { wait, .. }) => {
                wait + wait / 16 + BLOCKING_SLACK.max(self.config.request_timeout)
            }
            None => self.config.request_timeout,
        }
    }

    /// Returns an ID that clients may see. Request IDs cannot be derived from it. They must stay
    /// secret, because a request with a known ID returns the result of the first one.
    pub fn new_trace_id(&self) -> TraceId {
        TraceId(self.new_id(self.trace_prefix))
    }

    /// Leaves Raft and the gossip pools gracefully, waits for the drain time, then stops the agent.
    ///
    /// Returns an error if the servers could not be informed. The agent stops nevertheless. Without `force`,
    /// a server whose site needs its vote returns an error and continues.
    pub async fn leave(&self, force: bool) -> Result<(), RpcError> {
        if let Some(server) = self.rpc_client.server() {
            server.resign(force).await?;
            server.release_clients().await;
        }
        let left = tokio::time::timeout(LEAVE_TIMEOUT, async {
            match self.rpc_client.server() {
                Some(server) => server.leave().await,
                None => Ok(()),
            }
        })
        .await;
        // The drain time begins with the announcement, so that a server ends within the ten seconds of `docker stop`.
        let announcing = tokio::time::timeout(LEAVE_TIMEOUT, self.pool.leave());
        let (announced, ()) = tokio::join!(announcing, tokio::time::sleep(self.config.drain_time));
        self.stop.cancel();
        announced
            .and(left)
            .unwrap_or_else(|_| Err("graceful leave timed out".to_owned()))
            .map_err(RpcError::Failed)
    }

    /// Returns the complete configuration, without secrets.
    pub fn settings(&self) -> Arc<Value> {
        self.settings.load_full()
    }

    /// Replaces the configuration shown by `agent/self`, for example after a reload.
    pub fn replace_settings(&self, settings: Value) {
        self.settings.store(Arc::new(settings));
    }

    /// Cancelled when the agent is to stop.
    pub fn stopping(&self) -> &CancellationToken {
        &self.stop
    }

    pub fn uptime(&self) -> Duration {
        self.started.elapsed()
    }

    /// Returns the current time in milliseconds since 1970, derived from the start time and the
    /// monotonic clock.
    pub fn now_ms(&self) -> u64 {
        self.config.started_ms.saturating_add(duration::millis(self.uptime()))
    }

    fn new_id(&self, high: u64) -> Uuid {
        let low = self.ids.fetch_add(1, Ordering::Relaxed);
        let bytes = (u128::from(high) << 64 | u128::from(low)).to_be_bytes();
        Builder::from_random_bytes(bytes).into_uuid()
    }
}

impl CatalogReader for Arc<Agent> {
    fn look_up(
        &self,
        lookup: CatalogLookup,
        token: &Secret,
        blocking: Option<Blocking>,
    ) -> SendFuture<Result<Answer, RpcError>> {
        let agent = self.clone();
        let token = agent.config.tokens.or_default(token.clone());
        let request = RpcRequest {
            consistency: Consistency::Stale,
            ..agent.request(Operation::Lookup(lookup), token, blocking)
        };
        Box::pin(async move { agent.call(request).await })
    }
}

#[cfg(test)]
pub(crate) mod fixture;
