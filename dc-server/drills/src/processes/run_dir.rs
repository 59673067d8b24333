//! The directory of a run, and the cleanup after runs that were killed.
//!
//! ```text
//! TMP/causeway-run-RANDOM/       or a symbolic link to a named directory
//!   lock                         locked (flock) while the run is alive
//!   run.json                     see `state`
//!   kept                         replaces the lock file if the files are kept for the user
//!   DATACENTER/NODE/data/lock    locked while an agent runs, possibly some seconds longer than the run
//! ```
//!
//! A killed run leaves its directory behind. The next run removes the directories of the same user
//! in which all locks are free. The lock file is locked before it gets its name, so a directory in
//! use never appears unlocked. Directories without a lock file are removed only when they are old.
//! Named directories are kept for the next run of the same plan; only the link is removed.

use std::{
    collections::BTreeSet,
    fs::{self, File, Metadata, TryLockError},
    io,
    os::unix::fs::{MetadataExt, symlink},
    path::{Path, PathBuf},
};

use host::files::DATA_DIR_LOCK;
use tempfile::{NamedTempFile, TempDir};
use time::{Duration, OffsetDateTime};

use crate::processes::{error::ProcessesError, state};

pub(super) const PREFIX: &str = "causeway-run-";

const LOCK: &str = "lock";
const KEPT: &str = "kept";

/// Minimum age of directories without a lock file before they are removed.
const UNLOCKED_MAX: Duration = Duration::hours(1);

#[derive(Debug)]
pub(crate) enum RunDir {
    /// A directory chosen by the user, which is kept.
    Named {
        path: PathBuf,
        /// Locked until the run ends.
        _lock: File,
        /// Link in the temporary directory by which other commands find the run.
        _link: Option<NamedTempFile<()>>,
    },
    Temporary {
        /// Deleted when dropped.
        dir: TempDir,
        /// Locked until the directory is deleted.
        _lock: File,
    },
}

impl RunDir {
    /// Uses the named directory, or creates a temporary one below `home`. First removes the
    /// directories of killed runs.
    pub(crate) fn create(
        named: Option<&Path>,
        home: &Path,
        now: OffsetDateTime,
    ) -> Result<Self, ProcessesError> {
        remove_stale(home, now);
        match named {
            Some(path) => Self::named(path, home),
            None => {
                let failed = |source| ProcessesError::File { path: home.to_owned(), source };
                Self::temporary(home).map_err(failed)
            }
        }
    }

    /// Accepts a new or empty directory, or one of an earlier run that has ended.
    fn named(path: &Path, home: &Path) -> Result<Self, ProcessesError> {
        let failed = |source| ProcessesError::File { path: path.to_owned(), source };
        fs::create_dir_all(path).map_err(failed)?;
        let path = path.canonicalize().map_err(failed)?;
        let mut entries = fs::read_dir(&path).map_err(failed)?.flatten();
        let is_free = entries.all(|entry| entry.file_name() == LOCK);
        if !is_free && !path.join(state::FILE).exists() {
            return Err(ProcessesError::NotEmpty { path });
        }
        let lock = File::options().create(true).truncate(false).write(true).open(path.join(LOCK));
        let lock = lock.map_err(failed)?;
        match lock.try_lock() {
            Ok(()) if has_running_agents(&path) => {
                return Err(ProcessesError::StillStopping { path });
            }
            Ok(()) => {}
            Err(TryLockError::WouldBlock) => return Err(ProcessesError::AlreadyRunning { path }),
            Err(TryLockError::Error(source)) => return Err(failed(source)),
        }
        // Without the link, `topology down` needs `-dir`.
        let link = tempfile::Builder::new().prefix(PREFIX).make_in(home, |it| symlink(&path, it));
        Ok(Self::Named { path, _lock: lock, _link: link.ok() })
    }

    fn temporary(home: &Path) -> io::Result<Self> {
        let dir = tempfile::Builder::new().prefix(PREFIX).tempdir_in(home)?;
        let draft = dir.path().join("lock.new");
        let lock = File::create_new(&draft)?;
        lock.lock()?;
        fs::rename(&draft, dir.path().join(LOCK))?;
        Ok(Self::Temporary { dir, _lock: lock })
    }

