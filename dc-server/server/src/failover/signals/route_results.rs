//! What the checking agents have found on one route of a path, and what follows from that. A pure state machine; `now` is
//! the time since the start of the server.
//!
//! Each agent has a result of its own, because machines differ in what they can reach.
//!
//! | results | verdict |
//! | --- | --- |
//! | all agents can connect | open |
//! | all have failed [`FAILURES_MIN`] times in a row | failed |
//! | one has failed [`LASTING_FAILURES`] times in a row, and another one can connect | failed for some callers |
//! | anything else | as before |
//!
//! Applications run beside client agents, and firewalls often treat servers differently. So servers only count if no
//! client agent checks the route, or to confirm the failure of a single one.

use std::{collections::BTreeMap, time::Duration};

use api::{
    catalog::Text,
    rpc::path_check::{PathCheckMode, PathOutcome},
};
use state::caller_limits::PathFailure;

/// How often one of the agents probes a route. They take turns.
const CHECK_INTERVAL: Duration = Duration::from_secs(10);

/// The number of consecutive failed probes after which an agent counts as failing. A single lost connection must not fail a path.
const FAILURES_MIN: u32 = 2;

/// After this many consecutive failed probes, one agent's failure counts although another agent can
/// connect. The probes take 16 to 24 s, which outlasts a short fault of one machine.
const LASTING_FAILURES: u32 = 8;

/// How long a route is withheld from an agent that may not connect to its addresses.
const SKIP_TIME: Duration = Duration::from_secs(60);

/// Maximum length of the stored error of a probe, in bytes. Longer errors are truncated.
const ERROR_LEN_MAX: usize = 256;

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(super) enum PathVerdict {
    /// An agent is responsible for the path, but there is no result yet.
    #[default]
    Pending,
    /// No agent is responsible for the path.
    Unchecked,
    Open,
    Failed(PathFailure),
}

/// An agent whose scope and token include the path.
#[derive(Debug, Clone, Copy)]
pub(super) struct Checker<'a> {
    pub(super) node: &'a Text,
    pub(super) is_server: bool,
    pub(super) mode: PathCheckMode,
}

/// Why an agent should probe a route now, the most urgent reason first.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Urgency {
    /// A result has changed, and the verdict may follow.
    Change,
    FirstProbe,
    /// The routine probe was due at this time.
    Routine(Duration),
}

#[derive(Debug, Default)]
pub(super) struct RouteResults {
    verdict: PathVerdict,
    /// The last result of each agent, with its time.
    results: BTreeMap<Text, (Duration, AgentResult)>,
    /// When the next routine probe is due.
    due: Duration,
    /// When an agent last began or ceased to fail. Earlier results of the other agents are in doubt.
    changed_at: Duration,
    /// A hash of the addresses that `results` is about, and since when they apply.
    addresses: (u64, Duration),
}

#[derive(Debug, Clone, PartialEq, Eq)]
enum AgentResult {
    Open,
    Failed {
        count: u32,
        error: Text,
    },
    /// The agent may not connect to any of the addresses.
    Skipped,
    /// No healthy instance, proxy or gateway has a port.
    NoAddress,
}

