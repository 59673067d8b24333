//! Generated stories: a service, and what happens to it during a day.
//!
//! A step says what someone does or what breaks, not how many instances that leaves. So a story still makes sense
//! without some of its steps, and can be shrunk.

use std::fmt;

use api::{
    failover_policy::HOLD_DOWN,
    rpc::{Operation, RecordWrite},
};
use rand::{RngExt, rngs::SmallRng, seq::IndexedRandom};
use serde_json::{Value, json};
use uuid::Uuid;

use super::{DATACENTERS, datacenter_name, federation::service_name};

/// Of the policy [`Policy::Weights`].
pub(super) const WEIGHTS: [u32; DATACENTERS] = [70, 30, 0];

/// Of the policies [`Policy::AtLeastThree`] and [`Policy::Spill`].
pub(super) const MIN_HEALTHY: usize = 3;

/// Equal datacenters, one without instances, and small standbys.
const SIZES: [[usize; DATACENTERS]; 6] =
    [[10, 10, 10], [10, 10, 0], [10, 2, 0], [12, 6, 3], [3, 3, 3], [4, 20, 1]];

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Policy {
    Plain,
    Half,
    ByCapacity,
    Manual,
    AtLeastThree,
    Spill,
    Weights,
    /// The callers execute a prepared query, which ignores the policy.
    Query,
}

/// How the callers ask. Only the first kind rejects instances that warn.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Caller {
    /// HTTP with `?passing`.
    Passing,
    Dns,
    Query,
}

/// Which instances the callers ask for. With a tag or a subset, the service also has other instances.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Selection {
    All,
    Tag,
    Subset,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Action {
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
    /// All instances crash three times, each time soon after their checks have passed again.
    Flap,
    /// All instances are deregistered while passing, and then only one starts.
    StopCleanly,
    /// Checks warn, but their instances work.
    Warn,
    WarnAll,
    /// The instances that the callers do not ask for fail.
    OthersFail,
    Recover,
}

#[derive(Debug, Clone, Copy)]
pub struct Step {
    pub action: Action,
    pub dc: usize,
    /// How many of the eligible instances are affected, from 0 (one) to 1 (all).
    pub part: f64,
}

#[derive(Debug, Clone)]
pub struct Story {
    pub policy: Policy,
    pub selection: Selection,
    pub caller: Caller,
    /// Whether a real agent registers the instances of dc1.
    pub has_agent: bool,
    /// The datacenter whose name has a typing error in the policy.
    pub misspelled: Option<usize>,
    /// Whether the story begins right after the first deployment, which saves the simulation of ten idle minutes.
    pub is_new: bool,
    pub sizes: [usize; DATACENTERS],
    /// The capacities of the instances repeat this pattern. Their weights are in proportion.
    pub capacities: [u16; 3],
    /// By how much the demand of each datacenter differs from what its size suggests; `None` if it is in proportion.
    pub demand_factors: Option<[f64; DATACENTERS]>,
    /// How busy the instances normally are.
    pub utilization: f64,
    /// What happens in each period of the day.
    pub steps: Vec<Option<Step>>,
}

impl Policy {
    pub(super) const ALL: [Self; 8] = [
        Self::Plain,
        Self::Half,
        Self::ByCapacity,
        Self::Manual,
        Self::AtLeastThree,
        Self::Spill,
        Self::Weights,
        Self::Query,
    ];

    /// Returns whether the operator asks for lookups to move although nothing has failed.
    pub(super) fn asks_for_moves(self) -> bool {
        !matches!(self, Self::Plain | Self::Half | Self::Manual | Self::Query)
    }

    /// Returns whether Causeway chooses how many lookups move back to a few instances.
    pub(super) fn is_cautious(self) -> bool {
        !matches!(self, Self::Query | Self::Weights)
    }

