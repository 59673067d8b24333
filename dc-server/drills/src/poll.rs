//! Repeats a check until it passes, or until the time is over.

use std::time::Duration;

use tokio::time::{Instant, sleep};

/// Returns the last error if the check has not passed in time. The timeout never interrupts a running check.
pub(crate) async fn retry<T, E>(
    timeout: Duration,
    interval: Duration,
    check: impl AsyncFn() -> Result<T, E>,
) -> Result<T, E> {
    let deadline = Instant::now() + timeout;
    loop {
        let result = check().await;
        if result.is_ok() || Instant::now() >= deadline {
            return result;
        }
        sleep(interval).await;
    }
}
