//! Says what Causeway did during the faults, and whether it had predicted that.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use answers::status::Health;

use crate::{
    drill::{
        blast_radius::datacenter_of,
        history::{DrillHistory, InjectedFault},
        limits::{
            forecasts::{self, ForecastCheck, ForecastMistake, NOTHING},
            format_seconds,
        },
    },
    report::{DrillEvent, DrillReport, EventKind, LaneState, StateLane},
};

/// More faults are only in the timeline and the plot.
const FAULTS_MAX: usize = 3;

/// Changes of one lane in the timeline. A drain has many steps.
const MOVES_MAX: usize = 6;

/// A shorter injection is not mentioned.
const INJECTION_MIN: Duration = Duration::from_millis(100);

/// Wrong predictions that are named.
const MISTAKES_MAX: usize = 3;

/// Returns for each fault when servers detected it, and when lookups moved.
pub(super) fn reactions(history: &DrillHistory, moves: &[StateLane]) -> Vec<String> {
    if history.faults.len() > FAULTS_MAX
        || (history.observations.is_empty() && history.lookups.is_empty())
    {
        return Vec::new();
    }
    let sentences = history.faults.iter().map(|fault| {
        let mut parts = detections(history, fault);
        let moved = moved_lookups(history, fault, moves);
        if parts.is_empty() {
            parts.push("Causeway marked no datacenter as lost.".to_owned());
        }
        if moved.is_empty() {
            parts.push(unmoved(history));
        }
        parts.extend(moved);
        let injection = fault.injected_at - fault.started_at;
        if injection >= INJECTION_MIN {
            let time = format_seconds(injection);
            parts.push(format!(
                "These times count from the start of the injection, which took {time}."
            ));
        }
        parts.extend(returns(history, fault, moves));
        format!("During \"{}\": {}", fault.what, parts.join(" "))
    });
    sentences.collect()
}

/// Names the services that were watched, because ACLs hide others without an error.
fn unmoved(history: &DrillHistory) -> String {
    let services: BTreeSet<_> = history.lookups.iter().map(|lookup| &*lookup.service).collect();
    match Vec::from_iter(services).join(", ").as_str() {
        "" => "The drill saw no service to look up; with ACLs, its token needs service:read."
            .to_owned(),
        names => format!("At the end of the fault, the lookups of {names} had not moved."),
    }
}

/// Says when the last server marked a datacenter as lost. A datacenter that is cut off loses all others, which is left out.
fn detections(history: &DrillHistory, fault: &InjectedFault) -> Vec<String> {
    let time = fault.started_at..fault.cleared_at.unwrap_or(Duration::MAX);
    let mut first: BTreeMap<&str, BTreeMap<&str, Duration>> = BTreeMap::new();
    for seen in
        history.observations.iter().filter(|it| it.health == Health::Lost && time.contains(&it.at))
    {
        if datacenter_of(&seen.server) == seen.by.as_str() {
            first.entry(seen.of.as_str()).or_default().entry(seen.by.as_str()).or_insert(seen.at);
        }
    }
    let most = first.values().map(BTreeMap::len).max();
    let lost = first.iter().filter(|(_, by)| Some(by.len()) == most).map(|(of, by)| {
        let after =
            by.values().max().map_or(Duration::ZERO, |at| at.saturating_sub(fault.started_at));
        let by = Vec::from_iter(by.keys().copied()).join(" and ");
        format!("{by} marked {of} as lost after {}.", format_seconds(after))
    });
    lost.collect()
}

/// Says where the lookups went that were somewhere else at the end of a fault than at its start.
fn moved_lookups(
    history: &DrillHistory,
    fault: &InjectedFault,
    moves: &[StateLane],
) -> Vec<String> {
    let start = history.seconds_since_fault(fault.started_at);
    let end = history.seconds_since_fault(fault.cleared_at.unwrap_or(history.ended));
    let mut groups: BTreeMap<(&str, &str, &str), (Vec<&str>, f64)> = BTreeMap::new();
    for lane in moves {
        let at = |time: f64| lane.spans.iter().rfind(|it| it.from_seconds < time);
        let Some((before, after)) = at(start).zip(at(end)) else { continue };
        if before.text != after.text
            && [before, after].iter().all(|it| it.state != LaneState::Unknown)
        {
            let (callers, last) =
                groups.entry((&lane.title, &before.text, &after.text)).or_default();
            callers.push(&lane.name);
            *last = last.max(after.from_seconds - start);
        }
    }
    let sentences = groups.into_iter().map(|((title, before, after), (callers, seconds))| {
        let change = match after {
            NOTHING => "found no instance".to_owned(),
            _ => format!("moved from {before} to {after}"),
        };
        format!("{title} in {} {change} after {seconds:.1} s.", callers.join(" and "))
    });
    sentences.collect()
}

