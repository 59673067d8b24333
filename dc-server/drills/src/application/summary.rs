//! Builds the report of an application's drill. A function of what was recorded.
//!
//! The probes decide the verdict of the application. The expectations of the drill file and the health of the datacenters are
//! limits for Causeway. What Causeway did and predicted has no limit. It is only described, so that the reader sees where
//! the time went.

mod causeway;
mod lanes;
mod outages;
mod records;

use std::{collections::BTreeMap, time::Duration};

use super::{outage::Attempt, probe::Probe, records::Listing};
use crate::{
    drill::{history::DrillHistory, script::RECOVERY_FIGURE, summary},
    report::{DrillReport, EventKind, FaultSpan, LaneState, LimitResult, Measurement, StateLane},
    target::{
        TargetEvent,
        evidence::{FaultEvidence, ObservedEffect},
    },
};

#[derive(Debug, Clone)]
pub struct ApplicationHistory {
    /// The faults, and what was observed of Causeway.
    pub(super) causeway: DrillHistory,
    pub(super) probes: Vec<ProbeHistory>,
    /// By the index of the fault.
    pub(super) evidence: BTreeMap<usize, FaultEvidence>,
    pub(super) events: Vec<(Duration, TargetEvent)>,
    /// What the probes cannot have noticed.
    pub(super) warnings: Vec<String>,
    pub(super) notes: Vec<String>,
}

#[derive(Debug, Clone)]
pub(super) struct ProbeHistory {
    pub(super) probe: Probe,
    /// The name that it shares with the same probe in other places.
    pub(super) definition: String,
    pub(super) attempts: Vec<Attempt>,
    /// One listing for each fault that made containers unreachable.
    pub(super) during: Vec<Listing>,
    /// The listings at the end, one for each side.
    pub(super) last: Vec<Listing>,
}

pub fn report(header: DrillReport, history: &ApplicationHistory) -> DrillReport {
    let ApplicationHistory { causeway: faults, probes, .. } = history;
    let mut report = summary::outline(header, faults);
    report.probes = probes.iter().map(|history| history.probe.describe()).collect();
    for probe in probes {
        outages::add(&mut report, probe, history);
        if let Some(data) = &probe.probe.data {
            records::add(&mut report, probe, data, faults);
        }
    }
    if probes.is_empty() {
        report.answers.push("The drill had no probe, so it says nothing about your application. Add one with -probe.".to_owned());
    }
    let moves = lanes::lookups(history);
    let changes = [lanes::detection(&report.verdicts), moves.clone()].concat();
    let has_expectation = faults.expectations.iter().any(|it| it.state.figure != RECOVERY_FIGURE);
    if probes.is_empty() && changes.is_empty() && !has_expectation {
        let reason = "the drill had no probe, and no agent noticed the faults".to_owned();
        let found = Measurement::Missing(reason);
        report.add_limits([LimitResult::new(
            "a probe runs during every fault",
            "at least 1",
            found,
        )]);
    }
    report.lanes = [lanes::probes(history), changes].concat();
    add_evidence(&mut report, &history.evidence);
    // The probes state the recovery time.
    let steps = summary::step_limits(faults);
    report.add_limits(
        steps.map(|limit| LimitResult { headline: limit.headline && probes.is_empty(), ..limit }),
    );

    report.answers.extend(history.warnings.iter().cloned());
    report.answers.extend(causeway::reactions(faults, &moves));
    causeway::add_forecast(&mut report, faults);
    report.findings.extend(history.notes.iter().cloned());

    for (at, TargetEvent { who, what }) in &history.events {
        report.timeline.push(faults.event(*at, EventKind::Seen, who, what));
    }
    for fault in &faults.faults {
        let what = format!("in place: {}", fault.what);
        report.timeline.push(faults.event(fault.injected_at, EventKind::Done, "drill", &what));
    }
    report.timeline.extend(causeway::move_events(&moves));
    report.timeline.sort_by(|a, b| a.at_seconds.total_cmp(&b.at_seconds));
    report
}

/// Adds what each fault has hit, and the limit that none of them was without effect.
fn add_evidence(report: &mut DrillReport, evidence: &BTreeMap<usize, FaultEvidence>) {
    let mut effects = Vec::new();
    for (index, evidence) in evidence {
        let fault = &mut report.faults[*index];
        let symptom = || {
            symptom(&report.lanes, fault)
                .filter(|_| evidence.effect == ObservedEffect::Indirect(None))
        };
        let effect = evidence.describe().or_else(|missed| symptom().ok_or(missed));
        fault.effect = effect.clone().unwrap_or_else(|missed| missed.effect.to_owned());
        if effect.is_ok() {
            fault.hit.clone_from(&evidence.hit);
        }
        fault.spared.clone_from(&evidence.spared);
        [fault.injected_by, fault.cleared_by] = evidence.commands.clone();
        effects.push(effect.map_err(|it| format!("\"{}\" {}. {}", fault.what, it.effect, it.hint)));
        report
            .answers
            .extend(evidence.warning(&fault.what).filter(|it| !report.answers.contains(it)));
    }

    let found = match effects.into_iter().collect::<Result<Vec<_>, _>>().as_deref() {
        Ok([]) => return,
        Ok([effect]) => Measurement::Within(effect.clone()),
        Ok(effects) => Measurement::Within(format!("{0} of {0}", effects.len())),
        Err(reason) => Measurement::Missing(reason.clone()),
    };
    report.add_limits([LimitResult::new("every fault arrives", "all", found)]);
}

/// Returns a change of a probe, of a datacenter's health or of the lookups that began during a fault.
fn symptom(lanes: &[StateLane], fault: &FaultSpan) -> Option<String> {
    lanes.iter().find_map(|lane| {
        let period = fault.from_seconds..fault.to_seconds;
        let mut during = lane.spans.iter().filter(|span| period.contains(&span.from_seconds));
        let change =
            during.find(|span| matches!(span.state, LaneState::Changed | LaneState::Bad))?;
        let subject = format!("{} {}", lane.title, lane.name);
        Some(format!("noticed as \"{}: {}\"", subject.trim_end(), change.text))
    })
}

#[cfg(test)]
mod tests;
