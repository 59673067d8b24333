//! The rules of the decision, on catalogs with real instances.

use std::sync::Arc;

use api::{
    catalog::TargetSelection,
    failover_policy::{DatacenterPreference, FailoverMode, FailoverPolicy, MinHealthy, ReturnMode},
    gateway_mode::GatewayMode,
    rpc::rebuild::EarlierCluster,
};
use proptest::prelude::*;
use serde_json::json;
use state::{
    WriteOp,
    caller_limits::{CallerLimit, LimitChange, PathFailure},
    failovers::{ServiceFailover, StoredCeiling},
    rebuild::{GlobalRecords, RebuildStep},
    sizes::{InstanceFilter, LookupScope, ServiceSizes, TargetSize},
};
use topology::Datacenter;
use wan_federation::{DatacenterHealth, health::Degradation};

use super::*;
use crate::failover::{
    facts::{
        subject::ServiceSubject,
        view::{DatacenterView, Observations},
    },
    fixture::{TestFederation, dc, tagged},
};

fn web() -> FailoverSubject {
    FailoverSubject::service(&"web".into())
}

/// A lookup of `web` by a caller that needs these mesh gateways.
fn through(gateway: GatewayMode) -> FailoverSubject {
    let target = TargetSelection { gateway, ..TargetSelection::default() };
    FailoverSubject::Service(ServiceSubject { name: "web".into(), target, ..Default::default() })
}

/// Returns the instances that answer, such as `2 in dc1`, and the reason.
fn answer(view: &FederationView, subject: &FailoverSubject) -> (String, Reason) {
    let decision = decide(view, subject).unwrap().unwrap();
    let groups = decision.answering(view, false).into_iter();
    let groups: Vec<_> =
        groups.map(|it| format!("{} in {}", it.instances, it.datacenter)).collect();
    (groups.join(", "), decision.reason)
}

fn federation(service: &str, instances: &[usize]) -> TestFederation {
    let mut federation = TestFederation::new(instances.len());
    (1..).zip(instances).for_each(|(dc, count)| federation.register(dc, service, "a", *count, 0));
    federation
}

fn waiting_for(target: &str) -> ServiceFailover {
    let ceilings = vec![StoredCeiling { target: target.into(), ..Default::default() }];
    ServiceFailover { ceilings, ..Default::default() }
}

#[test]
fn the_reason_says_why_lookups_move_or_stay() {
    let mut federation = federation("web", &[2, 3, 0]);
    let views = federation.views();
    assert_eq!(answer(&views[0], &web()), ("2 in dc1".into(), Reason::Requested));
    assert_eq!(answer(&views[2], &web()), ("2 in dc1".into(), Reason::NotRegistered));
    let drained = views[0].assume_drained(&[dc(1)]);
    assert_eq!(answer(&drained, &web()), ("3 in dc2".into(), Reason::Drained));
    let alone = drained.assume_lost(&[dc(2)]);
    assert_eq!(answer(&alone, &web()), ("2 in dc1".into(), Reason::NoSubstitute));
    federation.register(3, "web", "a", 0, 1);
    assert_eq!(answer(&federation.views()[2], &web()), ("2 in dc1".into(), Reason::TooFewHealthy));
    federation.policy = None;
    let drained = federation.views()[0].assume_drained(&[dc(1)]);
    assert_eq!(answer(&drained, &web()), ("2 in dc1".into(), Reason::NoPolicy));
}

#[test]
fn only_a_lossy_or_leaderless_datacenter_loses_lookups() {
    let complete = federation("web", &[0, 5, 5]).views().remove(0);
    let with = |degradation| {
        let mut others = complete.datacenters()[1..].to_vec();
        others[0].health = DatacenterHealth::Degraded(degradation);
        let view = FederationView::new(dc(1), Arc::default(), Some(Arc::default()), others);
        answer(&view, &web())
    };
    assert_eq!(with(Degradation::Partial), ("5 in dc2".into(), Reason::NotRegistered));
    for degradation in [Degradation::Lossy, Degradation::Slow, Degradation::Leaderless] {
        assert_eq!(with(degradation), ("5 in dc3".into(), Reason::Degraded));
    }
}

