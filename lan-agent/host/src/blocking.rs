//! Runs a long calculation without delaying the other tasks of its thread.
//!
//! Work that owns its data, such as writing a file, uses tokio's `spawn_blocking` instead.

use tokio::{
    runtime::{Handle, RuntimeFlavor},
    task::block_in_place,
};

/// Runs a long calculation that borrows its data. Another thread takes over the other tasks of this thread
/// meanwhile; only the calling task waits. A runtime with a single thread, as in simulations, waits too.
pub fn in_place<T>(work: impl FnOnce() -> T) -> T {
    if Handle::current().runtime_flavor() == RuntimeFlavor::MultiThread {
        block_in_place(work)
    } else {
        work()
    }
}

#[cfg(test)]
mod tests {
    use std::{sync::mpsc, time::Duration};

    use super::*;

    #[tokio::test(flavor = "multi_thread", worker_threads = 1)]
    async fn other_tasks_run_during_a_calculation_in_place() {
        let calculation = tokio::spawn(async {
            let (sender, receiver) = mpsc::channel();
            tokio::spawn(async move { sender.send(()) });
            in_place(|| receiver.recv_timeout(Duration::from_secs(60)))
        });
        assert_eq!(calculation.await.unwrap(), Ok(()));
    }
}
