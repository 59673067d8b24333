//! The catalog converges to the local state after any sequence of events.

use std::{collections::BTreeMap, time::Duration};

use api::{
    acl::Secret,
    catalog::CheckStatus,
    definition::{CheckDefinition, Probe, Thresholds},
    rpc::RecordWrite,
};
use proptest::prelude::*;
use tokio::time::Instant;

use super::*;
use crate::local::state::{DefinitionSource, SavedResult};

/// The catalog records of one node, with the rules that matter here.
#[derive(Debug, Default)]
struct FakeCatalog {
    node: Option<CatalogNode>,
    services: BTreeMap<Text, CatalogService>,
    checks: BTreeMap<Text, HealthCheck>,
}

impl FakeCatalog {
    /// A token of one service cannot replace the records of another one.
    fn permits(&self, operation: &Operation) -> bool {
        let Operation::Write(RecordWrite::Register(it)) = operation else { return true };
        let is_own = |new: &CatalogService| {
            self.services.get(&new.id).is_none_or(|old| old.name == new.name)
        };
        let stays = |new: &HealthCheck| {
            self.checks.get(&new.id).is_none_or(|old| old.service_id == new.service_id)
        };
        it.service.iter().all(is_own) && it.checks.iter().all(stays)
    }

    fn apply(&mut self, operation: &Operation) {
        match operation {
            Operation::Write(RecordWrite::Register(it)) => {
                if self.node.is_none() || !it.skip_node_update {
                    self.node = Some(it.node.clone());
                }
                let service =
                    it.service.iter().map(|service| (service.id.clone(), service.clone()));
                self.services.extend(service);
                self.checks.extend(it.checks.iter().map(|check| (check.id.clone(), check.clone())));
            }
            Operation::Write(RecordWrite::Deregister(it)) => match &it.target {
                DeregistrationTarget::Node => *self = Self::default(),
                DeregistrationTarget::Service(id) => {
                    self.services.remove(id);
                    self.checks.retain(|_, check| check.service_id != *id);
                }
                DeregistrationTarget::Check(id) => {
                    self.checks.remove(id);
                }
            },
            other => panic!("{other:?}"),
        }
    }

    fn node_services(&self) -> Option<NodeServices> {
        let services = self.services.values().cloned().map(Arc::new).collect();
        Some(NodeServices { node: Arc::new(self.node.clone()?), services })
    }

    fn checks(&self) -> Vec<HealthCheck> {
        self.checks.values().cloned().collect()
    }
}

fn me() -> CatalogNode {
    CatalogNode { name: "n1".into(), address: "10.0.0.1".into(), ..CatalogNode::default() }
}

fn service(id: &str, port: u16) -> CatalogService {
    CatalogService { id: id.into(), name: "web".into(), port, ..CatalogService::default() }
}

fn check(id: &str, service: &str) -> CheckDefinition {
    CheckDefinition {
        id: id.into(),
        name: id.into(),
        notes: Text::default(),
        service_id: service.into(),
        status: CheckStatus::Critical,
        probe: Probe::Udp("a:1".into()),
        interval: Duration::from_secs(10),
        timeout: Duration::ZERO,
        thresholds: Thresholds::default(),
        deregister_after: Duration::ZERO,
        output_len_max: 0,
        token: Secret::default(),
    }
}

fn state(output_delay: Duration) -> NodeState {
    NodeState::new(me(), output_delay)
}

fn sync(state: &mut NodeState, servers: &mut FakeCatalog) -> usize {
    let changes = plan(state, &TokenValues::default());
    for change in &changes {
        if servers.permits(&change.operation) {
            servers.apply(&change.operation);
            mark_synced(state, change);
        }
    }
    changes.len()
}

#[test]
fn service_and_checks_are_registered_together() {
    let mut state = state(Duration::ZERO);
    let mut servers = FakeCatalog::default();
    state.register_service(service("a", 1), DefinitionSource::Api);
    for id in ["c1", "c2"] {
        state.register_check(check(id, "a"), DefinitionSource::Api, None, Instant::now()).unwrap();
    }
    assert_eq!(sync(&mut state, &mut servers), 1);
    assert_eq!(sync(&mut state, &mut servers), 0);
    assert_eq!(servers.checks.len(), 2);
    assert_eq!(&*servers.checks["c1"].service_name, "web");
}

