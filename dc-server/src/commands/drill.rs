//! `causeway drill`: runs a test federation, injects faults, and checks limits for the recovery.
//!
//! Progress is written to standard error and the report to standard [`output`]. The report is also
//! saved as JSON and as an HTML page. Exit code 0: all limits were met; 1: a limit was exceeded
//! or not tested, or a drill could not be run; 3: inconclusive, because of other work on the machine.

mod against;
mod application;
mod compare;
mod federation;
mod output;
mod practice;
mod series;
mod turns;
mod unused_flags;
mod validate;

use std::{
    env, fs,
    path::{Path, PathBuf},
    process::ExitCode,
    time::Duration,
};

use anyhow::{Context, bail, ensure};
use cli::{
    CliCommand,
    api_client::{self, token},
    flags::{self, ArgumentCount, Flag, ParsedArgs},
    interrupt::Interrupt,
};
use drills::{
    drill::{
        random::{self, Overlap},
        script::{DrillScript, DrillSource},
    },
    load_monitor::LoadMonitor,
    processes::progress::ProgressReporter,
    report::DrillReport,
    target::companion,
    wording::join,
};
use time::{OffsetDateTime, format_description::well_known::Rfc3339};
use topology::{Datacenter, plan::TopologyPlan};

use self::{
    output::ReportFormat,
    series::{DrillPlan, RunEnd, run_drills},
};
use crate::commands::{plan_runner, progress::StderrProgress};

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
  were met. Exits with 1 if a limit was exceeded or could not be tested, and
  with 3 if other work on the machine has made the result inconclusive.

      $ causeway drill lose-datacenter
      $ causeway drill split-wan -plan=two-dc -report=friday
      $ causeway drill show flap > mine.toml && causeway drill run mine.toml
      $ causeway drill rolling-upgrade -from=/usr/bin/causeway

  On a plan with a service mesh, clients also call services through their proxies.

      $ causeway drill rotate-ca -plan=mesh
      $ causeway drill lose-datacenter -plan=mesh -proxy=envoy

  With -compose it injects the faults into your own running Compose project, and
  reports how long your probes failed and which records were lost. The label
  causeway.datacenter says in which datacenter a service runs. Without -dc, the
  drill takes each datacenter in turn. clear ends the faults of a drill that has
  crashed. For other machines, -inject and -clear name your programs.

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
    "dc=name" => "Target datacenter of the faults. The default is the second one, or with -compose each one in turn.",
    "seed=number" => "Random seed. The same seed injects the same faults.",
    "against=url" =>
        "Monitor the federation of this agent instead of starting one. Can be repeated.",
    "inject=command" => "Shell command that injects a fault, for -against.",
    "clear=command" => "Shell command that clears the fault again.",
    "compose=file" => "Inject the faults into the running project of this Compose file. Can be repeated.",
    "project=name" =>
        "Name of the Compose project. Can be repeated. Environment variable: COMPOSE_PROJECT_NAME.",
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
    "detailed" => "Print the full report on a terminal, as in a pipe: the timeline, all limits and all figures.",
    "containers" => "Run the plan in containers. Requires Docker and Compose.",
    "keep" => "Keep configuration, logs and data (not of containers) even if all limits were met.",
};

pub(super) const COMMAND: CliCommand = CliCommand::long_running(
    "drill",
    "Inject faults into a test federation and check the recovery",
    help,
    |args, start| {
        Box::pin(async move { run(&args, start.executable, start.revision.commit).await })
    },
);

fn help(_args: &[String]) -> String {
    format!("{USAGE}{}\nOptions:\n{}", drill_list(), flags::help(&all_flags()))
}

fn all_flags() -> Vec<Flag> {
    [FLAGS(), api_client::tls_flags(), plan_runner::FLAGS()].concat()
}

struct DrillTask {
    name: String,
    text: String,
    source: DrillSource,
}

impl DrillPlan for &DrillTask {}

