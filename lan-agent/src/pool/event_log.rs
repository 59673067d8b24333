//! The last events that a node has received, in memory. A restarted agent starts without events. A
//! reader that is more than [`EVENTS_MAX`] events behind misses the oldest ones.

use std::{collections::VecDeque, sync::Arc};

use api::rpc::event::UserEvent;
use host::metrics::count_overflow;
use tokio::sync::watch;
use tracing::warn;

/// Maximum number of events that are kept, as in Consul.
pub const EVENTS_MAX: usize = 256;

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ReceivedEvent {
    pub event: UserEvent,
    /// Lamport time: higher than that of each event that the sender had received before.
    pub ltime: u64,
}

/// The last events, oldest first.
#[derive(Debug, Default)]
pub struct RecentEvents {
    events: VecDeque<Arc<ReceivedEvent>>,
    /// Number of events received so far.
    total: u64,
}

/// The last events. Clones share them.
#[derive(Debug, Clone, Default)]
pub struct EventLog(watch::Sender<RecentEvents>);

impl EventLog {
    pub(crate) fn push(&self, event: ReceivedEvent) {
        self.0.send_modify(|recent| {
            if recent.events.len() == EVENTS_MAX {
                recent.events.pop_front();
            }
            recent.events.push_back(Arc::new(event));
            recent.total += 1;
        });
    }

    /// Returns the last events, oldest first.
    pub fn list(&self) -> Vec<Arc<ReceivedEvent>> {
        self.0.borrow().events.iter().cloned().collect()
    }

    /// Changes whenever an event is received.
    pub fn changes(&self) -> watch::Receiver<RecentEvents> {
        self.0.subscribe()
    }

    /// Delivers each event once: first the last ones, then all new ones.
    pub fn subscribe(&self) -> EventSubscription {
        EventSubscription { changes: self.0.subscribe(), next: 0 }
    }
}

/// Delivers events in the order in which they were received.
#[derive(Debug)]
pub struct EventSubscription {
    changes: watch::Receiver<RecentEvents>,
    /// Number of the next event.
    next: u64,
}

impl EventSubscription {
    /// Waits for the next event; `None` if there will be no more. Cancel safe.
    pub async fn next(&mut self) -> Option<Arc<ReceivedEvent>> {
        loop {
            if let Some(event) = self.take_next() {
                return Some(event);
            }
            self.changes.changed().await.ok()?;
        }
    }

    fn take_next(&mut self) -> Option<Arc<ReceivedEvent>> {
        let recent = self.changes.borrow_and_update();
        let oldest = recent.total - recent.events.len() as u64;
        if self.next < oldest && self.next > 0 {
            count_overflow("events");
            warn!(events = oldest - self.next, "events skipped: they arrive too fast");
        }
        let number = self.next.max(oldest);
        let event = recent.events.get(usize::try_from(number - oldest).ok()?)?.clone();
        self.next = number + 1;
        Some(event)
    }
}
