//! Limits how many futures of one kind wait for the processor at the same time.
//!
//! Tokio runs tasks in the order in which they were woken. If thousands of clients send a request, or
//! one change wakes ten thousand blocking queries, Raft's heartbeats would wait behind all of them at
//! each step, and the followers would start an election. Therefore such futures are woken through a
//! queue. It passes only a few wake-ups on to tokio, and the next one whenever one of these futures
//! runs. All other tasks bypass the queue, and run before that next wake-up:
//!
//! ```text
//! without   q1 q2 q3 ... q10000  heartbeat
//! with      q1 ... q16  heartbeat  q17 ... q32  write  q33 ...
//! ```

use std::{
    collections::VecDeque,
    future::poll_fn,
    pin::{Pin, pin},
    sync::Arc,
    task::{Context, Poll, Wake, Waker},
};

use parking_lot::Mutex;
use tokio::task::yield_now;

/// Clones share the queue.
#[derive(Debug, Clone)]
pub struct WakeQueue(Arc<Mutex<Turns>>);

#[derive(Debug)]
struct Turns {
    /// How many more wake-ups can be passed on. While it is above 0, `waiting` is empty.
    free: usize,
    waiting: VecDeque<Arc<QueueEntry>>,
}

/// The result of [`WakeQueue::run`].
pub struct Queued<F> {
    future: F,
    entry: Arc<QueueEntry>,
    /// Wakes `entry`.
    waker: Waker,
}

#[derive(derive_more::Debug)]
struct QueueEntry {
    #[debug(skip)]
    queue: WakeQueue,
    /// The state, and the waker of the task. Lock the queue first if both locks are needed.
    state: Mutex<(EntryState, Waker)>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum EntryState {
    /// The future has not been polled yet.
    New,
    Asleep,
    /// The future was woken, and is in [`Turns::waiting`].
    Waiting,
    /// The task was woken. The future holds a turn until it is polled.
    Runnable,
    Dropped,
}

impl WakeQueue {
    /// `turns` is the number of futures that can run ahead of any other task.
    pub fn new(turns: usize) -> Self {
        Self(Arc::new(Mutex::new(Turns { free: turns, waiting: VecDeque::new() })))
    }

    /// Returns a future that continues only in its turn after each wake-up. Its owner must poll or
    /// drop it whenever it is woken, because it holds a turn until then.
    pub fn run<F: Future + Unpin>(&self, future: F) -> Queued<F> {
        let state = Mutex::new((EntryState::New, Waker::noop().clone()));
        let entry = Arc::new(QueueEntry { queue: self.clone(), state });
        Queued { future, waker: entry.clone().into(), entry }
    }

    /// Waits behind the futures that are in the queue now. Returns at once if there are none.
    pub async fn give_way(&self) {
        if self.0.lock().waiting.is_empty() {
            return;
        }
        let mut has_joined = false;
        let join = poll_fn(|cx| {
            if std::mem::replace(&mut has_joined, true) {
                return Poll::Ready(());
            }
            cx.waker().wake_by_ref();
            Poll::Pending
        });
        self.run(join).await;
    }

    /// Gives a turn to the future that has waited longest.
    fn pass_turn(&self) {
        let mut turns = self.0.lock();
        while let Some(entry) = turns.waiting.pop_front() {
            let mut state = entry.state.lock();
            if state.0 == EntryState::Waiting {
                state.0 = EntryState::Runnable;
                let task = state.1.clone();
                drop((state, turns));
                return wake_last(&task);
            }
        }
        turns.free += 1;
    }
}

/// Wakes a task as if it had yielded: tokio first runs the other tasks of this thread and of its shared queue, and polls
/// the sockets. After a plain wake-up, the thread would always have work, and would rarely look for more.
fn wake_last(task: &Waker) {
    let _pending = pin!(yield_now()).poll(&mut Context::from_waker(task));
}

impl Wake for QueueEntry {
    fn wake(self: Arc<Self>) {
        self.wake_by_ref();
    }

    fn wake_by_ref(self: &Arc<Self>) {
        let mut turns = self.queue.0.lock();
        let mut state = self.state.lock();
        if state.0 != EntryState::Asleep {
            return;
        }
        if turns.free == 0 {
            state.0 = EntryState::Waiting;
            return turns.waiting.push_back(self.clone());
        }

        turns.free -= 1;
        state.0 = EntryState::Runnable;
        let task = state.1.clone();
        drop((state, turns));
        task.wake();
    }
}

impl<F: Future + Unpin> Future for Queued<F> {
    type Output = F::Output;

