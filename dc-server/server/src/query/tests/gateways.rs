//! Ingress and terminating gateways in lookups.

use api::{
    acl::Authorizer,
    catalog::{
        AnswerFormat, CatalogLookup, CatalogService, CheckStatus, Deregistration,
        DeregistrationTarget, LookupSubject, Registration, Selection, ServiceProxy,
    },
    rpc::{Answer, Operation},
};
use proptest::{prelude::*, sample::select};
use serde_json::{Value, json};
use state::{
    ChangeSet, LogCommand, ReplicatedState, WriteOp,
    fixtures::{self, state_after},
};

use super::{access::authorizer, lookup_body, lookups::is_woken};
use crate::query::{QueryEngine, count, head};

/// Registers `db` on a node of its own.
fn db(node: &str, status: CheckStatus) -> WriteOp {
    let service = Some(fixtures::service("db", "db"));
    let checks = vec![fixtures::check("up", status)];
    fixtures::register(Registration { service, checks, ..fixtures::node(node) })
}

fn proxy(kind: &str, name: &str, config: Value) -> WriteOp {
    let kind = kind.into();
    let proxy = ServiceProxy::new(config);
    let service = Some(CatalogService { kind, proxy, ..fixtures::service(name, name) });
    fixtures::register(Registration { service, ..fixtures::node("edge") })
}

fn gateway(linked: Value) -> WriteOp {
    proxy("terminating-gateway", "out", json!({ "LinkedServices": linked }))
}

fn sidecar(name: &str) -> WriteOp {
    proxy("connect-proxy", name, json!({ "DestinationServiceName": "db" }))
}

fn link(service: &str) -> WriteOp {
    let services = json!([{ "Name": service }, { "Name": "mail", "CAFile": "ca.pem" }]);
    let entry = json!({ "Kind": "terminating-gateway", "Name": "out", "Services": services });
    fixtures::set_entry(&entry.to_string())
}

fn expose(service: &str) -> WriteOp {
    let listener = json!({ "Port": 80, "Protocol": "http", "Services": [{ "Name": service }] });
    let entry = json!({ "Kind": "ingress-gateway", "Name": "in", "Listeners": [listener] });
    fixtures::set_entry(&entry.to_string())
}

fn lookup(subject: LookupSubject, selection: Selection) -> CatalogLookup {
    CatalogLookup { subject, selection, format: AnswerFormat::Json }
}

fn health(selection: Selection) -> CatalogLookup {
    lookup(LookupSubject::Health { service: "DB".into(), passing: false }, selection)
}

fn mesh(filter: &str) -> Selection {
    Selection { connect: true, filter: filter.into(), ..Selection::default() }
}

fn services_of(gateway: &str) -> CatalogLookup {
    lookup(LookupSubject::GatewayServices(gateway.into()), Selection::default())
}

fn answer(state: &ReplicatedState, lookup: &CatalogLookup, token: &Authorizer) -> Answer {
    QueryEngine::new("dc1".parse().unwrap()).look_up(&state.clone().into(), lookup, token).unwrap()
}

fn read(ops: &[WriteOp], lookup: &CatalogLookup, permissions: &str) -> Value {
    let found = answer(&state_after(ops), lookup, &authorizer("a", permissions));
    serde_json::from_slice(&found.body).unwrap()
}

fn ids(ops: &[WriteOp], selection: Selection) -> Vec<Value> {
    let found = read(ops, &health(selection), "node: service:");
    found.as_array().unwrap().iter().map(|it| it["Service"]["ID"].clone()).collect()
}

#[test]
fn a_terminating_gateway_stands_for_the_selected_healthy_instances() {
    for (linked, in_entry) in [(json!([]), "db"), (json!([]), "*"), (json!(["db"]), "other")] {
        let up = db("a", CheckStatus::Passing);
        let down = db("b", CheckStatus::Critical);
        let ops = [up, down, gateway(linked), link(in_entry)];
        let found = read(&ops, &health(mesh("")), "node: service:");
        assert_eq!(found[0]["Service"]["Proxy"]["DestinationServiceName"], "db");
        assert_eq!(ids(&ops, mesh("Node.Node == a")), ["out"]);
        assert!(ids(&ops, mesh("Node.Node == b")).is_empty());
        let names = read(&ops, &lookup(LookupSubject::Services, mesh("")), "node: service:");
        assert_eq!(names, json!({ "db": [] }));
        let counted = count(
            &state_after(&ops[1..]),
            &"dc1".parse().unwrap(),
            &health(mesh("")),
            api::catalog::Trust::Local,
        );
        assert_eq!(counted.map(|it| (it.total, it.available)), Ok((1, 0)));
    }
}

