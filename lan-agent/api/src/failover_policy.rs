//! Failover policy of a server, for services with too few healthy instances.

use std::{collections::BTreeMap, time::Duration};

use serde::{Deserialize, Serialize, Serializer, ser::SerializeMap};
use serde_json::Value;
use topology::Datacenter;

use crate::go_json;

/// Default hold-down time. Longer than the restart of a service or a short failure of a check.
pub const HOLD_DOWN: Duration = Duration::from_secs(30);

/// Default of [`FailoverPolicy::scale_in_delay`]. Longer than a scheduler needs to replace instances.
pub const SCALE_IN_DELAY: Duration = Duration::from_secs(10 * 60);

/// The indexes of answers with failover begin here, far above any index of Raft. So a blocking query notices
/// when a service gets its first policy, or loses its last one.
pub const FAILOVER_INDEX_MIN: u64 = 1 << 40;

/// The highest index of an answer with failover. Clients send an index back as they print it, and Lua prints numbers
/// of more than 14 digits with an exponent.
pub const FAILOVER_INDEX_MAX: u64 = 99_999_999_999_999;

primitives::named_enum! {
    /// When lookups return to a target that has enough healthy instances again.
    #[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize)]
    #[serde(rename_all = "lowercase")]
    pub enum ReturnMode {
        /// After the hold-down time.
        #[default]
        Auto = "auto",
        /// When a person permits it.
        Manual = "manual",
    }
}

primitives::named_enum! {
    /// What happens if a datacenter answers clearly more requests with errors than the others.
    #[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize)]
    #[serde(rename_all = "lowercase")]
    pub enum ErrorResponse {
        #[default]
        Off = "off",
        /// The status says whether lookups would move.
        Report = "report",
        Move = "move",
    }
}

/// From 1 to 100. The default is the part of the instances that must be healthy until lookups return.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
pub struct Percentage(pub u8);

impl Default for Percentage {
    fn default() -> Self {
        Self(80)
    }
}

impl Percentage {
    /// Parses a percentage from `1%` to `100%`.
    pub fn parse(text: &str) -> Option<Self> {
        let percent = text.strip_suffix('%')?.parse().ok();
        percent.filter(|percent| (1..=100).contains(percent)).map(Self)
    }
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct FailoverPolicy {
    /// Number of healthy local instances below which failover starts.
    pub min_healthy: MinHealthy,
    pub to: DatacenterPreference,
    #[serde(flatten)]
    pub mode: FailoverMode,
    /// How long a preferred target must be available before lookups return to it.
    #[serde(serialize_with = "go_json::duration")]
    pub hold_down: Duration,
    pub returns: ReturnMode,
    /// The percentage of its size that a limited target needs for all of its lookups.
    pub return_healthy: Percentage,
    /// How long it takes until all lookups have returned; `None`: as long as `hold_down`.
    #[serde(skip)]
    pub return_over: Option<Duration>,
    /// How long a target must have fewer instances than its size until the size falls.
    #[serde(serialize_with = "go_json::duration")]
    pub scale_in_delay: Duration,
    /// The normal sizes that the operator has declared, as sums of weights. Only set in resolvers.
    #[serde(skip)]
    pub normal_sizes: BTreeMap<Datacenter, u32>,
    pub on_errors: ErrorResponse,
    /// The percentage of the federation's instances that health checks alone may remove from answers.
    /// Only set in the configuration of servers.
    pub max_failing: Option<Percentage>,
}

/// How the targets of a policy divide the lookups.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub enum FailoverMode {
    /// The first target with enough healthy instances answers all lookups.
    #[default]
    InOrder,
    /// Other targets only add as many instances as are missing for `min_healthy`.
    Spill,
    /// The requested instances keep as many lookups as they can take, and the other targets share the rest by their
    /// capacity.
    ByCapacity,
    /// Each datacenter's part of the lookups while all have enough healthy instances. Not empty.
    Weights(BTreeMap<Datacenter, u32>),
}

