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

mod handlers;
pub mod link_service;
mod load;
mod record_access;
mod remote;
pub mod server_agent;
mod state_read;
mod state_write;
mod status_report;
mod union;

pub mod request_rates;
pub mod route;

use std::{path::PathBuf, pin::pin, sync::Arc, time::Duration};

use api::{
    acl::Resource,
    catalog::Text,
    ordered_watch::OrderedReceiver,
    rpc::{
        Answer, Requirement, RpcError, RpcRequest,
        acl::Confidential,
        span::{RequestSpan, SpanResult},
    },
};
use client::forward_proxy::ForwardProxies;
use lan_agent::path_checks::prober::PathProber;
use raft::{LeadershipStatus, RaftLeader, coordinates::CoordinateWriter};
use tokio::time::{Instant, timeout_at};
use topology::{Datacenter, NodeRole, Primary};
use tracing::{Instrument, debug};
use transport::{RETRIES_RENEWED_AFTER, progress};
use wan_federation::{Federation, ForwardError};

use self::{
    handlers::AnswerRole,
    load::Load,
    request_rates::RequestLimiter,
    route::{LeaderStatus, Origin, Route, RouteContext},
};
use crate::{
    acl::{login::KeySets, requests::AclRequests},
    cluster::{
        autopilot::health::AutopilotHandle,
        confirmation::task::NodeConfirmation,
        keyring::Keyring,
        requests::ClusterRequests,
        sessions::{Sessions, task::SessionRenewal},
        snapshots::Snapshots,
    },
    context::{
        Context,
        access::PermittedAnswer,
        forward::{deadline_error, decode_answer, envelope},
        retry::{self, Attempts, RetryReason, deposed},
    },
    failover::{Failover, handlers::FailoverHandlers},
    federation::{
        mirror::{
            Mirrors,
            policy::{self, MirrorUse},
        },
        removal::RemovalStore,
        requests::FederationRequests,
        roster::WanRoster,
        warnings::WarningSources,
    },
    mesh::{MeshConfig, requests::MeshRequests, traffic::TrafficTable},
    metrics::RouteMetrics,
    replication::status::ReplicationStatus,
};

/// Maximum wait for a new leader before the route is decided again.
const RETRY_INTERVAL: Duration = Duration::from_millis(100);

pub struct Dispatcher {
    pub context: Arc<Context>,
    pub failover: FailoverHandlers,
    pub mesh: Arc<MeshRequests>,
    pub keyring: Keyring,
    /// Answers the lookups that may fail over.
    lookups: Arc<Failover>,
    acl: AclRequests,
    cluster: ClusterRequests,
    confirmation: NodeConfirmation,
    federation: FederationRequests,
    sessions: Sessions,
    snapshots: Snapshots,
    load: Load,
    limiter: RequestLimiter,
    metrics: RouteMetrics,
}

/// The settings of the features, and the state that they share with their tasks.
pub struct Features {
    pub failover: Arc<Failover>,
    pub mirrors: Mirrors,
    pub removals: RemovalStore,
    pub coordinates: CoordinateWriter,
    pub sessions: SessionRenewal,
    pub confirmation: NodeConfirmation,
    pub autopilot: AutopilotHandle,
    pub acl_replication: ReplicationStatus,
    /// The setting `acl.bootstrap_sha256`.
    pub bootstrap_sha256: Option<String>,
    pub mesh: MeshConfig,
    /// The key in the setting `encrypt`, in base64.
    pub gossip_key: Confidential<Option<Text>>,
    /// `None` for servers that store nothing.
    pub data_dir: Option<PathBuf>,
    /// Whether `retry_join_wan` is set.
    pub joins_wan: bool,
    /// For requests to identity providers.
    pub proxies: ForwardProxies,
    /// Tests the ports of local instances for the path checks of other datacenters; `None` if path checks are turned off.
    pub path_prober: Option<PathProber>,
}

