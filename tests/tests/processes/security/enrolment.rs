//! Client agents that get their certificate from the servers (`auto_encrypt` and `auto_config`).

use std::{fs, path::Path};

use certs::{ca::CertificateSubject, identity::Identity, store::WallClock};
use serde_json::{Value, json};
use server::acl::login::test_issuer::TestKey;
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
    let mut cluster = plan_issuing(json!({ "auto_encrypt": { "allow_tls": true } }));
    let ca_file = cluster.ca_file();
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

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_agent_with_an_expired_certificate_starts_from_its_cache_and_renews_later() {
    let mut cluster = plan_issuing(json!({ "auto_encrypt": { "allow_tls": true } }));
    let ca_file = cluster.ca_file();
    enrol(&mut cluster.agents[CLIENT], &ca_file);
    cluster.launch().await;
    let lookup = "/v1/health/service/consul?stale";
    cluster.agents[CLIENT].client().get(lookup).await.unwrap().ok().unwrap();
    cluster.agents[SERVER].kill();
    cluster.agents[CLIENT].signal("TERM");
    cluster.agents[CLIENT].wait_for_exit(timeouts::ANSWER).await;

    let name = Some("dc1-c1".parse().unwrap());
    let subject =
        CertificateSubject::new(Identity::new("dc1".parse().unwrap(), NodeRole::Client, name));
    let long_ago = WallClock::System.now() - time::Duration::days(31);
    let expired = cluster.authority().issue(&subject, long_ago, 30).unwrap();
    let file = cluster.agents[CLIENT].data_dir().join("agent-certificate.pem");
    fs::write(file, expired.key_pem + &expired.certificate_pem).unwrap();

    cluster.run(CLIENT).await;
    let cached = cluster.agents[CLIENT].client().get(lookup).await.unwrap();
    assert!(cached.text().contains("dc1-s1"), "{}", cached.text());
    cluster.run(SERVER).await;
    wait_for_server(&cluster).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn auto_config_enrols_again_after_a_rebuild_and_keeps_that_token_in_a_restore() {
    let key = TestKey::ec();
    let method = json!({ "jwt_validation_pub_keys": [key.pem()], "jwt_supported_algs": ["ES256"] });
    let tokens = json!({ "initial_management": MANAGEMENT, "default": MANAGEMENT });
    let mut cluster = plan_issuing(json!({
        "auto_config": { "authorization": { "enabled": true, "static": method } },
        "acl": { "enabled": true, "default_policy": "deny", "tokens": tokens },
    }));
    let now = WallClock::System.now().unix_timestamp();
    let jwt = key.sign("", &json!({ "sub": "dc1-c1", "iat": now, "exp": now + 3600 }));
    let servers = [cluster.agents[SERVER].http_addr().ip().to_string()];
    let settings = json!({
        "tls": { "defaults": { "ca_file": cluster.ca_file() } },
        "auto_config": { "enabled": true, "intro_token": jwt, "server_addresses": servers },
    });
    cluster.agents[CLIENT].configure(settings);
    cluster.run(SERVER).await;
    cluster.run(CLIENT).await;
    wait_for_sync(&cluster, "before").await;
    let issuer = cluster.agents[CLIENT].data_dir().join("auto-config-cluster.json");
    until(timeouts::CHANGE, "the agent has saved its cluster", async || {
        fs::read(&issuer).map_err(|error| error.to_string())
    })
    .await;
    let backup = cluster.dir().join("dc1.snap").display().to_string();
    assert_eq!(cluster.agents[SERVER].run(&["snapshot", "save", &backup]).0, Some(0));

    cluster.agents[SERVER].kill();
    fs::remove_dir_all(cluster.agents[SERVER].data_dir()).unwrap();
    cluster.run(SERVER).await;
    wait_for_sync(&cluster, "rebuilt").await;

    assert_eq!(cluster.agents[SERVER].run(&["snapshot", "restore", &backup]).0, Some(0));
    wait_for_sync(&cluster, "restored").await;
}

/// Plans a server that issues certificates, with further settings, and a client agent.
fn plan_issuing(settings: Value) -> Cluster {
    let mut cluster = Cluster::plan(&dc1(1, 1));
    let ca_key_file = cluster.dir().join("ca-key.pem");
    cluster.authority().write(&cluster.dir().join("ca-copy.pem"), &ca_key_file).unwrap();
    let server = &mut cluster.agents[SERVER];
    server.config["tls"]["defaults"]["ca_key_file"] = json!(ca_key_file);
    server.configure(settings);
    cluster
}

/// Changes the metadata of the client agent, and waits until it has written that with its own token.
async fn wait_for_sync(cluster: &Cluster, value: &str) {
    let agent = &cluster.agents[CLIENT];
    let mut config = agent.config.clone();
    config["node_meta"] = json!({ "step": value });
    fs::write(agent.write_config(), config.to_string()).unwrap();
    agent.signal("HUP");
    until(timeouts::RECOVERY, value, async || {
        let response = cluster.agents[SERVER].client().get("/v1/catalog/node/dc1-c1").await;
        let text = response.map_err(|error| format!("{error:#}"))?.text();
        if text.contains(&format!(r#""step":"{value}""#)) { Ok(()) } else { Err(text) }
    })
    .await;
}
