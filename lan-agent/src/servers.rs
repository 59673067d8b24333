//! Selects the server of the local datacenter for the next request.
//!
//! Each agent has its own order of the servers, by rendezvous hashing of its seed and their names.
//! This distributes agents evenly, needs only one connection per agent, and moves only the affected
//! agents when a server is added or removed. A server that failed a request is excluded until it is
//! connected again. Servers that have failed according to gossip come last, and are used only while
//! connected.
//!
//! Requests that only the leader can answer may go directly to it ([`leader`]).
//!
//! All functions are pure: the caller provides members, connection states and the current time.

pub mod cluster_memory;
pub mod coalescer;
pub mod fallback;
pub mod leader;
pub mod link_client;
pub mod rpc_client;
pub mod server_status;

use std::{
    collections::{BTreeMap, BTreeSet},
    net::SocketAddr,
    sync::Arc,
    time::Duration,
};

use tokio::time::Instant;
use topology::{MemberStatus, NodeName, NodeRole, PoolMember};

use self::leader::DirectRequests;

/// How long a server is excluded after a failed request if its connection stayed open. Heartbeats
/// prove that it is alive.
const EXCLUDED_AFTER_FAILURE: Duration = Duration::from_secs(3);

/// How long the preferred server must have been connected before other connections are closed.
const STABLE_AFTER: Duration = Duration::from_secs(10);

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LocalServer {
    pub name: NodeName,
    /// Address for requests.
    pub link: SocketAddr,
    /// Address in the LAN pool.
    pub addr: SocketAddr,
}

/// The state of the connection to a server.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum ServerPath {
    Up {
        since: Instant,
        /// The leader, if the server names one.
        leader: Option<NodeName>,
    },
    /// The connection was lost, or could not be established.
    Down { reason: Arc<str> },
}

/// Changes to apply to the connections.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct ConnectionChanges {
    /// Servers to stay connected to: the preferred one, failed ones that may recover, and the leader
    /// if many requests need it. All servers while none is connected, or one is silent.
    pub connect: Vec<LocalServer>,
    /// Servers that no longer exist, or that another one has replaced.
    pub disconnect: Vec<LocalServer>,
    /// Unneeded connections, to close when idle.
    pub retire: Vec<LocalServer>,
    /// Servers whose connection was lost. Gossip should suspect them.
    pub lost: Vec<LocalServer>,
    /// Servers that are connected after the failure of any one. Gossip should contact them.
    pub returned: Vec<LocalServer>,
}

/// The known servers in this agent's order.
#[derive(Debug, Default)]
pub struct ServerSelector {
    seed: u64,
    ranked: Vec<RankedServer>,
    paths: BTreeMap<SocketAddr, ServerPath>,
    /// Send time and error of failed requests, by link address.
    failed: BTreeMap<SocketAddr, (Instant, String)>,
    /// Addresses whose connections are being closed because they are not needed.
    retired: BTreeSet<SocketAddr>,
    /// Servers that have left. They stay connected until another one is, to complete their requests.
    left: Vec<LocalServer>,
    direct_requests: DirectRequests,
    /// Whether a connected server has missed heartbeats.
    has_silent_server: bool,
    /// Whether the servers have too many agents for all to connect to each of them.
    is_crowded: bool,
}

#[derive(Debug)]
struct RankedServer {
    server: LocalServer,
    alive: bool,
}

impl ServerSelector {
    /// `seed` determines this agent's order.
    pub fn new(seed: u64) -> Self {
        Self { seed, ..Self::default() }
    }

    /// Updates the list of servers from the members of the pool.
    pub fn update_members(&mut self, members: &[PoolMember], now: Instant) -> ConnectionChanges {
        let mut ranked: Vec<RankedServer> = members.iter().filter_map(candidate).collect();
        // Live servers first, then by score.
        ranked.sort_by_key(|ranked| {
            let score = primitives::hash::rank(self.seed, ranked.server.name.as_str());
            (!ranked.alive, score, ranked.server.name.clone())
        });
        // Another server may have taken over the address of a failed one.
        let mut links = BTreeSet::new();
        ranked.retain(|it| links.insert(it.server.link));
        let before = std::mem::replace(&mut self.ranked, ranked);
        let is_current = |server: &LocalServer| {
            let mut now = self.ranked.iter().map(|it| &it.server);
            now.any(|it| (&it.name, it.link) == (&server.name, server.link))
        };
        let removed = before.into_iter().map(|it| it.server).chain(std::mem::take(&mut self.left));
        let (left, disconnect) = removed
            .filter(|server| !is_current(server))
            .partition(|server| self.is_up(server.link) && !links.contains(&server.link));
        self.left = left;
        self.failed.retain(|link, _| links.contains(link));
        ConnectionChanges {
            connect: self.wanted_connections(now),
            disconnect,
            ..ConnectionChanges::default()
        }
    }

