//! Advice for what each server reports about itself: certificates, disks, replication, settings and rebuilds.

use std::collections::BTreeMap;

use answers::{
    status::Health,
    timeline::{ServerWarning, TimelineSource, WarningKind},
};
use api::rpc::rebuild::AcceptableWarning;
use maud::{Markup, html};

use super::{Advice, Severity, count_shown};
use crate::{
    situation::Situation,
    wording::{count, name_or_count, shell_word},
};

/// A warning, and the server that has sent it.
type Report<'a> = (&'a TimelineSource, &'a ServerWarning);

/// Returns one entry for each kind of warning.
pub(super) fn advise(situation: &Situation<'_>) -> Vec<Advice> {
    let mut kinds = BTreeMap::<Option<WarningKind>, Vec<Report<'_>>>::new();
    for server in &situation.timeline.servers {
        for warning in &server.warnings {
            let kind = warning.kind.known();
            if needs_advice(situation, server, kind) {
                kinds.entry(kind).or_default().push((server, warning));
            }
        }
    }
    kinds.iter().map(|(kind, reports)| describe(*kind, reports)).collect()
}

/// Returns false for a warning without an effect, or whose cause has its own advice.
fn needs_advice(
    situation: &Situation<'_>,
    server: &TimelineSource,
    kind: Option<WarningKind>,
) -> bool {
    let status = situation.status;
    match kind {
        Some(WarningKind::DiskLow) => !server.disk_full,
        Some(WarningKind::StalledServer) => {
            situation.raft_failures(&server.datacenter).next().is_none()
        }
        Some(WarningKind::ReplicationFails) => {
            let primary = status.primary.as_ref();
            primary.is_none_or(|primary| *status.health(&primary.datacenter) == Health::Healthy)
        }
        Some(WarningKind::NoMirrors) => {
            let mut callers = situation.lookups().map(|lookups| lookups.caller);
            status.datacenters.len() > 1
                && callers
                    .any(|it| it.answers.policy && it.datacenter.as_str() == server.datacenter)
        }
        Some(
            WarningKind::CertificateExpires
            | WarningKind::CertificateRejected
            | WarningKind::Rebuilt
            | WarningKind::AgentsFromOtherCluster
            | WarningKind::TokensMerged,
        )
        | None => true,
    }
}

