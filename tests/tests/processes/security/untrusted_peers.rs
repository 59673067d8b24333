//! Certificates of another CA, expired or for another role, and invalid packets on all ports.

use std::{
    io::Write,
    net::{TcpStream, UdpSocket},
    time::Duration,
};

use certs::{
    ca::{Authority, CertificateSubject, KeyAlgorithm},
    identity::Identity,
    store::WallClock,
};
use rand::{Rng, SeedableRng, rngs::SmallRng};
use serde_json::json;
use tests::harness::{
    cluster::{Cluster, issue},
    relay::PORTS,
    timeouts, until,
};
use topology::NodeRole;

use crate::dc1;

/// Concurrent connections with incomplete or invalid requests.
const HALF_OPEN: usize = 200;

fn client_identity(name: &str) -> Identity {
    let name = name.parse().unwrap();
    Identity::new("dc1".parse().unwrap(), NodeRole::Client, Some(name))
}

/// Starts the client agent with other certificates and checks that no agent accepts it.
async fn check_rejected(cluster: &mut Cluster, tls: serde_json::Value) {
    cluster.agents[0].configure(json!({ "log_level": "debug" }));
    cluster.agents[1].configure(json!({ "tls": tls }));
    cluster.run(0).await;
    cluster.run(1).await;
    let server = cluster.agents[0].client();
    until(timeouts::CHANGE, "the server accepts writes", async || {
        server.kv_put("a", "1").await.map(drop).map_err(|error| format!("{error:#}"))
    })
    .await;
    let intruder = cluster.agents[1].client();
    until(timeouts::CHANGE, "both sides log the rejected certificate", async || {
        // A request makes the agent connect to a server.
        if let Ok(entry) = intruder.kv_get("a").await {
            panic!("the agent got an answer: {entry:?}");
        }
        for agent in &cluster.agents {
            if !agent.full_log().to_lowercase().contains("certificate") {
                return Err(format!(
                    "{} has not logged the rejection:\n{}",
                    agent.name,
                    agent.log_tail()
                ));
            }
        }
        Ok(())
    })
    .await;
    assert!(server.kv_put("a", "2").await.unwrap(), "the server still works");
    assert_is_no_member(cluster).await;
}

