//! Gives up root in the container image.
//!
//! Docker creates mounted directories for root. So a command starts as root, hands its directory to the account
//! `consul`, and executes itself again as that account. Before that, a child process tries the configuration as the account.
//! If it needs root, for example for a key that only root can read, the command remains root and logs the reason.

use std::{
    collections::BTreeMap,
    env, io,
    os::unix::{fs::FileTypeExt, process::CommandExt},
    path::Path,
    process::Command,
};

use anyhow::{Context, ensure};
use rustix::{
    fs::{Access, access},
    io::Errno,
    process::geteuid,
};

/// Set by the container image.
pub const IMAGE: &str = "CAUSEWAY_IMAGE";

/// The user in Consul's image, to which existing volumes belong.
pub const USER: u32 = 100;

/// The group of [`USER`].
pub const GROUP: u32 = 1000;

/// Set for the child process.
const TRIAL: &str = "CAUSEWAY_ACCOUNT_TRIAL";

/// Returns whether this is the child process, which only fails with the reason if the command needs root.
pub fn is_trial(variables: &BTreeMap<String, String>) -> bool {
    variables.contains_key(TRIAL)
}

/// Returns whether this process is root in the image. An error is the reason why it must remain root. `inputs` are
/// files that the command reads.
pub fn should_leave_root(
    variables: &BTreeMap<String, String>,
    inputs: &[impl AsRef<Path>],
) -> anyhow::Result<bool> {
    if variables.get(IMAGE).is_none_or(String::is_empty) || !geteuid().is_root() {
        return Ok(false);
    }
    ensure!(!variables.contains_key("CONSUL_DISABLE_PERM_MGMT"), "CONSUL_DISABLE_PERM_MGMT is set");
    for path in inputs.iter().map(AsRef::as_ref) {
        let kind = path.metadata().map(|metadata| metadata.file_type());
        let is_stream = kind.is_ok_and(|kind| kind.is_fifo() || kind.is_char_device());
        ensure!(!is_stream, "{} is a pipe or a device, and cannot be read again", path.display());
    }
    Ok(true)
}

/// Replaces this process if the trial succeeds. Otherwise returns the reason why it remains root.
pub fn leave_root() -> anyhow::Result<()> {
    let trial = as_account()?.env(TRIAL, "1").output().context("cannot change the user")?;
    let reason = String::from_utf8_lossy(&trial.stderr);
    ensure!(trial.status.success(), "as user {USER}: {}", reason.trim());
    Err(as_account()?.exec().into())
}

/// Returns whether this process lacks a permission for a file. Missing files are not a matter of the account.
pub fn is_denied(path: &Path, mode: Access) -> bool {
    access(path, mode) == Err(Errno::ACCESS)
}

fn as_account() -> io::Result<Command> {
    let mut args = env::args_os();
    let mut command = Command::new(env::current_exe()?);
    command.arg0(args.next().unwrap_or_default()).args(args);
    command.uid(USER).gid(GROUP).env("HOME", "/home/consul");
    Ok(command)
}
