//! Advice for a drain: how far it is, what holds it up, and the command that continues or ends it.

use answers::{
    OpenEnum,
    callers::{CallerList, CallerVerdict, GUIDE},
    drain::DrainStatus,
};
use api::catalog::CONSUL_SERVICE;
use maud::{Markup, html};
use topology::drain::DrainState;

use super::{Advice, LOOKUPS_SHOWN, Severity, traffic_from};
use crate::{
    situation::Situation,
    timeline::format_time,
    wording::{name_or_count, selection, sentence},
};

/// Maximum number of listed callers. `causeway federation drain` lists more.
const CALLERS_SHOWN: usize = 10;

pub(super) fn advise(situation: &Situation<'_>, drain: &DrainStatus) -> Advice {
    let dc = &drain.datacenter;
    let services = match &*drain.services {
        [] => "the services".to_owned(),
        names => name_or_count(names.iter().map(String::as_str), "service"),
    };
    Advice {
        severity: if needs_operator(drain) { Severity::Warning } else { Severity::Planned },
        services: Vec::new(),
        title: title(drain),
        evidence: evidence(drain),
        affected: html! {
            "Callers that use " (services) " in " (dc) ", wherever they run."
            @if drain.share < 100 && drain.state != DrainState::Returning {
                " The first half of a drain moves remote callers, and the second half the callers inside " (dc) "."
            }
            @if let Some(open) = drain.open_connections {
                " Open connections of proxies to " (dc) ": " (open) ". New connections or requests: "
                (format!("{:.1}", drain.rate.unwrap_or_default())) " per second."
            }
        },
        traffic: traffic(situation, drain),
        action: action(drain),
    }
}

fn needs_operator(drain: &DrainStatus) -> bool {
    let is_stuck = match drain.state.known() {
        Some(DrainState::Planned | DrainState::Returning | DrainState::Returned) => false,
        Some(DrainState::Draining) => !drain.remaining.is_empty(),
        Some(DrainState::Drained) => {
            let is_sampled = drain.callers.as_ref().is_some_and(|list| !list.sampling);
            let has_callers = caller_verdict(drain) == Some(CallerVerdict::Seen);
            is_sampled && has_callers && drain.practice.is_none()
        }
        None => true,
    };
    is_stuck || drain.is_paused() || drain.return_waits_for.is_some()
}

/// Also names the lookups and callers that have not left: in a drain, they are the problem.
fn traffic(situation: &Situation<'_>, drain: &DrainStatus) -> Markup {
    let dc = &drain.datacenter;
    let remaining = situation.lookups().filter(|lookups| {
        let is_drained =
            drain.services.is_empty() || drain.services.iter().any(|name| name == lookups.service);
        // The servers of a datacenter are never drained.
        is_drained
            && lookups.service != CONSUL_SERVICE
            && drain.state != DrainState::Returning
            && lookups.caller.answers.uses(dc)
    });
    let remaining = name_or_count(remaining.map(|lookups| lookups.service), "service");
    html! {
        (traffic_from(situation, &[dc]))
        @if !remaining.is_empty() { p { (dc) " still gets lookups of " (remaining) "." } }
        @for (label, text) in drain.callers.iter().flat_map(|list| list.lines(CALLERS_SHOWN)) {
            p { (sentence(&format!("{label}: {text}"))) }
        }
    }
}

fn title(drain: &DrainStatus) -> String {
    let DrainStatus { datacenter: dc, share, .. } = drain;
    let noun = if drain.practice.is_some() { "practice drain" } else { "drain" };
    let drained = match &*drain.services {
        [] => dc.to_string(),
        names => format!("{} in {dc}", name_or_count(names.iter().map(String::as_str), "service")),
    };
    match drain.state {
        _ if drain.is_paused() => format!("The {noun} of {drained} is paused at {share} %"),
        _ if drain.return_waits_for.is_some() => format!("Lookups cannot move back to {dc} yet"),
        OpenEnum::Unknown(ref state) => {
            format!("The {noun} of {drained} is in the unknown state {state}")
        }
        OpenEnum::Known(DrainState::Returning) => format!("Lookups are moving back to {dc}"),
        OpenEnum::Known(DrainState::Drained)
            if caller_verdict(drain) == Some(CallerVerdict::Seen) =>
        {
            format!("The {noun} of {drained} has moved the lookups, but callers remain")
        }
        OpenEnum::Known(DrainState::Drained) => format!("The {noun} of {drained} is complete"),
        _ if *share == 100 => format!("The {noun} of {drained} is not complete yet"),
        _ => format!("The {noun} of {drained} is at {share} %"),
    }
}