/// The agent that sends a lookup. If several datacenters share the lookups, it decides which of their
/// instances are in the answer.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct CallingAgent {
    /// A hash of its name.
    #[serde(rename = "s")]
    pub seed: u32,
    /// Whether its clients are load balancers that read the catalog (`http_config.catalog_failover`).
    #[serde(rename = "b", skip_serializing_if = "std::ops::Not::not")]
    pub serves_balancers: bool,
    /// Whether the lookup only refreshes the agent's cache or answers a health URL, so that no application uses its result.
    #[serde(rename = "r", skip_serializing_if = "std::ops::Not::not")]
    pub has_no_caller: bool,
}

/// The datacenters that may answer instead of the local one.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum DatacenterPreference {
    /// At most this many, the nearest first.
    Nearest(usize),
    /// In this order.
    These(Vec<Datacenter>),
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct InstanceCount {
    /// Instances whose own checks and node checks all pass.
    pub healthy: usize,
    /// Instances that lookups return: none of their checks is critical.
    pub available: usize,
    /// Instances with a critical check, on nodes whose own checks are not critical.
    pub failing: usize,
    pub total: usize,
    /// The sum of the weights of the healthy instances.
    pub healthy_weight: u64,
    /// The sum of the weights of the available instances.
    pub available_weight: u64,
    /// The sum of the weights of all instances, if they were healthy.
    pub total_weight: u64,
    /// The highest weight of a healthy instance.
    pub weight_max: u16,
    /// The highest weight of an available instance.
    pub available_weight_max: u16,
    /// The create index of the instance that was registered last.
    pub newest: u64,
    /// Instances that have been critical since their registration.
    pub starting: usize,
    /// The sum of their weights, if they were healthy.
    pub starting_weight: u64,
    /// The unconfirmed instances without a critical check, whether the other numbers include them or not.
    pub unconfirmed: usize,
    /// The highest of their reasons.
    pub unconfirmed_by: Option<crate::catalog::Unconfirmed>,
}

/// Required number of healthy instances.
#[derive(Debug, Clone, Copy, PartialEq, Eq, derive_more::Display)]
pub enum MinHealthy {
    /// At least 1.
    #[display("{_0}")]
    Instances(u32),
    /// Up to 100. The default of 0 is met by any healthy instance.
    #[display("{_0}%")]
    Percent(u8),
}

impl Default for MinHealthy {
    fn default() -> Self {
        MinHealthy::Percent(0)
    }
}

impl FailoverMode {
    /// Combines the three settings that select the mode. Fails if they contradict each other. With `spill`, weights have no
    /// effect.
    pub fn from_settings(
        spill: bool,
        by_capacity: bool,
        weights: BTreeMap<Datacenter, u32>,
    ) -> Result<Self, &'static str> {
        match (spill, by_capacity, weights.is_empty()) {
            (false, false, true) => Ok(Self::InOrder),
            (false, false, false) => Ok(Self::Weights(weights)),
            (true, false, _) => Ok(Self::Spill),
            (false, true, true) => Ok(Self::ByCapacity),
            _ => Err("failover by capacity cannot be combined with spill or weights: remove one"),
        }
    }

    /// Returns whether a target's share shrinks as its instances fail, although it still meets `min_healthy`.
    pub fn is_proportional(&self) -> bool {
        matches!(self, Self::ByCapacity | Self::Weights(_))
    }

    pub fn weights(&self) -> Option<&BTreeMap<Datacenter, u32>> {
        match self {
            Self::Weights(weights) => Some(weights),
            Self::InOrder | Self::Spill | Self::ByCapacity => None,
        }
    }
}

