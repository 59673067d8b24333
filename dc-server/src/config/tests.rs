//! Precedence of the layers and defaults. Further topics are in the modules.

mod acl;
mod addresses;
mod auto_join;
mod documentation;
mod enrolment;
mod federation;
mod http;
mod insecure;
mod key_tables;
mod mesh;
mod rejections;
mod services;

use std::{net::SocketAddr, time::Duration};

use ::host::log::file::{LogFileConfig, LogRetention};
use cli::{
    config_text::ConfigFormat,
    flags::{self as line, ArgumentCount},
};
use expect_test::{Expect, expect};
use proptest::prelude::*;

use super::*;

fn host() -> HostInfo {
    HostInfo { name: Some("host-1".into()), addresses: vec!["10.9.8.7".parse().unwrap()] }
}

fn request(flags: &[&str]) -> ConfigSources {
    let words: Vec<String> = flags.iter().map(|flag| (*flag).to_owned()).collect();
    ConfigSources::from_args(&line::parse(&flags::all(), ArgumentCount::None, &words).unwrap())
        .unwrap()
}

fn text(name: &str, body: &str) -> SourceText {
    let format = if name.ends_with(".json") { ConfigFormat::Json } else { ConfigFormat::Hcl };
    SourceText { name: name.into(), format, body: body.into() }
}

fn built(flags: &[&str], texts: &[(&str, &str)]) -> Result<LoadedConfig, ConfigErrors> {
    let texts: Vec<_> = texts.iter().map(|(name, body)| text(name, body)).collect();
    build(&request(flags), &texts, &host())
}

fn agent(flags: &[&str], body: &str) -> AgentConfig {
    built(flags, &[("a.hcl", body)]).unwrap().agent
}

fn fails(flags: &[&str], body: &str, expected: Expect) {
    expected.assert_eq(&built(flags, &[("a.hcl", body)]).unwrap_err().to_string());
}

fn addr(text: &str) -> SocketAddr {
    text.parse().unwrap()
}

#[test]
fn dev_mode_needs_no_configuration() {
    let loaded = built(&["-dev"], &[]).unwrap();
    let agent = loaded.agent;
    assert!(agent.is_server() && agent.dev);
    assert_eq!(agent.bootstrap_expect, 1);
    assert_eq!(agent.data_dir, None);
    assert_eq!(agent.node_name.as_str(), "host-1");
    assert_eq!(agent.addresses.link.bind, addr("127.0.0.1:8300"));
    assert_eq!(loaded.warnings, Vec::<String>::new());
}

#[test]
fn client_has_consul_defaults() {
    let agent = agent(&["-data-dir", "/d"], "");
    assert_eq!(agent.datacenter.as_str(), "dc1");
    assert!(!agent.is_server());
    assert_eq!(agent.addresses.lan.bind, addr("0.0.0.0:8301"));
    assert_eq!(agent.addresses.lan.advertise, addr("10.9.8.7:8301"));
    assert_eq!(agent.addresses.wan, None);
    assert_eq!(
        agent.addresses.http,
        [agent::addresses::ListenAddress::Tcp(addr("127.0.0.1:8500"))]
    );
    assert_eq!(agent.addresses.dns, [addr("127.0.0.1:8600")]);
    assert!(agent.leave.on_terminate && agent.leave.on_interrupt);
    assert_eq!(agent.join.interval.as_secs(), 30);
}

#[test]
fn server_does_not_leave_on_signals_by_default() {
    let leave = agent(&["-data-dir=/d", "-server"], "").leave;
    assert!(!leave.on_terminate && !leave.on_interrupt);
    let options = "leave_on_terminate = true skip_leave_on_interrupt = false";
    let leave = agent(&["-data-dir=/d", "-server"], options).leave;
    assert!(leave.on_terminate && leave.on_interrupt);
}