impl RouteResults {
    /// Records the outcome of a probe that was assigned at `assigned_at`.
    pub(super) fn record(
        &mut self,
        node: &Text,
        outcome: &PathOutcome,
        assigned_at: Duration,
        checkers: &[Checker<'_>],
        now: Duration,
    ) {
        if assigned_at < self.addresses.1 {
            return;
        }

        let failures = self.failures_of(node);
        let result = match outcome {
            PathOutcome::Open => AgentResult::Open,
            PathOutcome::Skipped => AgentResult::Skipped,
            PathOutcome::Failed(error) => AgentResult::Failed {
                count: failures.saturating_add(1),
                error: error[..error.floor_char_boundary(ERROR_LEN_MAX)].into(),
            },
        };

        if (failures > 0) != matches!(result, AgentResult::Failed { .. }) {
            self.changed_at = now;
        }
        self.results.insert(node.clone(), (now, result));
        self.results.retain(|known, _| checkers.iter().any(|checker| checker.node == known));

        if let Some(verdict) = self.decide(checkers) {
            self.verdict = verdict;
        }
    }

    /// Returns `None` if the results do not suffice for a new verdict.
    fn decide(&self, checkers: &[Checker<'_>]) -> Option<PathVerdict> {
        let names = |checkers: &[Checker<'_>]| {
            Vec::from_iter(checkers.iter().map(|checker| checker.node.clone()))
        };
        let witnesses = self.preferred(checkers, 2);
        if witnesses.iter().all(|witness| self.failures_of(witness.node) >= FAILURES_MIN) {
            let error = self.error_of(witnesses.first()?.node)?.clone();
            return Some(PathVerdict::Failed(PathFailure {
                error,
                agents: names(&witnesses),
                ..Default::default()
            }));
        }

        let is_open =
            |checker: &Checker<'_>| self.result_of(checker.node) == Some(&AgentResult::Open);
        let mut judges = self.preferred(checkers, 1);
        if judges.iter().all(is_open) {
            return Some(PathVerdict::Open);
        }

        judges.retain(|judge| self.failures_of(judge.node) >= LASTING_FAILURES);
        let error = self.error_of(judges.first()?.node)?;
        let other = witnesses.iter().find(|witness| is_open(witness))?.node;
        let error =
            format!("{error}, from {}, although {other} can connect", names(&judges).join(", "));
        Some(PathVerdict::Failed(PathFailure { error: error.into(), ..Default::default() }))
    }

    /// Returns why an agent should probe the route now; `None` if it should not.
    pub(super) fn urgency(
        &self,
        node: &Text,
        checkers: &[Checker<'_>],
        now: Duration,
    ) -> Option<Urgency> {
        if let Some((at, AgentResult::Skipped)) = self.results.get(node) {
            return (now >= *at + SKIP_TIME).then_some(Urgency::Routine(now));
        }
        let witnesses = self.preferred(checkers, 2);
        witnesses.iter().find(|witness| witness.node == node)?;

        let failures = self.failures_of(node);
        let is_open =
            |checker: &Checker<'_>| self.result_of(checker.node) == Some(&AgentResult::Open);
        let needed = if self.has_failed() && !witnesses.iter().any(is_open) {
            FAILURES_MIN
        } else {
            LASTING_FAILURES
        };

        let probed_at = |node: &Text| self.results.get(node).map(|(at, _)| *at);
        match probed_at(node) {
            None if witnesses.iter().any(|witness| self.failures_of(witness.node) > 0) => {
                Some(Urgency::Change)
            }
            None => Some(Urgency::FirstProbe),
            Some(at) if at < self.changed_at || (1..needed).contains(&failures) => {
                Some(Urgency::Change)
            }
            Some(at) => {
                let is_next = witnesses
                    .iter()
                    .filter_map(|witness| probed_at(witness.node))
                    .all(|other| at <= other);
                (is_next && now >= self.due).then_some(Urgency::Routine(self.due))
            }
        }
    }

    /// Notes that an agent gets a probe of the addresses with this hash; `None` if there are none. Other addresses than
    /// before discard the results, because a deployment may have replaced the instances. A failure remains the verdict.
    pub(super) fn assign(&mut self, node: &Text, addresses: Option<u64>, now: Duration) {
        self.due = now + CHECK_INTERVAL;
        let hash = addresses.unwrap_or_default();
        if hash != self.addresses.0 {
            self.results.clear();
            self.addresses = (hash, now);
        }
        if addresses.is_none() {
            self.results.insert(node.clone(), (now, AgentResult::NoAddress));
            if self.verdict == PathVerdict::Open {
                self.verdict = PathVerdict::Pending;
            }
        }
    }

    pub(super) fn verdict(&self, checkers: &[Checker<'_>]) -> PathVerdict {
        let has_no_address =
            self.results.values().any(|(_, result)| *result == AgentResult::NoAddress);
        if has_no_address || self.preferred(checkers, 1).is_empty() {
            PathVerdict::Unchecked
        } else {
            self.verdict.clone()
        }
    }

    pub(super) fn has_failed(&self) -> bool {
        matches!(self.verdict, PathVerdict::Failed(_))
    }

    pub(super) fn has_failed_probe(&self) -> bool {
        self.results.keys().any(|node| self.failures_of(node) > 0)
    }

    /// Returns whether an agent may not connect to the addresses of the route.
    pub(super) fn is_skipped(&self) -> bool {
        self.results.values().any(|(_, result)| *result == AgentResult::Skipped)
    }

    /// Returns whether all agents have a result, and agree.
    pub(super) fn is_settled(&self, checkers: &[Checker<'_>]) -> bool {
        let judges = self.preferred(checkers, 1);
        if self.is_skipped() && judges.iter().any(|judge| !judge.is_server) {
            return false;
        }
        let failing = judges.iter().filter(|judge| self.failures_of(judge.node) > 0).count();
        judges.iter().all(|judge| self.results.contains_key(judge.node))
            && [0, judges.len()].contains(&failing)
    }

    /// Returns the client agents that may connect to the addresses, and the servers too if there are fewer than `count`.
    fn preferred<'a>(&self, checkers: &[Checker<'a>], count: usize) -> Vec<Checker<'a>> {
        let mut usable = checkers.to_vec();
        usable.retain(|checker| self.result_of(checker.node) != Some(&AgentResult::Skipped));
        if usable.iter().filter(|checker| !checker.is_server).count() >= count {
            usable.retain(|checker| !checker.is_server);
        }
        usable
    }

    fn result_of(&self, node: &Text) -> Option<&AgentResult> {
        self.results.get(node).map(|(_, result)| result)
    }

    fn failures_of(&self, node: &Text) -> u32 {
        match self.result_of(node) {
            Some(AgentResult::Failed { count, .. }) => *count,
            _ => 0,
        }
    }

    fn error_of(&self, node: &Text) -> Option<&Text> {
        match self.result_of(node) {
            Some(AgentResult::Failed { error, .. }) => Some(error),
            _ => None,
        }
    }
}
