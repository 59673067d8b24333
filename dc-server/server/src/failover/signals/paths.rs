//! Which agents check the paths, and what each of them probes next. A pure state machine; `now` is the time since the
//! start of the server.
//!
//! A *path* leads from this datacenter to the instances of a service in a remote one, by one or more routes
//! ([`super::routes`]). A *probe* tries to connect by one route, and [`super::route_results`] judges the outcomes.
//!
//! A few agents check all paths, and the others wait as spares. Servers have a separate limit, so they never displace a
//! client agent. While the agents agree, a spare replaces the client agent that has served longest, so that in time
//! every machine is tested. Agents without `path_checks.enabled` only check the paths of moved lookups that no other
//! agent covers, and their failures count as those of one agent, which never makes lookups skip a datacenter.
//!
//! A probe uses TCP. So before a failure counts, a server in the instances' own datacenter finds out what they listen for.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use api::{
    catalog::Text,
    rpc::path_check::{
        PROBES_MAX, PathCheckMode, PathOutcome, PortProtocol, ServicePath, ServiceScope,
    },
};
use serde::{Deserialize, Serialize};
use state::caller_limits::PathFailure;

use super::{
    route_results::{Checker, PathVerdict, RouteResults},
    routes::{PathRoute, PathRoutes},
};

/// Maximum number of checking client agents with the same scope of services, and of such servers.
const AGENTS_PER_SCOPE_MAX: usize = 3;
/// Maximum number of checking client agents, and of checking servers, in all scopes together.
const AGENTS_MAX: usize = 12;

/// Maximum number of agents that check moved lookups. Each of them only checks the services of its own callers.
const MOVED_AGENTS_MAX: usize = 32;

/// How often the protocol of the instances is tested again while probes fail.
const PROTOCOL_INTERVAL: Duration = Duration::from_secs(30);

/// An agent that has not asked for an assignment for this long is considered stopped. A round of probes that
/// all time out takes up to nine seconds.
const AGENT_TIMEOUT: Duration = Duration::from_secs(15);

/// How often a spare may replace a checking agent.
const ROTATION_INTERVAL: Duration = Duration::from_secs(60);

type Agents = BTreeMap<Text, CheckingAgent>;

#[derive(Debug, Default)]
pub(super) struct PathTable {
    agents: Agents,
    paths: BTreeMap<ServicePath, BTreeMap<PathRoute, RouteState>>,
    /// When the next spare may replace a checking agent.
    next_rotation: Duration,
    /// Whether an agent has a new scope, whose paths may be missing.
    has_new_scope: bool,
}

/// How many paths of a datacenter are checked.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct PathCoverage {
    /// The agents that check all the time.
    pub agents: usize,
    pub paths: usize,
    /// The paths that have no result yet, or that no agent is responsible for now.
    pub untested: usize,
    /// How many of the untested paths an agent would check if its token permitted that.
    pub denied: usize,
    /// How many of the untested paths only have addresses that the agents may not connect to.
    #[serde(default)]
    pub skipped: usize,
    /// How many of the untested paths lead to instances that only listen on UDP.
    #[serde(default)]
    pub udp: usize,
}

#[derive(Debug)]
struct CheckingAgent {
    scope: ServiceScope,
    is_server: bool,
    mode: PathCheckMode,
    admitted_at: Duration,
    assigned_at: Duration,
    /// The route of each path in the agent's last assignment. Its results only name the path.
    assigned: BTreeMap<ServicePath, PathRoute>,
    /// The paths in the agent's scope whose instances its token may not read.
    denied: BTreeSet<ServicePath>,
}

#[derive(Debug, Default)]
struct RouteState {
    /// A caller that uses the route; `None` if the route is only assumed.
    caller: Option<Text>,
    results: RouteResults,
    /// What the instances listen for, with the time of the test. It is only tested once a probe has failed.
    protocol: Option<(PortProtocol, Duration)>,
}

impl PathTable {
    /// Replaces the set of paths. Results remain for the routes that stay.
    pub(super) fn set_paths(&mut self, paths: BTreeMap<ServicePath, PathRoutes>) {
        self.paths.retain(|path, _| paths.contains_key(path));
        for (path, routes) in paths {
            let known = self.paths.entry(path).or_default();
            known.retain(|route, _| routes.contains_key(route));
            for (route, caller) in routes {
                known.entry(route).or_default().caller = caller;
            }
        }
    }

    /// Returns whether the paths should be planned again at once.
    pub(super) fn has_new_scope(&self) -> bool {
        self.has_new_scope
    }

