//! The limits that the operating system sets for this process and its children: open files, and the size of files.

use std::io;

use rustix::process::{Pid, Resource, Rlimit, Signal, getrlimit, prlimit, setrlimit};
use tokio::signal::unix::{SignalKind, signal};
use tracing::debug;

/// The open files limit of child processes: the usual soft limit on Linux.
const CHILD_OPEN_FILES_MAX: u64 = 1024;

/// Returns the open files limit of the process.
pub fn open_files() -> usize {
    let allowed = getrlimit(Resource::Nofile).current;
    allowed.and_then(|files| usize::try_from(files).ok()).unwrap_or(usize::MAX)
}

/// Raises the open files limit of the process to `wanted`, as far as the system permits. Returns
/// the new limit.
pub fn raise_open_file_limit(wanted: u64) -> u64 {
    let Rlimit { current, maximum } = getrlimit(Resource::Nofile);
    let allowed = current.unwrap_or(u64::MAX);
    let raised = maximum.map_or(wanted, |maximum| maximum.min(wanted));
    let limit = Rlimit { current: Some(raised), maximum };
    if allowed < raised && setrlimit(Resource::Nofile, limit).is_ok() { raised } else { allowed }
}

/// Limits the open files of a new child process, because the agent may have raised its own limit:
/// programs that use `select()` cannot handle file descriptors above 1023, and others close all
/// descriptors up to the limit at start. Programs may raise the limit themselves.
pub fn limit_open_files_of_child(id: Pid) {
    let Rlimit { current, maximum } = getrlimit(Resource::Nofile);
    let current =
        Some(current.map_or(CHILD_OPEN_FILES_MAX, |current| current.min(CHILD_OPEN_FILES_MAX)));
    if let Err(error) = prlimit(Some(id), Resource::Nofile, Rlimit { current, maximum }) {
        // The process may have exited already.
        debug!(%error, "could not limit the open files of a child process");
    }
}

/// Makes writes beyond the file size limit (`ulimit -f`, `LimitFSIZE`) return an error, like a full
/// disk.
///
/// By default, the system also sends SIGXFSZ, which kills the process without a log message. With
/// the error, the process can continue to answer requests. Must be called within a tokio runtime.
pub fn ignore_file_size_signal() -> io::Result<()> {
    // The handler stays installed after the stream is dropped.
    signal(SignalKind::from_raw(Signal::XFSZ.as_raw())).map(drop)
}
