//! Calls on channels.

use std::{sync::atomic::Ordering, time::Duration};

use bytes::Bytes;
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    time::{Instant, timeout},
};
use topology::NodeRole;

use super::nodes::{
    ECHO, HANG, LENGTH, LinkNode, REJECT, authority, bundle, identity, keys, network, pair, server,
    wan_pair,
};
use crate::{
    error::CallError, frames::channel_frame, service::LinkRequest, sockets::KernelSockets,
};

/// The kernel chooses a free UDP port. On 127.0.0.1, a connection of another test could have the same
/// TCP port.
const ADDRESS: &str = "127.0.1.83:0";

/// Opens a channel from one node to the other. A client agent only does after many calls.
pub(super) async fn open(from: &LinkNode, to: &LinkNode) {
    let calls = if from.me.role == NodeRole::Client { 32 } else { 1 };
    for _ in 0..calls {
        assert!(!from.endpoint.has_channel(&to.target()));
        from.call(to, ECHO, b"").await.unwrap();
    }
    let opened = async {
        while !from.endpoint.has_channel(&to.target()) {
            tokio::time::sleep(Duration::from_millis(1)).await;
        }
    };
    timeout(Duration::from_secs(5), opened).await.expect("a channel opens");
}

/// Returns two nodes of a LAN and two of the WAN, with open channels.
async fn over_tcp_and_quic() -> [(LinkNode, LinkNode); 2] {
    let pairs = [pair(&network()), wan_pair(&network())];
    for (a, b) in &pairs {
        open(a, b).await;
    }
    pairs
}

/// Tells whether many calls need few UDP packets.
async fn uses_tcp(a: &LinkNode, b: &LinkNode) -> bool {
    let packets =
        || a.endpoint.packets_received(&b.target()).unwrap() - a.endpoint.replies(&b.target());
    let before = packets();
    for _ in 0..500 {
        a.call(b, ECHO, b"hello").await.unwrap();
    }
    packets() - before < 100
}

#[tokio::test(start_paused = true)]
async fn bodies_of_all_sizes_are_transferred() {
    for (a, b) in over_tcp_and_quic().await {
        for len in [0, 1, 40_000, channel_frame::REQUEST_LEN_MAX, 3_000_000] {
            let body: Vec<u8> = (0..len).map(|n| (n % 251) as u8).collect();
            assert_eq!(a.call(&b, ECHO, &body).await.unwrap(), body, "{len}");
        }
    }
}

#[tokio::test(start_paused = true)]
async fn a_long_reply_does_not_delay_others() {
    for (a, b) in over_tcp_and_quic().await {
        let long = vec![7; channel_frame::REQUEST_LEN_MAX];
        let (long, short) = tokio::join!(a.call(&b, ECHO, &long), a.call(&b, LENGTH, b"abc"));
        assert_eq!(
            (long.unwrap().len(), short.unwrap()),
            (channel_frame::REQUEST_LEN_MAX, "3".into())
        );
    }
}

#[tokio::test(start_paused = true)]
async fn calls_are_rejected_cancelled_and_time_out() {
    for (a, b) in over_tcp_and_quic().await {
        let error = a.call(&b, REJECT, b"").await.unwrap_err();
        assert!(matches!(error, CallError::Rejected { code: 99, .. }), "{error}");

        let target = b.target();
        let hanging = a.call_target(&target, HANG, Bytes::new());
        assert!(timeout(Duration::from_millis(300), hanging).await.is_err());
        b.service.dropped.notified().await;

        let deadline = Instant::now() + Duration::from_millis(300);
        let request = LinkRequest { kind: HANG, deadline, body: Bytes::new() };
        let error = a.endpoint.call(&target, request).await.unwrap_err();
        assert!(matches!(error, CallError::Deadline { sent: true }), "{error}");
        b.service.dropped.notified().await;
        assert_eq!(b.service.hanging.load(Ordering::SeqCst), 0);
    }
}

#[tokio::test(start_paused = true)]
async fn a_slow_peer_says_that_it_is_working() {
    for (a, b) in over_tcp_and_quic().await {
        let target = b.target();
        let replies = || a.endpoint.replies(&target);
        let before = replies();
        let hanging = a.call_target(&target, HANG, Bytes::new());
        assert!(timeout(Duration::from_millis(400), hanging).await.is_err());
        assert_eq!(replies(), before + 1);
    }
}

#[tokio::test(start_paused = true)]
async fn calls_end_with_the_connection() {
    for (a, b) in over_tcp_and_quic().await {
        let target = b.target();
        let (lost, ()) = tokio::join!(a.call_target(&target, HANG, Bytes::new()), async {
            tokio::time::sleep(Duration::from_millis(100)).await;
            b.endpoint.shutdown("test").await;
        });
        assert!(matches!(lost.unwrap_err(), CallError::ConnectionLost { sent: true, .. }));
    }
}

#[tokio::test]
async fn in_a_lan_calls_use_tcp() {
    let ca = authority();
    let start = |me, seed| {
        LinkNode::over(&KernelSockets, ADDRESS, &me, keys(bundle(&ca, &me, &[&ca])), seed)
    };
    let a = start(identity("dc1", NodeRole::Client, "a"), 1);
    let b = start(server("dc1", "b"), 2);
    open(&a, &b).await;
    assert!(uses_tcp(&a, &b).await);
}

#[tokio::test(start_paused = true)]
async fn calls_use_the_link_if_tcp_connections_keep_failing() {
    let network = network();
    let (a, b) = pair(&network);
    open(&a, &b).await;
    for _ in 0..3 {
        assert!(uses_tcp(&a, &b).await);
        network.change_nat_ports(a.endpoint.local_addr().ip());
        a.call(&b, ECHO, b"").await.unwrap_err();
        tokio::time::sleep(Duration::from_secs(2)).await;
    }
    assert!(a.endpoint.has_channel(&b.target()) && !uses_tcp(&a, &b).await);
}

#[tokio::test]
async fn a_stranger_can_not_open_a_channel() {
    let ca = authority();
    let me = server("dc1", "b");
    let node = LinkNode::over(&KernelSockets, ADDRESS, &me, keys(bundle(&ca, &me, &[&ca])), 1);
    let mut stream = tokio::net::TcpStream::connect(node.endpoint.local_addr()).await.unwrap();
    stream.write_all(&channel_frame::encode_hello(1)).await.unwrap();
    let mut answer = Vec::new();
    // The answer is a TLS alert at most.
    let _ = timeout(Duration::from_secs(5), stream.read_to_end(&mut answer)).await.unwrap();
    assert!(answer.len() < 16, "{answer:?}");
}

#[tokio::test]
async fn calls_use_the_link_if_another_program_has_the_tcp_port() {
    let other = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
    let addr = other.local_addr().unwrap().to_string();
    let ca = authority();
    let start = |addr: &str, me, seed| {
        LinkNode::over(&KernelSockets, addr, &me, keys(bundle(&ca, &me, &[&ca])), seed)
    };
    let a = start("127.0.0.1:0", server("dc1", "a"), 1);
    let b = start(&addr, server("dc1", "b"), 2);
    tokio::spawn(async move {
        while let Ok((stream, _)) = other.accept().await {
            drop(stream);
        }
    });
    open(&a, &b).await;
    assert_eq!(a.call(&b, ECHO, b"hello").await.unwrap(), "hello");
}
