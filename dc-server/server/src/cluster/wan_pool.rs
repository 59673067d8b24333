//! Removes former servers of the local datacenter from the WAN pool.
//!
//! Other datacenters judge the health of this one by its servers in the WAN pool. A failed server
//! stays there for days, because it may return. The leader knows from the Raft membership and the
//! LAN pool which servers are gone for good, and applies `force-leave` to them:
//!
//! ```text
//! in the Raft membership, or alive in the LAN pool    kept
//! pruned from the LAN pool                            pruned
//! otherwise, if failed                                marked as left
//! ```
//!
//! The removal spreads in a format that all versions understand. If a server returns, it becomes
//! alive again in both pools.

use std::collections::{BTreeMap, BTreeSet};

use topology::{MemberStatus, NodeName, PoolMember};

use super::autopilot::LanServer;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum WanPoolRemoval {
    /// Mark it as left.
    ForceLeave,
    /// Mark it as left and remove it from the list of members.
    Prune,
}

/// Returns the servers to remove.
///
/// `wan` are the datacenter's members in the WAN pool, `peers` the names in the Raft membership.
/// `pool` contains present and former servers of the LAN pool; `forgotten` tells whether one was
/// removed from it.
pub fn plan<'a>(
    wan: impl IntoIterator<Item = &'a PoolMember>,
    peers: &BTreeSet<NodeName>,
    pool: &BTreeMap<u64, LanServer>,
    forgotten: impl Fn(u64) -> bool,
) -> Vec<(NodeName, WanPoolRemoval)> {
    let is_alive = |name: &NodeName| {
        pool.values().any(|server| {
            server.node.name == *name
                && matches!(server.status, MemberStatus::Alive | MemberStatus::Leaving)
        })
    };
    let removal = |member: &PoolMember| {
        let id = member.profile.id.raft_id();
        match member.status {
            MemberStatus::Failed | MemberStatus::Left
                if pool.contains_key(&id) && forgotten(id) =>
            {
                Some(WanPoolRemoval::Prune)
            }
            MemberStatus::Failed => Some(WanPoolRemoval::ForceLeave),
            MemberStatus::Alive | MemberStatus::Leaving | MemberStatus::Left => None,
        }
    };
    wan.into_iter()
        .filter(|member| !peers.contains(&member.profile.name) && !is_alive(&member.profile.name))
        .filter_map(|member| Some((member.profile.name.clone(), removal(member)?)))
        .collect()
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use topology::{MemberProfile, NodeId, NodeRole};
    use uuid::Uuid;

    use super::*;

    fn name(id: u64) -> NodeName {
        format!("s{id}").parse().unwrap()
    }

    fn member(id: u64, status: MemberStatus) -> PoolMember {
        let profile = MemberProfile {
            name: name(id),
            id: NodeId(Uuid::from_u64_pair(id, 0)),
            dc: "dc1".parse().unwrap(),
            role: NodeRole::Server,
            addr: ([10, 0, 0, 1], 8302).into(),
            link: None,
            wan: None,
            version: String::new(),
            tags: BTreeMap::new(),
        };
        PoolMember { profile, status }
    }

    fn pool(servers: &[(u64, MemberStatus)]) -> BTreeMap<u64, LanServer> {
        let candidate = |(id, status): &(u64, MemberStatus)| {
            let link = ([10, 0, 0, 1], 8300).into();
            let since = Duration::ZERO;
            (
                *id,
                LanServer {
                    id: *id,
                    node: raft::protocol::RaftNode::new(name(*id), link),
                    status: *status,
                    since,
                    read_replica: false,
                    has_expect: true,
                },
            )
        };
        servers.iter().map(candidate).collect()
    }

    /// Plans for a datacenter with the Raft members s1 and s2. Returns the removal of s3.
    fn planned(
        wan: MemberStatus,
        lan: Option<MemberStatus>,
        forgotten: bool,
    ) -> Option<WanPoolRemoval> {
        let members =
            [member(1, MemberStatus::Alive), member(2, MemberStatus::Failed), member(3, wan)];
        let mut servers = pool(&[(1, MemberStatus::Alive), (2, MemberStatus::Failed)]);
        servers.extend(lan.into_iter().flat_map(|status| pool(&[(3, status)])));
        let planned = plan(&members, &[name(1), name(2)].into(), &servers, |_| forgotten);
        assert!(planned.len() <= 1 && planned.iter().all(|(it, _)| *it == name(3)), "{planned:?}");
        planned.first().map(|(_, removal)| *removal)
    }

    #[test]
    fn a_failed_server_is_removed_when_it_is_no_raft_member() {
        for lan in [Some(MemberStatus::Failed), Some(MemberStatus::Left), None] {
            assert_eq!(
                planned(MemberStatus::Failed, lan, false),
                Some(WanPoolRemoval::ForceLeave),
                "{lan:?}"
            );
            assert_eq!(planned(MemberStatus::Left, lan, false), None, "{lan:?}");
            assert_eq!(planned(MemberStatus::Alive, lan, false), None, "{lan:?}");
        }
    }

    #[test]
    fn a_server_that_is_alive_in_the_lan_pool_is_kept() {
        assert_eq!(planned(MemberStatus::Failed, Some(MemberStatus::Alive), false), None);
    }

    #[test]
    fn a_server_pruned_from_the_lan_pool_is_pruned() {
        for wan in [MemberStatus::Failed, MemberStatus::Left] {
            assert_eq!(planned(wan, Some(MemberStatus::Left), true), Some(WanPoolRemoval::Prune));
        }
        assert_eq!(planned(MemberStatus::Left, None, true), None, "it was never in the LAN pool");
    }
}
