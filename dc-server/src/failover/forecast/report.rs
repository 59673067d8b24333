//! Combines the forecasts of all datacenters: services that would be unavailable, and services that
//! would be overloaded. Pure functions.

use std::collections::BTreeMap;

use api::catalog::Text;
use serde::{Deserialize, Serialize};
use topology::Datacenter;

use super::{Answers, AvailableWeights, DatacenterForecast};
use crate::failover::decision::AnsweringInstances;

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
    /// Datacenters whose servers have no majority without the sites of the lost ones.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub no_majority: Vec<Datacenter>,
    /// Datacenters that the forecast assumes to be lost and that have not answered, although they are not
    /// marked as lost.
    #[serde(skip)]
    pub silent: Vec<Datacenter>,
    /// Datacenters that are marked as lost and have not answered. If they are only disconnected, they still
    /// answer their own callers.
    #[serde(skip)]
    pub disconnected: Vec<Datacenter>,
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
    /// Lookups in use that go to other datacenters than those of the whole service.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub lookups: Vec<CallerReport>,
}

/// The effect on clients in one datacenter.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
#[serde(rename_all = "PascalCase")]
pub struct CallerReport {
    pub datacenter: Datacenter,
    pub outcome: LookupOutcome,
    #[serde(flatten)]
    pub answers: Answers,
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

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub struct UnreachableDatacenter {
    pub datacenter: Datacenter,
    pub reason: String,
}

/// Combines the forecasts of all datacenters into one report for each service. A service counts as overloaded
/// if its busiest instance would get more than `overload` times the load of the busiest one now.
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
        reports.entry(service.to_lowercase()).or_insert_with(|| ServiceReport::new(service));
    }
    for DatacenterForecast { datacenter, services, lookups } in callers {
        for forecast in services.iter().chain(lookups) {
            let name = &forecast.service;
            let answers = forecast.answers.clone();
            let report =
                reports.entry(name.to_lowercase()).or_insert_with(|| ServiceReport::new(name));
            let list =
                if answers.lookup.is_empty() { &mut report.callers } else { &mut report.lookups };
            let outcome = outcome(datacenter, &answers, lost);
            list.push(CallerReport { datacenter: datacenter.clone(), outcome, answers });
        }
    }
    let services = reports.into_values().filter_map(|report| {
        let places = available_weights.get(&report.service);
        let only_in_lost = places.is_some_and(|at| at.keys().all(|dc| lost.contains(dc)));
        report.with_outcome(overload, only_in_lost)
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
        no_majority: Vec::new(),
        silent: Vec::new(),
        disconnected: Vec::new(),
    }
}

impl FailoverReport {
    /// Returns all lookups of all datacenters, with their services.
    pub fn callers(&self) -> impl Iterator<Item = (&Text, &CallerReport)> {
        self.services
            .iter()
            .flat_map(|report| report.all_lookups().map(|caller| (&report.service, caller)))
    }

    /// Returns the datacenters that may have callers, but have not answered.
    pub fn missing(&self) -> impl Iterator<Item = &Datacenter> {
        self.unknown.iter().map(|it| &it.datacenter).chain(&self.silent)
    }
}

impl ServiceReport {
    fn new(service: &Text) -> Self {
        let callers = Vec::new();
        let lookups = Vec::new();
        Self {
            service: service.clone(),
            outcome: LookupOutcome::Lost,
            load: None,
            callers,
            lookups,
        }
    }

    pub fn all_lookups(&self) -> impl Iterator<Item = &CallerReport> {
        self.callers.iter().chain(&self.lookups)
    }

    /// Sets the worst outcome and the load of the service. `only_in_lost` tells that all its instances are in
    /// lost datacenters. Returns `None` for a service that would survive but has no callers in the report.
    fn with_outcome(self, overload: f64, only_in_lost: bool) -> Option<Self> {
        let load = load(&self.callers);
        // A selection that has no instances now says nothing about the service.
        let selections = self.lookups.iter().filter(|it| !it.answers.now.is_empty());
        let worst = self.callers.iter().chain(selections).map(|it| it.outcome).max();
        let outcome = match worst {
            // Lookups that name the lost datacenter would fail.
            None | Some(LookupOutcome::Lost) if only_in_lost => LookupOutcome::Nowhere,
            Some(LookupOutcome::Nowhere) => LookupOutcome::Nowhere,
            _ if load.is_some_and(|load| load > overload) => LookupOutcome::Overloaded,
            worst => worst?,
        };
        Some(Self { outcome, load, ..self })
    }
}

fn outcome(datacenter: &Datacenter, answers: &Answers, lost: &[Datacenter]) -> LookupOutcome {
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

/// Returns the highest load per unit of weight. The callers of each datacenter cause a load of 1, which they
/// divide by the shares, and within a target by the weights. If two datacenters send everything to four
/// instances of weight 1, the result is 2 / 4 = 0.5.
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
