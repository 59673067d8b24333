//! Sends requests of a client agent to the servers of its datacenter over QUIC links.
//!
//! [`ServerSelector`] determines the order of the servers. An agent that sends many requests which
//! only the leader can answer sends them directly to it. If a server is unreachable, loses the
//! connection, has no leader or does not know the datacenter, the next one is tried within the same
//! deadline. If a server is silent, the next one is called as well, and the first answer counts.
//! Repeated writes are safe, because servers apply each request ID only once.
//!
//! In a large pool, an agent pings its server rarely, unless a request waits or gossip suspects a server.
//!
//! If no server is left, the request fails immediately with the reason for each server. Stale reads
//! are first sent to a fallback server in another datacenter ([`crate::servers::fallback`]), and the requests
//! of HTTP clients wait and are repeated ([`crate::agent::hold`]).

mod attempts;

use std::{
    collections::BTreeMap,
    future::Future,
    net::SocketAddr,
    pin::pin,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering::Relaxed},
    },
    time::Duration,
};

use api::rpc::{Answer, RpcError, RpcRequest, SendFuture};
use bytes::Bytes;
use certs::identity::Identity;
use parking_lot::Mutex;
use tokio::{
    sync::{Notify, watch},
    time::Instant,
};
use topology::{Datacenter, MemberProfile};
use tracing::{Instrument, debug, info, warn};
use transport::{
    HeartbeatRate, LinkEndpoint, LinkRequest, LinkTarget, PathState, PeerPath, PeerService,
    RARE_HEARTBEAT_INTERVAL, ReplyFuture, RequestKind, ServiceRejection, coarse_timer::CoarseTimer,
};

use super::{
    cluster_memory::ClusterMemory,
    fallback::FallbackServers,
    rpc_client::{RpcClient, ServerControl},
    server_status::{self, PROBE_AFTER, Reachability, SEARCH_TIMEOUT, SILENT_AFTER, ServerStatus},
};
use crate::{
    pool::{LanPool, StatePuller, segments::LAN_SEGMENT_STATE},
    servers::{
        ConnectionChanges, LocalServer, ServerPath, ServerSelector,
        leader::{has_drain_mark, named_leader},
    },
};

/// Link request kind: an [`RpcRequest`], see [`api::rpc::wire`].
pub const RPC: RequestKind = RequestKind(1);

/// Link request kind: the full state of the LAN pool, answered with the server's state.
pub const LAN_STATE: RequestKind = RequestKind(2);

/// Timeout for fetching a full state. 10,000 members need up to 2 MiB.
const PULL_TIMEOUT: Duration = Duration::from_secs(10);

/// Interval for checking a silent connection until it recovers or is closed.
const SILENT_PATH_INTERVAL: Duration = Duration::from_millis(250);

/// How long the servers are pinged often after a request has waited: the usual timeout of a request.
const PROBING_TIME: Duration = Duration::from_secs(10);

/// Minimum time between two pings of all agents together. They all get worried at the same moment, and
/// one ping is enough to find a dead server: it is repeated until it is answered.
const PING_SPACING: Duration = Duration::from_micros(500);

/// For each member of the pool: over how much time the agents spread their attempts to connect again.
const RETRY_SPREAD_PER_MEMBER: Duration = Duration::from_millis(2);

/// Servers complete the handshakes of this many agents within a second.
const CROWD_MIN: usize = 300;

/// Refusal code of an agent that is not a server.
const NOT_A_SERVER: u16 = ServiceRejection::SERVICE_MIN;

/// Sends requests to the servers of the local datacenter. Clones share the connections.
#[derive(Clone)]
pub struct LinkRpcClient(Arc<LinkRpcClientInner>);

