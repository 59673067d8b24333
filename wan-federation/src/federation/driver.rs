//! The federation's task. It owns the WAN pool, the health monitor, the connections and the join
//! addresses.
//!
//! It handles messages and timers, and checks the connections at an interval: often while something
//! changes, rarely otherwise. It ends when the last [`crate::Federation`] handle is dropped.

pub(crate) mod local_peers;

pub(crate) mod paths;

use std::{net::SocketAddr, sync::Arc, time::Duration};

use bytes::Bytes;
use certs::resolver::HostResolver;
use primitives::duration;
use tokio::{
    sync::{Notify, mpsc},
    time::{Instant, sleep_until},
};
use topology::{
    Datacenter,
    gossip::{DatacenterRemoval, GossipInput},
};
use tracing::{debug, info, warn};
use transport::LinkRequest;

use self::{local_peers::LocalPeers, paths::WanPaths};
use super::inbound::FederationHandler;
use crate::{
    gateway::resolve,
    health::{
        HealthChange, HealthVerdict,
        report::FederationReport,
        timeline::{FederationTimeline, TimelineNote},
    },
    metrics::{FederationMetrics, MemberCounts},
    monitor::{DatacenterMonitor, MonitorInput},
    pool::{
        self, WanPool, gateway_directory,
        inbox::Message,
        removal::{self, RemovalError, RemovalRequest},
        seeds::Seeds,
    },
    protocol::MATRIX_ROW,
    routing::{limiter::RequestLimiter, state::FederationState},
};

/// The interval for checking connections while something changes. Limits how precisely silence is
/// noticed.
const ACTIVE_CHECK_INTERVAL: Duration = Duration::from_millis(100);

/// The interval for checking connections while nothing changes. It still detects a late heartbeat
/// long before the connection is considered dead.
const IDLE_CHECK_INTERVAL: Duration = Duration::from_millis(500);

/// Timeout for requesting a row of the reachability matrix. Requests are repeated.
const ROW_TIMEOUT: Duration = Duration::from_secs(3);

/// How often servers of the LAN pool are checked for those that are missing in the WAN pool.
const FLOOD_INTERVAL: Duration = Duration::from_secs(5);

/// How often gauges are updated.
const GAUGE_INTERVAL: Duration = Duration::from_secs(5);

/// The maximum number of messages handled before timers and connections are checked.
const MESSAGES_MAX: usize = 64;

pub(crate) struct FederationDriver {
    pub(crate) start: Instant,
    pub(crate) handler: Arc<dyn FederationHandler>,
    pub(crate) inbox: mpsc::Receiver<Message>,
    pub(crate) pool: WanPool,
    pub(crate) monitor: DatacenterMonitor,
    pub(crate) paths: WanPaths,
    pub(crate) local_peers: LocalPeers,
    pub(crate) seeds: Seeds,
    pub(crate) state: FederationState,
    pub(crate) metrics: Arc<FederationMetrics>,
    /// Notified when requests to a datacenter start.
    pub(crate) wake: Arc<Notify>,
    pub(crate) due: DueTimes,
    /// Removed datacenters, as stored before the restart.
    pub(crate) initial_removals: Vec<DatacenterRemoval>,
    pub(crate) timeline: FederationTimeline,
    /// Milliseconds since 1970 when the task was created.
    pub(crate) wall_ms: u64,
    /// Limits requests that reach the local leader through other datacenters.
    pub(crate) local_detours: Arc<RequestLimiter>,
    pub(crate) resolver: HostResolver,
}

#[derive(Default)]
pub(crate) struct DueTimes {
    path_check: Duration,
    flood: Duration,
    gauges: Duration,
}

