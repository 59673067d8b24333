//! The entry point of the crate. [`Federation::bind`] opens the WAN address and returns a handle
//! and a future that runs the federation. Handles forward requests and return the current state.

pub(crate) mod driver;
pub mod inbound;
mod link_transport;

use std::{
    collections::{BTreeMap, BTreeSet},
    net::SocketAddr,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};

use bytes::Bytes;
use certs::{identity::Identity, resolver::HostResolver, store::KeyStore, verify::AcceptPolicy};
use tokio::{
    sync::{Notify, mpsc, oneshot, watch as signal},
    task::JoinSet,
    time::{Instant, sleep_until},
};
use topology::{
    Datacenter, MemberProfile, MemberStatus, NodeName, PoolMember,
    drain::DatacenterDrain,
    gateway,
    gossip::{self, DatacenterRemoval, GossipEngine, GossipInput},
    primary::Primary,
};
use transport::{
    LinkEndpoint, LinkLimits, LinkRequest, LinkTarget, Listener, error::EndpointError,
    sockets::SocketFactory,
};

use self::{
    driver::{DueTimes, FederationDriver, local_peers::LocalPeers, paths::WanPaths},
    inbound::{FederationHandler, InboundService},
    link_transport::LinkEnvelopeTransport,
};
use crate::{
    error::{ForwardError, WanPoolError},
    forward::{Forwarded, Forwarder},
    health::{
        DatacenterHealth, HealthVerdict,
        matrix::Matrix,
        report::FederationReport,
        timeline::{FederationTimeline, TimelineEvent, TimelineNote},
    },
    metrics::{FederationMetrics, MemberCounts},
    monitor::{DatacenterMonitor, observations::Observations},
    pool::{
        WanPool,
        inbox::{INBOX_MAX, Message},
        removal::{RemovalError, RemovalRequest},
        seeds::Seeds,
    },
    protocol::{FULL_STATE, envelope::Envelope},
    routing::{
        detour::Detours, ranking::ServerReachability, state::FederationState, table::RemoteServer,
    },
};

/// Timeout for joining through one address.
const JOIN_TIMEOUT: Duration = Duration::from_secs(5);

/// The maximum number of addresses in one join request.
const JOIN_ADDRS_MAX: usize = 64;

/// How long the announcement to leave takes to spread: four gossip intervals.
const LEAVE_PROPAGATION_TIME: Duration = Duration::from_millis(2500);

#[derive(Clone)]
pub struct FederationConfig {
    /// How this server appears in the WAN pool. `addr` is the address where others reach it; port 0
    /// stands for the port that [`FederationConfig::bind`] gets. With the tag
    /// [`GATEWAYS_TAG`](gateway::GATEWAYS_TAG), only local peers use `addr`; all others use the
    /// gateways.
    pub me: MemberProfile,
    /// The UDP address to listen on. Port 0 selects a free one.
    pub bind: SocketAddr,
    /// The link to the other servers of this datacenter, used to exchange observations. Incoming
    /// requests of kind [`OBSERVATIONS`](crate::protocol::OBSERVATIONS) have to be passed to
    /// [`Federation::receive_observations`].
    pub lan: LinkEndpoint,
    /// This server's certificate and its trusted authorities.
    pub keys: KeyStore,
    /// Join addresses (`host` or `host:port`), retried until a server responds.
    pub join: Vec<String>,
    /// The longest interval between two attempts.
    pub retry_interval: Duration,
    /// Timing of the gossip protocol; [`GossipConfig::wan`](gossip::GossipConfig::wan) except in
    /// tests.
    pub gossip: gossip::GossipConfig,
    /// Seed of the random number generator.
    pub seed: u64,
    /// Must increase with every start of this server, for example milliseconds since 1970.
    pub boot: u64,
    /// The current time in milliseconds since 1970, used for the timeline.
    pub wall_ms: u64,
    /// Whether the link's identifiers are derived from `seed` as well, which simulations need.
    pub randomness: Randomness,
    /// What [`Federation::removals`] returned before this server was restarted.
    pub removals: Vec<DatacenterRemoval>,
    /// Whether requests may go through other datacenters, and are relayed for them.
    pub detours: Detours,
    /// At least [`DETECTION_TIME`](crate::health::DETECTION_TIME).
    pub detection_time: Duration,
}

