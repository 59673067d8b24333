//! A node, gateway, proxy or service instance as a child process, or in a container.
//!
//! The child reads from a pipe on its standard input and exits when the pipe closes. The kernel
//! closes it however the parent dies, so nothing survives a SIGKILL. The child has its own process
//! group: Ctrl-C in the terminal reaches only the parent, which then stops its children in order.
//!
//! A suspended child does not notice the closed pipe. Therefore it asks the kernel to send SIGCONT
//! when its parent dies ([`request_parent_death_signal`]).

use std::{
    ffi::OsString,
    fs::{self, OpenOptions},
    io,
    path::{Path, PathBuf},
    process::{ExitStatus, Stdio},
    time::Duration,
};

use host::programs;
use parking_lot::Mutex;
use procfs_core::{
    FromRead,
    process::{LimitValue, Limits},
};
use rustix::process::{
    PTracer, Pid, Resource, Rlimit, Signal, getppid, getrlimit, kill_process, prlimit,
    set_parent_process_death_signal, set_ptracer,
};
use tokio::process::{Child, ChildStdin, Command};

use crate::processes::{containers::NodeContainer, disk_stall::DiskStall, error::ProcessesError};

/// Tells an agent to exit when its standard input closes.
pub const PARENT_PIPE: &str = "CAUSEWAY_PARENT_PIPE";

/// The container image sets these variables for the one agent of a container. The nodes of a test federation in that image
/// would otherwise share its directories and the socket of its health check.
const IMAGE_VARIABLES: [&str; 2] = ["CAUSEWAY_IMAGE", "CAUSEWAY_HEALTH_SOCKET"];

/// Asks the kernel to resume this process, should it be suspended, when its parent exits. Must be
/// called from the main thread.
///
/// The kernel sends the signal when the parent's thread exits, possibly before the process. An
/// early SIGCONT is harmless.
pub fn request_parent_death_signal() -> io::Result<()> {
    Ok(set_parent_process_death_signal(Some(Signal::CONT))?)
}

/// Allows the parent process and its children to trace this process. Drills use this to stall
/// disks. Must be called from the main thread.
pub fn allow_parent_to_trace() {
    if let Some(parent) = getppid() {
        // Fails if tracing is not restricted, when no permission is needed.
        let _unrestricted = set_ptracer(PTracer::ProcessID(parent));
    }
}

/// Name of the configuration file of a node, gateway or service instance in its directory.
pub const CONFIG_FILE: &str = "config.json";

/// Name of the log of a process in its directory.
pub const LOG_FILE: &str = "log.txt";

/// How to run a node, gateway, proxy or service instance.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ProgramSpec {
    /// The command line without the program, beginning with the subcommand.
    pub arguments: Vec<OsString>,
    /// Name in the federation.
    pub label: String,
    /// Directory of configuration and log.
    pub dir: PathBuf,
}

impl ProgramSpec {
    /// Describes a subcommand that reads the configuration file in its directory.
    pub(super) fn configured(command: &str, label: String, dir: &Path) -> Self {
        let arguments = vec![command.into(), "-config-file".into(), dir.join(CONFIG_FILE).into()];
        Self { arguments, label, dir: dir.to_owned() }
    }

    pub(super) fn runs(&self, command: &str) -> bool {
        self.arguments.first().is_some_and(|first| first == command)
    }

    pub(super) fn log(&self) -> PathBuf {
        self.dir.join(LOG_FILE)
    }

    pub(super) fn signal_error(&self, source: io::Error) -> ProcessesError {
        ProcessesError::Signal { node: self.label.clone(), source }
    }
}

#[derive(Debug)]
pub struct ChildProcess {
    /// The process itself, or the `docker start --attach` command of its container.
    child: Child,
    _pipe: Option<ChildStdin>,
    pub(super) container: Option<NodeContainer>,
    /// Active disk stall, if any.
    stall: Mutex<Option<DiskStall>>,
}

