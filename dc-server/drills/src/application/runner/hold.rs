//! Waits during and after faults: for the probes, for the states that a drill expects, and for the recovery.

use std::{collections::BTreeSet, sync::Arc, time::Duration};

use answers::status::Health;
use futures::future::join_all;
use topology::Datacenter;

use super::{OBSERVE_MIN, POLL_INTERVAL, Runner};
use crate::{
    application::{ApplicationError, probe::Probe, prober::Prober, target::FaultTarget},
    drill::{
        forecast,
        history::{ExpectationResult, OBSERVATION_FACTOR, RECOVERY_FIGURE},
        script::{Expectation, ExpectedState},
    },
};

/// Pause between questions that all datacenters have to answer.
const RETURN_INTERVAL: Duration = Duration::from_secs(1);

/// The least time that an application gets by default to reconcile its copies. Redis Sentinel takes up to 20 s to demote a
/// former primary.
const RECONCILE_MIN: Duration = Duration::from_secs(30);

#[derive(Default)]
pub(super) struct LookupReturn {
    /// `None` if the runner did not have to wait.
    waited_until: Option<Duration>,
    /// What the lookups that are still away wait for.
    pub(super) pending: Option<String>,
}

/// What the runner waits for.
#[derive(Clone, Copy)]
enum Condition<'a> {
    Expected(&'a ExpectedState),
    Recovered,
}

