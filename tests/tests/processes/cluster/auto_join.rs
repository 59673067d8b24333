//! Agents that get all addresses from a program. `tests/aws/against_moto.py` does the same with AWS.

use std::fs;

use serde_json::json;
use tests::harness::cluster::{Cluster, DatacenterSpec};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn both_pools_form_when_the_program_has_addresses() {
    let mut cluster = Cluster::plan(&[
        DatacenterSpec { dc: "dc1", servers: 1, clients: 2 },
        DatacenterSpec { dc: "dc2", servers: 1, clients: 0 },
    ]);
    let [file, ca, ca_key, marker] =
        ["servers", "copy.pem", "key.pem", "marker"].map(|it| cluster.dir().join(it));
    cluster.authority().write(&ca, &ca_key).unwrap();
    let source = [format!("exec=cat {}", file.display())];
    let [server, without_key, without_certificate, remote] = &mut cluster.agents[..] else {
        panic!()
    };
    server.config["tls"]["defaults"]["ca_key_file"] = json!(ca_key);
    server.configure(json!({ "retry_join": source, "auto_encrypt": { "allow_tls": true } }));
    without_key.configure(json!({ "retry_join": source, "encrypt": "" }));
    without_certificate.configure(json!({
        "retry_join": source, "auto_encrypt": { "tls": true }, "tls": { "defaults": { "ca_file": ca } },
    }));
    remote.configure(json!({ "retry_join_wan": source }));
    server.start().await;
    without_key.start().await;
    remote.start().await;
    fs::write(file, server.host.to_string()).unwrap();
    without_certificate.start().await;
    cluster.ready().await;

    // The invalid port keeps the text from being resolved as a name.
    let request = format!("exec=touch {} {0}:x", marker.display());
    let (code, ..) = cluster.agents[0].run(&["join", &request]);
    assert!(code == Some(1) && !marker.exists(), "requests run no programs");
}
