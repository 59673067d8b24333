//! Monitors the other datacenters: combines connections, heartbeats and the observations of local
//! peers, and returns health changes, the routing table, the connections to keep open, and messages
//! to the peers.
//!
//! ```text
//!   members (gossip) --------+
//!   connections (link) ------+--> DatacenterMonitor::step(now) --> MonitorOutput
//!   observations of peers ---+
//! ```
//!
//! A server monitors the remote servers assigned to it ([`assignment`]), and all servers of
//! datacenters that it is sending requests to ([`crate::routing::activity`]). Its local peers report the
//! others.
//!
//! A pure state machine. The driver calls it after every change and at an interval, because silence causes no event.

pub(crate) mod assignment;
pub(crate) mod event_detector;
pub mod observations;
mod peers;
mod reporting;
mod tracked_server;

use std::{
    collections::{BTreeMap, BTreeSet},
    net::SocketAddr,
    sync::Arc,
    time::Duration,
};

use bytes::Bytes;
use tokio::sync::Notify;
use topology::{Datacenter, MemberProfile, MemberStatus, NodeName, PoolMember};
use transport::HeartbeatRate;

use self::{
    assignment::{ServerKey, assigned_servers},
    event_detector::EventDetector,
    observations::{Observations, sender::ObservationSender},
    peers::PeerObservations,
    tracked_server::TrackedServer,
};
use crate::{
    health::{
        self, DatacenterHealth, DatacenterObservations, HealthChange, Observation, PathStatus,
        evaluator::HealthEvaluator,
        matrix::{
            EncodedRow,
            collector::{MatrixCollector, RowSource},
        },
        timeline::TimelineNote,
    },
    protocol::heartbeat::Heartbeat,
    routing::{
        activity::RequestActivity,
        limiter::{DatacenterLimiters, RequestLimiter},
        table::{RemoteDatacenter, RemoteServer, RoutingTable},
    },
};

/// How long a heartbeat may be unanswered before packet loss is no longer a likely explanation:
/// four consecutive heartbeats were lost. Requests in progress then give up on the server, so that
/// a request sent just before its datacenter failed still fails within 2 s.
pub const SILENT_AFTER: Duration = Duration::from_millis(1200);

/// After this time without a heartbeat, a connected server counts as silent, and its last payload
/// is no longer used. A working connection that is monitored is never silent for this long.
pub const STALE_AFTER: Duration = Duration::from_secs(3);

/// How long the first connection attempt to a server may take before it counts as down.
pub const FIRST_DIAL_TIMEOUT: Duration = Duration::from_secs(3);

/// How long the monitor keeps checking often after a connection has changed. This is slightly more
/// than the 5 s that a state of the connections may have to last before the health changes.
const SETTLE_TIME: Duration = Duration::from_secs(6);

/// The state of a connection according to the link.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum LinkState {
    Up,
    /// The first attempt to connect.
    Dialing,
    /// Lost, or could not be established.
    Down {
        reason: String,
    },
}

/// The state of the connection to one server.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PathReport {
    pub link: LinkState,
    /// Time since the server last showed that it is alive, by a heartbeat or by the data of a long
    /// transfer.
    pub silent_for: Duration,
    /// Time since the last packet of any kind.
    pub no_packet_for: Duration,
    /// How long the oldest heartbeat has been unanswered; `None`: all are answered.
    pub awaited_for: Option<Duration>,
    /// Whether the server recently tried to connect.
    pub inbound_attempt: bool,
    pub rtt: Option<Duration>,
    /// The number of recent heartbeats.
    pub heartbeats: u32,
    /// How many of `heartbeats` were lost.
    pub heartbeats_lost: u32,
    /// The latest heartbeat payload.
    pub heartbeat: Option<Heartbeat>,
}

#[derive(Debug, Clone, Copy)]
pub(crate) struct MonitorInput<'a> {
    /// The members of the WAN pool.
    pub(crate) members: &'a [PoolMember],
    /// The state of each connection. The key is the server and not its address, because another
    /// server may have taken over the address.
    pub(crate) reports: &'a BTreeMap<ServerKey, PathReport>,
    /// The reachable local peers.
    pub(crate) peers: &'a BTreeSet<NodeName>,
}

