//! Queue of the members whose records (versioned profiles) this node spreads by gossip, newest
//! first. It holds only names, so each transmission carries the member's current record.

use std::collections::VecDeque;

/// Maximum length of the queue. When more nodes join at once, members get the records that were
/// dropped here by asking for them, or with a server's member list.
const QUEUE_MAX: usize = 128;

/// Names of members with the number of remaining transmissions.
#[derive(Debug, Default)]
pub(crate) struct BroadcastQueue {
    queue: VecDeque<(String, usize)>,
}

impl BroadcastQueue {
    /// Queues a member's record for `copies` transmissions, in front of all others. This replaces
    /// an earlier entry for the member. If the queue is full, the last name is dropped.
    pub(crate) fn add(&mut self, key: &str, copies: usize) {
        debug_assert!(copies > 0, "a queued record has at least one transmission left");
        self.queue.retain(|(queued, _)| queued != key);
        self.queue.push_front((key.to_owned(), copies));
        self.queue.truncate(QUEUE_MAX);
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.queue.is_empty()
    }

    /// Offers each name at most once, until `take` declines one. An accepted name counts as one
    /// transmission, and moves to the back of the queue, or leaves the queue after its last
    /// transmission.
    pub(crate) fn offer(&mut self, mut take: impl FnMut(&str) -> bool) {
        let mut sent = Vec::new();
        while let Some((key, copies)) = self.queue.pop_front() {
            if !take(&key) {
                self.queue.push_front((key, copies));
                break;
            }
            sent.push((key, copies));
        }
        self.queue.extend(
            sent.into_iter()
                .filter(|(_, copies)| *copies > 1)
                .map(|(key, copies)| (key, copies - 1)),
        );
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_are_sent_the_requested_number_of_times() {
        let mut queue = BroadcastQueue::default();
        queue.add("a", 2);
        let mut sent = 0;
        for _ in 0..5 {
            queue.offer(|_| {
                sent += 1;
                true
            });
        }
        assert_eq!(sent, 2);
        assert!(queue.is_empty());
    }

    #[test]
    fn the_newest_name_is_sent_first() {
        let mut queue = BroadcastQueue::default();
        queue.add("old", 3);
        queue.add("new", 3);
        let mut first = None;
        queue.offer(|key| first.get_or_insert_with(|| key.to_owned()) == key && key != "old");
        assert_eq!(first.as_deref(), Some("new"));
    }
}
