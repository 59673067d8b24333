//! Heartbeats, reconnects, duplicate connections, restarts and garbage.

use std::{sync::atomic::Ordering, time::Duration};

use bytes::Bytes;
use rand::{Rng, RngExt, SeedableRng, rngs::SmallRng};
use simulated_network::Datagram;
use tokio::time::Instant;

use super::nodes::{ECHO, HANG, LinkNode, authority, bundle, keys, network, pair, server};
use crate::{
    config::LinkTarget,
    connections::{close::CloseCode, heartbeat::ANSWER_TIMEOUT},
    endpoint::path::{PathState, PeerPath},
    error::{CallError, ConnectError},
};

fn is_down(path: &PeerPath) -> bool {
    matches!(path.state, PathState::Down { .. } | PathState::Dialing { after: Some(_) })
}

fn failure_reason(path: &PeerPath) -> String {
    match &path.state {
        PathState::Down { reason, .. } | PathState::Dialing { after: Some((_, reason)) } => {
            reason.to_string()
        }
        state => panic!("{state:?}"),
    }
}

#[tokio::test(start_paused = true)]
async fn a_broken_path_is_noticed_by_both_sides_within_three_seconds() {
    let network = network();
    let (a, b) = pair(&network);
    a.endpoint.connect(&b.target());
    let at_a = a.endpoint.local_addr();
    let at_b = b.endpoint.local_addr();
    a.path_when(at_b, PeerPath::is_up).await;
    b.path_when(at_a, PeerPath::is_up).await;
    let target = b.target();
    let hanging = a.call_target(&target, HANG, Bytes::new());
    let cut = async {
        tokio::time::sleep(Duration::from_millis(100)).await;
        network.links().cut_one_way(&[at_a.ip()], &[at_b.ip()]);
        network.links().cut_one_way(&[at_b.ip()], &[at_a.ip()]);
        Instant::now()
    };
    let (error, cut) = tokio::join!(hanging, cut);
    let error = error.unwrap_err();
    assert!(matches!(error, CallError::ConnectionLost { sent: true, .. }), "{error}");
    assert!(error.to_string().contains("no packet for"), "{error}");
    let noticed = cut.elapsed();
    assert!(noticed > ANSWER_TIMEOUT && noticed < Duration::from_secs(3), "{noticed:?}");
    let path = a.path_when(at_b, is_down).await;
    assert!(
        failure_reason(&path).contains("no packet for")
            || failure_reason(&path).contains("no response"),
        "{path:?}"
    );
    while b.path_to(at_a).is_some_and(|path| path.is_up()) {
        b.endpoint.changes().changed().await.unwrap();
    }
    assert!(cut.elapsed() < Duration::from_secs(3));
}

#[tokio::test(start_paused = true)]
async fn a_path_that_fails_in_one_direction_is_closed() {
    let network = network();
    let (a, b) = pair(&network);
    a.endpoint.connect(&b.target());
    let at_a = a.endpoint.local_addr();
    let at_b = b.endpoint.local_addr();
    a.path_when(at_b, PeerPath::is_up).await;
    network.links().cut_one_way(&[at_b.ip()], &[at_a.ip()]);
    let cut = Instant::now();
    a.path_when(at_b, is_down).await;
    assert!(cut.elapsed() < Duration::from_secs(3));
}

#[tokio::test(start_paused = true)]
async fn a_kept_connection_is_restored_after_a_partition() {
    let network = network();
    let (a, b) = pair(&network);
    a.endpoint.connect(&b.target());
    let at_a = a.endpoint.local_addr();
    let at_b = b.endpoint.local_addr();
    a.path_when(at_b, PeerPath::is_up).await;
    network.links().cut_one_way(&[at_a.ip()], &[at_b.ip()]);
    a.path_when(at_b, is_down).await;
    tokio::time::sleep(Duration::from_secs(60)).await;
    network.links().heal_all();
    let healed = Instant::now();
    a.path_when(at_b, PeerPath::is_up).await;
    assert!(healed.elapsed() < Duration::from_secs(4), "{:?}", healed.elapsed());
    assert_eq!(a.call(&b, ECHO, b"again").await.unwrap(), "again");
}

