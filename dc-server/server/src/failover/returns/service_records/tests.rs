//! Checks which services the leader may skip when a drain takes a step, what counts as a failure, and when a tag returns.

use api::{
    catalog::{CatalogService, Deregistration, DeregistrationTarget, Registration},
    failover_policy::{FailoverMode, FailoverPolicy, MinHealthy},
};
use state::{WriteOp, sizes::InstanceFilter};

use super::*;
use crate::failover::{
    decision::decide,
    fixture::{TestFederation, dc},
};

/// Passing and critical instances.
const SIZES: [(usize, usize); 4] = [(0, 0), (1, 0), (4, 0), (1, 3)];

fn view(policy: &FailoverPolicy, sizes: [(usize, usize); 3]) -> FederationView {
    let mut federation = TestFederation::new(3);
    federation.policy = Some(policy.clone());
    for (at, (passing, critical)) in sizes.into_iter().enumerate() {
        federation.register(at + 1, "web", "a", passing, critical);
    }
    federation.views().remove(0)
}

fn records(view: &FederationView) -> ServiceRecords {
    let facts = RecordFacts { view, survey: None, removed: &[], now: MIRRORS_WAIT };
    facts.records(&"web".into(), &mut ServiceTimers::default(), || 0).unwrap()
}

#[test]
fn a_healthy_service_does_not_depend_on_drains() {
    let healthy = view(&FailoverPolicy::default(), [(0, 0), (4, 0), (1, 0)]);
    assert!(!records(&healthy).depends_on_drains);
    assert!(!records(&healthy.assume_drained(&[dc(2)])).depends_on_drains);
}

#[test]
fn a_drain_only_changes_the_records_that_depend_on_it() {
    let mut changes = 0;
    for (mode, min_healthy) in [
        (FailoverMode::default(), MinHealthy::Instances(2)),
        (FailoverMode::default(), MinHealthy::Percent(50)),
        (FailoverMode::ByCapacity, MinHealthy::Instances(1)),
        (FailoverMode::Spill, MinHealthy::Instances(2)),
    ] {
        let policy = FailoverPolicy { mode, min_healthy, ..FailoverPolicy::default() };
        for number in 0..SIZES.len().pow(3) {
            let sizes = [0, 1, 2].map(|digit| SIZES[number / SIZES.len().pow(digit) % SIZES.len()]);
            let view = view(&policy, sizes);
            let before = records(&view);
            for drained in [dc(1), dc(2), dc(3)] {
                let after = records(&view.assume_drained(&[drained]));
                if before.failover != after.failover || before.sizes != after.sizes {
                    changes += 1;
                    assert!(
                        before.depends_on_drains && after.depends_on_drains,
                        "{policy:?}, {sizes:?}"
                    );
                }
            }
        }
    }
    assert!(changes > 0, "no drain has changed a record");
}

#[test]
fn the_last_instance_of_a_tag_only_counts_as_failed_if_it_is_deregistered() {
    let mut retagged = Registration::default();
    retagged.node.name = "web-primary-0".into();
    retagged.service =
        Some(CatalogService { id: "web".into(), name: "web".into(), ..Default::default() });
    let removed =
        Deregistration { node: retagged.node.name.clone(), target: DeregistrationTarget::Node };

    for (change, is_failover) in
        [(WriteOp::Register(retagged.into()), false), (WriteOp::Deregister(removed), true)]
    {
        let mut federation = TestFederation::new(2);
        federation.register(1, "web", "primary", 1, 0);
        federation.register(1, "web", "replica", 1, 0);
        let filter = InstanceFilter { tags: vec!["primary".into()], ..Default::default() };
        let scopes = vec![LookupScope { subset: None, filter: Some(filter.into()) }];
        let store = |sizes| WriteOp::SetSizes { services: vec![("web".into(), sizes)] };
        federation.write(1, &store(ServiceSizes { scopes, ..Default::default() }));
        federation.write(1, &store(records(&federation.views()[0]).sizes));

        federation.write(1, &change);
        federation.register(2, "web", "primary", 1, 0);
        assert_eq!(records(&federation.views()[0]).failover.is_some(), is_failover);
    }
}

/// A balancer that watches the list of services only asks for its tag again when the shares of the whole service change.
#[test]
fn a_tag_that_gets_its_records_during_a_return_returns_with_its_service() {
    let filter = InstanceFilter { tags: vec!["a".into()], ..Default::default() };
    let tag = LookupScope { subset: None, filter: Some(filter.into()) };

    // The instance fails in second 1, and passes from second 2. The return ends in second 59.
    for first_survey in 0..60 {
        let mut federation = TestFederation::new(2);
        federation.register(2, "web", "a", 1, 0);
        let mut timers = ServiceTimers::default();
        let mut survey = Survey::default();

        for second in 0..=60 {
            let critical = usize::from(second == 1);
            federation.register(1, "web", "a", 1 - critical, critical);
            if second == first_survey {
                survey.scopes.entry("web".into()).or_default().extend([tag.clone()]);
            }

            let view = &federation.views()[0];
            let now = MIRRORS_WAIT + Duration::from_secs(second);
            let facts = RecordFacts { view, survey: Some(&survey), removed: &[], now };
            let records = facts.records(&"web".into(), &mut timers, || 0).unwrap();
            federation.store_failover(1, "web", records.failover.unwrap_or_default());
            let services = vec![("web".into(), records.sizes)];
            federation.write(1, &WriteOp::SetSizes { services });

            let [of_service, of_tag] = [&LookupScope::default(), &tag].map(|scope| {
                let subject = scope::subject(&"web".into(), scope);
                decide(&federation.views()[0], &subject).unwrap().unwrap().parts
            });
            assert_eq!(of_tag, of_service, "second {second}, records from second {first_survey}");
            assert_eq!(of_service.iter().any(|part| part.target == 1), (1..59).contains(&second));
        }
    }
}
