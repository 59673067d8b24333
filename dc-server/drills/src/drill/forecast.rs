//! Reads the forecast that a federation gives before a fault, and keeps track of when it applies.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Duration,
};

use answers::forecast::{Answers, FailoverReport, PendingReturn};
use serde_json::json;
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

    /// Returns the datacenters that would answer a lookup after the fault.
    fn answering(&self, answers: &Answers) -> BTreeSet<String> {
        let drained = answers.drained.as_ref().map_or(&[][..], |drained| &drained.instances);
        let groups = if self.is_drained { drained } else { &answers.then };
        groups.iter().map(|group| group.datacenter.to_string()).collect()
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
    report: &FailoverReport,
    target: &ForecastTarget,
    services: &BTreeMap<Arc<str>, Vec<Datacenter>>,
    goes_to_nearest: impl Fn(&str) -> bool,
) -> Result<Predictions, String> {
    if let Some(unknown) = report.unknown.first() {
        return Err(format!("a datacenter has not answered: {}", json!(unknown)));
    }
    let mut predictions = BTreeMap::new();
    for (name, callers) in services {
        let service = report.services.iter().find(|service| service.service == *name);
        for dc in callers.iter().filter(|dc| target.is_drained || **dc != target.dc) {
            let answers = service.and_then(|it| it.callers_in(dc.as_str())).map(|it| &it.answers);
            let datacenters = answers.map(|answers| target.answering(answers)).unwrap_or_default();
            let may_change = answers.is_some_and(|answers| answers.pending_return.is_some())
                || (goes_to_nearest(name) && !datacenters.contains(dc.as_str()));
            predictions.insert((dc.clone(), name.clone()), Prediction { datacenters, may_change });
        }
    }
    Ok(predictions)
}

/// Describes the first lookups in a report that are about to move back to a datacenter whose instances are healthy again.
pub(crate) fn pending_return(report: &FailoverReport) -> Option<PendingReturn> {
    report.services.iter().find_map(|service| {
        service.callers.iter().find_map(|caller| {
            let pending = caller.answers.pending_return.as_ref()?;
            let text = format!("{} in {}: {}", service.service, caller.datacenter, pending.text);
            pending.incomplete.is_empty().then(|| PendingReturn { text, ..pending.clone() })
        })
    })
}
