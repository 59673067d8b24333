//! The command of a job: a process group with one pipe for both outputs.
//!
//! Processes that the command leaves running continue after its end, such as a server that it has
//! started. Nothing waits for the end of the pipe, because they may keep it open.

use std::{
    io::{self, Write},
    process::ExitStatus,
    time::Duration,
};

use api::{catalog::Text, remote_exec::JobSpec, wrapped_base64};
use rustix::process::Signal;
use tempfile::NamedTempFile;
use tokio::{
    io::AsyncReadExt,
    net::unix::pipe::Receiver,
    time::{Instant, sleep_until, timeout},
};

use crate::checks::{ProcessTree, run_on_new_thread};

const SHELL: &str = "/bin/sh";

/// Output is reported when there is this much, or [`FLUSH_DELAY`] after its first byte. Also the
/// size of a pipe on Linux.
const CHUNK_LEN: usize = 64 * 1024;

/// Long enough to collect lines that are printed one after the other.
const FLUSH_DELAY: Duration = Duration::from_millis(200);

/// Time between SIGTERM and SIGKILL.
const STOP_TIMEOUT: Duration = Duration::from_secs(5);

/// A command that was started. Dropping it kills the command if it has not ended.
pub(super) struct RunningCommand {
    tree: ProcessTree,
    pipe: Receiver,
    /// Whether the pipe may have more output.
    is_open: bool,
    /// Output that was not reported yet.
    output: Vec<u8>,
    /// Set once the command has ended.
    status: Option<ExitStatus>,
    /// Removed when this is dropped.
    _script: Option<NamedTempFile>,
}

#[derive(Debug, PartialEq, Eq)]
pub(super) enum CommandEvent {
    Output(Vec<u8>),
    /// There was no output for a while.
    Quiet,
    Ended(ExitStatus),
}

impl RunningCommand {
    pub(super) async fn start(spec: JobSpec) -> io::Result<Self> {
        let started = run_on_new_thread(move || Self::start_blocking(&spec)).await;
        started.unwrap_or_else(|_| Err(io::Error::other("cannot create a thread")))
    }

    fn start_blocking(spec: &JobSpec) -> io::Result<Self> {
        let script = spec.script.as_ref().map(|script| write_script(script)).transpose()?;
        let (tree, pipe) = match (&script, &spec.args, &spec.command) {
            (Some((interpreter, file)), ..) => {
                let (program, args) = interpreter;
                let path = file.path().to_string_lossy().as_ref().into();
                ProcessTree::start(program, &[args.as_slice(), &[path]].concat())?
            }
            (None, Some(args), _) => {
                let args: Vec<Text> = args.iter().map(|arg| arg.as_str().into()).collect();
                let program = args.split_first();
                let (program, args) = program.ok_or_else(|| io::Error::other("no program"))?;
                ProcessTree::start(program, args)?
            }
            (None, None, command) => {
                let command = command.as_deref().unwrap_or_default();
                ProcessTree::start(SHELL, &["-c".into(), command.into()])?
            }
        };
        let _script = script.map(|(_, file)| file);
        Ok(Self { tree, pipe, is_open: true, output: Vec::new(), status: None, _script })
    }

    /// Waits for output, for the end of the command, or for `quiet_max` if nothing happens.
    pub(super) async fn next(&mut self, quiet_max: Duration) -> io::Result<CommandEvent> {
        let mut deadline = Instant::now() + quiet_max;
        while self.status.is_none() && self.output.len() < CHUNK_LEN {
            self.output.reserve(CHUNK_LEN);
            tokio::select! {
                biased;
                status = self.tree.wait() => {
                    self.status = Some(status?);
                    self.read_rest();
                }
                read = self.pipe.read_buf(&mut self.output), if self.is_open => match read {
                    Ok(0) | Err(_) => self.is_open = false,
                    Ok(len) if len == self.output.len() => deadline = Instant::now() + FLUSH_DELAY,
                    Ok(_) => {}
                },
                () = sleep_until(deadline) => break,
            }
        }
        Ok(match self.status {
            _ if !self.output.is_empty() => CommandEvent::Output(std::mem::take(&mut self.output)),
            Some(status) => CommandEvent::Ended(status),
            None => CommandEvent::Quiet,
        })
    }

    /// Reads what the command has left in its pipe. Ignores what other processes print later.
    fn read_rest(&mut self) {
        let len_max = self.output.len() + CHUNK_LEN;
        while self.output.len() < len_max {
            self.output.reserve(CHUNK_LEN);
            if !matches!(self.pipe.try_read_buf(&mut self.output), Ok(1..)) {
                return;
            }
        }
    }

    /// Stops the command and its descendants, unless it has ended.
    pub(super) async fn stop(&mut self) {
        if self.status.is_none() {
            self.tree.signal_group(Signal::TERM);
            if let Ok(Ok(status)) = timeout(STOP_TIMEOUT, self.tree.wait()).await {
                self.status = Some(status);
                self.tree.signal_group(Signal::KILL);
            }
        }
    }
}

/// A program and its first arguments.
type Interpreter = (Text, Vec<Text>);

/// Writes a script in base64 to a temporary file.
fn write_script(script: &str) -> io::Result<(Interpreter, NamedTempFile)> {
    let script = wrapped_base64::decode(script).map_err(io::Error::other)?;
    let mut file = NamedTempFile::with_prefix("causeway-exec-")?;
    file.write_all(&script)?;
    Ok((interpreter(&script), file))
}

