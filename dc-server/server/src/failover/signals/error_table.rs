//! Collects in samples the requests and errors that proxies report for each *target*: the instances
//! of a service in one datacenter. A pure state machine; `now` is the time since the start of the
//! server.
//!
//! Each *observer* of a target has its own samples: the instances of the service, and each service that calls them. A
//! sample ends when it has [`SAMPLE_REQUESTS_MIN`] requests and covers the period of a report. So a quiet service has
//! long samples, and is judged more slowly instead of less reliably.

use std::{
    collections::{BTreeMap, BTreeSet, VecDeque},
    time::Duration,
};

use api::{
    catalog::{Text, fold},
    rpc::mesh::{RequestCounts, TrafficReport},
};
use state::{caller_limits::LimitKey, catalog::FoldedKey};
use topology::{Datacenter, duration::millis};

use super::evidence::{ErrorSample, Observer, Reporter, SAMPLES_MAX, TargetObservers};

/// Minimum number of requests in a sample. With fewer, chance would decide whether a sample has errors.
const SAMPLE_REQUESTS_MIN: u64 = 30;

/// How often proxies report.
const REPORT_PERIOD: Duration = Duration::from_secs(5);

/// Minimum duration of a sample. It is slightly below [`REPORT_PERIOD`], so that a report that arrives a
/// little early still ends a sample.
const SAMPLE_TIME_MIN: Duration = Duration::from_millis(4500);

/// After this time without requests, an observer no longer counts as current, and its next report begins a new
/// series.
const SILENCE_MAX: Duration = Duration::from_secs(2 * 60);

/// How long a silent observer is remembered. A drain needs the old error rate of the drained datacenter, which
/// gets no requests any more, to compare the receivers with it.
const MEMORY: Duration = Duration::from_secs(60 * 60);

/// The recent period that the error rates in the status and the metrics cover.
pub(super) const STATUS_WINDOW: Duration = Duration::from_secs(30);

/// Maximum number of observers of all targets, which take about 100 MiB.
const OBSERVERS_MAX: usize = 200_000;
/// Maximum number of observers (services that report errors of a target) for one token that may not
/// write all services. It leaves room for the reports of other tokens.
const TOKEN_OBSERVERS_MAX: usize = 20_000;
/// Maximum number of observers of one target. The service's own reports are accepted even beyond it.
const TARGET_OBSERVERS_MAX: usize = 64;
/// Maximum number of observers of one target for one token that may not write all services.
const TARGET_TOKEN_OBSERVERS_MAX: usize = 8;

#[derive(Debug, Default)]
pub(super) struct ErrorTable {
    /// The observers of each target, by the name of the calling service. The target's own instances have the
    /// empty name.
    targets: BTreeMap<LimitKey, BTreeMap<FoldedKey, ObserverSeries>>,
    /// The targets with an observer whose last sample has errors. Targets that have recovered remain
    /// until the next call of `suspects`.
    suspects: BTreeSet<LimitKey>,
    /// How many of the observers in `targets` each token has created. All trusted tokens share one
    /// entry.
    created: BTreeMap<Reporter, usize>,
    /// The total number of observers in `targets`.
    observers: usize,
}

/// The requests to a target in the [`STATUS_WINDOW`].
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct RecentCounts {
    /// The requests that local callers report having sent to the target.
    pub(super) callers: RequestCounts,
    /// The requests that the target's own instances report having received.
    pub(super) instances: RequestCounts,
}

#[derive(Debug)]
struct ObserverSeries {
    /// The token whose report created this observer, and against whose limits it counts.
    creator: Reporter,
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

impl ErrorTable {
    pub(super) fn record(
        &mut self,
        home: &Datacenter,
        report: &TrafficReport,
        reporter: Reporter,
        now: Duration,
    ) {
        let caller = fold(&report.service);
        let inbound = ((caller.clone(), home.clone()), Text::default(), report.inbound.counts);
        let upstreams = report.upstreams.iter().map(|(dc, service, traffic)| {
            ((fold(service), dc.clone()), caller.clone(), traffic.counts)
        });
        for (key, observer, counts) in
            upstreams.chain([inbound]).filter(|(_, _, counts)| !counts.is_empty())
        {
            let Some(series) = self.series(&key, observer, reporter, now) else { continue };
            if series.add(counts, reporter, now) && series.has_errors() {
                self.suspects.insert(key);
            }
        }
    }

    /// Returns the series of an observer, and creates it if it is new; `None` if a limit leaves no room for it.
    /// `observer` is the name of the calling service, or empty for the target's own instances.
    fn series(
        &mut self,
        key: &LimitKey,
        observer: FoldedKey,
        reporter: Reporter,
        now: Duration,
    ) -> Option<&mut ObserverSeries> {
        let known = self.targets.get(key);
        if known.is_none_or(|observers| !observers.contains_key(&observer)) {
            let peers = || known.into_iter().flat_map(BTreeMap::values);
            let is_own = observer.is_empty() || observer == key.0;
            let token_has_room = reporter == Reporter::Trusted
                || (self.created.get(&reporter).is_none_or(|it| *it < TOKEN_OBSERVERS_MAX)
                    && peers().filter(|it| it.creator == reporter).count()
                        < TARGET_TOKEN_OBSERVERS_MAX);
            let has_room = self.observers < OBSERVERS_MAX
                && (is_own || peers().count() < TARGET_OBSERVERS_MAX);
            if !(token_has_room && has_room) {
                return None;
            }
            *self.created.entry(reporter).or_default() += 1;
            self.observers += 1;
        }
        let observers = self.targets.entry(key.clone()).or_default();
        Some(observers.entry(observer).or_insert_with(|| ObserverSeries::new(reporter, now)))
    }

