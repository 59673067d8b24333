//! What a large LAN pool costs its servers. Probes and gossip have the same rate for each member in
//! every pool, but each member regularly exchanges the whole member list with a server.
//!
//! `cargo test -p topology --lib member_lists -- --nocapture` prints the costs.

use super::{
    encode_alive,
    network::{profile, secs},
};
use crate::{
    gossip::{
        GossipConfig, GossipEngine, GossipInput, PeerCredentials,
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

/// Returns the bytes of an exchange in both directions.
fn exchange(members: u16) -> usize {
    let (mut server, request) = (engine(0, members), engine(1, members).admission_request());
    let (client, mut out) = (PeerCredentials { role: NodeRole::Client, node: None }, Vec::new());
    let answer = server.admit(secs(2.0), &client, &request, &[], &mut out).unwrap();
    assert_eq!(out, [], "an unchanged list has an effect");
    request.len() + answer.len()
}

#[test]
fn member_lists_take_about_2_kilobytes_per_second_for_each_member() {
    for members in [50, 500, 5_000] {
        let len = exchange(members);
        let interval = GossipConfig::lan().pull_interval(members.into());
        let rate = f64::from(members) / interval.as_secs_f64();
        let bytes = rate * len as f64;
        println!(
            "{members} members: {len} bytes every {interval:?} for each; all \
             servers together: {bytes:.0} bytes/s"
        );
        assert!(bytes < 2100.0 * f64::from(members), "{bytes} bytes/s with {members} members");
    }
}
