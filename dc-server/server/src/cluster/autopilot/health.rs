//! The health of a datacenter's servers, as their leader observes it.
//!
//! A server is healthy if it is alive in the LAN pool, has responded to the leader recently, and lacks
//! few log entries. The limits are settings of autopilot. The leader checks this once per second and
//! publishes the result for requests, through [`AutopilotHandle`].

use std::{sync::Arc, time::Duration};

use arc_swap::ArcSwapOption;
use raft::RaftServer;
use state::{ReplicatedState, autopilot::AutopilotSettings};
use tokio::time::Instant;
use topology::{PoolMember, member::servers_by_id};

/// Longer than gossip needs to detect a failure, so that a failed server is not reported twice.
const STALLED_AFTER: Duration = Duration::from_secs(15);

/// The settings of autopilot, and the health of the servers; clones share them.
#[derive(Clone)]
pub struct AutopilotHandle {
    configured: AutopilotSettings,
    health: Arc<ArcSwapOption<ClusterHealth>>,
}

/// The health of all servers in the Raft membership, sorted by Raft ID.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ClusterHealth {
    pub servers: Vec<ServerHealth>,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ServerHealth {
    pub server: RaftServer,
    /// Its entry in the LAN pool, if there is one.
    pub member: Option<PoolMember>,
    pub healthy: bool,
    /// When `healthy` last changed.
    pub since: Instant,
    /// Since when it has been alive, but behind or silent, without storing an entry.
    waiting_since: Option<Instant>,
    /// Whether that has lasted for [`STALLED_AFTER`].
    is_stalled: bool,
}

impl AutopilotHandle {
    /// The configured settings apply until an operator changes them for the datacenter.
    pub fn new(configured: AutopilotSettings) -> Self {
        Self { configured, health: Arc::default() }
    }

    /// Returns the settings that apply in this state.
    pub fn settings<'a>(&'a self, state: &'a ReplicatedState) -> &'a AutopilotSettings {
        state.autopilot().settings().unwrap_or(&self.configured)
    }

    /// Returns the health of the servers; `None` if this server has not led long enough to know it.
    pub fn health(&self) -> Option<Arc<ClusterHealth>> {
        self.health.load_full()
    }

    pub(crate) fn publish(&self, health: Option<Arc<ClusterHealth>>) {
        self.health.store(health);
    }
}

impl ClusterHealth {
    /// Evaluates the observations of a leader that sends heartbeats at this interval.
    pub fn observe(
        previous: Option<&Self>,
        settings: &AutopilotSettings,
        heartbeat: Duration,
        servers: Vec<RaftServer>,
        members: &[PoolMember],
        now: Instant,
    ) -> Self {
        let members = servers_by_id(members);
        let health = |server: RaftServer| {
            let member = members.get(&server.id).map(|member| (*member).clone());
            let is_alive = member.as_ref().is_some_and(PoolMember::is_alive);
            let healthy = is_alive && has_current_log(settings, heartbeat, &server);
            let before = previous.and_then(|all| all.find(server.id));
            let since = before.filter(|it| it.healthy == healthy).map_or(now, |it| it.since);
            let index = |server: &RaftServer| server.progress.map(|progress| progress.index);
            let is_behind = !healthy || server.progress.is_some_and(|progress| progress.lag > 0);
            let unchanged = before.filter(|it| index(&it.server) == index(&server));
            let waiting_since = (is_alive && is_behind && !server.leader)
                .then(|| unchanged.and_then(|it| it.waiting_since).unwrap_or(now));
            let is_stalled = waiting_since.is_some_and(|since| now - since >= STALLED_AFTER);
            ServerHealth { server, member, healthy, since, waiting_since, is_stalled }
        };
        Self { servers: servers.into_iter().map(health).collect() }
    }

    fn find(&self, id: u64) -> Option<&ServerHealth> {
        self.servers.iter().find(|it| it.server.id == id)
    }

    /// Returns since when the leader has observed the servers.
    pub fn observed_since(&self) -> Option<Instant> {
        self.servers.iter().map(|it| it.since).min()
    }

    /// Returns the servers that are alive, but make no progress.
    pub fn stalled(&self) -> impl Iterator<Item = &RaftServer> {
        self.servers.iter().filter(|it| it.is_stalled).map(|it| &it.server)
    }

    /// Returns whether all servers are healthy.
    pub fn is_healthy(&self) -> bool {
        self.servers.iter().all(|it| it.healthy)
    }

    /// Returns how many healthy voters can fail before the quorum is lost.
    pub fn failure_tolerance(&self) -> usize {
        let voters = || self.servers.iter().filter(|it| it.server.voter);
        let quorum = voters().count() / 2 + 1;
        voters().filter(|it| it.healthy).count().saturating_sub(quorum)
    }
}

