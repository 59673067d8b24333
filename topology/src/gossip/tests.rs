//! Pools of engines in virtual time: join, failure, leave, partition, restart, packet loss and
//! malformed messages.

mod admission;
mod cluster;
mod growth;
mod limits;
mod network;
mod removal;
mod segments;
mod suspicion;
mod wire;

use std::net::SocketAddr;

use bytes::Bytes;
use expect_test::expect;
use primitives::msgpack;

use self::network::{GossipNetwork, profile, secs};
use super::{
    GossipConfig, GossipEngine, GossipEvent, GossipInput, GossipOutput, JoinRejection,
    record::{MemberRecord, Stamp},
    state::{self, StateEntry, SwimState},
};
use crate::member::MemberStatus;

fn addr(number: u16) -> SocketAddr {
    profile("any", "dc1", number).addr
}

/// Encodes a full state in which all members are alive.
fn encode_alive(records: impl Iterator<Item = MemberRecord>) -> Bytes {
    let encoded: Vec<StateEntry> = records
        .map(|record| StateEntry {
            swim: Some(SwimState { boot: record.stamp.boot, incarnation: 0, state: state::ALIVE }),
            silent_secs: None,
            is_sender: false,
            record,
        })
        .collect();
    [vec![state::VERSION], msgpack::encode(&encoded).unwrap()].concat().into()
}

/// Waits until all nodes know each other. Returns the time in seconds.
fn wait_until_converged(net: &mut GossipNetwork, bound: f64) -> f64 {
    net.wait_for(secs(bound), GossipNetwork::has_converged).as_secs_f64()
}

