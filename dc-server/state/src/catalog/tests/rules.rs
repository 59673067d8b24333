//! The rules of the catalog. They are those of Consul 1.8, unless stated otherwise.

use std::sync::Arc;

use api::catalog::{
    CatalogNode, CatalogService, CheckStatus, Deregistration, DeregistrationTarget, HealthCheck,
    Registration, SERF_HEALTH,
};
use primitives::msgpack;

use super::{CatalogPart, apply};
use crate::{
    ApplyResult, ReplicatedState, WriteOp,
    catalog::{CatalogHost, RejectionCause, WriteRejection},
};

fn node(name: &str, id: &str) -> Registration {
    let node = CatalogNode {
        name: name.into(),
        id: id.into(),
        address: "10.0.0.1".into(),
        ..CatalogNode::default()
    };
    Registration { node, ..Registration::default() }
}

fn with(
    registration: Registration,
    service: &str,
    checks: &[(&str, &str, CheckStatus)],
) -> Registration {
    let service =
        CatalogService { id: service.into(), name: service.into(), ..CatalogService::default() };
    let check = |(id, about, status): &(&str, &str, CheckStatus)| HealthCheck {
        id: (*id).into(),
        service_id: (*about).into(),
        status: *status,
        ..HealthCheck::default()
    };
    let checks = checks.iter().map(check).collect();
    let service = Some(service).filter(|service| !service.id.is_empty());
    Registration { service, checks, ..registration }
}

struct TestCatalog {
    state: ReplicatedState,
    index: u64,
}

impl TestCatalog {
    fn new() -> Self {
        Self { state: ReplicatedState::default(), index: 0 }
    }

    fn register(&mut self, registration: Registration) -> Vec<CatalogPart> {
        let (applied, touched) = self.apply(WriteOp::Register(Arc::new(registration)));
        assert_eq!(applied, ApplyResult::Done(true));
        touched
    }

    fn refused(&mut self, registration: Registration) -> WriteRejection {
        let (applied, touched) = self.apply(WriteOp::Register(Arc::new(registration)));
        let ApplyResult::Refused(rejection) = applied else { panic!("{applied:?}") };
        assert!(touched.is_empty());
        rejection
    }

    fn deregister(&mut self, node: &str, what: DeregistrationTarget) -> Vec<CatalogPart> {
        let (applied, touched) =
            self.apply(WriteOp::Deregister(Deregistration { node: node.into(), target: what }));
        assert_eq!(applied, ApplyResult::Done(true));
        touched
    }

    fn apply(&mut self, op: WriteOp) -> (ApplyResult, Vec<CatalogPart>) {
        self.index += 10;
        apply(&mut self.state, self.index, &op)
    }

    fn host(&self, name: &str) -> Option<&CatalogHost> {
        self.state.catalog().host(&name.into())
    }

    fn services_on(&self, name: &str) -> Vec<String> {
        let host = self.host(name).unwrap();
        host.instances().map(|instance| instance.service().value.id.to_string()).collect()
    }

    fn index_of(&self, part: CatalogPart) -> u64 {
        self.state.catalog().index_of(&part)
    }
}

const ALIVE: (&str, &str, CheckStatus) = (SERF_HEALTH, "", CheckStatus::Passing);
const DEAD: (&str, &str, CheckStatus) = (SERF_HEALTH, "", CheckStatus::Critical);

#[test]
fn an_identical_registration_changes_nothing() {
    let mut catalog = TestCatalog::new();
    let web = with(node("a", ""), "web", &[ALIVE, ("k", "web", CheckStatus::Warning)]);
    catalog.register(web.clone());
    let before = catalog.state.catalog().clone();
    assert_eq!(catalog.register(web), []);
    assert_eq!(catalog.state.catalog(), &before);
}

