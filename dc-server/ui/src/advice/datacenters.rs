//! Advice for datacenters that are lost or degraded.

use std::{collections::BTreeMap, time::Duration};

use answers::{
    drain::DrainStatus,
    forecast::LookupOutcome,
    status::{DatacenterStatus, FederationStatus, Health},
};
use maud::{Markup, html};

use super::{Advice, Severity, links, servers, traffic_from, witnesses};
use crate::{
    situation::Situation,
    status::is_reachable,
    wording::{enumerate, name_or_count, shell_word},
};

/// Datacenters with the same problem that are described without a click.
const DESCRIBED_MAX: usize = 2;

/// How long the primary datacenter must be lost before a promotion is suggested. Most shorter losses are restarts or failed links,
/// and a promotion would then create a second primary.
const PROMOTION_DELAY: Duration = Duration::from_secs(5 * 60);

/// The most urgent first.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Problem {
    /// All other datacenters are lost.
    Isolated,
    Lost,
    /// It rejects the datacenter of this agent, which was removed or has the name of another cluster.
    Rejecting,
    /// Unreachable, because one side rejects the certificate of the other.
    Certificate,
    /// Lost, but other datacenters reach it.
    NoDirectPath,
    OneWay,
    Leaderless,
    /// Some local servers reach a server that others do not reach.
    Disputed,
    /// Still `partial`, although no server is down any more.
    Recovering,
    /// A site has half of the voters or more.
    Sites,
    Lossy,
    Slow,
    Lagging,
    Unseen,
    /// Lost after it was drained.
    SwitchedOff,
    /// Of a later version.
    Other,
}

/// Returns one entry for each kind of problem.
pub(super) fn advise(situation: &Situation<'_>) -> Vec<Advice> {
    let status = situation.status;
    let mut problems = BTreeMap::<Problem, Vec<&DatacenterStatus>>::new();
    for dc in &status.datacenters {
        let found = match problem(status, dc) {
            Some(Problem::Lost) if is_switched_off(situation, &dc.name) => {
                Some(Problem::SwitchedOff)
            }
            // The advice about storage names the cause.
            Some(Problem::Leaderless) if situation.raft_failures(&dc.name).next().is_some() => None,
            // The advice about servers names those that are still down.
            Some(Problem::Recovering) if !situation.removed_servers(dc).is_empty() => None,
            found => found,
        };
        for problem in found.into_iter().chain(dc.site_problem.as_ref().map(|_| Problem::Sites)) {
            problems.entry(problem).or_default().push(dc);
        }
    }
    let advice = problems.iter().map(|(problem, all)| describe(situation, *problem, all));
    let failed = status.datacenters.iter().filter_map(|dc| servers::advise(situation, dc));
    let membership = missing_primary(status).or_else(|| failed_join(status));
    advice.chain(failed).chain(membership).chain(links::advise(situation)).collect()
}

fn missing_primary(status: &FederationStatus) -> Option<Advice> {
    let primary = status.missing_primary()?;
    let failures = status.describe_failed_joins();
    let title = if failures.is_empty() {
        "The federation has no primary datacenter".to_owned()
    } else {
        format!("{} cannot join the primary datacenter {primary}", status.datacenter)
    };
    Some(Advice {
        severity: Severity::Critical,
        services: Vec::new(),
        title,
        evidence: html! {
            @for failure in &failures { p { (failure) } }
            @if failures.is_empty() { p { (primary) " is the primary datacenter, but it was removed, has left, or has not joined." } }
        },
        affected: html! {
            p { "Nobody in " (status.datacenter) " can revoke a token, or change other ACLs and configuration entries." }
            p { "Requests to " (primary) " fail, and lookups cannot fail over to " (primary) "." }
        },
        traffic: html! { "No lookups have moved because of this." },
        action: html! {
            @if let Some(warning) = status.promotion_warning() { b { (warning) } " " (diagnose_join(status)) }
            @else { b { "First check whether " (primary) " will rejoin." } }
            p {
                "Only if " (primary) " is permanently lost, promote another datacenter. For " (status.datacenter) ", run "
                code { "causeway federation promote -force " (status.datacenter) } "."
            }
        },
    })
}

