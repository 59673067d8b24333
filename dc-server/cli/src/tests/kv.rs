//! The `kv` commands.

use super::*;

#[test]
fn kv_get_writes_the_value() {
    assert_exchange(
        &["kv", "get", "a/b"],
        &[(200, PAIR)],
        "",
        expect![[r#"
        > GET /v1/kv/a/b
        hello
        = 0"#]],
    );
    assert_exchange(
        &["kv", "get", "-base64", "/a/b"],
        &[(200, PAIR)],
        "",
        expect![[r#"
        > GET /v1/kv/a/b
        aGVsbG8=
        = 0"#]],
    );
}

#[test]
fn kv_get_shows_details() {
    assert_exchange(
        &["kv", "get", "-recurse", "-detailed"],
        &[(200, TWO)],
        "",
        expect![[r#"
        > GET /v1/kv/?recurse
        CreateIndex      1
        Flags            0
        Key              a
        LockIndex        0
        ModifyIndex      2
        Session          -
        Value

        CreateIndex      3
        Flags            0
        Key              b
        LockIndex        1
        ModifyIndex      4
        Session          s
        Value            x
        = 0"#]],
    );
}

#[test]
fn kv_get_reads_a_prefix_recursively() {
    assert_exchange(
        &["kv", "get", "-recurse", "-stale", "-datacenter=dc2", "x y"],
        &[(200, TWO)],
        "",
        expect![[r#"
        > GET /v1/kv/x%20y?dc=dc2&stale&recurse
        a:
        b:x
        = 0"#]],
    );
    assert_exchange(
        &["kv", "get", "-recurse", "none"],
        &[(404, "")],
        "",
        expect![[r#"
        > GET /v1/kv/none?recurse
        = 0"#]],
    );
    assert_exchange(
        &["kv", "get", "-keys"],
        &[(200, r#"["a/","b"]"#)],
        "",
        expect![[r#"
        > GET /v1/kv/?keys&separator=%2F
        a/
        b
        = 0"#]],
    );
}

#[test]
fn kv_get_reports_errors() {
    assert_exchange(
        &["kv", "get", "none"],
        &[(404, "")],
        "",
        expect![[r#"
        > GET /v1/kv/none
        ! Error! No key exists at: none
        = 1"#]],
    );
    assert_exchange(
        &["kv", "get", "-datacenter", "dc9", "a"],
        &[(500, "No path to datacenter\n")],
        "",
        expect![[r#"
        > GET /v1/kv/a?dc=dc9
        ! Error querying Consul agent: Unexpected response code: 500 (No path to datacenter)
        = 1"#]],
    );
    assert_output(
        &["kv", "get"],
        expect![[r#"
        ! Error! Missing KEY argument
        = 1"#]],
    );
    assert_output(
        &["kv", "get", "a", "b"],
        expect![[r#"
        ! Too many arguments (expected 1, got 2): unexpected "b"; a value with spaces needs quotes
        = 1"#]],
    );
}

#[test]
fn kv_get_prints_json() {
    assert_exchange(
        &["kv", "get", "-format=json", "a/b"],
        &[(
            200,
            r#"[{"LockIndex":0,"Key":"a","Flags":0,"Value":null,"CreateIndex":1,"ModifyIndex":1}]"#,
        )],
        "",
        expect![[r#"
        > GET /v1/kv/a/b
        [
          {
            "LockIndex": 0,
            "Key": "a",
            "Flags": 0,
            "Value": null,
            "CreateIndex": 1,
            "ModifyIndex": 1
          }
        ]
        = 0"#]],
    );
}

#[test]
fn kv_put_reads_data_from_argument_and_stdin() {
    assert_exchange(
        &["kv", "put", "-token=t", "-flags=7", "a/b", "5"],
        &[(200, "true")],
        "",
        expect![[r#"
        > PUT /v1/kv/a/b?flags=7 [t] 5
        Success! Data written to: a/b
        = 0"#]],
    );
    assert_exchange(
        &["kv", "put", "a", "-"],
        &[(200, "true\n")],
        "stdin",
        expect![[r#"
        > PUT /v1/kv/a stdin
        Success! Data written to: a
        = 0"#]],
    );
    assert_exchange(
        &["kv", "put", "-base64", "a", "aGVsbG8="],
        &[(200, "true")],
        "",
        expect![[r#"
        > PUT /v1/kv/a hello
        Success! Data written to: a
        = 0"#]],
    );
    assert_exchange(
        &["kv", "put", "a"],
        &[(200, "true")],
        "",
        expect![[r#"
        > PUT /v1/kv/a
        Success! Data written to: a
        = 0"#]],
    );
}

#[test]
fn kv_put_reports_failed_writes() {
    assert_exchange(
        &["kv", "put", "-cas", "-modify-index=3", "a", "z"],
        &[(200, "false")],
        "",
        expect![[r#"
        > PUT /v1/kv/a?cas=3 z
        ! Error! Did not write to a: CAS failed
        = 1"#]],
    );
    assert_exchange(
        &["kv", "put", "", "z"],
        &[(400, "Missing key name")],
        "",
        expect![[r#"
        > PUT /v1/kv/ z
        ! Error! Failed writing data: Unexpected response code: 400 (Missing key name)
        = 1"#]],
    );
    for (args, error) in [
        (vec!["kv", "put"], "Error! Missing KEY argument"),
        (
            vec!["kv", "put", "/a", "b"],
            "Error! Failed writing data: Invalid key. Key must not begin with a '/': /a",
        ),
        (vec!["kv", "put", "-cas", "a"], "Must specify -modify-index with -cas!"),
        (
            vec!["kv", "put", "-acquire", "a"],
            "Error! Missing -session (required with -acquire and -release)",
        ),
        (vec!["kv", "put", "-flags=-1", "a"], "invalid value \"-1\" for flag -flags: parse error"),
        (
            vec!["kv", "put", "a", "@/nowhere"],
            "Error! Failed to read file: open /nowhere: no such file or directory",
        ),
    ] {
        let output = run_cli(&args, &[], "");
        assert_eq!((output.code, output.err.trim_end()), (1, error));
    }
}

#[test]
fn kv_delete_removes_keys_and_trees() {
    assert_exchange(
        &["kv", "delete", "/a"],
        &[(200, "true")],
        "",
        expect![[r#"
        > DELETE /v1/kv/a
        Success! Deleted key: a
        = 0"#]],
    );
    assert_exchange(
        &["kv", "delete", "-recurse"],
        &[(200, "true")],
        "",
        expect![[r#"
        > DELETE /v1/kv/?recurse
        Success! Deleted keys with prefix: 
        = 0"#]],
    );
    assert_exchange(
        &["kv", "delete", "-cas", "-modify-index", "1", "a"],
        &[(200, "false")],
        "",
        expect![[r#"
        > DELETE /v1/kv/a?cas=1
        ! Error! Did not delete key a: CAS failed
        = 1"#]],
    );
}

#[test]
fn kv_export_can_be_imported() {
    assert_exchange(
        &["kv", "export", "a"],
        &[(200, TWO)],
        "",
        expect![[r#"
        > GET /v1/kv/a?recurse
        [
        	{
        		"key": "a",
        		"flags": 0,
        		"value": ""
        	},
        	{
        		"key": "b",
        		"flags": 0,
        		"value": "eA=="
        	}
        ]
        = 0"#]],
    );
    assert_exchange(
        &["kv", "export", "none"],
        &[(404, "")],
        "",
        expect![[r#"
        > GET /v1/kv/none?recurse
        []
        = 0"#]],
    );
    let tree = r#"[{"key":"a","flags":0,"value":""},{"key":"b c","flags":5,"value":"eA=="}]"#;
    assert_exchange(
        &["kv", "import", "-"],
        &[(200, "true"), (200, "true")],
        tree,
        expect![[r#"
        > PUT /v1/kv/a
        > PUT /v1/kv/b%20c?flags=5 x
        Imported: a
        Imported: b c
        = 0"#]],
    );
}
