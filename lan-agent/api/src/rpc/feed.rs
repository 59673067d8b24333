//! Requests of servers that mirror or replicate another datacenter: the changes since their last request.

use serde::{Deserialize, Serialize};

use crate::catalog::Text;

/// Maximum number of mirrored KV prefixes.
pub const PREFIXES_MAX: usize = 64;

/// In bytes.
pub const PREFIX_LEN_MAX: usize = 512;

/// The current position of a mirror. The answer is in a format internal to servers.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct FeedRequest {
    /// Identifies the mirrored datacenter among all that ever used the name: its creation time in
    /// milliseconds since 1970. 0 if nothing is mirrored yet.
    #[serde(rename = "b", default)]
    pub created_ms: u64,
    /// Mirrored version of the catalog; 0 for none.
    #[serde(rename = "c", default)]
    pub catalog: u64,
    /// The next page of a newer version; `None` for the first page of the latest one.
    #[serde(rename = "p", default, skip_serializing_if = "Option::is_none")]
    pub page: Option<FeedPage>,
    /// Mirrored KV prefixes, at most [`PREFIXES_MAX`].
    #[serde(rename = "k", default, skip_serializing_if = "Vec::is_empty")]
    pub prefixes: Vec<String>,
    /// Index up to which the KV changes are mirrored; 0 for none.
    #[serde(rename = "i", default)]
    pub kv_index: u64,
    /// Index up to which tombstones had been reaped at the last answer that contained deletions.
    #[serde(rename = "r", default)]
    pub kv_reaped: u64,
    /// Index of the mirrored links of gateways; `None` from versions that do not mirror them.
    #[serde(rename = "g", default, skip_serializing_if = "Option::is_none")]
    pub gateways: Option<u64>,
    /// Version of the mirrored failovers; `None` from versions that do not mirror them.
    #[serde(rename = "f", default, skip_serializing_if = "Option::is_none")]
    pub failovers: Option<u64>,
}

/// A page of the changes up to a version of the catalog.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct FeedPage {
    #[serde(rename = "v")]
    pub version: u64,
    /// The last node of the previous page.
    #[serde(rename = "a")]
    pub after: Text,
}

/// What a secondary datacenter has of a replicated table, so that the primary only sends the later changes.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct KnownRecords {
    /// The index of the primary's table when both tables were last identical.
    pub index: u64,
    /// The receiver may have forgotten the deletions up to this time, in milliseconds since 1970.
    pub forgotten_ms: u64,
    /// The time of the receiver's latest deletion; 0 if there is none.
    pub last_deletion_ms: u64,
}
