//! The tables that are replicated, with the requests and commands for each of them.

use std::time::Duration;

use api::{
    acl_record::{self, AclDefinition},
    catalog::Text,
    config_entry::ConfigEntryDefinition,
    rpc::{Operation, RecordRead, RecordWrite, feed::KnownRecords},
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
    plan::{InvalidResponse, PrimaryTable, SyncPlan, TableOrigin, plan, plan_changes},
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
    /// The index of the primary's table.
    pub(super) table_index: u64,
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

    /// Returns the request for the primary's whole table.
    pub(super) fn read(self) -> Operation {
        self.read_unknown(None)
    }

    /// Returns the request for the changes since the primary's table had `table_index`.
    pub(super) fn read_changes(self, state: &ReplicatedState, table_index: u64) -> Operation {
        let acl = state.acl().global();
        self.read_unknown(match self {
            ReplicatedTable::ConfigEntries => Some(state.config_entries().known(table_index)),
            // The first records decide whether this datacenter needs an acceptance.
            ReplicatedTable::Acl if acl.is_empty() => None,
            ReplicatedTable::Acl => Some(acl.known(table_index)),
        })
    }

    fn read_unknown(self, known: Option<KnownRecords>) -> Operation {
        Operation::Read(match self {
            ReplicatedTable::ConfigEntries => {
                RecordRead::ConfigRead { kind: None, name: None, replicate: true, known }
            }
            ReplicatedTable::Acl => RecordRead::AclReplicate { known },
        })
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
        let (primary, digest) = PrimaryTable::decode(body).map_err(InvalidResponse::new)?;
        let entries = state.config_entries();
        let acl = state.acl().global();
        let plan = match (self, digest) {
            (ReplicatedTable::ConfigEntries, None) => plan(entries, origin, &primary),
            (ReplicatedTable::ConfigEntries, Some(digest)) => {
                plan_changes(entries, &primary, digest)?
            }
            (ReplicatedTable::Acl, None) => plan(acl, origin, &primary),
            (ReplicatedTable::Acl, Some(digest)) => plan_changes(acl, &primary, digest)?,
        };

        let is_acl = self == ReplicatedTable::Acl;
        // Changes only follow a complete copy, so they are of the same history.
        let is_whole_acl = is_acl && digest.is_none();
        // Before the first copy, an operator has accepted the tokens that are foreign.
        let merged_tokens = if is_whole_acl && state.primary().has_followed(ReplicatedRecords::Acl)
        {
            merged_tokens::find(state, &primary)
        } else {
            Vec::new()
        };
        Ok(Comparison {
            plan,
            table_index: primary.index(),
            acl_indexes: is_acl
                .then(|| acl_record::GLOBAL_KINDS.map(|kind| primary.index_of_kind(kind))),
            merged_tokens,
            is_foreign: is_acl.then(|| is_whole_acl && joining::is_foreign(state, &primary)),
        })
    }
}

#[cfg(test)]
mod tests;
