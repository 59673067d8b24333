//! Members of a gossip pool.
//!
//! A [`MemberProfile`] is written only by its own node and spread by gossip; the newest version
//! wins. A [`PoolMember`] is a profile with the [`MemberStatus`] that this node has determined.

use std::{collections::BTreeMap, net::SocketAddr};

use serde::{Deserialize, Serialize};

use crate::name::{Datacenter, NodeId, NodeName};

/// Maximum number of tags, so that a profile fits in a gossip packet.
pub const TAGS_MAX: usize = 16;

/// Longest version, tag name or tag value, so that a profile fits in a gossip packet.
pub const LABEL_LEN_MAX: usize = 128;

/// Member tag with the cluster ID of a server in the WAN pool. The servers of a datacenter agree on
/// the ID at bootstrap. It distinguishes two clusters with the same datacenter name.
pub const CLUSTER_TAG: &str = "cluster";

/// Member tag with the LAN segment of a node, as in Consul. Absent in the default segment.
const SEGMENT_TAG: &str = "segment";

/// Name of the default LAN segment in messages and tables, as in Consul.
pub const DEFAULT_SEGMENT: &str = "<default>";

primitives::named_enum! {
    /// Role of a node in its datacenter.
    #[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, PartialOrd, Ord, Serialize, Deserialize)]
    #[derive(derive_more::Display)]
    #[serde(rename_all = "snake_case")]
    #[display("{}", self.as_str())]
    pub enum NodeRole {
        /// Takes part in Raft and in the WAN pool.
        Server = "server",
        Client = "client",
    }
}

primitives::named_enum! {
    /// Status of a member as seen by another one.
    #[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, PartialOrd, Ord, Serialize, Deserialize)]
    #[derive(derive_more::Display)]
    #[serde(rename_all = "snake_case")]
    #[display("{}", self.as_str())]
    pub enum MemberStatus {
        /// Responds, or is not yet known to have failed.
        Alive = "alive",
        /// Has announced that it is leaving.
        Leaving = "leaving",
        /// Has left and is not expected to return.
        Left = "left",
        /// Stopped responding without leaving.
        Failed = "failed",
    }
}

/// What a node announces to its pool.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct MemberProfile {
    /// Unique in the datacenter.
    pub name: NodeName,
    /// Identifies the data directory.
    pub id: NodeId,
    pub dc: Datacenter,
    pub role: NodeRole,
    /// Address for the packets of this pool (LAN pool: UDP; WAN pool: QUIC).
    pub addr: SocketAddr,
    /// Address for requests and Raft (QUIC); servers only.
    pub link: Option<SocketAddr>,
    /// Address in the WAN pool (QUIC); only servers that take part in it. The servers of a
    /// datacenter use it to join each other to the WAN pool.
    pub wan: Option<SocketAddr>,
    /// Version of the program, such as `0.1.0`.
    pub version: String,
    /// Other properties, at most [`TAGS_MAX`] short pairs (Consul's member tags: `expect`,
    /// `bootstrap`, ...).
    pub tags: BTreeMap<String, String>,
}

impl MemberProfile {
    /// Returns the cluster ID of a server; `None` before bootstrap.
    pub fn cluster(&self) -> Option<&str> {
        self.tags.get(CLUSTER_TAG).map(String::as_str)
    }

    /// Returns the LAN segment of this profile; empty for the default one. A server has one profile
    /// for each segment.
    pub fn segment(&self) -> &str {
        self.tags.get(SEGMENT_TAG).map_or("", String::as_str)
    }

    /// Returns the profile for a LAN segment. The addresses stay the same.
    pub fn in_segment(mut self, segment: &str) -> Self {
        match segment {
            "" => self.tags.remove(SEGMENT_TAG),
            segment => self.tags.insert(SEGMENT_TAG.to_owned(), segment.to_owned()),
        };
        self
    }
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct PoolMember {
    pub profile: MemberProfile,
    pub status: MemberStatus,
}

/// Returns the name of a LAN segment for messages and tables.
pub fn segment_label(segment: &str) -> &str {
    if segment.is_empty() { DEFAULT_SEGMENT } else { segment }
}

impl PoolMember {
    pub fn is_alive(&self) -> bool {
        self.status == MemberStatus::Alive
    }
}

/// Returns the servers among the members of a LAN pool by their Raft IDs.
///
/// A renamed server is listed under both names until the pool forgets the old one. The entry that
/// is alive has priority.
pub fn servers_by_id<'a>(
    members: impl IntoIterator<Item = &'a PoolMember>,
) -> BTreeMap<u64, &'a PoolMember> {
    let priority = |member: &PoolMember| match member.status {
        MemberStatus::Alive => 0,
        MemberStatus::Leaving => 1,
        MemberStatus::Failed => 2,
        MemberStatus::Left => 3,
    };
    let mut servers: BTreeMap<u64, &PoolMember> = BTreeMap::new();
    for member in members.into_iter().filter(|member| member.profile.role == NodeRole::Server) {
        let current = servers.entry(member.profile.id.raft_id()).or_insert(member);
        if priority(member) < priority(current) {
            *current = member;
        }
    }
    servers
}