/// Settings that apply to all drills of a command.
struct DrillContext<'a> {
    args: &'a ParsedArgs,
    executable: PathBuf,
    revision: &'static str,
    seed: u64,
    report_dir: PathBuf,
    format: ReportFormat,
    progress: StderrProgress,
    load: LoadMonitor,
}

impl DrillContext<'_> {
    /// Returns an empty report for a drill that begins now.
    fn report_header(&self, drill: &str, about: &str) -> DrillReport {
        let user = ["SUDO_USER", "USER", "LOGNAME"]
            .into_iter()
            .find_map(|name| env::var_os(name)?.into_string().ok());
        let user = user.unwrap_or_else(|| format!("user {}", rustix::process::getuid().as_raw()));
        let machine = fs::read_to_string("/proc/sys/kernel/hostname").unwrap_or_default();
        let began = OffsetDateTime::now_utc().format(&Rfc3339);
        DrillReport {
            drill: drill.to_owned(),
            about: about.to_owned(),
            began: began.expect("the present time has a format"),
            operator: format!("{user}@{}", machine.trim()),
            revision: self.revision.to_owned(),
            seed: self.seed,
            ..DrillReport::default()
        }
    }
}

pub(super) async fn run(
    args: &[String],
    executable: PathBuf,
    revision: &'static str,
) -> anyhow::Result<ExitCode> {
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
    let seed = seed(&args)?;
    let context = DrillContext {
        args: &args,
        executable,
        revision,
        seed,
        report_dir: PathBuf::from(args.value("report").unwrap_or(DEFAULT_REPORT_DIR)),
        format: ReportFormat::select(&args, output::stdout_terminal())?,
        progress: StderrProgress::new()?,
        load: LoadMonitor::start(),
    };
    dispatch(&context, &positional).await
}

/// Runs the form of the command that the arguments select.
async fn dispatch(context: &DrillContext<'_>, positional: &[&str]) -> anyhow::Result<ExitCode> {
    let args = context.args;
    let against: Vec<&str> = args.values("against").collect();
    let expected = match positional {
        ["run", ..] if against.is_empty() => ArgumentCount::Two,
        ["run", _] | ["show" | "practice" | "validate", ..] => ArgumentCount::Two,
        _ => ArgumentCount::One,
    };
    flags::check_argument_count(&all_flags(), expected, &args.positional)?;
    let is_application = application::is_selected(args)?;
    unused_flags::warnings(args, is_application)
        .iter()
        .for_each(|line| context.progress.step(line));

    let tasks = match positional {
        ["show", name] => {
            print!("{}", embedded_drill(name)?.text);
            return Ok(ExitCode::SUCCESS);
        }
        ["practice", _] if is_application => {
            bail!("for an application, use the drill practise-loss")
        }
        _ if is_application => return application::run(context, positional).await,
        ["clear"] => bail!("drill clear needs -compose=FILE or -project=NAME"),
        ["validate", file] => return validate::run(args, file),
        ["run"] if !against.is_empty() => {
            let watch = async |(): &(), _: &str, interrupt: &mut Interrupt| {
                against::watch(context, &against, interrupt).await.map(RunEnd::Completed)
            };
            return run_drills(context, &[("against", ())], 1, watch).await;
        }
        ["practice", dc] => {
            let practise = async |(): &(), _: &str, interrupt: &mut Interrupt| {
                practice::run(context, dc, &against, interrupt).await.map(RunEnd::Completed)
            };
            return run_drills(context, &[("practice", ())], 1, practise).await;
        }
        _ if !against.is_empty() => bail!(
            "-against cannot be used with a drill alone: add -inject and -clear, or use causeway drill run -against=URL"
        ),
        ["run", file] => vec![file_task(file)?],
        ["random"] => {
            let plan = plan_runner::load_plan(args.value("plan"))?;
            vec![random_task(context, &plan, Overlap::Pairs)?]
        }
        ["all"] => embedded_drills(args)?,
        [name, ..] => vec![embedded_drill(name)?],
        [] => Vec::new(),
    };
    let tasks = Vec::from_iter(tasks.iter().map(|task| (task.name.as_str(), task)));
    let run = async |task: &&DrillTask, name: &str, interrupt: &mut Interrupt| {
        federation::run_drill(context, task, name, interrupt).await.map(RunEnd::from)
    };
    run_drills(context, &tasks, repetitions(args)?, run).await
}