fn evidence(drain: &DrainStatus) -> Markup {
    let dc = &drain.datacenter;
    html! {
        p {
            "A drain moves traffic out of " (dc) " on purpose"
            @if !drain.reason.is_empty() { " (“" (drain.reason) "”)" } "."
            @if drain.is_paused() { " Reason at the time of the pause: " b { (drain.paused) } "." }
        }
        @for it in drain.remaining.iter().take(LOOKUPS_SHOWN) {
            p {
                (dc) " still answers lookups of " (it.service) (selection(&it.lookup))
                " from " @if it.callers.as_str() == dc { "its own callers" } @else { (it.callers) } ": " (it.reason) "."
            }
        }
        @if drain.remaining_count > LOOKUPS_SHOWN {
            p { (drain.remaining_count) " lookups remain in total: see " code { "causeway federation drain" } "." }
        }
        @if drain.unconfirmed { p { "Not all datacenters have confirmed the last step." } }
        @for other in &drain.leader_of { p { "The leader of " (other) " is still in the site of " (dc) "." } }
        @if let Some(obstacle) = &drain.return_waits_for {
            p { "Lookups cannot move back: " b { (obstacle) } "." }
        } @else if let Some(end) = drain.expires_ms.filter(|_| drain.state != DrainState::Returning) {
            p.note { "The drain expires at " (format_time(end)) " UTC. Lookups then move back." }
        }
    }
}

fn action(drain: &DrainStatus) -> Markup {
    let dc = &drain.datacenter;
    let end = html! { code { "causeway federation return " (dc) } };
    html! {
        @if drain.is_paused() {
            b { "Keep " (dc) " running, and clear up the reason for the pause." }
            @if drain.paused_by_rule { " The drain then continues by itself." }
            @else { " Then continue with " code { "causeway federation drain -resume " (dc) } "." }
            " To cancel the drain, run " (end) "."
        } @else if drain.return_waits_for.is_some() {
            b { "Start the servers and services of " (dc) " that are missing." } " Lookups then move back by themselves."
        } @else if drain.state == DrainState::Returning {
            b { "Nothing." } " Lookups move back in steps."
        } @else if drain.practice.is_some() {
            b { "Nothing: this is a practice." } " To end it early, run " (end) "."
        } @else if drain.state == DrainState::Drained {
            (maintenance_advice(drain)) " Afterwards, run " (end) "."
        } @else if drain.remaining.iter().any(|lookup| !lookup.accepted) {
            b { "Move or accept the remaining services before the maintenance." }
            " Waiting does not move a service that has nowhere to go: give it a failover policy and instances in another datacenter. "
            "To accept its outage instead, run " code { "causeway federation accept -finding=nowhere:SERVICE -reason=TEXT " (dc) } "."
            " To cancel the drain, run " (end) "."
        } @else {
            b { "Do not begin the maintenance until the drain is complete." } " To cancel the drain, run " (end) "."
        }
    }
}

fn maintenance_advice(drain: &DrainStatus) -> Markup {
    let dc = &drain.datacenter;
    html! {
        @match caller_verdict(drain) {
            Some(CallerVerdict::Seen) => {
                b { "Do not begin the maintenance while callers remain." }
                " Restart the callers that stay, or change their settings (" (GUIDE) "). To accept a caller such as monitoring, run "
                code { "causeway federation accept -finding=caller:SERVICE@NODE -reason=TEXT " (dc) } "."
            }
            Some(CallerVerdict::Sampling) => {
                b { "Do the maintenance once the callers have gone." }
                " To wait for that, run " code { "causeway federation drain -wait -callers " (dc) } "."
            }
            Some(CallerVerdict::NoneSeen) => {
                b { "Do the maintenance." }
                " Agents do not see callers that close each connection at once, so check the access logs first."
            },
            Some(CallerVerdict::Unknown) | None => b { "Do the maintenance once open connections have ended." },
        }
    }
}

fn caller_verdict(drain: &DrainStatus) -> Option<CallerVerdict> {
    drain.callers.as_ref().map(CallerList::verdict)
}
