//! Runs drills one after the other, and prints and saves their reports.

use std::{collections::BTreeSet, process::ExitCode, time::Duration};

use cli::interrupt::Interrupt;
use drills::{
    drill::{DrillError, summary},
    processes::progress::ProgressReporter,
    report::{DrillReport, Verdict, files},
};
use tokio::time::Instant;

use super::DrillContext;

/// The exit code of a drill that is inconclusive. `drill compare` uses 2.
const INCONCLUSIVE: u8 = 3;

/// How long before a timeout the load of the machine counts. It includes the time that the federation takes to stop.
const TIMEOUT_PERIOD: Duration = Duration::from_secs(30);

pub(super) enum RunEnd {
    Completed(DrillReport),
    /// With the results so far. No further drill may run.
    Aborted(DrillReport),
    /// Before there was any result.
    Interrupted,
}

impl From<Option<DrillReport>> for RunEnd {
    fn from(report: Option<DrillReport>) -> Self {
        report.map_or(Self::Interrupted, Self::Completed)
    }
}

/// What a drill is going to do.
pub(super) trait DrillPlan {
    /// Adds the faults and the probes of an application to the report of a run that has no result. A fault may still be in place.
    fn describe(&self, report: DrillReport) -> DrillReport {
        report
    }
}

impl DrillPlan for () {}

/// Runs each of the named drills the given number of times. `run_one` gets the name of the run.
pub(super) async fn run_drills<T: DrillPlan>(
    context: &DrillContext<'_>,
    tasks: &[(&str, T)],
    times: usize,
    mut run_one: impl AsyncFnMut(&T, &str, &mut Interrupt) -> anyhow::Result<RunEnd>,
) -> anyhow::Result<ExitCode> {
    let mut reports = Vec::new();
    let mut interrupt = Interrupt::listen()?;
    let count = tasks.len() * times;
    let runs = tasks.iter().flat_map(|(drill, task)| {
        (1..=times).map(move |number| {
            let name = if times == 1 { (*drill).to_owned() } else { format!("{drill}-{number}") };
            (*drill, task, name)
        })
    });
    let runs = Vec::from_iter(runs);
    replace_earlier_reports(context, &runs)?;

    for (run, (drill, task, name)) in runs.into_iter().enumerate() {
        if count > 1 {
            context.progress.step(&format!("\n{drill} ({} of {count})", run + 1));
        }
        let began = context.report_header(drill, "").began;
        let unfinished = |report| task.describe(DrillReport { began: began.clone(), ..report });
        match run_one(task, &name, &mut interrupt).await {
            Ok(RunEnd::Completed(report)) => {
                show(context, &report, &name)?;
                reports.push((name, report));
            }
            Ok(RunEnd::Aborted(report)) => {
                show(context, &report, &name)?;
                reports.push((name, report));
                break;
            }
            Ok(RunEnd::Interrupted) => {
                context.progress.step(&format!("interrupted: no result for {name}"));
                let report = unfinished(no_result(context, drill, "it was interrupted"));
                if context.report_dir.join(&name).exists() || !reports.is_empty() {
                    files::write(&context.report_dir.join(&name), &report)?;
                    reports.push((name, report));
                }
                break;
            }
            Err(error) => {
                let report = unfinished(after_error(context, drill, &error));
                if report.verdict == Verdict::Inconclusive {
                    show(context, &report, &name)?;
                    reports.push((name, report));
                    continue;
                }
                let written = files::write(&context.report_dir.join(&name), &report);
                if count == 1 {
                    return Err(error);
                }
                written?;
                context.progress.step(&format!("{name} could not be run: {error:#}"));
                reports.push((name, report));
                // The next fault would come on top of one that is still in place.
                if matches!(error.downcast_ref(), Some(DrillError::Clear { .. })) {
                    break;
                }
            }
        }
    }

    conclude(context, &reports, count)
}

/// Writes the overview of several runs, and returns the exit code. `count` is the number of runs that were planned.
fn conclude(
    context: &DrillContext<'_>,
    reports: &[(String, DrillReport)],
    count: usize,
) -> anyhow::Result<ExitCode> {
    let passed = reports.iter().filter(|(_, report)| report.has_passed()).count();
    if count > 1 && !reports.is_empty() {
        let index = files::write_index(&context.report_dir, reports)?;
        let message = format!("{passed} of {count} drills met all limits: {}", index.display());
        context.progress.step(&message);
    }
    let worst =
        reports.iter().map(|(_, report)| report.verdict).max().filter(|_| reports.len() == count);
    Ok(match worst.unwrap_or(Verdict::NotTested) {
        Verdict::Met => ExitCode::SUCCESS,
        Verdict::Inconclusive => ExitCode::from(INCONCLUSIVE),
        Verdict::NotTested | Verdict::Exceeded => ExitCode::FAILURE,
    })
}

/// Moves aside the reports that an earlier command has left of these drills. If this command is killed, CI would otherwise read that
/// they have passed. Each run is a drill, its plan and its directory.
fn replace_earlier_reports(
    context: &DrillContext<'_>,
    runs: &[(&str, &impl DrillPlan, String)],
) -> anyhow::Result<()> {
    let mut archived = BTreeSet::new();
    for drill in BTreeSet::from_iter(runs.iter().map(|(drill, ..)| *drill)) {
        for name in files::runs_of(&context.report_dir, drill) {
            if files::archive(&context.report_dir.join(&name))? {
                archived.insert(name);
            }
        }
    }

    let mut replaced = Vec::new();
    for (drill, plan, name) in runs {
        let report =
            plan.describe(no_result(context, drill, "it is still running, or was stopped"));
        if archived.contains(name) || !report.findings.is_empty() {
            files::write(&context.report_dir.join(name), &report)?;
            replaced.push((name.clone(), report));
        }
    }
    if archived.len() > 1 {
        files::write_index(&context.report_dir, &replaced)?;
    }
    Ok(())
}

pub(super) fn no_result(context: &DrillContext<'_>, drill: &str, reason: &str) -> DrillReport {
    summary::without_result(context.report_header(drill, "No result"), reason.to_owned(), None)
}

/// Returns the report of a drill that an error has just ended. It is inconclusive if other work explains a timeout.
pub(super) fn after_error(
    context: &DrillContext<'_>,
    drill: &str,
    error: &anyhow::Error,
) -> DrillReport {
    let may_be_timeout = error.downcast_ref().is_some_and(DrillError::may_be_timeout);
    let load = context.load.since(Instant::now() - TIMEOUT_PERIOD);
    let cause = load.explain_all().filter(|_| may_be_timeout);
    summary::without_result(context.report_header(drill, "No result"), format!("{error:#}"), cause)
}

fn show(context: &DrillContext<'_>, report: &DrillReport, name: &str) -> anyhow::Result<()> {
    context.progress.flush();
    // A drill that takes the datacenters in turn has already printed its text.
    if report.datacenters.is_empty() || context.format.text().is_none() {
        context.format.print(report)?;
    }
    let page = files::write(&context.report_dir.join(name), report)?;
    context.progress.step(&format!("report: {}", page.display()));
    Ok(())
}
