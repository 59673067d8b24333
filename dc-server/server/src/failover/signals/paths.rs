//! Which agent checks which path, and what follows from the results. A pure state machine.
//!
//! A *path* leads from this datacenter to the instances of a service in a remote one, and a *probe*
//! tries to connect to them. An agent is *responsible* for a path if the service is in its scope,
//! its token may read the service, and it has not skipped the path recently. `now` is always the
//! time since the start of the server.
//!
//! One agent checks each path every [`CHECK_INTERVAL`], or less often if there are more paths than the agents
//! can check. After a failure, all agents that are responsible for the path check it at once. It has failed
//! when each of them has failed twice and none has succeeded meanwhile. The failure only moves lookups if
//! these are at least two agents, because a single one may have a broken network.

use std::{
    collections::{BTreeMap, BTreeSet, btree_map::Entry},
    time::Duration,
};

use api::{
    catalog::Text,
    rpc::path_check::{PROBES_MAX, PathOutcome, ServicePath, ServiceScope},
};
use serde::{Deserialize, Serialize};
use state::caller_limits::PathFailure;

use super::probes::PathRoute;

const CHECK_INTERVAL: Duration = Duration::from_secs(10);

/// How many probes in a row must fail at each responsible agent before a path counts as failed. It is more
/// than one, so that a single lost connection does not fail a path.
const FAILURES_MIN: u32 = 2;

/// Maximum number of checking agents with the same scope of services. Further agents are spares,
/// which get no probes until a place becomes free.
const AGENTS_PER_SCOPE_MAX: usize = 3;
/// Maximum number of checking agents of all scopes together.
const AGENTS_MAX: usize = 12;

/// An agent that has not asked for an assignment for this long is considered stopped. A round of probes that
/// all time out takes up to eleven seconds.
const AGENT_TIMEOUT: Duration = Duration::from_secs(15);

/// How long a path is withheld from an agent that has skipped it because it may not connect to its addresses.
const SKIP_TIME: Duration = Duration::from_secs(60);

/// Maximum length of the stored error of a probe, in bytes. Longer errors are truncated.
const ERROR_LEN_MAX: usize = 256;

#[derive(Debug, Default)]
pub(super) struct PathTable {
    agents: BTreeMap<Text, CheckingAgent>,
    paths: BTreeMap<ServicePath, PathState>,
}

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

/// How many paths of a datacenter are checked.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct PathCoverage {
    pub agents: usize,
    pub paths: usize,
    /// The paths that have no result yet, or that no agent is responsible for now.
    pub untested: usize,
    /// How many of the untested paths an agent would check if its token permitted that.
    pub denied: usize,
}

#[derive(Debug)]
struct CheckingAgent {
    scope: ServiceScope,
    /// When the agent last got an assignment, as time since the start of the server.
    assigned_at: Duration,
    /// The paths in the agent's scope whose instances its token may not read.
    denied: BTreeSet<ServicePath>,
}

#[derive(Debug, Default)]
struct PathState {
    route: PathRoute,
    /// When the next routine probe of the path is due.
    due: Duration,
    verdict: PathVerdict,
    /// The failures of each agent since the last success or change of the addresses.
    failures: BTreeMap<Text, u32>,
    /// Failures of probes that were assigned before this time are ignored: the path has worked since, or its
    /// addresses have changed.
    valid_from: Duration,
    /// A hash of the addresses that `failures` is about.
    addresses: u64,
    /// The agents that have skipped the path, and until when each of them is not asked again.
    skipped: BTreeMap<Text, Duration>,
}

impl PathTable {
    /// Replaces the set of paths. Results remain for the paths that stay.
    pub(super) fn set_paths(&mut self, routes: BTreeMap<ServicePath, PathRoute>) {
        self.paths.retain(|path, _| routes.contains_key(path));
        for (path, route) in routes {
            self.paths.entry(path).or_default().route = route;
        }
    }

