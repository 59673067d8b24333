//! Two clusters with the same datacenter name: which is accepted, which is rejected, and when the
//! name is free.

use std::{collections::BTreeSet, net::SocketAddr};

use rand::{RngExt, SeedableRng, rngs::SmallRng};
use uuid::Uuid;

use super::{
    addr,
    network::{GossipNetwork, profile, secs},
};
use crate::{
    gossip::{GossipConfig, GossipEvent, GossipInput, cluster_conflict::NAME_HOLD_DURATION},
    member::{CLUSTER_TAG, MemberProfile, MemberStatus, PoolMember},
    name::NodeId,
};

const OLD: &str = "old";
const NEW: &str = "new";

/// Servers of dc1, whose view is checked.
const OBSERVERS: [u16; 2] = [0, 1];

fn server(number: u16, dc: &str, cluster: Option<&str>) -> MemberProfile {
    let tags = cluster.map(|cluster| (CLUSTER_TAG.to_owned(), cluster.to_owned()));
    let tags = tags.into_iter().collect();
    MemberProfile { tags, ..profile(&format!("s{number}"), dc, number) }
}

/// Starts a server, which joins through s0 and s1.
fn boot(net: &mut GossipNetwork, profile: MemberProfile) {
    let at = net.boot(profile);
    net.input(at, GossipInput::Join(vec![addr(0), addr(1)]));
}

/// Creates two servers of dc1, and servers with these numbers in the old cluster of dc2.
fn old_cluster(seed: u64, numbers: &[u16]) -> GossipNetwork {
    let mut net = GossipNetwork::new(GossipConfig::wan(), seed);
    OBSERVERS.iter().for_each(|number| boot(&mut net, server(*number, "dc1", Some("one"))));
    numbers.iter().for_each(|number| boot(&mut net, server(*number, "dc2", Some(OLD))));
    net.wait_for(secs(60.0), GossipNetwork::has_converged);
    net
}

/// Returns the cluster IDs of all dc2 members that a node knows, whether they are alive or not.
fn known_clusters(net: &GossipNetwork, at: SocketAddr) -> BTreeSet<String> {
    let dc2 = |member: &&PoolMember| member.profile.dc.as_str() == "dc2";
    let members = net.engine(at).members().filter(dc2);
    members.filter_map(|member| member.profile.cluster().map(str::to_owned)).collect()
}

fn knows_only(net: &GossipNetwork, at: u16, cluster: &str) -> bool {
    known_clusters(net, addr(at)) == BTreeSet::from([cluster.to_owned()])
}

fn conflicts(net: &GossipNetwork, at: u16) -> Vec<SocketAddr> {
    net.engine(addr(at)).cluster_conflicts().map(|conflicting| conflicting.profile.addr).collect()
}

#[test]
fn a_second_cluster_is_rejected_and_reported_once() {
    for seed in seeds::of(1..6) {
        let mut net = old_cluster(seed, &[2, 3]);
        for number in [12, 13] {
            boot(&mut net, server(number, "dc2", Some(NEW)));
        }
        let both_rejected = |net: &GossipNetwork| {
            let sides = [([0, 1], [12, 13]), ([2, 3], [12, 13]), ([12, 13], [2, 3])];
            sides.into_iter().all(|(at, who)| {
                at.into_iter().all(|at| conflicts(net, at) == who.map(addr).to_vec())
            })
        };
        net.wait_for(secs(30.0), both_rejected);
        net.run(secs(300.0));
        assert!(both_rejected(&net), "seed {seed}");
        for at in [0, 1, 2, 3] {
            assert!(knows_only(&net, at, OLD), "seed {seed}");
        }
        for at in [12, 13] {
            assert!(knows_only(&net, at, NEW), "seed {seed}");
        }
        let reported: Vec<_> = net
            .events
            .iter()
            .filter(|(.., event)| matches!(event, GossipEvent::ClusterConflict(_)))
            .collect();
        assert_eq!(reported.len(), 2 * 6, "seed {seed}: {reported:?}");
    }
}

