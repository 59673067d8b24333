//! Lookups in several datacenters at once (`?dc=*`).

use std::{collections::BTreeMap, time::Duration};

use serde::{Deserialize, Serialize};
use topology::Datacenter;

use crate::catalog::{CatalogLookup, LookupSubject};

/// Maximum number of datacenters in one lookup.
pub const DATACENTERS_MAX: usize = 64;

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct UnionLookup {
    /// At most [`DATACENTERS_MAX`]; empty for all.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[serde(rename = "of")]
    pub datacenters: Vec<Datacenter>,
    /// `wan` applies only to results from other datacenters.
    pub lookup: CatalogLookup,
    /// For blocking queries: the last known index of each datacenter. Empty if the client only
    /// knows the sum.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub seen: BTreeMap<Datacenter, u64>,
}

/// Metadata about the results of one datacenter.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct UnionPart {
    #[serde(rename = "d")]
    pub dc: Datacenter,
    /// 0 if there is none.
    #[serde(rename = "i", default)]
    pub index: u64,
    /// Maximum age of the results.
    #[serde(rename = "a", default)]
    pub age: Duration,
    /// Number of returned records.
    #[serde(rename = "r", default)]
    pub rows: usize,
    /// State of the datacenter, such as `healthy` or `lost`.
    #[serde(rename = "s", default)]
    pub status: String,
    /// Whether a mirror answered instead of the datacenter itself.
    #[serde(rename = "m", default)]
    pub mirrored: bool,
    /// Why there are no results.
    #[serde(rename = "e", default, skip_serializing_if = "Option::is_none")]
    pub error: Option<String>,
}

impl UnionLookup {
    /// Returns whether results of several datacenters can be merged, which is the case for lists.
    pub fn can_merge(subject: &LookupSubject) -> bool {
        match subject {
            LookupSubject::Nodes
            | LookupSubject::Services
            | LookupSubject::Service(_)
            | LookupSubject::NodeChecks(_)
            | LookupSubject::ServiceChecks(_)
            | LookupSubject::State(_)
            | LookupSubject::Health { .. } => true,
            LookupSubject::ServiceSummaries
            | LookupSubject::Node(_)
            | LookupSubject::NodeServices(_)
            | LookupSubject::Address(_)
            | LookupSubject::GatewayServices(_)
            | LookupSubject::Query(_) => false,
        }
    }
}

/// Returns the sum of the indexes, for clients that support only a single index.
pub fn index_sum(parts: &[UnionPart]) -> u64 {
    parts.iter().fold(0, |sum: u64, part| sum.wrapping_add(part.index)).max(1)
}
