//! `causeway drill -compose`, and `-against` with `-inject`: drills of the user's own application. Also `drill clear`.

use std::{collections::BTreeSet, env, path::Path, process::ExitCode, slice, time::Duration};

use anyhow::{Context, anyhow, bail, ensure};
use cli::{api_client::token, flags::ParsedArgs, interrupt::Interrupt};
use drills::{
    application::{
        probe::Probe,
        steps::{ApplicationDrill, DrillRequest, StepsError, TargetChoice},
    },
    drill::{
        random::Overlap,
        script::{DrillScript, DrillSource},
    },
    processes::progress::ProgressReporter,
    report::datacenters::LeftOutDatacenter,
    target::{
        application::ApplicationTarget,
        compose::{ComposeConfig, ComposeTarget},
        programs::{FaultPrograms, ProgramCommands},
    },
};
use primitives::duration;
use topology::{Datacenter, plan::TopologyPlan};

use super::{
    DrillContext, DrillTask, against, embedded_drill, file_task, random_task, read_text,
    repetitions, series::run_drills, target_datacenter, turns::Turns,
};

/// Minimum time of the faults of a built-in drill. Applications often fail some seconds after a fault, when a timeout or
/// a lease ends.
const DEFAULT_HOLD: Duration = Duration::from_secs(30);

/// The whole history is kept in memory.
const HOLD_MAX: Duration = Duration::from_secs(3600);

/// Flags that only make sense here, and flags that only make sense for a test federation or a practice.
const OWN_FLAGS: [&str; 5] = ["probe", "probes", "dry-run", "inject", "clear"];
const OTHER_FLAGS: [&str; 9] =
    ["plan", "containers", "dir", "from", "proxy", "plain", "keep", "check", "override"];

