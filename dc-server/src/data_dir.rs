//! Data directory of an agent: everything that must survive a restart.
//!
//! ```text
//! DATA-DIR/
//!   lock       locked while an agent uses the directory
//!   format     version of the format of all files, and the first program version that reads it
//!   version    program version with which a server has passed its first start
//!   node-id    node ID (UUID), created on first use
//!   cluster-id ID of the cluster that the server belongs to
//!   usage.json
//!   wan-removed.json
//!              datacenters that were removed from the federation
//!   raft/      Raft log and snapshots of a server
//!   serf/local.keyring
//!              gossip key, used if none is configured
//!   cache      cached catalog data for when no server is reachable
//! ```
//!
//! Only the account of the agent can read the files: services, keys and configuration entries may
//! contain secrets. See [`permissions`].
//!
//! Only one agent can use a directory at a time. Deleting the directory creates a new node ID, so
//! that Raft does not mistake the node for the previous server.
//!
//! Data of all earlier versions can be opened. Data of a later version is rejected if this version
//! would misread it, see [`FORMAT`]. A server also rejects the data of a Consul server, because it would
//! start with an empty state. In the directory of a Consul client, the agent uses a subdirectory: see
//! [`consul_client`].

pub mod consul_client;
pub mod ownership;
pub mod permissions;

use std::{
    fs::{self, File, OpenOptions, TryLockError},
    io,
    os::unix::fs::OpenOptionsExt,
    path::{Path, PathBuf},
};

use host::files::{self, DATA_DIR_LOCK};
use primitives::text;
use topology::{NodeId, NodeRole};
use tracing::warn;
use uuid::Uuid;

/// Version of the format of all files together. It increases only if an earlier version would misread
/// a file without noticing. New Raft commands and snapshot frames need no new version, because earlier
/// versions stop at them with an error.
const FORMAT: u32 = 1;

/// The first program version that reads [`FORMAT`].
const FORMAT_SINCE: &str = "0.1.0";

/// Contains [`FORMAT`].
const FORMAT_FILE: &str = "format";

const NODE_ID_FILE: &str = "node-id";

/// Where the servers of Consul store their log, depending on `raft_logstore`.
const CONSUL_LOGS: [&str; 2] = ["raft/raft.db", "raft/wal"];

/// The Raft log of this program.
const LOG: &str = "raft/log";

#[derive(Debug, thiserror::Error)]
pub enum DataDirError {
    #[error("data_dir {} is not a directory", .0.display())]
    NotADirectory(PathBuf),
    #[error("cannot create data_dir {}: {} is not a directory", path.display(), file.display())]
    InFile { path: PathBuf, file: PathBuf },
    #[error(
        "data_dir {} contains the state of a Consul server ({log}). Use another data_dir, and copy the state \
         with 'causeway import' while Consul runs, or with 'causeway snapshot restore' from a snapshot of \
         Consul: see docs/start/migration.md. Nothing was changed: Consul can still start with this directory",
        path.display()
    )]
    WrittenByConsul { path: PathBuf, log: &'static str },
    #[error("cannot {action} {}", path.display())]
    Io {
        action: &'static str,
        path: PathBuf,
        #[source]
        source: io::Error,
    },
    #[error("{} is in use by another agent: stop it, or give this one its own -data-dir", .0.display())]
    InUse(PathBuf),
    /// The directory was used by a later version.
    #[error(
        "{} has data format {format}, but this version supports only {FORMAT}: \
         use Causeway {since} or later",
        path.display()
    )]
    NewerFormat { path: PathBuf, format: u32, since: String },
    /// The file does not contain a version.
    #[error("{} does not contain the version of a data format: restore the file", .0.display())]
    Format(PathBuf),
    /// The file does not contain a UUID.
    #[error(
        "{} does not contain a UUID: restore the file, or remove it to get a new node ID",
        .0.display()
    )]
    NodeId(PathBuf),
}