#[tokio::test(start_paused = true)]
async fn heartbeat_payloads_reach_the_peer() {
    let (a, b) = pair(&network());
    *a.service.heartbeat_payload.lock() = Bytes::from_static(b"i am a");
    a.endpoint.connect(&b.target());
    let at_a = a.endpoint.local_addr();
    let at_b = b.endpoint.local_addr();
    b.path_when(at_a, |path| path.heartbeat_payload == "i am a").await;
    *b.service.heartbeat_payload.lock() = Bytes::from_static(b"leader, term 3");
    let path = a.path_when(at_b, |path| path.heartbeat_payload == "leader, term 3").await;
    assert_eq!(path.peer.unwrap().to_string(), "server b of dc1");
    assert!(path.rtt.unwrap() < Duration::from_millis(50), "{:?}", path.rtt);
    assert!(
        path.heartbeats > 0 && path.heartbeats_lost <= 1,
        "{} {}",
        path.heartbeats,
        path.heartbeats_lost
    );
}

#[tokio::test(start_paused = true)]
async fn simultaneous_dials_end_with_one_connection() {
    let (a, b) = pair(&network());
    let to_a = a.target();
    let to_b = b.target();
    let call_a = b.call_target(&to_a, ECHO, Bytes::from_static(b"x"));
    let call_b = a.call_target(&to_b, ECHO, Bytes::from_static(b"y"));
    let (one, two) = tokio::join!(call_a, call_b);
    assert_eq!((one.unwrap(), two.unwrap()), ("x".into(), "y".into()));
    for _ in 0..10 {
        tokio::time::sleep(Duration::from_secs(1)).await;
        a.call(&b, ECHO, b"y").await.unwrap();
        b.call(&a, ECHO, b"x").await.unwrap();
    }
    assert_eq!(a.endpoint.open_connections(), 1);
    assert_eq!(b.endpoint.open_connections(), 1);
}

#[tokio::test(start_paused = true)]
async fn a_duplicate_takes_over_if_the_peer_has_lost_the_preferred_connection() {
    // One of the two prefers the connection that it has dialled.
    for is_swapped in [false, true] {
        let network = network();
        let (one, other) = pair(&network);
        let (a, b) = if is_swapped { (other, one) } else { (one, other) };
        let at_a = a.endpoint.local_addr();
        let at_b = b.endpoint.local_addr();
        b.endpoint.connect(&a.target());
        let before = b.path_when(at_a, PeerPath::is_up).await.state;
        tokio::time::sleep(Duration::from_millis(100)).await;
        network.links().cut_one_way(&[at_a.ip()], &[at_b.ip()]);
        a.endpoint.0.live_connections.load()[&at_b].close(CloseCode::Replaced, "lost");
        tokio::time::sleep(Duration::from_millis(20)).await;
        network.links().heal_all();
        a.call(&b, ECHO, b"new").await.unwrap();
        tokio::time::sleep(2 * ANSWER_TIMEOUT).await;
        // Behind a gateway that has failed, b could not dial again.
        assert_eq!(b.path_to(at_a).unwrap().state, before);
        b.call(&a, ECHO, b"back").await.unwrap();
    }
}

