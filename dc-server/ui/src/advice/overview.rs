//! The headline, what is said if nothing is wrong, and the advice that concerns no single datacenter or service.

use answers::{
    failure::Failure,
    forecast::{LookupOutcome, ServiceReport},
    status::{FederationStatus, Health},
};
use api::catalog::CONSUL_SERVICE;
use maud::{Markup, html};

use super::{Advice, Medium, Severity};
use crate::{
    api::PageError,
    readiness,
    situation::Situation,
    wording::{count, name_or_count},
};

/// Returns the class and the text of the heading.
pub(crate) fn headline(
    situation: &Situation<'_>,
    most_urgent: Option<&Advice>,
) -> (&'static str, String) {
    let status = situation.status;
    let all = status.datacenters.iter().filter(|dc| *dc.effective_health() != Health::Left).count();
    match most_urgent {
        Some(advice) => (advice.severity.class(), advice.title.clone()),
        None if !situation.is_complete() => {
            ("warning", "The state is only partly known".to_owned())
        }
        None if all == 1 => ("healthy", format!("{} is healthy", status.datacenter)),
        None if all == 2 => ("healthy", "Both datacenters are healthy".to_owned()),
        None => ("healthy", format!("All {all} datacenters are healthy")),
    }
}

/// Returns subjects and what is known about them, for a situation that needs no advice.
pub(crate) fn all_clear(
    medium: Medium<'_>,
    situation: &Situation<'_>,
    reports: &readiness::Reports,
) -> Vec<(&'static str, Markup)> {
    let servers = html! {
        "Every datacenter responds and has a leader."
        @if situation.is_complete() { " No server reports a problem with its disk, its certificate or replication." }
    };
    let mut facts = vec![("Servers", servers)];

    if situation.is_report_complete {
        facts.push(("Services", checked_services(situation)));
        let remote = situation.report.count(LookupOutcome::Elsewhere);
        let traffic = html! {
            @if remote == 0 { "Every datacenter answers its own callers." }
            @else { "Policies send lookups of " (count(remote, "service")) " to remote datacenters." }
        };
        facts.push(("Traffic now", traffic));
    }

    // Datacenters may each be their own primary on purpose.
    if let Some(primary) = situation.status.primary.as_ref().filter(|it| !it.disputed_by.is_empty())
    {
        let others = name_or_count(primary.disputed_by.iter().map(String::as_str), "datacenter");
        let text = html! { "The policies and ACLs of " (primary.datacenter) " do not apply in " (others) ", where another primary is configured." };
        facts.push(("Primary", text));
    }

    if let Some(warning) = readiness::warning(reports) {
        let reasons = match medium {
            Medium::Page(_) => html! { a href="#readiness" { "See the reasons" } },
            Medium::Terminal => {
                html! { "For the reasons, run " code { "causeway federation ready" } }
            }
        };
        facts.push(("Next failure", html! { b { (warning) } " " (reasons) "." }));
    }
    facts
}

/// Says what was checked about the services, and what could not be.
fn checked_services(situation: &Situation<'_>) -> Markup {
    let all = &situation.report.services;
    let services = all.iter().filter(|it| *it.service != *CONSUL_SERVICE).count();
    let has_unhealthy = |service: &&ServiceReport| {
        service.callers.iter().flat_map(|it| &it.answers.shortages).any(|it| it.unhealthy > 0)
    };
    let changing =
        name_or_count(all.iter().filter(has_unhealthy).map(|it| &*it.service), "service");
    html! {
        @if services == 0 { "None is registered." }
        @else {
            "Checked " (count(services, "service")) ": no instance is missing or unconfirmed, and no proxy or path check reports failures."
        }
        @if !changing.is_empty() { " Some instances of " (changing) " do not pass, but are starting or have been replaced." }
    }
}

/// Returns the advice of an agent that cannot get the status from any server.
pub(crate) fn no_status(dc: &str, error: &PageError) -> Advice {
    match error.failure() {
        Failure::UnreplicatedTokens => no_tokens(dc, &error.text),
        Failure::RebuiltWithoutTokens => rebuilt_without_tokens(dc, &error.text),
        Failure::Rebuilt => token_lost(dc, &error.text),
        _ => no_servers(dc, &error.text),
    }
}

fn rebuilt_without_tokens(dc: &str, reason: &str) -> Advice {
    Advice {
        severity: Severity::Critical,
        services: Vec::new(),
        title: format!("{dc} was rebuilt, and has no tokens yet"),
        evidence: html! { p { (reason) "." } p { "Any datacenter with a leader can send them, usually within seconds." } },
        affected: html! { "All applications that use these servers: no token can be checked, so their requests fail." },
        traffic: html! { "Client agents answer lookups from their caches." },
        action: html! {
            b { "Start another datacenter, or repair the WAN." } " The logs of these servers say why a join has failed. "
            "If all other datacenters are lost for good, see “Rebuild a lost datacenter” in docs/failover/lost-datacenter.md."
        },
    }
}

fn token_lost(dc: &str, reason: &str) -> Advice {
    Advice {
        severity: Severity::Critical,
        services: Vec::new(),
        title: format!("{dc} was rebuilt, and does not know this token"),
        evidence: html! { p { (reason) "." } },
        affected: html! { "Applications that use the data or the tokens of the lost servers." },
        traffic: html! { "Client agents answer lookups from their caches." },
        action: html! {
            b { "Restore the last backup with a global token." }
            " In a single datacenter, " code { "causeway acl bootstrap" } " creates one."
        },
    }
}

/// The servers know why they cannot join, but cannot check whether the caller may read that.
fn no_tokens(dc: &str, reason: &str) -> Advice {
    Advice {
        severity: Severity::Critical,
        services: Vec::new(),
        title: format!("The servers of {dc} have no tokens from the primary datacenter"),
        evidence: html! { p { (reason) "." } p { "The usual cause is that the servers cannot join the WAN pool." } },
        affected: html! { "All applications that use these servers: no token can be checked, so their requests fail." },
        traffic: html! { "Lookups cannot fail over from or to these servers." },
        action: html! {
            b { "Search the logs of these servers for " code { "WAN join failed" } ", which names the address and the cause." }
            " Check " code { "retry_join_wan" } ", the certificates and UDP port 8302."
            p { "Do not promote this datacenter while the primary still runs: that would create a second primary." }
        },
    }
}

fn no_servers(dc: &str, reason: &str) -> Advice {
    Advice {
        severity: Severity::Critical,
        services: Vec::new(),
        title: format!("This agent reaches no server of {dc}"),
        evidence: html! { (reason) },
        affected: html! { "Applications that use this agent: their writes fail." },
        traffic: html! {
            "If this agent reaches fallback servers in another datacenter, they answer its lookups, and failover policies still apply. "
            "Otherwise it answers from its cache."
        },
        action: html! {
            b { "Check the servers of " (dc) ", and the network between them and this agent (port 8300)." }
            " An agent in another datacenter can tell whether the whole datacenter is lost."
        },
    }
}

pub(super) fn refused_servers(status: &FederationStatus) -> Option<Advice> {
    if status.refused.is_empty() {
        return None;
    }
    Some(Advice {
        severity: Severity::Warning,
        services: Vec::new(),
        title: "Servers of another cluster are rejected".to_owned(),
        evidence: html! {
            @for server in &status.refused { p { b { (server.name) } " at " (server.address) ": " (server.reason) } }
        },
        affected: html! { "The cluster of these servers, which cannot join the federation." },
        traffic: html! { "No lookups have moved because of this." },
        action: html! { b { "Rename one of the datacenters that have the same name." } },
    })
}
