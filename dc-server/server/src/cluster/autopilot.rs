//! Manages the members of the Raft cluster. Pure functions of the LAN pool and the current
//! membership.
//!
//! A server in the LAN pool is added as a learner at once and becomes a voter after it was alive
//! for the stabilization time. A server that left is removed at once. A failed server is removed
//! after the stabilization time, if the failed servers are a minority of the voters and enough
//! voters remain. Servers are identified by their Raft ID. If the name or address changes, the
//! membership is updated. Read replicas stay learners; a voter that was restarted as a read replica
//! becomes a learner. There is one change at a time; the next one is planned when it is complete.
//! Gossip may be wrong, so a voter is only removed if a majority of the others responds to the leader.
//!
//! If the servers stand in three or more sites, [`sites`] chooses the voters instead.
//!
//! The other rules are those of Consul's autopilot, with one exception: Consul removes failed servers
//! immediately. Here a restart does not cause two membership changes.

pub mod health;
pub(crate) mod requests;
pub(crate) mod servers;
pub(crate) mod settings;
pub mod sites;

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use raft::protocol::RaftNode;
use state::autopilot::AutopilotSettings;
use topology::{MemberStatus, PoolMember, member::servers_by_id};

use self::health::{ClusterHealth, ServerHealth};

/// Tag of a read replica in the LAN pool, as in Consul.
pub const READ_REPLICA_TAG: &str = "read_replica";

/// Tag with the setting `bootstrap_expect` in the LAN pool, as in Consul. Absent without it.
pub const EXPECT_TAG: &str = "expect";

/// A server that is missing from the LAN pool is removed after this many stabilization times.
const ABSENCE_FACTOR: u32 = 6;

/// A server in the LAN pool.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LanServer {
    /// Raft ID.
    pub id: u64,
    /// What it announces now.
    pub node: RaftNode,
    pub status: MemberStatus,
    /// Time since the last change of the status.
    pub since: Duration,
    /// Whether it must not vote.
    pub read_replica: bool,
    /// Whether it has the setting `bootstrap_expect`.
    pub has_expect: bool,
}

/// The current members of the Raft cluster, by ID.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct RaftMembership {
    pub voters: BTreeSet<u64>,
    pub learners: BTreeSet<u64>,
    /// Names and addresses as recorded in the Raft log.
    pub nodes: BTreeMap<u64, RaftNode>,
    /// Members that respond and have an almost complete log.
    pub healthy: BTreeSet<u64>,
    /// Members that respond to the leader, whatever gossip says.
    pub responsive: BTreeSet<u64>,
}

impl RaftMembership {
    /// Groups the servers by voters and learners.
    pub fn new(health: &ClusterHealth) -> Self {
        let mut peers = Self::default();
        for ServerHealth { server, healthy, .. } in &health.servers {
            if *healthy {
                peers.healthy.insert(server.id);
            }
            if server.responsive {
                peers.responsive.insert(server.id);
            }
            peers.nodes.insert(server.id, server.logged.clone());
            if server.voter {
                peers.voters.insert(server.id);
            } else {
                peers.learners.insert(server.id);
            }
        }
        peers
    }

    /// Returns whether a quorum responds without a member. Otherwise its removal could neither be
    /// completed nor undone, and the datacenter would accept no writes.
    fn can_spare(&self, id: u64, leader: u64) -> bool {
        let remaining = || self.voters.iter().filter(|voter| **voter != id);
        let responds = |voter: &&u64| **voter == leader || self.responsive.contains(voter);
        !self.voters.contains(&id)
            || (id != leader && remaining().filter(responds).count() * 2 > remaining().count())
    }
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum MembershipChange {
    /// Add a learner, or update the name and address of a member.
    AddLearner {
        id: u64,
        peer: RaftNode,
    },
    /// Make a learner a voter.
    Promote(u64),
    /// Make a voter a learner.
    Demote(u64),
    /// Make exactly these members the voters, in one joint change.
    SetVoters(BTreeSet<u64>),
    /// Make another voter the leader, because this one must not vote any more, or is a worse leader.
    TransferLeadership(u64),
    Remove(u64),
}

/// The leader is never removed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct CurrentLeader {
    /// Raft ID.
    pub id: u64,
    /// How long it has been the leader and has observed the LAN pool.
    pub since: Duration,
}