    /// Returns the services whose paths the agents need; `None` for all services.
    pub(super) fn wanted_services(&mut self, now: Duration) -> Option<BTreeSet<Text>> {
        self.forget_stopped(now);
        self.has_new_scope = false;
        let named = |agent: &CheckingAgent| {
            (agent.mode == PathCheckMode::WhileMoved).then(|| agent.scope.services.clone())
        };
        let lists: Option<Vec<_>> = self.agents.values().map(named).collect();
        Some(lists?.into_iter().flatten().collect())
    }

    fn forget_stopped(&mut self, now: Duration) {
        self.agents.retain(|_, agent| now < agent.assigned_at + AGENT_TIMEOUT);
    }

    pub(super) fn dismiss(&mut self, node: &Text) {
        self.agents.remove(node);
    }

    /// Registers an agent for path checks, or updates its scope. Returns `false` if there are enough agents,
    /// so that this one is a spare.
    pub(super) fn admit(
        &mut self,
        agent: Checker<'_>,
        scope: &ServiceScope,
        is_permitted: impl Fn(&ServicePath) -> bool,
        now: Duration,
    ) -> bool {
        self.forget_stopped(now);
        let is_moved = agent.mode == PathCheckMode::WhileMoved;
        if let Some(known) = self.agents.get_mut(agent.node) {
            self.has_new_scope |= is_moved && known.scope != *scope;
            known.scope.clone_from(scope);
            known.is_server = agent.is_server;
            known.mode = agent.mode;
            return true;
        }

        let has_place = match agent.mode {
            PathCheckMode::Always => self.make_place(agent, scope, is_permitted, now),
            PathCheckMode::WhileMoved => self.needs_agent(agent, scope),
        };
        if has_place {
            self.has_new_scope |= is_moved;
            let admitted = CheckingAgent {
                scope: scope.clone(),
                is_server: agent.is_server,
                mode: agent.mode,
                admitted_at: now,
                assigned_at: now,
                assigned: BTreeMap::new(),
                denied: BTreeSet::new(),
            };
            self.agents.insert(agent.node.clone(), admitted);
        }
        has_place
    }

    /// Returns whether one of the moved services in `scope` has too few agents.
    fn needs_agent(&self, agent: Checker<'_>, scope: &ServiceScope) -> bool {
        let is_moved = |known: &&CheckingAgent| known.mode == PathCheckMode::WhileMoved;
        let lacks_agents = |service: &Text| {
            let covering = self.agents.values().filter(|known| known.scope.contains(service));
            let peers = covering.clone().filter(|known| known.is_server == agent.is_server);
            covering.clone().all(|known| is_moved(&known)) && peers.count() < AGENTS_PER_SCOPE_MAX
        };
        self.agents.values().filter(is_moved).count() < MOVED_AGENTS_MAX
            && scope.services.iter().any(lacks_agents)
    }

    /// Returns whether there is a slot for an agent that checks all the time. It may evict another agent to free one.
    fn make_place(
        &mut self,
        agent: Checker<'_>,
        scope: &ServiceScope,
        is_permitted: impl Fn(&ServicePath) -> bool,
        now: Duration,
    ) -> bool {
        let is_same_kind =
            |known: &&CheckingAgent| (known.is_server, known.mode) == (agent.is_server, agent.mode);
        let same_kind = || self.agents.values().filter(is_same_kind);
        let peers = same_kind().filter(|known| known.scope == *scope).count();
        if peers >= AGENTS_PER_SCOPE_MAX || same_kind().count() >= AGENTS_MAX {
            if peers == 0 {
                host::metrics::count_overflow("path_check_agents");
            }
            if agent.is_server || now < self.next_rotation {
                return false;
            }
            self.next_rotation = now + ROTATION_INTERVAL;
            let Some(replaced) = self.replaceable(scope, is_permitted) else { return false };
            self.agents.remove(&replaced);
        }

        self.next_rotation = now + ROTATION_INTERVAL;
        true
    }

