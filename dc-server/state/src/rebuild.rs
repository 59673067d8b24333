//! What a cluster that replaces an earlier one of its datacenter still lacks.
//!
//! ```text
//! global records   Unknown ──▶ Copied from another datacenter, or Lost if none has them
//! agents           Registering ──two minutes──▶ Overdue ──▶ Registered
//!                       └─────────────────────────────────────▲
//! the rest         missing ──▶ restored from a snapshot, or accepted as lost
//! gossip key       Unchanged ──▶ Reverted ──▶ Accepted
//! ```
//!
//! Each part only moves forward, and a cluster is rebuilt at most once. So a repeated or late step changes nothing.

use api::rpc::rebuild::ClusterSize;
use serde::{Deserialize, Serialize};

use crate::{ReplicatedState, restore::RestoreScope};

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct RebuildRecord {
    /// `None` unless the cluster is known to replace another one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    rebuild: Option<Rebuild>,
    /// The widest restore so far. A restore can come before the evidence of the rebuild.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    restored: Option<RestoreScope>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Rebuild {
    /// The most that anyone has reported about the earlier cluster.
    pub earlier: ClusterSize,
    pub global_records: GlobalRecords,
    pub agents: AgentProgress,
    /// Whether the keys, prepared queries and local tokens are neither restored nor accepted as lost.
    pub awaits_restore: bool,
    pub gossip_key: GossipKeyState,
}

/// Configuration entries and global ACL records.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum GlobalRecords {
    /// Another datacenter may have them.
    Unknown,
    /// No other datacenter has any.
    Lost,
    /// From another datacenter, or from a snapshot.
    Copied,
}

/// Whether the agents that kept running have registered their services again.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum AgentProgress {
    /// Any lookup may lack instances.
    Registering,
    /// The missing agents need a repair. Cached answers are now too old to be better than incomplete ones.
    Overdue,
    Registered,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum GossipKeyState {
    Unchanged,
    /// Agents have given up keys that an operator had installed, for the key in the configuration of the new servers.
    Reverted,
    Accepted,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum RebuildStep {
    Begin(ClusterSize),
    GlobalRecords(GlobalRecords),
    Agents(AgentProgress),
    RevertGossipKey,
    AcceptGossipKey,
    /// Declares that the present state is complete.
    AcceptEmptyState,
}

impl ReplicatedState {
    /// Returns `None` unless this cluster is known to replace another one.
    pub fn rebuild(&self) -> Option<Rebuild> {
        self.rebuild.rebuild
    }

    /// Returns what this cluster would lack if it learned of its rebuild now.
    pub fn new_rebuild(&self, earlier: ClusterSize) -> Rebuild {
        self.rebuild.begin(earlier)
    }
}

impl RebuildRecord {
    pub fn is_default(&self) -> bool {
        *self == Self::default()
    }

    /// Returns whether the step has changed something.
    pub(super) fn advance(&mut self, step: RebuildStep) -> bool {
        let before = self.rebuild;
        self.rebuild = match (before, step) {
            (Some(rebuild), step) => Some(rebuild.after(step)),
            (None, RebuildStep::Begin(earlier)) => Some(self.begin(earlier)),
            (None, _) => None,
        };
        self.rebuild != before
    }

    pub(super) fn record_restore(&mut self, scope: RestoreScope) {
        if self.restored != Some(RestoreScope::Primary) {
            self.restored = Some(scope);
        }
        self.rebuild = self.rebuild.map(|rebuild| rebuild.restored(scope));
    }

    fn begin(&self, earlier: ClusterSize) -> Rebuild {
        let empty = Rebuild {
            earlier,
            global_records: GlobalRecords::Unknown,
            agents: AgentProgress::Registering,
            awaits_restore: true,
            gossip_key: GossipKeyState::Unchanged,
        };
        self.restored.map_or(empty, |scope| empty.restored(scope))
    }
}

impl Rebuild {
    fn after(mut self, step: RebuildStep) -> Self {
        match step {
            RebuildStep::Begin(earlier) => self.earlier = self.earlier.merge(earlier),
            RebuildStep::GlobalRecords(records) => {
                self.global_records = self.global_records.max(records);
            }
            RebuildStep::Agents(progress) => self.agents = self.agents.max(progress),
            RebuildStep::RevertGossipKey => {
                self.gossip_key = self.gossip_key.max(GossipKeyState::Reverted);
            }
            // An operator cannot accept what has not been reported yet.
            RebuildStep::AcceptGossipKey if self.gossip_key == GossipKeyState::Unchanged => {}
            RebuildStep::AcceptGossipKey => self.gossip_key = GossipKeyState::Accepted,
            RebuildStep::AcceptEmptyState => {
                self.awaits_restore = false;
                self.agents = AgentProgress::Registered;
                self.global_records = self.global_records.max(GlobalRecords::Lost);
            }
        }
        self
    }

    fn restored(self, scope: RestoreScope) -> Self {
        let global_records = match scope {
            RestoreScope::Primary => GlobalRecords::Copied,
            RestoreScope::Secondary => self.global_records,
        };
        Self { awaits_restore: false, global_records, ..self }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const BEGIN: RebuildStep = RebuildStep::Begin(ClusterSize { is_federated: true, clients: 2 });

    #[test]
    fn a_late_report_does_not_reopen_an_accepted_rebuild() {
        let mut record = RebuildRecord::default();
        assert!(!record.advance(RebuildStep::AcceptEmptyState), "there is no rebuild yet");
        assert!(record.advance(BEGIN) && record.advance(RebuildStep::AcceptEmptyState));

        assert!(!record.advance(BEGIN));
        assert!(!record.advance(RebuildStep::Agents(AgentProgress::Overdue)));
    }

    #[test]
    fn a_restore_counts_before_and_after_the_evidence() {
        for scope in [RestoreScope::Primary, RestoreScope::Secondary] {
            let [mut early, mut late] = [RebuildRecord::default(); 2];
            early.record_restore(scope);
            early.advance(BEGIN);
            late.advance(BEGIN);
            late.record_restore(scope);

            assert_eq!(early, late);
            let rebuild = late.rebuild.unwrap();
            assert!(!rebuild.awaits_restore);
            let has_records = rebuild.global_records == GlobalRecords::Copied;
            assert_eq!(has_records, scope == RestoreScope::Primary);
        }
    }

    #[test]
    fn accepting_the_empty_state_or_too_early_does_not_hide_a_reverted_gossip_key() {
        let mut record = RebuildRecord::default();
        for step in [
            BEGIN,
            RebuildStep::AcceptGossipKey,
            RebuildStep::RevertGossipKey,
            RebuildStep::AcceptEmptyState,
        ] {
            record.advance(step);
        }
        assert_eq!(record.rebuild.unwrap().gossip_key, GossipKeyState::Reverted);
    }
}