    /// Forgets the observers that have been silent for `MEMORY`.
    pub(super) fn expire(&mut self, now: Duration) {
        self.created.clear();
        self.targets.retain(|_, observers| {
            observers.retain(|_, series| now < series.open.ended + MEMORY);
            observers.values().for_each(|it| *self.created.entry(it.creator).or_default() += 1);
            !observers.is_empty()
        });
        self.observers = self.created.values().sum();
    }

    /// Returns the targets with an observer whose last sample has errors, even if that observer has
    /// become silent.
    pub(super) fn suspects(&mut self) -> impl Iterator<Item = &LimitKey> {
        let observers =
            |key: &LimitKey| self.targets.get(key).into_iter().flat_map(BTreeMap::values);
        self.suspects.retain(|key| observers(key).any(ObserverSeries::has_errors));
        self.suspects.iter()
    }

    pub(super) fn observers(&self, key: &LimitKey, now: Duration) -> TargetObservers {
        let all = self.targets.get(key).into_iter().flatten();
        let observers = all.filter_map(|(caller, series)| {
            Some(Observer {
                caller: (!caller.is_empty() && *caller != key.0).then(|| caller.clone()),
                reporter: series.samples.front()?.source.0,
                is_current: now < series.open.ended + SILENCE_MAX,
                samples: series.samples.iter().map(|sample| sample.at(now)).collect(),
                clean_requests: series.clean_requests,
            })
        });
        TargetObservers { key: key.clone(), observers: observers.collect() }
    }

    /// Returns the targets that have had requests in the [`STATUS_WINDOW`].
    pub(super) fn recent(&self, now: Duration) -> impl Iterator<Item = (&LimitKey, RecentCounts)> {
        self.targets.iter().filter_map(move |(key, observers)| {
            let mut sums = RecentCounts::default();
            for (caller, series) in observers {
                let sum = if caller.is_empty() { &mut sums.instances } else { &mut sums.callers };
                for (_, counts) in series.recent.iter().filter(|(at, _)| now < *at + STATUS_WINDOW)
                {
                    *sum = sum.plus(*counts);
                }
            }
            (!sums.callers.is_empty() || !sums.instances.is_empty()).then_some((key, sums))
        })
    }
}

impl ObserverSeries {
    fn new(creator: Reporter, now: Duration) -> Self {
        let open = Sample::new(now.saturating_sub(REPORT_PERIOD), creator);
        Self { creator, samples: VecDeque::new(), open, clean_requests: 0, recent: VecDeque::new() }
    }

    /// Adds a report to the open sample and the recent counts. Returns whether that has completed the sample.
    /// If the observer has been silent for [`SILENCE_MAX`], first discards the whole series and begins a new
    /// one.
    fn add(&mut self, counts: RequestCounts, reporter: Reporter, now: Duration) -> bool {
        if now >= self.open.ended + SILENCE_MAX {
            *self = Self::new(self.creator, now);
        }
        self.recent.retain(|(at, _)| now < *at + STATUS_WINDOW);
        match self.recent.back_mut() {
            Some((at, sum)) if now < *at + SAMPLE_TIME_MIN => *sum = sum.plus(counts),
            _ => self.recent.push_back((now, counts)),
        }
        let clean_requests = self.clean_requests.saturating_add(counts.requests);
        self.clean_requests = if counts.errors == 0 { clean_requests } else { 0 };
        let open = &mut self.open;
        open.counts = open.counts.plus(counts);
        open.ended = now;
        if counts.errors >= open.source.1 {
            open.source = (reporter, counts.errors);
        }
        if open.counts.requests < SAMPLE_REQUESTS_MIN || now < open.began + SAMPLE_TIME_MIN {
            return false;
        }
        self.samples.truncate(SAMPLES_MAX - 1);
        self.samples.push_front(std::mem::replace(open, Sample::new(now, reporter)));
        true
    }

    fn has_errors(&self) -> bool {
        self.samples.front().is_some_and(|sample| sample.at(sample.ended).has_errors())
    }
}

impl Sample {
    fn new(began: Duration, reporter: Reporter) -> Self {
        Self { began, ended: began, counts: RequestCounts::default(), source: (reporter, 0) }
    }

    /// Converts the sample to the form that datacenters exchange, with ages at `now` instead of times.
    fn at(&self, now: Duration) -> ErrorSample {
        let age = |time: Duration| millis(now.saturating_sub(time));
        let RequestCounts { requests, errors, .. } = self.counts;
        ErrorSample { requests, errors, began_ms: age(self.began), ended_ms: age(self.ended) }
    }
}
