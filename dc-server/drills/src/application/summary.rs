//! Builds the report of an application's drill. A function of what was recorded.
//!
//! The probes decide the result, together with the expectations of the drill file. What Causeway did and predicted is
//! only told, so that the reader sees where the time went.

mod causeway;
mod lanes;

use std::time::Duration;

use topology::duration;

use super::{
    outage::{self, Attempt, AttemptResult, Outage},
    probe::{DataProbe, Probe},
    records::{self, Listing, RecordAudit},
    target::TargetEvent,
};
use crate::{
    drill::{
        history::DrillHistory,
        limits::format_seconds,
        summary::{self, RunMetadata},
    },
    report::{DrillEvent, DrillReport, EventKind, LimitResult, RecordsResult},
};

/// Ranges of records in a sentence. `report.json` has all records.
const RANGES_MAX: usize = 8;

const MISSING: &str = "temporarily missing records";

#[derive(Debug, Clone)]
pub struct ApplicationHistory {
    /// The faults, and what was observed of Causeway.
    pub(super) causeway: DrillHistory,
    pub(super) probes: Vec<ProbeHistory>,
    /// Since when all probes worked.
    pub(super) measured_from: Duration,
    pub(super) events: Vec<(Duration, TargetEvent)>,
    /// What the probes cannot have noticed.
    pub(super) warnings: Vec<String>,
    pub(super) notes: Vec<String>,
}

#[derive(Debug, Clone)]
pub(super) struct ProbeHistory {
    pub(super) probe: Probe,
    pub(super) attempts: Vec<Attempt>,
    /// The listings during faults, and at the end.
    pub(super) during: Vec<Listing>,
    pub(super) last: Listing,
}

impl ProbeHistory {
    /// Returns why the records could not be listed during a fault.
    fn listing_error(&self) -> Option<&String> {
        self.during.iter().find_map(|listing| listing.counts.as_ref().err())
    }

    fn outages(&self) -> Vec<Outage> {
        outage::outages(&self.attempts, self.probe.calm())
    }
}

pub fn report(metadata: RunMetadata, history: &ApplicationHistory) -> DrillReport {
    let ApplicationHistory { causeway: faults, probes, .. } = history;
    let mut report = summary::outline(metadata, faults);
    let expectations = std::mem::take(&mut report.limits);
    for probe in probes {
        add_outages(&mut report, probe, faults);
        if let Some(data) = &probe.probe.data {
            add_records(&mut report, probe, data, faults);
        }
    }
    if probes.is_empty() {
        report.answers.push("The drill had no probe, so it says nothing about your application. Add one with -probe.".to_owned());
    } else {
        report.limits.extend(unmeasured_faults(history));
    }
    report.answers.extend(history.warnings.iter().cloned());
    report.limits.extend(expectations);
    let moves = lanes::lookups(history);
    report.answers.extend(causeway::reactions(faults, &moves));
    causeway::add_forecast(&mut report, faults);
    report.timeline.extend(
        history.events.iter().map(|(at, TargetEvent { who, what })| seen(faults, *at, who, what)),
    );
    report.timeline.extend(faults.faults.iter().map(|fault| DrillEvent {
        kind: EventKind::Done,
        ..seen(faults, fault.injected_at, "drill", &format!("in place: {}", fault.what))
    }));
    report.timeline.extend(causeway::move_events(&moves));
    report.timeline.sort_by(|a, b| a.at_seconds.total_cmp(&b.at_seconds));
    report.lanes = [lanes::probes(history), lanes::detection(&report.verdicts), moves].concat();
    report.findings.extend(history.notes.iter().cloned());
    report.passed = report.limits.iter().all(|limit| limit.met);
    report
}

fn seen(history: &DrillHistory, at: Duration, who: &str, what: &str) -> DrillEvent {
    let at_seconds = history.seconds_since_fault(at);
    DrillEvent { at_seconds, kind: EventKind::Seen, who: who.to_owned(), what: what.to_owned() }
}

