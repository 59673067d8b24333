//! How long this node has seen a member alive.
//!
//! The clock of a member may have stood still while it was away: a suspended machine does not notice
//! that time has passed. [`MemberPresence::event_age`] takes this into account.

use std::{net::SocketAddr, time::Duration};

use super::GossipEngine;

/// How long a member may already have been away when it is marked as failed. Added to each absence.
const DETECTION_TIME: Duration = Duration::from_secs(15);

/// Since when this node has known a member, and how long the member was away since then. Points in
/// time count from the start of this node.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct MemberPresence {
    /// When the member was first alive.
    first: Duration,
    /// When the member returned from its last absence; equal to `first` if it was never away.
    returned: Duration,
    /// Total length of the member's absences, each including [`DETECTION_TIME`].
    away: Duration,
    /// When the current absence was detected; `None` while the member is alive.
    left_at: Option<Duration>,
}

impl MemberPresence {
    /// Creates the presence of a member that is alive for the first time.
    pub fn new(now: Duration) -> Self {
        Self { first: now, returned: now, away: Duration::ZERO, left_at: None }
    }

    /// Records that the member failed, left or started to leave.
    pub fn leave(&mut self, now: Duration) {
        self.left_at.get_or_insert(now);
    }

    /// Records that the member is alive again.
    pub fn return_at(&mut self, now: Duration) {
        if let Some(left_at) = self.left_at.take() {
            self.away += now.saturating_sub(left_at) + DETECTION_TIME;
            self.returned = now;
        }
    }

    /// Returns the highest possible age of an event that the member reports as `age` old; `None` if
    /// the event may be from before this node first saw the member alive.
    ///
    /// Example: a member was first alive 130 s ago, was away for 45 s in total, and returned 10 s
    /// ago. A reported age of 5 s is exact, because it lies after the return. 20 s may really be
    /// 65 s. 90 s may be 135 s, which is before this node knew the member, and gives `None`.
    pub(crate) fn event_age(&self, now: Duration, age: Duration) -> Option<Duration> {
        if age < now.saturating_sub(self.returned) {
            return Some(age);
        }
        let age = age.saturating_add(self.away);
        (age < now.saturating_sub(self.first)).then_some(age)
    }
}

impl GossipEngine {
    /// Returns the presence of the member at an address; `None` unless it is another live member.
    pub fn presence(&self, addr: SocketAddr) -> Option<MemberPresence> {
        self.member_list.presence(addr)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const fn secs(seconds: u64) -> Duration {
        Duration::from_secs(seconds)
    }

    #[test]
    fn events_before_the_first_contact_have_no_age() {
        let presence = MemberPresence::new(secs(10));
        assert_eq!(presence.event_age(secs(15), secs(4)), Some(secs(4)));
        assert_eq!(presence.event_age(secs(15), secs(5)), None);
    }

    #[test]
    fn absence_counts_as_age_of_older_events() {
        let mut presence = MemberPresence::new(secs(10));
        presence.leave(secs(100));
        presence.return_at(secs(130));
        // Fired after the return.
        assert_eq!(presence.event_age(secs(140), secs(9)), Some(secs(9)));
        // Fired before. The member may have been suspended for 45 s.
        assert_eq!(presence.event_age(secs(140), secs(20)), Some(secs(65)));
        assert_eq!(presence.event_age(secs(140), secs(85)), None);
    }
}