struct LinkRpcClientInner {
    dc: Datacenter,
    endpoint: LinkEndpoint,
    pool: LanPool,
    timer: Arc<CoarseTimer>,
    /// Whether any server has ever been connected.
    was_connected: AtomicBool,
    servers: Mutex<ServerSelector>,
    probing_until: Mutex<Instant>,
    server_status: watch::Sender<ServerStatus>,
    /// Notifies pending requests that no server is reachable. Wakes them in the order of their
    /// start, unlike a watch channel, which keeps simulations deterministic.
    disconnected: Notify,
    /// Notifies requests that were sent directly to the leader that another server should be called.
    leader_changed: Notify,
    memory: ClusterMemory,
}

impl LinkRpcClient {
    /// Creates a client for a running endpoint. The returned future updates the server selection
    /// and ends with the pool.
    pub fn new(
        dc: Datacenter,
        endpoint: LinkEndpoint,
        pool: LanPool,
        memory: ClusterMemory,
        seed: u64,
    ) -> (LinkRpcClient, impl Future<Output = ()> + Send + use<>) {
        let servers = Mutex::new(ServerSelector::new(seed));
        let was_connected = AtomicBool::new(false);
        let status = watch::Sender::new(ServerStatus::initial(Instant::now()));
        let shared = LinkRpcClientInner {
            dc,
            endpoint,
            pool,
            timer: Arc::default(),
            was_connected,
            servers,
            probing_until: Mutex::new(Instant::now()),
            server_status: status,
            disconnected: Notify::new(),
            leader_changed: Notify::new(),
            memory,
        };
        let client = LinkRpcClient(Arc::new(shared));
        let watching = client.clone();
        let run = async move {
            let inner = &watching.0;
            let follow_pool = async {
                tokio::join!(inner.memory.learn_first(&inner.pool), inner.watch_servers())
            };
            tokio::select! {
                biased;
                ((), ()) = follow_pool => {}
                () = log_changes(watching.server_status()) => {}
            }
        };
        (client, run)
    }
}

impl RpcClient for LinkRpcClient {
    fn call(&self, request: RpcRequest) -> SendFuture<Result<Answer, RpcError>> {
        let shared = self.0.clone();
        let span = request.trace_id.span();
        let request = RpcRequest { known_cluster: shared.memory.known_cluster(), ..request };
        Box::pin(async move { shared.call_or_fall_back(&request).await }.instrument(span))
    }

    fn server_status(&self) -> watch::Receiver<ServerStatus> {
        self.0.server_status.subscribe()
    }

    fn silent_since(&self) -> Option<Instant> {
        let status = self.current_status();
        status.disconnect_reason()?;
        // The status changes only when the silence has lasted for a while.
        let now = Instant::now();
        let paths = self.0.endpoint.paths();
        let heard = paths.iter().filter(|path| path.last_heard.is_some());
        let silent_since = heard.map(|path| server_status::silent_since(path, now)).max();
        Some(silent_since.map_or(status.since, |since| since.min(status.since)))
    }

    fn has_rejected_certificate(&self) -> bool {
        self.0.endpoint.paths().iter().any(|path| path.is_rejected)
    }

    fn is_revoked(&self) -> bool {
        self.0.endpoint.is_revoked()
    }

    fn is_drained(&self) -> bool {
        let is_up = |path: &PeerPath| matches!(path.state, PathState::Up { .. });
        self.0
            .endpoint
            .paths()
            .iter()
            .any(|path| is_up(path) && has_drain_mark(&path.heartbeat_payload))
    }

    fn server(&self) -> Option<&dyn ServerControl> {
        None
    }

    fn memory(&self) -> Option<&ClusterMemory> {
        Some(&self.0.memory)
    }
}

