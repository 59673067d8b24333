//! Runs one job on this node, and reports to the client through the KV store.
//!
//! ```text
//! read the job ──▶ acknowledge it ──▶ run the command, write output ──▶ write the exit code
//!                  └────────────── until the session ends ──────────────┘
//! ```
//!
//! The acknowledgement is a transaction: it fails if there is one already, or if the session has
//! ended. Writes are repeated while there is no leader.

use std::{io, os::unix::process::ExitStatusExt, process::ExitStatus, sync::Arc, time::Duration};

use api::{
    remote_exec::{JobKeys, JobSpec},
    rpc::{
        Answer, AnswerOutcome, Blocking, Consistency, KvOp, KvVerb, Operation, RecordRead,
        RecordWrite, RpcError, RpcRequest, TxnOp,
        session::{KvLock, LockVerb},
    },
};
use bytes::Bytes;
use tokio::time::{Instant, sleep};
use tracing::{debug, info, warn};

use super::command::{CommandEvent, RunningCommand};
use crate::{agent::Agent, checks::truncate_output};

/// Maximum output of a command in bytes. The servers keep it in memory until the client ends.
const OUTPUT_LEN_MAX: usize = 4 << 20;

/// Exit code of commands that could not run or were killed, as in Consul.
const FAILED: i32 = 255;

/// How often to confirm that the session exists. Its end is noticed immediately.
const CONFIRM_INTERVAL: Duration = Duration::from_secs(5);

/// The command is stopped if the session could not be confirmed for this long: the TTL that the
/// sessions of `causeway exec` and `consul exec` have.
const SESSION_TTL: Duration = Duration::from_secs(15);

/// Maximum length of a program's name in the log.
const LOGGED_LEN_MAX: usize = 1024;

const RETRY_DELAY: Duration = Duration::from_millis(500);