impl ChildProcess {
    pub fn spawn(binary: &Path, program: &ProgramSpec) -> io::Result<Self> {
        let mut command: Command = programs::command(binary);
        command.args(&program.arguments);
        command.env(PARENT_PIPE, "1").stdin(Stdio::piped());
        for name in IMAGE_VARIABLES {
            command.env_remove(name);
        }
        Self::start(command, None, program)
    }

    /// Starts a command, which may be that of an existing container. Appends its output to the log.
    pub(super) fn start(
        mut command: Command,
        container: Option<NodeContainer>,
        program: &ProgramSpec,
    ) -> io::Result<Self> {
        let log = OpenOptions::new().create(true).append(true).open(program.log())?;
        command.stdout(log.try_clone()?).stderr(log).process_group(0).kill_on_drop(true);
        let mut child = command.spawn()?;
        let pipe = child.stdin.take();
        Ok(Self { child, _pipe: pipe, container, stall: Mutex::default() })
    }

    /// Sends SIGKILL and waits for the exit.
    pub async fn kill(mut self) -> io::Result<()> {
        // A process exits only when all its threads have, including traced ones.
        self.resume_disk();
        match &self.container {
            None => self.child.kill().await,
            Some(container) => {
                container.signal("KILL").await?;
                self.child.wait().await.map(drop)
            }
        }
    }

    /// Returns the PID until the process was waited for. It cannot be reused before that.
    pub async fn id(&self) -> Option<u32> {
        match &self.container {
            None => self.child.id(),
            Some(container) => container.process().await,
        }
    }

    /// Sends SIGTERM and waits for the exit. Sends SIGKILL after the grace period.
    pub async fn terminate(self, grace: Duration) -> io::Result<()> {
        let requested = self.request_termination().await;
        requested.and(self.wait_or_kill(grace).await)
    }

    async fn wait_or_kill(mut self, grace: Duration) -> io::Result<()> {
        match tokio::time::timeout(grace, self.child.wait()).await {
            Ok(ended) => ended.map(drop),
            Err(_) => self.kill().await,
        }
    }

    /// Sends SIGTERM without waiting. Resumes a suspended process first.
    async fn request_termination(&self) -> io::Result<()> {
        self.resume_disk();
        self.resume().await?;
        self.signal(Signal::TERM, "TERM").await
    }

    /// Sends SIGSTOP.
    pub async fn freeze(&self) -> io::Result<()> {
        self.signal(Signal::STOP, "STOP").await
    }

    /// Sends SIGCONT.
    pub async fn resume(&self) -> io::Result<()> {
        self.signal(Signal::CONT, "CONT").await
    }

    /// Lets all file writes fail, like a full disk.
    pub async fn fill_disk(&self) -> io::Result<()> {
        self.limit_file_size(Rlimit { current: Some(0), ..getrlimit(Resource::Fsize) }).await
    }

    pub async fn restore_disk(&self) -> io::Result<()> {
        self.limit_file_size(getrlimit(Resource::Fsize)).await
    }

    /// Blocks writes to the Raft log, like a disk that hangs.
    pub async fn stall_disk(&self) -> io::Result<()> {
        let Some(id) = self.id().await else { return Ok(()) };
        let stall = DiskStall::start(id)?;
        *self.stall.lock() = Some(stall);
        Ok(())
    }

    /// Resumes writing.
    pub fn resume_disk(&self) {
        drop(self.stall.lock().take());
    }

    /// Prevents the process from opening files and connections. Open ones are not affected.
    pub async fn exhaust_descriptors(&self) -> io::Result<()> {
        self.limit_descriptors(|_| 0).await
    }

    /// Restores the maximum number of open files.
    pub async fn restore_descriptors(&self) -> io::Result<()> {
        self.limit_descriptors(|maximum| maximum).await
    }

