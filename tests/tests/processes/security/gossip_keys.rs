//! The gossip key that servers generate, and its rotation with `causeway keyring`.

use std::{
    io::{self, Read},
    net::{IpAddr, SocketAddr},
};

use serde_json::json;
use socket2::{Domain, Protocol, Socket, Type};
use tests::harness::{agent::AgentProcess, cluster::Cluster, skip, timeouts, until};
use topology::NodeRole;

use crate::dc1;

/// Receives copies of the UDP packets for the addresses of a cluster.
struct PacketCapture(Vec<Socket>);

impl PacketCapture {
    fn start(cluster: &Cluster) -> io::Result<Self> {
        let open = |host: IpAddr| {
            let socket = Socket::new(Domain::IPV4, Type::RAW, Some(Protocol::UDP))?;
            let any_port = SocketAddr::new(host, 0);
            socket.bind(&any_port.into())?;
            socket.set_recv_buffer_size(4 << 20)?;
            socket.set_nonblocking(true)?;
            Ok(socket)
        };
        cluster.agents.iter().map(|agent| open(agent.host)).collect::<Result<_, _>>().map(Self)
    }

    /// Returns the gossip packets since the last call.
    fn take(&self) -> Vec<Vec<u8>> {
        let mut packets = Vec::new();
        let mut buffer = vec![0; 65_536];
        for mut socket in &self.0 {
            while let Ok(len) = socket.read(&mut buffer) {
                // The headers of IP and UDP have 20 and 8 bytes. The destination port is in the second one.
                if buffer[22..24] == 8301_u16.to_be_bytes() {
                    packets.push(buffer[28..len].to_vec());
                }
            }
        }
        packets
    }
}

fn plan_without_key(servers: u8, clients: u8) -> Cluster {
    let mut cluster = Cluster::plan(&dc1(servers, clients));
    for agent in &mut cluster.agents {
        agent.configure(json!({ "encrypt": "" }));
    }
    cluster
}

/// Waits until each agent knows that all of them have the key.
async fn wait_for_key(agents: &[AgentProcess]) {
    for agent in agents {
        until(timeouts::CHANGE, "all agents have the generated key", async || {
            let members = agent.client().json("/v1/agent/members").await.unwrap();
            let all = members.as_array().unwrap().iter();
            let indexes = all.filter_map(|member| member["Tags"]["gossip_keys"].as_str());
            let count = indexes.filter(|index| *index != "0").count();
            if count == agents.len() { Ok(()) } else { Err(members.to_string()) }
        })
        .await;
        assert!(agent.run(&["info"]).1.contains("encrypted = true"));
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn gossip_and_events_are_encrypted_without_the_setting() {
    let mut cluster = plan_without_key(3, 1);
    cluster.launch().await;
    wait_for_key(&cluster.agents).await;
    let Ok(capture) = PacketCapture::start(&cluster) else {
        return skip("this user may not open raw sockets");
    };

    for name in ["before-restart", "after-restart"] {
        assert_eq!(cluster.agents[3].run(&["event", "-name", name, "secret"]).0, Some(0));
        for agent in &cluster.agents {
            until(timeouts::CHANGE, "the event arrives", async || {
                let events = agent.client().json("/v1/event/list").await.unwrap().to_string();
                if events.contains(name) { Ok(()) } else { Err(events) }
            })
            .await;
        }
        cluster.agents.iter_mut().for_each(AgentProcess::kill);
        cluster.launch().await;

        let packets = capture.take();
        assert!(!packets.is_empty());
        for packet in packets {
            let text = String::from_utf8_lossy(&packet);
            assert!(packet[0] == 1 && !text.contains("secret"), "{name}: clear text: {text:?}");
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn agents_join_without_knowing_the_generated_key() {
    let mut cluster = plan_without_key(1, 2);
    let [server, joining, invited] = &mut cluster.agents[..] else { panic!() };
    server.start().await;
    wait_for_key(std::slice::from_ref(server)).await;

    joining.start().await;
    assert_eq!(joining.run(&["join", &server.host.to_string()]).0, Some(0));
    invited.start().await;
    assert_eq!(server.run(&["join", &invited.host.to_string()]).0, Some(0));
    wait_for_key(&cluster.agents).await;
    cluster.ready().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn key_is_rotated_while_agents_join_and_are_offline() {
    let mut cluster = Cluster::start(&dc1(3, 2)).await;
    let old = cluster.agents[0].config["encrypt"].as_str().unwrap().to_owned();
    let keygen = cluster.agents[0].run(&["keygen"]).1;
    let new = keygen.trim();
    let offline = 4;
    let left = cluster.agents[offline].client().put("/v1/agent/leave", "").await.unwrap();
    left.ok().unwrap();
    cluster.agents[offline].wait_for_exit(timeouts::ANSWER).await;
    let joining = cluster.add("dc1", NodeRole::Client);
    let steps = [
        (format!("-install={new}"), "Installing new gossip encryption key..."),
        (format!("-use={new}"), "Changing primary gossip encryption key..."),
        (format!("-remove={old}"), "Removing gossip encryption key..."),
    ];
    for (number, (step, message)) in steps.iter().enumerate() {
        if number == 1 {
            cluster.spawn(joining);
        }
        let outcome = cluster.agents[3].run(&["keyring", step]);
        assert_eq!(outcome, (Some(0), format!("==> {message}\n"), String::new()), "{step}");
    }
    // The configuration of all agents still has the old key.
    cluster.agents[1].kill();
    cluster.launch().await;

    let expected =
        format!("==> Gathering installed encryption keys...\n\ndc1 (LAN):\n  {new} [6/6]\n");
    until(timeouts::CHANGE, "all agents have only the new key", async || {
        match cluster.agents[offline].run(&["keyring", "-list"]) {
            (Some(0), listed, _) if listed == expected => Ok(()),
            other => Err(format!("{other:?}")),
        }
    })
    .await;
    let (code, _, error) = cluster.agents[0].run(&["keyring", &format!("-remove={new}")]);
    assert_eq!(code, Some(1));
    assert!(error.contains("400 (removing the primary key is not allowed"), "{error}");
}
