//! Captures data from an agent into files.
//!
//! All requests run at the same time, each over its own connection, so that one that hangs does not
//! delay the others.

use std::{cell::RefCell, io::Write, time::Duration};

use answers::agent::AgentVersion;
use anyhow::{Context, ensure};
use client::{AgentConnection, ApiRequest};
use futures::future::join_all;
use serde_json::Value;
use tokio::time::{Instant, MissedTickBehavior, interval, timeout_at};

use super::{DebugOptions, archive::CaptureDir};
use crate::interrupt::Interrupt;

/// Timeout of a request. Without a leader, agents respond after a few seconds.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(30);

/// Maximum size of the log file. Under load, an agent writes megabytes per second.
const LOG_LEN_MAX: usize = 256 << 20;

/// Longest CPU profile. Longer ones only contain more of the same.
const PROFILE_MAX: Duration = Duration::from_secs(30);

/// Name of `-capture`, file, path and parameters.
type StateFile =
    (&'static str, &'static str, &'static str, &'static [(&'static str, &'static str)]);

/// What is captured once.
const STATE: [StateFile; 8] = [
    ("agent", "agent.json", "/v1/agent/self", &[]),
    ("host", "host.json", "/v1/agent/host", &[]),
    ("members", "members.json", "/v1/agent/members", &[("segment", "_all")]),
    ("state", "raft.json", "/v1/operator/raft/configuration", &[("stale", "")]),
    ("state", "autopilot.json", "/v1/operator/autopilot/state", &[]),
    ("state", "usage.json", "/v1/operator/usage", &[("stale", "")]),
    ("state", "federation.json", "/v1/federation/status", &[]),
    ("state", "timeline.json", "/v1/federation/timeline", &[]),
];

pub(super) struct Capture<'a> {
    agent: &'a AgentConnection,
    dir: &'a CaptureDir,
    options: &'a DebugOptions,
    errors: RefCell<Vec<String>>,
}

/// Returns the version of the agent. Fails only if it does not respond.
pub(super) async fn agent_version(agent: &AgentConnection) -> anyhow::Result<String> {
    let request = ApiRequest::get("/v1/agent/version", &[]);
    let response = agent.another().send(request, REQUEST_TIMEOUT).await?;
    let version = response.json::<AgentVersion>().unwrap_or_default().human_version;
    Ok(if version.is_empty() { "unknown".to_owned() } else { version })
}

impl<'a> Capture<'a> {
    pub(super) fn new(
        agent: &'a AgentConnection,
        dir: &'a CaptureDir,
        options: &'a DebugOptions,
    ) -> Self {
        Self { agent, dir, options, errors: RefCell::default() }
    }

    /// Captures everything until the end of the duration or a signal. Returns what could not be captured, and why.
    pub(super) async fn run(self) -> anyhow::Result<Vec<String>> {
        let options = self.options;
        let mut interrupt = Interrupt::listen()?;
        let end = Instant::now() + options.duration;
        let capture = async {
            let once = join_all(STATE.map(|(target, file, path, query)| {
                self.record(target, file, self.save(file, path, query))
            }));
            tokio::join!(
                once,
                self.record("metrics", "metrics.json", self.metrics(options.interval, end)),
                self.record("logs", "consul.log", self.log(end)),
                self.record("pprof", "profile.prof", self.profile(options.duration)),
            );
        };
        tokio::select! {
            biased;
            () = interrupt.wait() => {
                self.errors.borrow_mut().push("interrupted: files may be missing or short".to_owned());
            }
            () = capture => {}
        }
        Ok(self.errors.into_inner())
    }

    /// Runs a capture if its target is wanted, and records its error.
    async fn record(
        &self,
        target: &str,
        file: &str,
        capture: impl Future<Output = anyhow::Result<()>>,
    ) {
        if self.options.targets.contains(&target)
            && let Err(error) = capture.await
        {
            self.errors.borrow_mut().push(format!("{file}: {error:#}"));
        }
    }

    /// Saves a response with indented JSON.
    async fn save(&self, file: &str, path: &str, query: &[(&str, &str)]) -> anyhow::Result<()> {
        let request = ApiRequest::get(path, query);
        let response = self.agent.another().send(request, REQUEST_TIMEOUT).await?;
        self.dir.write_json(file, &response.json()?)
    }

    /// Writes all metrics in one line per interval. Continues after errors, because the agent may
    /// respond again.
    async fn metrics(&self, pause: Duration, end: Instant) -> anyhow::Result<()> {
        let mut file = self.dir.create_file("metrics.json")?;
        let mut agent = self.agent.another();
        let mut ticks = interval(pause);
        ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        let mut failed = 0;
        let mut last_error = None;
        while timeout_at(end, ticks.tick()).await.is_ok() {
            let metrics =
                agent.send(ApiRequest::get("/v1/agent/metrics", &[]), REQUEST_TIMEOUT).await;
            match metrics.and_then(|response| response.json::<Value>()) {
                Ok(metrics) => writeln!(file, "{metrics}")?,
                Err(error) => (failed, last_error) = (failed + 1, Some(error)),
            }
        }
        match last_error {
            None => Ok(()),
            Some(error) => Err(error.context(format!("{failed} intervals are missing"))),
        }
    }

    async fn log(&self, end: Instant) -> anyhow::Result<()> {
        let mut file = self.dir.create_file("consul.log")?;
        let mut agent = self.agent.another();
        let request = ApiRequest::get("/v1/agent/monitor", &[("loglevel", "debug")]);
        let mut lines = agent.open(request, REQUEST_TIMEOUT).await?;
        let mut len = 0;
        loop {
            let left = end.saturating_duration_since(Instant::now());
            let Ok(received) = timeout_at(end, lines.next(left + REQUEST_TIMEOUT)).await else {
                return Ok(());
            };
            let text = received?.context("the agent closed the stream")?;
            len += text.len();
            ensure!(
                len <= LOG_LEN_MAX,
                "the log is incomplete: it has more than {LOG_LEN_MAX} bytes"
            );
            file.write_all(&text)?;
        }
    }

    async fn profile(&self, duration: Duration) -> anyhow::Result<()> {
        let duration = duration.min(PROFILE_MAX);
        let seconds = duration.as_secs().max(1).to_string();
        let query = [("seconds", seconds.as_str())];
        let request = ApiRequest::get("/debug/pprof/profile", &query);
        let response = self.agent.another().send(request, duration + REQUEST_TIMEOUT).await?;
        Ok(self.dir.write("profile.prof", &response.ok()?)?)
    }
}
