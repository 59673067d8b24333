//! Lets a drill of a Compose project take each datacenter in turn. The loss of an idle standby says nothing about the loss
//! of the datacenter that does the work.
//!
//! The report is saved after each turn, with the remaining turns as not tested. So even after a crash, no file says that the
//! drill has passed.

use std::pin::pin;

use cli::interrupt::Interrupt;
use drills::{
    application::{
        self,
        steps::{ApplicationDrill, StepsError},
        summary,
    },
    drill::DrillError,
    processes::progress::ProgressReporter,
    report::{
        DatacenterReport, DrillReport,
        datacenters::{self, LeftOutDatacenter},
        files,
    },
    runner::RunContext,
    target::application::ApplicationTarget,
};
use time::OffsetDateTime;
use tokio_util::sync::CancellationToken;
use topology::Datacenter;

use super::{
    DrillContext,
    series::{DrillPlan, RunEnd, after_error, no_result},
};

/// A drill, adapted to each of its targets.
pub(super) struct Turns {
    pub(super) drills: Vec<ApplicationDrill>,
    pub(super) left_out: Vec<LeftOutDatacenter>,
}

impl Turns {
    /// Adapts a drill to each datacenter. Fails if it applies to none, with the reason for `default`, or if a probe cannot run
    /// in one of the turns.
    pub(super) fn plan(
        datacenters: &[Datacenter],
        default: &Datacenter,
        adapt: impl Fn(&Datacenter) -> Result<ApplicationDrill, StepsError>,
    ) -> Result<Self, StepsError> {
        let mut drills = Vec::new();
        let mut errors = Vec::new();
        for dc in datacenters {
            match adapt(dc) {
                Ok(drill) => drills.push(drill),
                Err(error) => errors.push((dc, error)),
            }
        }

        if drills.is_empty() {
            let position = errors.iter().position(|(dc, _)| *dc == default).unwrap_or_default();
            return Err(errors.swap_remove(position).1);
        }

        let left_out = errors.into_iter().map(|(dc, error)| match error {
            // A file can name containers that only some datacenters have.
            StepsError::DoesNotApply(_) | StepsError::File(_) => {
                Ok(LeftOutDatacenter { name: dc.to_string(), reason: error.to_string() })
            }
            StepsError::Probe { probe, reason } => {
                let reason = format!(
                    "{reason}, when {dc} is the target. To drill only one datacenter, add -dc"
                );
                Err(StepsError::Probe { probe, reason })
            }
        });
        Ok(Self { drills, left_out: left_out.collect::<Result<_, _>>()? })
    }

    /// Leaves out the turns for which there is a reason.
    pub(super) fn leave_out(&mut self, reason: impl Fn(&ApplicationDrill) -> Option<&'static str>) {
        self.drills.retain(|drill| {
            let Some(reason) = reason(drill) else { return true };
            self.left_out
                .push(LeftOutDatacenter { name: drill.dc.to_string(), reason: reason.to_owned() });
            false
        });
    }

    /// Runs all turns. `name` is the directory of the report, which shows the turn of `default` if all turns pass.
    pub(super) async fn run(
        &self,
        context: &DrillContext<'_>,
        (name, default): (&str, &Datacenter),
        target: &mut impl ApplicationTarget,
        interrupt: &mut Interrupt,
    ) -> anyhow::Result<RunEnd> {
        if let ([only], []) = (self.drills.as_slice(), self.left_out.as_slice()) {
            return Ok(run_drill(context, only, target, interrupt).await?.into());
        }

        let not_run =
            |drill| without_result(context, drill, target, "it did not get to this datacenter");
        let mut turns = Vec::from_iter(self.drills.iter().map(not_run));
        let combine = |turns: &[_]| datacenters::combine(turns, &self.left_out, default.as_str());
        let mut is_aborted = false;
        for (index, drill) in self.drills.iter().enumerate() {
            let ApplicationDrill { script, dc, .. } = drill;
            // This turn would be blamed for the damage of an earlier one.
            let damage = target.not_recovered().join(", ");
            if index > 0 && !damage.is_empty() {
                let reason = format!("after an earlier turn, {damage}");
                turns[index] = without_result(context, drill, target, &reason);
                continue;
            }

            let position = format!("{} of {}", index + 1, turns.len());
            context.progress.step(&format!("\n{} for {dc} ({position})", script.name));
            match run_drill(context, drill, target, interrupt).await {
                Ok(Some(report)) => {
                    context.progress.flush();
                    if context.format.text().is_some() {
                        context.format.print(&report)?;
                    }
                    turns[index].report = report;
                }
                Ok(None) if index == 0 => return Ok(RunEnd::Interrupted),
                Ok(None) => {
                    is_aborted = true;
                    turns[index] = without_result(context, drill, target, "it was interrupted");
                }
                Err(error) => match error.downcast_ref() {
                    // The other turns would wait for the same problem.
                    Some(DrillError::Probe { .. } | DrillError::NotWorking(_)) if index == 0 => {
                        return Err(error);
                    }
                    cause => {
                        context.progress.step(&format!("no result for {dc}: {error:#}"));
                        // The next fault would come on top of one that is still in place.
                        is_aborted = matches!(cause, Some(DrillError::Clear { .. }));
                        let plan = plan_name(drill, target);
                        turns[index].report =
                            DrillReport { plan, ..after_error(context, &script.name, &error) };
                    }
                },
            }
            files::write(&context.report_dir.join(name), &combine(&turns))?;
            if is_aborted {
                break;
            }
        }

        let report = combine(&turns);
        context.progress.flush();
        if let Some(format) = context.format.text() {
            print!("{}", datacenters::write(&report, &self.left_out, format));
        }
        Ok(if is_aborted { RunEnd::Aborted(report) } else { RunEnd::Completed(report) })
    }
}

impl DrillPlan for Turns {
    fn describe(&self, report: DrillReport) -> DrillReport {
        let actions = self.drills.iter().flat_map(|drill| &drill.actions);
        let findings = actions.map(|action| format!("Planned: {action}")).collect();
        DrillReport { findings, probes: self.drills[0].describe_probes(), ..report }
    }
}

fn without_result(
    context: &DrillContext<'_>,
    drill: &ApplicationDrill,
    target: &impl ApplicationTarget,
    reason: &str,
) -> DatacenterReport {
    let report = no_result(context, &drill.script.name, reason);
    let report = DrillReport { plan: plan_name(drill, target), ..report };
    DatacenterReport { name: drill.dc.to_string(), report }
}

/// Returns the name by which `drill compare` matches reports.
fn plan_name(drill: &ApplicationDrill, target: &impl ApplicationTarget) -> String {
    format!("{} with -dc={}", target.layout().name, drill.dc)
}

/// Runs one turn. After Ctrl-C, it clears the faults and returns `None`.
async fn run_drill(
    context: &DrillContext<'_>,
    drill: &ApplicationDrill,
    target: &mut impl ApplicationTarget,
    interrupt: &mut Interrupt,
) -> anyhow::Result<Option<DrillReport>> {
    let header = DrillReport {
        plan: plan_name(drill, target),
        environment: target.layout().description.clone(),
        ..context.report_header(&drill.script.name, &drill.script.about)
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
        Ok(history) => Ok(Some(summary::report(header, &history))),
        Err(DrillError::Interrupted) => Ok(None),
        Err(error) => Err(error.into()),
    }
}
