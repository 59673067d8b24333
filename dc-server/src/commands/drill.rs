//! `causeway drill`: runs a test federation, injects faults, and checks limits for the recovery.
//!
//! Progress is written to standard error and the report to standard output. The report is also
//! saved as JSON and as an HTML page. Exit code 0: all limits were met; 1: a limit was exceeded,
//! or a drill could not be run.

mod against;
mod application;
mod compare;
mod practice;
mod validate;

use std::{
    fmt::Write,
    fs,
    path::{Path, PathBuf},
    process::ExitCode,
    time::Duration,
};

use anyhow::{Context, bail};
use cli::{
    CliCommand,
    api_client::token,
    flags::{self, ArgumentCount, Flag, ParsedArgs},
    interrupt::Interrupt,
};
use drills::{
    application::companion,
    compose,
    drill::{
        random, runner,
        script::{DrillFault, DrillScript, ScriptContext},
        summary::{self, RunMetadata},
    },
    http_client::HttpClient,
    processes::{
        Keep, LaunchConfig, LocalFederation, RelayScope,
        faults::FaultScope,
        progress::{ProgressReporter, StderrProgress},
    },
    report::{DrillReport, files, text},
};
use topology::{
    Datacenter,
    plan::{ProxyProgram, TopologyPlan},
};

use crate::commands::plan_runner;

const USAGE: &str = "\
Usage: causeway drill <drill> [options]
       causeway drill all [options]
       causeway drill run FILE [options]
       causeway drill run -against=URL [-against=URL...] [options]
       causeway drill random [-seed=N] [-minutes=M] [options]
       causeway drill <drill> -compose=FILE [-probe=URL...] [options]
       causeway drill <drill> -against=URL -inject=COMMAND -clear=COMMAND
       causeway drill clear -compose=FILE
       causeway drill validate FILE
       causeway drill show <drill>
       causeway drill practice DATACENTER [-for=30m] [-against=URL...]
       causeway drill compare A B

  Starts a test federation with clients that write, read, look up services and
  watch for changes, within and across datacenters. Injects faults, clears them,
  and reports the timeline, the effects on the clients, and whether all limits
  were met. Exits with 1 if a limit was exceeded.

      $ causeway drill lose-datacenter
      $ causeway drill split-wan -plan=two-dc -report=friday
      $ causeway drill show flap > mine.toml && causeway drill run mine.toml
      $ causeway drill rolling-upgrade -from=/usr/bin/causeway

  On a plan with a service mesh, clients also call services through their proxies.

      $ causeway drill rotate-ca -plan=mesh
      $ causeway drill lose-datacenter -plan=mesh -proxy=envoy

  With -compose it injects the faults into your own running Compose project, and
  reports how long your probes failed and which records were lost. The label
  causeway.datacenter says where a service stands. clear ends the faults of a
  drill that has crashed. For other machines, -inject and -clear name your programs.

      $ causeway drill lose-datacenter -compose=docker-compose.yml -probe=http://localhost:8080/

  With -against alone it only monitors an existing federation while you inject
  faults yourself. Name one agent in each datacenter that you do not disrupt.

      $ causeway drill run -against=http://10.1.0.5:8500 -against=http://10.3.0.5:8500

  practice lets the lookups of a real federation behave as if a datacenter were
  lost, while nothing is stopped. It ends at once if a check fails.

      $ causeway drill practice dc2 -for=30m -check=orders

Drills:
";

const DEFAULT_REPORT_DIR: &str = "reports";

/// Duration of random drills in minutes: default and maximum. The complete history is kept in
/// memory.
const DEFAULT_MINUTES: u64 = 5;
const MINUTES_MAX: u64 = 60;

const REPEAT_MAX: usize = 1000;

/// Not part of `causeway drill all`, because it needs the binary of an earlier version.
const UPGRADE_DRILL: &str = "rolling-upgrade";

/// Has the services that the built-in drills with callers need.
const CALLERS_PLAN: &str = "callers";

