//! The rule for all long transfers: they time out when nothing arrives, not after a total time.
//!
//! ```text
//! client agent ──────▶ server of dc1 ──────▶ server of dc2
//!      ◀── "advancing" ──   ◀══ long reply on a thin line ══
//! ```
//!
//! The deadline of a request limits the wait for its answer to begin. While a long request or reply arrives, the
//! link records that in the [`Progress`] of the request, and [`timeout_at`] waits beyond the deadline. A node that
//! answers for another one reports the progress to it, so that the rule holds on each hop.
//!
//! Like the span of a request, its progress belongs to the code that runs for it. A caller whose deadline is final uses
//! tokio's timeout instead.

use std::{future::Future, sync::Arc, time::Duration};

use parking_lot::Mutex;
use tokio::time::{self, Instant, error::Elapsed};

/// A transfer advances whenever this many further bytes have arrived. So short messages never extend a deadline.
const STEP_LEN: usize = 8 << 10;

/// A transfer has stalled if it does not advance for this long. Several retransmissions fit into it.
pub const STALL_TIMEOUT: Duration = Duration::from_secs(5);

/// The most that a deadline is extended: enough for the longest reply at 2.5 Mbit/s.
pub const EXTENSION_MAX: Duration = Duration::from_secs(15 * 60);

/// How long before its deadline a caller begins to get reports. Earlier ones would change nothing.
const REPORT_LEAD: Duration = Duration::from_secs(3);

/// Several reports may be lost within [`STALL_TIMEOUT`].
const REPORT_INTERVAL: Duration = Duration::from_millis(500);

/// How often [`Progress::wait`] looks. Few requests wait, so recording need not wake anything.
const POLL_INTERVAL: Duration = Duration::from_millis(100);

tokio::task_local! {
    static CURRENT: Progress;
}

/// When a transfer for a request has last advanced. Clones share it.
#[derive(Debug, Clone, Default)]
pub struct Progress(Arc<ProgressState>);

#[derive(Debug, Default)]
struct ProgressState {
    advanced_at: Mutex<Option<Instant>>,
    whole: Option<Progress>,
}

/// Waits for a part of the current request until the deadline, and beyond it while a transfer advances.
pub async fn timeout_at<F: Future + Unpin>(
    deadline: Instant,
    work: F,
) -> Result<F::Output, Elapsed> {
    Progress::current().timeout_at(deadline, work).await
}

/// Like [`timeout_at`], but ends at most `extension_max` after the deadline.
pub async fn timeout_within<F: Future + Unpin>(
    deadline: Instant,
    extension_max: Duration,
    work: F,
) -> Result<F::Output, Elapsed> {
    Progress::current().timeout_within(deadline, extension_max, work).await
}

/// Tells whether a transfer has advanced when its length has grown from `before` to `after`.
pub(crate) fn is_step(before: usize, after: usize) -> bool {
    after / STEP_LEN > before / STEP_LEN
}

impl Progress {
    /// Returns the progress of the request that this code runs for, or a new one.
    pub fn current() -> Self {
        CURRENT.try_with(Self::clone).unwrap_or_default()
    }

    /// Makes this the progress of all calls in `work`.
    pub fn scope<F: Future>(&self, work: F) -> impl Future<Output = F::Output> + use<F> {
        CURRENT.scope(self.clone(), work)
    }

    /// The same for code that does not wait.
    pub(crate) fn enter<T>(&self, work: impl FnOnce() -> T) -> T {
        CURRENT.sync_scope(self.clone(), work)
    }

    /// Records that a transfer has advanced.
    pub fn record(&self) {
        *self.0.advanced_at.lock() = Some(Instant::now());
        self.0.whole.iter().for_each(Self::record);
    }

    /// Returns the progress of one of several attempts. What it records also counts for the whole request.
    pub fn part(&self) -> Self {
        Self(Arc::new(ProgressState { advanced_at: Mutex::default(), whole: Some(self.clone()) }))
    }

    pub fn is_advancing(&self) -> bool {
        self.stalls_at().is_some()
    }

    /// Waits until a transfer advances.
    pub async fn wait(&self) {
        while !self.is_advancing() {
            time::sleep(POLL_INTERVAL).await;
        }
    }

    /// Returns when the transfer counts as stalled; `None` if it already does, or if there was none.
    pub(crate) fn stalls_at(&self) -> Option<Instant> {
        let stalls_at = (*self.0.advanced_at.lock())? + STALL_TIMEOUT;
        (Instant::now() < stalls_at).then_some(stalls_at)
    }

    /// Waits for `work` until the deadline, and beyond it while this progress advances.
    pub fn timeout_at<F: Future + Unpin>(
        &self,
        deadline: Instant,
        work: F,
    ) -> impl Future<Output = Result<F::Output, Elapsed>> {
        self.timeout_within(deadline, EXTENSION_MAX, work)
    }

    async fn timeout_within<F: Future + Unpin>(
        &self,
        deadline: Instant,
        extension_max: Duration,
        mut work: F,
    ) -> Result<F::Output, Elapsed> {
        let end = deadline + extension_max;
        let mut until = deadline;
        loop {
            let result = time::timeout_at(until, self.scope(&mut work)).await;
            match self.stalls_at() {
                Some(stalls_at) if result.is_err() && until < end => until = stalls_at.min(end),
                _ => return result,
            }
        }
    }

    /// Calls `report` regularly while a transfer advances, from shortly before the caller's deadline. Never returns.
    pub(crate) async fn report(&self, deadline: Instant, report: impl Fn()) {
        time::sleep_until(deadline.checked_sub(REPORT_LEAD).unwrap_or(deadline)).await;
        loop {
            if self.is_advancing() {
                report();
            }
            time::sleep(REPORT_INTERVAL).await;
        }
    }
}

#[cfg(test)]
mod tests {
    use std::{future::pending, pin::pin};

    use super::*;

    const SECOND: Duration = Duration::from_secs(1);

    /// Returns when a request with a deadline of 2 s times out if an inner call advances for `seconds`.
    async fn time_out(seconds: u64) -> Duration {
        let began = Instant::now();
        let transfer = pin!(async {
            for _ in 0..seconds {
                time::sleep(SECOND).await;
                Progress::current().record();
            }
            pending::<()>().await;
        });
        let inner = pin!(timeout_at(began + EXTENSION_MAX * 9, transfer));
        timeout_at(began + 2 * SECOND, inner).await.unwrap_err();
        began.elapsed()
    }

    #[tokio::test(start_paused = true)]
    async fn a_deadline_moves_only_while_a_transfer_advances() {
        assert_eq!(time_out(0).await, 2 * SECOND);
        assert_eq!(time_out(60).await, 60 * SECOND + STALL_TIMEOUT);
        assert!(time_out(u64::MAX).await <= 2 * SECOND + EXTENSION_MAX);
    }

    #[tokio::test(start_paused = true)]
    async fn a_caller_can_limit_the_extension() {
        for extension_max in [Duration::ZERO, 7 * SECOND] {
            let began = Instant::now();
            let transfer = pin!(async {
                loop {
                    Progress::current().record();
                    time::sleep(SECOND).await;
                }
            });
            timeout_within(began + 2 * SECOND, extension_max, transfer).await.unwrap_err();
            assert_eq!(began.elapsed(), 2 * SECOND + extension_max);
        }
    }
}
