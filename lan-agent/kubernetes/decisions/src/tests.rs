//! Tests the decisions together, from the JSON of the API server to the writes.

mod annotations;
mod constraints;

use std::time::Duration;

use serde::de::DeserializeOwned;
use serde_json::{Value, json};

use crate::{
    admission::ImportRules,
    answer::{Answer, Answers, Entry, Response},
    cluster::{Cluster, Scope},
    election::{Candidate, LEASE_DURATION, LeaseState},
    evidence::{Confirmation, Evidence, ExportStatus},
    export::{self, Instances},
    import::{self, Import},
    names::{self, ObjectKey},
    objects::{Change, EndpointSlice, Service},
    policy::{self, PolicyError, PolicyWrite, Resolver, WantedPolicy},
    routing::{self, Write},
    settings::Settings,
    view::{Mode, ServiceView},
};

const POD: &str = "10.1.0.1";
const NO_FAILOVER: &str = r#"{"Datacenters": []}"#;
const MARKER: &str = "default/web/cannot-be-drained-in-dc1";

/// The Service `web` in dc1, with one ready pod.
struct Fixture {
    cluster: Cluster,
    service: Service,
    evidence: Evidence,
}

pub(crate) fn parse<T: DeserializeOwned>(value: Value) -> T {
    serde_json::from_value(value).unwrap()
}

pub(crate) fn key(name: &str) -> ObjectKey {
    ObjectKey { namespace: "default".into(), name: name.into() }
}

pub(crate) fn service(name: &str, annotations: Value) -> Service {
    parse(json!({
        "metadata": {"name": name, "namespace": "default", "annotations": annotations},
        "spec": {"ports": [{"name": "http", "port": 80}]},
    }))
}

pub(crate) fn slice(service: &str, endpoints: Value) -> EndpointSlice {
    parse(json!({
        "metadata": {"name": service, "namespace": "default", "labels": {names::SERVICE_NAME_LABEL: service}},
        "ports": [{"name": "http", "port": 8080}],
        "endpoints": endpoints,
    }))
}

fn pod(conditions: Value) -> Value {
    json!([{"addresses": [POD], "conditions": conditions, "nodeName": "one", "targetRef": {"name": "web-1"}}])
}

fn entry(datacenter: &str, address: &str) -> Entry {
    parse(json!({
        "Node": {"Node": names::catalog_node(datacenter), "Address": "", "Datacenter": datacenter},
        "Service": {"ID": "default/web/1", "Address": address, "Port": 8080, "Meta": null},
    }))
}

fn remote() -> [Entry; 1] {
    [entry("dc2", "10.2.0.1")]
}

fn answers(entries: &[Entry]) -> Answers {
    let mut answer = Answer::default();
    let hosts = [("balancer.example".into(), vec!["10.2.0.9".parse().unwrap()])].into();
    let response = Response { entries: entries.to_vec(), ..Response::default() };
    answer.record_response(response, hosts, Duration::ZERO);
    [("web".into(), answer)].into()
}

fn rules() -> ImportRules {
    let networks = ["10.0.0.0/8", "127.0.0.0/8", "169.254.0.0/16", "::/0"];
    parse(json!({"datacenter": "dc1", "allowedNetworks": networks}))
}

/// Returns the addresses that get traffic.
fn addresses(import: &Import) -> Vec<&str> {
    let endpoints = import.slices.iter().flat_map(|it| &it.endpoints);
    let ready = endpoints.filter(|it| it.conditions.ready == Some(true));
    ready.map(|it| it.addresses[0].as_str()).collect()
}

impl Fixture {
    fn new() -> Self {
        let service = service("web", json!({"causeway/selector": "app=web"}));
        let evidence = Evidence {
            now: Duration::ZERO,
            confirmation: Confirmation::Confirmed,
            export: ExportStatus::default(),
        };
        let mut fixture = Self { cluster: Cluster::default(), service, evidence };
        assert_eq!(fixture.step(&[]), ["attach", "apply companion"]);
        fixture.set_endpoints("web", pod(json!({})));
        fixture.set_endpoints("web-local", pod(json!({})));
        fixture
    }