/// Returns the interpreter from the first line of a script; a shell if there is none.
///
/// The kernel would do the same, but not in a directory that is mounted with `noexec`.
fn interpreter(script: &[u8]) -> Interpreter {
    let line = script.split(|byte| *byte == b'\n').next().unwrap_or_default();
    let Some(line) = line.strip_prefix(b"#!") else { return (SHELL.into(), Vec::new()) };
    let line = String::from_utf8_lossy(line);
    match line.trim().split_once([' ', '\t']) {
        Some((program, argument)) => (program.into(), vec![argument.trim_start().into()]),
        None => (line.trim().into(), Vec::new()),
    }
}

#[cfg(test)]
mod tests {
    use base64::{Engine, prelude::BASE64_STANDARD};

    use super::*;
    use crate::checks::tests::process_tracker::ProcessTracker;

    /// Longer than any command in these tests.
    const LONG: Duration = Duration::from_secs(60);

    fn shell(command: &str) -> JobSpec {
        JobSpec { command: Some(command.to_owned()), ..JobSpec::default() }
    }

    /// Runs a command to its end. Returns its output and its status.
    async fn run(spec: JobSpec) -> (String, ExitStatus) {
        let mut command = RunningCommand::start(spec).await.unwrap();
        let mut output = Vec::new();
        loop {
            match command.next(LONG).await.unwrap() {
                CommandEvent::Output(bytes) => output.extend(bytes),
                CommandEvent::Quiet => panic!("the command hangs"),
                CommandEvent::Ended(status) => {
                    return (String::from_utf8(output).unwrap(), status);
                }
            }
        }
    }

    #[tokio::test]
    async fn shell_commands_programs_and_scripts_run() {
        let (output, status) = run(shell("echo one; echo two >&2; exit 3")).await;
        assert_eq!((output.as_str(), status.code()), ("one\ntwo\n", Some(3)));
        let args = ["printf", "%s|", "a b", "$HOME"].map(str::to_owned).to_vec();
        let (output, _) = run(JobSpec { args: Some(args), ..JobSpec::default() }).await;
        assert_eq!(output, "a b|$HOME|");
        for (script, expected) in [
            ("echo script\nkill -9 $$\n", "script\n"),
            ("#! /bin/sh -e\necho first\nfalse\necho second\n", "first\n"),
        ] {
            let script = Some(BASE64_STANDARD.encode(script));
            let (output, status) = run(JobSpec { script, ..JobSpec::default() }).await;
            assert_eq!(output, expected);
            assert!(!status.success());
        }
    }

    #[tokio::test]
    async fn all_output_arrives() {
        let (output, _) = run(shell("head -c 1000000 /dev/zero | tr '\\0' x; echo end")).await;
        assert_eq!(output.len(), 1_000_004);
        assert!(output.ends_with("xend\n"));
    }

    #[tokio::test]
    async fn output_is_reported_before_the_end() {
        let spec = shell("echo begun; read line; exec sleep 1000");
        let mut command = RunningCommand::start(spec).await.unwrap();
        assert_eq!(command.next(LONG).await.unwrap(), CommandEvent::Output(b"begun\n".to_vec()));
        assert_eq!(command.next(FLUSH_DELAY).await.unwrap(), CommandEvent::Quiet);
    }

    #[tokio::test]
    async fn remaining_processes_continue_without_delaying_the_end() {
        let mut tracker = ProcessTracker::new();
        let line = tracker.script("exec 9>$PIPE; echo here >&9; sleep 1000 & echo $!");
        let ((pid, status), ()) = tokio::join!(run(shell(&line)), tracker.wait_for(1));
        assert!(status.success());
        let stopped = std::process::Command::new("kill").arg(pid.trim()).status().unwrap();
        assert!(stopped.success(), "the process still runs");
        tracker.wait_until_gone().await;
    }

    #[tokio::test]
    async fn stopped_commands_can_clean_up() {
        let spec = shell("trap 'echo cleaned up; exit 4' TERM; echo begun; sleep 1000 & wait");
        let mut command = RunningCommand::start(spec).await.unwrap();
        assert_eq!(command.next(LONG).await.unwrap(), CommandEvent::Output(b"begun\n".to_vec()));
        command.stop().await;
        assert_eq!(command.status.unwrap().code(), Some(4));
    }

    #[tokio::test]
    async fn dropped_commands_are_killed_with_their_descendants() {
        let mut tracker = ProcessTracker::new();
        let line =
            tracker.script("trap '' TERM; exec 9>$PIPE; echo here >&9; setsid sleep 1000; echo");
        let mut command = RunningCommand::start(shell(&line)).await.unwrap();
        tracker.wait_for(1).await;
        assert_eq!(command.next(FLUSH_DELAY).await.unwrap(), CommandEvent::Quiet);
        drop(command);
        tracker.wait_until_gone().await;
    }

    #[tokio::test]
    async fn missing_programs_are_errors() {
        let args = Some(vec!["/nowhere/at-all".to_owned()]);
        let started = RunningCommand::start(JobSpec { args, ..JobSpec::default() }).await;
        assert_eq!(started.err().unwrap().kind(), io::ErrorKind::NotFound);
        let script = Some("?".to_owned());
        assert!(RunningCommand::start(JobSpec { script, ..JobSpec::default() }).await.is_err());
    }

    #[test]
    fn interpreters_have_at_most_one_argument() {
        for (script, program, args) in [
            ("echo", SHELL, &[][..]),
            ("", SHELL, &[]),
            ("#!/usr/bin/env  python3 -u\r\nx", "/usr/bin/env", &["python3 -u"]),
            ("#!/bin/bash", "/bin/bash", &[]),
        ] {
            let args = args.iter().map(|arg| Text::from(*arg)).collect();
            assert_eq!(interpreter(script.as_bytes()), (program.into(), args));
        }
    }
}
