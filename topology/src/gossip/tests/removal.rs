//! Removal of datacenters: their members are dropped, rejected, and accepted again after the
//! removal is lifted.

use super::{
    addr,
    network::{GossipNetwork, profile, secs},
};
use crate::{
    gossip::{DatacenterRemoval, GossipConfig, GossipEvent, GossipInput},
    member::MemberStatus,
};

/// Creates three datacenters with two servers each: s0 and s1 in dc1, s2 and s3 in dc2, s4 and s5
/// in dc3.
fn three_datacenters(seed: u64) -> GossipNetwork {
    let mut net = GossipNetwork::new(GossipConfig::wan(), seed);
    for number in 0..6 {
        boot(&mut net, number);
    }
    net.wait_for(secs(60.0), GossipNetwork::has_converged);
    net
}

fn boot(net: &mut GossipNetwork, number: u16) {
    let dc = format!("dc{}", number / 2 + 1);
    let at = net.boot(profile(&format!("s{number}"), &dc, number));
    net.input(at, GossipInput::Join(vec![addr(0)]));
}

fn removal_of(dc: &str, at_ms: u64, is_lifted: bool) -> DatacenterRemoval {
    DatacenterRemoval { dc: dc.parse().unwrap(), at_ms, is_lifted, by: "s0.dc1".to_owned() }
}

/// Tells whether none of these nodes knows a member of dc3.
fn have_removed_dc3(net: &GossipNetwork, numbers: std::ops::Range<u16>) -> bool {
    numbers.into_iter().all(|number| {
        let mut members = net.engine(addr(number)).members();
        members.all(|member| member.profile.dc.as_str() != "dc3")
    })
}

#[test]
fn a_lost_datacenter_is_not_reaped_until_it_returns() {
    let mut net =
        GossipNetwork::new(GossipConfig { reap_after: secs(30.0), ..GossipConfig::wan() }, 1);
    (0..6).for_each(|number| boot(&mut net, number));
    net.wait_for(secs(60.0), GossipNetwork::has_converged);
    [3, 4, 5].into_iter().for_each(|number| net.kill(addr(number)));
    net.run(secs(300.0));
    assert_eq!(net.status(addr(0), "s3.dc2"), None, "dc2 has a live server");

    boot(&mut net, 1);
    net.run(secs(300.0));
    assert!(net.all_see("s5.dc3", MemberStatus::Failed), "{}", net.table());

    boot(&mut net, 4);
    net.run(secs(300.0));
    assert!(
        net.addrs().into_iter().all(|at| net.status(at, "s5.dc3").is_none()),
        "{}",
        net.table()
    );
}

#[test]
fn a_removed_datacenter_disappears_everywhere_within_seconds() {
    for seed in seeds::of(1..6) {
        let mut net = three_datacenters(seed);
        net.kill(addr(4));
        net.kill(addr(5));
        net.wait_for(secs(60.0), |net| {
            (0..4).all(|at| net.status(addr(at), "s4.dc3") == Some(MemberStatus::Failed))
        });
        net.input(addr(0), GossipInput::Removal(removal_of("dc3", 1000, false)));
        assert!(have_removed_dc3(&net, 0..1));
        net.wait_for(secs(5.0), |net| have_removed_dc3(net, 0..4));
        net.run(secs(300.0));
        assert!(have_removed_dc3(&net, 0..4), "seed {seed}");
    }
}

#[test]
fn a_removed_datacenter_that_is_alive_cannot_rejoin() {
    let mut net = three_datacenters(1);
    net.input(addr(0), GossipInput::Removal(removal_of("dc3", 1000, false)));
    net.wait_for(secs(5.0), |net| have_removed_dc3(net, 0..4));
    // It restarts under a new name and tries to join through all nodes.
    net.kill(addr(4));
    let at = net.boot(profile("s9", "dc3", 9));
    net.input(at, GossipInput::Join((0..4).map(addr).collect()));
    for _ in 0..300 {
        net.run(secs(1.0));
        assert!(have_removed_dc3(&net, 0..4));
    }
    assert!(net.all_see("s0.dc1", MemberStatus::Alive), "the other datacenters are affected");
}

#[test]
fn a_datacenter_rejoins_once_any_server_lifts_its_removal() {
    let mut net = three_datacenters(2);
    net.input(addr(0), GossipInput::Removal(removal_of("dc3", 1000, false)));
    net.wait_for(secs(5.0), |net| have_removed_dc3(net, 0..4));
    net.run(secs(60.0));
    net.input(addr(3), GossipInput::Removal(removal_of("dc3", 7, true)));
    net.wait_for(secs(60.0), GossipNetwork::has_converged);
    assert!((0..6).all(|at| net.status(addr(at), "s4.dc3") == Some(MemberStatus::Alive)));
}

#[test]
fn removals_survive_restarts_and_reach_absent_servers() {
    let mut net = three_datacenters(3);
    net.kill(addr(2));
    net.input(addr(0), GossipInput::Removal(removal_of("dc3", 1000, false)));
    net.wait_for(secs(5.0), |net| have_removed_dc3(net, 0..2) && have_removed_dc3(net, 3..4));
    boot(&mut net, 2);
    net.wait_for(secs(60.0), |net| {
        net.engine(addr(2)).removals().count() == 1 && have_removed_dc3(net, 0..4)
    });
    // All nodes restart, and one of them has saved the removal.
    for number in 0..4 {
        net.kill(addr(number));
        boot(&mut net, number);
    }
    net.input(addr(1), GossipInput::KnownRemovals(vec![removal_of("dc3", 1000, false)]));
    net.wait_for(secs(60.0), |net| {
        (0..4).all(|at| net.engine(addr(at)).removals().count() == 1) && have_removed_dc3(net, 0..4)
    });
}

#[test]
fn servers_of_a_removed_datacenter_keep_each_other() {
    let mut net = three_datacenters(4);
    net.input(addr(4), GossipInput::KnownRemovals(vec![removal_of("dc3", 1000, false)]));
    net.run(secs(60.0));
    assert_eq!(net.status(addr(4), "s5.dc3"), Some(MemberStatus::Alive));
    assert_eq!(net.status(addr(5), "s4.dc3"), Some(MemberStatus::Alive));
}

#[test]
fn removals_are_ignored_in_the_lan_pool() {
    let mut net = GossipNetwork::lan(1, 2, 0);
    net.run(secs(5.0));
    net.input(addr(0), GossipInput::Removal(removal_of("dc1", 1000, false)));
    assert_eq!(net.engine(addr(0)).removals().count(), 0);
    assert_eq!(net.status(addr(0), "s1"), Some(MemberStatus::Alive));
}

#[test]
fn known_removals_are_not_rebroadcast() {
    let mut net = three_datacenters(5);
    let removal = removal_of("dc3", 1000, false);
    net.input(addr(0), GossipInput::Removal(removal.clone()));
    net.run(secs(60.0));
    let reported = |net: &GossipNetwork| {
        net.events
            .iter()
            .filter(|(.., event)| *event == GossipEvent::Removal(removal.clone()))
            .count()
    };
    assert!(reported(&net) <= 6, "reported more than once per server");
    let before = reported(&net);
    net.input(addr(1), GossipInput::KnownRemovals(vec![removal.clone()]));
    net.run(secs(60.0));
    assert_eq!(reported(&net), before);
}
