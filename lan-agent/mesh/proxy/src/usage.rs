//! Counts connections, requests and errors, and reports them to the agent for readiness, drains and failover.

use std::{
    collections::{BTreeMap, BTreeSet},
    convert::Infallible,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering::Relaxed},
    },
    time::Duration,
};

use answers::mesh::{Traffic, UpstreamTraffic, UsageReport};
use api::rpc::mesh::{ReportCoverage, RequestCounts};
use client::{AgentConnection, ApiRequest};
use hyper::Method;
use parking_lot::Mutex;
use primitives::series::{Counter, Gauge};
use serde_json::json;
use tokio::time::{Instant, sleep};
use topology::Datacenter;
use tracing::debug;

use crate::metrics::ProxyMetrics;

/// Also the timeout of a report.
const REPORT_INTERVAL: Duration = Duration::from_secs(5);

/// Who sends a report.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Reporter {
    /// Unique at the agent.
    pub(crate) proxy: String,
    pub(crate) service: String,
}

/// Where connections go, as seen from a proxy.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Flow {
    /// To the service of the proxy.
    Inbound(Reporter),
    /// To an upstream.
    Outbound(Reporter),
    /// Through a mesh gateway. The proxies at both ends report them.
    Transit,
}

#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
struct MeterKey {
    flow: Flow,
    service: String,
    dc: String,
}

/// How a request has ended.
#[derive(Debug, Clone, Copy)]
pub(crate) enum Outcome {
    /// The response has begun after this wait.
    Response { is_error: bool, wait: Duration },
    /// There was no instance, the connection has failed, or a timeout of the proxy has ended the wait.
    Failed,
    /// The caller has given up.
    Cancelled,
    /// A connection with another protocol than HTTP/1 was opened. Nothing more is known about it.
    Connected,
}

/// Counts the traffic to one service in one datacenter.
pub(crate) struct Meter {
    open: AtomicU64,
    /// Since the last report.
    started: AtomicU64,
    /// The requests that have ended since the last report.
    counts: Mutex<RequestCounts>,
    open_gauge: Gauge,
    forwarded: Counter,
    pub(crate) sent: Counter,
    pub(crate) received: Counter,
}

/// The meters that are in use.
#[derive(Default)]
pub(crate) struct Usage(Mutex<BTreeMap<MeterKey, Arc<Meter>>>);

impl Flow {
    /// Returns the label in metrics.
    fn direction(&self) -> &'static str {
        match self {
            Self::Inbound(_) => "inbound",
            Self::Outbound(_) => "outbound",
            Self::Transit => "transit",
        }
    }
}

impl MeterKey {
    fn labels(&self) -> [&str; 3] {
        [self.flow.direction(), &self.service, &self.dc]
    }
}

impl Meter {
    pub(crate) fn start(&self) {
        self.open.fetch_add(1, Relaxed);
        self.started.fetch_add(1, Relaxed);
        self.open_gauge.increment(1);
        self.forwarded.increment(1);
    }

    /// Counts a request when its outcome is known. A request that still waits is neither a success nor an error.
    pub(crate) fn count(&self, outcome: Outcome) {
        let mut counts = self.counts.lock();
        counts.requests += 1;
        match outcome {
            Outcome::Response { is_error, wait } => {
                counts.errors += u64::from(is_error);
                counts.timed += 1;
                counts.wait_us += wait.as_micros() as u64;
            }
            Outcome::Failed => counts.errors += 1,
            Outcome::Cancelled => counts.cancelled += 1,
            Outcome::Connected => counts.coverage = ReportCoverage::Connections,
        }
    }

    pub(crate) fn take_counts(&self) -> RequestCounts {
        std::mem::take(&mut self.counts.lock())
    }

    pub(crate) fn end(&self) {
        self.open.fetch_sub(1, Relaxed);
        self.open_gauge.decrement(1);
    }
}

impl Usage {
    pub(crate) fn meter(
        &self,
        metrics: &ProxyMetrics,
        flow: &Flow,
        service: &str,
        dc: &str,
    ) -> Arc<Meter> {
        let labels = [flow.direction(), service, dc];
        let create = || Meter {
            open: AtomicU64::new(0),
            started: AtomicU64::new(0),
            counts: Mutex::default(),
            open_gauge: metrics.open.with(labels),
            forwarded: metrics.forwarded.with(labels),
            sent: metrics.sent.with(labels),
            received: metrics.received.with(labels),
        };
        let key = MeterKey { flow: flow.clone(), service: service.to_owned(), dc: dc.to_owned() };
        self.0.lock().entry(key).or_insert_with(|| Arc::new(create())).clone()
    }

