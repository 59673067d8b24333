//! Snapshots of Consul, in both directions.
//!
//! ```text
//! restore    gzip ─▶ tar ─▶ state.bin ─▶ records ─▶ ReplicatedState
//!            archive                     record     import
//!
//! save       ReplicatedState ─▶ records ─▶ state.bin ─▶ tar ─▶ gzip
//!                               export                  archive
//! ```
//!
//! A record is the number of its type and a value in MessagePack, with the names and types of Go's
//! fields ([`value`]). Versions from 1.8 to the current one differ in their types and fields. Unknown
//! ones are skipped and reported.
//!
//! Servers never agree on Consul's format: one of them converts the archive to a snapshot of Causeway,
//! which is then restored like any other.

pub mod intentions;
pub mod letter_case;

mod archive;
mod config_entries;
mod export;
mod import;
mod later_fields;
mod record;
mod session;
mod value;

use std::io::{self, Read};

use base64::{Engine, engine::general_purpose::STANDARD};
use bytes::Bytes;
use primitives::msgpack;
use serde::Deserialize;
use serde_json::Value;

pub use archive::ArchiveMeta;
pub use config_entries::without_defaults;
pub use export::{ExportSource, write};
pub use import::{ImportedSnapshot, read_state};
pub use record::{ConsulRecord, RecordKind};
pub use session::SessionRecord;

/// The other fields of a certificate authority may contain private keys, or credentials of its provider.
const PUBLIC_AUTHORITY_FIELDS: [&str; 9] = [
    "Active",
    "ClusterID",
    "CreateIndex",
    "ID",
    "IntermediateCerts",
    "ModifyIndex",
    "Name",
    "Provider",
    "RootCert",
];

/// Why a file cannot be restored. Completes the sentence "the file is ...".
#[derive(Debug, thiserror::Error)]
pub enum ConsulSnapshotError {
    #[error("a compressed snapshot of Causeway: decompress it first")]
    Compressed,
    #[error("compressed twice: run gunzip on it once")]
    CompressedTwice,
    #[error("not a snapshot of Causeway or Consul: {0}")]
    OtherFile(String),
    #[error("damaged: {0}")]
    Damaged(String),
    #[error("incomplete")]
    Incomplete,
    #[error("too large: {0}")]
    TooLarge(String),
}

impl From<io::Error> for ConsulSnapshotError {
    fn from(error: io::Error) -> Self {
        match error.kind() {
            io::ErrorKind::UnexpectedEof => Self::Incomplete,
            _ => Self::Damaged(error.to_string()),
        }
    }
}

/// Reads a snapshot and verifies it.
pub fn read(input: impl Read) -> Result<ImportedSnapshot, ConsulSnapshotError> {
    archive::read(input, |state| read_state(state)).map(|(_, snapshot)| snapshot)
}

/// Verifies a snapshot, and calls `visit` for each record. What it says is only valid if this succeeds.
pub fn inspect(
    input: impl Read,
    mut visit: impl FnMut(ConsulRecord<'_>),
) -> Result<ArchiveMeta, ConsulSnapshotError> {
    archive::read(input, |state| record::read_all(state, &mut visit)).map(|(meta, _)| meta)
}

/// The fields of a key that its JSON does not show as they are.
#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct KeyContent {
    key: Bytes,
    value: Option<Bytes>,
}

impl ConsulRecord<'_> {
    /// Returns the key, if this is one.
    pub fn key(&self) -> Option<String> {
        let content: KeyContent =
            (self.kind == RecordKind::KEY).then(|| msgpack::decode(self.value).ok())??;
        Some(String::from_utf8_lossy(&content.key).into_owned())
    }

    /// Returns the record with the fields of the HTTP API; null if it is invalid. Of the certificate authority, only
    /// public fields are returned.
    pub fn to_json(&self) -> Value {
        if self.kind == RecordKind::CONFIG_ENTRY {
            return config_entries::decode(self.value).map_or(Value::Null, Value::Object);
        }
        let mut record = value::decode(self.value).unwrap_or_default();
        if self.kind.is_authority() {
            let fields = record.as_object().into_iter().flatten();
            let public =
                fields.filter(|(name, _)| PUBLIC_AUTHORITY_FIELDS.contains(&name.as_str()));
            return Value::from_iter(public.map(|(name, value)| (name, value.clone())));
        }
        if self.kind == RecordKind::KEY
            && let Ok(KeyContent { value, .. }) = msgpack::decode(self.value)
        {
            record["Value"] = value.map(|value| STANDARD.encode(value)).into();
        }
        record
    }
}

#[cfg(test)]
mod tests;