/// Flags in addition to those of all commands that run a plan.
const FLAGS: fn() -> Vec<Flag> = cli::flags! {
    "plan=file|name" => "Plan to run instead of the default plan of the drill.",
    "dc=name" => "Target datacenter of the faults. The default is the second one of the plan.",
    "seed=number" => "Random seed. The same seed injects the same faults.",
    "against=url" =>
        "Monitor the federation of this agent instead of starting one. Can be repeated.",
    "inject=command" => "Shell command that injects a fault, for -against.",
    "clear=command" => "Shell command that clears the fault again.",
    "compose=file" => "Inject the faults into the running project of this Compose file.",
    "project=name" =>
        "Name of the Compose project. Environment variable: COMPOSE_PROJECT_NAME.",
    "probe=url" =>
        "Address that may fail for at most 10 s: http://, https://, tcp:// or dns://. Can be repeated.",
    "probes=file" => "File with probes to run in addition to the drill's own probes. Can be repeated.",
    "dry-run" => "Print what the drill would do to your application, and stop.",
    token::FLAGS[0],
    token::FLAGS[1],
    "minutes=number" =>
        "Duration of a random drill or of -against in minutes. The default for random drills is 5.",
    "for=duration" => "Duration of a practice (default 30m), or minimum duration of the faults in your application.",
    "check=name" =>
        "Health check that must pass in all datacenters during a practice. Can be repeated.",
    "override=rules" => "Rules that do not apply to a practice, separated by commas.",
    "from=path" => "Binary of the earlier version that an upgrade starts from.",
    "repeat=number" => "Run each drill this many times.",
    "report=directory" => "Directory for reports. The default is ./reports.",
    "format=pretty|json" => "Output format of the report. The default is pretty.",
    "containers" => "Run the plan in containers. Requires Docker, Compose and a static binary.",
    "keep" => "Keep configuration, logs and data (not of containers) even if all limits were met.",
};

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum ReportFormat {
    Pretty,
    Json,
}

pub(super) const COMMAND: CliCommand = CliCommand::long_running(
    "drill",
    "Inject faults into a test federation and check the recovery",
    help,
    |args, start| Box::pin(async move { run(&args, start.executable).await }),
);

fn help(_args: &[String]) -> String {
    format!("{USAGE}{}\nOptions:\n{}", drill_list(), flags::help(&all_flags()))
}

fn all_flags() -> Vec<Flag> {
    [FLAGS(), plan_runner::FLAGS()].concat()
}

struct DrillTask {
    name: String,
    text: String,
}

/// Settings that apply to all drills of a command.
struct DrillContext<'a> {
    args: &'a ParsedArgs,
    executable: PathBuf,
    seed: u64,
    report_dir: PathBuf,
    format: ReportFormat,
    progress: StderrProgress,
}

pub(super) async fn run(args: &[String], executable: PathBuf) -> anyhow::Result<ExitCode> {
    if let [first, rest @ ..] = args
        && first == "compare"
    {
        return compare::run(rest);
    }
    // A drill starts this in containers of its own.
    if args == ["companion"] {
        companion::serve().await?;
        return Ok(ExitCode::SUCCESS);
    }
    let flags = all_flags();
    let args = flags::parse_interspersed(&flags, ArgumentCount::OneOrTwo, args)?;
    let positional: Vec<&str> = args.positional.iter().map(String::as_str).collect();
    if args.help || positional.is_empty() {
        print!("{}", help(&[]));
        return Ok(if args.help { ExitCode::SUCCESS } else { ExitCode::FAILURE });
    }
    let seed = match args.value("seed") {
        None => u64::from(std::process::id()),
        Some(text) => text.parse().with_context(|| format!("-seed={text}"))?,
    };
    let context = DrillContext {
        args: &args,
        executable,
        seed,
        report_dir: PathBuf::from(args.value("report").unwrap_or(DEFAULT_REPORT_DIR)),
        format: format(&args)?,
        progress: StderrProgress::new()?,
    };
    let against: Vec<&str> = args.values("against").collect();
    let expected = match positional.as_slice() {
        ["run", ..] if against.is_empty() => ArgumentCount::Two,
        ["run", _] | ["show" | "practice" | "validate", ..] => ArgumentCount::Two,
        _ => ArgumentCount::One,
    };
    flags::check_argument_count(&flags, expected, &args.positional)?;
    let is_application = application::is_selected(&args)?;
    let tasks = match positional.as_slice() {
        ["show", name] => {
            print!("{}", embedded_drill(name)?.text);
            return Ok(ExitCode::SUCCESS);
        }
        ["practice", _] if is_application => {
            bail!("for an application, use the drill practise-loss")
        }
        _ if is_application => return application::run(&context, &positional).await,
        ["clear"] => bail!("drill clear needs -compose=FILE or -project=NAME"),
        ["validate", file] => return validate::run(&args, file),
        ["run"] if !against.is_empty() => return watch(&context, &against).await,
        ["practice", dc] => return practise(&context, dc, &against).await,
        _ if !against.is_empty() => bail!(
            "-against cannot be used with a drill alone: add -inject and -clear, or use causeway drill run -against=URL"
        ),
        ["run", file] => vec![file_task(file)?],
        ["random"] => vec![random_task(&args, seed)?],
        ["all"] => embedded_drills(&args)?,
        [name, ..] => vec![embedded_drill(name)?],
        [] => Vec::new(),
    };
    let tasks = Vec::from_iter(tasks.iter().map(|task| (task.name.as_str(), task)));
    let run = async |task: &&DrillTask, name: &str, interrupt: &mut Interrupt| {
        run_drill(&context, task, name, interrupt).await
    };
    run_drills(&context, &tasks, repetitions(&args)?, run).await
}

