//! Datacenters behind gateways: failing gateways and untrusted traffic.

use std::{
    net::{SocketAddr, UdpSocket},
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering::Relaxed},
    },
    thread,
    time::Duration,
};

use rand::{Rng, SeedableRng, rngs::SmallRng};
use serde_json::{Value, json};
use tests::harness::{
    client::Client,
    cluster::{Cluster, DatacenterSpec},
    gateway::GatewayProcess,
    timeouts, until,
};
use topology::gateway::connection_id_prefix;

use crate::agent::disconnected::nodes;

/// A ClientHello for `dc2-s1`.
const INITIAL: &[u8] = include_bytes!("../../../corpus/initial/classic");

/// Two datacenters with one gateway in dc1 and two in dc2.
struct GatewayTestbed {
    /// Dropped first, because their logs are in the cluster's directory.
    gateways: [GatewayProcess; 3],
    cluster: Cluster,
}

impl GatewayTestbed {
    async fn start() -> Self {
        let spec = |dc, servers, clients| DatacenterSpec { dc, servers, clients };
        let mut cluster = Cluster::plan(&[spec("dc1", 1, 1), spec("dc2", 2, 0)]);
        let hosts = [201, 202, 203].map(|number| cluster.spare_host(number));
        for (dc, hosts) in [("dc1", &hosts[..1]), ("dc2", &hosts[1..])] {
            for server in cluster.servers(dc) {
                let gateways = json!({ "gateways": hosts });
                cluster.agents[server].configure(json!({ "federation": gateways }));
            }
        }
        let first = cluster.servers("dc1")[0];
        cluster.agents[first].configure(json!({ "failover": { "min_healthy": 1 } }));
        let dcs = ["dc1", "dc2", "dc2"].into_iter().zip(hosts);
        let gateways: Vec<_> =
            dcs.map(|(dc, host)| GatewayProcess::new(&cluster, dc, host)).collect();
        let mut gateways: [GatewayProcess; 3] = gateways.try_into().expect("three");
        gateways.iter_mut().for_each(GatewayProcess::spawn);
        cluster.launch().await;
        Self { gateways, cluster }
    }

    fn client(&self, dc: &str) -> Client {
        self.cluster.agents[self.cluster.servers(dc)[0]].client()
    }

    /// Waits until both datacenters can read and write in each other, and the mirror of dc2 is
    /// current.
    async fn check_requests(&self, what: &str) {
        for (from, to) in [("dc1", "dc2"), ("dc2", "dc1")] {
            let client = self.client(from).with_timeout(timeouts::IMMEDIATE);
            let path = format!("{what}-{from}?dc={to}");
            let key = format!("{what}-{from}");
            until(timeouts::RECOVERY, &format!("{what}: {from} writes in {to}"), async || {
                let put = client.kv_put(&path, what).await.map_err(|error| format!("{error:#}"))?;
                let read = client.kv_get(&path).await.map_err(|error| format!("{error:#}"))?;
                let remote = self.client(to).kv_get(&key).await;
                let remote = remote.map_err(|error| format!("{error:#}"))?;
                if put && read.is_some() && remote.is_some() { Ok(()) } else { Err("not".into()) }
            })
            .await;
        }
        let client = self.client("dc1");
        until(timeouts::RECOVERY, &format!("{what}: the mirror is current"), async || {
            let response = client.get("/v1/health/service/web?dc=dc2&stale").await;
            let response = response.map_err(|error| format!("{error:#}"))?;
            let is_mirror = response.header("x-causeway-source") == "mirror";
            let is_fresh = response.last_contact() < Duration::from_secs(5);
            match nodes(&response)?.as_slice() {
                [node] if node == "ext" && is_mirror && is_fresh => Ok(()),
                found => Err(format!("{found:?} {:?}", response.last_contact())),
            }
        })
        .await;
    }

    /// Waits until dc1 reports this health for dc2.
    async fn wait_for_health(&self, health: &str) {
        let client = self.client("dc1");
        until(timeouts::RECOVERY, &format!("dc2 is {health}"), async || {
            let status = client.json("/v1/federation/status").await;
            let status = status.map_err(|error| format!("{error:#}"))?;
            let dcs = status["Datacenters"].as_array().cloned().unwrap_or_default();
            let found = dcs.iter().find(|dc| dc["Name"] == "dc2").cloned().unwrap_or(Value::Null);
            if found["Health"] == health { Ok(()) } else { Err(found.to_string()) }
        })
        .await;
    }
}