#[test]
fn a_terminating_gateway_does_not_stand_for_an_instance_on_a_unix_socket() {
    let on_socket =
        CatalogService { port: 0, socket_path: "/run/db".into(), ..fixtures::service("db", "db") };
    let db = fixtures::register(Registration { service: Some(on_socket), ..fixtures::node("a") });
    assert!(ids(&[db, gateway(json!([])), link("db")], mesh("")).is_empty());
}

#[test]
fn only_linked_gateways_are_returned_and_each_one_once() {
    let with = |entry: &str, more| {
        ids(&[db("a", CheckStatus::Passing), gateway(json!([])), link(entry), more], mesh(""))
    };
    assert_eq!(with("db", sidecar("own")), ["own", "out"]);
    assert_eq!(with("*", sidecar("own")), ["own"]);
    assert!(with("db", gateway(json!(["mail"]))).is_empty());
    assert!(with("db", proxy("", "out", json!({}))).is_empty());
}

#[test]
fn the_wildcard_of_an_ingress_gateway_has_the_services_in_the_mesh() {
    let ingress = proxy("ingress-gateway", "in", json!({}));
    let ops = [ingress, expose("*"), db("a", CheckStatus::Passing), sidecar("own")];
    assert!(ids(&ops[..3], Selection::default().for_ingress()).is_empty());
    assert_eq!(ids(&ops, Selection::default().for_ingress()), ["in"]);
    let row = json!({
        "Gateway": { "Name": "in" }, "Service": { "Name": "db" }, "GatewayKind": "ingress-gateway",
        "Port": 80, "Protocol": "http", "FromWildcard": true,
    });
    assert_eq!(read(&ops, &services_of("in"), "service:"), json!([row]));
}

#[test]
fn links_are_only_visible_with_the_gateway_and_the_service() {
    let ops = [db("a", CheckStatus::Passing), gateway(json!([])), link("*")];
    let len = |lookup, permissions| read(&ops, &lookup, permissions).as_array().unwrap().len();
    assert_eq!(len(services_of("out"), "service:"), 2);
    assert_eq!(len(services_of("out"), "service:out service:mail"), 1);
    assert_eq!(len(services_of("out"), "service:db service:mail"), 0);
    assert_eq!(len(health(mesh("")), "node: service:out"), 0);
    assert_eq!(len(health(mesh("")), "node:edge service:"), 1);
    assert_eq!(len(health(mesh("Node.Node == a")), "node:edge service:"), 0);
}

fn changes() -> Vec<WriteOp> {
    let remove = |node: &str| {
        WriteOp::Deregister(Deregistration {
            node: node.into(),
            target: DeregistrationTarget::Node,
        })
    };
    let mut all = vec![remove("a"), remove("edge"), sidecar("own"), sidecar("out-db")];
    all.extend([
        gateway(json!([])),
        gateway(json!(["db"])),
        proxy("ingress-gateway", "in", json!({})),
    ]);
    all.extend([CheckStatus::Passing, CheckStatus::Critical].map(|status| db("a", status)));
    all.extend(["db", "*", "other"].into_iter().flat_map(|name| [link(name), expose(name)]));
    all.push(WriteOp::ConfigDelete {
        kind: "terminating-gateway".into(),
        name: "out".into(),
        cas: None,
    });
    all
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(64))]

    #[test]
    fn changes_of_gateways_raise_the_index_and_wake(
        ops in prop::collection::vec(select(changes()), 1..30),
    ) {
        let mut lookups = vec![health(mesh("")), health(Selection::default().for_ingress())];
        let subjects = [LookupSubject::Services, LookupSubject::Service("db".into())];
        lookups.extend(subjects.map(|subject| lookup(subject, mesh(""))));
        lookups.extend(["in", "out"].map(services_of));
        let mut state = ReplicatedState::default();
        let token = Authorizer::unrestricted();
        for (index, op) in (2..).zip(&ops) {
            let before = state.clone();
            let mut touched = ChangeSet::default();
            state.apply(index, &LogCommand::new(None, op), &mut touched).unwrap();
            for read in lookups.iter().cloned().map(Operation::Lookup) {
                let [old, new] = [&before, &state].map(|state| head(state, &read, &token).index);
                prop_assert!(new >= old, "{:?}", read);
                if lookup_body(&before, &read) != lookup_body(&state, &read) {
                    prop_assert_eq!(new, index);
                    prop_assert!(is_woken(&before, &read, &touched));
                }
            }
        }
    }
}