/// Adds the recovery time of a probe.
fn add_outages(report: &mut DrillReport, history: &ProbeHistory, faults: &DrillHistory) {
    let Probe { name, outage_max, .. } = &history.probe;
    let outages = history.outages();
    let count = |result: fn(&AttemptResult) -> bool| {
        history.attempts.iter().filter(|it| result(&it.result)).count()
    };
    let made = count(|result| *result != AttemptResult::Skipped);
    let longest = outages.iter().max_by_key(|outage| outage.duration());
    let mut answer = match longest {
        None => format!("{name} never failed, in {made} attempts."),
        Some(longest) => format!("{name} {}", describe(longest, &outages, faults)),
    };
    if made < history.attempts.len() {
        answer.push_str(" It did not run while its own container was down.");
    }
    if let Some(longest) = longest {
        answer += &format!(" First error: {}", longest.first_error);
    }
    report.answers.push(answer);
    let time = longest.map(Outage::duration).unwrap_or_default();
    let is_over = outages.iter().all(|outage| outage.has_ended);
    report.limits.push(LimitResult {
        what: format!("longest outage of {name}"),
        limit: format!("at most {}", duration::format(*outage_max)),
        measured: format!(
            "{}{}",
            format_seconds(time),
            if is_over { "" } else { ", and it still fails" }
        ),
        met: time <= *outage_max && is_over,
    });
    report.figures.insert(format!("{name}_outage_seconds"), time.as_secs_f64());
    let failed = count(|result| matches!(result, AttemptResult::Failed(_)));
    report.figures.insert(format!("{name}_failed_attempts"), failed as f64);
    for Outage { from, to, has_ended, first_error, .. } in &outages {
        report.timeline.push(seen(faults, *from, name, &format!("fails: {first_error}")));
        report.timeline.extend(has_ended.then(|| seen(faults, *to, name, "no longer fails")));
    }
}

/// Describes the longest outage, after the name of its probe.
fn describe(longest: &Outage, all: &[Outage], history: &DrillHistory) -> String {
    let Outage { from, to, has_ended, failed, attempts, .. } = longest;
    let mut text = format!("failed for {}", format_seconds(longest.duration()));
    if let Some(fault) = history.faults.iter().rfind(|fault| fault.started_at <= *to) {
        let (after, since) = match fault.cleared_at.filter(|cleared_at| cleared_at <= from) {
            Some(cleared_at) => ("the end of ", cleared_at),
            None => ("", fault.started_at),
        };
        let delay = match from.checked_sub(since) {
            Some(delay) => format!("{} after {after}", format_seconds(delay)),
            None => "the start of ".to_owned(),
        };
        text += &format!(", from {delay}\"{}\"", fault.what);
    }
    text += &if failed < attempts {
        format!(". In that time, {failed} of {attempts} attempts failed.")
    } else {
        ".".to_owned()
    };
    if !has_ended {
        text += " It was still failing at the end of the drill.";
    } else if history
        .faults
        .iter()
        .filter_map(|it| it.cleared_at)
        .any(|at| (*from..=*to).contains(&at))
    {
        text += " It only recovered after the drill had cleared the fault.";
    }
    if all.len() > 1 {
        let total = format_seconds(all.iter().map(Outage::duration).sum());
        text += &format!(
            " That was the longest of {} outages, which lasted {total} in all.",
            all.len()
        );
    }
    text
}

