//! Counts connections, requests and errors, and reports them to the agent for readiness, drains and failover.

use std::{
    collections::BTreeMap,
    convert::Infallible,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering::Relaxed},
    },
    time::Duration,
};

use answers::mesh::{Traffic, UpstreamTraffic, UsageReport};
use api::rpc::mesh::RequestCounts;
use client::{AgentConnection, ApiRequest};
use hyper::Method;
use parking_lot::Mutex;
use serde_json::json;
use tokio::time::{Instant, sleep};
use topology::{
    Datacenter,
    series::{Counter, Gauge},
};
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

/// Counts the traffic to one service in one datacenter.
pub(crate) struct Meter {
    open: AtomicU64,
    /// Since the last report.
    started: AtomicU64,
    /// The fields of [`RequestCounts`], since the last report.
    requests: AtomicU64,
    errors: AtomicU64,
    timed: AtomicU64,
    wait_us: AtomicU64,
    open_gauge: Gauge,
    forwarded: Counter,
    pub(crate) sent: Counter,
    pub(crate) received: Counter,
}

/// The meters that are in use.
#[derive(Default)]
pub(crate) struct Usage(Mutex<BTreeMap<MeterKey, Arc<Meter>>>);

impl Meter {
    pub(crate) fn start(&self) {
        self.open.fetch_add(1, Relaxed);
        self.started.fetch_add(1, Relaxed);
        self.open_gauge.increment(1);
        self.forwarded.increment(1);
        self.count_request();
    }

    /// Counts a request that [`Meter::start`] has not counted.
    pub(crate) fn count_request(&self) {
        self.requests.fetch_add(1, Relaxed);
    }

    pub(crate) fn count_error(&self) {
        self.errors.fetch_add(1, Relaxed);
    }

    pub(crate) fn count_response(&self, is_error: bool, wait: Duration) {
        self.timed.fetch_add(1, Relaxed);
        self.wait_us.fetch_add(wait.as_micros() as u64, Relaxed);
        if is_error {
            self.count_error();
        }
    }

    pub(crate) fn take_counts(&self) -> RequestCounts {
        let [requests, errors, timed, wait_us] =
            [&self.requests, &self.errors, &self.timed, &self.wait_us]
                .map(|it| it.swap(0, Relaxed));
        // An error may belong to a request of the period before.
        RequestCounts { requests: requests.max(errors), errors, timed, wait_us }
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
        let direction = match flow {
            Flow::Inbound(_) => "inbound",
            Flow::Outbound(_) => "outbound",
            Flow::Transit => "transit",
        };
        let labels = [direction, service, dc];
        let create = || Meter {
            open: AtomicU64::new(0),
            started: AtomicU64::new(0),
            requests: AtomicU64::new(0),
            errors: AtomicU64::new(0),
            timed: AtomicU64::new(0),
            wait_us: AtomicU64::new(0),
            open_gauge: metrics.open.with(labels),
            forwarded: metrics.forwarded.with(labels),
            sent: metrics.sent.with(labels),
            received: metrics.received.with(labels),
        };
        let key = MeterKey { flow: flow.clone(), service: service.to_owned(), dc: dc.to_owned() };
        self.0.lock().entry(key).or_insert_with(|| Arc::new(create())).clone()
    }

    /// Sends reports until it is dropped. A lost one is not repeated.
    pub(crate) async fn report(&self, mut agent: AgentConnection) -> Infallible {
        let mut last = Instant::now();
        loop {
            sleep(REPORT_INTERVAL).await;
            let reports = self.take_reports(last.elapsed());
            last = Instant::now();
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
        let mut meters = self.0.lock();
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
                report.upstreams.push(UpstreamTraffic {
                    service: service.clone(),
                    datacenter,
                    traffic,
                });
            }
        }
        let reports = reports.into_values().collect();
        meters.retain(|_, meter| Arc::strong_count(meter) > 1);
        reports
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
        inbound.end();
        db.start();
        db.count_response(true, Duration::from_millis(3));
        db.end();
        drop(db);
        let expected = json!({
            "Proxy": "p", "Service": "web",
            "Inbound": { "OpenConnections": 3, "Rate": 2.0, "Requests": 4, "Errors": 0 },
            "Upstreams": [{
                "Service": "db", "Datacenter": "dc2", "OpenConnections": 0, "Rate": 0.5,
                "Requests": 1, "Errors": 1, "LatencyMs": 3.0,
            }],
        });
        assert_eq!(json!(usage.take_reports(Duration::from_secs(2))), json!([expected]));
        let next = json!(usage.take_reports(Duration::from_secs(2))[0]);
        assert_eq!((&next["Inbound"]["Rate"], &next["Upstreams"]), (&json!(0.0), &json!(null)));
    }
}
