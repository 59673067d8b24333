//! The tables that are replicated, with the requests and commands for each of them.

use std::time::Duration;

use api::{
    acl_record::{self, AclDefinition},
    catalog::Text,
    config_entry::ConfigEntryDefinition,
    rpc::{Operation, RecordRead, RecordWrite},
};
use bytes::Bytes;
use state::{
    ReplicatedState, WriteOp,
    primary::ReplicatedRecords,
    record_table::{RecordDefinition, changes::RecordChanges},
};
use topology::Datacenter;

use super::{
    joining, merged_tokens,
    plan::{self, InvalidResponse, SyncPlan, TableOrigin, plan},
};
use crate::metrics::{AclReplicationMetrics, ConfigReplicationMetrics, ReplicationMetrics};

/// Lowest throughput at which a transfer of the largest table succeeds, in bytes per second.
const THROUGHPUT_MIN: usize = 512 * 1024;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum ReplicatedTable {
    ConfigEntries,
    /// The global records of access control.
    Acl,
}

/// A response of the primary datacenter, compared with the table of this one.
#[derive(Debug)]
pub(super) struct Comparison {
    pub(super) plan: SyncPlan,
    /// The primary's indexes of policies, roles and tokens; `None` for other tables.
    pub(super) acl_indexes: Option<[u64; 3]>,
    /// The result of [`merged_tokens::find`].
    pub(super) merged_tokens: Vec<Text>,
    /// The result of [`joining::is_foreign`]; `None` for other tables than that of access control.
    pub(super) is_foreign: Option<bool>,
}

impl From<ReplicatedTable> for ReplicatedRecords {
    fn from(table: ReplicatedTable) -> Self {
        match table {
            ReplicatedTable::ConfigEntries => Self::ConfigEntries,
            ReplicatedTable::Acl => Self::Acl,
        }
    }
}

impl ReplicatedTable {
    /// Returns the name for log messages.
    pub(super) fn name(self) -> &'static str {
        match self {
            ReplicatedTable::ConfigEntries => ConfigEntryDefinition::RECORDS,
            ReplicatedTable::Acl => AclDefinition::RECORDS,
        }
    }

    pub(super) fn metrics(self) -> ReplicationMetrics {
        match self {
            ReplicatedTable::ConfigEntries => ConfigReplicationMetrics::resolve().into(),
            ReplicatedTable::Acl => AclReplicationMetrics::resolve().into(),
        }
    }

    /// Returns how long the transfer of the whole table may take.
    pub(super) fn transfer_timeout(self) -> Duration {
        let bytes_max = match self {
            ReplicatedTable::ConfigEntries => ConfigEntryDefinition::BYTES_MAX,
            ReplicatedTable::Acl => AclDefinition::BYTES_MAX,
        };
        Duration::from_secs((bytes_max / THROUGHPUT_MIN) as u64)
    }

    /// Returns the request for the primary's table.
    pub(super) fn read(self) -> Operation {
        match self {
            ReplicatedTable::ConfigEntries => Operation::CONFIG_REPLICATE,
            ReplicatedTable::Acl => {
                Operation::Read(RecordRead::AclReplicate { known_deletions: None })
            }
        }
    }

    /// Like [`Self::read`], but the response may omit the deletions of tokens, policies and roles that `state` has.
    pub(super) fn read_update(self, state: &ReplicatedState) -> Operation {
        match self {
            ReplicatedTable::ConfigEntries => self.read(),
            ReplicatedTable::Acl => {
                let known_deletions = state.acl().global().deletion_period();
                Operation::Read(RecordRead::AclReplicate { known_deletions })
            }
        }
    }

    /// Returns the request that restores changes in the primary datacenter.
    pub(super) fn recover(self, from: Datacenter, changes: &RecordChanges) -> Operation {
        let changes = changes.encode();
        match self {
            ReplicatedTable::ConfigEntries => {
                Operation::Write(RecordWrite::ConfigRecover { from, changes })
            }
            ReplicatedTable::Acl => Operation::Write(RecordWrite::AclRecover {
                from,
                changes: changes.into(),
                for_logins: false,
            }),
        }
    }

    /// Returns the command that applies changes in this datacenter.
    pub(super) fn write(self, changes: RecordChanges) -> WriteOp {
        match self {
            ReplicatedTable::ConfigEntries => WriteOp::ConfigReplicate(changes),
            ReplicatedTable::Acl => WriteOp::AclReplicate(changes),
        }
    }

    /// Compares the primary's response with the table of this datacenter.
    pub(super) fn compare(
        self,
        state: &ReplicatedState,
        origin: TableOrigin,
        body: &Bytes,
    ) -> Result<Comparison, InvalidResponse> {
        match self {
            ReplicatedTable::ConfigEntries => {
                let local = state.config_entries();
                let plan = plan(local, origin, &plan::parse(body)?);
                Ok(Comparison {
                    plan,
                    acl_indexes: None,
                    merged_tokens: Vec::new(),
                    is_foreign: None,
                })
            }
            ReplicatedTable::Acl => {
                let primary = plan::parse_with(state.acl().global(), body)?;
                let plan = plan(state.acl().global(), origin, &primary);
                let indexes = acl_record::GLOBAL_KINDS.map(|kind| primary.index_of_kind(kind));
                let is_foreign = Some(joining::is_foreign(state, &primary));
                // Before the first copy, an operator has accepted the tokens that are foreign.
                let merged_tokens = if state.primary().has_followed(ReplicatedRecords::Acl) {
                    merged_tokens::find(state, &primary)
                } else {
                    Vec::new()
                };
                Ok(Comparison { plan, acl_indexes: Some(indexes), merged_tokens, is_foreign })
            }
        }
    }
}

#[cfg(test)]
mod tests;
