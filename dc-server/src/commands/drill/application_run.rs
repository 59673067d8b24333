//! Runs one drill on an application, and clears its faults after Ctrl-C.

use std::pin::pin;

use cli::interrupt::Interrupt;
use drills::{
    application::{self, steps::ApplicationDrill, summary},
    drill::{DrillError, summary::RunMetadata},
    processes::progress::ProgressReporter,
    report::DrillReport,
    runner::RunContext,
    target::application::ApplicationTarget,
};
use time::OffsetDateTime;
use tokio_util::sync::CancellationToken;

use super::DrillContext;

/// Returns the name by which `drill compare` matches reports.
pub(super) fn plan_name(drill: &ApplicationDrill, target: &impl ApplicationTarget) -> String {
    format!("{} with -dc={}", target.layout().name, drill.dc)
}

/// Returns `None` if interrupted.
pub(super) async fn run_drill(
    context: &DrillContext<'_>,
    drill: &ApplicationDrill,
    target: &mut impl ApplicationTarget,
    interrupt: &mut Interrupt,
) -> anyhow::Result<Option<DrillReport>> {
    let metadata = RunMetadata {
        plan: plan_name(drill, target),
        environment: target.layout().description.clone(),
        ..context.metadata(&drill.script.name, &drill.script.about)
    };
    let stop = CancellationToken::new();
    let random = OffsetDateTime::now_utc().nanosecond().into();
    let run_context =
        RunContext { progress: &context.progress, interrupt: &stop, load: &context.load };
    let mut running = pin!(application::run(drill, target, &run_context, random));
    let result = tokio::select! {
        biased;
        () = interrupt.wait() => {
            context.progress.step("interrupted: clearing the faults");
            stop.cancel();
            running.await.and(Err(DrillError::Interrupted))
        }
        result = &mut running => result,
    };
    match result {
        Ok(history) => Ok(Some(summary::report(metadata, &history))),
        Err(DrillError::Interrupted) => Ok(None),
        Err(error) => Err(error.into()),
    }
}
