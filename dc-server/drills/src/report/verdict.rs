//! The result of a limit: met, exceeded, not tested or inconclusive. Only a measurement can meet a limit, and a drill only passes if all
//! its limits are met.

use std::fmt;

use serde::{Deserialize, Serialize};

const NOT_TESTED: &str = "not tested: ";

/// From best to worst.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(from = "VerdictFields", into = "VerdictFields")]
pub enum Verdict {
    Met,
    /// Other work on the machine explains why the limit was not met.
    Inconclusive,
    #[default]
    NotTested,
    Exceeded,
}

/// What a drill has found out about a limit.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Measurement {
    /// With the measured value.
    Within(String),
    Beyond(String),
    /// With the reason, and what to do.
    Missing(String),
}

/// A limit and the measured value.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct LimitResult {
    /// What was checked.
    pub what: String,
    pub limit: String,
    pub measured: String,
    #[serde(flatten)]
    pub verdict: Verdict,
    /// Whether it is a recovery time or a number of lost records. The page shows these first.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub headline: bool,
    /// What has gone wrong, if the limit was not met and its name would read like a success.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub failure: String,
    /// In the drill of an application, whether the limit is about Causeway instead.
    #[serde(default, rename = "causeway", skip_serializing_if = "std::ops::Not::not")]
    pub is_about_causeway: bool,
}

impl Verdict {
    /// Returns the worst verdict. Without a limit, nothing was tested.
    pub fn of_all(limits: &[LimitResult]) -> Self {
        limits.iter().map(|limit| limit.verdict).max().unwrap_or(Self::NotTested)
    }

    pub fn is_met(self) -> bool {
        self == Self::Met
    }

    /// Returns the word for tables.
    pub fn label(self) -> &'static str {
        match self {
            Self::Met => "pass",
            Self::Inconclusive => "INCONCLUSIVE",
            Self::NotTested => "NOT TESTED",
            Self::Exceeded => "FAIL",
        }
    }
}

impl Measurement {
    pub fn of(is_within: bool, value: String) -> Self {
        if is_within { Self::Within(value) } else { Self::Beyond(value) }
    }
}

impl LimitResult {
    pub fn new(what: impl Into<String>, limit: impl Into<String>, found: Measurement) -> Self {
        let (verdict, measured) = match found {
            Measurement::Within(value) => (Verdict::Met, value),
            Measurement::Beyond(value) => (Verdict::Exceeded, value),
            Measurement::Missing(reason) => (Verdict::NotTested, format!("{NOT_TESTED}{reason}")),
        };
        Self { what: what.into(), limit: limit.into(), measured, verdict, ..Self::default() }
    }

    /// Returns the result of a step of the drill file that could not be run.
    pub fn skipped_step(step: &str, reason: String) -> Self {
        Self::new(format!("step: {step}"), "runs", Measurement::Missing(reason))
    }

    pub fn as_headline(self) -> Self {
        Self { headline: true, ..self }
    }

    /// Adds the words for a limit that was exceeded.
    pub fn failing_as(self, failure: &str) -> Self {
        if self.verdict != Verdict::Exceeded {
            return self;
        }
        Self { failure: failure.to_owned(), ..self }
    }

    /// Makes a limit that was not met inconclusive, if the machine is the `cause`. Only for limits that depend on speed.
    pub fn excused_by(self, cause: Option<String>) -> Self {
        let Some(cause) = cause.filter(|_| !self.is_met()) else { return self };
        Self {
            verdict: Verdict::Inconclusive,
            measured: format!("{}; {cause}", self.measured.trim_start_matches(NOT_TESTED)),
            ..self
        }
    }

    /// Returns what has gone wrong, or else what was checked.
    pub fn title(&self) -> &str {
        if self.failure.is_empty() { &self.what } else { &self.failure }
    }

    pub fn is_met(&self) -> bool {
        self.verdict.is_met()
    }
}

impl fmt::Display for LimitResult {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}: {} (limit: {})", self.title(), self.measured, self.limit)
    }
}

/// A verdict in JSON. Reports of earlier versions only have `kept`.
#[derive(Serialize, Deserialize)]
struct VerdictFields {
    kept: bool,
    verdict: Option<VerdictName>,
}

#[derive(Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
enum VerdictName {
    Met,
    Inconclusive,
    NotTested,
    Exceeded,
}

impl From<Verdict> for VerdictFields {
    fn from(verdict: Verdict) -> Self {
        let name = match verdict {
            Verdict::Met => VerdictName::Met,
            Verdict::Inconclusive => VerdictName::Inconclusive,
            Verdict::NotTested => VerdictName::NotTested,
            Verdict::Exceeded => VerdictName::Exceeded,
        };
        Self { kept: verdict.is_met(), verdict: Some(name) }
    }
}

impl From<VerdictFields> for Verdict {
    fn from(fields: VerdictFields) -> Self {
        match fields {
            VerdictFields { verdict: Some(VerdictName::NotTested), .. } => Self::NotTested,
            VerdictFields { verdict: Some(VerdictName::Inconclusive), .. } => Self::Inconclusive,
            VerdictFields { kept: true, .. } => Self::Met,
            VerdictFields { kept: false, .. } => Self::Exceeded,
        }
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn a_missing_measurement_is_not_kept() {
        let limit = LimitResult::new("lost", "0", Measurement::Missing("no list".to_owned()));
        let written = serde_json::to_value(&limit).unwrap();
        assert_eq!((&written["kept"], &written["verdict"]), (&json!(false), &json!("not-tested")));
        assert_eq!(serde_json::from_value::<LimitResult>(written).unwrap(), limit);
    }

    #[test]
    fn limits_of_earlier_reports_are_met_or_exceeded() {
        for (kept, verdict) in [(true, Verdict::Met), (false, Verdict::Exceeded)] {
            let stored = json!({ "what": "lost", "limit": "0", "measured": "0", "kept": kept });
            assert_eq!(serde_json::from_value::<LimitResult>(stored).unwrap().verdict, verdict);
        }
    }

    #[test]
    fn a_drill_without_limits_does_not_pass() {
        assert_eq!(Verdict::of_all(&[]), Verdict::NotTested);
    }
}
