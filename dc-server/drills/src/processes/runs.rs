//! Finds and stops the current user's runs, from another terminal.

use std::{
    io,
    path::{Path, PathBuf},
    time::Duration,
};

use rustix::process::{Pid, PidfdFlags, Signal, pidfd_open, pidfd_send_signal};

use crate::{
    poll::retry,
    processes::{error::ProcessesError, run_dir, state::RunState},
};

/// Longer than the timeout of the nodes.
const TERMINATE_TIMEOUT: Duration = Duration::from_secs(30);

const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// A running topology or drill.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ActiveRun {
    pub dir: PathBuf,
    pub state: RunState,
}

impl ActiveRun {
    /// Returns the runs whose directories, or links to them, are below `home`.
    pub fn all(home: &Path) -> Vec<Self> {
        // A run that is just starting or stopping has no state file.
        run_dir::running(home).into_iter().filter_map(|dir| Self::at(&dir).ok().flatten()).collect()
    }

    /// Returns the run in a directory; `None` if it is not alive.
    pub fn at(dir: &Path) -> Result<Option<Self>, ProcessesError> {
        let state = RunState::read(dir)?.filter(|_| run_dir::is_running(dir));
        Ok(state.map(|state| Self { dir: dir.to_owned(), state }))
    }

    /// Sends SIGTERM and waits for the exit.
    pub async fn terminate(&self) -> Result<(), ProcessesError> {
        let failed =
            |source| ProcessesError::Signal { node: self.dir.display().to_string(), source };
        self.request_termination().map_err(failed)?;
        let has_exited = async || {
            if run_dir::is_running(&self.dir) {
                Err(io::ErrorKind::TimedOut.into())
            } else {
                Ok(())
            }
        };
        retry(TERMINATE_TIMEOUT, POLL_INTERVAL, has_exited).await.map_err(failed)
    }

    fn request_termination(&self) -> io::Result<()> {
        let Some(pid) = Pid::from_raw(self.state.process.cast_signed()) else { return Ok(()) };
        let process = match pidfd_open(pid, PidfdFlags::empty()) {
            Err(rustix::io::Errno::SRCH) => return Ok(()),
            opened => opened?,
        };
        // The PID may have been reused; only the run has the lock file open. From here on, the
        // handle refers to the run.
        if !run_dir::is_locked_by(&self.dir, self.state.process) {
            return Ok(());
        }
        Ok(pidfd_send_signal(&process, Signal::TERM)?)
    }
}
