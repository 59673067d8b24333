//! A federation with a shared secret: a new secret, and the move to a CA.
//!
//! The tests of `transport` cover the time that connections need before an old secret is removed.

use std::{fs, time::Duration};

use serde_json::{Value, json};
use tests::harness::cluster::{Cluster, DatacenterSpec};
use topology::NodeRole;

/// Reloads one agent after the other with the `tls` block for its index.
async fn apply(cluster: &mut Cluster, tls: impl Fn(usize) -> Value) {
    for (index, agent) in cluster.agents.iter_mut().enumerate() {
        agent.configure(json!({ "tls": tls(index) }));
        agent.write_config();
        agent.client().put("/v1/agent/reload", "").await.unwrap().ok().unwrap();
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn secret_is_changed_and_replaced_by_a_ca_while_agents_run() {
    let mut cluster =
        Cluster::plan(&[("dc1", 1), ("dc2", 0)].map(|(dc, clients)| DatacenterSpec {
            dc,
            servers: 1,
            clients,
        }));
    let [old, new] = [(); 2].map(|()| cluster.agents[0].run(&["keygen"]).1);
    let files: Vec<_> =
        cluster.agents.iter().map(|it| it.config["tls"]["defaults"].clone()).collect();
    let ca = cluster.ca_file();
    let secret_file = cluster.dir().join("secret");
    fs::write(&secret_file, &old).unwrap();
    for agent in &mut cluster.agents {
        agent.configure(json!({ "tls": { "shared_secret_file": secret_file } }));
    }
    cluster.launch().await;
    let client = cluster.agents[1].client();
    let requests = async {
        while client.kv_put("a?dc=dc2", "b").await.unwrap() {
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    };
    let changes = async {
        fs::write(&secret_file, format!("{old}{new}")).unwrap();
        for agent in &cluster.agents {
            agent.wait_for_log("authorities=2").await;
        }
        let both = format!("{new},{old}");
        apply(&mut cluster, |_| json!({ "shared_secret": both, "defaults": { "ca_file": ca } }))
            .await;
        apply(&mut cluster, |index| json!({ "shared_secret": both, "defaults": files[index] }))
            .await;
        cluster.ready().await;
    };
    tokio::select! {
        () = requests => panic!("a write was not applied"),
        () = changes => {}
    }
    apply(&mut cluster, |index| json!({ "defaults": files[index] })).await;
    let with_certificate = cluster.add("dc1", NodeRole::Client);
    cluster.run(with_certificate).await;
    cluster.ready().await;
    let with_secret = cluster.add("dc1", NodeRole::Client);
    cluster.agents[with_secret]
        .configure(json!({ "tls": { "shared_secret": new, "defaults": { "ca_file": ca } } }));
    cluster.spawn(with_secret);
    cluster.agents[with_secret].wait_for_log("cannot join the LAN pool through this server").await;
    for log in cluster.agents.iter().map(|agent| agent.full_log()) {
        assert!(!log.contains(old.trim()) && !log.contains(new.trim()));
    }
}