impl FederationDriver {
    /// Runs the federation until all handles are dropped.
    pub(crate) async fn run(mut self) {
        self.pool.start(std::mem::take(&mut self.initial_removals));
        let mut messages = Vec::with_capacity(MESSAGES_MAX);
        loop {
            let timer = self.pool.next_timer();
            let timer = async {
                match timer {
                    Some(at) => sleep_until(at).await,
                    None => std::future::pending().await,
                }
            };

            tokio::select! {
                biased;
                () = sleep_until(self.start + self.due.path_check) => self.check_paths(),
                () = self.wake.notified() => self.check_paths(),
                () = timer => {
                    if self.pool.expire() {
                        self.on_members_changed();
                    }
                }
                message = self.pool.next_call() => {
                    if let Some(message) = message {
                        self.handle_message(message);
                    }
                }
                count = self.inbox.recv_many(&mut messages, MESSAGES_MAX) => {
                    if count == 0 {
                        return;
                    }
                    for message in messages.drain(..) {
                        self.handle_message(message);
                    }
                }
            }
        }
    }

    fn handle_message(&mut self, message: Message) {
        match message {
            Message::Packet { peer, from, data } => {
                match self.pool.receive_packet(&peer, from, data) {
                    Some(true) => self.on_members_changed(),
                    Some(false) => {}
                    None => self.metrics.impostors.increment(1),
                }
            }
            Message::Gossip(input) => self.input(*input),
            Message::FullState { state, reply } => {
                self.input(GossipInput::Sync(state));
                // The receiver may have been dropped.
                let _ = reply.send(self.pool.export());
            }
            Message::Report(reply) => {
                if self.due.path_check.is_zero() {
                    self.check_paths();
                }
                let _ = reply.send(self.report());
            }
            Message::Remove { dc, request, reply } => {
                let _ = reply.send(self.remove(dc, request));
            }
            Message::Events(reply) => {
                let _ = reply.send(self.timeline.events().cloned().collect());
            }
            Message::Record(note, reply) => {
                let _ = reply.send(self.timeline.record(self.now_ms(), note).clone());
                self.notify_changed();
            }
            Message::Excluded { by, why } => {
                if self.pool.record_exclusion(self.monitor.dc(), by, why) {
                    self.on_members_changed();
                }
            }
            Message::Export(reply) => {
                let _ = reply.send(self.pool.export());
            }
            Message::ExportDatacenters(datacenters, reply) => {
                let _ = reply.send(self.pool.export_datacenters(&datacenters));
            }
            Message::Observations { from, observations } => {
                self.monitor.receive_observations(self.start.elapsed(), from, observations);
                // The new observations may change the health of a datacenter.
                self.due.path_check = Duration::ZERO;
            }
            Message::ObservationsUndelivered(peer) => self.monitor.sender.mark_undelivered(&peer),
            Message::MatrixRow { dc, by, row } => {
                self.pool.record_acceptance(&dc);
                self.monitor.collector.receive(self.start.elapsed(), dc, by, &row);
            }
            Message::SeedResolved { host, addrs } => {
                self.seeds.resolved(&host, &addrs);
                self.join(addrs);
            }
            Message::SeedLookupFailed { host, error } => self.seeds.lookup_failed(&host, &error),
            Message::GatewayResolved { host, addrs } => {
                self.pool.gateway_resolved(self.start.elapsed(), &host, addrs);
            }
            Message::Join(addrs) => self.join(addrs),
            Message::Flood => self.flood(),
        }
    }

    fn input(&mut self, input: GossipInput) {
        if self.pool.handle(input) {
            self.on_members_changed();
        }
    }

    fn join(&mut self, addrs: Vec<SocketAddr>) {
        let missing: Vec<_> =
            addrs.into_iter().filter(|addr| !self.pool.is_member_or_gateway(*addr)).collect();
        if !missing.is_empty() {
            self.input(GossipInput::Join(missing));
        }
    }

    /// Removes or readmits a datacenter, unless the request is invalid.
    fn remove(&mut self, dc: Datacenter, request: RemovalRequest) -> Result<(), RemovalError> {
        let table = self.state.table.load();
        let health = table.remotes.get(&dc).map(|remote| remote.verdict.health);
        let was_removed = self.pool.was_removed(&dc);
        removal::check(request, self.monitor.dc(), &dc, health, was_removed)?;
        let is_lifted = request == RemovalRequest::Restore;
        if was_removed == is_lifted {
            let at_ms = self.now_ms();
            let by = self.monitor.name_in_wan();
            self.input(GossipInput::Removal(DatacenterRemoval { dc, at_ms, is_lifted, by }));
        }
        Ok(())
    }