#[test]
fn a_registration_of_one_service_does_not_wake_the_watchers_of_another() {
    let mut catalog = TestCatalog::new();
    catalog.register(with(node("a", ""), "db", &[]));
    let touched =
        catalog.register(with(node("b", ""), "web", &[("k", "web", CheckStatus::Passing)]));
    let web = || "web".into();
    for part in
        [CatalogPart::Service(web()), CatalogPart::Health(web()), CatalogPart::ServiceChecks(web())]
    {
        assert!(touched.contains(&part) && catalog.index_of(part) == 20);
    }
    for part in [
        CatalogPart::Service("db".into()),
        CatalogPart::Health("db".into()),
        CatalogPart::Node("a".into()),
    ] {
        assert!(!touched.contains(&part) && catalog.index_of(part) == 10);
    }
}

#[test]
fn another_instance_does_not_wake_watchers_of_the_service_names() {
    let mut catalog = TestCatalog::new();
    catalog.register(with(node("a", ""), "web", &[]));
    assert!(!catalog.register(with(node("b", ""), "web", &[])).contains(&CatalogPart::Names));
    assert!(!catalog.deregister("a", DeregistrationTarget::Node).contains(&CatalogPart::Names));
    assert!(catalog.deregister("b", DeregistrationTarget::Node).contains(&CatalogPart::Names));
}

#[test]
fn a_service_check_wakes_watchers_of_its_service_and_a_node_check_those_of_all_services_on_the_node()
 {
    let mut catalog = TestCatalog::new();
    catalog.register(with(node("a", ""), "web", &[ALIVE, ("k", "web", CheckStatus::Passing)]));
    catalog.register(with(node("a", ""), "db", &[]));
    let health = |service: &str| CatalogPart::Health(service.into());
    let touched = catalog.register(with(node("a", ""), "", &[("k", "web", CheckStatus::Critical)]));
    assert!(touched.contains(&health("web")) && !touched.contains(&health("db")));
    assert!(!touched.contains(&CatalogPart::Service("web".into())), "it does not show checks");
    assert!(!touched.contains(&CatalogPart::Checks(Some(CheckStatus::Warning))));
    let touched = catalog.register(with(node("a", ""), "", &[DEAD]));
    assert!(touched.contains(&health("web")) && touched.contains(&health("db")));
    assert!(!touched.contains(&CatalogPart::ServiceChecks("web".into())));
}

#[test]
fn a_changed_node_wakes_the_watchers_of_its_services() {
    let mut catalog = TestCatalog::new();
    catalog.register(with(node("a", ""), "web", &[]));
    let mut moved = node("a", "");
    moved.node.address = "10.0.0.2".into();
    assert!(catalog.register(moved.clone()).contains(&CatalogPart::Service("web".into())));
    let skipped = Registration { skip_node_update: true, ..node("a", "") };
    assert_eq!(catalog.register(skipped), []);
    assert_eq!(catalog.host("a").unwrap().node().value, moved.node);
}

#[test]
fn removed_records_have_the_index_of_their_removal() {
    let mut catalog = TestCatalog::new();
    catalog.register(with(node("a", ""), "web", &[ALIVE]));
    catalog.register(with(node("b", ""), "web", &[]));
    catalog.deregister("a", DeregistrationTarget::Node);
    assert_eq!(catalog.index_of(CatalogPart::Service("web".into())), 30);
    assert_eq!(catalog.index_of(CatalogPart::Service("none".into())), 0);
    catalog.deregister("b", DeregistrationTarget::Service("web".into()));
    catalog.register(with(node("b", ""), "db", &[]));
    assert_eq!(catalog.index_of(CatalogPart::Service("web".into())), 40);
    assert_eq!(catalog.index_of(CatalogPart::NodeChecks("a".into())), 30);
}

#[test]
fn removing_a_node_removes_its_services_and_removing_a_service_its_checks() {
    let mut catalog = TestCatalog::new();
    let checks = [ALIVE, ("k", "WEB", CheckStatus::Critical), ("db", "", CheckStatus::Warning)];
    catalog.register(with(node("A", ""), "web", &checks));
    catalog.deregister("a", DeregistrationTarget::Service("Web".into()));
    let ids = |catalog: &TestCatalog| -> Vec<_> {
        catalog.host("a").unwrap().checks().map(|check| check.value.id.to_string()).collect()
    };
    assert_eq!(ids(&catalog), ["db", SERF_HEALTH]);
    catalog.deregister("a", DeregistrationTarget::Check("DB".into()));
    assert_eq!(ids(&catalog), [SERF_HEALTH]);
    catalog.deregister("a", DeregistrationTarget::Node);
    assert!(catalog.state.catalog().is_empty());
    for what in [
        DeregistrationTarget::Node,
        DeregistrationTarget::Service("x".into()),
        DeregistrationTarget::Check("x".into()),
    ] {
        assert_eq!(catalog.deregister("a", what), []);
    }
}