/// The source of the link's identifiers and jitter.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Randomness {
    /// The operating system: unpredictable.
    System,
    /// [`FederationConfig::seed`]: reproducible.
    Seeded,
}

/// A handle to the federation; clones share it.
#[derive(Clone)]
pub struct Federation(Arc<FederationShared>);

struct FederationShared {
    me: MemberProfile,
    start: Instant,
    endpoint: LinkEndpoint,
    forwarder: Arc<Forwarder>,
    inbox: mpsc::Sender<Message>,
    state: FederationState,
    metrics: Arc<FederationMetrics>,
    /// Whether [`Federation::shutdown`] was called.
    is_stopping: AtomicBool,
}

/// Runs a bound [`Federation`].
pub struct Runner {
    shared: Arc<FederationShared>,
    listener: Listener,
    inbox: mpsc::Receiver<Message>,
    config: FederationConfig,
}

impl Runner {
    /// Accepts connections and drives the federation; `handler` answers for this datacenter.
    pub async fn run(self, handler: Arc<dyn FederationHandler>) {
        let Self { shared, listener, inbox, config } = self;
        let FederationShared { me, start, endpoint, forwarder, state, metrics, .. } = &*shared;
        let service = InboundService {
            dc: me.dc.clone(),
            handler: handler.clone(),
            inbox: shared.inbox.clone(),
            state: state.clone(),
            metrics: metrics.clone(),
            forwarder: forwarder.clone(),
        };

        let engine = GossipEngine::new(config.gossip, me.clone(), config.boot, config.seed);
        let wake = Arc::new(Notify::new());
        let driver = FederationDriver {
            start: *start,
            handler,
            inbox,
            pool: WanPool::new(engine, endpoint.clone(), me, *start, state),
            monitor: DatacenterMonitor::new(me, config.boot, wake.clone())
                .with_detection_time(config.detection_time),
            paths: WanPaths::new(endpoint.clone()),
            local_peers: LocalPeers::new(config.lan, me.name.clone()),
            seeds: Seeds::new(&config.join, config.retry_interval),
            state: state.clone(),
            metrics: metrics.clone(),
            wake,
            due: DueTimes::default(),
            initial_removals: config.removals,
            timeline: FederationTimeline::new(me.dc.clone(), me.name.clone(), config.boot),
            wall_ms: config.wall_ms,
            local_detours: forwarder.local_detours.clone(),
            resolver: HostResolver::default(),
        };

        tokio::select! {
            biased;
            () = driver.run() => {}
            () = listener.serve(Arc::new(service)) => {}
        }
    }
}

impl Federation {
    /// Binds the WAN address. The federation works while the returned future runs.
    pub fn bind(
        config: FederationConfig,
        sockets: &dyn SocketFactory,
    ) -> Result<(Self, Runner), EndpointError> {
        let mut me = config.me.clone();
        let link = transport::LinkConfig {
            addr: config.bind,
            me: Identity::new(me.dc.clone(), me.role, Some(me.name.clone())),
            keys: config.keys.clone(),
            accept: AcceptPolicy::Agents,
            profile: transport::NetworkProfile::Wan,
            seed: (config.randomness == Randomness::Seeded).then_some(config.seed),
            limits: LinkLimits::default(),
        };
        let (endpoint, listener) = LinkEndpoint::bind(link, sockets)?;
        me.addr = addr_in_pool(&me, endpoint.local_addr().port());

        let start = Instant::now();
        let state = FederationState::new(config.boot);
        let transport = Arc::new(LinkEnvelopeTransport(endpoint.clone()));
        let dc = me.dc.clone();
        let table = state.table.clone();
        let forwarder = Arc::new(Forwarder::new(dc, config.detours, start, table, transport));
        let metrics = Arc::new(FederationMetrics::resolve());
        let (sender, inbox) = mpsc::channel(INBOX_MAX);

        let shared = Arc::new(FederationShared {
            me,
            start,
            endpoint,
            forwarder,
            inbox: sender,
            state,
            metrics,
            is_stopping: AtomicBool::new(false),
        });
        Ok((Self(shared.clone()), Runner { shared, listener, inbox, config }))
    }