    /// Updates the connection states, by link address.
    pub fn update_paths(
        &mut self,
        paths: BTreeMap<SocketAddr, ServerPath>,
        now: Instant,
    ) -> ConnectionChanges {
        let before = std::mem::replace(&mut self.paths, paths);
        let paths = &self.paths;
        // Connected after the failure.
        self.failed.retain(|link, (sent_at, _)| {
            !matches!(paths.get(link), Some(ServerPath::Up { since, .. }) if *since >= *sent_at)
        });
        let was_up = |link| matches!(before.get(&link), Some(ServerPath::Up { .. }));
        let lost = self
            .ranked
            .iter()
            .map(|it| &it.server)
            .filter(|server| was_up(server.link) && !self.is_up(server.link))
            .filter(|server| !self.retired.contains(&server.link))
            .cloned()
            .collect();
        let is_down = |path: &ServerPath| matches!(path, ServerPath::Down { .. });
        let is_new = |it: &LocalServer| !was_up(it.link) && self.is_up(it.link);
        let returned =
            self.all().into_iter().filter(|it| is_new(it) && before.values().any(is_down));
        let returned = returned.collect();
        self.retired.retain(|link| matches!(self.paths.get(link), Some(ServerPath::Up { .. })));
        ConnectionChanges {
            connect: self.wanted_connections(now),
            lost,
            returned,
            ..ConnectionChanges::default()
        }
    }

    /// While a server is silent, the agent connects to all others and closes no connection.
    pub fn set_silent_server(&mut self, is_silent: bool) {
        self.has_silent_server = is_silent;
    }

    /// In a crowd, the agent only connects to a further server when the one before has failed.
    pub fn set_crowded(&mut self, is_crowded: bool) {
        self.is_crowded = is_crowded;
    }

    /// Adapts the connections to the current needs. Unneeded ones are closed once the connection to
    /// the preferred server is stable.
    pub fn update_connections(&mut self, now: Instant) -> ConnectionChanges {
        let wanted = self.wanted_connections(now);
        for server in &wanted {
            self.retired.remove(&server.link);
        }
        let mut retire = Vec::new();
        if self.is_any_up() {
            retire.append(&mut self.left);
        }
        let is_stable = |server: &LocalServer| match self.paths.get(&server.link) {
            Some(ServerPath::Up { since, .. }) => now >= *since + STABLE_AFTER,
            Some(ServerPath::Down { .. }) | None => false,
        };
        if wanted.first().is_some_and(is_stable) {
            let is_unneeded = |server: &LocalServer| {
                self.is_up(server.link)
                    && !wanted.contains(server)
                    && !self.retired.contains(&server.link)
            };
            retire.extend(self.all().into_iter().filter(is_unneeded));
            self.retired.extend(retire.iter().map(|server| server.link));
        }
        ConnectionChanges { connect: wanted, retire, ..ConnectionChanges::default() }
    }

    /// Excludes a server after a failed request, until it is connected again. `sent_at` is when the
    /// request was sent.
    pub fn record_failure(
        &mut self,
        link: SocketAddr,
        sent_at: Instant,
        now: Instant,
        why: String,
    ) -> ConnectionChanges {
        let renewed = matches!(self.paths.get(&link), Some(ServerPath::Up { since, .. }) if *since >= sent_at);
        if !renewed && self.ranked.iter().any(|it| it.server.link == link) {
            self.failed.insert(link, (sent_at, why));
        }
        ConnectionChanges { connect: self.wanted_connections(now), ..ConnectionChanges::default() }
    }

    /// Returns the server for the next request, without those in `tried`.
    pub fn next(&self, tried: &[SocketAddr], now: Instant) -> Option<LocalServer> {
        let usable = |it: &&RankedServer| {
            let link = it.server.link;
            !tried.contains(&link) && !self.is_excluded(link, now) && (it.alive || self.is_up(link))
        };
        self.ranked.iter().find(usable).map(|it| it.server.clone())
    }

