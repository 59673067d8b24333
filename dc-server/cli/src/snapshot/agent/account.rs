//! What `snapshot agent` needs to run as the [`account`] of the container image.

use std::{
    collections::BTreeMap,
    fs, io,
    os::unix::fs::{MetadataExt, lchown},
    path::Path,
};

use anyhow::{Context, ensure};
use rustix::fs::Access;

use super::settings::{Settings, StorageSettings};
use crate::{
    account::{self, GROUP, USER},
    flags::ParsedArgs,
};

/// Flags that can name files to read, or a socket.
const PATH_FLAGS: [&str; 8] = [
    "ca-file",
    "ca-path",
    "client-cert",
    "client-key",
    "config-dir",
    "config-file",
    "http-addr",
    "token-file",
];

/// Variables that can do that, too. Those that end with `_FILE` need no entry.
const PATH_VARIABLES: [&str; 7] = [
    "AWS_CA_BUNDLE",
    "CONSUL_CACERT",
    "CONSUL_CAPATH",
    "CONSUL_CLIENT_CERT",
    "CONSUL_CLIENT_KEY",
    "CONSUL_HTTP_ADDR",
    "SSL_CERT_DIR",
];

/// Permission bit of directories to which everyone can write, such as `/tmp`.
const WRITABLE_BY_ALL: u32 = 0o002;

/// Replaces the process if it is root in the image. An error is the reason why it remains root.
pub(super) fn leave_root(
    args: &ParsedArgs,
    env: &BTreeMap<String, String>,
    settings: &Settings,
) -> anyhow::Result<()> {
    let inputs: Vec<_> = inputs(args, env).map(|(path, _)| path).collect();
    if !account::should_leave_root(env, &inputs)? {
        return Ok(());
    }
    match &settings.storage {
        StorageSettings::Local(dir) => hand_over(dir)
            .with_context(|| format!("cannot change the owner of {}", dir.display()))?,
        StorageSettings::S3(_) => {
            let profiles = Path::new(env.get("HOME").map_or("/", String::as_str)).join(".aws");
            ensure!(!profiles.exists(), "only root uses the profiles in {}", profiles.display());
        }
    }
    account::leave_root()
}

/// Fails if this process may not use a file that the settings name.
pub(super) fn check_access(
    args: &ParsedArgs,
    env: &BTreeMap<String, String>,
    settings: &Settings,
) -> anyhow::Result<()> {
    let dir = match &settings.storage {
        StorageSettings::Local(dir) => dir,
        StorageSettings::S3(s3) => &s3.scratch_dir,
    };
    let output = (dir.as_path(), Access::READ_OK | Access::WRITE_OK | Access::EXEC_OK);
    for (path, access) in inputs(args, env).chain([output]) {
        ensure!(!account::is_denied(path, access), "no access to {}", path.display());
    }
    Ok(())
}

/// Returns the values that may be paths, with the access that the command needs.
fn inputs<'a>(
    args: &'a ParsedArgs,
    env: &'a BTreeMap<String, String>,
) -> impl Iterator<Item = (&'a Path, Access)> {
    let flags = PATH_FLAGS.into_iter().flat_map(|flag| args.values(flag));
    // The secret of agents is often set for all containers, but this command does not read it.
    let is_file = |name: &str| name.ends_with("_FILE") && !name.starts_with("CAUSEWAY_");
    let variables = env
        .iter()
        .filter(move |(name, _)| is_file(name) || PATH_VARIABLES.contains(&name.as_str()));
    let values = flags.chain(variables.map(|(_, value)| value.as_str()));
    values.map(|value| match value.strip_prefix("unix://") {
        Some(socket) => (Path::new(socket), Access::WRITE_OK),
        None => (Path::new(value), Access::READ_OK),
    })
}

/// Changes the owner of a directory that Docker has just created. Others can have further users.
fn hand_over(dir: &Path) -> io::Result<()> {
    fs::create_dir_all(dir)?;
    // With a slash at the end, a link would be followed.
    let dir = dir.components().as_path();
    let metadata = dir.symlink_metadata()?;
    let is_roots =
        metadata.is_dir() && metadata.uid() == 0 && metadata.mode() & WRITABLE_BY_ALL == 0;
    if is_roots && dir.read_dir()?.next().is_none() {
        lchown(dir, Some(USER), Some(GROUP))?;
    }
    Ok(())
}
