//! Whether the reports about a target prove that it answers with errors. Pure functions.
//!
//! A *target* is the instances of a service in one datacenter. An *observer* reports on the target:
//! its own instances, or a service that calls them. A *sample* counts the requests and errors that
//! one observer has reported in one period.
//!
//! Any service can claim that its calls fail, and a broken caller really sees errors. So errors only count if most
//! callers see them, and if they are confirmed in one of these ways:
//!
//! - the service reports them about itself;
//! - two services report them with different tokens;
//! - the token needs no confirmation ([`Reporter::Trusted`]), and the service itself does not contradict it.

use std::{collections::BTreeSet, time::Duration};

use api::catalog::Text;
use primitives::duration::millis;
use serde::{Deserialize, Serialize};
use state::caller_limits::LimitKey;

/// The number of samples that are kept for each observer. Errors must last through all of them before lookups
/// move.
pub(super) const SAMPLES_MAX: usize = 3;

/// A sample has errors if it reaches both this rate and [`ERRORS_MIN`]. A service that normally fails 0.5 %
/// of its requests reaches both by chance in one of 2,000 samples of 30 requests.
pub(super) const ERROR_RATE_MIN: f64 = 0.05;
const ERRORS_MIN: u64 = 3;

/// Errors have ended if an observer has seen none where its earlier rate predicts this many: at a rate of 20 %,
/// after 70 clean requests. That happens by chance less than once in 100,000 times.
const MISSING_ERRORS: f64 = 14.0;

/// A rate is clearly worse than another one if it is more than this many times as high.
const CLEARLY_WORSE: f64 = 3.0;

/// For the readiness check, a rate is also clearly worse if it is higher by this margin, because a
/// usual rate such as 40 % cannot triple.
const CLEARLY_WORSE_MARGIN: f64 = 0.25;

/// How many samples in a row must have errors before they are a finding of the readiness. Moving lookups needs
/// [`SAMPLES_MAX`], but pausing a drain costs less.
const FINDING_SAMPLES: usize = 2;

/// From this rate on, errors that are too recent for a finding make the readiness unknown. Random errors do not reach this rate.
const EARLY_RATE_MIN: f64 = 0.25;

/// The token of a report.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Reporter {
    /// A token with `service:write` on all services, or any token if ACLs are disabled. It could
    /// change every service anyway, so its reports need no confirmation unless the service itself
    /// contradicts them.
    Trusted,
    /// Any other token, identified by a hash of its accessor ID.
    Token(u32),
}

/// What one datacenter has been told about a target.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct TargetObservers {
    pub key: LimitKey,
    #[serde(rename = "witnesses")]
    pub observers: Vec<Observer>,
    /// The error rate that the datacenter has stored ([`state::caller_limits::CallerLimit::failed_percent`]).
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub failed_percent: Option<u8>,
}

/// A source of reports about a target: the target's own instances, or one service that calls them.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Observer {
    /// The calling service; `None` if the service reports about itself.
    pub caller: Option<Text>,
    pub reporter: Reporter,
    /// Whether the observer has reported requests recently. Silent observers only tell what the usual rate was.
    pub is_current: bool,
    /// The completed samples, newest first.
    pub samples: Vec<ErrorSample>,
    /// The requests since the last completed sample, if there is none or if they have errors.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub open_sample: Option<ErrorSample>,
    /// The number of requests that the observer has reported since its last report with an error.
    pub clean_requests: u64,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct ErrorSample {
    pub requests: u64,
    pub errors: u64,
    /// How many milliseconds ago the sample began. Ages are sent instead of times, because the clocks of
    /// datacenters may differ.
    pub began_ms: u64,
    /// How many milliseconds ago the sample ended.
    pub ended_ms: u64,
}

/// Why the reports do not prove lasting errors.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Doubt {
    NoErrors,
    NoMajority,
    Unconfirmed,
}

/// What has become of the errors that a target had.
#[derive(Debug, Clone, Copy, PartialEq)]
pub(super) enum Outlook {
    /// They continue, at this rate from 0 to 1.
    Errors(f64),
    /// The reports are too few, or too old, to tell.
    Undecided,
    /// An observer has seen the errors end, and the remaining observers are not enough to confirm that they continue.
    Recovered { is_confirmed: bool },
}

/// Errors that speak against sending the requests of one target to another one, with their rate from 0 to 1.
#[derive(Debug, Clone, Copy, PartialEq)]
pub enum ReceiverErrors {
    Confirmed(f64),
    /// The errors were confirmed, but no reports have arrived since.
    LastKnown(f64),
    /// The errors are reported, but by too few observers or for too few requests. The service does not contradict them.
    Claimed(f64),
}

