//! The commands that clients request.

use api::{
    config_entry::{self, ConfigEntryDefinition},
    prepared_query::PreparedQueryDefinition,
    rpc::{Operation, RecordWrite, RpcError, import::ImportRequest},
};
use primitives::msgpack;

use super::WriteOp;
use crate::record_table::changes::RecordChanges;

impl WriteOp {
    /// Returns the command that a client requests; `None` for a read, and for a write whose command the
    /// servers prepare. Fails if the request is invalid.
    pub fn from_operation(operation: &Operation) -> Result<Option<Self>, RpcError> {
        Ok(match operation {
            Operation::Write(write) => Some(Self::from_record_write(write)?),
            Operation::Txn { ops } if !operation.is_read_only() => {
                Some(WriteOp::Txn { ops: ops.clone() })
            }
            Operation::Import(ImportRequest::From { source, force }) => {
                Some(WriteOp::ImportFrom { source: source.clone(), force: *force })
            }
            Operation::Import(ImportRequest::Locks(locks)) => {
                Some(WriteOp::ImportLocks(locks.clone()))
            }
            _ => None,
        })
    }

    fn from_record_write(write: &RecordWrite) -> Result<Self, RpcError> {
        Ok(match write {
            RecordWrite::KvPut { key, value, flags, cas } => WriteOp::KvSet {
                key: key.as_str().into(),
                value: value.clone(),
                flags: *flags,
                cas: *cas,
            },
            RecordWrite::KvDelete { key, cas } => {
                WriteOp::KvDelete { key: key.as_str().into(), cas: *cas }
            }
            RecordWrite::KvDeleteTree { prefix } => {
                WriteOp::KvDeleteTree { prefix: prefix.as_str().into() }
            }
            RecordWrite::KvLock(lock) => WriteOp::KvLock(lock.clone()),
            RecordWrite::SessionDestroy { id } => WriteOp::SessionDestroy { ids: vec![id.clone()] },
            RecordWrite::Register(registration) => WriteOp::Register(registration.clone()),
            RecordWrite::Deregister(what) => WriteOp::Deregister(what.clone()),
            RecordWrite::ConfigSet { entry, cas } => {
                WriteOp::ConfigSet { definition: ConfigEntryDefinition::parse(entry)?, cas: *cas }
            }
            RecordWrite::ConfigDelete { kind, name, cas } => {
                config_entry::check_kind(kind)?;
                WriteOp::ConfigDelete { kind: kind.clone(), name: name.clone(), cas: *cas }
            }
            RecordWrite::ConfigRecover { changes, .. } => {
                WriteOp::ConfigReplicate(recovered(changes)?)
            }
            RecordWrite::AclRecover { changes, .. } => WriteOp::AclReplicate(recovered(changes)?),
            RecordWrite::QuerySet { id, query, new } => {
                let definition = Some(Box::new(PreparedQueryDefinition::parse(query, *new)?));
                WriteOp::QuerySet { id: id.clone(), definition, new: *new }
            }
            RecordWrite::QueryDelete { id } => WriteOp::QueryDelete { id: id.clone() },
        })
    }
}

/// Decodes changes that another datacenter has recovered.
fn recovered(changes: &[u8]) -> Result<RecordChanges, RpcError> {
    let read = msgpack::decode::<RecordChanges>(changes);
    let changes = read.map_err(|error| RpcError::Bad(format!("invalid changes: {error}")))?;
    Ok(changes.recovered())
}
