//! What the built-in clients can tell about the state of a test federation.

use std::{collections::BTreeMap, pin::pin, sync::Arc, time::Duration};

use answers::{
    drain::DrainAnswer,
    forecast::FailoverReport,
    readiness::{Finding, Readiness, ReadinessReport},
};
use futures::{StreamExt, stream};
use serde::de::DeserializeOwned;
use tokio::time::sleep;
use topology::{Datacenter, plan::PlannedFailover};

use crate::{
    drill::{
        config_entries::TestConfigEntries,
        history::{AgentEndpoint, DrillHistory},
        script::ExpectedState,
        workload::{ANSWER_TIMEOUT, DrillTargets, DrillWorkload},
    },
    http_client::{HttpAnswer, HttpClient, HttpError},
    processes::{layout::FederationLayout, mesh_authority::outdated_sidecars, ready},
    runner::DrillClients,
};

const PROBE_TIMEOUT: Duration = Duration::from_secs(2);

/// Concurrent reachability probes. In sequence they would take longer than the recovery that they
/// measure.
const PROBES_MAX: usize = 16;

/// Pause between checks that need a TLS handshake with every sidecar.
const HANDSHAKE_INTERVAL: Duration = Duration::from_millis(250);

/// Pause between checks that ask all datacenters.
const READINESS_INTERVAL: Duration = Duration::from_secs(1);

pub(super) struct BuiltInClients {
    pub(super) http: HttpClient,
    pub(super) layout: FederationLayout,
    pub(super) targets: DrillTargets,
    pub(super) config_entries: TestConfigEntries,
    pub(super) workload: DrillWorkload,
}

impl DrillClients for BuiltInClients {
    const IS_APPLICATION: bool = false;

    fn status(&self) -> String {
        format!("  {}", self.workload.live)
    }

    fn services(&self) -> &BTreeMap<Arc<str>, Vec<Datacenter>> {
        &self.targets.services
    }

    fn goes_to_nearest(&self, service: &str) -> bool {
        *self.layout.failover_of(service) == PlannedFailover::Nearest
    }

    fn note_change(&self, at: Duration) {
        self.workload.live.record_change(at);
    }

    async fn check(
        &mut self,
        state: &ExpectedState,
        history: &DrillHistory,
    ) -> Result<Duration, String> {
        let live = &self.workload.live;
        match state {
            ExpectedState::ServicesReachable => {
                let since = history.faults.last().map_or(Duration::ZERO, |fault| fault.injected_at);
                return live.services_reachable_since(since, |label| !history.is_affected(label));
            }
            ExpectedState::AcceptsWrites(dc) => {
                return live
                    .first_write(dc)
                    .ok_or_else(|| format!("no write to {dc} acknowledged"));
            }
            ExpectedState::LocksHeld(dc) => return live.locks_held_since(dc),
            ExpectedState::PathBlocked(dc) => self.check_blocked(dc).await?,
            ExpectedState::MovedBack(dc) => self.check_moved_back(dc).await?,
            ExpectedState::LeavesRenewed => {
                let outdated = outdated_sidecars(&self.http, &self.layout).await;
                if !outdated.is_empty() {
                    sleep(HANDSHAKE_INTERVAL).await;
                    return Err(outdated.join(", "));
                }
            }
            ExpectedState::AcceptsEntries => {
                TestConfigEntries::write_through(&self.http, &self.unaffected_agents(history))
                    .await?;
            }
            ExpectedState::Promoted(dc) => {
                let writers = self.unaffected_agents(history);
                TestConfigEntries::promote(&self.http, dc, &writers).await?;
                self.config_entries.expect_promoted(dc, &writers, &self.targets);
            }
            ExpectedState::Health(..) | ExpectedState::Drain(..) => {
                unreachable!("the runner checks these states")
            }
        }
        Ok(self.workload.start.elapsed())
    }

    async fn check_recovered(
        &self,
        _: Duration,
        history: &DrillHistory,
    ) -> Result<Duration, String> {
        self.workload.live.services_reachable_since(history.last_change(), |_| true)?;
        self.accept_empty_states(history).await?;
        if let (false, summary) = ready::check(&self.http, &self.layout).await {
            return Err(summary);
        }
        self.unanswered_probe(&history.datacenters)
            .await
            .map_or(Ok(self.workload.start.elapsed()), Err)
    }
}

impl BuiltInClients {
    /// Returns an agent of each datacenter that has one without an active fault.
    fn unaffected_agents(&self, history: &DrillHistory) -> Vec<Arc<AgentEndpoint>> {
        let agent = |dc: &Datacenter| {
            let mut agents = self.targets.agents.iter().filter(|agent| agent.dc == *dc);
            agents.find(|agent| !history.is_affected(&agent.label)).cloned()
        };
        history.datacenters.iter().filter_map(agent).collect()
    }

    /// Checks that a failed path makes the readiness of a datacenter no, and refuses its drain.
    async fn check_blocked(&self, dc: &Datacenter) -> Result<(), String> {
        sleep(READINESS_INTERVAL).await;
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
        Ok(())
    }

    /// Checks that the usual targets answer all lookups of the callers in a datacenter.
    async fn check_moved_back(&self, dc: &Datacenter) -> Result<(), String> {
        sleep(READINESS_INTERVAL).await;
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
        Ok(())
    }

    /// Does what the operator of an erased datacenter does, because a drill has no backup.
    async fn accept_empty_states(&self, history: &DrillHistory) -> Result<(), String> {
        let agent = self.targets.agents.first().ok_or("there is no agent")?.http;
        for dc in history.faults.iter().flat_map(|fault| &fault.affected.erased) {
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
