//! Waits for the probes during and after faults.
//!
//! A fault is *held* until every probe works again, or has failed for twice its limit. Otherwise the end of the fault would
//! hide an outage that has no end of its own.

use std::{collections::BTreeSet, sync::Arc, time::Duration};

use futures::future::join_all;

use super::{OBSERVE_MIN, Probes, probe::Probe, prober::Prober};
use crate::{
    drill::{DrillError, forecast, history::OBSERVATION_FACTOR},
    runner::{POLL_INTERVAL, Runner},
    target::FaultTarget,
};

/// Pause between requests for the failover report, which all datacenters have to answer.
const RETURN_INTERVAL: Duration = Duration::from_secs(1);

/// The least time that an application gets by default to reconcile its copies. Redis Sentinel takes up to 20 s to demote a
/// former primary.
const RECONCILE_MIN: Duration = Duration::from_secs(30);

#[derive(Default)]
pub(super) struct LookupReturn {
    /// `None` if the runner did not have to wait.
    waited_until: Option<Duration>,
    /// Why some lookups have not moved back yet.
    pub(super) pending: Option<String>,
}

impl<T: FaultTarget> Runner<'_, T, Probes<'_>> {
    /// Keeps the faults until the effect on every probe is known, and lists the records.
    pub(super) async fn hold_faults(&mut self) -> Result<(), DrillError> {
        let since = self.history.last_change();
        let rest = (since + self.clients.drill.hold).saturating_sub(self.now());
        self.run_for("holding the fault", rest).await?;
        self.await_probes("holding the fault until the probes work", since).await?;
        self.list_survivors().await;
        self.inspect().await
    }

    /// Lists the records from the side that survives, if the faults have made others unreachable.
    async fn list_survivors(&self) {
        let faults = Vec::from_iter(self.active_faults());
        let loss = self.clients.drill.loss(&faults, &self.clients.layout);
        let listers = Vec::from_iter(self.clients.probers.iter().flat_map(|prober| &prober.lister));
        let Some(loss) = loss.filter(|_| !listers.is_empty()) else { return };

        self.terminal.report("listing the records that have survived");
        join_all(listers.iter().map(|lister| lister.record_surviving(&loss))).await;
    }

    /// Keeps the probes running until the application has had time to reconcile its copies after every fault.
    pub(super) async fn await_reconciliation(&mut self) -> Result<(), DrillError> {
        let last_change = self.history.last_change();
        let data_probes =
            self.clients.probers.iter().filter_map(|prober| prober.probe.data.as_ref());
        let deadlines = data_probes.flat_map(|data| {
            self.history.faults.iter().filter_map(|fault| {
                let cleared_at = fault.cleared_at?;
                let time =
                    data.reconcile.unwrap_or(RECONCILE_MIN.max(cleared_at - fault.started_at));
                Some(time + if cleared_at == last_change { self.restored_at } else { cleared_at })
            })
        });
        let rest = deadlines.max().unwrap_or_default().saturating_sub(self.now());
        if rest.is_zero() {
            return Ok(());
        }

        let phase = "giving the application time to reconcile its records";
        self.terminal.report(&format!("{phase}: {:.0} s", rest.as_secs_f64()));
        self.run_for(phase, rest).await?;
        self.await_probes("waiting until the probes work", last_change).await
    }

    /// Waits until each probe has worked for its calm time, or has failed for much longer than its limit.
    async fn await_probes(&mut self, phase: &str, since: Duration) -> Result<(), DrillError> {
        let time_max = |probe: &Probe| probe.outage_max * OBSERVATION_FACTOR + probe.calm();
        let mut waiting = self.clients.probers.clone();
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
                    let name = &probe.name;
                    self.terminal
                        .report(&format!("{phase}, or until {name} has failed for {seconds} s"));
                }
            }
            self.pause(phase, POLL_INTERVAL).await?;
        }
    }

    /// Waits for lookups that are about to move back. The move back can also fail requests and lose records.
    pub(super) async fn await_return(&mut self) -> Result<(), DrillError> {
        let LookupReturn { waited_until, pending } =
            self.await_lookups(self.clients.drill.script.recovery).await?;
        self.clients.notes.extend(pending.map(|pending| {
            format!("The drill ended before all lookups had moved back ({pending}).")
        }));
        let since = waited_until.unwrap_or(self.history.last_change());
        self.await_probes("waiting until the probes work", since).await
    }

    /// Waits until no lookups are about to move back by themselves.
    pub(super) async fn await_lookups(
        &mut self,
        timeout: Duration,
    ) -> Result<LookupReturn, DrillError> {
        let mut result = LookupReturn::default();
        let Some(agent) = self.clients.layout.agents.first().cloned() else { return Ok(result) };
        let deadline = self.now() + timeout;
        loop {
            let report = agent.api.get("/v1/federation/failover").await.ok();
            let Some(pending) = report.and_then(|report| forecast::pending_return(&report)) else {
                break;
            };
            if pending.needs_operator || self.now() > deadline {
                result.pending = Some(pending.text);
                break;
            }

            let phase = format!("waiting until lookups move back ({})", pending.text);
            if result.waited_until.is_none() {
                self.terminal.report(&phase);
            }
            self.run_for(&phase, RETURN_INTERVAL).await?;
            result.waited_until = Some(self.now());
        }

        // The services are only looked up at intervals, so the last step of the move back has not been recorded yet.
        if result.waited_until.is_some() {
            self.run_for("probing", OBSERVE_MIN).await?;
        }
        Ok(result)
    }

    /// Notices a container that had come back, and has failed since.
    pub(super) async fn confirm_recovery(&mut self) -> Result<(), DrillError> {
        self.inspect().await?;
        let missing = self.target.not_recovered().join(", ");
        let recovery = self.history.expectations.iter_mut().rfind(|it| !it.state.is_about_causeway);
        if let Some(recovery) = recovery.filter(|it| it.met_at.is_some() && !missing.is_empty()) {
            recovery.met_at = None;
            recovery.missing = format!("at the end of the drill, {missing}");
        }
        Ok(())
    }
}
