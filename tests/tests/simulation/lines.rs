//! Lines between datacenters that are thin, lossy or slow: what they can carry arrives, and their health is true.

use std::{sync::Arc, time::Duration};

use api::{
    failover_policy::FailoverPolicy,
    rpc::{Answer, Operation, RecordRead, RecordWrite, RpcError, RpcRequest},
};
use bytes::Bytes;
use lan_agent::servers::rpc_client::RpcClient;
use rand::{RngExt, SeedableRng, rngs::SmallRng};
use simulated_network::{Link, simulate};
use tests::{
    fault_schedule::ActiveFaults,
    rpc_store::rpc_request,
    simulated_cluster::SimulatedCluster,
    simulated_federation::{ServerId, SimulatedFederation, datacenter},
};
use tokio::time::{Instant, sleep};
use transport::{LinkTarget, error::ConnectError};
use uuid::Uuid;
use wan_federation::{DatacenterHealth, Degradation};

const A1: ServerId = ServerId { dc: 1, number: 1 };
const B1: ServerId = ServerId { dc: 2, number: 1 };

const SECOND: Duration = Duration::from_secs(1);

/// Lost heartbeats count for 20 s, and a connection may have to be opened first.
const RECOVERY_MAX: Duration = Duration::from_secs(60);

async fn two_datacenters(seed: u64, servers: u8) -> SimulatedFederation {
    let mut federation = SimulatedFederation::new(seed, servers, Link::WAN);
    federation.start_all(2);
    federation.wait_until(RECOVERY_MAX, "all are healthy", SimulatedFederation::is_healthy).await;
    sleep(5 * SECOND).await;
    federation
}

/// Returns in how many of the next seconds a1 reports this health of dc2.
async fn seconds_with(
    federation: &SimulatedFederation,
    health: DatacenterHealth,
    seconds: u32,
) -> u32 {
    let mut count = 0;
    for _ in 0..seconds {
        sleep(SECOND).await;
        count += u32::from(federation.health(A1, 2) == Some(health));
    }
    count
}

#[test]
fn a_line_with_heavy_loss_is_not_healthy_until_it_is_normal_again() {
    for seed in seeds::of(1..2) {
        for (servers, loss) in [(1, 0.3), (1, 0.6), (1, 0.9), (3, 0.6)] {
            simulate(async {
                let federation = two_datacenters(seed, servers).await;
                federation.network.links().default = Link::WAN.with_loss(loss);
                sleep(30 * SECOND).await;
                let healthy = seconds_with(&federation, DatacenterHealth::Healthy, 60).await;
                assert!(healthy <= 6, "{servers} servers, loss {loss}: healthy for {healthy} s");
                federation.network.links().default = Link::WAN.with_loss(0.02);
                federation
                    .wait_until(RECOVERY_MAX, "all are healthy", SimulatedFederation::is_healthy)
                    .await;
            });
        }
    }
}

#[test]
fn a_round_trip_of_four_seconds_is_slow_and_carries_requests() {
    for seed in seeds::of(1..2) {
        for servers in [1, 3] {
            simulate(async {
                let federation = two_datacenters(seed, servers).await;
                federation.network.links().default = Link::WAN.with_latency(2 * SECOND);
                sleep(40 * SECOND).await;
                let slow = DatacenterHealth::Degraded(Degradation::Slow);
                assert_eq!(
                    seconds_with(&federation, slow, 60).await,
                    60,
                    "{:?}",
                    federation.server(A1).datacenters()
                );
                federation.request(A1, 2).await.unwrap();
                federation.network.links().default = Link::WAN;
                federation
                    .wait_until(RECOVERY_MAX, "all are healthy", SimulatedFederation::is_healthy)
                    .await;
            });
        }
    }
}

#[test]
fn a_lost_datacenter_stays_lost_when_another_one_takes_its_address() {
    for seed in seeds::of(1..2) {
        simulate(async {
            let mut federation = two_datacenters(seed, 1).await;
            federation.kill(B1);
            sleep(10 * SECOND).await;
            federation.start_at(ServerId { dc: 3, number: 1 }, B1);
            let has_joined =
                |it: &SimulatedFederation| it.health(A1, 3) == Some(DatacenterHealth::Healthy);
            federation.wait_until(RECOVERY_MAX, "dc3 is healthy", has_joined).await;
            assert_eq!(seconds_with(&federation, DatacenterHealth::Lost, 60).await, 60);
            federation.request(A1, 3).await.unwrap();
        });
    }
}