/// Returns the next membership change, if one is needed.
pub fn plan(
    settings: &AutopilotSettings,
    leader: CurrentLeader,
    peers: &RaftMembership,
    pool: &BTreeMap<u64, LanServer>,
) -> Option<MembershipChange> {
    let candidates = sites::candidates(settings, leader, peers, pool);
    if sites::is_stretched(&candidates) {
        let is_obsolete = |id: &&u64| {
            is_gone(**id, peers, pool)
                || (settings.cleanup_dead_servers && is_dead(**id, settings, leader, pool))
        };
        let obsolete = peers.learners.iter().find(is_obsolete);
        let hand_over = new_read_replica(leader.id, peers, pool)
            .filter(|change| matches!(change, MembershipChange::TransferLeadership(_)));
        return (obsolete.map(|id| MembershipChange::Remove(*id)))
            .or_else(|| new_or_changed(peers, pool))
            .or(hand_over)
            .or_else(|| {
                sites::plan(&candidates, min_quorum(settings)).map(MembershipChange::SetVoters)
            });
    }
    replaced_or_left(leader.id, peers, pool)
        .or_else(|| new_or_changed(peers, pool))
        .or_else(|| promotable(settings, peers, pool))
        .or_else(|| new_read_replica(leader.id, peers, pool))
        .or_else(|| failed_server(settings, leader, peers, pool))
}

fn min_quorum(settings: &AutopilotSettings) -> usize {
    usize::try_from(settings.min_quorum).unwrap_or(usize::MAX)
}

/// Returns whether a member left, or its name now belongs to another live server, because its disk was
/// wiped. A reused address proves nothing: restarted servers may swap addresses.
fn is_gone(id: u64, peers: &RaftMembership, pool: &BTreeMap<u64, LanServer>) -> bool {
    let has_successor = |peer: &RaftNode| {
        pool.values()
            .any(|other| other.node.name == peer.name && other.status == MemberStatus::Alive)
    };
    match pool.get(&id) {
        Some(server) => server.status == MemberStatus::Left,
        None => peers.nodes.get(&id).is_some_and(has_successor),
    }
}

/// Returns whether a server has failed for the stabilization time. One that was removed from the pool
/// counts, too. A new leader first waits for servers that it has not discovered yet.
fn is_dead(
    id: u64,
    settings: &AutopilotSettings,
    leader: CurrentLeader,
    pool: &BTreeMap<u64, LanServer>,
) -> bool {
    let stabilization = settings.server_stabilization_time;
    match pool.get(&id) {
        None => id != leader.id && leader.since >= stabilization * ABSENCE_FACTOR,
        Some(server) => server.status == MemberStatus::Failed && server.since >= stabilization,
    }
}

/// Returns whether a learner may become a voter.
fn can_vote(
    id: u64,
    settings: &AutopilotSettings,
    peers: &RaftMembership,
    pool: &BTreeMap<u64, LanServer>,
) -> bool {
    let is_stable = |server: &LanServer| {
        server.status == MemberStatus::Alive
            && server.since >= settings.server_stabilization_time
            && !server.read_replica
    };
    peers.healthy.contains(&id) && pool.get(&id).is_some_and(is_stable)
}

fn replaced_or_left(
    me: u64,
    peers: &RaftMembership,
    pool: &BTreeMap<u64, LanServer>,
) -> Option<MembershipChange> {
    let mut members = peers.learners.iter().chain(&peers.voters);
    let gone = members.find(|id| is_gone(**id, peers, pool) && peers.can_spare(**id, me));
    gone.map(|id| MembershipChange::Remove(*id))
}

fn new_or_changed(
    peers: &RaftMembership,
    pool: &BTreeMap<u64, LanServer>,
) -> Option<MembershipChange> {
    let unknown = |server: &&LanServer| peers.nodes.get(&server.id) != Some(&server.node);
    let server =
        pool.values().filter(|server| server.status == MemberStatus::Alive).find(unknown)?;
    Some(MembershipChange::AddLearner { id: server.id, peer: server.node.clone() })
}

fn promotable(
    settings: &AutopilotSettings,
    peers: &RaftMembership,
    pool: &BTreeMap<u64, LanServer>,
) -> Option<MembershipChange> {
    let learner = peers.learners.iter().find(|id| can_vote(**id, settings, peers, pool));
    learner.map(|id| MembershipChange::Promote(*id))
}

/// Finds a voter that has become a read replica. It continues to vote as long as the quorum of the
/// others would be lost without it, or if there are only read replicas.
fn new_read_replica(
    me: u64,
    peers: &RaftMembership,
    pool: &BTreeMap<u64, LanServer>,
) -> Option<MembershipChange> {
    let is_alive =
        |id: &&u64| pool.get(id).is_some_and(|server| server.status == MemberStatus::Alive);
    let is_replica = |id: &&u64| pool.get(id).is_some_and(|server| server.read_replica);
    let successor = peers.voters.iter().filter(is_alive).find(|id| !is_replica(id))?;
    // The leader last.
    let replica = *peers.voters.iter().filter(is_replica).max_by_key(|id| **id != me)?;
    if replica == me {
        return Some(MembershipChange::TransferLeadership(*successor));
    }
    peers.can_spare(replica, me).then_some(MembershipChange::Demote(replica))
}

