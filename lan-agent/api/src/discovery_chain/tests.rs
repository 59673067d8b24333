//! Chains of various entries.

use proptest::prelude::*;
use serde_json::json;

use super::{compile::*, *};
use crate::config_entry::ConfigEntryDefinition;

fn entry(kind: &str, name: &str, mut fields: Value) -> ConfigEntryDefinition {
    (fields["Kind"], fields["Name"]) = (kind.into(), name.into());
    ConfigEntryDefinition::from_json(&fields).unwrap()
}

fn http() -> ConfigEntryDefinition {
    entry("proxy-defaults", "global", json!({ "Config": { "protocol": "http" } }))
}

fn versions(name: &str) -> ConfigEntryDefinition {
    let subsets =
        json!({ "v1": { "Filter": "Service.Meta.v == 1" }, "v2": { "OnlyPassing": true } });
    entry("service-resolver", name, json!({ "Subsets": subsets, "DefaultSubset": "v1" }))
}

fn splitter(name: &str, splits: &[(f64, &str, &str)]) -> ConfigEntryDefinition {
    let split = |(weight, service, subset): &(f64, &str, &str)| json!({ "Weight": weight, "Service": service, "ServiceSubset": subset });
    entry(
        "service-splitter",
        name,
        json!({ "Splits": splits.iter().map(split).collect::<Value>() }),
    )
}

fn router(routes: &[(&str, &str, &str)]) -> Value {
    let route = |(path, service, subset): &(&str, &str, &str)| {
        let destination = json!({ "Service": service, "ServiceSubset": subset });
        json!({ "Match": { "HTTP": { "PathRegex": path } }, "Destination": destination })
    };
    json!({ "Routes": routes.iter().map(route).collect::<Value>() })
}

fn home() -> Datacenter {
    "dc1".parse().unwrap()
}

fn web() -> ChainRequest {
    ChainRequest { service: "web".into(), ..ChainRequest::default() }
}

fn chain(entries: Vec<ConfigEntryDefinition>) -> DiscoveryChain {
    compile(&entries, &web(), &home(), "x.consul")
}

/// Returns the weights and targets of each route.
fn routes(chain: &DiscoveryChain) -> Vec<String> {
    let split = |it: &Split| format!("{} {}", it.weight, it.target.id.replace(".default", ""));
    let route = |it: Route| it.splits.iter().map(split).collect::<Vec<_>>().join(", ");
    chain.routes().into_iter().map(route).collect()
}

#[test]
fn the_default_chain_has_the_json_of_consul() {
    let id = "web.default.default.dc1";
    let name = "web.default.dc1.internal.x.consul";
    let expected = json!({
        "ServiceName": "web", "Namespace": "default", "Partition": "default", "Datacenter": "dc1",
        "Default": true, "Protocol": "tcp", "StartNode": format!("resolver:{id}"),
        "Nodes": { format!("resolver:{id}"): {
            "Type": "resolver", "Name": id,
            "Resolver": { "Default": true, "ConnectTimeout": "5s", "Target": id },
        } },
        "Targets": { id: {
            "ID": id, "Service": "web", "Namespace": "default", "Partition": "default",
            "Datacenter": "dc1", "MeshGateway": {}, "Subset": {}, "ConnectTimeout": "5s",
            "SNI": name, "Name": name, "Protocol": "tcp",
        } },
    });
    assert_eq!(json!(chain(Vec::new())), expected);
}

#[test]
fn routes_lead_through_nested_splitters_subsets_and_redirects() {
    let chain = chain(vec![
        http(),
        entry("service-router", "web", router(&[("/a", "", "v2"), ("/b", "old", "")])),
        versions("web"),
        versions("api"),
        splitter("web", &[(90.0, "", ""), (10.0, "api", "")]),
        splitter("api", &[(33.33, "", "v1"), (66.67, "", "v2"), (0.0, "unused", "")]),
        entry(
            "service-resolver",
            "old",
            json!({ "Redirect": { "Service": "api", "Datacenter": "dc2" } }),
        ),
    ]);
    let expected =
        ["10000 v2.web.dc1", "10000 v1.api.dc2", "9000 v1.web.dc1, 333 v1.api.dc1, 667 v2.api.dc1"];
    assert_eq!(routes(&chain), expected);
    assert!(!chain.default && chain.problems.is_empty(), "{:?}", chain.problems);
    assert_eq!(serde_json::from_str::<DiscoveryChain>(&json!(chain).to_string()).unwrap(), chain);
}

#[test]
fn settings_of_the_client_replace_those_of_the_entries() {
    let failover = json!({ "*": { "Datacenters": ["dc2", "dc3"] } });
    let entries = vec![
        http(),
        splitter("web", &[(100.0, "api", "")]),
        entry("service-resolver", "web", json!({ "ConnectTimeout": "1s", "Failover": failover })),
    ];
    let request = ChainRequest {
        dc: Some("dc2".parse().unwrap()),
        protocol: Some(Protocol::Tcp),
        connect_timeout: Some(Duration::from_secs(2)),
        gateway_mode: Some(GatewayMode::Local),
        ..web()
    };
    let chain = compile(&entries, &request, &home(), "x.consul");
    assert_eq!((routes(&chain), &chain.problems), (vec!["10000 web.dc2".to_owned()], &vec![]));
    let Split { target, failover, .. } = &chain.routes()[0].splits[0];
    assert_eq!(target.connect_timeout.as_secs(), 2);
    assert_eq!(target.mesh_gateway.mode, Some(GatewayMode::Local));
    assert_eq!(failover.iter().map(|it| it.datacenter.as_str()).collect::<Vec<_>>(), ["dc3"]);
}

