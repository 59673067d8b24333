//! The counters of a gateway, for metrics and for its log.

use std::{
    collections::BTreeMap,
    sync::atomic::{AtomicU64, Ordering},
};

use primitives::{
    series,
    series::{Counter, Gauge},
};

use super::flows::DropReason;

series! {
    struct GatewaySeries {
        /// Open flows.
        flows: Gauge = "causeway.gateway.flows",
        /// Flows of clients that have not proven their address.
        unverified: Gauge = "causeway.gateway.unverified",
        /// Flows opened.
        opened: Counter = "causeway.gateway.opened",
        /// Datagrams forwarded to servers.
        to_servers: Counter = "causeway.gateway.to_servers",
        /// Datagrams forwarded to clients.
        to_clients: Counter = "causeway.gateway.to_clients",
        /// Datagrams that the kernel did not accept.
        unsent: Counter = "causeway.gateway.unsent",
        /// Dropped datagrams, by reason.
        dropped: Counter by reason = "causeway.gateway.dropped",
    }
}

pub(super) struct GatewayMetrics {
    flows: Gauge,
    unverified: Gauge,
    pub(super) opened: ReadableCounter,
    pub(super) to_servers: ReadableCounter,
    pub(super) to_clients: ReadableCounter,
    /// Datagrams that the kernel did not accept.
    pub(super) unsent: ReadableCounter,
    dropped: BTreeMap<DropReason, ReadableCounter>,
}

/// A counter whose value can be read.
pub(super) struct ReadableCounter {
    counter: Counter,
    value: AtomicU64,
}

impl ReadableCounter {
    fn new(counter: Counter) -> Self {
        Self { counter, value: AtomicU64::new(0) }
    }

    pub(super) fn add(&self, count: usize) {
        if count > 0 {
            self.counter.increment(count as u64);
            self.value.fetch_add(count as u64, Ordering::Relaxed);
        }
    }

    fn value(&self) -> u64 {
        self.value.load(Ordering::Relaxed)
    }
}

/// Totals since the gateway was started.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Totals {
    pub opened: u64,
    /// Datagrams forwarded to servers.
    pub to_servers: u64,
    /// Datagrams forwarded to clients.
    pub to_clients: u64,
    /// Dropped datagrams by reason, without zeros.
    pub dropped: BTreeMap<&'static str, u64>,
}

impl GatewayMetrics {
    /// Registers the metrics with the recorder of this process.
    pub(super) fn resolve() -> Self {
        let series = GatewaySeries::resolve();
        let dropped = DropReason::ALL
            .map(|reason| (reason, ReadableCounter::new(series.dropped.with([reason.as_str()]))));
        Self {
            flows: series.flows,
            unverified: series.unverified,
            opened: ReadableCounter::new(series.opened),
            to_servers: ReadableCounter::new(series.to_servers),
            to_clients: ReadableCounter::new(series.to_clients),
            unsent: ReadableCounter::new(series.unsent),
            dropped: dropped.into(),
        }
    }

    pub(super) fn flows(&self, all: usize, unverified: usize) {
        self.flows.set(all as f64);
        self.unverified.set(unverified as f64);
    }

    pub(super) fn dropped(&self, reason: DropReason) {
        self.dropped[&reason].add(1);
    }

    pub(super) fn totals(&self) -> Totals {
        let dropped =
            DropReason::ALL.map(|reason| (reason.as_str(), self.dropped[&reason].value()));
        Totals {
            opened: self.opened.value(),
            to_servers: self.to_servers.value(),
            to_clients: self.to_clients.value(),
            dropped: dropped.into_iter().filter(|(_, count)| *count > 0).collect(),
        }
    }
}