#[test]
fn a_path_that_one_agent_fails_to_use_ends_an_overflow_and_a_hold_down_but_is_not_skipped() {
    let with_failed_path = |federation: &mut TestFederation, number| {
        let path = Some(PathFailure {
            error: "no response".into(),
            agents: vec!["n1".into()],
            ..Default::default()
        });
        let after = CallerLimit { path, ..CallerLimit::default() };
        let key = ("web".into(), dc(number));
        let changes = vec![LimitChange { key, before: CallerLimit::default(), after }];
        federation.write(1, &WriteOp::SetCallerLimits { changes });
        let view = federation.views().remove(0);
        let limits = view.rules().caller_limits().clone();
        let observations = Observations { limits, ..Default::default() };
        answer(&view.with_observations(Arc::new(observations)), &web()).0
    };

    let mut overflowing = federation("web", &[10, 10, 10]);
    overflowing.register(1, "web", "a", 2, 8);
    assert_eq!(with_failed_path(&mut overflowing, 3), "2 in dc1, 10 in dc2");
    assert_eq!(with_failed_path(&mut overflowing, 2), "2 in dc1");
    overflowing.register(1, "web", "a", 0, 10);
    assert_eq!(with_failed_path(&mut overflowing, 2), "10 in dc2");

    for (returns, expected) in [(ReturnMode::Auto, "2 in dc1"), (ReturnMode::Manual, "3 in dc2")] {
        let mut waiting = federation("web", &[2, 3, 3]);
        waiting.policy = Some(FailoverPolicy { returns, ..FailoverPolicy::default() });
        waiting.store_failover(1, "web", waiting_for("web in dc1"));
        assert_eq!(with_failed_path(&mut waiting, 2), expected);
    }
}

#[test]
fn an_empty_list_of_datacenters_exempts_a_service_from_the_default_policy() {
    let mut federation = federation("web", &[0, 3]);
    federation.resolver("web", &json!({ "*": { "Datacenters": [] } }));
    assert_eq!(answer(&federation.views()[0], &web()), (String::new(), Reason::NoPolicy));
}

#[test]
fn a_resolver_can_turn_the_hold_down_and_the_steps_off() {
    let mut federation = federation("web", &[1, 1]);
    federation.resolver(
        "web",
        &json!({ "*": { "Datacenters": ["dc2"], "HoldDown": "0s", "ReturnOver": "0s" } }),
    );
    let policy = decide(&federation.views()[0], &web()).unwrap().unwrap().plan.policy;
    assert!(policy.hold_down.is_zero() && policy.return_over.is_some_and(|time| time.is_zero()));
}

#[test]
fn the_servers_never_move() {
    let views = federation("consul", &[0, 3]).views();
    let servers = FailoverSubject::service(&"Consul".into());
    assert_eq!(answer(&views[0], &servers).0, "");
    let drained = views[1].assume_drained(&[dc(2)]);
    assert_eq!(answer(&drained, &servers), ("3 in dc2".into(), Reason::Requested));
}

#[test]
fn no_instances_without_a_mirror_are_unknown() {
    let state = Arc::default();
    let reason = |health| {
        let other = DatacenterView { mirror: Default::default(), name: dc(2), health, state: None };
        let policy = Some(Arc::new(FailoverPolicy::default()));
        answer(&FederationView::new(dc(1), Arc::clone(&state), policy, [other]), &web()).1
    };
    assert_eq!(reason(DatacenterHealth::Healthy), Reason::NoMirror);
    assert_eq!(reason(DatacenterHealth::Lost), Reason::NoSubstitute);
}

#[test]
fn a_fallback_server_decides_for_the_datacenter_of_the_caller() {
    let mut federation = federation("web", &[2, 3]);
    federation.register(2, "api", "a", 1, 0);
    let view = federation.views()[1].assume_lost(&[dc(1)]).for_callers_in(&dc(1)).unwrap();
    assert_eq!(answer(&view, &web()).0, "2 in dc1");
    assert_eq!(answer(&view, &FailoverSubject::service(&"api".into())).0, "1 in dc2");
}

#[test]
fn a_fallback_server_follows_the_manual_return_of_the_callers_datacenter() {
    let mut federation = federation("web", &[2, 3]);
    federation.policy.as_mut().unwrap().returns = ReturnMode::Manual;
    federation.store_failover(1, "web", waiting_for("web in dc1"));
    let view = federation.views()[1].assume_lost(&[dc(1)]).for_callers_in(&dc(1)).unwrap();
    assert_eq!(answer(&view, &web()), ("3 in dc2".into(), Reason::Waiting));
}

