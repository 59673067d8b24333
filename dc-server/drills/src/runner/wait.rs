//! Waits for the states that a drill expects and for the recovery, and records how long that took.

use std::time::Duration;

use answers::status::Health;
use tokio::time::Instant;
use topology::Datacenter;

use super::{DrillClients, POLL_INTERVAL, Runner};
use crate::{
    drill::{
        DrillError, forecast,
        history::{ExpectationResult, OBSERVATION_FACTOR},
        script::{Expectation, ExpectedState, RECOVERY_FIGURE, StateDescription},
    },
    target::{FaultTarget, agent::Agent},
};

#[derive(Clone, Copy)]
enum Condition<'a> {
    Expected(&'a ExpectedState),
    /// All processes or containers of the target are back, and the requests of the clients succeed.
    Recovered,
    /// The datacenters are healthy, and their drains have ended.
    Healthy,
}

impl<T: FaultTarget, C: DrillClients> Runner<'_, T, C> {
    /// Waits until the datacenters are healthy, and notes which ones are. Returns the problems that remain at the deadline.
    pub(crate) async fn await_health(
        &mut self,
        deadline: Instant,
    ) -> Result<Vec<String>, DrillError> {
        let members = self.target.members();
        let has_servers = |dc: &Datacenter| {
            members.is_none_or(|all| all.get(dc).is_some_and(|names| !names.servers.is_empty()))
        };
        let is_observed =
            |dc: &&Datacenter| has_servers(dc) && self.remote_servers(dc).next().is_some();
        let observed = Vec::from_iter(self.history.datacenters.iter().filter(is_observed).cloned());
        loop {
            let problem = |dc: &Datacenter| self.health_since(dc, &[Health::Healthy]).err();
            let problems = Vec::from_iter(observed.iter().filter_map(problem));
            if problems.is_empty() || Instant::now() >= deadline {
                self.healthy =
                    observed.iter().filter(|dc| problem(dc).is_none()).cloned().collect();
                return Ok(problems);
            }
            self.pause(&format!("waiting for the federation ({})", problems[0]), POLL_INTERVAL)
                .await?;
        }
    }

    /// Returns a datacenter that a server reports as lost or without a leader.
    pub(crate) fn broken_datacenter(&self) -> Option<String> {
        self.observer.find(&[Health::Lost, Health::Leaderless])
    }

    pub(super) async fn expect(&mut self, expectation: &Expectation) -> Result<(), DrillError> {
        let Expectation { state, within } = expectation;
        let Some(met_at) = self.wait_for(&[Condition::Expected(state)], *within).await? else {
            return Ok(());
        };
        match state {
            ExpectedState::Drain(dc, "drained") => {
                forecast::record_drained(&mut self.history.forecasts, dc, met_at);
            }
            // A practice has no action that clears it. The servers have ended it, so only the history has to be updated.
            ExpectedState::Drain(_, "returned") => {
                self.clear(|fault| fault.kind().clear.is_none()).await?
            }
            ExpectedState::AcceptsWrites(dc) => {
                let faults = self.history.faults.iter_mut();
                for elected_at in faults.filter_map(|fault| fault.affected.leaderless.get_mut(dc)) {
                    elected_at.get_or_insert(met_at);
                }
            }
            _ => {}
        }
        Ok(())
    }

    /// Waits until everything is as it was before the faults. Does nothing while a fault is still in place, or if the runner
    /// has already waited for the recovery from all faults.
    pub(super) async fn await_recovery(&mut self) -> Result<(), DrillError> {
        let is_awaited = self.history.faults.iter().all(|fault| fault.recovered_at.is_some());
        if !self.active.is_empty() || is_awaited {
            return Ok(());
        }

        let mut conditions = vec![Condition::Recovered];
        if !self.healthy.is_empty() || !self.drained.is_empty() {
            conditions.push(Condition::Healthy);
        }
        self.terminal.report("waiting for the recovery");
        let met_at = self.wait_for(&conditions, self.script.recovery).await?;
        let recovered_at = met_at.unwrap_or(self.now());
        for fault in &mut self.history.faults {
            fault.recovered_at.get_or_insert(recovered_at);
        }
        Ok(())
    }

    /// Returns the running servers that neither belong to `dc` nor have their site there.
    pub(super) fn remote_servers(&self, dc: &Datacenter) -> impl Iterator<Item = &Agent> {
        self.observer.agents.iter().filter(move |agent| !agent.is_in(dc) && self.is_running(agent))
    }

    fn is_running(&self, agent: &Agent) -> bool {
        !agent.api.origin.is_down() && !self.history.is_affected(&agent.endpoint.label)
    }

    /// Waits until all conditions hold at the same time, and records since when each one has held. Returns the latest of these
    /// times, or `None` if the runner gave up. It waits longer than the limit, to measure by how much the limit is exceeded.
    async fn wait_for(
        &mut self,
        conditions: &[Condition<'_>],
        limit: Duration,
    ) -> Result<Option<Duration>, DrillError> {
        let (since, overhead) = match conditions {
            [Condition::Expected(ExpectedState::Promoted(_))] => (self.now(), Duration::ZERO),
            _ => self.last_change(),
        };
        let limit = limit + overhead;
        let result = |condition: &Condition<'_>| ExpectationResult {
            state: self.describe(*condition),
            since,
            limit,
            met_at: None,
            missing: String::new(),
        };
        let mut results = Vec::from_iter(conditions.iter().map(result));

        let mut settled_at = None;
        loop {
            for (condition, result) in conditions.iter().zip(&mut results) {
                (result.met_at, result.missing) =
                    match self.check(*condition, &mut settled_at).await {
                        // A state that was already reached before the faults changed counts as reached at that change.
                        Ok(at) => (result.met_at.or(Some(at.max(since))), String::new()),
                        Err(missing) => (None, missing),
                    };
            }
            let pending = results.iter().find(|result| result.met_at.is_none());
            let Some(pending) =
                pending.filter(|_| self.now() <= since + limit * OBSERVATION_FACTOR)
            else {
                break;
            };
            let phase = format!("waiting until {} ({})", pending.state.what, pending.missing);
            self.pause(&phase, POLL_INTERVAL).await?;
        }

        results.iter().for_each(|result| self.terminal.report(&result.to_string()));
        let met_at =
            results.iter().try_fold(since, |latest, result| Some(latest.max(result.met_at?)));
        self.history.expectations.extend(results);
        Ok(met_at)
    }

    /// Returns when the last injection or clearing of a fault began, and how long the target took to carry it out. The report
    /// measures from the beginning, so the caller extends its time limit by that overhead.
    fn last_change(&self) -> (Duration, Duration) {
        let changed_at = self.history.last_change();
        let faults = &self.history.faults;
        if let Some(fault) = faults.last().filter(|fault| fault.injected_at == changed_at) {
            return (fault.started_at, changed_at - fault.started_at);
        }
        let last =
            self.cleared.iter().filter(|(index, _)| faults[**index].cleared_at == Some(changed_at));
        (changed_at, last.map(|(_, cleared)| cleared.overhead).sum())
    }

    fn describe(&self, condition: Condition<'_>) -> StateDescription {
        let subject = if C::IS_APPLICATION { "the application" } else { "the federation" };
        let is_first = self.history.faults.iter().all(|fault| fault.recovered_at.is_none());
        let after = match self.history.faults.len() {
            _ if !C::IS_APPLICATION && is_first => String::new(),
            1 => " after the fault".to_owned(),
            number => format!(" after fault {number}"),
        };
        let (what, failure, is_about_causeway) = match condition {
            Condition::Expected(state) => return state.describe(),
            Condition::Recovered => (
                format!("{subject} has recovered{after}"),
                format!("{subject} did not recover in time{after}"),
                !C::IS_APPLICATION,
            ),
            Condition::Healthy => (
                format!("all datacenters are healthy again{after}"),
                format!("the datacenters were not healthy again in time{after}"),
                true,
            ),
        };
        StateDescription { what, failure, figure: RECOVERY_FIGURE, is_about_causeway }
    }

    /// Returns since when a condition holds, or what is missing. Between the calls of one wait, `settled_at` remembers since
    /// when all processes or containers of the target have been back.
    async fn check(
        &mut self,
        condition: Condition<'_>,
        settled_at: &mut Option<Duration>,
    ) -> Result<Duration, String> {
        match condition {
            Condition::Expected(ExpectedState::Health(dc, accepted)) => {
                self.health_since(dc, accepted)
            }
            Condition::Expected(ExpectedState::Drain(dc, state)) => {
                self.check_drain(dc, state).await
            }
            Condition::Expected(state) => self.clients.check(state, &self.history).await,
            Condition::Recovered => {
                let problems = self.target.not_recovered();
                if !problems.is_empty() {
                    *settled_at = None;
                    return Err(problems.join(", "));
                }
                let settled_at = *settled_at.get_or_insert(self.now());
                self.clients.check_recovered(settled_at, &self.history).await
            }
            Condition::Healthy => {
                for dc in &self.healthy {
                    self.health_since(dc, &[Health::Healthy])?;
                }
                for dc in &self.drained {
                    self.check_drain(dc, "returned").await?;
                }
                Ok(self.now())
            }
        }
    }

    /// Returns since when all running remote servers report one of these states for a datacenter, or a server that does not.
    fn health_since(&self, dc: &Datacenter, states: &[Health]) -> Result<Duration, String> {
        let mut since = None;
        for server in self.remote_servers(dc) {
            since = since.max(Some(self.observer.health_since(server, dc, states)?));
        }
        since.ok_or_else(|| format!("no server outside {dc} is running"))
    }

    async fn check_drain(&self, dc: &Datacenter, state: &str) -> Result<Duration, String> {
        for agent in self.target.agents().iter().filter(|agent| self.is_running(agent)) {
            let reported = match agent.api.drain_state(dc).await {
                // The user's program may have stopped the drained datacenter.
                Err(_) if agent.is_in(dc) => continue,
                reported => reported?.to_string(),
            };
            if reported != state {
                return Err(format!("{dc} is {reported} according to {}", agent.endpoint.label));
            }
        }
        Ok(self.now())
    }
}
