//! Runs a program in a container through Docker's API. Exit codes mean the same as for scripts.
//!
//! ```text
//! POST /containers/ID/exec   command   ──▶  exec ID
//! POST /exec/ID/start                  ──▶  output, until the program ends
//! GET  /exec/ID/json                   ──▶  exit code
//! ```
//!
//! Docker cannot stop such a program. After a timeout it is killed by its process ID, if this is
//! visible on this machine and belongs to the container. Otherwise the program continues; until it
//! has ended, the check is critical and starts no second run.

mod engine;
mod frames;

use std::{fs, time::Duration};

use api::definition::DockerCommand;
use client::exchange::HttpReply;
use rustix::process::Pid;
use serde::Deserialize;
use serde_json::json;
use tokio::time::{Instant, sleep, timeout, timeout_at};

use self::{engine::DockerError, frames::FrameDecoder};
use super::{
    CheckResult,
    output::OutputTail,
    process::kill_tree,
    script::{health_from_exit_code, timeout_message},
};

pub(super) use self::engine::DockerClient;
pub use self::engine::DockerHost;

/// Most bytes of output that are read.
const OUTPUT_READ_MAX: u64 = 16 << 20;

/// Timeout for asking Docker about a program that exceeded its own timeout.
const CLEANUP_TIMEOUT: Duration = Duration::from_secs(5);

/// Interval for asking whether a program that closed its outputs has ended.
const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// Runs the program of a check, one run at a time.
pub(super) struct DockerRunner {
    command: DockerCommand,
    client: DockerClient,
    timeout: Duration,
    /// Exec ID of the last run if it did not end in time.
    unfinished: Option<String>,
}

/// A program that runs in a container. Killed on drop.
struct DockerExec {
    client: DockerClient,
    id: String,
    finished: bool,
}

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct CreatedExec {
    id: String,
}

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct DockerExecState {
    running: bool,
    exit_code: Option<i32>,
    #[serde(default)]
    pid: i32,
    #[serde(default, rename = "ContainerID")]
    container: String,
}

impl DockerRunner {
    pub(super) fn new(command: DockerCommand, client: DockerClient, timeout: Duration) -> Self {
        Self { command, client, timeout, unfinished: None }
    }

    pub(super) async fn check(&mut self, output_len_max: usize) -> CheckResult {
        let deadline = Instant::now() + self.timeout;
        let mut output = OutputTail::new(output_len_max);
        match timeout_at(deadline, self.run(&mut output)).await {
            Ok(Ok(code)) => {
                CheckResult { health: health_from_exit_code(code), output: output.captured() }
            }
            Ok(Err(error)) => CheckResult::critical(error.to_string()),
            Err(_) => CheckResult::critical(timeout_message(self.timeout, output.captured())),
        }
    }

    /// Returns the program's exit code.
    async fn run(&mut self, output: &mut OutputTail) -> Result<Option<i32>, DockerError> {
        if let Some(last) = &self.unfinished {
            if self.client.exec_state(last).await?.is_some_and(|state| state.running) {
                return Err(DockerError::PreviousRunActive);
            }
            self.unfinished = None;
        }

        let container = &*self.command.container;
        let exec_config = json!({
            "AttachStdin": false,
            "AttachStdout": true,
            "AttachStderr": true,
            "Tty": false,
            "Cmd": command_line(&self.command),
        });
        let id = self.client.create_exec(container, &exec_config).await?;

        self.unfinished = Some(id.clone());
        let mut exec = DockerExec { client: self.client.clone(), id, finished: false };
        let mut reply = exec.client.start_exec(container, &exec.id).await?;
        read_output(&mut reply, output).await?;
        let code = exec.exit_code().await?;

        exec.finished = true;
        self.unfinished = None;
        Ok(code)
    }
}

fn command_line(command: &DockerCommand) -> Vec<&str> {
    match command.args.as_slice() {
        [line] if !command.shell.is_empty() => vec![&command.shell, "-c", line],
        args => args.iter().map(|arg| &**arg).collect(),
    }
}

impl DockerExec {
    /// Waits until a program that has closed its outputs ends, and returns its exit code.
    async fn exit_code(&self) -> Result<Option<i32>, DockerError> {
        loop {
            match self.client.exec_state(&self.id).await? {
                None => return Err(DockerError::ExecNotFound),
                Some(DockerExecState { running: false, exit_code, .. }) => return Ok(exit_code),
                // Docker reports the end of the outputs slightly before the end of the program.
                Some(_) => sleep(POLL_INTERVAL).await,
            }
        }
    }
}

impl Drop for DockerExec {
    fn drop(&mut self) {
        if self.finished {
            return;
        }
        let client = self.client.clone();
        let id = std::mem::take(&mut self.id);
        // Without a runtime the agent is exiting.
        if let Ok(runtime) = tokio::runtime::Handle::try_current() {
            runtime.spawn(async move {
                if let Ok(Ok(Some(state))) = timeout(CLEANUP_TIMEOUT, client.exec_state(&id)).await
                {
                    state.kill();
                }
            });
        }
    }
}

impl DockerExecState {
    /// Kills the program if its process is visible on this machine.
    fn kill(&self) {
        let Some(id) = Pid::from_raw(self.pid).filter(|_| self.running && self.pid > 1) else {
            return;
        };
        // The ID may belong to another machine or PID namespace: only kill a process of this
        // container.
        let group = fs::read_to_string(format!("/proc/{}/cgroup", self.pid)).unwrap_or_default();
        if !self.container.is_empty() && group.contains(&self.container) {
            kill_tree(id);
        }
    }
}

/// Reads the output of the program until it ends.
async fn read_output(reply: &mut HttpReply, output: &mut OutputTail) -> Result<(), DockerError> {
    let mut frames = FrameDecoder::default();
    while let Some(chunk) = reply.next_chunk().await {
        // Docker may end the connection with an error. The output before it is valid.
        let Ok(chunk) = chunk else { break };
        frames.push(&chunk, |printed| output.push(printed));
        if output.total_len() > OUTPUT_READ_MAX {
            return Err(DockerError::OutputTooLong);
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests;