/// Returns the advice for a datacenter that is its own primary, and has not found the other datacenters.
fn failed_join(status: &FederationStatus) -> Option<Advice> {
    let failures = status.describe_failed_joins();
    if failures.is_empty() {
        return None;
    }
    Some(Advice {
        severity: Severity::Warning,
        services: Vec::new(),
        title: format!("{} has not joined another datacenter", status.datacenter),
        evidence: html! { @for failure in &failures { p { (failure) } } },
        affected: html! { "Requests to other datacenters fail, and lookups cannot fail over." },
        traffic: html! { "No lookups have moved because of this." },
        action: html! {
            b { "Repair the WAN join, or remove outdated addresses from " code { "retry_join_wan" } "." } " " (diagnose_join(status))
        },
    })
}

fn diagnose_join(status: &FederationStatus) -> Markup {
    let address = status.failed_joins.first().map_or("ADDRESS", |join| &join.address);
    html! { code { "causeway federation diagnose " (shell_word(address)) } " tests the path to a server and its certificate." }
}

/// Tells whether a datacenter was lost after the last step of its drain. The advice for the loss then covers the drain.
pub(super) fn is_switched_off(situation: &Situation<'_>, name: &str) -> bool {
    let status = situation.status;
    let dc = status.datacenters.iter().find(|dc| dc.name == name);
    dc.and_then(|dc| problem(status, dc)) == Some(Problem::Lost)
        && situation.drain(name).is_some_and(DrainStatus::permits_shutdown)
}

fn describe(
    situation: &Situation<'_>,
    problem: Problem,
    datacenters: &[&DatacenterStatus],
) -> Advice {
    let status = situation.status;
    let is_lost = match problem {
        Problem::Isolated | Problem::Lost | Problem::SwitchedOff => true,
        Problem::Certificate => datacenters.iter().all(|dc| dc.health == Health::Lost),
        _ => false,
    };
    let unmirrored = datacenters.iter().filter(|dc| is_lost && dc.mirror_age_seconds.is_none());
    let unmirrored = name_or_count(unmirrored.map(|dc| &*dc.name), "datacenter");
    // Only services without instances outside of the lost datacenters have no callers.
    let gone = situation.report.services.iter().filter(|service| {
        is_lost && service.outcome == LookupOutcome::Nowhere && service.callers.is_empty()
    });
    let gone = name_or_count(gone.map(|service| &*service.service), "service");
    let severity = match problem {
        Problem::Isolated
        | Problem::Lost
        | Problem::Rejecting
        | Problem::Certificate
        | Problem::Leaderless
        | Problem::Unseen => Severity::Critical,
        Problem::SwitchedOff
            if gone.is_empty() && unmirrored.is_empty() && !situation.is_filtered =>
        {
            Severity::Planned
        }
        Problem::NoDirectPath
        | Problem::OneWay
        | Problem::Disputed
        | Problem::Recovering
        | Problem::Sites
        | Problem::Lossy
        | Problem::Slow
        | Problem::Lagging
        | Problem::SwitchedOff
        | Problem::Other => Severity::Warning,
    };
    Advice {
        severity,
        services: Vec::new(),
        title: title(status, problem, datacenters),
        evidence: evidence(situation, problem, datacenters),
        affected: html! {
            @if !gone.is_empty() { p { b { "All callers of " (gone) ":" } " no reachable datacenter has an instance." } }
            @if !unmirrored.is_empty() {
                p {
                    b { "The services of " (unmirrored) " are unknown here," } " because " (status.server) " has no mirror of them. "
                    "Services that ran only there may be missing. Look at the status in another datacenter."
                }
            }
            p { (effect(status, problem, datacenters)) }
        },
        traffic: html! {
            (traffic_from(situation, &Vec::from_iter(datacenters.iter().map(|dc| &*dc.name))))
            @if is_lost { p { "This leaves out the callers inside " (names(datacenters)) ", whose lookups are unknown." } }
        },
        action: html! {
            (action(situation, problem, datacenters))
            @if !gone.is_empty() { p { "To restore " (gone) " sooner, start instances in another datacenter. Lookups need a failover policy to find them." } }
        },
    }
}