    /// Returns this server's profile, with the port that was bound.
    pub fn me(&self) -> &MemberProfile {
        &self.0.me
    }

    /// Sends a request to its datacenter and returns the response, by the envelope's deadline.
    /// Requests for the own datacenter go through another one.
    ///
    /// After [`Federation::shutdown`], requests do not fail before their deadline. The error would
    /// blame the other datacenter, and the sender would take it as final. Instead, the sender sees
    /// its connection close, and repeats the request at another server.
    pub async fn forward(&self, envelope: Envelope) -> Result<Forwarded, ForwardError> {
        let asked = Instant::now();
        let dc = envelope.dc.clone();
        let deadline = envelope.deadline;
        let result = self.0.forwarder.forward(envelope).await;
        if let Err(error) = &result
            && self.0.is_stopping.load(Ordering::SeqCst)
        {
            sleep_until(deadline).await;
            let evidence = "the forwarding server is stopping".to_owned();
            return Err(ForwardError::Deadline { dc, evidence, effect: error.effect() });
        }
        self.0.metrics.forwarded(dc.as_str(), asked.elapsed(), result.as_ref());
        result
    }

    /// Returns whether a request may wait for a datacenter: it is reachable, and has not been without a leader
    /// for longer than `limit`.
    pub fn may_recover(&self, dc: &Datacenter, limit: Duration) -> bool {
        self.0.forwarder.may_recover(dc, limit)
    }

    /// Returns whether a server of another datacenter may be able to reach the local leader.
    pub fn can_detour_to_leader(&self) -> bool {
        self.0.forwarder.can_detour_to_leader()
    }

    /// Returns the datacenters that have not left and their health: the own one first, then the
    /// others by distance.
    pub fn datacenters(&self) -> Vec<(Datacenter, HealthVerdict)> {
        let own = HealthVerdict {
            health: DatacenterHealth::Healthy,
            since: Duration::ZERO,
            evidence: "local datacenter".to_owned(),
        };
        let table = self.0.state.table.load();
        let others = table
            .by_distance()
            .into_iter()
            .filter(|(_, r)| r.verdict.health != DatacenterHealth::Left);
        std::iter::once((self.0.me.dc.clone(), own))
            .chain(others.map(|(dc, remote)| (dc.clone(), remote.verdict.clone())))
            .collect()
    }

    /// Returns servers of other datacenters with this tag: two of each datacenter that is not lost,
    /// nearest datacenter first. They are fallback servers for clients that cannot reach any server
    /// of this datacenter.
    pub fn servers_with_tag(&self, tag: &str) -> Vec<(Datacenter, NodeName, SocketAddr)> {
        let members = self.members();
        let table = self.0.state.table.load();
        let has_tag = |server: &&RemoteServer| {
            let mut profiles = members.iter().map(|member| &member.profile);
            profiles.any(|profile| {
                profile.dc == server.dc
                    && profile.name == server.name
                    && profile.tags.contains_key(tag)
            })
        };
        let known = table.by_distance().into_iter();
        let there = known.filter(|(_, remote)| {
            !matches!(remote.verdict.health, DatacenterHealth::Lost | DatacenterHealth::Left)
        });
        let servers = there.flat_map(|(dc, remote)| {
            let servers = remote.servers.iter().filter(has_tag);
            servers.take(2).map(|server| (dc.clone(), server.name.clone(), server.addr))
        });
        servers.collect()
    }