/// A connection to keep open.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct WantedPath {
    pub(crate) server: ServerKey,
    /// How often heartbeats are sent.
    pub(crate) pace: HeartbeatRate,
}

#[derive(Debug)]
pub(crate) struct MonitorOutput {
    pub(crate) changes: Vec<HealthChange>,
    /// New timeline events.
    pub(crate) events: Vec<TimelineNote>,
    pub(crate) table: RoutingTable,
    /// The connections to keep open, by address. All other connections may close.
    pub(crate) wanted_paths: BTreeMap<SocketAddr, WantedPath>,
    /// Observations to send to local peers.
    pub(crate) messages: Vec<(NodeName, Bytes)>,
    /// This server's row of the reachability matrix.
    pub(crate) row: Arc<EncodedRow>,
    /// Servers to request their rows from.
    pub(crate) row_requests: Vec<(Datacenter, SocketAddr)>,
    /// Whether something is about to change, so that the next check should follow soon.
    pub(crate) is_unsettled: bool,
}

struct DatacenterState {
    evaluator: HealthEvaluator,
    limiters: DatacenterLimiters,
    activity: Arc<RequestActivity>,
}

pub(crate) struct DatacenterMonitor {
    me: ServerKey,
    wake: Arc<Notify>,
    detection_time: Duration,
    servers: BTreeMap<ServerKey, TrackedServer>,
    peers: PeerObservations,
    datacenters: BTreeMap<Datacenter, DatacenterState>,
    pub(crate) collector: MatrixCollector,
    pub(crate) sender: ObservationSender,
    /// How far the local mirrors are behind.
    pub(crate) mirror_lags: BTreeMap<Datacenter, Duration>,
    event_detector: EventDetector,
}

impl DatacenterMonitor {
    /// `boot` must increase with every start of this server; `wake` is notified when requests to a
    /// datacenter start.
    pub(crate) fn new(me: &MemberProfile, boot: u64, wake: Arc<Notify>) -> Self {
        Self {
            me: (me.dc.clone(), me.name.clone()),
            wake,
            detection_time: crate::health::DETECTION_TIME,
            servers: BTreeMap::new(),
            peers: PeerObservations::default(),
            datacenters: BTreeMap::new(),
            collector: MatrixCollector::new(me.dc.clone(), me.name.clone()),
            sender: ObservationSender::new(boot),
            mirror_lags: BTreeMap::new(),
            event_detector: EventDetector::default(),
        }
    }

    pub(crate) fn with_detection_time(self, detection_time: Duration) -> Self {
        Self { detection_time, ..self }
    }

    /// Handles the observations of a local peer.
    pub(crate) fn receive_observations(
        &mut self,
        now: Duration,
        peer: NodeName,
        observations: Observations,
    ) {
        if peer != self.me.1 {
            self.peers.receive(now, peer, observations);
        }
    }

    /// Updates all state and evaluates the health of the datacenters.
    pub(crate) fn step(&mut self, now: Duration, input: MonitorInput<'_>) -> MonitorOutput {
        self.update_members(now, input.members);
        self.peers.retain_reachable(now, input.peers);
        self.assign_paces(now, input.peers);
        for (key, tracked) in &mut self.servers {
            let peer_observation = self.peers.best_observation(key);
            tracked.update(now, input.reports.get(key), peer_observation);
        }

        let seen = self.own_observations(now);
        let changes = self.evaluate(now, &seen);

        let mut table = self.table();
        let row = table.matrix_row();
        let sources = self.row_sources();
        let row_requests = self.collector.step(now, row, &sources);
        table.matrix = self.collector.matrix.clone();
        table.drains = self.collector.reported_drains.clone();
        table.drain_versions = self.collector.drain_versions.clone();

        MonitorOutput {
            events: self.event_detector.step(now, &seen, &changes, &table),
            changes,
            table,
            wanted_paths: self.wanted_paths(),
            messages: self.sender.step(now, &seen, input.peers),
            row: self.collector.own_row.clone(),
            row_requests,
            is_unsettled: self.is_unsettled(now),
        }
    }

