//! The requests of a client: a job with its session, and the results of the nodes.

use std::{
    collections::BTreeSet,
    io,
    io::Write,
    sync::mpsc::{self, Receiver, RecvTimeoutError, Sender},
    thread,
    time::Duration,
};

use answers::CreatedRecord;
use anyhow::ensure;
use api::remote_exec::{JobKeys, JobSpec, NodeKey, REMOTE_EXEC};
use bytes::Bytes;
use hyper::StatusCode;
use primitives::duration;
use serde_json::json;
use tokio::time::Instant;

use super::results::JobResults;
use crate::{
    Io,
    api_client::{ApiClient, Completion},
    response::ReadResponse,
};

const SESSION_TTL: Duration = Duration::from_secs(15);

/// A third of the session's TTL.
const RENEWAL_INTERVAL: Duration = Duration::from_secs(5);

/// Time between requests after a failure.
const RETRY_DELAY: Duration = Duration::from_secs(1);

/// A session with the job that it locks.
pub(super) struct Job {
    pub(super) client: ApiClient,
    renewal: SessionRenewal,
    pub(super) keys: JobKeys,
    /// The keys whose values were printed.
    seen: BTreeSet<String>,
    /// Index of the last list of keys; `None` before the first one.
    index: Option<u64>,
}

impl Job {
    /// Creates the session, and renews it with the second client. Its end deletes all keys of the job.
    pub(super) fn create(
        mut client: ApiClient,
        renewing: ApiClient,
        prefix: &str,
    ) -> anyhow::Result<Self> {
        let ttl = duration::format(SESSION_TTL);
        let session = json!({ "Name": "Remote Exec", "Behavior": "delete", "TTL": ttl });
        let created = client.put("/v1/session/create", &[], session.to_string());
        let created: CreatedRecord = created.read_json("Failed to create session")?;
        let renewal = SessionRenewal::start(renewing, &created.id)?;
        let keys = JobKeys { prefix: prefix.to_owned(), session: created.id };
        Ok(Self { client, renewal, keys, seen: BTreeSet::new(), index: None })
    }

    /// Stores what to run.
    pub(super) fn write(&mut self, spec: &JobSpec) -> anyhow::Result<()> {
        let path = format!("/v1/kv/{}", self.keys.spec());
        let acquire = [("acquire", self.keys.session.as_str())];
        let written = self.client.put(&path, &acquire, serde_json::to_vec(spec)?);
        let written: bool = written.read_json("Failed to create job file")?;
        ensure!(written, "Failed to create job file: another session has locked it");
        Ok(())
    }

    /// Notifies the nodes that match the filters with an event. Returns its ID.
    pub(super) fn fire(&mut self, filters: &[(&str, &str)]) -> anyhow::Result<String> {
        let path = format!("/v1/event/fire/{REMOTE_EXEC}");
        let fired = self.client.put(&path, filters, serde_json::to_vec(&self.keys)?);
        let fired: CreatedRecord = fired.read_json("Failed to fire event")?;
        Ok(fired.id)
    }

    /// Prints results as they arrive, until there were none for `wait`, or for twice that time while
    /// a node is still running the command, or until interrupted.
    pub(super) fn follow(
        &mut self,
        results: &mut JobResults,
        wait: Duration,
        io: &mut Io<'_>,
    ) -> anyhow::Result<Completion> {
        let mut last_result = Instant::now();
        let mut last_answer = last_result;
        loop {
            let quiet_max = if results.are_complete() { wait } else { wait * 2 };
            let remaining = quiet_max.saturating_sub(last_result.elapsed());
            if remaining.is_zero() {
                return Ok(Completion::Finished);
            }
            for error in self.renewal.failures.try_iter() {
                writeln!(io.err, "Session renew failed: {error:#}")?;
            }
            match self.print_new(results, remaining, io) {
                Ok(None) => return Ok(Completion::Interrupted),
                Ok(Some(count)) => {
                    last_answer = Instant::now();
                    if count > 0 {
                        last_result = last_answer;
                    }
                }
                Err(error) if last_answer.elapsed() >= SESSION_TTL => {
                    return Err(error.context("Failed to read results"));
                }
                Err(error) => {
                    writeln!(io.err, "Failed to read results, retrying: {error:#}")?;
                    if self.client.pause(RETRY_DELAY) == Completion::Interrupted {
                        return Ok(Completion::Interrupted);
                    }
                    // The nodes may have the same problem.
                    last_result = Instant::now();
                }
            }
        }
    }

