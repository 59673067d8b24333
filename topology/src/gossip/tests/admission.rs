//! Admission to the LAN pool: certificates, duplicate names and duplicate node IDs.

use rand::{RngExt, SeedableRng, rngs::SmallRng};

use super::{
    addr,
    network::{GossipNetwork, profile, secs},
    wait_until_converged,
};
use crate::{
    gossip::{GossipEvent, GossipInput, JoinRejection},
    member::{MemberProfile, MemberStatus},
};

/// Creates a converged pool with servers `s0` to `s2` and clients `c0`, `c1`, ... (from number 3).
fn pool(seed: u64, clients: u16) -> GossipNetwork {
    let mut net = GossipNetwork::lan(seed, 3, clients);
    wait_until_converged(&mut net, 10.0);
    net.events.clear();
    net
}

fn join(net: &mut GossipNetwork, node: MemberProfile) -> std::net::SocketAddr {
    let addr = net.boot(node);
    net.input(addr, GossipInput::Join((0..3).map(super::addr).collect()));
    addr
}

/// Creates a node at `number` with the name and node ID of other nodes.
fn copied_profile(name: &str, id_of: u16, number: u16) -> MemberProfile {
    MemberProfile { id: profile("any", "dc1", id_of).id, ..profile(name, "dc1", number) }
}

/// Returns the rejections that a node reported, about itself or others.
fn rejections(net: &GossipNetwork, at: std::net::SocketAddr) -> Vec<JoinRejection> {
    let reason = |event: &GossipEvent| match event {
        GossipEvent::Rejected { reason, .. } => Some(reason.clone()),
        _ => None,
    };
    net.events.iter().filter(|(_, who, _)| *who == at).filter_map(|(.., it)| reason(it)).collect()
}

/// Tells whether all nodes except `but` see the node `number` as the live one with this name.
fn all_see_at(net: &GossipNetwork, name: &str, number: u16, but: &[u16]) -> bool {
    let others = net.addrs().into_iter().filter(|at| !but.iter().any(|it| addr(*it) == *at));
    others.into_iter().all(|at| {
        net.member(at, name).is_some_and(|it| it.is_alive() && it.profile.addr == addr(number))
    })
}

#[test]
fn all_servers_know_new_members_before_the_next_round_of_gossip() {
    let mut net = pool(1, 5);
    for number in 10..50 {
        join(&mut net, profile(&format!("c{number}"), "dc1", number));
    }
    net.run(net.config.gossip_interval / 4);
    for server in 0..3 {
        assert_eq!(net.engine(addr(server)).alive(), 48, "{}", net.table());
    }
}

#[test]
fn a_node_of_another_authority_does_not_join() {
    for name in ["c9", "s9"] {
        let mut net = pool(1, 5);
        net.untrusted.insert(addr(60));
        let stranger = join(&mut net, profile(name, "dc1", 60));
        net.run(secs(60.0));
        assert_eq!(net.engine(stranger).members().count(), 1);
        for number in 0..8 {
            assert_eq!(net.status(addr(number), name), None, "{}", net.table());
        }
        assert!(net.engines().all(|(_, engine)| engine.swim.member(stranger).is_none()));
        assert!(net.events.is_empty(), "{:?}", net.events);
    }
}

#[test]
fn a_node_of_another_authority_does_not_take_over_a_members_address() {
    let mut net = pool(1, 5);
    net.kill(addr(5));
    net.untrusted.insert(addr(5));
    join(&mut net, profile("stranger", "dc1", 5));
    net.run(secs(30.0));
    for number in [0, 1, 2, 3, 4, 6, 7] {
        assert_eq!(net.status(addr(number), "stranger"), None);
        assert_eq!(net.status(addr(number), "c2"), Some(MemberStatus::Failed), "{}", net.table());
    }
}

