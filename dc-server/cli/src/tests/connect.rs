//! Tests of `connect ca`.

use serde_json::json;

use super::*;

const CONFIGURATION: &str = r#"{"Provider":"consul","Config":{"LeafCertTTL":"24h"}}"#;

#[test]
fn get_config_indents_with_tabs() {
    let (addr, _agent) = agent(&[(200, CONFIGURATION)]);
    let output = run_cli(&["connect", "ca", "get-config", &format!("-http-addr={addr}")], &[], "");
    let expected =
        "{\n\t\"Provider\": \"consul\",\n\t\"Config\": {\n\t\t\"LeafCertTTL\": \"24h\"\n\t}\n}\n";
    assert_eq!((output.code, &*output.out), (0, expected));
}

#[test]
fn an_external_authority_keeps_the_other_settings() {
    let dir = tempfile::tempdir().unwrap();
    let flag = |name: &str, content: &str| {
        std::fs::write(dir.path().join(name), content).unwrap();
        format!("-{name}={}", dir.path().join(name).display())
    };
    let certificate = flag("root-cert-file", "CERT");
    let key = flag("private-key-file", "KEY");
    let args = ["connect", "ca", "set-config", &certificate, &key];
    assert_exchange(
        &args,
        &[(200, CONFIGURATION), (200, "")],
        "",
        expect![[r#"
        > GET /v1/connect/ca/configuration
        > PUT /v1/connect/ca/configuration {"Provider":"consul","Config":{"LeafCertTTL":"24h","RootCert":"CERT","PrivateKey":"KEY"}}
        Configuration updated!
        = 0"#]],
    );
    assert!(run_cli(&args[..4], &[], "").err.contains("must be used together"));
    assert!(run_cli(&args[..3], &[], "").err.starts_with("The -config-file flag is required"));
    let file = flag("config-file", CONFIGURATION);
    let args = ["connect", "ca", "set-config", &file, "-force-without-cross-signing"];
    assert_exchange(
        &args,
        &[(200, "")],
        "",
        expect![[r#"
        > PUT /v1/connect/ca/configuration {"Provider":"consul","Config":{"LeafCertTTL":"24h"},"ForceWithoutCrossSigning":true}
        Configuration updated!
        = 0"#]],
    );
}

fn status(dc: &str, root: &str, [renewal, expiry]: [u16; 2]) -> String {
    let time = |year: u16| format!("{year}-01-01T00:00:00Z");
    let status = json!({
        "Datacenter": dc, "TrustDomain": "1.consul", "ActiveRootID": "bb:bb:bb:bb:bb",
        "Roots": [
            { "ID": "aa:aa:aa:aa:aa", "Name": "CA 1", "Active": false, "NotAfter": time(2990), "TrustedUntil": time(2900) },
            { "ID": "bb:bb:bb:bb:bb", "Name": "CA 2", "Active": true, "NotAfter": time(2999) },
        ],
        "Intermediate": { "RootID": root, "RenewAt": time(renewal), "NotAfter": time(expiry) },
    });
    status.to_string()
}

#[test]
fn status_names_the_problem_of_each_datacenter() {
    let valid = status("dc1", "bb:bb:bb:bb:bb", [2901, 2902]);
    let answers = [
        (200, &*valid),
        (200, r#"["dc2","dc1","dc3","dc4","dc5","dc6"]"#),
        (200, &status("dc2", "aa:aa:aa:aa:aa", [2901, 2902])),
        (200, &status("dc3", "bb:bb:bb:bb:bb", [2001, 2902])),
        (200, &status("dc4", "bb:bb:bb:bb:bb", [2001, 2002])),
        (404, ""),
        (500, "No path to datacenter"),
    ];
    assert_exchange(
        &["connect", "ca", "status"],
        &answers,
        "",
        expect![[r#"
        > GET /v1/federation/mesh/ca
        > GET /v1/catalog/datacenters
        > GET /v1/federation/mesh/ca?dc=dc2
        > GET /v1/federation/mesh/ca?dc=dc3
        > GET /v1/federation/mesh/ca?dc=dc4
        > GET /v1/federation/mesh/ca?dc=dc5
        > GET /v1/federation/mesh/ca?dc=dc6
        Trust domain: 1.consul
        Authority: built-in

        Root         Name  Active  Expires               Trusted Until
        aa:aa:aa:aa  CA 1  false   2990-01-01T00:00:00Z  2900-01-01T00:00:00Z
        bb:bb:bb:bb  CA 2  true    2999-01-01T00:00:00Z  -

        Datacenter  Signed By    Renewal               Expires               State
        dc1         bb:bb:bb:bb  2901-01-01T00:00:00Z  2902-01-01T00:00:00Z  valid
        dc2         aa:aa:aa:aa  2901-01-01T00:00:00Z  2902-01-01T00:00:00Z  signed by another root
        dc3         bb:bb:bb:bb  2001-01-01T00:00:00Z  2902-01-01T00:00:00Z  renewal overdue
        dc4         bb:bb:bb:bb  2001-01-01T00:00:00Z  2002-01-01T00:00:00Z  expired
        dc5         -            -                     -                     no certificate
        dc6         -            -                     -                     unknown: Unexpected response code: 500 (No path to datacenter)
        = 2"#]],
    );
    let (addr, _agent) = agent(&[(200, &valid), (200, r#"["dc1"]"#)]);
    let output = run_cli(&["connect", "ca", "status", &format!("-http-addr={addr}")], &[], "");
    assert_eq!(output.code, 0);
}
