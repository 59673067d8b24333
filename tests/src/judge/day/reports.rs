//! Compares what Causeway says with what callers get: the status, the health URL and the forecast of a loss.

use api::rpc::Operation;
use serde_json::Value;

use super::Day;
use crate::judge::{
    DATACENTERS, SETTLING_TIME, TOLERANCE, datacenter_name,
    federation::service_name,
    reference::is_near,
    reported,
    story::{Caller, Selection},
    truth::{Condition, Network},
    verdict::Property,
};

impl Day {
    /// Leaves out the services whose return takes a step between the questions.
    pub(super) fn check_reports(&mut self) {
        let before = self.observe();
        let status = self.federation.explain(0, None);
        let lookups = self.lookups(0..self.services.len());
        let serves = [0, 1, 2].map(|dc| self.federation.serves(dc, &lookups));

        for (service, routing) in self.observe().iter().enumerate() {
            if !is_near(routing, &before[service]) {
                continue;
            }
            for (caller, shares) in
                routing.iter().enumerate().filter(|(_, shares)| **shares != [0.0; DATACENTERS])
            {
                let stated = self.row(&status, service, caller).map(|row| reported(&row["Now"]));
                self.check(
                    Property::Status,
                    service,
                    is_near(&[stated.unwrap_or_default()], &[*shares]),
                    || format!("dc{} gets {shares:.2?}, not {stated:.2?}", caller + 1),
                );
            }

            // The health URL has no parameter for subsets. A drain and a manual return together can close every datacenter.
            let truth = &self.services[service];
            let passes =
                (0..DATACENTERS).any(|dc| !truth.having(dc, Condition::Healthy).is_empty());
            let is_closed = self.drained.is_some() && truth.awaits_operator;
            if passes && !is_closed && truth.story.selection != Selection::Subset {
                self.check(
                    Property::HealthUrl,
                    service,
                    serves.iter().any(|of_dc| of_dc[service]),
                    || format!("all health URLs say 503: {routing:.2?}"),
                );
            }
        }
    }

    /// Switches a datacenter off. Services without a finding must be served, and no worse than the forecast has said.
    pub(super) fn check_loss(&mut self, dc: usize) {
        let before = self.observe();
        let by = (dc + 1) % DATACENTERS;
        let readiness = self
            .federation
            .ask(by, Operation::Readiness { dc: Some(datacenter_name(dc)), findings: None });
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
            let load = |routing| self.services[service].outcome(routing, network).busiest();
            let is_busier =
                !is_pending && load(routing) > load(&predicted).max(1.0) * (1.0 + TOLERANCE);
            if !findings.iter().any(is_no) {
                self.check(Property::Forecast, service, !is_lost && !is_busier, || {
                    format!("the forecast was {predicted:.2?}, and the result is {routing:.2?}")
                });
            }
        }
    }

    /// Returns what a report says about the lookups of a story. A lookup only has a row of its own if it differs from the
    /// lookup without `?passing`, and that lookup only if it differs from the whole service.
    fn row<'a>(&self, report: &'a Value, service: usize, caller: usize) -> Option<&'a Value> {
        let name = service_name(service);
        let of_service = report["Services"].as_array()?.iter().find(|it| it["Service"] == name)?;
        let rows = ["Lookups", "Callers"].into_iter().filter_map(|it| of_service[it].as_array());
        let rows =
            rows.flatten().filter(|row| row["Datacenter"] == datacenter_name(caller).as_str());

        let story = &self.services[service].story;
        let has =
            |row: &Value, text| row["Lookup"].as_str().is_some_and(|lookup| lookup.contains(text));
        let (passing, others): (Vec<&Value>, Vec<&Value>) =
            rows.partition(|row| has(row, "only passing"));
        let own =
            passing.iter().find(|row| has(row, "wanted") == (story.selection != Selection::All));
        own.filter(|_| story.caller == Caller::Passing).or(others.first()).copied()
    }
}
