//! The types that openraft is used with.

use std::net::SocketAddr;

use serde::{Deserialize, Serialize};
use state::{ApplyResult, LogCommand};
use topology::{MemberProfile, NodeName, Site};

use super::runtime::Runtime;

openraft::declare_raft_types!(
    /// Type configuration of openraft.
    pub TypeConfig:
        D = LogCommand,
        R = ApplyResult,
        NodeId = u64,
        Node = RaftNode,
        AsyncRuntime = Runtime,
);

/// A server in the Raft membership.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, derive_more::Display)]
#[display("{name} at {addr}")]
pub struct RaftNode {
    pub name: NodeName,
    /// The address for Raft messages (QUIC).
    pub addr: SocketAddr,
    /// The server's site; `None` if it has none. It is stored in the membership, because the site
    /// of a failed voter still counts when gossip has forgotten the server.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub site: Option<Site>,
    /// Whether the server is a witness, which votes but only leads until another server can take
    /// over. A server in a drained site does not take over from a witness outside of such sites.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_witness: bool,
}

impl RaftNode {
    /// Returns a server that has no site and is not a witness.
    pub fn new(name: NodeName, addr: SocketAddr) -> Self {
        Self { name, addr, site: None, is_witness: false }
    }

    /// Returns the server as a member of the LAN pool announces it; `None` for a client, which has
    /// no link address.
    pub fn of(member: &MemberProfile) -> Option<Self> {
        let node = Self::new(member.name.clone(), member.link?);
        Some(Self { site: member.site(), is_witness: member.is_witness(), ..node })
    }
}

pub type LogEntry = openraft::alias::EntryOf<TypeConfig>;
/// The position of a log entry: the term and ID of the leader that created it, and its index.
/// Positions are compared in that order, so a later term wins over a higher index.
pub type LogId = openraft::alias::LogIdOf<TypeConfig>;
/// A term, and the ID of its leader or of a candidate in it.
pub type LeaderId = openraft::alias::LeaderIdOf<TypeConfig>;
pub type Vote = openraft::alias::VoteOf<TypeConfig>;
/// The members, and the log entry that has set them. A membership from a recovery has no entry.
pub type Membership = openraft::alias::StoredMembershipOf<TypeConfig>;
/// The metadata of a snapshot.
pub type SnapshotMeta = openraft::alias::SnapshotMetaOf<TypeConfig>;
