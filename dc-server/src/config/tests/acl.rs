//! Access control lists: each key, with its older names.

use api::acl::{AclSettings, DefaultPolicy, DownPolicy, Secret};
use lan_agent::tokens::TokenValues;

use super::*;
use crate::config::agent::acl::AclOptions;

fn acl(body: &str) -> AclOptions {
    agent(&["-dev"], body).acl
}

#[test]
fn acls_are_disabled_by_default() {
    let default = acl("");
    let consul = AclSettings::default();
    assert_eq!(default, AclOptions { settings: consul, ..AclOptions::default() });
    assert!(!default.settings.enabled);
}

#[test]
fn every_acl_key_has_an_effect() {
    let body = r#"acl {
        enabled = true
        default_policy = "deny"
        down_policy = "async-cache"
        token_ttl = "7s"
        enable_key_list_policy = true
        enable_mesh_gateway_policy = true
        enable_token_persistence = true
        enable_token_replication = true
        tokens {
            initial_management = "m"
            agent = "a"
            default = "d"
            agent_recovery = "e"
            config_file_service_registration = "f"
            dns = "n"
        }
    }"#;
    let loaded = built(&["-dev"], &[("a.hcl", body)]).unwrap();
    assert_eq!(loaded.warnings, Vec::<String>::new());
    let tokens = TokenValues {
        default: Secret::new("d"),
        agent: Secret::new("a"),
        agent_recovery: Secret::new("e"),
        replication: Secret::default(),
        config_file_service_registration: Secret::new("f"),
        dns: Secret::new("n"),
    };
    let settings = AclSettings {
        enabled: true,
        default_policy: DefaultPolicy::Deny,
        down_policy: DownPolicy::AsyncCache,
        token_ttl: Duration::from_secs(7),
        enable_key_list_policy: true,
        enable_mesh_gateway_policy: true,
    };
    let initial_management = Secret::new("m");
    let expected = AclOptions {
        settings,
        initial_management,
        bootstrap_sha256: None,
        tokens,
        token_persistence: true,
    };
    assert_eq!(loaded.agent.acl, expected);
}

#[test]
fn older_names_have_the_same_effect() {
    for (older, current) in [
        ("acl_datacenter = \"dc9\"", "primary_datacenter = \"dc9\" acl { enabled = true }"),
        (
            "acl_default_policy = \"deny\" acl { enabled = true }",
            "acl { default_policy = \"deny\" enabled = true }",
        ),
        ("acl_down_policy = \"deny\"", "acl { down_policy = \"deny\" }"),
        ("acl_ttl = \"5s\"", "acl { token_ttl = \"5s\" }"),
        ("acl_enable_key_list_policy = true", "acl { enable_key_list_policy = true }"),
        ("enable_acl_replication = true", "acl { enable_token_replication = true }"),
        ("acl_token = \"x\"", "acl { tokens { default = \"x\" } }"),
        ("acl_agent_token = \"x\"", "acl { tokens { agent = \"x\" } }"),
        ("acl_agent_master_token = \"x\"", "acl { tokens { agent_recovery = \"x\" } }"),
        ("acl { tokens { agent_master = \"x\" } }", "acl { tokens { agent_recovery = \"x\" } }"),
        ("acl_master_token = \"x\"", "acl { tokens { initial_management = \"x\" } }"),
        ("acl { tokens { master = \"x\" } }", "acl { tokens { initial_management = \"x\" } }"),
        ("acl_replication_token = \"x\"", "acl { tokens { replication = \"x\" } }"),
    ] {
        let loaded = built(&["-dev"], &[("a.hcl", older)]).unwrap();
        assert_eq!(loaded.agent, agent(&["-dev"], current), "{older}");
        assert!(loaded.warnings[0].contains("is deprecated: use "), "{:?}", loaded.warnings);
    }
}

