//! Common flags and functions of `topology` and `drill`: plan, binary, directory and shutdown.

use std::{fs, path::PathBuf};

use anyhow::{Context, bail};
use cli::flags::{Flag, ParsedArgs};
use drills::processes::{
    Keep, LaunchConfig, LocalFederation, RelayScope, Security, progress::ProgressReporter,
};
use primitives::text;
use topology::plan::{self, ProxyProgram, TopologyPlan};

pub(super) const PROXY: Flag = Flag::value(
    "proxy",
    "builtin|envoy",
    "Program for the sidecars and mesh gateways of the plan. envoy must be in PATH, or in the image of containers.",
);

/// Flags of all commands that run a plan.
pub(super) const FLAGS: fn() -> Vec<Flag> = cli::flags! {
    PROXY,
    "dir=path" => "New or empty directory for configuration, data and logs. It is kept.",
    "binary=path" =>
        "Path of the causeway binary to run the agents with. The default is this binary.",
    "plain" => "Run the agents without certificates, for comparison with other programs.",
};

/// The text of an embedded plan or of a plan file.
pub(super) struct PlanFile<'a> {
    name: &'a str,
    pub(super) text: String,
}

impl<'a> PlanFile<'a> {
    /// `None` selects the default plan.
    pub(super) fn read(name: Option<&'a str>) -> anyhow::Result<Self> {
        let name = name.unwrap_or(plan::DEFAULT_PLAN);
        if let Some(text) = TopologyPlan::embedded_text(name) {
            return Ok(Self { name, text: text.to_owned() });
        }
        let text = fs::read(name).and_then(text::decode).with_context(|| {
            let embedded = TopologyPlan::embedded_names().collect::<Vec<_>>().join(", ");
            format!("cannot read plan {name} (embedded plans: {embedded})")
        })?;
        Ok(Self { name, text })
    }

    pub(super) fn parse(&self) -> anyhow::Result<TopologyPlan> {
        TopologyPlan::parse(&self.text).with_context(|| format!("plan {}", self.name))
    }
}

/// Loads an embedded plan by name, or a plan file. `None` selects the default plan.
pub(super) fn load_plan(name: Option<&str>) -> anyhow::Result<TopologyPlan> {
    PlanFile::read(name)?.parse()
}

/// Gives a plan the proxies of `-proxy`.
pub(super) fn with_proxies(
    mut plan: TopologyPlan,
    args: &ParsedArgs,
) -> anyhow::Result<TopologyPlan> {
    plan.mesh.program = match args.value("proxy") {
        None | Some("builtin") => ProxyProgram::BuiltIn,
        Some("envoy") if plan.mesh.is_empty() => {
            bail!("-proxy: the plan has no sidecars: use the plan mesh")
        }
        Some("envoy") => ProxyProgram::Envoy,
        Some(other) => bail!("invalid -proxy {other:?}: use builtin or envoy"),
    };
    Ok(plan)
}

/// Returns the settings for running a plan.
pub(super) fn run_config(
    args: &ParsedArgs,
    plan: TopologyPlan,
    executable: PathBuf,
) -> LaunchConfig {
    LaunchConfig {
        relayed: RelayScope::of_plan(&plan),
        plan,
        binary: args.value("binary").map_or_else(|| executable.clone(), PathBuf::from),
        earlier: args.value("from").map(PathBuf::from),
        own_binary: executable,
        security: if args.is_set("plain") { Security::Plain } else { Security::Certificates },
        dir: args.value("dir").map(PathBuf::from),
        seed: std::process::id(),
        now: time::OffsetDateTime::now_utc(),
    }
}

/// Stops a federation, and prints its directory if it still exists.
pub(super) async fn stop(
    federation: LocalFederation,
    keep: Keep,
    progress: &dyn ProgressReporter,
) -> anyhow::Result<()> {
    if let Some(dir) = federation.stop(keep).await? {
        progress.step(&format!("configuration, data and logs are in {}", dir.display()));
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn unknown_plan_error_lists_embedded_plans() {
        let error = load_plan(Some("/nowhere/at-all.toml")).unwrap_err().to_string();
        assert!(error.contains("three-dc"), "{error}");
    }
}
