//! One day of a federation: all stories run side by side, and the judge compares real answers with the truth.
//!
//! ```text
//! each tick:    instances change ─▶ callers ask ─▶ checks, count of served requests
//! each period:  a step of each story, over ten ticks ─▶ check of the status; perhaps during or before an incident
//! at the end:   repair ─▶ all lookups must move back
//! ```

mod incidents;
mod moment;
mod recovery;
mod reports;
mod signals;
mod silence;
mod status;
pub mod typos;

use std::time::Duration;

use api::rpc::Operation;

use super::{
    DATACENTERS, SETTLING_TIME, SIZE_TIME,
    federation::{Backup, Federation, Lookup, service_name},
    incident::Incident,
    reference::is_near,
    story::{Policy, Step, Story},
    truth::{Instances, Network, Truth},
    verdict::{Property, Verdict, Violation},
};

/// The interval of health checks. A change also reaches the mirrors in this time, and the leaders act on it.
const TICK: Duration = Duration::from_secs(2);

const TICKS_PER_PERIOD: usize = 10;

/// The ticks of the longest ordinary work.
const WORK_TICKS: usize = 4;

/// Time for the longest hold-down and the steps of a return.
const TIMERS_TIME: Duration = Duration::from_secs(60);

struct Day {
    federation: Federation,
    services: Vec<Truth>,
    /// When the stories began.
    morning: Duration,
    /// Of each datacenter, from the morning.
    backups: Vec<Backup>,
    /// The datacenter whose catalog is that of its backup.
    restored: Option<usize>,
    drained: Option<usize>,
    /// When the last incident has ended.
    recovered: Option<Duration>,
    verdict: Verdict,
}

/// Runs a day that has one period for each entry of `incidents`.
pub fn run(seed: u64, stories: &[Story], incidents: &[Option<Incident>]) -> Verdict {
    let permits_agents = !incidents.iter().flatten().any(|incident| incident.excludes_agents());
    let mut day = Day::new(seed, stories, permits_agents);
    day.begin();
    for (period, incident) in incidents.iter().enumerate() {
        match incident {
            Some(incident) => day.undergo(*incident, period),
            None => day.take_steps(period),
        }
        day.recovered = incident.map(|_| day.federation.cluster.now()).or(day.recovered);
    }
    day.check_repair();
    day.verdict
}

impl Day {
    fn new(seed: u64, stories: &[Story], permits_agents: bool) -> Self {
        let truth = |story: &Story| {
            Truth::new(Story { has_agent: story.has_agent && permits_agents, ..story.clone() })
        };
        Self {
            federation: Federation::start(seed, stories.len()),
            services: stories.iter().map(truth).collect(),
            morning: Duration::ZERO,
            backups: Vec::new(),
            restored: None,
            drained: None,
            recovered: None,
            verdict: Verdict::default(),
        }
    }

    fn deploy(&mut self) {
        for dc in 0..DATACENTERS {
            let stories = self.services.iter().map(|truth| &truth.story).enumerate();
            let policies = stories.flat_map(|(service, story)| story.policy_writes(service, dc));
            self.federation.ask_all(dc, policies.collect());
        }
        self.register();
        self.federation.run(SETTLING_TIME);
    }

    fn begin(&mut self) {
        self.deploy();
        self.observe();

        // The datacenters have got their instances one after the other, so some lookups still move back.
        let are_new = self.services.iter().all(|truth| truth.story.is_new);
        self.federation.run(if are_new { 2 * SETTLING_TIME } else { SIZE_TIME });
        self.morning = self.federation.cluster.now();
        self.backups = (0..DATACENTERS).map(|dc| self.federation.back_up(dc)).collect();
    }

    fn take_steps(&mut self, period: usize) {
        let network = self.federation.network;
        let is_possible = |step: &Step| {
            network == Network::Intact
                || (network.has_callers(step.dc) && !step.action.affects_all_datacenters())
        };
        let take = |truth: &mut Truth| truth.take(truth.story.steps[period].filter(is_possible));
        let phases: Vec<Vec<Instances>> = self.services.iter_mut().map(take).collect();

        for tick in 0..TICKS_PER_PERIOD {
            for (truth, phases) in self.services.iter_mut().zip(&phases) {
                phases.get(tick).into_iter().for_each(|phase| truth.instances.clone_from(phase));
            }
            self.register();
            self.watch(1);
            // A status is expensive, so it is read once while the work is under way, and once afterwards.
            if tick == period % WORK_TICKS || tick + 1 == TICKS_PER_PERIOD {
                self.check_status();
            }
        }
        self.services.iter_mut().for_each(|truth| truth.action = None);
        if network == Network::Intact {
            self.check_reports();
        }
    }

    fn register(&mut self) {
        self.federation.register(self.services.iter().map(|truth| &truth.instances));
    }

    fn check_repair(&mut self) {
        self.check_status();
        self.services.iter_mut().for_each(Truth::repair);
        self.register();
        self.federation.run(TICK);
        // A smaller service can look like a damaged one, for longer than the day lasts.
        self.permit_returns(|truth| truth.story.policy == Policy::Manual || truth.may_look_damaged);
        self.federation.run(TIMERS_TIME);

        for (service, routing) in self.observe().iter().enumerate() {
            let is_back = is_near(routing, &self.services[service].simplest(Network::Intact, None));
            let alerts = self.federation.alerts(service);
            self.check(Property::Return, service, is_back && alerts.is_empty(), || {
                format!("lookups go to {routing:.2?}, with alerts in {alerts:?}")
            });
        }
    }

    fn permit_returns(&mut self, selects: impl Fn(&Truth) -> bool) {
        let mut permits = Vec::new();
        for (service, truth) in
            self.services.iter_mut().enumerate().filter(|(_, truth)| selects(truth))
        {
            truth.awaits_operator = false;
            permits.push(Operation::FailoverReturn { service: service_name(service).into() });
        }
        for dc in 0..DATACENTERS {
            self.federation.ask_all(dc, permits.clone());
        }
    }

    fn lookups(&self, services: impl Iterator<Item = usize>) -> Vec<Lookup> {
        let lookup = |service: usize| {
            let Story { selection, caller, .. } = self.services[service].story;
            Lookup { service, selection, caller }
        };
        services.map(lookup).collect()
    }

    fn check(
        &mut self,
        property: Property,
        service: usize,
        holds: bool,
        text: impl FnOnce() -> String,
    ) {
        self.verdict.checked.insert(property);
        if !holds {
            let lines = self.services[service].describe(text());
            self.verdict.violations.push(Violation { property, service, lines });
        }
    }
}