/// Tells whether the flags name an application, and rejects those that would be ignored.
pub(super) fn is_selected(args: &ParsedArgs) -> anyhow::Result<bool> {
    let given =
        |flags: &[&'static str]| flags.iter().copied().find(|flag| args.value(flag).is_some());
    let Some(selector) = given(&["compose", "project", "inject", "clear"]) else {
        return match given(&OWN_FLAGS) {
            Some(flag) => bail!("-{flag} needs -compose=FILE, or -against with -inject and -clear"),
            None => Ok(false),
        };
    };
    let is_compose = ["compose", "project"].contains(&selector);
    let conflict =
        given(&OTHER_FLAGS).or(given(&["against", "inject", "clear"]).filter(|_| is_compose));
    if let Some(flag) = conflict {
        bail!("-{selector} and -{flag} cannot be used together");
    }
    let is_complete = ["against", "inject", "clear"].iter().all(|flag| args.text(flag).is_some());
    ensure!(
        is_compose || is_complete,
        "-against=URL, -inject=COMMAND and -clear=COMMAND belong together"
    );
    Ok(true)
}

pub(super) async fn run(
    context: &DrillContext<'_>,
    positional: &[&str],
) -> anyhow::Result<ExitCode> {
    let args = context.args;
    let mut probes = probes(context)?;
    let mut positional = positional;
    // A file that only has probes is checked with the usual drill.
    if let ["validate", file] = positional
        && !DrillScript::has_steps(&read_text(file)?)
    {
        probes.extend(read_probes(file)?);
        positional = &["validate"];
    }
    if let (Some(inject), Some(clear)) = (args.text("inject"), args.text("clear")) {
        if let ["all" | "random" | "clear"] = positional {
            bail!("drill {} needs -compose: with -inject, name one drill or a file", positional[0]);
        }
        let commands = ProgramCommands { inject: inject.to_owned(), clear: clear.to_owned() };
        let (http, agents) =
            against::connect(context, &Vec::from_iter(args.values("against"))).await?;
        let mut target = FaultPrograms::connect(&http, &agents, commands).await?;
        return run_on(context, positional, &probes, &mut target).await;
    }
    let project = env::var_os("COMPOSE_PROJECT_NAME").and_then(|name| name.into_string().ok());
    let files =
        Vec::from_iter(args.values("compose").filter(|file| !file.is_empty()).map(Path::new));
    let mut projects = Vec::from_iter(args.values("project").filter(|name| !name.is_empty()));
    if projects.is_empty() {
        projects.extend(project.as_deref().filter(|name| !name.is_empty()));
    }
    let token = token::read(args, |name| env::var_os(name)?.into_string().ok())?;
    let token = token.and_then(|token| token.to_str().ok().map(str::to_owned));
    let config = ComposeConfig {
        files,
        projects,
        executable: &context.executable,
        token,
        is_dry_run: is_dry_run(args, positional),
        progress: &context.progress,
    };
    if positional == ["clear"] {
        if !ComposeTarget::clear_leftovers(&config).await? {
            context.progress.step("No drill has left a fault.");
        }
        return Ok(ExitCode::SUCCESS);
    }
    let mut target = ComposeTarget::open(&config).await?;
    let result = match target.require_datacenters() {
        Ok(()) => run_on(context, positional, &probes, &mut target).await,
        Err(error) => Err(error.into()),
    };
    target.close().await;
    result
}

fn is_dry_run(args: &ParsedArgs, positional: &[&str]) -> bool {
    args.is_set("dry-run") || positional.first() == Some(&"validate")
}

/// Returns the probes of `-probe` and `-probes`.
fn probes(context: &DrillContext<'_>) -> anyhow::Result<Vec<Probe>> {
    let args = context.args;
    let mut probes = Vec::new();
    for url in args.values("probe") {
        probes.push(Probe::from_url(url).map_err(|reason| anyhow!("-probe: {reason}"))?);
    }
    for file in args.values("probes") {
        if DrillScript::has_steps(&read_text(file)?) {
            context.progress.step(&format!("Warning: -probes ignores the steps of {file}. To run them, use causeway drill run {file}."));
        }
        probes.extend(read_probes(file)?);
    }
    Ok(probes)
}

fn read_probes(file: &str) -> anyhow::Result<Vec<Probe>> {
    let probes = Probe::parse_all(&read_text(file)?).with_context(|| file.to_owned())?;
    ensure!(!probes.is_empty(), "{file} has no [[probe]]");
    Ok(probes)
}

/// Says what the drills will do, and runs them.
async fn run_on(
    context: &DrillContext<'_>,
    positional: &[&str],
    probes: &[Probe],
    target: &mut impl ApplicationTarget,
) -> anyhow::Result<ExitCode> {
    let args = context.args;
    let layout = target.layout().clone();
    let plan = layout.plan();
    let is_dry_run = is_dry_run(args, positional);
    let say =
        |line: &str| if is_dry_run { println!("{line}") } else { context.progress.step(line) };
    say(&layout.description);
    layout.overview.iter().for_each(|line| say(&format!("  {line}")));
    let times = repetitions(args)?;
    let dc = &target_datacenter(args, &plan)?;
    let tasks = select_tasks(context, positional, &plan)?;
    let drills = adapt_drills(context, &tasks, (dc, probes), target, &say)?;

    let (_, first) = drills.first().context("no drill applies to this application")?;
    let mut names = Vec::from_iter(first.drills.iter().flat_map(ApplicationDrill::probe_names));
    let mut known = BTreeSet::new();
    names.retain(|name| known.insert(*name));
    match names.as_slice() {
        [] => say(
            "There is no probe, so only Causeway is checked, if the application has agents. Add a probe with -probe.",
        ),
        names => say(&format!("Probes: {}", names.join(", "))),
    }
    if is_dry_run {
        return Ok(ExitCode::SUCCESS);
    }
    let run = async |turns: &Turns, name: &str, interrupt: &mut Interrupt| {
        turns.run(context, (name, dc), target, interrupt).await
    };
    run_drills(context, &drills, times, run).await
}

/// Returns the drills that can run on the application, and says what each one will do.
fn adapt_drills<'a>(
    context: &DrillContext<'_>,
    tasks: &'a [DrillTask],
    (dc, probes): (&Datacenter, &[Probe]),
    target: &impl ApplicationTarget,
    say: &dyn Fn(&str),
) -> anyhow::Result<Vec<(&'a str, Turns)>> {
    let args = context.args;
    // The programs of -inject may only be made for one datacenter.
    let has_one_target = args.value("dc").is_some() || args.value("inject").is_some();
    let layout = target.layout();

    let is_one_of_many = tasks.len() > 1;
    let mut planned = Vec::<(&str, Turns)>::new();
    let mut left_out = Vec::new();
    for DrillTask { name, text, source } in tasks {
        let hold = hold(args, *source)?;
        let adapt = |dc: &Datacenter| {
            let request = DrillRequest { name, text, source: *source, dc, probes, hold };
            ApplicationDrill::new(request, target)
        };
        let choice = if has_one_target { TargetChoice::Fixed } else { layout.target_choice(text) };
        let targets = match choice {
            TargetChoice::Variable => &layout.datacenters,
            TargetChoice::Fixed | TargetChoice::Mixed => slice::from_ref(dc),
        };
        let mut turns = match Turns::plan(targets, dc, adapt) {
            Ok(turns) => turns,
            Err(StepsError::DoesNotApply(_)) if is_one_of_many => {
                left_out.push(name.as_str());
                continue;
            }
            Err(error) => bail!("drill {name}: {error}"),
        };

        if is_one_of_many {
            let earlier = Vec::from_iter(planned.iter().flat_map(|(_, turns)| &turns.drills));
            turns.leave_out(|drill| {
                if drill.lacks_targets || misses_target(args, drill) {
                    return Some("a fault has no target there");
                }
                let is_repeated = earlier.iter().any(|other| other.actions == drill.actions);
                is_repeated.then_some("it would repeat another drill")
            });
        }
        if turns.drills.is_empty() {
            left_out.push(name);
            continue;
        }
        // What a built-in drill says about itself is not what the user's program does.
        if args.value("inject").is_some() && *source == DrillSource::BuiltIn {
            turns.drills[0].script.about = "The fault that your -inject command causes".to_owned();
        }
        if choice == TargetChoice::Mixed {
            turns.drills[0].warnings.push(format!(
                "Note that only {dc} is the target, because the steps also name datacenters. To drill another one, add -dc."
            ));
        }
        announce(args, name, &turns, say);
        planned.push((name, turns));
    }

    if !left_out.is_empty() {
        let spare = if has_one_target { format!(", spare {dc}") } else { String::new() };
        let names = left_out.join(", ");
        say(&format!(
            "Left out, because they do not apply{spare} or repeat another drill: {names}"
        ));
    }
    Ok(planned)
}

