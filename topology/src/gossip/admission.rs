//! Admission to the LAN pool. A node becomes a member when a server has admitted it over the server
//! link, where both sides authenticate with certificates.
//!
//! ```text
//! joiner                                        any member
//!   | Hello (UDP) ------------------------------> |
//!   | <--------- Welcome: records of servers ---- |    only tells which servers to call
//!   |                                           server
//!   | full state (server link, mutual TLS) -----> |    checks certificate, name, node ID
//!   | <------------ full state, or a rejection -- |
//! ```
//!
//! The server checks that the certificate matches the node and that no other live node has its name
//! or node ID. It then informs the other servers, and gossip spreads the new member. The joining side
//! is in [`super::joining`]. Large pools send less than full states ([`super::comparison`]).

use std::{collections::BTreeMap, net::SocketAddr, time::Duration};

use bytes::Bytes;
use primitives::overflow::count_overflow;

use super::{
    GossipEngine, GossipEvent, GossipOutput, identity::is_same_process, packet::PacketKind,
    record::MemberRecord, segments::conflict_in_other_segment, state,
};
use crate::{
    member::{MemberProfile, NodeRole, PoolMember, segment_label},
    name::NodeName,
};

/// Maximum number of remembered rejections. A new rejection displaces the oldest one. Rejected clients leave
/// first, because only the rejection of a server can reveal an outdated copy.
const REJECTIONS_MAX: usize = 256;

/// How long a rejection is remembered at least after the node's last attempt; much longer than the
/// interval between attempts. Expired rejections are only dropped when a new process is rejected.
const REJECTION_TTL: Duration = Duration::from_secs(600);

/// How long a node must have been rejected to count as a copy of a failed server with its node ID.
/// A server that restarts with another address conflicts with its old record until that has failed,
/// which takes about 10 s in a small pool. A large pool adds its longest suspicion.
const COPY_MIN_DURATION: Duration = Duration::from_secs(30);

/// Identity in the certificate of a peer on the server link.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PeerCredentials {
    pub role: NodeRole,
    /// `None` if the certificate is valid for any node with this role.
    pub node: Option<NodeName>,
}

/// Why a node can't become a member.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum JoinRejection {
    #[error(
        "another node has the same name and is alive at {holder}: give every node a node_name of its own"
    )]
    NameTaken { holder: SocketAddr },
    #[error(
        "node {node} has the same node ID and is alive at {holder}: if this machine was cloned, delete the file node-id in its data_dir and restart the agent"
    )]
    IdTaken { node: NodeName, holder: SocketAddr },
    #[error(
        "a node with the same name and node ID is alive at {holder}: if this node has moved from that address, wait, because it joins as soon as the old address has failed. Only if this machine was cloned, give it a node_name of its own, delete the file node-id in its data_dir and restart the agent"
    )]
    Cloned { holder: SocketAddr },
    /// The server with this node ID has failed, but this node is a copy that ran at the same time.
    #[error(
        "it is a copy of server {node}, which has failed, and its data is outdated: delete its data_dir and restart the agent"
    )]
    OutdatedCopy {
        /// Name of the failed server.
        node: NodeName,
    },
    /// The node advertises the address of the server that it calls.
    #[error("it advertises {addr}, the address of server {node}: correct its advertise_addr")]
    AddressTaken { node: NodeName, addr: SocketAddr },
    #[error("its certificate is for {holder}: issue one for this node")]
    OtherCertificate { holder: String },
    /// A server rejected this node. Contains the reason that the server sent.
    #[error("{0}")]
    ByServer(String),
    #[error("it belongs to another datacenter")]
    ForeignDatacenter,
    #[error(
        "it is in LAN segment {}: correct segment or retry_join in the configuration",
        segment_label(segment)
    )]
    OtherSegment {
        /// Empty for the default segment.
        segment: String,
    },
    #[error("only servers are in the WAN pool")]
    NotAServer,
    #[error("its datacenter was removed from the federation")]
    DatacenterRemoved,
    #[error("the pool is full")]
    PoolFull,
}