fn evidence(
    situation: &Situation<'_>,
    problem: Problem,
    datacenters: &[&DatacenterStatus],
) -> Markup {
    // For a datacenter that is simply gone, each witness only says that nothing arrives.
    let is_gone = [Problem::Isolated, Problem::Lost, Problem::NoDirectPath, Problem::SwitchedOff]
        .contains(&problem);
    let inline = if is_gone { 0 } else { DESCRIBED_MAX };
    html! {
        @if problem == Problem::Sites {
            @for dc in datacenters { p { (dc.name) ": " (dc.site_problem.as_deref().unwrap_or_default()) "." } }
        } @else {
            @for dc in datacenters.iter().take(DESCRIBED_MAX) { (witnesses::describe(situation, dc)) }
            @for dc in datacenters.iter().take(inline) { (witnesses::evidence(situation, dc)) }
            @if datacenters.len() > inline {
                details { summary { "Evidence" } @for dc in &datacenters[inline..] { (witnesses::evidence(situation, dc)) } }
            }
        }
    }
}

fn problem(status: &FederationStatus, dc: &DatacenterStatus) -> Option<Problem> {
    Some(match dc.effective_health().known() {
        Some(Health::Healthy | Health::Left) => return None,
        Some(Health::Lost | Health::OneWay) if dc.has_certificate_error() => Problem::Certificate,
        Some(Health::Lost) if is_isolated(status) => Problem::Isolated,
        Some(Health::Lost) if !reached_by(status, dc).is_empty() => Problem::NoDirectPath,
        Some(Health::Lost) => Problem::Lost,
        Some(Health::Rejecting) => Problem::Rejecting,
        Some(Health::OneWay) => Problem::OneWay,
        Some(Health::Leaderless) => Problem::Leaderless,
        // Failed servers have their own advice.
        Some(Health::Partial) if dc.failed_servers().next().is_some() => return None,
        Some(Health::Partial) if has_failed_path(dc) => Problem::Disputed,
        Some(Health::Partial) => Problem::Recovering,
        Some(Health::Lossy) => Problem::Lossy,
        Some(Health::Slow) => Problem::Slow,
        Some(Health::Lagging) => Problem::Lagging,
        Some(Health::Unseen) => Problem::Unseen,
        Some(Health::Unknown) | None => Problem::Other,
    })
}

fn has_failed_path(dc: &DatacenterStatus) -> bool {
    let mut observers = dc.present_servers().flat_map(|server| &server.watched_by);
    observers.any(|observer| observer.path == "down")
}

/// With a single other datacenter, nobody can tell which of the two has failed.
fn is_isolated(status: &FederationStatus) -> bool {
    let others =
        || status.datacenters.iter().filter(|dc| !dc.own && *dc.effective_health() != Health::Left);
    others().count() > 1 && others().all(|dc| *dc.effective_health() == Health::Lost)
}

fn reached_by<'a>(status: &'a FederationStatus, dc: &'a DatacenterStatus) -> Vec<&'a str> {
    let reports = status.reports_of_others(&dc.name);
    reports.filter(|(_, cell)| is_reachable(&cell.health)).map(|(from, _)| from).collect()
}