    pub(crate) fn path(&self) -> &Path {
        match self {
            Self::Named { path, .. } => path,
            Self::Temporary { dir, .. } => dir.path(),
        }
    }

    /// Whether the next run can reuse the directory.
    pub(super) fn is_persistent(&self) -> bool {
        matches!(self, Self::Named { .. })
    }

    /// Keeps the files permanently and returns their path.
    pub(super) fn keep(self) -> Result<PathBuf, ProcessesError> {
        match self {
            Self::Named { path, .. } => Ok(path),
            Self::Temporary { dir, _lock } => {
                let path = dir.keep();
                let failed = |source| ProcessesError::File { path: path.clone(), source };
                fs::rename(path.join(LOCK), path.join(KEPT)).map_err(failed)?;
                Ok(path)
            }
        }
    }

    /// Deletes a temporary directory. Returns the path of a named one.
    pub(super) fn discard(self) -> Result<Option<PathBuf>, ProcessesError> {
        match self {
            Self::Named { path, .. } => Ok(Some(path)),
            Self::Temporary { dir, _lock } => {
                let path = dir.path().to_owned();
                dir.close().map_err(|source| ProcessesError::File { path, source })?;
                Ok(None)
            }
        }
    }
}

/// Whether the run of a directory is alive.
pub(super) fn is_running(run: &Path) -> bool {
    is_locked(&run.join(LOCK))
}

/// Whether a process is the run of a directory.
pub(super) fn is_locked_by(run: &Path, process: u32) -> bool {
    let Ok(lock) = run.join(LOCK).canonicalize() else { return false };
    let open = fs::read_dir(format!("/proc/{process}/fd")).into_iter().flatten().flatten();
    is_running(run) && open.filter_map(|it| fs::read_link(it.path()).ok()).any(|it| it == lock)
}

/// Returns the directories of the current user's live runs.
pub(super) fn running(home: &Path) -> Vec<PathBuf> {
    let live = owned_by_user(home).filter(|(path, _)| is_running(path));
    let paths = BTreeSet::from_iter(live.filter_map(|(path, _)| path.canonicalize().ok()));
    paths.into_iter().collect()
}

fn is_locked(path: &Path) -> bool {
    File::open(path).is_ok_and(|lock| matches!(lock.try_lock(), Err(TryLockError::WouldBlock)))
}

/// Returns what this user's runs created in a directory: directories, and links to named ones.
fn owned_by_user(home: &Path) -> impl Iterator<Item = (PathBuf, Metadata)> {
    let user = rustix::process::getuid().as_raw();
    fs::read_dir(home).into_iter().flatten().flatten().filter_map(move |entry| {
        let is_ours = entry.file_name().to_str().is_some_and(|name| name.starts_with(PREFIX));
        let metadata = entry.path().symlink_metadata().ok()?;
        (is_ours && metadata.uid() == user).then(|| (entry.path(), metadata))
    })
}

/// Removes the leftovers of this user's killed runs. Errors are ignored, the next run tries again.
fn remove_stale(home: &Path, now: OffsetDateTime) {
    for (path, metadata) in owned_by_user(home) {
        if metadata.is_symlink() {
            if !is_running(&path) {
                let _stays_for_the_next_time = fs::remove_file(path);
            }
        } else if metadata.is_dir() && !path.join(KEPT).exists() {
            // Holding the lock prevents others from removing the same directory at the same time.
            let lock = File::open(path.join(LOCK));
            let has_ended = match &lock {
                Ok(lock) => lock.try_lock().is_ok(),
                Err(error) => error.kind() == io::ErrorKind::NotFound && is_old(&metadata, now),
            };
            if has_ended && !has_running_agents(&path) {
                let _stays_for_the_next_time = fs::remove_dir_all(path);
            }
        }
    }
}

fn is_old(metadata: &Metadata, now: OffsetDateTime) -> bool {
    metadata.modified().is_ok_and(|made| now - OffsetDateTime::from(made) > UNLOCKED_MAX)
}

