//! What an agent needs to run as the [`account`] of the container image.

use std::{collections::BTreeMap, path::Path};

use anyhow::{Context, ensure};
use cli::account;
use rustix::fs::Access;

use crate::{
    config::{AgentConfig, LoadedConfig, flags::ConfigSources},
    data_dir::{self, ownership},
    node::preflight,
};

/// Mounted for Docker checks.
const DOCKER_SOCKET: &str = "/var/run/docker.sock";

/// Replaces the process if it is root in the image. An error is the reason why it remains root.
pub(super) fn leave_root(
    variables: &BTreeMap<String, String>,
    sources: &ConfigSources,
    config: &AgentConfig,
) -> anyhow::Result<()> {
    if !account::should_leave_root(variables, &sources.paths)? {
        return Ok(());
    }
    if let Some((dir, volume)) = config.data_dir.as_ref().zip(sources.environment.data_dir.as_ref())
    {
        if data_dir::check(dir, config.role).is_err() {
            // The start reports that nothing was changed.
            return Ok(());
        }
        ownership::hand_over(dir, volume)
            .with_context(|| format!("cannot change the owner of {}", dir.display()))?;
        ensure!(
            !account::is_denied(dir, Access::WRITE_OK),
            "root cannot write to {}: in a container without capabilities, set 'user: consul'",
            dir.display()
        );
    }
    if !preflight::problems(config).is_empty() {
        // The start fails for any user, and reports the cause.
        return Ok(());
    }
    account::leave_root()
}

/// Fails with the reasons why this process could not run the agent.
pub(super) fn check_access(loaded: &LoadedConfig) -> anyhow::Result<()> {
    let config = &loaded.agent;
    let listeners = config.addresses.all_http().chain(&config.addresses.grpc);
    let socket_dirs = listeners.filter_map(|address| address.socket_file()?.parent());
    let runs_scripts = config.checks.local_scripts || config.checks.remote_scripts;
    let log_file = config.log.file.as_ref().map(|file| file.file_path());
    let written = socket_dirs
        .chain(runs_scripts.then_some(Path::new(DOCKER_SOCKET)))
        .chain(log_file.as_deref())
        .chain(config.pid_file.as_deref());
    let certificates = loaded.settings.certificate_paths();
    let read = certificates.iter().map(|path| (path.as_path(), Access::READ_OK));
    let data = config.data_dir.as_deref().and_then(ownership::find_denied);
    let denied = written
        .map(|path| (path, Access::WRITE_OK))
        .chain(read)
        .filter_map(|(path, access)| account::is_denied(path, access).then_some(path))
        .chain(data.as_deref());
    let mut problems = preflight::problems(config);
    problems.extend(denied.map(|path| format!("no access to {}", path.display())));
    ensure!(problems.is_empty(), "{}", problems.join("; "));
    Ok(())
}