#[test]
fn a_probe_measures_the_line() {
    for seed in seeds::of(1..2) {
        // A test packet and its response can both be lost.
        for (mtu, loss, expected) in [(1500, 0.0, 0..=0), (1300, 0.0, 0..=0), (1500, 0.15, 10..=50)]
        {
            simulate(async {
                let line = Link { mtu, ..Link::WAN.with_latency(SECOND / 25) };
                let mut federation = SimulatedFederation::new(seed, 1, line);
                federation.start_all(2);
                sleep(30 * SECOND).await;
                federation.network.links().default = line.with_loss(loss);
                let target = LinkTarget::server(&datacenter(2), &B1.name(), B1.addr());
                let link = federation.server(A1).link();
                let probe = || link.probe_udp(&target, Instant::now() + 9 * SECOND);
                let measured = match probe().await {
                    // About one in 200 handshakes loses too many packets to end in time.
                    Err(ConnectError::Timeout { .. }) if loss > 0.0 => probe().await.unwrap(),
                    first => first.unwrap(),
                };
                assert!(expected.contains(&measured.loss_percent.unwrap()), "{measured:?}");
                assert!((80..90).contains(&measured.rtt.as_millis()), "{measured:?}");
                assert!(
                    measured.clock_ahead.unwrap().whole_milliseconds().abs() <= 3,
                    "{measured:?}"
                );
                // Lost packets can make QUIC return to the least size.
                let sizes = if loss > 0.0 { 1228 } else { mtu - 40 }..=mtu;
                assert!(sizes.contains(&measured.packet_len.into()), "{measured:?}");
            });
        }
    }
}

#[test]
fn a_probe_does_not_count_lost_packets_of_its_handshake() {
    // The outage takes the last packet of the handshake and its repetitions. Then the line is perfect.
    for (outage, expected) in [(Duration::ZERO, Some(0)), (5 * SECOND, None)] {
        simulate(async {
            let line = Link::WAN.with_latency(SECOND * 2 / 5);
            let mut federation = SimulatedFederation::new(1, 1, line);
            federation.start_all(2);
            sleep(30 * SECOND).await;
            let target = LinkTarget::server(&datacenter(2), &B1.name(), B1.addr());
            let link = federation.server(A1).link();
            let interrupt = async {
                sleep(SECOND * 3 / 4).await;
                federation.network.links().default = line.with_loss(1.0);
                sleep(outage).await;
                federation.network.links().default = line;
            };
            let probe = link.probe_udp(&target, Instant::now() + 9 * SECOND);
            let (measured, ()) = tokio::join!(probe, interrupt);
            assert_eq!(measured.unwrap().loss_percent, expected, "{outage:?}");
        });
    }
}

#[test]
fn a_probe_does_not_rely_on_the_open_link_and_does_not_disturb_it() {
    simulate(async {
        let federation = two_datacenters(1, 1).await;
        let link = federation.server(A1).link();
        let target = LinkTarget::server(&datacenter(2), &B1.name(), B1.addr());
        let probe = || link.probe_udp(&target, Instant::now() + 9 * SECOND);
        let links = || [A1, B1].map(|id| federation.server(id).link().paths()[0].state.clone());
        let before = links();
        probe().await.unwrap();
        // Heartbeats still pass.
        federation.network.links().default = Link { mtu: 1100, ..Link::WAN };
        assert!(matches!(probe().await, Err(ConnectError::Timeout { .. })));
        assert_eq!(links(), before);
    });
}

/// Sends a request from dc1 to dc2 with the usual timeout of 10 s.
pub(super) async fn ask_dc2(
    client: Arc<dyn RpcClient>,
    id: u128,
    operation: Operation,
) -> Result<Answer, RpcError> {
    let request = rpc_request(Uuid::from_u128(id), 10 * SECOND, operation);
    client.call(RpcRequest { dc: Some("dc2".parse().unwrap()), ..request }).await
}

