//! `import`, with another Causeway in the place of Consul. `make migration-test` uses the real one.

use std::process::Stdio;

use hyper::Method;
use serde_json::{Value, json};
use tests::harness::{
    binary,
    client::Client,
    cluster::{Cluster, DatacenterSpec},
    timeouts, until,
};
use tokio::process::Command;

const SINGLE: [DatacenterSpec; 1] = [DatacenterSpec { dc: "dc1", servers: 1, clients: 0 }];

fn import(from: &Cluster, to: &Cluster, flags: &[&str]) -> Command {
    let mut command = Command::new(binary());
    command.arg("import").args(flags).kill_on_drop(true);
    command.arg(format!("-from={}", from.agents[0].http_addr()));
    command.arg(format!("-http-addr={}", to.agents[0].http_addr()));
    command
}

/// Runs an import, and checks its exit code and some of its lines.
async fn assert_import(mut command: Command, code: i32, lines: &[&str]) {
    let output = command.output().await.unwrap();
    let text = String::from_utf8([output.stdout, output.stderr].concat()).unwrap();
    assert_eq!(output.status.code(), Some(code), "{text}");
    for line in lines {
        assert!(text.lines().any(|it| it.trim().starts_with(line)), "{line}:\n{text}");
    }
}

async fn session(client: &Client) -> String {
    let created = client.put("/v1/session/create", r#"{"LockDelay":"0s"}"#).await.unwrap();
    serde_json::from_str::<Value>(&created.text()).unwrap()["ID"].as_str().unwrap().to_owned()
}

async fn value(client: &Client, key: &str) -> String {
    client.get(&format!("/v1/kv/{key}?raw")).await.unwrap().text()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn everything_follows_the_source_except_what_users_have_written() {
    let (from, to) = tokio::join!(Cluster::start(&SINGLE), Cluster::start(&SINGLE));
    let source = from.agents[0].client();
    let target = to.agents[0].client();
    for key in ["changed", "deleted", "theirs"] {
        source.kv_put(key, "first").await.unwrap();
    }
    let node = json!({ "Node": "rds", "Address": "10.9.9.9", "Service": { "Service": "db" } });
    source.put("/v1/catalog/register", node.to_string()).await.unwrap().ok().unwrap();
    let written_session = format!("write session {}", session(&source).await);
    let copied = "All changes are copied";
    assert_import(import(&from, &to, &[]), 0, &["write key changed", &written_session, copied])
        .await;

    source.kv_put("changed", "second").await.unwrap();
    source.send_with(Method::DELETE, "/v1/kv/deleted", &[], "").await.unwrap();
    source.put("/v1/catalog/deregister", r#"{"Node":"rds"}"#).await.unwrap().ok().unwrap();
    for key in ["theirs", "own"] {
        target.kv_put(key, "own").await.unwrap();
    }
    let kept = "key theirs: different in Causeway";
    let lines = [
        "write key changed",
        "delete key deleted",
        "delete catalog service rds/db",
        kept,
        "key own",
    ];
    for flags in [&["-verify"][..], &["-dry-run"], &[]] {
        assert_import(import(&from, &to, flags), 2, &lines).await;
    }
    assert_eq!(
        [value(&target, "changed").await, value(&target, "theirs").await],
        ["second", "own"]
    );
    assert_import(import(&from, &to, &["-overwrite"]), 0, &["write key theirs", copied]).await;
    assert_import(import(&from, &to, &["-verify"]), 0, &["key own", "Causeway has all"]).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn locks_are_copied_until_their_sessions_end() {
    let (from, to) = tokio::join!(Cluster::start(&SINGLE), Cluster::start(&SINGLE));
    let source = from.agents[0].client();
    let target = to.agents[0].client();
    let holder = session(&source).await;
    assert!(source.kv_put(&format!("lock?acquire={holder}"), "first").await.unwrap());
    let _import = import(&from, &to, &["-follow"]).stdout(Stdio::null()).spawn().unwrap();
    let has_field = async |field: &str, expected: Value| {
        until(timeouts::ANSWER, field, async || {
            let found = target.json("/v1/kv/lock").await.map_err(|error| error.to_string())?;
            if found[0][field] == expected { Ok(()) } else { Err(found.to_string()) }
        })
        .await;
    };
    has_field("Session", holder.clone().into()).await;
    let acquire = format!("lock?acquire={}", session(&target).await);
    assert!(!target.kv_put(&acquire, "own").await.unwrap());

    source.put(&format!("/v1/session/destroy/{holder}"), "").await.unwrap().ok().unwrap();
    has_field("Session", Value::Null).await;
    source.kv_put("lock", "second").await.unwrap();
    has_field("Value", "c2Vjb25k".into()).await;
    assert!(target.kv_put(&acquire, "own").await.unwrap());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn exchanged_names_and_replaced_secrets_are_copied() {
    let [root, accessor, old, new] = [(); 4].map(|()| uuid::Uuid::new_v4().to_string());
    let mut clusters = [Cluster::plan(&SINGLE), Cluster::plan(&SINGLE)];
    for cluster in &mut clusters {
        let tokens = json!({ "initial_management": root, "default": root });
        cluster.agents[0].configure(json!({ "acl": { "enabled": true, "tokens": tokens } }));
        cluster.launch().await;
    }
    let [from, to] = &clusters;
    let source = from.agents[0].client();
    let put = async |path: &str, body: Value| {
        let answer = source.put(&format!("/v1/acl/{path}"), body.to_string()).await.unwrap();
        answer.ok().unwrap();
        serde_json::from_slice::<Value>(&answer.body).unwrap()
    };
    let a = put("policy", json!({ "Name": "a" })).await;
    let b = put("policy", json!({ "Name": "b" })).await;
    put("token", json!({ "AccessorID": accessor, "SecretID": old })).await;
    assert_import(import(from, to, &[]), 0, &["write policy a"]).await;

    for (policy, name) in [(&a, "c"), (&b, "a"), (&a, "b")] {
        put(&format!("policy/{}", policy["ID"].as_str().unwrap()), json!({ "Name": name })).await;
    }
    let token = format!("/v1/acl/token/{accessor}");
    source.send_with(Method::DELETE, &token, &[], "").await.unwrap().ok().unwrap();
    put("token", json!({ "AccessorID": accessor, "SecretID": new })).await;
    assert_import(import(from, to, &[]), 0, &["All changes are copied"]).await;
    let target = to.agents[0].client();
    assert_eq!(target.json("/v1/acl/policy/name/a").await.unwrap()["ID"], b["ID"]);
    assert_eq!(target.json(&token).await.unwrap()["SecretID"], new);

    // The same secret with another accessor is another token.
    let other = put("token", json!({})).await;
    assert_import(import(from, to, &[]), 0, &["All changes are copied"]).await;
    let path = |token: &Value| format!("/v1/acl/token/{}", token["AccessorID"].as_str().unwrap());
    source.send_with(Method::DELETE, &path(&other), &[], "").await.unwrap().ok().unwrap();
    let again = put("token", json!({ "SecretID": other["SecretID"] })).await;
    assert_import(import(from, to, &[]), 0, &["All changes are copied"]).await;
    assert_eq!(target.json(&path(&again)).await.unwrap()["SecretID"], other["SecretID"]);

    // A change in Causeway must not hide that Consul has revoked the token.
    target
        .put(&token, json!({ "Description": "changed" }).to_string())
        .await
        .unwrap()
        .ok()
        .unwrap();
    source.send_with(Method::DELETE, &token, &[], "").await.unwrap().ok().unwrap();
    let kept = format!("token {accessor}: deleted in Consul, but changed in Causeway");
    assert_import(import(from, to, &[]), 2, &[&kept]).await;
    assert_import(import(from, to, &["-overwrite"]), 0, &["delete token"]).await;
    assert!(target.json(&token).await.is_err());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_key_that_its_session_has_deleted_keeps_the_lock_delay() {
    let mut clusters = [Cluster::plan(&SINGLE), Cluster::plan(&SINGLE)];
    for cluster in &mut clusters {
        cluster.launch().await;
    }
    let [from, to] = &clusters;
    let [source, target] = [from, to].map(|it| it.agents[0].client());
    let acquire = async |client: &Client| {
        let definition = json!({ "Behavior": "delete", "LockDelay": "60s", "TTL": "1h" });
        let created = client.put("/v1/session/create", definition.to_string()).await.unwrap();
        let created: Value = serde_json::from_slice(&created.body).unwrap();
        let id = created["ID"].as_str().unwrap().to_owned();
        (client.kv_put(&format!("lock?acquire={id}"), "held").await.unwrap(), id)
    };
    let (_, session) = acquire(&source).await;
    assert_import(import(from, to, &[]), 0, &["write key lock"]).await;
    source.put(&format!("/v1/session/destroy/{session}"), "").await.unwrap().ok().unwrap();
    assert_import(import(from, to, &[]), 0, &["delete key lock"]).await;
    assert!(!acquire(&target).await.0);
}