fn describe(kind: Option<WarningKind>, reports: &[Report<'_>]) -> Advice {
    let names = name_or_count(reports.iter().map(|(server, _)| &*server.datacenter), "datacenter");
    let (title, affected, action) = explain(kind, &names, reports);
    let shown = count_shown(reports.len());
    Advice {
        severity: match kind {
            Some(WarningKind::Rebuilt) => Severity::Critical,
            Some(WarningKind::AgentsFromOtherCluster) => Severity::Planned,
            _ => Severity::Warning,
        },
        services: Vec::new(),
        title,
        evidence: html! {
            @for (server, warning) in reports.iter().take(shown) {
                p { (server.server) " in " (server.datacenter) ": " (warning.text) "." }
            }
            @if reports.len() > shown { p { "and " (count(reports.len() - shown, "more report")) } }
        },
        affected: html! { (affected) },
        traffic: html! { "No lookups have moved because of this." },
        action,
    }
}

/// Returns the title, who is affected, and what to do. `names` are the datacenters of the servers.
fn explain(
    kind: Option<WarningKind>,
    names: &str,
    reports: &[Report<'_>],
) -> (String, &'static str, Markup) {
    match kind {
        Some(WarningKind::CertificateExpires) => (
            format!("Certificates of servers in {names} expire"),
            "From the expiry on, no agent or server can connect to these servers.",
            html! { b { "Renew the certificates." } " That needs no restart: see docs/operate/certificates.md." },
        ),
        Some(WarningKind::CertificateRejected) => (
            format!("Servers of {names} reject the certificate of a node"),
            "The node with that address, which cannot open connections to these servers.",
            html! { b { "Give that node a valid certificate of a trusted CA, or find out who it is." } },
        ),
        Some(WarningKind::DiskLow) => (
            format!("Disks of servers in {names} are almost full"),
            "Nobody yet. A server with a full disk takes no part in Raft.",
            html! { b { "Free disk space on these servers." } " Do not delete their " code { "data_dir" } "." },
        ),
        Some(WarningKind::StalledServer) => (
            format!("A server of {names} makes no progress"),
            "Nobody yet, but the server stores no writes, so its datacenter tolerates fewer failures.",
            html! { b { "Check the disk, the load and the network of that server." } },
        ),
        Some(WarningKind::ReplicationFails) => (
            format!("{names} cannot replicate from the primary datacenter"),
            "Changes of configuration entries or ACLs do not arrive there, including revoked tokens.",
            html! { b { "Fix the reported error." } " The log of the leader has the details." },
        ),
        Some(WarningKind::NoMirrors) => (
            format!("Lookups in {names} cannot fail over"),
            "All callers that these servers answer: without mirrors, failover policies find no remote instance.",
            html! { b { "Remove " code { "federation.mirrors = false" } " from these servers, and restart them." } },
        ),
        Some(WarningKind::Rebuilt) => explain_rebuild(names, reports),
        Some(WarningKind::AgentsFromOtherCluster) => (
            format!("Agents in {names} come from another cluster with the same name"),
            "Probably nobody. These agents are too few to show that the servers have lost data.",
            html! {
                b { "Nothing, if these machines were moved here." } " This notice ends a day after the first start of the servers, or after "
                code { "causeway leave" } " and a restart of these agents. If the servers have lost their disks instead, follow docs/failover/lost-datacenter.md."
            },
        ),
        Some(WarningKind::TokensMerged) => (
            format!(
                "Tokens from another cluster are valid in the federation, as reported by {names}"
            ),
            "All datacenters. A rebuilt primary was bootstrapped again, or a datacenter of an earlier version has joined with its own tokens.",
            html! {
                b { "Check " code { "causeway acl token list" } ", and delete the tokens that must not be valid everywhere." }
                " Then run " (accept(AcceptableWarning::MergedTokens, reports)) "."
            },
        ),
        None => (
            format!("Servers of {names} report a problem"),
            "Unknown: the servers have a newer version than this program.",
            html! { b { "Ask again with the version of the servers." } },
        ),
    }
}

fn explain_rebuild(names: &str, reports: &[Report<'_>]) -> (String, &'static str, Markup) {
    let verb = if reports.len() == 1 { "was rebuilt, and has" } else { "were rebuilt, and have" };
    let restore =
        commands(reports, |dc| format!("causeway snapshot restore -datacenter={dc} FILE"));
    (
        format!("{names} {verb} not been restored"),
        "Applications that use this data, and backup jobs. Requests fail if their answer would say that something does not exist. \
         Revocations that only the lost servers knew are undone, so agents with auto_config can enrol again.",
        html! {
            b { "Restore the last backup:" } " " (restore) ". "
            "If there is none, or if these servers have lost nothing, run " (accept(AcceptableWarning::EmptyState, reports)) ", which keeps the present data. "
            "Check " code { "causeway members" } " and repair missing agents first: after either command, services that have not been registered again count as absent."
        },
    )
}

fn accept(warning: AcceptableWarning, reports: &[Report<'_>]) -> Markup {
    commands(reports, |dc| {
        format!("causeway operator accept -datacenter={dc} {}", warning.as_str())
    })
}

/// Returns a command for the datacenter of each report.
fn commands(reports: &[Report<'_>], command: impl Fn(&str) -> String) -> Markup {
    html! {
        @for (number, (server, _)) in reports.iter().enumerate() {
            @if number > 0 { " and " }
            code { (command(&shell_word(&server.datacenter))) }
        }
    }
}