    /// Returns the leader for a request that needs it, if the request should go directly to it.
    pub fn leader_for_request(&mut self, now: Instant) -> Option<LocalServer> {
        self.direct_requests.count(now);
        self.leader(now)
    }

    /// Returns the leader, if requests that need it should go directly to it.
    pub fn leader(&self, now: Instant) -> Option<LocalServer> {
        if !self.direct_requests.are_possible(now) {
            return None;
        }
        let is_usable =
            |server: &&LocalServer| self.is_up(server.link) && !self.is_excluded(server.link, now);
        self.named_leader(now).filter(is_usable).cloned()
    }

    /// Sends requests through other servers for a while, because the leader did not respond.
    pub fn avoid_leader(&mut self, now: Instant) {
        self.direct_requests.avoid(now);
    }

    /// Returns the leader that the preferred server names, unless that is the leader itself.
    fn named_leader(&self, now: Instant) -> Option<&LocalServer> {
        let preferred = self.next(&[], now)?;
        let Some(ServerPath::Up { leader: Some(leader), .. }) = self.paths.get(&preferred.link)
        else {
            return None;
        };
        let live = self.ranked.iter().filter(|it| it.alive).map(|it| &it.server);
        live.filter(|it| it.link != preferred.link).find(|it| it.name == *leader)
    }

    /// Returns the reason why each server is unavailable.
    pub fn unavailable_reason(&self) -> String {
        if self.ranked.is_empty() {
            return "this agent does not know any server of its datacenter".to_owned();
        }
        let reasons = self.ranked.iter().map(|it| {
            let link = it.server.link;
            let reason = match (self.failed.get(&link), self.paths.get(&link)) {
                (Some((_, why)), _) => why.as_str(),
                (None, Some(ServerPath::Down { reason })) => reason,
                (None, _) if it.alive => "not connected yet",
                (None, _) => "marked as failed in the LAN pool",
            };
            format!("{} ({link}): {reason}", it.server.name)
        });
        reasons.collect::<Vec<_>>().join("; ")
    }

    fn is_up(&self, link: SocketAddr) -> bool {
        matches!(self.paths.get(&link), Some(ServerPath::Up { .. }))
    }

    fn is_any_up(&self) -> bool {
        self.ranked.iter().any(|it| self.is_up(it.server.link))
    }

    fn is_excluded(&self, link: SocketAddr, now: Instant) -> bool {
        let failed = self.failed.get(&link);
        failed.is_some_and(|(sent_at, _)| {
            !self.is_up(link) || now < *sent_at + EXCLUDED_AFTER_FAILURE
        })
    }

    /// Returns all servers in this agent's order.
    pub fn all(&self) -> Vec<LocalServer> {
        self.ranked.iter().map(|it| it.server.clone()).collect()
    }

    /// Returns the servers to stay connected to, the preferred one first.
    fn wanted_connections(&self, now: Instant) -> Vec<LocalServer> {
        if !self.is_any_up() || self.has_silent_server {
            // Use the first one that responds.
            let mut servers = self.all();
            let is_down = |link| matches!(self.paths.get(&link), Some(ServerPath::Down { .. }));
            let mut hopeful = (1..).zip(&servers).filter(|(_, server)| !is_down(server.link));
            if let Some((len, _)) = hopeful.nth(self.is_any_up().into()).filter(|_| self.is_crowded)
            {
                servers.truncate(len);
            }
            return servers;
        }
        let preferred = self.next(&[], now);
        let failed = self.ranked.iter().filter(|it| self.failed.contains_key(&it.server.link));
        let leader =
            self.named_leader(now).filter(|_| self.direct_requests.are_worthwhile(now)).cloned();
        let failed = failed.map(|it| it.server.clone());
        preferred.into_iter().chain(failed).chain(leader).collect()
    }
}

