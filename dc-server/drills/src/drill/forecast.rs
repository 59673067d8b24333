//! Reads the forecast that a federation gives before a fault, and keeps track of when it applies.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Duration,
};

use answers::forecast::{Answers, CallerReport, FailoverReport, PendingReturn, ServiceReport};
use serde_json::json;
use topology::Datacenter;

use super::history::{Prediction, Predictions, RecordedForecast};

/// How long lookups are compared with the forecast once a datacenter is drained. It is short, because a practice ends by itself.
const DRAINED_TIME: Duration = Duration::from_secs(2);

/// A datacenter that a fault is about to lose or drain.
pub(crate) struct ForecastTarget {
    pub(crate) dc: Datacenter,
    pub(crate) is_drained: bool,
}

impl ForecastTarget {
    /// Returns the datacenters that would answer a lookup after the fault.
    fn answering(&self, answers: &Answers) -> BTreeSet<String> {
        let drained = answers.drained.as_ref().map_or(&[][..], |drained| &drained.instances);
        let groups = if self.is_drained { drained } else { &answers.then };
        groups.iter().map(|group| group.datacenter.to_string()).collect()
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

/// Reads what a report predicts for the lookups of `services` in each of their datacenters. Callers in a lost datacenter
/// get no prediction, because they are lost together with it.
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
            let text = describe_return(service, caller, pending);
            pending.incomplete.is_empty().then(|| PendingReturn { text, ..pending.clone() })
        })
    })
}

pub(crate) fn describe_return(
    service: &ServiceReport,
    caller: &CallerReport,
    pending: &PendingReturn,
) -> String {
    format!("{} in {}: {}", service.service, caller.datacenter, pending.text)
}
