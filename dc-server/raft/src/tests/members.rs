//! Servers that join, catch up, transfer leadership and leave.

use std::collections::BTreeMap;

use bytes::Bytes;
use state::{LogCommand, fixtures::set_key};

use super::cluster::{RaftTestCluster, get, set};
use crate::{RaftError, RaftRole};

#[tokio::test(start_paused = true)]
async fn a_late_server_catches_up_from_a_snapshot_and_votes() {
    let mut cluster = RaftTestCluster::new(3, 21);
    cluster.snapshot_entries = 16;
    let leader = cluster.bootstrap().await;
    for i in 0..200 {
        cluster.write(leader, set(i)).await.unwrap();
    }
    let raft = cluster.raft(leader);
    cluster.wait_until(|| (raft.status().snapshot_index > 150).then_some(())).await;
    cluster.start(4).await;
    raft.add_learner(4, cluster.peer(4)).await.unwrap();
    cluster.wait_until(|| (get(&cluster.raft(4).state(), 199) == Some(199)).then_some(())).await;
    assert!(cluster.raft(4).status().snapshot_index > 150, "no snapshot arrived");
    assert_eq!(cluster.raft(4).status().role, RaftRole::Learner);
    raft.promote([4].into()).await.unwrap();
    let voters = raft.servers().into_iter().filter(|server| server.voter).count();
    assert_eq!(voters, 4);
    cluster.crash(4);
    cluster.start(4).await;
    cluster.wait_until_caught_up().await;
    assert_eq!(cluster.raft(4).state(), raft.state());
}

