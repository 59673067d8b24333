//! Tells the sender and the operator about the [fields of a request that were ignored](api::json_record::ignored).
//!
//! Every such response has a header. Clients repeat their requests, often every few seconds, so the log has each warning
//! only once in an hour.

use std::{collections::BTreeSet, time::Duration};

use api::json_record::ignored::IgnoredFields;
use host::metrics::count_overflow;
use parking_lot::Mutex;
use tokio::time::Instant;

/// Keeps the header short: some clients reject headers of more than 8 KiB.
const FIELDS_MAX: usize = 8;

/// How often the same warning about ignored fields is logged.
pub(super) const LOG_PERIOD: Duration = Duration::from_secs(60 * 60);

/// How often the same error of a request is logged as a warning. During an outage, every request fails.
pub(super) const FAILURE_LOG_PERIOD: Duration = Duration::from_secs(60);

/// The most warnings that are logged in one period, so that a client cannot fill the log.
const LOGGED_MAX: usize = 256;

/// Lets each warning into the log once in a period.
pub(super) struct LoggedWarnings {
    period: Duration,
    /// The warnings that were logged in the current period, and when it began.
    current: Mutex<(BTreeSet<String>, Instant)>,
}

/// Returns `None` if nothing was ignored.
pub(super) fn describe(ignored: &IgnoredFields) -> Option<String> {
    (!ignored.is_empty()).then(|| ignored.warnings(FIELDS_MAX).join("; "))
}

impl LoggedWarnings {
    pub(super) fn new(now: Instant, period: Duration) -> Self {
        Self { period, current: Mutex::new((BTreeSet::new(), now)) }
    }

    /// Returns whether a warning is to be logged now, and then remembers it.
    pub(super) fn admit(&self, warning: &str, now: Instant) -> bool {
        let (logged, began) = &mut *self.current.lock();
        if now >= *began + self.period {
            logged.clear();
            *began = now;
        }
        if logged.len() >= LOGGED_MAX && !logged.contains(warning) {
            count_overflow("logged_warnings");
            return false;
        }
        logged.insert(warning.to_owned())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn each_warning_is_logged_once_in_a_period() {
        let now = Instant::now();
        let log = LoggedWarnings::new(now, LOG_PERIOD);
        assert_eq!(["a", "b", "a"].map(|warning| log.admit(warning, now)), [true, true, false]);
        let admitted = (0..1000).filter(|number| log.admit(&number.to_string(), now));
        assert_eq!(admitted.count(), LOGGED_MAX - 2);
        assert!(log.admit("a", now + LOG_PERIOD));
    }
}
