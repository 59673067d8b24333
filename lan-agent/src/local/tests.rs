//! Registration, check results, restarts and reloads.

use api::{
    catalog::{HealthCheck, NodeServices},
    definition::{self, OUTPUT_LEN_MAX},
};
use futures::FutureExt;
use proptest::prelude::*;
use serde_json::json;

use super::*;

/// Records which checks are running.
#[derive(Default)]
struct RunningChecks(Mutex<Vec<CheckDefinition>>);

impl CheckControl for RunningChecks {
    fn start(&self, check: &CheckDefinition) {
        let mut running = self.0.lock();
        running.retain(|it| it.id != check.id);
        running.push(check.clone());
    }

    fn stop(&self, id: &Text) {
        self.0.lock().retain(|running| running.id != *id);
    }
}

fn local(dir: Option<&std::path::Path>) -> (LocalServices, Arc<RunningChecks>) {
    let node = CatalogNode { name: "n1".into(), ..CatalogNode::default() };
    let config = Config {
        node,
        output_delay: Duration::ZERO,
        discard_output: false,
        output_len_max: OUTPUT_LEN_MAX,
        remote_scripts: false,
        sidecar_ports: api::definition::SIDECAR_PORTS,
        expose_ports: EXPOSE_PORTS,
    };
    let running_checks = Arc::new(RunningChecks::default());
    (
        LocalServices::new(
            config,
            dir.map(|dir| RegistrationStore::open(dir).unwrap()),
            running_checks.clone(),
        ),
        running_checks,
    )
}

fn web(checks: serde_json::Value) -> ServiceDefinition {
    definition::service(&json!({ "Name": "web", "Checks": checks })).unwrap()
}

fn running(running_checks: &RunningChecks) -> Vec<Text> {
    let mut running = Vec::from_iter(running_checks.0.lock().iter().map(|it| it.id.clone()));
    running.sort();
    running
}

#[tokio::test(start_paused = true)]
async fn checks_run_while_their_service_is_registered() {
    let (local, running_checks) = local(None);
    local
        .register(
            web(json!([{ "TTL": "5s" }, { "CheckID": "c", "TTL": "5s" }])),
            DefinitionSource::Api,
            false,
        )
        .unwrap();
    assert_eq!(running(&running_checks), ["c".into(), "service:web:1".into()] as [Text; 2]);
    local
        .register(web(json!([{ "CheckID": "c", "TTL": "5s" }])), DefinitionSource::Api, true)
        .unwrap();
    assert_eq!(running(&running_checks), ["c".into()] as [Text; 1]);
    local.deregister(&"web".into()).unwrap();
    assert!(running(&running_checks).is_empty());
    assert!(matches!(local.deregister(&"web".into()), Err(LocalError::Unknown(_))));
}

#[tokio::test(start_paused = true)]
async fn an_id_replaces_its_other_spelling_without_removing_the_record() {
    let (local, running_checks) = local(None);
    for (id, check) in [("WEB", "old"), ("web", "new")] {
        let checks = json!([{ "TTL": "5s" }, { "CheckID": check, "TTL": "5s" }]);
        let service = definition::service(&json!({ "Name": id, "Checks": checks })).unwrap();
        local.register(service, DefinitionSource::Api, false).unwrap();
    }
    assert_eq!(running(&running_checks), ["new".into(), "service:web:1".into()] as [Text; 2]);
    local.read(|state| {
        assert!(state.service("WEB").is_none() && state.removed_services.is_empty());
        assert_eq!(state.removed_checks, ["old".into()].into());
    });
}

#[tokio::test(start_paused = true)]
async fn a_service_from_a_file_does_not_inherit_the_checks_of_another_service() {
    let (local, running_checks) = local(None);
    local.register(web(json!([{ "TTL": "5s" }])), DefinitionSource::Api, false).unwrap();
    let other = definition::service(&json!({ "ID": "web", "Name": "db" })).unwrap();
    local.reload(vec![other], Vec::new()).unwrap();
    assert_eq!(running(&running_checks), [] as [Text; 0]);
}