    /// Returns the gateways of a server in the WAN pool; empty if it is reached directly.
    pub fn gateways_of(&self, addr: SocketAddr) -> Vec<SocketAddr> {
        self.0.endpoint.gateways(addr).map(|gateways| gateways.to_vec()).unwrap_or_default()
    }

    /// Returns the link to the servers of other datacenters.
    pub fn link(&self) -> &LinkEndpoint {
        &self.0.endpoint
    }

    /// Returns whether a datacenter is marked as lost.
    pub fn is_lost(&self, dc: &Datacenter) -> bool {
        self.health(dc) == Some(DatacenterHealth::Lost)
    }

    /// Handles the observations of a local peer. Returns `false` if they could not be processed, so
    /// that the peer sends them again. The link has authenticated the peer.
    pub fn receive_observations(&self, peer: &NodeName, body: &[u8]) -> bool {
        let Some(observations) = Observations::decode(body) else { return false };
        let accepted = self
            .0
            .inbox
            .try_send(Message::Observations { from: peer.clone(), observations })
            .is_ok();
        if !accepted {
            self.0.metrics.overflow.increment(1);
        }
        accepted
    }

    /// Returns the reachability matrix.
    pub fn matrix(&self) -> Arc<Matrix> {
        self.0.state.table.load().matrix.clone()
    }

    /// Returns the members of the WAN pool, including failed and left ones, sorted by `node.dc`.
    pub fn members(&self) -> Arc<Vec<PoolMember>> {
        self.0.state.members.load_full()
    }

    /// Returns everything that is known about the datacenters.
    pub async fn report(&self) -> Result<FederationReport, WanPoolError> {
        self.ask(Message::Report).await
    }

    /// Returns the events of this server's timeline, oldest first.
    pub async fn events(&self) -> Result<Vec<TimelineEvent>, WanPoolError> {
        self.ask(Message::Events).await
    }

    /// Adds an event to this server's timeline, and returns it with its time and number.
    pub async fn record(&self, note: TimelineNote) -> Result<TimelineEvent, WanPoolError> {
        self.ask(|reply| Message::Record(note, reply)).await
    }

    /// Returns the datacenter that was last promoted to the primary one, as the other datacenters
    /// report. `None`: they know of no promotion.
    pub fn primary(&self) -> Option<Primary> {
        self.0.state.table.load().primary().cloned()
    }

    /// Returns the reachable datacenter with the latest copy of this one's intentions, and the time of that copy.
    pub fn latest_copy(&self) -> Option<(Datacenter, u64)> {
        let table = self.0.state.table.load();
        let reachable =
            table.remotes.values().filter(|remote| remote.verdict.health.accepts_requests());
        let copies = reachable.flat_map(|remote| &remote.servers).filter_map(|server| {
            let (primary, time) = server.heartbeat.as_ref()?.copied.as_ref()?;
            let is_up = server.reachability() != ServerReachability::Down;
            (is_up && *primary == self.0.me.dc).then(|| (server.dc.clone(), *time))
        });
        copies.max_by_key(|(_, time)| *time)
    }

    /// Returns the latest drain of each datacenter, as the other datacenters report them.
    pub fn drains(&self) -> Arc<BTreeMap<Datacenter, DatacenterDrain>> {
        self.0.state.table.load().drains.clone()
    }

    /// Returns whether another datacenter reports this version of a drain, or a later one.
    pub fn has_spread(&self, drain: &DatacenterDrain, to: &Datacenter) -> bool {
        let table = self.0.state.table.load();
        let version =
            table.drain_versions.get(to).and_then(|versions| versions.get(&drain.datacenter));
        version.is_some_and(|version| *version >= drain.version)
    }

    /// Returns the health of another datacenter; `None` if it is unknown.
    pub fn health(&self, dc: &Datacenter) -> Option<DatacenterHealth> {
        self.0.state.table.load().remotes.get(dc).map(|remote| remote.verdict.health)
    }

