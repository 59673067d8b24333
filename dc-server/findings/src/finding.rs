//! A problem, with the answers to the four questions of an operator.

use std::{fmt, time::Duration};

use serde::{Serialize, Serializer};

/// Each answer is a list of paragraphs.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize)]
#[serde(rename_all = "PascalCase")]
pub struct Finding {
    /// Stays the same in later versions, unlike the texts. docs/reference/status.md lists all codes.
    pub code: &'static str,
    pub state: State,
    pub title: String,
    #[serde(skip)]
    pub topic: Topic,
    /// The services that are the subject; empty for a problem of servers or datacenters.
    pub services: Vec<String>,
    /// The datacenters whose callers have lately asked for these services.
    pub callers: Vec<String>,
    #[serde(flatten)]
    pub since: Option<Since>,
    pub evidence: Vec<String>,
    /// Further evidence, which only the web UI shows, after a click.
    #[serde(skip)]
    pub details: Vec<String>,
    pub affected: Vec<String>,
    pub traffic: Vec<String>,
    /// The most important step first.
    pub action: Vec<Step>,
}

primitives::named_enum! {
    /// The most urgent first.
    #[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Serialize)]
    #[serde(rename_all = "lowercase")]
    pub enum State {
        /// Requests fail.
        Critical = "critical",
        /// Somebody has to act before requests fail.
        #[default]
        Warning = "warning",
        /// Nothing is known to be wrong, but not everything could be read.
        Unknown = "unknown",
        /// The state ends without a repair.
        Planned = "planned",
        Healthy = "healthy",
    }
}

/// Decides which of the specialised commands prints a finding.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum Topic {
    /// Datacenters, servers and agents.
    #[default]
    Federation,
    /// Services and their policies.
    Failover,
    Drain,
}

/// When a problem began.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
pub struct Since {
    /// Milliseconds since 1970.
    #[serde(rename = "SinceMs")]
    pub time_ms: u64,
    #[serde(skip)]
    pub age: Duration,
}

/// A sentence, which may end in a command.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Step {
    pub text: String,
    pub command: Option<String>,
}

impl Finding {
    /// The code of a service whose callers get nothing.
    pub const SERVICE_DOWN: &str = "service-down";

    /// The last question. Its answer is [`Finding::action`].
    pub const ACTION: &str = "What to do";

    /// Returns the first three questions, with their answers.
    pub fn answers(&self) -> [(&'static str, &[String]); 3] {
        [
            ("What is wrong", &self.evidence),
            ("Who is affected", &self.affected),
            ("Traffic now", &self.traffic),
        ]
    }
}

impl Step {
    pub(crate) fn say(text: impl Into<String>) -> Self {
        Self { text: text.into(), command: None }
    }

    /// `text` leads to the command, as in "If it will not come back, run".
    pub(crate) fn run(text: impl Into<String>, command: impl Into<String>) -> Self {
        Self { text: text.into(), command: Some(command.into()) }
    }
}

impl fmt::Display for Step {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.command {
            Some(command) => write!(f, "{} `{command}`.", self.text),
            None => f.write_str(&self.text),
        }
    }
}

impl Serialize for Step {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_str(self)
    }
}
