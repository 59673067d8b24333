//! What the member lists of a large LAN pool cost its servers.

use std::time::Duration;

use super::{
    addr, encode_alive,
    network::{GossipNetwork, profile, secs},
    wait_until_converged,
};
use crate::{
    gossip::{
        GossipConfig, GossipEngine, GossipEvent, GossipInput, GossipOutput, PeerCredentials,
        identity::SwimIdentity,
        record::{MemberRecord, Stamp},
    },
    member::{MemberProfile, NodeRole},
};

/// Member 0 is the server.
fn member(number: u16) -> MemberProfile {
    let kind = if number == 0 { 's' } else { 'c' };
    profile(&format!("{kind}{number}"), "dc1", number)
}

/// Returns the engine of a member that knows all others.
fn engine(number: u16, members: u16) -> GossipEngine {
    let record = |number| MemberRecord { stamp: Stamp::first(1), profile: member(number) };
    let mut engine = GossipEngine::new(GossipConfig::lan(), member(number), 1, 1);
    let state = encode_alive((0..members).map(record));
    engine.handle(secs(1.0), GossipInput::Sync(state), &mut Vec::new());
    assert_eq!(engine.alive(), usize::from(members));
    engine
}

/// Lets a client pull until it is content. Returns the bytes of each request and answer.
fn exchange(client: &mut GossipEngine, server: &mut GossipEngine, now: Duration) -> Vec<usize> {
    let peer = PeerCredentials { role: NodeRole::Client, node: None };
    let mut lens = Vec::new();
    loop {
        let request = client.admission_request();
        let mut out = Vec::new();
        let answer = server.admit(now, &peer, &request, &[], &mut Vec::new()).unwrap();
        lens.extend([request.len(), answer.len()]);
        client.handle(now, GossipInput::Sync(answer), &mut out);
        if !out.iter().any(|output| matches!(output, GossipOutput::Pull { .. })) {
            return lens;
        }
    }
}

#[test]
fn equal_lists_are_compared_in_one_packet() {
    for members in [100, 10_000] {
        let lens = exchange(&mut engine(1, members), &mut engine(0, members), secs(2.0));
        assert!(lens.len() == 2 && lens.iter().all(|len| *len < 1000), "{lens:?}");
    }
}

#[test]
fn a_restarted_server_is_learned_without_the_list() {
    let mut client = engine(1, 1000);
    let mut server = engine(0, 1000);
    let mut restarted = GossipEngine::new(GossipConfig::lan(), member(0), 1 << 20, 1);
    restarted.handle(secs(1.0), GossipInput::Sync(server.export()), &mut Vec::new());
    let lens = exchange(&mut client, &mut restarted, secs(2.0));
    assert!(lens.len() == 2 && lens.iter().all(|len| *len < 1000), "{lens:?}");
    assert_eq!(client.member_list.known_boot(addr(0)), Some(1 << 20));
    let lens = exchange(&mut client, &mut server, secs(2.0));
    assert!(lens.len() == 4 && lens[2] < 1000, "a newer record is sent back: {lens:?}");
}

#[test]
fn a_pull_amid_many_changes_is_repeated_once_after_them() {
    let mut client = engine(1, 400);
    let mut next_after_pull = |at: f64, changes: usize| {
        client.handle(secs(at), GossipInput::Start, &mut Vec::new());
        (0..changes).for_each(|_| client.note_membership_change());
        client.handle(secs(at), GossipInput::PathUp(addr(0)), &mut Vec::new());
        client.pulls.next.as_secs_f64() - at
    };
    assert!(next_after_pull(100.0, 16) <= 30.0);
    assert!(next_after_pull(101.0, 0) <= 29.0, "another pull does not replace it");
    assert!(next_after_pull(131.0, 1) > 60.0);
}

#[test]
fn a_suspect_is_no_longer_asked_when_a_later_process_answers() {
    let mut client = engine(1, 100);
    let mut out = Vec::new();
    client.handle(secs(1.0), GossipInput::PathDown(addr(0)), &mut out);
    let suspect = SwimIdentity { addr: addr(0), boot: 1 };
    let asks = |client: &mut GossipEngine| {
        let mut out = Vec::new();
        client.check_suspicion(suspect, &mut out);
        out.iter().any(|output| matches!(output, GossipOutput::Send { .. }))
    };
    assert!(asks(&mut client));
    client.note_answer(SwimIdentity { boot: 1 << 20, ..suspect });
    assert!(!asks(&mut client));
    client.now = secs(60.0);
    asks(&mut client);
    assert_eq!(client.alive(), 99, "the new process was never admitted");
}

#[test]
fn either_side_gets_the_members_that_it_lacks() {
    for (of_client, of_server) in [(2, 1000), (999, 1000), (1000, 999), (1000, 1)] {
        let mut client = engine(1, of_client);
        let mut server = engine(0, of_server);
        let lens = exchange(&mut client, &mut server, secs(2.0));
        assert_eq!((client.alive(), server.alive()), (1000, 1000), "{lens:?}");
        if of_server == 999 {
            assert!(lens[2] < 1000, "only the difference is sent back: {lens:?}");
        }
        let lens = exchange(&mut client, &mut server, secs(3.0));
        assert!(lens.iter().all(|len| *len < 1000), "{lens:?}");
    }
}

#[test]
fn a_list_of_a_version_without_digests_is_answered_with_a_list() {
    let peer = PeerCredentials { role: NodeRole::Client, node: None };
    let request = engine(1, 100).export();
    let mut server = engine(0, 200);
    let answer = server.admit(secs(2.0), &peer, &request, &[], &mut Vec::new());
    assert_eq!(answer.unwrap(), server.export());
}

#[test]
fn nodes_beyond_the_rate_of_lists_are_admitted_first_and_get_their_list_later() {
    let config = GossipConfig { listed_per_second: 300.0, ..GossipConfig::lan() };
    let mut net = GossipNetwork::new(config, 1);
    net.populate(3, 197);
    net.run(secs(5.0));
    assert!((0..3).all(|server| net.engine(addr(server)).alive() == 200), "{}", net.table());
    assert!(net.engines().any(|(_, engine)| engine.awaits_list()));
    wait_until_converged(&mut net, 60.0);
    assert!(!net.events.iter().any(|(_, _, event)| matches!(event, GossipEvent::Failed(_))));
}

/// Returns a pool in which 300 clients have just asked to join, but no call has got through.
fn crowd(servers: u16) -> GossipNetwork {
    let mut net = GossipNetwork::lan(1, servers, 0);
    wait_until_converged(&mut net, 3.0);
    net.pulls = false;
    // All servers see the clients in the same order.
    net.links.default.jitter = Duration::ZERO;
    for number in servers..servers + 300 {
        net.boot(member(number));
        net.input(addr(number), GossipInput::Join((0..servers).map(addr).collect()));
    }
    net.run(secs(0.5));
    net.pulls = true;
    net
}

#[test]
fn a_crowd_is_admitted_as_fast_as_the_servers_can() {
    let mut net = crowd(3);
    let queued = net.engines().filter(|(_, engine)| engine.is_queued()).count();
    assert!((268..300).contains(&queued), "{queued}");
    net.wait_for(secs(3.0), |net| net.engine(addr(0)).alive() == 303);
}

#[test]
fn a_crowd_asks_again_when_its_server_has_lost_the_queue() {
    let mut net = crowd(1);
    net.kill(addr(0));
    net.boot(member(0));
    net.wait_for(secs(6.0), |net| net.engine(addr(0)).alive() == 301);
}