/// Shows the settings as they are written in the configuration.
impl Serialize for FailoverMode {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let mut settings = serializer.serialize_map(None)?;
        settings.serialize_entry("spill", &(*self == Self::Spill))?;
        settings.serialize_entry("by_capacity", &(*self == Self::ByCapacity))?;
        settings.serialize_entry("weights", self.weights().unwrap_or(&BTreeMap::new()))?;
        settings.end()
    }
}

impl FailoverPolicy {
    /// Returns the datacenters that the policy names, some of them more than once.
    pub fn datacenters(&self) -> impl Iterator<Item = &Datacenter> {
        let listed = match &self.to {
            DatacenterPreference::These(listed) => &listed[..],
            DatacenterPreference::Nearest(_) => &[],
        };
        let weighted = self.mode.weights().into_iter().flat_map(BTreeMap::keys);
        listed.iter().chain(weighted).chain(self.normal_sizes.keys())
    }

    /// Returns how long it takes until all lookups have returned.
    pub fn return_over(&self) -> Duration {
        self.return_over.unwrap_or(self.hold_down)
    }

    /// Returns whether targets pass on the lookups that they cannot carry. A number in `min_healthy`, a manual return and
    /// `spill` say exactly when lookups move, so they turn that off.
    pub fn overflows(&self) -> bool {
        matches!(self.min_healthy, MinHealthy::Percent(_))
            && self.returns == ReturnMode::Auto
            && self.mode != FailoverMode::Spill
    }
}

impl Default for FailoverPolicy {
    fn default() -> Self {
        Self {
            min_healthy: MinHealthy::default(),
            to: DatacenterPreference::Nearest(usize::MAX),
            mode: FailoverMode::default(),
            hold_down: HOLD_DOWN,
            returns: ReturnMode::default(),
            return_healthy: Percentage::default(),
            return_over: None,
            scale_in_delay: SCALE_IN_DELAY,
            normal_sizes: BTreeMap::new(),
            on_errors: ErrorResponse::default(),
            max_failing: None,
        }
    }
}

impl InstanceCount {
    /// Returns the number of instances that have started, and are not healthy now.
    pub fn failed(self) -> usize {
        self.total.saturating_sub(self.healthy + self.starting)
    }
}

impl MinHealthy {
    /// Reads a number of at least 1, or a string from `"1%"` to `"100%"`.
    pub fn of(value: &Value) -> Option<Self> {
        if let Value::Number(number) = value {
            let instances = number.as_u64().and_then(|it| u32::try_from(it).ok());
            return instances.filter(|it| *it > 0).map(MinHealthy::Instances);
        }
        Percentage::parse(value.as_str()?).map(|percent| MinHealthy::Percent(percent.0))
    }

    /// Returns how much of the minimum is healthy: 1 or more if the instances are enough. A percentage
    /// refers to the sum of weights `counted`.
    pub fn fulfilment(self, count: InstanceCount, counted: u64) -> f64 {
        let (healthy, required) = match self {
            MinHealthy::Instances(required) => (count.healthy as u64, u64::from(required)),
            MinHealthy::Percent(percent) => {
                (count.healthy_weight * 100, counted * u64::from(percent))
            }
        };
        healthy as f64 / required.max(1) as f64
    }
}

impl Serialize for MinHealthy {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_str(self)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_number_counts_instances_and_a_percentage_counts_weights() {
        let count = InstanceCount {
            healthy: 1,
            total: 3,
            healthy_weight: 4,
            total_weight: 8,
            ..InstanceCount::default()
        };
        let two = MinHealthy::Instances(2);
        let half = MinHealthy::Percent(50);
        assert_eq!([two, half].map(|min| min.fulfilment(count, 8)), [0.5, 1.0]);
        assert_eq!([two, half].map(|min| min.fulfilment(count, 32)), [0.5, 0.25]);
        assert_eq!(half.fulfilment(InstanceCount::default(), 0), 0.0);
        assert_eq!((two.to_string(), half.to_string()), ("2".to_owned(), "50%".to_owned()));
    }
}
