//! What the judge has found in a day: violations of the properties, and statistics.

use std::{collections::BTreeMap, fmt};

use super::story::Policy;

/// Causeway can only estimate the demand, so this part of the states may be harmed.
const HARMED_MAX: f64 = 0.015;

/// With `by_capacity`, this much less may be served than with the best possible distribution.
const UNSERVED_MAX: f64 = 0.02;

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Property {
    Quiet,
    NoDeadEnd,
    True,
    NoMemory,
    /// About the services of an incident instead of a story.
    Signals,
    /// A statistic: single violations are permitted.
    NoHarm,
}

#[derive(Debug, Clone)]
pub(super) struct Violation {
    pub(super) property: Property,
    pub(super) service: usize,
    /// What has happened to the service, and in the last line what is wrong.
    pub(super) lines: Vec<String>,
}

/// Sums over the states after failures.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct Totals {
    pub(super) states: f64,
    pub(super) harmed: f64,
    pub(super) served: f64,
    pub(super) served_by_simplest: f64,
    pub(super) served_by_best: f64,
}

/// The totals of each policy.
#[derive(Debug, Default)]
pub(super) struct Statistics(BTreeMap<Policy, Totals>);

#[derive(Debug, Default)]
pub(super) struct Verdict {
    pub(super) violations: Vec<Violation>,
    pub(super) statistics: Statistics,
}

impl Verdict {
    /// Returns the first violation of each property.
    pub(super) fn examples(&self) -> Vec<&Violation> {
        let mut first = BTreeMap::new();
        for violation in &self.violations {
            first.entry(violation.property).or_insert(violation);
        }
        first.into_values().collect()
    }
}

impl Statistics {
    pub(super) fn add(&mut self, policy: Policy, more: Totals) {
        let totals = self.0.entry(policy).or_default();
        totals.states += more.states;
        totals.harmed += more.harmed;
        totals.served += more.served;
        totals.served_by_simplest += more.served_by_simplest;
        totals.served_by_best += more.served_by_best;
    }

    pub(super) fn merge(&mut self, other: &Self) {
        for (policy, totals) in &other.0 {
            self.add(*policy, *totals);
        }
    }

    pub(super) fn is_harmless(&self) -> bool {
        let sum = |of: fn(&Totals) -> f64| self.0.values().map(of).sum::<f64>();
        sum(|it| it.harmed) <= HARMED_MAX * sum(|it| it.states)
    }

    pub(super) fn is_useful(&self) -> bool {
        let totals = self.0[&Policy::ByCapacity];
        totals.served_by_best - totals.served <= UNSERVED_MAX * totals.states
    }
}

impl fmt::Display for Statistics {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for (policy, totals) in &self.0 {
            let Totals { states, harmed, served, served_by_simplest, served_by_best } = totals;
            let percent = |sum: &f64| format!("{:.1} %", 100.0 * sum / states);
            writeln!(
                f,
                "{policy:?}: harmed {harmed} of {states} states; served {} (simplest {}, best {})",
                percent(served),
                percent(served_by_simplest),
                percent(served_by_best)
            )?;
        }
        Ok(())
    }
}
