//! Prevents repeated warnings from flooding the log.

use std::{collections::BTreeMap, net::IpAddr, time::Duration};

use primitives::overflow::count_overflow;
use tokio::time::Instant;

/// Interval after which the same warning about the same address is logged again.
const REPEAT_INTERVAL: Duration = Duration::from_secs(60);

/// Maximum number of remembered warnings. Further ones are not logged, for example during a scan
/// from many addresses.
const REMEMBERED_MAX: usize = 256;

/// The part of [`REMEMBERED_MAX`] that is reserved for new reasons, so that a scan cannot hide them.
const RESERVED: usize = 32;

/// Recently logged warnings.
#[derive(Debug, Default)]
pub struct WarningLimiter(BTreeMap<(IpAddr, String), Instant>);

impl WarningLimiter {
    /// Tells whether to log a warning now, and remembers it.
    pub fn should_log(&mut self, now: Instant, about: IpAddr, reason: &str) -> bool {
        self.0.retain(|_, at| now.duration_since(*at) < REPEAT_INTERVAL);
        let key = (about, reason.to_owned());
        if self.0.contains_key(&key) {
            return false;
        }
        let is_repeated = self.0.keys().any(|(_, known)| known == reason);
        let len_max = if is_repeated { REMEMBERED_MAX - RESERVED } else { REMEMBERED_MAX };
        if self.0.len() >= len_max {
            count_overflow("peer_warnings");
            return false;
        }
        self.0.insert(key, now);
        true
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_warning_is_repeated_after_a_minute() {
        let mut limiter = WarningLimiter::default();
        let addr = IpAddr::from([127, 0, 0, 1]);
        let start = Instant::now();
        assert!(limiter.should_log(start, addr, "expired"));
        assert!(!limiter.should_log(start + REPEAT_INTERVAL / 2, addr, "expired"));
        assert!(limiter.should_log(start + REPEAT_INTERVAL / 2, addr, "unknown issuer"));
        assert!(limiter.should_log(start + REPEAT_INTERVAL, addr, "expired"));
    }

    #[tokio::test(start_paused = true)]
    async fn memory_is_bounded_under_many_warnings() {
        let mut limiter = WarningLimiter::default();
        let now = Instant::now();
        for n in 0..10_000_u32 {
            limiter.should_log(now, IpAddr::from(n.to_be_bytes()), &n.to_string());
        }
        assert_eq!(limiter.0.len(), REMEMBERED_MAX);
    }

    #[tokio::test(start_paused = true)]
    async fn a_scan_does_not_hide_another_reason() {
        let mut limiter = WarningLimiter::default();
        let now = Instant::now();
        for n in 0..2 * REMEMBERED_MAX as u32 {
            limiter.should_log(now, IpAddr::from(n.to_be_bytes()), "no certificate");
        }
        assert!(limiter.should_log(now, IpAddr::from([10, 0, 0, 1]), "expired"));
    }
}
