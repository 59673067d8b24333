//! Tests of `intention`. The expected output is that of Consul.

use super::*;

const WEB_DB: &str = r#"{"ID":"b42b2822","Description":"orders","SourceNS":"default","SourceName":"web",
    "DestinationNS":"default","DestinationName":"db","Action":"deny","Meta":{"c":"d","a":"b"},"Precedence":9,
    "CreatedAt":"2026-12-25T19:27:59.53959526+01:00"}"#;

/// An intention of a configuration entry: it has no ID and no time.
const ALL_API: &str = r#"{"SourceName":"*","DestinationName":"api","Permissions":[{},{}],"Precedence":8,
    "CreatedAt":"0001-01-01T00:00:00Z"}"#;

#[test]
fn create_sends_names_action_and_metadata() {
    let args = ["intention", "create", "-deny", "-meta", "a=b", "default/web", "*"];
    assert_exchange(
        &args,
        &[(200, r#"{"ID":"1"}"#)],
        "",
        expect![[r#"
        > POST /v1/connect/intentions {"SourceNS":"default","SourceName":"web","DestinationNS":"default","DestinationName":"*","Action":"deny","Meta":{"a":"b"}}
        Created: web => * (deny)
        = 0"#]],
    );
    let file = r#"{"SourceName":"x","DestinationName":"db","Action":"allow"}"#;
    let args = ["intention", "create", "-file", "-"];
    assert_exchange(
        &args,
        &[(500, "duplicate intention found")],
        file,
        expect![[r#"
        > POST /v1/connect/intentions {"SourceName":"x","DestinationName":"db","Action":"allow"}
        ! Error creating intention "x => db (allow)": Unexpected response code: 500 (duplicate intention found)
        = 1"#]],
    );
}

#[test]
fn a_refused_intention_is_shown_as_it_was_written() {
    let file = r#"{"sourcename":"x","DestinationName":"db","Action":"block"}"#;
    assert_exchange(
        &["intention", "create", "-file", "-"],
        &[(400, "invalid")],
        file,
        expect![[r#"
        > POST /v1/connect/intentions {"sourcename":"x","DestinationName":"db","Action":"block"}
        ! Error creating intention "x => db (block)": Unexpected response code: 400 (invalid)
        = 1"#]],
    );
}

#[test]
fn replace_updates_by_id_or_by_names_or_creates() {
    let args = ["intention", "create", "-replace", "web", "db"];
    assert_exchange(
        &args,
        &[(200, WEB_DB), (200, "{}")],
        "",
        expect![[r#"
        > GET /v1/connect/intentions/exact?source=web&destination=db
        > PUT /v1/connect/intentions/b42b2822 {"SourceNS":"default","SourceName":"web","DestinationNS":"default","DestinationName":"db","Action":"allow","Meta":{}}
        = 0"#]],
    );
    assert_exchange(
        &args,
        &[(200, ALL_API), (200, "true")],
        "",
        expect![[r#"
        > GET /v1/connect/intentions/exact?source=web&destination=db
        > PUT /v1/connect/intentions/exact?source=web&destination=db {"SourceNS":"default","SourceName":"web","DestinationNS":"default","DestinationName":"db","Action":"allow","Meta":{}}
        = 0"#]],
    );
    assert_exchange(
        &args,
        &[(404, ""), (200, "{}")],
        "",
        expect![[r#"
        > GET /v1/connect/intentions/exact?source=web&destination=db
        > POST /v1/connect/intentions {"SourceNS":"default","SourceName":"web","DestinationNS":"default","DestinationName":"db","Action":"allow","Meta":{}}
        Created: web => db (allow)
        = 0"#]],
    );
}

#[test]
fn create_rejects_contradictions() {
    for (args, expected) in [
        (&["-allow", "-deny", "a", "b"][..], "Only one of -allow or -deny"),
        (&["-deny", "-file", "a.json"], "-allow and -deny cannot be combined with -file"),
        (&["a"], "Error: Must specify two arguments"),
        (&["a/b/c", "d"], "Error: Invalid intention source"),
        (&["-file", "-"], "Error: - is not an intention"),
    ] {
        let output = run_cli(&[&["intention", "create"], args].concat(), &[], "[]");
        assert!(output.code == 1 && output.err.starts_with(expected), "{args:?}: {}", output.err);
    }
}

#[test]
fn check_has_an_exit_code_for_each_result() {
    let args = ["intention", "check", "web", "db"];
    assert_exchange(
        &args,
        &[(200, r#"{"Allowed":true}"#)],
        "",
        expect![[r#"
        > GET /v1/connect/intentions/check?source=web&destination=db
        Allowed
        = 0"#]],
    );
    assert_exchange(
        &args,
        &[(200, r#"{"Allowed":false}"#)],
        "",
        expect![[r#"
        > GET /v1/connect/intentions/check?source=web&destination=db
        Denied
        = 1"#]],
    );
    assert_exchange(
        &args,
        &[(500, "No cluster leader")],
        "",
        expect![[r#"
        > GET /v1/connect/intentions/check?source=web&destination=db
        ! Error checking the connection: Unexpected response code: 500 (No cluster leader)
        = 2"#]],
    );
    assert_eq!(run_cli(&args[..3], &[], "").code, 2);
}

#[test]
fn get_shows_the_fields_that_have_a_value() {
    assert_exchange(
        &["intention", "get", "b42b2822"],
        &[(200, WEB_DB)],
        "",
        expect![[r#"
        > GET /v1/connect/intentions/b42b2822
        Source:       web
        Destination:  db
        Action:       deny
        ID:           b42b2822
        Description:  orders
        Meta[a]:      b
        Meta[c]:      d
        Created At:   Friday, 25-Dec-26 18:27:59 UTC
        = 0"#]],
    );
    assert_exchange(
        &["intention", "get", "*", "api"],
        &[(200, ALL_API)],
        "",
        expect![[r#"
        > GET /v1/connect/intentions/exact?source=%2A&destination=api
        Source:       *
        Destination:  api
        Action:       2 permissions
        = 0"#]],
    );
}

#[test]
fn delete_fails_for_a_missing_intention() {
    let answers = [(200, WEB_DB), (200, "true")];
    assert_exchange(
        &["intention", "delete", "b42b2822"],
        &answers,
        "",
        expect![[r#"
        > GET /v1/connect/intentions/b42b2822
        > DELETE /v1/connect/intentions/exact?source=web&destination=db
        Intention deleted.
        = 0"#]],
    );
    assert_exchange(
        &["intention", "delete", "a", "b"],
        &[(404, "")],
        "",
        expect![[r#"
        > GET /v1/connect/intentions/exact?source=a&destination=b
        ! Error: Intention with source "a" and destination "b" not found.
        = 1"#]],
    );
}

#[test]
fn list_and_match_keep_the_order_of_precedence() {
    let both = format!("[{WEB_DB},{ALL_API}]");
    assert_exchange(
        &["intention", "list"],
        &[(200, &both)],
        "",
        expect![[r#"
        > GET /v1/connect/intentions
        ID        Source  Action         Destination  Precedence
        b42b2822  web     deny           db           9
                  *       2 permissions  api          8
        = 0"#]],
    );
    assert_exchange(
        &["intention", "list"],
        &[(200, "[]")],
        "",
        expect![[r#"
        > GET /v1/connect/intentions
        ! There are no intentions.
        = 2"#]],
    );
    let matches = format!(r#"{{"web":{both}}}"#);
    let args = ["intention", "match", "-source", "web"];
    assert_exchange(
        &args,
        &[(200, &matches)],
        "",
        expect![[r#"
        > GET /v1/connect/intentions/match?by=source&name=web
        web => db (deny)
        * => api (2 permissions)
        = 0"#]],
    );
}
