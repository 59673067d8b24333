//! Aggregates the series of a drill into time buckets. Long drills get longer buckets, so that the
//! output does not grow with the duration.

use std::collections::BTreeSet;

use crate::report::{DrillReport, RequestSeries};

/// Bucket lengths, in seconds.
const BUCKET_SECONDS: [i64; 10] = [1, 2, 5, 10, 15, 30, 60, 120, 300, 600];

/// The time buckets of a report.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct TimeBuckets {
    /// First second of the series.
    first: i64,
    /// The second after the last one.
    end: i64,
    /// Length of a bucket. The first and last may be shorter: buckets are aligned to the first
    /// fault.
    pub(super) seconds: i64,
}

/// The requests in one bucket.
#[derive(Debug, Clone, Copy, Default, PartialEq)]
pub(super) struct TimeBucket {
    /// Per second.
    pub(super) answers: f64,
    /// Per second.
    pub(super) errors: f64,
    pub(super) median_ms: Option<f64>,
    /// 99th percentile of the slowest kind of request in the slowest second.
    pub(super) p99_ms: Option<f64>,
    pub(super) age_ms: Option<f64>,
}

impl TimeBuckets {
    /// Divides the time of all series into at most `count_max` buckets, plus one for the alignment.
    pub(super) fn new(series: &[RequestSeries], count_max: i64) -> Self {
        let first = series.iter().map(|one| one.first_second).min().unwrap_or(0);
        let end = series.iter().map(|one| one.first_second.saturating_add(len(one))).max();
        let end = end.unwrap_or(0);
        let min_seconds = div_ceil(end.saturating_sub(first), count_max.max(1));
        let longest = BUCKET_SECONDS[BUCKET_SECONDS.len() - 1];
        let seconds = BUCKET_SECONDS.into_iter().find(|length| *length >= min_seconds);
        Self { first, end, seconds: seconds.unwrap_or(div_ceil(min_seconds, longest) * longest) }
    }

    /// Returns first second and end (exclusive) of each bucket.
    pub(super) fn ranges(&self) -> impl Iterator<Item = (i64, i64)> {
        let Self { first, end, seconds } = *self;
        let one = first.div_euclid(seconds);
        let last = div_ceil(end, seconds);
        let buckets = (one..last).map(move |i| (i * seconds, (i + 1) * seconds));
        buckets.map(move |(from, to)| (from.max(first), to.min(end)))
    }

    pub(super) fn aggregate(&self, series: &[&RequestSeries]) -> Vec<TimeBucket> {
        self.ranges().map(|(from, to)| aggregate_range(series, from, to)).collect()
    }
}

fn div_ceil(whole: i64, length: i64) -> i64 {
    whole.div_euclid(length) + i64::from(whole.rem_euclid(length) > 0)
}

fn len(series: &RequestSeries) -> i64 {
    i64::try_from(series.answers.len()).unwrap_or(i64::MAX)
}

fn aggregate_range(series: &[&RequestSeries], from: i64, to: i64) -> TimeBucket {
    let mut bucket = TimeBucket::default();
    let mut medians = Vec::new();
    let largest = |a: Option<f64>, b: Option<f64>| a.into_iter().chain(b).reduce(f64::max);
    for one in series {
        for second in from..to {
            let Ok(i) = usize::try_from(second - one.first_second) else { continue };
            let count = |list: &[u32]| f64::from(list.get(i).copied().unwrap_or(0));
            let measured = |list: &[Option<f64>]| list.get(i).copied().flatten();
            let answers = count(&one.answers);
            let errors = count(&one.errors);
            bucket.answers += answers;
            bucket.errors += errors;
            bucket.p99_ms = largest(bucket.p99_ms, measured(&one.p99_ms));
            bucket.age_ms = largest(bucket.age_ms, measured(&one.age_ms));
            medians.extend(measured(&one.median_ms).map(|median| (median, answers + errors)));
        }
    }
    let seconds = (to - from) as f64;
    bucket.answers /= seconds;
    bucket.errors /= seconds;
    bucket.median_ms = weighted_median(medians);
    bucket
}

/// Returns the value at half of the total weight.
fn weighted_median(mut values: Vec<(f64, f64)>) -> Option<f64> {
    values.sort_by(|a, b| a.0.total_cmp(&b.0));
    let half = values.iter().map(|(_, weight)| weight).sum::<f64>() / 2.0;
    let mut sum = 0.0;
    let found = values.iter().find(|(_, weight)| {
        sum += weight;
        sum >= half
    });
    found.map(|(value, _)| *value)
}

impl DrillReport {
    /// Returns the target datacenters.
    pub(super) fn datacenters(&self) -> Vec<&str> {
        let all: BTreeSet<&str> = self.series.iter().map(|series| series.dc.as_str()).collect();
        all.into_iter().collect()
    }

    pub(super) fn series_of(&self, dc: &str) -> Vec<&RequestSeries> {
        self.series.iter().filter(|series| series.dc == dc).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn series(first_second: i64, seconds: usize) -> RequestSeries {
        RequestSeries {
            dc: "dc1".to_owned(),
            kind: "read".to_owned(),
            first_second,
            answers: vec![10; seconds],
            errors: vec![1; seconds],
            median_ms: vec![Some(2.0); seconds],
            p99_ms: vec![None; seconds],
            age_ms: vec![None; seconds],
        }
    }

    #[test]
    fn long_drills_use_longer_buckets_with_equal_rates() {
        let all = [series(-5, 601), series(-3, 20)];
        assert_eq!(TimeBuckets::new(&all[1..], 120).seconds, 1);
        let buckets = TimeBuckets::new(&all, 120);
        assert_eq!((buckets.seconds, buckets.ranges().count()), (10, 61));
        assert_eq!(buckets.ranges().last(), Some((590, 596)));
        let sums = buckets.aggregate(&[&all[0]]);
        assert!(
            sums.iter().all(|bucket| (bucket.answers, bucket.errors) == (10.0, 1.0)),
            "{sums:?}"
        );
    }

    #[test]
    fn median_is_weighted_by_request_count() {
        assert_eq!(weighted_median(vec![(9.0, 1.0), (1.0, 3.0), (5.0, 1.0)]), Some(1.0));
        assert_eq!(weighted_median(Vec::new()), None);
    }

    #[test]
    fn empty_series_have_no_buckets() {
        assert_eq!(TimeBuckets::new(&[], 120).ranges().count(), 0);
    }
}
