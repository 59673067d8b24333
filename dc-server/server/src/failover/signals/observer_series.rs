//! Collects the reports of one observer about one target in samples. A pure state machine; `now` is the time since the
//! start of the server.
//!
//! A sample ends when it has [`SAMPLE_REQUESTS_MIN`] requests and covers the period of a report. So a quiet service has
//! long samples, and is judged more slowly instead of less reliably.

use std::{collections::VecDeque, time::Duration};

use api::{catalog::Text, rpc::mesh::RequestCounts};
use primitives::duration::millis;

use super::evidence::{ErrorSample, Observer, Reporter, SAMPLES_MAX};

/// Minimum number of requests in a sample. With fewer, chance would decide whether a sample has errors.
const SAMPLE_REQUESTS_MIN: u64 = 30;

/// How often proxies report.
const REPORT_PERIOD: Duration = Duration::from_secs(5);

/// Minimum duration of a sample. It is slightly below [`REPORT_PERIOD`], so that a report that arrives a
/// little early still ends a sample.
const SAMPLE_TIME_MIN: Duration = Duration::from_millis(4500);

/// After this time without requests, an observer no longer counts as current, and its next requests discard its samples.
pub(super) const SILENCE_MAX: Duration = Duration::from_secs(2 * 60);

/// The recent period that the error rates in the status and the metrics cover.
pub(super) const STATUS_WINDOW: Duration = Duration::from_secs(30);

#[derive(Debug)]
pub(super) struct ObserverSeries {
    /// The token whose report created this observer, and against whose limits it counts.
    pub(super) creator: Reporter,
    /// When the last report arrived, even one without requests.
    pub(super) reported_at: Duration,
    /// The completed samples, newest first; at most [`SAMPLES_MAX`].
    samples: VecDeque<Sample>,
    /// The sample that is still collecting reports.
    open: Sample,
    /// The number of requests since the last report with an error.
    clean_requests: u64,
    /// The reports within the [`STATUS_WINDOW`] before the last report, oldest first. Reports of
    /// the same period share one entry, which has the time of the first.
    recent: VecDeque<(Duration, RequestCounts)>,
}

#[derive(Debug, Clone, Copy)]
struct Sample {
    /// When the sample began, as time since the start of the server.
    began: Duration,
    /// When the last report of the sample arrived.
    ended: Duration,
    counts: RequestCounts,
    /// The token of the report with the most errors, and the number of those errors. The sample is attributed
    /// to this token, so that false reports cannot hide behind honest ones of another token for the same
    /// service.
    source: (Reporter, u64),
}

impl ObserverSeries {
    pub(super) fn new(creator: Reporter, now: Duration) -> Self {
        Self {
            creator,
            reported_at: now,
            samples: VecDeque::new(),
            open: Sample::new(now.saturating_sub(REPORT_PERIOD), creator),
            clean_requests: 0,
            recent: VecDeque::new(),
        }
    }

    /// Adds a report to the open sample and the recent counts.
    pub(super) fn add(&mut self, counts: RequestCounts, reporter: Reporter, now: Duration) {
        self.reported_at = now;
        if counts.is_empty() {
            return;
        }
        // After a silence, only the completed samples are discarded. The open sample stays, so that
        // even rare requests eventually complete it.
        if !self.is_current(now) {
            self.samples.clear();
        }

        self.recent.retain(|(at, _)| now < *at + STATUS_WINDOW);
        match self.recent.back_mut() {
            Some((at, sum)) if now < *at + SAMPLE_TIME_MIN => *sum = sum.plus(counts),
            _ => self.recent.push_back((now, counts)),
        }

        let RequestCounts { requests, errors, .. } = counts.resolve_cancelled();
        self.clean_requests =
            if errors == 0 { self.clean_requests.saturating_add(requests) } else { 0 };
        let open = &mut self.open;
        open.counts = open.counts.plus(counts);
        open.ended = now;
        if errors >= open.source.1 {
            open.source = (reporter, errors);
        }

        if open.counts.requests >= SAMPLE_REQUESTS_MIN && now >= open.began + SAMPLE_TIME_MIN {
            self.samples.truncate(SAMPLES_MAX - 1);
            self.samples.push_front(std::mem::replace(open, Sample::new(now, reporter)));
        }
    }

    /// Returns when the observer last reported a request.
    pub(super) fn last_request(&self) -> Duration {
        self.open.ended
    }

    pub(super) fn is_current(&self, now: Duration) -> bool {
        now < self.last_request() + SILENCE_MAX
    }

    /// Returns whether the latest requests have errors, as [`Observer::has_errors`] does.
    pub(super) fn has_errors(&self) -> bool {
        self.latest().at(self.open.ended).has_errors()
    }

    /// Returns the token that the latest requests are attributed to.
    pub(super) fn reporter(&self) -> Reporter {
        self.latest().source.0
    }

    /// Returns the requests in the [`STATUS_WINDOW`].
    pub(super) fn recent(&self, now: Duration) -> RequestCounts {
        let recent = self.recent.iter().filter(|(at, _)| now < *at + STATUS_WINDOW);
        recent.fold(RequestCounts::default(), |sum, (_, counts)| sum.plus(*counts))
    }

    pub(super) fn to_observer(&self, caller: Option<Text>, now: Duration) -> Observer {
        Observer {
            caller,
            reporter: self.reporter(),
            is_current: self.is_current(now),
            samples: self.samples.iter().map(|sample| sample.at(now)).collect(),
            open_sample: self.is_open_telling().then(|| self.open.at(now)),
            clean_requests: self.clean_requests,
        }
    }

    fn latest(&self) -> &Sample {
        self.samples.front().filter(|_| !self.is_open_telling()).unwrap_or(&self.open)
    }

    /// Returns whether the open sample says more than the completed ones: there are none, or it already has errors.
    fn is_open_telling(&self) -> bool {
        self.samples.is_empty() || self.open.at(self.open.ended).has_errors()
    }
}

impl Sample {
    fn new(began: Duration, reporter: Reporter) -> Self {
        Self { began, ended: began, counts: RequestCounts::default(), source: (reporter, 0) }
    }

    /// Converts the sample to the form that datacenters exchange, with ages at `now` instead of times.
    fn at(&self, now: Duration) -> ErrorSample {
        let age = |time: Duration| millis(now.saturating_sub(time));
        let RequestCounts { requests, errors, .. } = self.counts.resolve_cancelled();
        ErrorSample { requests, errors, began_ms: age(self.began), ended_ms: age(self.ended) }
    }
}
