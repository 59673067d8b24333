//! `/v1/federation/report`: the facts from which `causeway status` and the web UI derive their findings.
//!
//! Each server and each datacenter fills in its own part, and the contacted server adds the parts up. Services
//! without a problem are left out, so the size of a report follows the number of affected services.

use std::collections::BTreeMap;

use api::catalog::Text;
use serde::{Deserialize, Serialize};
use topology::Datacenter;

use crate::{
    drain::DrainStatus,
    error_rates::ErrorRates,
    forecast::CallerReport,
    promotion::LeftBehind,
    status::FederationStatus,
    timeline::{MissingSource, TimelineSource},
};

/// How long a caller counts after its last lookup. This is longer than the wait of a blocking query.
pub const CALLER_MINUTES: u64 = 15;

#[derive(Debug, Default, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema), schemars(rename = "Report"))]
#[serde(default, rename_all = "PascalCase")]
pub struct StatusReport {
    pub status: FederationStatus,
    /// Milliseconds since 1970.
    pub time_ms: u64,
    /// Whether the token may not read all services and nodes.
    pub filtered: bool,
    /// The servers that responded.
    pub servers: Vec<ServerReport>,
    /// Servers and datacenters that did not respond.
    pub unreachable: Vec<MissingSource>,
    /// The servers in the catalogs of the datacenters that have a leader.
    pub registered_servers: Vec<RegisteredServer>,
    /// The lookups of services with a problem, and up to 200 lookups of each datacenter that usually go to another one.
    pub lookups: Vec<LookupReport>,
    /// The services whose working instances are all in lost datacenters.
    pub stranded: Vec<Text>,
    /// The rates that are high, or that move lookups.
    pub errors: ErrorRates,
    /// Up to 100 for each datacenter.
    pub unknown_targets: Vec<UnknownTarget>,
    /// The drains that have not ended.
    pub drains: Vec<DrainStatus>,
    /// What has not moved to a promoted primary datacenter.
    pub left_behind: Vec<LeftBehind>,
    /// When a snapshot of each datacenter was last saved, in milliseconds since 1970.
    pub backups_ms: BTreeMap<String, u64>,
    /// The datacenters in which a snapshot agent fails. It may have discarded the snapshot that a server has sent last.
    pub failing_backups: Vec<String>,
}

#[derive(Debug, Default, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(default, rename_all = "PascalCase")]
pub struct ServerReport {
    #[serde(flatten)]
    pub source: TimelineSource,
    /// For how many seconds the server has considered each lost datacenter as lost.
    pub lost_seconds: BTreeMap<String, f64>,
    /// The datacenters that the server cannot reach, because one side rejects the certificate of the other.
    pub rejected_certificates: Vec<String>,
}

#[derive(Debug, Default, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(default, rename_all = "PascalCase")]
pub struct RegisteredServer {
    pub datacenter: String,
    pub name: String,
    pub read_replica: bool,
    /// The Raft index at which the server has joined.
    pub join_index: u64,
    /// The Raft index at which the server has failed; null if it is alive.
    pub failure_index: Option<u64>,
}

/// One lookup from one datacenter.
#[derive(Debug, Clone, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema), schemars(rename = "Lookup"))]
#[serde(rename_all = "PascalCase")]
pub struct LookupReport {
    #[serde(default)]
    pub service: Text,
    /// Whether a caller has sent this lookup in the last 15 minutes.
    #[serde(default)]
    pub asked: bool,
    /// The datacenter that the callers name. Such a lookup never fails over.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[cfg_attr(test, schemars(with = "Option<String>"))]
    pub named: Option<Datacenter>,
    /// Where matching instances are registered. Only for a lookup that is asked and finds nothing.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub places: Vec<Place>,
    /// What a service-resolver has turned the lookup into. Only for a lookup that is asked and finds nothing.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub resolved: Option<ResolvedTarget>,
    /// Whether the lookup runs a prepared query.
    #[serde(default)]
    pub query: bool,
    #[serde(flatten)]
    pub caller: CallerReport,
}

/// The target of a redirect or of a default subset.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(default, rename_all = "PascalCase")]
pub struct ResolvedTarget {
    pub service: Text,
    /// The service with its filter and its datacenter, such as `web in dc2`.
    pub text: Text,
}

/// The instances in one datacenter that match a lookup. For a lost datacenter, this is the last known state.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(default, rename_all = "PascalCase")]
pub struct Place {
    pub datacenter: String,
    pub registered: usize,
    /// The number of instances whose checks the lookup accepts.
    pub usable: usize,
}

/// A datacenter that a policy names, and that the federation does not have.
#[derive(Debug, Clone, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(default, rename_all = "PascalCase")]
pub struct UnknownTarget {
    pub datacenter: String,
    /// The service of the resolver or the prepared query. Empty for the default policy.
    pub service: Text,
    /// Whether the policy is a prepared query.
    pub query: bool,
    /// The datacenter that has the default policy or the prepared query. Empty for a resolver, which all datacenters have.
    pub source: String,
}

impl StatusReport {
    /// Adds the part of another server or datacenter.
    pub fn add(&mut self, part: Self) {
        self.filtered |= part.filtered;
        self.servers.extend(part.servers);
        self.unreachable.extend(part.unreachable);
        self.registered_servers.extend(part.registered_servers);
        self.lookups.extend(part.lookups);
        self.errors.rates.extend(part.errors.rates);
        self.unknown_targets.extend(part.unknown_targets);
        self.failing_backups.extend(part.failing_backups);
    }
}
