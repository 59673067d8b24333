//! The current addresses of the datacenter's servers.
//!
//! The membership in the Raft log contains the name and address that each server had when the
//! membership was written. Servers that restart with their disks at another address, like
//! containers and pods, announce it in the LAN pool. Without a leader, nobody can write it to the
//! log, and without the new addresses there is no leader. So the address in the LAN pool has
//! priority. The address in the log is used for a server that is not in the pool yet.
//!
//! A wrong address is harmless: the link checks the name in the certificate, and every Raft message
//! contains the ID of the intended server.

use std::{collections::BTreeMap, sync::Arc};

use arc_swap::ArcSwap;
use lan_agent::pool::LanPool;
use raft::protocol::RaftNode;
use topology::{PoolMember, member::servers_by_id};

/// Finds servers by their Raft IDs.
pub struct ServerDirectory {
    pool: LanPool,
    /// Rebuilt when the pool publishes other members. Lookups are far more frequent.
    index: ArcSwap<RaftServerIndex>,
}

/// The servers among the members of the pool.
#[derive(Default)]
struct RaftServerIndex {
    members: Arc<Vec<PoolMember>>,
    servers: BTreeMap<u64, RaftNode>,
}

impl ServerDirectory {
    pub fn new(pool: LanPool) -> Self {
        Self { pool, index: ArcSwap::default() }
    }

    /// Returns the current name and address of a server; `None` if it is not in the pool.
    pub fn find(&self, id: u64) -> Option<RaftNode> {
        let members = self.pool.members();
        let index = self.index.load();
        if Arc::ptr_eq(&index.members, &members) {
            return index.servers.get(&id).cloned();
        }
        let index = RaftServerIndex::new(members);
        let found = index.servers.get(&id).cloned();
        self.index.store(Arc::new(index));
        found
    }
}

impl RaftServerIndex {
    fn new(members: Arc<Vec<PoolMember>>) -> Self {
        let peer = |(id, member): (u64, &PoolMember)| Some((id, RaftNode::of(&member.profile)?));
        let servers = servers_by_id(members.iter()).into_iter().filter_map(peer).collect();
        Self { members, servers }
    }
}

#[cfg(test)]
mod tests {
    use topology::{MemberProfile, MemberStatus, NodeId, NodeRole};
    use uuid::Uuid;

    use super::*;

    fn member(name: &str, id: u64, host: u8, status: MemberStatus) -> PoolMember {
        let profile = MemberProfile {
            name: name.parse().unwrap(),
            id: NodeId(Uuid::from_u64_pair(id, 0)),
            dc: "dc1".parse().unwrap(),
            role: NodeRole::Server,
            addr: ([10, 0, 0, host], 8301).into(),
            link: Some(([10, 0, 0, host], 8300).into()),
            wan: None,
            version: String::new(),
            tags: BTreeMap::new(),
        };
        PoolMember { profile, status }
    }

    fn found(members: Vec<PoolMember>, id: u64) -> Option<String> {
        let index = RaftServerIndex::new(Arc::new(members));
        index.servers.get(&id).map(RaftNode::to_string)
    }

    #[test]
    fn a_server_is_found_by_its_id_at_any_address() {
        let members = || {
            vec![member("s1", 1, 2, MemberStatus::Alive), member("s2", 2, 1, MemberStatus::Failed)]
        };
        assert_eq!(found(members(), 1).unwrap(), "s1 at 10.0.0.2:8300");
        assert_eq!(found(members(), 2).unwrap(), "s2 at 10.0.0.1:8300");
        assert_eq!(found(members(), 3), None);
    }

    #[test]
    fn a_renamed_server_is_found_under_the_name_that_is_alive() {
        for (old, new) in [("a", "b"), ("b", "a")] {
            let mut members = vec![
                member(old, 1, 1, MemberStatus::Failed),
                member(new, 1, 2, MemberStatus::Alive),
            ];
            members.sort_by(|a, b| a.profile.name.cmp(&b.profile.name));
            assert_eq!(found(members, 1).unwrap(), format!("{new} at 10.0.0.2:8300"));
        }
    }
}