#[test]
fn a_critical_instance_has_started_if_it_has_passed_or_ran_before_the_agent() {
    let has_started = |last: Option<SavedResult>, results: &[CheckStatus]| {
        let mut state = state(Duration::ZERO);
        let now = Instant::now();
        state.register_service(service("a", 1), DefinitionSource::Api);
        state.register_check(check("up", "a"), DefinitionSource::Api, last, now).unwrap();
        for status in results {
            state.report(&"up".into(), *status, "", now).unwrap();
        }
        plan(&state, &TokenValues::default()).iter().any(|change| {
            matches!(&change.operation, Operation::Write(RecordWrite::Register(sent)) if sent.has_started)
        })
    };
    let saved = SavedResult { status: CheckStatus::Critical, output: Text::default() };
    assert!(!has_started(None, &[CheckStatus::Critical]));
    assert!(has_started(None, &[CheckStatus::Passing, CheckStatus::Critical]));
    assert!(has_started(Some(saved), &[]));
}

/// Returns an agent with the passing instances `a` and `b` and a passing node, all synced.
fn synced_agent() -> (NodeState, FakeCatalog) {
    let mut state = state(Duration::from_secs(300));
    let mut servers = FakeCatalog::default();
    for owner in ["a", "b", ""] {
        if !owner.is_empty() {
            state.register_service(service(owner, 1), DefinitionSource::Api);
        }
        let check = check(&format!("up-{owner}"), owner);
        state.register_check(check, DefinitionSource::Api, None, Instant::now()).unwrap();
        report(&mut state, &format!("up-{owner}"), CheckStatus::Passing);
    }
    sync(&mut state, &mut servers);
    (state, servers)
}

fn report(state: &mut NodeState, check: &str, status: CheckStatus) {
    state.report(&check.into(), status, "", Instant::now()).unwrap();
}

#[test]
fn only_instances_that_the_catalog_overrates_are_unreported_failures() {
    type Change = fn(&mut NodeState);
    let only =
        |ids: &[&str]| UnreportedFailures::Instances(ids.iter().map(|id| (*id).into()).collect());
    let cases: [(Change, UnreportedFailures); 7] = [
        (|state| report(state, "up-a", CheckStatus::Critical), only(&["a"])),
        (|state| report(state, "up-a", CheckStatus::Warning), only(&[])),
        (|state| report(state, "up-", CheckStatus::Critical), UnreportedFailures::All),
        (|state| drop(state.deregister_service(&"b".into())), only(&["b"])),
        (
            |state| drop(state.register_service(service("b", 2), DefinitionSource::Api)),
            only(&["b"]),
        ),
        (
            |state| {
                state.register_service(service("job", 1), DefinitionSource::Api);
                state.deregister_service(&"job".into()).unwrap();
            },
            only(&[]),
        ),
        (
            |state| {
                let not_run = check("new", "");
                state.register_check(not_run, DefinitionSource::Api, None, Instant::now()).unwrap();
            },
            only(&[]),
        ),
    ];
    for (number, (change, expected)) in cases.into_iter().enumerate() {
        let (mut state, mut servers) = synced_agent();
        change(&mut state);
        assert_eq!(unreported_failures(&state), expected, "case {number}");

        // This is what an agent reads whose token has lost its permissions.
        compare(&mut state, None, &[]);
        assert_eq!(unreported_failures(&state), expected, "case {number}");

        compare(&mut state, servers.node_services().as_ref(), &servers.checks());
        sync(&mut state, &mut servers);
        assert_eq!(unreported_failures(&state), only(&[]), "case {number}");
    }
}

#[test]
fn a_new_utilization_is_synced_within_seconds_and_noise_is_not() {
    let (mut state, mut servers) = synced_agent();
    let mut now = Instant::now();
    let load = CheckDefinition { name: "utilization".into(), ..check("load", "a") };
    state.register_check(load, DefinitionSource::Api, None, now).unwrap();

    // Reports each value after a second. Returns the number of writes, and the output in the catalog.
    let mut run = |values: &[u32]| {
        let mut writes = 0;
        for value in values {
            now += Duration::from_secs(1);
            state.report(&"load".into(), CheckStatus::Passing, &value.to_string(), now).unwrap();
            state.tick(now);
            writes += sync(&mut state, &mut servers);
        }
        (writes, servers.checks["load"].output.to_string())
    };
    assert_eq!(run(&[20]), (1, "20".to_owned()));
    assert_eq!(run(&[21, 19, 22, 18].repeat(10)), (0, "20".to_owned()));
    assert_eq!(run(&[30, 50, 70, 90, 90, 90]), (1, "90".to_owned()));
    assert_eq!(run(&[89, 88, 87, 87, 87, 87, 87, 87]), (1, "87".to_owned()));
}

