//! Waits until the federation has reached an expected state, and records how long that took.

use std::{pin::pin, sync::Arc, time::Duration};

use answers::{
    drain::{DrainAnswer, DrainStatus},
    forecast::FailoverReport,
    readiness::{Finding, Readiness, ReadinessReport},
    status::Health,
};
use futures::{StreamExt, stream};
use serde::de::DeserializeOwned;
use tokio::time::{Instant, sleep};
use topology::Datacenter;

use super::{DrillRunner, PROGRESS_INTERVAL};
use crate::{
    drill::{
        DrillError,
        config_entries::TestConfigEntries,
        history::{AgentEndpoint, ExpectationResult, OBSERVATION_FACTOR},
        script::ExpectedState,
        workload::ANSWER_TIMEOUT,
    },
    http_client::{HttpAnswer, HttpError},
    processes::mesh_authority::outdated_sidecars,
};

const PROBE_TIMEOUT: Duration = Duration::from_secs(2);

/// Concurrent reachability probes. In sequence they would take longer than the recovery that they
/// measure.
const PROBES_MAX: usize = 16;

const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// Pause between checks that need a TLS handshake with every sidecar.
const HANDSHAKE_INTERVAL: Duration = Duration::from_millis(250);

/// Pause between checks that ask all datacenters.
const READINESS_INTERVAL: Duration = Duration::from_secs(1);

pub(super) enum WaitCondition<'a> {
    /// A state that the drill file names.
    Expected(&'a ExpectedState),
    Recovered,
    Promoted {
        dc: &'a Datacenter,
        writers: &'a [Arc<AgentEndpoint>],
    },
}

