//! Random order of instances, weighted.
//!
//! Every place goes to one of the remaining instances with a probability proportional to its
//! weight, so clients that use the first answer are distributed by weight. Instances with weight 0
//! come last. Equal weights, the usual case, need one random number per place, and only for places
//! that are used. Instances that are sorted by distance keep their order.

use std::{
    collections::{BTreeMap, VecDeque},
    ops::Range,
};

use rand::{RngExt, rngs::SmallRng, seq::SliceRandom};

/// Indexes from 0 on, in random order.
pub(super) enum WeightedOrder<'a> {
    /// Equal weights: every place is drawn when it is needed (Fisher and Yates).
    Uniform {
        left: Vec<u32>,
        random: &'a mut SmallRng,
    },
    /// Drawn in advance (Efraimidis and Spirakis, 2006: the largest keys `u^(1/w)`).
    Weighted(VecDeque<u32>),
    Unchanged(Range<usize>),
}

impl<'a> WeightedOrder<'a> {
    /// Orders as many indexes as there are weights; `even` means that these are equal.
    pub(super) fn new(
        weights: impl ExactSizeIterator<Item = u16>,
        even: bool,
        random: &'a mut SmallRng,
    ) -> Self {
        if even {
            let count = u32::try_from(weights.len()).unwrap_or(u32::MAX);
            return WeightedOrder::Uniform { left: (0..count).collect(), random };
        }
        // The logarithm of the key has the same order and is exact for large weights.
        let key = |weight: u16| {
            let chance: f64 = random.random();
            match weight {
                0 => f64::NEG_INFINITY,
                _ => chance.max(f64::MIN_POSITIVE).ln() / f64::from(weight),
            }
        };
        let mut keyed: Vec<(f64, u32)> = weights.map(key).zip(0..).collect();
        keyed.sort_by(|(one, _), (other, _)| other.total_cmp(one));
        WeightedOrder::Weighted(keyed.into_iter().map(|(_, number)| number).collect())
    }
}

impl Iterator for WeightedOrder<'_> {
    type Item = usize;

    fn next(&mut self) -> Option<usize> {
        let number = match self {
            WeightedOrder::Uniform { left, random } => match left.len() {
                0 => return None,
                len => left.swap_remove(random.random_range(..len)),
            },
            WeightedOrder::Weighted(numbers) => numbers.pop_front()?,
            WeightedOrder::Unchanged(numbers) => return numbers.next(),
        };
        usize::try_from(number).ok()
    }
}

/// Draws the instances for a client that uses all of them alike, and returns them and the others. Over many
/// draws, each instance gets the part of the requests that its weight asks for (systematic sampling, Madow 1949).
///
/// The weights 9, 9, 1 and 1 add up to 20, and 20 / 9 permits two places. So the first two instances are in
/// 90 % of the draws, and the last two in 10 %.
pub(super) fn draw<T>(
    mut instances: Vec<T>,
    weight: impl Fn(&T) -> u16,
    random: &mut SmallRng,
) -> (Vec<T>, Vec<T>) {
    let weight = |instance: &T| u64::from(weight(instance).max(1));
    let sum: u64 = instances.iter().map(weight).sum();
    let Some(highest) = instances.iter().map(weight).max() else { return (instances, Vec::new()) };
    let places = sum / highest;
    instances.shuffle(random);
    let mut position = random.random_range(0..sum);
    let (mut drawn, others): (Vec<T>, Vec<T>) = instances.into_iter().partition(|instance| {
        let end = position + weight(instance) * places;
        position = end % sum;
        end >= sum
    });
    // Heavy instances would be first too rarely or too often in the order of the draw.
    drawn.shuffle(random);
    (drawn, others)
}

