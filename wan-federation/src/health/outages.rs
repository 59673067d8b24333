//! The recent outages of a datacenter. A line that flaps is not healthy between its outages, although it then loses no
//! heartbeat.

use std::{collections::VecDeque, time::Duration};

/// A line flaps if this many outages begin within [`FLAPPING_PERIOD`].
pub(super) const FLAPPING_OUTAGES: usize = 3;
pub(super) const FLAPPING_PERIOD: Duration = Duration::from_secs(60);

/// How long a line must be up before it has stopped flapping.
const STABLE_AFTER: Duration = Duration::from_secs(10);

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(super) struct RecentOutages {
    /// When the last [`FLAPPING_OUTAGES`] outages began, oldest first.
    starts: VecDeque<Duration>,
    /// When the last outage ended; `None` during an outage, and before the first one.
    reachable_since: Option<Duration>,
    is_unreachable: bool,
}

impl RecentOutages {
    pub(super) fn record(&mut self, now: Duration, is_unreachable: bool) {
        if std::mem::replace(&mut self.is_unreachable, is_unreachable) == is_unreachable {
            return;
        }
        self.reachable_since = (!is_unreachable).then_some(now);
        if is_unreachable {
            if self.starts.len() == FLAPPING_OUTAGES {
                self.starts.pop_front();
            }
            self.starts.push_back(now);
        }
    }

    /// Returns whether the last [`FLAPPING_OUTAGES`] outages began within [`FLAPPING_PERIOD`]. The
    /// flapping ends when the line has been up for [`STABLE_AFTER`], or when the last outage began
    /// more than a period ago.
    pub(super) fn is_flapping(&self, now: Duration) -> bool {
        let Some(last) = self.starts.get(FLAPPING_OUTAGES - 1) else { return false };
        *last - self.starts[0] <= FLAPPING_PERIOD
            && now - *last <= FLAPPING_PERIOD
            && self.reachable_since.is_none_or(|since| now - since < STABLE_AFTER)
    }
}
