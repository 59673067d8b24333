//! Routes every request of agents, servers and other datacenters to where it can be answered.
//!
//! ```text
//! loop {
//!     route::decide ──┬─▶ Datacenter     forward to a server of another datacenter
//!                     ├─▶ Primary        forward a write to the primary datacenter
//!                     ├─▶ Mirror         answer from the local mirror of another datacenter
//!                     ├─▶ Local          answer from the local state: status, stale reads
//!                     ├─▶ AsLeader       write through Raft, or confirm leadership and read
//!                     ├─▶ Leader         forward to the leader
//!                     ├─▶ Detour         forward to the leader through another datacenter
//!                     └─▶ WaitForLeader
//!     no leader, or the leader changed: wait for a new one within the hold timeout, then retry
//! }
//! ```
//!
//! Retries are safe: a write has a request ID and is applied once. If no leader is found within the
//! hold timeout, the request fails with [`RpcError::NoLeader`], or with
//! [`RpcError::OutcomeUnknown`] if a leader may have applied the write. If no answer arrives by the
//! deadline, it fails with [`RpcError::Deadline`]; a write may have been applied in this case, too.

mod access;
mod autopilot;
mod drain;
mod explain;
mod gather;
mod hidden_names;
mod keyring;
mod load;
mod locks;
mod mesh;
mod operator;
mod primary;
mod readiness;
mod record_access;
mod remote;
mod removal;
mod retry;
mod sessions;
mod snapshots;
mod state_answer;
mod union;
mod usage;

pub mod acl;
pub mod request_rates;
pub mod route;

use std::{
    pin::pin,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
    time::Duration,
};

use api::{
    catalog::Text,
    rpc::{
        Answer, RpcError, RpcRequest,
        acl::Confidential,
        span::{RequestSpan, SpanResult},
        wire::{decode_reply, encode_request},
    },
};
use certs::{
    error::CallError,
    link::{LinkEndpoint, LinkRequest, LinkTarget},
};
use lan_agent::{
    gossip_keys::KeysInUse, link_client::RPC, pool::LanPool, server_status::ServerStatus,
};
use parking_lot::Mutex;
use raft::{OrderedReceiver, Raft, RaftLeader, coordinates::CoordinateWriter};
use state::gossip_keys::GossipKeys;
use tokio::time::{Instant, timeout_at};
use topology::{Datacenter, NodeRole};
use tracing::{Instrument, debug};
use wan_federation::{Federation, ForwardError, RemoteEffect};

use crate::{
    blocking::WaitLimits,
    dispatch::{
        access::PermittedAnswer,
        acl::AclContext,
        load::Load,
        locks::LockAttempts,
        remote::{decode_answer, envelope, forward_error, unknown_datacenter},
        request_rates::RequestLimiter,
        retry::{Attempts, RetryReason, deposed},
        route::{DatacenterNames, LeaderStatus, Origin, Route, RouteContext},
        snapshots::{OpenSaves, PendingImport},
        state_answer::AnswerRole,
    },
    failover::{Failover, readiness::ReadinessReport},
    leader::{health::AutopilotHandle, session_expiry::SessionRenewal},
    mesh::{MeshConfig, traffic::TrafficTable},
    metrics::RouteMetrics,
    mirror::{
        Mirrors,
        policy::{self, MirrorUse},
    },
    query::QueryEngine,
    removals::RemovalStore,
};

/// Maximum wait for a new leader before the route is decided again.
const RETRY_INTERVAL: Duration = Duration::from_millis(100);

pub struct Dispatcher {
    context: Context,
    timeouts: RequestTimeouts,
    load: Load,
    lock_attempts: LockAttempts,
    limiter: RequestLimiter,
    /// The next seed for random choices.
    seeds: AtomicU64,
    gossip_keys: KeysInUse,
    queries: Arc<QueryEngine>,
    saves: OpenSaves,
    import: PendingImport,
    traffic: TrafficTable,
    /// The last reports about all datacenters.
    readiness: Mutex<Option<(Instant, Vec<ReadinessReport>)>>,
    metrics: RouteMetrics,
}