/// Says how long lookups stayed away after the end of a fault. That includes the lookups in a datacenter that was down.
fn returns(history: &DrillHistory, fault: &InjectedFault, moves: &[StateLane]) -> Vec<String> {
    let Some(cleared_at) = fault.cleared_at else { return Vec::new() };
    let next_fault = history.faults.iter().map(|it| it.started_at).find(|at| *at >= cleared_at);
    let start = history.seconds_since_fault(fault.started_at);
    let cleared = history.seconds_since_fault(cleared_at);
    let end = history.seconds_since_fault(next_fault.unwrap_or(history.ended));

    let mut groups: BTreeMap<(&str, &str, bool), (Vec<&str>, f64)> = BTreeMap::new();
    for lane in moves {
        let known = || lane.spans.iter().filter(|span| span.state != LaneState::Unknown);
        let Some(before) = known().rfind(|span| span.from_seconds < start) else { continue };
        let mut afterwards = known().filter(|it| it.to_seconds > cleared && it.from_seconds < end);
        let Some(away) = afterwards.rfind(|span| span.text != before.text) else { continue };

        let has_returned = away.to_seconds < end;
        let (callers, last) = groups.entry((&lane.title, &before.text, has_returned)).or_default();
        callers.push(&lane.name);
        *last = last.max(away.to_seconds.min(end) - cleared);
    }

    let sentences = groups.into_iter().map(|((title, usual, has_returned), (callers, seconds))| {
        let change = if has_returned { "moved back" } else { "had not moved back" };
        let callers = callers.join(" and ");
        format!(
            "{title} in {callers} {change} to {usual} {seconds:.1} s after the end of the fault."
        )
    });
    sentences.collect()
}

pub(super) fn move_events(moves: &[StateLane]) -> Vec<DrillEvent> {
    let mut events = Vec::new();
    for StateLane { title, name, spans } in moves {
        let known = Vec::from_iter(spans.iter().filter(|span| span.state != LaneState::Unknown));
        for same in known.chunk_by(|one, next| one.text == next.text).skip(1).take(MOVES_MAX) {
            let what = match same[0].text.as_str() {
                NOTHING => format!("{title} find no instance"),
                text => format!("{title} go to {text}"),
            };
            let at_seconds = same[0].from_seconds;
            events.push(DrillEvent {
                at_seconds,
                kind: EventKind::Decided,
                who: name.clone(),
                what,
            });
        }
    }
    events
}

/// Adds whether the forecast was right. It is not a limit: Causeway cannot know what an application does by itself, such
/// as promoting a replica.
pub(super) fn add_forecast(report: &mut DrillReport, history: &DrillHistory) {
    let ForecastCheck { compared, mistakes, missing } = forecasts::check(history);
    report.answers.extend(missing.iter().map(|reason| format!("Causeway gave {reason}")));
    if compared == 0 {
        return;
    }

    // The forecast does not count instances that cannot respond, so it was right about these lookups.
    let (last_resorts, mistakes): (Vec<_>, Vec<_>) =
        mistakes.into_iter().partition(|it| it.is_last_resort);
    let stranded =
        BTreeSet::from_iter(last_resorts.iter().map(|it| (&it.lookup.service, &it.found)));
    report.answers.extend(stranded.into_iter().map(|(service, dc)| {
        format!("Lookups of {service} had nowhere to fail over to, and kept returning the last known instances of {dc}.")
    }));

    report.figures.insert("wrong_forecasts".to_owned(), mistakes.len() as f64);
    let right = compared - mistakes.len();
    let mut answer = format!("Causeway's forecast was right for {right} of {compared} lookups.");
    let mut groups: BTreeMap<(&str, &str, &str), BTreeSet<&str>> = BTreeMap::new();
    for ForecastMistake { lookup, predicted, found, .. } in &mistakes {
        let callers = groups.entry((&lookup.service, predicted, found)).or_default();
        callers.insert(lookup.via.dc.as_str());
    }
    for ((service, predicted, found), callers) in groups.iter().take(MISTAKES_MAX) {
        let callers = Vec::from_iter(callers.iter().copied()).join(" and ");
        answer += &format!(
            " For {service} in {callers}, it said that {predicted} would answer, but {found} did."
        );
    }
    if mistakes.iter().any(|mistake| mistake.predicted == NOTHING) {
        answer += " It cannot foresee an instance that only becomes healthy later, such as a promoted replica.";
    }
    report.answers.push(answer);
}
