//! `causeway topology render` writes a Compose project, and `topology wait` is the job in that project that waits for it.

use std::path::{Path, PathBuf};

use anyhow::bail;
use cli::flags::{Flag, ParsedArgs};
use drills::compose::{
    self, project,
    subnet::{self, Subnet},
    wait,
};

use crate::commands::{
    plan_runner::{self, PlanFile},
    progress::StderrProgress,
};

pub(super) const SUBNET: Flag = Flag::value(
    "subnet",
    "network",
    "Private network for the containers. The default is 10.77.0.0/16.",
);

pub(super) const FLAGS: fn() -> Vec<Flag> = cli::flags! {
    plan_runner::PROXY,
    "dir=path" => "New or empty directory for the files.",
    "format=name" => "Output format. Only compose (docker-compose) is supported.",
    "binary=path" => "Path of the causeway binary for the containers. The default is this binary.",
    "base=image" =>
        "Image to add the binary to, for example with a shell for script checks. It must have the libraries that the binary needs. The default is an image with only these libraries, or that of Envoy.",
    SUBNET,
};

/// Writes the files for containers, and returns instructions for them.
pub(super) fn render(
    args: &ParsedArgs,
    plan_name: Option<&str>,
    executable: PathBuf,
) -> anyhow::Result<String> {
    let file = PlanFile::read(plan_name)?;
    let mut plan = plan_runner::with_proxies(file.parse()?, args)?;
    if let Some(other) = args.value("format").filter(|format| *format != "compose") {
        bail!("invalid -format {other:?}: use compose");
    }
    let Some(dir) = args.value("dir") else {
        bail!("-dir is missing: set a new or empty directory")
    };

    // Otherwise each datacenter would be its own primary, which `federation status` reports as a mistake.
    plan.primary = plan.primary.or_else(|| Some(plan.datacenters.first()?.name.clone()));
    let binary = args.value("binary").map(Path::new);
    let settings = compose::RenderSettings {
        plan,
        plan_text: Some(file.text),
        dir: PathBuf::from(dir),
        binary: binary.map_or(executable, Path::to_owned),
        base: args.value("base").map(str::to_owned),
        subnet: subnet(args)?,
        audience: compose::Audience::Users,
        now: time::OffsetDateTime::now_utc(),
    };
    let rendered = compose::render(&settings)?;
    Ok(project::instructions(&rendered.layout, dir))
}

pub(super) async fn wait(args: &ParsedArgs, plan_name: Option<&str>) -> anyhow::Result<()> {
    let plan = plan_runner::load_plan(plan_name)?;
    let layout = compose::create_layout(&plan, subnet(args)?, Path::new(""))?;
    Ok(wait::until_ready(&layout, &StderrProgress::new()?).await?)
}

fn subnet(args: &ParsedArgs) -> anyhow::Result<Subnet> {
    Ok(args.value("subnet").map_or(Ok(subnet::DEFAULT), str::parse)?)
}