#[test]
fn a_check_has_the_name_of_its_service_whatever_it_was_registered_with() {
    let mut catalog = TestCatalog::new();
    catalog.register(with(node("a", ""), "web", &[("k", "web", CheckStatus::Passing)]));
    let name = |catalog: &TestCatalog| {
        let check = catalog.host("a").unwrap().check("k").unwrap().clone();
        (check.value.service_name.to_string(), check.create_index, check.modify_index)
    };
    assert_eq!(name(&catalog), ("web".to_owned(), 10, 10));
    // In Consul, the check keeps the old name until it is registered again.
    let mut renamed = with(node("a", ""), "web", &[]);
    renamed.service.as_mut().unwrap().name = "www".into();
    let touched = catalog.register(renamed);
    assert_eq!(name(&catalog), ("www".to_owned(), 10, 20));
    for service in ["web", "www"] {
        assert!(touched.contains(&CatalogPart::ServiceChecks(service.into())));
    }
}

#[test]
fn a_check_of_an_unknown_service_rejects_the_whole_registration() {
    let mut catalog = TestCatalog::new();
    let rejection =
        catalog.refused(with(node("a", ""), "web", &[("k", "db", CheckStatus::Passing)]));
    assert_eq!(rejection.fault, RejectionCause::Catalog);
    assert!(rejection.sentence.starts_with("Missing service registration"), "{rejection:?}");
    assert!(catalog.state.catalog().is_empty());
}

#[test]
fn registrations_without_a_name_are_rejected() {
    let mut catalog = TestCatalog::new();
    let nameless = CatalogService { id: "web".into(), ..CatalogService::default() };
    for registration in [
        node("", ""),
        Registration { service: Some(nameless), ..node("a", "") },
        with(node("a", ""), "", &[("", "", CheckStatus::Passing)]),
    ] {
        assert_eq!(catalog.refused(registration).fault, RejectionCause::Registration);
    }
}

#[test]
fn a_renamed_node_is_identified_by_its_id_and_loses_its_old_services() {
    let mut catalog = TestCatalog::new();
    catalog.register(with(node("a", "0a"), "web", &[ALIVE]));
    catalog.register(with(node("b", "0A"), "db", &[]));
    assert!(catalog.host("a").is_none());
    let host = catalog.host("b").unwrap();
    assert_eq!((host.node().create_index, host.node().modify_index), (10, 20));
    assert_eq!(catalog.services_on("b"), ["db"]);
    assert_eq!(host.checks().count(), 0);
}

#[test]
fn changing_the_case_of_a_node_name_keeps_its_services() {
    let mut catalog = TestCatalog::new();
    catalog.register(with(node("a", "0a"), "web", &[]));
    catalog.register(node("A", "0a"));
    assert_eq!(catalog.services_on("a"), ["web"]);
    assert_eq!(&*catalog.host("a").unwrap().node().value.name, "A");
}

#[test]
fn the_name_of_a_live_node_cannot_be_taken() {
    let mut catalog = TestCatalog::new();
    catalog.register(with(node("a", "0a"), "web", &[ALIVE]));
    catalog.register(with(node("b", "0b"), "db", &[]));
    for id in ["0b", "0c"] {
        let rejection = catalog.refused(node("A", id));
        assert_eq!(rejection.fault, RejectionCause::Catalog);
        assert!(rejection.sentence.contains("0a") && rejection.sentence.contains("alive"));
    }
    // Without a change of the node itself, no name is taken.
    catalog.register(Registration { skip_node_update: true, ..node("a", "0c") });
    assert_eq!(&*catalog.host("a").unwrap().node().value.id, "0a");
}

