//! The connections and rates that proxies report, for readiness and drains.
//!
//! Only the leader has them, in memory: proxies repeat their reports every few seconds.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use api::{
    catalog::{Text, fold},
    json_record::limits::NAME_LEN_MAX,
    rpc::{
        RpcError,
        mesh::{Traffic, TrafficReport},
    },
};
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use tokio::time::Instant;
use topology::Datacenter;

/// How long a report counts: three times the interval of the built-in proxy.
const REPORT_LIFE: Duration = Duration::from_secs(15);

/// Maximum size of the reports of one service: 10,000 proxies with a dozen upstreams each.
const SERVICE_BYTES_MAX: usize = 16 * 1024 * 1024;

/// Maximum size of all reports.
const BYTES_MAX: usize = 256 * 1024 * 1024;

/// Approximate size of a proxy or an upstream without its names.
const ROW_LEN: usize = 96;

/// Different upstreams of one service that count. The sums are sent to other datacenters.
const UPSTREAMS_MAX: usize = 1024;

/// Traffic by the name of the service, in lower case.
pub type ServiceTraffic = BTreeMap<Text, Traffic>;

#[derive(Debug, Default)]
pub struct TrafficTable(Mutex<Reports>);

#[derive(Debug, Default)]
struct Reports {
    /// By the service in lower case: a token can only replace reports of its own, and use its room.
    services: BTreeMap<Text, ServiceReports>,
    bytes: usize,
    /// When old reports were last removed.
    cleaned: Option<Instant>,
}

#[derive(Debug, Default)]
struct ServiceReports {
    /// By node and proxy.
    latest: BTreeMap<[Text; 2], (Instant, TrafficReport)>,
    bytes: usize,
}

/// The sums of all proxies of a datacenter.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct TrafficTotals {
    /// With the number of proxies.
    pub inbound: BTreeMap<Text, (usize, Traffic)>,
    /// By the datacenter of the upstreams.
    pub outbound: BTreeMap<Datacenter, ServiceTraffic>,
}

impl TrafficTable {
    pub fn record(&self, report: TrafficReport, now: Instant) -> Result<(), RpcError> {
        let names = report.upstreams.iter().map(|(_, service, _)| service);
        if names.chain([&report.service, &report.proxy]).any(|name| name.len() > NAME_LEN_MAX) {
            return Err(RpcError::Bad(format!("a name is longer than {NAME_LEN_MAX} bytes")));
        }
        let mut reports = self.0.lock();
        if reports.cleaned.is_none_or(|cleaned| now >= cleaned + REPORT_LIFE) {
            reports.remove_old(now);
        }
        let Reports { services, bytes, .. } = &mut *reports;
        let service = services.entry(fold(&report.service)).or_default();
        let key = [report.node.clone(), report.proxy.clone()];
        let old = service.latest.get(&key).map_or(0, |(_, it)| size(it));
        let new = size(&report);
        if service.bytes - old + new > SERVICE_BYTES_MAX || *bytes - old + new > BYTES_MAX {
            host::metrics::count_overflow("traffic_reports");
            let reason = format!("too many reports of traffic: {} is left out", report.proxy);
            return Err(RpcError::Busy(reason));
        }
        (service.bytes, *bytes) = (service.bytes - old + new, *bytes - old + new);
        service.latest.insert(key, (now, report));
        Ok(())
    }

    pub fn totals(&self, now: Instant) -> TrafficTotals {
        let mut totals = TrafficTotals::default();
        for (service, reports) in &self.0.lock().services {
            let mut upstreams = BTreeSet::new();
            let current =
                reports.latest.values().filter(|(received, _)| now < *received + REPORT_LIFE);
            for (_, report) in current {
                let (proxies, inbound) = totals.inbound.entry(service.clone()).or_default();
                (*proxies, *inbound) = (*proxies + 1, inbound.plus(report.inbound));
                for (dc, service, traffic) in &report.upstreams {
                    if upstreams.len() < UPSTREAMS_MAX || upstreams.contains(&(dc, service)) {
                        upstreams.insert((dc, service));
                        add(
                            totals.outbound.entry(dc.clone()).or_default(),
                            fold(service),
                            *traffic,
                        );
                    }
                }
            }
        }
        totals
    }
}

impl TrafficTotals {
    /// Keeps the traffic to the services that `is_known` in a datacenter. `home` has these totals.
    pub fn retain(&mut self, home: &Datacenter, is_known: impl Fn(&Text, &Datacenter) -> bool) {
        self.inbound.retain(|service, _| is_known(service, home));
        for (dc, services) in &mut self.outbound {
            services.retain(|service, _| is_known(service, dc));
        }
        self.outbound.retain(|_, services| !services.is_empty());
    }
}

