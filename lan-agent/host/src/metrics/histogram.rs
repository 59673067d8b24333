//! The values of a histogram.

use std::sync::atomic::{AtomicU64, Ordering};

use metrics::HistogramFn;

/// Upper bounds of the histogram buckets in seconds, from 50 microseconds to the longest blocking
/// query.
pub(super) const BOUNDS: [f64; 18] = [
    0.000_05, 0.000_1, 0.000_25, 0.000_5, 0.001, 0.002_5, 0.005, 0.01, 0.025, 0.05, 0.1, 0.25, 0.5,
    1.0, 2.5, 10.0, 60.0, 600.0,
];

/// A histogram over [`BOUNDS`], with sum and extremes.
pub(super) struct HistogramSeries {
    /// One bucket per bound, and one for larger values.
    buckets: [AtomicU64; BOUNDS.len() + 1],
    sum: AtomicU64,
    squares: AtomicU64,
    min: AtomicU64,
    max: AtomicU64,
}

impl Default for HistogramSeries {
    fn default() -> Self {
        Self {
            buckets: Default::default(),
            sum: AtomicU64::new(0f64.to_bits()),
            squares: AtomicU64::new(0f64.to_bits()),
            min: AtomicU64::new(f64::INFINITY.to_bits()),
            max: AtomicU64::new(f64::NEG_INFINITY.to_bits()),
        }
    }
}

#[derive(Default)]
pub(super) struct HistogramSnapshot {
    /// The number of values up to each bound, and the total at the end.
    pub(super) cumulative: [u64; BOUNDS.len() + 1],
    pub(super) sum: f64,
    pub(super) min: f64,
    pub(super) max: f64,
    pub(super) mean: f64,
    pub(super) stddev: f64,
}

impl HistogramSnapshot {
    pub(super) fn count(&self) -> u64 {
        self.cumulative[BOUNDS.len()]
    }
}

impl HistogramSeries {
    pub(super) fn read(&self) -> HistogramSnapshot {
        let real = |bits: &AtomicU64| f64::from_bits(bits.load(Ordering::Relaxed));
        let mut cumulative = [0; BOUNDS.len() + 1];
        let mut count = 0;
        for (sum, bucket) in cumulative.iter_mut().zip(&self.buckets) {
            count += bucket.load(Ordering::Relaxed);
            *sum = count;
        }
        let sum = real(&self.sum);
        let squares = real(&self.squares);
        if count == 0 {
            return HistogramSnapshot { cumulative, sum, ..HistogramSnapshot::default() };
        }
        let mean = sum / count as f64;
        let stddev = (squares / count as f64 - mean * mean).max(0.0).sqrt();
        let min = real(&self.min);
        let max = real(&self.max);
        HistogramSnapshot { cumulative, sum, min, max, mean, stddev }
    }
}

impl HistogramFn for HistogramSeries {
    fn record(&self, value: f64) {
        let at = BOUNDS.iter().position(|bound| value <= *bound).unwrap_or(BOUNDS.len());
        self.buckets[at].fetch_add(1, Ordering::Relaxed);
        change_bits(&self.sum, |old| old + value);
        change_bits(&self.squares, |old| old + value * value);
        if value < f64::from_bits(self.min.load(Ordering::Relaxed)) {
            change_bits(&self.min, |old| old.min(value));
        }
        if value > f64::from_bits(self.max.load(Ordering::Relaxed)) {
            change_bits(&self.max, |old| old.max(value));
        }
    }
}

fn change_bits(bits: &AtomicU64, change: impl Fn(f64) -> f64) {
    let update = |old| Some(change(f64::from_bits(old)).to_bits());
    // The closure always returns a value, so this cannot fail.
    let _old = bits.fetch_update(Ordering::Relaxed, Ordering::Relaxed, update);
}