/// Takes minutes if the cost of a change grows with the number of services.
#[test]
fn changes_of_one_among_many_services_are_synced() {
    const SERVICES: usize = 3_000;
    let mut state = state(Duration::ZERO);
    let mut servers = FakeCatalog::default();
    let now = Instant::now();
    for n in 0..SERVICES {
        let id = format!("s{n}");
        state.register_service(service(&id, 1), DefinitionSource::Api);
        state.register_check(check(&id, &id), DefinitionSource::Api, None, now).unwrap();
        assert_eq!(sync(&mut state, &mut servers), 1);
    }
    compare(&mut state, servers.node_services().as_ref(), &servers.checks());
    for n in 0..SERVICES {
        let id = Text::from(format!("s{n}"));
        state.report(&id, CheckStatus::Passing, "", now).unwrap();
        assert_eq!(sync(&mut state, &mut servers), 1);
        state.deregister_service(&id).unwrap();
        assert_eq!(sync(&mut state, &mut servers), 1);
    }
    assert!(servers.services.is_empty() && servers.checks.is_empty());
}

#[test]
fn node_without_services_is_registered() {
    let mut servers = FakeCatalog::default();
    assert_eq!(sync(&mut state(Duration::ZERO), &mut servers), 1);
    assert_eq!(servers.node, Some(me()));
}

#[test]
fn node_changed_during_sync_is_synced_again() {
    let mut state = state(Duration::ZERO);
    let changes = plan(&state, &TokenValues::default());
    let meta = BTreeMap::from([("rack".into(), "7".into())]);
    assert!(state.set_meta(meta.clone()) && !state.set_meta(meta.clone()));
    mark_synced(&mut state, &changes[0]);
    let mut servers = FakeCatalog::default();
    assert_eq!(sync(&mut state, &mut servers), 1);
    assert_eq!(servers.node, Some(CatalogNode { meta, ..me() }));
    assert_eq!(sync(&mut state, &mut servers), 0);
}

#[test]
fn service_changed_during_sync_is_synced_again() {
    let mut state = state(Duration::ZERO);
    state.register_service(service("a", 1), DefinitionSource::Api);
    let changes = plan(&state, &TokenValues::default());
    state.register_service(service("a", 2), DefinitionSource::Api);
    changes.iter().for_each(|change| mark_synced(&mut state, change));
    let mut servers = FakeCatalog::default();
    assert_eq!(sync(&mut state, &mut servers), 1);
    assert_eq!(servers.services["a"].port, 2);
}

#[test]
fn output_changes_are_delayed_and_status_changes_are_not() {
    let delay = Duration::from_secs(300);
    let mut state = state(delay);
    let mut servers = FakeCatalog::default();
    let now = Instant::now();
    state.register_check(check("c", ""), DefinitionSource::Api, None, now).unwrap();
    state.report(&"c".into(), CheckStatus::Passing, "1", now).unwrap();
    assert_eq!(sync(&mut state, &mut servers), 1);
    state.report(&"c".into(), CheckStatus::Passing, "2", now).unwrap();
    assert_eq!(sync(&mut state, &mut servers), 0);
    // A comparison must not treat the delayed output as a difference.
    compare(&mut state, servers.node_services().as_ref(), &servers.checks());
    assert_eq!(sync(&mut state, &mut servers), 0);
    assert_eq!(state.next_tick(), Some(now + delay));
    state.tick(now + delay);
    assert_eq!(sync(&mut state, &mut servers), 1);
    assert_eq!(&*servers.checks["c"].output, "2");
    state.report(&"c".into(), CheckStatus::Warning, "2", now).unwrap();
    assert_eq!(sync(&mut state, &mut servers), 1);
}

#[test]
fn tag_override_keeps_catalog_tags() {
    let mut state = state(Duration::ZERO);
    let mut servers = FakeCatalog::default();
    for (id, allows) in [("a", true), ("b", false)] {
        let it = CatalogService { enable_tag_override: allows, ..service(id, 1) };
        state.register_service(it, DefinitionSource::Api);
    }
    sync(&mut state, &mut servers);
    for id in ["a", "b"] {
        servers.services.get_mut(id).unwrap().tags = vec!["theirs".into()];
    }
    compare(&mut state, servers.node_services().as_ref(), &servers.checks());
    assert_eq!(sync(&mut state, &mut servers), 1);
    assert_eq!(servers.services["a"].tags, ["theirs".into()] as [Text; 1]);
    assert!(servers.services["b"].tags.is_empty());
}

