//! Variables, the order of the sources in the image, and secrets in messages.

use std::fs;

use base64::{Engine, prelude::BASE64_STANDARD};

use super::*;
use crate::config::{self, HostInfo, LoadedConfig, reload::check_overrides};

fn load(variables: &[(&str, &str)], paths: &[PathBuf]) -> Result<LoadedConfig, String> {
    let variables = variables.iter().map(|(name, value)| (name.to_string(), value.to_string()));
    let environment = EnvironmentSources::new(&variables.collect());
    let sources = ConfigSources { environment, paths: paths.to_vec(), ..Default::default() };
    let addresses =
        ["eth10 10.0.0.1", "eth1 fd00::1", "eth1 10.0.1.1"].map(|it| it.parse().unwrap());
    let host = HostInfo { name: Some("n".into()), addresses: addresses.into() };
    config::build(&sources, &sources.read().unwrap(), &host).map_err(|errors| errors.to_string())
}

fn local(body: &str, variables: &[(&str, &str)]) -> Result<LoadedConfig, String> {
    let body = format!("data_dir = \"/d\" {body}");
    load(&[&[("CONSUL_LOCAL_CONFIG", &*body)], variables].concat(), &[])
}

#[test]
fn image_reads_each_file_once_and_in_the_order_of_consul() {
    let dir = tempfile::tempdir().unwrap();
    let dir = dir.path();
    fs::write(dir.join("a.hcl"), r#"retry_join = ["a"] data_dir = "/own""#).unwrap();
    fs::write(dir.join("z.hcl"), r#"retry_join = ["z"]"#).unwrap();
    let variables = [
        (IMAGE, "1"),
        ("CONSUL_CONFIG_DIR", dir.to_str().unwrap()),
        ("CONSUL_LOCAL_CONFIG", r#"{"retry_join": ["local"]}"#),
    ];
    for (paths, order, data_dir) in [
        (vec![], "a local z", "/consul/data"),
        (vec![dir.join("local.json")], "a local z", "/consul/data"),
        (vec![dir.to_owned()], "a local z", "/own"),
        (vec![dir.join("a.hcl")], "local z a", "/own"),
    ] {
        let agent = load(&variables, &paths).unwrap().agent;
        assert_eq!((&*agent.join.retry.join(" "), agent.data_dir), (order, Some(data_dir.into())));
    }
}

#[test]
fn link_without_target_prevents_a_reload() {
    let dir = tempfile::tempdir().unwrap();
    let sources = ConfigSources { paths: vec![dir.path().into()], ..Default::default() };
    for (name, is_valid) in [(".#a.hcl", true), ("notes", true), ("a.hcl", false)] {
        std::os::unix::fs::symlink("missing", dir.path().join(name)).unwrap();
        assert_eq!(sources.check_links().is_ok(), is_valid, "{name}");
    }
}

#[test]
fn interface_selects_its_ipv4_address() {
    let loaded = local("", &[("CONSUL_BIND_INTERFACE", "eth1")]).unwrap();
    assert_eq!(loaded.agent.addresses.lan.bind.to_string(), "10.0.1.1:8301");
    let error = local("", &[("CONSUL_BIND_INTERFACE", "eth2")]).unwrap_err();
    assert!(error.starts_with("CONSUL_BIND_INTERFACE: no interface eth2"), "{error}");
}

#[test]
fn settings_without_effect_are_explained() {
    let variables = [("CONSUL_DATA_DIR", "/a"), ("CONSUL_HTTP_TOKEN", "t")];
    let body = "primary_gateways = [\"a\"] connect { enable_mesh_gateway_wan_federation = true }";
    let warnings = local(body, &variables).unwrap().warnings;
    assert!(warnings[0].contains("no effect: CONSUL_DATA_DIR."), "{warnings:?}");
    assert!(
        warnings[1..3].iter().all(|it| it.contains("federation { gateways = ")),
        "{warnings:?}"
    );
}

#[test]
fn shared_secret_is_explicit_and_insecure() {
    let secret = BASE64_STANDARD.encode([7; 32]);
    let without = local(&format!("encrypt = {secret:?}"), &[]).unwrap().agent;
    assert!(without.missing_certificate().unwrap().contains("CAUSEWAY_SHARED_SECRET="));
    let agent =
        local("auto_encrypt { tls = true }", &[("CAUSEWAY_SHARED_SECRET", &secret)]).unwrap().agent;
    assert!(agent.missing_certificate().is_none() && agent.enrolment.is_none());
    assert!(agent.insecure_settings().concat().contains("can act as any node"));
    assert!(!agent.to_redacted_json().to_string().contains(&secret));
}

#[test]
fn overridden_settings_are_reported_without_their_values() {
    let dir = tempfile::tempdir().unwrap();
    let body = r#"data_dir = "/own" bind_addr = "10.0.0.1" node_meta { a = "s3cr3t" b = "2" } domain = "same"
        auto_config { intro_token = "s3cr3t" } retry_join = ["a"] log_level = "info""#;
    fs::write(dir.path().join("a.hcl"), body).unwrap();
    fs::write(dir.path().join("b.hcl"), r#"log_level = "warn""#).unwrap();
    let loaded = load(
        &[
            (IMAGE, "1"),
            ("CONSUL_CONFIG_DIR", dir.path().to_str().unwrap()),
            (LOCAL_CONFIG, r#"{"node_meta": {"a": "1"}, "domain": "same", "retry_join": ["b"]}"#),
            ("CONSUL_BIND_INTERFACE", "eth1"),
            ("CONSUL_INTRO_TOKEN", "t"),
        ],
        &[],
    )
    .unwrap();
    let keys: Vec<_> = loaded.overridden.iter().map(|setting| setting.key).collect();
    assert_eq!(keys, ["node_meta", "data_dir", "bind_addr", "auto_config.intro_token"]);
    let shown = format!("{:?} {:?}", loaded.warnings, loaded.overridden);
    assert!(shown.contains("bind_addr has no effect, because CONSUL_BIND_INTERFACE"), "{shown}");
    assert!(!shown.contains("s3cr3t"), "{shown}");
}

#[test]
fn replaced_local_file_is_reported() {
    let dir = tempfile::tempdir().unwrap();
    let variables =
        [(IMAGE, "1"), ("CONSUL_CONFIG_DIR", dir.path().to_str().unwrap()), (LOCAL_CONFIG, "{}")];
    let variables = variables.map(|(name, value)| (name.to_owned(), value.to_owned()));
    let environment = EnvironmentSources::new(&variables.into());
    for (body, is_reported) in [("{}\n", false), (r#"{"server": true}"#, true)] {
        fs::write(dir.path().join("local.json"), body).unwrap();
        assert_eq!(environment.check_local_file().is_some(), is_reported, "{body}");
    }
}

#[test]
fn reload_fails_if_a_variable_hides_a_new_secret() {
    let [old, new] = [1, 2].map(|byte| BASE64_STANDARD.encode([byte; 32]));
    let with_setting = |secret: &str| {
        let body = format!("tls {{ shared_secret = {secret:?} }}");
        local(&body, &[("CAUSEWAY_SHARED_SECRET", &old)]).unwrap()
    };
    let same = with_setting(&old);
    let hidden = with_setting(&new);
    assert!(same.overridden.is_empty(), "{:?}", same.warnings);
    assert!(hidden.warnings.concat().contains("CAUSEWAY_SHARED_SECRET overrides it"));
    let error = check_overrides(&same, &hidden).unwrap_err().to_string();
    assert!(error.ends_with("still accepted") && !error.contains(&new), "{error}");
    assert!(check_overrides(&hidden, &hidden).is_ok(), "other settings remain reloadable");
}

#[test]
fn credentials_are_never_shown() {
    let aws = "provider=aws tag_key=k tag_value=v access_key_id=i secret_access_key=s3cr3t";
    for (body, expected) in [
        (format!("retry_join = [{aws:?}]"), "tag_value=v"),
        (format!("retry_join = {aws:?}"), "expected a list"),
        (format!("retry_join = [\"{aws} s3cr3t=\"]"), "unknown key"),
        ("retry_join = [\"exec=find {{.IP}} s3cr3t\"]".into(), "exec=find"),
        (
            "retry_join = [\"provider=linode api_token=s3cr3t\"]".into(),
            "exec=discover -q addrs provider=linode api_token=...",
        ),
        ("tls { shared_secret = \"s3cr3t\" }".into(), "causeway keygen"),
    ] {
        let shown = local(&body, &[])
            .map_or_else(|error| error, |it| format!("{it:?} {}", it.agent.to_redacted_json()));
        assert!(shown.contains(expected) && !shown.contains("s3cr3t"), "{shown}");
    }
}
