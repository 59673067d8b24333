//! What the faults of links do to datagrams and to streams.

use std::{future::poll_fn, io::ErrorKind, net::SocketAddr, time::Duration};

use bytes::Bytes;
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    time::{Instant, timeout},
};

use super::*;

const SECOND: Duration = Duration::from_secs(1);

const TCP: TcpSettings =
    TcpSettings { segment_len_max: 1400, acknowledge_timeout: Duration::from_secs(600) };

fn addr(host: u8) -> SocketAddr {
    SocketAddr::from(([10, 0, 0, host], 1))
}

async fn exchange(network: &SimulatedNetwork, count: u32) -> Vec<u32> {
    let a = network.bind_udp(addr(1)).unwrap();
    let b = network.bind_udp(addr(2)).unwrap();
    for number in 0..count {
        a.send(addr(2), Bytes::copy_from_slice(&number.to_be_bytes()));
        tokio::time::sleep(Duration::from_millis(1)).await;
    }
    let mut received = Vec::new();
    let wait = Duration::from_secs(5);
    while let Ok(Datagram { data, .. }) = tokio::time::timeout(wait, b.recv()).await {
        received.push(u32::from_be_bytes(data[..].try_into().unwrap()));
    }
    received
}

#[test]
fn packets_arrive_in_order_after_the_latency() {
    simulate(async {
        let network = SimulatedNetwork::new(1, Link::WAN);
        let begin = Instant::now();
        let received = exchange(&network, 1).await;
        assert_eq!(received, [0]);
        assert!(begin.elapsed() >= Link::WAN.latency);
        let others =
            SimulatedNetwork::new(1, Link { jitter: Duration::from_millis(50), ..Link::WAN });
        assert_eq!(exchange(&others, 100).await, (0..100).collect::<Vec<_>>());
    });
}

#[test]
fn lossy_link_drops_its_share_of_packets() {
    simulate(async {
        let network = SimulatedNetwork::new(3, Link::LAN.with_loss(0.2));
        let received = exchange(&network, 1000).await;
        assert!((700..900).contains(&received.len()), "{}", received.len());
    });
}

#[test]
fn one_way_cut_keeps_the_other_direction() {
    simulate(async {
        let network = SimulatedNetwork::new(4, Link::LAN);
        let a = network.bind_udp(addr(1)).unwrap();
        let b = network.bind_udp(addr(2)).unwrap();
        network.links().cut_one_way(&[addr(1).ip()], &[addr(2).ip()]);
        a.send(addr(2), Bytes::from_static(b"lost"));
        b.send(addr(1), Bytes::from_static(b"found"));
        assert_eq!(a.recv().await.data, "found");
        network.links().heal_all();
        a.send(addr(2), Bytes::from_static(b"healed"));
        assert_eq!(b.recv().await.data, "healed");
    });
}

#[test]
fn limited_bandwidth_delays_and_drops_packets() {
    simulate(async {
        let link = Link { bandwidth: Some(1070), ..Link::LAN };
        let network = SimulatedNetwork::new(5, link);
        let a = network.bind_udp(addr(1)).unwrap();
        let b = network.bind_udp(addr(2)).unwrap();
        let begin = Instant::now();
        for _ in 0..3 {
            a.send(addr(2), Bytes::from(vec![0; 400]));
        }
        b.recv().await;
        b.recv().await;
        assert!(begin.elapsed() >= Duration::from_millis(800));
        let wait = Duration::from_secs(9);
        assert!(
            tokio::time::timeout(wait, b.recv()).await.is_err(),
            "the third packet was dropped"
        );
    });
}

#[test]
fn dropped_socket_frees_its_address() {
    simulate(async {
        let network = SimulatedNetwork::new(6, Link::LAN);
        let first = network.bind_udp(addr(1)).unwrap();
        assert!(network.bind_udp(addr(1)).is_err());
        drop(first);
        assert!(network.bind_udp(addr(1)).is_ok());
    });
}

#[test]
fn removed_host_neither_sends_nor_receives() {
    simulate(async {
        let network = SimulatedNetwork::new(6, Link::LAN);
        let old = network.bind_udp(addr(1)).unwrap();
        let b = network.bind_udp(addr(2)).unwrap();
        network.remove_host(addr(1).ip());
        let new = network.bind_udp(addr(1)).unwrap();
        old.send(addr(2), Bytes::from_static(b"old"));
        new.send(addr(2), Bytes::from_static(b"new"));
        assert_eq!(b.recv().await.data, "new");
        drop(old);
        b.send(addr(1), Bytes::from_static(b"hello"));
        assert_eq!(new.recv().await.data, "hello");
    });
}