    /// Forgets the agents that have stopped, and returns whether any remain.
    pub(super) fn has_agents(&mut self, now: Duration) -> bool {
        self.agents.retain(|_, agent| now < agent.assigned_at + AGENT_TIMEOUT);
        !self.agents.is_empty()
    }

    /// Registers an agent for path checks, or updates its scope. Returns `false` if there are enough agents,
    /// so that this one is a spare.
    pub(super) fn admit(&mut self, node: &Text, scope: &ServiceScope, now: Duration) -> bool {
        self.has_agents(now);
        let peers = self.agents.values().filter(|agent| agent.scope == *scope).count();
        let has_room = peers < AGENTS_PER_SCOPE_MAX && self.agents.len() < AGENTS_MAX;
        match self.agents.entry(node.clone()) {
            Entry::Occupied(mut known) => known.get_mut().scope.clone_from(scope),
            Entry::Vacant(new) if has_room => {
                new.insert(CheckingAgent {
                    scope: scope.clone(),
                    assigned_at: now,
                    denied: BTreeSet::new(),
                });
            }
            Entry::Vacant(_) => return false,
        }
        true
    }

    /// Notes which paths in the scope of an admitted agent its token does not permit, and returns one of
    /// them; `None` if there are none. Call it for each request before `record` and `assign`, which skip
    /// these paths.
    pub(super) fn authorize(
        &mut self,
        node: &Text,
        is_permitted: impl Fn(&ServicePath) -> bool,
    ) -> Option<ServicePath> {
        let agent = self.agents.get_mut(node)?;
        let is_denied =
            |path: &&ServicePath| agent.scope.contains(&path.service) && !is_permitted(path);
        agent.denied = self.paths.keys().filter(is_denied).cloned().collect();
        agent.denied.first().cloned()
    }

    /// Records the outcome of a probe from an agent's last assignment, so call it before the next `assign`.
    /// One success opens the path. It fails once every responsible agent has failed [`FAILURES_MIN`] times. A
    /// skipped path is withheld from the agent for [`SKIP_TIME`].
    pub(super) fn record(
        &mut self,
        node: &Text,
        path: &ServicePath,
        outcome: &PathOutcome,
        now: Duration,
    ) {
        let (Some(agent), Some(state)) = (self.agents.get(node), self.paths.get_mut(path)) else {
            return;
        };
        match outcome {
            _ if agent.denied.contains(path) => {}
            PathOutcome::Open => {
                state.failures.clear();
                state.verdict = PathVerdict::Open;
                state.valid_from = now;
            }
            PathOutcome::Skipped => {
                state.skipped.insert(node.clone(), now + SKIP_TIME);
                state.due = now;
            }
            PathOutcome::Failed(_) if agent.assigned_at < state.valid_from => {}
            PathOutcome::Failed(error) => {
                *state.failures.entry(node.clone()).or_default() += 1;
                let agents = Vec::from_iter(state.agents(path, &self.agents, now).cloned());
                if !agents.is_empty()
                    && agents.iter().all(|it| state.failures_of(it) >= FAILURES_MIN)
                {
                    let error = error[..error.floor_char_boundary(ERROR_LEN_MAX)].into();
                    state.verdict = PathVerdict::Failed(PathFailure { error, agents });
                }
            }
        }
    }

    /// Returns at most `PROBES_MAX` paths that an admitted agent checks next, the most urgent first.
    /// Postpones their next routine probe by [`CHECK_INTERVAL`], and restarts the agent's [`AGENT_TIMEOUT`].
    pub(super) fn assign(&mut self, node: &Text, now: Duration) -> Vec<(ServicePath, PathRoute)> {
        let Some(agent) = self.agents.get_mut(node) else { return Vec::new() };
        agent.assigned_at = now;
        let mut wanted = Vec::new();
        for (path, state) in &self.paths {
            let own = state.failures_of(node);
            let is_routine = state.failures.is_empty() || own >= FAILURES_MIN;
            let agents = || state.agents(path, &self.agents, now);
            // The agents take turns at a failed path, so that an agent with a broken network cannot hide the
            // path's repair.
            let is_due = || now >= state.due && agents().all(|it| state.failures_of(it) >= own);
            if (!is_routine || is_due()) && agents().any(|it| it == node) {
                wanted.push((is_routine, state.due, path));
            }
        }
        wanted.sort_unstable();
        let wanted =
            Vec::from_iter(wanted.into_iter().take(PROBES_MAX).map(|(_, _, path)| path.clone()));
        let assign = |path: ServicePath| {
            let state = self.paths.get_mut(&path)?;
            state.due = now + CHECK_INTERVAL;
            Some((path, state.route))
        };
        wanted.into_iter().filter_map(assign).collect()
    }

