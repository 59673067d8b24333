//! Metrics of an agent.

use std::time::Duration;

use hickory_proto::op::ResponseCode;
use primitives::series;

series! {
    pub struct AgentMetrics {
        /// HTTP requests with status below 400.
        http_ok: Counter = "causeway.http.ok",
        /// HTTP requests with status 400 to 499: invalid, forbidden or not found.
        http_refused: Counter = "causeway.http.refused",
        /// HTTP requests with status 500 or above: server errors.
        http_failed: Counter = "causeway.http.failed",
        /// Time to answer an HTTP request in seconds, excluding blocking queries.
        http_seconds: Histogram = "causeway.http.seconds",
        /// Open HTTP connections.
        http_connections: Gauge = "causeway.http.connections",
        /// HTTP connections rejected by a connection limit.
        http_connections_refused: Counter = "causeway.http.connections_refused",
        /// Failed attempts to renew a leaf certificate of the service mesh.
        leaf_renewals_failed: Counter = "causeway.mesh.leaf_renewals_failed",
    }

    pub struct DnsMetrics {
        /// DNS queries answered, also without records of the requested type.
        ok: Counter = "causeway.dns.ok",
        /// DNS queries for nonexistent names.
        absent: Counter = "causeway.dns.nxdomain",
        /// DNS queries that failed because of a cluster error or overload.
        failed: Counter = "causeway.dns.failed",
        /// DNS queries refused by this agent.
        refused: Counter = "causeway.dns.refused",
        /// Malformed DNS messages.
        malformed: Counter = "causeway.dns.malformed",
        /// Time to answer a DNS query in seconds.
        seconds: Histogram = "causeway.dns.seconds",
        /// Open DNS connections.
        connections: Gauge = "causeway.dns.connections",
        /// DNS connections rejected because there were too many.
        connections_refused: Counter = "causeway.dns.connections_refused",
    }

    pub struct PoolMetrics {
        /// Live members of the LAN pool, including this node.
        alive: Gauge = "causeway.lan.alive",
        /// Packets sent.
        sent: Counter = "causeway.lan.sent",
        /// Packets that could not be sent.
        send_failed: Counter = "causeway.lan.send_failed",
        /// Packets received.
        received: Counter = "causeway.lan.received",
        /// Received packets that could not be decrypted.
        refused: Counter = "causeway.lan.refused",
    }

    pub struct CacheMetrics {
        /// Lookups answered from the agent's cache.
        hit: Counter = "causeway.cache.hit",
        /// Lookups that missed the agent's cache.
        missed: Counter = "causeway.cache.missed",
        /// Answers evicted from the cache.
        evicted: Counter = "causeway.cache.evicted",
        /// Answers in the cache.
        entries: Gauge = "causeway.cache.entries",
        /// Cached answers that are being refreshed.
        fresh: Gauge = "causeway.cache.fresh",
        /// Size of the cache in bytes.
        bytes: Gauge = "causeway.cache.bytes",
        /// Age of the oldest cached answer in seconds.
        age_max: Gauge = "causeway.cache.age_max_seconds",
    }
}

impl AgentMetrics {
    /// Counts the response to an HTTP request. Blocking queries have no `time`.
    pub(crate) fn count_response(&self, status: u16, time: Option<Duration>) {
        match status {
            500.. => self.http_failed.increment(1),
            400.. => self.http_refused.increment(1),
            _ => self.http_ok.increment(1),
        }
        if let Some(time) = time {
            self.http_seconds.record(time.as_secs_f64());
        }
    }
}

impl DnsMetrics {
    /// Counts an answer by its response code.
    pub fn count(&self, code: ResponseCode) {
        match code {
            ResponseCode::NoError => self.ok.increment(1),
            ResponseCode::NXDomain => self.absent.increment(1),
            ResponseCode::ServFail => self.failed.increment(1),
            _ => self.refused.increment(1),
        }
    }
}

/// Cache statistics for operators.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct CacheStats {
    pub entries: usize,
    /// Entries that are currently being refreshed.
    pub fresh: usize,
    pub bytes: usize,
    /// Age of the oldest answer.
    pub age_max: Duration,
}

impl CacheMetrics {
    /// Updates the gauges.
    pub fn record(&self, stats: &CacheStats) {
        self.entries.set(stats.entries as f64);
        self.fresh.set(stats.fresh as f64);
        self.bytes.set(stats.bytes as f64);
        self.age_max.set(stats.age_max.as_secs_f64());
    }
}
