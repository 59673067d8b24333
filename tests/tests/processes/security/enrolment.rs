//! Client agents that get their certificate from the servers (`auto_encrypt`).

use std::{fs, path::Path};

use serde_json::json;
use tests::harness::{agent::AgentProcess, cluster::Cluster, timeouts, until};
use topology::NodeRole;

use crate::{
    acl::{self, MANAGEMENT, create_policy, create_token},
    dc1,
};

const SERVER: usize = 0;
const CLIENT: usize = 1;

/// Replaces the certificate of an agent by that of the CA.
fn enrol(agent: &mut AgentProcess, ca_file: &Path) {
    agent.configure(json!({
        "tls": { "defaults": { "ca_file": ca_file } },
        "auto_encrypt": { "tls": true },
    }));
}

/// Waits until the client agent gets an answer from the server.
async fn wait_for_server(cluster: &Cluster) {
    let path = format!("/v1/kv/none?consistent&token={MANAGEMENT}");
    until(timeouts::CHANGE, "the agent reaches the server", async || {
        let response = cluster.agents[CLIENT].client().get(&path).await;
        let response = response.map_err(|error| format!("{error:#}"))?;
        if response.status == 404 { Ok(()) } else { Err(response.text()) }
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn client_agents_get_certificates_with_their_tokens() {
    let mut cluster = Cluster::plan(&dc1(1, 1));
    let ca_file = cluster.ca_file();
    let ca_key_file = cluster.dir().join("ca-key.pem");
    cluster.authority().write(&cluster.dir().join("ca-copy.pem"), &ca_key_file).unwrap();
    let server = &mut cluster.agents[SERVER];
    server.config["tls"]["defaults"]["ca_key_file"] = json!(ca_key_file);
    server.configure(json!({ "auto_encrypt": { "allow_tls": true } }));
    enrol(&mut cluster.agents[CLIENT], &ca_file);
    acl::launch(&mut cluster).await;
    wait_for_server(&cluster).await;

    // The certificate is stored, so the agent also starts without servers.
    let file = cluster.agents[CLIENT].data_dir().join("agent-certificate.pem");
    let certificate = fs::read(&file).unwrap();
    cluster.agents[SERVER].kill();
    cluster.agents[CLIENT].kill();
    cluster.run(CLIENT).await;
    cluster.run(SERVER).await;
    wait_for_server(&cluster).await;
    assert_eq!(fs::read(&file).unwrap(), certificate);

    // The token of one node does not permit to act as another one.
    let rules = json!({ "node": { "dc1-c1": { "policy": "write" } } });
    let server = cluster.agents[SERVER].client();
    create_policy(&server, "dc1-c1", &rules).await;
    let token = create_token(&server, "dc1-c1", false).await;
    let other = cluster.add("dc1", NodeRole::Client);
    enrol(&mut cluster.agents[other], &ca_file);
    let acl = json!({ "enabled": true, "tokens": { "agent": token.secret } });
    cluster.agents[other].configure(json!({ "acl": acl }));
    cluster.spawn(other);
    let reason = format!(
        "token with AccessorID '{}' lacks permission 'node:write' on \"dc1-c2\"",
        token.accessor
    );
    until(timeouts::CHANGE, "the agent is refused", async || {
        let log = cluster.agents[other].full_log().replace('\\', "");
        if log.contains(&reason) { Ok(()) } else { Err(log) }
    })
    .await;
    assert!(!cluster.agents[other].data_dir().join("agent-certificate.pem").exists());
}