impl<T: FaultTarget> Runner<'_, T> {
    /// Keeps the faults until the effect on every probe is known, and lists the records.
    pub(super) async fn hold(&mut self) -> Result<(), ApplicationError> {
        let since = self.last_change();
        self.run_for(
            "holding the fault",
            (since + self.drill.hold).saturating_sub(self.start.elapsed()),
        )
        .await?;
        self.await_probes("holding the fault until the probes work", since).await?;
        self.list_survivors().await;
        self.inspect().await
    }

    /// Lists the records from the side that survives, if the faults have made others unreachable.
    async fn list_survivors(&mut self) {
        let faults = Vec::from_iter(self.active.iter().map(|(_, fault)| *fault));
        let loss = self.drill.loss(&faults, self.target.layout());
        let Some(loss) = loss.filter(|_| self.probers.iter().any(|prober| prober.lister.is_some()))
        else {
            return;
        };

        self.terminal.report("listing the records that have survived");
        let listed = self
            .probers
            .iter()
            .map(async |it| Some(it.lister.as_ref()?.list_surviving(&loss).await));
        for (listings, listing) in self.listings.iter_mut().zip(join_all(listed).await) {
            listings.extend(listing);
        }
    }

    /// Keeps the probes running until the application has had time to reconcile its copies after every fault.
    pub(super) async fn await_reconciliation(&mut self) -> Result<(), ApplicationError> {
        let last_change = self.last_change();
        let data_probes = self.probers.iter().filter_map(|prober| prober.probe.data.as_ref());
        let deadlines = data_probes.flat_map(|data| {
            self.history.faults.iter().filter_map(|fault| {
                let cleared_at = fault.cleared_at?;
                let time =
                    data.reconcile.unwrap_or(RECONCILE_MIN.max(cleared_at - fault.started_at));
                Some(time + if cleared_at == last_change { self.restored_at } else { cleared_at })
            })
        });
        let rest = deadlines.max().unwrap_or_default().saturating_sub(self.start.elapsed());
        if rest.is_zero() {
            return Ok(());
        }

        let phase = "giving the application time to reconcile its records";
        self.terminal.report(&format!("{phase}: {:.0} s", rest.as_secs_f64()));
        self.run_for(phase, rest).await?;
        self.await_probes("waiting until the probes work", last_change).await
    }

    /// Waits until each probe has worked for its calm time, or has failed for much longer than its limit.
    async fn await_probes(&mut self, phase: &str, since: Duration) -> Result<(), ApplicationError> {
        let time_max = |probe: &Probe| probe.outage_max * OBSERVATION_FACTOR + probe.calm();
        let mut waiting = self.probers.clone();
        let mut announced = BTreeSet::new();
        loop {
            waiting.retain(|prober| {
                let is_hopeless = prober
                    .last_outage()
                    .is_some_and(|it| it.to >= since && it.duration() > time_max(&prober.probe));
                !is_hopeless && prober.calm_since(since).is_none()
            });
            if waiting.is_empty() {
                return Ok(());
            }

            for Prober { probe, .. } in waiting.iter().map(Arc::as_ref).filter(|it| it.is_failing())
            {
                if announced.insert(probe.name.clone()) {
                    let seconds = time_max(probe).as_secs();
                    self.terminal.report(&format!(
                        "{phase}, or until {} has failed for {seconds} s",
                        probe.name
                    ));
                }
            }
            self.pause(phase, POLL_INTERVAL).await?;
        }
    }

    /// Waits for lookups that are about to move back. That can fail requests and lose records, too.
    pub(super) async fn await_return(&mut self) -> Result<(), ApplicationError> {
        let LookupReturn { waited_until, pending } =
            self.await_lookups(self.drill.script.recovery).await?;
        self.notes.extend(pending.map(|pending| {
            format!("The drill ended before all lookups had moved back ({pending}).")
        }));
        self.await_probes(
            "waiting until the probes work",
            waited_until.unwrap_or(self.last_change()),
        )
        .await
    }

    /// Waits until no lookups are about to move back by themselves.
    pub(super) async fn await_lookups(
        &mut self,
        timeout: Duration,
    ) -> Result<LookupReturn, ApplicationError> {
        let mut result = LookupReturn::default();
        let Some(agent) = self.target.layout().agents.first().cloned() else { return Ok(result) };
        let deadline = self.start.elapsed() + timeout;
        loop {
            let report = agent.api.get("/v1/federation/failover").await.ok();
            let Some(pending) = report.and_then(|report| forecast::pending_return(&report)) else {
                break;
            };
            if pending.needs_operator || self.start.elapsed() > deadline {
                result.pending = Some(pending.text);
                break;
            }

            let phase = format!("waiting until lookups move back ({})", pending.text);
            if result.waited_until.is_none() {
                self.terminal.report(&phase);
            }
            self.run_for(&phase, RETURN_INTERVAL).await?;
            result.waited_until = Some(self.start.elapsed());
        }

        // The observers look the services up in intervals, and have not seen the last step yet.
        if result.waited_until.is_some() {
            self.run_for("probing", OBSERVE_MIN).await?;
        }
        Ok(result)
    }

    pub(super) async fn expect(
        &mut self,
        expectation: &Expectation,
    ) -> Result<(), ApplicationError> {
        let (what, figure) = expectation.state.describe();
        let met_at = self
            .wait_for(Condition::Expected(&expectation.state), what, figure, expectation.within)
            .await?;
        match (&expectation.state, met_at) {
            (ExpectedState::Drain(dc, "drained"), Some(at)) => {
                forecast::record_drained(&mut self.history.forecasts, dc, at)
            }
            // A practice ends by itself.
            (ExpectedState::Drain(_, "returned"), Some(_)) => {
                self.clear(|it| it.kind().clear.is_none()).await?
            }
            _ => {}
        }
        Ok(())
    }

    /// Waits until everything is as before the faults, if all are cleared and that has not been awaited yet.
    pub(super) async fn await_recovery(&mut self) -> Result<(), ApplicationError> {
        if !self.active.is_empty() || self.history.faults.iter().all(|it| it.recovered_at.is_some())
        {
            return Ok(());
        }
        let what = match self.history.faults.len() {
            1 => "the application has recovered after the fault".to_owned(),
            number => format!("the application has recovered after fault {number}"),
        };
        self.terminal.report("waiting for the recovery");
        let met_at = self
            .wait_for(Condition::Recovered, what, RECOVERY_FIGURE, self.drill.script.recovery)
            .await?;
        for fault in &mut self.history.faults {
            fault.recovered_at.get_or_insert(met_at.unwrap_or(self.start.elapsed()));
        }
        Ok(())
    }

    /// Notices a container that had come back, and has failed since.
    pub(super) async fn confirm_recovery(&mut self) -> Result<(), ApplicationError> {
        self.inspect().await?;
        let missing = self.target.not_recovered().join(", ");
        let recovery =
            self.history.expectations.iter_mut().rfind(|it| it.figure == RECOVERY_FIGURE);
        if let Some(recovery) = recovery.filter(|it| it.met_at.is_some() && !missing.is_empty()) {
            recovery.met_at = None;
            recovery.missing = format!("at the end of the drill, {missing}");
        }
        Ok(())
    }

    fn last_change(&self) -> Duration {
        let changes = self.history.faults.iter().map(|it| it.cleared_at.unwrap_or(it.injected_at));
        changes.max().unwrap_or_default()
    }

    /// Waits for a condition, beyond its limit, and records when it was met.
    async fn wait_for(
        &mut self,
        condition: Condition<'_>,
        what: String,
        figure: &'static str,
        limit: Duration,
    ) -> Result<Option<Duration>, ApplicationError> {
        // All times of a report count from the start of a fault, so the limit grows by the time of its injection. After the
        // end of a fault, it grows by the time that Docker took to start the containers.
        let injecting =
            self.history.faults.last().filter(|it| it.injected_at == self.last_change());
        let since = injecting.map_or(self.last_change(), |fault| fault.started_at);
        let is_last =
            |index: &usize| self.history.faults[*index].cleared_at >= Some(self.last_change());
        let overhead =
            self.cleared.iter().filter(|(index, _)| is_last(index)).map(|(_, it)| it.overhead);
        let limit = limit + (self.last_change() - since) + overhead.sum::<Duration>();
        let mut settled_at = None;
        let (met_at, missing) = loop {
            let checked = match condition {
                Condition::Expected(state) => self.check(state).await,
                Condition::Recovered => self.check_recovered(&mut settled_at).await,
            };
            match checked {
                Ok(at) => break (Some(at.max(since)), String::new()),
                Err(missing) if self.start.elapsed() > since + limit * OBSERVATION_FACTOR => {
                    break (None, missing);
                }
                Err(missing) => {
                    self.pause(&format!("waiting until {what} ({missing})"), POLL_INTERVAL).await?
                }
            }
        };
        let result = ExpectationResult { what, figure, since, limit, met_at, missing };
        self.terminal.report(&result.to_string());
        self.history.expectations.push(result);
        Ok(met_at)
    }

    /// Returns since when a state holds, or what is missing.
    async fn check(&self, state: &ExpectedState) -> Result<Duration, String> {
        match state {
            ExpectedState::Health(dc, accepted) => self.observer.health_since(dc, accepted),
            ExpectedState::Drain(dc, state) => self.check_drain(dc, state).await,
            _ => unreachable!("expectations that need clients have been left out"),
        }
    }

    async fn check_drain(&self, dc: &Datacenter, state: &str) -> Result<Duration, String> {
        for agent in self.observer.remote_agents(dc) {
            let reported = agent.api.drain_state(dc).await?.to_string();
            if reported != state {
                return Err(format!("{dc} is {reported} according to {}", agent.endpoint.label));
            }
        }
        Ok(self.start.elapsed())
    }

    /// The probes must stay calm after everything else is back, because traffic only returns then. `settled_at` keeps
    /// that time.
    async fn check_recovered(&self, settled_at: &mut Option<Duration>) -> Result<Duration, String> {
        let before = settled_at.take();
        let problems = self.target.not_recovered();
        if !problems.is_empty() {
            return Err(problems.join(", "));
        }
        for dc in &self.healthy {
            self.observer.health_since(dc, &[Health::Healthy])?;
        }
        for dc in &self.drained {
            self.check_drain(dc, "returned").await?;
        }
        let settled = *settled_at.insert(before.unwrap_or(self.start.elapsed()));
        let calm = self.probers.iter().map(|prober| {
            prober
                .calm_since(settled)
                .ok_or_else(|| format!("{} has not worked long enough", prober.probe.name))
        });
        Ok(calm.collect::<Result<Vec<_>, _>>()?.into_iter().fold(settled, Duration::max))
    }
}
