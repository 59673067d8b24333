//! Asks the federation where lookups will go, before a fault loses or drains a datacenter.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Duration,
};

use serde_json::Value;
use topology::{Datacenter, plan::PlannedFailover};

use super::DrillRunner;
use crate::{
    drill::{
        history::{AffectedTargets, Prediction, RecordedForecast},
        workload::ANSWER_TIMEOUT,
    },
    processes::faults::{FaultKind, LookupEffect},
};

/// How long lookups may take to leave a lost datacenter.
const FAILOVER_TIME: Duration = Duration::from_secs(5);

/// How long lookups are compared after the status "drained". A practice ends by itself.
const DRAINED_TIME: Duration = Duration::from_secs(2);

/// A datacenter that a fault is about to lose or drain.
pub(super) struct ForecastTarget {
    dc: Datacenter,
    is_drained: bool,
}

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
        let predictions = self.explain(&target).await.map(|it| self.predictions(&it, &target));
        let due_at =
            if target.is_drained { Duration::MAX } else { self.start.elapsed() + FAILOVER_TIME };
        let (fault, due) = (self.faults.len(), due_at..Duration::MAX);
        self.forecasts.push(RecordedForecast { target: target.dc, fault, due, predictions });
    }

    /// Records that all agents report a datacenter as drained.
    pub(super) fn record_drained(&mut self, dc: &Datacenter) {
        let now = self.start.elapsed();
        let is_waiting =
            |it: &&mut RecordedForecast| it.target == *dc && it.due.start == Duration::MAX;
        if let Some(forecast) = self.forecasts.last_mut().filter(is_waiting) {
            forecast.due = now..forecast.due.end.min(now + DRAINED_TIME);
        }
    }

    /// Records that the faults change, so that the last forecast no longer applies.
    pub(super) fn end_forecast(&mut self) {
        let now = self.start.elapsed();
        if let Some(forecast) = self.forecasts.last_mut() {
            forecast.due.end = forecast.due.end.min(now);
        }
    }

    async fn explain(&self, target: &ForecastTarget) -> Result<Value, String> {
        let agent = self.targets.agents.iter().find(|agent| agent.dc != target.dc);
        let agent = agent.ok_or("there is no other datacenter")?;
        let path = format!("/v1/federation/failover?lose={}", target.dc);
        let answer = self.http.get(agent.http, &path, ANSWER_TIMEOUT).await;
        let answer = answer.map_err(|error| error.to_string())?.ok()?;
        let report: Value = answer.json().ok_or("the answer is not JSON")?;
        match list(&report["Unknown"]).first() {
            Some(unknown) => Err(format!("a datacenter has not answered: {unknown}")),
            None => Ok(report),
        }
    }

    /// Reads what a report says about the lookups of the clients. Those in a lost datacenter are lost, too.
    fn predictions(
        &self,
        report: &Value,
        target: &ForecastTarget,
    ) -> BTreeMap<(Datacenter, Arc<str>), Prediction> {
        let mut predictions = BTreeMap::new();
        for (name, callers) in &self.targets.services {
            let service = list(&report["Services"]).iter().find(|it| it["Service"] == **name);
            let rows = service.map_or(&[][..], |service| list(&service["Callers"]));
            let is_nearest =
                *self.federation.layout().failover_of(name) == PlannedFailover::Nearest;
            for dc in callers.iter().filter(|dc| target.is_drained || **dc != target.dc) {
                let row = rows.iter().find(|row| row["Datacenter"] == dc.as_str());
                let row = row.unwrap_or(&Value::Null);
                let groups =
                    if target.is_drained { &row["Drained"]["Instances"] } else { &row["Then"] };
                let names = list(groups).iter().filter_map(|group| group["Datacenter"].as_str());
                let datacenters: BTreeSet<String> = names.map(str::to_owned).collect();
                let may_change = !row["PendingReturn"].is_null()
                    || (is_nearest && !datacenters.contains(dc.as_str()));
                predictions
                    .insert((dc.clone(), name.clone()), Prediction { datacenters, may_change });
            }
        }
        predictions
    }
}

fn list(value: &Value) -> &[Value] {
    value.as_array().map_or(&[], Vec::as_slice)
}
