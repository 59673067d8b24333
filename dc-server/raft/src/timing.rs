//! The timeouts of Raft.
//!
//! ```text
//! leader    |request------- leader lease -------->|
//! follower       |response----------- follower lease ------------>|
//!                 votes for no other server
//! ```
//!
//! A follower that responds to a leader promises to vote for no other server for a while, measured
//! by its own clock. The leader counts from the time of its request, by its own clock, and relies
//! on the promise for slightly less time, because one of the two clocks may run faster. The clocks
//! of virtual machines do that while they are migrated or adjusted.

use std::time::Duration;

use openraft::SnapshotPolicy;

use super::{APPEND_ENTRIES_MAX, StartError};

/// The leader lease is shorter than the follower lease by one part in this number: 570 ms instead
/// of 600 ms. This tolerates two clocks whose speeds differ by 5 %, which is a hundred times the
/// drift of quartz clocks.
const DRIFT_PARTS: u32 = 20;

/// The timeouts of Raft, scaled by Consul's `raft_multiplier`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct RaftTiming {
    /// Interval between two heartbeats of a leader.
    pub heartbeat: Duration,
    /// Minimum of the random election timeout. A follower starts an election when the follower
    /// lease and then this timeout have passed without a heartbeat: after 900 to 1,200 ms with a
    /// multiplier of 1.
    pub election_min: Duration,
    /// Maximum of the random election timeout. It is also the duration of the follower lease.
    pub election_max: Duration,
}

impl RaftTiming {
    /// Returns the timeouts for Consul's `raft_multiplier`, which is clamped to the range 1 to 10.
    pub fn new(multiplier: u8) -> Self {
        let times = u32::from(multiplier.clamp(1, 10));
        Self {
            heartbeat: Duration::from_millis(150) * times,
            election_min: Duration::from_millis(300) * times,
            election_max: Duration::from_millis(600) * times,
        }
    }

    /// Returns how long a leader relies on the responses of its quorum, counted from its request.
    /// This is less than the follower lease by one part in [`DRIFT_PARTS`].
    pub fn leader_lease(&self) -> Duration {
        self.follower_lease() - self.follower_lease() / DRIFT_PARTS
    }

    /// Returns how long a server votes for no other one after it has responded to a leader.
    pub fn follower_lease(&self) -> Duration {
        self.election_max
    }

    /// Returns the time without contact after which a follower considers the leader gone, and a
    /// leader its quorum: 600 + 2 × 150 = 900 ms with a multiplier of 1.
    pub fn leader_timeout(&self) -> Duration {
        self.election_max + self.heartbeat * 2
    }

    /// Returns the longest time that a server usually waits for a new leader after it has noticed
    /// the loss of one: 1 s with a multiplier of 1.
    pub fn election_time(&self) -> Duration {
        self.election_max * 5 / 3
    }

    pub(super) fn openraft_config(&self) -> Result<openraft::Config, StartError> {
        let millis = |time: Duration| time.as_millis() as u64;
        let config = openraft::Config {
            cluster_name: "causeway".to_owned(),
            heartbeat_interval: millis(self.heartbeat),
            election_timeout_min: millis(self.election_min),
            election_timeout_max: millis(self.election_max),
            // openraft uses `election_timeout_max` as its leader lease, too. The interval below has
            // to be at least that lease and an election timeout: after losing its quorum, a leader
            // must be silent long enough for others to start an election.
            quorum_loss_probe_interval: Some(millis(self.election_max * 3)),
            enable_pre_vote: Some(true),
            // A restarted leader would start an election without a pre-vote, and depose its successor.
            enable_leader_restore: Some(false),
            // A follower that returns with an older disk gets the entries again. See `known_commit`.
            allow_log_reversion: Some(true),
            // The module `compaction` decides when to write snapshots and to purge the log.
            snapshot_policy: SnapshotPolicy::Never,
            max_in_snapshot_log_to_keep: u64::MAX,
            max_payload_entries: APPEND_ENTRIES_MAX,
            ..openraft::Config::default()
        };
        config.validate().map_err(|error| StartError::Raft(error.to_string()))
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        /// Whatever the clocks do within the limit, and however long the response takes.
        #[test]
        fn the_follower_lease_outlasts_the_leader_lease(
            multiplier in 1_u8..=10,
            drift in 0.0..0.05,
            faster in any::<bool>(),
            transit_ms in 0_u64..1_000,
        ) {
            let timing = RaftTiming::new(multiplier);
            // The speeds of the two clocks. With a fast clock, a duration ends too early.
            let (leader, follower) = if faster { (1.0, 1.0 + drift) } else { (1.0 - drift, 1.0) };
            let relied_on = timing.leader_lease().div_f64(leader);
            let promised = Duration::from_millis(transit_ms) + timing.follower_lease().div_f64(follower);
            prop_assert!(relied_on <= promised, "{relied_on:?} of {promised:?}");
        }
    }

    #[test]
    fn a_leader_can_miss_two_heartbeats_before_its_lease_expires() {
        for multiplier in 1..=10 {
            let timing = RaftTiming::new(multiplier);
            assert!(timing.heartbeat * 3 < timing.leader_lease());
        }
    }
}
