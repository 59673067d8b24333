//! The recovery time of a probe: its longest outage.
//!
//! An outage that only ended with its fault has the length that the drill chose, so it is not stated as a time.

use primitives::duration;

use super::{ApplicationHistory, ProbeHistory};
use crate::{
    application::{
        outage::{self, AttemptResult, Outage},
        probe::Probe,
    },
    drill::{
        history::{DrillHistory, InjectedFault},
        limits::format_seconds,
    },
    report::{DrillReport, EventKind, LimitResult, Measurement},
};

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Recovery {
    /// The probe worked again while the fault lasted, or soon enough to meet its limit.
    ByItself,
    AfterClearing,
    Never,
}

pub(super) fn add(report: &mut DrillReport, probe: &ProbeHistory, history: &ApplicationHistory) {
    let faults = &history.causeway;
    let Probe { name, outage_max, .. } = &probe.probe;
    let outages = outage::outages(&probe.attempts, probe.probe.calm());
    let rated = outages.iter().map(|outage| (recovery(outage, &probe.probe, faults), outage));
    let worst = rated.max_by_key(|(recovery, outage)| (*recovery, outage.duration()));
    let time = worst.map(|(_, outage)| outage.duration()).unwrap_or_default();

    let found = match (worst.map(|(recovery, _)| recovery), unprobed_fault(probe, history)) {
        (Some(Recovery::Never), _) => Measurement::Beyond("did not recover".to_owned()),
        (Some(Recovery::AfterClearing), _) => {
            Measurement::Beyond("did not recover: only the end of the fault helped".to_owned())
        }
        (_, Some(fault)) if time <= *outage_max => Measurement::Missing(format!(
            "it did not run during \"{}\". Add a place in another datacenter to its from",
            fault.what
        )),
        _ => {
            report.figures.insert(format!("{name}_outage_seconds"), time.as_secs_f64());
            let mut measured = format_seconds(time);
            if probe.attempts.iter().any(|attempt| attempt.result == AttemptResult::Skipped) {
                measured += ": not counting the time in which its container was down";
            }
            Measurement::of(time <= *outage_max, measured)
        }
    };
    let limit = format!("at most {}", duration::format(*outage_max));
    let exceeded =
        outages.iter().filter(|outage| !outage.has_ended || outage.duration() > *outage_max);
    let violations = exceeded
        .map(|outage| (outage.from..outage.to, outage.duration().saturating_sub(*outage_max)));
    let cause = faults.load.explain_each(violations);
    report.add_limits([LimitResult::new(format!("longest outage of {name}"), limit, found)
        .excused_by(cause)
        .as_headline()]);

    let count = |result: fn(&AttemptResult) -> bool| {
        probe.attempts.iter().filter(|it| result(&it.result)).count()
    };
    let made = count(|result| *result != AttemptResult::Skipped);
    let mut answer = match worst {
        None => format!("{name} never failed, in {made} attempts."),
        Some((recovery, outage)) => {
            format!("{name} {}", describe(outage, recovery, outages.len(), faults))
        }
    };
    if made < probe.attempts.len() {
        answer.push_str(" It did not run while its own container was down.");
    }
    if let Some((_, outage)) = worst {
        answer += &format!(" First error: {}", outage.first_error);
    }
    report.answers.push(answer);

    let failed = count(|result| matches!(result, AttemptResult::Failed(_)));
    report.figures.insert(format!("{name}_failed_attempts"), failed as f64);
    for Outage { from, to, has_ended, first_error, .. } in &outages {
        let seen = |at, what: &str| faults.event(at, EventKind::Seen, name, what);
        report.timeline.push(seen(*from, &format!("fails: {first_error}")));
        report.timeline.extend(has_ended.then(|| seen(*to, "no longer fails")));
    }
}

fn recovery(outage: &Outage, probe: &Probe, history: &DrillHistory) -> Recovery {
    let mut ends = history.faults.iter().filter_map(|fault| fault.cleared_at);
    if !outage.has_ended {
        Recovery::Never
    } else if ends.any(|at| outage.from + probe.outage_max < at && at <= outage.to) {
        Recovery::AfterClearing
    } else {
        Recovery::ByItself
    }
}

/// Returns a fault during which a probe ran in none of its places.
fn unprobed_fault<'a>(
    probe: &ProbeHistory,
    history: &'a ApplicationHistory,
) -> Option<&'a InjectedFault> {
    let places = || history.probes.iter().filter(|other| other.definition == probe.definition);
    history.causeway.faults.iter().find(|fault| {
        let time = fault.injected_at..fault.cleared_at.unwrap_or(history.causeway.ended);
        let mut during =
            places().flat_map(|it| &it.attempts).filter(|it| time.contains(&it.start)).peekable();
        during.peek().is_some() && during.all(|attempt| attempt.result == AttemptResult::Skipped)
    })
}

/// Describes the worst of several outages, after the name of its probe.
fn describe(outage: &Outage, recovery: Recovery, outages: usize, history: &DrillHistory) -> String {
    let Outage { from, to, failed, attempts, .. } = outage;
    let mut text = match recovery {
        Recovery::ByItself => format!("failed for {}", format_seconds(outage.duration())),
        Recovery::AfterClearing => "failed for the rest of the fault".to_owned(),
        Recovery::Never => "failed for the rest of the drill".to_owned(),
    };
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
    text.push('.');

    if failed < attempts {
        text += &format!(" In that time, {failed} of {attempts} attempts failed.");
    }
    if recovery == Recovery::AfterClearing {
        text += " It only recovered after the drill had cleared the fault.";
    }
    if outages > 1 {
        text += &format!(" That was the worst of {outages} outages.");
    }
    text
}
