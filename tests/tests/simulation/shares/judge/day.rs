//! One day of a federation: all stories run side by side, and the judge compares real answers with the truth.
//!
//! ```text
//! each period:  steps of all stories ─▶ timers run out ─▶ checks ─▶ perhaps an incident of the whole federation
//! at the end:   repair ─▶ checks
//! ```

mod recovery;
mod signals;

use std::time::Duration;

use api::rpc::{
    Operation, RecordWrite,
    drain::{DrainChange, DrainOptions, DrainRequest},
};
use serde_json::Value;

use super::{
    federation::{Backup, Federation, service_name},
    story::{Policy, Selection, Story},
    truth::{Condition, Instance, Instances, Network, PHASES, Routing, Truth},
    verdict::{Property, Totals, Verdict, Violation},
};
use crate::{
    failover::datacenter_name,
    shares::{DATACENTERS, SETTLING_TIME, TOLERANCE, reported},
};

/// Time for a change to reach the mirrors, and the leaders to act on it.
const PHASE_TIME: Duration = Duration::from_millis(1500);

/// Time for the longest hold-down and the steps of a return, twice: one return can make another one possible.
const TIMERS_TIME: Duration = Duration::from_secs(12);

/// A state is harmed if its busiest instance is overloaded, and this much busier than under the simplest rule.
const HARM_FACTOR: f64 = 1.2;

/// What happens to a datacenter as a whole.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Incident {
    /// The servers of dc1 restart one after the other, as in an upgrade.
    RollingRestart,
    Restart(usize),
    Isolation(usize),
    /// The datacenter is switched off after the question whether it can be lost.
    Loss(usize),
    /// The datacenter is drained, and then switched off.
    Drain(usize),
    /// After a power loss, the servers start long before the other machines.
    ColdStart(usize),
    /// The source of all instances dies with them, but the servers keep running.
    DeadSource(usize),
    /// The backup from the morning is restored, while everything runs.
    Restore(usize),
    /// A datacenter with one server loses its machines and its disk. The backup is restored before the machines are back.
    Rebuild(usize),
    /// The leader of dc1 loses its routes to the other datacenters, and all instances in dc2 fail meanwhile.
    LeaderWithoutWan,
    /// The lines of a datacenter pause for a moment.
    Pause(usize),
    /// The datacenter is lost while those that would take over have faults that only callers see, drawn from this seed.
    HiddenFaults(usize, u64),
}

struct Day {
    federation: Federation,
    services: Vec<Truth>,
    /// Of each datacenter, from the morning.
    backups: Vec<Backup>,
    /// The datacenter whose catalog is that of its backup.
    restored: Option<usize>,
    verdict: Verdict,
}

/// Runs a day, with an incident after some of its periods.
pub(super) fn run(seed: u64, stories: &[Story], incidents: &[Option<Incident>]) -> Verdict {
    let federation = Federation::start(seed, stories.len());
    let services = stories.iter().cloned().map(Truth::new).collect();
    let mut day = Day {
        federation,
        services,
        backups: Vec::new(),
        restored: None,
        verdict: Verdict::default(),
    };
    day.begin();
    for (period, incident) in incidents.iter().enumerate() {
        day.take_steps(period);
        let routings = day.check_state();
        if let Some(incident) = incident {
            day.services.iter_mut().for_each(|truth| truth.log.push(incident.to_string()));
            day.undergo(*incident, &routings);
        }
    }
    day.check_repair();
    day.verdict
}

impl Day {
    fn begin(&mut self) {
        let write = |(service, truth): (usize, &Truth)| {
            let entry = truth.story.resolver(&service_name(service)).to_string().into();
            Operation::Write(RecordWrite::ConfigSet { entry, cas: None })
        };
        self.federation.ask_all(0, self.services.iter().enumerate().map(write).collect());
        self.federation.register(self.services.iter().map(|truth| Some(&truth.instances)));
        self.federation.run(SETTLING_TIME);
        self.observe();
        self.federation.run(SETTLING_TIME);
        self.backups = (0..DATACENTERS).map(|dc| self.federation.back_up(dc)).collect();
    }