#[tokio::test(start_paused = true)]
async fn without_saved_results_checks_begin_with_those_of_the_same_node_in_the_catalog() {
    for (node_id, expected) in [("", CheckStatus::Passing), ("other", CheckStatus::Critical)] {
        let dir = tempfile::tempdir().unwrap();
        let (local, _) = local(Some(dir.path()));
        let service = web(json!([{ "TCP": "a:1", "Interval": "30s" }]));
        let known = [HealthCheck { status: CheckStatus::Passing, ..service.checks[0].check() }];
        local.register(service, DefinitionSource::File, false).unwrap();
        let node = Arc::new(CatalogNode { id: node_id.into(), ..CatalogNode::default() });
        local.inherit_results(Some(&NodeServices { node, services: Vec::new() }), &known);
        assert_eq!(local.read(|state| state.service_status("web")), expected);
    }
}

#[test]
fn check_ids_of_a_service_differ_in_more_than_their_case() {
    let checks = ["cc", "CC"].map(|id| json!({ "CheckID": id, "TTL": "5s" }));
    let error = definition::service(&json!({ "Name": "web", "Checks": checks })).unwrap_err();
    assert!(error.to_string().contains("\"cc\" and \"CC\" must differ"), "{error}");
}

#[tokio::test(start_paused = true)]
async fn missing_ttl_report_is_critical_until_the_next() {
    let (local, _) = local(None);
    let id = Text::from("service:web");
    local.register(web(json!([{ "TTL": "5s" }])), DefinitionSource::Api, false).unwrap();
    local.report(&id, CheckStatus::Passing, "fine").unwrap();
    let due = local.read(NodeState::next_tick).unwrap();
    assert_eq!(due, Instant::now() + Duration::from_secs(5));
    assert!(local.with(|state| state.tick(due)).changed);
    assert_eq!(local.read(|state| state.service_status("web")), CheckStatus::Critical);
    let output = local.read(|state| state.check(&id).unwrap().check.output.clone());
    assert_eq!(&*output, "TTL expired (last output before timeout follows): fine");
    local.report(&id, CheckStatus::Passing, "fine").unwrap();
    assert_eq!(local.read(|state| state.service_status("web")), CheckStatus::Passing);
}

#[tokio::test(start_paused = true)]
async fn api_registrations_and_check_results_survive_restart() {
    let dir = tempfile::tempdir().unwrap();
    {
        let (local, _) = local(Some(dir.path()));
        local.register(web(json!([{ "TTL": "5s" }])), DefinitionSource::Api, false).unwrap();
        local.report(&"service:web".into(), CheckStatus::Passing, "fine").unwrap();
        let file = definition::service(&json!({ "Name": "file" })).unwrap();
        local.register(file, DefinitionSource::File, false).unwrap();
    }
    let (local, running_checks) = local(Some(dir.path()));
    let ids: Vec<Text> =
        local.read(|state| state.services().map(|it| it.service.id.clone()).collect());
    assert_eq!(ids, ["web".into()] as [Text; 1]);
    assert_eq!(local.read(|state| state.service_status("web")), CheckStatus::Passing);
    assert_eq!(running(&running_checks), ["service:web".into()] as [Text; 1]);
    assert!(local.read(NodeState::next_tick).is_some(), "the TTL continues to run");
    local.deregister(&"web".into()).unwrap();
    let (local, _) = self::local(Some(dir.path()));
    assert_eq!(local.read(|state| state.services().count() + state.checks().count()), 0);
}

#[tokio::test(start_paused = true)]
async fn service_critical_for_too_long_is_found() {
    let (local, _) = local(None);
    let check = json!([{ "TTL": "5s", "DeregisterCriticalServiceAfter": "2m" }]);
    local.register(web(check), DefinitionSource::Api, false).unwrap();
    let now = Instant::now();
    assert!(local.read(|state| state.critical_too_long(now + Duration::from_secs(120))).is_empty());
    let overdue = local.read(|state| state.critical_too_long(now + Duration::from_secs(121)));
    assert_eq!(overdue.into_iter().collect::<Vec<_>>(), ["web".into()] as [Text; 1]);
}