/// The observers that count for the callers of one datacenter.
#[derive(Debug, Clone, Default)]
pub struct Evidence {
    observers: Vec<Observer>,
    /// The highest stored error rate, from 0 to 1.
    stored_rate: f64,
}

impl Evidence {
    /// Selects the observers that count. `local` are those in the callers' datacenter, and `remote` those in
    /// the target's datacenter. Remote callers only count if there are no current local ones, because they do
    /// not see errors that come from the link between the datacenters.
    pub fn new(local: &[Observer], remote: &[Observer]) -> Self {
        let has_callers =
            local.iter().any(|observer| observer.is_current && observer.caller.is_some());
        let remote = remote.iter().filter(|observer| !has_callers || observer.caller.is_none());
        Self { observers: local.iter().chain(remote).cloned().collect(), stored_rate: 0.0 }
    }

    /// Combines all observers in the reports. The readiness check uses them all, so that no
    /// observer can hide the errors of another.
    pub fn of_all<'a>(reports: impl Iterator<Item = &'a TargetObservers>) -> Self {
        let mut evidence = Self::default();
        for report in reports {
            evidence.observers.extend_from_slice(&report.observers);
            let stored_rate = f64::from(report.failed_percent.unwrap_or(0)) / 100.0;
            evidence.stored_rate = evidence.stored_rate.max(stored_rate);
        }
        evidence
    }

    /// Returns the errors of this target if its error rate is clearly worse than the rate of the `replaced` target.
    ///
    /// Each observer is compared with its own reports about the `replaced` target, or else with the service's reports.
    /// Reports of success never outweigh reports of errors. So whatever a caller reports, it can only excuse the errors that it sees itself.
    pub fn errors_beyond(&self, replaced: &Self) -> Option<ReceiverErrors> {
        let is_worse = |observer: &&Observer| {
            is_clearly_worse(
                observer.rate(FINDING_SAMPLES),
                replaced.usual_rate(observer.caller.as_ref()),
            )
        };
        let failing = Vec::from_iter(self.steadily_failing().into_iter().filter(is_worse));
        if self.is_confirmed(&failing, &failing) {
            return Some(ReceiverErrors::Confirmed(lowest_rate(&failing, FINDING_SAMPLES)));
        }

        let usual_rate = replaced.usual_rate(None).max(replaced.stored_rate);
        if self.confirmed_errors().is_none() && is_clearly_worse(self.stored_rate, usual_rate) {
            return Some(ReceiverErrors::LastKnown(self.stored_rate));
        }

        // A quiet service needs minutes for its samples, so the first errors count here.
        let early_rate = |observer: &Observer| {
            let rate = observer.latest().filter(|sample| sample.has_errors())?.rate();
            let usual_rate = replaced.usual_rate(observer.caller.as_ref());
            (rate >= EARLY_RATE_MIN && is_clearly_worse(rate, usual_rate)).then_some(rate)
        };
        let lasting = failing.iter().map(|observer| observer.rate(FINDING_SAMPLES));
        let rate = lasting.chain(self.reporting().filter_map(early_rate)).reduce(f64::min)?;
        let mut own = self.current().filter(|observer| observer.caller.is_none()).peekable();
        let is_contradicted = own.peek().is_some() && !own.any(Observer::has_errors);
        (!is_contradicted).then_some(ReceiverErrors::Claimed(rate))
    }

    /// Returns the error rate, from 0 to 1, if it has lasted long enough for a finding and is confirmed.
    pub(super) fn confirmed_errors(&self) -> Option<f64> {
        let failing = self.steadily_failing();
        self.is_confirmed(&failing, &failing).then(|| lowest_rate(&failing, FINDING_SAMPLES))
    }

    fn steadily_failing(&self) -> Vec<&Observer> {
        self.current().filter(|observer| observer.fails_steadily(FINDING_SAMPLES)).collect()
    }

    /// Returns the last error rate that a caller has seen, or else that the service has reported about itself (`None`).
    fn usual_rate(&self, caller: Option<&Text>) -> f64 {
        let rate_of = |caller: Option<&Text>| {
            let observers =
                self.observers.iter().filter(|observer| observer.caller.as_ref() == caller);
            observers.map(|observer| observer.rate(SAMPLES_MAX)).reduce(f64::max)
        };
        let stored = self.observers.is_empty().then_some(self.stored_rate);
        rate_of(caller).or_else(|| rate_of(None)).or(stored).unwrap_or(0.0)
    }

    /// Returns the lowest error rate, from 0 to 1, of the current observers that have failed
    /// steadily in their last `samples` samples, if most callers agree and the errors are
    /// confirmed. Otherwise returns what is missing.
    pub fn lasting_errors(&self, samples: usize) -> Result<f64, Doubt> {
        let failing =
            Vec::from_iter(self.current().filter(|observer| observer.fails_steadily(samples)));
        let onset_ms = failing.iter().map(|observer| observer.samples[samples - 1].began_ms).max();
        let onset_ms = onset_ms.ok_or(Doubt::NoErrors)?;

        // Count the callers that see no errors. A quiet caller whose last sample began before the errors does
        // not count.
        let dissent = self.voices(|last| !last.has_errors() && last.began_ms <= onset_ms);
        if dissent > 0 && self.voices(ErrorSample::has_errors) <= dissent {
            return Err(Doubt::NoMajority);
        }

        let agreeing =
            Vec::from_iter(self.current().filter(|observer| observer.samples[0].has_errors()));
        let is_confirmed = self.is_confirmed(&failing, &agreeing);
        is_confirmed.then(|| lowest_rate(&failing, samples)).ok_or(Doubt::Unconfirmed)
    }

    /// Returns what has become of earlier errors. `has_recovered` judges an observer that has a completed sample.
    pub(super) fn outlook(&self, has_recovered: fn(&Observer) -> bool) -> Outlook {
        let (recovered, mut failing): (Vec<_>, Vec<_>) =
            self.current().partition(|observer| has_recovered(observer));
        if self.is_confirmed(&failing, &failing) {
            return Outlook::Errors(lowest_rate(&failing, SAMPLES_MAX));
        }

        // A new leader has no samples of quiet observers yet, so their first errors count here.
        failing.extend(
            self.reporting()
                .filter(|observer| observer.open_sample.is_some_and(|sample| sample.errors > 0)),
        );
        if recovered.is_empty() || self.is_confirmed(&failing, &failing) {
            return Outlook::Undecided;
        }
        Outlook::Recovered { is_confirmed: self.is_confirmed(&recovered, &recovered) }
    }

    /// Returns whether any observer has reported requests recently.
    pub(super) fn is_current(&self) -> bool {
        self.reporting().next().is_some()
    }

    /// Returns whether moving lookups to this target would not help: in each of its last `samples`
    /// samples, it has errors at more than a third of `rate`, the error rate of the target that the
    /// lookups leave. Only observers whose last sample began at most `within` ago count as failing.
    /// The errors must be reported by the service itself, or by a majority of callers that is more
    /// than a single ordinary token.
    pub(super) fn is_as_bad_as(&self, rate: f64, samples: usize, within: Duration) -> bool {
        let is_bad =
            |sample: &ErrorSample| sample.has_errors() && sample.rate() * CLEARLY_WORSE > rate;
        let is_failing = |observer: &&Observer| {
            observer.samples.get(..samples).is_some_and(|last| last.iter().all(is_bad))
                && observer.samples[0].began_ms <= millis(within)
        };
        let failing = Vec::from_iter(self.current().filter(is_failing));

        let callers = voices(failing.iter().copied());
        let is_confirmed =
            callers >= 2 || failing.iter().any(|observer| observer.reporter == Reporter::Trusted);
        failing.iter().any(|observer| observer.caller.is_none())
            || (is_confirmed && callers > self.voices(|last| !is_bad(last)))
    }

    /// Returns whether any current observer has a sample that ended at most `within` ago.
    pub(super) fn has_sample(&self, within: Duration) -> bool {
        self.current().any(|observer| observer.samples[0].ended_ms <= millis(within))
    }

    fn reporting(&self) -> impl Iterator<Item = &Observer> {
        self.observers.iter().filter(|observer| observer.is_current)
    }

    /// Returns the reporting observers that have a completed sample.
    fn current(&self) -> impl Iterator<Item = &Observer> {
        self.reporting().filter(|observer| !observer.samples.is_empty())
    }

    /// Counts the current, independent callers whose last sample meets a condition.
    fn voices(&self, condition: impl Fn(&ErrorSample) -> bool) -> usize {
        voices(self.current().filter(|observer| condition(&observer.samples[0])))
    }

    /// Returns whether errors are confirmed in one of the ways that the module documentation lists. `failing`
    /// are the observers that claim the errors, and `agreeing` all observers that see errors now.
    fn is_confirmed(&self, failing: &[&Observer], agreeing: &[&Observer]) -> bool {
        let is_contradicted = self
            .current()
            .any(|observer| observer.caller.is_none() && !agreeing.contains(&observer));
        let needs_no_other = |observer: &&Observer| {
            observer.caller.is_none()
                || (observer.reporter == Reporter::Trusted && !is_contradicted)
        };
        failing.iter().any(needs_no_other)
            || (!failing.is_empty() && voices(agreeing.iter().copied()) >= 2)
    }
}

