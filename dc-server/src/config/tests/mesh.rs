//! Settings of the service mesh.

use std::time::Duration;

use api::acl::DefaultPolicy::{Allow, Deny};
use server::mesh::MeshActivation;

use super::*;

#[test]
fn intentions_have_the_default_of_acls_unless_they_have_their_own() {
    for (body, expected) in [
        ("", Allow),
        (r#"acl { enabled = true default_policy = "deny" }"#, Deny),
        (r#"acl { enabled = false default_policy = "deny" }"#, Allow),
        (r#"default_intention_policy = "deny""#, Deny),
    ] {
        assert_eq!(agent(&["-dev"], body).mesh.default_intention, expected, "{body}");
    }
}

#[test]
fn the_authority_is_configured_as_in_consul() {
    let body =
        r#"connect { enabled = true ca_provider = "consul" ca_config { leaf_cert_ttl = "2h" } }"#;
    let mesh = agent(&["-dev"], body).mesh.server;
    assert_eq!(mesh.activation, MeshActivation::AtStart);
    assert_eq!(mesh.initial.lifetimes.leaf, Duration::from_hours(2));
}

#[test]
fn an_unusable_authority_is_an_error_unless_the_mesh_is_disabled() {
    for (block, reason) in [
        (r#"ca_provider = "vault""#, "is not supported"),
        (r#"ca_config { leaf_ttl = "2h" }"#, "unknown field"),
        (r#"ca_config { cluster_id = "a" }"#, "must be a UUID"),
        (r#"ca_config { root_cert = "x" private_key = "s3cret" }"#, "invalid RootCert"),
    ] {
        let body = format!("connect {{ enabled = true {block} }}");
        let errors = built(&["-dev"], &[("a.hcl", &body)]).err().unwrap().to_string();
        assert!(errors.contains(reason) && !errors.contains("s3cret"), "{errors}");
        let body = body.replace("true", "false");
        let loaded = built(&["-dev"], &[("a.hcl", &body)]).unwrap();
        assert_eq!(loaded.agent.mesh.server.activation, MeshActivation::Never);
        let warnings = loaded.warnings.concat();
        assert!(warnings.contains(reason) && !warnings.contains("s3cret"), "{warnings}");
    }
}

#[test]
fn the_cluster_id_is_the_trust_domain() {
    let id = "11111111-2222-3333-4444-555555555555";
    let body =
        format!(r#"connect {{ ca_config {{ cluster_id = "{id}" csr_max_per_second = 9 }} }}"#);
    let initial = agent(&["-dev"], &body).mesh.server.initial;
    assert_eq!(initial.trust_domain, Some(format!("{id}.consul").into()));
    assert_eq!(initial.unused_settings["CSRMaxPerSecond"], 9);
}