/// The components that the dispatcher uses.
pub struct Context {
    pub datacenters: DatacenterNames,
    pub raft: Raft,
    /// Connections to servers of the same datacenter.
    pub link: LinkEndpoint,
    /// `None` if the WAN is disabled.
    pub federation: Option<Federation>,
    /// Saves which datacenters were removed.
    pub removals: RemovalStore,
    pub pool: LanPool,
    pub server_status: OrderedReceiver<ServerStatus>,
    /// Local copies of the catalogs of other datacenters.
    pub mirrors: Mirrors,
    pub failover: Arc<Failover>,
    pub coordinates: CoordinateWriter,
    pub sessions: SessionRenewal,
    pub autopilot: AutopilotHandle,
    pub acl: AclContext,
    pub mesh: MeshConfig,
    /// The key in the setting `encrypt`, in base64.
    pub gossip_key: Confidential<Option<Text>>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct RequestTimeouts {
    /// Wait for a leader (`performance.rpc_hold_timeout`).
    pub leader: Duration,
    /// Wait times of blocking queries.
    pub waits: WaitLimits,
}

impl Dispatcher {
    /// `seed` determines the jitter of blocking queries and the IDs of sessions.
    pub fn new(context: Context, timeouts: RequestTimeouts, seed: u64) -> Arc<Self> {
        let gossip_keys = GossipKeys::configured(context.gossip_key.0.clone()).shared();
        Arc::new(Self {
            gossip_keys: KeysInUse::new(gossip_keys),
            queries: context.failover.local().queries.clone(),
            context,
            timeouts,
            load: Load::default(),
            lock_attempts: LockAttempts::default(),
            limiter: RequestLimiter::new(NodeRole::Server),
            seeds: AtomicU64::new(seed),
            saves: OpenSaves::default(),
            import: PendingImport::default(),
            traffic: TrafficTable::default(),
            readiness: Mutex::default(),
            metrics: RouteMetrics::resolve(),
        })
    }

    pub fn mirrors(&self) -> &Mirrors {
        &self.context.mirrors
    }

    /// Returns the limits for the rate of requests; none before they are configured.
    pub fn limiter(&self) -> &RequestLimiter {
        &self.limiter
    }

    /// Returns the number of requests in progress.
    pub fn load(&self) -> u32 {
        self.load.current()
    }

    /// Answers a request by its deadline, within its trace span.
    pub async fn call(&self, request: RpcRequest, origin: Origin) -> Result<Answer, RpcError> {
        self.limiter.admit(&request, Instant::now())?;
        let remote = request.dc.as_ref().filter(|dc| **dc != self.context.datacenters.home);
        let remote = remote.filter(|_| origin == Origin::Agent);
        let (span, exported) = (request.trace_id.span(), RequestSpan::operation(&request, &origin));
        // Boxed: it has some KiB, and each function that takes a future copies it.
        let answer = Box::pin(self.answer(&request, origin)).instrument(span);
        let answer = exported.run(answer, SpanResult::of_operation).await;
        if let (Some(dc), Ok(answer)) = (remote, &answer) {
            let usage = self.context.failover.usage();
            usage.record_request(dc, &request.operation, answer);
        }
        answer
    }

    async fn answer(&self, request: &RpcRequest, origin: Origin) -> Result<Answer, RpcError> {
        let _guard = self.load.begin();
        let answering = pin!(self.route(request, origin));
        let answered = timeout_at(request.deadline, answering).await;
        answered.unwrap_or_else(|_| Err(deadline_error(request)))
    }

