//! Converts shares to the instances of an answer. Pure functions. A share is the part of the
//! lookups that a target (the instances of a service in one datacenter) should get.
//!
//! The weights in an answer carry the shares. For clients that ignore weights, the numbers of instances
//! carry them too: with shares of 75 and 25 % and six and ten healthy instances, an answer has six and two.
//! Each agent gets other instances ([`InstancePortion`]) and rounds differently, so the shares hold for the
//! sum of the agents, and reach all instances.

use api::{
    catalog::{AnswerFormat, CatalogLookup},
    failover_policy::{CallingAgent, InstanceCount},
};
use primitives::hash::mix;

use crate::{
    failover::decision::shares::EPSILON,
    query::{InstancePortion, PortionWeights},
};

/// The highest weight for clients that may ignore weights. Templates pass it on to HAProxy, which accepts 256.
const WEIGHT_MAX: f64 = 100.0;

/// While targets share the lookups, all weights in SRV records are multiples of this number,
/// because HAProxy divides them by it.
const SRV_UNIT: u16 = 256;
/// The highest weight for proxies and DNS. Multiplied by [`SRV_UNIT`], it still fits into the 16 bits of an
/// SRV weight.
const FINE_WEIGHT_MAX: f64 = 255.0;

/// For readers that follow weights, the highest ratio between the weights of instances in different
/// targets; beyond it, some of the lighter instances are left out. The lowest weight is then about
/// 255 / 32 = 8, so rounding changes a share by at most a sixteenth of itself.
const WEIGHT_RATIO_MAX: f64 = 32.0;

/// How much a share may vary between the answers of different agents, as a standard deviation: 1.5 percentage
/// points. Above this, [`even_len`] looks for a shorter answer that needs less rounding.
const DEVIATION_MAX: f64 = 0.015;

/// How the readers of an answer divide their requests.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Balancing {
    /// The readers follow weights, as proxies, the DNS interface and callers with `?weighted` do, so answers need not
    /// leave instances out to carry the shares.
    Weights,
    /// The readers treat all instances alike, as load balancers that read the catalog do, so the numbers of
    /// instances carry the shares. Some agents get no instance of a small share.
    Instances,
    /// The readers may or may not follow weights. The numbers of instances carry the shares, but each answer
    /// has at least one instance of each target, so that its weights are exact.
    Unknown,
}

impl Balancing {
    pub(super) fn of(lookup: &CatalogLookup, agent: CallingAgent) -> Self {
        if lookup.format == AnswerFormat::Records
            || lookup.selection.connect
            || lookup.selection.weighted
        {
            Balancing::Weights
        } else if agent.serves_balancers {
            Balancing::Instances
        } else {
            Balancing::Unknown
        }
    }
}

/// Selects, for each target, which of its instances appear in the answers to one agent; `None` if none of them
/// do. `targets` has each target's share and instances: the shares must add up to 1, and each target must
/// have a healthy instance. `seed` identifies the agent.
pub(super) fn portions(
    targets: &[(f64, InstanceCount)],
    balancing: Balancing,
    format: AnswerFormat,
    seed: u32,
) -> Vec<Option<InstancePortion>> {
    let numbers = numbers(targets, balancing, seed);

    // Find the largest share of a single instance. It gets the highest weight, and all other weights scale
    // with it.
    let heaviest = |((share, count), number): (&(f64, InstanceCount), &usize)| {
        let of_all = f64::from(count.weight_max) / count.healthy_weight.max(1) as f64;
        share * of_all.max(1.0 / (*number).max(1) as f64)
    };
    let heaviest = targets.iter().zip(&numbers).map(heaviest).fold(0.0, f64::max);
    let weight_max = if balancing == Balancing::Weights { FINE_WEIGHT_MAX } else { WEIGHT_MAX };
    let unit = if format == AnswerFormat::Records { SRV_UNIT } else { 1 };

    let portion = |((share, count), number): (&(f64, InstanceCount), usize)| {
        let sum = (weight_max * share / heaviest).round() as u32;
        (number > 0).then_some(InstancePortion {
            subset: (number < count.healthy).then_some((number, seed)),
            weights: Some(PortionWeights { sum, unit }),
            ..InstancePortion::ALL
        })
    };
    targets.iter().zip(numbers).map(portion).collect()
}