async fn register(client: &Client) {
    let service = json!({ "ID": "web", "Service": "web", "Port": 80 });
    let node = json!({ "Node": "ext", "Address": "192.0.2.1", "Service": service });
    client.put("/v1/catalog/register", node.to_string()).await.unwrap().ok().unwrap();
}

/// Random packets and handshakes from other source addresses, sent until this is dropped.
struct UntrustedTraffic {
    stop: Arc<AtomicBool>,
    thread: Option<thread::JoinHandle<u64>>,
}

impl UntrustedTraffic {
    fn start(gateways: Vec<SocketAddr>) -> Self {
        let stop = Arc::new(AtomicBool::new(false));
        let stopped = stop.clone();
        let thread = thread::spawn(move || {
            let mut random = SmallRng::seed_from_u64(7);
            let mut sent = 0_u32;
            let mut packet = [0; 1300];
            let mut receivers: Vec<UdpSocket> = Vec::new();
            let sender = UdpSocket::bind("127.0.0.1:0").unwrap();
            sender.set_nonblocking(true).unwrap();
            let servers = [("dc1", "dc1-s1"), ("dc2", "dc2-s1"), ("dc2", "dc2-s2")];
            let prefixes = servers.map(|(dc, name)| {
                connection_id_prefix(&dc.parse().unwrap(), &name.parse().unwrap())
            });
            while !stopped.load(Relaxed) {
                // Each handshake has its own source address, which never responds, like a spoofed
                // one.
                let sockets: Vec<_> = (0..20)
                    .map(|_| UdpSocket::bind(spoofed_address(random.next_u32())).unwrap())
                    .collect();
                for gateway in &gateways {
                    for socket in &sockets {
                        sent += u32::from(socket.send_to(INITIAL, gateway).is_ok());
                    }
                    for _ in 0..20 {
                        random.fill_bytes(&mut packet);
                        // A server would answer this packet with a stateless reset, because it
                        // belongs to an unknown connection.
                        if prefixes.iter().any(|prefix| packet[1..].starts_with(prefix)) {
                            continue;
                        }
                        let len = random.next_u32() as usize % packet.len();
                        let _ = sender.send_to(&packet[..len], gateway);
                    }
                }
                assert!(sender.recv(&mut packet).is_err(), "the gateway answered a random packet");
                receivers.extend(sockets.into_iter().take(1).filter(|_| sent < 5_000));
                thread::sleep(Duration::from_millis(50));
            }
            let received: Vec<usize> = receivers.iter().map(bytes_received).collect();
            let max = 3 * INITIAL.len() * gateways.len();
            assert!(
                received.iter().all(|bytes| *bytes <= max),
                "spoofed addresses received {received:?} bytes"
            );
            u64::from(sent)
        });
        Self { stop, thread: Some(thread) }
    }

    /// Stops the traffic and returns the number of handshakes sent.
    fn stop(mut self) -> u64 {
        self.stop.store(true, Relaxed);
        self.thread.take().expect("the thread is running").join().expect("the thread panicked")
    }
}

/// Returns a source address for a handshake.
fn spoofed_address(number: u32) -> SocketAddr {
    let [_, a, b, c] = number.to_be_bytes();
    SocketAddr::from(([127, 128 | a, b, c.clamp(1, 254)], 0))
}

/// Returns the number of bytes that a spoofed address received.
fn bytes_received(receiver: &UdpSocket) -> usize {
    receiver.set_nonblocking(true).unwrap();
    let mut buffer = [0; 2048];
    std::iter::from_fn(|| receiver.recv(&mut buffer).ok()).sum()
}