/// Counts the independent callers among the observers. Callers with the same ordinary token count once,
/// because one token may be valid for many service names.
fn voices<'a>(observers: impl Iterator<Item = &'a Observer>) -> usize {
    let voices = observers.filter_map(|observer| {
        let caller = observer.caller.as_ref()?;
        Some((observer.reporter, (observer.reporter == Reporter::Trusted).then_some(caller)))
    });
    voices.collect::<BTreeSet<_>>().len()
}

/// Returns the lowest error rate that any reporting service has over its last `samples` samples, or
/// 1 if no service reports. With the lowest rate, one false report cannot raise the result.
fn lowest_rate(observers: &[&Observer], samples: usize) -> f64 {
    observers.iter().map(|observer| observer.rate(samples)).fold(1.0, f64::min)
}

fn is_clearly_worse(rate: f64, usual: f64) -> bool {
    rate > (usual * CLEARLY_WORSE).min(usual + CLEARLY_WORSE_MARGIN)
}

impl Observer {
    /// Returns whether the latest requests of the observer have errors.
    pub(super) fn has_errors(&self) -> bool {
        self.latest().is_some_and(ErrorSample::has_errors)
    }

    fn latest(&self) -> Option<&ErrorSample> {
        self.open_sample.as_ref().or(self.samples.first())
    }

