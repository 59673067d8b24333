//! Findings for failed or missing servers in a datacenter that still has a leader.
//!
//! Autopilot soon removes a failed server from the Raft peers, and the status of the federation then calls the
//! datacenter healthy. The finding continues until the server returns or leaves, because the datacenter still
//! tolerates fewer failures.

use answers::{
    report::StatusReport,
    status::{DatacenterStatus, Health},
};

use crate::{
    Finding, Step,
    facts::Facts,
    lookups::{NONE_MOVED, traffic_from},
    witnesses,
    wording::{name_or_count, shell_word},
};

pub(crate) fn failed(report: &StatusReport) -> impl Iterator<Item = Finding> {
    report.status.datacenters.iter().filter_map(|dc| failed_in(report, dc))
}

fn failed_in(report: &StatusReport, dc: &DatacenterStatus) -> Option<Finding> {
    let is_partial = *dc.effective_health() == Health::Partial;
    let removed = report.removed_servers(dc);
    let failed = dc.failed_servers().filter(|_| is_partial);
    let failed = Vec::from_iter(failed.map(|server| server.name.as_str()));
    let down = [&removed[..], &failed].concat();
    let first = *down.first()?;

    let mut evidence = Vec::new();
    let mut details = Vec::new();
    if !removed.is_empty() {
        evidence.push(format!("Failed and removed from the Raft peers: {}.", removed.join(", ")));
    }
    if !failed.is_empty() && dc.own {
        evidence.push(format!("Gossip reports these servers as failed: {}.", failed.join(", ")));
    } else if !failed.is_empty() {
        evidence.push(witnesses::describe(&report.status, dc));
        details.push(witnesses::evidence(&report.status, dc));
    }

    let name = &dc.name;
    let (available, voters) = count_voters(report, dc);
    let affected = if available == voters / 2 + 1 {
        format!("Nobody yet, but one more server failure stops writes in {name}.")
    } else {
        "Nobody yet: the remaining servers answer all requests.".to_owned()
    };
    let all = dc.present_servers().count() + removed.len();
    let verb = if down.len() == 1 { "is" } else { "are" };
    Some(Finding {
        code: "servers-down",
        title: format!("{} of {all} servers of {name} {verb} down", down.len()),
        since: report.since(dc).filter(|_| is_partial),
        evidence,
        details,
        affected: vec![affected],
        traffic: traffic_from(report, &[name]),
        action: vec![
            Step::say(format!("Start or replace the failed servers: {}.", down.join(", "))),
            Step::run(
                format!("If {first} will not come back, run in {name}"),
                format!("causeway force-leave {}", shell_word(first)),
            ),
        ],
        ..Finding::default()
    })
}

/// Warns of datacenters with two voters, which both have to run. A single server is a deliberate choice, but two are
/// usually what remains of three.
pub(crate) fn two_voters(report: &StatusReport) -> Option<Finding> {
    let datacenters = report.status.datacenters.iter().filter(|dc| {
        let has_other_finding = *dc.effective_health() != Health::Healthy
            || dc.site_problem.is_some()
            || !report.removed_servers(dc).is_empty();
        !has_other_finding && count_voters(report, dc) == (2, 2)
    });
    let names = Vec::from_iter(datacenters.map(|dc| dc.name.as_str()));
    let subject = name_or_count(names.iter().copied(), "datacenter");
    (!names.is_empty()).then(|| Finding {
        code: "two-voters",
        title: format!("{subject} cannot tolerate a server failure"),
        evidence: vec![format!(
            "Fewer than three servers vote in {}, so a majority needs every voter. Read replicas do not vote.",
            names.join(", ")
        )],
        affected: vec!["Nobody yet, but one server failure stops writes in its datacenter.".to_owned()],
        traffic: vec![NONE_MOVED.to_owned()],
        action: vec![Step::say(format!("Add servers to {subject} until three of them vote."))],
        ..Finding::default()
    })
}

/// Returns how many voters are available, and how many there are. The status only lists the voters of a datacenter
/// with sites. Without sites, every present server counts as a voter, except for read replicas.
fn count_voters(report: &StatusReport, dc: &DatacenterStatus) -> (usize, usize) {
    if let Some(sites) = &dc.sites {
        let available = sites.iter().map(|site| site.available).sum();
        return (available, sites.iter().map(|site| site.voters).sum());
    }

    let is_replica = |name: &str| {
        let mut registered = report.registered_servers.iter();
        registered.any(|it| it.read_replica && it.datacenter == dc.name && it.name == name)
    };
    let voters = || dc.present_servers().filter(|server| !is_replica(&server.name));
    (voters().filter(|server| server.path == "up").count(), voters().count())
}