/// Checks that the second agent is neither a member nor in the catalog, and shows the reason.
async fn assert_is_no_member(cluster: &Cluster) {
    let [server, untrusted] = &cluster.agents[..] else { panic!("two agents") };
    until(timeouts::CHANGE, "info shows the reason", async || {
        let (_, info, _) = untrusted.run(&["info"]);
        let reason =
            info.lines().find(|line| line.contains("join_error = cannot call server dc1-s1"));
        if reason.is_some_and(|line| line.contains("certificate")) { Ok(()) } else { Err(info) }
    })
    .await;
    for agent in [server, untrusted] {
        let members = agent.client().json("/v1/agent/members").await.unwrap();
        assert_eq!(members.as_array().map(Vec::len), Some(1), "{}: {members}", agent.name);
    }
    let nodes = until(timeouts::CHANGE, "the server is in the catalog", async || {
        let nodes = server.client().json("/v1/catalog/nodes").await.unwrap();
        let is_found = nodes.as_array().unwrap().iter().any(|it| it["Node"] == *server.name);
        if is_found { Ok(nodes) } else { Err(nodes.to_string()) }
    })
    .await;
    assert_eq!(nodes.as_array().map(Vec::len), Some(1), "{nodes}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn certificate_of_another_ca_is_rejected_and_logged_on_both_sides() {
    let mut cluster = Cluster::plan(&dc1(1, 1));
    let dir = cluster.dir().join("foreign");
    let foreign = Authority::create("foreign", KeyAlgorithm::EcdsaP256, WallClock::System.now(), 2);
    let foreign = foreign.unwrap();
    std::fs::create_dir_all(&dir).unwrap();
    // The agent trusts the CA of the server, so the server is the one that rejects.
    let ca_file = cluster.ca_file();
    let host = cluster.agents[1].host;
    let tls = issue(&foreign, &ca_file, &dir, client_identity("dc1-c1"), host);
    // The gossip key does not prove an identity: without it the certificate is checked in the same
    // way.
    for agent in &mut cluster.agents {
        agent.config.as_object_mut().unwrap().remove("encrypt");
    }
    check_rejected(&mut cluster, tls.clone()).await;
    let key = "AAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAA=";
    for agent in &mut cluster.agents {
        agent.kill();
        agent.configure(json!({ "encrypt": key }));
    }
    check_rejected(&mut cluster, tls).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn expired_certificate_is_rejected() {
    let mut cluster = Cluster::plan(&dc1(1, 1));
    let dir = cluster.dir().join("expired");
    std::fs::create_dir_all(&dir).unwrap();
    let long_ago = WallClock::System.now() - Duration::from_secs(30 * 24 * 3600);
    let subject = CertificateSubject::new(client_identity("dc1-c1"));
    let issued = cluster.authority().issue(&subject, long_ago, 1).unwrap();
    let cert = dir.join("cert.pem");
    let key = dir.join("key.pem");
    issued.write(&cert, &key).unwrap();
    let files = json!({ "ca_file": cluster.ca_file(), "cert_file": cert, "key_file": key });
    cluster.agents[1].configure(json!({ "tls": { "defaults": files } }));
    cluster.run(0).await;
    cluster.spawn(1);
    // The agent may fail to start or be rejected by the others. Both log the reason.
    until(timeouts::CHANGE, "the log says that the certificate has expired", async || {
        let log = cluster.agents[1].full_log();
        if log.to_lowercase().contains("expired") { Ok(()) } else { Err(log) }
    })
    .await;
    if cluster.agents[1].is_running() {
        let answer = cluster.agents[1].client().kv_get("a").await;
        assert!(answer.is_err(), "the agent got an answer: {answer:?}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn client_certificate_is_rejected_for_a_server() {
    let mut cluster = Cluster::start(&dc1(3, 0)).await;
    let index = cluster.add("dc1", NodeRole::Server);
    let dir = cluster.dir().join("pretender");
    let host = cluster.agents[index].host;
    let identity = client_identity("dc1-s4");
    let tls = issue(cluster.authority(), &cluster.ca_file(), &dir, identity, host);
    cluster.agents[index].configure(json!({ "tls": tls }));
    cluster.spawn(index);
    until(timeouts::CHANGE, "the log says what is wrong with the certificate", async || {
        let log = cluster.agents[index].full_log();
        if log.to_lowercase().contains("certificate") { Ok(()) } else { Err(log) }
    })
    .await;
    let peers = cluster.agents[0].client().json("/v1/status/peers").await.unwrap();
    assert_eq!(peers.as_array().map(Vec::len), Some(3), "{peers}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn wrong_gossip_key_is_replaced_only_with_a_valid_certificate() {
    let mut cluster = Cluster::start(&dc1(1, 0)).await;
    let other_key = "AAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAA=";
    let [trusted, stranger] = [(); 2].map(|()| cluster.add("dc1", NodeRole::Client));
    let dir = cluster.dir().join("foreign");
    std::fs::create_dir_all(&dir).unwrap();
    let foreign = Authority::create("foreign", KeyAlgorithm::EcdsaP256, WallClock::System.now(), 2);
    let ca_file = cluster.ca_file();
    let host = cluster.agents[stranger].host;
    let tls = issue(&foreign.unwrap(), &ca_file, &dir, client_identity("dc1-c2"), host);
    cluster.agents[stranger].configure(json!({ "tls": tls }));
    for index in [trusted, stranger] {
        cluster.agents[index].configure(json!({ "encrypt": other_key }));
        cluster.run(index).await;
    }
    let server = &cluster.agents[0];
    until(timeouts::CHANGE, "the server names the agent with another key", async || {
        let log = server.full_log();
        let names_it = |line: &str| {
            line.contains(&host.to_string()) && line.contains("uses another gossip key")
        };
        if log.lines().any(names_it) { Ok(()) } else { Err(log) }
    })
    .await;
    let members = server.client().json("/v1/agent/members").await.unwrap();
    let names = members.as_array().unwrap().iter().map(|member| member["Name"].as_str().unwrap());
    assert_eq!(names.collect::<Vec<_>>(), ["dc1-c1", "dc1-s1"]);
    let answer = cluster.agents[stranger].client().kv_get("a").await;
    assert!(answer.is_err(), "the agent found a server: {answer:?}");
    assert!(cluster.agents[trusted].client().kv_put("a", "1").await.unwrap());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn random_packets_and_half_open_connections_do_no_harm() {
    let mut cluster = Cluster::start(&dc1(3, 0)).await;
    let host = cluster.agents[0].host;
    let mut rng = SmallRng::seed_from_u64(1);
    let socket = UdpSocket::bind((cluster.agents[0].host, 0)).unwrap();
    let mut packet = vec![0; 1400];
    for round in 0..2000_usize {
        rng.fill_bytes(&mut packet);
        // Some packets start like a long header of QUIC version 1 (RFC 9000, section 17.2).
        if round % 3 == 0 {
            packet[..5].copy_from_slice(&[0xc3, 0, 0, 0, 1]);
        }
        for port in PORTS {
            let len = if round % 7 == 0 { round % 40 } else { 1200 + round % 200 };
            let _full_buffers_are_fine = socket.send_to(&packet[..len], (host, port));
        }
    }
    let mut open = Vec::new();
    for number in 0..HALF_OPEN {
        let mut stream = TcpStream::connect((host, 8500)).unwrap();
        match number % 4 {
            0 => {}
            1 => stream.write_all(b"GET /v1/kv/a HTTP/1.1\r\nHost: a\r\n").unwrap(),
            2 => stream.write_all(b"PUT /v1/kv/a HTTP/1.1\r\nContent-Length: 99\r\n\r\nx").unwrap(),
            _ => stream.write_all(&packet[..200]).unwrap(),
        }
        open.push(stream);
    }
    for number in 0..20 {
        for agent in &cluster.agents {
            let put = agent.client().kv_put("still", &number.to_string()).await;
            assert!(put.unwrap(), "{}", agent.name);
        }
    }
    let running = cluster.agents.iter_mut().all(|agent| agent.is_running());
    assert!(running, "an agent crashed");
    drop(open);
}