#[tokio::test(start_paused = true)]
async fn maintenance_mode_is_critical_until_disabled() {
    let (local, _) = local(None);
    local.register(web(json!([])), DefinitionSource::Api, false).unwrap();
    let web = Text::from("web");
    local.set_maintenance(Some(&web), true, "upgrade", Secret::default()).unwrap();
    assert_eq!(local.read(|state| state.service_status("web")), CheckStatus::Critical);
    local.set_maintenance(Some(&web), false, "", Secret::default()).unwrap();
    local.set_maintenance(None, true, "", Secret::default()).unwrap();
    assert_eq!(local.read(|state| state.service_status("web")), CheckStatus::Critical);
    local.set_maintenance(None, false, "", Secret::default()).unwrap();
    assert_eq!(local.read(|state| state.service_status("web")), CheckStatus::Passing);
    assert!(local.set_maintenance(Some(&"db".into()), true, "", Secret::default()).is_err());
}

/// Returns the IDs of all services and checks.
fn ids(local: &LocalServices) -> (Vec<Text>, Vec<Text>) {
    local.read(|state| {
        let services = state.services().map(|it| it.service.id.clone()).collect();
        (services, state.checks().map(|it| it.check.id.clone()).collect())
    })
}

fn ttl(id: &str, service: &str) -> CheckDefinition {
    definition::check(&json!({ "Name": id, "ServiceID": service, "TTL": "1m" })).unwrap()
}

/// A service definition from a file, with a check.
fn file() -> Vec<ServiceDefinition> {
    let check = json!({ "CheckID": "of-file", "TTL": "1m" });
    vec![definition::service(&json!({ "Name": "file", "Tags": ["v1"], "Check": check })).unwrap()]
}

#[tokio::test(start_paused = true)]
async fn api_settings_survive_restart_for_api_and_file_services() {
    let dir = tempfile::tempdir().unwrap();
    let (before, of_file) = {
        let (local, _) = local(Some(dir.path()));
        local.reload(file(), Vec::new()).unwrap();
        local.register(web(json!([{ "TTL": "1m" }])), DefinitionSource::Api, false).unwrap();
        for check in [ttl("node", ""), ttl("of-web", "web"), ttl("added", "file")] {
            local.register_check(check, DefinitionSource::Api).unwrap();
        }
        for check in ["of-file", "added"] {
            local.report(&check.into(), CheckStatus::Warning, "so-so").unwrap();
        }
        for service in [None, Some("web".into()), Some("file".into())] {
            local.set_maintenance(service.as_ref(), true, "upgrade", Secret::default()).unwrap();
        }
        (ids(&local), local.read(|state| state.check("of-file").unwrap().check.clone()))
    };
    assert_eq!(before.1.len(), 8);
    let (local, _) = local(Some(dir.path()));
    local.reload(file(), Vec::new()).unwrap();
    assert_eq!(ids(&local), before);
    local.read(|state| {
        assert_eq!(state.check("of-file").unwrap().check, of_file);
        assert_eq!(state.check("added").unwrap().check.status, CheckStatus::Warning);
        let maintenance = &state.check("_service_maintenance:file").unwrap().check;
        assert_eq!((&*maintenance.notes, maintenance.status), ("upgrade", CheckStatus::Critical));
    });
    // Removed registrations are not restored either.
    for service in [None, Some("file".into())] {
        local.set_maintenance(service.as_ref(), false, "", Secret::default()).unwrap();
    }
    local.deregister_check(&"added".into()).unwrap();
    local.deregister(&"web".into()).unwrap();
    let (local, _) = self::local(Some(dir.path()));
    local.reload(file(), Vec::new()).unwrap();
    assert_eq!(ids(&local), (vec!["file".into()], vec!["node".into(), "of-file".into()]));
}

