//! Error messages.

use super::*;

#[test]
fn unknown_keys_are_rejected_with_a_suggestion() {
    fails(
        &["-dev"],
        "ports {\n  htpp = 1\n}\nretryjoin = []\nqqq = 1",
        expect![[r#"
            a.hcl:2:3: invalid config key ports.htpp, did you mean ports.http?
            a.hcl:4:1: invalid config key retryjoin, did you mean retry_join?
            a.hcl:5:1: invalid config key qqq"#]],
    );
}

#[test]
fn invalid_values_are_rejected_with_the_expected_type() {
    fails(
        &["-dev", "-serf-lan-port=x", "-log-level", "loud"],
        r#"server = "true" ports { http = "8500" dns = 70000 } retry_join = "a" retry_interval = "5"
           reconnect_timeout = 5 node_meta { a = 1 } tls = 3 encrypt = 1 performance { raft_multiplier = "1" }"#,
        expect![[r#"
            a.hcl:1:1: server: expected true or false, found the string "true"
            a.hcl:1:25: ports.http: expected a port number (1 to 65535, or -1 to disable it), found the string "8500"
            a.hcl:1:39: ports.dns: expected a port number (1 to 65535, or -1 to disable it), found 70000
            a.hcl:1:53: retry_join: expected a list of strings, such as ["a", "b"], found the string "a"
            a.hcl:1:70: retry_interval: expected a duration in quotes, such as "10s" or "1h30m" (time: missing unit in duration "5"), found the string "5"
            a.hcl:2:12: reconnect_timeout: expected a duration in quotes, such as "10s" or "1h30m", found 5
            a.hcl:2:34: node_meta: expected a block of strings, such as { name = "value" }, found a block
            a.hcl:2:54: tls: expected a block, such as { key = value }, found 3
            a.hcl:2:62: encrypt: expected a string, found a value of another type
            a.hcl:2:88: performance.raft_multiplier: expected an integer, found the string "1"
            -serf-lan-port: ports.serf_lan: expected a port number (1 to 65535, or -1 to disable it), found the string "x""#]],
    );
}

#[test]
fn syntax_errors_include_file_line_and_column() {
    fails(&["-dev"], "a = ", expect![[r#"a.hcl:1:5: expected a value, found end of input"#]]);
    let error = built(&["-dev"], &[("a.json", "{\"a\": }")]).unwrap_err();
    expect![[r#"a.json:1:7: expected value"#]].assert_eq(&error.to_string());
    let error = built(&["-dev"], &[("a.json", "[]")]).unwrap_err();
    expect![[r#"a.json: expected an object"#]].assert_eq(&error.to_string());
}

#[test]
fn conflicting_keys_are_rejected() {
    fails(
        &[],
        "",
        expect!["data_dir cannot be empty: set it with -data-dir or in a file, or use -dev"],
    );
    fails(
        &["-data-dir=/d"],
        "bootstrap_expect = 3",
        expect!["'bootstrap_expect > 0' requires 'server = true'"],
    );
    fails(
        &["-data-dir=/d"],
        "bootstrap = true",
        expect!["'bootstrap = true' requires 'server = true'"],
    );
    fails(
        &["-data-dir=/d", "-server", "-bootstrap", "-bootstrap-expect=3"],
        "",
        expect!["'bootstrap_expect > 0' and 'bootstrap = true' are mutually exclusive"],
    );
    fails(
        &["-dev"],
        "bootstrap_expect = 3",
        expect!["'bootstrap_expect > 1' not allowed in dev mode"],
    );
    fails(
        &["-dev"],
        "advertise_addr = \"0.0.0.0\"",
        expect!["Advertise address cannot be 0.0.0.0, :: or [::]"],
    );
}

#[test]
fn invalid_numbers_and_ports_are_rejected() {
    fails(
        &["-dev"],
        "performance { raft_multiplier = 11 }",
        expect![
            "a.hcl:1:15: performance.raft_multiplier: expected an integer from 1 to 10, found 11"
        ],
    );
    fails(
        &["-dev"],
        "autopilot { min_quorum = -1 }",
        expect!["autopilot.min_quorum cannot be -1. Must be greater than or equal to zero"],
    );
    fails(
        &["-dev"],
        "ports { server = -1 }",
        expect!["ports.server must be a valid port from 1 to 65535"],
    );
    fails(
        &["-dev"],
        "ports { serf_wan = 8301 }",
        expect!["ports.serf_wan: address 127.0.0.1:8301 already configured for ports.serf_lan"],
    );
    fails(
        &["-dev"],
        "cert_file = \"c\"",
        expect![[r#"
            tls.internal_rpc: cert_file requires key_file
            tls.https: cert_file requires key_file"#]],
    );
}

#[test]
fn invalid_keys_ids_and_levels_are_rejected() {
    fails(
        &["-dev"],
        "retry_join = [\"provider=aws tag_key=x\"]",
        expect!["retry_join: provider=aws requires tag_value"],
    );
    fails(
        &["-dev"],
        "node_meta { consul-x = \"y\" }",
        expect![[
            r#"a.hcl:1:1: node_meta: expected pairs (the prefix consul- is reserved), found "consul-x" = "y""#
        ]],
    );
    fails(
        &["-dev"],
        "encrypt = \"abc\"",
        expect![
            "a.hcl:1:1: encrypt: expected a base64 key (create one with keygen), found invalid base64"
        ],
    );
    fails(
        &["-dev"],
        "encrypt = \"cg8StVXbQJ0gPvMd9o7y\"",
        expect![
            "a.hcl:1:1: encrypt: expected a key of 16, 24 or 32 bytes (create one with keygen), found 15 bytes"
        ],
    );
    fails(
        &["-dev"],
        "log_level = \"BLAH\"",
        expect![[
            r#"a.hcl:1:1: log_level: expected one of TRACE, DEBUG, INFO, WARN and ERR, found "BLAH""#
        ]],
    );
    fails(
        &["-dev"],
        "node_id = \"abc\"",
        expect![
            "a.hcl:1:1: node_id: expected a UUID such as 40e4a748-2192-161a-0510-9bf59fe950b5, found abc"
        ],
    );
}
