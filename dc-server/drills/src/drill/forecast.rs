//! Reads the forecast that a federation gives before a fault, and keeps track of when it applies.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Duration,
};

use serde_json::Value;
use topology::Datacenter;

use super::history::{Prediction, Predictions, RecordedForecast};

/// How long lookups may take to leave a lost datacenter.
const FAILOVER_TIME: Duration = Duration::from_secs(5);

/// How long lookups are compared after the status "drained". A practice ends by itself.
const DRAINED_TIME: Duration = Duration::from_secs(2);

/// A datacenter that a fault is about to lose or drain.
pub(crate) struct ForecastTarget {
    pub(crate) dc: Datacenter,
    pub(crate) is_drained: bool,
}

impl ForecastTarget {
    /// Returns the request for the forecast.
    pub(crate) fn path(&self) -> String {
        format!("/v1/federation/failover?lose={}", self.dc)
    }
}

impl RecordedForecast {
    pub(crate) fn new(
        target: ForecastTarget,
        fault: usize,
        now: Duration,
        predictions: Result<Predictions, String>,
    ) -> Self {
        let due_at = if target.is_drained { Duration::MAX } else { now + FAILOVER_TIME };
        Self { target: target.dc, fault, due: due_at..Duration::MAX, predictions }
    }
}

/// Records that all agents report a datacenter as drained.
pub(crate) fn record_drained(forecasts: &mut [RecordedForecast], dc: &Datacenter, now: Duration) {
    let is_waiting = |it: &&mut RecordedForecast| it.target == *dc && it.due.start == Duration::MAX;
    if let Some(forecast) = forecasts.last_mut().filter(is_waiting) {
        forecast.due = now..forecast.due.end.min(now + DRAINED_TIME);
    }
}

/// Records that the faults change, so that the last forecast no longer applies.
pub(crate) fn end(forecasts: &mut [RecordedForecast], now: Duration) {
    if let Some(forecast) = forecasts.last_mut() {
        forecast.due.end = forecast.due.end.min(now);
    }
}

/// Reads what a report says about the lookups of `services` in their datacenters. The callers in a lost datacenter are
/// lost, too.
pub(crate) fn predictions(
    report: &Value,
    target: &ForecastTarget,
    services: &BTreeMap<Arc<str>, Vec<Datacenter>>,
    goes_to_nearest: impl Fn(&str) -> bool,
) -> Result<Predictions, String> {
    if let Some(unknown) = list(&report["Unknown"]).first() {
        return Err(format!("a datacenter has not answered: {unknown}"));
    }
    let mut predictions = BTreeMap::new();
    for (name, callers) in services {
        let service = list(&report["Services"]).iter().find(|it| it["Service"] == **name);
        let rows = service.map_or(&[][..], |service| list(&service["Callers"]));
        for dc in callers.iter().filter(|dc| target.is_drained || **dc != target.dc) {
            let row = rows.iter().find(|row| row["Datacenter"] == dc.as_str());
            let row = row.unwrap_or(&Value::Null);
            let groups =
                if target.is_drained { &row["Drained"]["Instances"] } else { &row["Then"] };
            let names = list(groups).iter().filter_map(|group| group["Datacenter"].as_str());
            let datacenters: BTreeSet<String> = names.map(str::to_owned).collect();
            let may_change = !row["PendingReturn"].is_null()
                || (goes_to_nearest(name) && !datacenters.contains(dc.as_str()));
            predictions.insert((dc.clone(), name.clone()), Prediction { datacenters, may_change });
        }
    }
    Ok(predictions)
}

/// Describes the first lookups in a report that are about to move back to a datacenter whose instances are healthy again.
pub(crate) fn pending_return(report: &Value) -> Option<String> {
    list(&report["Services"]).iter().find_map(|service| {
        let (row, text) = list(&service["Callers"]).iter().find_map(|row| {
            let pending = &row["PendingReturn"];
            Some((
                row,
                pending["Text"].as_str().filter(|_| list(&pending["Incomplete"]).is_empty())?,
            ))
        })?;
        Some(format!("{} in {}: {text}", service["Service"].as_str()?, row["Datacenter"].as_str()?))
    })
}

fn list(value: &Value) -> &[Value] {
    value.as_array().map_or(&[], Vec::as_slice)
}