/// Keeps the first of the instances with the same key, and gives it the sum of their weights. If a sum does not fit into
/// an SRV record, all weights are scaled down to multiples of 256, because HAProxy divides them by that.
pub(super) fn merge_equal<T, K: Ord>(
    instances: impl Iterator<Item = (T, u16)>,
    key: impl Fn(&T) -> K,
) -> Vec<(T, u16)> {
    let mut positions = BTreeMap::new();
    let mut merged: Vec<(T, u64)> = Vec::new();
    for (instance, weight) in instances {
        let at = *positions.entry(key(&instance)).or_insert(merged.len());
        if at == merged.len() {
            merged.push((instance, 0));
        }
        merged[at].1 += u64::from(weight);
    }

    let highest = merged.iter().map(|(_, weight)| *weight).max().unwrap_or(0);
    let fit = |weight: u64| match highest {
        0..=0xffff => weight as u16,
        _ => 256 * ((255 * weight + highest / 2) / highest).max(1) as u16,
    };
    merged.into_iter().map(|(instance, weight)| (instance, fit(weight))).collect()
}

#[cfg(test)]
mod tests {
    use rand::SeedableRng;

    use super::*;

    #[test]
    fn instances_at_one_address_add_up_their_weights() {
        let merged = |weight| {
            let addresses = ["wan", "a", "wan", "b", "wan"].into_iter();
            merge_equal(addresses.map(|address| (address, weight)), |address| *address)
        };
        assert_eq!(merged(2), [("wan", 6), ("a", 2), ("b", 2)]);
        assert_eq!(merged(255 * 256), [("wan", 255 * 256), ("a", 85 * 256), ("b", 85 * 256)]);
    }

    #[test]
    fn clients_that_ignore_weights_use_drawn_instances_by_their_weights() {
        for weights in [vec![9_u16, 1], vec![9, 9, 1, 1], vec![255, 28, 28, 100, 3], vec![4, 4]] {
            let mut random = SmallRng::seed_from_u64(1);
            let mut spread = vec![0.0; weights.len()];
            let mut first = vec![0.0; weights.len()];
            for _ in 0..4000 {
                let all = Vec::from_iter(0..weights.len());
                let (drawn, _) = draw(all, |at| weights[*at], &mut random);
                drawn.iter().for_each(|at| spread[*at] += 1.0 / drawn.len() as f64 / 4000.0);
                first[drawn[0]] += 1.0 / 4000.0;
            }
            let sum = f64::from(weights.iter().sum::<u16>());
            for (at, weight) in weights.iter().enumerate() {
                let is_near = |found: f64| (found - f64::from(*weight) / sum).abs() < 0.025;
                assert!(is_near(spread[at]) && is_near(first[at]), "{spread:?} {first:?}");
            }
        }
    }

    const SEED: u64 = 7;
    const ROUNDS: usize = 30_000;

    /// Returns how often each index comes first.
    fn firsts(weights: &[u16], even: bool) -> Vec<usize> {
        let mut random = SmallRng::seed_from_u64(SEED);
        let mut firsts = vec![0; weights.len()];
        for _ in 0..ROUNDS {
            let order = WeightedOrder::new(weights.iter().copied(), even, &mut random);
            let order: Vec<usize> = order.collect();
            let mut all = order.clone();
            all.sort_unstable();
            assert!(all.into_iter().eq(0..weights.len()), "every index occurs once: {order:?}");
            firsts[order[0]] += 1;
        }
        firsts
    }

    fn assert_near(found: &[usize], shares: &[f64]) {
        for (found, share) in found.iter().zip(shares) {
            let expected = ROUNDS as f64 * share;
            assert!((*found as f64 - expected).abs() < ROUNDS as f64 * 0.015, "{found} {expected}");
        }
    }

    #[test]
    fn first_place_is_proportional_to_weight() {
        assert_near(&firsts(&[1, 3, 6, 0], false), &[0.1, 0.3, 0.6, 0.0]);
        assert_near(&firsts(&[1, 65535], false), &[0.0, 1.0]);
        assert_near(&firsts(&[0, 0], false)[..0], &[]);
    }

    #[test]
    fn equal_weights_give_equal_chances() {
        assert_near(&firsts(&[5; 4], true), &[0.25; 4]);
        assert_near(&firsts(&[5; 4], false), &[0.25; 4]);
    }

    #[test]
    fn empty_input_gives_empty_order() {
        let mut random = SmallRng::seed_from_u64(SEED);
        assert_eq!(WeightedOrder::new(std::iter::empty(), true, &mut random).next(), None);
        assert_eq!(WeightedOrder::new(std::iter::empty(), false, &mut random).next(), None);
    }
}