#[tokio::test(start_paused = true)]
async fn orphaned_check_starts_with_its_service() {
    let dir = tempfile::tempdir().unwrap();
    let open = || {
        let (local, running_checks) = local(Some(dir.path()));
        local.reload(Vec::new(), vec![ttl("no-owner", "later")]).unwrap();
        (local, running_checks)
    };
    let (local, running_checks) = open();
    local.reload(file(), Vec::new()).unwrap();
    local.register_check(ttl("added", "file"), DefinitionSource::Api).unwrap();
    for (local, running_checks) in [open(), {
        local.reload(Vec::new(), vec![ttl("no-owner", "later")]).unwrap();
        (local, running_checks)
    }] {
        assert!(running(&running_checks).is_empty());
        assert_eq!(ids(&local), (Vec::new(), Vec::new()));
        local.reload(file(), Vec::new()).unwrap();
        assert_eq!(running(&running_checks), ["added".into(), "of-file".into()] as [Text; 2]);
    }
    let (local, running_checks) = open();
    let later = definition::service(&json!({ "Name": "later" })).unwrap();
    local.register(later, DefinitionSource::Api, false).unwrap();
    assert_eq!(running(&running_checks), ["no-owner".into()] as [Text; 1]);
    local.deregister_check(&"added".into()).unwrap();
    let (local, _) = open();
    local.reload(file(), Vec::new()).unwrap();
    assert_eq!(ids(&local).1, ["of-file".into()] as [Text; 1], "it was deregistered");
}

#[tokio::test(start_paused = true)]
async fn file_definition_takes_precedence_over_api() {
    let dir = tempfile::tempdir().unwrap();
    let (local, _) = local(Some(dir.path()));
    let of_api = definition::service(&json!({ "Name": "file", "Port": 1 })).unwrap();
    local.register(of_api, DefinitionSource::Api, false).unwrap();
    local.register_check(ttl("of-file", "file"), DefinitionSource::Api).unwrap();
    let (local, _) = self::local(Some(dir.path()));
    local.reload(file(), Vec::new()).unwrap();
    assert_eq!(local.read(|state| state.service("file").unwrap().service.port), 0);
    let (local, _) = self::local(Some(dir.path()));
    assert_eq!(ids(&local), (Vec::new(), Vec::new()));
}

#[tokio::test(start_paused = true)]
async fn a_saved_script_that_may_not_run_is_critical() {
    // The service `file` is only registered after the saved checks have been read.
    for service in ["", "web", "file"] {
        let dir = tempfile::tempdir().unwrap();
        let (local, _) = local(Some(dir.path()));
        local.register(web(json!([])), DefinitionSource::Api, false).unwrap();
        let script = json!({
            "Name": "script", "ServiceID": service, "Args": ["check"], "Interval": "1m",
            "Status": "passing", "DeregisterCriticalServiceAfter": "1m",
        });
        let store = RegistrationStore::open(dir.path()).unwrap();
        store.save(&store::CHECKS, &"script".into(), &definition::check(&script).unwrap()).unwrap();

        let (local, running_checks) = self::local(Some(dir.path()));
        local.reload(file(), Vec::new()).unwrap();
        assert!(!running(&running_checks).contains(&"script".into()));
        let check = local.read(|state| state.check("script").unwrap().check.clone());
        assert_eq!(check.status, CheckStatus::Critical);
        assert!(check.output.contains("requires enable_script_checks"), "{}", check.output);
        let later = Instant::now() + Duration::from_secs(3600);
        assert!(local.read(|state| state.critical_too_long(later)).is_empty());

        local.deregister_check(&"script".into()).unwrap();
        assert_eq!(store.all(&store::CHECKS), []);
    }
}

#[tokio::test(start_paused = true)]
async fn expired_check_stays_critical_after_restart() {
    let dir = tempfile::tempdir().unwrap();
    let (local, _) = local(Some(dir.path()));
    local.register_check(ttl("c", ""), DefinitionSource::Api).unwrap();
    local.report(&"c".into(), CheckStatus::Passing, "fine").unwrap();
    let due = local.read(NodeState::next_tick).unwrap();
    expiry::save_expired(&local, local.with(|state| state.tick(due))).await;
    let (local, _) = self::local(Some(dir.path()));
    let check = local.read(|state| state.check("c").unwrap().check.clone());
    assert_eq!((check.status, &*check.output), (CheckStatus::Critical, "fine"));
}