    /// Notes the hash of the addresses that a path's probes test. If it has changed, the failures
    /// are counted anew, because a deployment may have replaced the instances. The verdict remains.
    pub(super) fn set_addresses(&mut self, path: &ServicePath, addresses: u64, now: Duration) {
        if let Some(state) = self.paths.get_mut(path).filter(|it| it.addresses != addresses) {
            state.failures.clear();
            state.addresses = addresses;
            state.valid_from = now;
        }
    }

    pub(super) fn verdict(&self, path: &ServicePath, now: Duration) -> PathVerdict {
        let is_checked =
            |state: &&PathState| state.agents(path, &self.agents, now).next().is_some();
        let state = self.paths.get(path).filter(is_checked);
        state.map_or(PathVerdict::Unchecked, |state| state.verdict.clone())
    }

    pub(super) fn failed(&self) -> impl Iterator<Item = &ServicePath> {
        let failed =
            self.paths.iter().filter(|(_, it)| matches!(it.verdict, PathVerdict::Failed(_)));
        failed.map(|(path, _)| path)
    }

    pub(super) fn coverage(&self, now: Duration) -> PathCoverage {
        let is_untested = |path: &&ServicePath| {
            matches!(self.verdict(path, now), PathVerdict::Pending | PathVerdict::Unchecked)
        };
        let untested = || self.paths.keys().filter(is_untested);
        let is_denied =
            |path: &&ServicePath| self.agents.values().any(|it| it.denied.contains(path));
        PathCoverage {
            agents: self.agents.len(),
            paths: self.paths.len(),
            untested: untested().count(),
            denied: untested().filter(is_denied).count(),
        }
    }
}

impl PathState {
    fn failures_of(&self, node: &Text) -> u32 {
        self.failures.get(node).copied().unwrap_or(0)
    }