impl Reports {
    fn remove_old(&mut self, now: Instant) {
        self.services.retain(|_, service| {
            service.latest.retain(|_, (received, _)| now < *received + REPORT_LIFE);
            service.bytes = service.latest.values().map(|(_, report)| size(report)).sum();
            !service.latest.is_empty()
        });
        self.bytes = self.services.values().map(|service| service.bytes).sum();
        self.cleaned = Some(now);
    }
}

fn size(report: &TrafficReport) -> usize {
    let upstreams = report.upstreams.iter().map(|(_, service, _)| ROW_LEN + service.len());
    2 * ROW_LEN + report.node.len() + report.proxy.len() + upstreams.sum::<usize>()
}

/// Returns the traffic to the services of a datacenter, from the totals of all datacenters. Senders and
/// receivers report the same connections, but either may be missing. Anyone can claim to be a sender, so
/// their numbers only count where the receivers report none.
pub fn arriving_in<'a>(
    dc: &Datacenter,
    all: impl Iterator<Item = (&'a Datacenter, &'a TrafficTotals)>,
) -> ServiceTraffic {
    let mut sent = ServiceTraffic::new();
    let mut received = None;
    for (of, totals) in all {
        for (service, traffic) in totals.outbound.get(dc).into_iter().flatten() {
            add(&mut sent, service.clone(), *traffic);
        }
        received = received.or((of == dc).then_some(&totals.inbound));
    }
    for (service, (_, traffic)) in received.into_iter().flatten() {
        let known = sent.entry(service.clone()).or_default();
        let or_sent = |received, sent| if received > 0 { received } else { sent };
        known.open_connections = or_sent(traffic.open_connections, known.open_connections);
        known.per_minute = or_sent(traffic.per_minute, known.per_minute);
    }
    sent
}

fn add(all: &mut ServiceTraffic, service: Text, traffic: Traffic) {
    let sum = all.entry(service).or_default();
    *sum = sum.plus(traffic);
}

#[cfg(test)]
mod tests {
    use super::*;

    fn open(open_connections: u64) -> Traffic {
        Traffic { open_connections, ..Traffic::default() }
    }

    fn report(node: &str, service: &str, inbound: u64) -> TrafficReport {
        let node = node.into();
        let proxy = "proxy".into();
        let service = service.into();
        TrafficReport { node, proxy, service, inbound: open(inbound), upstreams: Vec::new() }
    }

    #[test]
    fn the_last_report_of_each_proxy_counts_until_it_is_old() {
        let table = TrafficTable::default();
        let start = Instant::now();
        table.record(report("n1", "db", 9), start).unwrap();
        table.record(report("n1", "db", 1), start).unwrap();
        table.record(report("n2", "DB", 2), start + REPORT_LIFE / 2).unwrap();
        assert_eq!(table.totals(start + REPORT_LIFE / 2).inbound["db"], (2, open(3)));
        assert_eq!(table.totals(start + REPORT_LIFE).inbound["db"], (1, open(2)));
    }

    #[test]
    fn the_reports_of_one_service_leave_room_for_others() {
        let table = TrafficTable::default();
        let now = Instant::now();
        let dc = Datacenter::new("dc1").unwrap();
        let large = |node: &usize| {
            let upstreams = (0..900).map(|n| (dc.clone(), format!("{node}-{n}").into(), open(1)));
            TrafficReport { upstreams: upstreams.collect(), ..report(&node.to_string(), "team", 0) }
        };
        assert!((0..200).any(|node| table.record(large(&node), now).is_err()));
        table.record(report("n1", "db", 1), now).unwrap();
        assert_eq!(table.totals(now).outbound[&dc].len(), UPSTREAMS_MAX);
        table.record(large(&500), now + REPORT_LIFE).unwrap();
    }

    #[test]
    fn a_connection_counts_once_if_both_sides_report_it() {
        let [dc1, dc2] = ["dc1", "dc2"].map(|name| Datacenter::new(name).unwrap());
        let sender = TrafficTable::default();
        let receiver = TrafficTable::default();
        let now = Instant::now();
        let upstreams = ["db", "legacy"].map(|name| (dc2.clone(), name.into(), open(3))).to_vec();
        sender.record(TrafficReport { upstreams, ..report("n1", "web", 7) }, now).unwrap();
        receiver.record(report("n2", "db", 4), now).unwrap();
        let all = [(&dc1, &sender.totals(now)), (&dc2, &receiver.totals(now))];
        let expected = ServiceTraffic::from([("db".into(), open(4)), ("legacy".into(), open(3))]);
        assert_eq!(arriving_in(&dc2, all.into_iter()), expected);
    }
}
