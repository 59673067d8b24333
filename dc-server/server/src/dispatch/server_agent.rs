//! The server side of an agent: Raft, the federation, and direct access to both.

use std::{collections::BTreeMap, net::SocketAddr, pin::pin, sync::Arc, time::Duration};

use api::{
    acl::{Authorizer, Secret},
    ordered_watch::{self, OrderedReceiver},
    rpc::{Answer, Operation, RpcError, RpcRequest, SendFuture, operation::RaftChange},
};
use bytes::Bytes;
use certs::identity::Identity;
use lan_agent::{
    agent::REQUEST_TIMEOUT,
    pool::LanPool,
    servers::{
        fallback::FALLBACK_REQUEST,
        rpc_client::{RpcClient, ServerControl},
        server_status::{Reachability, ServerStatus},
    },
};
use raft::Raft;
use tokio::{
    sync::watch,
    time::{Instant, timeout},
};
use tokio_util::sync::CancellationToken;
use topology::{
    Datacenter, MemberProfile, MemberStatus, NodeRole, PoolMember, drain::DatacenterDrain,
};
use transport::{LinkRequest, RequestKind, ServiceRejection, progress};
use wan_federation::{
    Envelope, Federation, FederationHandler, Heartbeat, WanPoolError,
    protocol::{REFUSED_KIND, REFUSED_LEADERLESS, REFUSED_OUTCOME_UNKNOWN, REFUSED_UNAVAILABLE},
};

use crate::{
    cluster::status,
    context::Context,
    dispatch::{Dispatcher, route::Origin},
    failover::callers::completed_drain,
    query::link_replies::LinkReplies,
};

/// The components of a server. Its own HTTP and DNS interfaces call it directly.
#[derive(Clone)]
pub struct ServerAgent {
    pub dispatch: Arc<Dispatcher>,
    pub raft: Raft,
    /// `None` if the WAN is disabled.
    pub federation: Option<Federation>,
    pub pool: LanPool,
    pub server_status: OrderedReceiver<ServerStatus>,
    /// Cancelled when this server begins to leave the datacenter.
    pub leaving: CancellationToken,
}

impl ServerAgent {
    pub fn new(dispatch: Arc<Dispatcher>) -> Self {
        let Context { raft, federation, pool, server_status, .. } = &*dispatch.context;
        let raft = raft.clone();
        let federation = federation.clone();
        let pool = pool.clone();
        Self {
            raft,
            federation,
            pool,
            server_status: server_status.clone(),
            leaving: CancellationToken::new(),
            dispatch,
        }
    }
}

impl RpcClient for ServerAgent {
    fn call(&self, request: RpcRequest) -> SendFuture<Result<Answer, RpcError>> {
        let dispatch = self.dispatch.clone();
        Box::pin(async move { dispatch.call(request, Origin::Agent).await })
    }

    fn server_status(&self) -> watch::Receiver<ServerStatus> {
        self.server_status.unordered()
    }

    fn is_drained(&self) -> bool {
        completed_drain(&self.raft.view().load(), &self.dispatch.context.home).is_some()
    }

    fn server(&self) -> Option<&dyn ServerControl> {
        Some(self)
    }
}

/// How often a server checks its contact with the leader, and a leader its contact with a quorum.
/// There is no notification for either.
const LEADER_CHECK_INTERVAL: Duration = Duration::from_millis(250);

/// Returns whether this server knows a leader, and the task that updates this value until Raft
/// stops.
pub fn watch_leader(
    raft: Raft,
) -> (OrderedReceiver<ServerStatus>, impl Future<Output = ()> + Send + use<>) {
    let start = ServerStatus { reachability: Reachability::Leaderless, since: Instant::now() };
    let (sender, status) = ordered_watch::channel(start);
    let mut leadership = raft.leadership();

    let follow = async move {
        loop {
            leadership.mark_unchanged();
            raft.refresh_own_contact();
            let reach = if raft.leader().is_some() {
                Reachability::Connected
            } else {
                Reachability::Leaderless
            };
            sender.send_if_modified(|status| status.update(reach, Instant::now()));

            if matches!(
                timeout(api::poll::delay(LEADER_CHECK_INTERVAL), leadership.changed()).await,
                Ok(Err(_))
            ) {
                return;
            }
        }
    };
    (status, follow)
}

