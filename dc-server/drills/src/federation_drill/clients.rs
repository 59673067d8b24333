//! What the built-in clients can tell about the state of a test federation.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use answers::{
    drain::DrainAnswer,
    forecast::FailoverReport,
    readiness::{Finding, Readiness, ReadinessReport},
};
use bytes::Bytes;
use futures::{StreamExt, TryStreamExt, stream};
use hyper::Method;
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
    http_client::HttpClient,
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
        format!("  {}", self.workload.context.live)
    }

    fn services(&self) -> &BTreeMap<Arc<str>, Vec<Datacenter>> {
        &self.targets.services
    }

    fn goes_to_nearest(&self, service: &str) -> bool {
        *self.layout.failover_of(service) == PlannedFailover::Nearest
    }

    fn note_change(&self, at: Duration) {
        self.workload.context.live.record_change(at);
    }

    async fn check(
        &mut self,
        state: &ExpectedState,
        history: &DrillHistory,
    ) -> Result<Duration, String> {
        let live = &self.workload.context.live;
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
                self.config_entries.write_through(&self.unaffected_agents(history)).await?;
            }
            ExpectedState::Promoted(dc) => {
                self.config_entries.promote(dc, &self.unaffected_agents(history)).await?;
            }
            ExpectedState::Health(..) | ExpectedState::Drain(..) => {
                unreachable!("the runner checks these states")
            }
        }
        Ok(self.workload.context.start.elapsed())
    }

    async fn check_recovered(
        &self,
        _: Duration,
        history: &DrillHistory,
    ) -> Result<Duration, String> {
        self.workload.context.live.services_reachable_since(history.last_change(), |_| true)?;
        self.accept_empty_states(history).await?;
        ready::check(&self.http, &self.layout).await?;
        self.check_forwarding(&history.datacenters).await?;
        Ok(self.workload.context.start.elapsed())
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
        let names_path = |findings: &[Finding]| findings.iter().any(|it| it.rule == "path");

        let path = format!("/v1/federation/readiness?dc={dc}");
        let readiness: Vec<ReadinessReport> = self.ask(Method::GET, &path, ANSWER_TIMEOUT).await?;
        let is_blocked =
            |it: &ReadinessReport| it.ready == Readiness::No && names_path(&it.findings);
        if !readiness.first().is_some_and(is_blocked) {
            return Err("the readiness names no failed path".to_owned());
        }
        let path = format!(
            "/v1/federation/drain/{dc}?dry-run&expires=1h&override=nowhere,capacity,primary"
        );
        let answer: DrainAnswer = self.ask(Method::PUT, &path, ANSWER_TIMEOUT).await?;
        if answer.drain.is_some() || !names_path(&answer.objections) {
            return Err("the drain is not refused".to_owned());
        }
        Ok(())
    }

    /// Checks that the usual targets answer all lookups of the callers in a datacenter.
    async fn check_moved_back(&self, dc: &Datacenter) -> Result<(), String> {
        sleep(READINESS_INTERVAL).await;
        let report: FailoverReport =
            self.ask(Method::GET, "/v1/federation/failover", ANSWER_TIMEOUT).await?;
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

    /// Accepts the empty state of each erased datacenter, as an operator without a backup would.
    async fn accept_empty_states(&self, history: &DrillHistory) -> Result<(), String> {
        for dc in history.faults.iter().flat_map(|fault| &fault.affected.erased) {
            let path = format!("/v1/operator/accept/empty-state?dc={dc}");
            self.ask::<bool>(Method::PUT, &path, PROBE_TIMEOUT).await?;
        }
        Ok(())
    }

    /// Checks that each agent gets a response from each datacenter.
    async fn check_forwarding(&self, datacenters: &[Datacenter]) -> Result<(), String> {
        let agents = self.targets.agents.iter();
        let links = agents.flat_map(|agent| datacenters.iter().map(move |dc| (agent, dc)));
        let probes = stream::iter(links).map(async |(agent, dc)| {
            let path = format!("/v1/kv/drill/nothing?dc={dc}");
            let answer = self.http.get(agent.http, &path, PROBE_TIMEOUT).await;
            let is_answered = answer.is_ok_and(|answer| answer.status.as_u16() == 404);
            let missing = || format!("{} gets no response from {dc}", agent.label);
            if is_answered { Ok(()) } else { Err(missing()) }
        });
        probes.buffer_unordered(PROBES_MAX).try_collect().await
    }

    /// Sends a request to the first agent, and parses the response.
    async fn ask<T: DeserializeOwned>(
        &self,
        method: Method,
        path: &str,
        within: Duration,
    ) -> Result<T, String> {
        let agent = self.targets.agents.first().ok_or("there is no agent")?;
        let answer = self.http.send(agent.http, method, path, Bytes::new(), within).await?.ok()?;
        answer.json().ok_or_else(|| format!("unexpected response: {}", answer.text()))
    }
}
