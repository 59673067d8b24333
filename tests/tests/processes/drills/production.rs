//! Drills against agents that are set up for production: HTTPS with client certificates, and ACLs.

use std::fs;

use serde_json::json;
use tests::harness::{
    cluster::Cluster,
    drill::{SAFETY_LIMITS, check_report, drill_command, wait_for_step},
    signal::send_signal,
    timeouts, until,
};

use crate::dc1;

const MANAGEMENT: &str = "6f1c1f0e-8b0d-4f52-9d4e-1c0a5b7e2d31";
const HTTPS_PORT: u16 = 8501;

/// Returns the policy that the manual gives for the token of a drill.
fn documented_policy() -> String {
    let page =
        fs::read_to_string(concat!(env!("CARGO_MANIFEST_DIR"), "/../docs/failover/drills.md"))
            .unwrap();
    page.split_once("```hcl").unwrap().1.split_once("```").unwrap().0.to_owned()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_drill_uses_https_and_the_documented_policy() {
    let mut cluster = Cluster::plan(&dc1(1, 0));
    let mut tls = cluster.agents[0].config["tls"].clone();
    let files = tls["defaults"].clone();
    tls["https"] = json!({ "verify_incoming": true });
    // The default token only serves the plain HTTP client of this test.
    let tokens =
        json!({ "initial_management": MANAGEMENT, "agent": MANAGEMENT, "default": MANAGEMENT });
    let acl = json!({ "enabled": true, "default_policy": "deny", "tokens": tokens });
    cluster.agents[0]
        .configure(json!({ "tls": tls, "ports": { "https": HTTPS_PORT }, "acl": acl }));
    cluster.launch().await;

    let client = cluster.agents[0].client();
    let token_with = async |name: &str, rules: &str| {
        let policy = json!({ "Name": name, "Rules": rules }).to_string();
        client.put("/v1/acl/policy", policy).await.unwrap().ok().unwrap();
        let token = json!({ "Policies": [{ "Name": name }] }).to_string();
        let token = client.put("/v1/acl/token", token).await.unwrap().text();
        serde_json::from_str::<serde_json::Value>(&token).unwrap()["SecretID"]
            .as_str()
            .unwrap()
            .to_owned()
    };
    let dir = tempfile::tempdir().unwrap();
    let start = |token: &str| {
        let against = format!("-against=https://{}:{HTTPS_PORT}", cluster.agents[0].host);
        let mut command = drill_command(dir.path(), &["run", &against, "-minutes=3"]);
        command.env("CONSUL_HTTP_TOKEN", token);
        command.arg(format!("-ca-file={}", files["ca_file"].as_str().unwrap()));
        command.env("CONSUL_CLIENT_CERT", files["cert_file"].as_str().unwrap());
        command.env("CONSUL_CLIENT_KEY", files["key_file"].as_str().unwrap());
        command.spawn().unwrap()
    };

    let reader =
        token_with("reader", &documented_policy().replace("\"write\" }", "\"read\" }")).await;
    let refused = start(&reader).wait_with_output().unwrap();
    let errors = String::from_utf8_lossy(&refused.stderr);
    assert!(errors.contains(r#"the token lacks key:write on "drill/""#), "{errors}");

    let mut child = start(&token_with("drill", &documented_policy()).await);
    let _progress = wait_for_step(&mut child, "clients write");
    until(
        timeouts::CHANGE,
        "the clients hold a lock and have registered an instance",
        async || {
            let lock = client.get("/v1/kv/drill/lock/local").await.unwrap().text();
            let services = client.get("/v1/catalog/services").await.unwrap().text();
            let shared = client.get("/v1/kv/drill/?keys").await.unwrap().text();
            let is_done = lock.contains("Session")
                && services.contains("drill-visitor")
                && shared.contains("contest");
            is_done.then_some(()).ok_or(lock + &services + &shared)
        },
    )
    .await;
    send_signal(&child, "INT");
    check_report(child, &SAFETY_LIMITS[..6]);
}