#[derive(Debug, thiserror::Error)]
enum JobError {
    #[error("the client has ended")]
    SessionEnded,
    #[error("could not confirm for {SESSION_TTL:?} that the client is running: {0}")]
    Unconfirmed(RpcError),
    #[error("not acknowledged: this node has run the job before, or the client has ended: {0}")]
    NotAcknowledged(String),
    #[error("invalid job: {0}")]
    InvalidJob(#[from] serde_json::Error),
    #[error("could not read the output: {0}")]
    Output(#[from] io::Error),
    #[error("{0}")]
    Rpc(#[from] RpcError),
}

pub(super) struct JobRunner {
    agent: Arc<Agent>,
    keys: JobKeys,
}

impl JobRunner {
    pub(super) fn new(agent: Arc<Agent>, keys: JobKeys) -> Self {
        Self { agent, keys }
    }

    /// Runs the job. Dropping the future kills the command.
    pub(super) async fn run(self) {
        let session = &self.keys.session;
        match self.try_run().await {
            Ok(exit_code) => info!(session, exit_code, "remote command ended"),
            Err(JobError::SessionEnded) => {
                info!(session, "remote command not running: its client has ended");
            }
            Err(error) => warn!(session, %error, "remote command failed"),
        }
    }

    async fn try_run(&self) -> Result<i32, JobError> {
        let deadline = Instant::now() + self.agent.config.request_timeout;
        let mut job = self.read(Consistency::Stale, None, deadline).await?;
        if job.is_none() {
            debug!("job not replicated to the server yet: asking the leader");
            job = self.read(Consistency::Default, None, deadline).await?;
        }
        let Answer { body, meta, .. } = job.ok_or(JobError::SessionEnded)?;
        let spec: JobSpec = serde_json::from_slice(&body)?;
        let mut command = None;
        let outcome = tokio::select! {
            biased;
            error = self.session_end(meta.index) => Err(error),
            outcome = self.execute(spec, &mut command) => outcome,
        };
        if let Some(mut command) = command {
            command.stop().await;
        }
        outcome
    }

    /// Acknowledges the job, runs it and writes its exit code.
    async fn execute(
        &self,
        spec: JobSpec,
        command: &mut Option<RunningCommand>,
    ) -> Result<i32, JobError> {
        self.acknowledge().await?;
        let session = &self.keys.session;
        let program = truncate_output(spec.program().to_owned(), LOGGED_LEN_MAX);
        info!(session, program, "running a remote command");
        let quiet_max = spec.quiet_max();
        let exit_code = match RunningCommand::start(spec).await {
            Ok(started) => self.report(command.insert(started), quiet_max).await?,
            Err(error) => {
                self.write_output(0, format!("cannot run the command: {error}\n")).await?;
                FAILED
            }
        };
        let key = self.keys.exit_code(self.node());
        self.write_key(key, exit_code.to_string()).await?;
        Ok(exit_code)
    }

    /// Writes the output until the command ends, and returns the exit code.
    async fn report(
        &self,
        command: &mut RunningCommand,
        quiet_max: Duration,
    ) -> Result<i32, JobError> {
        let mut len = 0;
        let mut last_heartbeat = None;
        for number in 0.. {
            match command.next(quiet_max).await? {
                CommandEvent::Output(_) if len > OUTPUT_LEN_MAX => {
                    command.stop().await;
                    let limit = OUTPUT_LEN_MAX >> 20;
                    let message = format!("\nstopped: the output is longer than {limit} MiB\n");
                    self.write_output(number, message).await?;
                    break;
                }
                CommandEvent::Output(output) => {
                    len += output.len();
                    self.write_output(number, output).await?;
                }
                CommandEvent::Quiet => {
                    self.write_heartbeat(number, last_heartbeat).await?;
                    last_heartbeat = Some(number);
                }
                CommandEvent::Ended(status) => return Ok(exit_code(status)),
            }
        }
        Ok(FAILED)
    }

    /// Returns once the session has ended, or could not be confirmed in time.
    async fn session_end(&self, mut index: u64) -> JobError {
        let mut deadline = Instant::now() + SESSION_TTL;
        loop {
            let blocking = Blocking { index, wait: CONFIRM_INTERVAL };
            match self.read(Consistency::Default, Some(blocking), deadline).await {
                Ok(Some(job)) => {
                    index = job.meta.index;
                    deadline = Instant::now() + SESSION_TTL;
                }
                Ok(None) => return JobError::SessionEnded,
                Err(error) if Instant::now() >= deadline => return JobError::Unconfirmed(error),
                Err(_) => sleep(RETRY_DELAY).await,
            }
        }
    }

    /// Reads the job; `None` if its session does not lock it any more.
    async fn read(
        &self,
        consistency: Consistency,
        blocking: Option<Blocking>,
        deadline: Instant,
    ) -> Result<Option<Answer>, RpcError> {
        let operation = Operation::Read(RecordRead::KvGet { key: self.keys.spec(), raw: true });
        let request =
            RpcRequest { consistency, blocking, deadline, ..self.agent.own_request(operation) };
        let job = self.agent.call(request).await?;
        let is_locked = job.outcome == AnswerOutcome::Found && job.meta.lock_fence.is_some();
        Ok(is_locked.then_some(job))
    }

    async fn acknowledge(&self) -> Result<(), JobError> {
        let key = self.keys.acknowledgement(self.node());
        let is_first = key_op(KvVerb::CheckNotExists, key.clone());
        let ops = vec![is_first, TxnOp::Lock(self.lock(key, ""))];
        let answer = self.write(Operation::Txn { ops }).await?;
        match answer.outcome {
            AnswerOutcome::Found => Ok(()),
            AnswerOutcome::Absent | AnswerOutcome::Conflict => {
                let reason = String::from_utf8_lossy(&answer.body).into_owned();
                Err(JobError::NotAcknowledged(reason))
            }
        }
    }

    async fn write_output(&self, number: u32, output: impl Into<Bytes>) -> Result<(), RpcError> {
        self.write_key(self.keys.output(self.node(), number), output).await
    }

    /// Reports that the command is still running. Replaces the last report, so that the keys of a long
    /// job do not accumulate.
    async fn write_heartbeat(&self, number: u32, last: Option<u32>) -> Result<(), RpcError> {
        let key = |number| self.keys.output(self.node(), number);
        let delete_last = last.map(|last| key_op(KvVerb::Delete, key(last)));
        let lock = TxnOp::Lock(self.lock(key(number), ""));
        let ops = delete_last.into_iter().chain([lock]).collect();
        self.write(Operation::Txn { ops }).await.map(drop)
    }

    async fn write_key(&self, key: String, value: impl Into<Bytes>) -> Result<(), RpcError> {
        self.write(Operation::Write(RecordWrite::KvLock(self.lock(key, value)))).await.map(drop)
    }

    /// Sends a write. Repeats it with the same ID if a server may accept it later, so that it is
    /// applied once.
    async fn write(&self, operation: Operation) -> Result<Answer, RpcError> {
        let request = self.agent.own_request(operation);
        loop {
            let deadline = Instant::now() + self.agent.config.request_timeout;
            match self.agent.call(RpcRequest { deadline, ..request.clone() }).await {
                Err(
                    RpcError::Busy(_)
                    | RpcError::RateLimited { .. }
                    | RpcError::NoLeader
                    | RpcError::OutcomeUnknown
                    | RpcError::Disconnected(_)
                    | RpcError::Deadline(_),
                ) => sleep(RETRY_DELAY).await,
                result => return result,
            }
        }
    }

    /// Returns the change of a key that is deleted when the session ends.
    fn lock(&self, key: String, value: impl Into<Bytes>) -> KvLock {
        let session = self.keys.session.as_str().into();
        KvLock { verb: LockVerb::Acquire, key, session, value: value.into(), flags: 0 }
    }

    fn node(&self) -> &str {
        self.agent.config.me.name.as_str()
    }
}

fn key_op(verb: KvVerb, key: String) -> TxnOp {
    TxnOp::Kv(KvOp { verb, key, value: Bytes::new(), flags: 0, index: 0 })
}

/// Returns the exit code as shells do: for signals, 128 plus their number.
fn exit_code(status: ExitStatus) -> i32 {
    status.code().unwrap_or_else(|| 128 + status.signal().unwrap_or_default())
}

#[cfg(test)]
mod tests;
