//! Which expressions are valid and which records they match.

mod model;
mod syntax;

use crate::catalog::{
    CatalogNode, CatalogService, CheckStatus, CheckView, HealthCheck, NodeView, ServiceAddress,
    ServiceProxy, Text, Weights,
};

use super::{Filter, FilterRecord, FilterSchema, without_check_status};

/// An instance with its node and checks.
#[derive(Debug)]
struct FilterTestRow {
    node: CatalogNode,
    service: CatalogService,
    checks: Vec<HealthCheck>,
}

impl FilterRecord for FilterTestRow {
    fn node(&self) -> Option<NodeView<'_>> {
        Some(NodeView { datacenter: "dc1", node: &self.node })
    }

    fn service(&self) -> Option<&CatalogService> {
        Some(&self.service)
    }

    fn checks(&self) -> impl Iterator<Item = CheckView<'_>> {
        self.checks.iter().map(|check| {
            let tags = if check.service_id == self.service.id {
                self.service.tags.as_slice()
            } else {
                &[]
            };
            CheckView { node: &self.node.name, check, tags }
        })
    }
}

fn row() -> FilterTestRow {
    let text = |text: &str| Text::from(text);
    let lan = ServiceAddress { address: text("10.0.0.1"), port: 81 };
    FilterTestRow {
        node: CatalogNode {
            name: text("n1"),
            id: text("0a0a"),
            address: text("10.0.0.1"),
            tagged_addresses: [(text("lan"), text("10.0.0.1"))].into(),
            meta: [(text("rack"), text("r1"))].into(),
            unconfirmed: None,
            sync_failure: None,
        },
        service: CatalogService {
            id: text("web-1"),
            name: text("web"),
            tags: vec![text("v1"), text("canary")],
            port: 80,
            tagged_addresses: [(text("my lan"), lan)].into(),
            meta: [(text("key with space"), text("x")), (text("no"), text(""))].into(),
            weights: Weights { passing: 5, warning: 1 },
            ..CatalogService::default()
        },
        checks: vec![
            HealthCheck {
                id: text("alive"),
                status: CheckStatus::Passing,
                ..HealthCheck::default()
            },
            HealthCheck { id: text("ping"), service_id: text("web-1"), ..HealthCheck::default() },
        ],
    }
}

fn matches(text: &str, schema: FilterSchema) -> bool {
    Filter::compile(text, schema).unwrap_or_else(|error| panic!("{text}: {error}")).matches(&row())
}

#[test]
fn empty_filter_matches_everything() {
    assert!(matches("", FilterSchema::Health));
    assert!(Filter::default().matches(&row()));
    assert!(Filter::compile(" ", FilterSchema::Health).is_err(), "as in Consul");
}

#[test]
fn missing_key_matches_only_negated_tests() {
    for (test, holds) in [
        ("== x", false),
        ("!= x", true),
        ("contains x", false),
        ("not contains x", true),
        ("matches x", false),
        ("not matches x", true),
    ] {
        assert_eq!(matches(&format!("Meta.none {test}"), FilterSchema::Services), holds, "{test}");
        let address = format!("TaggedAddresses.none.Address {test}");
        assert_eq!(matches(&address, FilterSchema::Services), holds, "{test}");
    }
    assert!(!matches("TaggedAddresses.none.Port == 0", FilterSchema::Services));
    assert!(
        matches("Meta.no == \"\"", FilterSchema::Services),
        "the key exists and its value is empty"
    );
}

#[test]
fn list_matches_if_any_record_matches() {
    assert!(matches(
        "Checks.Status == passing and Checks.Status == critical",
        FilterSchema::Health
    ));
    assert!(matches("Checks.Status != passing", FilterSchema::Health));
    assert!(!matches("not Checks.Status != passing", FilterSchema::Health));
    assert!(matches("Checks.ServiceTags is empty", FilterSchema::Health));
    assert!(matches("Checks.ServiceTags contains canary", FilterSchema::Health));
    let none = FilterTestRow { checks: Vec::new(), ..row() };
    for (text, holds) in [("Checks is empty", true), ("Checks.Status != x", false)] {
        let filter = Filter::compile(text, FilterSchema::Health).unwrap();
        assert_eq!(filter.matches(&none), holds, "{text}");
    }
}

#[test]
fn fields_of_proxies_match() {
    let proxy = ServiceProxy::new(serde_json::json!({
        "DestinationServiceName": "web", "LocalServicePort": 80,
        "Upstreams": [{ "DestinationName": "db" }, { "DestinationName": "cache" }],
        "Expose": { "Checks": true, "Paths": [{ "Path": "/x" }] },
    }));
    let service = CatalogService { proxy, connect_native: true, ..CatalogService::default() };
    let row = FilterTestRow { service, ..row() };
    for (text, holds) in [
        ("Proxy.DestinationServiceName == web", true),
        ("Proxy.DestinationServiceID == \"\"", true),
        ("Proxy.LocalServicePort == 80", true),
        ("Proxy.Upstreams is empty", false),
        ("Proxy.Upstreams.DestinationName == cache", true),
        ("Proxy.Upstreams.DestinationName == x", false),
        ("Proxy.Upstreams.Datacenter == \"\"", true),
        ("Proxy.Expose.Checks == true", true),
        ("Proxy.Expose.Paths.Path contains x", true),
        ("Connect.Native == true", true),
    ] {
        let filter = Filter::compile(text, FilterSchema::Services).unwrap();
        assert_eq!(filter.matches(&row), holds, "{text}");
    }
}

#[test]
fn fields_of_proxies_are_empty_for_other_services() {
    for (text, holds) in [
        ("Proxy.DestinationServiceName == \"\"", true),
        ("Proxy.LocalServicePort != 0", false),
        ("Connect.Native == false", true),
        ("Proxy.Upstreams is empty", true),
        ("Proxy.Upstreams.DestinationName != x", false),
        ("Proxy.Expose.Paths.Path matches \".*\"", false),
    ] {
        assert_eq!(matches(text, FilterSchema::Services), holds, "{text}");
        assert_eq!(matches(&format!("Service{text}"), FilterSchema::ServiceNodes), holds, "{text}");
        assert_eq!(matches(&format!("Service.{text}"), FilterSchema::Health), holds, "{text}");
    }
}

#[test]
fn record_without_the_field_does_not_match() {
    let filter = Filter::compile("Node == n1", FilterSchema::Nodes).unwrap();
    assert!(!filter.matches(&row().service));
    let filter = Filter::compile("Node == n1", FilterSchema::Checks).unwrap();
    assert!(!filter.matches(&row().service));
}

#[test]
fn terms_with_the_status_of_checks_can_be_left_out() {
    for (text, rest) in [
        ("Checks.Status != passing", ""),
        (
            " a in Service.Tags and not (critical in Checks.Status) and b == `c and d`",
            "a in Service.Tags and b == `c and d`",
        ),
        ("Service.Port == 1 or Checks[\"Status\"] == critical", ""),
        ("Service.Meta.Status == live", "Service.Meta.Status == live"),
        ("Checks.Status ==", "Checks.Status =="),
    ] {
        assert_eq!(without_check_status(text), rest);
    }
}
