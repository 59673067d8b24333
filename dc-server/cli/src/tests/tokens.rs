//! Tests of tokens in requests, `login`, `logout` and `validate -strict`.

use std::os::unix::fs::PermissionsExt;

use super::*;

#[test]
fn permission_errors_suggest_a_token_if_none_was_given() {
    let denied =
        "Permission denied: anonymous token lacks permission 'key:read' on \"a\"".to_owned();
    assert_exchange(
        &["kv", "get", "a"],
        &[(403, &denied)],
        "",
        expect![[r#"
        > GET /v1/kv/a
        ! Error querying Consul agent: Unexpected response code: 403 (Permission denied: anonymous token lacks permission 'key:read' on "a")
        ! No token was given: use -token, -token-file or CONSUL_HTTP_TOKEN.
        = 1"#]],
    );
    assert_exchange(
        &["kv", "get", "-token=t", "a"],
        &[(403, &denied)],
        "",
        expect![[r#"
        > GET /v1/kv/a [t]
        ! Error querying Consul agent: Unexpected response code: 403 (Permission denied: anonymous token lacks permission 'key:read' on "a")
        = 1"#]],
    );
    assert_exchange(
        &["monitor"],
        &[(403, &denied)],
        "",
        expect![[r#"
        > GET /v1/agent/monitor?loglevel=INFO
        ! Error starting monitor: Unexpected response code: 403 (Permission denied: anonymous token lacks permission 'key:read' on "a")
        ! No token was given: use -token, -token-file or CONSUL_HTTP_TOKEN.
        = 1"#]],
    );
}

#[test]
fn empty_token_file_is_an_error() {
    let file = tempfile::NamedTempFile::new().unwrap();
    let path = file.path().to_str().unwrap();
    let output = run_cli(&["members"], &[("CONSUL_HTTP_TOKEN_FILE", path)], "");
    let expected = format!("Error loading token file {path}: it is empty\n");
    assert_eq!((output.code, output.err), (1, expected));
}

#[test]
fn login_writes_a_private_file_and_logout_deletes_the_token() {
    let dir = tempfile::tempdir().unwrap();
    let bearer = dir.path().join("jwt");
    let sink = dir.path().join("new/consul.token");
    std::fs::write(&bearer, "ey.J\n").unwrap();
    let bearer = bearer.to_str().unwrap();
    let sink = sink.to_str().unwrap();
    let (addr, server) = agent(&[(200, r#"{"SecretID":"b78d"}"#)]);
    let args = ["login", "-method=ci", "-meta=pod=web", "-bearer-token-file", bearer];
    let args = [&args[..], &["-token-sink-file", sink]].concat();
    let addr = addr.to_string();
    // The file does not exist yet.
    let env = [("CONSUL_HTTP_ADDR", addr.as_str()), ("CONSUL_HTTP_TOKEN_FILE", sink)];
    let output = run_cli(&args, &env, "");
    assert_eq!((output.code, &*output.out, &*output.err), (0, "", ""));
    expect![[
        r#"POST /v1/acl/login {"AuthMethod":"ci","BearerToken":"ey.J","Meta":{"pod":"web"}}"#
    ]]
    .assert_eq(&server.join().unwrap()[0]);
    assert_eq!(std::fs::read_to_string(sink).unwrap(), "b78d");
    assert_eq!(std::fs::metadata(sink).unwrap().permissions().mode() & 0o777, 0o600);
    assert_exchange(
        &["logout", "-token-file", sink],
        &[(200, "true")],
        "",
        expect![[r#"
        > POST /v1/acl/logout [b78d]
        = 0"#]],
    );
}

#[test]
fn login_checks_its_files_first() {
    let dir = tempfile::tempdir().unwrap();
    let bearer = dir.path().join("jwt");
    std::fs::write(&bearer, "ey.J").unwrap();
    let bearer = format!("-bearer-token-file={}", bearer.display());
    let sink = format!("-token-sink-file={}", dir.path().display());
    for (args, expected) in [
        (&["-method=ci", "-token-sink-file=x"][..], "Missing required -bearer-token-file flag"),
        (&[bearer.as_str(), "-token-sink-file=x"], "Missing required -method flag"),
        (&["-method=ci", &bearer, &sink], "cannot write"),
        (
            &["-method=ci", "-bearer-token-file=/nowhere", &sink],
            "Error loading token file /nowhere",
        ),
        (&["-method=ci", &bearer, &sink, "-type=oidc"], "Auth methods of type oidc"),
    ] {
        let output = run_cli(&[&["login"], args].concat(), &[], "");
        assert!(output.code == 1 && output.err.starts_with(expected), "{args:?}: {}", output.err);
    }
    let output = run_cli(&["logout"], &[], "");
    assert!(output.code == 1 && output.err.starts_with("No token to delete"), "{}", output.err);
}
