//! The requests and errors that proxies report for each *target*: the instances of a service in one datacenter. A pure
//! state machine; `now` is the time since the start of the server.
//!
//! Each *observer* of a target has its own samples: the instances of the service, and each service that calls them.
//!
//! Reports may name any service, and any token may send many. So only targets with instances are kept, silent observers
//! leave first, and each token has a quota. What a service reports about itself always has room.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use api::{
    catalog::{Text, fold},
    rpc::mesh::{RequestCounts, TrafficReport},
};
use host::metrics::count_overflow;
use state::{caller_limits::LimitKey, catalog::FoldedKey};
use topology::Datacenter;

use super::{
    evidence::{ERROR_RATE_MIN, Reporter, TargetObservers},
    observer_series::{ObserverSeries, SILENCE_MAX},
};

/// How long a silent observer is remembered. A drain needs the old error rate of the drained datacenter, which
/// gets no requests any more, to compare the receivers with it.
const MEMORY: Duration = Duration::from_secs(60 * 60);

/// Maximum number of callers of all targets, which take about 100 MiB.
const OBSERVERS_MAX: usize = 200_000;
/// Maximum number of observers for one token that may not write all services. It leaves room for other tokens.
const TOKEN_OBSERVERS_MAX: usize = 20_000;
/// Maximum number of callers of one target.
const TARGET_OBSERVERS_MAX: usize = 64;
/// Maximum number of callers of one target for one token that may not write all services.
const TARGET_TOKEN_OBSERVERS_MAX: usize = 8;

/// Maximum number of targets with errors that the leader examines, and tells other datacenters about.
pub(super) const TARGETS_MAX: usize = 512;

/// The observers of a target, by the name of the calling service. The target's own instances have the empty name.
type Observers = BTreeMap<FoldedKey, ObserverSeries>;

#[derive(Debug, Default)]
pub(super) struct ErrorTable {
    targets: BTreeMap<LimitKey, Observers>,
    /// The targets with an observer whose latest requests have errors, and the token of such an observer.
    suspects: BTreeMap<LimitKey, (Suspicion, Reporter)>,
    /// The suspects in the order of their importance; `None` if they have changed since.
    ranking: Option<Vec<(LimitKey, Suspicion)>>,
    /// How many of the observers in `targets` each token has created. All trusted tokens share one entry.
    created: BTreeMap<Reporter, usize>,
    /// The total number of observers in `targets`.
    observers: usize,
    /// The services whose error reports were dropped because the table was full, and when that last happened.
    dropped: BTreeMap<FoldedKey, Duration>,
}

/// How much the errors of a target matter, in descending order of importance.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Suspicion {
    /// The service itself, a trusted token or two tokens report them.
    Confirmed,
    Unconfirmed,
    /// Their observers have become silent.
    Past,
}

/// The requests to a target in the status window, with the cancelled ones resolved.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct RecentCounts {
    /// The requests that local callers report having sent to the target.
    pub(super) callers: RequestCounts,
    /// The requests that the target's own instances report having received.
    pub(super) instances: RequestCounts,
}

impl ErrorTable {
    pub(super) fn record(
        &mut self,
        home: &Datacenter,
        report: &TrafficReport,
        reporter: Reporter,
        has_instances: impl Fn(&LimitKey) -> bool,
        now: Duration,
    ) {
        let caller = fold(&report.service);
        let own = (caller.clone(), home.clone());
        let inbound = (own.clone(), Text::default(), report.inbound.counts);
        let upstreams = report.upstreams.iter().map(|(dc, service, traffic)| {
            ((fold(service), dc.clone()), caller.clone(), traffic.counts)
        });

        for (key, observer, counts) in upstreams.chain([inbound]) {
            let known = self.targets.get(&key);
            if known.is_none_or(|observers| !observers.contains_key(&observer)) {
                if counts.is_empty() || (known.is_none() && !has_instances(&key)) {
                    continue;
                }
                let has_errors = counts.resolve_cancelled().error_rate() >= ERROR_RATE_MIN;
                let is_own = is_own(&observer, &key);
                let is_over_quota = !is_own && self.is_over_quota(reporter, 1.0);
                if is_over_quota || (!is_own && self.observers >= OBSERVERS_MAX) {
                    count_overflow("error_reports");
                    // If a token exceeds its quota, only its own service is marked as having
                    // dropped errors, not the service that it reports on.
                    let affected = if is_over_quota { &own } else { &key };
                    if has_errors && has_instances(affected) {
                        self.dropped.insert(affected.0.clone(), now);
                    }
                    continue;
                }

                if !is_own && !self.make_room(&key, reporter, has_errors, now) {
                    continue;
                }
                *self.created.entry(reporter).or_default() += 1;
                self.observers += 1;
            }

            let observers = self.targets.entry(key.clone()).or_default();
            let series =
                observers.entry(observer).or_insert_with(|| ObserverSeries::new(reporter, now));
            series.add(counts, reporter, now);
            if series.has_errors() || self.suspects.contains_key(&key) {
                self.update_suspect(key, now);
            }
        }
    }

