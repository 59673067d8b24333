//! What a cluster that replaces an earlier one of its datacenter still lacks.
//!
//! ```text
//! global records   Unknown ──▶ Copied from another datacenter, or Lost if none has them
//! the rest         missing ──▶ restored from a snapshot, or accepted as lost
//! ```
//!
//! Each part only moves forward, and a cluster is rebuilt at most once. So a repeated or late step changes nothing.

use api::rpc::rebuild::{EarlierCluster, LostRecords};
use serde::{Deserialize, Serialize};

use crate::{ReplicatedState, restore::RestoreScope};

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct RebuildRecord {
    /// `None` unless the cluster is known to replace another one. Stored under a name of its own, because 0.6.0 demands
    /// further fields in `rebuild`.
    #[serde(rename = "lacks", alias = "rebuild", default, skip_serializing_if = "Option::is_none")]
    rebuild: Option<Rebuild>,
    /// The widest restore so far. A restore can come before the evidence of the rebuild.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    restored: Option<RestoreScope>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(from = "StoredRebuild")]
pub struct Rebuild {
    /// The most that anyone has reported about the earlier cluster.
    pub earlier: EarlierCluster,
    pub global_records: GlobalRecords,
    /// Whether the datacenter was neither restored nor accepted as empty.
    pub awaits_restore: bool,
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

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum RebuildStep {
    Begin(EarlierCluster),
    GlobalRecords(GlobalRecords),
    /// Declares that the present state is complete.
    AcceptEmptyState,
    /// Only logs of 0.6.0 contain this step and the next two.
    Agents(String),
    RevertGossipKey,
    AcceptGossipKey,
}

#[derive(Deserialize)]
struct StoredRebuild {
    earlier: EarlierCluster,
    global_records: GlobalRecords,
    awaits_restore: bool,
    /// Only in snapshots of 0.6.0.
    #[serde(default)]
    agents: String,
}

impl From<StoredRebuild> for Rebuild {
    fn from(
        StoredRebuild { earlier, global_records, awaits_restore, agents }: StoredRebuild,
    ) -> Self {
        Self { earlier, global_records, awaits_restore }.after(RebuildStep::Agents(agents))
    }
}

impl ReplicatedState {
    /// Returns `None` unless this cluster is known to replace another one.
    pub fn rebuild(&self) -> Option<Rebuild> {
        self.rebuild.rebuild
    }

    /// Returns what this cluster would lack if it learned of its rebuild now.
    pub fn new_rebuild(&self, earlier: EarlierCluster) -> Rebuild {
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

    fn begin(&self, earlier: EarlierCluster) -> Rebuild {
        let empty =
            Rebuild { earlier, global_records: GlobalRecords::Unknown, awaits_restore: true };
        self.restored.map_or(empty, |scope| empty.restored(scope))
    }
}

impl Rebuild {
    /// Returns the records that only the backup has; `None` after a restore, or if the empty state was accepted.
    pub fn lost_records(self) -> Option<LostRecords> {
        self.awaits_restore.then_some(match self.global_records {
            GlobalRecords::Unknown | GlobalRecords::Lost => LostRecords::All,
            GlobalRecords::Copied => LostRecords::Local,
        })
    }

    fn after(mut self, step: RebuildStep) -> Self {
        match step {
            RebuildStep::Begin(earlier) => self.earlier.is_federated |= earlier.is_federated,
            RebuildStep::GlobalRecords(records) => {
                self.global_records = self.global_records.max(records);
            }
            RebuildStep::AcceptEmptyState => {
                self.awaits_restore = false;
                self.global_records = self.global_records.max(GlobalRecords::Lost);
            }
            // From then on, 0.6.0 has answered from its new state, and an upgrade must not stop the applications.
            RebuildStep::Agents(progress) if progress == "registered" => {
                self.awaits_restore = false
            }
            RebuildStep::Agents(_)
            | RebuildStep::RevertGossipKey
            | RebuildStep::AcceptGossipKey => {}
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
    use primitives::msgpack;
    use serde::de::DeserializeOwned;
    use serde_json::{Value, json};

    use super::*;

    const BEGIN: RebuildStep = RebuildStep::Begin(EarlierCluster { is_federated: true });

    fn decode<T: DeserializeOwned>(stored: &Value) -> T {
        msgpack::decode(&msgpack::encode(stored).unwrap()).unwrap()
    }

    #[test]
    fn a_late_report_does_not_reopen_an_accepted_rebuild() {
        let mut record = RebuildRecord::default();
        assert!(!record.advance(RebuildStep::AcceptEmptyState), "there is no rebuild yet");
        assert!(record.advance(BEGIN) && record.advance(RebuildStep::AcceptEmptyState));

        assert!(!record.advance(BEGIN));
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
    fn a_rebuild_of_0_6_0_only_continues_while_its_agents_register() {
        for (agents, lost) in [("overdue", Some(LostRecords::Local)), ("registered", None)] {
            let earlier = json!({ "f": true, "c": 2 });
            let mut replayed = RebuildRecord::default();
            for step in [
                json!({ "begin": earlier }),
                json!({ "global_records": "copied" }),
                json!({ "agents": agents }),
                json!("revert_gossip_key"),
                json!("accept_gossip_key"),
            ] {
                replayed.advance(decode(&step));
            }
            assert_eq!(replayed.rebuild.unwrap().lost_records(), lost);

            let in_snapshot = json!({ "rebuild": {
                "earlier": earlier,
                "global_records": "copied",
                "agents": agents,
                "awaits_restore": true,
                "gossip_key": "accepted",
            }});
            assert_eq!(decode::<RebuildRecord>(&in_snapshot), replayed);
        }
    }
}