#[test]
fn a_new_tag_waits_with_its_service() {
    let subsets = json!({ "live": { "Filter": "Service.Port == 0" } });
    for (default_subset, name) in [("", "web in dc1"), ("live", "web (Service.Port == 0) in dc1")] {
        let mut federation = federation("web", &[2, 3]);
        federation.register(1, "web", "other", 0, 5);
        federation.entry(&json!({
            "Kind": "service-resolver", "Name": "web", "Subsets": subsets, "DefaultSubset": default_subset,
            "Failover": { "*": { "Datacenters": ["dc2"], "Return": "manual" } },
        }));
        federation.store_failover(1, "web", waiting_for(name));
        assert_eq!(answer(&federation.views()[0], &tagged("web", "a")).0, "3 in dc2");
    }
}

#[test]
fn a_new_selection_waits_with_the_tag_that_has_all_its_instances() {
    let mut federation = federation("web", &[2, 3]);
    federation.register(1, "web", "other", 1, 0);
    let filter = |expression: &str, tags: &[&str]| {
        let tags = tags.iter().map(|tag| (*tag).into()).collect();
        Some(Box::new(InstanceFilter { tags, expression: expression.into(), ..Default::default() }))
    };
    let scopes = vec![LookupScope { subset: None, filter: filter("", &["a"]) }];
    let sizes = ServiceSizes { scopes, targets: Vec::new() };
    federation.write(1, &WriteOp::SetSizes { services: vec![("web".into(), sizes)] });
    federation.store_failover(1, "web", waiting_for("web in dc1\0tag a"));

    let found = ["a in Service.Tags", "Service.Port == 0"].map(|expression| {
        let filter = filter(expression, &[]);
        let lookup = ServiceSubject { name: "web".into(), filter, ..Default::default() };
        answer(&federation.views()[0], &FailoverSubject::Service(lookup)).0
    });
    assert_eq!(found, ["3 in dc2", "3 in dc1"]);
}

#[test]
fn a_wait_does_not_give_way_while_a_mirror_or_its_datacenter_is_not_known_yet() {
    let mut federation = federation("web", &[2, 3]);
    federation.store_failover(1, "web", waiting_for("web in dc1"));
    let size = TargetSize { instances: 3, weight: 3, ..TargetSize::default() };
    let sizes = ServiceSizes { scopes: Vec::new(), targets: vec![("web in dc2".into(), size)] };
    federation.write(1, &WriteOp::SetSizes { services: vec![("web".into(), sizes)] });

    let [local, remote] = federation.views()[0].datacenters().to_vec().try_into().unwrap();
    let lacks_mirror = |remote: Option<DatacenterView>, knows_federation| {
        let view =
            FederationView::new(dc(1), local.state.clone().unwrap(), Some(Arc::default()), remote);
        let observations = Observations { knows_federation, ..Default::default() };
        answer(&view.with_observations(Arc::new(observations)), &web()).1 == Reason::NoMirror
    };
    assert!(lacks_mirror(Some(DatacenterView { state: None, ..remote }), true));
    assert_eq!([false, true].map(|knows| lacks_mirror(None, knows)), [true, false]);
}

#[test]
fn a_rebuilt_datacenter_holds_its_instances_back_until_it_knows_the_earlier_waits() {
    let mut federation = federation("web", &[2, 3]);
    let begin = RebuildStep::Begin(EarlierCluster { is_federated: true });
    let found = [begin, RebuildStep::GlobalRecords(GlobalRecords::Copied)].map(|step| {
        federation.write(1, &WriteOp::AdvanceRebuild { step });
        answer(&federation.views()[0], &web()).0
    });
    assert_eq!(found, ["3 in dc2", "2 in dc1"]);
}

#[test]
fn a_datacenter_that_cannot_answer_is_not_among_the_nearest() {
    let mut federation = federation("web", &[0, 1, 1]);
    federation.policy.as_mut().unwrap().to = DatacenterPreference::Nearest(1);
    let query = federation.query("web");
    let view = federation.views()[0].assume_lost(&[dc(2)]);
    assert_eq!([web(), query].map(|subject| answer(&view, &subject).0), ["1 in dc3", "1 in dc3"]);

    federation.store_failover(1, "web", waiting_for("web in dc2"));
    assert_eq!(answer(&federation.views()[0], &web()).0, "1 in dc3", "the hold-down time applies");
}

