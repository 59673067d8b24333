//! The rules of the decision, on catalogs with real instances.

use std::sync::Arc;

use api::failover_policy::FailoverPolicy;
use proptest::prelude::*;

use super::*;
use crate::failover::{
    fixture::{TestFederation, dc, tagged},
    view::DatacenterView,
};

fn web() -> FailoverSubject {
    FailoverSubject::service(&"web".into())
}

/// Returns the instances that answer, such as `2 in dc1`, and the reason.
fn answer(view: &FederationView, subject: &FailoverSubject) -> (String, Reason) {
    let decision = decide(view, subject).unwrap().unwrap();
    let groups = decision.answering(view).into_iter();
    let groups: Vec<_> =
        groups.map(|it| format!("{} in {}", it.instances, it.datacenter)).collect();
    (groups.join(", "), decision.reason)
}

fn federation(service: &str, instances: &[usize]) -> TestFederation {
    let mut federation = TestFederation::new(instances.len());
    (1..).zip(instances).for_each(|(dc, count)| federation.register(dc, service, "a", *count, 0));
    federation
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
        let other = DatacenterView { name: dc(2), health, state: None };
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
fn callers_that_need_a_gateway_skip_datacenters_without_one() {
    let mut federation = federation("web", &[0, 2, 3]);
    federation.register(2, "mesh-gateway", "a", 0, 1);
    federation.register(3, "mesh-gateway", "a", 1, 0);
    let through = |gateway| {
        let FailoverSubject::Service(mut subject) = web() else { unreachable!() };
        subject.target.gateway = gateway;
        answer(&federation.views()[0], &FailoverSubject::Service(subject)).0
    };
    assert_eq!(GatewayMode::ALL.map(through), ["2 in dc2", "", "3 in dc3"]);
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(64))]

    #[test]
    fn a_tag_is_answered_while_a_reachable_instance_with_it_is_healthy(
        counts in proptest::collection::vec(proptest::array::uniform3(0..3_usize), 2..5),
        (lost, drained) in (2..6_usize, 1..6_usize),
        (spill, by_capacity) in any::<(bool, bool)>(),
    ) {
        let mut federation = TestFederation::new(counts.len());
        federation.policy = Some(FailoverPolicy { spill, by_capacity, ..FailoverPolicy::default() });
        for (dc, [others, passing, critical]) in (1..).zip(&counts) {
            federation.register(dc, "web", "other", *others, 0);
            federation.register(dc, "web", "wanted", *passing, *critical);
        }
        let view = federation.views()[0].assume_lost(&[dc(lost)]).assume_drained(&[dc(drained)]);
        let found = decide(&view, &tagged("web", "wanted")).unwrap().unwrap().answering(&view);
        let healthy = (1..).zip(&counts).filter(|(at, it)| *at != lost && it[1] > 0);
        let healthy: Vec<Datacenter> = healthy.map(|(at, _)| dc(at)).collect();
        prop_assert_eq!(found.is_empty(), healthy.is_empty());
        prop_assert!(found.iter().all(|it| healthy.contains(&it.datacenter)), "{found:?}");
        let stays = found.iter().any(|it| it.datacenter == dc(drained));
        prop_assert!(!stays || healthy.len() == 1, "{found:?}");
    }
}