    async fn route(&self, request: &RpcRequest, origin: Origin) -> Result<Answer, RpcError> {
        let mut leadership = self.context.raft.leadership();
        let mut leader_timeout = self.leader_timeout();
        let mut attempts = Attempts::new(request.operation.is_read_only());
        loop {
            leadership.mark_unchanged();
            let leader = self.context.raft.leader();
            let context = self.route_context(request, &leader);
            let route = self.decide(request, origin, context);
            debug!(?route, ?origin, "routing request");
            self.metrics.count(&route);
            // Boxed, unless this server answers: the futures of all requests would have room for these.
            let outcome = match route {
                Route::Datacenter(dc) if context.mirror == MirrorUse::Fallback => {
                    return Box::pin(self.forward_or_mirror(request, dc)).await;
                }
                Route::Primary(dc) => Box::pin(self.forward_to_primary(request, dc)).await,
                Route::Datacenter(dc) => return Box::pin(self.forward(request, dc)).await,
                Route::Mirror(dc) => return Box::pin(self.answer_from_mirror(request, dc)).await,
                Route::Local => return self.answer_locally(request).await,
                Route::AsLeader | Route::Leader => {
                    // Stop waiting for the contacted leader when it is replaced or has lost its
                    // quorum: it may never answer.
                    let mut status = self.context.server_status.clone();
                    let deposed = pin!(deposed(&mut leadership, &mut status, &leader));
                    let answer = pin!(async {
                        match route {
                            Route::AsLeader => self.answer_here(request, AnswerRole::Leader).await,
                            _ => Box::pin(self.forward_to_leader(request, &leader)).await,
                        }
                    });
                    retry::answer_of_leader(request, deposed, answer).await
                }
                Route::Detour => Box::pin(self.detour(request)).await,
                // In a network partition, other servers of this datacenter may have a leader: the
                // sender tries those.
                Route::WaitForLeader
                    if origin == Origin::Federation && context.leader == LeaderStatus::Missing =>
                {
                    return Err(attempts.final_error());
                }
                Route::WaitForLeader => Err(RetryReason::LeaderChanged),
                Route::NotPrimary => Err(self.not_primary(origin)),
            };
            match outcome {
                Ok(answer) => return Ok(answer),
                Err(reason) => attempts.record(reason)?,
            }
            match origin {
                // The sender decides on a retry.
                Origin::Follower | Origin::Detour => return Err(attempts.final_error()),
                Origin::Agent | Origin::Federation if leader_timeout.is_zero() => {
                    // A storage failure is a more precise reason than a missing leader.
                    let failure = self.context.raft.failure().map(RpcError::Failed);
                    return Err(failure.unwrap_or_else(|| attempts.final_error()));
                }
                Origin::Agent | Origin::Federation => {}
            }
            let started = Instant::now();
            // The leader may have been missing before this was detected.
            leader_timeout = leader_timeout.min(self.leader_timeout());
            let until = started + leader_timeout.min(RETRY_INTERVAL);
            // The next iteration decides, whether or not leadership changed. A stopped Raft never
            // reports changes again.
            if let Ok(Err(_)) = timeout_at(until, leadership.changed()).await {
                tokio::time::sleep_until(until).await;
            }
            leader_timeout = leader_timeout.saturating_sub(started.elapsed());
        }
    }

    /// Returns how long a request may still wait for a leader. The limit starts when the leader is
    /// lost, not with each request: after a long time without a leader, requests fail immediately.
    fn leader_timeout(&self) -> Duration {
        let status = self.context.server_status.borrow();
        let waited = if status.is_connected() { Duration::ZERO } else { status.since.elapsed() };
        self.timeouts.leader.saturating_sub(waited)
    }

    /// Returns the current Unix time in milliseconds; 0 if the clock is before 1970.
    pub fn unix_time_ms(&self) -> u64 {
        let now = self.context.link.clock().now().unix_timestamp_nanos() / 1_000_000;
        u64::try_from(now).unwrap_or_default()
    }

    fn route_context(&self, request: &RpcRequest, leader: &Option<RaftLeader>) -> RouteContext {
        RouteContext {
            leader: self.leader_status(leader),
            // Reading it takes a lock, and few requests need it.
            last_contact: request
                .max_stale
                .map_or(Duration::ZERO, |_| self.context.raft.last_contact()),
            mirror: request.dc.as_ref().map_or(MirrorUse::Never, |dc| self.mirror_use(request, dc)),
        }
    }

    /// Decides whether the mirror of another datacenter may answer.
    fn mirror_use(&self, request: &RpcRequest, dc: &Datacenter) -> MirrorUse {
        let Some(mirror) = self.context.mirrors.get(dc) else { return MirrorUse::Never };
        let lost = self.context.federation.as_ref().is_none_or(|it| it.is_lost(dc));
        policy::choose(
            request,
            mirror.status(&request.operation, lost),
            self.context.mirrors.limits(),
        )
    }

    fn leader_status(&self, leader: &Option<RaftLeader>) -> LeaderStatus {
        match leader {
            Some(leader) if leader.id == self.context.raft.id() => LeaderStatus::ThisServer,
            Some(_) => LeaderStatus::OtherServer,
            None => {
                let status = self.context.server_status.borrow();
                let is_connected = status.is_connected();
                let leaderless_for =
                    if is_connected { Duration::ZERO } else { status.since.elapsed() };
                let may_detour =
                    self.context.federation.as_ref().is_some_and(Federation::can_detour_to_leader);
                LeaderStatus::leaderless(leaderless_for, may_detour)
            }
        }
    }

