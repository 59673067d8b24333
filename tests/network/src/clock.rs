//! The network's time, which starts at zero, and the paused clocks of the runtimes that use the network.

use std::{
    pin::Pin,
    task::{Context, Poll},
    time::Duration,
};

use tokio::time::{Instant, Sleep, sleep_until};

const MICROS_PER_SECOND: i32 = 1_000_000;

/// Converts between the network's time and a runtime's clock.
#[derive(Debug, Clone, Copy)]
pub struct Clock {
    begin: Instant,
    start: Duration,
    /// How many microseconds the runtime's clock gains per second of the network's time.
    drift: i32,
}

impl Clock {
    /// Creates a clock for the current runtime; `at` is the network's current time.
    pub fn new(at: Duration, drift: i32) -> Self {
        Self { begin: Instant::now(), start: at, drift }
    }

    /// Converts network time to the runtime's clock.
    pub fn instant_at(&self, time: Duration) -> Instant {
        self.begin
            + scaled(
                time.saturating_sub(self.start),
                MICROS_PER_SECOND + self.drift,
                MICROS_PER_SECOND,
            )
    }

    /// Tells whether a network time has come. Agrees with timers, which rounding might keep [`Self::now`] from.
    pub(crate) fn has_reached(&self, time: Duration) -> bool {
        self.instant_at(time) <= Instant::now()
    }

    /// Returns the current network time.
    pub fn now(&self) -> Duration {
        self.start + scaled(self.begin.elapsed(), MICROS_PER_SECOND, MICROS_PER_SECOND + self.drift)
    }
}

fn scaled(time: Duration, by: i32, of: i32) -> Duration {
    let nanos = time.as_nanos() * by.unsigned_abs() as u128 / of.unsigned_abs() as u128;
    Duration::from_nanos(nanos as u64)
}

/// Wakes the task of a socket when the next packet is due.
#[derive(Debug, Default)]
pub(crate) struct Timer(Option<Pin<Box<Sleep>>>);

impl Timer {
    pub(crate) fn poll_until(&mut self, at: Instant, cx: &mut Context<'_>) -> Poll<()> {
        let sleep = self.0.get_or_insert_with(|| Box::pin(sleep_until(at)));
        if sleep.deadline() != at {
            sleep.as_mut().reset(at);
        }
        sleep.as_mut().poll(cx)
    }
}

/// Runs a simulation on a new runtime whose clock advances to the next timer when all tasks wait.
pub fn simulate<T>(future: impl Future<Output = T>) -> T {
    tokio::runtime::Builder::new_current_thread()
        .enable_time()
        .start_paused(true)
        .build()
        .expect("a runtime")
        .block_on(future)
}