fn seed(args: &ParsedArgs) -> anyhow::Result<u64> {
    match args.value("seed") {
        None => Ok(u64::from(std::process::id())),
        Some(text) => text.parse().with_context(|| format!("-seed={text}")),
    }
}

fn read_text(file: &str) -> anyhow::Result<String> {
    fs::read(file).and_then(primitives::text::decode).with_context(|| format!("cannot read {file}"))
}

fn file_task(file: &str) -> anyhow::Result<DrillTask> {
    let stem = Path::new(file).file_stem().map(|stem| stem.to_string_lossy().into_owned());
    Ok(DrillTask {
        name: stem.unwrap_or_else(|| "drill".to_owned()),
        text: read_text(file)?,
        source: DrillSource::File,
    })
}

fn drill_list() -> String {
    let drills = DrillScript::all_embedded();
    drills.map(|(name, about)| format!("    {name:<22} {about}\n")).collect()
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
    Ok(DrillTask { name: name.to_owned(), text: text.to_owned(), source: DrillSource::BuiltIn })
}

fn random_task(
    context: &DrillContext<'_>,
    plan: &TopologyPlan,
    overlap: Overlap,
) -> anyhow::Result<DrillTask> {
    let time = Duration::from_secs(60 * minutes(context.args)?.unwrap_or(DEFAULT_MINUTES));
    let text = random::generate(plan, context.seed, time, overlap);
    Ok(DrillTask { name: "random".to_owned(), text, source: DrillSource::Random })
}

/// Returns the value of `-minutes`.
fn minutes(args: &ParsedArgs) -> anyhow::Result<Option<u64>> {
    let minutes = args.value("minutes").map(str::parse).transpose().context("-minutes")?;
    let is_valid = minutes.is_none_or(|minutes| (1..=MINUTES_MAX).contains(&minutes));
    ensure!(is_valid, "-minutes must be from 1 to {MINUTES_MAX}");
    Ok(minutes)
}

fn repetitions(args: &ParsedArgs) -> anyhow::Result<usize> {
    let count = args.value("repeat").map_or(Ok(1), str::parse).context("-repeat")?;
    ensure!((1..=REPEAT_MAX).contains(&count), "-repeat must be from 1 to {REPEAT_MAX}");
    Ok(count)
}

/// Returns the datacenter of `-dc`, or the default.
fn target_datacenter(args: &ParsedArgs, plan: &TopologyPlan) -> anyhow::Result<Datacenter> {
    if let Some(name) = args.value("dc") {
        let dc = Datacenter::new(name)?;
        let all = join(plan.datacenters.iter().map(|planned| &planned.name), ", ");
        ensure!(plan.datacenter(&dc).is_some(), "-dc={name}: no such datacenter; available: {all}");
        return Ok(dc);
    }
    let second = plan.datacenters.get(1).or(plan.datacenters.first());
    Ok(second.context("the plan has no datacenter")?.name.clone())
}

#[cfg(test)]
mod tests {
    use super::*;

    pub(super) fn line(args: &str) -> ParsedArgs {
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
    fn repetitions_are_limited() {
        assert_eq!(repetitions(&line("")).unwrap(), 1);
        assert_eq!(repetitions(&line("-repeat=5")).unwrap(), 5);
        assert!(
            repetitions(&line("-repeat=0")).is_err() && repetitions(&line("-repeat=x")).is_err()
        );
    }
}
