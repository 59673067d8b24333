//! What the judge checks in every tick, also while lookups are moving.

use std::time::Duration;

use super::{Day, TICK, TIMERS_TIME};
use crate::judge::{
    DATACENTERS,
    federation::Answered,
    reference::{Routing, is_near},
    story::{Action, Policy},
    truth::{Instance, Network},
    verdict::{Property, Standard, Totals},
};

/// An overloaded instance is harmed if it is this much busier than it had to be.
const HARM_FACTOR: f64 = 1.2;

/// A higher load is an overload. Answers have rounded weights, so a load that is meant to be 1 can be slightly higher.
const LOAD_MAX: f64 = 1.01;

/// Instances that stay away for longer may as well have been scaled in.
const RESTART_TIME: Duration = Duration::from_secs(9 * 60);

impl Day {
    /// Lets ticks pass, and judges each of them.
    pub(super) fn watch(&mut self, ticks: usize) {
        for _ in 0..ticks {
            self.federation.run(TICK);
            let now = self.federation.cluster.now();
            let has_incident = self.federation.network != Network::Intact || self.drained.is_some();
            self.services.iter_mut().for_each(|truth| truth.note(now, has_incident));

            let routings = self.observe();
            for (service, routing) in routings.iter().enumerate() {
                self.check_quiet(service, routing, now);
                self.score(service, routing);
                self.check_gentle_return(service, routing, now);
            }
            self.check_drained_is_avoided(&routings);
        }
    }

    /// Returns where the lookups of all services go now, by the weights in real answers.
    pub(super) fn observe(&mut self) -> Vec<Routing> {
        let network = self.federation.network;
        let lookups = self.lookups(0..self.services.len());
        let mut routings = vec![Routing::default(); lookups.len()];
        for caller in (0..DATACENTERS).filter(|dc| network.has_callers(*dc)) {
            for (service, answer) in self.federation.look_up(caller, &lookups).iter().enumerate() {
                routings[service][caller] = self.follow(service, caller, answer);
            }
        }
        routings
    }

    /// Returns the part of a caller's requests that reaches an acceptable instance in each datacenter. If the caller can reach
    /// none, it must get the last known instances, which may still run.
    fn follow(&mut self, service: usize, caller: usize, answer: &[Answered]) -> [f64; DATACENTERS] {
        let network = self.federation.network;
        let truth = &self.services[service];
        let is_usable =
            |instance: &&Instance| truth.accepts(instance) && network.reaches(caller, instance.dc);

        let sum: f64 = answer.iter().map(|row| row.weight).sum();
        let mut shares = [0.0; DATACENTERS];
        for row in answer {
            if let Some(instance) = truth.instances.get(&row.number).filter(is_usable) {
                shares[instance.dc] += row.weight / sum;
            }
        }

        let reached: f64 = shares.iter().sum();
        let may_run =
            |instance: &Instance| truth.accepts(instance) && self.restored != Some(instance.dc);
        let lacks_last_resort = answer.is_empty() && truth.instances.values().any(may_run);
        let must_reach = truth.instances.values().any(|instance| is_usable(&instance))
            || (network == Network::Intact && !answer.is_empty());
        let holds = !lacks_last_resort && (!must_reach || reached > 1.0 - 1e-6);
        self.check(Property::NoDeadEnd, service, holds, || {
            format!(
                "{reached:.2} of the requests of dc{} reach an instance ({} in the answer)",
                caller + 1,
                answer.len()
            )
        });
        shares
    }

    fn check_quiet(&mut self, service: usize, routing: &Routing, now: Duration) {
        let truth = &self.services[service];
        let is_over = |time: Option<Duration>| time.is_none_or(|time| now >= time + TIMERS_TIME);
        if !is_over(truth.disturbed) {
            return;
        }

        let usual = truth.simplest(Network::Intact, None);
        if is_over(truth.first_deployed) {
            let moved = truth.moved(routing, &usual);
            self.verdict.statistics.add_routine(truth.story.policy, moved);
        }

        let may_move = truth.story.policy.asks_for_moves()
            || truth.may_look_damaged
            || !is_over(truth.first_deployed);
        let stays = may_move || is_near(routing, &usual);
        let alerts = self.federation.alerts(service);
        let is_silent = alerts.is_empty() || truth.may_look_damaged;
        self.check(Property::Quiet, service, stays && is_silent, || {
            format!("lookups go to {routing:.2?}, with alerts in {alerts:?}")
        });
    }

    fn score(&mut self, service: usize, routing: &Routing) {
        let network = self.federation.network;
        let truth = &self.services[service];
        let outcome = truth.outcome(routing, network);
        let simplest = truth.outcome(&truth.simplest(network, self.drained), network);
        let is_harmed = outcome.busiest() > (HARM_FACTOR * simplest.busiest()).max(LOAD_MAX);
        let totals = Totals {
            moments: 1.0,
            harmed: f64::from(is_harmed),
            served: outcome.served,
            served_by_simplest: simplest.served,
            served_by_best: truth.outcome(&truth.best(network, self.drained), network).served,
        };

        let policy = truth.story.policy;
        let standard = truth.standard();
        self.verdict.statistics.add(policy, standard, totals);
        if is_harmed && standard == Standard::KnownDemand {
            let story = truth.describe(format!("the loads are {:.2?}", outcome.loads));
            self.verdict.statistics.add_harm(policy, story.join("; "));
        }
        if truth.action == Some(Action::Flap)
            && standard != Standard::Ordered
            && policy != Policy::Query
        {
            self.verdict.statistics.flapping.add(totals);
        }

        let is_repaired =
            (0..DATACENTERS).all(|dc| !truth.is_damaged(dc)) && !truth.may_look_damaged;
        if is_repaired && standard == Standard::KnownDemand && network == Network::Intact {
            let limit = HARM_FACTOR * simplest.busiest().max(DATACENTERS as f64 / 2.0);
            self.check(Property::Relief, service, outcome.busiest() <= limit, || {
                format!("{routing:.2?} causes the loads {:.1?}", outcome.loads)
            });
        }
    }

    /// The simplest rule fails here, too. So do prepared queries, which follow it.
    fn check_gentle_return(&mut self, service: usize, routing: &Routing, now: Duration) {
        let network = self.federation.network;
        let truth = &self.services[service];
        let is_restarting = |dc: &usize| {
            truth.emptied[*dc].is_some_and(|time| now < time + RESTART_TIME)
                && truth.capacity(*dc) > 0.0
        };
        let Some(dc) = (0..DATACENTERS).find(is_restarting) else { return };

        let without = truth.outcome(&truth.simplest(network, Some(dc)), network);
        let others_suffice =
            without.loads[dc] == 0.0 && without.busiest() <= 1.0 && self.drained.is_none();
        if others_suffice
            && truth.standard() == Standard::KnownDemand
            && truth.story.policy.is_cautious()
        {
            let load = truth.outcome(routing, network).loads[dc];
            self.check(
                Property::GentleReturn,
                service,
                load <= HARM_FACTOR * DATACENTERS as f64 / 2.0,
                || format!("{routing:.2?} gives dc{} a load of {load:.1}", dc + 1),
            );
        }
    }
}