fn title(status: &FederationStatus, problem: Problem, datacenters: &[&DatacenterStatus]) -> String {
    let own = &status.datacenter;
    let names = names(datacenters);
    let one = datacenters.len() == 1;
    let (is, has) = if one { ("is", "has") } else { ("are", "have") };
    match (problem, datacenters) {
        (Problem::Isolated, _) => format!("{own} reaches no other datacenter"),
        (Problem::Lost, _) => format!("{names} {is} lost"),
        (Problem::SwitchedOff, _) => format!("{names} {is} unreachable after a drain"),
        (Problem::Rejecting, _) => {
            format!("{names} {} {own}", if one { "rejects" } else { "reject" })
        }
        (Problem::Certificate, _) => {
            format!("{own} cannot reach {names}: a certificate is rejected")
        }
        (Problem::NoDirectPath, [dc]) => {
            format!("{own} cannot reach {names}, but {} can", enumerate(&reached_by(status, dc)))
        }
        (Problem::NoDirectPath, _) => format!("{own} cannot reach {names}, but others can"),
        (Problem::OneWay, _) => format!("{own} cannot reach {names}, although packets arrive"),
        (Problem::Leaderless, _) => format!("{names} {has} no leader"),
        (Problem::Disputed, _) => {
            format!("Some servers of {own} cannot reach all servers of {names}")
        }
        (Problem::Recovering, _) => format!("{names} {is} recovering from a server failure"),
        (Problem::Sites, _) => format!("{names} would not survive the loss of every site"),
        (Problem::Lossy, _) => format!("Packets to {names} get lost"),
        (Problem::Slow, _) => format!("Packets to {names} take far longer than usual"),
        (Problem::Lagging, _) => format!("{own} has outdated data of {names}"),
        (Problem::Unseen, _) => {
            format!("{names} {} never reached", if one { "was" } else { "were" })
        }
        (Problem::Other, [dc]) => format!("{names} is {}", dc.effective_health()),
        (Problem::Other, _) => format!("{names} have problems"),
    }
}

fn effect(
    status: &FederationStatus,
    problem: Problem,
    datacenters: &[&DatacenterStatus],
) -> Markup {
    let names = names(datacenters);
    match problem {
        Problem::Isolated => html! {
            "Services of " (status.datacenter) " continue to work. Requests to other datacenters fail; DNS and \
             stale reads return their last known state."
        },
        Problem::Lost | Problem::SwitchedOff => html! {
            "Requests that name " (names) " fail, or get its last known state. What happens to applications inside " (names) " is unknown."
            @if problem == Problem::Lost && status.datacenters.len() == 2 {
                " No third datacenter can confirm the loss: if only the link has failed, " (names) " continues to run."
            }
        },
        Problem::Certificate | Problem::NoDirectPath | Problem::OneWay => html! {
            "Requests to " (names) " go through other datacenters if these reach it. Otherwise they fail."
        },
        Problem::Leaderless => html! {
            "Writes in " (names) " fail. DNS and stale reads work."
            @for dc in datacenters { (leaderless_primary(status, dc)) }
        },
        Problem::Disputed => html! { "Nobody yet: the remaining servers answer all requests." },
        Problem::Recovering => html! { "Nobody." },
        Problem::Sites => {
            html! { "Nobody yet. If the largest site is lost, writes and locks stop, and the latest writes may be gone." }
        }
        Problem::Lossy | Problem::Slow => {
            html! { "Requests to " (names) " take longer, and some may fail." }
        }
        Problem::Lagging => {
            html! { "Lookups that fail over to " (names) " may return instances that no longer exist." }
        }
        Problem::Rejecting | Problem::Unseen => html! { "Requests to " (names) " fail." },
        Problem::Other => html! { "Requests to " (names) " may fail." },
    }
}

/// Returns a further sentence about a datacenter without a leader if other datacenters depend on it as their primary.
pub(super) fn leaderless_primary(status: &FederationStatus, dc: &DatacenterStatus) -> Markup {
    let is_primary = status.primary.as_ref().is_some_and(|primary| primary.datacenter == dc.name);
    html! {
        @if is_primary && status.datacenters.len() > 1 {
            " " (dc.name) " is the primary datacenter, so no datacenter can change global ACLs or configuration entries."
        }
    }
}

