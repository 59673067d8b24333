//! Watches the instances that receive the lookups of a drained datacenter.
//!
//! The number of healthy receivers is compared with an expected number: the highest that was
//! healthy since the last request of an operator, but no more than are registered now. So
//! deployments and scaling are no failure, and an operator who resumes a drain accepts the present
//! number. A leader that takes over the steps of a drain starts with the present number, too.
//!
//! A shortage is a *collapse* if the callers' own estimate finds that the drain overloads the receivers, and more than
//! half of their normal size is missing.

use std::collections::{BTreeSet, HashMap};

use answers::forecast::{Answers, FailoverReport, Reason};
use api::{catalog::fold, failover_policy::InstanceCount};
use foldhash::fast::RandomState;
use state::catalog::FoldedKey;
use topology::{Datacenter, drain::DatacenterDrain};

use crate::failover::facts::subject::is_internal_service;

/// A drain pauses, and a practice fails, if less than this percentage of a service's expected
/// receiving instances is healthy.
const SHORTAGE_PERCENT: usize = 80;

#[derive(Debug, Default)]
pub struct ReceiverWatch {
    /// The datacenters that receive the lookups of each service, or have done so.
    receivers: HashMap<FoldedKey, BTreeSet<Datacenter>, RandomState>,
    expected: HashMap<(FoldedKey, Datacenter), Expected, RandomState>,
    /// The services whose receivers have collapsed according to the last forecast.
    collapsed: BTreeSet<FoldedKey>,
}

/// How many instances of a service in a datacenter should be healthy.
#[derive(Debug, Clone, Copy, Default)]
struct Expected {
    /// The highest healthy number since the last reset.
    highest: usize,
    /// The value of `highest`, capped at the number of registered instances.
    registered: usize,
}

/// A service whose receiving instances have begun to fail.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Shortage {
    /// The name of the service, in lower case.
    pub service: String,
    pub text: String,
    /// Whether the lookups are better off in the drained datacenter.
    pub is_collapse: bool,
}

impl ReceiverWatch {
    /// Adds the datacenters that receive the drain's lookups according to `report`, the forecast for the loss
    /// of the drained datacenter. Call it with each new forecast: `update` only watches receivers added here.
    pub fn add_receivers(&mut self, drain: &DatacenterDrain, report: &FailoverReport) {
        self.collapsed.clear();
        for (service, caller) in report.callers() {
            if has_collapsed(&caller.answers, &drain.datacenter) {
                self.collapsed.insert(fold(service));
            }

            let moved =
                caller.answers.drained.iter().filter(|drained| drained.reason == Reason::Drained);
            for group in moved.flat_map(|drained| &drained.instances) {
                if drain.selects(service) && !is_internal_service(service) {
                    let receivers = self.receivers.entry(fold(&group.service)).or_default();
                    receivers.insert(group.datacenter.clone());
                }
            }
        }
    }

    /// Updates the expected numbers with the present `counts`, and returns the services whose
    /// receivers fall short, sorted by name. With 10 expected instances, 7 healthy ones are a
    /// shortage.
    pub fn update<'a>(
        &mut self,
        drained: &Datacenter,
        counts: impl Iterator<Item = (&'a FoldedKey, &'a Datacenter, InstanceCount)>,
    ) -> Vec<Shortage> {
        let before = std::mem::take(&mut self.expected);
        self.expected.reserve(before.len());

        let mut sums: HashMap<&FoldedKey, (usize, usize), RandomState> = HashMap::default();
        for (service, dc, count) in counts {
            let key = (service.clone(), dc.clone());
            let known = before.get(&key).copied().unwrap_or_default();
            let highest = known.highest.max(count.healthy);
            let registered = known.registered.max(count.healthy).min(count.total);
            self.expected.insert(key, Expected { highest, registered });

            let (healthy_sum, expected_sum) = sums.entry(service).or_default();
            if dc != drained
                && self.receivers.get(service).is_some_and(|receivers| receivers.contains(dc))
            {
                *healthy_sum += count.healthy;
                // Deregistered instances only count as missing after a collapse, which is judged by the normal size.
                *expected_sum +=
                    if self.collapsed.contains(service) { highest } else { registered };
            }
        }

        let shortage = |(service, (healthy, expected)): (&FoldedKey, (usize, usize))| {
            (healthy * 100 < expected * SHORTAGE_PERCENT).then(|| Shortage {
                service: service.to_string(),
                // The text is in the past tense because it stays in the status after the instances have recovered.
                text: format!("{service}: the passing instances that take over fell to {healthy} of {expected}"),
                is_collapse: self.collapsed.contains(service),
            })
        };
        let mut shortages = Vec::from_iter(sums.into_iter().filter_map(shortage));
        shortages.sort_unstable_by(|one, other| one.service.cmp(&other.service));
        shortages
    }

    /// Forgets the expected numbers, so that the next update takes the present ones as normal.
    pub fn reset(&mut self) {
        self.expected.clear();
    }
}