/// The answer takes 16 s, at 1.5 Mbit/s or at 200 kbit/s.
#[test]
fn a_long_answer_crosses_a_thin_line_once_and_lets_short_ones_pass() {
    for seed in seeds::of(1..2) {
        for (rate, queue) in [(187_500, SECOND / 20), (187_500, 10 * SECOND), (25_000, 20 * SECOND)]
        {
            let len = 16 * rate as usize;
            let no_workload = Arc::new(|_, _, _: Arc<dyn RpcClient>, _| Box::pin(async {}) as _);
            let policy = FailoverPolicy::default();
            let mut cluster =
                SimulatedCluster::federated(super::credentials(), 2, policy, seed, no_workload);
            cluster.apply_faults(&ActiveFaults::default());
            cluster.run(10 * SECOND);
            let mut random = SmallRng::seed_from_u64(seed);
            for number in 0..6 {
                let value: Bytes = (0..len / 6).map(|_| random.random::<u8>()).collect();
                let key = format!("long/{number}");
                cluster
                    .request(
                        1,
                        Operation::Write(RecordWrite::KvPut { key, value, flags: 0, cas: None }),
                    )
                    .unwrap();
            }
            cluster.network.links().default = Link { bandwidth: Some(rate), queue, ..Link::WAN };
            let client = cluster.client(0).unwrap();
            let began = cluster.now();
            let sent_before = cluster.network.links().traffic(8302).bytes;
            let long = cluster.spawn(
                0,
                ask_dc2(
                    client.clone(),
                    0,
                    Operation::Read(RecordRead::KvList { prefix: "long/".into() }),
                ),
            );
            let mut times = Vec::new();
            while long.lock().is_none() {
                let asked = cluster.now();
                let id = times.len() as u128 + 1;
                cluster
                    .complete(0, ask_dc2(client.clone(), id, Operation::StatusPeers))
                    .unwrap()
                    .unwrap();
                times.push(cluster.now() - asked);
                cluster.run(SECOND / 4);
            }
            let took = cluster.now() - began;
            assert!(long.lock().take().unwrap().unwrap().body.len() > len);
            // Includes acknowledgements, short requests, and packets that the queue has dropped.
            let sent =
                (cluster.network.links().traffic(8302).bytes - sent_before) as f64 / len as f64;
            println!("queue {queue:?}: {took:?}, {sent:.2} times the answer");
            assert!(sent < 1.5 && took < 32 * SECOND, "queue {queue:?}: {sent} in {took:?}");
            times.sort();
            assert!(times[times.len() / 2] < SECOND / 2, "queue {queue:?}: {times:?}");
            assert!(times[times.len() - 1] < 2 * SECOND, "queue {queue:?}: {times:?}");
        }
    }
}

#[test]
fn a_snapshot_crosses_a_thin_line_although_the_quorum_depends_on_it() {
    for seed in seeds::of(1..2) {
        let no_workload = Arc::new(|_, _, _: Arc<dyn RpcClient>, _| Box::pin(async {}) as _);
        let mut cluster = SimulatedCluster::new(super::credentials(), 3, 0, seed, no_workload);
        cluster.settings.snapshot_entries = 10;
        cluster.apply_faults(&ActiveFaults::default());
        cluster.run_until(30 * SECOND, "all servers vote", |cluster| {
            cluster.leader().and_then(|it| cluster.voters(it)).is_some_and(|it| it.len() == 3)
        });
        let leader = cluster.leader().unwrap();
        let away = (leader + 1) % 3;
        let mut random = SmallRng::seed_from_u64(seed);
        let mut put = |key: String, len: usize| {
            let value = (0..len).map(|_| random.random::<u8>()).collect();
            Operation::Write(RecordWrite::KvPut { key, value, flags: 0, cas: None })
        };

        cluster.crash(away);
        for number in 0..70 {
            let len = if number < 6 { 400_000 } else { 1 };
            cluster.request(leader, put(format!("key/{number}"), len)).unwrap();
        }
        cluster.crash((leader + 2) % 3);
        // A chunk takes five seconds, and heartbeats wait behind it.
        let line = Link { bandwidth: Some(200_000), queue: 3 * SECOND, ..Link::WAN };
        cluster.network.links().set(&[cluster.host(leader)], &[cluster.host(away)], line);
        cluster.start(away);

        cluster.run_until(90 * SECOND, "the server has caught up", |cluster| {
            cluster.state(away).is_some_and(|state| state.kv().get("key/69").is_some())
        });
        cluster.run(10 * SECOND);
        cluster.request(leader, put("after".to_owned(), 1)).unwrap();
    }
}

#[test]
fn a_client_agent_loses_no_time_when_its_nat_port_changes() {
    const AGENT: usize = 1;
    let no_workload = Arc::new(|_, _, _: Arc<dyn RpcClient>, _| Box::pin(async {}) as _);
    let mut cluster = SimulatedCluster::new(super::credentials(), 1, 1, 0, no_workload);
    cluster.apply_faults(&ActiveFaults::default());
    cluster.run(15 * SECOND);
    for _ in 0..3 {
        cluster.network.change_nat_ports(cluster.host(AGENT));
        let began = cluster.now();
        let put = Operation::Write(RecordWrite::KvPut {
            key: "key".into(),
            value: Bytes::new(),
            flags: 0,
            cas: None,
        });
        cluster.request(AGENT, put).unwrap();
        assert!(cluster.now() - began < SECOND / 2, "{:?}", cluster.now() - began);
        cluster.run(5 * SECOND);
    }
}
