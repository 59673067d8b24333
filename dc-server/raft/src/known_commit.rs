//! Keeps a server that has returned with an older disk from electing a leader that lacks acknowledged writes.
//!
//! Such a server has forgotten two things, and cannot know that by itself:
//!
//! - **Entries.** Its next message from the leader names the last committed entry. From then on, the server neither
//!   votes for a candidate without that entry nor becomes one. The leader sends the entries again, and does not
//!   count the server for them until then. With intact disks this rule changes nothing: no such candidate could win.
//! - **Votes.** That message also makes it store the leader's vote, so it cannot vote twice in that term or an earlier one.
//!
//! Nothing protects the time before a leader has reached it. If the leader fails in that time, and the remaining
//! majority includes this server, the writes that only these two had are lost.

use std::sync::Arc;

use parking_lot::Mutex;

use crate::protocol::LogId;

/// The latest entry that a leader has reported as committed. Clones share it.
#[derive(Debug, Clone, Default)]
pub(super) struct KnownCommit(Arc<Mutex<Option<LogId>>>);

impl KnownCommit {
    pub(super) fn record(&self, committed: Option<LogId>) {
        let mut known = self.0.lock();
        *known = committed.max(*known);
    }

    /// Tells whether a candidate whose log ends with `last` has all entries that are known to be committed.
    pub(super) fn is_in_log(&self, last: Option<LogId>) -> bool {
        last >= *self.0.lock()
    }
}
