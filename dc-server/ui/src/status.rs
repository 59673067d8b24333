//! Interprets the health and the ages in `/v1/federation/status`.

use std::time::Duration;

use answers::{OpenEnum, status::Health};

/// Tells whether requests can be sent to a datacenter with this health.
pub(crate) fn is_reachable(health: &OpenEnum<Health>) -> bool {
    !matches!(
        health.known(),
        Some(Health::Lost | Health::OneWay | Health::Unseen | Health::Left | Health::Rejecting)
    )
}

/// Converts an age of the API.
pub(crate) fn age(seconds: Option<f64>) -> Option<Duration> {
    seconds.and_then(|seconds| Duration::try_from_secs_f64(seconds).ok())
}
