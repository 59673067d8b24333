//! The report of a drill: injected faults, observations, requests of the clients, and the results
//! of all limits.
//!
//! It is written as text for terminals, an HTML page, JSON for scripts and comparisons, and JUnit
//! XML for CI. All are functions of a [`DrillReport`]. Times are in seconds since the first fault;
//! earlier times are negative.

mod buckets;
pub mod compare;
pub mod datacenters;
mod event_groups;
mod figures;
pub mod files;
pub mod junit;
pub mod page;
#[cfg(test)]
mod sample;
pub mod terminal;
pub mod text;
mod text_layout;
mod verdict;

use std::{cmp::Reverse, collections::BTreeMap};

use answers::{OpenEnum, status::Health};
use serde::{Deserialize, Serialize};

pub use self::verdict::{LimitResult, Measurement, Verdict};

#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
pub struct DrillReport {
    /// Such as `lose-datacenter`.
    pub drill: String,
    /// Description in one sentence.
    pub about: String,
    /// The plan, or the addresses of an external federation.
    pub plan: String,
    /// Size of the federation, in a sentence.
    #[serde(rename = "given")]
    pub environment: String,
    /// Start time (RFC 3339).
    pub began: String,
    /// Version of the causeway binary.
    pub version: String,
    /// The commit of its sources; empty if unknown.
    #[serde(default)]
    pub revision: String,
    /// Who ran the drill, and on which machine, such as `ann@bastion`.
    #[serde(default)]
    pub operator: String,
    /// Random seed. The same seed injects the same faults.
    pub seed: u64,
    /// The worst verdict of the limits.
    #[serde(flatten)]
    pub verdict: Verdict,
    /// In the drill of an application, the worst verdict of the limits that are not about Causeway.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub application: Option<Verdict>,
    #[serde(rename = "bounds")]
    pub limits: Vec<LimitResult>,
    /// Figures such as `detection_seconds` or `failed_write`. The suffix is the unit (`seconds`,
    /// `ms`, `percent`, `bytes`, `per_second`); without one it is a count. Lower is better, except
    /// for `per_second`. Values that were not measured are missing.
    pub figures: BTreeMap<String, f64>,
    /// In chronological order.
    pub timeline: Vec<DrillEvent>,
    #[serde(rename = "broken")]
    pub faults: Vec<FaultSpan>,
    /// Health that each datacenter reported of the others.
    pub verdicts: Vec<HealthSpan>,
    /// Requests per second, by target datacenter and kind.
    pub series: Vec<RequestSeries>,
    /// Problems found in the final state, in words; only the first ones.
    pub findings: Vec<String>,
    /// The results in plain words. Only a practice and the drill of an application have them, and only
    /// the drill of an application has the following fields.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub answers: Vec<String>,
    /// What each probe does, without its secrets.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub probes: Vec<String>,
    /// One entry for each data probe whose records could be listed.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub records: Vec<RecordsResult>,
    /// The probes, the health of datacenters and the lookups over time.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub lanes: Vec<StateLane>,
    /// If the drill took each datacenter in turn, the reports of all turns. The other fields then describe the turn with the
    /// worst verdict, and the limits have one more entry for each turn.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub datacenters: Vec<DatacenterReport>,
}

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct DatacenterReport {
    /// The target of the faults.
    pub name: String,
    pub report: DrillReport,
}

/// The only limit of a drill that has ended without a result.
pub(crate) const COMPLETION_LIMIT: &str = "the drill runs to its end";

impl DrillReport {
    /// Adds limits, and updates the verdict.
    pub fn add_limits(&mut self, limits: impl IntoIterator<Item = LimitResult>) {
        self.limits.extend(limits);
        self.verdict = Verdict::of_all(&self.limits);
        if !self.probes.is_empty() {
            let own = self.limits.iter().filter(|limit| !limit.is_about_causeway);
            self.application = own.map(|limit| limit.verdict).max();
        }
    }

    /// Returns who ran what, as pairs of a label and a value.
    fn details(&self) -> Vec<(&'static str, String)> {
        let run = [
            ("Drill", &self.drill),
            ("Plan", &self.plan),
            ("Seed", &self.seed.to_string()),
            ("Causeway", &self.version),
            ("Revision", &self.revision),
            ("Started", &self.began),
            ("Run by", &self.operator),
        ];
        let probes = self.probes.iter().map(|probe| ("Probe", probe));
        let known = run.into_iter().chain(probes).filter(|(_, value)| !value.is_empty());
        known.map(|(label, value)| (label, value.clone())).collect()
    }

