//! Remembers which servers refused to relay requests.
//!
//! Reports about reachability take seconds to spread. Without this memory, every request would
//! spend a round trip on the same refusal.

use std::{collections::BTreeMap, time::Duration};

use topology::{Datacenter, NodeName};

use crate::routing::ranking::ServerRequirement;

/// How long a server that refused is not asked again. This is longer than it takes until all
/// datacenters know about a loss, so that few requests repeat the attempt. The cost is that a new
/// path that no report announces may be used this much later.
pub(crate) const REFUSAL_TTL: Duration = Duration::from_secs(5);

/// The maximum number of remembered refusals: all servers of some dozen datacenters times as many
/// targets. Beyond that, the oldest are forgotten, which costs a round trip.
const REFUSALS_MAX: usize = 4096;

/// A server that was asked to relay, and where to.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct RelayTarget {
    /// The target datacenter.
    pub(crate) wanted: Datacenter,
    /// What the target server has to provide.
    pub(crate) requirement: ServerRequirement,
    /// The datacenter that was asked to relay.
    pub(crate) through: Datacenter,
    /// Whether `through` reports a path to `wanted`. This is part of the key, so that a refusal no
    /// longer applies when the report changes.
    pub(crate) reports_path: bool,
    /// The server that refused; `None` if the refusal applies to all servers of `through`.
    pub(crate) server: Option<NodeName>,
}

/// The time of each recent refusal.
#[derive(Debug, Default)]
pub(crate) struct RelayRefusals(BTreeMap<RelayTarget, Duration>);

impl RelayRefusals {
    pub(crate) fn record(&mut self, now: Duration, target: RelayTarget) {
        self.0.retain(|_, at| now < *at + REFUSAL_TTL);
        if self.0.len() >= REFUSALS_MAX
            && let Some(oldest) = self.0.iter().min_by_key(|(_, at)| **at)
        {
            let oldest = oldest.0.clone();
            self.0.remove(&oldest);
        }
        self.0.insert(target, now);
    }

    /// Returns whether this server refused recently, or one that answered for its whole datacenter.
    pub(crate) fn contains(&self, now: Duration, target: &RelayTarget) -> bool {
        let is_current =
            |target: &RelayTarget| self.0.get(target).is_some_and(|at| now < *at + REFUSAL_TTL);
        is_current(target) || is_current(&RelayTarget { server: None, ..target.clone() })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn target(number: usize, requirement: ServerRequirement) -> RelayTarget {
        RelayTarget {
            wanted: "dc2".parse().unwrap(),
            requirement,
            through: "dc3".parse().unwrap(),
            reports_path: true,
            server: Some(format!("c{number}").parse().unwrap()),
        }
    }

    #[test]
    fn refusal_expires_and_applies_to_its_target_only() {
        let mut refusals = RelayRefusals::default();
        let second = Duration::from_secs(1);
        refusals.record(second, target(1, ServerRequirement::Leader));
        assert!(refusals.contains(REFUSAL_TTL, &target(1, ServerRequirement::Leader)));
        assert!(!refusals.contains(REFUSAL_TTL, &target(1, ServerRequirement::Path)));
        assert!(!refusals.contains(REFUSAL_TTL, &target(2, ServerRequirement::Leader)));
        assert!(!refusals.contains(second + REFUSAL_TTL, &target(1, ServerRequirement::Leader)));
    }

    #[test]
    fn refusal_can_apply_to_whole_datacenter() {
        let mut refusals = RelayRefusals::default();
        refusals.record(
            Duration::ZERO,
            RelayTarget { server: None, ..target(1, ServerRequirement::Path) },
        );
        assert!(refusals.contains(Duration::ZERO, &target(2, ServerRequirement::Path)));
        let through = "dc4".parse().unwrap();
        assert!(!refusals.contains(
            Duration::ZERO,
            &RelayTarget { through, ..target(2, ServerRequirement::Path) }
        ));
    }

    #[test]
    fn oldest_refusal_is_evicted() {
        let mut refusals = RelayRefusals::default();
        for number in 0..=REFUSALS_MAX {
            refusals.record(
                Duration::from_micros(number as u64),
                target(number, ServerRequirement::Path),
            );
        }
        assert_eq!(refusals.0.len(), REFUSALS_MAX);
        let now = Duration::from_secs(1);
        assert!(!refusals.contains(now, &target(0, ServerRequirement::Path)));
        assert!(refusals.contains(now, &target(1, ServerRequirement::Path)));
    }
}