#[test]
fn duplicate_names_and_node_ids_are_rejected_until_the_holder_fails() {
    let holder = addr(3);
    let node = "c0".parse().unwrap();
    let cases = [
        (copied_profile("c0", 60, 60), JoinRejection::NameTaken { holder }),
        (copied_profile("C0", 60, 60), JoinRejection::NameTaken { holder }),
        (copied_profile("other", 3, 60), JoinRejection::IdTaken { node, holder }),
        (copied_profile("c0", 3, 60), JoinRejection::Cloned { holder }),
    ];
    for (second, reason) in cases {
        let name = second.name.as_str().to_ascii_lowercase();
        let mut net = pool(2, 3);
        join(&mut net, second);
        net.run(secs(60.0));
        assert!(all_see_at(&net, "c0", 3, &[60]), "{}", net.table());
        assert_eq!(
            net.engine(addr(60)).members().count(),
            1,
            "the rejected node knows other members"
        );
        let reported: Vec<_> = (0..3).flat_map(|server| rejections(&net, addr(server))).collect();
        assert!(
            (1..=3).contains(&reported.len()),
            "each server should report it once: {reported:?}"
        );
        assert!(reported.iter().all(|it| *it == reason), "{reported:?}");
        let own_rejections = rejections(&net, addr(60));
        assert!(
            own_rejections.contains(&JoinRejection::ByServer(reason.to_string())),
            "{own_rejections:?}"
        );
        assert!(
            (8..=20).contains(&own_rejections.len()),
            "unexpected number of attempts: {}",
            own_rejections.len()
        );

        net.kill(holder);
        net.wait_for(secs(25.0), |net| all_see_at(net, &name, 60, &[]));
    }
}

#[test]
fn a_partitioned_node_whose_name_was_taken_does_not_rejoin() {
    let mut net = pool(3, 3);
    net.partition([addr(3)]);
    net.run(secs(20.0));
    join(&mut net, copied_profile("c0", 60, 60));
    net.wait_for(secs(10.0), |net| all_see_at(net, "c0", 60, &[3]));
    net.heal();
    net.wait_for(secs(60.0), |net| net.engine(addr(3)).members().count() == 1);
    net.run(secs(60.0));
    assert!(all_see_at(&net, "c0", 60, &[3]), "{}", net.table());
    assert!(!rejections(&net, addr(3)).is_empty());
}

#[test]
fn one_of_two_duplicates_admitted_during_a_partition_stays() {
    for seed in seeds::of(0..5) {
        for (first, second) in [("twin", "twin"), ("one", "other")] {
            let mut net = pool(seed, 7);
            // Partitions one server and three clients from the others; a node joins each side.
            net.partition([0, 3, 4, 5, 60].map(addr));
            net.run(secs(15.0));
            join(&mut net, copied_profile(first, 60, 60));
            net.run(secs(2.0));
            join(&mut net, copied_profile(second, 60, 61));
            net.run(secs(5.0));
            assert_eq!(net.status(addr(0), first), Some(MemberStatus::Alive));
            assert_eq!(net.status(addr(1), second), Some(MemberStatus::Alive));
            net.heal();
            let is_settled = |net: &GossipNetwork| {
                let stays = |name, number, other| {
                    let is_alone = net.engine(addr(other)).members().count() == 1;
                    is_alone && all_see_at(net, name, number, &[other])
                };
                stays(first, 60, 61) || stays(second, 61, 60)
            };
            net.wait_for(secs(90.0), is_settled);
            net.run(secs(60.0));
            assert!(is_settled(&net), "{}", net.table());
        }
    }
}

#[test]
fn a_copy_of_a_server_does_not_replace_it_when_it_fails() {
    let mut net = pool(4, 2);
    join(&mut net, copied_profile("s1", 1, 60));
    net.run(secs(90.0));
    net.kill(addr(1));
    net.run(secs(60.0));
    assert_eq!(net.status(addr(0), "s1"), Some(MemberStatus::Failed), "{}", net.table());
    let node = "s1".parse().unwrap();
    assert!(rejections(&net, addr(0)).contains(&JoinRejection::OutdatedCopy { node }));
    // The server itself returns with another address.
    join(&mut net, copied_profile("s1", 1, 61));
    net.wait_for(secs(10.0), |net| all_see_at(net, "s1", 61, &[60]));
}