impl JoinRejection {
    /// Returns the reason why `node` can't be a member while `holder` is one. The caller must have
    /// checked that the two have the same name or node ID.
    pub(super) fn duplicate(holder: &MemberProfile, node: &MemberProfile) -> Self {
        if !holder.name.as_str().eq_ignore_ascii_case(node.name.as_str()) {
            Self::IdTaken { node: holder.name.clone(), holder: holder.addr }
        } else if holder.id == node.id {
            Self::Cloned { holder: holder.addr }
        } else {
            Self::NameTaken { holder: holder.addr }
        }
    }
}

/// This server can't admit nodes yet: another server has rejected it, or it is alone and the caller
/// is a server with the same name or node ID that started first.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("this server has not joined its datacenter yet")]
pub struct NotJoined;

/// Nodes that this server has rejected.
#[derive(Debug, Default)]
pub(super) struct RejectedNodes(BTreeMap<SocketAddr, RejectedNode>);

#[derive(Debug)]
struct RejectedNode {
    /// Boot number of the rejected node.
    boot: u64,
    is_server: bool,
    reason: JoinRejection,
    /// Time of the first rejected attempt of this process.
    since: Duration,
    /// Time of the latest rejected attempt.
    last: Duration,
}

impl RejectedNodes {
    /// Adds a rejection. Returns whether to log it: only if the process or the reason is new. A
    /// client that displaces another node is not logged, so that many clients cannot flood the log.
    fn add(&mut self, node: &MemberRecord, reason: &JoinRejection, now: Duration) -> bool {
        let addr = node.profile.addr;
        let boot = node.stamp.boot;
        if let Some(known) = self.0.get_mut(&addr).filter(|known| is_same_process(known.boot, boot))
        {
            known.last = now;
            let is_new = known.reason != *reason;
            known.reason = reason.clone();
            return is_new;
        }

        self.0.retain(|at, known| *at != addr && now.saturating_sub(known.last) < REJECTION_TTL);
        let is_full = self.0.len() >= REJECTIONS_MAX;
        if is_full
            && let Some((&oldest, _)) =
                self.0.iter().min_by_key(|(_, known)| (known.is_server, known.last))
        {
            self.0.remove(&oldest);
            count_overflow("rejected_nodes");
        }

        let is_server = node.profile.role == NodeRole::Server;
        let reason = reason.clone();
        self.0.insert(addr, RejectedNode { boot, is_server, reason, since: now, last: now });
        is_server || !is_full
    }

    /// Returns the time between the first and the latest rejection of a node's process.
    fn duration(&self, node: &MemberRecord) -> Duration {
        let known = self.0.get(&node.profile.addr);
        let known = known.filter(|known| is_same_process(known.boot, node.stamp.boot));
        known.map_or(Duration::ZERO, |known| known.last.saturating_sub(known.since))
    }
}

impl GossipEngine {
    /// Admits the node that sent its state over the server link, and merges that state. Returns the
    /// response for the node's [`GossipInput::Sync`]: the full state of this server, a comparison
    /// for more than 64 members, or a rejection. `members` lists the members of all LAN segments;
    /// it can be empty if this server has only one segment.
    ///
    /// A state that is malformed or does not mark its sender is counted, and answered with the full state.
    ///
    /// Fails if another server has rejected this server, or if this server is alone and the node is a
    /// server with the same name or node ID that started first.
    ///
    /// [`GossipInput::Sync`]: super::GossipInput::Sync
    pub fn admit(
        &mut self,
        now: Duration,
        peer: &PeerCredentials,
        state: &[u8],
        members: &[PoolMember],
        out: &mut Vec<GossipOutput>,
    ) -> Result<Bytes, NotJoined> {
        self.now = now;
        let with_sender = state::decode(state).ok().and_then(|read| {
            let sender = read.entries.iter().find(|entry| entry.is_sender)?.record.clone();
            Some((read, sender))
        });
        let Some((mut read, node)) = with_sender else {
            self.invalid_messages += 1;
            return Ok(self.export());
        };

        if let Some(reason) = self.check_admission(&node, peer, members)? {
            let answer = state::encode_rejection(&reason);
            if self.rejections.add(&node, &reason, now) {
                let profile = node.profile.clone();
                out.push(GossipOutput::Event(GossipEvent::Rejected { profile, reason }));
            }
            return Ok(answer);
        }

        let is_new = !self.member_list.is_member(node.identity());
        let summary = read.summary.take();
        self.merge_state(read, peer.role, out);
        if is_new && self.member_list.is_member(node.identity()) {
            self.send_to_servers(&node, out);
            self.advance_queue(out);
        }
        Ok(self.answer_comparison(summary, &node))
    }

