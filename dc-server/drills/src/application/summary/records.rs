//! The recovery point of a data probe: which acknowledged records were lost, missing or stored twice.

use super::ProbeHistory;
use crate::{
    application::{
        outage::Attempt,
        probe::DataProbe,
        records::{self, ListError, Listing, RecordAudit},
    },
    drill::history::DrillHistory,
    report::{DrillReport, LimitResult, Measurement, RecordsResult},
};

/// Ranges of records in a sentence. `report.json` has all records.
const RANGES_MAX: usize = 8;

const LOST: &str = "lost records";
const MISSING: &str = "temporarily missing records";

pub(super) fn add(
    report: &mut DrillReport,
    history: &ProbeHistory,
    data: &DataProbe,
    faults: &DrillHistory,
) {
    let name = &history.probe.name;
    let audit = records::audit(&history.attempts, &history.during, &history.last);
    let acknowledged = audit.acknowledged;

    // The lists that were made can exceed a limit. Meeting it takes all of them.
    let mut add_limit = |what: &str, max: u16, found: &[u32], error: Option<Measurement>| {
        let is_within = found.len() <= max.into();
        let error = error.filter(|_| is_within);
        // A list may have timed out, but the machine never excuses a record that is gone.
        let cause = error.as_ref().and_then(|_| faults.explain_end());
        let measurement = error.unwrap_or_else(|| {
            report.figures.insert(format!("{name}_{}", what.replace(' ', "_")), found.len() as f64);
            Measurement::of(is_within, format!("{} of {acknowledged}", found.len()))
        });
        let limit =
            LimitResult::new(format!("{what} of {name}"), format!("at most {max}"), measurement)
                .excused_by(cause);
        // Missing records would be lost in a real disaster, so the page must not only show "0 lost".
        let headline = what == LOST || (what == MISSING && !limit.is_met());
        report.add_limits([LimitResult { headline, ..limit }]);
    };
    let last_error = match first_error(&history.last) {
        Some(error) => Some(Measurement::Missing(error.to_string())),
        None => (acknowledged == 0)
            .then(|| Measurement::Missing("no write was acknowledged".to_owned())),
    };
    add_limit(LOST, data.lost_max, &audit.lost, last_error.clone());
    // A fault that leaves all containers reachable has no list of its own.
    if !history.during.is_empty() {
        let error = first_error(&history.during).map(|error| match error {
            ListError::NoPlace(reason) => Measurement::Missing(reason.clone()),
            // The application could not list its records, so all may have been missing.
            ListError::Failed(_) => Measurement::of(
                acknowledged <= data.missing_max.into(),
                format!("unknown: up to {acknowledged}"),
            ),
        });
        add_limit(MISSING, data.missing_max, &audit.missing, error.or(last_error.clone()));
    }
    add_limit("duplicate records", data.duplicates_max, &audit.duplicates, last_error);

    if let Some(error) = first_error(&history.last).filter(|_| audit.lost.is_empty()) {
        report.answers.push(format!("It is unknown whether {name} lost records: {error}"));
        return;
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

fn first_error(listings: &[Listing]) -> Option<&ListError> {
    listings.iter().find_map(|listing| listing.counts.as_ref().err())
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
    if let Some(reason) = first_error(&history.during) {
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
        let seconds = attempt.map_or(0.0, |attempt| history.seconds_since_fault(attempt.start));
        // Avoids "-0.0".
        if seconds.abs() < 0.05 { 0.0 } else { seconds }
    };
    let first = time(records.first());
    let last = time(records.last());
    let ranges = records::format_ranges(records, RANGES_MAX);
    match records {
        [_] => format!("{ranges}, written at second {first:.1}"),
        _ => format!("{ranges}, written from second {first:.1} to {last:.1}"),
    }
}