impl LinkRpcClientInner {
    /// Calls the local servers. If none is reachable, sends stale reads to a fallback server,
    /// until a local one is back: a blocking query could wait there for minutes.
    async fn call_or_fall_back(&self, request: &RpcRequest) -> Result<Answer, RpcError> {
        loop {
            let mut status = self.server_status.subscribe();
            let answered = self.call_until_answered(request).await;
            let (Err(RpcError::Disconnected(_)), Some(fallback_servers)) =
                (&answered, &self.memory.fallback_servers)
            else {
                return answered;
            };
            if !FallbackServers::can_answer(request) {
                return answered;
            }
            let found = tokio::select! {
                biased;
                () = Self::wait_reconnected(&mut status) => None,
                found = Box::pin(fallback_servers.call(request)) => Some(found),
            };
            // The return of a local server ends the connections to fallback servers, maybe before it wakes
            // this task.
            let is_back = status.has_changed().unwrap_or(false)
                && status.borrow().disconnect_reason().is_none();
            match found {
                Some(Some(answer)) => return Ok(answer),
                Some(None) if !is_back => return answered,
                Some(None) | None => {}
            }
            // Servers that have just started reject stale reads until they have elected a leader.
            let until = request.deadline.min(Instant::now() + server_status::REPORTED_AFTER);
            drop(tokio::time::timeout_at(until, status.wait_for(ServerStatus::is_connected)).await);
        }
    }

    /// Waits for the next change of the status after which a server is reachable.
    async fn wait_reconnected(status: &mut watch::Receiver<ServerStatus>) {
        while status.changed().await.is_ok() {
            if status.borrow().disconnect_reason().is_none() {
                return;
            }
        }
    }

    /// Returns an error if all servers are unreachable. The endpoint already tries to reconnect,
    /// which is faster than an attempt for each request. Before the first connection, requests are
    /// tried anyway, because it may be imminent.
    fn disconnected_error(&self) -> Option<RpcError> {
        let status = self.server_status.borrow();
        let why = status.disconnect_reason().filter(|_| self.was_connected.load(Relaxed))?;
        let since = status.since.elapsed().as_secs_f64();
        let dc = &self.dc;
        let text =
            format!("no server of datacenter {dc} has been reachable for {since:.1} s: {why}");
        Some(RpcError::Disconnected(text))
    }

    /// Waits until no server is reachable. Returns the error for pending requests.
    async fn wait_disconnected(&self) -> RpcError {
        loop {
            let mut disconnected = pin!(self.disconnected.notified());
            // Register before the check, so that no notification is missed.
            disconnected.as_mut().enable();
            if let Some(error) = self.disconnected_error() {
                return error;
            }
            disconnected.await;
        }
    }

    /// Updates the server selection when members or connections change.
    async fn watch_servers(&self) {
        let mut members = self.pool.changes();
        let mut paths = self.endpoint.changes();
        members.mark_changed();
        let mut disconnected_since = Some(Instant::now());
        loop {
            self.update_pace();
            let next_check = self.update_status(&mut disconnected_since);
            // The status changes no faster than the pings.
            let next_check = next_check.map(|at| {
                let is_connected = self.server_status.borrow().is_connected();
                if is_connected && self.pool.size() >= CROWD_MIN {
                    at.max(Instant::now() + self.ping_interval_min())
                } else {
                    at
                }
            });
            let changes = self.servers.lock().update_connections(Instant::now());
            self.apply_changes(changes).await;
            self.update_heartbeat_rate();
            let next_check = async move {
                match next_check {
                    Some(at) => tokio::time::sleep_until(at).await,
                    None => std::future::pending().await,
                }
            };
            tokio::select! {
                biased;
                changed = members.changed() => match changed {
                    Err(_) => return,
                    Ok(()) => {
                        members.borrow_and_update();
                        self.update_pace();
                        let changes = self.update_members();
                        self.apply_changes(changes).await;
                    }
                },
                changed = paths.changed() => match changed {
                    Err(_) => return,
                    Ok(()) => {
                        paths.borrow_and_update();
                        let changes = self.update_paths();
                        self.apply_changes(changes).await;
                    }
                },
                () = next_check => {}
            }
        }
    }