    /// Returns whether a token has used this `part` of its quota.
    fn is_over_quota(&self, reporter: Reporter, part: f64) -> bool {
        let created = self.created.get(&reporter).copied().unwrap_or(0);
        reporter != Reporter::Trusted && created as f64 >= part * TOKEN_OBSERVERS_MAX as f64
    }

    /// Returns whether a target has room for a new caller. If the target is full, evicts a silent caller, or a caller
    /// without errors if the new one has errors. So a rejected caller would only have repeated what others report.
    fn make_room(
        &mut self,
        key: &LimitKey,
        reporter: Reporter,
        has_errors: bool,
        now: Duration,
    ) -> bool {
        let Some(observers) = self.targets.get_mut(key) else { return true };
        let callers = || observers.iter().filter(|(name, _)| !is_own(name, key));
        let is_token_full = reporter != Reporter::Trusted
            && callers().filter(|(_, series)| series.creator == reporter).count()
                >= TARGET_TOKEN_OBSERVERS_MAX;
        if !is_token_full && callers().count() < TARGET_OBSERVERS_MAX {
            return true;
        }

        count_overflow("error_reports");
        let may_leave = |series: &ObserverSeries| {
            (!is_token_full || series.creator == reporter)
                && (!series.is_current(now) || (has_errors && !series.has_errors()))
        };
        let oldest = callers()
            .filter(|(_, series)| may_leave(series))
            .min_by_key(|(_, series)| series.last_request());
        let Some((name, creator)) = oldest.map(|(name, series)| (name.clone(), series.creator))
        else {
            return false;
        };

        observers.remove(&name);
        self.created.entry(creator).and_modify(|count| *count -= 1);
        self.observers -= 1;
        true
    }

    fn update_suspect(&mut self, key: LimitKey, now: Duration) {
        let observers = self.targets.get(&key).into_iter().flatten();
        let (current, silent): (Vec<_>, Vec<_>) = observers
            .filter(|(_, series)| series.has_errors())
            .partition(|(_, series)| series.is_current(now));
        let reporters = BTreeSet::from_iter(current.iter().map(|(_, series)| series.reporter()));
        let own = current
            .iter()
            .find(|(name, _)| is_own(name, &key))
            .map(|(_, series)| series.reporter());
        let is_confirmed =
            own.is_some() || reporters.len() >= 2 || reporters.contains(&Reporter::Trusted);

        let suspect = match (own.or(reporters.first().copied()), silent.first()) {
            (Some(reporter), _) if is_confirmed => Some((Suspicion::Confirmed, reporter)),
            (Some(reporter), _) => Some((Suspicion::Unconfirmed, reporter)),
            (None, Some((_, series))) => Some((Suspicion::Past, series.reporter())),
            (None, None) => None,
        };

        let before = match suspect {
            Some(suspect) => self.suspects.insert(key, suspect),
            None => self.suspects.remove(&key),
        };
        if before != suspect {
            self.ranking = None;
        }
    }

