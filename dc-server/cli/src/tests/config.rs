//! Tests of `config write|read|list|delete`.

use super::*;

const HCL: &str = r#"
    Kind = "service-resolver"
    Name = "web"
    Failover = { "*" = { Datacenters = ["dc2"], MinHealthy = "50%" } }
"#;

#[test]
fn config_write_accepts_hcl() {
    let dir = tempfile::tempdir().unwrap();
    let file = dir.path().join("web.hcl");
    std::fs::write(&file, HCL).unwrap();
    assert_exchange(
        &["config", "write", "-cas", "-modify-index=7", file.to_str().unwrap()],
        &[(200, "true"), (200, r#"["dc1","dc3"]"#)],
        "",
        expect![[r#"
            > PUT /v1/config?cas=7 {"Kind":"service-resolver","Name":"web","Failover":{"*":{"Datacenters":["dc2"],"MinHealthy":"50%"}}}
            > GET /v1/catalog/datacenters
            Config entry written: service-resolver/web
            ! Warning: there is no datacenter dc2, so no lookup can go there. The federation has dc1, dc3
            = 0"#]],
    );
}

#[test]
fn config_write_reads_json_from_stdin() {
    assert_exchange(
        &["config", "write", "-"],
        &[(200, "true")],
        r#"{"kind":"proxy-defaults","name":"global"}"#,
        expect![[r#"
            > PUT /v1/config {"kind":"proxy-defaults","name":"global"}
            Config entry written: proxy-defaults/global
            = 0"#]],
    );
}

#[test]
fn config_write_reports_rejected_entries() {
    assert_exchange(
        &["config", "write", "-"],
        &[(400, "service-resolver/web: Redirect: it is empty")],
        r#"Kind = "service-resolver" Name = "web" Redirect {}"#,
        expect![[r#"
            > PUT /v1/config {"Kind":"service-resolver","Name":"web","Redirect":{}}
            ! Error writing config entry service-resolver/web: Unexpected response code: 400 (service-resolver/web: Redirect: it is empty)
            = 1"#]],
    );
    assert_exchange(
        &["config", "write", "-cas", "-modify-index=7", "-"],
        &[(200, "false")],
        HCL,
        expect![[r#"
            > PUT /v1/config?cas=7 {"Kind":"service-resolver","Name":"web","Failover":{"*":{"Datacenters":["dc2"],"MinHealthy":"50%"}}}
            ! Error! Config entry service-resolver/web was not written: it has changed since -modify-index
            = 1"#]],
    );
}

#[test]
fn config_read_prints_json() {
    assert_exchange(
        &["config", "read", "-kind=service-resolver", "-name", "web", "-datacenter=dc2"],
        &[(200, r#"{"Kind":"service-resolver","Name":"web","CreateIndex":5,"ModifyIndex":7}"#)],
        "",
        expect![[r#"
            > GET /v1/config/service-resolver/web?dc=dc2
            {
                "Kind": "service-resolver",
                "Name": "web",
                "CreateIndex": 5,
                "ModifyIndex": 7
            }
            = 0"#]],
    );
    assert_exchange(
        &["config", "read", "-kind=service-resolver", "-name=no"],
        &[(404, r#"Config entry not found for "service-resolver" / "no""#)],
        "",
        expect![[r#"
            > GET /v1/config/service-resolver/no
            ! Error reading config entry service-resolver/no: Unexpected response code: 404 (Config entry not found for "service-resolver" / "no")
            = 1"#]],
    );
}

#[test]
fn config_list_prints_names() {
    assert_exchange(
        &["config", "list", "-kind=service-resolver"],
        &[(
            200,
            r#"[{"Kind":"service-resolver","Name":"a"},{"Kind":"service-resolver","Name":"web"}]"#,
        )],
        "",
        expect![[r#"
            > GET /v1/config/service-resolver
            a
            web
            = 0"#]],
    );
}

#[test]
fn config_delete_accepts_a_name_or_a_file() {
    assert_exchange(
        &["config", "delete", "-kind=service-resolver", "-name=web"],
        &[(200, "{}")],
        "",
        expect![[r#"
            > DELETE /v1/config/service-resolver/web
            Config entry deleted: service-resolver/web
            = 0"#]],
    );
    let dir = tempfile::tempdir().unwrap();
    let file = dir.path().join("web.hcl");
    std::fs::write(&file, HCL).unwrap();
    assert_exchange(
        &["config", "delete", "-cas", "-modify-index=3", "-filename", file.to_str().unwrap()],
        &[(200, "false")],
        "",
        expect![[r#"
            > DELETE /v1/config/service-resolver/web?cas=3
            ! Error! Config entry service-resolver/web was not deleted: it has changed since -modify-index
            = 1"#]],
    );
}

#[test]
fn invalid_arguments_are_rejected_before_any_request() {
    for (args, input, expected) in [
        (&["config", "write"][..], "", "Missing FILE argument"),
        (&["config", "write", "/nowhere/x.hcl"], "", "Failed to load /nowhere/x.hcl: "),
        (&["config", "write", "-"], "Kind = ", "stdin:1:"),
        (&["config", "write", "-"], "[1]", "stdin:1:1: "),
        (&["config", "write", "-cas", "-"], HCL, "Must specify -modify-index with -cas!"),
        (
            &["config", "write", "-modify-index=3", "-"],
            HCL,
            "Cannot specify -modify-index without -cas!",
        ),
        (&["config", "read", "-kind=x"], "", "Must specify the -name parameter"),
        (&["config", "list"], "", "Must specify the -kind parameter"),
        (&["config", "delete", "-name=x"], "", "Must specify the -kind parameter"),
        (&["config", "delete", "-name=x", "-filename=f"], "", "-filename cannot be combined"),
    ] {
        let output = run_cli(args, &[], input);
        assert_eq!(output.code, 1, "{args:?}");
        assert!(output.err.contains(expected), "{args:?}: {}", output.err);
    }
}