impl Drop for UntrustedTraffic {
    fn drop(&mut self) {
        self.stop.store(true, Relaxed);
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn gateways_survive_failure_and_untrusted_traffic() {
    let mut testbed = GatewayTestbed::start().await;
    let client = testbed.client("dc1");
    let members = client.json("/v1/agent/members?wan=1").await.unwrap();
    for member in members.as_array().unwrap() {
        let addr = member["Addr"].as_str().unwrap();
        let gateways = &member["Tags"]["gateways"];
        assert!(addr.starts_with("fdca:") && gateways.is_string(), "{member}");
    }
    register(&testbed.client("dc2")).await;
    testbed.check_requests("all").await;
    let lookup = client.get("/v1/health/service/web").await.unwrap();
    assert_eq!(nodes(&lookup).unwrap(), ["ext"], "lookups fail over to dc2");
    assert_eq!(lookup.header("x-causeway-served-dc"), "dc2");

    let traffic = UntrustedTraffic::start(testbed.gateways.iter().map(|it| it.addr).collect());
    testbed.check_requests("flooded").await;
    // From here on no gateway leads into dc1, so all requests use connections that dc1 opened to
    // dc2.
    testbed.gateways[0].kill();
    testbed.check_requests("one-way").await;
    testbed.gateways[1].kill();
    testbed.check_requests("second").await;
    testbed.wait_for_health("healthy").await;
    testbed.gateways[1].spawn();
    testbed.gateways[2].kill();
    testbed.check_requests("first").await;
    testbed.wait_for_health("healthy").await;
    assert!(traffic.stop() > 100, "too few handshakes were sent");
    assert!(testbed.gateways[1].is_running());
    assert_eq!(testbed.gateways[1].terminate(), Some(0), "{}", testbed.gateways[1].log());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn datacenter_is_lost_while_all_its_gateways_are_down() {
    let mut testbed = GatewayTestbed::start().await;
    register(&testbed.client("dc2")).await;
    testbed.check_requests("before").await;
    testbed.wait_for_health("healthy").await;
    testbed.gateways.iter_mut().for_each(GatewayProcess::kill);
    testbed.wait_for_health("lost").await;
    let response = testbed.client("dc1").get("/v1/health/service/web?dc=dc2&stale").await.unwrap();
    assert_eq!(nodes(&response).unwrap(), ["ext"]);
    testbed.gateways.iter_mut().for_each(GatewayProcess::spawn);
    testbed.wait_for_health("healthy").await;
    testbed.check_requests("after").await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn disconnected_agent_uses_fallback_servers_behind_gateways() {
    let mut testbed = GatewayTestbed::start().await;
    register(&testbed.client("dc1")).await;
    let dc2 = testbed.client("dc2");
    until(timeouts::RECOVERY, "dc2 mirrors dc1", async || {
        let found = dc2.get("/v1/health/service/web?dc=dc1&stale").await;
        let found = nodes(&found.map_err(|error| format!("{error:#}"))?)?;
        if found == ["ext"] { Ok(()) } else { Err(format!("{found:?}")) }
    })
    .await;
    let agent = testbed.cluster.clients("dc1")[0];
    let list = testbed.cluster.agents[agent].data_dir().join("refuges.json");
    let gateway = testbed.gateways[1].addr.to_string();
    until(timeouts::RECOVERY, "the agent knows dc2 and its gateways", async || {
        let found = std::fs::read_to_string(&list).map_err(|error| error.to_string())?;
        if found.contains(&gateway) { Ok(()) } else { Err(found) }
    })
    .await;
    let server = testbed.cluster.servers("dc1")[0];
    testbed.cluster.agents[server].kill();
    let client = testbed.cluster.agents[agent].client();
    until(timeouts::RECOVERY, "dc2 answers for dc1", async || {
        let found = client.get("/v1/health/service/web?stale").await;
        let found = found.map_err(|error| format!("{error:#}"))?;
        let is_mirrored = found.header("x-causeway-source") == "mirror";
        if is_mirrored && nodes(&found)? == ["ext"] { Ok(()) } else { Err(found.text()) }
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn servers_behind_gateways_join_each_other_without_a_remote_datacenter() {
    let mut cluster = Cluster::plan(&crate::dc1(3, 0));
    let gateway = SocketAddr::new(cluster.agents[0].host, 9302);
    for server in &mut cluster.agents {
        server.configure(json!({ "federation": { "gateways": [gateway] }, "retry_join_wan": [] }));
    }
    cluster.launch().await;
    for server in &cluster.agents {
        until(timeouts::CHANGE, "the WAN pool has all servers", async || {
            let members = server.client().json("/v1/agent/members?wan=1").await.unwrap();
            (members.as_array().unwrap().len() == 3).then_some(()).ok_or(members.to_string())
        })
        .await;
    }
}
