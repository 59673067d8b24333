//! The finding for a drain: how far it is, what holds it up, and the command that continues or ends it.

use answers::{
    OpenEnum,
    callers::{CallerList, CallerVerdict, GUIDE},
    drain::DrainStatus,
    report::StatusReport,
};
use topology::drain::DrainState;

use crate::{
    Finding, State, Step, Topic,
    lookups::traffic_from,
    wording::{count_shown, format_time, name_or_count, selection, sentence},
};

/// Maximum number of listed callers. `causeway federation drain` lists more.
const CALLERS_SHOWN: usize = 10;

pub(crate) fn describe(report: &StatusReport, drain: &DrainStatus) -> Finding {
    let needs_operator = needs_operator(drain);
    Finding {
        code: if needs_operator { "drain-stuck" } else { "drain" },
        state: if needs_operator { State::Warning } else { State::Planned },
        title: title(drain),
        topic: Topic::Drain,
        evidence: evidence(drain),
        affected: affected(drain),
        traffic: traffic(report, drain),
        action: action(drain),
        ..Finding::default()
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

fn evidence(drain: &DrainStatus) -> Vec<String> {
    let dc = &drain.datacenter;
    let reason = if drain.reason.is_empty() { "" } else { &format!(" (“{}”)", drain.reason) };
    let mut paragraphs = vec![format!("A drain moves traffic out of {dc} on purpose{reason}.")];
    if drain.is_paused() {
        paragraphs.push(format!("Reason at the time of the pause: {}.", drain.paused));
    }

    let shown = count_shown(drain.remaining_count.max(drain.remaining.len()));
    for lookup in drain.remaining.iter().take(shown) {
        let callers =
            if lookup.callers.as_str() == dc { "its own callers" } else { lookup.callers.as_str() };
        let lookups = format!("lookups of {}{}", lookup.service, selection(&lookup.lookup));
        paragraphs.push(format!("{dc} still answers {lookups} from {callers}: {}.", lookup.reason));
    }
    if drain.remaining_count > shown {
        paragraphs.push(format!("{} lookups remain in total.", drain.remaining_count));
    }
    if drain.unconfirmed {
        paragraphs.push("Not all datacenters have confirmed the last step.".to_owned());
    }
    paragraphs.extend(
        drain
            .leader_of
            .iter()
            .map(|other| format!("The leader of {other} is still in the site of {dc}.")),
    );

    if let Some(obstacle) = &drain.return_waits_for {
        paragraphs.push(format!("Lookups cannot move back: {obstacle}."));
    } else if let Some(end) = drain.expires_ms.filter(|_| drain.state != DrainState::Returning) {
        paragraphs.push(format!(
            "The drain expires at {} UTC. Lookups then move back.",
            format_time(end)
        ));
    }
    paragraphs
}

fn affected(drain: &DrainStatus) -> Vec<String> {
    let dc = &drain.datacenter;
    let services = match &*drain.services {
        [] => "the services".to_owned(),
        names => name_or_count(names.iter().map(String::as_str), "service"),
    };
    let mut paragraphs = vec![format!("Callers that use {services} in {dc}, wherever they run.")];
    if drain.share < 100 && drain.state != DrainState::Returning {
        paragraphs.push(format!("The first half of a drain moves remote callers, and the second half the callers inside {dc}."));
    }
    if let Some(open) = drain.open_connections {
        let rate = drain.rate.unwrap_or_default();
        paragraphs.push(format!("Open connections of proxies to {dc}: {open}. New connections or requests: {rate:.1} per second."));
    }
    paragraphs
}

/// Also names the lookups and callers that have not left: in a drain, they are the problem.
fn traffic(report: &StatusReport, drain: &DrainStatus) -> Vec<String> {
    let dc = &drain.datacenter;
    let remaining = report.lookups.iter().filter(|lookup| {
        let is_drained = drain.services.is_empty()
            || drain.services.iter().any(|name| **name == *lookup.service);
        lookup.asked
            && is_drained
            && drain.state != DrainState::Returning
            && lookup.caller.answers.uses(dc)
    });
    let remaining = name_or_count(remaining.map(|lookup| &*lookup.service), "service");

    let mut paragraphs = traffic_from(report, &[dc]);
    paragraphs.extend(
        (!remaining.is_empty()).then(|| format!("{dc} still gets lookups of {remaining}.")),
    );
    let callers = drain.callers.iter().flat_map(|list| list.lines(CALLERS_SHOWN));
    paragraphs.extend(callers.map(|(label, text)| sentence(&format!("{label}: {text}"))));
    paragraphs
}

/// Returns what to do about a drain that has not ended.
pub fn action(drain: &DrainStatus) -> Vec<Step> {
    let dc = &drain.datacenter;
    let end = |text: &str| Step::run(text, format!("causeway federation return {dc}"));
    let cancel = end("To cancel the drain, run");
    if drain.is_paused() {
        let resume = if drain.paused_by_rule {
            Step::say(
                "The drain then continues by itself. To go on anyway, repeat the drain and name this rule with -override.",
            )
        } else {
            Step::run("Then continue with", format!("causeway federation drain -resume {dc}"))
        };
        vec![
            Step::say(format!("Keep {dc} running, and clear up the reason for the pause.")),
            resume,
            cancel,
        ]
    } else if drain.return_waits_for.is_some() {
        vec![Step::say(format!(
            "Start the servers and services of {dc} that are missing. Lookups then move back by themselves."
        ))]
    } else if drain.state == DrainState::Returning {
        vec![Step::say("Nothing. Lookups move back in steps.")]
    } else if drain.practice.is_some() {
        vec![Step::say("Nothing: this is a practice."), end("To end it early, run")]
    } else if drain.cut_off {
        let text =
            format!("If you switched {dc} off, finish the maintenance. Then start {dc}, and run");
        vec![
            end(&text),
            Step::say(format!(
                "Otherwise check the network: {dc} may still answer its own callers."
            )),
        ]
    } else if drain.state == DrainState::Drained {
        [before_maintenance(drain), vec![end("Afterwards, run")]].concat()
    } else if drain.remaining.iter().any(|lookup| !lookup.accepted) {
        vec![
            Step::say("Move or accept the remaining services before the maintenance."),
            Step::say(
                "Waiting does not move a service that has nowhere to go: give it a failover policy and instances in another datacenter.",
            ),
            Step::run(
                "To accept its outage instead, run",
                format!("causeway federation accept -finding=nowhere:SERVICE -reason=TEXT {dc}"),
            ),
            cancel,
        ]
    } else {
        vec![Step::say("Do not begin the maintenance until the drain is complete."), cancel]
    }
}

fn before_maintenance(drain: &DrainStatus) -> Vec<Step> {
    let dc = &drain.datacenter;
    match caller_verdict(drain) {
        Some(CallerVerdict::Seen) => vec![
            Step::say("Do not begin the maintenance while callers remain."),
            Step::say(format!(
                "Restart the callers that stay, or change their settings ({GUIDE})."
            )),
            Step::run(
                "To accept a caller such as monitoring, run",
                format!(
                    "causeway federation accept -finding=caller:SERVICE@NODE -reason=TEXT {dc}"
                ),
            ),
        ],
        Some(CallerVerdict::Sampling) => vec![
            Step::say("Do the maintenance once the callers have gone."),
            Step::run(
                "To wait for that, run",
                format!("causeway federation drain -wait -callers {dc}"),
            ),
        ],
        Some(CallerVerdict::NoneSeen) => vec![
            Step::say("Do the maintenance."),
            Step::say(
                "Agents do not see callers that close each connection at once, so check the access logs first.",
            ),
        ],
        Some(CallerVerdict::Unknown) | None => {
            vec![Step::say("Do the maintenance once open connections have ended.")]
        }
    }
}

fn caller_verdict(drain: &DrainStatus) -> Option<CallerVerdict> {
    drain.callers.as_ref().map(CallerList::verdict)
}