#[tokio::test(start_paused = true)]
async fn same_registration_keeps_overridden_tags() {
    let (local, _) = local(None);
    let service = |tag: &str| {
        let body = json!({ "Name": "web", "Tags": [tag], "EnableTagOverride": true });
        definition::service(&body).unwrap()
    };
    let tags = || local.read(|state| state.service("web").unwrap().service.tags.clone());
    local.reload(vec![service("own")], Vec::new()).unwrap();
    let others = CatalogService { tags: vec!["others".into()], ..service("own").service };
    let known = NodeServices { node: Default::default(), services: vec![Arc::new(others)] };
    local.with(|state| sync::compare(state, Some(&known), &[]));
    local.reload(vec![service("own")], Vec::new()).unwrap();
    assert_eq!(tags(), ["others".into()] as [Text; 1]);
    local.reload(vec![service("new")], Vec::new()).unwrap();
    assert_eq!(tags(), ["new".into()] as [Text; 1]);
}

#[tokio::test(start_paused = true)]
async fn reload_removes_only_undefined_file_services() {
    let (local, running_checks) = local(None);
    let named = |name: &str| {
        definition::service(&json!({ "Name": name, "Check": { "TTL": "1m" } })).unwrap()
    };
    local.register(named("api"), DefinitionSource::Api, false).unwrap();
    local.reload(vec![named("a"), named("b")], Vec::new()).unwrap();
    local.reload(vec![named("b")], Vec::new()).unwrap();
    assert_eq!(running(&running_checks), ["service:api".into(), "service:b".into()] as [Text; 2]);
}

#[tokio::test(start_paused = true)]
async fn reload_keeps_ttl_deadline_and_check_status() {
    let (local, _) = local(None);
    let with_ttl = |ttl: &str| {
        definition::service(&json!({ "Name": "web", "Check": { "TTL": ttl } })).unwrap()
    };
    let id = Text::from("service:web");
    local.reload(vec![with_ttl("5s")], Vec::new()).unwrap();
    local.report(&id, CheckStatus::Passing, "fine").unwrap();
    let due = local.read(NodeState::next_tick);
    tokio::time::advance(Duration::from_secs(3)).await;
    local.reload(vec![with_ttl("5s")], Vec::new()).unwrap();
    assert_eq!(local.read(NodeState::next_tick), due, "the TTL deadline is unchanged");
    local.reload(vec![with_ttl("9s")], Vec::new()).unwrap();
    assert_eq!(local.read(NodeState::next_tick), Some(Instant::now() + Duration::from_secs(9)));
    assert_eq!(local.read(|state| state.service_status("web")), CheckStatus::Passing);
}

proptest! {
    #[test]
    fn service_status_is_the_worst_of_all_checks(statuses in prop::collection::vec(0..3usize, 0..6)) {
        let (local, _) = local(None);
        let all = [CheckStatus::Passing, CheckStatus::Warning, CheckStatus::Critical];
        let checks: Vec<_> = statuses
            .iter()
            .map(|status| json!({ "TTL": "1m", "Status": all[*status].as_str() }))
            .collect();
        local.register(web(json!(checks)), DefinitionSource::Api, false).unwrap();
        let worst = statuses.iter().max().map_or(CheckStatus::Passing, |status| all[*status]);
        prop_assert_eq!(local.read(|state| state.service_status("web")), worst);
    }
}

