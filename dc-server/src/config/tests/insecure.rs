//! Warnings about insecure settings.

use super::*;

/// A server that other machines can reach, with all protection.
const SECURE: &str = r#"
    data_dir = "/d"
    bind_addr = "10.0.0.1"
    enable_local_script_checks = true
    acl { enabled = true default_policy = "deny" }
"#;

fn insecure(flags: &[&str], bodies: &[&str]) -> Vec<String> {
    let texts: Vec<_> = bodies.iter().map(|body| ("a.hcl", *body)).collect();
    built(flags, &texts).unwrap().agent.insecure_settings()
}

#[test]
fn protected_agent_has_no_insecure_settings() {
    assert_eq!(insecure(&[], &[SECURE]), Vec::<String>::new());
    let socket = "addresses { http = \"unix:///run/causeway.sock 127.0.0.1\" }";
    assert_eq!(insecure(&[], &[SECURE, socket]), Vec::<String>::new());
}

#[test]
fn each_insecure_setting_has_one_warning() {
    for (body, expected) in [
        ("acl { enabled = false }", "ACLs are disabled"),
        ("acl { default_policy = \"allow\" }", "acl.default_policy is \"allow\""),
        ("client_addr = \"0.0.0.0\"", "the HTTP API on 0.0.0.0:8500 is not encrypted"),
        ("enable_script_checks = true", "enable_script_checks is true"),
    ] {
        let found = insecure(&[], &[SECURE, body]);
        let [warning] = found.as_slice() else { panic!("{body}: {found:?}") };
        assert!(warning.starts_with(expected), "{warning}");
    }
}

#[test]
fn remote_execution_requires_acls() {
    let enabled = "disable_remote_exec = false";
    assert_eq!(insecure(&[], &[SECURE, enabled]), Vec::<String>::new());
    for acl in ["acl { enabled = false }", "acl { default_policy = \"allow\" }"] {
        let found = insecure(&[], &[SECURE, acl, enabled]);
        let [_, warning] = found.as_slice() else { panic!("{found:?}") };
        assert!(warning.starts_with("disable_remote_exec is false: everyone"), "{warning}");
        assert_eq!(insecure(&[], &[SECURE, acl]).len(), 1, "disabled by default");
    }
}

#[test]
fn agents_that_only_this_machine_can_reach_have_no_insecure_settings() {
    let open = "client_addr = \"0.0.0.0\" enable_script_checks = true";
    let local = "enable_script_checks = true";
    assert_eq!(insecure(&["-dev"], &[local]), Vec::<String>::new());
    assert_eq!(insecure(&["-dev"], &[open]).len(), 4);
    assert_eq!(insecure(&["-data-dir=/d", "-bind=127.0.0.1"], &[local]), Vec::<String>::new());
    assert_eq!(insecure(&["-data-dir=/d", "-bind=127.0.0.1"], &[open]).len(), 3);
}
