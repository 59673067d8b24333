//! Hands the data directory to the account of the container image.
//!
//! Only the directory itself and the entries that an agent uses change their owner. Symbolic links are not followed, and
//! files with a second name (hard links) are skipped, because they also stand for something outside of the directory.
//! The account can write to the directory while this runs, so each file is opened once, and then checked and changed.

use std::{
    ffi::CString,
    fs, io,
    os::{fd::OwnedFd, unix::fs::MetadataExt},
    path::{self, Path, PathBuf},
};

use cli::account::{self, GROUP, USER};
use rustix::{
    fs::{Access, AtFlags, Dir, FileType, Gid, Mode, OFlags, Uid, chownat, fstat, open, openat},
    io::Errno,
};

use super::consul_client;

/// Names in the data directory. They include all that the agent reads from a Consul client.
const ENTRIES: [&str; 26] = [
    "acl-bootstrap-reset",
    "acl-tokens.json",
    "actions.json",
    "agent-certificate.pem",
    "auto-config-cluster.json",
    "auto-config.json",
    "cache",
    "check-results.json",
    "checks",
    "cluster-id",
    "consul-snapshot",
    "first-cluster.json",
    "format",
    "gossip-keys.json",
    "lock",
    "node-id",
    "raft",
    "refuges.json",
    "serf",
    "services",
    "usage.json",
    "version",
    "wan-clusters.json",
    "wan-lost",
    "wan-removed.json",
    "words",
];

/// The lists of members, of which each LAN segment has one.
const ROSTER_PREFIXES: [&str; 2] = ["lan-roster", "wan-roster"];

/// Deeper directories are not the agent's.
const DEPTH_MAX: usize = 4;

/// Refers to a file of any type, also to a link, without opening its content.
const HANDLE: OFlags = OFlags::PATH.union(OFlags::NOFOLLOW).union(OFlags::CLOEXEC);

/// Changes the owner of what the agent needs. `volume` is the directory that the image provides for data.
pub fn hand_over(agent_dir: &Path, volume: &Path) -> io::Result<()> {
    fs::create_dir_all(agent_dir)?;
    for dir in consul_client::directory_of_consul(agent_dir).into_iter().chain([agent_dir]) {
        let resolved = dir.canonicalize()?;
        let is_link = resolved != path::absolute(dir)?;
        // Elsewhere, a file with a name such as `services` can belong to another program.
        let is_own = resolved.metadata()?.uid() == USER || resolved.read_dir()?.next().is_none();
        if resolved.starts_with(volume) || (is_own && !is_link) {
            change_owner(&open(&resolved, HANDLE, Mode::empty())?, DEPTH_MAX)?;
        }
    }
    Ok(())
}

/// Returns a file that the agent needs, but that this process may not use.
pub fn find_denied(agent_dir: &Path) -> Option<PathBuf> {
    let of_consul = consul_client::directory_of_consul(agent_dir);
    of_consul
        .and_then(|dir| find_denied_below(dir, Access::READ_OK, DEPTH_MAX))
        .or_else(|| find_denied_below(agent_dir, Access::READ_OK | Access::WRITE_OK, DEPTH_MAX))
}

fn find_denied_below(path: &Path, access: Access, depth: usize) -> Option<PathBuf> {
    if account::is_denied(path, access) {
        return Some(path.to_owned());
    }
    let below = depth.checked_sub(1)?;
    let entries = path.read_dir().ok()?.flatten();
    entries
        .filter(|entry| is_needed(entry.file_name().as_encoded_bytes(), depth))
        .find_map(|entry| find_denied_below(&entry.path(), access, below))
}

/// Returns whether the agent uses an entry. `depth` is [`DEPTH_MAX`] in the data directory, and less below.
fn is_needed(name: &[u8], depth: usize) -> bool {
    let name = String::from_utf8_lossy(name);
    let is_roster = ROSTER_PREFIXES.iter().any(|prefix| name.starts_with(prefix));
    let is_known = ENTRIES.contains(&&*name) || (is_roster && name.ends_with(".json"));
    // A file system that is mounted for the Raft log has `lost+found`.
    is_known || (depth < DEPTH_MAX && ![".", "..", "lost+found"].contains(&&*name))
}

fn change_owner(file: &OwnedFd, depth: usize) -> io::Result<()> {
    let status = fstat(file)?;
    match FileType::from_raw_mode(status.st_mode) {
        FileType::Directory if depth > 0 => change_owner_of_entries(file, depth)?,
        FileType::RegularFile if status.st_nlink == 1 => {}
        _ => return Ok(()),
    }
    if status.st_uid != USER {
        let user = Uid::from_raw(USER);
        let group = Gid::from_raw(GROUP);
        chownat(file, "", Some(user), Some(group), AtFlags::EMPTY_PATH)?;
    }
    Ok(())
}

fn change_owner_of_entries(dir: &OwnedFd, depth: usize) -> io::Result<()> {
    let listing = Dir::new(openat(dir, ".", OFlags::RDONLY | OFlags::CLOEXEC, Mode::empty())?)?;
    let names = listing.map(|entry| entry.map(|entry| entry.file_name().to_owned()));
    let names: Vec<CString> = names.collect::<Result<_, _>>()?;
    for name in names.iter().filter(|name| is_needed(name.as_bytes(), depth)) {
        match openat(dir, name.as_c_str(), HANDLE, Mode::empty()) {
            // Another agent uses the directory, which the start reports.
            Err(Errno::NOENT) => {}
            file => change_owner(&file?, depth - 1)?,
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn all_documented_files_are_needed() {
        let page = include_str!("../../../docs/reference/ports-and-files.md");
        let (_, section) = page.split_once("## Files in `data_dir`").unwrap();
        let rows = section.lines().take_while(|line| !line.starts_with('#'));
        let cells = rows.filter_map(|row| row.split('|').nth(1));
        let paths: Vec<_> = cells.flat_map(|cell| cell.split('`').skip(1).step_by(2)).collect();
        assert!(paths.len() >= ENTRIES.len(), "{paths:?}");
        for path in paths {
            let name = path.split('/').next().unwrap();
            assert!(is_needed(name.as_bytes(), DEPTH_MAX), "{path}");
        }
        for name in [".", "..", "backup.snap", "lan-roster.txt"] {
            assert!(!is_needed(name.as_bytes(), DEPTH_MAX), "{name}");
        }
    }
}
