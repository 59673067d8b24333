//! Tracks unresponsive recursors, so that not every question waits for them first.
//!
//! A question to an unresponsive recursor takes seconds and a socket. After [`TIMEOUTS_MAX`]
//! consecutive timeouts a recursor is tried last, except for one question per [`RETRY_INTERVAL`]
//! that tests whether it responds again. A single timeout means little: the name servers of the
//! queried name may be the cause.

use std::{collections::HashMap, net::SocketAddr, time::Duration};

use tokio::time::Instant;

/// Consecutive timeouts after which a recursor is considered unresponsive.
const TIMEOUTS_MAX: u32 = 8;

/// How long an unresponsive recursor is tried last before it is tested again.
const RETRY_INTERVAL: Duration = Duration::from_secs(10);

/// Timeouts by recursor. The configuration limits their number.
#[derive(Debug, Default)]
pub(super) struct UnresponsiveRecursors(HashMap<SocketAddr, RecursorTimeouts>);

#[derive(Debug)]
struct RecursorTimeouts {
    count: u32,
    /// When the recursor may be tried first again.
    retry_at: Instant,
}

impl UnresponsiveRecursors {
    /// Moves unresponsive recursors to the end.
    pub(super) fn sort_last(&mut self, servers: &mut [SocketAddr], now: Instant) {
        let is_silent = |it: &RecursorTimeouts| it.count >= TIMEOUTS_MAX && now < it.retry_at;
        servers.sort_by_key(|server| self.0.get(server).is_some_and(is_silent));
        if let Some(timeouts) = servers.first().and_then(|first| self.0.get_mut(first))
            && timeouts.count >= TIMEOUTS_MAX
        {
            // This question tests the recursor; the others do not wait for it.
            timeouts.retry_at = now + RETRY_INTERVAL;
        }
    }

    /// Records whether a recursor responded.
    pub(super) fn record(&mut self, server: SocketAddr, answered: bool, now: Instant) {
        if answered {
            self.0.remove(&server);
            return;
        }
        let timeouts = self.0.entry(server).or_insert(RecursorTimeouts { count: 0, retry_at: now });
        timeouts.count = timeouts.count.saturating_add(1);
        timeouts.retry_at = now + RETRY_INTERVAL;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn unresponsive_recursor_is_tried_last_until_it_answers() {
        let [a, b] = [1, 2].map(|last| SocketAddr::from(([10, 0, 0, last], 53)));
        let mut unresponsive = UnresponsiveRecursors::default();
        let now = Instant::now();
        let first = |unresponsive: &mut UnresponsiveRecursors, now| {
            let mut servers = [a, b];
            unresponsive.sort_last(&mut servers, now);
            servers[0]
        };
        for _ in 0..TIMEOUTS_MAX {
            assert_eq!(first(&mut unresponsive, now), a);
            unresponsive.record(a, false, now);
        }
        assert_eq!(first(&mut unresponsive, now), b);
        let later = now + RETRY_INTERVAL;
        assert_eq!([first(&mut unresponsive, later), first(&mut unresponsive, later)], [a, b]);
        unresponsive.record(a, true, later);
        assert_eq!([first(&mut unresponsive, later), first(&mut unresponsive, later)], [a, a]);
    }

    #[test]
    fn only_consecutive_timeouts_count() {
        let a = SocketAddr::from(([10, 0, 0, 1], 53));
        let now = Instant::now();
        let mut unresponsive = UnresponsiveRecursors::default();
        for number in 0..10 * TIMEOUTS_MAX {
            unresponsive.record(a, number % TIMEOUTS_MAX == 0, now);
        }
        let mut servers = [a, SocketAddr::from(([10, 0, 0, 2], 53))];
        unresponsive.sort_last(&mut servers, now);
        assert_eq!(servers[0], a);
    }
}