fn failed_server(
    settings: &AutopilotSettings,
    leader: CurrentLeader,
    peers: &RaftMembership,
    pool: &BTreeMap<u64, LanServer>,
) -> Option<MembershipChange> {
    if !settings.cleanup_dead_servers {
        return None;
    }
    let is_dead = |id: &u64| is_dead(*id, settings, leader, pool);
    if let Some(learner) = peers.learners.iter().find(|id| is_dead(id)) {
        return Some(MembershipChange::Remove(*learner));
    }
    let dead: Vec<u64> = peers.voters.iter().copied().filter(is_dead).collect();
    let minority = peers.voters.len().saturating_sub(1) / 2;
    let remaining = peers.voters.len().saturating_sub(dead.len());
    let remaining_min = min_quorum(settings).max(1);
    match dead.iter().find(|id| peers.can_spare(**id, leader.id)) {
        Some(id) if dead.len() <= minority && remaining >= remaining_min => {
            Some(MembershipChange::Remove(*id))
        }
        _ => None,
    }
}

/// Returns the servers among the members of the LAN pool. `since` returns the time since the last
/// change of a member's status.
pub fn lan_servers<'a>(
    members: impl IntoIterator<Item = &'a PoolMember>,
    since: impl Fn(&PoolMember) -> Duration,
) -> BTreeMap<u64, LanServer> {
    let candidate = |(id, member): (u64, &PoolMember)| {
        let PoolMember { profile, status } = member;
        let server = LanServer {
            id,
            node: RaftNode::of(profile)?,
            status: *status,
            since: since(member),
            read_replica: profile.tags.contains_key(READ_REPLICA_TAG),
            has_expect: profile.tags.contains_key(EXPECT_TAG),
        };
        Some((id, server))
    };
    servers_by_id(members).into_iter().filter_map(candidate).collect()
}

/// Adds servers from `before` that were removed from the LAN pool but are still listed elsewhere.
/// They count as left: an operator pruned them, another server took over the name, or they were
/// unreachable for days.
pub fn add_forgotten(
    pool: &mut BTreeMap<u64, LanServer>,
    before: BTreeMap<u64, LanServer>,
    is_listed: impl Fn(u64) -> bool,
) {
    for (id, server) in before.into_iter().filter(|(id, _)| is_listed(*id)) {
        pool.entry(id).or_insert(LanServer { status: MemberStatus::Left, ..server });
    }
}

#[cfg(test)]
mod tests {
    use std::net::SocketAddr;

    use topology::NodeName;

    use super::*;
    use proptest::prelude::*;

    const LONG: Duration = Duration::from_secs(60);

    fn link(id: u64) -> SocketAddr {
        SocketAddr::from(([127, 0, 0, u8::try_from(id % 256).unwrap()], 8300))
    }

    fn peer(id: u64) -> RaftNode {
        RaftNode::new(NodeName::new(format!("s{id}")).unwrap(), link(id))
    }

    fn server(id: u64, status: MemberStatus, since: Duration) -> (u64, LanServer) {
        (id, LanServer { id, node: peer(id), status, since, read_replica: false, has_expect: true })
    }

    fn peers(voters: &[u64], learners: &[u64]) -> RaftMembership {
        RaftMembership {
            voters: voters.iter().copied().collect(),
            learners: learners.iter().copied().collect(),
            nodes: voters.iter().chain(learners).map(|id| (*id, peer(*id))).collect(),
            healthy: voters.iter().chain(learners).copied().collect(),
            responsive: voters.iter().chain(learners).copied().collect(),
        }
    }

    fn alive(ids: &[u64]) -> BTreeMap<u64, LanServer> {
        ids.iter().map(|id| server(*id, MemberStatus::Alive, LONG)).collect()
    }

    fn planned(
        peers: &RaftMembership,
        pool: &BTreeMap<u64, LanServer>,
    ) -> Option<MembershipChange> {
        plan(&AutopilotSettings::default(), CurrentLeader { id: 1, since: 10 * LONG }, peers, pool)
    }