#[test]
fn leader_managed_records_are_not_changed() {
    let mut state = state(Duration::ZERO);
    let mut servers = FakeCatalog { node: Some(me()), ..FakeCatalog::default() };
    servers.services.insert(CONSUL_SERVICE.into(), service(CONSUL_SERVICE, 8300));
    let serf = HealthCheck { id: SERF_HEALTH.into(), ..HealthCheck::default() };
    servers.checks.insert(SERF_HEALTH.into(), serf);
    compare(&mut state, servers.node_services().as_ref(), &servers.checks());
    assert_eq!(sync(&mut state, &mut servers), 0);
}

fn tokens(agent: &str, default: &str) -> TokenValues {
    let agent = Secret::new(agent);
    let default = Secret::new(default);
    TokenValues { agent, default, ..TokenValues::default() }
}

#[test]
fn records_are_registered_with_their_own_tokens() {
    let mut state = state(Duration::ZERO);
    let now = Instant::now();
    for (id, token) in [("a", "ta"), ("b", "")] {
        state.register_service(service(id, 1), DefinitionSource::Api);
        state.set_registration(&id.into(), false, Secret::new(token));
    }
    let own = CheckDefinition { token: Secret::new("tc"), ..check("own", "a") };
    let same = CheckDefinition { token: Secret::new("ta"), ..check("same", "a") };
    for check in [own, same, check("node", "")] {
        state.register_check(check, DefinitionSource::Api, None, now).unwrap();
    }
    state.removed_services.insert("old".into());
    let changes = plan(&state, &tokens("agent", "default"));
    let mut sent: Vec<_> = changes
        .iter()
        .map(|it| (it.stage, it.subject.to_string(), it.token.expose().to_owned()))
        .collect();
    sent.sort();
    let expected = [
        (SyncStage::Removal, "removed service \"old\"", "agent"),
        (SyncStage::First, "this node", "agent"),
        (SyncStage::AfterNode, "check \"node\"", "default"),
        (SyncStage::AfterNode, "service \"a\"", "ta"),
        (SyncStage::AfterNode, "service \"b\"", "default"),
        (SyncStage::AfterService, "check \"own\"", "tc"),
    ];
    let expected = expected.map(|(stage, it, token)| (stage, it.to_owned(), token.to_owned()));
    assert_eq!(sent, expected);
    let updates_node = |change: &&CatalogChange| match &change.operation {
        Operation::Write(RecordWrite::Register(it)) => !it.skip_node_update,
        _ => false,
    };
    assert_eq!(changes.iter().filter(updates_node).count(), 1);
    changes.iter().for_each(|change| mark_synced(&mut state, change));
    assert_eq!(plan(&state, &tokens("agent", "default")), []);
}

#[test]
fn rejected_changes_are_retried_with_growing_delays() {
    let mut state = state(Duration::ZERO);
    state.node_in_sync = true;
    state.register_service(service("a", 1), DefinitionSource::Api);
    let mut now = Instant::now();
    let due = |state: &mut NodeState, token: &str, now: Instant| {
        let mut changes = plan(state, &tokens("agent", token));
        state.rejected.defer(&mut changes, now);
        changes.pop()
    };
    let mut delays = Vec::new();
    for attempt in 0..10 {
        let change = due(&mut state, "t", now).unwrap();
        let is_new = state.rejected.record(&change, "no permission", now);
        assert_eq!(is_new, attempt == 0, "each reason is logged once");
        assert_eq!(due(&mut state, "t", now), None);
        let retry = state.rejected.next_retry().unwrap();
        delays.push((retry - now).as_secs());
        now = retry;
    }
    assert_eq!(delays, [1, 2, 4, 8, 16, 32, 64, 120, 120, 120]);
    let change = due(&mut state, "t", now).unwrap();
    state.rejected.record(&change, "no permission", now);
    assert!(due(&mut state, "other", now).is_some(), "another token may have the permission");
    state.register_service(service("a", 1), DefinitionSource::Api);
    assert!(due(&mut state, "t", now).is_some(), "it was registered again");
    let change = due(&mut state, "t", now).unwrap();
    state.rejected.record(&change, "no permission", now);
    state.deregister_service(&"a".into()).unwrap();
    due(&mut state, "t", now);
    assert_eq!(state.rejected.next_retry(), None, "nothing is left to retry");
}

#[derive(Debug, Clone)]
enum SyncStep {
    Register(u8, u16),
    RegisterCheck(u8, u8),
    Deregister(u8),
    DeregisterCheck(u8),
    Report(u8, u8),
    Maintain(u8, bool),
    /// Some requests arrive, and some of their answers are lost.
    Sync(u8, u8),
    Compare,
    /// Another client changes the catalog.
    ChangeCatalog(u8),
}

