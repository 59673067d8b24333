//! Checks the version of Envoy, and replaces this process by it.
//!
//! The bootstrap file contains the token, so it exists only in memory.

use std::{
    collections::BTreeMap,
    fs::File,
    io::Write,
    os::{fd::AsRawFd, unix::process::CommandExt},
    process::{Command, Stdio},
};

use anyhow::{Context, bail};
use api::versions::ENVOY_VERSIONS;
use cli::flags::{Flag, ParsedArgs};
use drills::processes::process::PARENT_PIPE;
use host::programs;
use rustix::{
    fs::{MemfdFlags, memfd_create},
    process::{Signal, set_parent_process_death_signal},
};

pub(super) const FLAGS: fn() -> Vec<Flag> = cli::flags! {
    "envoy-binary=path" => "Path of Envoy. The default is envoy in PATH.",
    "ignore-envoy-compatibility" => "Run a version of Envoy that is not supported.",
};

/// Without one of these, several instances of Envoy on a machine would take each other for a restart.
const HOT_RESTART_OPTIONS: [&str; 4] =
    ["--disable-hot-restart", "--restart-epoch", "--base-id", "--use-dynamic-base-id"];

/// Returns the command for Envoy, without its bootstrap file.
pub(super) fn prepare(
    args: &ParsedArgs,
    env: &BTreeMap<String, String>,
) -> anyhow::Result<Command> {
    if env.get(PARENT_PIPE).is_some_and(|value| value == "1") || super::supervisor::is_child(env) {
        // Envoy does not watch its standard input, so it could outlive a drill or a supervisor that is killed.
        set_parent_process_death_signal(Some(Signal::KILL))?;
    }
    let program = args.text("envoy-binary").unwrap_or("envoy");
    if !args.is_set("ignore-envoy-compatibility") {
        let output =
            programs::command::<Command>(program).arg("--version").stdin(Stdio::null()).output();
        let output = output.with_context(|| {
            format!("cannot run {program}: install Envoy, or set -envoy-binary")
        })?;
        check_version(&String::from_utf8_lossy(&output.stdout))?;
    }
    let mut envoy: Command = programs::command(program);
    let is_chosen = |arg: &String| HOT_RESTART_OPTIONS.iter().any(|option| arg.starts_with(option));
    if !args.positional.iter().any(is_chosen) {
        envoy.arg(HOT_RESTART_OPTIONS[0]);
    }
    envoy.args(&args.positional);
    Ok(envoy)
}

/// Only returns if Envoy cannot be started.
pub(super) fn exec(mut envoy: Command, bootstrap: &str) -> anyhow::Result<()> {
    let mut file = File::from(memfd_create("envoy-bootstrap", MemfdFlags::empty())?);
    file.write_all(bootstrap.as_bytes())?;
    let error = envoy.arg("--config-path").arg(format!("/dev/fd/{}", file.as_raw_fd())).exec();
    Err(error).with_context(|| format!("cannot run {}", envoy.get_program().display()))
}

/// `output` is like `envoy  version: COMMIT/1.38.3/Clean/RELEASE/BoringSSL`.
fn check_version(output: &str) -> anyhow::Result<()> {
    let minor = |version: &str| version.rsplit_once('.').map(|(minor, _)| minor.to_owned());
    let version = output.split_once("version:").and_then(|(_, build)| build.split('/').nth(1));
    let supported = ENVOY_VERSIONS.map(|version| minor(version).unwrap_or_default());
    if version.and_then(minor).is_none_or(|version| !supported.contains(&version)) {
        bail!(
            "Envoy {} is not supported: use one of {}, or add -ignore-envoy-compatibility",
            version.unwrap_or("of an unknown version"),
            supported.join(", ")
        );
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn all_patch_releases_of_supported_versions_are_accepted() {
        let check = |version| {
            check_version(&format!("\n/bin/envoy  version: 0eb/{version}/Clean/RELEASE/BoringSSL"))
        };
        check("1.36.0").and(check("1.38.12")).unwrap();
        assert!(
            check("1.3.6").unwrap_err().to_string().starts_with("Envoy 1.3.6 is not supported")
        );
        assert!(check_version("").unwrap_err().to_string().contains("unknown version"));
    }
}
