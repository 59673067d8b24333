//! Lets the periodic checks of an agent run at the same moments. Waking an idle process costs more than any of them.

use std::{sync::OnceLock, time::Duration};

use tokio::time::{Instant, Interval, MissedTickBehavior, interval_at};

/// Periods are multiples of this.
const STEP: Duration = Duration::from_millis(250);

static ORIGIN: OnceLock<Instant> = OnceLock::new();

/// Starts to align the checks of this process. Simulations do not, because each has a clock of its own.
pub fn align() {
    ORIGIN.get_or_init(Instant::now);
}

/// Returns the time until the next check: `period`, or up to a step less.
pub fn delay(period: Duration) -> Duration {
    period.saturating_sub(ORIGIN.get().map_or(Duration::ZERO, |it| since_step(it.elapsed())))
}

/// Returns an interval whose first tick is due now. It skips missed ones.
pub fn interval(period: Duration) -> Interval {
    let mut ticks = interval_at(Instant::now() + delay(period) - period, period);
    ticks.set_missed_tick_behavior(MissedTickBehavior::Skip);
    ticks
}

fn since_step(elapsed: Duration) -> Duration {
    Duration::from_nanos((elapsed.as_nanos() % STEP.as_nanos()) as u64)
}

#[cfg(test)]
mod tests {
    use tokio::time::sleep;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn checks_that_begin_at_any_time_meet() {
        let start = Instant::now();
        align();
        for (offset, period) in [(10, STEP), (130, STEP * 2), (249, STEP * 4)] {
            sleep(Duration::from_millis(offset)).await;
            let mut ticks = interval(period);
            let due = Instant::now() + delay(period);
            assert_eq!(since_step(due - start), Duration::ZERO);
            ticks.tick().await;
            assert_eq!(ticks.tick().await, due);
        }
    }
}