    /// Sends reports until it is dropped. A lost one is not repeated.
    pub(crate) async fn report(
        &self,
        metrics: &ProxyMetrics,
        mut agent: AgentConnection,
    ) -> Infallible {
        let mut last = Instant::now();
        loop {
            sleep(REPORT_INTERVAL).await;
            let reports = self.take_reports(last.elapsed());
            last = Instant::now();
            self.remove_unused(metrics);
            for report in reports {
                let path = "/v1/federation/mesh/usage";
                let body = json!(report).to_string().into();
                let request = ApiRequest { method: Method::PUT, path, query: &[], body };
                let response = agent.send(request, REPORT_INTERVAL).await;
                if let Err(error) = response.and_then(|response| response.ok()) {
                    debug!(error = format!("{error:#}"), "could not report the usage to the agent");
                }
            }
        }
    }

    /// Returns one report for each service of this process, and starts the next period.
    fn take_reports(&self, period: Duration) -> Vec<UsageReport> {
        let meters = self.0.lock();
        let mut reports = BTreeMap::new();
        for (MeterKey { flow, service, dc }, meter) in meters.iter() {
            let (Flow::Inbound(reporter) | Flow::Outbound(reporter)) = flow else { continue };
            let rate = meter.started.swap(0, Relaxed) as f64 / period.as_secs_f64();
            let counts = meter.take_counts();
            let traffic = Traffic {
                open_connections: Some(meter.open.load(Relaxed)),
                rate: Some(rate),
                requests: Some(counts.requests),
                errors: Some(counts.errors),
                cancelled: (counts.cancelled > 0).then_some(counts.cancelled),
                connections_only: (counts.coverage == ReportCoverage::Connections).then_some(true),
                latency_ms: counts.latency_ms(),
            };
            let report = reports.entry(reporter).or_insert_with(|| UsageReport {
                proxy: reporter.proxy.clone(),
                service: reporter.service.clone(),
                inbound: None,
                upstreams: Vec::new(),
            });
            if matches!(flow, Flow::Inbound(_)) {
                report.inbound = Some(traffic);
            } else if let Ok(datacenter) = Datacenter::new(dc) {
                let service = service.clone();
                report.upstreams.push(UpstreamTraffic { service, datacenter, traffic });
            }
        }
        reports.into_values().collect()
    }

    /// Removes the meters that no instance uses any more, and their metrics. An idle instance keeps its meter.
    fn remove_unused(&self, metrics: &ProxyMetrics) {
        let mut meters = self.0.lock();
        let unused = meters.extract_if(.., |_, meter| Arc::strong_count(meter) == 1);
        let unused: Vec<MeterKey> = unused.map(|(key, _)| key).collect();
        if unused.is_empty() {
            return;
        }

        // The meters of different reporters share their series.
        let labels: BTreeSet<_> = meters.keys().map(MeterKey::labels).collect();
        let services: BTreeSet<_> = meters.keys().map(|key| &key.service).collect();
        for key in &unused {
            if !labels.contains(&key.labels()) {
                metrics.remove_traffic(key.labels());
            }
            if !services.contains(&key.service) {
                metrics.remove_failures(&key.service);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_report_has_open_connections_and_the_rate_of_its_period() {
        let usage = Usage::default();
        let metrics = ProxyMetrics::resolve();
        let reporter = Reporter { proxy: "p".to_owned(), service: "web".to_owned() };
        let inbound = usage.meter(&metrics, &Flow::Inbound(reporter.clone()), "web", "dc1");
        let db = usage.meter(&metrics, &Flow::Outbound(reporter), "db", "dc2");
        let _transit = usage.meter(&metrics, &Flow::Transit, "other", "dc2");
        (0..4).for_each(|_| inbound.start());
        inbound.count(Outcome::Connected);
        inbound.count(Outcome::Cancelled);
        inbound.end();
        db.start();
        db.count(Outcome::Response { is_error: true, wait: Duration::from_millis(3) });
        db.end();
        drop(db);
        let expected = json!({
            "Proxy": "p", "Service": "web",
            "Inbound": {
                "OpenConnections": 3, "Rate": 2.0, "Requests": 2, "Errors": 0, "Cancelled": 1,
                "ConnectionsOnly": true,
            },
            "Upstreams": [{
                "Service": "db", "Datacenter": "dc2", "OpenConnections": 0, "Rate": 0.5,
                "Requests": 1, "Errors": 1, "LatencyMs": 3.0,
            }],
        });
        assert_eq!(json!(usage.take_reports(Duration::from_secs(2))), json!([expected]));
        usage.remove_unused(&metrics);
        let next = json!(usage.take_reports(Duration::from_secs(2))[0]);
        assert_eq!((&next["Inbound"]["Rate"], &next["Upstreams"]), (&json!(0.0), &json!(null)));
    }
}
