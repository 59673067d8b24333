//! Permissions of the data directory: only the account of the agent has access.
//!
//! Directories have mode 0700 and files 0600. Earlier versions created files that everyone could
//! read; their permissions are corrected at startup. If other accounts need access to the
//! directory itself, because it contains a socket, a log file or other foreign files, its mode is
//! not changed. The same holds if it belongs to another account, like a volume in a pod with `fsGroup`.

use std::{
    fs::{self, Permissions},
    io,
    os::unix::fs::PermissionsExt,
    path::Path,
};

use host::files::{DATA_DIR_LOCK, PRIVATE_DIR_MODE, PRIVATE_FILE_MODE};
use rustix::{
    fs::{XattrFlags, setxattr},
    io::Errno,
};
use tracing::warn;

/// Files and directories that agents create in the data directory. Anything that later versions
/// add is private from the start and needs no entry.
const AGENT_FILES: [&str; 14] = [
    DATA_DIR_LOCK,
    "agent-certificate.pem",
    "auto-config.json",
    "cache",
    "checks",
    "cluster-id",
    "lan-roster.json",
    "node-id",
    "raft",
    "refuges.json",
    "services",
    "usage.json",
    "wan-removed.json",
    "words",
];

/// Directory that file systems create in their root.
const LOST_AND_FOUND: &str = "lost+found";

/// Maximum nesting of directories: `raft/log`.
const DEPTH_MAX: usize = 4;

/// Default ACL for new files in a directory. It replaces the umask of the process: full access for
/// the owner, none for others. Linux format: version 2, then tag, permissions and ID of each
/// entry.
const DEFAULT_ACL: [u8; 28] = [
    2, 0, 0, 0, //
    0x01, 0, 7, 0, 0xff, 0xff, 0xff, 0xff, // owner
    0x04, 0, 0, 0, 0xff, 0xff, 0xff, 0xff, // group
    0x20, 0, 0, 0, 0xff, 0xff, 0xff, 0xff, // others
];

/// Who needs access to the directory.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum DataDirAccess {
    AgentOnly,
    /// The configuration places a socket, a log file or a PID file in the directory.
    AgentAndOthers,
}

/// Makes all files of the agent private, and the directory itself if it contains nothing else.
/// Creates the directory if needed.
///
/// Logs a warning if a mode cannot be changed.
pub fn restrict(dir: &Path, access: DataDirAccess) {
    // If this fails, opening the directory fails as well and reports the error.
    if fs::create_dir_all(dir).is_err() {
        return;
    }
    let restricted = contains_only_agent_files(dir).and_then(|only| match access {
        DataDirAccess::AgentOnly if only => match set_mode(dir, PRIVATE_DIR_MODE) {
            // Only the owner can change the mode. The files are private nevertheless.
            Err(error) if Errno::from_io_error(&error) == Some(Errno::PERM) => Ok(()),
            result => result,
        },
        DataDirAccess::AgentOnly | DataDirAccess::AgentAndOthers => Ok(()),
    });
    let all = AGENT_FILES.iter().map(|name| restrict_recursively(&dir.join(name), DEPTH_MAX));
    for error in [restricted].into_iter().chain(all).filter_map(Result::err) {
        let dir = dir.display();
        warn!(%dir, %error, "cannot make the data directory private: other accounts may read it");
    }
}

/// Makes files private that libraries create in a directory, if the file system supports ACLs.
/// Otherwise the mode of the directory protects them.
pub(super) fn set_default_acl(dir: &Path) {
    match setxattr(dir, "system.posix_acl_default", &DEFAULT_ACL, XattrFlags::empty()) {
        Ok(()) | Err(Errno::OPNOTSUPP | Errno::NOSYS | Errno::PERM) => {}
        Err(error) => warn!(dir = %dir.display(), %error, "cannot set a default ACL"),
    }
}

fn contains_only_agent_files(dir: &Path) -> io::Result<bool> {
    for entry in fs::read_dir(dir)? {
        let name = entry?.file_name();
        let is_temporary = name.as_encoded_bytes().ends_with(b".new");
        if !is_temporary && !AGENT_FILES.iter().chain([&LOST_AND_FOUND]).any(|file| name == **file)
        {
            return Ok(false);
        }
    }
    Ok(true)
}

/// Restricts a file, or a directory with its contents. Follows symbolic links only at the top
/// level.
fn restrict_recursively(path: &Path, depth: usize) -> io::Result<()> {
    let metadata = match fs::metadata(path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(()),
        metadata => metadata?,
    };
    if !metadata.is_dir() {
        return set_mode(path, PRIVATE_FILE_MODE);
    }
    set_mode(path, PRIVATE_DIR_MODE)?;
    set_default_acl(path);
    if depth == 0 {
        return Ok(());
    }
    for entry in fs::read_dir(path)? {
        let entry = entry?;
        if !entry.file_type()?.is_symlink() {
            restrict_recursively(&entry.path(), depth - 1)?;
        }
    }
    Ok(())
}

fn set_mode(path: &Path, mode: u32) -> io::Result<()> {
    let current = fs::metadata(path)?.permissions().mode();
    // Keep stricter modes.
    if current & 0o077 == 0 {
        Ok(())
    } else {
        fs::set_permissions(path, Permissions::from_mode(mode))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::data_dir::DataDir;

    fn mode(path: &Path) -> u32 {
        fs::metadata(path).unwrap().permissions().mode() & 0o777
    }

    /// Creates files with the permissions that earlier versions used.
    fn create_world_readable(dir: &Path) {
        fs::create_dir_all(dir.join("raft/log")).unwrap();
        fs::create_dir(dir.join("services")).unwrap();
        for file in ["node-id", "raft/log/r-0.wal", "services/web"] {
            fs::write(dir.join(file), "40e4a748-2192-161a-0510-9bf59fe950b5").unwrap();
            fs::set_permissions(dir.join(file), Permissions::from_mode(0o644)).unwrap();
        }
        fs::set_permissions(dir, Permissions::from_mode(0o755)).unwrap();
    }

    #[test]
    fn existing_files_become_private() {
        let parent = tempfile::tempdir().unwrap();
        let dir = parent.path().join("data");
        fs::create_dir(&dir).unwrap();
        create_world_readable(&dir);
        restrict(&dir, DataDirAccess::AgentOnly);
        let data_dir = DataDir::open(&dir).unwrap();
        fs::write(data_dir.raft().join("new"), "x").unwrap();
        for path in ["", "raft", "raft/log", "services"] {
            assert_eq!(mode(&dir.join(path)), PRIVATE_DIR_MODE, "{path}");
        }
        for path in ["lock", "node-id", "raft/log/r-0.wal", "services/web"] {
            assert_eq!(mode(&dir.join(path)), PRIVATE_FILE_MODE, "{path}");
        }
    }

    #[test]
    fn shared_directories_keep_their_mode() {
        for access in [DataDirAccess::AgentOnly, DataDirAccess::AgentAndOthers] {
            let parent = tempfile::tempdir().unwrap();
            let dir = parent.path().join("data");
            fs::create_dir(&dir).unwrap();
            create_world_readable(&dir);
            if access == DataDirAccess::AgentOnly {
                fs::write(dir.join("agent.log"), "").unwrap();
            }
            let previous = mode(&dir);
            restrict(&dir, access);
            assert_eq!((mode(&dir), mode(&dir.join("raft"))), (previous, PRIVATE_DIR_MODE));
        }
    }
}