#[test]
fn same_seed_gives_same_trace() {
    let run = |seed| {
        simulate(async move {
            let network = SimulatedNetwork::new(seed, Link::WAN.with_loss(0.1));
            exchange(&network, 200).await;
            network.links().trace()
        })
    };
    assert_eq!(run(7), run(7));
    assert_ne!(run(7).hash, run(8).hash);
}

#[test]
fn flapping_link_is_up_and_down_in_turn() {
    let mut links = Links::new(1, Link { flapping: 2 * SECOND, ..Link::LAN });
    let arrives = [0, 1, 2, 3, 4].map(|at| links.send(at * SECOND, addr(1), addr(2), 9).is_some());
    assert_eq!(arrives, [true, true, false, false, true]);
}

#[test]
fn partition_separates_its_hosts_from_all_others() {
    let mut links = Links::new(1, Link::LAN);
    links.partition([addr(1).ip(), addr(2).ip()]);
    let arrives = [(1, 2), (1, 3), (3, 2), (3, 4)]
        .map(|(from, to)| links.send(SECOND, addr(from), addr(to), 9).is_some());
    assert_eq!(arrives, [true, false, false, true]);
}

async fn connect(network: &SimulatedNetwork, settings: TcpSettings) -> (TcpStream, TcpStream) {
    let listener = network.listen(addr(2)).unwrap();
    let client = network.connect(addr(1).ip(), addr(2), settings).await.unwrap();
    (client, poll_fn(|cx| listener.poll_accept(cx)).await.0)
}

/// Returns how long the transfer took.
async fn transfer(seed: u64, link: Link, len: u32) -> Duration {
    let network = SimulatedNetwork::new(seed, Link::WAN);
    let (mut client, mut server) = connect(&network, TCP).await;
    network.links().default = link;
    let sent: Vec<u8> = (0..len / 4).flat_map(u32::to_be_bytes).collect();
    let mut received = Vec::new();
    let began = Instant::now();
    let write = async {
        client.write_all(&sent).await.unwrap();
        drop(client);
    };
    tokio::join!(write, server.read_to_end(&mut received)).1.unwrap();
    assert!(received == sent, "seed {seed}: {} of {len} bytes", received.len());
    began.elapsed()
}

#[test]
fn stream_arrives_complete_and_in_order_despite_loss_and_reordering() {
    for seed in 0..20 {
        simulate(transfer(seed, Link { loss: 0.1, reordering: 0.2, ..Link::WAN }, 100_000));
    }
}

#[test]
fn stream_uses_the_bandwidth_of_its_link() {
    let link = Link { bandwidth: Some(300_000), queue: SECOND / 10, ..Link::WAN };
    let took = simulate(transfer(1, link, 3_000_000));
    assert!((10..12).contains(&took.as_secs()), "{took:?}");
}

#[test]
fn writer_waits_for_a_reader_that_does_not_read() {
    simulate(async {
        let (mut client, _server) = connect(&SimulatedNetwork::new(1, Link::LAN), TCP).await;
        assert!(timeout(60 * SECOND, client.write_all(&vec![0; 8 << 20])).await.is_err());
    });
}

#[test]
fn segments_above_the_mtu_let_the_connection_time_out() {
    simulate(async {
        let network = SimulatedNetwork::new(1, Link { mtu: 1400, ..Link::LAN });
        let settings = TcpSettings { acknowledge_timeout: SECOND, ..TCP };
        let (mut client, mut server) = connect(&network, settings).await;
        client.write_all(&[7; 1360]).await.unwrap();
        server.read_exact(&mut [0; 1360]).await.unwrap();
        client.write_all(&[7; 1361]).await.unwrap();
        assert_eq!(client.read_u8().await.unwrap_err().kind(), ErrorKind::TimedOut);
    });
}

#[test]
fn only_a_running_host_refuses_connections() {
    simulate(async {
        let network = SimulatedNetwork::new(1, Link::LAN);
        let connect = || timeout(60 * SECOND, network.connect(addr(1).ip(), addr(2), TCP));
        assert!(connect().await.is_err());
        let _socket = network.bind_udp(addr(2)).unwrap();
        assert_eq!(connect().await.unwrap().unwrap_err().kind(), ErrorKind::ConnectionRefused);
    });
}

#[test]
fn a_restarted_host_and_a_new_nat_port_reset_the_connection() {
    let faults: [fn(&SimulatedNetwork); 2] =
        [|it| it.remove_host(addr(2).ip()), |it| it.change_nat_ports(addr(1).ip())];
    for fault in faults {
        simulate(async {
            let network = SimulatedNetwork::new(1, Link::LAN);
            let (mut client, _server) = connect(&network, TCP).await;
            fault(&network);
            let _socket = network.bind_udp(addr(2)).unwrap();
            client.write_u8(7).await.unwrap();
            assert_eq!(client.read_u8().await.unwrap_err().kind(), ErrorKind::ConnectionReset);
        });
    }
}
