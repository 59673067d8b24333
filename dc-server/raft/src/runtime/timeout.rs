//! Timeouts of openraft that a call can disable.
//!
//! openraft gives up on a vote after the shortest election timeout, and has no setting for that. A
//! slow disk needs longer. Calls to other servers have deadlines of their own.

use std::{
    cell::Cell,
    future::{Pending, pending},
    pin::Pin,
    task::{Context, Poll},
};

use tokio::time::{Instant, error::Elapsed, timeout_at};

tokio::task_local! {
    static IS_DISABLED: Cell<bool>;
}

pub struct Timeout<F> {
    future: Pin<Box<F>>,
    /// `None` if it is disabled.
    timer: Option<Pin<Box<tokio::time::Timeout<Pending<()>>>>>,
}

/// Disables the innermost [`Timeout`] around the caller.
pub(crate) fn disable_timeout() {
    let _has_no_timeout = IS_DISABLED.try_with(|it| it.set(true));
}

impl<F> Timeout<F> {
    pub(super) fn new(deadline: Instant, future: F) -> Self {
        Self { future: Box::pin(future), timer: Some(Box::pin(timeout_at(deadline, pending()))) }
    }
}

impl<F: Future> Future for Timeout<F> {
    type Output = Result<F::Output, Elapsed>;

    fn poll(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Self::Output> {
        let (polled, is_disabled) = IS_DISABLED.sync_scope(Cell::new(false), || {
            (self.future.as_mut().poll(cx), IS_DISABLED.with(Cell::get))
        });
        if is_disabled {
            self.timer = None;
        }
        if polled.is_ready() {
            return polled.map(Ok);
        }
        match self.timer.as_mut().map(|timer| timer.as_mut().poll(cx)) {
            Some(Poll::Ready(Err(elapsed))) => Poll::Ready(Err(elapsed)),
            _ => Poll::Pending,
        }
    }
}
