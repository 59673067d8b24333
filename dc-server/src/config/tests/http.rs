//! The HTTP API: certificates, limits, headers and sockets.

use certs::https::TlsVersion;

use super::*;

#[test]
fn https_requires_a_certificate_unless_loopback_only() {
    fails(
        &["-data-dir=/d"],
        "ports { https = 8501 }",
        expect![
            "ports.https requires tls.https.cert_file and key_file (or tls.defaults): the development certificate is valid only for agents that other machines cannot reach"
        ],
    );
    fails(
        &["-data-dir=/d"],
        "ports { https = 8501 } tls { shared_secret_file = \"s\" }",
        expect![
            "ports.https requires tls.https.cert_file and key_file: the shared secret does not serve HTTPS. Set these files, or remove ports.https"
        ],
    );
    let addresses = agent(&["-dev", "-https-port=8501"], "").addresses;
    assert_eq!(addresses.https, [agent::addresses::ListenAddress::Tcp(addr("127.0.0.1:8501"))]);
    let files = "tls { https { cert_file = \"c\" key_file = \"k\" } }";
    assert!(agent(&["-data-dir=/d", "-https-port=8501"], files).tls.https.files.is_some());
}

#[test]
fn https_verify_incoming_inherits_defaults_and_requires_a_ca() {
    let files = "cert_file = \"c\" key_file = \"k\"";
    let verify = |body: &str| agent(&["-dev"], body).tls.https.verify_incoming;
    assert!(!verify(""));
    assert!(verify("verify_incoming = true"));
    assert!(verify("verify_incoming_https = true"));
    assert!(!verify(
        "tls { defaults { verify_incoming = true } https { verify_incoming = false } }"
    ));
    fails(
        &["-dev", "-https-port=8501"],
        &format!("tls {{ https {{ {files} verify_incoming = true }} }}"),
        expect![
            "tls.https.verify_incoming requires tls.https.ca_file or ca_path (or tls.defaults) to verify client certificates"
        ],
    );
}

#[test]
fn https_accepts_tls_1_2_unless_the_minimum_is_higher() {
    let version = |body: &str| agent(&["-dev"], body).tls.https.min_version;
    assert_eq!(version(""), TlsVersion::Tls12);
    assert_eq!(version("tls_min_version = \"tls13\""), TlsVersion::Tls13);
    let https = "tls { defaults { tls_min_version = \"TLSv1_3\" } https { tls_min_version = \"TLSv1_2\" } }";
    assert_eq!(version(https), TlsVersion::Tls12);
    fails(
        &["-dev"],
        "tls { https { tls_min_version = \"1.3\" } }",
        expect![[r#"
            a.hcl:1:15: tls.https.tls_min_version: expected TLSv1_2 or TLSv1_3, found "1.3""#]],
    );
}

#[test]
fn settings_of_dns_are_capped_with_a_warning() {
    let body = r#"dns_config { udp_answer_limit = 9 recursor_timeout = "1m" }"#;
    expect![[r#"
        dns_config.udp_answer_limit is 9, which exceeds the maximum: using 8 instead
        dns_config.recursor_timeout is 60s, which exceeds the maximum: using 10s instead"#]]
    .assert_eq(&built(&["-dev"], &[("a.hcl", body)]).unwrap().warnings.join("\n"));
}

#[test]
fn size_limits_are_capped_at_the_write_limit() {
    let loaded = built(
        &["-dev"],
        &[(
            "a.hcl",
            "limits { kv_max_value_size = 99999999 txn_max_req_len = 1 } http_config { max_header_bytes = 1 }",
        )],
    );
    let loaded = loaded.unwrap();
    let limits = loaded.agent.limits;
    assert_eq!((limits.kv_max_value_size, limits.txn_max_req_len), (4 << 20, 4 << 20));
    assert_eq!(loaded.agent.http.max_header_bytes, 8 << 10);
    expect![[r#"
        limits.kv_max_value_size is 99999999, which exceeds the maximum: using 4194304 instead
        http_config.max_header_bytes is 1: using 8192 instead"#]]
    .assert_eq(&loaded.warnings.join("\n"));
    let limits = agent(&["-dev"], "limits { kv_max_value_size = 7 txn_max_req_len = 9 }").limits;
    assert_eq!((limits.kv_max_value_size, limits.txn_max_req_len), (7, 9));
}

#[test]
fn query_times_are_capped_at_the_rpc_deadline() {
    let limits = agent(&["-dev", "-max-query-time=1h", "-default-query-time=20s"], "").limits;
    assert_eq!((limits.max_query_time.as_secs(), limits.default_query_time.as_secs()), (800, 20));
    let limits = agent(&["-dev"], "limits { rpc_client_timeout = \"2s\" }").limits;
    assert_eq!(limits.rpc_client_timeout.as_secs(), 2);
}

#[test]
fn invalid_response_headers_are_rejected() {
    let headers = "http_config { response_headers { X-Frame-Options = \"DENY\" } }";
    assert_eq!(agent(&["-dev"], headers).http.response_headers["X-Frame-Options"], "DENY");
    fails(
        &["-dev"],
        "http_config { response_headers { \"a b\" = \"c\" } }",
        expect![[
            r#"a.hcl:1:15: http_config.response_headers: expected valid HTTP headers, found "a b" = "c""#
        ]],
    );
}

#[test]
fn unix_sockets_have_mode_and_owner() {
    let unix = "unix_sockets { mode = \"0660\" user = \"web\" group = \"33\" }";
    let unix = agent(&["-dev"], unix).addresses.unix;
    assert_eq!(unix.mode, Some(0o660));
    assert_eq!((unix.user.as_deref(), unix.group.as_deref()), (Some("web"), Some("33")));
    fails(
        &["-dev"],
        "unix_sockets { mode = \"rw\" }",
        expect![[
            r#"a.hcl:1:16: unix_sockets.mode: expected an octal mode such as "0660", found "rw""#
        ]],
    );
}

#[test]
fn interface_certificates_override_defaults() {
    let body = "ca_file = \"ca\" tls { defaults { cert_file = \"c\" key_file = \"k\" } internal_rpc { cert_file = \"c2\" } }";
    let tls = agent(&["-dev"], body).tls;
    let link = tls.link.unwrap();
    assert_eq!(link.cert_file.to_str(), Some("c2"));
    assert_eq!(link.key_file.to_str(), Some("k"));
    assert_eq!(link.ca.len(), 1);
    assert_eq!(tls.https.files.unwrap().cert_file.to_str(), Some("c"));
}
