//! How the servers of a rebuilt datacenter learn that they replace a cluster, and what an operator can accept.
//!
//! New servers cannot tell a first installation from a rebuild. Client agents and other datacenters can: they name the
//! cluster that they know in every request. So the evidence never arrives later than a request that depends on it.

use serde::{Deserialize, Serialize};
use topology::MemberProfile;
use uuid::Uuid;

use super::{Requirement, requirement::whole};
use crate::acl::{Access, Resource};
pub use crate::error::LostRecords;

/// Member tag of a client agent in the LAN pool: the first cluster that the agent has known.
pub const FIRST_CLUSTER_TAG: &str = "first_cluster";

/// The first cluster that the sender of a request has known under the name of the answering datacenter.
///
/// It never has to be updated: a cluster that knows of its rebuild ignores it, and it differs from every later cluster, too.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct KnownCluster {
    #[serde(rename = "i")]
    pub id: ClusterFingerprint,
    #[serde(rename = "s", default)]
    pub earlier: EarlierCluster,
    /// Whether the sender is a server of another datacenter. Otherwise it is a client agent.
    #[serde(rename = "r", default, skip_serializing_if = "std::ops::Not::not")]
    pub is_remote: bool,
}

/// What a sender knows about the cluster that new servers replace.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct EarlierCluster {
    /// Whether there were other datacenters.
    #[serde(rename = "f", skip_serializing_if = "std::ops::Not::not")]
    pub is_federated: bool,
}

/// The random half of a cluster ID.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, derive_more::Display)]
#[serde(transparent)]
pub struct ClusterFingerprint(u64);

/// The answer to [`super::Operation::RebuildStatus`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RebuildStatus {
    /// Whether this cluster has lately replaced another one. That stays true after a restore.
    pub is_rebuilt: bool,
    /// In the order of the request.
    pub instances: Vec<InstanceState>,
}

/// What the servers of a rebuilt datacenter know about an instance that an agent remembers.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum InstanceState {
    /// Its node has not registered its services again, so the instance may still run.
    Unknown,
    /// Its node has registered without it, or has announced in gossip that it is gone.
    Absent,
    Healthy,
    Critical,
}

primitives::named_enum! {
    /// The warnings of the status that an operator can end without a repair.
    #[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
    #[serde(rename_all = "kebab-case")]
    pub enum AcceptableWarning {
        /// The datacenter was rebuilt, and no snapshot has been restored.
        EmptyState = "empty-state",
        /// Tokens that were created in a rebuilt primary have become valid in the federation.
        MergedTokens = "merged-tokens",
        /// The datacenter has joined with global records of its own, which only apply there.
        JoinedRecords = "joined-records",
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

    /// Returns the first cluster that a client agent announces ([`FIRST_CLUSTER_TAG`]).
    pub fn first_known_by(member: &MemberProfile) -> Option<Self> {
        member.tags.get(FIRST_CLUSTER_TAG)?.parse().ok().map(Self)
    }
}

impl AcceptableWarning {
    /// Returns the permission that a repair would need, too.
    pub(super) fn requirement(self) -> Requirement<'static> {
        let resource = match self {
            Self::EmptyState => Resource::Operator,
            Self::MergedTokens => Resource::Acl,
            // The datacenter does not know the tokens of the federation yet, so its leader asks the primary.
            Self::JoinedRecords => return Requirement::Public,
        };
        whole(resource, Access::Write)
    }
}
