//! The files have the form that Consul 1.8.7 writes.

use std::time::Duration;

use api::definition::Probe;

use super::*;

const KEY: &str = "[\"AQEBAQEBAQEBAQEBAQEBAQ==\"]";

const WEB: &str = r#"{"Token":"t1","Service":{"ID":"web1","Service":"web","Tags":["a"],"Address":"10.0.0.7",
    "TaggedAddresses":{"wan":{"Address":"1.2.3.4","Port":81}},"Meta":{"x":"y"},"Port":80,
    "Weights":{"Passing":3,"Warning":2},"EnableTagOverride":true,"Proxy":{"MeshGateway":{},"Expose":{}},
    "Connect":{},"CreateIndex":0,"ModifyIndex":0},"Source":"remote"}"#;

const SIDECAR: &str = r#"{"Token":"","Service":{"Kind":"connect-proxy","ID":"web1-sidecar-proxy",
    "Service":"web-sidecar-proxy","Tags":null,"Address":"","Meta":null,"Port":21000,
    "Weights":{"Passing":1,"Warning":1},"EnableTagOverride":false,"Proxy":{"DestinationServiceName":"web",
    "DestinationServiceID":"web1","LocalServiceAddress":"127.0.0.1","LocalServicePort":80,"Upstreams":[
    {"DestinationType":"service","DestinationName":"db","Datacenter":"","LocalBindPort":9191,"Config":null,
    "MeshGateway":{}}],"MeshGateway":{},"Expose":{}},"Connect":{},"CreateIndex":0,"ModifyIndex":0},
    "Source":"remote","LocallyRegisteredAsSidecar":true}"#;

/// A check with these fields of its definition; the others have no value.
fn check(id: &str, service: &str, definition: &str) -> String {
    format!(
        r#"{{"Check":{{"Node":"c1","CheckID":"{id}","Name":"Service 'web' check","Status":"critical","Notes":"n",
        "Output":"","ServiceID":"{service}","ServiceName":"web","ServiceTags":["a"],"Type":"","Definition":{{}},
        "CreateIndex":0,"ModifyIndex":0}},"ChkType":{definition},"Token":"t2","Source":"remote"}}"#
    )
}

fn definition(fields: &str) -> String {
    let others = r#""CheckID":"","Name":"","Status":"","Notes":"","ScriptArgs":null,"Header":null,"Body":"",
        "AliasNode":"","AliasService":"","DockerContainerID":"","Shell":"","GRPC":"","GRPCUseTLS":false,
        "SuccessBeforePassing":0,"FailuresBeforeCritical":0,"ProxyHTTP":"","ProxyGRPC":"","OutputMaxSize":0"#;
    format!("{{{others},{fields}}}")
}

fn write(dir: &Path, files: &[(&str, &str)]) {
    for (name, content) in files {
        let path = dir.join(name);
        fs::create_dir_all(path.parent().unwrap()).unwrap();
        fs::write(path, content).unwrap();
    }
}

