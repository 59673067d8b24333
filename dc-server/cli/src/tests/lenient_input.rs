//! Tests of files and values that other tools create.

use super::*;

/// Encodes a text like PowerShell: UTF-16 with a byte-order mark.
fn utf16(text: &str) -> Vec<u8> {
    "\u{feff}".encode_utf16().chain(text.encode_utf16()).flat_map(u16::to_le_bytes).collect()
}

#[test]
fn kv_import_ignores_case_unknown_fields_and_missing_values() {
    assert_exchange(
        &["kv", "import", "-"],
        &[(200, "true"), (200, "true"), (200, "true")],
        r#"[{"Key":"a","Value":null,"LockIndex":0,"Flags":7,"CreateIndex":5,"Session":"x"},
            {"key":"b"}, {"KEY":"c","VALUE":"eA=="}]"#,
        expect![[r#"
            > PUT /v1/kv/a?flags=7
            > PUT /v1/kv/b
            > PUT /v1/kv/c x
            Imported: a
            Imported: b
            Imported: c
            = 0"#]],
    );
}

#[test]
fn kv_import_accepts_wrapped_base64_and_a_single_entry() {
    assert_exchange(
        &["kv", "import", "-"],
        &[(200, "true")],
        r#"{"key":"d","flags":0,"value":"dmFs\r\ndWUx\n"}"#,
        expect![[r#"
            > PUT /v1/kv/d value1
            Imported: d
            = 0"#]],
    );
    assert_exchange(
        &["kv", "put", "-base64", "d", "-"],
        &[(200, "true")],
        "dmFs\ndWUx\n",
        expect![[r#"
            > PUT /v1/kv/d value1
            Success! Data written to: d
            = 0"#]],
    );
}

#[test]
fn kv_import_reports_invalid_json() {
    for (input, expected) in [
        ("", "Cannot unmarshal data: EOF while parsing a value"),
        (
            r#"[{"key":7}]"#,
            "Cannot unmarshal data: entry 1: invalid type: integer `7`, expected a string",
        ),
        (r#"[{"flags":7}]"#, "Cannot unmarshal data: entry 1: missing field `key`"),
        (r#"[{"key":"a","value":"?"}]"#, "Error base 64 decoding value for key a: "),
    ] {
        let output = run_cli(&["kv", "import", "-"], &[], input);
        assert_eq!(output.code, 1);
        assert!(output.err.starts_with(expected), "{input}: {}", output.err);
    }
}

#[test]
fn keys_with_a_leading_slash_are_imported_unchanged() {
    let tree =
        r#"[{"key":"/app/a","flags":0,"value":"MQ=="},{"key":"app/a","flags":0,"value":""}]"#;
    assert_exchange(
        &["kv", "import", "-"],
        &[(200, "true"), (200, "true")],
        tree,
        expect![[r#"
            > PUT /v1/kv/%2Fapp/a 1
            > PUT /v1/kv/app/a
            Imported: /app/a
            Imported: app/a
            = 0"#]],
    );
    assert_exchange(
        &["kv", "import", "-prefix=copy/", "-"],
        &[(200, "true"), (200, "true")],
        tree,
        expect![[r#"
            > PUT /v1/kv/copy/app/a 1
            > PUT /v1/kv/copy/app/a
            Imported: copy/app/a
            Imported: copy/app/a
            = 0"#]],
    );
    assert_exchange(
        &["kv", "get", "//app/a"],
        &[(200, PAIR)],
        "",
        expect![[r#"
            > GET /v1/kv/%2Fapp/a
            hello
            = 0"#]],
    );
}

#[test]
fn files_in_utf16_are_read() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("data");
    let name = path.to_str().unwrap();
    std::fs::write(&path, utf16(r#"[{"key":"a","value":"eA=="}]"#)).unwrap();
    assert_exchange(
        &["kv", "import", &format!("@{name}")],
        &[(200, "true")],
        "",
        expect![[r#"
            > PUT /v1/kv/a x
            Imported: a
            = 0"#]],
    );
    std::fs::write(&path, utf16(r#"{"Kind":"proxy-defaults","Name":"global"}"#)).unwrap();
    assert_exchange(
        &["config", "write", name],
        &[(200, "true")],
        "",
        expect![[r#"
            > PUT /v1/config {"Kind":"proxy-defaults","Name":"global"}
            Config entry written: proxy-defaults/global
            = 0"#]],
    );
    std::fs::write(&path, utf16("secret\r\n")).unwrap();
    assert_exchange(
        &["leave", "-token-file", name],
        &[(200, "")],
        "",
        expect![[r#"
            > PUT /v1/agent/leave [secret]
            Graceful leave complete
            = 0"#]],
    );
}

#[test]
fn filters_are_read_from_arguments_files_and_stdin() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("filter");
    std::fs::write(&path, "Name == web\n").unwrap();
    let from_file = format!("-filter=@{}", path.display());
    for filter in ["-filter=Name == web", from_file.as_str(), "-filter=-"] {
        for (args, request) in [
            (&["members", "-wan"][..], "GET /v1/agent/members?filter=Name%20%3D%3D%20web&wan=1"),
            (&["config", "list", "-kind=x"], "GET /v1/config/x?filter=Name%20%3D%3D%20web"),
            (&["catalog", "nodes"], "GET /v1/catalog/nodes?filter=Name%20%3D%3D%20web"),
        ] {
            let (addr, server) = agent(&[(200, "[]")]);
            let args = [args, &[filter]].concat();
            run_cli(&args, &[("CONSUL_HTTP_ADDR", &addr.to_string())], "Name == web");
            assert_eq!(server.join().unwrap(), [request], "{args:?}");
        }
    }
    assert_exchange(
        &["watch", "-type=nodes", "-filter=Node == n1"],
        &[(200, "{}"), (200, "[]")],
        "",
        expect![[r#"
            > GET /v1/agent/self
            > GET /v1/catalog/nodes?filter=Node%20%3D%3D%20n1
            []
            = 0"#]],
    );
    let keys = run_cli(&["watch", "-type=key", "-key=a", "-filter=x"], &[], "");
    assert_eq!(keys.err, "Invalid parameters: [filter]\n");
}
