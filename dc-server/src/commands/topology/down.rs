//! `causeway topology down`: stops a running topology from another terminal, like Ctrl-C in its
//! own.

use std::{env, path::Path};

use anyhow::{Context, bail};
use drills::processes::runs::ActiveRun;

/// Stops the topology in a directory, or the only one of this user. Returns the message to print.
pub(super) async fn down(dir: Option<&str>) -> anyhow::Result<String> {
    let run = match dir {
        Some(dir) => ActiveRun::at(Path::new(dir))?
            .with_context(|| format!("no topology is running in {dir}"))?,
        None => only_run(ActiveRun::all(&env::temp_dir()))?,
    };
    let ActiveRun { dir, state } = &run;
    eprintln!("stopping {} (process {})", state.summary(), state.process);
    run.terminate().await?;
    let files =
        if dir.exists() { format!("; its files are in {}", dir.display()) } else { String::new() };
    Ok(format!("down{files}\n"))
}

fn only_run(mut runs: Vec<ActiveRun>) -> anyhow::Result<ActiveRun> {
    if runs.len() > 1 {
        let line =
            |run: &ActiveRun| format!("\n  -dir={}  {}", run.dir.display(), run.state.summary());
        let list: String = runs.iter().map(line).collect();
        bail!("several topologies are running, select one with -dir:{list}");
    }
    runs.pop().context("no topology of this user is running")
}