/// Tells whether all faults are in other datacenters than that of `-dc`.
fn misses_target(args: &ParsedArgs, drill: &ApplicationDrill) -> bool {
    let has_faults = drill.script.faults().next().is_some();
    args.value("dc").is_some() && has_faults && !drill.targets(&drill.dc)
}

/// Says what a drill will do in each turn, and then what it cannot notice.
fn announce(args: &ParsedArgs, name: &str, turns: &Turns, say: &dyn Fn(&str)) {
    let order = if turns.drills.len() > 1 { " take each datacenter in turn, and" } else { "" };
    say(&format!("{name} will{order}"));

    let actions = turns.drills.iter().flat_map(|drill| &drill.actions);
    let warnings = turns.drills.iter().flat_map(|drill| &drill.warnings);
    let mut known = BTreeSet::new();
    for line in actions.filter(|line| known.insert(*line)) {
        say(&format!("  {line}"));
    }
    for LeftOutDatacenter { name, reason } in &turns.left_out {
        say(&format!("  leave out {name}: {reason}"));
    }
    for line in warnings.filter(|line| known.insert(*line)) {
        say(&format!("  {line}"));
    }

    let drill = &turns.drills[0];
    if misses_target(args, drill) {
        say(&format!(
            "  Warning: -dc={} does not select the target: the faults of {name} are in other datacenters.",
            drill.dc
        ));
    }
    let has_faults = drill.script.faults().next().is_some();
    if args.value("for").is_some() && has_faults && !drill.holds_faults() {
        say(&format!("  Warning: -for has no effect on {name}, whose faults end by themselves."));
    }
}

/// Returns the drills that the arguments name.
fn select_tasks(
    context: &DrillContext<'_>,
    positional: &[&str],
    plan: &TopologyPlan,
) -> anyhow::Result<Vec<DrillTask>> {
    Ok(match positional {
        ["run" | "validate"] => vec![embedded_drill("lose-datacenter")?],
        ["run" | "validate", file] => vec![file_task(file)?],
        ["random"] => vec![random_task(context, plan, Overlap::None)?],
        ["all"] => DrillScript::all_embedded()
            .map(|(name, _)| embedded_drill(name))
            .collect::<Result<_, _>>()?,
        _ => vec![embedded_drill(positional[0])?],
    })
}

fn hold(args: &ParsedArgs, source: DrillSource) -> anyhow::Result<Duration> {
    let hold = args.value("for").map(duration::parse).transpose().context("-for")?;
    ensure!(hold <= Some(HOLD_MAX), "-for must be at most {}", duration::format(HOLD_MAX));
    Ok(hold.unwrap_or(if source == DrillSource::BuiltIn { DEFAULT_HOLD } else { Duration::ZERO }))
}
