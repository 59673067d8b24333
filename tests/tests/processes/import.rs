//! `import -follow`, with another Causeway in the place of Consul.

use std::process::Stdio;

use tests::harness::{
    binary,
    cluster::{Cluster, DatacenterSpec},
    timeouts, until,
};
use tokio::process::Command;

const SINGLE: [DatacenterSpec; 1] = [DatacenterSpec { dc: "dc1", servers: 1, clients: 0 }];

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn keys_are_still_copied_after_a_session_has_changed_their_index() {
    let (from, to) = tokio::join!(Cluster::start(&SINGLE), Cluster::start(&SINGLE));
    let (source, target) = (from.agents[0].client(), to.agents[0].client());
    source.kv_put("lock", "first").await.unwrap();
    let _import = Command::new(binary())
        .args(["import", "-follow", "-state=journal"])
        .arg(format!("-from={}", from.agents[0].http_addr()))
        .arg(format!("-http-addr={}", to.agents[0].http_addr()))
        .current_dir(to.dir())
        .stdout(Stdio::null())
        .kill_on_drop(true)
        .spawn()
        .unwrap();
    let is_copied = async |expected: &str| {
        until(timeouts::ANSWER, expected, async || {
            let found = target.get("/v1/kv/lock?raw").await.unwrap().text();
            if found == expected { Ok(()) } else { Err(found) }
        })
        .await;
    };
    is_copied("first").await;

    let session = target.put("/v1/session/create", r#"{"NodeChecks":[]}"#).await.unwrap();
    let session: serde_json::Value = serde_json::from_str(&session.text()).unwrap();
    let locked = format!("lock?acquire={}", session["ID"].as_str().unwrap());
    assert!(target.kv_put(&locked, "first").await.unwrap());
    source.kv_put("lock", "second").await.unwrap();
    is_copied("second").await;
}