fn read_text(file: &str) -> anyhow::Result<String> {
    Ok(topology::text::decode(fs::read(file).with_context(|| format!("cannot read {file}"))?))
}

fn file_task(file: &str) -> anyhow::Result<DrillTask> {
    let stem = Path::new(file).file_stem().map(|stem| stem.to_string_lossy().into_owned());
    Ok(DrillTask { name: stem.unwrap_or_else(|| "drill".to_owned()), text: read_text(file)? })
}

fn drill_list() -> String {
    DrillScript::all_embedded().fold(String::new(), |mut out, (name, about)| {
        let _ = writeln!(out, "    {name:<22} {about}");
        out
    })
}

/// Returns the drills that need neither an earlier version nor other sites or services than `-plan` has.
fn embedded_drills(args: &ParsedArgs) -> anyhow::Result<Vec<DrillTask>> {
    let plan = args.value("plan").map(|name| plan_runner::load_plan(Some(name))).transpose()?;
    let has_own_plans = plan.is_none() || args.value("plan") == Some(CALLERS_PLAN);
    let has_sites = plan.is_none_or(|plan| plan.stretched().is_some());
    let all = DrillScript::all_embedded().filter(|(name, _)| *name != UPGRADE_DRILL);
    let mut tasks: Vec<DrillTask> =
        all.map(|(name, _)| embedded_drill(name)).collect::<Result<_, _>>()?;
    tasks.retain(|task| has_sites || !DrillScript::needs_sites(&task.text));
    tasks.retain(|task| has_own_plans || !DrillScript::has_callers(&task.text));
    Ok(tasks)
}

fn embedded_drill(name: &str) -> anyhow::Result<DrillTask> {
    let Some(text) = DrillScript::embedded(name) else {
        let known: Vec<&str> = DrillScript::all_embedded().map(|(name, _)| name).collect();
        bail!("unknown drill {name:?}: use all, random, run FILE, {}", known.join(", "));
    };
    Ok(DrillTask { name: name.to_owned(), text: text.to_owned() })
}

fn random_task(args: &ParsedArgs, seed: u64) -> anyhow::Result<DrillTask> {
    let plan = plan_runner::load_plan(args.value("plan"))?;
    let text = random::generate(&plan, seed, random_time(args)?, random::Overlap::Pairs);
    Ok(DrillTask { name: "random".to_owned(), text })
}

fn random_time(args: &ParsedArgs) -> anyhow::Result<Duration> {
    Ok(Duration::from_secs(60 * minutes(args)?.unwrap_or(DEFAULT_MINUTES)))
}

/// Returns the value of `-minutes`.
fn minutes(args: &ParsedArgs) -> anyhow::Result<Option<u64>> {
    let minutes = args.value("minutes").map(str::parse).transpose().context("-minutes")?;
    match minutes {
        Some(other) if !(1..=MINUTES_MAX).contains(&other) => {
            bail!("-minutes must be from 1 to {MINUTES_MAX}")
        }
        minutes => Ok(minutes),
    }
}

fn repetitions(args: &ParsedArgs) -> anyhow::Result<usize> {
    let count = args.value("repeat").map_or(Ok(1), str::parse).context("-repeat")?;
    if !(1..=REPEAT_MAX).contains(&count) {
        bail!("-repeat must be from 1 to {REPEAT_MAX}");
    }
    Ok(count)
}

