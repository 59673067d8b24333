//! Commit indexes that wait for the next entries.
//!
//! ```text
//! openraft   entry 7      7 is committed      entry 8, 7 is committed
//! sent       entry 7 ------------------------ entry 8, 7 is committed
//! ```
//!
//! openraft sends each new commit index in a message of its own if there are no new entries, and
//! the next entries only after the response. If a client writes one value after the other, this
//! would double the number of messages and delay each write. Followers do not need the index to
//! acknowledge a write, only to apply it.

use futures::{Stream, StreamExt, stream};
use openraft::raft::AppendEntriesRequest;
use tokio::time::{Duration, timeout};

use crate::protocol::TypeConfig;

/// How long a new commit index waits for entries with which it can be sent. Stale reads at
/// followers can be older by this time.
const DELAY_MAX: Duration = Duration::from_millis(1);

/// Replaces a message that only contains a commit index by the next message, if that follows within
/// [`DELAY_MAX`]. The response to the next message also confirms the omitted one. The first message
/// of the stream is always sent at once.
pub(super) fn join_commits(
    requests: impl Stream<Item = AppendEntriesRequest<TypeConfig>> + Send + Unpin + 'static,
) -> impl Stream<Item = AppendEntriesRequest<TypeConfig>> + Send + Unpin + 'static {
    let joined = stream::unfold((requests.fuse(), true), |(mut requests, is_first)| async move {
        let mut request = requests.next().await?;
        // The first message of a stream is never delayed: it is a heartbeat, or asks which entries
        // the follower has.
        if !is_first
            && request.entries.is_empty()
            && let Ok(Some(next)) = timeout(DELAY_MAX, requests.next()).await
        {
            request = next;
        }
        Some((request, (requests, false)))
    });
    Box::pin(joined)
}

#[cfg(test)]
mod tests {
    use openraft::{EntryPayload, entry::RaftEntry};
    use tokio::{sync::mpsc, time::Instant};

    use super::*;
    use crate::protocol::{LeaderId, LogEntry, LogId, Vote};

    fn request(committed: u64, entry: Option<u64>) -> AppendEntriesRequest<TypeConfig> {
        let leader_id = LeaderId { term: 1, node_id: 1 };
        let id = |index| LogId { leader_id, index };
        AppendEntriesRequest {
            vote: Vote { leader_id, committed: true },
            prev_log_id: None,
            entries: entry
                .map(|index| LogEntry::new(id(index), EntryPayload::Blank))
                .into_iter()
                .collect(),
            leader_commit: Some(id(committed)),
        }
    }

    /// Sends messages at the given times, in milliseconds. Returns the commit index and the number
    /// of entries of those that remain, and when they are sent.
    async fn joined(messages: &[(u64, u64, Option<u64>)]) -> Vec<(u64, u64, usize)> {
        let (sender, receiver) = mpsc::unbounded_channel();
        let start = Instant::now();
        let messages = messages.to_vec();
        tokio::spawn(async move {
            for (at, committed, entry) in messages {
                tokio::time::sleep_until(start + Duration::from_millis(at)).await;
                sender.send(request(committed, entry)).unwrap();
            }
        });
        let received = stream::unfold(receiver, |mut receiver| async {
            receiver.recv().await.map(|request| (request, receiver))
        });
        let sent = join_commits(Box::pin(received)).map(|request| {
            let at_ms = start.elapsed().as_millis() as u64;
            (at_ms, request.leader_commit.unwrap().index, request.entries.len())
        });
        sent.collect().await
    }

    #[tokio::test(start_paused = true)]
    async fn a_commit_index_waits_for_the_next_entry_but_not_long() {
        let followed = [(0, 1, Some(2)), (10, 2, None), (10, 2, Some(3))];
        assert_eq!(joined(&followed).await, [(0, 1, 1), (10, 2, 1)]);
        let last = [(0, 1, Some(2)), (10, 2, None), (20, 2, Some(3))];
        assert_eq!(joined(&last).await, [(0, 1, 1), (11, 2, 0), (20, 2, 1)]);
        assert_eq!(joined(&last[..2]).await, [(0, 1, 1), (10, 2, 0)], "the stream has ended");
    }

    #[tokio::test(start_paused = true)]
    async fn the_first_message_is_sent_immediately() {
        assert_eq!(joined(&[(0, 1, None), (1, 1, Some(2))]).await, [(0, 1, 0), (1, 1, 1)]);
    }
}