fn consul_client() -> tempfile::TempDir {
    let dir = tempfile::tempdir().unwrap();
    let http =
        definition(r#""HTTP":"http://127.0.0.1/","Interval":10000000000,"Timeout":3000000000"#);
    let ttl = definition(r#""TTL":60000000000"#);
    write(
        dir.path(),
        &[
            ("node-id", "8d4df605-5ba2-1ed4-f2e0-888092725bd3"),
            ("acl-tokens.json", r#"{"agent":"t3"}"#),
            (KEYRING, KEY),
            (SNAPSHOT, "alive: c1 10.0.0.4:8301\n"),
            ("services/e694aa37abf20c91a442da4841aeccdf", WEB),
            ("services/bfcec1d2c28e23066f7e6667bc36071c", SIDECAR),
            ("services/bfcec1d2c28e23066f7e6667bc36071d.tmp", "{"),
            ("services/damaged", "{"),
            ("checks/1", &check("service:web1:1", "web1", &http)),
            ("checks/2", &check("up", "web1", &ttl)),
            ("checks/3", &check("late", "web1", &ttl)),
            ("checks/4", &check("_service_maintenance:web1", "web1", "null")),
            ("checks/5", &check("_node_maintenance", "", "null")),
            (
                "checks/state/2",
                r#"{"CheckID":"up","Output":"fine","Status":"passing","Expires":200}"#,
            ),
            (
                "checks/state/3",
                r#"{"CheckID":"late","Output":"","Status":"passing","Expires":100}"#,
            ),
        ],
    );
    dir
}

/// Returns the names and content of all files.
fn files_in(dir: &Path) -> Vec<(PathBuf, Vec<u8>)> {
    let mut found = Vec::new();
    for entry in fs::read_dir(dir).unwrap() {
        let path = entry.unwrap().path();
        if !path.is_dir() {
            found.push((path.clone(), fs::read(path).unwrap()));
        } else if !path.ends_with(OWN_DIRECTORY) {
            found.extend(files_in(&path));
        }
    }
    found.sort();
    found
}

#[test]
fn registrations_of_consul_are_converted() {
    let dir = consul_client();
    let found = Registrations::read(dir.path(), 100);
    let [sidecar, web] = &found.services[..] else { panic!("{:?}", found.services) };
    assert_eq!((&*web.service.id, &*web.service.name, web.token.expose()), ("web1", "web", "t1"));
    assert_eq!((web.service.port, web.service.weights.passing, web.is_sidecar), (80, 3, false));
    assert!(sidecar.is_sidecar && &*sidecar.service.kind == "connect-proxy");
    let checks: Vec<_> = found.checks.iter().map(|it| (&*it.id, it.probe.kind())).collect();
    let expected = [
        ("service:web1:1", "http"),
        ("up", "ttl"),
        ("late", "ttl"),
        ("_service_maintenance:web1", "maintenance"),
        ("_node_maintenance", "maintenance"),
    ];
    assert_eq!(checks, expected);
    let http = &found.checks[0];
    assert_eq!((&*http.name, &*http.service_id), ("Service 'web' check", "web1"));
    assert_eq!((http.interval, http.timeout), (Duration::from_secs(10), Duration::from_secs(3)));
    assert_eq!(found.checks[1].probe, Probe::Ttl(Duration::from_secs(60)));
    assert!(found.checks.iter().all(|it| it.token.expose() == "t2" && &*it.notes == "n"));
    let statuses = |now| Registrations::read(dir.path(), now).ttl_statuses.into_iter();
    let statuses = |now| statuses(now).map(|(_, it)| it.status).collect::<Vec<_>>();
    assert_eq!(statuses(110), [CheckStatus::Passing; 2]);
    assert_eq!(statuses(200), [CheckStatus::Passing, CheckStatus::Critical], "the TTL has passed");
}

#[test]
fn state_is_taken_over_once_without_changing_the_files_of_consul() {
    let dir = consul_client();
    let before = files_in(dir.path());
    let agent = agent_directory(dir.path().to_owned(), NodeRole::Client);
    assert_eq!(agent, dir.path().join(OWN_DIRECTORY));
    take_over(&agent, 100).unwrap();
    assert_eq!(files_in(dir.path()), before);
    for name in [NODE_ID_FILE, KEYRING, TOKENS_FILE] {
        assert_eq!(fs::read(agent.join(name)).unwrap(), fs::read(dir.path().join(name)).unwrap());
    }
    let store = RegistrationStore::open(&agent).unwrap();
    let ids = || {
        let ids = store.all(&SERVICES).into_iter().map(|it| it.service.id.to_string());
        ids.collect::<std::collections::BTreeSet<_>>()
    };
    assert_eq!(store.all(&CHECKS).len(), 5);
    store.remove(&SERVICES, &"web1".into()).unwrap();
    take_over(&agent, 100).unwrap();
    assert!(!ids().contains("web1"), "nothing changed in Consul");
    write(dir.path(), &[(SNAPSHOT, "alive: c1 10.0.0.4:8301\nclock: 7\n")]);
    take_over(&agent, 100).unwrap();
    assert!(ids().contains("web1"), "Consul has run again");
}

#[test]
fn only_directories_of_consul_clients_have_one_for_the_agent() {
    let used = |files: &[&str], role| {
        let dir = tempfile::tempdir().unwrap();
        write(dir.path(), &files.iter().map(|name| (*name, "")).collect::<Vec<_>>());
        let used = agent_directory(dir.path().to_owned(), role);
        take_over(&dir.path().join("data"), 100).unwrap();
        used != dir.path()
    };
    assert!(!used(&[], NodeRole::Client));
    assert!(
        !used(&[NODE_ID_FILE, KEYRING], NodeRole::Client),
        "files that an operator has prepared"
    );
    assert!(used(&[SNAPSHOT], NodeRole::Client));
    assert!(used(&[SNAPSHOT], NodeRole::Server));
    assert!(used(&[SNAPSHOT, CONSUL_LOGS[0]], NodeRole::Client));
    assert!(!used(&[SNAPSHOT, CONSUL_LOGS[0]], NodeRole::Server), "rejected");
    assert!(!used(&[SNAPSHOT, FORMAT_FILE], NodeRole::Client), "used by an earlier version");
    assert!(!used(&[SNAPSHOT, DATA_DIR_LOCK], NodeRole::Client));
}
