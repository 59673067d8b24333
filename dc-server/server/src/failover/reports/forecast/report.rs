//! Combines the forecasts of all datacenters: services that would be unavailable, and services that
//! would be overloaded. Pure functions.

use std::collections::BTreeMap;

use answers::forecast::{
    AnsweringInstances, Answers, CallerReport, FailoverReport, LookupOutcome, ServiceReport,
    UnreachableDatacenter,
};
use api::catalog::Text;
use topology::Datacenter;

use super::{AvailableWeights, DatacenterForecast};

/// Combines the forecasts of all datacenters into one report for each service. A service counts as overloaded
/// if its busiest instance would get more than `overload` times the load of the busiest one now. `unknown`
/// lists the datacenters that sent no forecast. The caller fills in `no_mirror`, `no_majority`, `silent` and
/// `disconnected`.
pub fn report(
    lost: &[Datacenter],
    overload: f64,
    callers: &[DatacenterForecast],
    available_weights: &AvailableWeights,
    unknown: Vec<UnreachableDatacenter>,
) -> FailoverReport {
    // The keys are in lower case, because datacenters may spell a service name differently.
    let mut reports: BTreeMap<String, ServiceReport> = BTreeMap::new();
    for service in available_weights.keys() {
        reports.entry(service.to_lowercase()).or_insert_with(|| empty_report(service));
    }

    for DatacenterForecast { datacenter, services, lookups } in callers {
        for forecast in services.iter().chain(lookups) {
            let name = &forecast.service;
            let answers = forecast.answers.clone();
            let report = reports.entry(name.to_lowercase()).or_insert_with(|| empty_report(name));
            let list =
                if answers.lookup.is_empty() { &mut report.callers } else { &mut report.lookups };
            let outcome = outcome(datacenter, &answers, lost);
            list.push(CallerReport { datacenter: datacenter.clone(), outcome, answers });
        }
    }

    let services = reports.into_values().filter_map(|report| {
        let places = available_weights.get(&report.service);
        let only_in_lost = places.is_some_and(|at| at.keys().all(|dc| lost.contains(dc)));
        with_outcome(report, overload, only_in_lost)
    });
    let services: Vec<ServiceReport> = services.collect();

    let with = |outcome: LookupOutcome| {
        let found = services.iter().filter(move |report| report.outcome == outcome);
        found.map(|report| report.service.clone()).collect::<Vec<_>>()
    };
    FailoverReport {
        lost: lost.to_vec(),
        nowhere: with(LookupOutcome::Nowhere),
        overloaded: with(LookupOutcome::Overloaded),
        services,
        unknown,
        no_mirror: Vec::new(),
        no_majority: Vec::new(),
        silent: Vec::new(),
        disconnected: Vec::new(),
    }
}

/// Returns a report without callers. [`with_outcome`] completes it.
fn empty_report(service: &Text) -> ServiceReport {
    ServiceReport { service: service.clone(), ..ServiceReport::default() }
}

/// Sets the worst outcome and the load of the service. `only_in_lost` tells that all its instances
/// without a critical check are in lost datacenters. Returns `None` for a service that would
/// survive but has no callers in the report.
fn with_outcome(report: ServiceReport, overload: f64, only_in_lost: bool) -> Option<ServiceReport> {
    let load = load(&report.callers);
    let worst = report.relevant_lookups().map(|caller| caller.outcome).max();
    let outcome = match worst {
        // Lookups that name the lost datacenter would fail.
        None | Some(LookupOutcome::Lost) if only_in_lost => LookupOutcome::Nowhere,
        Some(LookupOutcome::Nowhere) => LookupOutcome::Nowhere,
        _ if load.is_some_and(|load| load > overload) => LookupOutcome::Overloaded,
        worst => worst?,
    };
    Some(ServiceReport { outcome, load, ..report })
}

pub(crate) fn outcome(
    datacenter: &Datacenter,
    answers: &Answers,
    lost: &[Datacenter],
) -> LookupOutcome {
    match &*answers.then {
        _ if lost.contains(datacenter) => LookupOutcome::Lost,
        [] => LookupOutcome::Nowhere,
        then if then.iter().all(|group| group.datacenter == *datacenter) => LookupOutcome::Own,
        _ => LookupOutcome::Elsewhere,
    }
}

/// Returns the load of the busiest instance after the loss, divided by that of the busiest one now; `None` if
/// no instance answers in one of the two cases.
fn load(callers: &[CallerReport]) -> Option<f64> {
    let now = highest_load(callers.iter().map(|caller| &*caller.answers.now))?;
    let then = highest_load(callers.iter().map(|caller| &*caller.answers.then))?;
    Some(then / now)
}

/// Returns the highest load per unit of weight; `None` if no instance answers. Each item of
/// `callers` lists the instances that answer the callers of one datacenter. These callers cause a
/// load of 1, which they divide by the shares, and within a group by the weights. If two
/// datacenters send everything to four instances of weight 1, the result is 2 / 4 = 0.5.
fn highest_load<'a>(callers: impl Iterator<Item = &'a [AnsweringInstances]>) -> Option<f64> {
    let mut loads: BTreeMap<(&Datacenter, &Text), (f64, f64)> = BTreeMap::new();
    for groups in callers {
        for group in groups {
            let (load, capacity) =
                loads.entry((&group.datacenter, &group.service)).or_insert((0.0, 0.0));
            *load += group.share_among(groups);
            *capacity = capacity.max(group.capacity());
        }
    }
    let loads = loads.values().map(|(load, capacity)| load / capacity);
    loads.reduce(f64::max)
}

#[cfg(test)]
mod tests;
