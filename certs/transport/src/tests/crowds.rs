//! Many agents dial a server at once, or have to leave it.

use std::time::Duration;

use bytes::Bytes;
use certs::identity::Identity;
use tokio::{
    task::JoinSet,
    time::{Instant, sleep},
};
use topology::NodeRole;

use super::nodes::{
    ECHO, LinkNode, authority, bundle, identity, keys, network_with_latency, server,
};
use crate::config::LinkTarget;

/// Makes handshakes as slow as on a busy machine.
const RTT: Duration = Duration::from_millis(200);

#[tokio::test(start_paused = true)]
async fn the_excess_is_refused_and_other_servers_do_not_wait() {
    let network = network_with_latency(RTT / 2);
    let ca = authority();
    let start = |number: u8, me: Identity| {
        let addr = format!("10.0.0.{number}:8300");
        let keys = keys(bundle(&ca, &me, &[&ca]));
        LinkNode::start(&network, &addr, &me, keys, number.into())
    };
    let busy = start(1, server("dc1", "a"));
    let absent = LinkTarget { addr: "10.0.0.2:8300".parse().unwrap(), ..busy.target() };
    busy.call_target(&absent, ECHO, Bytes::new()).await.unwrap_err();

    let agent = |number| start(number, identity("dc1", NodeRole::Client, &format!("c{number}")));
    let mut calls = JoinSet::new();
    for agent in (10..160).map(agent) {
        let target = busy.target();
        calls.spawn(async move { agent.call_target(&target, ECHO, Bytes::new()).await });
    }
    sleep(RTT).await;
    let other = start(2, server("dc1", "b"));
    let began = Instant::now();
    other.call(&busy, ECHO, b"").await.unwrap();
    let took = began.elapsed();
    let answers = calls.join_all().await;

    assert!(took < 5 * RTT, "{took:?}");
    let errors: Vec<String> =
        answers.into_iter().filter_map(Result::err).map(|error| error.to_string()).collect();
    assert!((1..75).contains(&errors.len()), "{} calls failed", errors.len());
    assert!(
        errors.iter().all(|it| it.contains("too many connections or handshakes")),
        "{errors:?}"
    );
}

#[tokio::test(start_paused = true)]
async fn a_stopping_server_sends_its_agents_away_gradually_and_tells_them_why() {
    let network = network_with_latency(Duration::ZERO);
    let ca = authority();
    let start = |number: u8, me: Identity| {
        let addr = format!("10.0.0.{number}:8300");
        let keys = keys(bundle(&ca, &me, &[&ca]));
        LinkNode::start(&network, &addr, &me, keys, number.into())
    };
    let stopping = start(1, server("dc1", "a"));
    let other = start(2, server("dc1", "b"));
    let agent = |number| start(number, identity("dc1", NodeRole::Client, &format!("c{number}")));
    let agents: Vec<LinkNode> = (10..150).map(agent).collect();
    for node in agents.iter().chain([&other]) {
        node.call(&stopping, ECHO, b"").await.unwrap();
    }
    let connected =
        || agents.iter().filter(|it| it.endpoint.is_connected(&stopping.target())).count();
    let halfway = async {
        sleep(Duration::from_millis(40)).await;
        connected()
    };
    let ((), halfway) = tokio::join!(stopping.endpoint.release_clients(), halfway);
    sleep(RTT).await;
    assert!((115..125).contains(&halfway), "{halfway} of 140 agents were connected");
    assert_eq!(connected(), 100);
    let error = agents[139].call(&stopping, ECHO, b"").await.unwrap_err().to_string();
    assert!(error.ends_with("refused by the peer: it is stopping"), "{error}");
    other.call(&stopping, ECHO, b"").await.unwrap();
}
