//! Findings about who belongs to the federation, and which datacenter is its primary.

use answers::{
    report::StatusReport,
    status::{FailedJoin, FederationStatus},
};

use crate::{Finding, State, Step, lookups::NONE_MOVED, wording::shell_word};

pub(crate) fn find(report: &StatusReport) -> impl Iterator<Item = Finding> {
    let status = &report.status;
    let joined = missing_primary(status).or_else(|| failed_join(status));
    let all = [joined, left_behind(report), refused_servers(status)].into_iter().flatten();
    all.map(|finding| Finding { traffic: vec![NONE_MOVED.to_owned()], ..finding })
}

/// Returns `None` while the primary datacenter is a member of the federation.
pub fn missing_primary(status: &FederationStatus) -> Option<Finding> {
    let primary = status.missing_primary()?;
    let own = &status.datacenter;
    let mut evidence = failed_joins(status);
    let mut title = format!("{own} cannot join the primary datacenter {primary}");
    if evidence.is_empty() {
        "The federation has no primary datacenter".clone_into(&mut title);
        evidence.push(format!(
            "{primary} is the primary datacenter, but it was removed, has left, or has not joined."
        ));
    }

    let mut action = if is_primary_unknown(status) {
        let warning = format!(
            "If {primary} still runs, repair the WAN join: a promotion would create a second primary."
        );
        vec![Step::say(warning), diagnose_join(status)]
    } else {
        vec![Step::say(format!("First check whether {primary} will rejoin."))]
    };
    action.push(Step::run(
        format!(
            "Only if {primary} is permanently lost, promote another datacenter. For {own}, run"
        ),
        format!("causeway federation promote -force {own}"),
    ));

    Some(Finding {
        code: "no-primary",
        state: State::Critical,
        title,
        evidence,
        affected: vec![
            format!(
                "Nobody in {own} can revoke a token, or change other ACLs and configuration entries."
            ),
            format!("Requests to {primary} fail, and lookups cannot fail over to {primary}."),
        ],
        action,
        ..Finding::default()
    })
}

/// Returns the finding for a datacenter that is its own primary, and has not found the other datacenters.
fn failed_join(status: &FederationStatus) -> Option<Finding> {
    let evidence = failed_joins(status);
    (!evidence.is_empty()).then(|| Finding {
        code: "join-failed",
        title: format!("{} has not joined another datacenter", status.datacenter),
        evidence,
        affected: vec![
            "Requests to other datacenters fail, and lookups cannot fail over.".to_owned(),
        ],
        action: vec![
            Step::say("Repair the WAN join, or remove outdated addresses from retry_join_wan."),
            diagnose_join(status),
        ],
        ..Finding::default()
    })
}

/// Returns a sentence for each failed join if the server has not found the primary datacenter, or any remote one.
/// Otherwise the addresses are outdated, or belong to failed servers, which the health of their datacenter covers.
fn failed_joins(status: &FederationStatus) -> Vec<String> {
    let is_alone = status.datacenters.iter().all(|dc| dc.own) && status.removed.is_empty();
    if !is_alone && !is_primary_unknown(status) {
        return Vec::new();
    }
    let describe = |FailedJoin { address, reason }: &FailedJoin| {
        format!("{} cannot join the WAN pool through {address}: {reason}", status.server)
    };
    status.failed_joins.iter().map(describe).collect()
}

/// Tells whether the primary datacenter is missing, although the server does not know that it has left or was removed.
fn is_primary_unknown(status: &FederationStatus) -> bool {
    status.missing_primary().is_some_and(|primary| {
        status.removed.iter().all(|dc| dc.name != primary) && status.position(primary).is_none()
    })
}

fn diagnose_join(status: &FederationStatus) -> Step {
    let address = status.failed_joins.first().map_or("ADDRESS", |join| &join.address);
    let command = format!("causeway federation diagnose {}", shell_word(address));
    Step::run("To test the path to a server and its certificate, run", command)
}

fn left_behind(report: &StatusReport) -> Option<Finding> {
    let primary = &report.status.primary.as_ref()?.datacenter;
    // A datacenter that does not answer has its own finding.
    let known = report.left_behind.iter().filter(|item| item.kind != "unknown");
    let evidence = Vec::from_iter(known.map(|item| format!("{}.", item.text)));
    (!evidence.is_empty()).then(|| Finding {
        code: "left-behind",
        title: format!("The promotion of {primary} has left something behind"),
        evidence,
        affected: vec![
            "Users and programs that need these records to log in, or to change ACLs and configuration entries."
                .to_owned(),
        ],
        action: vec![Step::say(
            "Take the steps above. Each item disappears as soon as it is dealt with.",
        )],
        ..Finding::default()
    })
}

fn refused_servers(status: &FederationStatus) -> Option<Finding> {
    let refused =
        status.refused.iter().map(|it| format!("{} at {}: {}", it.name, it.address, it.reason));
    (!status.refused.is_empty()).then(|| Finding {
        code: "servers-refused",
        title: "Servers of another cluster are rejected".to_owned(),
        evidence: refused.collect(),
        affected: vec![
            "The cluster of these servers, which cannot join the federation.".to_owned(),
        ],
        action: vec![Step::say("Rename one of the datacenters that have the same name.")],
        ..Finding::default()
    })
}
