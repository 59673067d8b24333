//! Tracks which of the last pings were received, to calculate the recent packet loss.
//!
//! A window tracks one direction: this node's pings, or the peer's. A bit for each of the last
//! [`LEN`] sequence numbers tells whether the ping was received. Pings after the newest received
//! one don't count, because they may still be in transit.

/// Number of tracked pings: a minute at the normal rate, 20 s at the fast rate.
pub(super) const LEN: u32 = u64::BITS;

/// The window is emptied after this many pings in the other direction without one in its own
/// direction.
const IDLE_MAX: u32 = 16;

#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(super) struct LossWindow {
    /// Highest received sequence number; 0 before the first ping.
    newest: u64,
    /// Bit `n` tells whether the ping `newest - n` was received. After the pings 1, 2 and 4, the
    /// bits are `0b1101`.
    arrived: u64,
    /// The number of pings in the window, at most [`LEN`]. Includes pings of earlier connections.
    len: u32,
    /// The number of pings that were received in the other direction since the last one in this direction.
    idle: u32,
}

impl LossWindow {
    /// Notes a received ping. Sequence numbers start at 1. Returns `false` for a duplicate of one
    /// of the last 64 pings; older duplicates are not recognised, and give `true` like a new ping.
    pub(super) fn receive(&mut self, number: u64) -> bool {
        if number > self.newest {
            let ahead = u32::try_from(number - self.newest).unwrap_or(LEN);
            self.arrived = self.arrived.checked_shl(ahead).unwrap_or(0);
            self.newest = number;
            self.len = self.len.saturating_add(ahead).min(LEN);
        }
        self.idle = 0;
        let age = u32::try_from(self.newest - number).unwrap_or(LEN);
        let bit = 1_u64.checked_shl(age).unwrap_or(0);
        let is_new = self.arrived & bit == 0;
        self.arrived |= bit;
        is_new
    }

    /// Adds the pings of the previous connection as if they had preceded ping 1 of this connection.
    /// Must be called at most once.
    pub(super) fn inherit(&mut self, earlier: &Self) {
        let newer = u32::try_from(self.newest).unwrap_or(LEN);
        self.arrived |= earlier.arrived.checked_shl(newer).unwrap_or(0);
        self.len = (self.len + earlier.len).min(LEN);
    }

    /// Notes a ping in the other direction, and empties the window after [`IDLE_MAX`] of them in a row.
    /// A side stops pinging while its peer pings, so its old losses would otherwise count for ever.
    pub(super) fn note_opposite_ping(&mut self) {
        self.idle = self.idle.saturating_add(1);
        if self.idle >= IDLE_MAX {
            self.len = 0;
        }
    }

    /// Returns the number of pings, and how many of them were lost.
    pub(super) fn counts(&self) -> (u32, u32) {
        let counted = u64::MAX.checked_shr(LEN - self.len).unwrap_or(0);
        (self.len, (counted & !self.arrived).count_ones())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn window_of(numbers: impl IntoIterator<Item = u64>) -> LossWindow {
        let mut window = LossWindow::default();
        for number in numbers {
            window.receive(number);
        }
        window
    }

    #[test]
    fn gaps_count_as_losses_until_late_pings_arrive() {
        assert_eq!(window_of([]).counts(), (0, 0));
        assert_eq!(window_of([1, 2, 4]).counts(), (4, 1));
        assert_eq!(window_of([1, 2, 4, 3]).counts(), (4, 0));
        assert_eq!(window_of([3]).counts(), (3, 2));
    }

    #[test]
    fn only_recent_pings_count() {
        assert_eq!(window_of((2..=200).filter(|n| *n != 100)).counts(), (64, 0));
        assert_eq!(window_of((2..=200).filter(|n| *n != 150)).counts(), (64, 1));
        assert_eq!(window_of([1, 2, 500]).counts(), (64, 63));
        assert_eq!(window_of([500, 1]).counts(), (64, 63));
    }

    #[test]
    fn duplicates_count_once() {
        assert_eq!(window_of([1, 2, 2, 2, 3]).counts(), (3, 0));
        let mut window = window_of([2]);
        assert_eq!([2, 1, 1, 3].map(|number| window.receive(number)), [false, true, false, true]);
    }

    #[test]
    fn losses_of_the_previous_connection_count_until_they_are_old() {
        let mut window = window_of([2]);
        window.inherit(&window_of([1, 5]));
        assert_eq!(window.counts(), (7, 4));
        for number in 3..=64 {
            window.receive(number);
        }
        assert_eq!(window.counts(), (64, 1));
    }

    #[test]
    fn losses_of_a_side_that_has_stopped_pinging_are_forgotten() {
        let mut window = window_of([1, 5]);
        (1..IDLE_MAX).for_each(|_| window.note_opposite_ping());
        assert_eq!(window.counts(), (5, 3));
        window.note_opposite_ping();
        assert_eq!(window.counts(), (0, 0));
        window.receive(7);
        assert_eq!(window.counts(), (2, 1));
    }
}
