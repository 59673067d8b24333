//! What the judge has found in a day: violations of the properties, and statistics.

use std::{
    collections::{BTreeMap, BTreeSet},
    fmt,
};

use super::story::Policy;

/// Where the demand is in proportion to the sizes, this part of the time may be harmed. Crashes can look like scaling in,
/// and each datacenter only estimates where the callers of the others go.
const HARMED_MAX: f64 = 0.015;

/// On average, a policy may serve this much less than the simplest rule. That allows for the size of the sample.
const UNSERVED_MAX: f64 = 0.01;

/// With `by_capacity`, this much less may be served than with the best possible distribution.
const BELOW_BEST_MAX: f64 = 0.02;

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Property {
    /// Ordinary work raises no alert, and moves no lookups unless the policy asks for that.
    Quiet,
    /// Callers get only instances that they accept, one of them if there is any, and else the last known instances.
    NoDeadEnd,
    /// While all instances are healthy again, a small datacenter is not left overloaded.
    Relief,
    /// The first instances that are back are not overloaded while the other datacenters could carry their lookups.
    GentleReturn,
    /// A drain becomes "drained", and its datacenter gets no lookups while another one is intact.
    Drained,
    /// All lookups move back after the repair.
    Return,
    /// The status says what callers get.
    Status,
    /// `causeway status` warns of every fault that has lasted for a minute, and names its service or datacenter.
    FaultShown,
    /// `causeway status` calls every service down whose callers get nothing, and names no caller that does not exist.
    DownShown,
    /// `causeway status` does not warn of ordinary work.
    NoFalseWarning,
    /// A service without a finding survives the loss of a datacenter as the forecast has said.
    Forecast,
    /// A health URL says 200 if instances pass, and never for dead instances.
    HealthUrl,
    /// Restarts of servers and short pauses change no share.
    NoMemory,
    /// A service has a finding exactly if blocked paths, errors or hanging instances would fail its callers. This is about the
    /// services of an incident instead of a story.
    Signals,
}

#[derive(Debug, Clone)]
pub struct Violation {
    pub property: Property,
    pub service: usize,
    /// What has happened to the service, and in the last line what is wrong.
    pub lines: Vec<String>,
}

/// Sums over moments of the day. Each moment adds the part of a service's requests that is served.
#[derive(Debug, Clone, Copy, Default)]
pub struct Totals {
    pub moments: f64,
    /// The moments in which an instance is overloaded, and clearly busier than under the simplest rule.
    pub harmed: f64,
    pub served: f64,
    pub served_by_simplest: f64,
    pub served_by_best: f64,
}

/// What Causeway can be held to in a moment.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Standard {
    KnownDemand,
    UnknownDemand,
    /// An order of an operator keeps lookups away from healthy instances.
    Ordered,
}

#[derive(Debug, Default)]
pub struct Statistics {
    totals: BTreeMap<(Policy, Standard), Totals>,
    /// The number of harmed moments of each story.
    harms: BTreeMap<(Policy, String), usize>,
    /// The number of moments with only ordinary work, and the sum of the parts of the lookups that had moved in them.
    routine: BTreeMap<Policy, (f64, f64)>,
    /// The moments of periods in which instances flap, under the policies with a hold-down time and without orders.
    pub flapping: Totals,
}

#[derive(Debug, Default)]
pub struct Verdict {
    pub violations: Vec<Violation>,
    pub statistics: Statistics,
    pub(super) checked: BTreeSet<Property>,
}

impl Verdict {
    /// Returns the first violation of each property.
    pub fn examples(&self) -> Vec<&Violation> {
        let mut first = BTreeMap::new();
        for violation in &self.violations {
            first.entry(violation.property).or_insert(violation);
        }
        first.into_values().collect()
    }

    /// Returns the properties whose situation has never occurred.
    pub fn never_checked(&self) -> Vec<Property> {
        use Property::{
            DownShown, Drained, FaultShown, Forecast, GentleReturn, HealthUrl, NoDeadEnd,
            NoFalseWarning, NoMemory, Quiet, Relief, Return, Signals, Status,
        };
        let all = [
            Quiet,
            NoDeadEnd,
            Relief,
            GentleReturn,
            Drained,
            Return,
            Status,
            FaultShown,
            DownShown,
            NoFalseWarning,
            Forecast,
            HealthUrl,
            NoMemory,
            Signals,
        ];
        all.into_iter().filter(|property| !self.checked.contains(property)).collect()
    }
}

