//! Whether the reports about a target prove that it answers with errors. Pure functions.
//!
//! Any service can claim that its calls fail, and a broken caller really sees errors. So errors only count if most
//! callers see them, and if they are confirmed in one of these ways:
//!
//! - the service reports them about itself;
//! - two services report them with different tokens;
//! - the token needs no confirmation ([`Reporter::Trusted`]), and the service itself does not contradict it.

use std::{collections::BTreeSet, time::Duration};

use api::catalog::Text;
use serde::{Deserialize, Serialize};
use state::caller_limits::LimitKey;
use topology::duration::millis;

/// The samples of a witness that are kept. Errors must last through all of them before lookups move.
pub(super) const SAMPLES_MAX: usize = 3;

/// A sample has errors if it reaches both. With 0.5 % of errors, one in 2,000 of the smallest samples does.
const ERROR_RATE_MIN: f64 = 0.05;
const ERRORS_MIN: u64 = 3;

/// Errors have ended if a witness has seen none in so many requests that it would have expected this number. That happens
/// by chance less than once in 100,000 times.
const MISSING_ERRORS: f64 = 14.0;

/// A rate is clearly worse than another one if it is more than this many times as high.
pub const CLEARLY_WORSE: f64 = 3.0;

/// The token of a report.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Reporter {
    /// It may change every service anyway, as everybody may without ACLs.
    Trusted,
    /// A hash of its accessor ID.
    Token(u32),
}

/// What one datacenter has been told about a target.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct TargetWitnesses {
    pub key: LimitKey,
    pub witnesses: Vec<Witness>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Witness {
    /// The calling service; `None` if the service reports about itself.
    pub caller: Option<Text>,
    pub reporter: Reporter,
    /// Whether it still reports requests.
    pub is_current: bool,
    /// The last one first.
    pub samples: Vec<ErrorSample>,
    /// The number of requests since its last report with an error.
    pub clean_requests: u64,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct ErrorSample {
    pub requests: u64,
    pub errors: u64,
    /// How long ago it began and ended. The clocks of datacenters may differ.
    pub began_ms: u64,
    pub ended_ms: u64,
}

/// Why the reports do not prove lasting errors.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Doubt {
    NoErrors,
    NoMajority,
    Unconfirmed,
}

/// The witnesses that count for the callers of one datacenter.
#[derive(Debug, Clone, Default)]
pub struct Evidence(Vec<Witness>);

impl Evidence {
    /// `local` are the witnesses in the datacenter of the callers. `remote` are those in the datacenter of the target,
    /// whose callers only count if there are no local ones: the errors may come from the line.
    pub fn new(local: &[Witness], remote: &[Witness]) -> Self {
        let has_callers = local.iter().any(|it| it.is_current && it.caller.is_some());
        let remote = remote.iter().filter(|it| !has_callers || it.caller.is_none());
        Self(local.iter().chain(remote).filter(|it| !it.samples.is_empty()).cloned().collect())
    }

    /// Returns the error rate, if confirmed errors have lasted for this many samples.
    pub fn lasting_errors(&self, samples: usize) -> Result<f64, Doubt> {
        let failing = Vec::from_iter(self.current().filter(|it| it.fails_steadily(samples)));
        let onset_ms = failing.iter().map(|it| it.samples[samples - 1].began_ms).max();
        let onset_ms = onset_ms.ok_or(Doubt::NoErrors)?;
        // A quiet caller whose last sample is older than the errors has no opinion yet.
        let dissent = self.voices(|last| !last.has_errors() && last.began_ms <= onset_ms);
        if dissent > 0 && self.voices(ErrorSample::has_errors) <= dissent {
            return Err(Doubt::NoMajority);
        }
        let agreeing = Vec::from_iter(self.current().filter(|it| it.samples[0].has_errors()));
        let is_confirmed = self.is_confirmed(&failing, &agreeing);
        is_confirmed.then(|| lowest_rate(&failing, samples)).ok_or(Doubt::Unconfirmed)
    }

    /// Returns the error rate, unless the errors have ended.
    pub(super) fn remaining_errors(&self) -> Option<f64> {
        let failing = Vec::from_iter(self.current().filter(|it| !it.has_recovered()));
        self.is_confirmed(&failing, &failing).then(|| lowest_rate(&failing, SAMPLES_MAX))
    }

