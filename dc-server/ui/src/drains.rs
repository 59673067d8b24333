//! What `/v1/federation/drain` says about the last drain of each datacenter.

use serde::Deserialize;

#[derive(Debug, Clone, Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub(crate) struct Drain {
    pub(crate) datacenter: String,
    pub(crate) state: String,
    /// The progress in percent. It is not a share of the lookups: those are in the failover report.
    pub(crate) share: u8,
    /// Empty for all services.
    pub(crate) services: Vec<String>,
    /// `None` if no proxy reports connections to the datacenter.
    pub(crate) open_connections: Option<u64>,
    pub(crate) rate: Option<f64>,
    /// Why the drain takes no steps; empty if it does.
    pub(crate) paused: String,
    /// Whether the pause ends by itself when its cause does.
    pub(crate) paused_by_rule: bool,
    pub(crate) reason: String,
    pub(crate) practice: Option<serde_json::Value>,
    pub(crate) remaining: Vec<RemainingLookup>,
    pub(crate) remaining_count: usize,
    pub(crate) leader_of: Vec<String>,
    pub(crate) unconfirmed: bool,
    pub(crate) return_waits_for: Option<String>,
    pub(crate) expires_ms: Option<i64>,
}

/// A lookup that the datacenter still answers after the last step.
#[derive(Debug, Clone, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub(crate) struct RemainingLookup {
    pub(crate) service: String,
    pub(crate) lookup: Option<String>,
    pub(crate) callers: String,
    pub(crate) reason: String,
    /// Whether the drain can complete without moving it.
    #[serde(default)]
    pub(crate) accepted: bool,
}

impl Drain {
    pub(crate) fn is_paused(&self) -> bool {
        !self.paused.is_empty()
    }

    /// Tells whether the whole datacenter was emptied, so that an operator may have switched it off.
    pub(crate) fn permits_shutdown(&self) -> bool {
        self.share == 100
            && self.state != "returning"
            && self.services.is_empty()
            && self.practice.is_none()
    }
}
