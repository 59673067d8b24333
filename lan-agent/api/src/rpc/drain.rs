//! Requests to drain a datacenter, to let its lookups return, and to practise its loss.

use std::time::Duration;

use serde::{Deserialize, Serialize};
use topology::Datacenter;

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct DrainRequest {
    pub dc: Datacenter,
    pub change: DrainChange,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum DrainChange {
    Start(DrainOptions),
    Pause {
        reason: String,
    },
    Resume,
    /// Postpones the end.
    Extend {
        by: Duration,
    },
    Return {
        /// `None`: as long as the drain took.
        over: Option<Duration>,
    },
    /// Accepts a finding of the readiness for good.
    Accept {
        /// `RULE:SUBJECT`.
        finding: String,
        /// `None` withdraws the acceptance.
        reason: Option<String>,
    },
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct DrainOptions {
    /// How long it takes until all lookups have moved.
    pub over: Duration,
    /// When the lookups return; `None`: only on request.
    #[serde(default)]
    pub expires: Option<Duration>,
    /// Names of services; empty: all.
    #[serde(default)]
    pub services: Vec<String>,
    #[serde(default)]
    pub reason: String,
    /// Rules that do not apply: `RULE`, or `RULE:SUBJECT`.
    #[serde(default)]
    pub overrides: Vec<String>,
    /// Only checks whether the datacenter can be drained.
    #[serde(default)]
    pub is_dry_run: bool,
    /// Set for a practice: the names of the health checks that end it when they fail.
    #[serde(default)]
    pub practice: Option<Vec<String>>,
}

impl DrainRequest {
    /// Returns the size of the texts in bytes.
    pub fn written_len(&self) -> usize {
        match &self.change {
            DrainChange::Start(options) => {
                let lists = [&options.services, &options.overrides];
                let practice = options.practice.iter();
                let texts = lists.into_iter().chain(practice).flatten().map(String::len);
                options.reason.len() + texts.sum::<usize>()
            }
            DrainChange::Pause { reason } => reason.len(),
            DrainChange::Accept { finding, reason } => {
                finding.len() + reason.as_ref().map_or(0, String::len)
            }
            DrainChange::Resume | DrainChange::Extend { .. } | DrainChange::Return { .. } => 0,
        }
    }
}