    /// Forgets the targets without instances, and the observers that have been silent for `MEMORY`. Where room is getting
    /// short, all silent observers leave.
    pub(super) fn expire(&mut self, has_instances: impl Fn(&LimitKey) -> bool, now: Duration) {
        let mut targets = std::mem::take(&mut self.targets);
        let mut created = BTreeMap::new();
        let is_crowded = self.observers * 2 >= OBSERVERS_MAX;
        targets.retain(|key, observers| {
            let has_instances = has_instances(key);
            observers.retain(|_, series| {
                let is_short = is_crowded || self.is_over_quota(series.creator, 0.5);
                let is_remembered = !is_short && now < series.reported_at + MEMORY;
                has_instances && (is_remembered || series.is_current(now))
            });
            observers.values().for_each(|series| *created.entry(series.creator).or_default() += 1);
            !observers.is_empty()
        });

        self.targets = targets;
        self.observers = created.values().sum();
        self.created = created;

        for key in Vec::from_iter(self.suspects.keys().cloned()) {
            self.update_suspect(key, now);
        }
        self.dropped.retain(|_, at| now < *at + SILENCE_MAX);
    }

    /// Returns at most `TARGETS_MAX` targets whose latest requests have errors, even if these are old.
    pub(super) fn suspects(&mut self) -> impl Iterator<Item = &LimitKey> {
        self.ranking().iter().take(TARGETS_MAX).map(|(key, _)| key)
    }

    /// Returns the targets from [`Self::suspects`] whose errors are current.
    pub(super) fn failing(&mut self) -> impl Iterator<Item = &LimitKey> {
        let examined = self.ranking().iter().take(TARGETS_MAX);
        examined.take_while(|(_, suspicion)| *suspicion != Suspicion::Past).map(|(key, _)| key)
    }

    /// Returns the services whose errors may be unknown, because a limit was reached.
    pub(super) fn overflows(&mut self) -> BTreeSet<FoldedKey> {
        let beyond = self.ranking().iter().skip(TARGETS_MAX);
        let confirmed = beyond.filter(|(_, suspicion)| *suspicion == Suspicion::Confirmed);
        let mut services = BTreeSet::from_iter(confirmed.map(|((service, _), _)| service.clone()));
        services.extend(self.dropped.keys().cloned());
        services
    }

    /// Ranks the targets with errors. The ranking alternates between the tokens, so that one token
    /// with many targets cannot displace the targets of another. Past errors come last.
    fn ranking(&mut self) -> &[(LimitKey, Suspicion)] {
        self.ranking.get_or_insert_with(|| {
            let mut turns = BTreeMap::<_, usize>::new();
            let mut ranked = Vec::new();
            for (key, suspect) in &self.suspects {
                let turn = turns.entry(*suspect).or_default();
                *turn += 1;
                ranked.push(((suspect.0 == Suspicion::Past, *turn), suspect.0, key));
            }
            ranked.sort_unstable();
            if ranked
                .get(TARGETS_MAX)
                .is_some_and(|(_, suspicion, _)| *suspicion != Suspicion::Past)
            {
                count_overflow("failing_targets");
            }
            ranked.into_iter().map(|(_, suspicion, key)| (key.clone(), suspicion)).collect()
        })
    }

    pub(super) fn observers(&self, key: &LimitKey, now: Duration) -> TargetObservers {
        let observers = self.targets.get(key).into_iter().flatten().map(|(name, series)| {
            series.to_observer((!is_own(name, key)).then(|| name.clone()), now)
        });
        TargetObservers { key: key.clone(), observers: observers.collect(), failed_percent: None }
    }

    /// Returns whether reports about a target keep coming, even without requests.
    pub(super) fn is_reported(&self, key: &LimitKey, now: Duration) -> bool {
        let mut observers = self.targets.get(key).into_iter().flat_map(BTreeMap::values);
        observers.any(|series| now < series.reported_at + SILENCE_MAX)
    }

    /// Returns the targets that have had requests in the status window.
    pub(super) fn recent(&self, now: Duration) -> impl Iterator<Item = (&LimitKey, RecentCounts)> {
        self.targets.iter().filter_map(move |(key, observers)| {
            let mut sums = RecentCounts::default();
            for (caller, series) in observers {
                let sum = if caller.is_empty() { &mut sums.instances } else { &mut sums.callers };
                *sum = sum.plus(series.recent(now).resolve_cancelled());
            }
            (!sums.callers.is_empty() || !sums.instances.is_empty()).then_some((key, sums))
        })
    }
}

/// Returns whether an observer is the service itself: its instances, or a load balancer with its name.
fn is_own(observer: &FoldedKey, (service, _): &LimitKey) -> bool {
    observer.is_empty() || observer == service
}

#[cfg(test)]
mod tests;