    /// Ordinary work must also be quiet while it is under way.
    fn take_steps(&mut self, period: usize) {
        let take = |truth: &mut Truth| truth.take(truth.story.steps[period]);
        let phases: Vec<Vec<Instances>> = self.services.iter_mut().map(take).collect();
        for phase in 0..PHASES {
            self.federation.register(phases.iter().map(|of_service| of_service.get(phase)));
            self.federation.run(PHASE_TIME);

            let is_working = |service: &usize| {
                let truth = &self.services[*service];
                truth.is_ordinary && !truth.is_first_deployment && phase < phases[*service].len()
            };
            let working = Vec::from_iter((0..phases.len()).filter(is_working));
            let instances = Vec::from_iter(working.iter().map(|it| phases[*it][phase].clone()));
            for (service, routing) in working.iter().zip(self.routings(&working, &instances)) {
                self.check_quiet(*service, &routing);
            }
        }
        self.federation.run(TIMERS_TIME);
    }

    /// Checks a state in which all timers have run out, and returns where the lookups of each service go.
    fn check_state(&mut self) -> Vec<Routing> {
        let routings = self.observe();
        self.check_health_urls(&routings);
        let status = self.federation.explain(0, None);
        for (service, routing) in routings.iter().enumerate() {
            if self.services[service].is_ordinary {
                self.check_quiet(service, routing);
            } else {
                self.check_load(service, routing, &status);
            }
            for (caller, shares) in routing.iter().enumerate() {
                let stated = self.row(&status, service, caller).map(|row| reported(&row["Now"]));
                let stated = stated.unwrap_or_default();
                if !is_near(&[stated], &[*shares]) && shares.iter().any(|share| *share > 0.0) {
                    let text = format!("dc{} gets {shares:.2?}, not {stated:.2?}", caller + 1);
                    self.report(Property::True, service, text);
                }
            }
        }
        routings
    }

    fn check_quiet(&mut self, service: usize, routing: &Routing) {
        let truth = &self.services[service];
        let simplest = truth.simplest(Network::Intact);
        if !truth.story.policy.asks_for_moves() && !is_near(routing, &simplest) {
            self.report(Property::Quiet, service, format!("lookups have moved: {routing:.2?}"));
        }
        if let Some(dc) = self.federation.alerts(service).first() {
            self.report(Property::Quiet, service, format!("the alert fires in dc{}", dc + 1));
        }
    }

    fn check_load(&mut self, service: usize, routing: &Routing, status: &Value) {
        let truth = &self.services[service];
        let network = self.federation.network;
        let outcome = truth.outcome(routing, network);
        let simplest = truth.outcome(&truth.simplest(network), network);
        let mut rows = (0..DATACENTERS).filter_map(|caller| self.row(status, service, caller));
        let is_ordered = truth.story.policy.has_orders()
            && rows.any(|row| row["Overload"].is_object() && row["Overload"]["Avoided"] != true);
        let is_harmed = outcome.busiest > (HARM_FACTOR * simplest.busiest).max(1.0) && !is_ordered;

        let totals = Totals {
            states: 1.0,
            harmed: f64::from(is_harmed),
            served: outcome.served,
            served_by_simplest: simplest.served,
            served_by_best: truth.outcome(&truth.best(network), network).served,
        };
        self.verdict.statistics.add(truth.story.policy, totals);
        if is_harmed {
            let factor = outcome.busiest / simplest.busiest;
            let text = format!("{routing:.2?} is {factor:.1} times as busy as the simplest rule");
            self.report(Property::NoHarm, service, text);
        }
    }

    /// The health URL has no parameter for subsets.
    fn check_health_urls(&mut self, routings: &[Routing]) {
        let has_instances = |service: &usize| routings[*service].as_flattened().contains(&1.0);
        let lookups = self.lookups((0..routings.len()).filter(has_instances));
        let lookups = Vec::from_iter(lookups.into_iter().filter(|it| it.1 != Selection::Subset));
        let serves =
            Vec::from_iter((0..DATACENTERS).map(|dc| self.federation.serves(dc, &lookups)));
        for (at, (service, _)) in lookups.iter().enumerate() {
            if !serves.iter().any(|of_datacenter| of_datacenter[at]) {
                let text = format!("all health URLs say 503: {:.2?}", routings[*service]);
                self.report(Property::NoDeadEnd, *service, text);
            }
        }
    }