/// Runs each of the named drills the given number of times. `run_one` gets the name of the run, and returns `None` if
/// interrupted.
async fn run_drills<T>(
    context: &DrillContext<'_>,
    tasks: &[(&str, T)],
    times: usize,
    mut run_one: impl AsyncFnMut(&T, &str, &mut Interrupt) -> anyhow::Result<Option<DrillReport>>,
) -> anyhow::Result<ExitCode> {
    let mut reports = Vec::new();
    let mut interrupt = Interrupt::listen()?;
    let count = tasks.len() * times;
    let mut failed = 0;
    let runs = tasks.iter().flat_map(|task| (1..=times).map(move |number| (task, number)));
    for (run, ((drill, task), number)) in runs.enumerate() {
        if count > 1 {
            context.progress.step(&format!("\n{drill} ({} of {count})", run + 1));
        }
        let name = match times {
            1 => (*drill).to_owned(),
            _ => format!("{drill}-{number}"),
        };
        match run_one(task, &name, &mut interrupt).await {
            Ok(Some(report)) => {
                show(context, &report, &name)?;
                reports.push((name, report));
            }
            Ok(None) => {
                context.progress.step(&format!("interrupted: no result for {name}"));
                failed += 1;
                break;
            }
            Err(error) if count == 1 => return Err(error),
            Err(error) => {
                context.progress.step(&format!("{name} could not be run: {error:#}"));
                failed += 1;
            }
        }
    }
    let passed = reports.iter().filter(|(_, report)| report.passed).count();
    if count > 1 && !reports.is_empty() {
        let index = files::write_index(&context.report_dir, &reports)?;
        let message = format!("{passed} of {count} drills met all limits: {}", index.display());
        context.progress.step(&message);
    }
    let all_passed = failed == 0 && passed == reports.len();
    Ok(if all_passed { ExitCode::SUCCESS } else { ExitCode::FAILURE })
}

/// Monitors an existing federation while its operator injects faults.
async fn watch(context: &DrillContext<'_>, agents: &[&str]) -> anyhow::Result<ExitCode> {
    let mut interrupt = Interrupt::listen()?;
    let report = against::watch(context, agents, &mut interrupt).await?;
    show(context, &report, "against")?;
    Ok(if report.passed { ExitCode::SUCCESS } else { ExitCode::FAILURE })
}

/// Practises the loss of a datacenter of an existing federation.
async fn practise(
    context: &DrillContext<'_>,
    dc: &str,
    agents: &[&str],
) -> anyhow::Result<ExitCode> {
    let mut interrupt = Interrupt::listen()?;
    let report = practice::run(context, dc, agents, &mut interrupt).await?;
    show(context, &report, "practice")?;
    Ok(if report.passed { ExitCode::SUCCESS } else { ExitCode::FAILURE })
}

fn show(context: &DrillContext<'_>, report: &DrillReport, name: &str) -> anyhow::Result<()> {
    context.progress.flush();
    match context.format {
        ReportFormat::Pretty => print!("{}", text::write(report, compare::colours())),
        ReportFormat::Json => println!("{}", serde_json::to_string_pretty(report)?),
    }
    let page = files::write(&context.report_dir.join(name), report)?;
    context.progress.step(&format!("report: {}", page.display()));
    Ok(())
}