    /// Returns the client agent whose place a spare may take, if any. The spare must be permitted to check all of its paths.
    fn replaceable(
        &self,
        scope: &ServiceScope,
        is_permitted: impl Fn(&ServicePath) -> bool,
    ) -> Option<Text> {
        // Replace no agent while the agents disagree. That could remove the agent that sees the
        // failure, or leave only the blocked ones.
        let is_settled = self.paths.iter().all(|(path, routes)| {
            let checkers = checkers(&self.agents, path);
            routes.values().all(|route| route.results.is_settled(&checkers))
        });

        let needed = self.paths.keys().filter(|path| scope.contains(&path.service));
        let denied = BTreeSet::from_iter(needed.filter(|path| !is_permitted(path)).cloned());
        let peers = self.agents.iter().filter(|(_, agent)| {
            is_settled
                && !agent.is_server
                && agent.mode == PathCheckMode::Always
                && agent.scope == *scope
                && denied.is_subset(&agent.denied)
        });
        peers.min_by_key(|(_, agent)| agent.admitted_at).map(|(node, _)| node.clone())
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
    pub(super) fn record(
        &mut self,
        node: &Text,
        path: &ServicePath,
        outcome: &PathOutcome,
        now: Duration,
    ) {
        let Some(agent) = self.agents.get_mut(node) else { return };
        let assigned_at = agent.assigned_at;
        let route = agent.assigned.remove(path);
        if let Some(route) = route.and_then(|route| self.paths.get_mut(path)?.get_mut(&route)) {
            route.results.record(node, outcome, assigned_at, &checkers(&self.agents, path), now);
        }
    }

    /// Returns at most `PROBES_MAX` routes that an admitted agent checks next, the most urgent first, and restarts the
    /// agent's [`AGENT_TIMEOUT`]. `addresses` returns a hash of the addresses of a route; `None` if it has none.
    pub(super) fn assign(
        &mut self,
        node: &Text,
        addresses: impl Fn(&ServicePath, PathRoute) -> Option<u64>,
        now: Duration,
    ) -> Vec<(ServicePath, PathRoute)> {
        if !self.agents.contains_key(node) {
            return Vec::new();
        }

        let mut wanted = Vec::new();
        for (path, routes) in &self.paths {
            let checkers = checkers(&self.agents, path);
            let urgencies = routes.iter().filter_map(|(route, state)| {
                Some((state.results.urgency(node, &checkers, now)?, path, *route))
            });
            wanted.extend(urgencies.min());
        }

        wanted.sort_unstable();
        let wanted = wanted.into_iter().take(PROBES_MAX);
        let mut assigned = Vec::from_iter(wanted.map(|(_, path, route)| (path.clone(), route)));

        assigned.retain(|(path, route)| {
            let addresses = addresses(path, *route);
            if let Some(state) = self.paths.get_mut(path).and_then(|routes| routes.get_mut(route)) {
                state.results.assign(node, addresses, now);
            }
            addresses.is_some()
        });

        if let Some(agent) = self.agents.get_mut(node) {
            agent.assigned_at = now;
            agent.assigned = assigned.iter().cloned().collect();
        }
        assigned
    }

    /// Returns the paths with a failed probe whose protocol is not known, or was tested long ago.
    pub(super) fn needing_protocol(&self, now: Duration) -> impl Iterator<Item = &ServicePath> {
        let needs_test = move |route: &RouteState| {
            route.results.has_failed_probe()
                && route.protocol.is_none_or(|(_, at)| now >= at + PROTOCOL_INTERVAL)
        };
        let paths = self.paths.iter();
        paths
            .filter(move |(_, routes)| routes.get(&PathRoute::Instances).is_some_and(needs_test))
            .map(|(path, _)| path)
    }

    /// Records the protocol of a path's instances; `None` if their datacenter has not answered.
    pub(super) fn record_protocol(
        &mut self,
        path: &ServicePath,
        found: Option<PortProtocol>,
        now: Duration,
    ) {
        let routes = self.paths.get_mut(path);
        if let Some(route) = routes.and_then(|routes| routes.get_mut(&PathRoute::Instances)) {
            let known = route.protocol.map(|(protocol, _)| protocol);
            route.protocol = Some((found.or(known).unwrap_or_default(), now));
        }
    }

    /// Combines the verdicts about the routes of a path. Lookups only avoid it if all routes have failed. Otherwise the
    /// failure of a route with a known caller is a failure for some callers.
    pub(super) fn verdict(&self, path: &ServicePath) -> PathVerdict {
        let Some(routes) = self.paths.get(path) else { return PathVerdict::Unchecked };
        let checkers = checkers(&self.agents, path);
        let mut failures = Vec::new();
        let mut others = Vec::new();
        for (route, state) in routes {
            match state.verdict(*route, &checkers) {
                PathVerdict::Failed(failure) => failures.push((failure, &state.caller)),
                verdict => others.push((verdict, &state.caller)),
            }
        }
        failures.sort_by_key(|(failure, _)| failure.agents.len());

        // An untested route does not contradict a failure, unless it is the only route with known callers.
        let is_used = |caller: &Option<Text>| {
            caller.is_some() || routes.values().all(|route| route.caller.is_none())
        };
        let used_failure = failures.iter().find(|(_, caller)| is_used(caller));
        if let Some((failure, caller)) = used_failure {
            if failure.agents.is_empty()
                || others.iter().all(|(verdict, _)| *verdict == PathVerdict::Unchecked)
            {
                return PathVerdict::Failed(failure.clone());
            }
            if let Some(caller) = caller {
                let error =
                    format!("{}, by the route of the caller {caller}", failure.error).into();
                return PathVerdict::Failed(PathFailure { error, ..Default::default() });
            }
        }
        others.retain(|(_, caller)| is_used(caller));

        // If no route has a known caller, one open route is enough: callers are assumed to use the route that works.
        let is_open = |(verdict, _): &(PathVerdict, _)| *verdict == PathVerdict::Open;
        let has_callers = others.iter().any(|(_, caller)| caller.is_some());
        if others.iter().all(is_open) || (!has_callers && others.iter().any(is_open)) {
            PathVerdict::Open
        } else if others.iter().any(|(verdict, _)| *verdict == PathVerdict::Pending) {
            PathVerdict::Pending
        } else {
            PathVerdict::Unchecked
        }
    }

    /// Returns the paths of which a route has failed.
    pub(super) fn failed(&self) -> impl Iterator<Item = &ServicePath> {
        let paths = self.paths.iter();
        paths
            .filter(|(_, routes)| routes.values().any(|route| route.results.has_failed()))
            .map(|(path, _)| path)
    }

    pub(super) fn coverage(&self) -> PathCoverage {
        let agents = self.agents.values().filter(|agent| agent.mode == PathCheckMode::Always);
        let mut coverage =
            PathCoverage { agents: agents.count(), paths: self.paths.len(), ..Default::default() };
        for (path, routes) in &self.paths {
            if matches!(self.verdict(path), PathVerdict::Pending | PathVerdict::Unchecked) {
                coverage.untested += 1;
                coverage.denied +=
                    usize::from(self.agents.values().any(|agent| agent.denied.contains(path)));
                coverage.skipped +=
                    usize::from(routes.values().any(|route| route.results.is_skipped()));
                let is_udp =
                    |route: &RouteState| matches!(route.protocol, Some((PortProtocol::Udp, _)));
                coverage.udp += usize::from(routes.values().any(is_udp));
            }
        }
        coverage
    }
}

impl RouteState {
    /// Returns the verdict for one route. If even the instances' own datacenter cannot connect to them, the
    /// fault may not be in the path. Such a failure is only a finding if an operator has enabled path checks.
    fn verdict(&self, route: PathRoute, checkers: &[Checker<'_>]) -> PathVerdict {
        let mut failure = match self.results.verdict(checkers) {
            PathVerdict::Failed(failure) => failure,
            verdict => return verdict,
        };
        let is_enabled = checkers.iter().any(|checker| checker.mode == PathCheckMode::Always);
        if !is_enabled {
            failure.agents.truncate(1);
        }

        match (route, self.protocol) {
            (PathRoute::Mesh(_), _) | (_, Some((PortProtocol::Tcp, _))) => {
                PathVerdict::Failed(failure)
            }
            (_, Some((PortProtocol::Unknown | PortProtocol::Silent, _))) if is_enabled => {
                PathVerdict::Failed(failure)
            }
            (_, Some((PortProtocol::Silent, _))) => {
                PathVerdict::Failed(PathFailure { is_doubtful: true, ..failure })
            }
            (_, Some((PortProtocol::Unknown | PortProtocol::Udp, _))) => PathVerdict::Unchecked,
            (_, None) => PathVerdict::Pending,
        }
    }
}

/// Returns the agents that are responsible for a path. Agents that check all the time go before the others.
fn checkers<'a>(agents: &'a Agents, path: &ServicePath) -> Vec<Checker<'a>> {
    let responsible = agents
        .iter()
        .filter(|(_, agent)| agent.scope.contains(&path.service) && !agent.denied.contains(path));
    let checker = |(node, agent): (&'a Text, &CheckingAgent)| Checker {
        node,
        is_server: agent.is_server,
        mode: agent.mode,
    };
    let (enabled, others): (Vec<_>, Vec<_>) =
        responsible.map(checker).partition(|checker| checker.mode == PathCheckMode::Always);
    if enabled.is_empty() { others } else { enabled }
}

#[cfg(test)]
mod tests;
