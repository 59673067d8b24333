//! What operators are shown for the reports of agents.

use api::{
    catalog::{
        CheckStatus, Deregistration, DeregistrationTarget, HealthCheck, Registration, SERF_HEALTH,
    },
    rpc::callers::{CallerCoverage, ConnectionCounts, InstanceCallers},
};
use topology::drain::{PracticeOutcome, PracticeResult};

use super::{practice::add_callers, *};
use crate::failover::fixture::{TestFederation, dc};

const MINUTE: Duration = Duration::from_secs(60);

/// dc1 is drained, and has `web` on the node `web-a-0`. The node `app` of dc2 has the address 10.2.0.1.
fn drained(overrides: &[&str]) -> TestFederation {
    let mut federation = TestFederation::new(2);
    federation.register(1, "web", "a", 1, 0);
    add_agent(&mut federation, 1, "web-a-0", "10.1.0.1");
    add_agent(&mut federation, 2, "app", "10.2.0.1");
    federation.store_drain(
        1,
        DatacenterDrain {
            state: DrainState::Drained,
            share: 100,
            overrides: overrides.iter().map(|name| (*name).to_owned()).collect(),
            ..DatacenterDrain::new(dc(1))
        },
    );
    federation
}

fn add_agent(federation: &mut TestFederation, dc: usize, node: &str, address: &str) {
    let mut registration = Registration::default();
    registration.node.name = node.into();
    registration.node.address = address.into();
    let status = CheckStatus::Passing;
    registration.checks =
        vec![HealthCheck { id: SERF_HEALTH.into(), status, ..Default::default() }];
    federation.add(dc, registration);
}

/// Returns the lines about a report of `node` that has this age, and has callers of `web` from 10.2.0.1 upwards.
fn shown(federation: &TestFederation, node: &str, callers: u8, age: Duration) -> Vec<String> {
    let view = &federation.views()[0];
    let counts = ConnectionCounts { open: 2, closed: 0 };
    let callers = (1..=callers).map(|host| ([10, 2, 0, host].into(), counts)).collect();
    let instances =
        [("web".into(), InstanceCallers { callers, coverage: CallerCoverage::Complete })];

    let table = CallerTable::default();
    let start = Instant::now();
    table.collect(3, start);
    table.record(
        view,
        CallerReport { node: node.into(), instances: instances.into() },
        start + MINUTE,
    );
    let now = start + MINUTE + age;
    table.collect(3, now);

    let list = answers::callers::CallerList::from(table.summary(view, now).unwrap());
    list.lines(2).iter().map(|(label, text)| format!("{label}: {text}")).collect()
}

#[test]
fn callers_are_named_by_their_only_node_or_by_address() {
    let mut federation = drained(&[]);
    assert_eq!(
        shown(&federation, "web-a-0", 150, Duration::ZERO),
        [
            "still called: web by app in dc2 (10.2.0.1), 2 open connections",
            "still called: web by 10.2.0.2, 2 open connections",
            "other callers: 148 more not shown",
        ]
    );

    add_agent(&mut federation, 1, "twin", "10.2.0.1");
    let lines = shown(&federation, "web-a-0", 1, Duration::ZERO);
    assert_eq!(lines, ["still called: web by 10.2.0.1, 2 open connections"]);
}

#[test]
fn none_seen_needs_a_current_report_from_the_node_of_each_instance() {
    let mut federation = drained(&[]);
    add_agent(&mut federation, 1, "other", "10.1.0.2");
    assert!(shown(&federation, "web-a-0", 0, Duration::ZERO)[0].starts_with("callers: none seen"));

    let silent = "callers unknown: web on web-a-0: the agent does not report";
    assert!(shown(&federation, "web-a-0", 0, MINUTE)[0].starts_with(silent));
    assert!(shown(&federation, "other", 1, Duration::ZERO)[0].starts_with(silent));

    federation.register(1, "db", "a", 2, 0);
    assert_eq!(
        shown(&federation, "web-a-0", 0, Duration::ZERO),
        ["callers unknown: 2 instances of db, such as on db-a-0: the node has no Causeway agent"]
    );
}

#[test]
fn the_services_of_a_kubernetes_cluster_share_one_line() {
    let mut federation = drained(&[]);
    for name in ["api", "db"] {
        let mut registration = Registration::default();
        registration.node.name = "kubernetes-dc1".into();
        registration.node.meta = [(api::catalog::LEASE_META_KEY.into(), "lease".into())].into();
        registration.service =
            Some(CatalogService { id: name.into(), name: name.into(), ..Default::default() });
        federation.add(1, registration);
    }

    let lines = shown(&federation, "web-a-0", 0, Duration::ZERO);
    assert_eq!(lines.len(), 1, "{lines:?}");
    assert!(lines[0].starts_with("callers unknown: open connections cannot be listed"));
}

