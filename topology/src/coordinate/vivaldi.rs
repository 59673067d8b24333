//! The Vivaldi algorithm. Each measured round-trip time acts like a spring between a node and its
//! peer. The force is stronger if the peer's error is low and the node's own error is high.

use std::{collections::BTreeMap, time::Duration};

use rand::{Rng, RngExt, SeedableRng, rngs::SmallRng};

use super::{
    Coordinate, CoordinateError, DIMENSIONS, ERROR_MAX, HEIGHT_MIN, SECONDS_MAX, magnitude,
};

/// Weight of a sample for the error (c_e in the paper).
const ERROR_WEIGHT: f64 = 0.25;

/// Weight of a sample for the position (c_c in the paper).
const FORCE_WEIGHT: f64 = 0.25;

/// Number of samples for the adjustment.
const ADJUSTMENT_WINDOW: usize = 20;

/// Distance at which gravity has a force of one second; it grows with the square of the distance.
const GRAVITY_DISTANCE: f64 = 150.0;

/// Lower bound for divisors.
const ZERO_THRESHOLD: f64 = 1e-6;

/// Number of passes over all pairs on a small map.
const ROUNDS_MAX: usize = 400;

/// Limits the total number of samples, so that hundreds of nodes still take only milliseconds.
const SAMPLES_MAX: usize = 100_000;

/// A measured round-trip time and the coordinate of the peer.
#[derive(Debug, Clone, Copy)]
pub struct RttSample {
    pub peer: Coordinate,
    pub rtt: Duration,
}

/// A node's own coordinate and the state to update it.
#[derive(Debug, Clone)]
pub struct Vivaldi {
    coordinate: Coordinate,
    /// Measured minus estimated time of the last samples, as a ring buffer.
    adjustment_samples: [f64; ADJUSTMENT_WINDOW],
    adjustment_index: usize,
}

impl Default for Vivaldi {
    fn default() -> Self {
        let adjustment_samples = [0.0; ADJUSTMENT_WINDOW];
        let adjustment_index = 0;
        Self { coordinate: Coordinate::ORIGIN, adjustment_samples, adjustment_index }
    }
}

impl Vivaldi {
    pub fn coordinate(&self) -> &Coordinate {
        &self.coordinate
    }

    /// Updates the coordinate with a sample. Has no effect if the sample is rejected.
    pub fn update(
        &mut self,
        sample: &RttSample,
        rng: &mut impl Rng,
    ) -> Result<(), CoordinateError> {
        let RttSample { peer, rtt } = sample;
        peer.validate()?;
        let seconds = rtt.as_secs_f64();
        if seconds > SECONDS_MAX {
            return Err(CoordinateError::ImplausibleRtt(*rtt));
        }
        self.update_position(peer, seconds.max(ZERO_THRESHOLD), rng);
        self.update_adjustment(peer, seconds);
        self.apply_gravity(rng);
        // Other nodes would reject an invalid coordinate.
        if self.coordinate.validate().is_err() {
            *self = Self::default();
        }
        Ok(())
    }

    fn update_position(&mut self, peer: &Coordinate, seconds: f64, rng: &mut impl Rng) {
        let estimate = self.coordinate.distance_seconds(peer);
        let relative_error = (estimate - seconds).abs() / seconds;
        let weight =
            self.coordinate.error / (self.coordinate.error + peer.error).max(ZERO_THRESHOLD);
        let error_weight = ERROR_WEIGHT * weight;
        self.coordinate.error = (error_weight * relative_error
            + (1.0 - error_weight) * self.coordinate.error)
            .min(ERROR_MAX);
        self.apply_force(FORCE_WEIGHT * weight * (seconds - estimate), peer, rng);
    }

    /// Sets the adjustment to half of the mean residual; the other half is the peer's.
    fn update_adjustment(&mut self, peer: &Coordinate, seconds: f64) {
        self.adjustment_samples[self.adjustment_index] =
            seconds - self.coordinate.raw_distance_seconds(peer);
        self.adjustment_index = (self.adjustment_index + 1) % ADJUSTMENT_WINDOW;
        let sum: f64 = self.adjustment_samples.iter().sum();
        self.coordinate.adjustment = sum / (2.0 * ADJUSTMENT_WINDOW as f64);
    }

    fn apply_gravity(&mut self, rng: &mut impl Rng) {
        let distance = Coordinate::ORIGIN.distance_seconds(&self.coordinate) / GRAVITY_DISTANCE;
        self.apply_force(-distance * distance, &Coordinate::ORIGIN, rng);
    }

    /// Moves the node away from another one, or towards it if the force is negative. `force` is in
    /// seconds.
    fn apply_force(&mut self, force: f64, from: &Coordinate, rng: &mut impl Rng) {
        let (direction, distance) = unit_vector(self.coordinate.vector_from(from), rng);
        for (part, along) in self.coordinate.vec.iter_mut().zip(direction) {
            *part += along * force;
        }
        if distance > ZERO_THRESHOLD {
            let heights = self.coordinate.height + from.height;
            self.coordinate.height =
                (self.coordinate.height + heights * force / distance).max(HEIGHT_MIN);
        }
    }
}

/// Computes a coordinate for every node that occurs in `pairs` from known round-trip times. Each
/// pair is used as a sample for both ends until the coordinates are stable. The result is
/// deterministic.
pub fn embed<K: Ord + Clone>(pairs: &BTreeMap<(K, K), Duration>) -> BTreeMap<K, Coordinate> {
    let mut rng = SmallRng::seed_from_u64(0);
    let ends = pairs.keys().flat_map(|(a, b)| [a, b]);
    let mut map: BTreeMap<K, Vivaldi> = ends.map(|end| (end.clone(), Vivaldi::default())).collect();
    let rounds = ROUNDS_MAX.min(SAMPLES_MAX / pairs.len().max(1)).max(1);
    for _ in 0..rounds {
        for ((a, b), rtt) in pairs {
            for (node, peer) in [(a, b), (b, a)] {
                let Some(peer) = map.get(peer).map(|it| *it.coordinate()) else { continue };
                let Some(node) = map.get_mut(node) else { continue };
                // Implausible round-trip times are ignored.
                let _believed = node.update(&RttSample { peer, rtt: *rtt }, &mut rng);
            }
        }
    }
    map.into_iter().map(|(node, vivaldi)| (node, *vivaldi.coordinate())).collect()
}

/// Returns a unit vector and the length of `vector`. For two nodes at the same position the
/// direction is random.
fn unit_vector(vector: [f64; DIMENSIONS], rng: &mut impl Rng) -> ([f64; DIMENSIONS], f64) {
    let distance = magnitude(&vector);
    if distance > ZERO_THRESHOLD {
        return (vector.map(|part| part / distance), distance);
    }
    let random: [f64; DIMENSIONS] = std::array::from_fn(|_| rng.random_range(-0.5..0.5));
    let length = magnitude(&random);
    if length > ZERO_THRESHOLD {
        return (random.map(|part| part / length), 0.0);
    }
    // All random components were close to zero: use any direction.
    (std::array::from_fn(|i| if i == 0 { 1.0 } else { 0.0 }), 0.0)
}