impl Dispatcher {
    pub fn new(context: Context, features: Features) -> Arc<Self> {
        let had_federation = WanRoster::open(features.data_dir.as_deref(), false).has_addresses();
        let Features { failover, mirrors, removals, coordinates, autopilot, data_dir, .. } =
            features;
        let shared = Arc::new(context);
        let traffic = Arc::new(TrafficTable::default());
        let context = || shared.clone();

        let replication = features.acl_replication;
        let warnings = WarningSources {
            data_dir: data_dir.clone(),
            replication: replication.clone(),
            autopilot: autopilot.clone(),
        };
        let key_sets = KeySets::new(features.proxies);

        Arc::new(Self {
            context: context(),
            failover: FailoverHandlers::new(
                &shared,
                &failover,
                traffic.clone(),
                features.path_prober,
            ),
            lookups: failover,
            mesh: Arc::new(MeshRequests { context: context(), config: features.mesh, traffic }),
            keyring: Keyring::new(context(), features.gossip_key.0),
            acl: AclRequests {
                context: context(),
                replication,
                key_sets,
                data_dir,
                bootstrap_sha256: features.bootstrap_sha256,
            },
            cluster: ClusterRequests {
                context: context(),
                autopilot: autopilot.clone(),
                coordinates,
            },
            confirmation: features.confirmation,
            federation: FederationRequests {
                context: context(),
                mirrors,
                removals,
                autopilot,
                warnings,
            },
            sessions: Sessions {
                context: context(),
                renewal: features.sessions,
                lock_attempts: Default::default(),
            },
            snapshots: Snapshots::new(context(), features.joins_wan, had_federation),
            load: Load::default(),
            limiter: RequestLimiter::new(NodeRole::Server),
            metrics: RouteMetrics::resolve(),
        })
    }

    pub fn mirrors(&self) -> &Mirrors {
        &self.federation.mirrors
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
        let remote = request.dc.as_ref().filter(|dc| **dc != self.context.home);
        let remote = remote.filter(|_| origin == Origin::Agent);
        let span = request.trace_id.span();
        let exported = RequestSpan::operation(&request, &origin);
        // The future is boxed because it is several KiB large, and each function that takes it by value would copy it.
        let answer = Box::pin(self.answer(&request, origin)).instrument(span);
        let answer = exported.run(answer, SpanResult::of_operation).await;
        let mut answer =
            answer.map_err(|error| self.context.doubt_unknown_datacenter(&request, error));
        self.context.explain_local_token(&request, &mut answer);
        if origin == Origin::Agent {
            self.lookups.record_asked(&request, &answer, |service| {
                let token = self.context.authorize(&request, remote.unwrap_or(&self.context.home));
                token.is_ok_and(|token| token.may_read(Resource::Service, service))
            });
        }
        if let (Some(dc), Ok(answer)) = (remote, &answer) {
            let usage = self.lookups.usage();
            usage.record_request(dc, &request.operation, answer);
        }
        answer
    }

    /// Answers a request of a client agent. Only servers may read and write replicated data.
    pub async fn call_for_client(&self, request: RpcRequest) -> Result<Answer, RpcError> {
        if request.operation.requirement() == Requirement::Server {
            let reason = "Permission denied: only servers may send this request";
            return Err(RpcError::Denied(reason.to_owned()));
        }
        self.call(request, Origin::Agent).await
    }

    async fn answer(&self, request: &RpcRequest, origin: Origin) -> Result<Answer, RpcError> {
        let _guard = self.load.begin();
        let answering = pin!(self.route(request, origin));
        let answered = progress::timeout_at(request.deadline, answering).await;
        answered.unwrap_or_else(|_| Err(deadline_error(request)))
    }