#[test]
fn only_instances_that_have_started_make_a_service_overflow_and_never_a_query() {
    let mut federation = federation("web", &[1, 10]);
    let query = federation.query("web");
    federation.register(1, "web", "a", 1, 9);
    assert_eq!(answer(&federation.views()[0], &web()).0, "1 in dc1");

    federation.register(1, "web", "a", 10, 0);
    federation.register(1, "web", "a", 1, 9);
    assert_eq!(answer(&federation.views()[0], &web()).0, "1 in dc1, 10 in dc2");
    assert_eq!(answer(&federation.views()[0], &query).0, "1 in dc1");
}

#[test]
fn callers_that_need_a_gateway_skip_datacenters_without_one() {
    let mut federation = federation("web", &[0, 2, 3]);
    federation.register(2, "mesh-gateway", "a", 0, 1);
    federation.register(3, "mesh-gateway", "a", 1, 0);
    let found = |mode| answer(&federation.views()[0], &through(mode)).0;
    assert_eq!(GatewayMode::ALL.map(found), ["2 in dc2", "", "3 in dc3"]);
    assert_eq!(
        answer(&federation.views()[0], &through(GatewayMode::Remote)).1,
        Reason::Unreachable
    );
}

#[test]
fn a_tag_follows_its_own_instances_but_a_number_counts_the_whole_service() {
    let mut federation = TestFederation::new(2);
    for dc in [1, 2] {
        federation.register(dc, "db", "primary", 1, 0);
        federation.register(dc, "db", "replica", 2, 0);
    }
    federation.register(1, "db", "replica", 1, 1);
    let mut with = |minimum| {
        federation.policy.as_mut().unwrap().min_healthy = minimum;
        answer(&federation.views()[0], &tagged("db", "primary")).0
    };
    let minimums = [MinHealthy::Percent(100), MinHealthy::Instances(2), MinHealthy::Instances(3)];
    assert_eq!(minimums.map(&mut with), ["1 in dc1", "1 in dc1", "1 in dc2"]);
}

#[test]
fn all_spellings_of_a_tag_share_their_records() {
    let view = federation("web", &[0, 1]).views().remove(0);
    let name = |tag| decide(&view, &tagged("web", tag)).unwrap().unwrap().candidates.remove(0).name;
    assert_eq!(name("A"), name("a"));
    assert_ne!(name("b"), name("a"));
}

#[test]
fn a_declared_size_replaces_the_observed_one() {
    let mut federation = federation("web", &[4, 5]);
    let mut with = |sizes| {
        let failover = json!({ "Datacenters": ["dc2"], "MinHealthy": "50%", "NormalSize": sizes });
        federation.resolver("web", &json!({ "*": failover }));
        answer(&federation.views()[0], &web())
    };
    assert_eq!(with(json!({})), ("4 in dc1".into(), Reason::Requested));
    assert_eq!(with(json!({ "dc1": 10 })), ("4 in dc1, 5 in dc2".into(), Reason::TooFewHealthy));
    assert_eq!(with(json!({ "dc1": 10, "dc2": 0 })), ("5 in dc2".into(), Reason::TooFewHealthy));
}

#[test]
fn instances_that_warn_answer_as_far_as_they_are_needed_but_never_with_passing() {
    let answers = |warning: usize| {
        let mut federation = federation("web", &[0, 10]);
        (0..warning).for_each(|number| federation.warn(2, ("web", "a"), number));
        [web(), web().with_passing(true)].map(|subject| answer(&federation.views()[0], &subject).0)
    };
    assert_eq!(answers(1), ["9 in dc2", "9 in dc2"]);
    assert_eq!(answers(10), ["10 in dc2", ""]);
}

#[test]
fn a_local_warning_does_not_take_the_last_resort_from_callers_that_reject_it() {
    let mut federation = federation("web", &[1, 1]);
    federation.warn(1, ("web", "a"), 0);
    let view = federation.views()[0].assume_lost(&[dc(2)]);
    let is_last_resort =
        |passing| decide(&view, &web().with_passing(passing)).unwrap().unwrap().is_last_resort;
    assert_eq!([false, true].map(is_last_resort), [false, true]);
}

