//! Decides when a leaf certificate is replaced. Pure functions.
//!
//! A leaf is renewed after a quarter to a third of its life, so that at least two thirds remain when
//! the servers become unreachable. Failed attempts are repeated until it has expired; meanwhile, it
//! is still used.

use std::time::Duration;

use api::{acl_record::Timestamp, catalog::Text, rpc::mesh::LeafGrant};
use primitives::{backoff::Backoff, duration::millis};
use serde::Deserialize;

/// Earliest renewal, and the range of the jitter, in percent of the life.
const RENEWAL_PERCENT: u64 = 25;
const JITTER_PERCENT: u64 = 8;

/// How long renewals wait after a change of the root, so that proxies trust the new root before they meet
/// a leaf that it has signed.
const ROTATION_DELAY: Duration = Duration::from_secs(3);

/// Renewals after a change of the root are spread over this time, so that the servers do not get all at once.
const ROTATION_SPREAD: Duration = Duration::from_secs(6);

/// Delays between attempts to renew the same leaf.
const RETRY_BACKOFF: Backoff = Backoff::new(Duration::from_secs(1), Duration::from_secs(60));

/// The part of `/v1/connect/ca/roots` that matters for renewals.
#[derive(Debug, Clone, PartialEq, Eq, Deserialize)]
pub struct RootIds {
    #[serde(rename = "ActiveRootID")]
    pub active: Text,
    #[serde(rename = "Roots")]
    pub trusted: Vec<RootId>,
}

#[derive(Debug, Clone, PartialEq, Eq, Deserialize)]
pub struct RootId {
    #[serde(rename = "ID")]
    pub id: Text,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RenewalSchedule {
    root_id: Text,
    due: Timestamp,
    /// No attempt before this time.
    not_before: Timestamp,
    /// Attempts since the leaf last needed no renewal.
    attempts: u32,
    jitter: u64,
}

impl RenewalSchedule {
    /// Returns the schedule of a new leaf. It continues the backoff of `before`, the schedule of the
    /// replaced leaf: a server that is behind may sign with another root than the active one, and must not
    /// be asked all the time.
    pub fn new(leaf: &LeafGrant, before: Option<&Self>, random: u64) -> Self {
        let earliest = leaf.validity.after_percent(RENEWAL_PERCENT).0;
        let latest = leaf.validity.after_percent(RENEWAL_PERCENT + JITTER_PERCENT).0;
        Self {
            root_id: leaf.root_id.clone(),
            due: Timestamp(earliest + random % (latest - earliest + 1)),
            not_before: before.map_or(Timestamp(0), |before| before.not_before),
            attempts: before.map_or(0, |before| before.attempts),
            jitter: random,
        }
    }

    /// Makes the leaf due. The delay between attempts still applies.
    pub fn set_outdated(&mut self) {
        self.due = Timestamp(0);
    }

    /// Tells whether to request a new leaf now, and records that attempt. `roots` is `None` if they are
    /// unknown.
    pub fn begin_attempt(&mut self, roots: Option<&RootIds>, now: Timestamp) -> bool {
        if let Some(roots) = roots.filter(|roots| roots.active != self.root_id) {
            let is_trusted = roots.trusted.iter().any(|root| root.id == self.root_id);
            let delay = if is_trusted {
                millis(ROTATION_DELAY) + self.jitter % millis(ROTATION_SPREAD)
            } else {
                0
            };
            self.due = self.due.min(Timestamp(now.0 + delay));
        } else if now < self.due {
            self.attempts = 0;
        }
        if now < self.due.max(self.not_before) {
            return false;
        }
        self.attempts = self.attempts.saturating_add(1);
        self.not_before = Timestamp(now.0 + millis(RETRY_BACKOFF.delay(self.attempts)));
        true
    }
}

#[cfg(test)]
mod tests {
    use api::mesh_ca::Validity;

    use super::*;

    const LIFE_MS: u64 = 3_600_000;

    fn schedule(before: Option<&RenewalSchedule>, random: u64) -> RenewalSchedule {
        let validity = Validity { issued: Timestamp(0), expires: Timestamp(LIFE_MS) };
        let leaf = LeafGrant {
            chain: "".into(),
            uri: "".into(),
            root_id: "a".into(),
            validity,
            host_names: Vec::new(),
        };
        RenewalSchedule::new(&leaf, before, random)
    }

    fn roots(ids: &[&str]) -> RootIds {
        let trusted = ids.iter().map(|id| RootId { id: (*id).into() }).collect();
        RootIds { active: ids[0].into(), trusted }
    }

    /// Returns the seconds of the attempts, if all fail.
    fn attempts(mut schedule: RenewalSchedule, roots: Option<&RootIds>) -> Vec<u64> {
        (0..3600).filter(|second| schedule.begin_attempt(roots, Timestamp(second * 1000))).collect()
    }

    #[test]
    fn renewals_begin_before_a_third_of_the_life_and_are_repeated() {
        for random in [0, 77_777, u64::MAX] {
            let seconds = attempts(schedule(None, random), None);
            assert!((900..=1200).contains(&seconds[0]), "{seconds:?}");
            assert!(seconds.windows(2).all(|pair| pair[1] - pair[0] <= 60));
            assert!(seconds.len() < 60);
        }
    }

    #[test]
    fn a_new_root_is_followed_after_a_delay_unless_the_old_one_is_gone() {
        assert_eq!(attempts(schedule(None, 2000), Some(&roots(&["b", "a"])))[0], 5);
        assert_eq!(attempts(schedule(None, 2000), Some(&roots(&["b"])))[0], 0);
    }

    #[test]
    fn a_server_with_another_root_is_asked_less_and_less() {
        let mut current = schedule(None, 0);
        let mut count = 0;
        for second in 0..600 {
            if current.begin_attempt(Some(&roots(&["b"])), Timestamp(second * 1000)) {
                (current, count) = (schedule(Some(&current), 0), count + 1);
            }
        }
        assert_eq!(count, 15);
    }
}