    #[test]
    fn a_new_leader_waits_for_undiscovered_servers() {
        let fresh = CurrentLeader { id: 1, since: Duration::from_secs(11) };
        let voters = peers(&[1, 2, 3], &[]);
        assert_eq!(plan(&AutopilotSettings::default(), fresh, &voters, &alive(&[1, 2])), None);
        assert_eq!(planned(&voters, &alive(&[1, 2])), Some(MembershipChange::Remove(3)));
    }

    #[test]
    fn a_healthy_cluster_needs_no_change() {
        assert_eq!(planned(&peers(&[1, 2, 3], &[]), &alive(&[1, 2, 3])), None);
    }

    #[test]
    fn a_new_server_is_a_learner_first() {
        let mut pool = alive(&[1, 2, 3]);
        pool.extend([server(4, MemberStatus::Alive, Duration::ZERO)]);
        let change = planned(&peers(&[1, 2, 3], &[]), &pool);
        assert!(matches!(change, Some(MembershipChange::AddLearner { id: 4, .. })), "{change:?}");
        assert_eq!(planned(&peers(&[1, 2, 3], &[4]), &pool), None);
        pool.extend([server(4, MemberStatus::Alive, LONG)]);
        assert_eq!(planned(&peers(&[1, 2, 3], &[4]), &pool), Some(MembershipChange::Promote(4)));
    }

    #[test]
    fn a_server_that_has_not_caught_up_does_not_vote() {
        let mut members = peers(&[1, 2, 3], &[4]);
        members.healthy.remove(&4);
        assert_eq!(planned(&members, &alive(&[1, 2, 3, 4])), None);
    }

    /// Returns live servers, some of which are read replicas.
    fn with_replicas(ids: &[u64], replicas: &[u64]) -> BTreeMap<u64, LanServer> {
        let mut pool = alive(ids);
        for id in replicas {
            pool.get_mut(id).unwrap().read_replica = true;
        }
        pool
    }

    #[test]
    fn a_read_replica_stays_a_learner() {
        let members = peers(&[1, 2, 3], &[4]);
        assert_eq!(planned(&members, &with_replicas(&[1, 2, 3, 4], &[4])), None);
        let change = planned(&members, &alive(&[1, 2, 3, 4]));
        assert_eq!(change, Some(MembershipChange::Promote(4)), "it is no longer one");
    }

    #[test]
    fn a_voter_becomes_a_read_replica_only_if_a_quorum_remains() {
        let mut members = peers(&[1, 2, 3], &[]);
        let mut pool = with_replicas(&[1, 2, 3], &[3]);
        assert_eq!(planned(&members, &pool), Some(MembershipChange::Demote(3)));
        pool.extend([server(2, MemberStatus::Failed, Duration::ZERO)]);
        members.responsive.remove(&2);
        assert_eq!(planned(&members, &pool), None);
        assert_eq!(planned(&members, &with_replicas(&[1, 2, 3], &[1, 2, 3])), None);
        assert_eq!(planned(&peers(&[1], &[]), &with_replicas(&[1], &[1])), None);
    }

    #[test]
    fn a_leader_that_becomes_a_read_replica_transfers_its_leadership() {
        let members = peers(&[1, 2, 3], &[]);
        let change = planned(&members, &with_replicas(&[1, 2, 3], &[1, 3]));
        assert_eq!(change, Some(MembershipChange::Demote(3)));
        let change = planned(&peers(&[1, 2], &[3]), &with_replicas(&[1, 2, 3], &[1, 3]));
        assert_eq!(change, Some(MembershipChange::TransferLeadership(2)));
    }

    #[test]
    fn a_failed_minority_is_removed_after_the_stabilization_time() {
        let mut pool = alive(&[1, 2]);
        pool.extend([server(3, MemberStatus::Failed, Duration::from_secs(1))]);
        assert_eq!(planned(&peers(&[1, 2, 3], &[]), &pool), None);
        pool.extend([server(3, MemberStatus::Failed, LONG)]);
        assert_eq!(planned(&peers(&[1, 2, 3], &[]), &pool), Some(MembershipChange::Remove(3)));
    }

    #[test]
    fn a_failed_majority_is_not_removed() {
        let mut pool = alive(&[1]);
        pool.extend([server(2, MemberStatus::Failed, LONG), server(3, MemberStatus::Failed, LONG)]);
        assert_eq!(planned(&peers(&[1, 2, 3], &[]), &pool), None);
    }

    #[test]
    fn one_of_two_voters_is_never_removed() {
        let mut pool = alive(&[1]);
        pool.extend([server(2, MemberStatus::Failed, LONG)]);
        assert_eq!(planned(&peers(&[1, 2], &[]), &pool), None);
    }