impl ServerControl for ServerAgent {
    fn authorizer(&self, secret: &Secret) -> SendFuture<Result<Arc<Authorizer>, RpcError>> {
        Box::pin(std::future::ready(self.dispatch.context.authorizer(secret)))
    }

    fn wan_members(&self) -> Vec<PoolMember> {
        self.federation.as_ref().map(|wan| wan.members().to_vec()).unwrap_or_default()
    }

    fn wan_join(&self, addrs: Vec<SocketAddr>) -> SendFuture<Result<usize, String>> {
        let federation = self.federation.clone();
        Box::pin(async move {
            let federation = federation.ok_or_else(wan_disabled)?;
            federation.join(addrs).await.map_err(|error| error.to_string())
        })
    }

    fn wan_force_leave(&self, name: &str, prune: bool) -> SendFuture<Result<(), String>> {
        let federation = self.federation.clone();
        let name = name.to_owned();
        Box::pin(async move {
            let federation = federation.ok_or_else(wan_disabled)?;
            federation.force_leave(&name, prune).await.map_err(|error| error.to_string())
        })
    }

    fn resign(&self, force: bool) -> SendFuture<Result<(), RpcError>> {
        let server = self.clone();
        Box::pin(async move {
            if server.dispatch.context.voter_layout().is_empty() {
                return Ok(());
            }

            let change = RaftChange::Leave { id: server.raft.id(), force };
            let request = server.dispatch.context.internal_request(Operation::RaftChange(change));
            let deadline = Instant::now() + REQUEST_TIMEOUT;
            match server.call(RpcRequest { deadline, ..request }).await {
                Ok(_) => Ok(()),
                Err(_) if force => Ok(()),
                Err(error @ RpcError::Bad(_)) => Err(error),
                Err(error) => Err(RpcError::Failed(format!(
                    "could not give up the vote of this server: {error}. Use -force to leave anyway"
                ))),
            }
        })
    }

    fn release_clients(&self) -> SendFuture<()> {
        let link = self.dispatch.context.link.clone();
        Box::pin(async move { link.release_clients().await })
    }

    fn leave(&self) -> SendFuture<Result<(), String>> {
        let server = self.clone();
        Box::pin(async move {
            server.leaving.cancel();
            let handed_over = server.raft.step_down().await;
            if let Some(federation) = &server.federation {
                federation.leave().await.map_err(|error| error.to_string())?;
            }
            handed_over.map_err(|error| error.to_string())
        })
    }

    fn force_leave(&self, node: &str, prune: bool) -> SendFuture<Result<bool, String>> {
        let Some(federation) = self.federation.clone() else {
            return Box::pin(std::future::ready(Ok(false)));
        };
        let name = wan_name(node, &federation.me().dc, &federation.members());
        Box::pin(async move {
            match federation.force_leave(&name, prune).await {
                Ok(()) => Ok(true),
                // The WAN pool detects failures later than the LAN pool. The leader repeats the
                // removal once the WAN pool has caught up.
                Err(WanPoolError::StillAlive { .. }) => Ok(true),
                Err(WanPoolError::UnknownMember { .. }) => Ok(false),
                Err(error @ (WanPoolError::JoinFailed { .. } | WanPoolError::Stopped)) => {
                    Err(error.to_string())
                }
            }
        })
    }

    fn stats(&self) -> Vec<(&'static str, String, String)> {
        let known = self.federation.as_ref().map_or(1, |it| it.datacenters().len());
        let mut stats = status::stats(&self.raft, &self.pool.members(), known);
        stats.extend(self.federation.iter().flat_map(Federation::stats));
        let ages = self.dispatch.mirrors().ages().into_iter();
        let age = |age: Duration| format!("{:.1}", age.as_secs_f64());
        stats.extend(ages.map(|(dc, it)| ("wan", format!("{dc}_mirror_age_s"), age(it))));
        stats
    }
}