fn any_mode() -> impl Strategy<Value = FailoverMode> {
    proptest::sample::select(vec![
        FailoverMode::InOrder,
        FailoverMode::Spill,
        FailoverMode::ByCapacity,
    ])
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(64))]

    #[test]
    fn a_tag_is_answered_while_a_reachable_instance_with_it_is_healthy(
        counts in proptest::collection::vec(proptest::array::uniform3(0..3_usize), 2..5),
        (lost, drained) in (2..6_usize, 1..6_usize),
        mode in any_mode(),
    ) {
        let mut federation = TestFederation::new(counts.len());
        federation.policy = Some(FailoverPolicy { mode, ..FailoverPolicy::default() });
        for (dc, [others, passing, critical]) in (1..).zip(&counts) {
            federation.register(dc, "web", "other", *others, 0);
            federation.register(dc, "web", "wanted", *passing, *critical);
        }
        let view = federation.views()[0].assume_lost(&[dc(lost)]).assume_drained(&[dc(drained)]);
        let found = decide(&view, &tagged("web", "wanted")).unwrap().unwrap().answering(&view, false);
        let healthy = (1..).zip(&counts).filter(|(at, it)| *at != lost && it[1] > 0);
        let healthy: Vec<Datacenter> = healthy.map(|(at, _)| dc(at)).collect();
        prop_assert_eq!(found.is_empty(), healthy.is_empty());
        prop_assert!(found.iter().all(|it| healthy.contains(&it.datacenter)), "{found:?}");
        let stays = found.iter().any(|it| it.datacenter == dc(drained));
        prop_assert!(!stays || healthy.len() == 1, "{found:?}");
    }

    #[test]
    fn the_servers_stay_whatever_happens(
        counts in proptest::collection::vec(proptest::array::uniform2(0..3_usize), 2..5),
        (lost, drained) in (2..6_usize, 1..6_usize),
        (mode, has_resolver) in (any_mode(), any::<bool>()),
    ) {
        let mut federation = TestFederation::new(counts.len());
        federation.policy = Some(FailoverPolicy { mode, ..FailoverPolicy::default() });
        for (dc, [passing, critical]) in (1..).zip(&counts) {
            federation.register(dc, "consul", "a", *passing, *critical);
        }
        if has_resolver {
            federation.resolver("consul", &json!({ "*": { "Datacenters": ["dc2", "dc3"] } }));
        }
        let view = federation.views()[0].assume_lost(&[dc(lost)]).assume_drained(&[dc(drained)]);
        for subject in [FailoverSubject::service(&"consul".into()), tagged("consul", "a")] {
            prop_assert!(decide(&view, &subject).unwrap().unwrap().is_unchanged("consul"));
        }
    }

    #[test]
    fn an_empty_answer_requires_the_mirrors_of_all_reachable_datacenters(
        others in proptest::collection::vec((0..2_usize, any::<bool>(), any::<bool>()), 1..4),
        local in 0..2_usize,
    ) {
        let counts = Vec::from_iter([local].into_iter().chain(others.iter().map(|it| it.0)));
        let complete = federation("web", &counts).views().remove(0);
        let known = complete.datacenters()[1..].iter().zip(&others).map(|(dc, (_, is_lost, has_mirror))| {
            let health = if *is_lost { DatacenterHealth::Lost } else { dc.health };
            DatacenterView { mirror: Default::default(), name: dc.name.clone(), health, state: dc.state.clone().filter(|_| *has_mirror) }
        });
        let state = complete.datacenters()[0].state.clone().unwrap();
        let policy = Some(Arc::default());
        let (found, reason) = answer(&FederationView::new(dc(1), state, policy, known), &web());
        let lacks_mirror = others.iter().any(|(_, is_lost, has_mirror)| !is_lost && !has_mirror);
        prop_assert_eq!(reason == Reason::NoMirror, found.is_empty() && lacks_mirror);
    }

    #[test]
    fn callers_get_the_first_datacenter_that_their_gateways_reach(
        counts in proptest::collection::vec(proptest::array::uniform3(0..2_usize), 2..5),
        mode in proptest::sample::select(&GatewayMode::ALL[..]),
    ) {
        let mut federation = TestFederation::new(counts.len());
        for (dc, [instances, passing, critical]) in (1..).zip(&counts) {
            federation.register(dc, "web", "a", *instances, 0);
            federation.register(dc, "mesh-gateway", "a", *passing, *critical);
        }
        let is_reached = |at: usize| match mode {
            _ if at == 0 => true,
            GatewayMode::None => true,
            GatewayMode::Remote => counts[at][1] > 0,
            GatewayMode::Local => counts[at][1] > 0 && counts[0][1] > 0,
        };
        let expected = (0..counts.len()).find(|at| counts[*at][0] > 0 && is_reached(*at));
        let expected = expected.map(|at| format!("1 in {}", dc(at + 1))).unwrap_or_default();
        prop_assert_eq!(answer(&federation.views()[0], &through(mode)).0, expected);
    }
}
