//! Agents ask for probes in rounds, and report what the test decides.

use api::gateway_mode::GatewayMode;

use super::*;
use crate::failover::fixture::dc;

const ROUND: Duration = Duration::from_secs(2);

const DIRECT: PathRoute = PathRoute::Mesh(GatewayMode::None);
const GATEWAY: PathRoute = PathRoute::Mesh(GatewayMode::Remote);

struct Checks {
    table: PathTable,
    now: Duration,
    /// The first agents are servers.
    servers: usize,
    /// The last assignment of each agent.
    assigned: Vec<Vec<(ServicePath, PathRoute)>>,
    /// Only the tokens of the first agents let them replace others.
    permitted: usize,
    mode: PathCheckMode,
    /// What the datacenter of the instances finds.
    protocol: PortProtocol,
    addresses: u64,
    probes: usize,
}

fn path(number: usize) -> ServicePath {
    ServicePath { service: format!("s{number}").into(), dc: dc(2) }
}

fn fails_if(is_blocked: bool) -> PathOutcome {
    if is_blocked {
        PathOutcome::Failed("192.0.2.1:80: no response".into())
    } else {
        PathOutcome::Open
    }
}

fn failure(verdict: PathVerdict) -> PathFailure {
    match verdict {
        PathVerdict::Failed(failure) => failure,
        other => panic!("{other:?}"),
    }
}

impl Checks {
    fn new(paths: usize, agents: usize) -> Self {
        let mut table = PathTable::default();
        table.set_paths(
            (0..paths).map(|it| (path(it), [(PathRoute::Instances, None)].into())).collect(),
        );
        let assigned = vec![Vec::new(); agents];
        Self {
            table,
            now: Duration::ZERO,
            servers: 0,
            permitted: agents,
            assigned,
            mode: PathCheckMode::Always,
            protocol: PortProtocol::Tcp,
            addresses: 1,
            probes: 0,
        }
    }

    fn run(&mut self, rounds: usize, outcome: impl Fn(usize) -> PathOutcome) -> PathVerdict {
        self.run_routes(rounds, |agent, _| outcome(agent))
    }

    /// Lets each agent report and ask. Returns the verdict about the first path.
    fn run_routes(
        &mut self,
        rounds: usize,
        outcome: impl Fn(usize, PathRoute) -> PathOutcome,
    ) -> PathVerdict {
        let agents = self.assigned.len();
        for agent in (0..rounds).flat_map(|_| 0..agents) {
            self.now += ROUND / agents as u32;
            let node = Text::from(format!("n{agent}"));
            let checker = Checker { node: &node, is_server: agent < self.servers, mode: self.mode };
            if !self.table.admit(
                checker,
                &ServiceScope { services: vec!["s*".into()], exclude: Vec::new() },
                |_| agent < self.permitted,
                self.now,
            ) {
                continue;
            }
            for (path, route) in std::mem::take(&mut self.assigned[agent]) {
                self.table.record(&node, &path, &outcome(agent, route), self.now);
                self.probes += 1;
            }
            for path in Vec::from_iter(self.table.needing_protocol(self.now).cloned()) {
                self.table.record_protocol(&path, Some(self.protocol), self.now);
            }
            self.assigned[agent] = self.table.assign(&node, |_, _| Some(self.addresses), self.now);
        }
        self.table.verdict(&path(0))
    }
}

#[test]
fn a_path_fails_for_all_agents_and_is_no_longer_avoided_when_one_can_connect() {
    let mut checks = Checks::new(1, 3);
    assert_eq!(checks.run(3, |_| PathOutcome::Open), PathVerdict::Open);
    assert!(failure(checks.run(9, |_| fails_if(true))).is_confirmed());
    assert!(!failure(checks.run(30, |agent| fails_if(agent != 2))).is_confirmed());
    assert_eq!(checks.run(20, |_| PathOutcome::Open), PathVerdict::Open);
}

#[test]
fn only_a_lasting_disagreement_is_a_finding_and_it_adds_few_probes() {
    let mut checks = Checks::new(1, 2);
    checks.run(2, |_| PathOutcome::Open);
    assert_eq!(checks.run(7, |agent| fails_if(agent == 0)), PathVerdict::Open);
    checks.run(15, |agent| fails_if(agent == 0));
    for _ in 0..500 {
        let found = failure(checks.run(1, |agent| fails_if(agent == 0)));
        assert!(
            found.agents.is_empty() && found.error.ends_with("from n0, although n1 can connect")
        );
    }
    assert!(checks.probes < 200, "{}", checks.probes);
}

#[test]
fn servers_neither_vouch_for_client_agents_nor_accuse_them() {
    for clients in 1..=4 {
        let mut checks = Checks { servers: 3, ..Checks::new(1, 3 + clients) };
        assert_eq!(checks.run(20, |agent| fails_if(agent < 3)), PathVerdict::Open);
        let found = failure(checks.run(30, |agent| fails_if(agent >= 3)));
        assert_eq!(found.is_confirmed(), clients > 1);
    }
}

#[test]
fn a_blocked_spare_is_found_in_time_and_moves_nothing() {
    let mut checks = Checks::new(1, 7);
    assert_eq!(checks.run(20, |agent| fails_if(agent >= 4)), PathVerdict::Open);
    checks.run(300, |agent| fails_if(agent >= 4));
    for _ in 0..300 {
        assert!(!failure(checks.run(1, |agent| fails_if(agent >= 4))).is_confirmed());
    }
}

