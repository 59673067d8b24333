//! `causeway drill` without an application: starts a test federation, runs a drill on it, and stops it.

use anyhow::{Context, bail};
use cli::{flags::ParsedArgs, interrupt::Interrupt};
use drills::{
    compose,
    drill::{
        history::{DrillHistory, SkippedStep},
        script::{DrillFault, DrillScript, DrillSource, ScriptContext},
        summary,
    },
    federation_drill,
    processes::{
        Keep, LaunchConfig, LocalFederation, RelayScope, faults::FaultScope,
        progress::ProgressReporter,
    },
    report::DrillReport,
    runner::RunContext,
};
use tokio_util::sync::CancellationToken;
use topology::plan::{ProxyProgram, TopologyPlan};

use super::{DrillContext, DrillTask, UPGRADE_DRILL, target_datacenter};
use crate::commands::plan_runner;

/// Starts a federation, runs a drill on it and stops it. Returns `None` if interrupted.
pub(super) async fn run_drill(
    context: &DrillContext<'_>,
    task: &DrillTask,
    name: &str,
    interrupt: &mut Interrupt,
) -> anyhow::Result<Option<DrillReport>> {
    let args = context.args;
    let drill = || format!("drill {}", task.name);
    let (plan_name, plan, mut script) = parse_for_plan(args, task)?;
    let removed_steps = script.fit_to_plan(&plan);
    let mut config = plan_runner::run_config(args, plan.clone(), context.executable.clone());
    config.seed = context.seed as u32;
    config.relayed = relayed(&script, &plan);
    // The drill must not read files that an earlier drill has left.
    config.dir = config.dir.map(|dir| dir.join(name));
    if let Some(dir) = config.dir.as_ref().filter(|dir| dir.exists()) {
        bail!("{} exists from an earlier drill: remove it, or use another -dir", dir.display());
    }
    check(&script, &config).with_context(drill)?;
    let header = DrillReport {
        plan: plan_name,
        environment: describe_plan(&plan),
        ..context.report_header(&script.name, &script.about)
    };
    let mut federation = if args.is_set("containers") {
        start_containers(context, &script, config).await?
    } else {
        LocalFederation::start(config)?
    };
    context.progress.step(&federation.summary());
    // Ctrl-C stops the whole federation, so no fault has to be cleared.
    let run_context = RunContext {
        progress: &context.progress,
        interrupt: &CancellationToken::new(),
        load: &context.load,
    };
    let outcome = tokio::select! {
        biased;
        () = interrupt.wait() => Ok(None),
        history = federation_drill::run(&script, &mut federation, &run_context) => {
            let report = history.map(|it| Some(report_with_skipped(header, it, removed_steps, task.source)));
            report.map_err(anyhow::Error::from)
        }
    };
    context.progress.step("stopping the federation");
    let stopped =
        plan_runner::stop(federation, files_to_keep(args, &outcome), &context.progress).await;
    // If the drill failed, its error also explains errors while stopping.
    let report = outcome?;
    if let Err(error) = stopped {
        context.progress.step(&format!("could not stop everything: {error:#}"));
    }
    Ok(report)
}

/// Builds the report of a test federation. `removed_steps` has the steps for which its plan had nothing to act on.
fn report_with_skipped(
    header: DrillReport,
    mut history: DrillHistory,
    mut removed_steps: Vec<SkippedStep>,
    source: DrillSource,
) -> DrillReport {
    match source {
        DrillSource::File => history.skipped_steps.append(&mut removed_steps),
        DrillSource::Random => removed_steps.append(&mut history.skipped_steps),
        DrillSource::BuiltIn => {}
    }
    let mut report = summary::report(header, &history);
    report.findings.extend(removed_steps.iter().map(|step| format!("Left out: {step}")));
    report
}

/// Returns the name of the plan on which a drill runs, the plan, and the parsed drill.
pub(super) fn parse_for_plan(
    args: &ParsedArgs,
    task: &DrillTask,
) -> anyhow::Result<(String, TopologyPlan, DrillScript)> {
    let drill = || format!("drill {}", task.name);
    let plan_name = match args.value("plan") {
        Some(name) => name.to_owned(),
        None => DrillScript::plan_of(&task.text).with_context(drill)?,
    };
    let mut plan = plan_runner::with_proxies(plan_runner::load_plan(Some(&plan_name))?, args)?;
    DrillScript::adapt_plan(&task.text, &mut plan).with_context(drill)?;
    let dc = target_datacenter(args, &plan)?;
    let script = DrillScript::parse(&task.name, &task.text, ScriptContext::of_plan(&plan, &dc));
    let script = script.with_context(drill)?;
    Ok((plan_name, plan, script))
}