/// Returns how many instances of each target an answer has.
fn numbers(targets: &[(f64, InstanceCount)], balancing: Balancing, seed: u32) -> Vec<usize> {
    // The length of the longest answer in which all instances get the same share. With shares of 75 and 25 %
    // and 6 and 10 healthy instances, it is min(6 / 0.75, 10 / 0.25) = 8.
    let longest = targets.iter().map(|(share, count)| count.healthy as f64 / share);
    let longest = (longest.reduce(f64::min).unwrap_or(1.0) + EPSILON).floor();
    let even_len = even_len(targets, longest as usize) as f64;

    // Lay the shares end to end from an offset between 0 and 1 that depends on the agent. Each target gets
    // one instance for each whole number that it crosses, so rounding evens out over the agents.
    let mut position = f64::from((mix(seed.into()) >> 32) as u32) / 2_f64.powi(32);
    position = position.clamp(2.0 * EPSILON * even_len, 1.0 - 2.0 * EPSILON * even_len);

    let number = |(share, count): &(f64, InstanceCount)| {
        let start = position;
        position += share * even_len;
        let even = (position.floor() - start.floor()) as usize;
        let number = match balancing {
            Balancing::Weights => (share * longest * WEIGHT_RATIO_MAX).ceil() as usize,
            Balancing::Instances => even,
            Balancing::Unknown => even.max(1),
        };
        number.min(count.healthy)
    };
    targets.iter().map(number).collect()
}

/// Returns the number of instances in an answer for readers that may ignore weights, between half
/// of `longest` and `longest`. A shorter answer is chosen if it needs less rounding: 10 instances
/// carry 90 and 10 % exactly for each agent, but 11 only on average.
fn even_len(targets: &[(f64, InstanceCount)], longest: usize) -> usize {
    let deviation = |len: &usize| {
        let fractions = targets.iter().map(|(share, _)| (share * *len as f64).fract());
        let variance = fractions.map(|fraction| fraction * (1.0 - fraction)).fold(0.0, f64::max);
        variance.sqrt() / *len as f64
    };
    let lengths = (longest.div_ceil(2)..=longest).rev();
    let best = || lengths.clone().min_by(|one, other| deviation(one).total_cmp(&deviation(other)));
    lengths.clone().find(|len| deviation(len) <= DEVIATION_MAX).or_else(best).unwrap_or(longest)
}

#[cfg(test)]
mod tests {
    use api::catalog::{LookupSubject, Selection};
    use proptest::prelude::*;
    use state::ReplicatedState;

    use super::*;
    use crate::failover::{decision::shares::tests::target, facts::subject::FailoverSubject};

    #[test]
    fn a_weighted_lookup_gets_all_instances_of_the_same_decision() {
        let [plain, weighted] = [false, true].map(|weighted| CatalogLookup {
            subject: LookupSubject::Health { service: "web".into(), passing: true },
            selection: Selection { weighted, ..Selection::default() },
            format: AnswerFormat::Json,
        });
        let targets = [(0.75, target(6).count), (0.25, target(10).count)];
        let agent = CallingAgent::default();
        assert_eq!(numbers(&targets, Balancing::of(&plain, agent), 1), [6, 2]);
        assert_eq!(numbers(&targets, Balancing::of(&weighted, agent), 1), [6, 10]);

        let state = ReplicatedState::default();
        let subject = FailoverSubject::from_lookup(&weighted, &state);
        assert_eq!(subject, FailoverSubject::from_lookup(&plain, &state));
    }

    #[test]
    fn an_answer_is_as_long_as_even_shares_permit() {
        let targets = [(0.75, target(6).count), (0.25, target(10).count)];
        for seed in 0..20 {
            assert_eq!(numbers(&targets, Balancing::Unknown, seed), [6, 2]);
            assert_eq!(numbers(&targets, Balancing::Weights, seed), [6, 10]);
            let canary = [(0.9, target(10).count), (0.1, target(10).count)];
            assert_eq!(numbers(&canary, Balancing::Instances, seed), [9, 1]);
        }
    }

    #[test]
    fn a_lookup_of_standby_instances_may_have_no_target() {
        assert_eq!(portions(&[], Balancing::Weights, AnswerFormat::Json, 1), []);
    }

    proptest! {
        #[test]
        fn weights_hold_for_each_agent_and_numbers_for_all_together(
            targets in proptest::collection::vec((1..100_u32, 1..60_usize), 2..5),
        ) {
            const AGENTS: u32 = 1000;
            let sum: u32 = targets.iter().map(|(part, _)| part).sum();
            let share = |part: u32| f64::from(part) / f64::from(sum);
            let targets = Vec::from_iter(targets.iter().map(|it| (share(it.0), target(it.1).count)));
            let mut even = vec![0.0; targets.len()];
            for seed in 0..AGENTS {
                let numbers = numbers(&targets, Balancing::Instances, seed);
                let len: usize = numbers.iter().sum();
                for (sum, number) in even.iter_mut().zip(numbers) {
                    *sum += number as f64 / len as f64 / f64::from(AGENTS);
                }
            }
            for balancing in [Balancing::Weights, Balancing::Unknown] {
                let found = portions(&targets, balancing, AnswerFormat::Json, sum);
                let weights = Vec::from_iter(found.iter().map(|it| f64::from(it.unwrap().weights.unwrap().sum)));
                for (at, (share, _)) in targets.iter().enumerate() {
                    prop_assert!((weights[at] / weights.iter().sum::<f64>() - share).abs() < 0.01);
                    prop_assert!((even[at] - share).abs() < 0.04, "{even:?}");
                }
            }
        }
    }
}