    fn undergo(&mut self, incident: Incident, before: &[Routing]) {
        match incident {
            Incident::RollingRestart => {
                for server in Federation::servers(0) {
                    self.federation.cluster.crash(*server);
                    self.federation.run(PHASE_TIME);
                    self.federation.cluster.start(*server);
                    self.federation.run(SETTLING_TIME);
                    self.check_unchanged(before, &[0, 1, 2]);
                }
                return;
            }
            Incident::Restart(dc) => {
                self.federation.set_network(Network::Off(dc));
                self.federation.set_network(Network::Intact);
                self.federation.run(TIMERS_TIME);
                self.check_unchanged(before, &[dc]);
            }
            Incident::Isolation(dc) => {
                self.federation.set_network(Network::Isolated(dc));
                self.federation.run(SETTLING_TIME);
                self.observe();
            }
            Incident::Loss(dc) => self.check_loss(dc),
            Incident::Drain(dc) => self.check_drain(dc),
            Incident::ColdStart(dc) => self.check_cold_start(dc),
            Incident::DeadSource(dc) => self.check_dead_source(dc),
            Incident::Restore(dc) => self.check_restore(dc),
            Incident::Rebuild(dc) => self.check_rebuild(dc),
            Incident::LeaderWithoutWan => self.check_leader_without_wan(),
            Incident::Pause(dc) => return self.check_pause(dc),
            Incident::HiddenFaults(dc, seed) => self.check_hidden_faults(dc, seed),
        }

        // The other datacenters have seen a failure, so their operators permit the manual returns.
        self.federation.set_network(Network::Intact);
        self.federation.run(SETTLING_TIME);
        if let Incident::Drain(dc) = incident {
            self.change_drain(dc, DrainChange::Return { over: Some(Duration::ZERO) });
        }
        self.permit_returns(|truth| truth.is_ordinary);
        self.federation.run(TIMERS_TIME);
    }

    fn check_unchanged(&mut self, before: &[Routing], callers: &[usize]) {
        for (service, (before, after)) in before.iter().zip(self.observe()).enumerate() {
            if callers.iter().any(|dc| !is_near(&[before[*dc]], &[after[*dc]])) {
                let text = format!("{before:.2?} has become {after:.2?}");
                self.report(Property::NoMemory, service, text);
            }
        }
    }

    /// Switches a datacenter off. Services without a finding must be served, and no worse than the forecast has said.
    fn check_loss(&mut self, dc: usize) {
        let before = self.observe();
        let by = (dc + 1) % DATACENTERS;
        let readiness =
            self.federation.ask(by, Operation::Readiness { dc: Some(datacenter_name(dc)) });
        let forecast = self.federation.explain(by, Some(dc));
        let network = Network::Off(dc);
        self.federation.set_network(network);
        self.federation.run(SETTLING_TIME);

        for (service, routing) in self.observe().iter().enumerate() {
            let findings = readiness[0]["Findings"].as_array().unwrap();
            let is_no =
                |it: &Value| it["Subject"] == service_name(service) && it["Answer"] != "yes";
            let rows = [0, 1, 2].map(|caller| self.row(&forecast, service, caller));
            // A return that is pending may go on meanwhile.
            let is_pending = rows.iter().flatten().any(|row| row["PendingReturn"].is_object());
            let was_served = |caller: usize| before[service][caller] != [0.0; DATACENTERS];
            let has_lost =
                |caller: usize| was_served(caller) && routing[caller] == [0.0; DATACENTERS];
            let is_lost = (0..DATACENTERS).any(|caller| caller != dc && has_lost(caller));

            let predicted = rows.map(|row| row.map(|it| reported(&it["Then"])).unwrap_or_default());
            let load = |routing| self.services[service].outcome(routing, network).busiest;
            let is_busier =
                !is_pending && load(routing) > load(&predicted).max(1.0) * (1.0 + TOLERANCE);
            if !findings.iter().any(is_no) && (is_lost || is_busier) {
                let text =
                    format!("the forecast was {predicted:.2?}, and the result is {routing:.2?}");
                self.report(Property::True, service, text);
            }
        }
    }

