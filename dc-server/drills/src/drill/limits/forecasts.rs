//! Compares what the federation has predicted before a fault with the lookups afterwards.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use super::quote_first;
use crate::{
    drill::{
        blast_radius::datacenter_of,
        history::{DrillHistory, LookupResult, Prediction, RecordedForecast, ServiceLookup},
    },
    report::{LimitResult, Measurement},
    wording::join,
};

/// Stands for no datacenter.
pub(crate) const NOTHING: &str = "nothing";

#[derive(Default)]
pub(crate) struct ForecastCheck<'a> {
    /// The number of lookups that were compared.
    pub(crate) compared: usize,
    pub(crate) mistakes: Vec<ForecastMistake<'a>>,
    /// Why faults had no forecast.
    pub(crate) missing: Vec<String>,
}

pub(crate) struct ForecastMistake<'a> {
    fault: &'a str,
    pub(crate) lookup: &'a ServiceLookup,
    /// Datacenters, in words.
    pub(crate) predicted: String,
    pub(crate) found: String,
    /// Whether no instance was predicted, and the lookup returned the last known instances of the lost datacenter.
    pub(crate) is_last_resort: bool,
}

/// Returns `None` if no fault lasted until its forecast was due.
pub(super) fn evaluate(history: &DrillHistory) -> Option<LimitResult> {
    let ForecastCheck { compared, mut mistakes, missing } = check(history);
    // A forecast does not count the instances of a lost datacenter, which callers still get as the last resort.
    mistakes.retain(|mistake| !mistake.is_last_resort);
    let periods = mistakes.iter().map(|it| (it.lookup.start..it.lookup.end, Duration::ZERO));
    let cause = history.load.explain_each(periods);
    let mistakes =
        mistakes.into_iter().map(|ForecastMistake { fault, lookup, predicted, found, .. }| {
            let ServiceLookup { via, service, method, .. } = lookup;
            format!(
                "after {fault}, {service} over {method} via {} got {found} instead of {predicted}",
                via.label
            )
        });
    let wrong = Vec::from_iter(mistakes);
    let what = "the forecast was right";
    match missing.into_iter().next().filter(|_| wrong.is_empty()) {
        Some(reason) => {
            let unanswered =
                history.forecasts.iter().find(|forecast| forecast.predictions.is_err())?;
            let asked_at = history.faults[unanswered.fault].started_at;
            let cause = history.load.explain(asked_at..asked_at, Duration::ZERO);
            Some(LimitResult::new(what, "0", Measurement::Missing(reason)).excused_by(cause))
        }
        None => (compared > 0).then(|| {
            let measured = format!("{} of {compared} wrong{}", wrong.len(), quote_first(&wrong));
            LimitResult::new(what, "0", Measurement::of(wrong.is_empty(), measured))
                .failing_as("the forecast was wrong")
                .excused_by(cause)
        }),
    }
}

pub(crate) fn check(history: &DrillHistory) -> ForecastCheck<'_> {
    let mut check = ForecastCheck::default();
    for forecast in &history.forecasts {
        let fault = history.faults[forecast.fault].what.as_str();
        let predictions = match &forecast.predictions {
            Ok(predictions) => predictions,
            Err(reason) => {
                check.missing.push(format!("no forecast for {fault}: {reason}"));
                continue;
            }
        };
        for lookup in last_lookups(history, forecast) {
            let key = (lookup.via.dc.clone(), lookup.service.clone());
            let Some(prediction) = predictions.get(&key) else { continue };
            check.compared += 1;
            let found = datacenters(lookup);
            if !is_right(prediction, forecast.target.as_str(), &found) {
                let predicted = list(&prediction.datacenters);
                let found = list(&found);
                let is_last_resort = predicted == NOTHING && found == forecast.target.as_str();
                let mistake = ForecastMistake { fault, lookup, predicted, found, is_last_resort };
                check.mistakes.push(mistake);
            }
        }
    }
    check
}

/// Returns the last lookup of each client while a forecast was due.
fn last_lookups<'a>(
    history: &'a DrillHistory,
    forecast: &'a RecordedForecast,
) -> impl Iterator<Item = &'a ServiceLookup> {
    let due = &forecast.due;
    let mut last: BTreeMap<_, &ServiceLookup> = BTreeMap::new();
    for lookup in history.lookups.iter().filter(|it| it.start >= due.start && it.end < due.end) {
        let known =
            last.entry((&lookup.via.label, &lookup.service, lookup.method)).or_insert(lookup);
        if lookup.start > known.start {
            *known = lookup;
        }
    }
    last.into_values().filter(|it| !history.was_unresponsive(&it.via.label, it.start, it.end))
}

/// Returns the datacenters of the instances that a lookup has returned.
pub(crate) fn datacenters(lookup: &ServiceLookup) -> BTreeSet<String> {
    let LookupResult::Instances { labels, .. } = &lookup.result else { return BTreeSet::new() };
    labels.iter().map(|label| datacenter_of(label).to_owned()).collect()
}

fn is_right(prediction: &Prediction, target: &str, found: &BTreeSet<String>) -> bool {
    let Prediction { datacenters, may_change } = prediction;
    let outcome = |all: &BTreeSet<String>| (all.is_empty(), all.contains(target));
    datacenters == found || (*may_change && outcome(datacenters) == outcome(found))
}

fn list(datacenters: &BTreeSet<String>) -> String {
    if datacenters.is_empty() { NOTHING.to_owned() } else { join(datacenters, " and ") }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::drill::{
        history::LookupMethod,
        sample::{self, ms},
    };

    /// Evaluates a forecast for dc1 while dc2 is down from 10 s to 20 s.
    fn result(predicted: &str, may_change: bool, found: &[(u64, &str)]) -> Option<LimitResult> {
        let prediction = Prediction { datacenters: [predicted.to_owned()].into(), may_change };
        let forecast = RecordedForecast {
            target: "dc2".parse().unwrap(),
            fault: 0,
            due: ms(15_000)..ms(20_000),
            predictions: Ok([(("dc1".parse().unwrap(), "web".into()), prediction)].into()),
        };
        let lookup = |(at, dc): &(u64, &str)| {
            sample::lookup(LookupMethod::Http, *at, sample::instances(&format!("web-1.{dc}")))
        };
        let forecasts = vec![forecast];
        let lookups = found.iter().map(lookup).collect();
        evaluate(&DrillHistory { forecasts, lookups, ..sample::history() })
    }

    #[test]
    fn the_last_lookup_during_the_fault_counts() {
        assert!(
            result("dc3", false, &[(16_000, "dc2"), (19_000, "dc3"), (21_000, "dc2")])
                .unwrap()
                .is_met()
        );
        assert_eq!(
            result("dc3", false, &[(19_000, "dc4")]).unwrap().measured,
            "1 of 1 wrong; first: after kill dc2, web over HTTP via server-1.dc1 got dc4 instead of dc3"
        );
        assert!(result("dc3", false, &[(14_000, "dc2"), (21_000, "dc2")]).is_none());
    }

    #[test]
    fn another_datacenter_may_be_the_nearest_one_but_never_the_lost_one() {
        assert!(result("dc3", true, &[(19_000, "dc4")]).unwrap().is_met());
        assert!(!result("dc3", true, &[(19_000, "dc2")]).unwrap().is_met());
    }
}