/// Begins with the most important step.
fn action(
    situation: &Situation<'_>,
    problem: Problem,
    datacenters: &[&DatacenterStatus],
) -> Markup {
    let status = situation.status;
    let own = &status.datacenter;
    let names = names(datacenters);
    match problem {
        Problem::Isolated => html! {
            b { "Check the connection of " (own) " to the other datacenters (UDP port 8302)." }
            " They have probably not all failed at once."
        },
        Problem::Lost => lost(situation, datacenters),
        Problem::SwitchedOff => html! {
            b { "If you switched " (names) " off, finish the maintenance." } " Then start " (names) ", and run "
            code { "causeway federation return " (argument(datacenters)) } ". Otherwise check the power and the network."
        },
        Problem::NoDirectPath | Problem::Disputed => html! {
            b { "Check the network between " (own) " and " (names) " (UDP port 8302)." }
        },
        Problem::Rejecting => html! {
            b { "Read the reason in the evidence." }
            " If " (own) " was removed from the federation by mistake, run "
            code { "causeway federation remove -undo " (own) } " in another datacenter."
        },
        Problem::Certificate => html! {
            b { "Replace the rejected certificate, or let all servers trust its CA." }
            " " code { "causeway federation diagnose" } " tests the certificates of all servers."
        },
        Problem::OneWay => html! {
            b { "Check firewalls and routes from " (own) " to " (names) " (UDP port 8302)." }
        },
        Problem::Leaderless if failed_servers(datacenters).is_empty() => html! {
            b { "Check the network between the servers of " (names) " (UDP port 8300), and read their logs." }
            " No server is known to be down. A new datacenter also waits until " code { "bootstrap_expect" } " servers have joined."
        },
        Problem::Leaderless => html! {
            b { "Start the failed servers" (failed_servers(datacenters)) "." }
            " More than half of the voters must run; read replicas do not count. Only if their disks are gone, recover the remaining servers with "
            code { "peers.json" } ". That can lose the latest writes, so first read “Majority permanently lost” in \
             docs/operate/servers.md. New servers with empty disks cannot be recovered: if all old ones are gone, see “Rebuild a lost \
             datacenter” in docs/failover/lost-datacenter.md."
        },
        Problem::Recovering => html! { b { "Wait a few seconds." } " No server is down now." },
        Problem::Sites => html! {
            b { "Give every site fewer than half of the voters." }
        },
        Problem::Lossy | Problem::Slow => {
            html! { b { "Check the network between " (own) " and " (names) "." } }
        }
        Problem::Lagging => html! {
            b { "Check the bandwidth between " (own) " and " (names) "." }
            " If it is too low for the mirrored keys, remove prefixes from " code { "federation.mirror_kv" } "."
        },
        Problem::Unseen => html! {
            b { "Check the addresses that the servers of " (names) " advertise, firewalls (UDP port 8302) and certificates." }
        },
        Problem::Other => html! { b { "Check the servers and the network of " (names) "." } },
    }
}

fn lost(situation: &Situation<'_>, datacenters: &[&DatacenterStatus]) -> Markup {
    let status = situation.status;
    let primary = status.primary.as_ref().map(|primary| &primary.datacenter);
    let primary = datacenters.iter().find(|dc| Some(&dc.name) == primary);
    let is_recent = |dc: &&&DatacenterStatus| {
        situation.since(dc).is_none_or(|(time, _)| time < PROMOTION_DELAY)
    };
    let name = argument(datacenters);
    html! {
        b {
            "Check the power and the network of " (names(datacenters))
            @if status.datacenters.len() == 2 { ", and the connection of " (status.datacenter) " to it" }
            "."
        }
        @if let Some(primary) = primary.filter(is_recent) {
            " " (primary.name) " is the primary datacenter, so changes of ACLs and configuration entries have to wait. Failover does not need it."
        } @else {
            @if let Some(primary) = primary {
                " " (primary.name) " is the primary datacenter: to change ACLs and configuration entries now, run "
                code { "causeway federation promote " (status.datacenter) } "."
            }
            " If it will not come back, " @if primary.is_some() { "promote first, and then " }
            "run " code { "causeway federation remove " (name) } "."
        }
    }
}

/// Returns the datacenter for a command, or a placeholder if there are several.
fn argument<'a>(datacenters: &[&'a DatacenterStatus]) -> &'a str {
    if let [dc] = datacenters { &dc.name } else { "DATACENTER" }
}

