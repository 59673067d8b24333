//! What the annotations of a Service ask for: names and policies, also if they are invalid or contested.

use super::*;

#[test]
fn invalid_annotations_say_what_to_write() {
    let selectors = ["", "app", "app: web", "app!=web", "app==web", "a=1,a=2", "a=1,"];
    let others = [
        ("export", "yes"),
        ("name", "a/b"),
        ("name", "Web"),
        ("namespaces", "a b"),
        ("namespaces", "a/b/c"),
        ("machines", "dc3,"),
        ("stateful", "yes"),
        ("wan", "ClusterIP"),
    ];
    for (name, value) in selectors.map(|it| ("selector", it)).into_iter().chain(others) {
        let mut fixture = Fixture::new();
        fixture.annotate(name, value);
        let error = Settings::parse(&fixture.service).unwrap_err().to_string();
        assert!(error.starts_with(&format!("causeway/{name} is {value:?}: write ")), "{error}");
    }
}

#[test]
fn a_typing_error_deregisters_nothing_even_after_a_restart() {
    let mut fixture = Fixture::new();
    let before = fixture.export();
    fixture.annotate("selector", "app");
    assert_eq!(fixture.export(), before);
    fixture.cluster = Cluster::default();
    let export = export::decide(&fixture.view(), "dc1", before.as_ref().unwrap());
    assert_eq!(export.map(|export| export.instances), before);
    assert_eq!(WantedPolicy::of(&fixture.view()), Some(WantedPolicy::Unknown));
}

#[test]
fn a_service_with_a_typing_error_still_returns_after_a_restart() {
    let mut fixture = Fixture::drained();
    let before = fixture.view();
    fixture.annotate("wan", "nodeport");
    fixture.cluster = Cluster::default();
    fixture.cluster.update_services(Change::Applied(Service::clone(&before.local.unwrap())));
    fixture.set_endpoints("web-local", pod(json!({})));
    assert_eq!(fixture.step(&[entry("dc1", POD)]), ["attach"]);
    assert!(fixture.view().warnings[0].contains("nodeport"));
}

#[test]
fn without_valid_annotations_dead_pods_are_still_deregistered() {
    let registered = Fixture::new().export().unwrap();
    let mut fixture = Fixture::new();
    fixture.cluster = Cluster::default();
    fixture.annotate("wan", "nodeport");
    for is_ready in [true, false] {
        fixture.set_endpoints("web", pod(json!({"ready": is_ready})));
        let export = export::decide(&fixture.view(), "dc1", &registered).unwrap();
        assert_eq!(registered.keys().all(|id| export.instances.contains_key(id)), is_ready);
    }
}

#[test]
fn invalid_annotations_do_not_keep_a_service_outside_the_allowed_namespaces_detached() {
    let mut fixture = Fixture::drained();
    fixture.cluster = Cluster::new(Scope::Namespaces(vec!["shop".into()]));
    fixture.annotate("wan", "nodeport");
    assert_eq!(fixture.step(&remote()), ["attach"]);
}

#[test]
fn a_waiting_service_of_another_namespace_does_not_inherit_a_name() {
    let Fixture { mut cluster, service: owner, .. } = Fixture::new();
    cluster.restore_names(&[].into());
    let mut claimant = service("pay", json!({"causeway/export": "true", "causeway/name": "web"}));
    claimant.metadata.namespace = "shop".into();
    let names_of = |cluster: &mut Cluster, service: &Service| {
        cluster.update_services(Change::Applied(service.clone()));
        cluster.observe(&service.metadata.key()).names()
    };
    assert!(names_of(&mut cluster, &claimant).is_empty());
    cluster.update_services(Change::Deleted(owner));
    cluster.observe(&key("web"));
    assert!(names_of(&mut cluster, &claimant).is_empty());
    claimant.metadata.annotations.insert("causeway/namespaces".into(), "default".into());
    assert_eq!(names_of(&mut cluster, &claimant), ["web"]);
}

#[test]
fn names_contain_the_namespace_and_further_ports() {
    let mut service = service("web", json!({"causeway/export": "true"}));
    service.metadata.namespace = "shop".into();
    service.spec.ports.push(parse(json!({"name": "admin"})));
    let ports = Settings::parse(&service).unwrap().unwrap().ports(&service);
    assert_eq!([&ports[0].0, &ports[1].0], ["web-shop", "web-shop-admin"]);
}

#[test]
fn long_names_get_distinct_companions() {
    let [first, second] = [62, 63].map(|len| names::with_suffix(&"a".repeat(len), "local"));
    assert!(first != second && first.len() == names::NAME_LEN_MAX);
}

#[test]
fn a_name_stays_with_its_service_across_a_restart() {
    let catalog = [(key("web"), Fixture::new().export().unwrap())].into();
    let mut cluster = Cluster::default();
    let annotations = json!({"causeway/export": "true", "causeway/name": "web"});
    cluster.update_services(Change::Applied(service("other", annotations)));
    cluster.observe(&key("other"));
    cluster.restore_names(&catalog);
    assert!(cluster.observe(&key("other")).warnings[0].contains("belongs to default/web"));
    cluster.observe(&key("web"));
    assert_eq!(cluster.observe(&key("other")).names(), ["web"]);
}