/// Returns an error if an agent must not use the directory, which may not exist yet. Changes nothing.
pub fn check(path: &Path, role: NodeRole) -> Result<(), DataDirError> {
    let path = path.to_owned();
    if let Some(file) = path.ancestors().find(|part| part.exists()).filter(|part| !part.is_dir()) {
        return Err(if file == path {
            DataDirError::NotADirectory(path)
        } else {
            DataDirError::InFile { file: file.to_owned(), path }
        });
    }
    // Earlier versions may have started with the directory of Consul, and have data of their own then.
    let is_new_server = role == NodeRole::Server && !path.join(LOG).exists();
    match CONSUL_LOGS.into_iter().find(|log| is_new_server && path.join(log).exists()) {
        Some(log) => Err(DataDirError::WrittenByConsul { path, log }),
        None => Ok(()),
    }
}

/// Data directory that is locked by this process.
#[derive(Debug)]
pub struct DataDir {
    path: PathBuf,
    /// Released on drop.
    _lock: File,
}

impl DataDir {
    /// Creates the directory if needed, locks it, and checks the format of its files.
    pub fn open(path: &Path) -> Result<Self, DataDirError> {
        fs::create_dir_all(path).map_err(|source| io_error("create", path, source))?;
        let name = path.join(DATA_DIR_LOCK);
        let lock = OpenOptions::new()
            .create(true)
            .write(true)
            .truncate(false)
            .mode(files::PRIVATE_FILE_MODE)
            .open(&name)
            .map_err(|source| io_error("open", &name, source))?;
        match lock.try_lock() {
            Ok(()) => check_format(path)?,
            Err(TryLockError::WouldBlock) => return Err(DataDirError::InUse(path.to_owned())),
            Err(TryLockError::Error(source)) => return Err(io_error("lock", &name, source)),
        }
        Ok(Self { path: path.to_owned(), _lock: lock })
    }

    pub fn path(&self) -> &Path {
        &self.path
    }

    /// Returns the directory of the Raft log and snapshots, and creates it.
    pub fn raft(&self) -> PathBuf {
        let path = self.path.join("raft");
        // If this fails, opening the directory fails as well and reports the error.
        if files::create_dir(&path).is_ok() {
            permissions::set_default_acl(&path);
        }
        path
    }

    /// Returns the saved node ID, or saves and returns `new_id` on first use.
    pub fn node_id(&self, new_id: NodeId) -> Result<NodeId, DataDirError> {
        let path = self.path.join(NODE_ID_FILE);
        match fs::read(&path).map(text::decode_lossy) {
            Ok(text) => {
                Uuid::parse_str(text.trim()).map(NodeId).or(Err(DataDirError::NodeId(path)))
            }
            Err(error) if error.kind() == io::ErrorKind::NotFound => {
                let result = files::replace(&path, format!("{new_id}\n").as_bytes());
                result.map_err(|source| io_error("write", &path, source))?;
                Ok(new_id)
            }
            Err(source) => Err(io_error("read", &path, source)),
        }
    }
}

/// Fails if a later version has changed the format. Records the format on first use: the first versions
/// did not, and used format 1.
fn check_format(dir: &Path) -> Result<(), DataDirError> {
    let path = dir.join(FORMAT_FILE);
    match fs::read_to_string(&path) {
        Ok(text) => {
            let mut words = text.split_whitespace();
            let format = words.next().and_then(|word| word.parse().ok());
            match (format, words.next()) {
                (Some(format), Some(since)) if format > FORMAT => {
                    let path = dir.to_owned();
                    let since = since.to_owned();
                    Err(DataDirError::NewerFormat { path, format, since })
                }
                (Some(1..=FORMAT), Some(_)) => Ok(()),
                _ => Err(DataDirError::Format(path)),
            }
        }
        Err(error) if error.kind() == io::ErrorKind::NotFound => {
            let text = format!("{FORMAT} {FORMAT_SINCE}\n");
            // Not fatal, so that an agent can start after an upgrade although its disk is full: data
            // without the file has format 1.
            if let Err(error) = files::replace(&path, text.as_bytes()) {
                warn!(path = %path.display(), %error, "could not record the data format");
            }
            Ok(())
        }
        Err(source) => Err(io_error("read", &path, source)),
    }
}