#[test]
fn a_server_without_a_cluster_is_accepted_until_it_has_one() {
    let mut net = old_cluster(1, &[2]);
    boot(&mut net, server(12, "dc2", None));
    net.wait_for(secs(30.0), GossipNetwork::has_converged);
    net.input(addr(12), GossipInput::Update(server(12, "dc2", Some(NEW))));
    net.wait_for(secs(10.0), |net| {
        [0, 1, 2].into_iter().all(|at| conflicts(net, at) == [addr(12)])
    });
    assert_eq!(net.status(addr(0), "s12.dc2"), None);
    net.wait_for(secs(10.0), |net| conflicts(net, 12) == [addr(2)]);
    net.run(secs(60.0));
    assert_eq!(net.status(addr(0), "s12.dc2"), None);
    assert_eq!(net.status(addr(12), "s2.dc2"), None);
    // The server turns out to belong to the old cluster.
    net.input(addr(12), GossipInput::Update(server(12, "dc2", Some(OLD))));
    net.wait_for(secs(30.0), GossipNetwork::has_converged);
    assert!([0, 1, 2, 12].into_iter().all(|at| conflicts(&net, at).is_empty()));
}

#[test]
fn the_accepted_cluster_does_not_change() {
    for seed in seeds::of(1..20) {
        let mut net = GossipNetwork::new(GossipConfig::wan(), seed);
        OBSERVERS.iter().for_each(|number| boot(&mut net, server(*number, "dc1", Some("one"))));
        for (number, cluster) in [(2, OLD), (12, NEW), (3, OLD), (13, NEW)] {
            boot(&mut net, server(number, "dc2", Some(cluster)));
        }
        net.run(secs(20.0));
        let first = OBSERVERS.map(|at| known_clusters(&net, addr(at)));
        assert!(first.iter().all(|holders| holders.len() == 1), "seed {seed}: {first:?}");
        for _ in 0..100 {
            net.run(secs(1.0));
            assert_eq!(OBSERVERS.map(|at| known_clusters(&net, addr(at))), first, "seed {seed}");
            assert!(OBSERVERS.into_iter().all(|at| conflicts(&net, at).len() == 2), "seed {seed}");
        }
    }
}

#[test]
fn merged_federations_keep_their_known_clusters() {
    let mut net = old_cluster(3, &[2, 3]);
    for number in [12, 13] {
        let at = net.boot(server(number, "dc2", Some(NEW)));
        net.input(at, GossipInput::Join(vec![addr(20)]));
    }
    let at = net.boot(server(20, "dc3", Some("three")));
    net.run(secs(20.0));
    assert!(knows_only(&net, 20, NEW));
    net.input(at, GossipInput::Join(vec![addr(0)]));
    for _ in 0..120 {
        net.run(secs(1.0));
        assert!(
            OBSERVERS.into_iter().all(|at| knows_only(&net, at, OLD)) && knows_only(&net, 20, NEW)
        );
    }
    assert_eq!((conflicts(&net, 0).len(), conflicts(&net, 20).len()), (2, 2));
    assert!(
        net.all_see("s20.dc3", MemberStatus::Alive) && net.all_see("s0.dc1", MemberStatus::Alive)
    );
}

#[test]
fn the_name_stays_while_a_server_of_the_first_cluster_lives() {
    for seed in seeds::of(1..16) {
        let numbers: &[u16] = if seed % 2 == 0 { &[2] } else { &[2, 3] };
        let mut net = old_cluster(seed, numbers);
        net.links.default.loss = 0.1;
        let mut rng = SmallRng::seed_from_u64(seed);
        // Some have the same node names as the first cluster, and some initially have no cluster
        // ID.
        let conflicting = |number: u16, cluster| MemberProfile {
            name: format!("s{}", number - 10).parse().unwrap(),
            ..server(number, "dc2", cluster)
        };
        for _ in 0..60 {
            let number = numbers[rng.random_range(0..numbers.len())];
            match rng.random_range(0..5) {
                // All observers suspect it without reason.
                0 => OBSERVERS
                    .iter()
                    .for_each(|at| net.input(addr(*at), GossipInput::PathDown(addr(number)))),
                // It is partitioned until it is marked as failed, and a little longer.
                1 => {
                    net.partition([addr(number)]);
                    net.input(addr(0), GossipInput::PathDown(addr(number)));
                    net.run(secs(rng.random_range(1.0..7.0)));
                    net.heal();
                }
                // It restarts with the same cluster ID.
                2 => boot(&mut net, server(number, "dc2", Some(OLD))),
                3 => boot(&mut net, conflicting(number + 10, Some(NEW))),
                _ => {
                    boot(&mut net, conflicting(number + 10, None));
                    net.run(secs(rng.random_range(0.0..5.0)));
                    net.input(
                        addr(number + 10),
                        GossipInput::Update(conflicting(number + 10, Some(NEW))),
                    );
                }
            }
            let until = net.now + secs(rng.random_range(0.0..8.0));
            while net.now < until {
                net.run(secs(0.1));
                for at in OBSERVERS {
                    let new = known_clusters(&net, addr(at)).contains(NEW);
                    assert!(!new, "seed {seed}: at {:?}\n{}", net.now, net.table());
                }
            }
        }
        net.links.default.loss = 0.0;
        net.wait_for(secs(60.0), |net| {
            numbers.iter().all(|number| {
                let name = format!("s{number}.dc2");
                let member = |at: u16| net.member(addr(at), &name);
                let is_old = |it: PoolMember| it.is_alive() && it.profile.cluster() == Some(OLD);
                OBSERVERS.into_iter().all(|at| member(at).is_some_and(is_old))
            })
        });
    }
}

