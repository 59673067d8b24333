//! SVG paths for the plots, drawn on 1000 by 100 units and stretched to the lane.

use std::fmt::Write;

use crate::report::{
    buckets::{TimeBucket, TimeBuckets},
    page::axis::Axis,
};

/// Height of the SVG coordinate system.
const HEIGHT: f64 = 100.0;

/// Minimum height of counts, so that a single error among thousands is visible.
pub(super) const COUNTED_MIN: f64 = 8.0;

/// Minimum height of measured values.
pub(super) const MEASURED_MIN: f64 = 2.0;

/// Draws one column per bucket, `None` for a gap. Columns are at least `least` high.
pub(super) fn columns(
    axis: &Axis,
    buckets: &TimeBuckets,
    least: f64,
    heights: impl Iterator<Item = Option<f64>>,
) -> String {
    let mut path = String::new();
    let mut open = false;
    for ((from, to), height) in buckets.ranges().zip(heights) {
        let left = axis.x(from as f64);
        let right = axis.x(to as f64);
        let Some(height) = height else {
            path.push_str(if open { "V100Z" } else { "" });
            open = false;
            continue;
        };
        if !open {
            let _ = write!(path, "M{left:.1} 100");
        }
        let _ = write!(path, "V{:.1}H{right:.1}", HEIGHT - height.clamp(least, HEIGHT));
        open = true;
    }
    path.push_str(if open { "V100Z" } else { "" });
    path
}

/// Draws a step line, interrupted at gaps.
pub(super) fn line(
    axis: &Axis,
    buckets: &TimeBuckets,
    heights: impl Iterator<Item = Option<f64>>,
) -> String {
    let mut path = String::new();
    let mut open = false;
    for ((from, to), height) in buckets.ranges().zip(heights) {
        let left = axis.x(from as f64);
        let right = axis.x(to as f64);
        if let Some(height) = height {
            let y = HEIGHT - height.clamp(0.0, HEIGHT);
            let _ = if open {
                write!(path, "V{y:.1}H{right:.1}")
            } else {
                write!(path, "M{left:.1} {y:.1}H{right:.1}")
            };
        }
        open = height.is_some();
    }
    path
}

/// Logarithmic scale, for latencies from microseconds to seconds.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct LogScale {
    low: i32,
    high: i32,
}

impl LogScale {
    /// Covers all values, and at least two decades, so that noise does not look significant.
    pub(super) fn new(values: impl Iterator<Item = f64>) -> Self {
        let logs: Vec<f64> = values.filter(|value| *value > 0.0).map(f64::log10).collect();
        let low = logs.iter().copied().reduce(f64::min).unwrap_or(0.0).max(-2.0).floor() as i32;
        let high = logs.iter().copied().reduce(f64::max).unwrap_or(0.0).min(7.0).ceil() as i32;
        Self { low, high: high.max(low + 2) }
    }

    /// Returns the height of a value in SVG units.
    pub(super) fn height(&self, value: f64) -> f64 {
        let part =
            (value.max(1e-9).log10() - f64::from(self.low)) / f64::from(self.high - self.low);
        part * HEIGHT
    }

    /// Returns the powers of ten on the scale in milliseconds, with their distance from the top in
    /// percent.
    pub(super) fn marks(&self) -> Vec<(f64, f64)> {
        let distance = if self.high - self.low > 3 { 2 } else { 1 };
        let all = (self.low..=self.high).rev().step_by(distance);
        all.map(|power| 10_f64.powi(power)).map(|ms| (ms, HEIGHT - self.height(ms))).collect()
    }
}

/// Returns the maximum of all buckets, at least one. Used as a common scale.
pub(super) fn maximum<'a>(
    buckets: impl Iterator<Item = &'a TimeBucket>,
    of: fn(&TimeBucket) -> f64,
) -> f64 {
    buckets.map(of).fold(1.0, f64::max)
}
