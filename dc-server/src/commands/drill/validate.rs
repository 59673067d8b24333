//! `causeway drill validate`: checks a drill file or a file of probes, and runs nothing.

use std::process::ExitCode;

use anyhow::{Context, ensure};
use cli::flags::ParsedArgs;
use drills::{
    application::{probe::Probe, steps},
    drill::script::DrillScript,
};

use super::{federation::parse_for_plan, file_task};

pub(super) fn run(args: &ParsedArgs, file: &str) -> anyhow::Result<ExitCode> {
    let task = file_task(file)?;
    let probes = Probe::parse_all(&task.text).with_context(|| file.to_owned())?.len();
    let has_steps = DrillScript::has_steps(&task.text);
    ensure!(has_steps || probes > 0, "{file} has no [[step]] and no [[probe]]");
    if probes == 0 {
        let hint = || format!("{file} (for a Compose project, add -compose=FILE)");
        let (plan_name, plan, mut script) = parse_for_plan(args, &task).with_context(hint)?;
        for step in script.fit_to_plan(&plan) {
            println!("A step cannot be run, so the drill will not pass: {step}");
        }
        println!("{file} is valid for the plan {plan_name}.");
        return Ok(ExitCode::SUCCESS);
    }
    if has_steps {
        steps::parse_alone(&task.name, &task.text).with_context(|| file.to_owned())?;
    }
    println!(
        "{file} is valid. To check the names of its datacenters and containers, add -compose=FILE."
    );
    Ok(ExitCode::SUCCESS)
}