    /// Sends the record of a new member directly to the other servers. Gossip goes to random
    /// members. If each server admits many nodes at once, its gossip may reach only the nodes that
    /// it has admitted itself, and these groups would not learn of each other.
    fn send_to_servers(&self, node: &MemberRecord, out: &mut Vec<GossipOutput>) {
        let servers = self.member_list.other_servers().map(|server| server.member.profile.addr);
        for addr in servers.filter(|addr| *addr != node.profile.addr) {
            self.send_records(addr, PacketKind::Plain, [node.clone()], out);
        }
    }

    /// Returns the reason to reject a node; `None` if it can be admitted. Fails if this server
    /// can't admit nodes yet ([`NotJoined`]). If that is because the node is a duplicate of this
    /// server that started first, adds the node to the servers to call for admission.
    fn check_admission(
        &mut self,
        node: &MemberRecord,
        peer: &PeerCredentials,
        members: &[PoolMember],
    ) -> Result<Option<JoinRejection>, NotJoined> {
        if self.is_rejected() {
            return Err(NotJoined);
        }

        let profile = &node.profile;
        if profile.role != peer.role || peer.names_node(&profile.name) == Some(false) {
            return Ok(Some(JoinRejection::OtherCertificate { holder: peer.to_string() }));
        }
        if let Some(rejection) = self.member_list.rejection(node) {
            return Ok(Some(rejection));
        }

        let own = &self.member_list.me().member.profile;
        if profile.addr == own.addr {
            return Ok(Some(JoinRejection::AddressTaken {
                node: own.name.clone(),
                addr: own.addr,
            }));
        }

        let is_member = self.member_list.is_member(node.identity());
        if let Some(conflict) = conflict_in_other_segment(profile, is_member, members) {
            return Ok(Some(conflict));
        }

        let Some(holder) = self.member_list.duplicate_of(node) else {
            let failed = self.member_list.failed_server(profile.id);
            let copy = failed.filter(|server| server.addr != profile.addr && self.is_copy(node));
            return Ok(copy.map(|server| JoinRejection::OutdatedCopy { node: server.name.clone() }));
        };

        let me = self.member_list.me();
        let is_me = holder.member.profile.addr == me.member.profile.addr;
        if is_me
            && self.swim.is_alone()
            && profile.role == NodeRole::Server
            && me.is_preceded_by(node)
        {
            // Neither server is a member yet, and the other one started first: ask it for
            // admission.
            self.add_contact(node, Duration::ZERO);
            return Err(NotJoined);
        }
        Ok(Some(holder.conflict(node)))
    }

    /// Tells whether a node has been rejected for so long that it can't be a server that changed
    /// its address.
    fn is_copy(&self, node: &MemberRecord) -> bool {
        let suspicion = if self.is_large() { self.suspicion_timeout_max() } else { Duration::ZERO };
        self.rejections.duration(node) >= COPY_MIN_DURATION + suspicion
    }
}

impl PeerCredentials {
    /// Tells whether the certificate is valid for a node name; `None` if it contains no name.
    fn names_node(&self, name: &NodeName) -> Option<bool> {
        // Names in DNS form are lower-case.
        self.node.as_ref().map(|node| node.as_str().eq_ignore_ascii_case(name.as_str()))
    }
}

impl std::fmt::Display for PeerCredentials {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match &self.node {
            Some(node) => write!(f, "{} {node}", self.role),
            None => write!(f, "a {}", self.role),
        }
    }
}