    async fn limit_descriptors(&self, limit: impl Fn(u64) -> u64) -> io::Result<()> {
        let Some(id) = self.id().await else { return Ok(()) };
        let limits = Limits::from_file(format!("/proc/{id}/limits")).map_err(io::Error::other)?;
        let LimitValue::Value(maximum) = limits.max_open_files.hard_limit else {
            return Err(io::Error::other("the process has no limit of open files"));
        };
        let limit = Rlimit { current: Some(limit(maximum)), maximum: Some(maximum) };
        Ok(prlimit(pid(id), Resource::Nofile, limit).map(drop)?)
    }

    /// Limits the size of files that the process writes.
    async fn limit_file_size(&self, limit: Rlimit) -> io::Result<()> {
        match self.id().await.and_then(pid) {
            Some(pid) => Ok(prlimit(Some(pid), Resource::Fsize, limit).map(drop)?),
            None => Ok(()),
        }
    }

    async fn signal(&self, signal: Signal, name: &str) -> io::Result<()> {
        match (&self.container, self.child.id().and_then(pid)) {
            (_, None) => Ok(()),
            (None, Some(pid)) => Ok(kill_process(pid, signal)?),
            (Some(container), _) => container.signal(name).await,
        }
    }

    /// Returns the exit status; `None` while the process runs.
    pub fn exit_status(&mut self) -> io::Result<Option<ExitStatus>> {
        self.child.try_wait()
    }
}

fn pid(id: u32) -> Option<Pid> {
    Pid::from_raw(id.cast_signed())
}

/// Returns the last lines of a log.
pub fn log_tail(log: &Path, lines_max: usize) -> String {
    let text = fs::read(log).unwrap_or_default();
    let text = String::from_utf8_lossy(&text);
    let lines: Vec<&str> = text.lines().collect();
    lines[lines.len().saturating_sub(lines_max)..].join("\n")
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Starts a shell script instead of an agent.
    fn spawn(dir: &Path, script: &str) -> ChildProcess {
        let arguments = vec!["-c".into(), script.into()];
        let label = "server-1.dc1".to_owned();
        let program = ProgramSpec { arguments, label, dir: dir.to_owned() };
        ChildProcess::spawn(Path::new("/bin/sh"), &program).unwrap()
    }

    #[tokio::test]
    async fn child_exits_when_stdin_closes() {
        let dir = tempfile::tempdir().unwrap();
        let mut process = spawn(dir.path(), "exec cat");
        drop(process._pipe.take());
        assert!(process.child.wait().await.unwrap().success());
    }

    #[tokio::test]
    async fn child_ignoring_sigterm_is_killed() {
        let dir = tempfile::tempdir().unwrap();
        let process = spawn(dir.path(), "trap '' TERM; echo deaf; exec sleep 600");
        let pid = process.child.id().and_then(|id| Pid::from_raw(id as i32)).unwrap();
        process.request_termination().await.unwrap();
        process.wait_or_kill(Duration::from_millis(10)).await.unwrap();
        assert!(rustix::process::test_kill_process(pid).is_err());
    }

    #[tokio::test]
    async fn descriptor_limit_can_be_set_and_restored() {
        let dir = tempfile::tempdir().unwrap();
        let process = spawn(dir.path(), "exec cat");
        process.exhaust_descriptors().await.unwrap();
        let limits = |id: u32| fs::read_to_string(format!("/proc/{id}/limits")).unwrap();
        let id = process.child.id().unwrap();
        assert!(limits(id).contains("Max open files            0 "), "{}", limits(id));
        process.restore_descriptors().await.unwrap();
        assert!(!limits(id).contains("Max open files            0 "), "{}", limits(id));
        process.kill().await.unwrap();
    }

    #[tokio::test]
    async fn child_output_goes_to_its_log() {
        let dir = tempfile::tempdir().unwrap();
        let mut process = spawn(dir.path(), "echo one; echo two >&2; echo three; exit 3");
        assert_eq!(process.child.wait().await.unwrap().code(), Some(3));
        let log = fs::read_to_string(dir.path().join("log.txt")).unwrap();
        assert_eq!(log, "one\ntwo\nthree\n");
    }
}
