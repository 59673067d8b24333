//! What is said beside the findings: what could not be read, the last backups, and what was checked if nothing is wrong.

use std::time::Duration;

use answers::{
    forecast::LookupOutcome,
    readiness::{Readiness, ReadinessReport},
    report::{LookupReport, StatusReport},
    status::{FederationStatus, Health},
};

use crate::{
    Note, PERMISSIONS,
    facts::Facts,
    wording::{distinct, enumerate, format_age, name_or_count, sentence},
};

/// A younger backup has no exact age, which would be news every minute.
const RECENT_BACKUP: Duration = Duration::from_secs(2 * 3600);

/// Returns what could not be read, and why.
pub(crate) fn missing(report: &StatusReport) -> Vec<Note> {
    let text = format!("ACLs may hide some of them. Use a token that has {PERMISSIONS}.");
    let hidden = report.filtered.then(|| Note::new("all services", text));
    unanswered(report).into_iter().chain(hidden).collect()
}

/// Returns what servers and datacenters have not sent. Those that have failed have their own findings.
pub fn unanswered(report: &StatusReport) -> Vec<Note> {
    let mut notes = Vec::new();
    for source in &report.unreachable {
        let name = &source.datacenter;
        let Some(dc) = report.status.datacenters.iter().find(|dc| dc.name == *name) else {
            continue;
        };
        let is_expected = |server: &str| dc.present_servers().any(|present| present.name == server);
        let subject = match &source.server {
            None if !report.is_lost(name) => format!("the servers and lookups of {name}"),
            Some(server) if *dc.effective_health() == Health::Healthy && is_expected(server) => {
                format!("the state of {server} in {name}")
            }
            None | Some(_) => continue,
        };
        notes.push(Note::new(subject, &source.reason));
    }
    notes
}

/// Says what is known about a federation without findings. `is_complete` tells whether everything was read.
pub(crate) fn all_clear(report: &StatusReport, is_complete: bool) -> Vec<Note> {
    let mut servers = "Every datacenter responds and has a leader.".to_owned();
    if is_complete {
        servers.push_str(
            " No server reports a problem with its disk, its certificate or replication.",
        );
    }
    let mut facts = vec![Note::new("Servers", servers)];
    if report.has_all_lookups() {
        facts.extend([
            Note::new("Services", checked_services(report)),
            Note::new("Traffic now", traffic(report)),
        ]);
    }

    // Datacenters may each be their own primary on purpose.
    if let Some(text) = disputed_primary(&report.status) {
        facts.push(Note::new("Primary", text));
    }
    facts
}

/// Says which datacenters are configured for another primary, if any.
pub fn disputed_primary(status: &FederationStatus) -> Option<String> {
    let primary = status.primary.as_ref().filter(|primary| !primary.disputed_by.is_empty())?;
    let others = name_or_count(primary.disputed_by.iter().map(String::as_str), "datacenter");
    Some(format!(
        "The policies and ACLs of {} do not apply in {others}, where another primary_datacenter is configured.",
        primary.datacenter
    ))
}

fn checked_services(report: &StatusReport) -> String {
    let has_unhealthy =
        |lookup: &&LookupReport| lookup.caller.answers.shortages.iter().any(|it| it.unhealthy > 0);
    let changing = name_or_count(
        report.lookups.iter().filter(has_unhealthy).map(|it| &*it.service),
        "service",
    );
    let mut text = "Every caller finds its service. No instance is missing or unconfirmed, and no proxy or path check reports failures.".to_owned();
    if !changing.is_empty() {
        text.push_str(&format!(
            " Some instances of {changing} do not pass, but are starting or have been replaced."
        ));
    }
    text
}

fn traffic(report: &StatusReport) -> String {
    let remote = report
        .lookups
        .iter()
        .filter(|it| it.asked && it.caller.outcome == LookupOutcome::Elsewhere);
    let names = distinct(remote.map(|lookup| &*lookup.service));
    // The report only has a sample of these lookups, so their number is unknown.
    let services = match &*Vec::from_iter(names.iter().map(String::as_str)) {
        [] => return "Every datacenter answers its own callers.".to_owned(),
        [first, second, _, _, ..] => enumerate(&[first, second, "other services"]),
        all => enumerate(all),
    };
    format!("Policies send lookups of {services} to remote datacenters.")
}

pub(crate) fn backups(report: &StatusReport) -> Note {
    let members =
        report.status.datacenters.iter().filter(|dc| *dc.effective_health() != Health::Left);
    let ages = members.map(|dc| format!("{}: {}", dc.name, backup_age(report, &dc.name)));
    Note::new("Last backups", Vec::from_iter(ages).join(", "))
}

/// Says when a snapshot of a datacenter was last saved.
pub fn backup_age(report: &StatusReport, dc: &str) -> String {
    let age = report
        .backups_ms
        .get(dc)
        .map(|saved| Duration::from_millis(report.time_ms.saturating_sub(*saved)));
    match age {
        _ if report.failing_backups.iter().any(|failing| failing == dc) => {
            "unknown, because a snapshot agent fails".to_owned()
        }
        None => "none known".to_owned(),
        Some(age) if age < RECENT_BACKUP => "less than 2 h ago".to_owned(),
        Some(age) => format!("{} ago", format_age(age)),
    }
}

/// Tells whether the readiness can be asked for. Without a leader, the request would wait for one.
pub fn has_readiness(status: &FederationStatus) -> bool {
    status.datacenters.len() > 1 && status.has_local_leader()
}

/// Leaves out the datacenters that cannot be lost any more.
pub fn retain_present(status: &FederationStatus, reports: &mut Vec<ReadinessReport>) {
    reports.retain(|dc| {
        !matches!(status.health(dc.datacenter.as_str()).known(), Some(Health::Lost | Health::Left))
    });
}

/// Says in a sentence which losses the federation is not ready for; `None` if it is ready for all. `Err` has the reason
/// why the readiness is unknown.
pub fn next_failure(reports: Result<&[ReadinessReport], &str>) -> Option<Note> {
    let text = match reports {
        Ok(reports) => {
            let worst = reports.iter().map(|dc| dc.ready).min()?;
            let affected = Vec::from_iter(reports.iter().filter(|dc| dc.ready == worst));
            let listed =
                name_or_count(affected.iter().map(|dc| dc.datacenter.as_str()), "datacenter");
            let names = if affected.len() > 1 { format!("any one of {listed}") } else { listed };
            match worst {
                Readiness::No => format!("The federation is not ready to lose {names}."),
                Readiness::Unknown => {
                    format!("It is unknown whether the federation is ready to lose {names}.")
                }
                Readiness::Yes => return None,
            }
        }
        Err(reason) => sentence(&format!("the readiness is unknown: {reason}")),
    };
    Some(Note::new("Next failure", text))
}
