//! Runs an incident. The stories go on during a drain and a loss; the other incidents follow the steps of their period.

use std::time::Duration;

use api::rpc::{
    Operation,
    drain::{DrainChange, DrainOptions, DrainRequest},
};
use serde_json::Value;

use super::{Day, TICK, TIMERS_TIME};
use crate::judge::{
    DATACENTERS, SETTLING_TIME, SIZE_TIME, datacenter_name,
    federation::{Federation, service_name},
    incident::Incident,
    reference::{Routing, is_near},
    story::Policy,
    truth::Network,
    verdict::{Property, Standard},
};

/// As in a VPN rekey. That is long enough for a datacenter to be marked as lost.
const PAUSE: Duration = Duration::from_millis(2500);

/// The hold-down time and the steps of a return.
const RETURN_TICKS: usize = 6;

impl Day {
    pub(super) fn undergo(&mut self, incident: Incident, period: usize) {
        if !matches!(
            incident,
            Incident::Loss(_) | Incident::Drain(_) | Incident::LossDuringDrain(_)
        ) {
            self.take_steps(period);
        }
        self.services.iter_mut().for_each(|truth| truth.log.push(incident.to_string()));

        match incident {
            Incident::RollingRestart => return self.check_rolling_restart(),
            Incident::Pause(dc) => return self.check_pause(dc),
            Incident::Restart(dc) => self.check_restart(dc),
            Incident::Isolation(dc) => {
                self.federation.set_network(Network::Isolated(dc));
                self.federation.run(SETTLING_TIME);
                self.watch(2);
                self.check_status();
            }
            Incident::Loss(dc) => {
                self.check_loss(dc);
                self.take_steps(period);
            }
            Incident::Drain(dc) => {
                self.drain(dc);
                self.take_steps(period);
                self.check_loss(dc);
            }
            Incident::LossDuringDrain(dc) => {
                self.drain(dc);
                self.check_loss((dc + 1) % DATACENTERS);
                self.take_steps(period);
            }
            Incident::ColdStart(dc) => self.check_cold_start(dc),
            Incident::DeadSource(dc) => self.check_dead_source(dc),
            Incident::Restore(dc) => self.check_restore(dc),
            Incident::Rebuild(dc) => self.check_rebuild(dc),
            Incident::LeaderWithoutWan => self.check_leader_without_wan(),
            Incident::SilentAgent => self.check_silent_agent(),
            Incident::LeaderWithoutQuorum => self.check_leader_without_quorum(),
            Incident::HiddenFaults(dc, seed) => self.check_hidden_faults(dc, seed),
        }
        self.recover();
    }

    /// The other datacenters have seen a failure, so the operators permit the manual returns of intact services.
    fn recover(&mut self) {
        self.federation.set_network(Network::Intact);
        self.federation.run(SETTLING_TIME);
        let now = self.federation.cluster.now();
        for truth in &mut self.services {
            truth.note(now, true);
            truth.log.push("the incident is over".to_owned());
        }

        if let Some(dc) = self.drained.take() {
            self.change_drain(dc, DrainChange::Return { over: Some(Duration::ZERO) });
        }
        self.permit_returns(|truth| truth.story.policy == Policy::Manual && truth.is_intact());
        self.watch(RETURN_TICKS);
    }

    fn check_rolling_restart(&mut self) {
        let before = self.settle();
        for server in Federation::servers(0) {
            self.federation.cluster.crash(*server);
            self.federation.run(TICK);
            self.federation.cluster.start(*server);
            for _ in 0..2 {
                self.federation.run(SETTLING_TIME / 2);
                self.check_unchanged(&before, &[0, 1, 2]);
            }
        }
    }

    fn check_restart(&mut self, dc: usize) {
        let before = self.settle();
        self.federation.set_network(Network::Off(dc));
        self.federation.set_network(Network::Intact);
        self.check_unchanged(&before, &[dc]);
    }

    /// A return would not be complete yet, and no operator permits a manual one.
    fn check_pause(&mut self, dc: usize) {
        let before = self.settle();
        self.federation.set_network(Network::Isolated(dc));
        self.federation.run(PAUSE);
        self.federation.set_network(Network::Intact);
        self.federation.run(SETTLING_TIME);
        self.check_unchanged(&before, &[0, 1, 2]);
    }