    /// Returns the node names of the agents in `all` that are responsible for this path at `now`.
    fn agents<'a>(
        &'a self,
        path: &'a ServicePath,
        all: &'a BTreeMap<Text, CheckingAgent>,
        now: Duration,
    ) -> impl Iterator<Item = &'a Text> {
        let checking = all.iter().filter(move |(node, agent)| {
            self.skipped.get(*node).is_none_or(|until| now >= *until)
                && agent.scope.contains(&path.service)
                && !agent.denied.contains(path)
        });
        checking.map(|(node, _)| node)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::failover::fixture::dc;

    const ROUND: Duration = Duration::from_secs(2);

    struct Checks {
        table: PathTable,
        now: Duration,
        /// The last assignment of each agent.
        assigned: Vec<Vec<ServicePath>>,
        probes: usize,
    }

    fn path(number: usize) -> ServicePath {
        ServicePath { service: format!("s{number}").into(), dc: dc(2) }
    }

    fn failure() -> PathOutcome {
        PathOutcome::Failed("192.0.2.1:80: no response".into())
    }

    impl Checks {
        fn new(paths: usize, agents: usize) -> Self {
            let mut table = PathTable::default();
            table.set_paths((0..paths).map(|it| (path(it), PathRoute::Instances)).collect());
            Self { table, now: Duration::ZERO, assigned: vec![Vec::new(); agents], probes: 0 }
        }

        /// Lets each agent report and ask. Returns the verdict about the first path.
        fn run(&mut self, rounds: usize, outcome: impl Fn(usize) -> PathOutcome) -> PathVerdict {
            let agents = self.assigned.len();
            for agent in (0..rounds).flat_map(|_| 0..agents) {
                self.now += ROUND / agents as u32;
                let node = Text::from(format!("n{agent}"));
                if !self.table.admit(&node, &ServiceScope::default(), self.now) {
                    continue;
                }
                for path in std::mem::take(&mut self.assigned[agent]) {
                    self.table.record(&node, &path, &outcome(agent), self.now);
                    self.probes += 1;
                }
                let next = self.table.assign(&node, self.now).into_iter();
                self.assigned[agent] = next.map(|(path, _)| path).collect();
            }
            self.table.verdict(&path(0), self.now)
        }
    }

    #[test]
    fn a_path_fails_for_all_agents_and_is_repaired_for_one() {
        let mut checks = Checks::new(1, 3);
        assert_eq!(checks.run(3, |_| PathOutcome::Open), PathVerdict::Open);
        let PathVerdict::Failed(failed) = checks.run(9, |_| failure()) else { panic!("open") };
        assert!(failed.is_confirmed());
        let only_last = |agent| if agent == 2 { PathOutcome::Open } else { failure() };
        assert_eq!(checks.run(20, only_last), PathVerdict::Open);
    }

    #[test]
    fn an_agent_with_a_broken_network_fails_no_path_and_adds_few_probes() {
        let mut checks = Checks::new(1, 2);
        checks.run(2, |_| PathOutcome::Open);
        for _ in 0..500 {
            let first_fails = |agent| if agent == 0 { failure() } else { PathOutcome::Open };
            assert_eq!(checks.run(1, first_fails), PathVerdict::Open);
        }
        assert!(checks.probes < 500, "{}", checks.probes);
    }

    #[test]
    fn the_failures_of_the_only_agent_are_reported_but_not_confirmed() {
        let skips = |agent| if agent == 0 { PathOutcome::Skipped } else { failure() };
        let PathVerdict::Failed(failed) = Checks::new(1, 2).run(6, skips) else { panic!("open") };
        assert_eq!((failed.is_confirmed(), failed.agents), (false, vec![Text::from("n1")]));
        assert_eq!(Checks::new(1, 2).run(6, |_| PathOutcome::Skipped), PathVerdict::Unchecked);
    }

    #[test]
    fn a_denied_path_is_counted_and_is_checked_as_soon_as_the_token_permits_it() {
        let mut checks = Checks::new(2, 1);
        let node = Text::from("n0");
        checks.run(1, |_| PathOutcome::Open);
        assert_eq!(checks.table.authorize(&node, |it| *it != path(0)), Some(path(0)));
        assert_eq!(checks.run(3, |_| PathOutcome::Open), PathVerdict::Unchecked);
        let coverage = PathCoverage { agents: 1, paths: 2, untested: 1, denied: 1 };
        assert_eq!(checks.table.coverage(checks.now), coverage);
        assert_eq!(checks.table.authorize(&node, |_| true), None);
        assert_eq!(checks.run(4, |_| PathOutcome::Open), PathVerdict::Open);
    }

    #[test]
    fn failures_at_replaced_addresses_do_not_add_up() {
        let mut checks = Checks::new(1, 2);
        for addresses in 1..20 {
            checks.table.set_addresses(&path(0), addresses, checks.now);
            assert_eq!(checks.run(2, |_| failure()), PathVerdict::Pending);
        }
    }

    #[test]
    fn many_agents_and_paths_cause_a_bounded_number_of_probes() {
        let mut checks = Checks::new(5000, 50);
        assert!(matches!(checks.run(10, |_| failure()), PathVerdict::Failed(_)));
        assert!(checks.probes <= 10 * AGENTS_PER_SCOPE_MAX * PROBES_MAX, "{}", checks.probes);
        checks.run(130, |_| PathOutcome::Open);
        let coverage = PathCoverage { agents: 3, paths: 5000, untested: 0, denied: 0 };
        assert_eq!(checks.table.coverage(checks.now), coverage);
    }
}