fn steps() -> impl Strategy<Value = Vec<SyncStep>> {
    let step = prop_oneof![
        (0..4u8, 0..3u16).prop_map(|(id, port)| SyncStep::Register(id, port)),
        (0..5u8, 0..5u8).prop_map(|(id, service)| SyncStep::RegisterCheck(id, service)),
        (0..4u8).prop_map(SyncStep::Deregister),
        (0..5u8).prop_map(SyncStep::DeregisterCheck),
        (0..5u8, 0..3u8).prop_map(|(id, status)| SyncStep::Report(id, status)),
        (0..5u8, any::<bool>()).prop_map(|(id, enable)| SyncStep::Maintain(id, enable)),
        (any::<u8>(), any::<u8>()).prop_map(|(arrive, answered)| SyncStep::Sync(arrive, answered)),
        Just(SyncStep::Compare),
        (0..8u8).prop_map(SyncStep::ChangeCatalog),
    ];
    prop::collection::vec(step, 0..40)
}

fn text(prefix: &str, number: u8) -> Text {
    format!("{prefix}{number}").into()
}

fn run_step(step: SyncStep, state: &mut NodeState, servers: &mut FakeCatalog) {
    let now = Instant::now();
    match step {
        SyncStep::Register(id, port) => {
            let name = if port == 0 { "db" } else { "web" }.into();
            let service = CatalogService { name, ..service(&text("s", id), port) };
            state.register_service(service, DefinitionSource::Api);
        }
        SyncStep::RegisterCheck(id, owner) => {
            // 4 stands for the node itself. Unregistered services are rejected.
            let owner = if owner == 4 { Text::default() } else { text("s", owner) };
            let _ = state.register_check(
                check(&text("c", id), &owner),
                DefinitionSource::Api,
                None,
                now,
            );
        }
        SyncStep::Deregister(id) => drop(state.deregister_service(&text("s", id))),
        SyncStep::DeregisterCheck(id) => drop(state.deregister_check(&text("c", id))),
        SyncStep::Report(id, status) => {
            let status = [CheckStatus::Passing, CheckStatus::Warning, CheckStatus::Critical]
                [usize::from(status)];
            drop(state.report(&text("c", id), status, "out", now));
        }
        SyncStep::Maintain(id, enable) => {
            let service = Some(text("s", id)).filter(|_| id != 4);
            let check = CheckDefinition::maintenance(service.as_ref(), "why");
            if enable {
                drop(state.register_check(check, DefinitionSource::Api, None, now))
            } else {
                drop(state.deregister_check(&check.id))
            }
        }
        SyncStep::Sync(arrive, answered) => {
            for (position, change) in plan(state, &TokenValues::default()).iter().enumerate() {
                let bit = 1 << (position % 8);
                if arrive & bit != 0 && servers.permits(&change.operation) {
                    servers.apply(&change.operation);
                    if answered & bit != 0 {
                        mark_synced(state, change);
                    }
                }
            }
        }
        SyncStep::Compare => compare(state, servers.node_services().as_ref(), &servers.checks()),
        SyncStep::ChangeCatalog(what) => match what {
            0 => *servers = FakeCatalog::default(),
            1 => {
                servers.services.clear();
                servers.checks.retain(|_, check| check.service_id.is_empty());
            }
            2 => servers.checks.clear(),
            3 => servers.node = Some(CatalogNode { name: "n1".into(), ..CatalogNode::default() }),
            4 => {
                servers.node.get_or_insert_with(me);
                servers.services.insert("alien".into(), service("alien", 9));
            }
            5 => {
                let alien = HealthCheck { id: "alien".into(), ..HealthCheck::default() };
                servers.node.get_or_insert_with(me);
                servers.checks.insert("alien".into(), alien);
            }
            6 => servers.services.values_mut().for_each(|it| it.port = 99),
            _ => servers.checks.values_mut().for_each(|it| it.status = CheckStatus::Passing),
        },
    }
}

proptest! {
    #[test]
    fn catalog_converges_to_the_local_state(steps in steps()) {
        let mut state = state(Duration::ZERO);
        let mut servers = FakeCatalog::default();
        for step in steps {
            run_step(step, &mut state, &mut servers);
        }
        compare(&mut state, servers.node_services().as_ref(), &servers.checks());
        sync(&mut state, &mut servers);
        prop_assert_eq!(sync(&mut state, &mut servers), 0);
        let services: Vec<_> = state.services().map(|it| it.service.clone()).collect();
        prop_assert_eq!(servers.services.values().cloned().collect::<Vec<_>>(), services);
        let checks: Vec<_> = state.checks().map(|it| it.check.clone()).collect();
        prop_assert_eq!(servers.checks(), checks);
        prop_assert_eq!(servers.node, Some(me()));
    }
}