impl DrillRunner<'_> {
    /// Waits for a state, beyond its limit, and records when it was reached.
    pub(super) async fn wait_for(
        &mut self,
        state: WaitCondition<'_>,
        what: &str,
        figure: &'static str,
        within: Duration,
    ) -> Result<Option<Duration>, DrillError> {
        let changes = self.faults.iter().map(|fault| fault.cleared_at.unwrap_or(fault.injected_at));
        let since = match &state {
            WaitCondition::Promoted { .. } => self.start.elapsed(),
            _ => changes.max().unwrap_or_default(),
        };
        let deadline = self.start + since + within * OBSERVATION_FACTOR;
        let mut shown = Instant::now();
        let (met, missing) = loop {
            let missing = match self.check(&state, since).await {
                // The state may be older than the fault.
                Ok(at) => break (Some(at.max(since)), String::new()),
                Err(missing) => missing.join(", "),
            };
            if Instant::now() >= deadline {
                break (None, missing);
            }
            if shown.elapsed() >= PROGRESS_INTERVAL {
                shown = Instant::now();
                self.show_progress(&format!("waiting until {what} ({missing})"));
            }
            self.record_exits()?;
            sleep(POLL_INTERVAL).await;
        };
        let what = what.to_owned();

        let result = ExpectationResult { what, figure, since, limit: within, met_at: met, missing };
        self.progress.step(&self.timed(&result.to_string()));
        self.expectations.push(result);
        Ok(met)
    }

    /// Returns since when a condition is met, or what is missing. `since`: the last change of the
    /// faults.
    async fn check(
        &self,
        state: &WaitCondition<'_>,
        since: Duration,
    ) -> Result<Duration, Vec<String>> {
        match state {
            WaitCondition::Expected(state) => self.check_expected(state).await,
            WaitCondition::Promoted { dc, writers } => {
                let promoted = TestConfigEntries::promote(&self.http, dc, writers).await;
                promoted.map(|()| self.start.elapsed()).map_err(|missing| vec![missing])
            }
            WaitCondition::Recovered => {
                let datacenters = self.targets.datacenters();
                for dc in &datacenters {
                    self.live.health_since(dc, &[Health::Healthy], |_| true)?;
                }
                self.live.services_reachable_since(since, |_| true)?;
                self.accept_empty_states().await.map_err(|missing| vec![missing])?;
                let missing = self.federation.not_ready(&self.http).await.into_iter();
                let missing = missing.chain(self.unanswered_probe(&datacenters).await);
                let missing: Vec<String> = missing.collect();
                if missing.is_empty() { Ok(self.start.elapsed()) } else { Err(missing) }
            }
        }
    }

    async fn check_expected(&self, state: &ExpectedState) -> Result<Duration, Vec<String>> {
        let is_unaffected = |label: &str| !self.is_affected(label);
        match state {
            ExpectedState::Health(dc, accepted) => self.live.health_since(dc, accepted, |server| {
                is_unaffected(server) && !server.ends_with(&format!(".{dc}"))
            }),
            ExpectedState::ServicesReachable => {
                let since = self.faults.last().map_or(Duration::ZERO, |fault| fault.injected_at);
                self.live.services_reachable_since(since, is_unaffected)
            }
            ExpectedState::AcceptsWrites(dc) => {
                let missing = || vec![format!("no write to {dc} acknowledged")];
                self.live.first_write(dc).ok_or_else(missing)
            }
            ExpectedState::LocksHeld(dc) => self.live.locks_held_since(dc),
            ExpectedState::Drain(dc, state) => self.check_drain(dc, state).await,
            ExpectedState::PathBlocked(dc) => {
                sleep(READINESS_INTERVAL).await;
                self.check_blocked(dc).await.map_err(|missing| vec![missing])
            }
            ExpectedState::MovedBack(dc) => {
                sleep(READINESS_INTERVAL).await;
                self.check_moved_back(dc).await.map_err(|missing| vec![missing])
            }
            ExpectedState::LeavesRenewed => {
                let outdated = outdated_sidecars(&self.http, self.federation.layout()).await;
                if outdated.is_empty() {
                    return Ok(self.start.elapsed());
                }
                sleep(HANDSHAKE_INTERVAL).await;
                Err(outdated)
            }
            ExpectedState::AcceptsEntries => {
                let written =
                    TestConfigEntries::write_through(&self.http, &self.unaffected_agents()).await;
                written.map(|()| self.start.elapsed()).map_err(|missing| vec![missing])
            }
        }
    }

    /// Returns the current time if all agents report a state of a datacenter's drain.
    async fn check_drain(&self, dc: &Datacenter, state: &str) -> Result<Duration, Vec<String>> {
        for agent in &self.targets.agents {
            let answer = self.http.get(agent.http, "/v1/federation/drain", PROBE_TIMEOUT).await;
            let drains: Vec<DrainStatus> = answer
                .ok()
                .and_then(|answer| serde_json::from_slice(&answer.body).ok())
                .unwrap_or_default();
            let drain = drains.into_iter().find(|drain| drain.datacenter == dc.as_str());
            let reported =
                drain.map_or_else(|| "nothing".to_owned(), |drain| drain.state.to_string());
            if reported != state {
                return Err(vec![format!("{} reports {reported}", agent.label)]);
            }
        }
        Ok(self.start.elapsed())
    }

    /// Returns the current time if a failed path makes the readiness of a datacenter no, and refuses its drain.
    async fn check_blocked(&self, dc: &Datacenter) -> Result<Duration, String> {
        let agent = self.targets.agents.first().ok_or("there is no agent")?.http;
        let names_path = |findings: &[Finding]| findings.iter().any(|it| it.rule == "path");
        let readiness: Vec<ReadinessReport> = json(
            self.http
                .get(agent, &format!("/v1/federation/readiness?dc={dc}"), ANSWER_TIMEOUT)
                .await,
        )?;
        if !readiness
            .first()
            .is_some_and(|it| it.ready == Readiness::No && names_path(&it.findings))
        {
            return Err("the readiness names no failed path".to_owned());
        }
        let path = format!(
            "/v1/federation/drain/{dc}?dry-run&expires=1h&override=nowhere,capacity,primary"
        );
        let answer: DrainAnswer = json(self.http.put(agent, &path, "", ANSWER_TIMEOUT).await)?;
        if answer.drain.is_some() || !names_path(&answer.objections) {
            return Err("the drain is not refused".to_owned());
        }
        Ok(self.start.elapsed())
    }

    /// Returns the current time if the usual targets answer all lookups of the callers in a datacenter.
    async fn check_moved_back(&self, dc: &Datacenter) -> Result<Duration, String> {
        let agent = self.targets.agents.first().ok_or("there is no agent")?.http;
        let report: FailoverReport =
            json(self.http.get(agent, "/v1/federation/failover", ANSWER_TIMEOUT).await)?;
        if !report.unknown.is_empty() {
            return Err("the status of the failover is incomplete".to_owned());
        }
        for service in &report.services {
            let moved = service.callers_in(dc.as_str()).map_or(0, |caller| caller.answers.moved);
            if moved > 0 {
                return Err(format!("{moved} % of the lookups of {} have moved", service.service));
            }
        }
        Ok(self.start.elapsed())
    }

    /// Does what the operator of an erased datacenter does, because a drill has no backup.
    async fn accept_empty_states(&self) -> Result<(), String> {
        let agent = self.targets.agents.first().ok_or("there is no agent")?.http;
        for dc in self.faults.iter().flat_map(|fault| &fault.affected.erased) {
            let path = format!("/v1/operator/accept/empty-state?dc={dc}");
            json::<bool>(self.http.put(agent, &path, "", PROBE_TIMEOUT).await)?;
        }
        Ok(())
    }

    /// Returns an agent that gets no response from a datacenter.
    async fn unanswered_probe(&self, datacenters: &[Datacenter]) -> Option<String> {
        let agents = self.targets.agents.iter();
        let links = agents.flat_map(|agent| datacenters.iter().map(move |dc| (agent, dc)));
        let probes = stream::iter(links).map(async |(agent, dc)| {
            let path = format!("/v1/kv/drill/nothing?dc={dc}");
            let answer = self.http.get(agent.http, &path, PROBE_TIMEOUT).await;
            let is_answered = answer.is_ok_and(|answer| answer.status.as_u16() == 404);
            (!is_answered).then(|| format!("{} gets no response from {dc}", agent.label))
        });
        let missing = probes.buffer_unordered(PROBES_MAX);
        pin!(missing.filter_map(async |missing| missing)).next().await
    }
}

fn json<T: DeserializeOwned>(answer: Result<HttpAnswer, HttpError>) -> Result<T, String> {
    let answer = answer.map_err(|error| error.to_string())?.ok()?;
    answer.json().ok_or_else(|| format!("unexpected response: {}", answer.text()))
}