fn has_collapsed(answers: &Answers, drained: &Datacenter) -> bool {
    let Some(overload) = answers.overload.as_ref().filter(|overload| !overload.avoided) else {
        return false;
    };
    let mut receivers = answers.sizes.iter().filter(|size| size.datacenter == overload.datacenter);
    answers.has_left(drained) && receivers.any(|size| 2 * size.healthy < size.normal)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::failover::{
        fixture::{TestFederation, dc},
        reports::forecast::{Services, forecast},
    };

    /// dc2 is drained, dc1 takes over, and dc3 is large. Returns whether each shortage is a collapse.
    fn update(watch: &mut ReceiverWatch, healthy: usize, total: usize) -> Vec<bool> {
        let web = FoldedKey::from("web");
        let dcs = ["dc1", "dc2", "dc3"].map(|it| it.parse().unwrap());
        watch.receivers.insert(web.clone(), BTreeSet::from([Datacenter::clone(&dcs[0])]));
        let counts = [(healthy, total), (10, 10), (100, 100)]
            .map(|(healthy, total)| InstanceCount { healthy, total, ..InstanceCount::default() });
        let counts = dcs.iter().zip(counts).map(|(dc, count)| (&web, dc, count));
        watch.update(&dcs[1], counts).iter().map(|it| it.is_collapse).collect()
    }

    #[test]
    fn failures_of_the_receivers_count_until_an_operator_accepts_them() {
        let mut watch = ReceiverWatch::default();
        assert!(update(&mut watch, 10, 10).is_empty());
        assert_eq!(update(&mut watch, 7, 10), [false]);
        watch.collapsed.insert("web".into());
        assert_eq!(update(&mut watch, 1, 10), [true]);
        watch.reset();
        assert!(update(&mut watch, 1, 10).is_empty());
    }

    #[test]
    fn receivers_have_collapsed_if_most_are_missing_and_the_drained_datacenter_is_better_off() {
        let collapses = |receiving: usize, drained: usize| {
            let mut federation = TestFederation::new(2);
            federation.policy.as_mut().unwrap().normal_sizes = [(dc(1), 10), (dc(2), 10)].into();
            federation.register(1, "web", "a", receiving, 0);
            federation.register(2, "web", "a", drained, 0);
            let view = federation.views()[1].assume_drained(&[dc(2)]);
            has_collapsed(
                &forecast(&view, Services::All, &[], &[]).unwrap().services[0].answers,
                &dc(2),
            )
        };
        assert_eq!([collapses(4, 10), collapses(6, 10), collapses(4, 1)], [true, false, false]);
    }

    #[test]
    fn deployments_and_scaling_are_no_shortage() {
        let mut watch = ReceiverWatch::default();
        for (healthy, total) in [(4, 4), (4, 8), (8, 8), (4, 4), (1, 1)] {
            assert_eq!(update(&mut watch, healthy, total), [false; 0], "{healthy} of {total}");
        }
    }
}
