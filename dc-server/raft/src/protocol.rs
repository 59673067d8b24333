//! The types that openraft is used with.

use std::net::SocketAddr;

use serde::{Deserialize, Serialize};
use state::{ApplyResult, LogCommand};
use topology::NodeName;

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
}

pub type LogEntry = openraft::alias::EntryOf<TypeConfig>;
/// The position of a log entry.
pub type LogId = openraft::alias::LogIdOf<TypeConfig>;
/// The leader of a term.
pub type LeaderId = openraft::alias::LeaderIdOf<TypeConfig>;
pub type Vote = openraft::alias::VoteOf<TypeConfig>;
/// The members, and the log entry that has set them.
pub type Membership = openraft::alias::StoredMembershipOf<TypeConfig>;
/// The metadata of a snapshot.
pub type SnapshotMeta = openraft::alias::SnapshotMetaOf<TypeConfig>;
