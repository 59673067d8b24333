//! Metrics of a proxy or gateway.

use primitives::series;

use crate::error::ConnectionError;

/// The reason of an attempt that has not finished in time.
pub(crate) const SLOW_REASON: &str = "slow";

series! {
    pub(crate) struct ProxyMetrics {
        /// Open connections, or HTTP requests in progress.
        open: Gauge by direction, service, datacenter = "causeway.proxy.open",
        /// Connections or HTTP requests that were forwarded.
        forwarded: Counter by direction, service, datacenter = "causeway.proxy.forwarded",
        /// Bytes of TCP connections that were sent to the service.
        sent: Counter by direction, service, datacenter = "causeway.proxy.sent_bytes",
        /// Bytes of TCP connections that were received from the service.
        received: Counter by direction, service, datacenter = "causeway.proxy.received_bytes",
        /// Connections or HTTP requests that were not forwarded.
        failures: Counter by service, reason = "causeway.proxy.failures",
        /// Failed attempts to reach an instance, also if another instance took over.
        failed_attempts: Counter by service, reason = "causeway.proxy.failed_attempts",
        /// Open connections that the proxy closed.
        closed: Counter by reason = "causeway.proxy.closed",
        /// Connections that were rejected because their listener had too many.
        rejected: Counter = "causeway.proxy.rejected",
        /// When the leaf certificate expires, in seconds since 1970.
        leaf_expiry: Gauge by service = "causeway.proxy.leaf_expiry_seconds",
    }
}

impl ProxyMetrics {
    /// Ends the series with this direction, service and datacenter.
    pub(crate) fn remove_traffic(&self, labels: [&str; 3]) {
        self.open.remove(labels);
        self.forwarded.remove(labels);
        self.sent.remove(labels);
        self.received.remove(labels);
    }

    pub(crate) fn remove_failures(&self, service: &str) {
        for reason in ConnectionError::REASONS {
            self.failures.remove([service, reason]);
            self.failed_attempts.remove([service, reason]);
        }
        self.failed_attempts.remove([service, SLOW_REASON]);
    }
}