#[test]
fn an_invalid_route_does_not_affect_the_others() {
    let stored = router(&[("(?x) a", "a", ""), ("/b", "", "v9"), ("/c", "c", "")]).to_string();
    let stored =
        ConfigEntryDefinition::from_stored("service-router".into(), "web".into(), stored.into());
    let chain = chain(vec![http(), stored]);
    assert_eq!(routes(&chain), ["10000 c.dc1", "10000 web.dc1"]);
    assert!(chain.problems[0].starts_with("service-router/web: Routes[0].Match.HTTP.PathRegex"));
    assert!(
        chain.problems[1].contains("Routes[1].Destination.ServiceSubset: service \"web\" does")
    );
}

fn check(
    entries: Vec<ConfigEntryDefinition>,
    written: ConfigEntryDefinition,
) -> Result<(), String> {
    let kind = written.kind.clone();
    let name = written.name.clone();
    let change = EntryChange { kind, name, definition: Some(written) };
    check_change(&entries, [&"web".into()], &change, &home())
}

#[test]
fn a_change_is_rejected_if_it_breaks_the_rule_of_another_entry() {
    let by_router = entry("service-router", "web", router(&[("/a", "api", "v2")]));
    let by_splitter = splitter("web", &[(100.0, "api", "v2")]);
    for rule in [by_router, by_splitter] {
        let entries = vec![http(), versions("api"), rule];
        let error =
            check(entries.clone(), entry("service-resolver", "API", json!({}))).unwrap_err();
        assert!(error.contains("does not have a subset named \"v2\""), "{error}");
        let tcp = entry("service-defaults", "web", json!({ "Protocol": "tcp" }));
        assert!(check(entries.clone(), tcp).unwrap_err().contains("uses a protocol \"tcp\""));
        check(entries.clone(), versions("api")).unwrap();

        let may_delete = |entry: &ConfigEntryDefinition| {
            let change = EntryChange {
                kind: entry.kind.clone(),
                name: entry.name.clone(),
                definition: None,
            };
            check_change(&entries, [&"web".into()], &change, &home()).is_ok()
        };
        assert_eq!(Vec::from_iter(entries.iter().map(may_delete)), [false, false, true]);
    }
}

#[test]
fn problems_that_other_entries_already_have_do_not_reject_an_entry() {
    let to_api = splitter("web", &[(100.0, "api", "")]);
    assert!(check(vec![], to_api.clone()).unwrap_err().contains("uses a protocol \"tcp\""));
    let back = splitter("api", &[(100.0, "web", "")]);
    assert!(check(vec![http(), back], to_api).unwrap_err().contains("leads back here"));
    let broken = splitter("web", &[(100.0, "", "v9")]);
    assert!(check(vec![http(), broken.clone()], broken.clone()).is_err());
    check(vec![http(), broken], entry("service-router", "web", router(&[]))).unwrap();
}

#[test]
fn splits_without_instances_get_no_requests_unless_none_has_any() {
    let chain =
        chain(vec![http(), splitter("web", &[(70.0, "a", ""), (30.0, "b", ""), (0.0, "c", "")])]);
    let route = &chain.routes()[0];
    let usable = |healthy: &str| {
        let splits = route.usable_splits(|split| healthy.contains(&*split.target.service));
        splits.iter().map(|split| &*split.target.service).collect::<String>()
    };
    assert_eq!(["abc", "bc", "c"].map(usable), ["ab", "b", "ab"]);
}

proptest! {
    /// With loops of splitters and redirects, and undefined subsets.
    #[test]
    fn any_entries_give_every_request_a_target(
        links in prop::collection::vec((0..4_usize, 0..4_usize, 0..4_usize, 0..3_u8), 0..12),
    ) {
        let names = ["web", "a", "b", "c"];
        let link = |(from, to, other, kind): (usize, usize, usize, u8)| match kind {
            0 if from != to => {
                entry("service-resolver", names[from], json!({ "Redirect": { "Service": names[to] } }))
            }
            1 => splitter(names[from], &[(50.0, names[to], "v9"), (50.0, names[other], "")]),
            _ => splitter(names[from], &[(50.0, names[to], ""), (50.0, names[other], "")]),
        };
        let routes = chain(links.into_iter().map(link).chain([http()]).collect()).routes();
        prop_assert_eq!(routes.len(), 1);
    }
}

#[test]
fn a_service_with_a_dot_does_not_share_the_server_name_of_a_subset() {
    let splits = [(40.0, "v1.api", ""), (30.0, "api", "v1"), (30.0, "v3.api", "")];
    let chain = chain(vec![http(), versions("api"), splitter("web", &splits)]);
    let names = chain
        .targets
        .values()
        .map(|it| (it.gateway_subset(), it.server_name.split(".default").next().unwrap()));
    assert_eq!(Vec::from_iter(names), [("_", "_.v1.api"), ("v1", "v1.api"), ("", "v3.api")]);
    assert!(
        dependencies(&Vec::new(), &"v1.api".into()).contains(&("service-resolver", "api".into()))
    );
}

#[test]
fn routes_do_not_multiply_the_headers_of_a_splitter_without_limit() {
    let headers: Value = (0..90).map(|at| (format!("h{at}"), "a")).collect();
    let split = json!({ "Weight": 1, "RequestHeaders": { "Set": headers } });
    let splitter = entry("service-splitter", "web", json!({ "Splits": vec![split; 100] }));
    let router = entry("service-router", "web", json!({ "Routes": vec![json!({}); 1000] }));
    let refusal = check(vec![http(), splitter.clone()], router.clone());
    assert!(refusal.unwrap_err().contains("more than 32 MiB"));
    let routes = chain(vec![http(), splitter, router]).routes();
    assert!((2..20).contains(&routes.len()) && routes.iter().all(|it| it.splits.len() == 100));
}