#[test]
fn a_contested_name_ends_no_drain_before_the_catalog_is_read() {
    let mut fixture = Fixture::drained();
    let annotations = json!({"causeway/export": "true", "causeway/name": "contested"});
    fixture.cluster.update_services(Change::Applied(service("other", annotations)));
    fixture.cluster.observe(&key("other"));
    fixture.annotate("name", "contested");
    fixture.evidence.confirmation = Confirmation::Pending;
    assert!(fixture.step(&[]).is_empty());
    assert_eq!(fixture.cluster.served_keys(), [key("web")].into());
}

#[test]
fn a_foreign_service_with_the_name_of_a_companion_is_not_touched() {
    let mut fixture = Fixture::new();
    fixture.cluster.update_services(Change::Applied(service("web-local", json!({}))));
    assert!(fixture.step(&remote()).is_empty());
    assert!(fixture.view().warnings[0].contains("web-local"));
}

#[test]
fn a_service_outside_the_allowed_namespaces_only_gets_its_selector() {
    let mut fixture = Fixture::new();
    fixture.cluster = Cluster::new(Scope::Namespaces(vec!["shop".into()]));
    fixture.service.spec.selector.clear();
    assert_eq!(fixture.step(&remote()), ["attach"]);
    assert!(matches!(fixture.view().mode, Mode::LocalOnly(_)));
    fixture.set_endpoints("web", pod(json!({})));
    assert_eq!(fixture.export(), Some(Instances::new()), "it cannot block drains");
}

#[test]
fn only_the_cluster_that_has_created_a_resolver_changes_it() {
    let decide = |datacenter, text, old| policy::decide(datacenter, &key("web"), "web", text, old);
    let Ok(Some(PolicyWrite::Create(entry))) = decide("dc1", r#"{"Targets":1,"B":2}"#, None) else {
        panic!("a missing resolver is created");
    };
    let resolver: Resolver = parse(entry);
    assert!(matches!(decide("dc2", r#"{"B": 2, "Targets": 1}"#, Some(&resolver)), Ok(None)));
    assert!(matches!(
        decide("dc2", NO_FAILOVER, Some(&resolver)),
        Err(PolicyError::OtherCluster(_))
    ));
    assert!(matches!(
        decide("dc1", NO_FAILOVER, Some(&resolver)),
        Ok(Some(PolicyWrite::Update(_)))
    ));
    assert!(resolver.is_abandoned("dc1", &[].into()) && !resolver.is_abandoned("dc2", &[].into()));
}

#[test]
fn a_policy_without_targets_says_what_to_add() {
    let result = policy::decide("dc1", &key("web"), "web", r#"{"HoldDown": "5s"}"#, None);
    assert!(matches!(result, Err(PolicyError::NoTargets)));
}

#[test]
fn a_policy_from_another_namespace_is_reported() {
    let origin = json!({"kubernetes-datacenter": "dc2", "kubernetes-service": "shop/mine"});
    let resolver: Resolver = parse(json!({"Name": "web", "Meta": origin}));
    assert!(resolver.foreign_origin("dc1", &[key("web")]).unwrap().contains("shop/mine in dc2"));
    assert_eq!(resolver.foreign_origin("dc1", &[ObjectKey::parse("shop/mine").unwrap()]), None);
    assert_eq!(parse::<Resolver>(json!({"Name": "web"})).foreign_origin("dc1", &[]), None);
}

#[test]
fn unknown_datacenters_in_a_policy_are_reported() {
    let check = |text| policy::unknown_datacenter(text, &["dc1".into(), "dc2".into()]);
    for text in [
        r#"{"Datacenters": ["dc1", "dc22"]}"#,
        r#"{"targets": [{"Service": "a"}, {"Datacenter": "dc22"}]}"#,
        r#"{"Weights": {"dc22": 1}}"#,
    ] {
        assert!(check(text).unwrap().contains("names dc22"), "{text}");
    }
    assert_eq!(check(r#"{"Datacenters": ["DC2"], "HoldDown": "5s"}"#), None);
}

#[test]
fn the_resolver_of_an_operator_stays() {
    let resolver: Resolver = parse(json!({"Name": "web"}));
    let result = policy::decide("dc1", &key("web"), "web", NO_FAILOVER, Some(&resolver));
    assert!(matches!(result, Err(PolicyError::Operator(_))));
    assert!(!resolver.is_abandoned("dc1", &[].into()));
}

#[test]
fn a_typing_error_in_the_first_annotations_leaves_a_valid_selector() {
    let typos = [
        json!({"causeway/selector": "app=web", "causeway/wan": "nodeport"}),
        json!({"causeway/selector": "app: web"}),
        json!({"causeway/selecter": "app=web"}),
    ];
    for annotations in typos {
        let mut fixture = Fixture::new();
        fixture.cluster = Cluster::default();
        fixture.service.metadata.annotations.clear();
        fixture.view();
        fixture.service = service("web", annotations);
        assert_eq!(fixture.step(&[]), ["attach"]);
        assert_eq!(fixture.service.spec.selector["app"], "web");
    }
}
