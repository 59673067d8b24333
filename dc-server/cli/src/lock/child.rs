//! The program that runs while the lock is held.
//!
//! It leads its own process group. When the lock is lost, the whole group is stopped. A [`Watchdog`]
//! kills it in time even if this process is suspended or killed.
//!
//! If the program reads from the terminal, it stays in the group of this process. Otherwise the
//! kernel would suspend it. Then only the program itself is stopped, and not its children.

use std::{
    ffi::OsString,
    io,
    io::IsTerminal,
    process::{ExitStatus, Stdio},
    str::FromStr,
    time::Duration,
};

use rustix::process::{Pid, Signal, kill_process, kill_process_group, test_kill_process_group};
use tokio::{
    process::{Child, Command},
    time::{Instant, sleep},
};

use super::watchdog::Watchdog;
use crate::program;

/// How often to check whether the remaining processes of a group have ended.
const POLL_INTERVAL: Duration = Duration::from_millis(20);

#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct ProgramSpec {
    pub(super) args: Vec<OsString>,
    /// Runs the arguments as one command line.
    pub(super) shell: Option<String>,
    pub(super) pass_stdin: bool,
}

#[derive(Debug)]
pub(super) struct LockChild {
    program: Child,
    processes: ProcessSet,
    watchdog: Watchdog,
    is_stopping: bool,
}

/// The processes that receive signals. The text form is the number that kill(2) expects.
#[derive(Debug, Clone, Copy, PartialEq, Eq, derive_more::Display)]
pub(super) enum ProcessSet {
    #[display("-{}", _0.as_raw_nonzero())]
    Group(Pid),
    #[display("{}", _0.as_raw_nonzero())]
    One(Pid),
}

impl LockChild {
    /// `fence`: the fencing number of the lock, if it has one.
    pub(super) fn start(spec: &ProgramSpec, fence: Option<u64>) -> io::Result<Self> {
        let uses_terminal = spec.pass_stdin && io::stdin().is_terminal();
        let mut command: Command = program::command(spec.shell.as_deref(), &spec.args);
        command.env("CONSUL_LOCK_HELD", "true");
        if let Some(fence) = fence {
            command.env("CAUSEWAY_LOCK_FENCE", fence.to_string());
        }
        if !spec.pass_stdin {
            command.stdin(Stdio::null());
        }
        if !uses_terminal {
            command.process_group(0);
        }
        let program = command.spawn()?;
        let id = program.id().and_then(|id| Pid::from_raw(id.cast_signed()));
        let id = id.ok_or_else(|| io::Error::other("the process has no ID"))?;
        let processes = if uses_terminal { ProcessSet::One(id) } else { ProcessSet::Group(id) };
        let watchdog =
            Watchdog::start(processes).inspect_err(|_| processes.signal(Signal::KILL))?;
        Ok(Self { program, processes, watchdog, is_stopping: false })
    }

    pub(super) fn signal(&self, signal: Signal) {
        self.processes.signal(signal);
    }

    /// Returns whether the program gets the signals of the terminal directly.
    pub(super) fn uses_terminal(&self) -> bool {
        matches!(self.processes, ProcessSet::One(_))
    }

    /// Lets [`Self::ended`] wait for the whole group.
    pub(super) fn set_stopping(&mut self) {
        self.is_stopping = true;
    }

    /// Replaces the time at which the watchdog kills the processes.
    pub(super) async fn kill_at(&mut self, at: Instant) {
        self.watchdog.kill_at(at).await;
    }

    /// Waits until the program has ended. Can be called again.
    pub(super) async fn ended(&mut self) -> io::Result<ExitStatus> {
        let status = tokio::select! {
            biased;
            status = self.program.wait() => status?,
            () = self.watchdog.ended() => {
                // Usually it has killed them. But somebody may have killed the watchdog itself.
                self.signal(Signal::KILL);
                self.program.wait().await?
            }
        };
        while self.is_stopping && self.processes.exist() {
            tokio::select! {
                biased;
                // What is left now does not run any more.
                () = self.watchdog.ended() => break,
                () = sleep(POLL_INTERVAL) => {}
            }
        }
        Ok(status)
    }

    /// Leaves processes alone that the program has started in the background.
    pub(super) async fn release(self) {
        self.watchdog.dismiss().await;
    }
}

impl ProcessSet {
    /// Processes that have ended need no signal.
    pub(super) fn signal(self, signal: Signal) {
        let _ended = match self {
            Self::Group(id) => kill_process_group(id, signal),
            Self::One(id) => kill_process(id, signal),
        };
    }

    /// Returns whether processes of the group are left after the first one was waited for.
    fn exist(self) -> bool {
        match self {
            Self::Group(id) => test_kill_process_group(id).is_ok(),
            Self::One(_) => false,
        }
    }
}

impl FromStr for ProcessSet {
    type Err = anyhow::Error;

    fn from_str(text: &str) -> anyhow::Result<Self> {
        let id = |text: &str| {
            let id = text.parse().ok().filter(|id| *id > 1).and_then(Pid::from_raw);
            id.ok_or_else(|| anyhow::anyhow!("invalid process ID {text:?}"))
        };
        match text.strip_prefix('-') {
            Some(group) => id(group).map(Self::Group),
            None => id(text).map(Self::One),
        }
    }
}