#[tokio::test(start_paused = true)]
async fn a_restarted_peer_is_reached_at_once() {
    let network = network();
    let ca = authority();
    let me = server("dc1", "a");
    let peer = server("dc1", "b");
    let a = LinkNode::start(&network, "10.0.0.1:8300", &me, keys(bundle(&ca, &me, &[&ca])), 1);
    let peer_keys = keys(bundle(&ca, &peer, &[&ca]));
    let b = LinkNode::start(&network, "10.0.0.2:8300", &peer, peer_keys.clone(), 2);
    a.endpoint.connect(&b.target());
    a.path_when(b.endpoint.local_addr(), PeerPath::is_up).await;
    // Its process is killed and restarts with the same address and key.
    let restarted_node = LinkNode::start(&network, "10.0.0.2:8300", &peer, peer_keys, 2);
    let restarted = Instant::now();
    let addr = restarted_node.endpoint.local_addr();
    let path = a.path_when(addr, is_down).await;
    assert!(failure_reason(&path).contains("restarted"), "{path:?}");
    a.path_when(addr, PeerPath::is_up).await;
    assert!(restarted.elapsed() < Duration::from_secs(1), "{:?}", restarted.elapsed());
    assert_eq!(a.call(&restarted_node, ECHO, b"hello").await.unwrap(), "hello");
}

#[tokio::test(start_paused = true)]
async fn a_restarted_peer_that_dials_replaces_its_old_connection() {
    let network = network();
    let (a, b) = pair(&network);
    a.call(&b, ECHO, b"").await.unwrap();
    let me = b.me.clone();
    let restarted_node = LinkNode::start(&network, "10.0.0.2:8300", &me, b.keys.clone(), 77);
    restarted_node.call(&a, ECHO, b"back").await.unwrap();
    assert_eq!(a.call(&restarted_node, ECHO, b"hello").await.unwrap(), "hello");
    assert_eq!(restarted_node.service.answered.load(Ordering::SeqCst), 1);
}

