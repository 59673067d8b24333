//! Counts requests that were rejected because they exceeded a limit.

use primitives::series;

series! {
    struct LimitMetrics {
        /// Requests rejected because they exceeded a limit of the agent.
        exceeded: Counter by limit = "causeway.limits.exceeded",
    }
}

/// Counts a request that was rejected because it exceeds a limit.
pub fn exceeded(limit: &str) {
    LimitMetrics::resolve().exceeded.with([limit]).increment(1);
}