    /// Returns the local datacenter.
    pub(crate) fn dc(&self) -> &Datacenter {
        &self.me.0
    }

    /// Returns the name of this server in the WAN pool.
    pub(crate) fn name_in_wan(&self) -> String {
        self.me.1.wan_name(&self.me.0)
    }

    /// Returns an event if requests started or stopped using other datacenters to reach the local
    /// leader.
    pub(crate) fn local_detours(
        &mut self,
        now: Duration,
        limiter: &RequestLimiter,
    ) -> Option<TimelineNote> {
        self.event_detector.local_detours(now, &self.me.0, limiter)
    }

    fn update_members(&mut self, now: Duration, members: &[PoolMember]) {
        let others = || members.iter().filter(|member| member.profile.dc != self.me.0);
        let key = |member: &PoolMember| (member.profile.dc.clone(), member.profile.name.clone());
        let known: BTreeSet<ServerKey> = others().map(key).collect();
        self.servers.retain(|key, _| known.contains(key));

        for member in members.iter().filter(|member| member.profile.dc != self.me.0) {
            let addr = member.profile.addr;
            let tracked =
                self.servers.entry(key(member)).or_insert_with(|| TrackedServer::new(now, addr));
            if tracked.addr != addr {
                *tracked = TrackedServer::new(now, addr);
            }
            tracked.left = matches!(member.status, MemberStatus::Left | MemberStatus::Leaving);
            tracked.is_alive = member.is_alive();
        }

        self.datacenters.retain(|dc, _| known.iter().any(|(known, _)| known == dc));
        for (dc, _) in &known {
            self.datacenters.entry(dc.clone()).or_insert_with(|| DatacenterState {
                evaluator: HealthEvaluator::new(now).with_detection_time(self.detection_time),
                limiters: DatacenterLimiters::default(),
                activity: RequestActivity::new(self.wake.clone()),
            });
        }
    }

    /// Decides which servers are monitored, and how closely.
    fn assign_paces(&mut self, now: Duration, peers: &BTreeSet<NodeName>) {
        let present = self.servers.iter().filter(|(_, tracked)| !tracked.left);
        let assigned = assigned_servers(&self.me, peers, present.map(|(key, _)| key));
        for (key, tracked) in &mut self.servers {
            let is_active = self
                .datacenters
                .get(&key.0)
                .is_some_and(|datacenter| datacenter.activity.is_recent());
            let pace = match (tracked.left, is_active, assigned.contains(key)) {
                (true, ..) | (false, false, false) => HeartbeatRate::Off,
                (false, false, true) => HeartbeatRate::Normal,
                (false, true, _) => HeartbeatRate::Fast,
            };
            tracked.set_pace(now, pace);
        }
    }

    /// Returns the servers that this one monitors.
    fn monitored(&self) -> impl Iterator<Item = (&ServerKey, &TrackedServer)> {
        self.servers.iter().filter(|(_, tracked)| tracked.pace != HeartbeatRate::Off)
    }

    fn wanted_paths(&self) -> BTreeMap<SocketAddr, WantedPath> {
        let wanted_path = |(key, tracked): (&ServerKey, &TrackedServer)| {
            (tracked.addr, WantedPath { server: key.clone(), pace: tracked.pace })
        };
        // If two servers have the same address, the later entry replaces the earlier one in the
        // map. Alive servers therefore come last.
        let (alive, failed): (Vec<_>, Vec<_>) =
            self.monitored().partition(|(_, tracked)| tracked.is_alive);
        failed.into_iter().chain(alive).map(wanted_path).collect()
    }

    /// Returns this server's own observations.
    fn own_observations(&self, now: Duration) -> BTreeMap<ServerKey, Observation> {
        self.monitored().map(|(key, tracked)| (key.clone(), tracked.observation(now))).collect()
    }

