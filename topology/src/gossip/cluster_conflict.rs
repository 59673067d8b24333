//! Conflicts between clusters with the same datacenter name in the WAN pool.
//!
//! The servers of a datacenter agree on a cluster ID at bootstrap and announce it in a tag
//! ([`CLUSTER_TAG`]). The first known cluster keeps the datacenter name while one of its servers is
//! alive, and for [`NAME_HOLD_DURATION`] afterwards. Until then, servers of other clusters are
//! rejected. Servers without a cluster ID are accepted until they have one.
//!
//! Rejected servers still take part in SWIM. Therefore it is known when they disappear, and they
//! can join as soon as the name is free.
//!
//! [`CLUSTER_TAG`]: crate::member::CLUSTER_TAG

use std::{fmt, time::Duration};

use super::{GossipEngine, GossipEvent, GossipOutput, member_list::DroppedMember};
use crate::member::MemberProfile;

/// How long a datacenter name stays reserved after its last server was marked as failed or left. A
/// server that is wrongly marked as failed learns this from the node that marked it, or when it is
/// contacted, and then rejoins. Each member contacts a few failed members every five seconds, and
/// the name is reserved for two such intervals.
pub(crate) const NAME_HOLD_DURATION: Duration = Duration::from_secs(10);

/// A server that is rejected because another cluster uses its datacenter name.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ClusterConflict {
    pub profile: MemberProfile,
    /// ID of the cluster that uses the name.
    pub holder: String,
    /// Time of the first rejection, on the engine's clock.
    pub since: Duration,
}

impl ClusterConflict {
    /// Returns the cluster ID of the rejected server.
    pub fn cluster(&self) -> &str {
        self.profile.cluster().unwrap_or_default()
    }
}

impl fmt::Display for ClusterConflict {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { profile, holder, .. } = self;
        let dc = &profile.dc;
        let name = &profile.name;
        write!(f, "{dc} belongs to cluster {holder}, but {name} is in cluster {}", self.cluster())
    }
}

impl GossipEngine {
    /// Returns the servers that are rejected for their cluster, sorted by address.
    pub fn cluster_conflicts(&self) -> impl Iterator<Item = &ClusterConflict> {
        self.member_list.cluster_conflicts()
    }

    /// Removes and reports the conflicts that are resolved: the datacenter name is free, or the
    /// rejected server has not responded for `NAME_HOLD_DURATION`.
    pub(super) fn review_cluster_conflicts(&mut self, out: &mut Vec<GossipOutput>) {
        let dropped = self.member_list.review_cluster_conflicts(self.now);
        out.extend(
            dropped.into_iter().map(|conflict| {
                GossipOutput::Event(GossipEvent::ClusterConflictResolved(conflict))
            }),
        );
    }

    /// Reports members that were dropped from the list as reaped, unless users have never seen
    /// them. Also adapts SWIM to the smaller pool.
    pub(super) fn report_dropped(
        &mut self,
        dropped: Vec<DroppedMember>,
        out: &mut Vec<GossipOutput>,
    ) {
        if dropped.is_empty() {
            return;
        }
        let visible = dropped.into_iter().filter(|dropped| dropped.was_reported);
        out.extend(visible.map(|dropped| GossipOutput::Event(GossipEvent::Reaped(dropped.member))));
        self.swim.resize(&self.config, self.member_list.alive());
    }
}
