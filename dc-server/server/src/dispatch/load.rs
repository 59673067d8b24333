//! Number of requests that a server is processing.

use std::sync::atomic::{AtomicU32, Ordering};

#[derive(Debug, Default)]
pub(super) struct Load(AtomicU32);

/// Counts a request until it is dropped.
pub(super) struct RequestGuard<'a>(&'a Load);

impl Load {
    pub(super) fn begin(&self) -> RequestGuard<'_> {
        self.0.fetch_add(1, Ordering::Relaxed);
        RequestGuard(self)
    }

    pub(super) fn current(&self) -> u32 {
        self.0.load(Ordering::Relaxed)
    }
}

impl Drop for RequestGuard<'_> {
    fn drop(&mut self) {
        self.0.0.fetch_sub(1, Ordering::Relaxed);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_request_is_counted_until_it_is_answered() {
        let load = Load::default();
        let first = load.begin();
        let second = load.begin();
        assert_eq!(load.current(), 2);
        drop(first);
        assert_eq!(load.current(), 1);
        drop(second);
        assert_eq!(load.current(), 0);
    }
}