    /// Returns the observations of a server, by observer. `own` are those of this server.
    fn observations_of(
        &self,
        now: Duration,
        key: &ServerKey,
        own: &BTreeMap<ServerKey, Observation>,
    ) -> BTreeMap<NodeName, Observation> {
        let own_observation = own.get(key).map(|seen| (&self.me.1, seen.clone()));
        let all = self.peers.observations_of(now, key).chain(own_observation);
        all.map(|(observer, seen)| (observer.clone(), seen)).collect()
    }

    fn evaluate(
        &mut self,
        now: Duration,
        own: &BTreeMap<ServerKey, Observation>,
    ) -> Vec<HealthChange> {
        let observers = 1 + self.peers.count();
        let mut datacenters: BTreeMap<&Datacenter, DatacenterObservations> = BTreeMap::new();
        for (key, tracked) in &self.servers {
            let observations = datacenters.entry(&key.0).or_default();
            observations.observers = observers;
            observations.mirror_lag = self.mirror_lags.get(&key.0).copied().unwrap_or_default();
            let server = health::ObservedServer {
                left: tracked.left,
                observations: self.observations_of(now, key, own),
            };
            observations.servers.insert(key.1.clone(), server);
        }

        let mut changes = Vec::new();
        for (dc, observations) in &datacenters {
            let Some(DatacenterState { evaluator, limiters, .. }) = self.datacenters.get_mut(*dc)
            else {
                continue;
            };
            let Some(before) = evaluator.evaluate(now, observations) else { continue };
            if !before.health.accepts_requests()
                || evaluator.verdict().health == DatacenterHealth::Healthy
            {
                limiters.reset();
            }
            changes.push(HealthChange {
                dc: (*dc).clone(),
                before: before.health,
                lasted: now.saturating_sub(before.since),
                verdict: evaluator.verdict().clone(),
            });
        }
        changes
    }

    /// Returns the servers that can be asked for a row of the matrix.
    fn row_sources(&self) -> Vec<RowSource> {
        let responsive = self.monitored().filter(|(_, tracked)| tracked.path == PathStatus::Up);
        let source = |((dc, node), tracked): (&ServerKey, &TrackedServer)| RowSource {
            dc: dc.clone(),
            node: node.clone(),
            addr: tracked.addr,
            rtt: tracked.rtt,
            fingerprint: tracked.heartbeat.as_ref().map_or(0, |heartbeat| heartbeat.row),
        };
        responsive.map(source).collect()
    }

    fn is_unsettled(&self, now: Duration) -> bool {
        self.datacenters.values().any(|datacenter| datacenter.activity.is_recent())
            || self.monitored().any(|(key, tracked)| {
                tracked.is_answer_delayed
                    || now < tracked.since + SETTLE_TIME
                    || self.peers.has_silent_connection(key)
            })
    }

    fn table(&self) -> RoutingTable {
        let mut table =
            RoutingTable { is_only_observer: self.peers.count() == 0, ..RoutingTable::default() };
        for (dc, datacenter) in &self.datacenters {
            let verdict = datacenter.evaluator.verdict().clone();
            let remote = RemoteDatacenter {
                verdict,
                servers: Vec::new(),
                limiters: datacenter.limiters.clone(),
            };
            table.remotes.insert(dc.clone(), remote);
        }

        for ((dc, name), tracked) in self.servers.iter().filter(|(_, tracked)| !tracked.left) {
            let (Some(remote), Some(datacenter)) =
                (table.remotes.get_mut(dc), self.datacenters.get(dc))
            else {
                continue;
            };
            remote.servers.push(RemoteServer {
                dc: dc.clone(),
                name: name.clone(),
                addr: tracked.addr,
                rtt: tracked.rtt,
                heartbeat: tracked.heartbeat.clone(),
                reachability: tracked.reachability.subscribe(),
                reason: tracked.reason.clone(),
                activity: datacenter.activity.clone(),
            });
        }
        table
    }
}

#[cfg(test)]
mod tests;
