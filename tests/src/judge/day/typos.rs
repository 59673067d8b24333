//! A day on which policies have typing errors, and one datacenter has no callers.
//!
//! Causeway cannot serve these callers well, so only the status is judged.

use findings::Summary;

use super::{Day, TICK, status::down};
use crate::judge::{
    DATACENTERS, SETTLING_TIME, datacenter_name,
    federation::service_name,
    story::Story,
    verdict::{Property, Verdict},
};

pub fn run(seed: u64, stories: &[Story], without_callers: usize) -> Verdict {
    let mut day = Day::new(seed, stories, false);
    let callers = || (0..DATACENTERS).filter(|dc| *dc != without_callers);
    day.deploy();
    day.federation.run(2 * SETTLING_TIME);
    day.unserved(callers());

    for period in 0..stories[0].steps.len() {
        for truth in &mut day.services {
            let last_phase = truth.take(truth.story.steps[period]).pop();
            last_phase.into_iter().for_each(|instances| truth.instances = instances);
        }
        day.register();
        day.federation.run(TICK);

        let unserved = day.unserved(callers());
        let summary = day.federation.status(period % DATACENTERS);
        day.check_down_is_shown(&summary, &unserved);
        day.check_nothing_is_invented(&summary, &unserved, without_callers);
        day.check_typos_are_shown(&summary);
    }
    day.verdict
}

impl Day {
    fn check_nothing_is_invented(
        &mut self,
        summary: &Summary,
        unserved: &[(usize, usize)],
        without_callers: usize,
    ) {
        let name = datacenter_name(without_callers);
        let is_invented = summary.problems.iter().any(|finding| {
            finding.callers.iter().any(|caller| caller == name.as_str())
                || finding.traffic.iter().any(|line| line.contains(&format!(" from {name} ")))
        });
        self.check_summary(
            Property::DownShown,
            !is_invented,
            &format!("{name} has no callers"),
            summary,
        );

        for service in 0..self.services.len() {
            let is_down = unserved.iter().any(|(other, _)| *other == service);
            let holds = is_down || down(summary, service).next().is_none();
            self.check(Property::DownShown, service, holds, || {
                "all callers are served, but it is called down".to_owned()
            });
        }
    }

    fn check_typos_are_shown(&mut self, summary: &Summary) {
        for service in 0..self.services.len() {
            let mut findings =
                summary.problems.iter().filter(|finding| finding.code == "unknown-datacenter");
            let is_shown =
                findings.any(|finding| finding.services.contains(&service_name(service)));
            let has_typo = self.services[service].story.misspelled.is_some();
            self.check(Property::FaultShown, service, is_shown == has_typo, || {
                format!("typing error: {has_typo}, named by the status: {is_shown}")
            });
        }
    }
}
