//! Runs work that blocks, such as writing a file, on tokio's threads for blocking work.
//!
//! Tokio compiles its whole task machinery for each type of closure and of result. Here both types are
//! erased, so that it is compiled once. The two allocations cost far less than the switch of threads.

use std::any::Any;

use tokio::{
    runtime::{Handle, RuntimeFlavor},
    task::{JoinError, JoinHandle, block_in_place, spawn_blocking},
};

type AnyResult = Box<dyn Any + Send>;

/// Starts `work` immediately. It continues if the returned future is dropped. The future fails if the work
/// panics or the runtime shuts down.
pub fn spawn<T: Send + 'static>(
    work: impl FnOnce() -> T + Send + 'static,
) -> impl Future<Output = Result<T, JoinError>> {
    result_of(spawn_erased(Box::new(move || Box::new(work()))))
}

/// Runs a long calculation that borrows its data. Another thread takes over the other tasks of this thread
/// meanwhile; only the calling task waits. A runtime with a single thread, as in simulations, waits too.
pub fn in_place<T>(work: impl FnOnce() -> T) -> T {
    if Handle::current().runtime_flavor() == RuntimeFlavor::MultiThread {
        block_in_place(work)
    } else {
        work()
    }
}

fn spawn_erased(work: Box<dyn FnOnce() -> AnyResult + Send>) -> JoinHandle<AnyResult> {
    spawn_blocking(work)
}

async fn result_of<T: 'static>(task: JoinHandle<AnyResult>) -> Result<T, JoinError> {
    match task.await?.downcast() {
        Ok(result) => Ok(*result),
        Err(_) => unreachable!("the task returns the result of its work"),
    }
}

#[cfg(test)]
mod tests {
    use std::{sync::mpsc, time::Duration};

    use super::*;

    #[tokio::test]
    async fn the_result_of_the_work_is_returned() {
        assert_eq!(spawn(|| "done").await.unwrap(), "done");
    }

    #[tokio::test]
    async fn a_panic_of_the_work_is_an_error() {
        assert!(spawn::<()>(|| panic!("expected")).await.unwrap_err().is_panic());
    }

    #[tokio::test]
    async fn work_continues_without_its_future() {
        let (done, finished) = tokio::sync::oneshot::channel();
        drop(spawn(move || done.send(())));
        finished.await.unwrap();
    }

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