/// Returns the name of a server in the WAN pool. `node` is a server of the local datacenter, or the
/// name of a server in the WAN pool.
fn wan_name(node: &str, home: &Datacenter, members: &[PoolMember]) -> String {
    let local = format!("{node}.{home}");
    let has = |name: &str| {
        members.iter().any(|member| member.profile.name.wan_name(&member.profile.dc) == name)
    };
    if !has(&local) && has(node) { node.to_owned() } else { local }
}

fn wan_disabled() -> String {
    "the WAN pool is disabled on this server: set ports.serf_wan".to_owned()
}

/// Answers requests that arrive from other datacenters.
#[derive(Clone)]
pub struct FederationService {
    pub server: ServerAgent,
    pub replies: LinkReplies,
}

impl FederationHandler for FederationService {
    fn answer(
        &self,
        _from: Arc<Identity>,
        envelope: Envelope,
    ) -> SendFuture<Result<Bytes, ServiceRejection>> {
        let dispatch = self.server.dispatch.clone();
        let replies = self.replies.clone();
        let origin = if envelope.returns_to_origin() { Origin::Detour } else { Origin::Federation };

        Box::pin(async move {
            match dispatch.answer_remote(&envelope.payload, envelope.deadline, origin).await {
                // The relay tries the next server, and the original sender decides on a retry.
                Err(error @ RpcError::NoLeader) if origin == Origin::Detour => {
                    Err(ServiceRejection::new(REFUSED_UNAVAILABLE, error))
                }
                Err(error @ RpcError::NoLeader) => {
                    Err(ServiceRejection::new(REFUSED_LEADERLESS, error))
                }
                Err(error @ RpcError::OutcomeUnknown) if origin == Origin::Federation => {
                    Err(ServiceRejection::new(REFUSED_OUTCOME_UNKNOWN, error))
                }
                answered => Ok(replies.encode_remote(&envelope.payload, answered).await),
            }
        })
    }

    fn answer_client(
        &self,
        from: Arc<Identity>,
        request: LinkRequest,
    ) -> SendFuture<Result<Bytes, ServiceRejection>> {
        let refuse = |code, reason: String| -> SendFuture<Result<Bytes, ServiceRejection>> {
            Box::pin(std::future::ready(Err(ServiceRejection::new(code, reason))))
        };
        if request.kind != FALLBACK_REQUEST {
            let RequestKind(kind) = request.kind;
            return refuse(REFUSED_KIND, format!("request kind {kind} is reserved for servers"));
        }

        let dispatch = self.server.dispatch.clone();
        let replies = self.replies.clone();
        Box::pin(async move {
            let answering =
                dispatch.answer_fallback_client(&from.dc, &request.body, request.deadline);
            let late = |_| Err(RpcError::Deadline("no answer before the deadline".to_owned()));
            let answered =
                progress::timeout_at(request.deadline, pin!(answering)).await.unwrap_or_else(late);
            Ok(replies.encode(answered).await)
        })
    }

    fn heartbeat(&self) -> Heartbeat {
        let server = &self.server;
        Heartbeat {
            leader_known: server.raft.leader().is_some(),
            is_leader: server.raft.is_leader(),
            term: server.raft.term(),
            applied: server.raft.applied(),
            load: server.dispatch.load(),
            primary: server.raft.view().load().primary().promoted().cloned(),
            sites: server.dispatch.context.voter_layout(),
            copied: server.dispatch.context.copied_intentions(),
            ..Heartbeat::default()
        }
    }

    fn drains(&self) -> Vec<DatacenterDrain> {
        self.server.raft.view().load().drains().all().cloned().collect()
    }

    fn mirror_lags(&self) -> BTreeMap<Datacenter, Duration> {
        self.server.dispatch.mirrors().lags()
    }

    fn lan_servers(&self) -> Vec<MemberProfile> {
        let members = self.server.pool.members();
        let servers = members.iter().filter(|member| {
            member.profile.role == NodeRole::Server && member.status == MemberStatus::Alive
        });
        servers.map(|member| member.profile.clone()).collect()
    }
}
