//! Starting agents as users of Consul do: node names that are no DNS names, ports in use, and systemd units with
//! `Type=notify`.

use std::{
    io::{BufRead, BufReader},
    net::TcpListener,
    os::unix::net::UnixDatagram,
    process::{Command, Stdio},
};

use certs::identity::Identity;
use serde_json::json;
use tests::harness::{
    binary,
    cluster::{Cluster, issue},
    signal::send_signal,
    timeouts, until,
};
use topology::{NodeName, NodeRole};

use crate::dc1;

const KEEP_ALIVE: &str = "WATCHDOG=1";

/// Number of keep-alive messages within [`timeouts::ANSWER`].
const KEEP_ALIVES_MAX: u32 = 200;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn nodes_can_have_names_that_are_no_dns_names() {
    let mut cluster = Cluster::plan(&dc1(1, 1));
    for (index, name, role) in
        [(0, "test node", NodeRole::Server), (1, "\u{fc}mlaut|a/b%20", NodeRole::Client)]
    {
        let node: NodeName = name.parse().unwrap();
        let identity = Identity::new("dc1".parse().unwrap(), role, Some(node));
        let dir = cluster.agents[index].dir.join("tls");
        let host = cluster.agents[index].host;
        let tls = issue(cluster.authority(), &cluster.ca_file(), &dir, identity, host);
        cluster.agents[index].configure(json!({ "node_name": name, "tls": tls }));
        cluster.agents[index].name = name.to_owned();
    }
    cluster.launch().await;
    let client = cluster.agents[1].client();
    let node = client.json("/v1/catalog/node/test%20node").await.unwrap();
    assert_eq!(node["Node"]["Node"], "test node");
    let (code, out, err) = cluster.agents[0].run(&["members"]);
    assert!(code == Some(0) && out.contains("\u{fc}mlaut|a/b%20"), "{out}{err}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_client_agent_leaves_when_it_is_stopped_but_not_when_it_is_restarted() {
    let mut cluster = Cluster::start(&dc1(1, 2)).await;
    for (index, signal) in [(1, "USR2"), (2, "TERM")] {
        cluster.agents[index].signal(signal);
        cluster.agents[index].wait_for_exit(timeouts::ANSWER).await;
    }
    until(timeouts::RECOVERY, "only the stopped agent has left", async || {
        let (_, members, _) = cluster.agents[0].run(&["members"]);
        let statuses = members.lines().skip(1).filter_map(|line| line.split_whitespace().nth(2));
        if statuses.eq(["failed", "left", "alive"]) { Ok(()) } else { Err(members) }
    })
    .await;
}

#[test]
fn systemd_is_notified() {
    let cluster = Cluster::plan(&dc1(1, 0));
    let agent = &cluster.agents[0];
    let path = agent.dir.join("notify");
    let systemd = UnixDatagram::bind(&path).unwrap();
    systemd.set_read_timeout(Some(timeouts::ANSWER)).unwrap();
    let mut process = Command::new(binary())
        .arg("agent")
        .arg(format!("-config-file={}", agent.write_config().display()))
        .env("CAUSEWAY_PARENT_PIPE", "1")
        .env("HOME", &agent.dir)
        .env("NOTIFY_SOCKET", &path)
        .env("WATCHDOG_USEC", "200000")
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .spawn()
        .unwrap();
    let mut log = BufReader::new(process.stdout.take().unwrap()).lines().map(Result::unwrap);
    assert!(log.any(|line| line.contains("loaded certificate")), "the agent starts");
    // The agent reloads its configuration as soon as it has started.
    send_signal(&process, "HUP");
    assert_eq!(next_state(&systemd), "READY=1");
    assert!(next_state(&systemd).starts_with("RELOADING=1\nMONOTONIC_USEC="));
    assert_eq!(next_state(&systemd), "READY=1");
    let mut buffer = [0; KEEP_ALIVE.len()];
    systemd.recv(&mut buffer).unwrap();
    assert_eq!(buffer, KEEP_ALIVE.as_bytes());
    send_signal(&process, "TERM");
    assert_eq!(next_state(&systemd), "STOPPING=1");
    assert!(process.wait().unwrap().success());
}

#[test]
fn an_agent_does_not_start_without_its_grpc_port() {
    let mut cluster = Cluster::plan(&dc1(1, 0));
    let agent = &mut cluster.agents[0];
    let taken = TcpListener::bind((agent.host, 0)).unwrap();
    agent.configure(json!({ "ports": { "grpc": taken.local_addr().unwrap().port() } }));
    let config = format!("-config-file={}", agent.write_config().display());
    let (code, _, error) = agent.run(&["agent", &config]);
    assert!(code == Some(1) && error.contains("correct ports.grpc"), "{error}");
}

/// Returns the next message that is not a keep-alive message.
fn next_state(systemd: &UnixDatagram) -> String {
    let mut buffer = [0; 256];
    for _ in 0..KEEP_ALIVES_MAX {
        let len = systemd.recv(&mut buffer).expect("a message within the timeout");
        let message = str::from_utf8(&buffer[..len]).unwrap().trim_end().to_owned();
        if message != KEEP_ALIVE {
            return message;
        }
    }
    panic!("only keep-alive messages");
}