#[test]
fn an_instance_that_leaves_the_catalog_does_not_take_its_callers_along() {
    let mut federation = drained(&[]);
    let callers = vec![([10, 2, 0, 1].into(), ConnectionCounts { open: 1, closed: 0 })];
    let instances =
        [("web".into(), InstanceCallers { callers, coverage: CallerCoverage::Complete })];
    let report = CallerReport { node: "web-a-0".into(), instances: instances.into() };
    let table = CallerTable::default();
    let now = Instant::now();
    table.collect(3, now);
    table.record(&federation.views()[0], report.clone(), now);

    let target = DeregistrationTarget::Service("web".into());
    federation.write(
        1,
        &state::WriteOp::Deregister(Deregistration { node: report.node.clone(), target }),
    );
    let view = &federation.views()[0];
    assert_eq!(table.record(view, report, now).unwrap().instances, ["web".into()]);
    assert_eq!(table.summary(view, now).unwrap().seen.len(), 1);

    table.collect(3, now + MINUTE);
    assert!(table.summary(view, now + MINUTE).unwrap().unknown[0].reason.contains("has left"));
}

#[test]
fn callers_become_unknown_when_the_agent_leaves_or_forgets_a_running_instance() {
    use CallerCoverage::{Complete, NoPort, NotListening};
    for (coverage, is_unknown) in [(Complete, true), (NoPort, true), (NotListening, false)] {
        let mut federation = drained(&[]);
        let instances = [("web".into(), InstanceCallers { callers: Vec::new(), coverage })];
        let report = CallerReport { node: "web-a-0".into(), instances: instances.into() };
        let table = CallerTable::default();
        let now = Instant::now();
        table.collect(3, now);
        table.record(&federation.views()[0], report.clone(), now);

        let left = Deregistration { node: report.node.clone(), target: DeregistrationTarget::Node };
        federation.write(1, &state::WriteOp::Deregister(left));
        table.collect(3, now + MINUTE);
        let unknown =
            |view: &FederationView| table.summary(view, now + MINUTE).unwrap().unknown.len();
        assert_eq!(unknown(&federation.views()[0]), usize::from(is_unknown), "{coverage:?}");

        add_agent(&mut federation, 1, "web-a-0", "10.1.0.1");
        let view = &federation.views()[0];
        table.record(view, CallerReport { instances: BTreeMap::new(), ..report }, now + MINUTE);
        assert_eq!(unknown(view), usize::from(is_unknown), "{coverage:?}");
    }
}

#[test]
fn an_acceptance_covers_only_what_it_names() {
    for (finding, covers_caller, covers_unknown) in [
        ("caller:web", true, true),
        ("caller:WEB@App", true, false),
        ("caller:*@10.2.0.1", true, false),
        ("caller:web@10.2.0.2", false, false),
        ("caller:db@app", false, false),
        ("capacity:web", false, false),
    ] {
        let is_accepted =
            |age| shown(&drained(&[finding]), "web-a-0", 1, age)[0].starts_with("accepted");
        assert_eq!(is_accepted(Duration::ZERO), covers_caller, "{finding}");
        assert_eq!(is_accepted(MINUTE), covers_unknown, "{finding}");
    }
}

#[test]
fn a_practice_that_ends_at_once_keeps_the_callers_of_the_practice_before() {
    let ended = |outcome, callers| DatacenterDrain {
        practised: Some(PracticeResult {
            outcome,
            reason: String::new(),
            started_ms: 0,
            lasted_ms: 0,
            index: 0,
            callers,
        }),
        ..DatacenterDrain::new(dc(1))
    };
    let earlier = CallerList { seen: vec![Default::default()], ..CallerList::default() };
    let before = ended(PracticeOutcome::Passed, Some(earlier.clone()));
    let stored = |sampling| {
        let mut next = ended(PracticeOutcome::Interrupted, None);
        add_callers(
            Some(&before),
            &mut next,
            Some(&CallerList { sampling, ..CallerList::default() }),
        );
        next.practised.unwrap().callers.unwrap()
    };
    assert_eq!(stored(true), earlier);
    assert_eq!(stored(false), CallerList::default());
}