    /// Lets all returns end. After that time, a line does not count as flapping either.
    pub(super) fn settle(&mut self) -> Vec<Routing> {
        self.federation.run(TIMERS_TIME);
        self.observe()
    }

    pub(super) fn check_unchanged(&mut self, before: &[Routing], callers: &[usize]) {
        let may_forget = self.federation.cluster.now() + TIMERS_TIME > self.morning + SIZE_TIME;
        for (service, (before, after)) in before.iter().zip(self.observe()).enumerate() {
            if !(may_forget && self.services[service].has_lost_instances()) {
                let is_unchanged = callers.iter().all(|dc| is_near(&[before[*dc]], &[after[*dc]]));
                self.check(Property::NoMemory, service, is_unchanged, || {
                    format!("{before:.2?} has become {after:.2?}")
                });
            }
        }
    }

    /// The operator accepts all lookups that cannot move. The status must then say "drained", and list those lookups.
    fn drain(&mut self, dc: usize) {
        let accepted =
            (0..self.services.len()).map(|service| format!("nowhere:{}", service_name(service)));
        let overrides = ["nowhere", "capacity", "primary"]
            .map(str::to_owned)
            .into_iter()
            .chain(accepted)
            .collect();
        let expires = Some(Duration::from_secs(3600));
        self.change_drain(
            dc,
            DrainChange::Start(DrainOptions { expires, overrides, ..Default::default() }),
        );
        self.drained = Some(dc);
        self.federation.run(SETTLING_TIME);

        let status = self.drain_status(dc, (dc + 2) % DATACENTERS);
        let remaining = status["Remaining"].as_array().map_or(&[][..], Vec::as_slice);
        let is_truncated = status["RemainingCount"] != remaining.len();
        for (service, routing) in self.observe().iter().enumerate() {
            let is_listed =
                is_truncated || remaining.iter().any(|it| it["Service"] == service_name(service));
            let has_left = routing.iter().all(|shares| shares[dc] == 0.0);
            self.check(
                Property::Drained,
                service,
                status["State"] == "drained" && (has_left || is_listed),
                || format!("the drain is {}, and lookups go to {routing:.2?}", status["State"]),
            );
        }
    }

    /// A drain gives way for a service whose other instances have collapsed, until an operator resumes it.
    pub(super) fn check_drained_is_avoided(&mut self, routings: &[Routing]) {
        let Some(drained) = self.drained else { return };
        let network = self.federation.network;
        // The coordinator suspends the drain before the other datacenters learn of that.
        let mut suspended = Vec::new();
        for by in (0..DATACENTERS).filter(|dc| *dc != drained && network.has_callers(*dc)) {
            let status = self.drain_status(drained, by);
            suspended.extend(status["Suspended"].as_array().into_iter().flatten().cloned());
        }

        for (service, routing) in routings.iter().enumerate() {
            let truth = &self.services[service];
            let can_take_over = |dc: usize| {
                dc != drained
                    && network.has_callers(dc)
                    && truth.capacity(dc) > 0.0
                    && !truth.is_damaged(dc)
            };
            let is_suspended = suspended.iter().any(|name| *name == service_name(service));
            if (0..DATACENTERS).any(can_take_over)
                && !is_suspended
                && truth.standard() != Standard::Ordered
            {
                self.check(
                    Property::Drained,
                    service,
                    routing.iter().all(|shares| shares[drained] == 0.0),
                    || format!("lookups go to the drained datacenter: {routing:.2?}"),
                );
            }
        }
    }

    fn drain_status(&mut self, dc: usize, by: usize) -> Value {
        let all = self.federation.ask(by, Operation::DrainStatus);
        let mut all = all.as_array().unwrap().iter();
        all.find(|status| status["Datacenter"] == datacenter_name(dc).as_str()).unwrap().clone()
    }

    fn change_drain(&mut self, dc: usize, change: DrainChange) {
        let request = DrainRequest { dc: datacenter_name(dc), change };
        let answer = self.federation.ask((dc + 1) % DATACENTERS, Operation::Drain(request));
        assert!(answer["Drain"].is_object(), "{answer}");
    }
}
