//! Heartbeats on the WAN are only sent for monitored connections.

use std::time::Duration;

use bytes::Bytes;
use certs::{identity::Identity, verify::AcceptPolicy};
use simulated_network::SimulatedNetwork;
use tokio::time::{Instant, sleep};

use super::nodes::{ECHO, HANG, LinkNode, authority, bundle, keys, network, server, wan_pair};
use crate::{
    connections::heartbeat::HeartbeatRate,
    endpoint::path::{PathState, PeerPath},
    error::CallError,
};

/// Idle timeout of a connection.
const IDLE: Duration = Duration::from_secs(30);

fn is_down(path: &PeerPath) -> bool {
    matches!(path.state, PathState::Down { .. } | PathState::Dialing { after: Some(_) })
}

/// Two servers with an unmonitored connection that the first one dialled.
async fn connected(network: &SimulatedNetwork) -> (LinkNode, LinkNode) {
    let (a, b) = wan_pair(network);
    a.call(&b, ECHO, b"hello").await.unwrap();
    b.path_when(a.endpoint.local_addr(), PeerPath::is_up).await;
    (a, b)
}

#[tokio::test(start_paused = true)]
async fn unmonitored_connections_have_no_heartbeats_and_time_out() {
    let (a, b) = connected(&network()).await;
    let heartbeats = a.path_to(b.endpoint.local_addr()).unwrap().heartbeats;
    sleep(IDLE / 2).await;
    assert_eq!(a.path_to(b.endpoint.local_addr()).unwrap().heartbeats, heartbeats);
    a.call(&b, ECHO, b"use").await.unwrap();
    sleep(IDLE - Duration::from_secs(1)).await;
    assert_eq!(a.endpoint.open_connections(), 1);
    sleep(Duration::from_secs(5)).await;
    assert_eq!((a.endpoint.open_connections(), b.endpoint.open_connections()), (0, 0));
    assert!(a.endpoint.paths().is_empty() && b.endpoint.paths().is_empty());
    assert_eq!(a.call(&b, ECHO, b"again").await.unwrap(), "again");
}

#[tokio::test(start_paused = true)]
async fn either_side_can_set_the_heartbeat_rate() {
    for (dialler_watches, heartbeat_rate, rate) in [
        (true, HeartbeatRate::Normal, 10),
        (false, HeartbeatRate::Normal, 10),
        (true, HeartbeatRate::Fast, 33),
        (false, HeartbeatRate::Fast, 33),
    ] {
        let (a, b) = connected(&network()).await;
        let (watcher, other) = if dialler_watches { (&a, &b) } else { (&b, &a) };
        let at = other.endpoint.local_addr();
        watcher.endpoint.monitor(&other.target(), heartbeat_rate);
        let before = watcher.path_to(at).unwrap().heartbeats;
        sleep(Duration::from_secs(10)).await;
        let path = watcher.path_to(at).unwrap();
        let heartbeats = path.heartbeats - before;
        assert!(
            heartbeats.abs_diff(rate) <= 2,
            "{heartbeat_rate:?}, dialler: {dialler_watches}: {heartbeats}"
        );
        assert_eq!(path.heartbeats_lost, 0);
    }
}

#[tokio::test(start_paused = true)]
async fn mutual_monitoring_hardly_adds_heartbeats() {
    let (a, b) = connected(&network()).await;
    a.endpoint.monitor(&b.target(), HeartbeatRate::Normal);
    b.endpoint.monitor(&a.target(), HeartbeatRate::Normal);
    sleep(Duration::from_secs(30)).await;
    let heartbeats = a.path_to(b.endpoint.local_addr()).unwrap().heartbeats;
    assert!((28..36).contains(&heartbeats), "{heartbeats}");
}

#[tokio::test(start_paused = true)]
async fn both_sides_notice_a_one_way_failure_within_four_seconds() {
    for both in [true, false] {
        let network = network();
        let (a, b) = connected(&network).await;
        a.endpoint.monitor(&b.target(), HeartbeatRate::Normal);
        b.endpoint.monitor(&a.target(), HeartbeatRate::Normal);
        sleep(Duration::from_secs(7)).await;
        let at_a = a.endpoint.local_addr();
        let at_b = b.endpoint.local_addr();
        let cut = Instant::now();
        network.links().cut_one_way(&[at_b.ip()], &[at_a.ip()]);
        if both {
            network.links().cut_one_way(&[at_a.ip()], &[at_b.ip()]);
        }
        a.path_when(at_b, is_down).await;
        b.path_when(at_a, is_down).await;
        assert!(cut.elapsed() < Duration::from_secs(4), "{both}: {:?}", cut.elapsed());
    }
}

