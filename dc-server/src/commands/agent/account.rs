//! Gives up root in the container image.
//!
//! Docker creates mounted directories for root. So the program starts as root, hands the data directory to the account
//! `consul`, and executes itself again as that account. Before that, a child process tries the configuration as the account.
//! If it needs root, for example for a key that only root can read, the agent remains root and logs the reason.

use std::{
    env, fs, io,
    os::unix::{
        fs::{MetadataExt, lchown},
        process::CommandExt,
    },
    path::Path,
    process::{Command, ExitCode},
};

use anyhow::{Context, ensure};
use rustix::{
    fs::{Access, access},
    io::Errno,
    process::geteuid,
};

use crate::{
    config::{AgentConfig, LoadedConfig, agent::addresses::ListenAddress, flags::ConfigSources},
    node::preflight,
};

/// The IDs in Consul's image, to which existing volumes belong.
const USER: u32 = 100;
const GROUP: u32 = 1000;

/// Set for the child process.
const TRIAL: &str = "CAUSEWAY_ACCOUNT_TRIAL";

/// Mounted for Docker checks.
const DOCKER_SOCKET: &str = "/var/run/docker.sock";

/// Deeper directories are not the agent's.
const DEPTH_MAX: usize = 8;

/// In the child process, reports whether the agent could start. `None` in other processes.
pub(super) fn trial(loaded: &LoadedConfig) -> Option<ExitCode> {
    env::var_os(TRIAL)?;
    let config = &loaded.agent;
    let mut problems = preflight::problems(config);
    let addresses = &config.addresses;
    let listeners = addresses.plain_http().chain(addresses.tls_http()).chain(&addresses.grpc);
    let socket_dirs = listeners.filter_map(|address| match address {
        ListenAddress::Unix(path) => path.parent(),
        ListenAddress::Tcp(_) => None,
    });
    let runs_scripts = config.checks.local_scripts || config.checks.remote_scripts;
    let written = socket_dirs.chain(runs_scripts.then_some(Path::new(DOCKER_SOCKET)));
    let certificates = loaded.settings.certificate_paths();
    let read = certificates.iter().map(|path| (path.as_path(), Access::READ_OK));
    for (path, mode) in written.map(|path| (path, Access::WRITE_OK)).chain(read) {
        if access(path, mode) == Err(Errno::ACCESS) {
            problems.push(format!("no access to {}", path.display()));
        }
    }
    eprint!("{}", problems.join("; "));
    Some(if problems.is_empty() { ExitCode::SUCCESS } else { ExitCode::FAILURE })
}

/// Replaces the process if it is root in the image. An error is the reason why it remains root.
pub(super) fn leave_root(sources: &ConfigSources, config: &AgentConfig) -> anyhow::Result<()> {
    let Some(volume) = sources.environment.data_dir.as_ref().filter(|_| geteuid().is_root()) else {
        return Ok(());
    };
    ensure!(env::var_os("CONSUL_DISABLE_PERM_MGMT").is_none(), "CONSUL_DISABLE_PERM_MGMT is set");
    ensure!(
        sources.paths.iter().all(|it| it.is_file() || it.is_dir() || !it.exists()),
        "a pipe with the configuration cannot be read again"
    );
    if let Some(dir) = &config.data_dir {
        hand_over(dir, volume)
            .with_context(|| format!("cannot change the owner of {}", dir.display()))?;
        ensure!(
            access(dir, Access::WRITE_OK) != Err(Errno::ACCESS),
            "root cannot write to {}: in a container without capabilities, set 'user: consul'",
            dir.display()
        );
    }
    if !preflight::problems(config).is_empty() {
        // The start fails for any user, and reports the cause.
        return Ok(());
    }
    let trial = as_account()?.env(TRIAL, "1").output().context("cannot change the user")?;
    ensure!(
        trial.status.success(),
        "as user {USER}: {}",
        String::from_utf8_lossy(&trial.stderr).trim()
    );
    Err(as_account()?.exec().into())
}

fn as_account() -> io::Result<Command> {
    let mut args = env::args_os();
    let mut command = Command::new(env::current_exe()?);
    command.arg0(args.next().unwrap_or_default()).args(args);
    command.uid(USER).gid(GROUP).env("HOME", "/home/consul");
    Ok(command)
}

/// Changes the owner of the data directory, unless it can contain files of others.
fn hand_over(dir: &Path, volume: &Path) -> io::Result<()> {
    fs::create_dir_all(dir)?;
    let dir = dir.canonicalize()?;
    let is_own = dir.starts_with(volume)
        || dir.metadata()?.uid() == USER
        || dir.read_dir()?.next().is_none();
    if is_own { change_owner(&dir, DEPTH_MAX) } else { Ok(()) }
}

/// Does not follow symbolic links.
fn change_owner(path: &Path, depth: usize) -> io::Result<()> {
    let metadata = path.symlink_metadata()?;
    if metadata.is_dir() && depth > 0 {
        for entry in path.read_dir()? {
            change_owner(&entry?.path(), depth - 1)?;
        }
    }
    if metadata.uid() == USER { Ok(()) } else { lchown(path, Some(USER), Some(GROUP)) }
}