#[test]
fn a_spare_that_cannot_check_a_path_displaces_no_failure() {
    let mut checks = Checks { permitted: 3, ..Checks::new(1, 6) };
    checks.run(200, |_| fails_if(true));
    assert!(checks.table.agents.keys().map(|node| &**node).eq(["n0", "n1", "n2"]));

    let mut checks = Checks::new(1, 6);
    let outcome = |agent| if agent < 3 { fails_if(true) } else { PathOutcome::Skipped };
    assert!(failure(checks.run(500, outcome)).is_confirmed());
}

#[test]
fn a_failed_route_is_a_finding_if_a_caller_uses_it_and_is_avoided_if_all_fail() {
    let verdict = |caller: Option<&str>, open: &[PathRoute]| {
        let mut checks = Checks::new(0, 2);
        let routes = [DIRECT, GATEWAY].map(|route| (route, caller.map(Text::from)));
        checks.table.set_paths([(path(0), routes.into())].into());
        checks.run_routes(20, |_, route| fails_if(!open.contains(&route)))
    };
    assert_eq!(verdict(None, &[GATEWAY]), PathVerdict::Open);
    assert!(!failure(verdict(Some("web"), &[GATEWAY])).is_confirmed());
    assert!(failure(verdict(Some("web"), &[])).is_confirmed());
    assert!(failure(verdict(None, &[])).is_confirmed());
}

#[test]
fn the_failures_of_the_only_agent_are_reported_but_not_confirmed() {
    let skips = |agent| if agent == 0 { PathOutcome::Skipped } else { fails_if(true) };
    assert_eq!(failure(Checks::new(1, 2).run(6, skips)).agents, [Text::from("n1")]);
}

#[test]
fn a_path_outside_of_the_permitted_networks_is_counted() {
    let mut checks = Checks::new(1, 2);
    assert_eq!(checks.run(100, |_| PathOutcome::Skipped), PathVerdict::Unchecked);
    assert_eq!(checks.table.coverage().skipped, 1);
    assert_eq!(checks.run(40, |_| PathOutcome::Open), PathVerdict::Open);
}

#[test]
fn a_denied_path_is_counted_and_is_checked_as_soon_as_the_token_permits_it() {
    let mut checks = Checks::new(2, 1);
    let node = Text::from("n0");
    checks.run(1, |_| PathOutcome::Open);
    assert_eq!(checks.table.authorize(&node, |it| *it != path(0)), Some(path(0)));
    assert_eq!(checks.run(3, |_| PathOutcome::Open), PathVerdict::Unchecked);
    let coverage =
        PathCoverage { agents: 1, paths: 2, untested: 1, denied: 1, ..Default::default() };
    assert_eq!(checks.table.coverage(), coverage);
    assert_eq!(checks.table.authorize(&node, |_| true), None);
    assert_eq!(checks.run(4, |_| PathOutcome::Open), PathVerdict::Open);
}

#[test]
fn failures_at_replaced_addresses_do_not_add_up() {
    let mut checks = Checks::new(1, 2);
    for addresses in 1..20 {
        checks.addresses = addresses;
        assert_eq!(checks.run(1, |_| fails_if(true)), PathVerdict::Pending);
    }
}

#[test]
fn many_agents_and_paths_cause_a_bounded_number_of_probes() {
    let mut checks = Checks::new(1000, 50);
    assert!(failure(checks.run(10, |_| fails_if(true))).is_confirmed());
    assert!(checks.probes <= 10 * AGENTS_PER_SCOPE_MAX * PROBES_MAX, "{}", checks.probes);
    checks.run(90, |_| PathOutcome::Open);
    let coverage = PathCoverage { agents: 3, paths: 1000, ..PathCoverage::default() };
    assert_eq!(checks.table.coverage(), coverage);
}

#[test]
fn a_failure_counts_by_what_the_own_datacenter_of_the_instances_finds() {
    use PathCheckMode::{Always, WhileMoved};
    use PortProtocol::{Silent, Tcp, Udp, Unknown};
    for (mode, protocol, agents) in [
        (Always, Tcp, Some(3)),
        (Always, Unknown, Some(3)),
        (Always, Udp, None),
        (WhileMoved, Tcp, Some(1)),
        (Always, Silent, Some(3)),
        (WhileMoved, Silent, Some(1)),
        (WhileMoved, Unknown, None),
        (WhileMoved, Udp, None),
    ] {
        let mut checks = Checks { mode, protocol, ..Checks::new(1, 5) };
        let failing = match checks.run(10, |_| fails_if(true)) {
            PathVerdict::Unchecked => None,
            verdict => Some(failure(verdict)),
        };
        let is_doubtful = failing.as_ref().is_some_and(|failure| failure.is_doubtful);
        assert_eq!(is_doubtful, (mode, protocol) == (WhileMoved, Silent));
        assert_eq!(failing.map(|failure| failure.agents.len()), agents, "{mode:?}, {protocol:?}");
        assert_eq!(checks.table.agents.len(), 3);
        assert_eq!(checks.table.coverage().udp, usize::from(protocol == Udp));
    }
}
