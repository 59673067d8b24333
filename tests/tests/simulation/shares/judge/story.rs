//! Generated stories: a service, and what happens to it during a day.
//!
//! A step says what someone does or what breaks, not how many instances that leaves. So a story still makes sense
//! without some of its steps, and can be shrunk.

use std::fmt;

use rand::{RngExt, rngs::SmallRng, seq::IndexedRandom};
use serde_json::{Value, json};

use crate::{failover::datacenter_name, shares::DATACENTERS};

/// Equal datacenters, one without instances, and small standbys.
const SIZES: [[usize; DATACENTERS]; 6] =
    [[10, 10, 10], [10, 10, 0], [10, 2, 0], [12, 6, 3], [3, 3, 3], [4, 20, 1]];

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Policy {
    Plain,
    Half,
    ByCapacity,
    Manual,
    AtLeastThree,
    Spill,
    Weights,
}

/// Which instances the callers ask for. With a tag or a subset, the service also has other instances.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Selection {
    All,
    Tag,
    Subset,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Action {
    /// In a datacenter without instances, this is a first deployment.
    ScaleOut,
    ScaleIn,
    RollingDeployment,
    BlueGreenDeployment,
    /// The old machines stay registered as failed.
    ReplaceMachines,
    LowerWeights,
    ScaleToZero,
    Retire,
    Fail,
    FailAll,
    FailAndDeregister,
    /// A scheduler deregisters crashed instances before a check notices the crash.
    Vanish,
    /// All instances fail for a moment, as in a careless release.
    RestartAll,
    /// The instances that the callers do not ask for fail.
    OthersFail,
    Recover,
}

#[derive(Debug, Clone, Copy)]
pub(super) struct Step {
    pub(super) action: Action,
    pub(super) dc: usize,
    /// How many of the eligible instances are affected, from 0 (one) to 1 (all).
    pub(super) part: f64,
}

#[derive(Debug, Clone)]
pub(super) struct Story {
    pub(super) policy: Policy,
    pub(super) selection: Selection,
    pub(super) sizes: [usize; DATACENTERS],
    /// The capacities of the instances repeat this pattern. Their weights are in proportion.
    pub(super) capacities: [u16; 3],
    /// A datacenter whose callers send no requests.
    pub(super) standby: Option<usize>,
    /// How busy the instances normally are.
    pub(super) utilization: f64,
    /// What happens in each period of the day.
    pub(super) steps: Vec<Option<Step>>,
}

impl Policy {
    /// Those that leave the most to Causeway come twice.
    const MIX: [Self; 10] = [
        Self::Plain,
        Self::Half,
        Self::ByCapacity,
        Self::Manual,
        Self::AtLeastThree,
        Self::Spill,
        Self::Weights,
        Self::Plain,
        Self::Half,
        Self::ByCapacity,
    ];

    /// Returns whether the operator asks for lookups to move although nothing has failed.
    pub(super) fn asks_for_moves(self) -> bool {
        !matches!(self, Self::Plain | Self::Half | Self::Manual)
    }

    /// Returns whether the operator gives orders that may overload instances.
    pub(super) fn has_orders(self) -> bool {
        !matches!(self, Self::Plain | Self::Half | Self::ByCapacity)
    }

    fn settings(self) -> Value {
        match self {
            Self::Plain => json!({}),
            Self::Half => json!({ "MinHealthy": "50%" }),
            Self::ByCapacity => json!({ "ByCapacity": true }),
            Self::Manual => json!({ "Return": "manual" }),
            Self::AtLeastThree => json!({ "MinHealthy": 3 }),
            Self::Spill => json!({ "MinHealthy": 3, "Spill": true }),
            Self::Weights => json!({ "Weights": { "dc1": 70, "dc2": 30 } }),
        }
    }
}

impl Action {
    const ORDINARY: [Self; 6] = [
        Self::ScaleOut,
        Self::ScaleIn,
        Self::RollingDeployment,
        Self::BlueGreenDeployment,
        Self::ReplaceMachines,
        Self::LowerWeights,
    ];

    const FAILURES: [Self; 9] = [
        Self::Fail,
        Self::Fail,
        Self::Fail,
        Self::FailAll,
        Self::FailAndDeregister,
        Self::Vanish,
        Self::RestartAll,
        Self::OthersFail,
        Self::ScaleToZero,
    ];

    /// Returns whether this is work that leaves each datacenter a healthy instance.
    pub(super) fn is_ordinary(self) -> bool {
        Self::ORDINARY.contains(&self)
    }
}

impl Story {
    /// Every third story only has ordinary work.
    pub(super) fn generate(number: usize, periods: usize, rng: &mut SmallRng) -> Self {
        let is_ordinary = number.is_multiple_of(3);
        let policy = Policy::MIX[number % Policy::MIX.len()];
        let mut damaged = [false; DATACENTERS];
        let mut step = |period: usize| {
            let dc = rng.random_range(0..DATACENTERS);
            let action = if period + 1 == periods && rng.random_bool(0.1) {
                Action::Retire
            } else if is_ordinary || rng.random_bool(0.2) {
                *Action::ORDINARY.choose(rng).unwrap()
            } else if damaged[dc] && rng.random_bool(0.6) {
                Action::Recover
            } else if policy == Policy::Manual && rng.random() {
                Action::RestartAll
            } else {
                damaged[dc] = true;
                *Action::FAILURES.choose(rng).unwrap()
            };
            Some(Step { action, dc, part: rng.random() })
        };
        let steps = (0..periods).map(&mut step).collect();

        let selections = [Selection::All, Selection::All, Selection::Tag, Selection::Subset];
        Self {
            policy,
            selection: *selections.choose(rng).unwrap(),
            sizes: *SIZES.choose(rng).unwrap(),
            capacities: *[[1, 1, 1], [1, 1, 1], [1, 2, 3]].choose(rng).unwrap(),
            standby: rng.random_bool(0.25).then(|| rng.random_range(1..DATACENTERS)),
            utilization: rng.random_range(0.35..0.5),
            steps,
        }
    }

    pub(super) fn resolver(&self, service: &str) -> Value {
        let mut failover = self.policy.settings();
        failover["Datacenters"] = json!(Vec::from_iter((0..DATACENTERS).map(datacenter_name)));
        failover["HoldDown"] = "500ms".into();
        failover["ReturnOver"] = "1s".into();
        json!({
            "Kind": "service-resolver",
            "Name": service,
            "Subsets": { "wanted": { "Filter": "wanted in Service.Tags" } },
            "Failover": { "*": failover },
        })
    }

    pub(super) fn len(&self) -> usize {
        self.steps.iter().flatten().count()
    }

    /// Returns all stories that lack one or several consecutive steps.
    pub(super) fn shorter(&self) -> Vec<Self> {
        let used = Vec::from_iter((0..self.steps.len()).filter(|at| self.steps[*at].is_some()));
        let mut stories = Vec::new();
        for (skipped, first) in used.iter().enumerate() {
            for last in &used[skipped..] {
                let mut story = self.clone();
                story.steps[*first..=*last].fill(None);
                stories.push(story);
            }
        }
        stories
    }
}

/// Describes the service, without the steps.
impl fmt::Display for Story {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { policy, selection, sizes, capacities, .. } = self;
        write!(f, "policy {}, lookups {selection:?}, ", policy.settings())?;
        write!(f, "instances {sizes:?} with capacities {capacities:?}")?;
        self.standby.iter().try_for_each(|dc| write!(f, ", dc{} is idle", dc + 1))
    }
}
