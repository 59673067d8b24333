//! Commands: the content of the log, and its encoding on disk and on the wire.
//!
//! A command consists of the number of its kind and a named map. Its author encodes it once, and
//! each server that applies it decodes it once. Older servers ignore new fields. A new kind stops
//! them with an error message, unless its number contains [`OPTIONAL`]: then they skip the command.

mod request;
mod table;

use api::{
    acl_record::AclDefinition,
    rpc::{RequestId, TxnOp, acl::Confidential, import::Author},
};
use bytes::Bytes;
use primitives::msgpack;
use serde::{Deserialize, Serialize, de::DeserializeOwned};

pub use table::WriteOp;

use super::record_table::changes::ChangeTime;

/// Largest command, so that an entry always fits in one message. The APIs have lower limits: a
/// larger command is a bug there.
pub const COMMAND_LEN_MAX: usize = 8 * 1024 * 1024;

/// Set in the number of a kind that older servers may skip.
pub const OPTIONAL: u16 = 0x8000;

/// The number of [`WriteOp::Txn`].
const TXN: u16 = 4;

/// The number of [`WriteOp::Txn`] with operations on locks.
const TXN_WITH_LOCKS: u16 = 24;

/// Commands that need special treatment when they are written.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum CommandGroup {
    Acl,
    /// Sessions and locks.
    Sessions,
}

#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum ApplyError {
    /// It was written by a newer version.
    #[error("the log contains a command of unknown kind {kind}: upgrade this server")]
    UnknownKind { kind: u16 },
    /// The leader could read the snapshot.
    #[error("cannot read the snapshot that is being restored, which is {why}: upgrade this server")]
    UnreadableSnapshot { why: String },
    /// Its body does not match its kind.
    #[error("the log contains an invalid command of kind {kind}: {why}")]
    Malformed { kind: u16, why: String },
}

/// A command as stored in the log.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
#[derive(derive_more::Debug, derive_more::Display)]
#[debug("Command(kind {}, {} bytes)", kind, body.len())]
#[display("{self:?}")]
pub struct LogCommand {
    /// Makes a repeated write apply only once. `None` for commands that a leader writes on its own.
    #[serde(rename = "r", default, skip_serializing_if = "Option::is_none")]
    pub request: Option<RequestId>,
    /// When the leader wrote the command, in milliseconds since 1970 by its own clock. Advances the
    /// time that the servers agree on.
    #[serde(rename = "t", default, skip_serializing_if = "Option::is_none")]
    pub stamp_ms: Option<u64>,
    /// When the leader accepted the command, in milliseconds since 1970 by its system clock. Only
    /// used for data that other datacenters copy and compare. Unlike `stamp_ms`, it jumps with the
    /// system clock.
    #[serde(rename = "w", default, skip_serializing_if = "Option::is_none")]
    pub written_ms: Option<u64>,
    /// Only applies until a later promotion of a primary datacenter: for data that was copied from
    /// it.
    #[serde(rename = "e", default, skip_serializing_if = "Option::is_none")]
    pub epoch: Option<u64>,
    /// Only has an effect with a request.
    #[serde(rename = "a", default, skip_serializing_if = "Author::is_user")]
    pub author: Author,
    #[serde(rename = "k")]
    pub kind: u16,
    /// The encoded named map.
    #[serde(rename = "b")]
    pub body: Bytes,
}

impl WriteOp {
    /// Returns the command that creates the first management token.
    pub fn bootstrap_acl(token: &AclDefinition, reset_index: u64) -> Self {
        let id = token.id().clone();
        let body = Confidential(token.body().clone());
        Self::AclBootstrap { id, body, reset_index }
    }
}

/// Returns whether servers that do not know a kind may skip its commands.
pub fn is_optional(kind: u16) -> bool {
    kind & OPTIONAL != 0
}

impl LogCommand {
    /// Encodes an operation, with the ID of the request for it.
    pub fn new(request: Option<RequestId>, op: &WriteOp) -> Self {
        let body = msgpack::encode(op)
            .expect("MessagePack can encode all maps of numbers, text and bytes");
        let has_locks = |ops: &[TxnOp]| ops.iter().any(|op| matches!(op, TxnOp::Lock(_)));
        let kind = match op {
            WriteOp::Txn { ops } if has_locks(ops) => TXN_WITH_LOCKS,
            op => op.number(),
        };
        let author = Author::User;
        let body = body.into();
        Self { request, stamp_ms: None, written_ms: None, epoch: None, author, kind, body }
    }

    /// Returns the time of the change, for configuration entries.
    pub fn change_time(&self) -> ChangeTime {
        match (self.written_ms, self.request) {
            (Some(ms), _) => ChangeTime::at(ms),
            (None, Some(_)) => ChangeTime::UNKNOWN,
            // Written because of the leader's configuration, not because of a request.
            (None, None) => ChangeTime::CONFIGURED,
        }
    }

    pub fn op(&self) -> Result<WriteOp, ApplyError> {
        WriteOp::read(if self.kind == TXN_WITH_LOCKS { TXN } else { self.kind }, self)
    }

    pub fn group(&self) -> Option<CommandGroup> {
        match self.kind {
            TXN_WITH_LOCKS => Some(CommandGroup::Sessions),
            kind => WriteOp::group_of(kind),
        }
    }

    fn read<T: DeserializeOwned>(&self) -> Result<T, ApplyError> {
        msgpack::decode(&self.body)
            .map_err(|error| ApplyError::Malformed { kind: self.kind, why: error.to_string() })
    }
}
