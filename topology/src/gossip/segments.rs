//! LAN segments: pools of the same datacenter whose clients do not communicate with each other.
//!
//! ```text
//! clients ── default segment ──┐
//!                              ├── servers: one engine for each segment
//! clients ── segment "alpha" ──┘
//! ```
//!
//! Packets of another segment have another pool hash and are not merged. Servers know each other from
//! the default segment, and clients may contact a server at the port of another segment. In both cases
//! the server is called over its link, which leads to its engine for the right segment
//! ([`GossipInput::ServersOfOtherSegment`](super::GossipInput::ServersOfOtherSegment)).
//!
//! Names and node IDs are unique in the datacenter. A server therefore also compares a node that
//! joins with the clients of its other segments ([`conflict_in_other_segment`]).

use std::{net::SocketAddr, time::Duration};

use super::{GossipEngine, GossipOutput, JoinRejection, PoolScope, record::MemberRecord};
use crate::member::{MemberProfile, NodeRole, PoolMember};

impl GossipEngine {
    /// Returns the segment of this engine; empty for the default one.
    pub fn segment(&self) -> &str {
        self.member_list.me().member.profile.segment()
    }

    /// Asks servers that are known from another segment to admit this node to its own segment, one
    /// at a time. Skips the servers that are in this segment's member list, whatever their status.
    pub(super) fn call_servers_of_other_segment(
        &mut self,
        servers: Vec<MemberProfile>,
        out: &mut Vec<GossipOutput>,
    ) {
        let segment = self.segment().to_owned();
        for server in servers {
            if self.member_list.get(&self.config.scope.key(&server)).is_none() {
                self.insert_contact(server.in_segment(&segment), None, Duration::ZERO);
            }
        }
        self.call_contacts(out);
    }

    /// Handles the record of a node in another segment that answered a join request: calls a server
    /// for admission, and reports any other node as rejected. Does nothing unless `from` is an
    /// address to join through.
    pub(super) fn handle_other_segment(
        &mut self,
        from: SocketAddr,
        record: &MemberRecord,
        out: &mut Vec<GossipOutput>,
    ) {
        let key = self.config.scope.key(&record.profile);
        let Some(seed) = self.seeds.get_mut(&from) else { return };
        if self.config.scope.supports_pull(&record.profile) {
            seed.server_in_other_segment = Some(key);
            self.call_servers_of_other_segment(vec![record.profile.clone()], out);
        } else {
            let segment = record.profile.segment().to_owned();
            self.report_rejected(&record.profile, JoinRejection::OtherSegment { segment }, out);
        }
    }
}

/// Returns why a node cannot join the segment `node.segment()`, if a live client in another segment
/// has its name or node ID. `members` are those of all segments.
///
/// Two such nodes can be admitted by different servers at the same time. So if the node is already
/// a member (`is_member`), it only has to leave if its node ID, then address, is the higher one.
pub(super) fn conflict_in_other_segment(
    node: &MemberProfile,
    is_member: bool,
    members: &[PoolMember],
) -> Option<JoinRejection> {
    let key = |profile: &MemberProfile| PoolScope::Lan.key(profile);
    let name = key(node);
    let is_holder = |other: &MemberProfile| {
        other.segment() != node.segment()
            && other.role == NodeRole::Client
            && other.addr != node.addr
            && (other.id == node.id || key(other) == name)
    };
    let has_priority =
        |other: &MemberProfile| !is_member || (other.id, other.addr) < (node.id, node.addr);
    let mut others =
        members.iter().filter(|member| member.is_alive()).map(|member| &member.profile);
    let holder = others.find(|other| is_holder(other) && has_priority(other))?;
    Some(JoinRejection::duplicate(holder, node))
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use uuid::Uuid;

    use super::*;
    use crate::{member::MemberStatus, name::NodeId};

    fn node(name: &str, id: u128, host: u8, segment: &str) -> MemberProfile {
        let profile = MemberProfile {
            name: name.parse().unwrap(),
            id: NodeId(Uuid::from_u128(id)),
            dc: "dc1".parse().unwrap(),
            role: NodeRole::Client,
            addr: ([10, 0, 0, host], 8301).into(),
            link: None,
            wan: None,
            version: String::new(),
            tags: BTreeMap::new(),
        };
        profile.in_segment(segment)
    }

    fn conflict(node: &MemberProfile, is_member: bool, holder: MemberProfile) -> bool {
        let holder = PoolMember { profile: holder, status: MemberStatus::Alive };
        conflict_in_other_segment(node, is_member, &[holder]).is_some()
    }

    #[test]
    fn names_and_ids_are_unique_in_all_segments() {
        let joining = node("Web", 1, 1, "alpha");
        assert!(conflict(&joining, false, node("web", 2, 2, "")));
        assert!(conflict(&joining, false, node("other", 1, 2, "beta")));
        assert!(!conflict(&joining, false, node("other", 2, 2, "")));
        let server = MemberProfile { role: NodeRole::Server, ..node("web", 1, 2, "") };
        assert!(!conflict(&joining, false, server), "its own segment checks the names of servers");
        assert!(!conflict(&joining, false, node("web", 2, 2, "alpha")), "checked by the engine");
    }

    #[test]
    fn a_node_that_moved_to_another_segment_has_no_conflict_with_itself() {
        assert!(!conflict(&node("web", 1, 1, "alpha"), false, node("web", 1, 1, "")));
        let failed = PoolMember { profile: node("web", 1, 2, ""), status: MemberStatus::Failed };
        assert_eq!(conflict_in_other_segment(&node("web", 1, 1, "alpha"), false, &[failed]), None);
    }

    #[test]
    fn one_of_two_members_with_the_same_name_stays() {
        let one = node("web", 1, 1, "alpha");
        let other = node("web", 2, 2, "");
        assert!(!conflict(&one, true, other.clone()));
        assert!(conflict(&other, true, one));
    }
}
