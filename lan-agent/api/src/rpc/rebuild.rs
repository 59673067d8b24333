//! How the servers of a rebuilt datacenter learn that they replace a cluster, and what an operator can accept.
//!
//! New servers cannot tell a first installation from a rebuild. Client agents and other datacenters can: they name the
//! cluster that they know in every request. So the evidence never arrives later than a request that depends on it.

use serde::{Deserialize, Serialize};
use topology::MemberProfile;
use uuid::Uuid;

use super::{Requirement, requirement::whole};
use crate::acl::{Access, Resource};

/// The first cluster that the sender of a request has known under the name of the answering datacenter.
///
/// It never has to be updated: a cluster that knows of its rebuild ignores it, and it differs from every later cluster, too.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct KnownCluster {
    #[serde(rename = "i")]
    pub id: ClusterFingerprint,
    #[serde(rename = "s", default)]
    pub size: ClusterSize,
}

/// What new servers have to wait for, as far as a sender knows it.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct ClusterSize {
    /// Whether there were other datacenters.
    #[serde(rename = "f", skip_serializing_if = "std::ops::Not::not")]
    pub is_federated: bool,
    /// The client agents that were alive while servers were.
    #[serde(rename = "c")]
    pub clients: usize,
}

/// The random half of a cluster ID.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(transparent)]
pub struct ClusterFingerprint(u64);

primitives::named_enum! {
    /// The warnings of the status that an operator can end without a repair.
    #[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
    #[serde(rename_all = "kebab-case")]
    pub enum AcceptableWarning {
        /// The datacenter was rebuilt, and no snapshot has been restored.
        EmptyState = "empty-state",
        /// Rebuilt servers have made the agents use a gossip key that may have been removed.
        GossipKey = "gossip-key",
        /// Tokens that were created in a rebuilt primary have become valid in the federation.
        MergedTokens = "merged-tokens",
        /// The datacenter has joined with global records of its own, which only apply there.
        JoinedRecords = "joined-records",
    }
}

impl ClusterSize {
    /// Combines what two senders know.
    pub fn merge(self, other: Self) -> Self {
        Self {
            is_federated: self.is_federated || other.is_federated,
            clients: self.clients.max(other.clients),
        }
    }
}

impl ClusterFingerprint {
    pub fn of(cluster: Uuid) -> Self {
        Self(cluster.as_u64_pair().1)
    }

    /// Returns the cluster that a member of a pool announces; `None` for clients, and for servers without a cluster ID.
    pub fn announced_by(member: &MemberProfile) -> Option<Self> {
        Uuid::try_parse(member.cluster()?).ok().map(Self::of)
    }
}

impl AcceptableWarning {
    /// Returns the permission that a repair would need, too.
    pub(super) fn requirement(self) -> Requirement<'static> {
        let resource = match self {
            Self::EmptyState => Resource::Operator,
            Self::GossipKey => Resource::Keyring,
            Self::MergedTokens => Resource::Acl,
            // The datacenter does not know the tokens of the federation yet, so its leader asks the primary.
            Self::JoinedRecords => return Requirement::Public,
        };
        whole(resource, Access::Write)
    }
}