/// Adds the recovery point of a data probe.
fn add_records(
    report: &mut DrillReport,
    history: &ProbeHistory,
    data: &DataProbe,
    faults: &DrillHistory,
) {
    let name = &history.probe.name;
    let mut limit = |what: &str, max: u16, measured: String, met: bool| {
        let what = format!("{what} of {name}");
        let limit = format!("at most {max}");
        report.limits.push(LimitResult { what, limit, measured, met });
    };
    let last = match &history.last.counts {
        Ok(counts) => counts,
        Err(reason) => {
            limit("lost records", data.lost_max, "unknown".to_owned(), false);
            report.answers.push(format!("It is unknown whether {name} lost records: {reason}"));
            return;
        }
    };
    let audit = records::audit(&history.attempts, &history.during, last);
    let acknowledged = audit.acknowledged;
    let kinds = [
        ("lost records", data.lost_max, &audit.lost),
        (MISSING, data.missing_max, &audit.missing),
        ("duplicate records", data.duplicates_max, &audit.duplicates),
    ];
    for (what, max, records) in kinds {
        // Records that could not be listed may all have been missing.
        if what == MISSING && history.listing_error().is_some() {
            limit(what, max, format!("unknown: up to {acknowledged}"), acknowledged <= max.into());
            continue;
        }
        limit(
            what,
            max,
            format!("{} of {acknowledged}", records.len()),
            records.len() <= max.into(),
        );
        report.figures.insert(format!("{name}_{}", what.replace(' ', "_")), records.len() as f64);
    }
    report.answers.push(describe_records(history, &audit, faults));
    let RecordAudit { lost, missing, duplicates, .. } = audit;
    report.records.push(RecordsResult {
        probe: name.clone(),
        acknowledged,
        lost,
        missing,
        duplicates,
    });
}

fn describe_records(history: &ProbeHistory, audit: &RecordAudit, faults: &DrillHistory) -> String {
    let name = &history.probe.name;
    let acknowledged = audit.acknowledged;
    let list = |records: &[u32]| list_records(records, &history.attempts, faults);
    let mut answer = match audit.lost.len() {
        0 => format!("{name} lost none of {acknowledged} acknowledged records."),
        count => format!(
            "{name} lost {count} of {acknowledged} acknowledged records: {}.",
            list(&audit.lost)
        ),
    };
    if !audit.missing.is_empty() {
        let count = audit.missing.len();
        let list = list(&audit.missing);
        answer += &format!(
            " A permanent fault would have lost at least {count} that only came back with its end: {list}."
        );
    }
    if let Some(reason) = history.listing_error() {
        answer += &format!(
            " During the fault, the records could not be listed, so all may have been missing ({reason})."
        );
    }
    answer
        + &match audit.duplicates.len() {
            0 => " No record exists twice.".to_owned(),
            1 => format!(" One record exists more than once: {}.", list(&audit.duplicates)),
            count => format!(" {count} records exist more than once: {}.", list(&audit.duplicates)),
        }
}

/// Names records, and when they were written.
fn list_records(records: &[u32], attempts: &[Attempt], history: &DrillHistory) -> String {
    let time = |record: Option<&u32>| {
        let attempt = attempts.iter().find(|attempt| attempt.record.as_ref() == record);
        attempt.map_or(0.0, |attempt| history.seconds_since_fault(attempt.start))
    };
    let first = time(records.first());
    let last = time(records.last());
    let ranges = records::format_ranges(records, RANGES_MAX);
    match records {
        [_] => format!("{ranges}, written at second {first:.1}"),
        _ => format!("{ranges}, written from second {first:.1} to {last:.1}"),
    }
}

/// Returns an exceeded limit if a fault has taken the containers of all probes, so that nothing was measured.
fn unmeasured_faults(history: &ApplicationHistory) -> Option<LimitResult> {
    let attempts = || history.probes.iter().flat_map(|probe| &probe.attempts);
    let fault = history.causeway.faults.iter().find(|fault| {
        let time = fault.injected_at..fault.cleared_at.unwrap_or(Duration::MAX);
        let mut during = attempts().filter(|attempt| time.contains(&attempt.start)).peekable();
        during.peek().is_some() && during.all(|attempt| attempt.result == AttemptResult::Skipped)
    })?;
    Some(LimitResult {
        what: "a probe runs during every fault".to_owned(),
        limit: "at least 1".to_owned(),
        measured: format!("none during {}: probe from another datacenter, too", fault.what),
        met: false,
    })
}

#[cfg(test)]
mod tests;