#[tokio::test(start_paused = true)]
async fn a_removed_server_is_no_longer_a_member() {
    let mut cluster = RaftTestCluster::new(3, 22);
    let leader = cluster.bootstrap().await;
    let removed = cluster.other(leader);
    let raft = cluster.raft(leader);
    raft.remove_by_operator(removed, None).await.unwrap();
    assert!(raft.was_removed(removed), "autopilot must not add it again");
    let ids: Vec<u64> = raft.servers().into_iter().map(|server| server.id).collect();
    assert!(!ids.contains(&removed) && ids.len() == 2, "{ids:?}");
    cluster.write(leader, set(1)).await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn the_last_voter_can_not_be_removed() {
    let mut cluster = RaftTestCluster::new(1, 23);
    let leader = cluster.bootstrap().await;
    let refused = cluster.raft(leader).remove([leader].into()).await;
    assert!(matches!(refused, Err(RaftError::Refused(_))), "{refused:?}");
    cluster.write(leader, set(1)).await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn a_leaving_leader_transfers_leadership() {
    let mut cluster = RaftTestCluster::new(3, 24);
    let old = cluster.bootstrap().await;
    cluster.write(old, set(1)).await.unwrap();
    cluster.raft(old).step_down().await.unwrap();
    let new = cluster.leader_except(old).await;
    cluster.write(new, set(2)).await.unwrap();
    cluster.raft(new).remove([old].into()).await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn a_successor_that_never_reaches_a_quorum_is_no_leader() {
    let mut cluster = RaftTestCluster::new(3, 27);
    let old = cluster.bootstrap().await;
    cluster.write(old, set(1)).await.unwrap();
    cluster.wait_until_caught_up().await;
    let dead = cluster.other(old);
    let last = cluster.ids().into_iter().find(|id| ![old, dead].contains(id)).unwrap();
    cluster.crash(dead);

    // The old leader stops right after its vote, as with SIGTERM.
    let successor = cluster.raft(last);
    let raft = cluster.raft(old);
    let transfer = tokio::spawn(async move { raft.transfer_leadership(Some(last)).await });
    successor.leadership().wait_for(|status| status.leader == Some(last)).await.unwrap();
    cluster.isolate(old);
    transfer.abort();

    tokio::time::sleep(std::time::Duration::from_secs(5)).await;
    assert!(!successor.is_leader());
    assert_eq!(successor.leader(), None);
}

#[tokio::test(start_paused = true)]
async fn leadership_is_transferred_only_to_servers_that_respond() {
    for seed in seeds::of(30..34) {
        let mut cluster = RaftTestCluster::new(3, seed);
        let old = cluster.bootstrap().await;
        cluster.write(old, set(1)).await.unwrap();
        let raft = cluster.raft(old);
        let failed = cluster.other(old);
        let other = cluster.ids().into_iter().find(|id| ![old, failed].contains(id)).unwrap();
        cluster.crash(failed);
        let responds =
            |id| raft.servers().iter().any(|server| server.id == id && server.responsive);
        cluster.wait_until(|| (!responds(failed)).then_some(())).await;
        let refused = raft.transfer_leadership(Some(failed)).await;
        assert!(matches!(refused, Err(RaftError::Refused(_))), "{refused:?}");
        cluster.write(old, set(2)).await.unwrap();
        raft.transfer_leadership(None).await.unwrap();
        cluster.write(other, set(3)).await.unwrap();
    }
}

#[tokio::test(start_paused = true)]
async fn a_transfer_of_leadership_fails_if_raft_is_shut_down_meanwhile() {
    let mut cluster = RaftTestCluster::new(3, 26);
    let leader = cluster.bootstrap().await;
    cluster.write(leader, set(1)).await.unwrap();
    cluster.wait_until_caught_up().await;
    let raft = cluster.raft(leader);
    cluster.isolate(leader);
    let stop = async {
        tokio::time::sleep(std::time::Duration::from_millis(10)).await;
        raft.shutdown().await;
    };
    let (transfer, ()) = tokio::join!(raft.transfer_leadership(None), stop);
    assert!(matches!(transfer, Err(RaftError::Shutdown)), "{transfer:?}");
}

#[tokio::test(start_paused = true)]
async fn a_cluster_is_bootstrapped_once() {
    let mut cluster = RaftTestCluster::new(3, 25);
    let leader = cluster.bootstrap().await;
    assert!(cluster.raft(leader).is_bootstrapped().await.unwrap());
    let servers = BTreeMap::from([(leader, cluster.peer(leader))]);
    let repeated = cluster.raft(leader).bootstrap(servers).await;
    assert!(matches!(repeated, Err(RaftError::Refused(_))));
}

#[tokio::test(start_paused = true)]
async fn a_server_is_listed_with_its_new_address() {
    let mut cluster = RaftTestCluster::new(3, 26);
    let leader = cluster.bootstrap().await;
    let moved = cluster.other(leader);
    let mut peer = cluster.peer(moved);
    peer.addr.set_port(9300);
    cluster.raft(leader).add_learner(moved, peer.clone()).await.unwrap();
    let servers = cluster.raft(leader).servers();
    let server = servers.iter().find(|server| server.id == moved).unwrap();
    assert_eq!((server.addr, server.voter), (peer.addr, true));
}

#[tokio::test(start_paused = true)]
async fn a_new_server_at_the_address_of_a_lost_one_is_not_mistaken_for_it() {
    let mut cluster = RaftTestCluster::new(3, 25);
    let leader = cluster.bootstrap().await;
    for i in 0..20 {
        cluster.write(leader, set(i)).await.unwrap();
    }
    let lost = cluster.other(leader);
    cluster.crash(lost);
    cluster.reassign_address(lost, 4);
    cluster.start(4).await;
    for i in 20..40 {
        cluster.write(leader, set(i)).await.unwrap();
        tokio::time::sleep(std::time::Duration::from_millis(50)).await;
    }
    assert!(cluster.raft(leader).is_leader());
    assert_eq!(cluster.raft(4).status().last_index, 0, "it responded in place of the lost server");
    cluster.raft(leader).add_learner(4, cluster.peer(4)).await.unwrap();
    cluster.wait_until(|| (get(&cluster.raft(4).state(), 39) == Some(39)).then_some(())).await;
}

#[tokio::test(start_paused = true)]
async fn a_follower_catches_up_although_large_entries_take_longer_than_a_heartbeat() {
    let mut cluster = RaftTestCluster::new(3, 24);
    let leader = cluster.bootstrap().await;
    let follower = cluster.other(leader);
    cluster.isolate(follower);
    let value = Bytes::from(vec![7; 500 * 1024]);
    for number in 0..10 {
        let set = set_key(format!("large/{number}"), value.clone());
        cluster.write(leader, LogCommand::new(None, &set)).await.unwrap();
    }
    cluster.heal();
    cluster.wait_until_caught_up().await;
}