    /// Returns the current time in milliseconds since 1970.
    fn now_ms(&self) -> u64 {
        self.at_ms(self.start.elapsed())
    }

    /// Converts a time since the start to milliseconds since 1970.
    fn at_ms(&self, time: Duration) -> u64 {
        self.wall_ms.saturating_add(duration::millis(time))
    }

    fn record_events(&mut self, events: Vec<TimelineNote>) {
        let now_ms = self.now_ms();
        for event in events {
            self.timeline.record(now_ms, event);
        }
    }

    fn report(&self) -> FederationReport {
        let now = self.start.elapsed();
        let members = self.state.members.load();
        let dc = self.monitor.dc();
        let local_servers = members.iter().map(|member| (&member.profile, member.status));
        let local_servers = local_servers.filter(|(profile, _)| profile.dc == *dc);

        let matrix = self.state.table.load().matrix.clone();
        let rows = matrix.rows.iter();
        let conflicts = self.state.cluster_conflicts.load();
        let refused =
            conflicts.iter().map(|conflict| (self.at_ms(conflict.since), conflict.clone()));

        FederationReport {
            index: *self.state.changes.borrow(),
            local_servers: local_servers
                .map(|(profile, status)| (profile.name.clone(), (profile.addr, status)))
                .collect(),
            datacenters: self.monitor.report(now, &members),
            removals: self.state.removals.load_full(),
            refused_servers: refused.collect(),
            rejections: self.pool.rejections(),
            rejected_certificates: self.paths.rejected(&members),
            failed_joins: self.seeds.failures(
                |addr| self.pool.is_member_or_gateway(addr),
                |addr| self.pool.exclusion_by(addr).or_else(|| self.paths.failure(addr)),
            ),
            has_joined_all: self.seeds.are_all_alive(|addr| self.pool.is_member_or_gateway(addr)),
            row_ages: rows
                .map(|(dc, row)| (dc.clone(), now.saturating_sub(row.received_at)))
                .collect(),
            matrix,
        }
    }

    /// Notifies handles that members, health or other published state changed.
    fn notify_changed(&mut self) {
        let events = self.pool.take_events();
        self.record_events(events);
        self.metrics.members(&MemberCounts::of(&self.state.members.load()));
        self.state.changes.send_modify(|count| *count = count.wrapping_add(1));
    }

    /// Called when the members of the pool changed. Also updates the routing table, so that no
    /// request goes to a server that is no longer a member.
    fn on_members_changed(&mut self) {
        self.notify_changed();
        self.due.path_check = Duration::ZERO;
    }

    /// Checks connections, evaluates the health of all datacenters, informs the local peers, and
    /// runs what is due.
    fn check_paths(&mut self) {
        let now = self.start.elapsed();
        let members = self.state.members.load_full();
        let reports = self.paths.reports(&members);
        let peer_changes = self.local_peers.poll_changes();
        let input = MonitorInput {
            members: &members,
            reports: &reports,
            peers: self.local_peers.reachable(),
        };

        self.monitor.collector.set_drains(self.handler.drains());
        self.monitor.mirror_lags = self.handler.mirror_lags();
        let output = self.monitor.step(now, input);

        for change in self.paths.take_changes(&reports).into_iter().chain(peer_changes) {
            self.input(change);
        }
        self.paths.set_wanted(output.wanted_paths, |addr| self.pool.member_at(addr).is_some());
        self.due.path_check =
            now + if output.is_unsettled { ACTIVE_CHECK_INTERVAL } else { IDLE_CHECK_INTERVAL };

        if now >= self.due.gauges {
            self.due.gauges = now + GAUGE_INTERVAL;
            self.metrics.datacenters(&output.table, &self.pool.rejections());
        }

        let before = self.state.table.load_full();
        self.metrics.clear_removed(&before, &output.table);
        let rows_changed = !Arc::ptr_eq(&output.table.matrix, &before.matrix);
        self.state.publish_table(output.table);
        self.state.row.store(output.row);
        self.request_rows(&output.row_requests);

        output.changes.iter().for_each(log_change);
        let mut events = output.events;
        events.extend(self.monitor.local_detours(now, &self.local_detours));
        if rows_changed || !events.is_empty() {
            self.record_events(events);
            self.notify_changed();
        }

        for (peer, body) in output.messages {
            if let Some(sending) = self.local_peers.send_observations(&peer, body) {
                self.pool.spawn(sending);
            }
        }

        self.join_as_due(now);
    }

