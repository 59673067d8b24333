//! A timer for waits that rarely reach their end.
//!
//! A timer of the runtime that is due before all others wakes a thread. If each request had one, this
//! would cost more than the request. Here, all waits share one that ticks while anybody waits. Each
//! wait is woken only once.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use parking_lot::Mutex;
use tokio::{sync::Notify, time};

/// A wait takes up to this much longer.
const TICK: Duration = Duration::from_millis(50);

#[derive(Debug, Default)]
pub struct CoarseTimer {
    waits: Mutex<Waits>,
}

#[derive(Debug, Default)]
struct Waits {
    count: usize,
    is_ticking: bool,
    ticks: u128,
    /// Wakes the waits that end, by the number of their last tick.
    ends: BTreeMap<u128, Arc<Notify>>,
}

struct Wait<'a>(&'a CoarseTimer);

impl Drop for Wait<'_> {
    fn drop(&mut self) {
        self.0.waits.lock().count -= 1;
    }
}

impl CoarseTimer {
    /// Sleeps for `duration` or a little longer.
    pub async fn sleep(self: &Arc<Self>, duration: Duration) {
        let ended = {
            let mut waits = self.waits.lock();
            waits.count += 1;
            if !std::mem::replace(&mut waits.is_ticking, true) {
                tokio::spawn(Arc::clone(self).run());
            }
            // The first tick can follow immediately.
            let last_tick = waits.ticks + duration.as_millis().div_ceil(TICK.as_millis()) + 1;
            Arc::clone(waits.ends.entry(last_tick).or_default()).notified_owned()
        };
        let _wait = Wait(self);
        ended.await;
    }

    async fn run(self: Arc<Self>) {
        loop {
            time::sleep(TICK).await;
            let mut waits = self.waits.lock();
            if waits.count == 0 {
                *waits = Waits::default();
                return;
            }

            waits.ticks += 1;
            let tick = waits.ticks;
            let ended = waits.ends.remove(&tick);
            drop(waits);
            if let Some(ended) = ended {
                ended.notify_waiters();
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_wait_is_not_woken_by_the_ticks_before_its_end() {
        let timer = Arc::new(CoarseTimer::default());
        let mut wait = std::pin::pin!(timer.sleep(TICK * 10));
        let mut polls = 0;
        let counted = std::future::poll_fn(|cx| {
            polls += 1;
            wait.as_mut().poll(cx)
        });
        counted.await;
        assert_eq!(polls, 2);
    }

    #[tokio::test(start_paused = true)]
    async fn a_wait_takes_at_least_its_duration() {
        let timer = Arc::new(CoarseTimer::default());
        for offset in [0, 20, 49] {
            let other = tokio::spawn({
                let timer = Arc::clone(&timer);
                async move { timer.sleep(TICK).await }
            });
            time::sleep(Duration::from_millis(offset)).await;
            let began = time::Instant::now();
            timer.sleep(4 * TICK).await;
            let waited = began.elapsed();
            assert!(
                waited >= 4 * TICK && waited <= 5 * TICK + Duration::from_millis(1),
                "{waited:?}"
            );
            other.await.unwrap();
        }
    }

    #[tokio::test(start_paused = true)]
    async fn it_ticks_only_while_somebody_waits() {
        let timer = Arc::new(CoarseTimer::default());
        assert!(time::timeout(TICK / 2, timer.sleep(TICK)).await.is_err());
        time::sleep(2 * TICK).await;
        assert!(!timer.waits.lock().is_ticking);
        timer.sleep(TICK).await;
    }
}