#[test]
fn flags_override_files_and_later_files_override_earlier_ones() {
    let loaded = built(
        &["-data-dir=/d", "-node", "flag"],
        &[
            ("a.hcl", "node_name = \"a\" datacenter = \"a\" ports { http = 1 dns = 2 }"),
            ("b.json", r#"{"datacenter": "b", "ports": {"http": 3}}"#),
        ],
    );
    let agent = loaded.unwrap().agent;
    assert_eq!(agent.node_name.as_str(), "flag");
    assert_eq!(agent.datacenter.as_str(), "b");
    assert_eq!(agent.addresses.http, [agent::addresses::ListenAddress::Tcp(addr("127.0.0.1:3"))]);
    assert_eq!(agent.addresses.dns, [addr("127.0.0.1:2")]);
}

#[test]
fn only_a_single_development_server_needs_no_certificate() {
    let needs_one = |body| agent(&["-dev", "-bind=10.9.8.7"], body).missing_certificate().is_some();
    assert!(!needs_one(""));
    for body in ["retry_join = [\"a\"]", "retry_join_wan = [\"a\"]", "server = false"] {
        assert!(needs_one(body), "{body}");
    }
}

#[test]
fn hcl_fragments_override_files() {
    let agent = built(&["-dev", "-hcl", "datacenter = \"c\""], &[("a.hcl", "datacenter = \"a\"")]);
    assert_eq!(agent.unwrap().agent.datacenter.as_str(), "c");
}

#[test]
fn lists_are_concatenated_with_flags_first() {
    let loaded = built(
        &["-dev", "-retry-join=f1", "-join=f2"],
        &[("a.hcl", "retry_join = [\"a\"]"), ("b.hcl", "start_join = [\"b\"]")],
    );
    assert_eq!(loaded.unwrap().agent.join.retry, ["f1", "f2", "a", "b"]);
}

#[test]
fn node_metadata_is_merged_across_layers() {
    let agent = agent(
        &["-dev", "-node-meta", "a:3", "-node-meta=c:x:y"],
        "node_meta { a = \"1\" b = \"2\" }",
    );
    let meta: Vec<_> = agent.node_meta.iter().map(|(k, v)| format!("{k}={v}")).collect();
    assert_eq!(meta, ["a=3", "b=2", "c=x:y"]);
}

#[test]
fn node_name_that_dns_cannot_find_is_accepted_with_a_warning() {
    for name in ["test node", "name|with|bars", "\u{fc}mlaut", "a_b", &"n".repeat(64)] {
        let loaded = built(&["-dev", "-node", name], &[]).unwrap();
        assert_eq!(loaded.agent.node_name.as_str(), name);
        let [warning] = loaded.warnings.as_slice() else { panic!("{:?}", loaded.warnings) };
        assert!(warning.contains("will not be discoverable via DNS"), "{warning}");
    }
    assert_eq!(built(&["-dev", "-node= a "], &[]).unwrap().agent.node_name.as_str(), "a");
}

#[test]
fn log_rotation_is_configurable() {
    let rotation = |body: &str| agent(&["-dev", "-log-file=/l/x.log"], body).log.file.unwrap();
    let all = LogFileConfig { path: "/l/x.log".into(), ..LogFileConfig::default() };
    assert_eq!(rotation("log_rotate_bytes = 0 log_rotate_max_files = 0"), all);
    let rotated = LogFileConfig {
        bytes_max: Some(1000),
        age_max: Some(Duration::from_secs(24 * 3600)),
        retention: LogRetention::Latest(3),
        ..all
    };
    let body = "log_rotate_bytes = 1000 log_rotate_duration = \"24h\" log_rotate_max_files = 3";
    assert_eq!(rotation(body), rotated);
    assert_eq!(rotation("log_rotate_max_files = -1").retention, LogRetention::Latest(0));
}

#[test]
fn null_and_empty_values_are_accepted_as_in_consul() {
    let body = r#"{"node_meta": {"a": null}, "retry_join": [null, "b"], "advertise_addr": ""}"#;
    let agent = built(&["-dev"], &[("a.json", body)]).unwrap().agent;
    assert_eq!((agent.node_meta["a"].as_str(), agent.join.retry), ("", vec!["b".to_owned()]));
    assert_eq!(agent.addresses.lan.advertise, addr("127.0.0.1:8301"));
}

#[test]
fn gossip_key_may_contain_line_breaks() {
    let key = "encrypt = \"aPuGh+5UDskRAbkLaXRz\\nFoSOcSM+5vAK+NEYOWHJH7w=\\r\\n\"";
    assert_eq!(agent(&["-dev"], key).encrypt.unwrap().bytes().len(), 32);
    let medium = format!("encrypt = \"{}\"", "A".repeat(32));
    assert_eq!(agent(&["-dev"], &medium).encrypt.unwrap().bytes().len(), 24);
}

#[test]
fn null_values_are_ignored() {
    let loaded = built(
        &["-dev"],
        &[("a.json", r#"{"datacenter": null, "ports": {"http": null}, "ports": null}"#)],
    );
    assert_eq!(loaded.unwrap().agent.datacenter.as_str(), "dc1");
}

#[test]
fn secrets_are_redacted() {
    let key = "cg8StVXbQJ0gPvMd9o7yrg==";
    let agent = agent(&["-dev", "-encrypt", key], "acl { tokens { agent = \"tokentoken\" } }");
    assert_eq!(agent.encrypt.as_ref().unwrap().bytes().len(), 16);
    let shown = agent.to_redacted_json().to_string() + &format!("{agent:?}");
    assert!(!shown.contains(key) && !shown.contains("tokentoken") && shown.contains("hidden"));
}

#[test]
fn shared_files_in_the_data_directory_are_detected() {
    use crate::data_dir::permissions::DataDirAccess;
    for (body, access) in [
        (
            "pid_file = \"/run/causeway.pid\" log_file = \"/var/log/causeway.log\"",
            DataDirAccess::AgentOnly,
        ),
        ("pid_file = \"/d/causeway.pid\"", DataDirAccess::AgentAndOthers),
        ("log_file = \"/d/causeway.log\"", DataDirAccess::AgentAndOthers),
        ("addresses { http = \"unix:///d/http.sock\" }", DataDirAccess::AgentAndOthers),
        (
            "ports { grpc = 8502 } addresses { grpc = \"unix:///d/grpc.sock\" }",
            DataDirAccess::AgentAndOthers,
        ),
    ] {
        assert_eq!(agent(&["-data-dir=/d"], body).data_dir_access(), access, "{body}");
    }
}

#[test]
fn raft_prevote_disabled_is_accepted_with_a_warning() {
    let loaded = built(&["-dev"], &[("a.hcl", "raft_prevote_disabled = true")]).unwrap();
    assert!(loaded.warnings.concat().contains("raft_prevote_disabled"));
}

#[test]
fn production_consul_configuration_is_accepted() {
    let body = r#"
        # /etc/consul.d/consul.hcl
        datacenter = "east-aws"
        data_dir = "/opt/consul"
        log_level = "INFO"
        node_name = "foobar"
        server = true
        bootstrap_expect = 3
        encrypt = "qDOPBEr+/oUVeOFQOnVypxwDaHzLrD+lvjo5vCEBbZ0="
        bind_addr = "10.0.0.5"
        client_addr = "0.0.0.0"
        retry_join = ["10.0.0.6", "10.0.0.7:8301"]
        retry_join_wan = ["dc2.example.com"]
        tls {
          defaults {
            ca_file = "/etc/consul.d/ca.pem"
            cert_file = "/etc/consul.d/dc1-server-consul-0.pem"
            key_file = "/etc/consul.d/dc1-server-consul-0-key.pem"
            verify_incoming = true
            verify_outgoing = true
          }
          internal_rpc { verify_server_hostname = true }
        }
        performance { raft_multiplier = 1 }
        autopilot { cleanup_dead_servers = true last_contact_threshold = "200ms" }
        telemetry { prometheus_retention_time = "60s" disable_hostname = true }
        limits { http_max_conns_per_client = 500 }
        acl = { enabled = true, default_policy = "deny", tokens = { agent = "x" } }
        ui_config { enabled = true }
        connect { enabled = true }
        ports { grpc = 8502 https = 8501 }
    "#;
    let loaded = built(&[], &[("consul.hcl", body)]).unwrap();
    assert_eq!(loaded.agent.bootstrap_expect, 3);
    assert_eq!(loaded.agent.addresses.link.advertise, addr("10.0.0.5:8300"));
    assert_eq!(loaded.warnings.len(), 3, "{:#?}", loaded.warnings);
}

proptest! {
    #[test]
    fn building_never_panics(body in r#"[a-z_]{1,12} ?[={] ?("[a-z0-9]{0,5}"|[0-9]{1,5}|true|\[\]) ?\}?"#) {
        let _ = built(&["-dev"], &[("a.hcl", &body)]);
    }

    #[test]
    fn arbitrary_json_never_panics(index in 0..400usize, which in 0..7usize) {
        use serde_json::json;
        let value = [json!(null), json!(true), json!(-7), json!("x"), json!(["a", 1]), json!({"a": [{}]}), json!([{}])][which].clone();
        if let Some(key) = keys::all().nth(index) {
            let value = key.path.rsplit('.').fold(value, |inner, name| json!({ name: inner }));
            let _ = built(&["-dev"], &[("a.json", &value.to_string())]);
        }
    }
}
