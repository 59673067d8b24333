//! The coordinates of a thousand agents cost one command every five seconds, and an update is
//! written before it is acknowledged.

use std::{sync::Arc, time::Duration};

use api::{
    catalog::{CatalogNode, Registration, Text},
    rpc::{RpcError, coordinate::CoordinateUpdate},
};
use state::{LogCommand, WriteOp};
use tokio::{
    task::JoinSet,
    time::{Instant, sleep},
};
use topology::Coordinate;

use super::cluster::RaftTestCluster;
use crate::{
    RaftError,
    coordinates::{CoordinateUpdateError, CoordinateWriter, writer},
};

const AGENTS: u64 = 1000;

fn name(number: u64) -> Text {
    format!("node-{number}").into()
}

fn update(number: u64, millis: u64) -> CoordinateUpdate {
    let coordinate = Coordinate { height: millis as f64 / 1000.0, ..Coordinate::ORIGIN };
    CoordinateUpdate { node: name(number), coordinate }
}

/// Starts a cluster with some registered nodes. Returns it with the ID of its leader and a
/// coordinate writer.
async fn cluster_with_inbox(seed: u64, nodes: u64) -> (RaftTestCluster, u64, CoordinateWriter) {
    let mut cluster = RaftTestCluster::new(3, seed);
    let leader = cluster.bootstrap().await;
    for number in 0..nodes {
        let node = CatalogNode { name: name(number), ..CatalogNode::default() };
        let op = WriteOp::Register(Arc::new(Registration { node, ..Registration::default() }));
        cluster.write(leader, LogCommand::new(None, &op)).await.unwrap();
    }
    let (inbox, run) = writer(cluster.raft(leader));
    tokio::spawn(run);
    (cluster, leader, inbox)
}

#[tokio::test(start_paused = true)]
async fn a_thousand_agents_cost_one_command_each_five_seconds() {
    let (cluster, leader, inbox) = cluster_with_inbox(31, AGENTS).await;
    let raft = cluster.raft(leader);
    let before = raft.status().last_index;
    let began = Instant::now();
    let mut updates = JoinSet::new();
    for number in 0..AGENTS {
        let inbox = inbox.clone();
        let raft = raft.clone();
        updates.spawn(async move {
            sleep(Duration::from_millis(number * 15)).await;
            let answer = inbox.write(update(number, number)).await.unwrap();
            assert_eq!(&*answer.body, b"true");
            let found = raft.state().coordinates().get(&name(number)).map(|it| it.coordinate);
            assert_eq!(found, Some(update(number, number).coordinate), "{number}");
        });
    }
    updates.join_all().await;
    let commands = raft.status().last_index - before;
    let took = began.elapsed();
    assert!(took < Duration::from_secs(21), "{took:?}");
    assert!(commands <= 5, "{commands} commands in {took:?}");
    cluster.wait_until_caught_up().await;
    let states = cluster.states();
    assert!(states.iter().all(|state| state == &states[0]));
    assert_eq!(states[0].coordinates().all().count() as u64, AGENTS);
}

#[tokio::test(start_paused = true)]
async fn the_first_update_after_a_pause_is_written_immediately() {
    let (_cluster, _, inbox) = cluster_with_inbox(32, 1).await;
    for seconds in [0, 6, 60] {
        sleep(Duration::from_secs(seconds)).await;
        let began = Instant::now();
        inbox.write(update(0, seconds)).await.unwrap();
        assert!(began.elapsed() < Duration::from_secs(1));
    }
}

#[tokio::test(start_paused = true)]
async fn coordinates_of_unknown_nodes_are_not_written() {
    let (_cluster, _, inbox) = cluster_with_inbox(33, 1).await;
    assert_eq!(&*inbox.write(update(7, 1)).await.unwrap().body, b"false");
    let invalid = Coordinate { height: f64::NAN, ..Coordinate::ORIGIN };
    let refused = inbox.write(CoordinateUpdate { node: name(0), coordinate: invalid }).await;
    assert!(
        matches!(refused, Err(CoordinateUpdateError::Rejected(RpcError::Bad(_)))),
        "{refused:?}"
    );
}

#[tokio::test(start_paused = true)]
async fn an_update_sent_to_a_follower_is_refused() {
    let (cluster, leader, _) = cluster_with_inbox(34, 1).await;
    let (inbox, run) = writer(cluster.raft(cluster.other(leader)));
    tokio::spawn(run);
    let refused = inbox.write(update(0, 1)).await;
    assert!(
        matches!(refused, Err(CoordinateUpdateError::Raft(RaftError::NotLeader { .. }))),
        "{refused:?}"
    );
}