fn io_error(action: &'static str, path: &Path, source: io::Error) -> DataDirError {
    DataDirError::Io { action, path: path.to_owned(), source }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn new_id() -> NodeId {
        NodeId(Uuid::new_v4())
    }

    #[test]
    fn a_file_is_not_a_directory() {
        let dir = tempfile::tempdir().unwrap();
        let file = dir.path().join("hostname");
        fs::write(&file, "a").unwrap();
        let error = |path: &Path| check(path, NodeRole::Client).unwrap_err().to_string();
        assert_eq!(error(&file), format!("data_dir {} is not a directory", file.display()));
        let below = error(&file.join("data"));
        assert!(below.ends_with(&format!("{} is not a directory", file.display())), "{below}");
        check(&dir.path().join("new/data"), NodeRole::Client).unwrap();
    }

    #[test]
    fn servers_reject_the_data_of_consul() {
        for log in CONSUL_LOGS {
            let dir = tempfile::tempdir().unwrap();
            fs::create_dir_all(dir.path().join(log)).unwrap();
            let error = check(dir.path(), NodeRole::Server).unwrap_err().to_string();
            assert!(error.contains(log), "{error}");
            check(dir.path(), NodeRole::Client).unwrap();
            fs::create_dir(dir.path().join(LOG)).unwrap();
            check(dir.path(), NodeRole::Server).unwrap();
        }
    }

    #[test]
    fn node_id_is_stable() {
        let dir = tempfile::tempdir().unwrap();
        let first = DataDir::open(dir.path()).unwrap().node_id(new_id()).unwrap();
        let second = DataDir::open(dir.path()).unwrap().node_id(new_id()).unwrap();
        assert_eq!(first, second);
    }

    #[test]
    fn node_id_from_an_editor_on_windows_is_read() {
        let dir = tempfile::tempdir().unwrap();
        let id = new_id();
        fs::write(dir.path().join("node-id"), format!("\u{feff}{id}\r\n")).unwrap();
        assert_eq!(DataDir::open(dir.path()).unwrap().node_id(new_id()).unwrap(), id);
    }

    #[test]
    fn two_agents_cannot_use_one_directory() {
        let dir = tempfile::tempdir().unwrap();
        let _first = DataDir::open(dir.path()).unwrap();
        let error = DataDir::open(dir.path()).unwrap_err();
        assert!(error.to_string().contains("in use"), "{error}");
    }

    #[test]
    fn format_is_recorded_and_accepted_again() {
        let dir = tempfile::tempdir().unwrap();
        for _ in 0..2 {
            DataDir::open(dir.path()).unwrap();
            assert_eq!(fs::read_to_string(dir.path().join("format")).unwrap(), "1 0.1.0\n");
        }
    }

    #[test]
    fn newer_format_is_rejected_with_the_required_version() {
        let dir = tempfile::tempdir().unwrap();
        fs::write(dir.path().join("format"), "2 0.7.0\n").unwrap();
        let error = DataDir::open(dir.path()).unwrap_err().to_string();
        assert!(error.ends_with("supports only 1: use Causeway 0.7.0 or later"), "{error}");
    }

    #[test]
    fn damaged_format_file_is_rejected() {
        let dir = tempfile::tempdir().unwrap();
        for text in ["", "1", "0 0.1.0", "-1 0.1.0", "two 0.2.0", "\u{fffd}"] {
            fs::write(dir.path().join("format"), text).unwrap();
            let error = DataDir::open(dir.path()).unwrap_err().to_string();
            assert!(error.contains("restore the file"), "{text:?}: {error}");
        }
    }

    #[test]
    fn corrupt_node_id_is_rejected_with_advice() {
        let dir = tempfile::tempdir().unwrap();
        fs::write(dir.path().join("node-id"), "not an id").unwrap();
        let error = DataDir::open(dir.path()).unwrap().node_id(new_id()).unwrap_err();
        assert!(error.to_string().contains("remove it"), "{error}");
    }
}
