//! Runs drills one after the other, and prints and saves their reports.

use std::process::ExitCode;

use cli::interrupt::Interrupt;
use drills::{
    application::ApplicationError,
    drill::summary::{self, RunMetadata},
    processes::progress::ProgressReporter,
    report::{DrillReport, files},
};

use super::DrillContext;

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

/// Runs each of the named drills the given number of times. `run_one` gets the name of the run.
pub(super) async fn run_drills<T>(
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
    replace_earlier_reports(context, runs.iter().map(|(drill, _, name)| (*drill, name.as_str())))?;

    for (run, (drill, task, name)) in runs.into_iter().enumerate() {
        if count > 1 {
            context.progress.step(&format!("\n{drill} ({} of {count})", run + 1));
        }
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
                let report = no_result(context, drill, "it was interrupted".to_owned())?;
                if context.report_dir.join(&name).exists() || !reports.is_empty() {
                    files::write(&context.report_dir.join(&name), &report)?;
                    reports.push((name, report));
                }
                break;
            }
            Err(error) => {
                let report = no_result(context, drill, format!("{error:#}"))?;
                let written = files::write(&context.report_dir.join(&name), &report);
                if count == 1 {
                    return Err(error);
                }
                written?;
                context.progress.step(&format!("{name} could not be run: {error:#}"));
                reports.push((name, report));
                // The next fault would come on top of one that is still in place.
                if matches!(error.downcast_ref(), Some(ApplicationError::Clear { .. })) {
                    break;
                }
            }
        }
    }

    let passed = reports.iter().filter(|(_, report)| report.has_passed()).count();
    if count > 1 && !reports.is_empty() {
        let index = files::write_index(&context.report_dir, &reports)?;
        let message = format!("{passed} of {count} drills met all limits: {}", index.display());
        context.progress.step(&message);
    }
    Ok(if passed == count { ExitCode::SUCCESS } else { ExitCode::FAILURE })
}

/// Replaces the reports that an earlier command has left for these runs, each a drill and its directory. If this command is
/// killed, CI would otherwise read that they have passed.
fn replace_earlier_reports<'a>(
    context: &DrillContext<'_>,
    runs: impl Iterator<Item = (&'a str, &'a str)>,
) -> anyhow::Result<()> {
    let mut replaced = Vec::new();
    for (drill, name) in runs {
        let dir = context.report_dir.join(name);
        if dir.join(files::JSON).exists() {
            let report =
                no_result(context, drill, "it is still running, or was stopped".to_owned())?;
            files::write(&dir, &report)?;
            replaced.push((name.to_owned(), report));
        }
    }
    if replaced.len() > 1 {
        files::write_index(&context.report_dir, &replaced)?;
    }
    Ok(())
}

pub(super) fn no_result(
    context: &DrillContext<'_>,
    drill: &str,
    reason: String,
) -> anyhow::Result<DrillReport> {
    let metadata = RunMetadata {
        drill: drill.to_owned(),
        about: "No result".to_owned(),
        began: time::OffsetDateTime::now_utc()
            .format(&time::format_description::well_known::Rfc3339)?,
        seed: context.seed,
        ..RunMetadata::default()
    };
    Ok(summary::without_result(metadata, reason))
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