    /// Waits for new results and prints them. Returns their number; `None` if interrupted.
    fn print_new(
        &mut self,
        results: &mut JobResults,
        wait: Duration,
        io: &mut Io<'_>,
    ) -> anyhow::Result<Option<usize>> {
        let directory = self.keys.directory();
        let wait = format!("{}ms", wait.as_millis().max(1));
        let index = self.index.map(|index| index.to_string());
        let mut query = vec![("keys", ""), ("wait", &*wait)];
        query.extend(index.as_deref().map(|index| ("index", index)));
        let path = format!("/v1/kv/{directory}");
        let Some(response) = self.client.get_unless_interrupted(&path, &query)? else {
            return Ok(None);
        };
        let index = response.number("x-consul-index");
        let keys: Vec<String> = match response.status {
            StatusCode::NOT_FOUND => Vec::new(),
            _ => response.json()?,
        };
        let new = keys.iter().filter(|key| !self.seen.contains(*key));
        let mut new: Vec<_> = new
            .filter_map(|key| Some((NodeKey::parse(key.strip_prefix(&directory)?)?, key)))
            .collect();
        new.sort_unstable();
        for ((node, kind), key) in &new {
            let value = match kind {
                NodeKey::Acknowledged => Bytes::new(),
                NodeKey::Output(_) | NodeKey::ExitCode => {
                    let value = self.client.get(&format!("/v1/kv/{key}"), &[("raw", "")])?;
                    match value.status {
                        // A heartbeat that was replaced.
                        StatusCode::NOT_FOUND => Bytes::new(),
                        _ => value.ok()?,
                    }
                }
            };
            results.print(node, *kind, &value, &mut io.out)?;
            self.seen.insert((*key).clone());
        }
        io.out.flush()?;
        self.index = index;
        Ok(Some(new.len()))
    }

    /// Destroys the session. This deletes all keys, and stops the commands that are still running.
    pub(super) fn end(mut self) -> anyhow::Result<()> {
        let path = format!("/v1/session/destroy/{}", self.keys.session);
        let ttl = duration::format(SESSION_TTL);
        let failed = format!("could not destroy the session, it ends within {ttl}");
        self.client.put(&path, &[], "").read_body(failed).map(drop)
    }
}

/// Renews the session of a job on a thread of its own: printing blocks while the reader of the output pauses, and
/// the end of the session would stop the command on the nodes. Ends when it is dropped.
struct SessionRenewal {
    /// Never used: dropping it ends the thread.
    _running: Sender<()>,
    /// Has the first error since it was last read.
    failures: Receiver<anyhow::Error>,
}

impl SessionRenewal {
    fn start(mut client: ApiClient, session: &str) -> io::Result<Self> {
        let path = format!("/v1/session/renew/{session}");
        let (running, stopped) = mpsc::channel();
        let (failed, failures) = mpsc::sync_channel(1);
        let renew = move || {
            while stopped.recv_timeout(RENEWAL_INTERVAL) == Err(RecvTimeoutError::Timeout) {
                let renewed = client.put(&path, &[], "").and_then(|response| response.ok());
                if let Err(error) = renewed {
                    // Further ones are not reported until the first was read.
                    let _is_reported = failed.try_send(error);
                }
            }
        };
        thread::Builder::new().name("session".to_owned()).spawn(renew)?;
        Ok(Self { _running: running, failures })
    }
}
