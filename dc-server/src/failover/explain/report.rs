//! Combines the forecasts of all datacenters: services that would be unavailable, and services that
//! would be overloaded. Pure functions.

use std::collections::BTreeMap;

use api::catalog::Text;
use serde::Serialize;
use topology::Datacenter;

use super::{AnsweringInstances, AvailableWeights, DatacenterForecast, ServiceForecast};

#[derive(Debug, Clone, PartialEq, Serialize)]
#[serde(rename_all = "PascalCase")]
pub struct FailoverReport {
    /// The datacenters that are lost, or assumed to be.
    pub lost: Vec<Datacenter>,
    /// Services that clients look up, or that only exist in the lost datacenters, by name.
    pub services: Vec<ServiceReport>,
    /// Services that at least some clients would not find.
    pub nowhere: Vec<Text>,
    /// Services with at least one overloaded instance.
    pub overloaded: Vec<Text>,
    /// Datacenters whose forecast is missing.
    pub unknown: Vec<UnreachableDatacenter>,
}

#[derive(Debug, Clone, PartialEq, Serialize)]
#[serde(rename_all = "PascalCase")]
pub struct ServiceReport {
    pub service: Text,
    /// The worst outcome for any client.
    pub outcome: LookupOutcome,
    /// Load of the busiest instance relative to the present maximum, if each datacenter sends the
    /// same number of requests. Absent if it can't be computed.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub load: Option<f64>,
    /// The datacenters with clients of the service. Empty if it only exists in lost datacenters and
    /// no policy leads there.
    pub callers: Vec<CallerReport>,
}

/// The effect on clients in one datacenter.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
#[serde(rename_all = "PascalCase")]
pub struct CallerReport {
    pub datacenter: Datacenter,
    /// Whether a failover policy applies.
    pub policy: bool,
    pub outcome: LookupOutcome,
    /// Instances that answer now.
    pub now: Vec<AnsweringInstances>,
    /// Instances that would answer.
    pub then: Vec<AnsweringInstances>,
    /// Whether these instances are the proxies of the service.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub proxies: bool,
}

/// The effect on lookups, from best to worst.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(rename_all = "lowercase")]
pub enum LookupOutcome {
    /// The clients are in a lost datacenter.
    Lost,
    /// The clients' own datacenter answers.
    Own,
    /// Another datacenter answers, at least in part.
    Elsewhere,
    /// The answering instances would be overloaded.
    Overloaded,
    /// There would be no instance.
    Nowhere,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
#[serde(rename_all = "PascalCase")]
pub struct UnreachableDatacenter {
    pub datacenter: Datacenter,
    pub reason: String,
}

/// An instance counts as overloaded if its load exceeds `overload` times the present maximum.
pub fn report(
    lost: &[Datacenter],
    overload: f64,
    callers: &[DatacenterForecast],
    available_weights: &AvailableWeights,
    unknown: Vec<UnreachableDatacenter>,
) -> FailoverReport {
    let mut forecasts: BTreeMap<&Text, Vec<(&Datacenter, &ServiceForecast)>> = BTreeMap::new();
    for service in available_weights.keys() {
        forecasts.entry(service).or_default();
    }
    for DatacenterForecast { datacenter, services } in callers {
        for forecast in services {
            forecasts.entry(&forecast.service).or_default().push((datacenter, forecast));
        }
    }
    let services = forecasts.iter().filter_map(|(service, forecasts)| {
        let only_in_lost =
            available_weights.get(*service).is_some_and(|at| at.keys().all(|dc| lost.contains(dc)));
        service_report(service, lost, overload, forecasts, only_in_lost)
    });
    let services: Vec<ServiceReport> = services.collect();
    let with = |outcome: LookupOutcome| {
        let found = services.iter().filter(move |it| it.outcome == outcome);
        found.map(|it| it.service.clone()).collect::<Vec<_>>()
    };
    FailoverReport {
        lost: lost.to_vec(),
        nowhere: with(LookupOutcome::Nowhere),
        overloaded: with(LookupOutcome::Overloaded),
        services,
        unknown,
    }
}

/// `only_in_lost`: all instances are in lost datacenters.
fn service_report(
    service: &Text,
    lost: &[Datacenter],
    overload: f64,
    forecasts: &[(&Datacenter, &ServiceForecast)],
    only_in_lost: bool,
) -> Option<ServiceReport> {
    let callers: Vec<CallerReport> = forecasts
        .iter()
        .map(|(datacenter, forecast)| CallerReport {
            datacenter: (*datacenter).clone(),
            policy: forecast.policy,
            outcome: outcome(datacenter, forecast, lost),
            now: forecast.now.clone(),
            then: forecast.then.clone(),
            proxies: forecast.proxies,
        })
        .collect();
    let load = load(forecasts);
    let worst = callers.iter().map(|it| it.outcome).max();
    let has_remaining_clients = callers.iter().any(|it| it.outcome > LookupOutcome::Lost);
    let outcome = match worst {
        Some(LookupOutcome::Nowhere) => LookupOutcome::Nowhere,
        // Lookups that name the lost datacenter would fail.
        _ if only_in_lost && !has_remaining_clients => LookupOutcome::Nowhere,
        _ if load.is_some_and(|load| load > overload) => LookupOutcome::Overloaded,
        Some(worst) => worst,
        // The service exists, but is only looked up by datacenter.
        None => return None,
    };
    Some(ServiceReport { service: service.clone(), outcome, load, callers })
}

fn outcome(
    datacenter: &Datacenter,
    forecast: &ServiceForecast,
    lost: &[Datacenter],
) -> LookupOutcome {
    match &*forecast.then {
        _ if lost.contains(datacenter) => LookupOutcome::Lost,
        [] => LookupOutcome::Nowhere,
        then if then.iter().all(|group| group.datacenter == *datacenter) => LookupOutcome::Own,
        _ => LookupOutcome::Elsewhere,
    }
}

/// Returns the load of the busiest instance relative to the present maximum.
fn load(forecasts: &[(&Datacenter, &ServiceForecast)]) -> Option<f64> {
    let now = highest_load(forecasts.iter().map(|(_, forecast)| &*forecast.now))?;
    let then = highest_load(forecasts.iter().map(|(_, forecast)| &*forecast.then))?;
    Some(then / now)
}

/// Returns the highest load of an instance, in datacenters per unit of weight. Each datacenter spreads
/// its requests over all instances that answer it, according to their weights.
fn highest_load<'a>(callers: impl Iterator<Item = &'a [AnsweringInstances]>) -> Option<f64> {
    let mut loads: BTreeMap<(&Datacenter, &Text), (f64, f64)> = BTreeMap::new();
    for groups in callers {
        let all: f64 = groups.iter().map(AnsweringInstances::capacity).sum();
        for group in groups {
            let (load, capacity) =
                loads.entry((&group.datacenter, &group.service)).or_insert((0.0, 0.0));
            *load += group.capacity() / all;
            *capacity = capacity.max(group.capacity());
        }
    }
    let loads = loads.values().map(|(load, capacity)| load / capacity);
    loads.reduce(f64::max)
}

#[cfg(test)]
mod tests;