/// Returns whether a server has responded in time and lacks few log entries. It can only respond to
/// the last heartbeat, so the interval is added to the limit.
fn has_current_log(settings: &AutopilotSettings, heartbeat: Duration, server: &RaftServer) -> bool {
    let Some(progress) = &server.progress else { return false };
    let contact_max = settings.last_contact_threshold.saturating_add(heartbeat);
    progress.contact.is_some_and(|contact| contact <= contact_max)
        && progress.lag <= settings.max_trailing_logs
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use raft::{LogProgress, protocol::RaftNode};
    use topology::{MemberProfile, MemberStatus, NodeId, NodeRole};
    use uuid::Uuid;

    use super::*;

    const HEARTBEAT: Duration = Duration::from_millis(150);

    fn server(id: u64, contact_ms: u64, lag: u64) -> RaftServer {
        let addr = format!("10.0.0.{id}:8300").parse().unwrap();
        let name: topology::NodeName = format!("s{id}").parse().unwrap();
        let contact = Some(Duration::from_millis(contact_ms));
        RaftServer {
            id,
            name: name.clone(),
            addr,
            logged: RaftNode::new(name, addr),
            voter: true,
            leader: id == 1,
            responsive: true,
            progress: Some(LogProgress { term: 2, index: 1000 - lag, lag, contact }),
        }
    }

    fn member(id: u64, status: MemberStatus) -> PoolMember {
        let profile = MemberProfile {
            name: format!("s{id}").parse().unwrap(),
            id: NodeId(Uuid::from_u64_pair(id, 0)),
            dc: "dc1".parse().unwrap(),
            role: NodeRole::Server,
            addr: format!("10.0.0.{id}:8301").parse().unwrap(),
            link: None,
            wan: None,
            version: String::new(),
            tags: BTreeMap::new(),
        };
        PoolMember { profile, status }
    }

    fn observe(
        previous: Option<&ClusterHealth>,
        servers: [RaftServer; 3],
        third: MemberStatus,
        now: Instant,
    ) -> ClusterHealth {
        let alive = MemberStatus::Alive;
        let members = [member(1, alive), member(2, alive), member(3, third)];
        let settings = AutopilotSettings::default();
        ClusterHealth::observe(previous, &settings, HEARTBEAT, servers.into(), &members, now)
    }

    #[test]
    fn failed_silent_and_slow_servers_are_unhealthy() {
        let now = Instant::now();
        let healthy = |third, status| {
            let health = observe(None, [server(1, 0, 0), server(2, 149, 0), third], status, now);
            (health.is_healthy(), health.failure_tolerance())
        };
        assert_eq!(healthy(server(3, 350, 250), MemberStatus::Alive), (true, 1));
        assert_eq!(healthy(server(3, 351, 0), MemberStatus::Alive), (false, 0));
        assert_eq!(healthy(server(3, 0, 251), MemberStatus::Alive), (false, 0));
        assert_eq!(healthy(server(3, 0, 0), MemberStatus::Failed), (false, 0));
    }

    #[test]
    fn learners_do_not_count_for_the_failure_tolerance() {
        let learner = RaftServer { voter: false, ..server(3, 0, 0) };
        let servers = [server(1, 0, 0), server(2, 0, 0), learner];
        let health = observe(None, servers, MemberStatus::Alive, Instant::now());
        assert_eq!((health.is_healthy(), health.failure_tolerance()), (true, 0));
    }

    #[test]
    fn the_time_of_the_last_change_is_kept() {
        let start = Instant::now();
        let later = |seconds| start + Duration::from_secs(seconds);
        let servers = || [server(1, 0, 0), server(2, 0, 0), server(3, 0, 0)];
        let first = observe(None, servers(), MemberStatus::Alive, start);
        let second = observe(Some(&first), servers(), MemberStatus::Failed, later(1));
        let third = observe(Some(&second), servers(), MemberStatus::Failed, later(2));
        let since: Vec<_> = third.servers.iter().map(|it| it.since).collect();
        assert_eq!(since, [start, start, later(1)]);
    }

    #[test]
    fn a_live_server_that_stores_nothing_is_stalled() {
        let now = Instant::now();
        let alive = MemberStatus::Alive;
        let stalled = |first, second, status| {
            let with = |third| [server(1, 0, 0), server(2, 0, 0), third];
            let before = observe(None, with(first), status, now);
            assert_eq!(before.stalled().count(), 0);
            observe(Some(&before), with(second), status, now + STALLED_AFTER).stalled().count()
        };
        assert_eq!(stalled(server(3, 0, 5), server(3, 0, 5), alive), 1);
        assert_eq!(stalled(server(3, 900, 0), server(3, 15_900, 0), alive), 1);
        assert_eq!(stalled(server(3, 0, 900), server(3, 0, 899), alive), 0);
        assert_eq!(stalled(server(3, 0, 0), server(3, 0, 0), alive), 0);
        assert_eq!(stalled(server(3, 900, 5), server(3, 15_900, 5), MemberStatus::Failed), 0);
    }
}
