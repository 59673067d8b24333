//! Full tables, and states that a server must not trust, on a single engine.

use super::{
    addr, encode_alive,
    network::{profile, secs},
};
use crate::{
    gossip::{
        GossipConfig, GossipEngine, GossipEvent, GossipInput, GossipOutput, PeerCredentials,
        identity::SwimIdentity,
        member_list::MEMBERS_MAX,
        packet::GossipPacket,
        record::{LeaveState, MemberRecord, Stamp},
        state,
    },
    member::{MemberProfile, NodeRole},
};

/// Names with `s` are servers.
fn record(kind: char, number: u16) -> MemberRecord {
    let profile = profile(&format!("{kind}{number}"), "dc1", number);
    MemberRecord { stamp: Stamp::first(1), profile }
}

/// Returns the engine of `s0` in a pool in which the servers have the lowest numbers.
fn first_server(servers: u16, members: u16) -> GossipEngine {
    let mut engine = GossipEngine::new(GossipConfig::lan(), record('s', 0).profile, 1, 1);
    let others =
        (1..members).map(|number| record(if number < servers { 's' } else { 'c' }, number));
    engine.handle(secs(1.0), GossipInput::Sync(encode_alive(others)), &mut Vec::new());
    engine
}

/// Asks a server for the admission of a node. Returns the reason if it is rejected.
fn request_admission(server: &mut GossipEngine, node: MemberProfile, at: f64) -> Option<String> {
    let peer = PeerCredentials { role: node.role, node: None };
    let request = GossipEngine::new(GossipConfig::lan(), node, 5_000, 1).admission_request();
    state::decode_rejection(&server.admit(secs(at), &peer, &request, &[], &mut Vec::new()).unwrap())
}

/// Returns the profile of `s1` at another address.
fn moved_server() -> MemberProfile {
    MemberProfile { addr: addr(5_000), ..record('s', 1).profile }
}

fn fail(engine: &mut GossipEngine, number: u16) {
    engine.update_liveness(SwimIdentity { addr: addr(number), boot: 1 }, false, &mut Vec::new());
}

#[test]
fn a_state_without_a_sender_adds_no_nodes() {
    let state = encode_alive([record('s', 7), record('c', 8)].into_iter());
    let peer = PeerCredentials { role: NodeRole::Client, node: None };
    let mut server = first_server(1, 1);
    server.admit(secs(2.0), &peer, &state, &[], &mut Vec::new()).unwrap();
    assert_eq!((server.members().count(), server.invalid_messages()), (1, 1));
}

#[test]
fn a_server_that_moves_in_a_large_pool_is_no_copy() {
    let mut server = first_server(3, 100);
    // Among 100 members, a suspicion can last 48 s.
    for at in [2.0, 50.0] {
        let reason = request_admission(&mut server, moved_server(), at).unwrap();
        assert!(reason.contains("if this node has moved from that address, wait"), "{reason}");
    }
    fail(&mut server, 1);
    assert_eq!(request_admission(&mut server, moved_server(), 55.0), None);
}

#[test]
fn rejected_clients_do_not_hide_the_copy_of_a_server() {
    let mut server = first_server(2, 3);
    let reject_clients = |server: &mut GossipEngine, at: f64| {
        for number in 100..612 {
            assert!(request_admission(server, profile("c2", "dc1", number), at).is_some());
        }
    };
    for at in [2.0, 40.0] {
        reject_clients(&mut server, at);
        assert!(request_admission(&mut server, moved_server(), at).is_some());
    }
    fail(&mut server, 1);
    let reason = request_admission(&mut server, moved_server(), 45.0).unwrap();
    assert!(reason.contains("it is a copy of server s1"), "{reason}");
}

#[test]
fn a_welcome_has_the_earlier_record_of_the_node_among_many_servers() {
    let mut out = Vec::new();
    first_server(24, 25).send_welcome(addr(24), addr(0), &mut out);
    let has_record = |output: &GossipOutput| {
        let GossipOutput::Send { data, .. } = output else { return false };
        let packet = GossipPacket::decode(data).unwrap();
        packet.records.iter().any(|bytes| MemberRecord::decode(bytes) == Some(record('c', 24)))
    };
    assert!(out.iter().any(has_record));
}

#[test]
fn departed_clients_make_room_for_a_new_member() {
    let mut server = first_server(1, 1);
    let mut out = Vec::new();
    for number in (2_u16..).take(2 * MEMBERS_MAX) {
        let stamp = Stamp::first(1).next(LeaveState::Left);
        server.now = secs(number.into());
        server.merge_record(&MemberRecord { stamp, ..record('c', number) }, &mut out);
    }
    assert_eq!(server.members().count(), MEMBERS_MAX);

    out.clear();
    server.merge_record(&record('c', 1), &mut out);
    assert_eq!((server.alive(), server.members().count()), (2, MEMBERS_MAX));
    let reaped = out.iter().find_map(|output| match output {
        GossipOutput::Event(GossipEvent::Reaped(member)) => Some(member.profile.name.as_str()),
        _ => None,
    });
    assert_eq!(reaped, Some("c2"));
}

#[test]
fn servers_that_never_answer_make_room_for_a_new_contact() {
    let mut client = GossipEngine::new(GossipConfig::lan(), record('c', 0).profile, 1, 1);
    for number in 1..=25 {
        let mut out = Vec::new();
        client.now += secs(10.0);
        client.add_contact(&record('s', number), secs(0.0));
        client.call_contacts(&mut out);
        assert_eq!(out, [GossipOutput::Pull { from: record('s', number).profile }]);
    }
}