    fn drained() -> Self {
        let mut fixture = Self::new();
        assert_eq!(fixture.step(&remote()), ["apply slice", "detach"]);
        fixture.set_endpoints("web", Value::Null);
        fixture
    }

    fn set_endpoints(&mut self, service: &str, endpoints: Value) {
        let affected = self.cluster.update_slices(Change::Applied(slice(service, endpoints)));
        assert_eq!(affected, [key("web")].into());
    }

    fn annotate(&mut self, name: &str, value: &str) {
        self.service.metadata.annotations.insert(format!("causeway/{name}"), value.into());
    }

    fn view(&mut self) -> ServiceView {
        self.cluster.update_services(Change::Applied(self.service.clone()));
        self.cluster.observe(&key("web"))
    }

    fn export(&mut self) -> Option<Instances> {
        export::decide(&self.view(), "dc1", &Instances::new()).map(|export| export.instances)
    }

    fn import(&mut self, answer: &[Entry]) -> Option<Import> {
        import::decide(&self.view(), &answers(answer), &rules(), self.evidence)
    }

    /// Applies the writes that follow from an answer, and names them.
    fn step(&mut self, answer: &[Entry]) -> Vec<&'static str> {
        let writes = routing::decide(&self.view(), self.import(answer).as_ref());
        writes.into_iter().map(|write| self.apply(write)).filter(|name| *name != "shares").collect()
    }

    fn apply(&mut self, write: Write) -> &'static str {
        match write {
            Write::ApplySlice(slice) => {
                self.cluster.update_slices(Change::Applied(parse(json!(slice))));
                "apply slice"
            }
            Write::DeleteSlice(name) => {
                self.cluster.update_slices(Change::Deleted(slice(&name, Value::Null)));
                "delete slice"
            }
            Write::ApplyCompanion(mut companion) => {
                let allocates = companion.spec.allocate_load_balancer_node_ports.unwrap_or(true);
                companion.spec.ports[0].node_port = allocates.then_some(30080);
                self.cluster.update_services(Change::Applied(*companion));
                "apply companion"
            }
            Write::DeleteCompanion(name) => {
                self.cluster.update_services(Change::Deleted(service(&name, json!({}))));
                "delete companion"
            }
            Write::SetSelector(selector) => {
                self.service.spec.selector = selector;
                if self.service.is_detached() { "detach" } else { "attach" }
            }
            Write::SetShares(shares) => {
                let annotations = &mut self.service.metadata.annotations;
                annotations.remove(names::SHARES_ANNOTATION);
                annotations.extend(shares.map(|shares| (names::SHARES_ANNOTATION.into(), shares)));
                "shares"
            }
        }
    }
}

#[test]
fn idle_services_cause_no_writes() {
    assert!(Fixture::new().step(&[entry("dc1", POD)]).is_empty());
    assert!(Fixture::drained().step(&remote()).is_empty());
    let instances = Fixture::new().export().unwrap();
    assert!(export::transactions("node", &instances, &instances).is_empty());
}

#[test]
fn imports_stay_until_kubernetes_lists_the_pods_again() {
    let mut fixture = Fixture::drained();
    let local = [entry("dc1", POD)];
    assert_eq!(fixture.step(&local), ["attach"]);
    assert!(fixture.step(&local).is_empty());
    fixture.set_endpoints("web", pod(json!({})));
    assert_eq!(fixture.step(&local), ["delete slice"]);
}

#[test]
fn removing_the_annotation_during_a_drain_gives_the_service_back() {
    let mut fixture = Fixture::drained();
    fixture.service.metadata.annotations.clear();
    assert_eq!(fixture.step(&remote()), ["attach"]);
    assert!(fixture.step(&remote()).is_empty());
    fixture.set_endpoints("web", pod(json!({})));
    assert_eq!(fixture.step(&remote()), ["delete slice", "delete companion"]);
    assert!(!fixture.view().is_modified());
    assert_eq!(fixture.export(), Some(Instances::new()));
}

#[test]
fn without_an_answer_the_traffic_stays_where_it_is() {
    assert_eq!(routing::decide(&Fixture::drained().view(), None), []);
    assert_eq!(routing::decide(&Fixture::new().view(), None), []);
}

