//! The connections and rates that proxies report, for readiness and drains.
//!
//! Only the leader has them, in memory: proxies repeat their reports every few seconds.

use std::{collections::BTreeMap, time::Duration};

use api::{
    catalog::Text,
    rpc::{
        RpcError,
        mesh::{Traffic, TrafficReport},
    },
};
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use state::catalog::fold;
use tokio::time::Instant;
use topology::Datacenter;

/// How long a report counts: three times the interval of the built-in proxy.
const REPORT_LIFE: Duration = Duration::from_secs(15);

/// Maximum number of proxies: one for each instance of the largest recommended catalog.
const PROXIES_MAX: usize = 100_000;

/// Traffic by the name of the service, in lower case.
pub type ServiceTraffic = BTreeMap<Text, Traffic>;

#[derive(Debug, Default)]
pub struct TrafficTable(Mutex<Reports>);

#[derive(Debug, Default)]
struct Reports {
    /// By node, service and proxy: a token can only replace reports of its own service.
    latest: BTreeMap<[Text; 3], (Instant, TrafficReport)>,
    /// When old reports were last removed.
    cleaned: Option<Instant>,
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
        let mut reports = self.0.lock();
        if reports.cleaned.is_none_or(|cleaned| now >= cleaned + REPORT_LIFE) {
            reports.latest.retain(|_, (received, _)| now < *received + REPORT_LIFE);
            reports.cleaned = Some(now);
        }
        let key = [report.node.clone(), fold(&report.service), report.proxy.clone()];
        if reports.latest.len() >= PROXIES_MAX && !reports.latest.contains_key(&key) {
            return Err(RpcError::Busy(format!("more than {PROXIES_MAX} proxies report traffic")));
        }
        reports.latest.insert(key, (now, report));
        Ok(())
    }

    pub fn totals(&self, now: Instant) -> TrafficTotals {
        let mut totals = TrafficTotals::default();
        for ([_, service, _], (received, report)) in &self.0.lock().latest {
            if now >= *received + REPORT_LIFE {
                continue;
            }
            let (proxies, inbound) = totals.inbound.entry(service.clone()).or_default();
            (*proxies, *inbound) = (*proxies + 1, inbound.plus(report.inbound));
            for (dc, service, traffic) in &report.upstreams {
                add(totals.outbound.entry(dc.clone()).or_default(), fold(service), *traffic);
            }
        }
        totals
    }
}

/// Returns the traffic to the services of a datacenter, from the totals of all datacenters. Senders and
/// receivers report the same connections, but either may be missing: the larger numbers count.
pub fn arriving_in<'a>(
    dc: &Datacenter,
    all: impl Iterator<Item = (&'a Datacenter, &'a TrafficTotals)>,
) -> ServiceTraffic {
    let (mut sent, mut received) = (ServiceTraffic::new(), None);
    for (of, totals) in all {
        for (service, traffic) in totals.outbound.get(dc).into_iter().flatten() {
            add(&mut sent, service.clone(), *traffic);
        }
        received = received.or((of == dc).then_some(&totals.inbound));
    }
    for (service, (_, traffic)) in received.into_iter().flatten() {
        let known = sent.entry(service.clone()).or_default();
        known.open_connections = known.open_connections.max(traffic.open_connections);
        known.per_minute = known.per_minute.max(traffic.per_minute);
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
        Traffic { open_connections, per_minute: 0 }
    }

    fn report(node: &str, service: &str, inbound: u64) -> TrafficReport {
        let (node, proxy, service) = (node.into(), "proxy".into(), service.into());
        TrafficReport { node, proxy, service, inbound: open(inbound), upstreams: Vec::new() }
    }

    #[test]
    fn the_last_report_of_each_proxy_counts_until_it_is_old() {
        let (table, start) = (TrafficTable::default(), Instant::now());
        table.record(report("n1", "db", 9), start).unwrap();
        table.record(report("n1", "db", 1), start).unwrap();
        table.record(report("n2", "DB", 2), start + REPORT_LIFE / 2).unwrap();
        assert_eq!(table.totals(start + REPORT_LIFE / 2).inbound["db"], (2, open(3)));
        assert_eq!(table.totals(start + REPORT_LIFE).inbound["db"], (1, open(2)));
    }

    #[test]
    fn a_connection_counts_once_if_both_sides_report_it() {
        let [dc1, dc2] = ["dc1", "dc2"].map(|name| Datacenter::new(name).unwrap());
        let (sender, receiver, now) =
            (TrafficTable::default(), TrafficTable::default(), Instant::now());
        let upstreams = ["db", "legacy"].map(|name| (dc2.clone(), name.into(), open(3))).to_vec();
        sender.record(TrafficReport { upstreams, ..report("n1", "web", 7) }, now).unwrap();
        receiver.record(report("n2", "db", 4), now).unwrap();
        let all = [(&dc1, &sender.totals(now)), (&dc2, &receiver.totals(now))];
        let expected = ServiceTraffic::from([("db".into(), open(4)), ("legacy".into(), open(3))]);
        assert_eq!(arriving_in(&dc2, all.into_iter()), expected);
    }
}