    /// Updates the reachability status. `disconnected_since` is when the last
    /// connection was lost.
    /// Returns when to call this function again at the latest.
    fn update_status(&self, disconnected_since: &mut Option<Instant>) -> Option<Instant> {
        let now = Instant::now();
        let paths = self.endpoint.paths();
        let up: Vec<&PeerPath> = paths.iter().filter(|path| path.is_up()).collect();
        let silent_since = |path: &&PeerPath| server_status::silent_since(path, now);
        let probe_at = up.iter().map(silent_since).min().map(|since| since + PROBE_AFTER);
        self.servers.lock().set_silent_server(probe_at.is_some_and(|at| at <= now));
        let is_responding = |path: &&&PeerPath| now < silent_since(path) + SILENT_AFTER;
        let payloads: Vec<&[u8]> =
            up.iter().filter(is_responding).map(|it| it.heartbeat_payload.as_ref()).collect();
        *disconnected_since = if up.is_empty() { disconnected_since.or(Some(now)) } else { None };
        let search_ends_at = disconnected_since.map(|since| since + SEARCH_TIMEOUT);
        let search_ended = search_ends_at.is_none_or(|at| now >= at);
        self.was_connected.fetch_or(!up.is_empty(), Relaxed);
        let why = || match up.first() {
            Some(path) => format!("{} does not respond", path.addr),
            None => self.unavailable_reason(),
        };
        let reachability = server_status::from_heartbeats(&payloads)
            .or_else(|| search_ended.then(|| Reachability::Disconnected(why().into())));
        let Some(reachability) = reachability else { return search_ends_at };
        if self.server_status.send_if_modified(|status| status.update(reachability, now)) {
            self.disconnected.notify_waiters();
        }
        if probe_at.is_none_or(|at| now < at) {
            return probe_at;
        }
        // The endpoint does not notify when a silent connection recovers.
        let next_check = now + SILENT_PATH_INTERVAL;
        let silent_at = up.iter().map(silent_since).max()? + SILENT_AFTER;
        Some(if now < silent_at { silent_at.min(next_check) } else { next_check })
    }

    fn update_pace(&self) {
        let crowd = Some(self.pool.size()).filter(|size| *size >= CROWD_MIN);
        self.servers.lock().set_crowded(crowd.is_some());
        self.endpoint.spread_retries(RETRY_SPREAD_PER_MEMBER.mul_f64(crowd.unwrap_or(0) as f64));
    }

    fn update_heartbeat_rate(&self) {
        let is_idle = self.pool.monitors_servers()
            && self.server_status.borrow().is_connected()
            && Instant::now() >= *self.probing_until.lock();
        let interval = self.ping_interval_min();
        let rate = if is_idle {
            HeartbeatRate::Rare(RARE_HEARTBEAT_INTERVAL)
        } else if interval > server_status::HEARTBEAT_INTERVAL {
            HeartbeatRate::Rare(interval.min(RARE_HEARTBEAT_INTERVAL))
        } else {
            HeartbeatRate::default()
        };
        let servers = self.servers.lock().all();
        for server in servers {
            self.endpoint.set_heartbeat_rate(server.link, rate);
        }
    }

    fn ping_interval_min(&self) -> Duration {
        PING_SPACING.mul_f64(self.pool.size() as f64)
    }

    /// Pings the servers often for a while, because a request waits.
    fn start_probing(&self) {
        *self.probing_until.lock() = Instant::now() + PROBING_TIME;
        self.update_heartbeat_rate();
    }

    fn update_members(&self) -> ConnectionChanges {
        self.servers.lock().update_members(&self.pool.members(), Instant::now())
    }

    fn update_paths(&self) -> ConnectionChanges {
        let paths = path_states(self.endpoint.paths());
        let now = Instant::now();
        let mut servers = self.servers.lock();
        let leader = servers.leader(now);
        let changes = servers.update_paths(paths, now);
        if servers.leader(now) != leader {
            drop(servers);
            self.leader_changed.notify_waiters();
        }
        changes
    }