    async fn route(&self, request: &RpcRequest, origin: Origin) -> Result<Answer, RpcError> {
        let mut leadership = self.context.raft.leadership();
        let mut leader_timeout = self.leader_timeout();
        let mut attempts = Attempts::new(request.operation.is_read_only());
        let start = request.blocking.map(|_| Instant::now());

        loop {
            let began = start.map_or(Duration::ZERO, |start| start.elapsed());
            let request = &*request.retried_after(began);

            leadership.mark_unchanged();
            let leader = self.context.raft.leader();
            let context = self.route_context(request, &leader);
            let route = self.decide(request, origin, context);
            debug!(?route, ?origin, "routing request");
            self.metrics.count(&route);

            // The futures for other datacenters and mirrors are boxed. Inline, they would enlarge the future of every request.
            let outcome = match route {
                Route::Datacenter(dc) if context.mirror == MirrorUse::Fallback => {
                    return Box::pin(self.forward_or_mirror(request, dc)).await;
                }
                Route::Primary(dc) => Box::pin(self.context.forward_to_primary(request, dc)).await,
                Route::Datacenter(dc) => return Box::pin(self.context.forward(request, dc)).await,
                Route::Mirror(dc) => return Box::pin(self.answer_from_mirror(request, dc)).await,
                Route::Local => {
                    let answered = self.answer_here(request, AnswerRole::AnyServer).await;
                    return answered.map_err(RetryReason::into_error);
                }
                Route::AsLeader | Route::Leader => {
                    self.ask_leader(request, &route, &leader, &mut leadership).await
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

            if start.is_some_and(|start| start.elapsed() >= began + RETRIES_RENEWED_AFTER) {
                leader_timeout = self.leader_timeout();
            }
            match origin {
                // The server that forwarded the request decides whether to retry it.
                Origin::Follower | Origin::Detour => return Err(attempts.final_error()),
                Origin::Agent | Origin::Federation if leader_timeout.is_zero() => {
                    // A storage failure is a more precise reason than a missing leader.
                    let failure = self.context.raft.failure().map(RpcError::Failed);
                    return Err(failure.unwrap_or_else(|| attempts.final_error()));
                }
                Origin::Agent | Origin::Federation => {}
            }

            // The leader may have been lost before this request noticed, so less of the timeout may be left.
            leader_timeout = leader_timeout.min(self.leader_timeout());
            let waited = wait_for_change(&mut leadership, leader_timeout.min(RETRY_INTERVAL)).await;
            leader_timeout = leader_timeout.saturating_sub(waited);
        }
    }

    /// Forwards a request to the leader. Stops waiting if the leader is replaced or loses its
    /// quorum, because it may then never answer.
    async fn ask_leader(
        &self,
        request: &RpcRequest,
        route: &Route,
        leader: &Option<RaftLeader>,
        leadership: &mut OrderedReceiver<LeadershipStatus>,
    ) -> Result<Answer, RetryReason> {
        let mut status = self.context.server_status.clone();
        let election = self.context.raft.timing().election_time();
        let deposed = pin!(deposed(leadership, &mut status, leader, election));
        let answer = pin!(async {
            match route {
                Route::AsLeader => self.answer_here(request, AnswerRole::Leader).await,
                _ => Box::pin(self.context.forward_to_leader(request, leader)).await,
            }
        });
        retry::answer_of_leader(request, deposed, answer).await
    }

    /// Returns how long a request may still wait for a leader. The limit starts when the leader is
    /// lost, not with each request: after a long time without a leader, requests fail immediately.
    fn leader_timeout(&self) -> Duration {
        let status = self.context.server_status.borrow();
        let waited = if status.is_connected() { Duration::ZERO } else { status.since.elapsed() };
        self.context.timeouts.leader.saturating_sub(waited)
    }

    fn decide(&self, request: &RpcRequest, origin: Origin, context: RouteContext) -> Route {
        let names = &self.context;
        let primary = match &request.dc {
            _ if !request.operation.is_for_primary() => None,
            Some(dc) if origin == Origin::Agent && !names.shares_primary_with(dc) => None,
            _ => Some(names.primary_for(&request.operation).dc),
        };
        route::decide(request, origin, &names.home, primary.as_ref(), context)
    }

    /// Returns the reason for rejecting a write whose sender takes this datacenter for the primary.
    fn not_primary(&self, origin: Origin) -> RetryReason {
        let names = &self.context;
        let Primary { epoch, dc } = names.primary.current();
        let home = &names.home;
        match (origin, epoch) {
            // The sender has the same state, but may be a moment behind.
            (Origin::Follower, 1..) => RetryReason::LeaderChanged,
            (_, 0) => RetryReason::Failed(RpcError::NotPrimary(format!(
                "config entries can only be written in the primary datacenter: {home} is configured with {dc}, \
                 the sender with {home}; set the same primary_datacenter everywhere"
            ))),
            _ => RetryReason::Failed(RpcError::NotPrimary(format!(
                "{dc} is the primary datacenter, and the sender does not know it yet: retry"
            ))),
        }
    }

    fn route_context(&self, request: &RpcRequest, leader: &Option<RaftLeader>) -> RouteContext {
        RouteContext {
            leader: self.leader_status(leader),
            // Reading the time of the last contact takes a lock, and only requests with `max_stale` need it.
            last_contact: request
                .max_stale
                .map_or(Duration::ZERO, |_| self.context.raft.last_contact()),
            mirror: request.dc.as_ref().map_or(MirrorUse::Never, |dc| self.mirror_use(request, dc)),
        }
    }

    /// Decides whether the mirror of another datacenter may answer.
    fn mirror_use(&self, request: &RpcRequest, dc: &Datacenter) -> MirrorUse {
        let Some(mirror) = self.mirrors().get(dc) else { return MirrorUse::Never };
        let lost = self.context.federation.as_ref().is_none_or(|it| it.is_lost(dc));
        policy::choose(request, mirror.status(&request.operation, lost), self.mirrors().limits())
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
                let is_overdue = leaderless_for >= self.context.raft.timing().election_time();
                if is_overdue && may_detour { LeaderStatus::Missing } else { LeaderStatus::Unknown }
            }
        }
    }

