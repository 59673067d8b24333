//! Selects and weighs the instances of one target while several targets share the lookups of a service.
//!
//! A subset is a priority sample (Duffield, Lund and Thorup 2007). Each instance has the priority `weight / u`,
//! where `u` is a hash of the instance and the calling agent, from 0 to 1. The highest priorities are
//! selected, and each selected instance counts with its weight or the next priority, whichever is higher.
//! So all servers select the same instances for an agent, a smaller subset is a part of a larger one, and all
//! agents together use the instances by their weights.

use api::catalog::WeightScale;
use primitives::hash::rank;

use super::{PlacedInstance, is_passing};

/// The part of a target's instances that is in an answer.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Default)]
pub struct InstancePortion {
    /// The number of instances, and the seed of the calling agent; `None` for all instances.
    pub subset: Option<(usize, u32)>,
    /// `None` leaves the weights as they are registered.
    pub weights: Option<PortionWeights>,
    pub checks: CheckRule,
    /// Whether nodes are shown as `NODE.DATACENTER`, because another datacenter has the same names.
    pub qualifies_nodes: bool,
}

/// How the status of their checks selects instances.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Default)]
pub enum CheckRule {
    #[default]
    AsRequested,
    /// Instances answer even if their own checks fail.
    Ignored,
    OnlyCritical,
}

/// The weights of the instances add up to `sum * unit`, and each is a multiple of `unit`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub struct PortionWeights {
    pub sum: u32,
    pub unit: u16,
}

impl InstancePortion {
    pub const ALL: Self = Self {
        subset: None,
        weights: None,
        checks: CheckRule::AsRequested,
        qualifies_nodes: false,
    };

    /// Removes the instances that are not selected. Returns how to convert the weights of the others.
    pub(super) fn apply(self, found: &mut Vec<PlacedInstance<'_>>) -> Option<WeightScale> {
        let mut floor = 0.0;
        if let Some((len, seed)) = self.subset.filter(|(len, _)| *len < found.len()) {
            let mut priorities = Vec::from_iter(found.iter().map(|it| priority(it, seed)));
            floor = *priorities.select_nth_unstable_by(len, |one, other| other.total_cmp(one)).1;
            found.retain(|instance| priority(instance, seed) > floor);
        }
        let PortionWeights { sum, unit } = self.weights?;
        let selected: f64 = found.iter().map(|instance| weight(instance).max(floor)).sum();
        Some(WeightScale { floor, factor: f64::from(sum) / selected.max(1.0), unit })
    }
}

fn weight(placed @ (_, instance): &PlacedInstance<'_>) -> f64 {
    let weights = instance.service().value.weights;
    f64::from(if is_passing(placed) { weights.passing } else { weights.warning }.max(1))
}

fn priority(placed @ (host, instance): &PlacedInstance<'_>, seed: u32) -> f64 {
    let hash = rank(rank(seed.into(), &host.node().value.name), &instance.service().value.id);
    weight(placed) / ((hash as f64 + 1.0) / u64::MAX as f64)
}