#[test]
fn the_first_servers_resolve_a_duplicate_node_id() {
    for seed in seeds::of(0..5) {
        let mut net = GossipNetwork::new(crate::gossip::GossipConfig::lan(), seed);
        let all: Vec<_> = (0..2).map(addr).collect();
        for number in 0..2 {
            let at = net.boot(copied_profile(&format!("s{number}"), 0, number));
            net.input(at, GossipInput::Join(all.clone()));
            net.run(secs(1.0));
        }
        net.run(secs(30.0));
        assert!(
            rejections(&net, addr(0)).iter().all(|it| !matches!(it, JoinRejection::ByServer(_)))
        );
        assert!(
            rejections(&net, addr(1)).iter().any(|it| matches!(it, JoinRejection::ByServer(_)))
        );
        assert!(net.engines().all(|(_, engine)| engine.members().count() == 1));
    }
}

#[test]
fn a_restarted_single_server_learns_its_members() {
    for seed in seeds::of(0..10) {
        let mut net = GossipNetwork::lan(seed, 1, 10);
        wait_until_converged(&mut net, 10.0);
        net.kill(addr(0));
        net.run(secs(0.5));
        net.boot(profile("s0", "dc1", 0));
        // It has saved the addresses of two members.
        net.input(addr(0), GossipInput::Join(vec![addr(4), addr(7)]));
        wait_until_converged(&mut net, 5.0);
        // It has saved no addresses.
        net.kill(addr(0));
        net.run(secs(0.5));
        net.boot(profile("s0", "dc1", 0));
        wait_until_converged(&mut net, 20.0);
    }
}

#[test]
fn a_rebuilt_server_replaces_the_former_one_although_its_clock_is_behind() {
    for seed in seeds::of(0..10) {
        let mut net = GossipNetwork::lan(seed, 3, 5);
        wait_until_converged(&mut net, 10.0);
        net.kill(addr(2));
        net.run(secs(20.0));
        let rebuilt = copied_profile("s2", 99, 2);
        net.boot_as(rebuilt.clone(), 1_000);
        net.input(addr(2), GossipInput::Join(vec![addr(0)]));
        wait_until_converged(&mut net, 20.0);
        // Its record may arrive after the first sign of life.
        net.run(secs(5.0));
        for (at, engine) in net.engines() {
            let known = engine.members().find(|member| member.profile.name == rebuilt.name);
            assert_eq!(
                known.map(|member| member.profile.id),
                Some(rebuilt.id),
                "{at}, seed {seed}"
            );
        }
    }
}

#[test]
fn nodes_that_swap_their_addresses_are_not_taken_for_duplicates() {
    for seed in seeds::of(0..30) {
        let mut net = GossipNetwork::lan(seed, 4, 2);
        wait_until_converged(&mut net, 10.0);
        let mut rng = SmallRng::seed_from_u64(seed);
        let (other, number) = [("s2", 2), ("c0", 4)][rng.random_range(0..2)];

        net.kill(addr(0));
        net.kill(addr(number));
        join(&mut net, copied_profile("s0", 0, number));
        join(&mut net, copied_profile(other, number, 0));
        // Short partitions let the members learn the news in any order.
        for _ in 0..rng.random_range(0..3) {
            net.partition((0..6).filter(|_| rng.random_bool(0.3)).map(addr));
            net.run(secs(rng.random_range(0.0..5.0)));
            net.heal();
            net.run(secs(rng.random_range(0.0..2.0)));
        }

        let has_swapped = |net: &GossipNetwork| {
            all_see_at(net, "s0", number, &[]) && all_see_at(net, other, 0, &[])
        };
        // A member that gossip has missed needs a pull.
        net.wait_for(secs(60.0), has_swapped);
        net.run(secs(40.0));
        assert!(has_swapped(&net), "{}", net.table());
    }
}