#[test]
fn the_name_of_a_failed_node_can_be_taken_with_its_services() {
    let mut catalog = TestCatalog::new();
    catalog.register(with(node("a", "0a"), "web", &[DEAD]));
    catalog.register(with(node("b", "0b"), "db", &[]));
    catalog.register(node("a", "0c"));
    assert_eq!(catalog.host("a").unwrap().node().create_index, 10);
    catalog.register(node("a", "0b"));
    assert!(catalog.host("b").is_none());
    assert_eq!(catalog.host("a").unwrap().node().create_index, 20);
    assert_eq!(catalog.services_on("a"), ["web"]);
}

#[test]
fn an_id_can_be_added_to_a_node_without_one_but_not_the_id_of_another_node() {
    let mut catalog = TestCatalog::new();
    catalog.register(with(node("a", ""), "web", &[ALIVE]));
    catalog.register(node("b", "0b"));
    catalog.refused(node("a", "0b"));
    catalog.register(node("a", "0a"));
    assert_eq!(catalog.services_on("a"), ["web"]);
}

#[test]
fn a_node_is_found_by_a_unique_id_prefix() {
    let mut catalog = TestCatalog::new();
    catalog.register(node("a", "0a11"));
    catalog.register(node("b", "0A22"));
    let by_id = |id: &str| {
        let host = catalog.state.catalog().host_by_id(&id.into());
        host.map(|host| host.node().value.name.to_string())
    };
    assert_eq!(by_id("0a"), None);
    assert_eq!(by_id("0A2").as_deref(), Some("b"));
    assert_eq!(by_id("0b"), None);
}

#[test]
fn names_and_tags_are_interned() {
    let mut catalog = TestCatalog::new();
    for name in ["a", "b"] {
        let mut registration = with(node(name, ""), "web", &[]);
        registration.service.as_mut().unwrap().tags = vec!["primary".into()];
        catalog.register(registration);
    }
    let instances: Vec<_> = catalog.state.catalog().instances(&"web".into()).collect();
    let [(_, first), (_, second)] = &instances[..] else { panic!("two instances") };
    let first = &first.service().value;
    let second = &second.service().value;
    assert!(Arc::ptr_eq(&first.name, &second.name));
    assert!(Arc::ptr_eq(&first.tags[0], &second.tags[0]));
}

#[test]
fn records_cannot_be_restored_without_their_node() {
    let mut catalog = TestCatalog::new();
    catalog.register(with(node("a", ""), "web", &[ALIVE]));
    let catalog = catalog.state.catalog();
    let (_, service) = catalog.services_after(None).next().unwrap();
    let service = msgpack::encode(&service).unwrap();
    let (_, check) = catalog.checks_after(None).next().unwrap();
    let check = msgpack::encode(&check).unwrap();
    let mut empty = crate::catalog::Catalog::default();
    let orphan = empty.restore_service(msgpack::decode(&service).unwrap()).unwrap_err();
    assert_eq!(orphan.to_string(), "it has a record on node \"a\", but not the node");
    assert!(empty.restore_check(msgpack::decode(&check).unwrap()).is_err());
}

#[test]
fn only_the_first_checks_of_an_instance_are_starting_until_they_are_not_critical() {
    use CheckStatus::{Critical, Warning};

    let mut catalog = TestCatalog::new();
    let mut is_starting_after = |id, status| {
        catalog.register(with(node("a", ""), "web", &[(id, "web", status)]));
        catalog.host("a").unwrap().check(id).unwrap().is_starting
    };
    let steps =
        [("up", Critical), ("up", Critical), ("up", Warning), ("up", Critical), ("new", Critical)];
    assert_eq!(
        steps.map(|(id, status)| is_starting_after(id, status)),
        [true, true, false, false, false]
    );
}

#[test]
fn an_agent_can_register_an_instance_that_has_already_failed() {
    let mut catalog = TestCatalog::new();
    let failed = with(node("a", ""), "web", &[("up", "web", CheckStatus::Critical)]);
    catalog.register(Registration { has_started: true, ..failed });
    assert!(!catalog.host("a").unwrap().check("up").unwrap().is_starting);
}
