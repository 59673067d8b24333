//! Findings for agents that are alive, but cannot write to their servers.

use answers::{
    report::StatusReport,
    status::{DatacenterStatus, FailingAgents},
};
use api::catalog::SyncFailureCause;

use crate::{Finding, Step, lookups::traffic_from, wording::count};

/// Returns one finding for each datacenter and cause.
pub(crate) fn find(report: &StatusReport) -> Vec<Finding> {
    let datacenters = report.status.datacenters.iter();
    let groups = datacenters.flat_map(|dc| dc.sync_failures.iter().map(move |group| (dc, group)));
    groups.map(|(dc, agents)| describe(report, dc, agents)).collect()
}

fn describe(report: &StatusReport, dc: &DatacenterStatus, agents: &FailingAgents) -> Finding {
    let (cause, action) = explain(&agents.cause);
    let unnamed = agents.count.saturating_sub(agents.nodes.len());
    let names = match (agents.nodes.join(", "), unnamed) {
        (names, 0) => names,
        (names, _) if names.is_empty() => count(unnamed, "node"),
        (names, _) => format!("{names} and {unnamed} more"),
    };
    let unconfirmed = match agents.unconfirmed_instances {
        0 => String::new(),
        number => {
            format!("Unconfirmed after a failure or removal there: {}. ", count(number, "instance"))
        }
    };

    Finding {
        code: "agents-cannot-report",
        title: format!(
            "{} in {} cannot report to the servers",
            count(agents.count, "agent"),
            dc.name
        ),
        evidence: vec![format!("{names}: {cause}.")],
        affected: vec![format!(
            "{unconfirmed}Working instances keep their lookups, but new and recovered ones get none."
        )],
        traffic: traffic_from(report, &[dc.name.as_str()]),
        action: vec![Step::say(action)],
        ..Finding::default()
    }
}

/// Returns the cause in words, and what to do.
fn explain(cause: &str) -> (&str, &'static str) {
    const READ_LOG: &str = "Read the error in the log of the agent.";
    match SyncFailureCause::from_name(cause) {
        Some(SyncFailureCause::Certificate) => (
            "the agent and its servers reject each other's certificate",
            "Check whether the agent's certificate has expired, and renew it. That needs no restart.",
        ),
        Some(SyncFailureCause::Unreachable) => (
            "gossip works, but no server answers on the server port",
            "Open the server port (8300 by default) for TCP and UDP between the agent and its servers.",
        ),
        Some(SyncFailureCause::Denied) => (
            "the servers deny its writes, because a token is missing, unknown or lacks a permission",
            "Give the agent a valid token. Its log says whether its own token is denied, or the token of a service. \
             If it uses the same token for DNS, the lookups of its callers fail, too.",
        ),
        Some(SyncFailureCause::Failed) => ("the servers answer its writes with an error", READ_LOG),
        None => (cause, READ_LOG),
    }
}