    #[test]
    fn a_server_that_left_is_removed_immediately() {
        let mut pool = alive(&[1, 2]);
        pool.extend([server(3, MemberStatus::Left, Duration::ZERO)]);
        assert_eq!(planned(&peers(&[1, 2, 3], &[]), &pool), Some(MembershipChange::Remove(3)));
    }

    #[test]
    fn a_voter_stays_if_the_others_have_no_quorum_without_it() {
        let mut members = peers(&[1, 2, 3], &[]);
        members.responsive.remove(&3);
        for status in [MemberStatus::Left, MemberStatus::Failed] {
            let mut pool = alive(&[1, 3]);
            pool.extend([server(2, status, LONG)]);
            assert_eq!(planned(&members, &pool), None, "{status:?}");
        }
    }

    #[test]
    fn a_wiped_server_is_removed_before_it_is_added_again() {
        let mut pool = alive(&[1, 2]);
        let (_, mut wiped) = server(9, MemberStatus::Alive, Duration::ZERO);
        wiped.node.name = peer(3).name;
        pool.insert(9, wiped);
        assert_eq!(planned(&peers(&[1, 2, 3], &[]), &pool), Some(MembershipChange::Remove(3)));
    }

    #[test]
    fn reusing_an_address_does_not_replace_a_server() {
        let mut pool = alive(&[1, 2]);
        pool.get_mut(&2).unwrap().node.addr = link(3);
        let change = planned(&peers(&[1, 2, 3], &[]), &pool);
        let moved = RaftNode { addr: link(3), ..peer(2) };
        assert_eq!(change, Some(MembershipChange::AddLearner { id: 2, peer: moved }));
    }

    #[test]
    fn a_pruned_server_is_removed_even_if_failed_ones_stay() {
        let settings =
            AutopilotSettings { cleanup_dead_servers: false, ..AutopilotSettings::default() };
        let leader = CurrentLeader { id: 1, since: Duration::ZERO };
        let voters = peers(&[1, 2, 3], &[]);
        let mut before = alive(&[1, 2]);
        before
            .extend([server(3, MemberStatus::Failed, LONG), server(4, MemberStatus::Failed, LONG)]);
        assert_eq!(plan(&settings, leader, &voters, &before), None);
        let mut pool = alive(&[1, 2]);
        add_forgotten(&mut pool, before, |id| voters.nodes.contains_key(&id));
        assert!(pool.keys().eq(&[1, 2, 3]));
        assert_eq!(plan(&settings, leader, &voters, &pool), Some(MembershipChange::Remove(3)));
    }

    #[test]
    fn a_changed_name_or_address_is_written_to_the_membership() {
        let voters = peers(&[1, 2, 3], &[]);
        for changed in
            [RaftNode { addr: link(33), ..peer(3) }, RaftNode { name: peer(33).name, ..peer(3) }]
        {
            let mut pool = alive(&[1, 2, 3]);
            let server = pool.get_mut(&3).unwrap();
            server.node = changed.clone();
            let expected = MembershipChange::AddLearner { id: 3, peer: changed };
            assert_eq!(planned(&voters, &pool), Some(expected));
        }
    }

    fn status() -> impl Strategy<Value = MemberStatus> {
        prop_oneof![Just(MemberStatus::Alive), Just(MemberStatus::Failed), Just(MemberStatus::Left)]
    }

    proptest! {
        #[test]
        fn failures_never_cost_the_quorum(
            statuses in proptest::collection::vec(status(), 1..8),
        ) {
            // Start with voters only and apply the plan until it is complete.
            let ids: Vec<u64> = (1..=statuses.len() as u64).collect();
            let mut pool: BTreeMap<_, _> =
                ids.iter().zip(&statuses).map(|(id, status)| server(*id, *status, LONG)).collect();
            pool.insert(1, server(1, MemberStatus::Alive, LONG).1);
            let alive_before = pool.values().filter(|s| s.status == MemberStatus::Alive).count();
            let mut now = peers(&ids, &[]);
            for _ in 0..32 {
                match planned(&now, &pool) {
                    Some(MembershipChange::Remove(id)) => {
                        prop_assert_ne!(id, 1);
                        prop_assert_ne!(pool[&id].status, MemberStatus::Alive);
                        now.voters.remove(&id);
                        now.nodes.remove(&id);
                    }
                    Some(other) => prop_assert!(false, "{:?}", other),
                    None => break,
                }
            }
            prop_assert!(now.voters.len() >= alive_before);
            prop_assert_eq!(planned(&now, &pool), None);
        }
    }
}