#[tokio::test(start_paused = true)]
async fn switching_to_the_fast_rate_checks_the_path_at_once() {
    let network = network();
    let (a, b) = connected(&network).await;
    sleep(Duration::from_secs(20)).await;
    let at_a = a.endpoint.local_addr();
    let at_b = b.endpoint.local_addr();
    network.links().cut_one_way(&[at_a.ip()], &[at_b.ip()]);
    network.links().cut_one_way(&[at_b.ip()], &[at_a.ip()]);
    let target = b.target();
    let began = Instant::now();
    let hanging = a.call_target(&target, HANG, Bytes::new());
    let watching = async { a.endpoint.monitor(&target, HeartbeatRate::Fast) };
    let (lost, ()) = tokio::join!(hanging, watching);
    assert!(matches!(lost, Err(CallError::ConnectionLost { sent: true, .. })), "{lost:?}");
    assert!(began.elapsed() < Duration::from_secs(2), "{:?}", began.elapsed());
}

#[tokio::test(start_paused = true)]
async fn a_released_connection_stays_while_in_use() {
    let (a, b) = wan_pair(&network());
    let target = b.target();
    let at = b.endpoint.local_addr();
    a.endpoint.monitor(&target, HeartbeatRate::Normal);
    a.path_when(at, PeerPath::is_up).await;
    a.endpoint.stop_monitoring(&target);
    sleep(IDLE / 2).await;
    assert_eq!(a.call(&b, ECHO, b"still").await.unwrap(), "still");
    assert!(a.path_to(at).unwrap().heartbeats <= 2);
    sleep(IDLE + Duration::from_secs(5)).await;
    assert_eq!(a.endpoint.open_connections(), 0);
    a.endpoint.monitor(&target, HeartbeatRate::Normal);
    a.path_when(at, PeerPath::is_up).await;
}

#[tokio::test(start_paused = true)]
async fn inbound_attempts_reveal_a_one_way_failure() {
    let network = network();
    let (a, b) = wan_pair(&network);
    a.endpoint.monitor(&b.target(), HeartbeatRate::Normal);
    b.endpoint.monitor(&a.target(), HeartbeatRate::Normal);
    let at_a = a.endpoint.local_addr();
    let at_b = b.endpoint.local_addr();
    b.path_when(at_a, PeerPath::is_up).await;
    a.path_when(at_b, PeerPath::is_up).await;
    network.links().cut_one_way(&[at_a.ip()], &[at_b.ip()]);
    let cut = Instant::now();
    sleep(Duration::from_secs(12)).await;
    for _ in 0..30 {
        let attempt = a.path_to(at_b).unwrap().inbound_attempt.expect("b tries to connect");
        assert!(attempt > cut && attempt.elapsed() < Duration::from_secs(10), "{attempt:?}");
        assert!(b.path_to(at_a).unwrap().inbound_attempt.is_none_or(|at| at < cut));
        sleep(Duration::from_secs(1)).await;
    }
}

#[tokio::test(start_paused = true)]
async fn a_recovered_server_triggers_retries_to_its_datacenter() {
    let network = network();
    let ca = authority();
    let start = |n: u8, me: Identity| {
        let addr = format!("10.0.{n}.1:8302");
        let keys = keys(bundle(&ca, &me, &[&ca]));
        LinkNode::accepting(&network, &addr, &me, keys, n.into(), AcceptPolicy::Servers)
    };
    let a = start(1, server("dc1", "a"));
    let peers = [start(2, server("dc2", "b")), start(3, server("dc2", "c"))];
    let at_a = a.endpoint.local_addr();
    let at = peers.each_ref().map(|it| it.endpoint.local_addr());
    peers.iter().for_each(|peer| a.endpoint.monitor(&peer.target(), HeartbeatRate::Normal));
    for n in 0..20 {
        for addr in at {
            a.path_when(addr, PeerPath::is_up).await;
            network.links().cut_one_way(&[at_a.ip()], &[addr.ip()]);
        }
        sleep(Duration::from_millis(20_000 + 370 * n)).await;
        network.links().heal_all();
        let [one, other] = at.map(async |addr| {
            a.path_when(addr, PeerPath::is_up).await;
            Instant::now()
        });
        let (one, other) = tokio::join!(one, other);
        let apart = one.max(other) - one.min(other);
        assert!(apart < Duration::from_millis(700), "{n}: {apart:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn lost_heartbeats_are_counted() {
    let network = network();
    let (a, b) = connected(&network).await;
    a.endpoint.monitor(&b.target(), HeartbeatRate::Fast);
    let at_a = a.endpoint.local_addr();
    let at_b = b.endpoint.local_addr();
    for _ in 0..10 {
        sleep(Duration::from_millis(1200)).await;
        network.links().cut_one_way(&[at_a.ip()], &[at_b.ip()]);
        sleep(Duration::from_millis(450)).await;
        network.links().heal_all();
    }
    let path = a.path_to(at_b).unwrap();
    assert!(path.is_up());
    assert!(
        (8..=25).contains(&path.heartbeats_lost),
        "{} of {}",
        path.heartbeats_lost,
        path.heartbeats
    );
}