    /// Returns a counter that increases when a datacenter appears, disappears, or changes its health. Such
    /// changes are much rarer than the changes that [`Federation::changes`] counts.
    pub fn health_changes(&self) -> signal::Receiver<u64> {
        self.0.state.health_changes.subscribe()
    }

    /// Returns a counter that increases when the order of [`Federation::datacenters`] changes.
    pub fn order_changes(&self) -> signal::Receiver<u64> {
        self.0.state.order_changes.subscribe()
    }

    /// Returns a counter that increases when members, health, breakers or the matrix change.
    pub fn changes(&self) -> signal::Receiver<u64> {
        self.0.state.changes.subscribe()
    }

    /// Joins the pool through up to 64 addresses. Returns how many responded.
    pub async fn join(&self, addrs: Vec<SocketAddr>) -> Result<usize, WanPoolError> {
        let addrs: Vec<SocketAddr> = addrs.into_iter().take(JOIN_ADDRS_MAX).collect();
        let body = self.ask(Message::Export).await?;

        let deadline = Instant::now() + JOIN_TIMEOUT;
        let mut calls = JoinSet::new();
        for &addr in &addrs {
            let endpoint = self.0.endpoint.clone();
            let request = LinkRequest { kind: FULL_STATE, deadline, body: body.clone() };
            let target = LinkTarget { addr, expect: certs::verify::ExpectedPeer::any_server() };
            calls.spawn(async move { (addr, endpoint.call(&target, request).await) });
        }

        let mut answered = Vec::new();
        let mut reasons = Vec::new();
        while let Some(done) = calls.join_next().await {
            match done {
                Ok((addr, Ok(reply))) => {
                    answered.push(addr);
                    self.post(GossipInput::Sync(reply.body).into()).await?;
                }
                Ok((addr, Err(error))) => reasons.push(format!("{addr}: {error}")),
                Err(error) => reasons.push(error.to_string()),
            }
        }

        if answered.is_empty() {
            reasons.sort();
            return Err(WanPoolError::JoinFailed { reasons });
        }
        let count = answered.len();
        self.post(Message::Join(answered)).await?;
        Ok(count)
    }

    /// Returns what the pool knows about the members of some datacenters, for [`Federation::import_members`].
    pub async fn export_members(&self, of: BTreeSet<Datacenter>) -> Result<Bytes, WanPoolError> {
        self.ask(|reply| Message::ExportDatacenters(of, reply)).await
    }

    /// Merges members as if another server had sent them. Newer knowledge wins.
    pub async fn import_members(&self, state: Bytes) -> Result<(), WanPoolError> {
        self.post(GossipInput::Sync(state).into()).await
    }

    /// Joins new servers of the LAN pool now.
    pub fn flood(&self) {
        // If the inbox is full, the message can be dropped: the task also joins new servers periodically.
        let _ = self.0.inbox.try_send(Message::Flood);
    }

    /// Publishes a new version or new tags of this server. Its name and address can't change.
    pub async fn update(&self, profile: MemberProfile) -> Result<(), WanPoolError> {
        self.post(GossipInput::Update(profile).into()).await
    }

    /// Marks a failed member as left, or removes it from the member list (`prune`). `name` is
    /// `node.dc`, or `node` for a server of this datacenter.
    pub async fn force_leave(&self, name: &str, prune: bool) -> Result<(), WanPoolError> {
        let members = self.members();
        let called = |name: &str| {
            let is =
                |member: &&PoolMember| member.profile.name.wan_name(&member.profile.dc) == name;
            members.iter().find(is)
        };
        let member = called(name).or_else(|| called(&format!("{name}.{}", self.0.me.dc)));
        let Some(PoolMember { profile, status }) = member else {
            return Err(WanPoolError::UnknownMember { name: name.to_owned() });
        };
        let name = profile.name.wan_name(&profile.dc);
        match status {
            MemberStatus::Alive | MemberStatus::Leaving => Err(WanPoolError::StillAlive { name }),
            MemberStatus::Failed | MemberStatus::Left => {
                self.post(GossipInput::ForceLeave { name, prune }.into()).await
            }
        }
    }

