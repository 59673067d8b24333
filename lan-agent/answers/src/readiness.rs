//! `/v1/federation/readiness`: whether a datacenter can be lost now, and why not.
//!
//! `Rule` is the enum of the rules at a server. Readers keep the name as a string, because operators need the name
//! to override a rule, even if a later version has added it.

use api::catalog::Text;
use serde::{Deserialize, Serialize};
use topology::{
    Datacenter,
    drain::{self, PracticeOutcome},
};

use crate::{OpenEnum, callers::CallerList};

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema), schemars(rename = "Readiness"))]
#[serde(rename_all = "PascalCase")]
pub struct ReadinessReport<Rule = String> {
    #[cfg_attr(test, schemars(with = "String"))]
    pub datacenter: Datacenter,
    /// Whether the datacenter can be lost now: yes, no or unknown.
    #[serde(default)]
    pub ready: Readiness,
    #[serde(default)]
    pub findings: Vec<Finding<Rule>>,
    /// Set if the datacenter is not healthy or has a drain, such as lost or draining.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub state: Option<String>,
    /// Whether the servers of the datacenter stand in several sites. Then the answer is about any one site.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub stretched: bool,
    /// The last practice.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub practised: Option<PracticeResult>,
    /// The number of services that are new since the last practice.
    #[serde(default)]
    pub new_services: usize,
    /// The number of failover policies that have changed since the last practice.
    #[serde(default)]
    pub changed_policies: usize,
    #[serde(default)]
    pub not_checked: Vec<String>,
    /// When the report was calculated, in milliseconds since 1970.
    #[serde(default)]
    pub calculated_ms: u64,
    /// Age of the oldest data.
    #[serde(default)]
    pub data_age_ms: u64,
}

impl<Rule: Clone> ReadinessReport<Rule> {
    /// Returns a copy with at most this many findings, or with all.
    pub fn with_first_findings(&self, count: Option<usize>) -> Self {
        Self {
            datacenter: self.datacenter.clone(),
            findings: self.findings.iter().take(count.unwrap_or(usize::MAX)).cloned().collect(),
            state: self.state.clone(),
            practised: self.practised.clone(),
            not_checked: self.not_checked.clone(),
            ..*self
        }
    }
}

primitives::named_enum! {
    /// Whether a datacenter can be lost, from worst to best.
    #[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
    #[serde(rename_all = "lowercase", from = "String")]
    pub enum Readiness {
        No = "no",
        #[default]
        Unknown = "unknown",
        /// In a finding: yes, if its text is true.
        Yes = "yes",
    }
}

#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(rename_all = "PascalCase")]
pub struct Finding<Rule = String> {
    /// no, unknown, or yes if the text is true.
    #[serde(default)]
    pub answer: Readiness,
    pub rule: Rule,
    /// A service, a datacenter or a kind of record.
    #[serde(default)]
    pub subject: Text,
    #[serde(default)]
    pub text: String,
    /// Names of what is used, for tokens that may read everything.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub examples: Vec<Text>,
    /// Percentage of its capacity that the service may use.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub use_max: Option<u8>,
    /// Why an operator has accepted the finding. Then the answer is yes.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub accepted: Option<String>,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(default, rename_all = "PascalCase")]
pub struct PracticeResult {
    /// passed, failed, interrupted or not-started.
    pub outcome: OpenEnum<PracticeOutcome>,
    /// Why the practice has not passed.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub reason: String,
    /// Milliseconds since 1970.
    pub started_ms: u64,
    pub lasted_ms: u64,
    /// The index of the datacenter's state at the end of the practice.
    pub index: u64,
    /// Who still connected to the datacenter at the end. A practice that did not start, or was ended before the agents
    /// had sampled long enough, keeps the list of the practice before it.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub callers: Option<CallerList>,
}

impl From<String> for Readiness {
    fn from(name: String) -> Self {
        Self::from_name(&name).unwrap_or_default()
    }
}

impl<Rule> Finding<Rule> {
    pub fn new(answer: Readiness, rule: Rule, subject: &str, text: &str) -> Self {
        Self {
            answer,
            rule,
            subject: subject.into(),
            text: text.to_owned(),
            examples: Vec::new(),
            use_max: None,
            accepted: None,
        }
    }
}

impl From<drain::PracticeResult> for PracticeResult {
    fn from(result: drain::PracticeResult) -> Self {
        let drain::PracticeResult { outcome, reason, started_ms, lasted_ms, index, callers } =
            result;
        let callers = callers.map(CallerList::from);
        Self { outcome: OpenEnum::Known(outcome), reason, started_ms, lasted_ms, index, callers }
    }
}