#[test]
fn sidecar_comes_and_goes_with_its_service() {
    let dir = tempfile::tempdir().unwrap();
    let (local_services, _) = local(Some(dir.path()));
    let define = |name: &str| {
        let connect = json!({ "SidecarService": {} });
        definition::service(&json!({ "Name": name, "Port": 80, "Connect": connect })).unwrap()
    };
    for name in ["a", "b", "a"] {
        local_services.register(define(name), DefinitionSource::Api, false).unwrap();
    }
    let by_hand = json!({ "Name": "c-sidecar-proxy", "Port": 1 });
    let by_hand = definition::service(&by_hand).unwrap();
    local_services.register(by_hand, DefinitionSource::Api, false).unwrap();
    let c = definition::service(&json!({ "Name": "c" })).unwrap();
    local_services.register(c, DefinitionSource::Api, false).unwrap();
    // As after a restart.
    let (local_services, _) = local(Some(dir.path()));
    let ports = || -> Vec<(String, u16)> {
        let shown = |it: &state::LocalService| (it.service.id.to_string(), it.service.port);
        local_services.read(|state| state.services().map(shown).collect())
    };
    let expected = [
        ("a", 80),
        ("a-sidecar-proxy", 21000),
        ("b", 80),
        ("b-sidecar-proxy", 21001),
        ("c", 0),
        ("c-sidecar-proxy", 1),
    ];
    assert_eq!(ports(), expected.map(|(id, port)| (id.to_owned(), port)));
    for id in ["a", "c"] {
        local_services.deregister(&id.into()).unwrap();
    }
    let left: Vec<String> = ports().into_iter().map(|(id, _)| id).collect();
    assert_eq!(left, ["b", "b-sidecar-proxy", "c-sidecar-proxy"]);
}

#[test]
fn sidecars_in_files_are_reloaded() {
    let (local, _) = local(None);
    let define = |connect: serde_json::Value| {
        vec![definition::service(&json!({ "Name": "a", "Port": 80, "Connect": connect })).unwrap()]
    };
    let with_sidecar = || define(json!({ "SidecarService": {} }));
    let port = || {
        let id = "a-sidecar-proxy";
        local.read(|state| state.service(id).map(|it| (it.service.port, state.checks().count())))
    };
    for _ in 0..2 {
        local.reload(with_sidecar(), Vec::new()).unwrap();
        assert_eq!(port(), Some((21000, 2)));
    }
    local.reload(define(json!({})), Vec::new()).unwrap();
    assert_eq!(port(), None);
}

#[test]
fn ip_addresses_of_services_are_tagged_as_in_consul() {
    let (local, _) = local(None);
    for (address, expected) in [
        ("10.0.0.1", vec![("lan_ipv4", "10.0.0.1"), ("wan_ipv4", "1.2.3.4")]),
        (
            "fe80::1",
            vec![("lan_ipv6", "fe80::1"), ("wan_ipv4", "1.2.3.4"), ("wan_ipv6", "fe80::1")],
        ),
        ("host", vec![("wan_ipv4", "1.2.3.4")]),
    ] {
        let wan = json!({ "wan_ipv4": { "Address": "1.2.3.4" } });
        let body = json!({ "Name": "a", "Address": address, "TaggedAddresses": wan });
        let service = definition::service(&body).unwrap();
        local.register(service, DefinitionSource::Api, false).unwrap();
        let tagged: Vec<_> = local.read(|state| {
            let tagged = &state.service("a").unwrap().service.tagged_addresses;
            tagged.iter().map(|(tag, at)| (tag.clone(), at.address.clone())).collect()
        });
        let expected: Vec<_> =
            expected.into_iter().map(|(tag, at)| (Text::from(tag), Text::from(at))).collect();
        assert_eq!(tagged, expected);
    }
}

#[tokio::test(start_paused = true)]
async fn names_that_dns_cannot_answer_are_logged_with_the_rule() {
    let file = tempfile::NamedTempFile::new().unwrap();
    let writer = Arc::new(file.reopen().unwrap());
    let subscriber = tracing_subscriber::fmt().with_writer(writer).finish();
    tracing::subscriber::with_default(subscriber, || {
        for name in ["n".repeat(63), "n".repeat(64)] {
            let service = definition::service(&json!({ "Name": name })).unwrap();
            local(None).0.register(service, DefinitionSource::Api, false).unwrap();
        }
    });
    let logged = std::fs::read_to_string(file.path()).unwrap();
    assert_eq!(logged.matches("at most 63 characters").count(), 1, "{logged}");
}

