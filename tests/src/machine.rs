//! A simulated machine: an async runtime with its own clock that can be frozen.
//!
//! ```text
//! simulated time  0 ms       1 ms       2 ms     3 ms ...
//! machine 1       |--slice--||--slice--|                  runs everything that is due
//! machine 2                  |--slice--| frozen           runs nothing, its clock continues
//! ```
//!
//! All machines run on one thread, in slices of [`TIME_SLICE`] simulated time. A frozen machine,
//! like a process after SIGSTOP, gets no slices, while packets queue at its sockets. When it
//! resumes, its clock jumps forward, all expired timers fire at once, and tasks continue with
//! outdated information. Clocks can drift. Wall clocks are simulated separately by the components.
//!
//! Dropping a machine is a power failure: its tasks end without cleanup.

use std::time::Duration;

use simulated_network::Clock;
use tokio::{
    runtime::{Builder, Runtime},
    time::{Instant, advance, sleep_until},
};

/// Simulated time per slice: the resolution of tokio's timers, and short enough compared to LAN
/// latency that the order of machines does not matter.
pub const TIME_SLICE: Duration = Duration::from_millis(1);

pub struct Machine {
    runtime: Runtime,
    clock: Clock,
}

impl Machine {
    /// Starts a machine at a simulated time. Its clock gains `drift` microseconds per second.
    ///
    /// # Panics
    ///
    /// If the runtime cannot be created.
    pub fn boot(at: Duration, drift: i32) -> Self {
        let runtime = Builder::new_current_thread()
            .enable_time()
            .start_paused(true)
            .build()
            .expect("a runtime");
        let clock = {
            let _inside = runtime.enter();
            Clock::new(at, drift)
        };
        Self { runtime, clock }
    }

    pub fn clock(&self) -> Clock {
        self.clock
    }

    /// Runs a future to completion. Simulated time does not advance unless the future sleeps.
    pub fn block_on<T>(&self, future: impl Future<Output = T>) -> T {
        self.runtime.block_on(future)
    }

    /// Calls a function that reads the machine's clock.
    pub fn enter<T>(&self, call: impl FnOnce() -> T) -> T {
        let _inside = self.runtime.enter();
        call()
    }

    /// Starts a task that runs in the machine's slices.
    pub fn spawn(&self, task: impl Future<Output = ()> + Send + 'static) {
        self.runtime.spawn(task);
    }

    /// Runs everything that is due until a simulated time, in order of the timers.
    pub fn run_until(&self, time: Duration) {
        self.block_on(async { sleep_until(self.clock.instant_at(time)).await });
    }

    /// Resumes a frozen machine: sets its clock forward, then runs everything that is due.
    pub fn resume(&self, time: Duration) {
        self.block_on(async { advance(self.clock.instant_at(time) - Instant::now()).await });
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use parking_lot::Mutex;
    use tokio::time::{interval, sleep};

    use super::*;

    /// Records the machine's clock every 10 ms.
    fn ticking(machine: &Machine) -> Arc<Mutex<Vec<u64>>> {
        let times: Arc<Mutex<Vec<u64>>> = Arc::default();
        let log = times.clone();
        machine.spawn(async move {
            let begin = Instant::now();
            let mut ticks = interval(Duration::from_millis(10));
            loop {
                ticks.tick().await;
                log.lock().push(begin.elapsed().as_millis() as u64);
            }
        });
        times
    }

    #[test]
    fn run_until_fires_timers_in_order() {
        let machine = Machine::boot(Duration::ZERO, 0);
        let times = ticking(&machine);
        machine.run_until(Duration::from_millis(35));
        assert_eq!(*times.lock(), [0, 10, 20, 30]);
    }

    #[test]
    fn resumed_machine_skips_the_time_it_was_frozen() {
        let machine = Machine::boot(Duration::ZERO, 0);
        let times = ticking(&machine);
        machine.run_until(Duration::from_millis(15));
        machine.resume(Duration::from_millis(4_995));
        machine.run_until(Duration::from_millis(4_996));
        let times = times.lock();
        assert_eq!(times[..2], [0, 10]);
        assert!(times[2..].iter().all(|time| *time >= 4_995), "{times:?}");
    }

    #[test]
    fn clocks_drift_apart() {
        let slow = Machine::boot(Duration::from_secs(5), -10_000);
        let elapsed = slow.block_on(async {
            let begin = Instant::now();
            sleep(slow.clock().instant_at(Duration::from_secs(15)) - begin).await;
            (begin.elapsed(), slow.clock().now())
        });
        assert_eq!(elapsed, (Duration::from_millis(9_900), Duration::from_secs(15)));
    }
}