/// Checks that the machine and the plan support the drill, before anything is started.
fn check(script: &DrillScript, config: &LaunchConfig) -> anyhow::Result<()> {
    for fault in script.faults() {
        (fault.kind().check)(config).map_err(anyhow::Error::msg)?;
    }
    let upgrades = |fault: &DrillFault| fault.kind().scope == FaultScope::EachOutdatedNode;
    if config.earlier.is_some() && !script.faults().any(upgrades) {
        bail!("-from needs a drill that upgrades nodes: use {UPGRADE_DRILL}");
    }
    Ok(())
}

async fn start_containers(
    context: &DrillContext<'_>,
    script: &DrillScript,
    config: LaunchConfig,
) -> anyhow::Result<LocalFederation> {
    let LaunchConfig { plan, binary, seed, now, .. } = config;
    let processes_only = ["dir", "plain", "from"];
    if let Some(flag) = processes_only.iter().find(|flag| context.args.value(flag).is_some()) {
        bail!("-containers and -{flag} cannot be used together");
    }
    if let Some(kind) = script.faults().map(DrillFault::kind).find(|it| it.needs_processes) {
        bail!("drill {}: {kind} is not supported with -containers", script.name);
    }
    if plan.has_callers {
        bail!("drill {}: callers are not supported with -containers", script.name);
    }
    context.progress.step("creating containers");
    Ok(compose::start(plan, binary, seed, now).await?)
}

/// Returns which packets must pass a relay to inject the faults of a drill.
fn relayed(script: &DrillScript, plan: &TopologyPlan) -> RelayScope {
    let links = || script.faults().filter(|it| matches!(it, DrillFault::Link { .. }));
    match RelayScope::of_plan(plan) {
        _ if links().any(DrillFault::is_within_datacenter) => RelayScope::All,
        RelayScope::Off if links().next().is_some() => RelayScope::Wan,
        planned => planned,
    }
}

fn describe_plan(plan: &TopologyPlan) -> String {
    let names: Vec<&str> = plan.datacenters.iter().map(|site| site.name.as_str()).collect();
    let sum = |of: fn(&topology::plan::PlannedDatacenter) -> u16| {
        plan.datacenters.iter().map(of).sum::<u16>()
    };
    let proxies =
        if plan.mesh.program == ProxyProgram::Envoy { " The proxies are Envoy." } else { "" };
    format!(
        "{} with {} servers and {} client agents.{proxies}",
        names.join(", "),
        sum(|site| site.servers),
        sum(|site| site.clients)
    )
}

/// Keeps the files if requested, or if they are needed to investigate a failure.
fn files_to_keep(args: &ParsedArgs, outcome: &anyhow::Result<Option<DrillReport>>) -> Keep {
    let succeeded = match outcome {
        Ok(None) => true,
        Ok(Some(report)) => report.has_passed(),
        Err(_) => false,
    };
    if args.is_set("keep") || !succeeded { Keep::Files } else { Keep::Nothing }
}

#[cfg(test)]
mod tests {
    use std::path::PathBuf;

    use super::{
        super::{embedded_drills, tests::line},
        *,
    };

    #[test]
    fn packets_are_relayed_only_where_links_are_faulty() {
        let plan = plan_runner::load_plan(None).unwrap();
        let ways = |name: &str| {
            let scene = ScriptContext::of_plan(&plan, &plan.datacenters[1].name);
            let script =
                DrillScript::parse(name, DrillScript::embedded(name).unwrap(), scene).unwrap();
            relayed(&script, &plan)
        };
        assert_eq!(ways("lose-datacenter"), RelayScope::Off);
        assert_eq!(ways("split-wan"), RelayScope::Wan);
        assert_eq!(ways("slow-wan"), RelayScope::Wan);
        assert_eq!(ways("split-datacenter"), RelayScope::All);
    }

    #[test]
    fn an_upgrade_needs_an_earlier_version() {
        let plan = plan_runner::load_plan(Some("two-dc")).unwrap();
        let checked = |drill: &str, args: &str| {
            let context = ScriptContext::of_plan(&plan, &plan.datacenters[1].name);
            let script = DrillScript::embedded(drill).unwrap();
            let script = DrillScript::parse(drill, script, context).unwrap();
            let config = plan_runner::run_config(&line(args), plan.clone(), PathBuf::new());
            check(&script, &config).map_err(|error| error.to_string())
        };
        assert_eq!(checked(UPGRADE_DRILL, "-from=old"), Ok(()));
        assert!(checked(UPGRADE_DRILL, "").unwrap_err().contains("-from=PATH"));
        assert!(checked("lose-leader", "-from=old").unwrap_err().contains(UPGRADE_DRILL));
        assert!(embedded_drills(&line("")).unwrap().iter().all(|task| task.name != UPGRADE_DRILL));
    }
}