    /// A service that the status does not list must not be answered by the drained datacenter.
    fn check_drain(&mut self, dc: usize) {
        let overrides = ["nowhere", "capacity", "primary"].map(str::to_owned).to_vec();
        let expires = Some(Duration::from_secs(3600));
        self.change_drain(
            dc,
            DrainChange::Start(DrainOptions { expires, overrides, ..Default::default() }),
        );
        self.federation.run(TIMERS_TIME);

        let status = self.federation.ask((dc + 1) % DATACENTERS, Operation::DrainStatus);
        let status = status.as_array().unwrap().iter().find(|it| it["Share"] == 100).unwrap();
        let remaining = status["Remaining"].as_array().map_or(&[][..], Vec::as_slice);
        let is_complete = status["RemainingCount"].as_u64().unwrap_or(0) == remaining.len() as u64;
        for (service, routing) in self.observe().iter().enumerate() {
            let is_listed = remaining.iter().any(|it| it["Service"] == service_name(service));
            if is_complete && !is_listed && routing.iter().any(|shares| shares[dc] > 0.0) {
                self.report(Property::True, service, format!("drained, but {routing:.2?}"));
            }
        }
        self.check_loss(dc);
    }

    fn check_repair(&mut self) {
        self.services.iter_mut().for_each(Truth::repair);
        self.federation.register(self.services.iter().map(|truth| Some(&truth.instances)));
        self.federation.run(PHASE_TIME);
        self.permit_returns(|_| true);
        self.federation.run(2 * TIMERS_TIME);

        for (service, routing) in self.observe().iter().enumerate() {
            let truth = &self.services[service];
            // These policies take a smaller service for a damaged one, for longer than the day lasts.
            let is_proportional =
                matches!(truth.story.policy, Policy::ByCapacity | Policy::Weights);
            let is_back = truth.story.policy == Policy::Weights
                || (is_proportional && truth.has_scaled_in)
                || is_near(routing, &truth.simplest(Network::Intact));
            let alerts = self.federation.alerts(service);
            if !is_back || !alerts.is_empty() {
                let text = format!("lookups go to {routing:.2?}, with alerts in {alerts:?}");
                self.report(Property::NoDeadEnd, service, text);
            }
        }
    }

    fn change_drain(&mut self, dc: usize, change: DrainChange) {
        let request = DrainRequest { dc: datacenter_name(dc), change };
        let answer = self.federation.ask((dc + 1) % DATACENTERS, Operation::Drain(request));
        assert!(answer["Drain"].is_object(), "{answer}");
    }

    fn permit_returns(&mut self, selects: impl Fn(&Truth) -> bool) {
        let is_selected = |service: &usize| {
            let truth = &self.services[*service];
            truth.story.policy == Policy::Manual && selects(truth)
        };
        let permit = |service| Operation::FailoverReturn { service: service_name(service).into() };
        let permits = Vec::from_iter((0..self.services.len()).filter(is_selected).map(permit));
        for dc in 0..DATACENTERS {
            self.federation.ask_all(dc, permits.clone());
        }
    }

    /// Returns where the lookups of all services go now.
    fn observe(&mut self) -> Vec<Routing> {
        let instances = Vec::from_iter(self.services.iter().map(|truth| truth.instances.clone()));
        self.routings(&Vec::from_iter(0..instances.len()), &instances)
    }

