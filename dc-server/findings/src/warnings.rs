//! Findings for what each server reports about itself: certificates, disks, replication, elections, tables and rebuilds.

use std::collections::BTreeMap;

use answers::{
    report::StatusReport,
    status::Health,
    timeline::{ServerWarning, TimelineSource, WarningKind},
};
use api::rpc::rebuild::AcceptableWarning;

use crate::{
    Finding, State, Step,
    facts::Facts,
    lookups::NONE_MOVED,
    overview::backup_age,
    wording::{distinct, first_lines, name_or_count, shell_word},
};

/// A warning, and the server that has sent it.
type Sent<'a> = (&'a TimelineSource, &'a ServerWarning);

/// The title, who is affected, and what to do.
type Explanation = (String, &'static str, Vec<Step>);

/// Returns one finding for each kind of warning.
pub(crate) fn find(report: &StatusReport) -> Vec<Finding> {
    let mut kinds = BTreeMap::<Option<WarningKind>, Vec<Sent<'_>>>::new();
    for server in report.servers.iter().map(|server| &server.source) {
        for warning in &server.warnings {
            let kind = warning.kind.known();
            if !is_covered(report, server, kind) {
                kinds.entry(kind).or_default().push((server, warning));
            }
        }
    }
    kinds.iter().map(|(kind, warnings)| describe(report, *kind, warnings)).collect()
}

/// Tells whether a warning has no effect, or whether its cause has its own finding.
fn is_covered(report: &StatusReport, server: &TimelineSource, kind: Option<WarningKind>) -> bool {
    let status = &report.status;
    match kind {
        Some(WarningKind::DiskLow) => server.disk_full,
        Some(WarningKind::StalledServer) => !report.raft_failures(&server.datacenter).is_empty(),
        Some(WarningKind::ReplicationFails) => status
            .primary
            .as_ref()
            .is_some_and(|primary| *status.health(&primary.datacenter) != Health::Healthy),
        Some(WarningKind::NoMirrors) => status.datacenters.len() == 1,
        Some(_) | None => false,
    }
}

fn describe(report: &StatusReport, kind: Option<WarningKind>, warnings: &[Sent<'_>]) -> Finding {
    let datacenters = distinct(warnings.iter().map(|(server, _)| &*server.datacenter));
    let names = name_or_count(datacenters.iter().map(String::as_str), "datacenter");
    let (title, affected, action) = match kind {
        Some(WarningKind::Rebuilt) => explain_rebuild(report, &names, &datacenters),
        Some(WarningKind::TokensMerged) => explain_merged_tokens(&names, &datacenters),
        _ => {
            let (title, affected, action) = explain(kind, &names);
            (title, affected, vec![Step::say(action)])
        }
    };
    let evidence = warnings.iter().map(|(server, warning)| {
        format!("{} in {}: {}.", server.server, server.datacenter, warning.text)
    });
    Finding {
        code: kind.map_or("unexplained-warning", WarningKind::as_str),
        state: match kind {
            Some(WarningKind::Rebuilt) => State::Critical,
            Some(WarningKind::AgentsFromOtherCluster) => State::Planned,
            _ => State::Warning,
        },
        title,
        evidence: first_lines(evidence, "report"),
        affected: vec![affected.to_owned()],
        traffic: vec![NONE_MOVED.to_owned()],
        action,
        ..Finding::default()
    }
}

/// Explains the warnings that need no command. `names` are the datacenters of the servers.
fn explain(kind: Option<WarningKind>, names: &str) -> (String, &'static str, &'static str) {
    match kind {
        Some(WarningKind::CertificateExpires) => (
            format!("Certificates of servers in {names} expire"),
            "From the expiry on, no agent or server can connect to these servers.",
            "Renew the certificates. That needs no restart: see docs/operate/certificates.md.",
        ),
        Some(WarningKind::CertificateRejected) => (
            format!("Servers of {names} reject the certificate of a node"),
            "The node with that address, which cannot open connections to these servers.",
            "If you have evicted that machine, switch it off. Otherwise give it a valid certificate of a trusted CA, or find out who it is.",
        ),
        Some(WarningKind::DiskLow) => (
            format!("Disks of servers in {names} are almost full"),
            "Nobody yet. A server with a full disk takes no part in Raft.",
            "Free disk space on these servers. Do not delete their data_dir.",
        ),
        Some(WarningKind::StalledServer) => (
            format!("A server of {names} makes no progress"),
            "Nobody yet, but the server stores no writes, so its datacenter tolerates fewer failures.",
            "Check the disk, the load and the network of that server.",
        ),
        Some(WarningKind::ReplicationFails) => (
            format!("{names} cannot replicate from the primary datacenter"),
            "Changes of configuration entries or ACLs do not arrive there, including revoked tokens.",
            "Fix the reported error. The log of the leader has the details.",
        ),
        Some(WarningKind::NoMirrors) => (
            format!("Lookups in {names} cannot fail over"),
            "All callers that these servers answer: without mirrors, failover policies find no remote instance.",
            "Remove federation.mirrors = false from these servers, and restart them.",
        ),
        Some(WarningKind::AgentsFromOtherCluster) => (
            format!("Agents in {names} come from another cluster with the same name"),
            "Probably nobody. These agents are too few to show that the servers have lost data.",
            "Nothing, if these machines were moved here. This notice ends a day after the first start of the servers, or after \
             these agents have left and restarted. If the servers have lost their disks instead, follow docs/failover/lost-datacenter.md.",
        ),
        Some(WarningKind::FrequentElections) => (
            format!("The leader of {names} changes often"),
            "Everything that writes there, or reads without stale: requests wait during each election.",
            "Check the disks, the load and the network of the servers. If they are slow by design, raise performance.raft_multiplier.",
        ),
        Some(WarningKind::TableFull) => (
            format!("A table of the servers in {names} is full or almost full"),
            "A full table of records rejects writes. A full table about callers drops its oldest entries.",
            "Delete what is no longer needed, or find the program that adds so much: see docs/reference/limits.md.",
        ),
        Some(WarningKind::Rebuilt | WarningKind::TokensMerged) | None => (
            format!("Servers of {names} report a problem"),
            "Unknown: the servers have a newer version than this program.",
            "Ask again with the version of the servers.",
        ),
    }
}

fn explain_merged_tokens(names: &str, datacenters: &[String]) -> Explanation {
    let mut steps = vec![Step::run(
        "Delete the tokens that must not be valid everywhere. To list them, run",
        "causeway acl token list",
    )];
    steps.extend(
        datacenters
            .iter()
            .map(|dc| Step::run("Then run", accept(AcceptableWarning::MergedTokens, dc))),
    );
    (
        format!("Tokens from another cluster are valid in the federation, as reported by {names}"),
        "All datacenters. A rebuilt primary was bootstrapped again, or a datacenter has joined with its own tokens.",
        steps,
    )
}

fn explain_rebuild(report: &StatusReport, names: &str, datacenters: &[String]) -> Explanation {
    let mut steps = Vec::new();
    for dc in datacenters {
        let restore = format!("causeway snapshot restore -datacenter={} FILE", shell_word(dc));
        steps.push(Step::run(
            format!("Restore the last backup of {dc} ({}):", backup_age(report, dc)),
            restore,
        ));
        let text =
            "If there is none, or if these servers have lost nothing, keep the present data with";
        steps.push(Step::run(text, accept(AcceptableWarning::EmptyState, dc)));
    }
    steps.push(Step::run(
        "After either command, services that have not been registered again count as absent. So first repair the agents that are missing from",
        "causeway members",
    ));

    let verb =
        if datacenters.len() == 1 { "was rebuilt, and has" } else { "were rebuilt, and have" };
    (
        format!("{names} {verb} not been restored"),
        "Applications that use this data, and backup jobs. Requests fail if their answer would say that something does not exist. \
         Revocations that only the lost servers knew are undone, so agents with auto_config can enrol again.",
        steps,
    )
}

fn accept(warning: AcceptableWarning, dc: &str) -> String {
    format!("causeway operator accept -datacenter={} {}", shell_word(dc), warning.as_str())
}
