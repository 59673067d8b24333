//! Limits the connections of a listener, without letting silent ones lock out others.
//!
//! A connection is unconfirmed until its client has made a request. If all slots are taken, a new connection displaces
//! the oldest unconfirmed one. It is only rejected if there is none.

use std::{
    collections::VecDeque,
    sync::{
        Arc, Weak,
        atomic::{AtomicBool, Ordering::Relaxed},
    },
};

use parking_lot::Mutex;
use tokio::sync::{Notify, OwnedSemaphorePermit, Semaphore};

use crate::metrics::count_overflow;

pub struct ConnectionSlots {
    permits: Arc<Semaphore>,
    /// The oldest first. May also contain connections that are confirmed or closed by now.
    unconfirmed: Mutex<VecDeque<Weak<SlotState>>>,
    count: usize,
}

/// The place of one connection.
pub struct ConnectionSlot {
    state: Arc<SlotState>,
    _permit: OwnedSemaphorePermit,
}

/// Confirms a connection. The default one belongs to none.
#[derive(Clone, Default)]
pub struct Confirmation(Option<Arc<SlotState>>);

#[derive(Default)]
struct SlotState {
    is_confirmed: AtomicBool,
    displaced: Notify,
}

impl ConnectionSlots {
    pub fn new(count: usize) -> Self {
        let count = count.min(Semaphore::MAX_PERMITS);
        Self { permits: Arc::new(Semaphore::new(count)), unconfirmed: Mutex::default(), count }
    }

    /// Returns `None` if confirmed connections have all slots.
    pub async fn take(&self) -> Option<ConnectionSlot> {
        let permit = match self.permits.clone().try_acquire_owned() {
            Ok(permit) => permit,
            Err(_) => {
                self.displace_oldest()?;
                self.permits.clone().acquire_owned().await.ok()?
            }
        };
        let state = Arc::new(SlotState::default());
        let mut unconfirmed = self.unconfirmed.lock();
        if unconfirmed.len() > 2 * (self.count - self.permits.available_permits()) {
            unconfirmed.retain(|it| still_unconfirmed(it).is_some());
        }
        unconfirmed.push_back(Arc::downgrade(&state));
        Some(ConnectionSlot { state, _permit: permit })
    }

    fn displace_oldest(&self) -> Option<()> {
        let mut unconfirmed = self.unconfirmed.lock();
        let oldest =
            std::iter::from_fn(|| unconfirmed.pop_front()).find_map(|it| still_unconfirmed(&it))?;
        oldest.displaced.notify_one();
        count_overflow("connections");
        Some(())
    }
}

fn still_unconfirmed(slot: &Weak<SlotState>) -> Option<Arc<SlotState>> {
    slot.upgrade().filter(|it| !it.is_confirmed.load(Relaxed))
}

impl ConnectionSlot {
    pub fn confirmation(&self) -> Confirmation {
        Confirmation(Some(self.state.clone()))
    }

    /// Serves the connection; `None` if it was displaced.
    pub async fn run<T>(self, connection: impl Future<Output = T>) -> Option<T> {
        tokio::select! {
            biased;
            ended = connection => Some(ended),
            () = self.state.displaced.notified() => None,
        }
    }
}

impl Drop for ConnectionSlot {
    /// A confirmation may outlive its connection, which can no longer be displaced.
    fn drop(&mut self) {
        self.state.is_confirmed.store(true, Relaxed);
    }
}

impl Confirmation {
    pub fn confirm(&self) {
        if let Some(state) = &self.0 {
            state.is_confirmed.store(true, Relaxed);
        }
    }
}

#[cfg(test)]
mod tests {
    use std::future::pending;

    use tokio::task::JoinHandle;

    use super::*;

    async fn open(slots: &ConnectionSlots) -> Option<(Confirmation, JoinHandle<Option<()>>)> {
        let slot = slots.take().await?;
        Some((slot.confirmation(), tokio::spawn(slot.run(pending()))))
    }

    #[tokio::test]
    async fn a_new_connection_displaces_the_oldest_unconfirmed_one() {
        let slots = ConnectionSlots::new(3);
        let first = open(&slots).await.unwrap();
        let second = open(&slots).await.unwrap();
        let third = open(&slots).await.unwrap();
        first.0.confirm();
        let fourth = open(&slots).await.unwrap();
        assert_eq!(second.1.await.unwrap(), None);
        assert!(!first.1.is_finished() && !third.1.is_finished());
        third.0.confirm();
        fourth.0.confirm();
        assert!(open(&slots).await.is_none());
    }

    #[tokio::test]
    async fn closed_connections_are_forgotten() {
        let slots = ConnectionSlots::new(1000);
        for _ in 0..100 {
            slots.take().await.unwrap();
        }
        assert!(slots.unconfirmed.lock().len() <= 3);
    }
}
