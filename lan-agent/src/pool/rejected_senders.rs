//! Decides when to log that packets of a node are rejected.
//!
//! A node that joins with an outdated key gets the current one within seconds. So only senders that
//! keep sending are logged, and rarely.

use std::{collections::HashMap, net::IpAddr, time::Duration};

use host::metrics::count_overflow;

use super::encryption::PacketError;

/// How long packets of a sender must be rejected before this is logged.
const LOG_AFTER: Duration = Duration::from_secs(10);

/// Minimum time between two messages about a sender. Senders that are silent for longer are forgotten.
const LOG_INTERVAL: Duration = Duration::from_secs(600);

/// Maximum number of remembered senders. A further one displaces the one that has been silent longest.
const SENDERS_MAX: usize = 64;

#[derive(Debug, Default)]
pub(super) struct RejectedSenders(HashMap<IpAddr, RejectedSender>);

#[derive(Debug)]
struct RejectedSender {
    last: Duration,
    next_log: Duration,
    /// Since the last message.
    packets: u64,
}

impl RejectedSenders {
    /// Counts a rejected packet. Returns the number of packets if it is time to log them.
    pub(super) fn count(&mut self, from: IpAddr, now: Duration) -> Option<u64> {
        if !self.0.contains_key(&from) {
            self.0.retain(|_, sender| now.saturating_sub(sender.last) < LOG_INTERVAL);
            if self.0.len() >= SENDERS_MAX {
                count_overflow("rejected_gossip_senders");
                let silent = self.0.iter().map(|(addr, sender)| (sender.last, *addr)).min();
                self.0.remove(&silent?.1);
            }
        }
        let new = RejectedSender { last: now, next_log: now + LOG_AFTER, packets: 0 };
        let sender = self.0.entry(from).or_insert(new);
        sender.last = now;
        sender.packets += 1;
        if now < sender.next_log {
            return None;
        }
        sender.next_log = now + LOG_INTERVAL;
        Some(std::mem::take(&mut sender.packets))
    }
}

/// Returns what the reason for a rejection means for an operator.
pub(super) fn explain(reason: PacketError) -> &'static str {
    match reason {
        PacketError::WrongKey => {
            "uses another gossip key or datacenter name: compare encrypt and datacenter"
        }
        PacketError::Unencrypted => "does not encrypt gossip: set encrypt there, too",
        PacketError::Malformed => "sends packets that are not from an agent",
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_senders_that_continue_are_logged() {
        let mut senders = RejectedSenders::default();
        let [one, two] = [1, 2].map(|number| IpAddr::from([10, 0, 0, number]));
        let mut count = |from, secs| senders.count(from, Duration::from_secs(secs));
        assert_eq!(count(one, 0), None);
        assert_eq!(count(two, 5), None);
        assert_eq!(count(one, 10), Some(2));
        assert_eq!(count(one, 100), None);
        assert_eq!(count(one, 610), Some(2));
        assert_eq!(count(two, 2_000), Some(2));
    }

    #[test]
    fn number_of_senders_is_limited() {
        let mut senders = RejectedSenders::default();
        for number in 0..=255 {
            senders.count(IpAddr::from([10, 0, 0, number]), Duration::ZERO);
        }
        assert_eq!(senders.0.len(), SENDERS_MAX);
        senders.count(IpAddr::from([10, 0, 1, 1]), LOG_INTERVAL);
        assert_eq!(senders.0.len(), 1, "silent ones are forgotten");
    }

    #[test]
    fn full_table_still_logs_a_new_sender() {
        let mut senders = RejectedSenders::default();
        for number in 0..2 * SENDERS_MAX {
            senders.count(IpAddr::from([10, 0, 0, number as u8]), Duration::ZERO);
        }
        let new = IpAddr::from([10, 0, 1, 1]);
        assert_eq!(senders.count(new, LOG_AFTER), None);
        assert_eq!(senders.count(new, 2 * LOG_AFTER), Some(2));
    }
}