#[test]
fn three_nodes_know_each_other_within_two_seconds() {
    let mut net = GossipNetwork::lan(1, 3, 0);
    wait_until_converged(&mut net, 2.0);
    expect![[r#"
        0.0 s: joined the pool
        0.0 s: joined s0
        0.0 s: joined s2
        0.0 s: 10.0.0.0:8301 answered
    "#]]
    .assert_eq(&net.transcript(addr(1)));
}

#[test]
fn a_member_reports_the_lifecycle_of_another() {
    let mut net =
        GossipNetwork::new(GossipConfig { reap_after: secs(200.0), ..GossipConfig::lan() }, 1);
    net.populate(2, 0);
    net.run(secs(5.0));
    let start = |net: &mut GossipNetwork, version: &str| {
        let mut node = profile("c0", "dc1", 9);
        node.version = version.to_owned();
        net.boot(node);
        net.input(addr(9), GossipInput::Join(vec![addr(0)]));
    };
    start(&mut net, "0.1.0");
    net.run_until(secs(10.0));
    net.kill(addr(9));
    net.run_until(secs(30.0));
    start(&mut net, "0.1.0");
    net.run_until(secs(40.0));
    net.kill(addr(9));
    start(&mut net, "0.2.0");
    net.run_until(secs(50.0));
    net.input(addr(9), GossipInput::Leave);
    net.run_until(secs(52.0));
    net.kill(addr(9));
    net.run_until(secs(400.0));
    expect![[r#"
        0.0 s: joined the pool
        0.0 s: joined s0
        0.0 s: 10.0.0.0:8301 answered
        5.0 s: joined c0
        16.0 s: failed c0
        30.0 s: joined c0
        40.0 s: updated c0 (alive)
        50.0 s: left c0
        300.7 s: reaped c0
    "#]]
    .assert_eq(&net.transcript(addr(1)));
}

#[test]
fn profiles_spread_without_pulls() {
    for seed in seeds::of(0..5) {
        let mut net = GossipNetwork::lan(seed, 3, 17);
        net.run(secs(0.1));
        net.pulls = false;
        net.links.default.loss = 0.05;
        wait_until_converged(&mut net, 60.0);
    }
}

#[test]
fn a_hundred_nodes_know_each_other_within_ten_seconds() {
    let mut net = GossipNetwork::lan(2, 3, 97);
    net.links.default.loss = 0.01;
    wait_until_converged(&mut net, 10.0);
}

#[test]
fn all_members_mark_a_dead_node_as_failed_in_about_ten_seconds() {
    for (seed, clients, bound) in
        [(0, 0, 10.0), (1, 0, 10.0), (2, 0, 10.0), (3, 17, 10.0), (4, 17, 10.0), (5, 97, 14.0)]
    {
        let mut net = GossipNetwork::lan(seed, 3, clients);
        net.links.default.loss = 0.01;
        wait_until_converged(&mut net, 10.0);
        net.run(secs(3.0));
        net.kill(addr(1));
        let took = net.wait_for(secs(bound), |net| net.all_see("s1", MemberStatus::Failed));
        println!("{clients} clients: all members noticed the failure after {took:?}");
    }
}

#[test]
fn no_false_failures_at_two_percent_loss() {
    let mut net = GossipNetwork::lan(7, 3, 47);
    net.links.default.loss = 0.02;
    wait_until_converged(&mut net, 15.0);
    net.events.clear();
    net.run(secs(120.0));
    let failed =
        net.events.iter().filter(|(_, _, event)| matches!(event, GossipEvent::Failed(_))).count();
    assert_eq!(failed, 0);
}

#[test]
fn no_false_failures_at_intercontinental_latency() {
    let mut net = GossipNetwork::new(GossipConfig::wan(), 8);
    net.populate(15, 0);
    net.links.default.latency = secs(0.15);
    net.links.default.loss = 0.02;
    wait_until_converged(&mut net, 15.0);
    net.events.clear();
    net.run(secs(300.0));
    assert!(net.events.is_empty(), "{:?}", net.events);
}

#[test]
fn a_broken_path_between_two_members_fails_neither() {
    for seed in seeds::of(0..5) {
        let mut net = GossipNetwork::new(GossipConfig::wan(), seed);
        net.populate(6, 0);
        wait_until_converged(&mut net, 10.0);
        net.events.clear();
        net.links.cut(&[addr(2).ip()], &[addr(3).ip()]);
        net.input(addr(2), GossipInput::PathDown(addr(3)));
        net.input(addr(3), GossipInput::PathDown(addr(2)));
        net.run(secs(60.0));
        assert!(net.events.is_empty(), "{:?}", net.events);
    }
}

#[test]
fn a_leaving_node_is_marked_as_left_and_never_as_failed() {
    for seed in seeds::of(0..5) {
        let mut net = GossipNetwork::lan(seed, 3, 17);
        wait_until_converged(&mut net, 10.0);
        net.input(addr(4), GossipInput::Leave);
        net.run(secs(1.0));
        net.kill(addr(4));
        net.wait_for(secs(4.0), |net| net.all_see("c1", MemberStatus::Left));
        net.run(secs(20.0));
        assert!(net.all_see("c1", MemberStatus::Left), "{}", net.table());
        assert!(!net.events.iter().any(|(_, _, event)| matches!(event, GossipEvent::Failed(_))));
    }
}

#[test]
fn a_node_that_left_can_rejoin() {
    let mut net = GossipNetwork::lan(1, 3, 3);
    wait_until_converged(&mut net, 10.0);
    net.input(addr(4), GossipInput::Leave);
    net.run(secs(2.0));
    net.kill(addr(4));
    net.run(secs(10.0));
    net.boot(profile("c1", "dc1", 4));
    net.input(addr(4), GossipInput::Join(vec![addr(2)]));
    wait_until_converged(&mut net, 5.0);
}

#[test]
fn a_partition_heals() {
    for seed in seeds::of(0..3) {
        let mut net = GossipNetwork::lan(seed, 3, 17);
        net.links.default.loss = 0.01;
        wait_until_converged(&mut net, 10.0);
        net.partition((0..7).map(addr));
        net.run(secs(30.0));
        assert_eq!(net.engine(addr(0)).alive(), 7);
        assert_eq!(net.engine(addr(19)).alive(), 13);
        net.heal();
        let took = wait_until_converged(&mut net, 20.0);
        println!("healed after {took} s");
    }
}

#[test]
fn datacenters_merge_as_soon_as_their_paths_reopen() {
    for seed in seeds::of(0..5) {
        let mut net = GossipNetwork::new(GossipConfig::wan(), seed);
        net.populate(15, 0);
        net.links.default.loss = 0.01;
        wait_until_converged(&mut net, 30.0);
        let across = || (0..3).flat_map(|one| (3..15).map(move |other| (addr(one), addr(other))));
        net.partition((0..3).map(addr));
        for (one, other) in across() {
            net.input(one, GossipInput::PathDown(other));
            net.input(other, GossipInput::PathDown(one));
        }
        net.run(secs(10.0));
        assert_eq!((net.engine(addr(0)).alive(), net.engine(addr(14)).alive()), (3, 12));
        net.heal();
        for (one, other) in across() {
            net.input(one, GossipInput::PathUp(other));
            net.input(other, GossipInput::PathUp(one));
        }
        // Without path notifications this takes 3 to 7 seconds.
        wait_until_converged(&mut net, 2.0);
    }
}

#[test]
fn an_isolated_node_rejoins() {
    for seed in seeds::of(0..5) {
        let mut net = GossipNetwork::lan(seed, 3, 0);
        wait_until_converged(&mut net, 10.0);
        net.partition([addr(2)]);
        net.run(secs(30.0));
        assert_eq!(net.engine(addr(2)).alive(), 1, "{}", net.table());
        net.heal();
        wait_until_converged(&mut net, 10.0);
    }
}

#[test]
fn a_restarted_node_supersedes_its_old_record() {
    let mut net = GossipNetwork::lan(1, 3, 3);
    wait_until_converged(&mut net, 10.0);
    net.kill(addr(3));
    net.run(secs(0.5));
    let mut restarted = profile("c0", "dc1", 3);
    restarted.version = "0.2.0".to_owned();
    net.boot(restarted);
    net.input(addr(3), GossipInput::Join(vec![addr(0)]));
    net.wait_for(secs(5.0), |net| {
        net.has_converged()
            && net.addrs().iter().all(|at| {
                net.member(*at, "c0").is_some_and(|member| member.profile.version == "0.2.0")
            })
    });
    assert!(!net.events.iter().any(|(_, _, event)| matches!(event, GossipEvent::Failed(_))));
}

#[test]
fn a_wiped_node_gets_its_name_with_a_new_id() {
    let mut net = GossipNetwork::lan(1, 3, 3);
    wait_until_converged(&mut net, 10.0);
    net.kill(addr(3));
    net.run(secs(0.5));
    let mut wiped = profile("c0", "dc1", 3);
    wiped.id = profile("c0", "dc1", 99).id;
    net.boot(wiped.clone());
    net.input(addr(3), GossipInput::Join(vec![addr(0)]));
    net.wait_for(secs(5.0), |net| {
        net.has_converged()
            && net
                .addrs()
                .iter()
                .all(|at| net.member(*at, "c0").is_some_and(|member| member.profile.id == wiped.id))
    });
}

#[test]
fn a_node_rejoins_after_its_clock_went_backwards() {
    let mut net = GossipNetwork::lan(1, 3, 3);
    wait_until_converged(&mut net, 10.0);
    net.kill(addr(3));
    net.run(secs(15.0));
    net.boot_as(profile("c0", "dc1", 3), 5);
    net.input(addr(3), GossipInput::Join(vec![addr(0)]));
    wait_until_converged(&mut net, 10.0);
}

#[test]
fn any_member_corrects_a_node_whose_clock_went_backwards() {
    for seed in seeds::of(0..20) {
        let mut net = GossipNetwork::lan(seed, 3, 2);
        wait_until_converged(&mut net, 10.0);
        // All servers restart, one of them with a clock that was set back. Only clients remember
        // the old boot number.
        for server in 0..3 {
            net.kill(addr(server));
        }
        let before = net.packets;
        for server in 0..3 {
            let boot = if server == 1 { 5 } else { 2_000_000 };
            net.boot_as(profile(&format!("s{server}"), "dc1", server), boot);
            net.input(addr(server), GossipInput::Join((0..3).map(addr).collect()));
        }
        wait_until_converged(&mut net, 10.0);
        net.run(secs(10.0));
        assert!(net.has_converged(), "{}", net.table());
        assert!(net.packets - before < 1_000, "{} packets", net.packets - before);
    }
}

#[test]
fn a_node_can_change_its_address() {
    let mut net = GossipNetwork::lan(1, 3, 3);
    wait_until_converged(&mut net, 10.0);
    net.kill(addr(3));
    net.run(secs(1.0));
    let mut moved = profile("c0", "dc1", 3);
    moved.addr = addr(77);
    net.boot(moved);
    net.input(addr(77), GossipInput::Join(vec![addr(0)]));
    wait_until_converged(&mut net, 20.0);
    net.run(secs(20.0));
    assert!(net.has_converged(), "{}", net.table());
}

#[test]
fn a_lost_announcement_is_repeated() {
    let mut net = GossipNetwork::new(GossipConfig::lan(), 3);
    net.links.default.loss = 1.0;
    net.populate(3, 0);
    net.run(secs(10.0));
    assert_eq!(net.engine(addr(1)).alive(), 1);
    net.links.default.loss = 0.0;
    wait_until_converged(&mut net, 3.0);
}

#[test]
fn a_node_answers_on_its_other_addresses() {
    let mut net = GossipNetwork::new(GossipConfig::wan(), 3);
    let server = net.boot(profile("s0", "dc1", 0));
    let other = net.boot(profile("s1", "dc1", 1));
    let alias = addr(500);
    let mut out = Vec::new();
    let mut joiner = GossipEngine::new(GossipConfig::wan(), profile("s2", "dc1", 2), 1, 1);
    joiner.handle(secs(0.0), GossipInput::Join(vec![alias]), &mut out);
    let Some(GossipOutput::Send { to, data }) = out.pop() else { panic!("no packet was sent") };
    assert_eq!(to, alias);
    net.input(server, GossipInput::Packet { from: addr(2), data });
    assert_eq!(net.status(server, "s2.dc1"), Some(MemberStatus::Alive));
    assert_ne!(net.status(other, "s2.dc1"), Some(MemberStatus::Alive));
}

#[test]
fn an_address_that_never_answers_is_given_up_when_another_does() {
    let mut net = GossipNetwork::lan(3, 2, 0);
    wait_until_converged(&mut net, 3.0);
    net.input(addr(1), GossipInput::Join(vec![addr(0), addr(99)]));
    net.run(secs(30.0));
    assert!(net.engine(addr(1)).seeds.is_empty());
    let answers = |event: &GossipEvent| matches!(event, GossipEvent::SeedAnswered(_));
    let answered = net.events.iter().filter(|(_, at, event)| *at == addr(1) && answers(event));
    assert_eq!(answered.count(), 2, "{}", net.transcript(addr(1)));
}

#[test]
fn a_copied_node_does_not_cause_endless_refutations() {
    let mut net = GossipNetwork::lan(1, 3, 1);
    wait_until_converged(&mut net, 10.0);
    let mut copy = profile("c0", "dc1", 3);
    copy.addr = addr(77);
    net.boot(copy);
    net.input(addr(77), GossipInput::Join(vec![addr(0)]));
    net.run(secs(10.0));
    let before = net.packets;
    net.run(secs(10.0));
    assert!(net.packets - before < 500, "{} packets in 10 s", net.packets - before);
}

#[test]
fn silent_addresses_without_an_owner_are_forgotten() {
    let mut net = GossipNetwork::lan(1, 3, 1);
    wait_until_converged(&mut net, 10.0);
    net.kill(addr(3));
    net.run(secs(1.0));
    let mut moved = profile("c0", "dc1", 3);
    moved.addr = addr(77);
    net.boot(moved);
    net.input(addr(77), GossipInput::Join(vec![addr(0)]));
    net.run(secs(150.0));
    assert!(net.engines().all(|(_, engine)| engine.swim.member(addr(3)).is_none()));
}

#[test]
fn a_force_left_node_rejoins_when_it_answers() {
    let mut net = GossipNetwork::lan(1, 3, 3);
    wait_until_converged(&mut net, 10.0);
    net.partition([addr(4)]);
    net.wait_for(secs(15.0), |net| net.status(addr(0), "c1") == Some(MemberStatus::Failed));
    net.input(addr(0), GossipInput::ForceLeave { name: "c1".to_owned(), prune: false });
    net.run(secs(5.0));
    for number in [0, 1, 2, 3, 5] {
        assert_eq!(net.status(addr(number), "c1"), Some(MemberStatus::Left));
    }
    net.heal();
    // It contacts the other members, which have failed from its point of view.
    wait_until_converged(&mut net, 15.0);
}

#[test]
fn the_last_change_of_a_failed_node_does_not_undo_force_leave() {
    let mut net = GossipNetwork::lan(1, 3, 3);
    wait_until_converged(&mut net, 10.0);
    // One node misses the change.
    net.partition([addr(0)]);
    let mut changed = profile("c1", "dc1", 4);
    changed.tags.insert("tag".to_owned(), "new".to_owned());
    net.input(addr(4), GossipInput::Update(changed));
    net.run(secs(1.0));
    net.kill(addr(4));
    net.heal();
    net.input(addr(0), GossipInput::ForceLeave { name: "c1".to_owned(), prune: false });
    net.wait_for(secs(30.0), |net| net.all_see("c1", MemberStatus::Left));
}

#[test]
fn a_pruned_node_is_forgotten_by_all() {
    let mut net = GossipNetwork::lan(1, 3, 3);
    wait_until_converged(&mut net, 10.0);
    net.kill(addr(4));
    net.wait_for(secs(15.0), |net| net.all_see("c1", MemberStatus::Failed));
    net.input(addr(0), GossipInput::ForceLeave { name: "c1".to_owned(), prune: true });
    net.run(secs(40.0));
    assert!(net.engines().all(|(at, _)| net.status(*at, "c1").is_none()), "{}", net.table());
    net.boot(profile("c1", "dc1", 4));
    net.input(addr(4), GossipInput::Join(vec![addr(0)]));
    wait_until_converged(&mut net, 5.0);
}

#[test]
fn a_live_node_refutes_force_leave() {
    let mut net = GossipNetwork::lan(1, 3, 3);
    wait_until_converged(&mut net, 10.0);
    net.input(addr(0), GossipInput::ForceLeave { name: "c1".to_owned(), prune: false });
    assert_eq!(net.status(addr(0), "c1"), Some(MemberStatus::Leaving));
    wait_until_converged(&mut net, 5.0);
}

#[test]
fn the_first_node_keeps_its_name_while_alive() {
    let mut net = GossipNetwork::lan(1, 3, 2);
    wait_until_converged(&mut net, 10.0);
    net.events.clear();
    net.boot(profile("c0", "dc1", 60));
    net.input(addr(60), GossipInput::Join(vec![addr(0)]));
    net.run(secs(5.0));
    for number in 0..5 {
        let holder = net.member(addr(number), "c0").unwrap();
        assert_eq!(holder.profile.addr, addr(3));
        assert_eq!(holder.status, MemberStatus::Alive);
    }
    let informed = net.events.iter().any(|(_, at, event)| {
        *at == addr(60)
            && matches!(event, GossipEvent::Rejected { reason: JoinRejection::ByServer(_), .. })
    });
    assert!(informed, "the new node was not informed: {}", net.transcript(addr(60)));
    net.kill(addr(3));
    net.wait_for(secs(20.0), |net| {
        [0, 1, 2, 4].iter().all(|number| {
            net.member(addr(*number), "c0")
                .is_some_and(|member| member.is_alive() && member.profile.addr == addr(60))
        })
    });
}

#[test]
fn a_renamed_node_leaves_its_old_name_failed() {
    let mut net = GossipNetwork::lan(1, 3, 2);
    wait_until_converged(&mut net, 10.0);
    net.kill(addr(3));
    net.run(secs(2.0));
    net.boot(profile("renamed", "dc1", 3));
    net.input(addr(3), GossipInput::Join(vec![addr(0)]));
    net.wait_for(secs(10.0), |net| net.all_see("renamed", MemberStatus::Alive));
    net.run(secs(2.0));
    assert!(net.all_see("c0", MemberStatus::Failed), "{}", net.table());
}

#[test]
fn nodes_of_another_datacenter_are_rejected_and_informed() {
    let mut net = GossipNetwork::lan(1, 3, 0);
    wait_until_converged(&mut net, 10.0);
    net.events.clear();
    net.boot(profile("s9", "dc2", 60));
    net.input(addr(60), GossipInput::Join(vec![addr(0)]));
    net.run(secs(5.0));
    for at in [addr(0), addr(60)] {
        let rejected = net.events.iter().filter(|(_, who, event)| {
            *who == at
                && matches!(
                    event,
                    GossipEvent::Rejected { reason: JoinRejection::ForeignDatacenter, .. }
                )
        });
        assert_eq!(rejected.count(), 1, "not reported once: {}", net.transcript(at));
    }
    assert_eq!(net.engine(addr(0)).members().count(), 3);
    assert_eq!(net.engine(addr(60)).alive(), 1);
}

#[test]
fn a_new_profile_reaches_everyone() {
    let mut net = GossipNetwork::lan(1, 3, 47);
    wait_until_converged(&mut net, 10.0);
    let mut new = profile("c5", "dc1", 8);
    new.tags.insert("rack".to_owned(), "7".to_owned());
    net.input(addr(8), GossipInput::Update(new.clone()));
    net.wait_for(secs(5.0), |net| {
        net.addrs()
            .iter()
            .all(|at| net.member(*at, "c5").is_some_and(|member| member.profile == new))
    });
}

#[test]
fn a_closed_path_fails_a_dead_member_sooner() {
    let mut net = GossipNetwork::new(GossipConfig::wan(), 4);
    net.populate(6, 0);
    wait_until_converged(&mut net, 10.0);
    net.kill(addr(5));
    for number in 0..5 {
        net.input(addr(number), GossipInput::PathDown(addr(5)));
    }
    net.wait_for(secs(7.0), |net| net.all_see("s5.dc1", MemberStatus::Failed));
}

#[test]
fn a_closed_path_does_not_fail_a_live_member() {
    for seed in seeds::of(0..5) {
        let mut net = GossipNetwork::new(GossipConfig::wan(), seed);
        net.populate(6, 0);
        wait_until_converged(&mut net, 10.0);
        net.events.clear();
        net.input(addr(0), GossipInput::PathDown(addr(5)));
        net.run(secs(15.0));
        assert!(net.has_converged(), "{}", net.table());
        assert!(net.events.is_empty(), "{:?}", net.events);
    }
}

#[test]
fn clients_are_rejected_in_the_wan_pool() {
    let mut net = GossipNetwork::new(GossipConfig::wan(), 4);
    net.populate(2, 1);
    net.run(secs(5.0));
    assert_eq!(net.engine(addr(0)).members().count(), 2);
}

#[test]
fn reaped_members_stay_removed() {
    let mut net =
        GossipNetwork::new(GossipConfig { reap_after: secs(300.0), ..GossipConfig::lan() }, 4);
    net.populate(3, 3);
    wait_until_converged(&mut net, 10.0);
    net.kill(addr(5));
    net.wait_for(secs(15.0), |net| net.all_see("c2", MemberStatus::Failed));
    net.wait_for(secs(400.0), |net| net.engines().all(|(at, _)| net.status(*at, "c2").is_none()));
    net.run(secs(120.0));
    assert!(net.engines().all(|(at, _)| net.status(*at, "c2").is_none()), "{}", net.table());
}

#[test]
fn the_same_seed_gives_the_same_outputs() {
    let run = |seed| {
        let mut net = GossipNetwork::lan(seed, 3, 9);
        net.links.default.loss = 0.05;
        net.run(secs(8.0));
        net.kill(addr(4));
        net.run(secs(20.0));
        net.fingerprint()
    };
    assert_eq!(run(11), run(11));
    assert_ne!(run(11), run(12));
}

#[test]
fn a_state_of_five_thousand_members_merges_at_once() {
    let records = (1..=5_000).map(|n| MemberRecord {
        stamp: Stamp::first(1),
        profile: profile(&format!("c{n}"), "dc1", n),
    });
    let state = encode_alive(records);
    let mut joiner = GossipEngine::new(GossipConfig::lan(), profile("s0", "dc1", 0), 1, 1);
    let mut out = Vec::new();
    joiner.handle(secs(1.0), GossipInput::Sync(state.clone()), &mut out);
    assert_eq!(joiner.alive(), 5_001);
    out.clear();
    joiner.handle(secs(2.0), GossipInput::Sync(state), &mut out);
    assert!(out.is_empty(), "the same state has an effect again");
}