#[test]
fn missing_slices_deregister_nothing() {
    let mut fixture = Fixture::new();
    fixture.cluster.update_slices(Change::Listed(Vec::new()));
    assert_eq!(fixture.export(), None);
    assert!(!fixture.import(&remote()).unwrap().detach);
}

#[test]
fn a_local_pod_gets_a_share_only_while_it_is_answered_and_ready() {
    let mut fixture = Fixture::new();
    let shared = [entry("dc1", "10.9.9.9"), entry("dc2", "10.2.0.1")];
    assert_eq!(addresses(&fixture.import(&remote()).unwrap()), ["10.2.0.1"]);
    assert_eq!(addresses(&fixture.import(&shared).unwrap()), [POD, "10.2.0.1"]);
    fixture.set_endpoints("web-local", pod(json!({"ready": false})));
    assert_eq!(addresses(&fixture.import(&shared).unwrap()), ["10.2.0.1"]);
}

#[test]
fn forbidden_addresses_leave_the_service_with_its_pods() {
    for address in ["192.0.2.1", "::ffff:192.0.2.1", "127.0.0.1", "169.254.1.1", "fd00::1", "vm"] {
        let import = Fixture::new().import(&[entry("dc2", address)]).unwrap();
        assert!(import.slices.is_empty() && !import.detach, "{address}");
        assert!(import.rejections["dc2"].starts_with(address));
    }
}

#[test]
fn ports_in_another_order_are_not_mixed_up() {
    let mut answer = remote();
    answer[0].service.record.meta.insert(export::PORT_META.into(), "admin".into());
    assert!(Fixture::new().import(&answer).unwrap().rejections["dc2"].contains("admin"));
}

#[test]
fn pods_of_another_namespace_get_traffic_only_if_the_service_lists_it() {
    let mut fixture = Fixture::new();
    let mut answer = remote();
    answer[0].service.record.id = "shop/web/web/10.2.0.1:8080".into();
    assert!(fixture.step(&answer).is_empty());
    assert!(fixture.import(&answer).unwrap().rejections["dc2"].contains("Service shop/web"));
    fixture.annotate("namespaces", "other, shop");
    assert_eq!(fixture.step(&answer), ["apply slice", "detach", "apply companion"]);
}

#[test]
fn pods_of_another_service_get_traffic_only_if_the_service_lists_it() {
    let mut fixture = Fixture::new();
    let mut answer = remote();
    answer[0].service.record.id = "default/api/web/10.2.0.1:8080".into();
    assert!(fixture.step(&answer).is_empty());
    fixture.annotate("namespaces", "default/api");
    assert!(fixture.import(&answer).unwrap().detach);
}

#[test]
fn an_instance_that_no_service_exports_gets_traffic_only_from_a_listed_datacenter() {
    for (datacenter, address) in [("dc1", "10.1.0.9"), ("dc2", "10.2.0.9")] {
        let mut fixture = Fixture::new();
        let mut answer = [entry(datacenter, address)];
        answer[0].node.node = "vm".into();
        fixture.annotate("machines", "dc3");
        let import = fixture.import(&answer).unwrap();
        assert!(import.slices.is_empty());
        assert!(import.rejections[datacenter].contains("causeway/machines"));

        fixture.annotate("machines", &format!("dc3, {datacenter}"));
        assert_eq!(addresses(&fixture.import(&answer).unwrap()), [address]);
    }
}

#[test]
fn the_outlook_rejects_a_takeover_exactly_if_the_import_then_does() {
    let [allowed, outside] = [entry("dc2", "10.2.0.1"), entry("dc2", "192.0.2.1")];
    let pending = entry("dc2", export::PENDING_ADDRESS);
    for next in
        [vec![allowed.clone()], vec![outside.clone()], vec![allowed, outside], vec![pending]]
    {
        let mut fixture = Fixture::new();
        let import = fixture.import(&next).unwrap();
        let local = [entry("dc1", POD)];
        for (current, standby) in [(&local[..], &next[..]), (&next, &local)] {
            let outlook = import::outlook(
                &fixture.view(),
                [&answers(current), &answers(standby)],
                &rules(),
                fixture.evidence,
            );
            assert_eq!(outlook.is_blocked, !import.detach, "{next:?}");
            assert_eq!(outlook.rejections, import.rejections);
        }
    }
}

