//! The lanes of the plot: the probes, the detection and the lookups, each as a sequence of states.

use std::{collections::BTreeMap, time::Duration};

use answers::status::Health;

use super::ApplicationHistory;
use crate::{
    application::outage::{Attempt, AttemptResult},
    drill::{
        history::LookupResult,
        limits::forecasts::{self, NOTHING},
    },
    report::{HealthSpan, LaneState, StateLane, StateSpan},
    wording::join,
};

/// An attempt that succeeds later than this is shown as waiting. The default timeout of a request is as long.
const SLOW_ATTEMPT: Duration = Duration::from_secs(2);

/// The datacenters that answered a lookup at a time; `None` if the agent did not respond.
type LookupAnswer = (Duration, Option<String>);

/// Joins equal neighbours among states with their start times.
fn spans(
    history: &ApplicationHistory,
    states: impl Iterator<Item = (Duration, LaneState, String)>,
) -> Vec<StateSpan> {
    let seconds = |at| history.causeway.seconds_since_fault(at);
    let mut spans: Vec<StateSpan> = Vec::new();
    for (at, state, text) in states {
        match spans.last_mut() {
            Some(last) if last.text == text => continue,
            Some(last) => last.to_seconds = seconds(at),
            None => {}
        }
        spans.push(StateSpan {
            from_seconds: seconds(at),
            to_seconds: seconds(history.causeway.ended),
            state,
            text,
        });
    }
    spans
}

pub(super) fn probes(history: &ApplicationHistory) -> Vec<StateLane> {
    let lanes = history.probes.iter().map(|probe| {
        // Attempts overlap, and a slow one only shows at its end that the application works.
        let mut shown_from = Duration::ZERO;
        let changes =
            probe.attempts.iter().flat_map(|Attempt { start, end, result, .. }| match result {
                AttemptResult::Passed if *end - *start > SLOW_ATTEMPT => {
                    vec![(*start, LaneState::Changed, "waits"), (*end, LaneState::Good, "works")]
                }
                AttemptResult::Passed => vec![(*end, LaneState::Good, "works")],
                AttemptResult::Failed(_) => vec![(*start, LaneState::Bad, "fails")],
                AttemptResult::Skipped => vec![(*start, LaneState::Unknown, "not run")],
            });
        let states = changes.filter_map(|(at, state, text)| {
            let is_outdated = at < shown_from && state == LaneState::Changed;
            shown_from = shown_from.max(at);
            (!is_outdated).then(|| (shown_from, state, text.to_owned()))
        });
        let title = format!("Probe {}", probe.probe.name);
        StateLane { title, name: String::new(), spans: spans(history, states) }
    });
    lanes.collect()
}

/// Returns the health of each datacenter that another one has not always seen as healthy.
pub(super) fn detection(verdicts: &[HealthSpan]) -> Vec<StateLane> {
    let mut pairs: BTreeMap<(&str, &str), Vec<StateSpan>> = BTreeMap::new();
    for HealthSpan { by, of, from_seconds, to_seconds, health } in verdicts {
        let state = match health.known() {
            Some(Health::Healthy) => LaneState::Good,
            Some(Health::Lost) => LaneState::Bad,
            Some(Health::Unknown) => LaneState::Unknown,
            _ => LaneState::Changed,
        };
        let span = StateSpan {
            from_seconds: *from_seconds,
            to_seconds: *to_seconds,
            state,
            text: health.to_string(),
        };
        pairs.entry((of, by)).or_default().push(span);
    }
    changed(pairs, |of| format!("Health of {of}, according to"))
}

/// Returns who answered the lookups of each service in each datacenter, where that has changed.
pub(super) fn lookups(history: &ApplicationHistory) -> Vec<StateLane> {
    let mut answers: BTreeMap<(&str, &str), Vec<LookupAnswer>> = BTreeMap::new();
    for lookup in
        history.causeway.lookups.iter().filter(|it| it.start >= history.causeway.measured_from)
    {
        let answer = match &lookup.result {
            LookupResult::Instances { .. } => Some(join(forecasts::datacenters(lookup), " and ")),
            LookupResult::NoInstances => Some(NOTHING.to_owned()),
            LookupResult::Failed(_) => None,
        };
        let lane = answers.entry((&lookup.service, lookup.via.dc.as_str())).or_default();
        lane.push((lookup.start, answer));
    }
    let lanes = answers.into_iter().map(|(key, answers)| {
        let usual = answers.iter().find_map(|(_, answer)| answer.clone());
        let states = answers.into_iter().map(|(at, answer)| match answer {
            None => (at, LaneState::Unknown, "no answer".to_owned()),
            Some(text) if Some(&text) == usual.as_ref() => (at, LaneState::Good, text),
            Some(text) if text == NOTHING => (at, LaneState::Bad, text),
            Some(text) => (at, LaneState::Changed, text),
        });
        (key, spans(history, states))
    });
    changed(lanes.collect(), |service| format!("Lookups of {service}"))
}

fn changed(
    lanes: BTreeMap<(&str, &str), Vec<StateSpan>>,
    title: fn(&str) -> String,
) -> Vec<StateLane> {
    let is_change = |span: &StateSpan| matches!(span.state, LaneState::Changed | LaneState::Bad);
    let lanes = lanes.into_iter().filter(|(_, spans)| spans.iter().any(is_change));
    lanes
        .map(|((subject, name), spans)| StateLane {
            title: title(subject),
            name: name.to_owned(),
            spans,
        })
        .collect()
}
