//! `auto_encrypt` and `auto_config`.

use serde_json::json;

use super::*;
use crate::config::agent::enrolment::{
    CertificateIssuance, ClientEnrolment, IntroToken, JwtAuthorization,
};

const CA: &str = "tls { defaults { ca_file = \"ca.pem\" ca_key_file = \"ca-key.pem\" } }";

fn client(body: &str) -> Result<Option<ClientEnrolment>, String> {
    let loaded = built(&["-data-dir=/d"], &[("a.hcl", CA), ("b.hcl", body)]);
    loaded.map(|it| it.agent.enrolment).map_err(|errors| errors.to_string())
}

fn server(body: &str) -> Result<Option<CertificateIssuance>, String> {
    let loaded = built(&["-data-dir=/d", "-server"], &[("a.hcl", CA), ("b.hcl", body)]);
    loaded.map(|it| it.agent.issuance).map_err(|errors| errors.to_string())
}

#[test]
fn certificates_come_from_files_by_default() {
    assert_eq!(client(""), Ok(None));
    assert_eq!(client("auto_encrypt { tls = false } auto_config { enabled = false }"), Ok(None));
    assert_eq!(server("auto_encrypt { allow_tls = false }"), Ok(None));
}

#[test]
fn auto_encrypt_asks_the_servers_to_join() {
    let body = r#"
        auto_encrypt { tls = true }
        retry_join = ["10.0.0.1", "10.0.0.2:8301", "consul.example"]
        ports { server = 9300 }"#;
    let servers = ["10.0.0.1:9300", "10.0.0.2:9300", "consul.example:9300"];
    let expected = ClientEnrolment {
        ca: vec!["ca.pem".into()],
        servers: servers.map(str::to_owned).to_vec(),
        sources: Vec::new(),
        intro_token: None,
    };
    assert_eq!(client(body), Ok(Some(expected)));
}

