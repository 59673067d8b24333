//! Simulates a disk that hangs: `strace` delays every sync of the thread that writes an agent's
//! Raft log.
//!
//! The rest of the process continues. No privileges are needed, because agents allow their parent
//! to trace them ([`allow_parent_to_trace`](super::process::allow_parent_to_trace)). When `strace`
//! exits, for whatever reason, the thread continues.

use std::{
    fs,
    io::{self, BufRead, BufReader},
    process::{Child, ChildStderr, Command, Stdio},
};

/// The name that `raft::disk::FileDisk` gives the thread that writes the log.
const LOG_WRITER_THREAD: &str = "raft-log";

/// Delay of each sync in microseconds: one hour, longer than any drill.
const DELAY_MICROS: u64 = 3_600_000_000;

/// Stalls the thread until dropped.
#[derive(Debug)]
pub(super) struct DiskStall {
    strace: Child,
    /// Must stay open: `strace` exits when it cannot write.
    errors: BufReader<ChildStderr>,
}

/// Returns an error if `strace` is not available.
pub fn check_strace() -> io::Result<()> {
    Command::new("strace").arg("-V").output().map(drop).map_err(|error| {
        let reason =
            format!("stalling disks needs strace, which cannot be run ({error}): install it");
        io::Error::new(error.kind(), reason)
    })
}

impl DiskStall {
    pub(super) fn start(process: u32) -> io::Result<Self> {
        let Some(thread) = log_writer_thread(process)? else {
            let reason = "no Raft log: only the disks of servers can be stalled";
            return Err(io::Error::new(io::ErrorKind::Unsupported, reason));
        };
        let mut strace = Command::new("strace")
            .args(["--attach", &thread, "--output=/dev/null", "--trace=fdatasync,fsync"])
            .arg(format!("--inject=fdatasync,fsync:delay_enter={DELAY_MICROS}"))
            .stdin(Stdio::null())
            .stdout(Stdio::null())
            .stderr(Stdio::piped())
            .spawn()?;
        let errors = strace.stderr.take().ok_or_else(|| io::Error::other("no pipe to strace"))?;
        let mut stall = Self { strace, errors: BufReader::new(errors) };
        // The first line reports success or the reason of the failure.
        let mut message = String::new();
        stall.errors.read_line(&mut message)?;
        if !message.contains("attached") {
            let reason = format!("strace cannot attach to the process: {}", message.trim());
            return Err(io::Error::other(reason));
        }
        Ok(stall)
    }
}

impl Drop for DiskStall {
    fn drop(&mut self) {
        // Both fail only if the process has already exited.
        let _ended = self.strace.kill().and_then(|()| self.strace.wait());
    }
}

/// Returns the ID of a process's log writer thread.
fn log_writer_thread(process: u32) -> io::Result<Option<String>> {
    for thread in fs::read_dir(format!("/proc/{process}/task"))? {
        let thread = thread?;
        // A thread that has just exited has no name.
        let name = fs::read_to_string(thread.path().join("comm")).unwrap_or_default();
        if name.trim_end() == LOG_WRITER_THREAD {
            return Ok(Some(thread.file_name().to_string_lossy().into_owned()));
        }
    }
    Ok(None)
}