    pub fn has_passed(&self) -> bool {
        self.verdict.is_met()
    }

    /// Returns the recovery times and the numbers of lost records in their usual order. If there are more than `count`,
    /// those that were met are left out first.
    fn headlines(&self, count: usize) -> Vec<&LimitResult> {
        let mut headlines =
            Vec::from_iter(self.limits.iter().enumerate().filter(|(_, it)| it.headline));
        headlines.sort_by_key(|(_, limit)| Reverse(limit.verdict));
        headlines.truncate(count);
        headlines.sort_by_key(|(position, _)| *position);
        headlines.into_iter().map(|(_, limit)| limit).collect()
    }

    /// Returns how many limits have a verdict.
    fn count(&self, verdict: Verdict) -> usize {
        self.limits.iter().filter(|limit| limit.verdict == verdict).count()
    }
}

/// What became of the records of a data probe.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RecordsResult {
    pub probe: String,
    /// The number of acknowledged writes.
    pub acknowledged: usize,
    /// Acknowledged, and gone at the end.
    pub lost: Vec<u32>,
    /// Acknowledged, and gone during a fault, but back at the end.
    pub missing: Vec<u32>,
    pub duplicates: Vec<u32>,
}

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct StateLane {
    /// Such as `Lookups of web`.
    pub title: String,
    /// The datacenter that has seen it; empty for a probe.
    pub name: String,
    /// In order, without gaps.
    pub spans: Vec<StateSpan>,
}

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct StateSpan {
    pub from_seconds: f64,
    pub to_seconds: f64,
    pub state: LaneState,
    /// Such as `fails`, `lost` or the datacenter that answers.
    pub text: String,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum LaneState {
    Good,
    Changed,
    Bad,
    Unknown,
}

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct DrillEvent {
    pub at_seconds: f64,
    pub kind: EventKind,
    /// The node, datacenter or client that the event is about.
    pub who: String,
    pub what: String,
}

/// The source of an event.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[derive(derive_more::Display)]
#[serde(rename_all = "lowercase")]
#[display(rename_all = "lowercase")]
pub enum EventKind {
    /// An action of the drill.
    Done,
    /// An observation by clients.
    Seen,
    /// A change of the health reported by servers.
    Decided,
}

/// The duration of a fault.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
pub struct FaultSpan {
    pub from_seconds: f64,
    pub to_seconds: f64,
    /// Such as `kill dc2`.
    pub what: String,
    /// Such as `dropped 12 packets`. Only the faults in an application have this field and the following ones.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub effect: String,
    /// The command that injected the fault, without its secrets.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub injected_by: String,
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub cleared_by: String,
    /// The containers that the fault has reached.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub hit: Vec<String>,
    /// The other containers, each with its datacenter or the reason.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub spared: Vec<String>,
}

impl FaultSpan {
    /// Returns what is known about the injection, as pairs of a label and a value.
    fn details(&self) -> Vec<(&'static str, String)> {
        let all = [
            ("inject", self.injected_by.clone()),
            ("clear", self.cleared_by.clone()),
            ("hit", self.hit.join(", ")),
            ("spared", self.spared.join(", ")),
        ];
        all.into_iter().filter(|(_, value)| !value.is_empty()).collect()
    }
}

/// The health of a datacenter, as reported by the servers of another one, for a period of time.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct HealthSpan {
    /// The reporting datacenter.
    pub by: String,
    /// The reported datacenter.
    pub of: String,
    pub from_seconds: f64,
    pub to_seconds: f64,
    pub health: OpenEnum<Health>,
}

/// Results of one kind of request to a datacenter, per second. All lists have the same length.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct RequestSeries {
    /// The target datacenter; for lookups and proxies, that of the client.
    pub dc: String,
    /// `write`, `read`, `stale`, `lookup` (HTTP), `dns` or `proxy`.
    pub kind: String,
    /// The second of the first list entry.
    pub first_second: i64,
    /// Successful requests.
    pub answers: Vec<u32>,
    /// Failed requests.
    pub errors: Vec<u32>,
    /// Median latency in milliseconds; `None` in seconds without requests.
    pub median_ms: Vec<Option<f64>>,
    /// 99th percentile of the latency in milliseconds.
    pub p99_ms: Vec<Option<f64>>,
    /// Maximum age of the returned data in milliseconds; `None` if no response contained one.
    pub age_ms: Vec<Option<f64>>,
}
