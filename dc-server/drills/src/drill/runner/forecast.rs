//! Asks the federation where lookups will go, before a fault loses or drains a datacenter.

use std::collections::BTreeSet;

use topology::{Datacenter, plan::PlannedFailover};

use super::DrillRunner;
use crate::{
    drill::{
        forecast::{self, ForecastTarget},
        history::{AffectedTargets, Predictions, RecordedForecast},
        workload::ANSWER_TIMEOUT,
    },
    processes::faults::{FaultKind, LookupEffect},
};

impl DrillRunner<'_> {
    /// Returns the one datacenter that a fault takes from the lookups of all others.
    pub(super) fn forecast_target(
        &self,
        kind: &FaultKind,
        labels: &BTreeSet<String>,
        affected: &AffectedTargets,
    ) -> Option<ForecastTarget> {
        let all = self.targets.datacenters();
        let is_taken = |dc: &&Datacenter| {
            let agents = self.targets.agents.iter().filter(|agent| agent.dc == **dc);
            let mut is_selected = agents.map(|agent| labels.contains(&agent.label));
            let is_cut = |other: &Datacenter| {
                other == *dc || affected.cut_links.contains(&(other.clone(), (*dc).clone()))
            };
            match kind.lookups {
                LookupEffect::Drain => is_selected.any(|it| it),
                LookupEffect::Maintenance => is_selected.all(|it| it),
                LookupEffect::Loss => {
                    affected.lost.contains(*dc) || (!affected.is_lossy && all.iter().all(is_cut))
                }
                LookupEffect::Brief => false,
            }
        };
        // Of two datacenters, each one loses the other.
        let dc = all.iter().rfind(is_taken).filter(|_| all.len() > 1)?.clone();
        Some(ForecastTarget { dc, is_drained: kind.lookups == LookupEffect::Drain })
    }

    /// Asks for the forecast of the next fault. While other nodes or links fail, the federation has not
    /// settled, and a forecast would describe a state that is about to change.
    pub(super) async fn ask_forecast(&mut self, target: Option<ForecastTarget>) {
        self.end_forecast();
        let is_settled = self.active_faults().map(|fault| &fault.affected).all(|affected| {
            affected.cut_links.is_empty()
                && !self.targets.agents.iter().any(|agent| affected.nodes.contains(&agent.label))
        });
        let Some(target) = target.filter(|_| is_settled) else { return };
        let predictions = self.predictions(&target).await;
        let fault = self.faults.len();
        let now = self.start.elapsed();
        self.forecasts.push(RecordedForecast::new(target, fault, now, predictions));
    }

    pub(super) fn end_forecast(&mut self) {
        forecast::end(&mut self.forecasts, self.start.elapsed());
    }

    async fn predictions(&self, target: &ForecastTarget) -> Result<Predictions, String> {
        let agent = self.targets.agents.iter().find(|agent| agent.dc != target.dc);
        let agent = agent.ok_or("there is no other datacenter")?;
        let answer = self.http.get(agent.http, &target.path(), ANSWER_TIMEOUT).await;
        let answer = answer.map_err(|error| error.to_string())?.ok()?;
        let report = answer.json().ok_or("the answer is not JSON")?;
        let layout = self.federation.layout();
        let goes_to_nearest = |name: &str| *layout.failover_of(name) == PlannedFailover::Nearest;
        forecast::predictions(&report, target, &self.targets.services, goes_to_nearest)
    }
}
