//! Services, checks and configuration entries in files.

use super::*;

#[test]
fn durations_in_definitions_need_a_unit() {
    let body = "service { name = \"web\" check { ttl = 30 } }";
    let error = built(&["-dev"], &[("a.hcl", body)]).unwrap_err().to_string();
    assert!(error.starts_with("a.hcl:1:9: service 1 (\"web\"): ttl: 30 has no unit"), "{error}");
}

#[test]
fn config_entries_of_the_service_mesh_are_ignored_with_a_warning() {
    let body = r#"config_entries { bootstrap = [
        { kind = "http-route" name = "a" }, { kind = "service-defaults" name = "b" }] }"#;
    let loaded = built(&["-dev"], &[("a.hcl", body)]).unwrap();
    assert_eq!(loaded.agent.config_entries.len(), 1);
    assert!(loaded.warnings[0].contains("kind http-route is ignored"), "{:?}", loaded.warnings);
}

#[test]
fn bootstrap_config_entries_are_validated() {
    let body = r#"config_entries { bootstrap { kind = "service-resolver" name = "web" redirect { service = "a" } } }"#;
    let loaded = built(&["-dev"], &[("a.hcl", body)]).unwrap();
    let [entry] = loaded.agent.config_entries.as_slice() else { panic!("one entry") };
    let expected = r#"{"Kind":"service-resolver","Name":"web","Redirect":{"Service":"a"}}"#;
    assert_eq!(&*entry.body, expected);
    assert_eq!(loaded.warnings, Vec::<String>::new());
    fails(
        &["-dev"],
        "config_entries {\n  bootstrap = [{ Kind = \"proxy-defaults\", Name = \"a\" }, { Kind = \"x\" }]\n}",
        expect![[r#"
            a.hcl:2:16: config_entries.bootstrap 1 (""): proxy-defaults/a: Name: the name must be "global"
            a.hcl:2:57: config_entries.bootstrap 2 (""): unsupported config entry kind "x": use one of service-resolver, service-router, service-splitter, service-defaults, proxy-defaults, service-intentions, ingress-gateway, terminating-gateway, mesh"#]],
    );
}

#[test]
fn definitions_of_all_files_are_combined() {
    let loaded = built(
        &["-dev"],
        &[
            (
                "a.hcl",
                r#"service { name = "a" check { ttl = "1s" } } service { name = "b" }
                   checks = [{ id = "c" name = "c" tcp = "x:1" interval = "5s" service_id = "d" }]"#,
            ),
            (
                "b.json",
                r#"{"service": {"name": "c"}, "services": [{"name": "d"}],
                    "check": {"name": "e", "ttl": "1m"}, "check_update_interval": "0s"}"#,
            ),
        ],
    );
    let agent = loaded.unwrap().agent;
    let names: Vec<_> = agent.definitions.services.iter().map(|it| &*it.service.name).collect();
    assert_eq!(names, ["a", "b", "c", "d"]);
    assert_eq!(agent.definitions.services[0].checks.len(), 1);
    assert_eq!(agent.definitions.checks.len(), 2);
    assert!(agent.checks.update_interval.is_zero());
}

#[test]
fn error_names_the_file_and_line_of_the_invalid_definition() {
    let valid = r#"service { name = "a" }"#;
    let invalid = "service { name = \"b\" }\nservice { name = \"c\" adress = \"x\" }";
    let error = built(&["-dev"], &[("a.hcl", valid), ("b.hcl", invalid), ("c.hcl", valid)]);
    assert_eq!(
        error.unwrap_err().to_string(),
        r#"b.hcl:2:9: service 2 ("c"): unknown field "adress", did you mean "address"?"#
    );
}

#[test]
fn check_output_limit_and_agent_tls_are_configurable() {
    let checks = |text: &str| built(&["-dev"], &[("a.hcl", text)]).map(|it| it.agent.checks);
    let default = checks("").unwrap();
    assert_eq!((default.output_len_max, default.agent_tls), (4096, false));
    let set = checks("check_output_max_size = 100 enable_agent_tls_for_checks = true").unwrap();
    assert_eq!((set.output_len_max, set.agent_tls), (100, true));
    for wrong in [-1, 0, 1 << 20] {
        let error = checks(&format!("check_output_max_size = {wrong}")).unwrap_err().to_string();
        assert!(error.contains("check_output_max_size must be from 1 to 65536"), "{error}");
    }
}

#[test]
fn invalid_definitions_are_rejected_with_file_and_name() {
    let error = |text: &str| built(&["-dev"], &[("a.hcl", text)]).unwrap_err().to_string();
    for (text, expected) in [
        (r#"service { port = 1 }"#, "Missing service name"),
        (r#"service { name = "web" prot = 1 }"#, r#"unknown field "prot""#),
        (r#"check { name = "c" ttl = "1s" service_id = "x" }"#, r#"no service "x" is defined"#),
        (
            r#"check { name = "c" args = ["a"] interval = "1s" }"#,
            "to enable, configure enable_script_checks or enable_local_script_checks to true",
        ),
    ] {
        let error = error(text);
        assert!(error.contains(expected), "{text}: {error}");
    }
    assert!(error(r#"service { name = "web" prot = 1 }"#).contains("a.hcl"));
    let allowed = r#"enable_local_script_checks = true
                     check { name = "c" args = ["a"] interval = "1s" }"#;
    assert!(built(&["-dev"], &[("a.hcl", allowed)]).is_ok());
}

#[test]
fn an_unknown_field_in_the_block_connect_is_rejected() {
    for (slip, expected) in [
        ("sidecar_servce {}", r#"connect: unknown field "sidecar_servce", did you mean"#),
        ("port = 1", r#"connect: unknown field "port""#),
        (r#"check { ttl = "1m" }"#, r#"connect: unknown field "check""#),
    ] {
        let text = format!(r#"service {{ name = "web" connect {{ {slip} }} }}"#);
        let error = built(&["-dev"], &[("a.hcl", &text)]).unwrap_err().to_string();
        assert!(error.contains(expected), "{error}");
    }
}