    /// Removes a datacenter from the federation or readmits it: here immediately, everywhere else
    /// within seconds. The caller has to store [`Federation::removals`] across restarts.
    pub async fn remove(
        &self,
        dc: Datacenter,
        request: RemovalRequest,
    ) -> Result<(), RemovalError> {
        let removed = self.ask(|reply| Message::Remove { dc, request, reply }).await;
        removed.map_err(|_| RemovalError::Stopped)?
    }

    /// Returns the removed and readmitted datacenters. [`Federation::changes`] reports changes.
    pub fn removals(&self) -> Arc<Vec<DatacenterRemoval>> {
        self.0.state.removals.load_full()
    }

    /// Announces that this server leaves permanently, and waits until the announcement has spread.
    pub async fn leave(&self) -> Result<(), WanPoolError> {
        self.post(GossipInput::Leave.into()).await?;
        tokio::time::sleep(LEAVE_PROPAGATION_TIME).await;
        Ok(())
    }

    /// Closes all connections with this reason.
    pub async fn shutdown(&self, reason: &str) {
        self.0.is_stopping.store(true, Ordering::SeqCst);
        self.0.endpoint.shutdown(reason).await;
    }

    /// Returns the WAN section of `causeway info`: section, key, value.
    pub fn stats(&self) -> Vec<(&'static str, String, String)> {
        // Consul has these keys in the section `serf_wan`.
        const POOL: &str = "serf_wan";
        const SECTION: &str = "wan";
        let census = MemberCounts::of(&self.0.state.members.load());
        let table = self.0.state.table.load();
        let now = self.0.start.elapsed();

        let mut lines = vec![
            (POOL, "encrypted".to_owned(), true.to_string()),
            (POOL, "members".to_owned(), (census.alive + census.failed + census.left).to_string()),
            (POOL, "alive".to_owned(), census.alive.to_string()),
            (POOL, "failed".to_owned(), census.failed.to_string()),
            (POOL, "left".to_owned(), census.left.to_string()),
        ];

        for (dc, remote) in table.by_distance() {
            let verdict = &remote.verdict;
            let age = now.saturating_sub(verdict.since).as_secs();
            let rtt = match remote.rtt() {
                Some(rtt) => format!("{:.1}", rtt.as_secs_f64() * 1000.0),
                None => "unknown".to_owned(),
            };
            let status = format!("{} for {age}s: {}", verdict.health, verdict.evidence);
            let limiters = &remote.limiters;
            let values = [
                ("health", status),
                ("rtt_ms", rtt),
                ("under_way", limiters.under_way().to_string()),
                ("relays_under_way", limiters.relays.under_way().to_string()),
                ("hedges", limiters.hedges.lock().sent().to_string()),
            ];
            lines.extend(values.map(|(key, value)| (SECTION, format!("{dc}_{key}"), value)));
        }
        lines
    }

    /// Sends a message to the federation's task and returns the reply.
    async fn ask<T>(
        &self,
        message: impl FnOnce(oneshot::Sender<T>) -> Message,
    ) -> Result<T, WanPoolError> {
        let (reply, answer) = oneshot::channel();
        self.post(message(reply)).await?;
        answer.await.map_err(|_| WanPoolError::Stopped)
    }

    async fn post(&self, message: Message) -> Result<(), WanPoolError> {
        self.0.inbox.send(message).await.map_err(|_| WanPoolError::Stopped)
    }
}

/// Returns this server's address in the WAN pool, given the port it listens on.
fn addr_in_pool(me: &MemberProfile, port: u16) -> SocketAddr {
    let port = if me.addr.port() == 0 { port } else { me.addr.port() };
    if me.tags.contains_key(gateway::GATEWAYS_TAG) {
        gateway::virtual_addr(&me.dc, &me.name, port)
    } else {
        SocketAddr::new(me.addr.ip(), port)
    }
}

#[cfg(test)]
mod tests;
