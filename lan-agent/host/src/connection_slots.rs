//! Limits the connections of a listener, without letting silent ones lock out others.
//!
//! A connection is unconfirmed until its client has made a request. If all slots are taken, a new connection displaces
//! the oldest unconfirmed one. It is only rejected if there is none. A connection whose first request arrives at that
//! moment stays, and the next one is displaced instead.

use std::{
    collections::VecDeque,
    future::pending,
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
    /// Tells the new connection that this one was confirmed before it could be closed.
    stays: Notify,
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
            Err(_) => self.displace_oldest().await?,
        };
        let state = Arc::new(SlotState::default());
        let mut unconfirmed = self.unconfirmed.lock();
        if unconfirmed.len() > 2 * (self.count - self.permits.available_permits()) {
            unconfirmed.retain(|it| still_unconfirmed(it).is_some());
        }
        unconfirmed.push_back(Arc::downgrade(&state));
        Some(ConnectionSlot { state, _permit: permit })
    }

    async fn displace_oldest(&self) -> Option<OwnedSemaphorePermit> {
        loop {
            let oldest = self.pop_oldest()?;
            oldest.displaced.notify_one();
            tokio::select! {
                biased;
                permit = self.permits.clone().acquire_owned() => {
                    count_overflow("connections");
                    return permit.ok();
                }
                () = oldest.stays.notified() => {}
            }
        }
    }

    fn pop_oldest(&self) -> Option<Arc<SlotState>> {
        let mut unconfirmed = self.unconfirmed.lock();
        std::iter::from_fn(|| unconfirmed.pop_front()).find_map(|it| still_unconfirmed(&it))
    }
}

impl SlotState {
    /// Waits until the connection has to be closed.
    async fn wait_for_displacement(&self) {
        self.displaced.notified().await;
        if self.is_confirmed.load(Relaxed) {
            self.stays.notify_one();
            pending::<()>().await;
        }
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
            () = self.state.wait_for_displacement() => None,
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

    #[tokio::test]
    async fn a_connection_whose_request_has_just_arrived_stays() {
        let slots = ConnectionSlots::new(2);
        let slot = slots.take().await.unwrap();
        let confirmation = slot.confirmation();
        // The task first runs when the third connection has selected it for displacement.
        let first = tokio::spawn(slot.run(async move {
            confirmation.confirm();
            pending::<()>().await;
        }));
        let second = open(&slots).await.unwrap();
        let _third = open(&slots).await.unwrap();
        assert!(!first.is_finished());
        assert_eq!(second.1.await.unwrap(), None);
    }
}