impl Totals {
    pub(super) fn add(&mut self, more: Self) {
        self.moments += more.moments;
        self.harmed += more.harmed;
        self.served += more.served;
        self.served_by_simplest += more.served_by_simplest;
        self.served_by_best += more.served_by_best;
    }
}

impl Statistics {
    pub(super) fn add(&mut self, policy: Policy, standard: Standard, more: Totals) {
        self.totals.entry((policy, standard)).or_default().add(more);
    }

    pub(super) fn add_harm(&mut self, policy: Policy, story: String) {
        *self.harms.entry((policy, story)).or_default() += 1;
    }

    pub(super) fn add_routine(&mut self, policy: Policy, moved: f64) {
        let sums = self.routine.entry(policy).or_default();
        *sums = (sums.0 + 1.0, sums.1 + moved);
    }

    pub fn merge(&mut self, other: &Self) {
        for (policy, (moments, moved)) in &other.routine {
            let sums = self.routine.entry(*policy).or_default();
            *sums = (sums.0 + moments, sums.1 + moved);
        }
        for ((policy, standard), totals) in &other.totals {
            self.add(*policy, *standard, *totals);
        }
        self.harms.extend(other.harms.clone());
        self.flapping.add(other.flapping);
    }

    /// Judges each policy by itself.
    pub fn missed_limits(&self) -> Vec<String> {
        let mut missed = Vec::new();
        for policy in Policy::ALL {
            let known = self.sum(policy, Standard::KnownDemand);
            let unordered = self.sum(policy, Standard::UnknownDemand);
            let unserved = unordered.served_by_simplest - unordered.served;
            let below_best = known.served_by_best - known.served;
            let harms = self.harms.iter().filter(|((of, _), _)| *of == policy);
            let longest = harms.max_by_key(|(_, moments)| **moments).map(|((_, story), _)| story);
            let harm = format!("does harm too often, as here: {}", longest.map_or("", |it| it));
            let limits = [
                (known.moments > 0.0 && unordered.moments > known.moments, "was not judged"),
                (known.harmed <= HARMED_MAX * known.moments, &harm),
                (
                    unserved <= UNSERVED_MAX * unordered.moments,
                    "serves less than the simplest rule",
                ),
                (
                    policy != Policy::ByCapacity || below_best <= BELOW_BEST_MAX * known.moments,
                    "serves much less than the best distribution",
                ),
            ];
            let unmet = limits.into_iter().filter(|(is_met, _)| !is_met);
            missed.extend(unmet.map(|(_, text)| format!("{policy:?} {text}")));
        }
        missed
    }

    /// Returns the sum for all standards up to `last`.
    fn sum(&self, policy: Policy, last: Standard) -> Totals {
        let mut sum = Totals::default();
        self.totals
            .range((policy, Standard::KnownDemand)..=(policy, last))
            .for_each(|(_, totals)| sum.add(*totals));
        sum
    }
}

impl fmt::Display for Statistics {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for policy in Policy::ALL {
            let known = self.sum(policy, Standard::KnownDemand);
            let harmed = 100.0 * known.harmed / known.moments;
            let (moments, moved) = self.routine.get(&policy).copied().unwrap_or_default();
            let routine = 100.0 * moved / moments;
            writeln!(
                f,
                "{policy:?}: {}; harmed {harmed:.1} % of the time; ordinary work moved {routine:.3} %",
                self.sum(policy, Standard::Ordered)
            )?;
        }
        writeln!(f, "Flapping: {}", self.flapping)
    }
}

impl fmt::Display for Totals {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let [served, simplest, best] = [self.served, self.served_by_simplest, self.served_by_best]
            .map(|sum| 100.0 * sum / self.moments);
        write!(f, "served {served:.1} % (simplest {simplest:.1} %, best {best:.1} %)")
    }
}

impl fmt::Display for Violation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:?}: {}", self.property, self.lines.join("\n  "))
    }
}
