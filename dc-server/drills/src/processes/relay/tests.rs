//! The relay between plain sockets instead of nodes.

use tokio::{net::UdpSocket, time::timeout};

use super::*;
use crate::processes::{RelayScope, loopback::LoopbackBlock};

const PORT: u16 = 8300;

const ARRIVES_WITHIN: Duration = Duration::from_secs(20);

struct RelayedNodes {
    relay: PacketRelay,
    hosts: [RelayedHost; 2],
    sockets: [UdpSocket; 2],
}

impl RelayedNodes {
    async fn start() -> Self {
        // Reserved until the process ends, because the tasks of the relay outlive the test.
        let block = Box::leak(Box::new(LoopbackBlock::claim(60, PORT).unwrap()));
        let hosts = [0, 1].map(|node| {
            let addresses = block.addresses(RelayScope::All)(0, node);
            RelayedHost {
                bound: addresses.own.into(),
                advertised: addresses.lan.into(),
                ports: vec![PORT],
            }
        });
        let relay = PacketRelay::bind(&hosts, 7).unwrap();
        let [first, second] = [0, 1].map(|nth| UdpSocket::bind((hosts[nth].bound, PORT)));
        Self { relay, sockets: [first.await.unwrap(), second.await.unwrap()], hosts }
    }

    fn set_link(&self, from: usize, to: usize, quality: LinkQuality) {
        self.relay.set_links([((self.hosts[from].bound, self.hosts[to].bound), quality)]);
    }

    fn advertised(&self, nth: usize) -> SocketAddr {
        (self.hosts[nth].advertised, PORT).into()
    }
}

async fn next(socket: &UdpSocket) -> (Vec<u8>, SocketAddr) {
    let mut buffer = [0; 2000];
    let (len, from) =
        timeout(ARRIVES_WITHIN, socket.recv_from(&mut buffer)).await.unwrap().unwrap();
    (buffer[..len].to_vec(), from)
}

#[tokio::test]
async fn nodes_see_only_advertised_addresses() {
    let nodes = RelayedNodes::start().await;
    let [first, second] = &nodes.sockets;
    first.send_to(b"there", nodes.advertised(1)).await.unwrap();
    assert_eq!(next(second).await, (b"there".to_vec(), nodes.advertised(0)));
    second.send_to(b"back", nodes.advertised(0)).await.unwrap();
    assert_eq!(next(first).await, (b"back".to_vec(), nodes.advertised(1)));
}

#[tokio::test]
async fn replies_reach_every_port() {
    let nodes = RelayedNodes::start().await;
    let ports = [0, 0, 0].map(|port| UdpSocket::bind((nodes.hosts[0].bound, port)));
    let ports = futures::future::try_join_all(ports).await.unwrap();
    for (nth, port) in ports.iter().enumerate() {
        port.send_to(&[nth as u8], nodes.advertised(1)).await.unwrap();
    }
    for _ in &ports {
        let (payload, from) = next(&nodes.sockets[1]).await;
        assert_eq!(from.ip(), nodes.hosts[0].advertised);
        nodes.sockets[1].send_to(&payload, from).await.unwrap();
    }
    for (nth, port) in ports.iter().enumerate() {
        assert_eq!(next(port).await, (vec![nth as u8], nodes.advertised(1)));
    }
}

#[tokio::test]
async fn links_are_cut_per_direction() {
    let nodes = RelayedNodes::start().await;
    let [first, second] = &nodes.sockets;
    nodes.set_link(0, 1, LinkQuality::CUT);
    first.send_to(b"lost", nodes.advertised(1)).await.unwrap();
    second.send_to(b"back", nodes.advertised(0)).await.unwrap();
    assert_eq!(next(first).await.0, b"back");
    while nodes.relay.lost() == 0 {
        tokio::task::yield_now().await;
    }
    nodes.set_link(0, 1, LinkQuality::default());
    first.send_to(b"found", nodes.advertised(1)).await.unwrap();
    assert_eq!(next(second).await.0, b"found");
}

#[tokio::test]
async fn delayed_packets_keep_their_order() {
    let nodes = RelayedNodes::start().await;
    let [first, second] = &nodes.sockets;
    let latency = Duration::from_millis(30);
    nodes.set_link(0, 1, LinkQuality { latency, jitter: latency, ..LinkQuality::default() });
    let sent = Instant::now();
    for nth in 0..50 {
        first.send_to(&[nth], nodes.advertised(1)).await.unwrap();
    }
    for nth in 0..50 {
        assert_eq!(next(second).await.0, [nth]);
        assert!(sent.elapsed() >= latency);
    }
}

#[tokio::test(start_paused = true)]
async fn idle_sender_sockets_are_closed() {
    let nodes = RelayedNodes::start().await;
    let port = UdpSocket::bind((nodes.hosts[0].bound, 0)).await.unwrap();
    let sender = port.local_addr().unwrap();
    let shared = Arc::clone(&nodes.relay.shared);
    let socket = shared.source(sender).unwrap();
    assert_eq!(shared.sockets.lock().len(), 3);
    sleep(FLOW_IDLE_MAX / 2).await;
    socket.last_used.store(shared.now().as_millis() as u64, Ordering::Relaxed);
    sleep(FLOW_IDLE_MAX * 3 / 4).await;
    assert_eq!(shared.sockets.lock().len(), 3);
    sleep(FLOW_IDLE_MAX).await;
    assert_eq!(shared.sockets.lock().len(), 2);
    assert!(shared.source("127.0.0.1:9".parse().unwrap()).is_none(), "unknown sender");
}