#[test]
fn a_service_that_rejects_its_takeover_cannot_be_drained() {
    let view = ServiceView { is_blocked: true, ..Fixture::new().view() };
    let export = export::decide(&view, "dc1", &Instances::new()).unwrap();
    assert!(export.instances.contains_key(MARKER));
}

#[test]
fn a_misconfigured_service_cannot_be_drained() {
    let mut refused = Fixture::new();
    refused.cluster.update_services(Change::Applied(service("web-local", json!({}))));
    let mut invalid = Fixture::new();
    invalid.cluster = Cluster::default();
    invalid.annotate("selector", "app");
    invalid.set_endpoints("web", pod(json!({})));
    for mut fixture in [refused, invalid] {
        assert_eq!(Vec::from_iter(fixture.export().unwrap().into_keys()), [MARKER]);
    }
}

#[test]
fn slices_are_split_by_size_and_port_number() {
    let entries = (0..1002).map(|it| entry("dc2", &format!("10.2.{}.{}", it / 256, it % 256)));
    let mut answer: Vec<Entry> = entries.collect();
    answer[0].service.record.port = 9000;
    let slices = Fixture::new().import(&answer).unwrap().slices;
    assert_eq!(Vec::from_iter(slices.iter().map(|it| it.endpoints.len())), [1000, 1, 1]);
}

#[test]
fn a_selector_of_another_program_is_never_changed() {
    let mut fixture = Fixture::new();
    let fields = json!([{"manager": "helm", "fieldsV1": {"f:spec": {"f:selector": {}}}}]);
    let managed: Service = parse(json!({"metadata": {"managedFields": fields}}));
    fixture.service.metadata.selector_manager = managed.metadata.selector_manager;
    assert_eq!(fixture.step(&remote()), ["apply slice", "delete companion"]);
    assert!(fixture.view().warnings[0].contains("helm has set spec.selector"));
    assert!(fixture.export().unwrap().contains_key(MARKER));
}

#[test]
fn a_selector_that_is_changed_during_a_failover_stays() {
    let mut fixture = Fixture::drained();
    fixture.service.metadata.selector_manager = Some("kubectl-patch".into());
    assert!(fixture.step(&remote()).is_empty(), "a restored backup changes nothing");

    fixture.service.spec.selector.insert("app".into(), "green".into());
    assert_eq!(fixture.step(&remote()), ["attach"]);
    assert_eq!(fixture.service.spec.selector["app"], "green");
    assert!(fixture.view().warnings[0].contains("kubectl-patch has set spec.selector"));
}

