//! Misbehaving peers: slow, malformed or excessive input only affects the own stream or connection.

use std::{sync::atomic::Ordering, time::Duration};

use bytes::{BufMut, Bytes, BytesMut};
use certs::ca::Authority;
use quinn::{Connection, ReadError, RecvStream, SendStream, TokioRuntime, VarInt};
use rand::{SeedableRng, rngs::SmallRng};
use simulated_network::SimulatedNetwork;
use tokio::{task::JoinSet, time::Instant};
use topology::NodeRole;

use super::nodes::{ECHO, HANG, LinkNode, authority, bundle, identity, keys, network, server};
use crate::{
    config::NetworkProfile,
    connections::settings,
    frames::{
        body::{ReadStreamError, read_to_end},
        header::RequestHeader,
    },
    service::{REQUEST_LEN_MAX, ServiceRejection},
    sockets::{KernelSockets, SocketFactory},
};

/// A server and a misbehaving peer with a valid certificate.
struct AbuseScenario {
    network: SimulatedNetwork,
    ca: Authority,
    node: LinkNode,
    peer: Connection,
}

async fn scenario() -> AbuseScenario {
    let network = network();
    let ca = authority();
    let me = server("dc1", "a");
    let node = LinkNode::start(&network, "10.0.0.1:8300", &me, keys(bundle(&ca, &me, &[&ca])), 1);
    let bad = identity("dc1", NodeRole::Client, "bad");
    let keys = keys(bundle(&ca, &bad, &[&ca]));
    let socket = network.udp("10.0.0.9:0".parse().unwrap()).unwrap();
    let settings = settings::endpoint(&bad, &keys, &mut SmallRng::seed_from_u64(9));
    let runtime = std::sync::Arc::new(TokioRuntime);
    let quic = quinn::Endpoint::new_with_abstract_socket(settings, None, socket, runtime).unwrap();
    let target = node.target();
    let client = settings::client(&keys, NetworkProfile::Lan, &target.expect).unwrap();
    let peer = quic.connect_with(client, target.addr, "server").unwrap().await.unwrap();
    AbuseScenario { network, ca, node, peer }
}

fn header(kind: u16) -> Bytes {
    RequestHeader { kind: crate::RequestKind(kind), time_left: Duration::from_secs(60) }.encode()
}

/// Returns the rejection code, or the error of the stream.
async fn code(receive: &mut RecvStream) -> Result<u16, ReadError> {
    match read_to_end(receive, 1 << 20).await {
        Ok(reply) => Ok(u16::from_be_bytes([reply[0], reply[1]])),
        Err(ReadStreamError::Read(error)) => Err(error),
        Err(ReadStreamError::TooLong) => panic!("reply too long"),
    }
}

impl AbuseScenario {
    async fn send(&self, bytes: &[u8]) -> (SendStream, RecvStream) {
        let (mut send, receive) = self.peer.open_bi().await.unwrap();
        send.write_all(bytes).await.unwrap();
        (send, receive)
    }

    /// Checks that another peer is served normally.
    async fn others_are_served(&self, seed: u64) {
        let me = server("dc1", "good");
        let keys = keys(bundle(&self.ca, &me, &[&self.ca]));
        let other = LinkNode::start(&self.network, "10.0.0.2:0", &me, keys, seed);
        let began = Instant::now();
        assert_eq!(other.call(&self.node, ECHO, b"fine").await.unwrap(), "fine");
        assert!(began.elapsed() < Duration::from_millis(500), "{:?}", began.elapsed());
    }
}

#[tokio::test(start_paused = true)]
async fn malformed_requests_are_rejected_with_a_reason() {
    let scenario = scenario().await;
    for bytes in [&b""[..], &[1, 0, 1], &[9, 0, 1, 0, 0, 0, 9, 1]] {
        let (mut send, mut receive) = scenario.send(bytes).await;
        send.finish().unwrap();
        assert_eq!(code(&mut receive).await, Ok(ServiceRejection::MALFORMED), "{bytes:?}");
    }
    assert_eq!(scenario.node.service.answered.load(Ordering::SeqCst), 0);
}

#[tokio::test(start_paused = true)]
async fn a_slow_header_times_out() {
    let scenario = scenario().await;
    let began = Instant::now();
    let (_send, mut receive) = scenario.send(&[1]).await;
    assert!(matches!(code(&mut receive).await, Err(ReadError::Reset(_))));
    assert!(began.elapsed() < Duration::from_secs(3), "{:?}", began.elapsed());
    scenario.others_are_served(2).await;
}

