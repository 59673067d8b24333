//! Runs one drill on an application, and clears its faults after Ctrl-C.

use std::pin::pin;

use cli::interrupt::Interrupt;
use drills::{
    application::{
        ApplicationError,
        runner::{self, RunContext},
        steps::ApplicationDrill,
        summary,
        target::FaultTarget,
    },
    drill::summary::RunMetadata,
    processes::progress::ProgressReporter,
    report::DrillReport,
};
use time::{OffsetDateTime, format_description::well_known::Rfc3339};
use tokio_util::sync::CancellationToken;

use super::DrillContext;

/// Returns the name by which `drill compare` matches reports.
pub(super) fn plan_name(drill: &ApplicationDrill, target: &impl FaultTarget) -> String {
    format!("{} with -dc={}", target.layout().name, drill.dc)
}

/// Returns `None` if interrupted.
pub(super) async fn run_drill(
    context: &DrillContext<'_>,
    drill: &ApplicationDrill,
    target: &mut impl FaultTarget,
    interrupt: &mut Interrupt,
) -> anyhow::Result<Option<DrillReport>> {
    let now = OffsetDateTime::now_utc();
    let layout = target.layout();
    let metadata = RunMetadata {
        drill: drill.script.name.clone(),
        about: drill.script.about.clone(),
        plan: plan_name(drill, target),
        environment: layout.description.clone(),
        began: now.format(&Rfc3339)?,
        seed: context.seed,
    };
    let stop = CancellationToken::new();
    let random = now.nanosecond().into();
    let run_context = RunContext { progress: &context.progress, interrupt: &stop, random };
    let mut running = pin!(runner::run(drill, target, &run_context));
    let result = tokio::select! {
        biased;
        () = interrupt.wait() => {
            context.progress.step("interrupted: clearing the faults");
            stop.cancel();
            running.await.and(Err(ApplicationError::Interrupted))
        }
        result = &mut running => result,
    };
    match result {
        Ok(history) => Ok(Some(summary::report(metadata, &history))),
        Err(ApplicationError::Interrupted) => Ok(None),
        Err(error) => Err(error.into()),
    }
}