/// Returns the names after a colon; nothing if there are none.
fn failed_servers(datacenters: &[&DatacenterStatus]) -> String {
    let servers = datacenters.iter().flat_map(|dc| dc.failed_servers());
    let servers: Vec<&str> = servers.map(|server| server.name.as_str()).collect();
    if servers.is_empty() { String::new() } else { format!(": {}", servers.join(", ")) }
}

fn names(datacenters: &[&DatacenterStatus]) -> String {
    name_or_count(datacenters.iter().map(|dc| &*dc.name), "datacenter")
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    fn datacenter(name: &str, health: &str) -> Value {
        json!({
            "Name": name, "Own": name == "dc1", "Health": health, "HeldSeconds": 74.0, "Evidence": "1 of 2 servers down",
            "Servers": [
                { "Name": format!("{name}-a"), "Status": "alive", "Path": "up" },
                { "Name": format!("{name}-b"), "Status": "failed", "Path": if health == "healthy" { "up" } else { "down" } },
            ]
        })
    }

    /// `dc1` sees the others like this; `matrix` has what they report about each other.
    fn status(others: &[(&str, &str)], matrix: &Value) -> FederationStatus {
        let datacenters = others.iter().map(|(name, health)| datacenter(name, health));
        let datacenters: Vec<Value> =
            std::iter::once(datacenter("dc1", "healthy")).chain(datacenters).collect();
        serde_json::from_value(json!({
            "Datacenter": "dc1", "Server": "dc1-a", "Primary": { "Datacenter": "dc2" },
            "Datacenters": datacenters, "Matrix": matrix,
        }))
        .unwrap()
    }

    fn advise(status: &FederationStatus, drains: &[DrainStatus]) -> Vec<Advice> {
        super::advise(&Situation {
            status,
            report: Default::default(),
            is_report_complete: true,
            is_filtered: false,
            drains: drains.to_vec(),
            errors: Default::default(),
            timeline: Default::default(),
            servers: Vec::new(),
            missing: Vec::new(),
        })
    }

    fn titles(status: &FederationStatus) -> Vec<String> {
        advise(status, &[]).into_iter().map(|advice| advice.title).collect()
    }

    #[test]
    fn healthy_and_left_datacenters_need_no_advice() {
        assert!(
            advise(&status(&[("dc2", "healthy"), ("dc3", "left")], &json!([])), &[]).is_empty()
        );
        let lost = status(&[("dc2", "lost"), ("dc3", "healthy")], &json!([]));
        let drain =
            |share| DrainStatus { datacenter: "dc2".to_owned(), share, ..DrainStatus::default() };
        assert_eq!(advise(&lost, &[drain(100)])[0].title, "dc2 is unreachable after a drain");
        assert_eq!(advise(&lost, &[drain(50)])[0].title, "dc2 is lost");
    }

    #[test]
    fn a_missing_primary_calls_for_a_promotion() {
        let status = status(&[("dc3", "healthy")], &json!([]));
        let [advice] = &advise(&status, &[])[..] else { panic!("one piece of advice") };
        assert_eq!(advice.severity, Severity::Critical);
        assert!(advice.action.0.contains("promote -force dc1"), "{}", advice.action.0);
    }

    #[test]
    fn a_primary_without_a_leader_affects_all_datacenters() {
        let leaderless =
            |name: &str| advise(&status(&[(name, "leaderless")], &json!([])), &[]).remove(0);
        let primary = leaderless("dc2");
        assert!(primary.affected.0.contains("global ACLs"), "{primary:?}");
        assert!(primary.action.0.contains("can lose the latest writes"), "{primary:?}");
        assert!(!leaderless("dc3").affected.0.contains("global ACLs"));
    }

    #[test]
    fn every_problem_has_an_effect_and_an_action() {
        for health in [
            "lost",
            "rejecting",
            "partial",
            "lossy",
            "slow",
            "lagging",
            "leaderless",
            "one-way",
            "unseen",
            "new-problem",
        ] {
            let status = status(&[("dc2", health)], &json!([]));
            let [advice] = &advise(&status, &[])[..] else { panic!("{health}") };
            assert!(advice.title.contains("dc2"), "{}", advice.title);
            assert!(!advice.affected.0.is_empty() && !advice.action.0.is_empty());
            if health == "partial" {
                assert!(advice.action.0.contains("servers: dc2-b."), "{}", advice.action.0);
            }
        }
    }

    #[test]
    fn a_promotion_is_only_suggested_after_some_minutes() {
        let mut status = status(&[("dc2", "lost")], &json!([]));
        assert!(!advise(&status, &[])[0].action.0.contains("promote"));
        status.datacenters[1].held_seconds = Some(PROMOTION_DELAY.as_secs_f64());
        assert!(advise(&status, &[])[0].action.0.contains("promote dc1"));
    }

    #[test]
    fn a_degraded_link_is_a_problem_if_only_the_other_side_sees_it() {
        for (about, health) in [("dc2", "lossy"), ("dc2", "new-problem"), ("dc1", "lagging")] {
            let matrix = json!([{ "From": "dc3", "Current": true, "To": [{ "Datacenter": about, "Health": health }] }]);
            let status = status(&[("dc2", "healthy"), ("dc3", "healthy")], &matrix);
            assert_eq!(titles(&status), [format!("dc3 sees {about} as {health}")]);
        }
    }

    #[test]
    fn datacenters_with_the_same_problem_share_their_advice() {
        let healthy = ("dc9", "healthy");
        let lost = ["dc2", "dc3", "dc4", "dc5"].map(|name| (name, "lost"));
        let titles = |others: &[(&str, &str)]| titles(&status(others, &json!([])));
        assert_eq!(titles(&[lost[0], lost[1], healthy]), ["dc2 and dc3 are lost"]);
        assert_eq!(titles(&[&lost[..], &[healthy]].concat()), ["4 datacenters are lost"]);
        assert_eq!(titles(&[("dc2", "leaderless"), lost[1]]), ["dc3 is lost", "dc2 has no leader"]);
    }

    #[test]
    fn a_failed_network_is_told_from_a_failed_datacenter() {
        assert_eq!(
            titles(&status(&[("dc2", "lost"), ("dc3", "lost")], &json!([]))),
            ["dc1 reaches no other datacenter"]
        );
        let matrix = |current: bool| json!([{ "From": "dc3", "Current": current, "To": [{ "Datacenter": "dc2", "Health": "healthy" }] }]);
        let others = [("dc2", "lost"), ("dc3", "healthy")];
        assert_eq!(titles(&status(&others, &matrix(true))), ["dc1 cannot reach dc2, but dc3 can"]);
        assert_eq!(titles(&status(&others, &matrix(false))), ["dc2 is lost"]);
    }

    #[test]
    fn a_failed_link_between_two_other_datacenters_is_a_problem() {
        let matrix = json!([{ "From": "dc3", "Current": true, "To": [{ "Datacenter": "dc2", "Health": "lost" }] }]);
        let status = status(&[("dc2", "healthy"), ("dc3", "healthy")], &matrix);
        assert_eq!(titles(&status), ["The link between dc2 and dc3 has failed"]);
    }

    #[test]
    fn a_datacenter_that_is_just_stopping_or_returning_has_no_failed_link() {
        let matrix = json!([{ "From": "dc3", "Current": true, "To": [{ "Datacenter": "dc2", "Health": "lost" }] }]);
        let others = [("dc2", "healthy"), ("dc3", "healthy")];

        let mut returning = status(&others, &matrix);
        returning.datacenters[1].held_seconds = Some(2.0);
        assert!(titles(&returning).is_empty());

        let mut stopping = status(&others, &matrix);
        for server in &mut stopping.datacenters[1].servers {
            server.path = "down".to_owned();
        }
        assert!(titles(&stopping).is_empty());
    }

    #[test]
    fn failed_servers_of_the_own_datacenter_are_a_problem() {
        let mut status = status(&[("dc2", "healthy")], &json!([]));
        status.datacenters[0].servers[1].path = "down".to_owned();
        assert_eq!(titles(&status), ["1 of 2 servers of dc1 is down"]);
    }
}