    fn settings(self) -> Value {
        match self {
            Self::Plain | Self::Query => json!({}),
            Self::Half => json!({ "MinHealthy": "50%" }),
            Self::ByCapacity => json!({ "ByCapacity": true }),
            Self::Manual => json!({ "Return": "manual" }),
            Self::AtLeastThree => json!({ "MinHealthy": MIN_HEALTHY }),
            Self::Spill => json!({ "MinHealthy": MIN_HEALTHY, "Spill": true }),
            Self::Weights => json!({ "Weights": { "dc1": WEIGHTS[0], "dc2": WEIGHTS[1] } }),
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

    const FAILURES: [Self; 13] = [
        Self::Fail,
        Self::Fail,
        Self::Fail,
        Self::FailAll,
        Self::FailAndDeregister,
        Self::Vanish,
        Self::RestartAll,
        Self::Flap,
        Self::StopCleanly,
        Self::Warn,
        Self::WarnAll,
        Self::OthersFail,
        Self::ScaleToZero,
    ];

    /// Returns whether this is work that leaves each datacenter a healthy instance.
    pub(super) fn is_ordinary(self) -> bool {
        Self::ORDINARY.contains(&self)
    }

    pub(super) fn affects_all_datacenters(self) -> bool {
        matches!(self, Self::LowerWeights | Self::Retire)
    }
}

impl Story {
    /// Returns a story under the policy that only lists datacenters, with equal instances.
    pub fn plain(sizes: [usize; DATACENTERS], steps: Vec<Option<Step>>) -> Self {
        Self {
            policy: Policy::Plain,
            selection: Selection::All,
            caller: Caller::Passing,
            has_agent: false,
            misspelled: None,
            is_new: true,
            sizes,
            capacities: [1; 3],
            demand_factors: None,
            utilization: 0.45,
            steps,
        }
    }

    /// Every third story only has ordinary work.
    pub fn generate(number: usize, periods: usize, rng: &mut SmallRng) -> Self {
        let is_ordinary = number.is_multiple_of(3);
        let policy = Policy::ALL[number % Policy::ALL.len()];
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
        let (selection, caller) = match *selections.choose(rng).unwrap() {
            _ if policy == Policy::Query => (Selection::All, Caller::Query),
            Selection::Subset => (Selection::Subset, Caller::Passing),
            selection => (selection, *[Caller::Passing, Caller::Dns].choose(rng).unwrap()),
        };
        let is_proportional = number / Policy::ALL.len() % 4 != 1;
        Self {
            policy,
            selection,
            caller,
            has_agent: rng.random_bool(0.1),
            misspelled: None,
            is_new: false,
            sizes: *SIZES.choose(rng).unwrap(),
            capacities: *[[1, 1, 1], [1, 1, 1], [1, 2, 3]].choose(rng).unwrap(),
            demand_factors: (!is_proportional)
                .then(|| [0; DATACENTERS].map(|_| *[0.0, 0.5, 1.0, 1.5].choose(rng).unwrap())),
            utilization: rng.random_range(0.35..0.5),
            steps,
        }
    }

    /// Returns what the operator writes in a datacenter. Only dc1, the primary, gets the resolver.
    pub(super) fn policy_writes(&self, service: usize, dc: usize) -> Vec<Operation> {
        let name = service_name(service);
        let mut writes = Vec::new();
        if dc == 0 {
            let entry = self.resolver(&name).to_string().into();
            writes.push(RecordWrite::ConfigSet { entry, cas: None });
        }
        if self.policy == Policy::Query {
            let lookup = json!({ "Service": name, "Failover": { "Datacenters": self.listed() } });
            let query = json!({ "Name": name, "Service": lookup }).to_string().into();
            let id = Uuid::from_u128(1 + service as u128).to_string().into();
            writes.push(RecordWrite::QuerySet { id, query, new: true });
        }
        writes.into_iter().map(Operation::Write).collect()
    }

    /// Returns the names of the datacenters as the operator has written them.
    fn listed(&self) -> Vec<String> {
        let typo = |dc| if self.misspelled == Some(dc) { "x" } else { "" };
        (0..DATACENTERS).map(|dc| format!("{}{}", datacenter_name(dc), typo(dc))).collect()
    }

    fn resolver(&self, service: &str) -> Value {
        let mut failover = self.policy.settings();
        failover["Datacenters"] = json!(self.listed());
        failover["HoldDown"] = format!("{}s", HOLD_DOWN.as_secs() / 5).into();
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
        let Self { policy, selection, caller, sizes, capacities, .. } = self;
        write!(f, "policy {}, lookups {selection:?} by {caller:?}, ", policy.settings())?;
        write!(f, "instances {sizes:?} with capacities {capacities:?}")?;
        if self.has_agent {
            write!(f, ", with an agent in dc1")?;
        }
        self.demand_factors.iter().try_for_each(|factors| write!(f, ", demand times {factors:?}"))
    }
}