    async fn apply_changes(&self, changes: ConnectionChanges) {
        // Disconnect first, because another server may have taken over the address.
        for server in &changes.disconnect {
            self.endpoint.disconnect(&target(&self.dc, server));
        }
        for server in &changes.connect {
            self.endpoint.connect(&target(&self.dc, server));
        }
        for server in &changes.retire {
            self.endpoint.disconnect_when_idle(&target(&self.dc, server));
        }
        for server in &changes.returned {
            // Fails only while the agent stops.
            let _stopped = self.pool.link_up(server.addr).await;
        }
        for server in &changes.lost {
            if self.pool.link_down(server.addr).await.is_err() {
                debug!(server = %server.name, "the LAN pool has stopped");
            }
        }
    }

    /// Returns why no server can be used.
    fn unavailable_reason(&self) -> String {
        let reason = self.servers.lock().unavailable_reason();
        match self.pool.join_error() {
            Some(error) => format!("{reason} (join_error: {error})"),
            None => reason,
        }
    }
}

/// Logs changes of the status. Ends with the client.
async fn log_changes(mut changes: watch::Receiver<ServerStatus>) {
    let mut logged = changes.borrow().reachability.clone();
    while let Some(reachability) = server_status::next_report(&mut changes, &logged).await {
        log_status(&reachability);
        logged = reachability;
    }
}

fn log_status(reachability: &Reachability) {
    match reachability {
        Reachability::Connected => info!("connected to the servers"),
        Reachability::Leaderless => {
            warn!("the servers have no leader: reads may be stale, writes wait")
        }
        Reachability::Disconnected(why) => {
            warn!(%why, "disconnected: no server of the datacenter is reachable")
        }
    }
}

fn target(dc: &Datacenter, server: &LocalServer) -> LinkTarget {
    LinkTarget::server(dc, &server.name, server.link)
}

fn path_states(paths: Vec<PeerPath>) -> BTreeMap<SocketAddr, ServerPath> {
    let state = |path: PeerPath| match path.state {
        PathState::Up { since } => {
            let leader = named_leader(&path.heartbeat_payload);
            Some((path.addr, ServerPath::Up { since, leader }))
        }
        PathState::Down { reason, .. } | PathState::Dialing { after: Some((_, reason)) } => {
            Some((path.addr, ServerPath::Down { reason }))
        }
        PathState::Dialing { after: None } => None,
    };
    paths.into_iter().filter_map(state).collect()
}

/// Fetches full states of the LAN pool over links.
#[derive(Clone)]
pub struct LinkStatePuller(LinkEndpoint);

impl LinkStatePuller {
    pub fn new(endpoint: LinkEndpoint) -> Self {
        Self(endpoint)
    }
}

impl StatePuller for LinkStatePuller {
    fn pull(&self, from: MemberProfile, mine: Bytes) -> SendFuture<Result<Bytes, String>> {
        let endpoint = self.0.clone();
        Box::pin(async move {
            let link = from.link.ok_or_else(|| format!("{} is not a server", from.name))?;
            let target = LinkTarget::server(&from.dc, &from.name, link);
            let deadline = Instant::now() + PULL_TIMEOUT;
            let kind = if from.segment().is_empty() { LAN_STATE } else { LAN_SEGMENT_STATE };
            let link_request = LinkRequest { kind, deadline, body: mine };
            let reply = endpoint.call(&target, link_request).await;
            reply.map(|reply| reply.body).map_err(|error| error.to_string())
        })
    }
}

/// Rejects all link requests, because client agents offer no services.
#[derive(Debug, Clone, Copy, Default)]
pub struct ClientLinkService;

impl PeerService for ClientLinkService {
    fn call(&self, _peer: Arc<Identity>, _from: SocketAddr, _request: LinkRequest) -> ReplyFuture {
        let refusal = ServiceRejection::new(NOT_A_SERVER, "this agent is not a server");
        Box::pin(std::future::ready(Err(refusal)))
    }

    fn datagram(&self, _peer: &Identity, _from: SocketAddr, _data: Bytes) {}

    fn heartbeat_payload(&self) -> Bytes {
        Bytes::new()
    }
}

#[cfg(test)]
mod tests;