#[tokio::test(start_paused = true)]
async fn a_slow_body_times_out() {
    let scenario = scenario().await;
    let (mut send, mut receive) = scenario.send(&header(ECHO.0)).await;
    let trickle = async {
        while send.write_all(b"x").await.is_ok() {
            // Heartbeats keep the connection open.
            let _ = scenario.peer.send_datagram(ping());
            tokio::time::sleep(Duration::from_secs(1)).await;
        }
    };
    let began = Instant::now();
    tokio::join!(trickle, async {
        assert!(matches!(code(&mut receive).await, Err(ReadError::Reset(_))));
    });
    assert!(began.elapsed() < Duration::from_secs(35), "{:?}", began.elapsed());
    assert_eq!(scenario.node.service.answered.load(Ordering::SeqCst), 0);
}

fn ping() -> Bytes {
    let mut ping = BytesMut::from(&[0][..]);
    ping.put_u64(4711);
    ping.put_u64(1);
    ping.freeze()
}

#[tokio::test(start_paused = true)]
async fn truncated_bodies_are_not_served() {
    let scenario = scenario().await;
    let (mut send, mut receive) = scenario.send(&header(ECHO.0)).await;
    send.write_all(b"delete every").await.unwrap();
    send.reset(VarInt::from_u32(1)).unwrap();
    assert!(code(&mut receive).await.is_err());
    assert_eq!(scenario.node.service.answered.load(Ordering::SeqCst), 0);
}

#[tokio::test(start_paused = true)]
async fn oversized_bodies_are_rejected() {
    let scenario = scenario().await;
    let (mut send, mut receive) = scenario.send(&header(ECHO.0)).await;
    let chunk = vec![0; 1 << 20];
    let mut sent = 0;
    while sent <= REQUEST_LEN_MAX + chunk.len() && send.write_all(&chunk).await.is_ok() {
        sent += chunk.len();
    }
    assert_eq!(code(&mut receive).await, Ok(ServiceRejection::TOO_LARGE));
    assert_eq!(scenario.node.service.answered.load(Ordering::SeqCst), 0);
}

#[tokio::test(start_paused = true)]
async fn stalled_large_bodies_do_not_block_other_requests() {
    let scenario = scenario().await;
    let mut stalled = Vec::new();
    for _ in 0..20 {
        let (mut send, receive) = scenario.send(&header(ECHO.0)).await;
        send.write_all(&vec![0; 200 << 10]).await.unwrap();
        stalled.push((send, receive));
    }
    let (mut send, mut receive) = scenario.send(&header(ECHO.0)).await;
    send.finish().unwrap();
    assert_eq!(code(&mut receive).await, Ok(0));
    scenario.others_are_served(2).await;
}

#[tokio::test(start_paused = true)]
async fn a_peer_without_heartbeats_is_disconnected() {
    let scenario = scenario().await;
    let began = Instant::now();
    let error = scenario.peer.closed().await;
    assert!(error.to_string().contains("no packet for"), "{error}");
    assert!(began.elapsed() < Duration::from_secs(4), "{:?}", began.elapsed());
}

#[tokio::test(start_paused = true)]
async fn the_number_of_open_streams_is_limited() {
    let scenario = scenario().await;
    let mut request = header(HANG.0).to_vec();
    request.extend_from_slice(b"body");
    let mut open = Vec::new();
    for _ in 0..settings::STREAMS_START {
        let (mut send, receive) = scenario.send(&request).await;
        send.finish().unwrap();
        open.push(receive);
    }
    scenario.others_are_served(2).await;
    assert!(scenario.node.service.hanging.load(Ordering::SeqCst) <= open.len());
}

#[tokio::test(start_paused = true)]
async fn a_hundred_simultaneous_clients_are_served() {
    let network = network();
    let ca = authority();
    let me = server("dc1", "a");
    let node = LinkNode::start(&network, "10.0.0.1:8300", &me, keys(bundle(&ca, &me, &[&ca])), 1);
    let mut dialling = JoinSet::new();
    for n in 0..100 {
        let me = identity("dc1", NodeRole::Client, &format!("c{n}"));
        let client =
            LinkNode::start(&network, "10.0.0.2:0", &me, keys(bundle(&ca, &me, &[&ca])), n);
        let target = node.target();
        dialling.spawn(async move {
            let reply = client.call_target(&target, ECHO, Bytes::from_static(b"x")).await;
            (client, reply)
        });
    }
    let served = dialling.join_all().await;
    for (client, reply) in &served {
        assert_eq!(reply.as_ref().unwrap(), "x", "{}", client.me);
    }
    assert_eq!(node.endpoint.paths().len(), 100);
}

#[tokio::test]
async fn calls_work_over_kernel_sockets() {
    let ca = authority();
    let open = |name: &str, seed| {
        let me = server("dc1", name);
        LinkNode::over(&KernelSockets, "127.0.0.1:0", &me, keys(bundle(&ca, &me, &[&ca])), seed)
    };
    let a = open("a", 1);
    let b = open("b", 2);
    assert_ne!(a.endpoint.local_addr().port(), 0);
    assert_eq!(a.call(&b, ECHO, b"hello").await.unwrap(), "hello");
    let body = vec![7; 1 << 20];
    assert_eq!(b.call(&a, ECHO, &body).await.unwrap(), body);
}
