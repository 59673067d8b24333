//! What StatefulSets, network policies and the load balancers of clouds change.

use super::*;

/// Returns the Services whose view may have changed.
fn add(fixture: &mut Fixture, namespace: &str, spec: Value) -> Vec<ObjectKey> {
    let object = parse(json!({"metadata": {"name": "db", "namespace": namespace}, "spec": spec}));
    Vec::from_iter(fixture.cluster.update_constraints("group", Change::Applied(object)))
}

fn stateful_set(app: &str) -> Value {
    json!({"template": {"metadata": {"labels": {"app": app, "tier": "data"}}}})
}

#[test]
fn the_service_of_a_stateful_set_stays_local_until_its_owner_agrees() {
    let mut fixture = Fixture::drained();
    add(&mut fixture, "shop", stateful_set("web"));
    add(&mut fixture, "default", stateful_set("other"));
    assert!(fixture.step(&remote()).is_empty());

    fixture.set_endpoints("web-local", Value::Null);
    assert!(add(&mut fixture, "default", stateful_set("web")).contains(&key("web")));
    assert_eq!(fixture.step(&remote()), ["attach"]);
    assert_eq!(fixture.step(&remote()), ["delete slice", "delete companion"]);
    assert!(fixture.view().warnings[0].contains("StatefulSet db"));

    fixture.annotate("stateful", "true");
    assert_eq!(addresses(&fixture.import(&remote()).unwrap()), ["10.2.0.1"]);
}

#[test]
fn a_service_for_one_pod_of_a_stateful_set_stays_local() {
    let mut fixture = Fixture::new();
    add(&mut fixture, "default", stateful_set("web"));
    for (pod, is_exported) in [("db-0", false), ("db-other-0", true)] {
        fixture.annotate("selector", &format!("statefulset.kubernetes.io/pod-name={pod}"));
        assert_eq!(fixture.view().active().is_some(), is_exported, "{pod}");
    }
}

#[test]
fn a_load_balancer_with_pod_targets_keeps_the_pods_and_refuses_drains() {
    let bound = |target_type: &str| {
        let mut fixture = Fixture::new();
        add(
            &mut fixture,
            "default",
            json!({"serviceRef": {"name": "web"}, "targetType": target_type}),
        );
        fixture
    };
    let annotated = |name: &str, value: &str| Fixture {
        service: service("web", json!({"causeway/selector": "app=web", name: value})),
        ..Fixture::new()
    };

    for (mut fixture, has_pod_targets) in [
        (bound("ip"), true),
        (bound("instance"), false),
        (annotated("cloud.google.com/neg-status", "{}"), true),
        (annotated("service.beta.kubernetes.io/aws-load-balancer-nlb-target-type", "ip"), true),
        (annotated("alb.ingress.kubernetes.io/target-type", "instance"), false),
    ] {
        assert_eq!(fixture.import(&remote()).unwrap().detach, !has_pod_targets);
        assert_eq!(fixture.export().unwrap().contains_key(MARKER), has_pod_targets);
        assert_eq!(fixture.view().warnings.len(), usize::from(has_pod_targets));
    }
}

#[test]
fn the_namespaces_with_egress_policies_fit_into_a_metadata_value() {
    let mut fixture = Fixture::new();
    let egress = json!({"policyTypes": ["Ingress", "Egress"]});
    add(&mut fixture, "default", json!({"policyTypes": ["Ingress"]}));
    add(&mut fixture, "shop", egress.clone());
    add(&mut fixture, "jobs", egress.clone());
    let before = fixture.cluster.egress_namespaces();
    let (jobs, shop) = before.split_once(',').unwrap();
    assert!(jobs.starts_with("jobs@") && shop.starts_with("shop@"), "{before}");

    add(
        &mut fixture,
        "shop",
        json!({"policyTypes": ["Egress"], "egress": [{"ports": [{"port": 53}]}]}),
    );
    let after = fixture.cluster.egress_namespaces();
    assert!(after.contains(jobs) && !after.contains(shop), "{before}, then {after}");

    fixture.cluster.update_constraints("group", Change::Listed(Vec::new()));
    for number in 0..20 {
        add(&mut fixture, &format!("{number:063}"), egress.clone());
        assert!((1..=512).contains(&fixture.cluster.egress_namespaces().len()));
    }
}
