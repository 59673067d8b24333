//! Findings for problems that only other datacenters see on their links.

use std::collections::BTreeSet;

use answers::{
    report::StatusReport,
    status::{DatacenterStatus, Health},
};

use crate::{Finding, Step, facts::is_reachable, lookups::traffic_from};

/// Datacenters notice the return of another one at different times. For this long, their disagreement is no failed link.
const AGREEMENT_SECONDS: f64 = 10.0;

pub(crate) fn find(report: &StatusReport) -> Vec<Finding> {
    let status = &report.status;
    let mut failed = BTreeSet::new();
    let mut degraded = Vec::new();
    for dc in status.datacenters.iter().filter(|dc| is_steadily_reachable(dc)) {
        for (from, cell) in status.reports_of_others(&dc.name) {
            let observer = status.datacenters.iter().find(|other| other.name == from);
            let Some(observer) = observer.filter(|it| is_steadily_reachable(it)) else { continue };
            match cell.health.known() {
                Some(Health::Healthy | Health::Left) => {}
                Some(Health::Lost | Health::OneWay) if !dc.own => {
                    failed.insert((from.min(&dc.name), from.max(&dc.name)));
                }
                // If either end is not healthy, its own finding covers the link.
                Some(_) | None => {
                    if [dc, observer].iter().all(|end| *end.effective_health() == Health::Healthy) {
                        degraded.push(describe_degraded(
                            report,
                            from,
                            &dc.name,
                            cell.health.as_str(),
                        ));
                    }
                }
            }
        }
    }
    let failed = failed.into_iter().map(|(one, other)| describe_failed(report, one, other));
    failed.chain(degraded).collect()
}

/// Returns false for a datacenter that has only just returned, or that is about to be marked as lost.
fn is_steadily_reachable(dc: &DatacenterStatus) -> bool {
    let (up, _) = dc.servers_up();
    let is_recent = dc.held_seconds.is_some_and(|seconds| seconds < AGREEMENT_SECONDS);
    is_reachable(dc.effective_health()) && up > 0 && !is_recent
}

fn describe_failed(report: &StatusReport, one: &str, other: &str) -> Finding {
    let own = &report.status.datacenter;
    Finding {
        code: "link-failed",
        title: format!("The link between {one} and {other} has failed"),
        evidence: vec![format!(
            "{own} reaches both datacenters, but at least one of them cannot reach the other."
        )],
        affected: vec![format!(
            "Requests between {one} and {other}. Servers relay their own requests through other datacenters."
        )],
        traffic: traffic_from(report, &[one, other]),
        action: vec![Step::say(format!(
            "Check the network between {one} and {other} (UDP port 8302)."
        ))],
        ..Finding::default()
    }
}

fn describe_degraded(report: &StatusReport, from: &str, to: &str, health: &str) -> Finding {
    Finding {
        code: "link-degraded",
        title: format!("{from} sees {to} as {health}"),
        evidence: vec![format!("Both datacenters look healthy from {}.", report.status.datacenter)],
        affected: vec![format!("Requests and failovers from {from} to {to}.")],
        traffic: traffic_from(report, &[to]),
        action: vec![Step::run(format!("For the evidence, run in {from}"), "causeway status")],
        ..Finding::default()
    }
}