    /// Returns whether the target is not clearly better than one with this error rate, in its last `samples`. Only
    /// witnesses count whose last sample began `within` this time. A single ordinary token cannot stop a move either.
    pub(super) fn is_as_bad_as(&self, rate: f64, samples: usize, within: Duration) -> bool {
        let is_bad = |it: &ErrorSample| it.has_errors() && it.rate() * CLEARLY_WORSE > rate;
        let is_failing = |it: &&Witness| {
            it.samples.get(..samples).is_some_and(|last| last.iter().all(is_bad))
                && it.samples[0].began_ms <= millis(within)
        };
        let failing = Vec::from_iter(self.current().filter(is_failing));
        let callers = voices(failing.iter().copied());
        let is_confirmed =
            callers >= 2 || failing.iter().any(|it| it.reporter == Reporter::Trusted);
        failing.iter().any(|it| it.caller.is_none())
            || (is_confirmed && callers > self.voices(|last| !is_bad(last)))
    }

    /// Returns whether a sample has ended `within` this time.
    pub(super) fn has_sample(&self, within: Duration) -> bool {
        self.current().any(|it| it.samples[0].ended_ms <= millis(within))
    }

    /// Returns the highest error rate in the last samples, also of witnesses that have become silent.
    pub fn last_known_rate(&self) -> f64 {
        self.0.iter().map(|it| lowest_rate(&[it], SAMPLES_MAX)).fold(0.0, f64::max)
    }

    fn current(&self) -> impl Iterator<Item = &Witness> {
        self.0.iter().filter(|witness| witness.is_current)
    }

    /// Counts the callers whose last sample meets a condition.
    fn voices(&self, condition: impl Fn(&ErrorSample) -> bool) -> usize {
        voices(self.current().filter(|witness| condition(&witness.samples[0])))
    }

    fn is_confirmed(&self, failing: &[&Witness], agreeing: &[&Witness]) -> bool {
        let is_contradicted =
            self.current().any(|it| it.caller.is_none() && !agreeing.contains(&it));
        let needs_no_other = |it: &&Witness| {
            it.caller.is_none() || (it.reporter == Reporter::Trusted && !is_contradicted)
        };
        failing.iter().any(needs_no_other)
            || (!failing.is_empty() && voices(agreeing.iter().copied()) >= 2)
    }
}

/// Counts callers. Those with the same token count once: a token may be valid for many names.
fn voices<'a>(witnesses: impl Iterator<Item = &'a Witness>) -> usize {
    let voices = witnesses.filter_map(|witness| {
        let caller = witness.caller.as_ref()?;
        Some((witness.reporter, (witness.reporter == Reporter::Trusted).then_some(caller)))
    });
    BTreeSet::from_iter(voices).len()
}

/// Returns the lowest error rate of any witness in its last `samples`, so that one false report cannot raise it.
fn lowest_rate(witnesses: &[&Witness], samples: usize) -> f64 {
    let rate = |witness: &&Witness| {
        let last = || witness.samples.iter().take(samples);
        let errors: f64 = last().map(|sample| sample.errors as f64).sum();
        errors / last().map(|sample| sample.requests as f64).sum::<f64>().max(1.0)
    };
    witnesses.iter().map(rate).fold(1.0, f64::min)
}

impl Witness {
    /// A short burst, such as a restart, reaches into the samples before and after it, but with far fewer errors.
    fn fails_steadily(&self, samples: usize) -> bool {
        let Some(last) = self.samples.get(..samples) else { return false };
        let highest = highest_rate(last);
        last.iter().all(|sample| sample.has_errors() && sample.rate() * CLEARLY_WORSE >= highest)
    }

    /// The limit of a sample is half of that at which errors begin. After a move, two samples of the remaining requests
    /// take long, so a series without errors also counts.
    fn has_recovered(&self) -> bool {
        let is_clean = |sample: &ErrorSample| sample.rate() < ERROR_RATE_MIN / 2.0;
        self.samples.iter().take(2).all(is_clean)
            || self.clean_requests as f64 * highest_rate(&self.samples) >= MISSING_ERRORS
    }
}

fn highest_rate(samples: &[ErrorSample]) -> f64 {
    samples.iter().map(ErrorSample::rate).fold(0.0, f64::max)
}

impl TargetWitnesses {
    pub(super) fn has_errors(&self) -> bool {
        self.witnesses.iter().any(|it| it.samples.first().is_some_and(ErrorSample::has_errors))
    }

    /// Returns the witnesses as they are this much later.
    pub(super) fn aged(&self, by: Duration) -> Vec<Witness> {
        let mut witnesses = self.witnesses.clone();
        for sample in witnesses.iter_mut().flat_map(|witness| &mut witness.samples) {
            sample.began_ms = sample.began_ms.saturating_add(millis(by));
            sample.ended_ms = sample.ended_ms.saturating_add(millis(by));
        }
        witnesses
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