#[test]
fn acl_datacenter_enables_acls_unless_they_are_disabled() {
    let loaded = built(&["-dev"], &[("a.hcl", "acl_datacenter = \"dc1\"")]).unwrap();
    assert!(loaded.agent.acl.settings.enabled);
    expect![[r#"
        a.hcl:1:1: acl_datacenter is deprecated: use primary_datacenter
        a.hcl:1:1: acl_datacenter enables ACLs: when you replace it, also set acl.enabled = true"#]]
    .assert_eq(&loaded.warnings.join("\n"));
    assert!(!acl("acl_datacenter = \"dc1\" acl { enabled = false }").settings.enabled);
    assert!(!acl("primary_datacenter = \"dc1\"").settings.enabled);
}

#[test]
fn shortest_ttl_limits_the_cache() {
    let ttl = |body: &str| acl(&format!("acl {{ {body} }}")).settings.token_ttl.as_secs();
    assert_eq!(ttl("policy_ttl = \"3s\""), 3);
    assert_eq!(ttl("role_ttl = \"4s\" policy_ttl = \"5s\""), 4);
    assert_eq!(ttl("token_ttl = \"90s\""), 30, "policies and roles have the default");
    assert_eq!(ttl("token_ttl = \"90s\" role_ttl = \"90s\" policy_ttl = \"90s\""), 90);
}

#[test]
fn invalid_policies_are_rejected_with_the_valid_ones() {
    fails(
        &["-dev"],
        "acl { default_policy = \"Deny\" down_policy = \"cache\" }",
        expect![[r#"
            a.hcl:1:7: acl.default_policy: expected one of "allow", "deny", found "Deny"
            a.hcl:1:31: acl.down_policy: expected one of "allow", "deny", "extend-cache", "async-cache", found "cache""#]],
    );
}

#[test]
fn default_deny_needs_a_decision_whether_acls_are_enabled() {
    fails(
        &["-dev"],
        "acl { default_policy = \"deny\" }",
        expect![[
            r#"a.hcl:1:7: acl.default_policy is "deny", but ACLs are off, so all requests would be permitted: add acl { enabled = true }, or acl { enabled = false } to keep them off"#
        ]],
    );
}

#[test]
fn settings_without_effect_are_reported() {
    let warnings = |body: &str| built(&["-dev"], &[("a.hcl", body)]).unwrap().warnings.join("\n");
    expect!["a.hcl:1:7: acl.enable_token_replication = false has no effect: tokens are always replicated together with policies and roles"]
    .assert_eq(&warnings("acl { enable_token_replication = false }"));
    expect![[r#"
        a.hcl:1:1: acl_replication_token is deprecated: use acl.tokens.replication; it is ignored: servers prove to each other with their certificates that they may replicate ACLs"#]]
    .assert_eq(&warnings("acl_replication_token = \"s3cret\""));
    assert_eq!(warnings("acl { enabled = false default_policy = \"deny\" }"), "");
    assert_eq!(warnings("acl { enabled = true default_policy = \"deny\" }"), "");
}

#[test]
fn secrets_are_never_shown() {
    let names = [
        "initial_management",
        "agent",
        "default",
        "agent_recovery",
        "config_file_service_registration",
        "dns",
    ];
    let tokens: Vec<_> = names.iter().map(|name| format!("{name} = \"s3cret-{name}\"")).collect();
    let body = format!("acl {{ tokens {{ {} }} }}", tokens.join(" "));
    let loaded = built(&["-dev"], &[("a.hcl", &body)]).unwrap();
    let shown = loaded.agent.to_redacted_json();
    assert!(!format!("{shown} {loaded:?}").contains("s3cret"), "{shown} {loaded:?}");
    for name in names {
        assert_eq!(shown["acl"]["tokens"][name], "hidden", "{name}");
    }
    let numbers = body.replace("\"s3cret-dns\"", "[\"s3cret-dns\"]");
    let error = built(&["-dev"], &[("a.hcl", &numbers)]).unwrap_err().to_string();
    assert!(error.contains("acl.tokens.dns") && !error.contains("s3cret"), "{error}");
}