fn candidate(member: &PoolMember) -> Option<RankedServer> {
    let profile = &member.profile;
    let link = profile.link.filter(|_| profile.role == NodeRole::Server)?;
    let alive = match member.status {
        MemberStatus::Alive => true,
        MemberStatus::Leaving | MemberStatus::Failed => false,
        MemberStatus::Left => return None,
    };
    let server = LocalServer { name: profile.name.clone(), link, addr: profile.addr };
    Some(RankedServer { server, alive })
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use proptest::prelude::*;
    use topology::{MemberProfile, NodeId};
    use uuid::Uuid;

    use super::*;

    fn link(number: usize) -> SocketAddr {
        format!("10.0.0.{number}:8300").parse().unwrap()
    }

    fn member(number: usize, status: MemberStatus) -> PoolMember {
        let profile = MemberProfile {
            name: format!("s{number}").parse().unwrap(),
            id: NodeId(Uuid::from_u128(number as u128)),
            dc: "dc1".parse().unwrap(),
            role: NodeRole::Server,
            addr: format!("10.0.0.{number}:8301").parse().unwrap(),
            link: Some(link(number)),
            wan: None,
            version: "0.1.0".to_owned(),
            tags: BTreeMap::new(),
        };
        PoolMember { profile, status }
    }

    fn up(since: Instant) -> ServerPath {
        ServerPath::Up { since, leader: None }
    }

    fn servers(seed: u64, numbers: &[usize]) -> ServerSelector {
        let mut servers = ServerSelector::new(seed);
        let members: Vec<PoolMember> =
            numbers.iter().map(|n| member(*n, MemberStatus::Alive)).collect();
        servers.update_members(&members, Instant::now());
        servers
    }

    fn order(servers: &ServerSelector) -> Vec<SocketAddr> {
        let mut tried = Vec::new();
        while let Some(server) = servers.next(&tried, Instant::now()) {
            tried.push(server.link);
        }
        tried
    }

    #[test]
    fn agents_spread_evenly_over_servers() {
        let mut counts = BTreeMap::new();
        for seed in 0..3000 {
            let first = servers(seed, &[1, 2, 3]).next(&[], Instant::now()).unwrap();
            *counts.entry(first.link).or_insert(0) += 1;
        }
        for (link, count) in counts {
            assert!((850..1150).contains(&count), "{link}: {count}");
        }
    }

    #[test]
    fn server_with_reused_address_replaces_the_old_one() {
        let mut servers = servers(7, &[1, 2]);
        let named = |number: usize, at: usize, status| {
            let mut member = member(number, status);
            member.profile.link = Some(link(at));
            member
        };
        let alive = MemberStatus::Alive;
        let swapped =
            servers.update_members(&[named(1, 2, alive), named(2, 1, alive)], Instant::now());
        assert_eq!((swapped.connect.len(), swapped.disconnect.len()), (2, 2), "{swapped:?}");
        let members = [named(1, 2, MemberStatus::Failed), named(2, 1, alive), named(3, 2, alive)];
        let replaced = servers.update_members(&members, Instant::now());
        let names = |servers: Vec<LocalServer>| {
            let names: BTreeSet<String> = servers.iter().map(|it| it.name.to_string()).collect();
            names.into_iter().collect::<Vec<_>>()
        };
        assert_eq!(names(replaced.disconnect), ["s1"]);
        assert_eq!(names(replaced.connect), ["s2", "s3"]);
    }

    #[test]
    fn failed_server_is_excluded_until_reconnected() {
        let mut servers = servers(7, &[1, 2, 3]);
        let start = Instant::now();
        let at = |secs| start + Duration::from_secs(secs);
        let connected = |link, secs| BTreeMap::from([(link, up(at(secs)))]);
        let first = servers.next(&[], at(1)).unwrap();
        servers.update_paths(connected(first.link, 1), at(1));
        let changes =
            servers.record_failure(first.link, at(2), at(2), "connection lost".to_owned());
        assert!(changes.connect.contains(&first), "to notice its recovery");
        assert_ne!(servers.next(&[], at(2)).as_ref(), Some(&first));
        // The old connection does not prove that the server has recovered.
        servers.update_paths(connected(first.link, 1), at(2));
        assert_ne!(servers.next(&[], at(2)).as_ref(), Some(&first));
        servers.update_paths(connected(first.link, 3), at(3));
        assert_eq!(servers.next(&[], at(3)), Some(first));
    }

    #[test]
    fn in_a_crowd_the_next_server_is_only_connected_after_a_failure() {
        let mut servers = servers(7, &[1, 2, 3]);
        let now = Instant::now();
        let all = servers.all();
        let down = ServerPath::Down { reason: "lost".into() };
        assert_eq!(servers.update_connections(now).connect, all);
        servers.set_crowded(true);
        let mut paths = BTreeMap::new();
        for failed in 0..3 {
            assert_eq!(servers.update_paths(paths.clone(), now).connect, all[..=failed]);
            paths.insert(all[failed].link, down.clone());
        }
        paths.insert(all[1].link, up(now));
        assert_eq!(servers.update_paths(paths, now).returned, all[1..2]);

        servers.update_paths(BTreeMap::from([(all[0].link, up(now))]), now);
        servers.set_silent_server(true);
        assert_eq!(servers.update_connections(now).connect, all[..2]);
    }

    #[test]
    fn failure_on_a_replaced_connection_is_ignored() {
        let mut servers = servers(7, &[1]);
        let start = Instant::now();
        let since = start + Duration::from_secs(2);
        servers.update_paths(BTreeMap::from([(link(1), up(since))]), since);
        servers.record_failure(link(1), start, since, "connection lost".to_owned());
        assert!(servers.next(&[], since).is_some());
    }

    #[test]
    fn failure_on_an_open_connection_excludes_for_a_while() {
        let mut servers = servers(7, &[1]);
        let start = Instant::now();
        servers.update_paths(BTreeMap::from([(link(1), up(start))]), start);
        let sent_at = start + Duration::from_secs(1);
        servers.record_failure(link(1), sent_at, sent_at, "stream reset".to_owned());
        assert_eq!(servers.next(&[], sent_at + Duration::from_secs(2)), None);
        assert!(servers.next(&[], sent_at + EXCLUDED_AFTER_FAILURE).is_some());
    }

    #[test]
    fn server_failed_in_gossip_is_last_and_needs_a_connection() {
        let mut servers = ServerSelector::new(7);
        let members = [member(1, MemberStatus::Failed), member(2, MemberStatus::Alive)];
        servers.update_members(&members, Instant::now());
        assert_eq!(order(&servers), [link(2)]);
        let since = Instant::now();
        servers.update_paths(BTreeMap::from([(link(1), up(since))]), since);
        assert_eq!(order(&servers), [link(2), link(1)]);
    }

    #[test]
    fn left_servers_are_disconnected_and_removed() {
        let mut servers = servers(7, &[1, 2]);
        let now = Instant::now();
        servers.record_failure(link(1), now, now, "no answer".to_owned());
        let members = [member(1, MemberStatus::Left), member(2, MemberStatus::Alive)];
        let changes = servers.update_members(&members, now);
        assert_eq!(changes.disconnect.len(), 1);
        assert_eq!(changes.disconnect[0].link, link(1));
        assert_eq!(changes.connect.len(), 1);
        assert_eq!(order(&servers), [link(2)]);
    }

    #[test]
    fn left_server_stays_connected_until_another_one_is() {
        let mut servers = servers(7, &[1, 2]);
        let now = Instant::now();
        servers.update_paths(BTreeMap::from([(link(1), up(now))]), now);
        let members = [member(1, MemberStatus::Left), member(2, MemberStatus::Alive)];
        let changes = servers.update_members(&members, now);
        assert_eq!((changes.disconnect, changes.connect.len()), (vec![], 1));
        assert_eq!(servers.update_connections(now).retire, []);
        assert!(servers.unavailable_reason().ends_with("not connected yet"));
        servers.update_paths(BTreeMap::from([1, 2].map(|it| (link(it), up(now)))), now);
        let retired = servers.update_connections(now).retire;
        assert_eq!(retired.iter().map(|it| it.link).collect::<Vec<_>>(), [link(1)]);
    }

    #[test]
    fn client_agents_are_not_selected() {
        let mut client = member(1, MemberStatus::Alive);
        client.profile.role = NodeRole::Client;
        let mut servers = ServerSelector::new(7);
        servers.update_members(&[client], Instant::now());
        assert_eq!(servers.next(&[], Instant::now()), None);
        assert!(servers.unavailable_reason().contains("not know any server"));
    }

    #[test]
    fn unavailable_reason_names_each_server() {
        let mut servers = servers(7, &[1, 2]);
        let now = Instant::now();
        servers.record_failure(link(1), now, now, "no answer".to_owned());
        servers.record_failure(link(2), now, now, "connection lost".to_owned());
        assert_eq!(servers.next(&[], Instant::now()), None);
        let why = servers.unavailable_reason();
        assert!(why.contains("s1 (10.0.0.1:8300): no answer"), "{why}");
        assert!(why.contains("s2 (10.0.0.2:8300): connection lost"), "{why}");
    }

    #[test]
    fn unneeded_connections_are_retired_when_stable() {
        let mut servers = servers(7, &[1, 2, 3]);
        let start = Instant::now();
        let at = |secs| start + Duration::from_secs(secs);
        let connected =
            |numbers: &[usize]| numbers.iter().map(|number| (link(*number), up(start))).collect();
        servers.update_paths(connected(&[1, 2, 3]), start);
        let preferred = servers.next(&[], start).unwrap();
        let early = servers.update_connections(at(9)).retire;
        assert_eq!(early, [], "the connection is not stable yet");
        let unneeded = servers.update_connections(at(10)).retire;
        assert_eq!(unneeded.len(), 2);
        assert!(!unneeded.contains(&preferred));
        assert_eq!(servers.update_connections(at(11)).retire, [], "once");
        let left = BTreeMap::from([(preferred.link, up(start))]);
        assert_eq!(
            servers.update_paths(left, at(12)).lost,
            [],
            "retired connections are not reported as lost"
        );
        servers.update_paths(connected(&[1, 2, 3]), at(13));
        assert_eq!(
            servers.update_connections(at(14)).retire.len(),
            2,
            "reconnected servers are retired again"
        );
    }

    #[test]
    fn lost_connection_is_reported_once() {
        let mut servers = servers(7, &[1]);
        let since = Instant::now();
        servers.update_paths(BTreeMap::from([(link(1), up(since))]), since);
        let down = BTreeMap::from([(link(1), ServerPath::Down { reason: "no heartbeat".into() })]);
        assert_eq!(servers.update_paths(down.clone(), since).lost.len(), 1);
        assert_eq!(servers.update_paths(down, since).lost.len(), 0);
    }

    #[test]
    fn many_requests_for_the_leader_go_directly_to_it() {
        let mut servers = servers(7, &[1, 2, 3]);
        let now = Instant::now();
        let preferred = servers.next(&[], now).unwrap();
        let leader = servers.all().into_iter().find(|it| *it != preferred).unwrap();
        let paths = |connected: &[&LocalServer], leader: &LocalServer| {
            let path = |server: &&LocalServer| {
                let leader = Some(leader.name.clone());
                (server.link, ServerPath::Up { since: now, leader })
            };
            connected.iter().map(path).collect::<BTreeMap<_, _>>()
        };
        servers.update_paths(paths(&[&preferred], &leader), now);
        assert_eq!(servers.leader_for_request(now), None);
        let wanted = servers.update_connections(now).connect;
        assert_eq!(wanted, std::slice::from_ref(&preferred));
        (0..200).for_each(|_| assert_eq!(servers.leader_for_request(now), None));
        assert_eq!(servers.update_connections(now).connect, [preferred.clone(), leader.clone()]);
        servers.update_paths(paths(&[&preferred, &leader], &leader), now);
        assert_eq!(servers.leader_for_request(now), Some(leader.clone()));
        assert_eq!(servers.next(&[], now), Some(preferred.clone()), "for other requests");
        // The preferred server has noticed a change first.
        servers.update_paths(paths(&[&preferred, &leader], &preferred), now);
        assert_eq!(servers.leader(now), None);
        servers.update_paths(paths(&[&preferred, &leader], &leader), now);
        servers.avoid_leader(now);
        assert_eq!(servers.leader(now), None);
        let later = now + STABLE_AFTER;
        assert_eq!(servers.leader(later), Some(leader));
        let idle = now + Duration::from_secs(100);
        assert_eq!(servers.update_connections(idle).retire.len(), 1);
    }

    proptest! {
        #[test]
        fn removed_server_moves_only_its_own_agents(seed: u64, removed in 1usize..=5) {
            let all = [1, 2, 3, 4, 5];
            let rest: Vec<usize> = all.into_iter().filter(|number| *number != removed).collect();
            let mut before = order(&servers(seed, &all));
            before.retain(|at| *at != link(removed));
            prop_assert_eq!(before, order(&servers(seed, &rest)));
        }
    }
}