#[test]
fn a_wiped_and_restarted_datacenter_rejoins_at_once() {
    for (seed, with_new_names) in seeds::of(1..9).map(|seed| (seed, seed % 2 == 1)) {
        let mut net = old_cluster(seed, &[2, 3]);
        let wiped = |number: u16, cluster| {
            let name = if with_new_names { format!("s9{number}") } else { format!("s{number}") };
            let id = NodeId(Uuid::from_u128(900 + u128::from(number)));
            MemberProfile { id, name: name.parse().unwrap(), ..server(number, "dc2", cluster) }
        };
        for number in [2, 3] {
            net.kill(addr(number));
            net.run(secs(0.5));
            boot(&mut net, wiped(number, None));
        }
        net.run(secs(1.0));
        for number in [2, 3] {
            net.input(addr(number), GossipInput::Update(wiped(number, Some(NEW))));
        }
        let settled = |net: &GossipNetwork| {
            let agree = OBSERVERS
                .into_iter()
                .all(|at| knows_only(net, at, NEW) && conflicts(net, at).is_empty());
            agree && net.has_converged()
        };
        let took = net.wait_for(secs(30.0), settled);
        assert!(took < NAME_HOLD_DURATION, "seed {seed}: {took:?}");
        net.run(secs(60.0));
        assert!(settled(&net), "seed {seed}");
    }
}

#[test]
fn a_new_cluster_gets_the_name_after_the_hold_duration() {
    for seed in seeds::of(1..6) {
        let mut net = old_cluster(seed, &[2, 3]);
        for number in [2, 3] {
            net.kill(addr(number));
            net.input(addr(0), GossipInput::PathDown(addr(number)));
            net.input(addr(1), GossipInput::PathDown(addr(number)));
        }
        boot(&mut net, server(12, "dc2", Some(NEW)));
        net.run(secs(12.0));
        assert!(OBSERVERS.into_iter().all(|at| conflicts(&net, at) == [addr(12)]), "seed {seed}");
        let accepted =
            |net: &GossipNetwork| OBSERVERS.into_iter().all(|at| knows_only(net, at, NEW));
        let took = net.wait_for(secs(20.0), accepted);
        assert!(took > secs(1.0), "seed {seed}: {took:?}");
        net.wait_for(secs(10.0), GossipNetwork::has_converged);
        assert!(OBSERVERS.into_iter().all(|at| conflicts(&net, at).is_empty()), "seed {seed}");
        // After the old members are forgotten, a new cluster is accepted at once.
        net.kill(addr(12));
        net.run(secs(60.0));
        boot(&mut net, server(22, "dc2", Some("third")));
        net.wait_for(secs(3.0), |net| OBSERVERS.into_iter().all(|at| knows_only(net, at, "third")));
        // Servers of the first cluster can't return.
        boot(&mut net, server(2, "dc2", Some(OLD)));
        net.run(secs(60.0));
        assert!(OBSERVERS.into_iter().all(|at| knows_only(&net, at, "third")), "seed {seed}");
        assert!(OBSERVERS.into_iter().all(|at| conflicts(&net, at) == [addr(2)]), "seed {seed}");
    }
}