/// Starts a federation, runs a drill on it and stops it. Returns `None` if interrupted.
async fn run_drill(
    context: &DrillContext<'_>,
    task: &DrillTask,
    name: &str,
    interrupt: &mut Interrupt,
) -> anyhow::Result<Option<DrillReport>> {
    let args = context.args;
    let drill = || format!("drill {}", task.name);
    let (plan_name, plan, script) = parse_for_plan(args, task)?;
    let mut config = plan_runner::run_config(args, plan.clone(), context.executable.clone());
    config.seed = context.seed as u32;
    config.relayed = relayed(&script, &plan);
    // Files of an earlier drill would be mistaken for those of this one.
    config.dir = config.dir.map(|dir| dir.join(name));
    if let Some(dir) = config.dir.as_ref().filter(|dir| dir.exists()) {
        bail!("{} exists from an earlier drill: remove it, or use another -dir", dir.display());
    }
    check(&script, &config).with_context(drill)?;
    let metadata = RunMetadata {
        drill: script.name.clone(),
        about: script.about.clone(),
        plan: plan_name,
        environment: describe_plan(&plan),
        began: config.now.format(&time::format_description::well_known::Rfc3339)?,
        seed: context.seed,
    };
    let mut federation = if args.is_set("containers") {
        start_containers(context, &script, config).await?
    } else {
        LocalFederation::start(config)?
    };
    context.progress.step(&federation.summary());
    let http = HttpClient::new();
    let outcome = tokio::select! {
        biased;
        () = interrupt.wait() => Ok(None),
        history = runner::run(&script, &mut federation, &http, &context.progress) => {
            let report = history.map(|it| Some(summary::report(metadata, &it)));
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

/// Returns the name of the plan on which a drill runs, the plan, and the parsed drill.
fn parse_for_plan(
    args: &ParsedArgs,
    task: &DrillTask,
) -> anyhow::Result<(String, TopologyPlan, DrillScript)> {
    let drill = || format!("drill {}", task.name);
    let plan_name = match args.value("plan") {
        Some(name) => name.to_owned(),
        None => DrillScript::plan_of(&task.text).with_context(drill)?,
    };
    let mut plan = plan_runner::load_with_proxies(Some(&plan_name), args)?;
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
    if script.faults().any(|it| it.is_partial() && it.is_within_datacenter()) {
        bail!("drill {}: links between containers of a datacenter can only be cut", script.name);
    }
    context.progress.step("creating containers");
    let relayed = relayed_between_containers(script, &plan);
    Ok(compose::start(plan, binary, seed, relayed, now).await?)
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

/// Same for containers, whose links can be cut without a relay.
fn relayed_between_containers(script: &DrillScript, plan: &TopologyPlan) -> RelayScope {
    if script.faults().any(DrillFault::is_partial) || !plan.links.is_unimpaired() {
        RelayScope::Wan
    } else {
        RelayScope::Off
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
        Ok(Some(report)) => report.passed,
        Err(_) => false,
    };
    if args.is_set("keep") || !succeeded { Keep::Files } else { Keep::Nothing }
}

/// Returns the target datacenter of a drill.
fn target_datacenter(args: &ParsedArgs, plan: &TopologyPlan) -> anyhow::Result<Datacenter> {
    if let Some(name) = args.value("dc") {
        let dc = Datacenter::new(name)?;
        return match plan.datacenter(&dc) {
            Some(_) => Ok(dc),
            None => {
                let all = Vec::from_iter(plan.datacenters.iter().map(|it| it.name.as_str()));
                bail!("-dc={name}: no such datacenter; available: {}", all.join(", "))
            }
        };
    }
    let second = plan.datacenters.get(1).or(plan.datacenters.first());
    Ok(second.context("the plan has no datacenter")?.name.clone())
}

fn format(args: &ParsedArgs) -> anyhow::Result<ReportFormat> {
    match args.value("format") {
        None | Some("pretty") => Ok(ReportFormat::Pretty),
        Some("json") => Ok(ReportFormat::Json),
        Some(other) => bail!("invalid -format {other:?}: use pretty or json"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn line(args: &str) -> ParsedArgs {
        let args: Vec<String> = args.split_whitespace().map(str::to_owned).collect();
        flags::parse_interspersed(&FLAGS(), ArgumentCount::One, &args).unwrap()
    }

    #[test]
    fn default_target_is_the_second_datacenter() {
        let plan = plan_runner::load_plan(None).unwrap();
        let about = |args: &str| target_datacenter(&line(args), &plan).map(|dc| dc.to_string());
        assert_eq!(about("").unwrap(), "dc2");
        assert_eq!(about("-dc=dc3").unwrap(), "dc3");
        assert!(about("-dc=dc9").is_err());
    }

    #[test]
    fn packets_are_relayed_only_where_links_are_faulty() {
        let plan = plan_runner::load_plan(None).unwrap();
        let ways = |name: &str| {
            let scene = ScriptContext::of_plan(&plan, &plan.datacenters[1].name);
            let script =
                DrillScript::parse(name, DrillScript::embedded(name).unwrap(), scene).unwrap();
            (relayed(&script, &plan), relayed_between_containers(&script, &plan))
        };
        assert_eq!(ways("lose-datacenter"), (RelayScope::Off, RelayScope::Off));
        assert_eq!(ways("split-wan"), (RelayScope::Wan, RelayScope::Off));
        assert_eq!(ways("slow-wan"), (RelayScope::Wan, RelayScope::Wan));
        assert_eq!(ways("split-datacenter"), (RelayScope::All, RelayScope::Off));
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
        let args = flags::parse(&FLAGS(), ArgumentCount::None, &[]).unwrap();
        assert!(embedded_drills(&args).unwrap().iter().all(|task| task.name != UPGRADE_DRILL));
    }

    #[test]
    fn repetitions_are_limited() {
        assert_eq!(repetitions(&line("")).unwrap(), 1);
        assert_eq!(repetitions(&line("-repeat=5")).unwrap(), 5);
        assert!(
            repetitions(&line("-repeat=0")).is_err() && repetitions(&line("-repeat=x")).is_err()
        );
    }
}
