//! What a server tells an agent that rarely pings it.

use std::time::Duration;

use bytes::Bytes;
use tokio::time::{Instant, sleep};
use topology::NodeRole;

use super::nodes::{LinkNode, authority, bundle, identity, keys, network, server};
use crate::connections::heartbeat::{HeartbeatRate, RARE_HEARTBEAT_INTERVAL};

const DELAY_MAX: Duration = Duration::from_millis(1100);

#[tokio::test(start_paused = true)]
async fn a_new_payload_and_a_removed_authority_do_not_wait_for_the_next_ping() {
    let network = network();
    let old = authority();
    let new = authority();
    let a = identity("dc1", NodeRole::Client, "a");
    let b = server("dc1", "b");
    let agent =
        LinkNode::start(&network, "10.0.0.1:0", &a, keys(bundle(&old, &a, &[&old, &new])), 1);
    let server =
        LinkNode::start(&network, "10.0.0.2:8300", &b, keys(bundle(&new, &b, &[&old, &new])), 2);
    let addr = server.endpoint.local_addr();
    agent.endpoint.monitor(&server.target(), HeartbeatRate::Rare(RARE_HEARTBEAT_INTERVAL));
    sleep(RARE_HEARTBEAT_INTERVAL * 2).await;
    let packets = || agent.endpoint.packets_received(&server.target()).unwrap();
    let before = packets();
    sleep(RARE_HEARTBEAT_INTERVAL * 4).await;
    assert!(packets() - before <= 12, "{} packets", packets() - before);

    for payload in ["leader 1", "no leader", "leader 2"] {
        *server.service.heartbeat_payload.lock() = Bytes::from(payload);
        let changed = Instant::now();
        agent.path_when(addr, |path| path.heartbeat_payload == payload).await;
        assert!(changed.elapsed() < DELAY_MAX, "{:?}", changed.elapsed());
    }

    server.keys.replace(bundle(&new, &b, &[&new])).unwrap();
    sleep(DELAY_MAX).await;
    assert!(!agent.path_to(addr).unwrap().is_up());
}