#[test]
fn a_load_balancer_needs_stated_annotations_and_inherits_the_source_ranges() {
    let mut fixture = Fixture::new();
    fixture.annotate("wan", "LoadBalancer");
    fixture.step(&[]);
    assert_eq!(fixture.view().wan, None);
    assert!(fixture.view().warnings[0].contains("causeway/wan-annotations"));

    fixture.annotate("wan-annotations", r#"{"scheme": "internal"}"#);
    for range in ["10.0.0.0/8", "10.2.0.0/16"] {
        fixture.service.spec.load_balancer_source_ranges = vec![range.into()];
        fixture.step(&[]);
        let wan = json!(*fixture.view().wan.unwrap());
        assert_eq!(wan["spec"]["loadBalancerSourceRanges"], json!([range]));
        assert_eq!(wan["metadata"]["annotations"]["scheme"], "internal");
    }
}

#[test]
fn a_load_balancer_inherits_the_other_restrictions() {
    let mut fixture = Fixture::new();
    fixture.annotate("wan", "LoadBalancer");
    fixture.annotate("wan-annotations", "{}");
    fixture.step(&[]);

    let ranges = json!({"annotations": {crate::names::SOURCE_RANGES_ANNOTATION: "10.1.0.0/16, 10.2.0.0/16"}});
    let cached: crate::objects::Metadata = serde_json::from_value(ranges).unwrap();
    fixture.service.metadata.annotations.extend(cached.annotations);
    fixture.service.spec.load_balancer_class = Some("internal".into());
    fixture.service.spec.allocate_load_balancer_node_ports = Some(false);
    fixture.step(&[]);
    assert_eq!(fixture.view().wan, None, "the class cannot be changed");

    fixture.step(&[]);
    let spec = json!(fixture.view().wan.unwrap().spec);
    assert_eq!(spec["loadBalancerSourceRanges"], json!(["10.1.0.0/16", "10.2.0.0/16"]));
    assert_eq!(spec["loadBalancerClass"], "internal");
    assert_eq!(spec["allocateLoadBalancerNodePorts"], false);

    fixture.service.metadata.annotations.remove(crate::names::SOURCE_RANGES_ANNOTATION);
    fixture.service.spec.load_balancer_class = None;
    fixture.service.spec.allocate_load_balancer_node_ports = None;
    fixture.step(&[]);
    assert_eq!(json!(fixture.view().wan.unwrap().spec), spec, "a ClusterIP has nothing to inherit");
}

#[test]
fn only_valid_stated_source_ranges_replace_the_inherited_ones() {
    let mut fixture = Fixture::new();
    fixture.service.spec.load_balancer_source_ranges = vec!["10.1.0.0/16".into()];
    fixture.annotate("wan", "LoadBalancer");
    fixture.annotate("wan-annotations", "{}");
    fixture.step(&[]);
    for (stated, expected) in
        [("", "10.1.0.0/16"), ("10.4.1.0/33", "10.1.0.0/16"), ("10.9.0.0/16", "10.9.0.0/16")]
    {
        let annotations = json!({crate::names::SOURCE_RANGES_ANNOTATION: stated});
        fixture.annotate("wan-annotations", &annotations.to_string());
        fixture.step(&[]);
        assert_eq!(
            fixture.view().wan.unwrap().spec.load_balancer_source_ranges,
            [expected],
            "{stated}"
        );
        assert_eq!(fixture.view().warnings.is_empty(), stated == expected, "{stated}");
    }
}

#[test]
fn a_load_balancer_is_replaced_to_release_its_node_ports() {
    let mut fixture = Fixture::new();
    fixture.annotate("wan", "LoadBalancer");
    fixture.annotate("wan-annotations", "{}");
    fixture.step(&[]);
    let mut existing = Service::clone(&fixture.view().wan.unwrap());
    existing.spec.ports[0].node_port = Some(30_000);
    let mut wanted = existing.clone();
    assert!(!crate::companions::needs_replacement(&existing, &wanted));
    wanted.spec.allocate_load_balancer_node_ports = Some(false);
    assert!(crate::companions::needs_replacement(&existing, &wanted));
}

#[test]
fn a_local_traffic_policy_keeps_the_pods_attached() {
    let mut fixture = Fixture::new();
    fixture.service.spec.external_traffic_policy = "Local".into();
    assert_eq!(fixture.step(&remote()), ["apply slice"]);
    assert!(fixture.view().is_undrainable());
}

#[test]
fn the_check_passes_while_a_plain_service_would_use_the_pod() {
    let mut fixture = Fixture::new();
    fixture.service.spec.publish_not_ready_addresses = true;
    assert_eq!(fixture.step(&[]), ["apply companion"]);
    for is_ready in [true, false] {
        fixture.set_endpoints("web-local", pod(json!({"ready": is_ready, "serving": false})));
        assert_eq!(fixture.export().unwrap().pop_first().unwrap().1.is_ready, Some(is_ready));
    }
    fixture.set_endpoints("web-local", pod(json!({"serving": true, "terminating": true})));
    assert!(fixture.export().unwrap().is_empty());
}

#[test]
fn the_pod_address_never_stands_in_for_a_wan_address() {
    let mut fixture = Fixture::new();
    let wan = |fixture: &mut Fixture| {
        let instance = fixture.export().unwrap().pop_last().unwrap().1;
        instance.record.tagged_addresses.wan.map(|it| format!("{}:{}", it.address, it.port))
    };
    fixture.annotate("wan", "NodePort");
    assert_eq!(wan(&mut fixture).unwrap(), "pending.invalid:80");
    assert_eq!(fixture.step(&[]), ["apply companion"; 2]);
    let status = json!({"addresses": [{"type": "InternalIP", "address": "10.7.0.1"}]});
    let node = parse(json!({"metadata": {"name": "one"}, "status": status}));
    fixture.cluster.update_nodes(Change::Applied(node));
    assert_eq!(wan(&mut fixture).unwrap(), "10.7.0.1:30080");
    assert!(fixture.step(&[]).is_empty());
}

#[test]
fn a_write_with_an_unknown_outcome_is_repeated_or_undone() {
    let wanted = Fixture::new().export().unwrap();
    let unknown = export::after_failure(&Instances::new(), &wanted);
    let verb =
        |wanted| export::transactions("node", &unknown, wanted)[0][0]["Service"]["Verb"].clone();
    assert_eq!(verb(&wanted), "set");
    assert_eq!(verb(&Instances::new()), "delete");
}

#[test]
fn large_exports_fit_into_transactions_and_delete_last() {
    let mut fixture = Fixture::new();
    let before = fixture.export().unwrap();
    let pods = (0..65).map(|number| json!({"addresses": [format!("10.1.1.{number}")]}));
    fixture.set_endpoints("web-local", pods.collect());
    let transactions = export::transactions("node", &before, &fixture.export().unwrap());
    assert_eq!(Vec::from_iter(transactions.iter().map(Vec::len)), [128, 3]);
    assert_eq!(transactions[1][2]["Service"]["Verb"], "delete");
}

#[test]
fn a_headless_service_only_gets_its_selector() {
    let mut fixture = Fixture::new();
    fixture.cluster = Cluster::default();
    fixture.service.spec.selector.clear();
    fixture.service.spec.cluster_ip = "None".into();
    assert_eq!(fixture.step(&[]), ["attach"]);
    fixture.set_endpoints("web", pod(json!({})));
    assert_eq!(fixture.export(), Some(Instances::new()), "it cannot block drains");
}

#[test]
fn local_endpoints_keep_their_pod_and_node() {
    let import = Fixture::new().import(&[entry("dc1", POD), entry("dc2", "10.2.0.1")]).unwrap();
    let [local, remote] = [0, 1].map(|at| json!(import.slices[0].endpoints[at]));
    assert_eq!((&local["nodeName"], &local["targetRef"]["name"]), (&json!("one"), &json!("web-1")));
    assert!(remote.get("nodeName").is_none() && remote.get("targetRef").is_none());
    assert_eq!(import.shares.unwrap(), "dc1=50%,dc2=50%");
}

#[test]
fn a_detached_service_lists_its_unready_pods_as_not_ready() {
    let mut fixture = Fixture::drained();
    fixture.set_endpoints("web-local", pod(json!({"ready": false})));
    for import in [fixture.import(&remote()).unwrap(), import::own_pods(&fixture.view())] {
        let local = json!(import.slices[0].endpoints[0]);
        assert_eq!(local["targetRef"]["name"], "web-1");
        let conditions = json!({"ready": false, "serving": false, "terminating": false});
        assert_eq!(local["conditions"], conditions);
    }
}

#[test]
fn an_unready_pod_in_the_slices_does_not_keep_a_drain_incomplete() {
    let mut fixture = Fixture::drained();
    fixture.set_endpoints("web-local", pod(json!({"ready": false})));
    assert_eq!(fixture.step(&remote()), ["apply slice"]);
    assert!(!fixture.view().routes_to_pods("http"));
}

#[test]
fn a_share_below_half_a_pod_moves_nothing_and_says_so() {
    let mut answer = [entry("dc1", POD), entry("dc2", "10.2.0.1")];
    (answer[0].service.weights.passing, answer[1].service.weights.passing) = (90, 10);
    let mut fixture = Fixture::new();
    assert!(fixture.step(&answer).is_empty());
    assert_eq!(fixture.service.shares().unwrap(), "dc1=100%,dc2=0%");
}

#[test]
fn a_load_balancer_with_only_a_host_name_is_exported_and_imported() {
    let mut fixture = Fixture::new();
    fixture.annotate("wan", "LoadBalancer");
    fixture.annotate("wan-annotations", "{}");
    fixture.step(&[]);
    let mut wan = Service::clone(&fixture.view().wan.unwrap());
    wan.status = parse(json!({"loadBalancer": {"ingress": [{"hostname": "balancer.example"}]}}));
    fixture.cluster.update_services(Change::Applied(wan));
    let instance = fixture.export().unwrap().pop_last().unwrap().1;
    let host = instance.record.tagged_addresses.wan.unwrap().address;
    assert_eq!(addresses(&fixture.import(&[entry("dc2", &host)]).unwrap()), ["10.2.0.9"]);
}

#[test]
fn a_failure_of_dns_ends_a_drain_only_when_it_lasts_and_then_blocks_drains() {
    let view = Fixture::drained().view();
    let balancer = [entry("dc2", "balancer.example")];
    let mut answers = answers(&balancer);
    for (seconds, is_drained) in [(10, true), (30, false)] {
        let now = Duration::from_secs(seconds);
        let response = Response { entries: balancer.to_vec(), ..Response::default() };
        answers.get_mut("web").unwrap().record_response(response, [].into(), now);
        let evidence = Evidence { now, ..Fixture::new().evidence };
        assert_eq!(import::decide(&view, &answers, &rules(), evidence).unwrap().detach, is_drained);
        assert_eq!(
            import::outlook(&view, [&answers; 2], &rules(), evidence).is_blocked,
            !is_drained
        );
    }
}

#[test]
fn imports_stay_while_a_new_leader_cannot_resolve_their_host_name() {
    let mut fixture = Fixture::drained();
    fixture.set_endpoints("web-local", Value::Null);
    assert!(fixture.step(&[entry("dc2", "unknown.example")]).is_empty());
}

#[test]
fn a_service_without_its_companion_is_exported_and_fails_over() {
    let mut fixture = Fixture::new();
    fixture.cluster.update_services(Change::Deleted(service("web-local", json!({}))));
    assert_eq!(fixture.export().unwrap().len(), 1);
    let import = fixture.import(&remote()).unwrap();
    assert!(!import.detach && !import.slices.is_empty());
}

#[test]
fn the_export_names_local_callers_until_no_endpoint_leads_to_a_pod() {
    let has_local_callers = |fixture: &mut Fixture| {
        let instance = fixture.export().unwrap().pop_first().unwrap().1;
        instance.record.meta.contains_key(export::LOCAL_CALLERS_META)
    };
    let mut fixture = Fixture::new();
    fixture.step(&[entry("dc1", POD), entry("dc2", "10.2.0.1")]);
    assert!(has_local_callers(&mut fixture));
    fixture.set_endpoints("web", Value::Null);
    assert!(has_local_callers(&mut fixture), "the pod has a share");
    fixture.step(&remote());
    assert!(!has_local_callers(&mut fixture));
}

#[test]
fn a_new_leader_begins_no_move_until_the_pods_are_confirmed() {
    let mut fixture = Fixture::new();
    fixture.evidence.confirmation = Confirmation::Pending;
    assert!(fixture.step(&remote()).is_empty());
    fixture.set_endpoints("web-local", pod(json!({"ready": false})));
    assert_eq!(fixture.step(&remote()), ["apply slice", "detach"]);
}

#[test]
fn a_lease_expires_after_its_last_observed_renewal() {
    let mut candidate = Candidate::default();
    let mut may_acquire = |holder: &str, version: &str, seconds| {
        let lease =
            LeaseState { holder: holder.into(), version: version.into(), duration: LEASE_DURATION };
        candidate.may_acquire("second", lease, Duration::from_secs(seconds))
    };
    assert!(!may_acquire("first", "1", 100));
    assert!(!may_acquire("first", "2", 110));
    assert!(!may_acquire("first", "2", 120));
    assert!(may_acquire("first", "2", 121));
    assert!(may_acquire("", "3", 126));
}
