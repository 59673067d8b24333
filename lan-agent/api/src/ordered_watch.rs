//! A watch channel that wakes receivers in the order in which they started to wait.
//!
//! Tokio's watch channel distributes the receivers randomly over shards, and wakes shard by shard,
//! so that simulations would not be reproducible. Here, tokio's channel holds the value and its
//! version, and a [`Notify`], which is first-in-first-out, wakes the receivers.

use std::{pin::pin, sync::Arc, task::Poll};

use tokio::sync::{
    Notify,
    watch::{self, error},
};

/// The sending end; clones send to the same receivers.
pub struct OrderedSender<T> {
    /// `None` only while the sender is dropped.
    value: Option<watch::Sender<T>>,
    changed: Arc<Notify>,
}

pub struct OrderedReceiver<T> {
    value: watch::Receiver<T>,
    changed: Arc<Notify>,
}

/// Creates a channel with an initial value.
pub fn channel<T>(init: T) -> (OrderedSender<T>, OrderedReceiver<T>) {
    let (sender, receiver) = watch::channel(init);
    let changed = Arc::new(Notify::new());
    let sender = OrderedSender { value: Some(sender), changed: changed.clone() };
    (sender, OrderedReceiver { value: receiver, changed })
}

impl<T> OrderedSender<T> {
    fn value(&self) -> &watch::Sender<T> {
        match &self.value {
            Some(value) => value,
            None => unreachable!("only drop takes the value"),
        }
    }

    /// Returns a receiver that has already seen the current value.
    pub fn subscribe(&self) -> OrderedReceiver<T> {
        OrderedReceiver { value: self.value().subscribe(), changed: self.changed.clone() }
    }

    /// Returns the current value, which is locked while it is borrowed.
    pub fn borrow(&self) -> watch::Ref<'_, T> {
        self.value().borrow()
    }

    /// Replaces the value. Fails when no receiver is left.
    pub fn send(&self, value: T) -> Result<(), error::SendError<T>> {
        self.value().send(value)?;
        self.changed.notify_waiters();
        Ok(())
    }

    /// Changes the value. `modify` returns whether it did.
    pub fn send_if_modified(&self, modify: impl FnOnce(&mut T) -> bool) -> bool {
        let modified = self.value().send_if_modified(modify);
        if modified {
            self.changed.notify_waiters();
        }
        modified
    }
}

impl<T> Clone for OrderedSender<T> {
    fn clone(&self) -> Self {
        Self { value: self.value.clone(), changed: self.changed.clone() }
    }
}

impl<T> Drop for OrderedSender<T> {
    fn drop(&mut self) {
        // Closed first, so that woken receivers find the channel closed.
        drop(self.value.take());
        self.changed.notify_waiters();
    }
}

impl<T> Clone for OrderedReceiver<T> {
    fn clone(&self) -> Self {
        Self { value: self.value.clone(), changed: self.changed.clone() }
    }
}

impl<T> OrderedReceiver<T> {
    /// Returns a receiver of tokio's channel, for waiters whose order does not matter.
    pub fn unordered(&self) -> watch::Receiver<T> {
        self.value.clone()
    }

    /// Returns the current value, which is locked while it is borrowed.
    pub fn borrow(&self) -> watch::Ref<'_, T> {
        self.value.borrow()
    }

    /// Returns the current value and marks it as seen. It is locked while it is borrowed.
    pub fn borrow_and_update(&mut self) -> watch::Ref<'_, T> {
        self.value.borrow_and_update()
    }

    /// Marks the current value as seen.
    pub fn mark_unchanged(&mut self) {
        self.value.mark_unchanged();
    }

    /// Marks the current value as not seen.
    pub fn mark_changed(&mut self) {
        self.value.mark_changed();
    }

    /// Waits for a value that has not been seen. Fails when no sender is left.
    pub async fn changed(&mut self) -> Result<(), error::RecvError> {
        loop {
            // Registered before the check, so that no change in between is missed.
            let mut woken = pin!(self.changed.notified());
            woken.as_mut().enable();
            // A single poll of tokio's own wait: ready if the value has changed or the channel is
            // closed. The budget of the task must not delay it, because nothing would wake it then.
            let change = {
                let mut change = pin!(tokio::task::unconstrained(self.value.changed()));
                std::future::poll_fn(|cx| Poll::Ready(change.as_mut().poll(cx))).await
            };
            match change {
                Poll::Ready(changed) => return changed,
                Poll::Pending => woken.await,
            }
        }
    }

    /// Waits for a value that meets a condition. Fails when no sender is left.
    pub async fn wait_for(
        &mut self,
        mut wanted: impl FnMut(&T) -> bool,
    ) -> Result<(), error::RecvError> {
        while !wanted(&self.borrow_and_update()) {
            self.changed().await?;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use parking_lot::Mutex;

    use super::*;

    #[tokio::test]
    async fn waiters_wake_in_the_order_in_which_they_came() {
        let (sender, receiver) = channel(0);
        let woken = Arc::new(Mutex::new(Vec::new()));
        let waiting: Vec<_> = (0..20)
            .map(|number| {
                let mut receiver = receiver.clone();
                let woken = woken.clone();
                tokio::spawn(async move {
                    receiver.changed().await.unwrap();
                    woken.lock().push(number);
                })
            })
            .collect();
        tokio::task::yield_now().await;
        sender.send(1).unwrap();
        for waiter in waiting {
            waiter.await.unwrap();
        }
        assert_eq!(*woken.lock(), (0..20).collect::<Vec<_>>());
    }

    #[tokio::test]
    async fn a_change_before_the_wait_counts() {
        let (sender, mut receiver) = channel(0);
        sender.send(1).unwrap();
        receiver.changed().await.unwrap();
        assert_eq!(*receiver.borrow(), 1);
    }

    #[tokio::test]
    async fn the_last_sender_closes_the_channel() {
        let (sender, mut receiver) = channel(0);
        let other = sender.clone();
        drop(sender);
        let waiting = tokio::spawn(async move { receiver.changed().await });
        tokio::task::yield_now().await;
        other.send(1).unwrap();
        assert!(waiting.await.unwrap().is_ok());
        let mut receiver = other.subscribe();
        let waiting = tokio::spawn(async move { receiver.changed().await });
        tokio::task::yield_now().await;
        drop(other);
        assert!(waiting.await.unwrap().is_err());
    }
}