#[test]
fn a_change_wakes_only_the_watchers_of_its_service() {
    let (local, _) = local(None);
    let define = |name: &str| {
        let json = json!({ "Name": name, "Check": { "CheckID": name, "TTL": "1h" } });
        definition::service(&json).unwrap()
    };
    for name in ["a", "b"] {
        local.register(define(name), DefinitionSource::Api, false).unwrap();
    }
    let mut watches = ["a", "b", ""].map(|service| local.watch(&service.into()));
    let mut woken = || {
        watches.each_mut().map(|watch| {
            let is_woken = watch.changed().now_or_never().is_some();
            watch.mark_unchanged();
            is_woken
        })
    };
    let pass = |id: &str| local.report(&id.into(), CheckStatus::Passing, "").unwrap();
    pass("a");
    assert_eq!(woken(), [true, false, false]);
    pass("a");
    assert_eq!(woken(), [false; 3], "nothing has changed");
    local.set_maintenance(None, true, "", Secret::default()).unwrap();
    assert_eq!(woken(), [false, false, true]);
    local.deregister(&"b".into()).unwrap();
    assert_eq!(woken(), [false, true, false]);
    drop(watches);
    assert!(local.0.watchers.is_empty());
}

#[tokio::test]
async fn a_result_survives_a_restart_unless_the_probe_or_the_boot_differs() {
    let dir = tempfile::tempdir().unwrap();
    let start = |target: &str| {
        let (local, _) = local(Some(dir.path()));
        local.reload(vec![web(json!([{ "TCP": target, "Interval": "1m" }]))], Vec::new()).unwrap();
        local
    };
    let status = |target| start(target).read(|state| state.service_status("web"));
    let first = start("a:1");
    let stop = tokio_util::sync::CancellationToken::new();
    first.report(&"service:web".into(), CheckStatus::Passing, "fine").unwrap();
    stop.cancel();
    results::run(&first, &stop).await;
    assert_eq!([status("a:1"), status("a:2")], [CheckStatus::Passing, CheckStatus::Critical]);
    let path = RegistrationStore::open(dir.path()).unwrap().results_path();
    let mut saved: serde_json::Value = host::files::read_json(&path, 4096).unwrap();
    saved["boot"] = "earlier".into();
    host::files::replace_json(&path, &saved).unwrap();
    assert_eq!(status("a:1"), CheckStatus::Critical);
}

#[tokio::test(start_paused = true)]
async fn checks_run_through_the_proxy_of_their_service_while_it_exposes_them() {
    let (local, running) = local(None);
    let direct = "http://localhost:80/up?a";
    local
        .register(web(json!([{ "HTTP": direct, "Interval": "1s" }])), DefinitionSource::Api, false)
        .unwrap();
    let url = || json!(running.0.lock()[0].probe)["http"]["url"].clone();
    let expose = |name: &str| {
        let config = json!({ "DestinationServiceName": name, "DestinationServiceID": "web", "Expose": { "Checks": true } });
        let proxy = json!({ "Name": "p", "Kind": "connect-proxy", "Address": "::1", "Port": 1, "Proxy": config });
        local.register(definition::service(&proxy).unwrap(), DefinitionSource::Api, false).unwrap();
        local.read(|state| state.service("p")?.service.proxy.value("/Expose/Paths/0").cloned())
    };
    assert_eq!((expose("other"), url()), (None, json!(direct)));
    let path = expose("web").unwrap();
    assert_eq!((&path["Path"], &path["LocalPathPort"]), (&json!("/up"), &json!(80)));
    assert_eq!(url(), format!("http://[::1]:{}/up?a", path["ListenerPort"]));
    assert_eq!(expose("web"), Some(path));
    local.deregister(&"p".into()).unwrap();
    assert_eq!(url(), direct);
}
