//! Holds `causeway status` to the truth: it warns of every lasting fault, and of no ordinary work.

use std::time::Duration;

use findings::{Finding, State, Summary};

use super::{Day, TIMERS_TIME};
use crate::judge::{
    DATACENTERS, datacenter_name,
    federation::{Answered, service_name},
    truth::{Condition, Network},
    verdict::{Property, Violation},
};

/// A fault that has lasted this long must show.
const SHOWN_WITHIN: Duration = Duration::from_secs(60);

impl Day {
    /// Reads the status in a datacenter without an incident. Call it only when the present network has settled.
    pub(super) fn check_status(&mut self) {
        let network = self.federation.network;
        let reader = (0..DATACENTERS).find(|dc| network.reaches(*dc, (dc + 1) % DATACENTERS));
        let reader = reader.expect("two datacenters reach each other");
        let now = self.federation.cluster.now();
        let callers =
            (0..DATACENTERS).filter(|dc| network.has_callers(*dc) && network.reaches(reader, *dc));
        let unserved = self.unserved(callers);
        let summary = self.federation.status(reader);

        self.check_down_is_shown(&summary, &unserved);
        self.check_datacenters(&summary, now);
        for service in 0..self.services.len() {
            self.check_fault_is_shown(&summary, service, reader, now);
            self.check_work_is_quiet(&summary, service, now);
        }
    }

    /// Returns the services whose callers get no address that they can reach, each with the datacenter of these callers.
    pub(super) fn unserved(&mut self, callers: impl Iterator<Item = usize>) -> Vec<(usize, usize)> {
        let network = self.federation.network;
        let lookups = self.lookups(0..self.services.len());
        let mut unserved = Vec::new();
        for caller in callers {
            for (service, answer) in self.federation.look_up(caller, &lookups).iter().enumerate() {
                let is_lost = |row: &Answered| {
                    let instance = self.services[service].instances.get(&row.number);
                    matches!(network, Network::Off(dc) | Network::Isolated(dc) if instance.is_some_and(|it| it.dc == dc))
                };
                unserved.extend(answer.iter().all(is_lost).then_some((service, caller)));
            }
        }
        unserved
    }

    pub(super) fn check_down_is_shown(&mut self, summary: &Summary, unserved: &[(usize, usize)]) {
        for &(service, caller) in unserved {
            // Servers forget a deregistered service when they restart.
            let is_registered = self.services[service].instances.values().any(|it| it.is_wanted);
            let has_restarted =
                self.recovered.is_some() || self.federation.network != Network::Intact;
            let mut callers = down(summary, service).flat_map(|finding| &finding.callers);
            let is_shown = callers.any(|name| name == datacenter_name(caller).as_str());
            self.check(
                Property::DownShown,
                service,
                is_shown || (!is_registered && has_restarted),
                || {
                    format!(
                        "callers in dc{} get nothing, but the status says {:?}",
                        caller + 1,
                        summary.headline
                    )
                },
            );
        }
    }

    /// Records a violation that concerns no story.
    pub(super) fn check_summary(
        &mut self,
        property: Property,
        holds: bool,
        fault: &str,
        summary: &Summary,
    ) {
        self.verdict.checked.insert(property);
        if !holds {
            let titles = Vec::from_iter(summary.problems.iter().map(|problem| &problem.title));
            let text = format!("the status says {titles:?}, and lacks {:?}", summary.missing);
            let lines = vec![fault.to_owned(), text];
            self.verdict.violations.push(Violation { property, service: 0, lines });
        }
    }

    fn check_datacenters(&mut self, summary: &Summary, now: Duration) {
        match self.federation.network {
            Network::Off(dc) | Network::Isolated(dc) => {
                let lost = format!("{} is lost", datacenter_name(dc));
                let is_shown = summary.problems.iter().any(|problem| problem.title == lost);
                self.check_summary(Property::FaultShown, is_shown, &lost, summary);
            }
            Network::Intact => {
                if self.recovered.is_none_or(|time| now >= time + TIMERS_TIME)
                    && self.drained.is_none()
                {
                    let is_quiet = summary.missing.is_empty()
                        && summary.problems.iter().all(|problem| !problem.services.is_empty());
                    self.check_summary(
                        Property::NoFalseWarning,
                        is_quiet,
                        "all servers run",
                        summary,
                    );
                }
            }
            // These faults show in the services.
            Network::Starting(_) | Network::SourceOff(_) => {}
        }
    }

    fn check_fault_is_shown(
        &mut self,
        summary: &Summary,
        service: usize,
        reader: usize,
        now: Duration,
    ) {
        let network = self.federation.network;
        let truth = &self.services[service];
        let has_fault = |dc: &usize| {
            let is_lasting = truth.failed[*dc].is_some_and(|time| now >= time + SHOWN_WITHIN);
            let is_dead = network == Network::SourceOff(*dc)
                && !truth.having(*dc, Condition::Healthy).is_empty();
            // A drain permits stopping the instances.
            is_dead || (is_lasting && network.reaches(reader, *dc) && self.drained != Some(*dc))
        };
        if let Some(dc) = (0..DATACENTERS).find(has_fault) {
            let is_shown = warnings(summary, service).next().is_some();
            self.check(Property::FaultShown, service, is_shown, || {
                format!("the status does not warn of the instances in dc{}", dc + 1)
            });
        }
    }

    fn check_work_is_quiet(&mut self, summary: &Summary, service: usize, now: Duration) {
        let truth = &self.services[service];
        let has_incident = self.federation.network != Network::Intact || self.drained.is_some();
        let is_over = |time: Option<Duration>| time.is_none_or(|time| now >= time + TIMERS_TIME);
        let is_settled = is_over(truth.disturbed) && is_over(self.recovered);
        // Nobody can tell a dead machine that stays registered from one that has crashed.
        if has_incident || !is_settled || truth.has_dead_machines || truth.may_look_damaged {
            return;
        }

        // Weights and minimums that the operator has chosen can really overload a small datacenter.
        let may_overload = truth.story.policy.asks_for_moves();
        let warning = warnings(summary, service)
            .find(|problem| !(may_overload && problem.code == "overload"));
        self.check(Property::NoFalseWarning, service, warning.is_none(), || {
            format!("the status warns: {:?}", warning.map(|problem| &problem.title))
        });
    }
}

pub(super) fn down(summary: &Summary, service: usize) -> impl Iterator<Item = &Finding> {
    warnings(summary, service).filter(|finding| finding.code == Finding::SERVICE_DOWN)
}

/// Returns the problems of a service that make `causeway status` fail.
pub(super) fn warnings(summary: &Summary, service: usize) -> impl Iterator<Item = &Finding> {
    let name = service_name(service);
    summary.problems.iter().filter(move |problem| {
        [State::Warning, State::Critical].contains(&problem.state)
            && problem.services.contains(&name)
    })
}