#[tokio::test(start_paused = true)]
async fn peers_notice_a_shutdown_at_once() {
    let network = network();
    let (a, b) = pair(&network);
    a.endpoint.connect(&b.target());
    let at_b = b.endpoint.local_addr();
    a.path_when(at_b, PeerPath::is_up).await;
    let began = Instant::now();
    let (path, ()) = tokio::join!(a.path_when(at_b, is_down), b.endpoint.shutdown("leaving"));
    assert!(failure_reason(&path).contains("leaving"), "{path:?}");
    assert!(began.elapsed() < Duration::from_secs(2), "{:?}", began.elapsed());
    b.run.await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn a_stopped_endpoint_closes_its_connections() {
    let network = network();
    let (a, b) = pair(&network);
    a.call(&b, ECHO, b"").await.unwrap();
    b.run.abort();
    let at_b = b.endpoint.local_addr();
    let path = a.path_when(at_b, is_down).await;
    assert!(failure_reason(&path).contains("stopped"), "{path:?}");
}

#[tokio::test(start_paused = true)]
async fn disconnect_ends_a_kept_connection_for_good() {
    let network = network();
    let (a, b) = pair(&network);
    a.endpoint.connect(&b.target());
    let at_a = a.endpoint.local_addr();
    let at_b = b.endpoint.local_addr();
    b.path_when(at_a, PeerPath::is_up).await;
    a.path_when(at_b, PeerPath::is_up).await;
    a.endpoint.disconnect(&b.target());
    tokio::time::sleep(Duration::from_secs(5)).await;
    assert_eq!((a.endpoint.open_connections(), b.endpoint.open_connections()), (0, 0));
}

#[tokio::test(start_paused = true)]
async fn garbage_packets_are_harmless() {
    let seed = 3;
    println!("seed {seed}");
    let network = network();
    let (a, b) = pair(&network);
    a.call(&b, ECHO, b"").await.unwrap();
    let mut random = SmallRng::seed_from_u64(seed);
    let at_b = b.endpoint.local_addr();
    for n in 0..5_000_u32 {
        let mut packet = vec![0; random.random_range(1..1400)];
        random.fill_bytes(&mut packet);
        if n % 3 == 0 {
            // Looks like the first packet of a connection.
            packet[0] = 0xc0;
            packet.truncate(1200);
            packet.resize(1200, 0);
            packet[1..5].copy_from_slice(&[0, 0, 0, 1]);
        }
        let from = if n % 2 == 0 { a.endpoint.local_addr() } else { "10.9.9.9:1".parse().unwrap() };
        network.inject(Datagram { from, to: at_b, data: packet.into() });
    }
    assert_eq!(a.call(&b, ECHO, b"still").await.unwrap(), "still");
    assert_eq!(b.endpoint.paths().len(), 1);
}

#[tokio::test(start_paused = true)]
async fn runs_with_the_same_seed_are_identical() {
    async fn run(seed: u64) -> Vec<(Duration, u32, bool)> {
        let network = network();
        let (a, b) = pair(&network);
        a.endpoint.connect(&b.target());
        let at_a = a.endpoint.local_addr();
        let at_b = b.endpoint.local_addr();
        let began = Instant::now();
        let mut random = SmallRng::seed_from_u64(seed);
        let mut seen = Vec::new();
        for _ in 0..20 {
            if random.random_bool(0.3) {
                network.links().cut_one_way(&[at_a.ip()], &[at_b.ip()]);
            } else {
                network.links().heal_all();
            }
            tokio::time::sleep(Duration::from_millis(random.random_range(100..2000))).await;
            let path = a.path_to(at_b).unwrap();
            seen.push((began.elapsed(), path.heartbeats, path.is_up()));
        }
        seen
    }
    assert_eq!(run(5).await, run(5).await);
}

#[tokio::test(start_paused = true)]
async fn spread_retries_are_rare_until_the_last_connection_is_lost() {
    const SPREAD: Duration = Duration::from_secs(3000);
    let network = network();
    let ca = authority();
    let [a, b, c] = [1, 2, 3].map(|number| {
        let me = server("dc1", &format!("s{number}"));
        let addr = format!("10.0.0.{number}:8300");
        LinkNode::start(&network, &addr, &me, keys(bundle(&ca, &me, &[&ca])), number)
    });
    let [at_a, at_b, at_c] = [&a, &b, &c].map(|node| node.endpoint.local_addr());
    a.endpoint.spread_retries(SPREAD);
    network.links().cut_one_way(&[at_a.ip()], &[at_b.ip()]);
    a.endpoint.connect(&b.target());
    a.path_when(at_b, is_down).await;
    network.links().heal_all();

    // A first attempt does not wait.
    a.endpoint.connect(&c.target());
    a.path_when(at_c, PeerPath::is_up).await;
    tokio::time::sleep(Duration::from_secs(10)).await;
    assert!(is_down(&a.path_to(at_b).unwrap()));
    let error = a.call(&b, ECHO, b"").await.unwrap_err();
    assert!(matches!(error, CallError::Dial(ConnectError::BackingOff { .. })), "{error}");

    c.endpoint.shutdown("test").await;
    let lost = Instant::now();
    a.path_when(at_b, PeerPath::is_up).await;
    assert!(lost.elapsed() < Duration::from_secs(1), "{:?}", lost.elapsed());
}

#[tokio::test(start_paused = true)]
async fn spread_retries_reach_each_peer_while_the_others_stay_down() {
    const SPREAD: Duration = Duration::from_secs(10);
    let network = network();
    let (a, b) = pair(&network);
    let at_a = a.endpoint.local_addr();
    let at_b = b.endpoint.local_addr();
    a.endpoint.spread_retries(SPREAD);
    network.links().cut_one_way(&[at_a.ip()], &[at_b.ip()]);
    for addr in ["10.0.0.0:8300".parse().unwrap(), at_b, "10.0.0.9:8300".parse().unwrap()] {
        a.endpoint.connect(&LinkTarget { addr, ..b.target() });
    }
    tokio::time::sleep(10 * SPREAD).await;
    network.links().heal_all();
    let healed = Instant::now();
    a.path_when(at_b, PeerPath::is_up).await;
    assert!(healed.elapsed() < 4 * SPREAD, "{:?}", healed.elapsed());
}
