//! Gives slow elections the time to complete.
//!
//! A vote is flushed before it is granted. If that takes as long as an election timeout, the next
//! election would begin before this one ends, for ever. So after each vote that it has stored or
//! received, a server starts no election for a few times as long as that vote took. With good disks
//! the pause is over long before the election timeout.

use std::{sync::Arc, time::Duration};

use parking_lot::Mutex;
use rand::{RngExt, SeedableRng, rngs::SmallRng};
use tokio::time::Instant;

/// Upper limit of a pause, because a vote can seem to take arbitrarily long, for example if the
/// server was suspended.
const PAUSE_MAX: Duration = Duration::from_secs(15);

/// The time for which this server sends no pre-votes, and so starts no normal election; clones
/// share it. A leadership transfer and a single voter need no pre-vote, and do not wait.
#[derive(Clone)]
pub(super) struct ElectionPace(Arc<Mutex<Pause>>);

struct Pause {
    /// End of the pause; `None` if there was no vote since the last message of a leader.
    until: Option<Instant>,
    random: SmallRng,
}

impl ElectionPace {
    pub(super) fn new(seed: u64) -> Self {
        Self(Arc::new(Mutex::new(Pause { until: None, random: SmallRng::seed_from_u64(seed) })))
    }

    /// Pauses elections after a vote that was requested at `started` and is complete now. The pause
    /// is 3 to 5 times as long as the vote took, but at most 15 s: 0.6 to 1 s after a vote of 200
    /// ms.
    pub(super) fn record_vote(&self, started: Instant) {
        let mut pause = self.0.lock();
        // The election needs time for further flushes: the winner stores its vote again, and then
        // its followers do.
        let length = started.elapsed().mul_f64(pause.random.random_range(3.0..5.0));
        pause.until = pause.until.max(Some(Instant::now() + length.min(PAUSE_MAX)));
    }

    /// Ends the pause, because there is a leader.
    pub(super) fn resume(&self) {
        self.0.lock().until = None;
    }

    pub(super) fn is_paused(&self) -> bool {
        self.0.lock().until.is_some_and(|until| Instant::now() < until)
    }
}