    async fn forward_to_leader(
        &self,
        request: &RpcRequest,
        leader: &Option<RaftLeader>,
    ) -> Result<Answer, RetryReason> {
        let Some(leader) = leader else { return Err(RetryReason::LeaderChanged) };
        let target = LinkTarget::server(&self.context.datacenters.home, &leader.name, leader.addr);
        let body = encode_request(request, Instant::now());
        let link_request = LinkRequest { kind: RPC, deadline: request.deadline, body };
        match self.context.link.call(&target, link_request).await {
            Ok(reply) => decode_reply(reply.body).map_err(RetryReason::from_answer),
            Err(CallError::Deadline { .. }) => Err(RetryReason::Failed(deadline_error(request))),
            // Don't retry: the leader would encode the same oversized answer again.
            Err(
                error @ (CallError::Rejected { .. }
                | CallError::TooLarge { .. }
                | CallError::ReplyTooLarge { .. }),
            ) => Err(RetryReason::Failed(RpcError::Failed(error.to_string()))),
            // A retry is safe because of the request ID.
            Err(error) => {
                debug!(%error, leader = %leader.name, "the leader did not respond");
                Err(if error.is_safe_to_retry() {
                    RetryReason::LeaderChanged
                } else {
                    RetryReason::OutcomeUnknown
                })
            }
        }
    }

    /// Forwards a request to the leader of this datacenter through another one.
    async fn detour(&self, request: &RpcRequest) -> Result<Answer, RetryReason> {
        let Some(federation) = &self.context.federation else {
            return Err(RetryReason::LeaderChanged);
        };
        let envelope = envelope(request, self.context.datacenters.home.clone());
        let forwarded = federation.forward(envelope).await;
        match forwarded.map(decode_answer) {
            Ok(answer) => answer.map_err(RetryReason::from_answer),
            Err(ForwardError::Deadline { .. }) => Err(RetryReason::Failed(deadline_error(request))),
            Err(error) => {
                debug!(%error, "could not reach the leader through another datacenter");
                Err(match error.effect() {
                    RemoteEffect::None => RetryReason::LeaderChanged,
                    RemoteEffect::Unknown => RetryReason::OutcomeUnknown,
                })
            }
        }
    }

    /// Forwards a request to another datacenter, without a token that is only valid here.
    async fn forward(&self, request: &RpcRequest, dc: Datacenter) -> Result<Answer, RpcError> {
        let request = &*self.without_local_token(request);
        let Some(federation) = &self.context.federation else {
            return Err(unknown_datacenter(
                dc,
                std::slice::from_ref(&self.context.datacenters.home),
            ));
        };
        // Boxed: it has some KiB, and each caller copies this future.
        let forwarded = Box::pin(federation.forward(envelope(request, dc))).await;
        let forwarded = forwarded.map_err(|error| forward_error(request, error, federation));
        decode_answer(match request.operation.is_for_primary() {
            true => forwarded.map_err(primary::unreachable_error)?,
            false => forwarded?,
        })
    }

    async fn answer_from_mirror(
        &self,
        request: &RpcRequest,
        dc: Datacenter,
    ) -> Result<Answer, RpcError> {
        let Some(mirror) = self.context.mirrors.get(&dc) else {
            return Err(RpcError::Busy(format!("no mirror of {dc} yet: retry later")));
        };
        let authorizer = self.authorize(request, &dc)?;
        let seed = self.seeds.fetch_add(1, Ordering::Relaxed);
        let waits = self.timeouts.waits;
        let read = mirror.answer(request, &authorizer, waits, seed);
        match self.while_permitted(request, &dc, &authorizer, read).await? {
            PermittedAnswer::Current(answer) => Ok(answer),
            PermittedAnswer::Outdated(current) => {
                let request = RpcRequest { blocking: None, ..request.clone() };
                mirror.answer(&request, &current, waits, seed).await
            }
        }
    }

    pub fn is_led_by_other_server(&self) -> bool {
        self.leader_status(&self.context.raft.leader()) == LeaderStatus::OtherServer
    }
}

fn deadline_error(request: &RpcRequest) -> RpcError {
    let what =
        if request.operation.is_read_only() { "no answer" } else { "no result of the write" };
    RpcError::Deadline(format!("{what} before the deadline"))
}