    /// Forwards a request to the leader of this datacenter through another one.
    async fn detour(&self, request: &RpcRequest) -> Result<Answer, RetryReason> {
        let Some(federation) = &self.context.federation else {
            return Err(RetryReason::LeaderChanged);
        };
        let envelope = envelope(request, self.context.home.clone(), None);
        let forwarded = federation.forward(envelope).await;
        match forwarded.map(decode_answer) {
            Ok(answer) => answer.map_err(RetryReason::from_answer),
            Err(ForwardError::Deadline { .. }) => Err(RetryReason::Failed(deadline_error(request))),
            Err(error) => {
                debug!(%error, "could not reach the leader through another datacenter");
                Err(error.effect().into())
            }
        }
    }

    async fn answer_from_mirror(
        &self,
        request: &RpcRequest,
        dc: Datacenter,
    ) -> Result<Answer, RpcError> {
        let Some(mirror) = self.mirrors().get(&dc) else {
            return Err(RpcError::Busy(format!("no mirror of {dc} yet: retry later")));
        };
        let authorizer = self.context.authorize(request, &dc)?;
        let seed = self.context.next_seed();
        let waits = self.context.timeouts.waits;
        let read = mirror.answer(request, &authorizer, waits, seed);
        match self.context.while_permitted(request, &dc, &authorizer, read).await? {
            PermittedAnswer::Current(answer) => Ok(answer),
            PermittedAnswer::Outdated(current) => {
                let request = RpcRequest { blocking: None, ..request.clone() };
                mirror.answer(&request, &current, waits, seed).await
            }
        }
    }
}

/// Waits up to `limit` for a change of the leadership, and returns the time waited. The caller
/// routes the request again in either case.
async fn wait_for_change(
    leadership: &mut OrderedReceiver<LeadershipStatus>,
    limit: Duration,
) -> Duration {
    let started = Instant::now();
    // A stopped Raft never reports changes again.
    if let Ok(Err(_)) = timeout_at(started + limit, leadership.changed()).await {
        tokio::time::sleep_until(started + limit).await;
    }
    started.elapsed()
}
