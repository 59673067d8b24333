//! Slow, disconnected and dead members, mostly of a large pool.

use rand::{RngExt, SeedableRng, rngs::SmallRng};

use super::{
    addr,
    network::{GossipNetwork, profile, secs},
    wait_until_converged,
};
use crate::{
    gossip::{GossipConfig, GossipEvent, GossipInput},
    member::MemberStatus,
};

fn pool(seed: u64, members: u16) -> GossipNetwork {
    let mut net = GossipNetwork::lan(seed, 3, members - 3);
    wait_until_converged(&mut net, 60.0);
    net.run(secs(15.0));
    net
}

/// Returns the numbers of the members that any member has marked as failed.
fn failed(net: &GossipNetwork) -> Vec<u16> {
    let has_failed = |number: &u16| {
        let mut events = net.events.iter();
        events.any(|(_, _, event)| matches!(event, GossipEvent::Failed(it) if it.profile.addr == addr(*number)))
    };
    (0..100).filter(has_failed).collect()
}

#[test]
fn starved_members_make_no_healthy_one_fail() {
    let mut net = pool(1, 100);
    let mut rng = SmallRng::seed_from_u64(1);
    for _ in 0..6 {
        for starved in 95..100 {
            net.receive_delays.insert(addr(starved), secs(rng.random_range(1.0..15.0)));
            net.input(addr(starved), GossipInput::PathDown(addr(0)));
            net.pauses.insert(addr(starved), net.now + secs(rng.random_range(0.0..8.0)));
        }
        net.run(secs(10.0));
    }
    assert!(failed(&net).iter().all(|number| *number >= 95), "{:?}", failed(&net));
}

#[test]
fn among_100_members_a_pause_of_8_seconds_is_no_failure_and_a_crash_is() {
    let mut net = pool(2, 100);
    net.pauses.extend((50..55).map(|number| (addr(number), net.now + secs(8.0))));
    net.run(secs(15.0));
    assert_eq!(failed(&net), [0; 0]);
    net.kill(addr(3));
    net.wait_for(secs(10.0), |net| {
        net.engines().any(|(_, it)| it.swim.suspects().next().is_some())
    });
    // The shortest suspicion of Consul at this size.
    net.run(secs(8.0));
    assert_eq!(failed(&net), [3]);
    net.wait_for(secs(2.0), |net| net.all_see("c0", MemberStatus::Failed));
}

#[test]
fn two_seconds_of_silence_make_no_member_of_a_small_pool_fail() {
    for seed in 0..100 {
        let mut net = pool(seed, 5);
        net.run(secs(SmallRng::seed_from_u64(seed).random_range(0.0..1.0)));
        net.partition([addr(3), addr(4)]);
        net.run(secs(1.0));
        net.input(addr(0), GossipInput::PathDown(addr(3)));
        net.run(secs(1.0));
        net.heal();
        net.run(secs(10.0));
        assert_eq!(failed(&net), [0; 0], "seed {seed}");
    }
}

#[test]
fn a_member_that_missed_its_suspicion_rejoins_as_soon_as_it_is_marked_as_failed() {
    for config in [GossipConfig::wan(), GossipConfig::lan()] {
        let scope = config.scope;
        let timeout = config.path_suspicion_timeout;
        let mut net = GossipNetwork::new(config, 1);
        net.populate(3, 0);
        wait_until_converged(&mut net, 60.0);
        net.run(secs(15.0));
        // The partition ends just before the suspicion, which gossip no longer repeats by then.
        net.partition([addr(2)]);
        net.input(addr(0), GossipInput::PathDown(addr(2)));
        net.run(timeout - secs(0.001));
        net.heal();
        net.run(secs(0.02));
        assert_eq!(failed(&net), [2], "{scope}");
        assert_eq!(net.engine(addr(0)).alive(), 3, "{scope}:\n{}", net.table());
    }
}

#[test]
fn gossip_monitors_servers_until_one_restarts_or_the_node_hears_nothing() {
    let mut net = pool(3, 20);
    let monitors = |net: &GossipNetwork| net.engine(addr(9)).monitors_servers();
    assert!(monitors(&net));
    net.boot(profile("s1", "dc1", 1));
    net.input(addr(1), GossipInput::Join(vec![addr(0)]));
    net.wait_for(secs(3.0), |net| !monitors(net));
    net.wait_for(secs(15.0), monitors);
    net.partition([addr(9)]);
    net.wait_for(secs(3.1), |net| !monitors(net));
    net.wait_for(secs(300.0), |net| net.engine(addr(9)).alive() == 1);
}

/// Pools above 64 members compare digests instead of lists.
#[test]
fn returning_members_make_no_healthy_one_fail() {
    for seed in seeds::of(1..4) {
        for (members, away_secs) in [(10, 5.5), (10, 14.0), (60, 90.0), (70, 90.0)] {
            let mut net = pool(seed, members);
            let away = members - 5..members;
            for round in 0..2 {
                net.partition(away.clone().map(addr));
                net.run(secs(away_secs + f64::from(round)));
                net.heal();
                net.run(secs(10.0));
                wait_until_converged(&mut net, 120.0);
            }
            let is_healthy = |at| !away.clone().any(|number| addr(number) == at);
            let wrong = net.events.iter().find(|(_, by, event)| {
                matches!(event, GossipEvent::Failed(it) if is_healthy(*by) && is_healthy(it.profile.addr))
            });
            assert_eq!(wrong, None, "{members} members, away for {away_secs} s");
        }
    }
}