    /// Follows the weights in real answers. Checks that callers get only instances that work, and at least one if they
    /// can reach any. Without any, they must get the last known instances, which may still run. `instances` has the true instances of each of the `services`.
    fn routings(&mut self, services: &[usize], instances: &[Instances]) -> Vec<Routing> {
        let network = self.federation.network;
        let lookups = self.lookups(services.iter().copied());
        let mut routings = vec![Routing::default(); services.len()];
        for caller in (0..DATACENTERS).filter(|dc| network.has_callers(*dc)) {
            for (at, answer) in self.federation.look_up(caller, &lookups).iter().enumerate() {
                let usable = |number: &usize| {
                    let instance = instances[at].get(number)?;
                    let works = instance.is_wanted && instance.condition == Condition::Healthy;
                    (works && network.reaches(caller, instance.dc)).then_some(instance.dc)
                };
                let sum: f64 = answer.iter().map(|row| row.weight).sum();
                for row in answer {
                    usable(&row.number)
                        .iter()
                        .for_each(|dc| routings[at][caller][*dc] += row.weight / sum);
                }

                let is_possible = instances[at].keys().any(|number| usable(number).is_some());
                let working: f64 = routings[at][caller].iter().sum();
                let may_run = |it: &Instance| {
                    it.is_wanted
                        && it.condition == Condition::Healthy
                        && self.restored != Some(it.dc)
                };
                let has_no_last_resort = answer.is_empty() && instances[at].values().any(may_run);
                let must_work = is_possible || (network == Network::Intact && !answer.is_empty());
                if has_no_last_resort || (must_work && working < 1.0 - 1e-6) {
                    let text = format!(
                        "{working:.2} of the requests of dc{} reach an instance",
                        caller + 1
                    );
                    self.report(Property::NoDeadEnd, services[at], text);
                }
            }
        }
        routings
    }

    fn lookups(&self, services: impl Iterator<Item = usize>) -> Vec<(usize, Selection)> {
        services.map(|service| (service, self.services[service].story.selection)).collect()
    }

    /// Returns what a report says about the lookups of a story. A tag or a subset only has a row of its own if it differs
    /// from the whole service.
    fn row<'a>(&self, report: &'a Value, service: usize, caller: usize) -> Option<&'a Value> {
        let name = service_name(service);
        let of_service = report["Services"].as_array()?.iter().find(|it| it["Service"] == name)?;
        let rows = ["Lookups", "Callers"].into_iter().filter_map(|it| of_service[it].as_array());
        rows.flatten().find(|row| row["Datacenter"] == datacenter_name(caller).as_str())
    }

    fn report(&mut self, property: Property, service: usize, text: String) {
        let truth = &self.services[service];
        let lines = [vec![truth.story.to_string()], truth.log.clone(), vec![text]].concat();
        self.verdict.violations.push(Violation { property, service, lines });
    }
}

impl std::fmt::Display for Incident {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Self::RollingRestart => write!(f, "the servers of dc1 restart in turn"),
            Self::Restart(dc) => write!(f, "all servers of dc{} restart", dc + 1),
            Self::Isolation(dc) => write!(f, "dc{} is isolated for a while", dc + 1),
            Self::Loss(dc) => write!(f, "dc{} is switched off for a while", dc + 1),
            Self::Drain(dc) => write!(f, "dc{} is drained, and switched off for a while", dc + 1),
            Self::ColdStart(dc) => {
                write!(f, "dc{} loses power, and its servers start first", dc + 1)
            }
            Self::DeadSource(dc) => write!(f, "the source in dc{} dies with its instances", dc + 1),
            Self::Restore(dc) => write!(f, "the backup of dc{} is restored", dc + 1),
            Self::Rebuild(dc) => write!(f, "dc{} is rebuilt from its backup", dc + 1),
            Self::LeaderWithoutWan => write!(f, "dc2 fails while the leader of dc1 has no WAN"),
            Self::Pause(dc) => write!(f, "the lines of dc{} pause", dc + 1),
            Self::HiddenFaults(dc, _) => {
                write!(f, "dc{} is switched off beside hidden faults", dc + 1)
            }
        }
    }
}

fn is_near(one: &[[f64; DATACENTERS]], other: &[[f64; DATACENTERS]]) -> bool {
    let mut pairs = one.as_flattened().iter().zip(other.as_flattened());
    pairs.all(|(one, other)| (one - other).abs() <= TOLERANCE)
}
