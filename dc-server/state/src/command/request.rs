//! The commands that clients request.

use api::{
    config_entry::{self, ConfigEntryDefinition},
    prepared_query::PreparedQueryDefinition as Query,
    rpc::{Operation, RpcError, import::ImportRequest},
};

use super::WriteOp;
use crate::record_table::changes::RecordChanges;

impl WriteOp {
    /// Returns the write that a client requests; `None` for a read. Fails if the request is
    /// invalid.
    pub fn from_question(question: &Operation) -> Result<Option<Self>, RpcError> {
        use Operation as Op;
        Ok(match question {
            _ if question.is_read_only() => None,
            Operation::KvPut { key, value, flags, cas } => Some(WriteOp::KvSet {
                key: key.as_str().into(),
                value: value.clone(),
                flags: *flags,
                cas: *cas,
            }),
            Operation::KvDelete { key, cas } => {
                Some(WriteOp::KvDelete { key: key.as_str().into(), cas: *cas })
            }
            Operation::KvDeleteTree { prefix } => {
                Some(WriteOp::KvDeleteTree { prefix: prefix.as_str().into() })
            }
            Operation::Txn { ops } => Some(WriteOp::Txn { ops: ops.clone() }),
            Operation::KvLock(lock) => Some(WriteOp::KvLock(lock.clone())),
            Operation::SessionDestroy { id } => {
                Some(WriteOp::SessionDestroy { ids: vec![id.clone()] })
            }
            Operation::Register(registration) => Some(WriteOp::Register(registration.clone())),
            Operation::Deregister(what) => Some(WriteOp::Deregister(what.clone())),
            Operation::ConfigSet { entry, cas } => Some(WriteOp::ConfigSet {
                definition: ConfigEntryDefinition::parse(entry)?,
                cas: *cas,
            }),
            Operation::ConfigDelete { kind, name, cas } => {
                config_entry::check_kind(kind)?;
                Some(WriteOp::ConfigDelete { kind: kind.clone(), name: name.clone(), cas: *cas })
            }
            Operation::ConfigRecover { changes, .. } => {
                Some(WriteOp::ConfigReplicate(recovered(changes)?))
            }
            Operation::AclRecover { changes, .. } => {
                Some(WriteOp::AclReplicate(recovered(changes)?))
            }
            Operation::QuerySet { id, query, new } => {
                let definition = Some(Box::new(Query::parse(query, *new)?));
                Some(WriteOp::QuerySet { id: id.clone(), definition, new: *new })
            }
            Operation::QueryDelete { id } => Some(WriteOp::QueryDelete { id: id.clone() }),
            Operation::Import(ImportRequest::From { source, force }) => {
                Some(WriteOp::ImportFrom { source: source.clone(), force: *force })
            }
            Operation::Import(ImportRequest::Locks(locks)) => {
                Some(WriteOp::ImportLocks(locks.clone()))
            }
            // Reads, and writes whose commands the servers prepare.
            #[rustfmt::skip]
            Op::KvGet { .. } | Op::KvList { .. } | Op::KvKeys { .. } | Op::SessionCreate(_)
            | Op::SessionRenew { .. } | Op::SessionRead(_) | Op::Lookup(_) | Op::Union(_)
            | Op::ConfigRead { .. } | Op::QueryRead { .. } | Op::QueryExplain { .. } | Op::StatusLeader
            | Op::StatusPeers | Op::Datacenters | Op::Segments | Op::FallbackServers
            | Op::FederationStatus | Op::FederationTimeline { .. } | Op::FederationRemove { .. }
            | Op::FederationPromote { .. } | Op::FederationStepDown { .. } | Op::FailoverExplain(_)
            | Op::FailoverReturn { .. } | Op::Readiness { .. } | Op::RemoteUsage { .. }
            | Op::DrainStatus | Op::Drain(_) | Op::HeldLocks { .. } | Op::Feed(_)
            | Op::CoordinateUpdate(_) | Op::CoordinateRead(_) | Op::CoordinateDatacenters
            | Op::AclRead(_) | Op::AclWrite(_) | Op::AclTemplatedPolicy(_) | Op::AclBootstrap { .. }
            | Op::AclLogin { .. } | Op::AclLogout | Op::AclResolve | Op::AclReplicate
            | Op::AclReplicationStatus | Op::AclAgentToken { .. } | Op::EventFire(_)
            | Op::RaftConfiguration | Op::RaftChange(_) | Op::Snapshot(_) | Op::Keyring(_)
            | Op::Autopilot(_) | Op::Usage | Op::MeshRead(_) | Op::CaChange(_) | Op::SignLeaf(_)
            | Op::IntentionChange(_) | Op::ReportTraffic(_) | Op::MeshTraffic | Op::Signals(_)
            | Op::PromotionCheck | Op::PrimaryHoldings { .. } | Op::FederationDiagnose { .. }
            | Op::Import(ImportRequest::Authorship) => None,
        })
    }
}

/// Decodes changes that another datacenter has recovered.
fn recovered(changes: &[u8]) -> Result<RecordChanges, RpcError> {
    let read = rmp_serde::from_slice::<RecordChanges>(changes);
    let changes = read.map_err(|error| RpcError::Bad(format!("invalid changes: {error}")))?;
    Ok(changes.recovered())
}