    /// Returns the error rate, from 0 to 1, over the last `samples` samples.
    fn rate(&self, samples: usize) -> f64 {
        let last = || self.samples.iter().take(samples).chain(&self.open_sample);
        let errors: f64 = last().map(|sample| sample.errors as f64).sum();
        errors / last().map(|sample| sample.requests as f64).sum::<f64>().max(1.0)
    }

    /// Returns whether each of the last `samples` samples has errors, with at least a third of the highest
    /// rate among them. That excludes a short burst, such as a restart, which reaches into the neighbouring
    /// samples with far fewer errors.
    fn fails_steadily(&self, samples: usize) -> bool {
        let Some(last) = self.samples.get(..samples) else { return false };
        let highest = highest_rate(last);
        last.iter().all(|sample| sample.has_errors() && sample.rate() * CLEARLY_WORSE >= highest)
    }

    /// Returns whether the observer's errors have ended: its last two samples are below half of
    /// [`ERROR_RATE_MIN`], or it has had a long run without errors ([`MISSING_ERRORS`]). The second rule is
    /// needed because few requests remain after a move, so two samples take long.
    pub(super) fn has_recovered(&self) -> bool {
        let is_clean = |sample: &ErrorSample| sample.rate() < ERROR_RATE_MIN / 2.0;
        self.samples.iter().take(2).all(is_clean)
            || self.clean_requests as f64 * highest_rate(&self.samples) >= MISSING_ERRORS
    }
}

fn highest_rate(samples: &[ErrorSample]) -> f64 {
    samples.iter().map(ErrorSample::rate).fold(0.0, f64::max)
}

impl TargetObservers {
    pub(super) fn has_errors(&self) -> bool {
        self.observers.iter().any(|observer| observer.is_current && observer.has_errors())
    }

    pub(super) fn has_samples(&self) -> bool {
        self.observers.iter().any(|observer| !observer.samples.is_empty())
    }

    /// Returns the observers with the ages of their samples increased `by` the time since they were received.
    pub(super) fn aged(&self, by: Duration) -> Vec<Observer> {
        let mut observers = self.observers.clone();
        for sample in observers.iter_mut().flat_map(|observer| &mut observer.samples) {
            sample.began_ms = sample.began_ms.saturating_add(millis(by));
            sample.ended_ms = sample.ended_ms.saturating_add(millis(by));
        }
        observers
    }
}

impl ErrorSample {
    pub(super) fn has_errors(&self) -> bool {
        self.errors >= ERRORS_MIN && self.rate() >= ERROR_RATE_MIN
    }

    fn rate(&self) -> f64 {
        self.errors as f64 / self.requests.max(1) as f64
    }
}

#[cfg(test)]
mod tests;