#[test]
fn auto_config_needs_servers_and_a_token() {
    let token = |body: &str| {
        let servers = "server_addresses = [\"10.0.0.1\", \"[::1]:1\"]";
        let found = client(&format!("auto_config {{ enabled = true {servers} {body} }}")).unwrap();
        let found = found.unwrap();
        assert_eq!(found.servers, ["10.0.0.1:8300", "[::1]:1"]);
        found.intro_token.unwrap()
    };
    assert_eq!(token("intro_token_file = \"/t\""), IntroToken::File("/t".into()));
    let text = token("intro_token = \"s3cret\" intro_token_file = \"/t\"");
    assert!(matches!(&text, IntroToken::Text(token) if token.expose() == "s3cret"));
    assert!(!format!("{text:?}{}", json!(text)).contains("s3cret"));
    expect![[r#"
        auto_config.enabled requires auto_config.server_addresses
        auto_config.enabled requires auto_config.intro_token, intro_token_file or the environment variable CONSUL_INTRO_TOKEN"#]]
    .assert_eq(&client("auto_config { enabled = true }").unwrap_err());
}

#[test]
fn only_client_agents_without_a_certificate_obtain_one() {
    let auto_encrypt = "retry_join = [\"a\"] auto_encrypt { tls = true }";
    fails(
        &["-data-dir=/d", "-server"],
        &format!("{auto_encrypt} ca_file = \"ca.pem\""),
        expect![
            "auto_encrypt.tls is only for client agents with a data_dir: servers need certificate files"
        ],
    );
    fails(
        &["-data-dir=/d"],
        "auto_encrypt { tls = true }",
        expect![[r#"
            auto_encrypt.tls requires tls.defaults.ca_file or ca_path, to verify the servers
            auto_encrypt.tls requires retry_join with the addresses of servers"#]],
    );
    let both = client(&format!("{auto_encrypt} auto_config {{ enabled = true }}")).unwrap_err();
    assert_eq!(both, "auto_encrypt.tls and auto_config.enabled are mutually exclusive");
    let https = "tls { https { cert_file = \"c\" key_file = \"k\" } }";
    assert!(client(&format!("{auto_encrypt} {https}")).unwrap().is_some());
}

#[test]
fn issued_certificate_is_used_for_https() {
    let body = "retry_join = [\"a\"] auto_encrypt { tls = true } ports { https = 8501 }";
    let agent = built(&["-data-dir=/d"], &[("a.hcl", CA), ("b.hcl", body)]).unwrap().agent;
    let issued = agent.agent_certificate().unwrap();
    assert_eq!(issued.cert_file.to_str(), Some("/d/agent-certificate.pem"));
    assert_eq!((issued.key_file, issued.ca), (issued.cert_file, vec!["ca.pem".into()]));
    assert_eq!(agent.addresses.https.len(), 1);
}

#[test]
fn certificate_files_take_precedence() {
    let files = "tls { defaults { ca_file = \"ca\" cert_file = \"c\" key_file = \"k\" } }";
    for key in ["auto_encrypt { tls = true }", "auto_config { enabled = true }"] {
        let loaded = built(&["-data-dir=/d"], &[("a.hcl", files), ("b.hcl", key)]).unwrap();
        assert!(loaded.agent.enrolment.is_none() && loaded.agent.tls.link.is_some());
        let [warning] = loaded.warnings.as_slice() else { panic!("{:?}", loaded.warnings) };
        assert!(warning.contains("has no effect: the agent has a certificate"), "{warning}");
    }
}

#[test]
fn servers_issue_certificates_with_the_key_of_the_ca() {
    let issuance = server("auto_encrypt { allow_tls = true }").unwrap().unwrap();
    let expected = CertificateIssuance {
        ca: vec!["ca.pem".into()],
        ca_key_file: "ca-key.pem".into(),
        auto_encrypt: true,
        authorization: None,
    };
    assert_eq!(issuance, expected);
    fails(
        &["-data-dir=/d", "-server"],
        "auto_encrypt { allow_tls = true } ca_file = \"ca.pem\"",
        expect![
            "auto_encrypt.allow_tls requires tls.defaults.ca_key_file, the private key of the CA in tls.defaults.ca_file, to sign certificates"
        ],
    );
    fails(
        &["-data-dir=/d"],
        "auto_encrypt { allow_tls = true } ca_file = \"ca.pem\"",
        expect!["auto_encrypt.allow_tls requires 'server = true'"],
    );
}

#[test]
fn settings_for_jwts_keep_their_names() {
    let body = r#"auto_config { authorization { enabled = true static {
        jwt_validation_pub_keys = ["k"]
        jwt_supported_algs = ["ES256"]
        bound_issuer = "i"
        bound_audiences = ["a"]
        claim_mappings { "/node" = "node" }
        list_claim_mappings { groups = "groups" }
        claim_assertions = ["value.node == \"${node}\""]
        clock_skew_leeway = "5s"
        expiration_leeway = "1m"
        not_before_leeway = "2m"
    } } }"#;
    let expected = JwtAuthorization {
        settings: json!({
            "jwt_validation_pub_keys": ["k"],
            "jwt_supported_algs": ["ES256"],
            "bound_issuer": "i",
            "bound_audiences": ["a"],
            "claim_mappings": { "/node": "node" },
            "list_claim_mappings": { "groups": "groups" },
            "clock_skew_leeway": "5s",
            "expiration_leeway": "1m0s",
            "not_before_leeway": "2m0s",
        }),
        claim_assertions: vec!["value.node == \"${node}\"".to_owned()],
    };
    let issuance = server(body).unwrap().unwrap();
    assert!(!issuance.auto_encrypt);
    assert_eq!(issuance.authorization, Some(expected));
    for (settings, count) in [("", 0), ("jwks_url = \"u\" oidc_discovery_url = \"u\"", 2)] {
        let body =
            format!("auto_config {{ authorization {{ enabled = true static {{ {settings} }} }} }}");
        let error = server(&body).unwrap_err();
        assert!(error.contains("requires exactly one of jwks_url, "), "{count}: {error}");
    }
}

#[test]
fn settings_from_the_servers_have_the_lowest_precedence() {
    let body = json!({ "domain": "from-servers", "acl": { "enabled": true } }).to_string();
    let defaults = Some(text("auto_config.json", &body));
    let sources = ConfigSources { defaults, ..request(&["-dev"]) };
    let agent = build(&sources, &[text("a.hcl", "domain = \"own\"")], &host()).unwrap().agent;
    assert_eq!((agent.domain.as_str(), agent.acl.settings.enabled), ("own", true));
}