/// Whether an agent uses one of the data directories of a run.
fn has_running_agents(run: &Path) -> bool {
    let below = |path: &Path| fs::read_dir(path).into_iter().flatten().flatten();
    let mut nodes = below(run).flat_map(|dc| below(&dc.path()));
    nodes.any(|node| is_locked(&node.path().join("data").join(DATA_DIR_LOCK)))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn now() -> OffsetDateTime {
        OffsetDateTime::now_utc()
    }

    fn temporary(home: &Path) -> RunDir {
        RunDir::create(None, home, now()).unwrap()
    }

    /// Simulates a run that was killed.
    fn killed(run: RunDir) -> PathBuf {
        let RunDir::Temporary { dir, _lock } = run else { panic!("not a temporary directory") };
        dir.keep()
    }

    #[test]
    fn only_directories_of_dead_runs_are_removed() {
        let home = tempfile::tempdir().unwrap();
        let alive = temporary(home.path());
        let leftover = killed(temporary(home.path()));
        fs::create_dir_all(leftover.join("dc1/server-1/data")).unwrap();
        let next = temporary(home.path());
        assert!(!leftover.exists());
        assert!(alive.path().exists() && next.path().exists());
    }

    #[test]
    fn directory_stays_while_agents_run() {
        let home = tempfile::tempdir().unwrap();
        let leftover = killed(temporary(home.path()));
        let data = leftover.join("dc1/server-1/data");
        fs::create_dir_all(&data).unwrap();
        let agent = File::create(data.join(DATA_DIR_LOCK)).unwrap();
        agent.lock().unwrap();
        let _next = temporary(home.path());
        assert!(leftover.exists());
        drop(agent);
        let _next = temporary(home.path());
        assert!(!leftover.exists());
    }

    #[test]
    fn kept_directory_is_not_removed() {
        let home = tempfile::tempdir().unwrap();
        let kept = temporary(home.path()).keep().unwrap();
        let _next = temporary(home.path());
        assert!(kept.exists());
    }

    #[test]
    fn unlocked_directory_is_removed_only_when_old() {
        let home = tempfile::tempdir().unwrap();
        let bare = home.path().join(format!("{PREFIX}bare"));
        fs::create_dir(&bare).unwrap();
        remove_stale(home.path(), now());
        assert!(bare.exists());
        remove_stale(home.path(), now() + 2 * UNLOCKED_MAX);
        assert!(!bare.exists());
    }

    #[test]
    fn other_directories_and_link_targets_stay() {
        let home = tempfile::tempdir().unwrap();
        let other = home.path().join("causeway-other");
        fs::create_dir(&other).unwrap();
        File::create(other.join(LOCK)).unwrap();
        let link = home.path().join(format!("{PREFIX}link"));
        std::os::unix::fs::symlink(&other, &link).unwrap();
        remove_stale(home.path(), now() + 2 * UNLOCKED_MAX);
        assert!(other.exists() && link.symlink_metadata().is_err());
    }

    #[test]
    fn named_directory_can_be_reused_after_the_run() {
        let home = tempfile::tempdir().unwrap();
        let named = home.path().join("mine");
        let take = || RunDir::create(Some(&named), home.path(), now());
        let run = take().unwrap();
        assert!(matches!(take().unwrap_err(), ProcessesError::AlreadyRunning { .. }));
        let path = named.canonicalize().unwrap();
        assert_eq!(running(home.path()), std::slice::from_ref(&path));
        fs::write(run.path().join(state::FILE), "").unwrap();
        assert_eq!(run.discard().unwrap(), Some(path));
        assert_eq!(running(home.path()), Vec::<PathBuf>::new());
        take().unwrap();
    }

    #[test]
    fn non_empty_directory_is_refused() {
        let home = tempfile::tempdir().unwrap();
        let named = home.path().join("mine");
        fs::create_dir(&named).unwrap();
        fs::write(named.join("file"), "").unwrap();
        let error = RunDir::create(Some(&named), home.path(), now()).unwrap_err();
        assert!(matches!(error, ProcessesError::NotEmpty { .. }), "{error}");
    }
}