    fn poll(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<F::Output> {
        let Self { future, entry, waker } = &mut *self;
        let mut state = entry.state.lock();
        state.1.clone_from(cx.waker());
        let before = state.0;
        if !matches!(before, EntryState::New | EntryState::Runnable) {
            return Poll::Pending;
        }
        state.0 = EntryState::Asleep;
        drop(state);

        // Pass the turn on before the work, so that a long calculation does not hold up the queue.
        if before == EntryState::Runnable {
            entry.queue.pass_turn();
        }
        Pin::new(future).poll(&mut Context::from_waker(waker))
    }
}

impl<F> Drop for Queued<F> {
    fn drop(&mut self) {
        let dropped = (EntryState::Dropped, Waker::noop().clone());
        let (before, _task) = std::mem::replace(&mut *self.entry.state.lock(), dropped);
        if before == EntryState::Runnable {
            self.entry.queue.pass_turn();
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};

    use tokio::{runtime::Handle, sync::Notify, task::JoinHandle};

    use super::*;

    const TURNS: usize = 16;
    const QUERIES: usize = 1000;

    /// Starts queries and wakes them all at once. Returns their tasks, and the number of answers.
    async fn wake_queries(queue: &WakeQueue) -> (Vec<JoinHandle<()>>, Arc<AtomicUsize>) {
        let change = Arc::new(Notify::new());
        let waiting = Arc::new(AtomicUsize::new(0));
        let answered = Arc::new(AtomicUsize::new(0));
        let start = |_| {
            let change = change.clone();
            let waiting = waiting.clone();
            let answered = answered.clone();
            tokio::spawn(queue.run(Box::pin(async move {
                waiting.fetch_add(1, Relaxed);
                change.notified().await;
                answered.fetch_add(1, Relaxed);
            })))
        };
        let tasks = (0..QUERIES).map(start).collect();
        while waiting.load(Relaxed) < QUERIES {
            yield_now().await;
        }
        change.notify_waiters();
        (tasks, answered)
    }

    #[tokio::test]
    async fn another_task_waits_for_only_a_few_queries() {
        let (tasks, answered) = wake_queries(&WakeQueue::new(TURNS)).await;
        let count = answered.clone();
        assert_eq!(tokio::spawn(async move { count.load(Relaxed) }).await.unwrap(), TURNS);
        for task in tasks {
            task.await.unwrap();
        }
        assert_eq!(answered.load(Relaxed), QUERIES);
    }

    /// Tokio also puts tasks into its shared queue if the queue of a thread overflows.
    #[tokio::test]
    async fn tasks_from_other_threads_run_before_most_queries() {
        let (_tasks, answered) = wake_queries(&WakeQueue::new(TURNS)).await;
        let runtime = Handle::current();
        let start = move |_| {
            let answered = answered.clone();
            runtime.spawn(async move { answered.load(Relaxed) })
        };
        let other_thread = std::thread::spawn(|| Vec::from_iter((0..100).map(start)));
        let last = other_thread.join().unwrap().pop().unwrap();
        let ahead = last.await.unwrap();
        assert!(ahead < QUERIES / 10, "{ahead} queries ran ahead");
    }

    #[tokio::test]
    async fn cancelled_queries_pass_their_turns_on() {
        let queue = WakeQueue::new(TURNS);
        let (mut tasks, answered) = wake_queries(&queue).await;
        let last = tasks.pop().unwrap();
        tasks.iter().for_each(JoinHandle::abort);
        last.await.unwrap();
        assert_eq!(answered.load(Relaxed), 1);
        assert_eq!(queue.0.lock().free, TURNS);
    }

    #[tokio::test]
    async fn work_that_gives_way_runs_after_the_woken_queries() {
        let queue = WakeQueue::new(TURNS);
        let (_tasks, answered) = wake_queries(&queue).await;
        let work = tokio::spawn(async move {
            queue.give_way().await;
            answered.load(Relaxed)
        });
        // Futures that hold turns at the same time run in any order.
        assert!(work.await.unwrap() > QUERIES - TURNS);
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 4)]
    async fn no_wake_up_and_no_turn_is_lost_between_threads() {
        let queue = WakeQueue::new(2);
        let work = |_| {
            tokio::spawn(queue.run(Box::pin(async {
                for _ in 0..100 {
                    tokio::spawn(async {}).await.unwrap();
                    yield_now().await;
                }
            })))
        };
        for task in Vec::from_iter((0..100).map(work)) {
            task.await.unwrap();
        }
        queue.give_way().await;
        assert!(queue.0.lock().waiting.is_empty());
    }
}