    /// Joins servers of the LAN pool and the configured join addresses.
    fn join_as_due(&mut self, now: Duration) {
        if now >= self.due.flood {
            self.flood();
        }

        let pool = &self.pool;
        for host in self.seeds.due(now, |addr| pool.is_member_or_gateway(addr)) {
            self.pool.spawn(look_up_seed(self.resolver.clone(), host));
        }

        for (host, addr) in self.seeds.overdue(now, |addr| {
            self.pool.is_member_or_gateway(addr) || self.paths.is_connected(addr)
        }) {
            let reason = self.paths.failure(addr);
            warn!(
                host,
                reason,
                "WAN join failed; retrying. Check that a server runs there, and that firewalls pass UDP in both directions: TCP is not used"
            );
        }

        for host in self.pool.hosts_due(now) {
            self.pool.spawn(look_up_gateway(self.resolver.clone(), host));
        }
    }

    /// Requests rows of the reachability matrix.
    fn request_rows(&mut self, wanted: &[(Datacenter, SocketAddr)]) {
        for (dc, addr) in wanted {
            let Some(member) = self.pool.member_at(*addr) else { continue };
            let dc = dc.clone();
            let by = member.profile.name.clone();
            let Some(target) = self.pool.target(*addr) else { continue };
            let endpoint = self.paths.endpoint();
            let deadline = Instant::now() + ROW_TIMEOUT;
            let request = LinkRequest { kind: MATRIX_ROW, deadline, body: Bytes::new() };
            self.pool.spawn(async move {
                match endpoint.call(&target, request).await {
                    Ok(reply) => Some(Message::MatrixRow { dc, by, row: reply.body }),
                    Err(error) => {
                        debug!(server = %target.addr, %error, "could not read a row of the matrix");
                        pool::exclusion_message(target.addr, error)
                    }
                }
            });
        }
    }

    /// Joins servers of the LAN pool that are missing in the WAN pool.
    fn flood(&mut self) {
        self.due.flood = self.start.elapsed() + FLOOD_INTERVAL;
        let servers = self.handler.lan_servers();
        self.local_peers.update(&servers);
        self.pool.set_local_servers(&servers);
        self.join(
            servers.iter().filter_map(gateway_directory::pool_addr).map(|(addr, _)| addr).collect(),
        );
    }
}

/// Resolves a join address.
async fn look_up_seed(resolver: HostResolver, host: String) -> Option<Message> {
    match resolve(&resolver, &host).await {
        Ok(addrs) => Some(Message::SeedResolved { host, addrs }),
        Err(error) => {
            warn!(host, %error, "could not resolve a WAN join address");
            Some(Message::SeedLookupFailed { host, error: error.to_string() })
        }
    }
}

/// Resolves the host name of a gateway.
async fn look_up_gateway(resolver: HostResolver, host: String) -> Option<Message> {
    match resolve(&resolver, &host).await {
        Ok(addrs) => Some(Message::GatewayResolved { host, addrs }),
        Err(error) => {
            debug!(host, %error, "could not resolve the address of a gateway");
            None
        }
    }
}

fn log_change(change: &HealthChange) {
    let HealthChange { dc, before, verdict, .. } = change;
    let HealthVerdict { health, evidence, .. } = verdict;
    info!(%dc, %before, after = %health, evidence, "datacenter health changed");
}
