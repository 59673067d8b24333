//! Stability of the wire formats, and handling of malformed input.

use bytes::Bytes;
use expect_test::expect;
use proptest::prelude::{any, prop, prop_assert, proptest};

use super::{
    addr, encode_alive,
    network::{GossipNetwork, profile, secs},
};
use crate::gossip::{
    GossipConfig, GossipEngine, GossipEvent, GossipInput, GossipOutput,
    packet::{PacketBuilder, PacketKind, PoolHash},
    record::{LeaveState, MemberRecord, Stamp},
};

/// Formats bytes as text; bytes that are not printable as hexadecimal numbers.
fn text(bytes: &[u8]) -> String {
    bytes.escape_ascii().to_string()
}

#[test]
fn the_packet_format_is_stable() {
    let profile = profile("s1", "dc1", 1);
    let pool = PoolHash::new(GossipConfig::lan().scope, &profile);
    let stamp = Stamp { boot: 1_000, version: 2, leave_state: LeaveState::Stays };
    let record = MemberRecord { stamp, profile }.encode();
    let mut packet = PacketBuilder::new(pool, PacketKind::Hello(addr(0)), b"swim", 200);
    packet.push(&record);
    expect![[r#"\x01ak\xba\xbe\x01\x00\n\x00\x00\x00\xed@\x00\x04swim\x004\xe8\x07\x02\x00\x02s1\x10\x00\x00\x00\x00\x00\x00\x00\x00\x00\x00\x00\x00\x00\x00\x00\x02\x03dc1\x00\x00\n\x00\x00\x01\xed@\x01\x00\n\x00\x00\x01\xec@\x00\x050.1.0\x00"#]].assert_eq(&text(&packet.finish()));
}

#[test]
fn the_state_format_is_stable() {
    let engine = GossipEngine::new(GossipConfig::lan(), profile("s1", "dc1", 1), 1_000, 1);
    expect![[r#"\x01\x91\x83\xa6record\x82\xa5stamp\x83\xa4boot\xcd\x03\xe8\xa7version\x00\xa4word\xa5stays\xa7profile\x89\xa4name\xa2s1\xa2id\xc4\x10\x00\x00\x00\x00\x00\x00\x00\x00\x00\x00\x00\x00\x00\x00\x00\x02\xa2dc\xa3dc1\xa4role\xa6server\xa4addr\x81\xa2V4\x92\x94\n\x00\x00\x01\xcd m\xa4link\x81\xa2V4\x92\x94\n\x00\x00\x01\xcd l\xa3wan\xc0\xa7version\xa50.1.0\xa4tags\x80\xa4life\x83\xa4boot\xcd\x03\xe8\xabincarnation\x00\xa5state\x00\xabsilent_secs\xc0"#]].assert_eq(&text(&engine.export()));
}

/// Replaces the first occurrence of `from` after the first one of `start_after`.
fn replace_bytes(bytes: &[u8], start_after: &[u8], from: &[u8], to: &[u8]) -> Vec<u8> {
    let find = |bytes: &[u8], what: &[u8]| {
        (0..bytes.len()).find(|at| bytes[*at..].starts_with(what)).expect("not found")
    };
    let start = find(bytes, start_after);
    let at = start + find(&bytes[start..], from);
    [&bytes[..at], to, &bytes[at + from.len()..]].concat()
}

/// Returns the full state of a pool with servers `s1`, `s2` and `s3`.
fn state_of_three(config: GossipConfig) -> Bytes {
    let mut engine = GossipEngine::new(config, profile("s1", "dc1", 1), 1_000, 1);
    let others = ["s2", "s3"].into_iter().zip(2..).map(|(name, number)| MemberRecord {
        stamp: Stamp::first(1_000),
        profile: profile(name, "dc1", number),
    });
    engine.handle(secs(0.0), GossipInput::Sync(encode_alive(others)), &mut Vec::new());
    assert_eq!(engine.alive(), 3);
    engine.export()
}

/// Passes a state to a new engine. Returns the names of the known members and the reported decoding
/// errors.
fn import_state(config: GossipConfig, state: Vec<u8>) -> (Vec<String>, Option<(usize, String)>) {
    let mut engine = GossipEngine::new(config, profile("s0", "dc1", 0), 9, 9);
    let mut out = Vec::new();
    engine.handle(secs(1.0), GossipInput::Sync(state.into()), &mut out);
    let unreadable = out.into_iter().find_map(|output| match output {
        GossipOutput::Event(GossipEvent::Unreadable { records, first_error }) => {
            Some((records, first_error))
        }
        _ => None,
    });
    let names = engine.members().map(|member| member.profile.name.to_string()).collect();
    assert_eq!(engine.invalid_messages(), 0);
    (names, unreadable)
}

#[test]
fn unreadable_state_entries_are_skipped() {
    for config in [GossipConfig::lan, GossipConfig::wan] {
        let state = state_of_three(config());
        let cases: [(&[u8], &[u8], &str); 4] = [
            (b"\xa4role\xa6server", b"\xa4role\xa6router", "unknown variant `router`"),
            (b"\xa4word\xa5stays", b"\xa4word\xa5naps!", "unknown variant `naps!`"),
            (b"\xa4name\xa2s2", b"\xa4name\xa2\xff\xfe", ""),
            (b"\xa4tags\x80", b"\xa4tags\x93\x01\xc0\x80", "invalid type: sequence"),
        ];
        for (from, to, expected) in cases {
            // Only the leave state precedes the name of its member.
            let before = from.starts_with(b"\xa4word");
            let start_after: &[u8] = if before { b"\xa2s1" } else { b"\xa4name\xa2s2" };
            let (names, unreadable) =
                import_state(config(), replace_bytes(&state, start_after, from, to));
            assert_eq!(names, ["s0", "s1", "s3"]);
            let (records, why) = unreadable.expect("no error was reported");
            assert!(records == 1 && why.contains(expected), "{why}");
        }
    }
}

#[test]
fn unknown_fields_and_swim_states_are_ignored() {
    let state = state_of_three(GossipConfig::lan());
    let cases: [(&[u8], &[u8], &[u8]); 3] = [
        // A tenth field of a profile: a list.
        (b"\xa7profile", b"\x89", b"\x8a\xa8invented\x93\x01\xc0\x80"),
        // A fourth field of an entry: a map.
        (b"", b"\x83\xa6record", b"\x84\xa8invented\x81\x01\x02\xa6record"),
        // An unknown SWIM state.
        (b"s2", b"\xa5state\x00", b"\xa5state\x63"),
    ];
    for (start_after, from, to) in cases {
        let (names, unreadable) =
            import_state(GossipConfig::lan(), replace_bytes(&state, start_after, from, to));
        assert_eq!(
            (names.as_slice(), unreadable),
            (["s0", "s1", "s2", "s3"].map(str::to_owned).as_slice(), None)
        );
    }
}

#[test]
fn truncated_states_are_rejected() {
    let state = state_of_three(GossipConfig::lan());
    let longer = [&state[..], b"\x00"].concat();
    let more = replace_bytes(&state, b"", b"\x93", b"\x94");
    for torn in [
        &state[..state.len() - 1],
        &longer,
        &more,
        b"\x01\x80",
        b"\x01\xdd\xff\xff\xff\xff",
        b"\x01",
    ] {
        let mut engine = GossipEngine::new(GossipConfig::lan(), profile("s0", "dc1", 0), 9, 9);
        let mut out = Vec::new();
        engine.handle(secs(1.0), GossipInput::Sync(Bytes::copy_from_slice(torn)), &mut out);
        assert_eq!(
            (engine.alive(), engine.invalid_messages(), out.as_slice()),
            (1, 1, [].as_slice())
        );
    }
}

#[test]
fn unreadable_packet_records_are_skipped() {
    let pool = PoolHash::new(GossipConfig::lan().scope, &profile("s1", "dc1", 1));
    let record = |name: &str, number| {
        let profile = profile(name, "dc1", number);
        MemberRecord { stamp: Stamp::first(1_000), profile }.encode()
    };
    let mut packet = PacketBuilder::new(pool, PacketKind::Plain, b"", 400);
    // The role is the byte after the datacenter.
    let unknown = replace_bytes(&record("s2", 2), b"", b"\x03dc1\x00", b"\x03dc1\x07");
    let later = [record("s3", 3), b"a field of a later version".to_vec()].concat();
    for record in [record("s1", 1), unknown, later] {
        assert!(packet.push(&record));
    }
    let mut engine = GossipEngine::new(GossipConfig::lan(), profile("s0", "dc1", 0), 9, 9);
    let sender = MemberRecord { stamp: Stamp::first(1_000), profile: profile("s1", "dc1", 1) };
    let state = encode_alive(std::iter::once(sender));
    engine.handle(secs(0.0), GossipInput::Sync(state), &mut Vec::new());
    let data = packet.finish();
    engine.handle(secs(1.0), GossipInput::Packet { from: addr(1), data }, &mut Vec::new());
    let known: Vec<_> = engine.member_list.entries().map(|(key, _)| key.as_str()).collect();
    assert_eq!((known.as_slice(), engine.invalid_messages()), (["s0", "s1", "s3"].as_slice(), 1));
}

fn engine_in_pool_of_two() -> GossipEngine {
    let mut net = GossipNetwork::lan(1, 2, 0);
    net.run(secs(3.0));
    let state = net.engine(addr(1)).export();
    let mut engine = GossipEngine::new(GossipConfig::lan(), profile("s0", "dc1", 0), 9, 9);
    engine.handle(secs(1.0), GossipInput::Sync(state), &mut Vec::new());
    engine
}

proptest! {
    #[test]
    fn malformed_messages_are_ignored(data in prop::collection::vec(any::<u8>(), 0..200)) {
        let mut engine = engine_in_pool_of_two();
        let mut out = Vec::new();
        engine.handle(secs(2.0), GossipInput::Packet { from: addr(9), data: data.clone().into() }, &mut out);
        engine.handle(secs(2.0), GossipInput::Sync(data.into()), &mut out);
        prop_assert!(out.is_empty());
        prop_assert!(engine.invalid_messages() >= 1);
    }

    #[test]
    fn damaged_packets_and_states_never_panic(
        at in any::<prop::sample::Index>(),
        bit in 0..8_u32,
        cut in any::<prop::sample::Index>(),
    ) {
        let mut out = Vec::new();
        let mut joiner = GossipEngine::new(GossipConfig::lan(), profile("s1", "dc1", 1), 7, 7);
        joiner.handle(secs(1.0), GossipInput::Join(vec![addr(0)]), &mut out);
        let state = joiner.export();
        let mut messages: Vec<Bytes> = vec![state];
        messages.extend(out.drain(..).filter_map(|output| match output {
            GossipOutput::Send { data, .. } => Some(data),
            _ => None,
        }));
        for valid in messages {
            let mut damaged = valid.to_vec();
            damaged[at.index(valid.len())] ^= 1 << bit;
            for damaged in [damaged, valid[..cut.index(valid.len())].to_vec()] {
                let mut engine = engine_in_pool_of_two();
                engine.handle(secs(2.0), GossipInput::Packet { from: addr(1), data: damaged.clone().into() }, &mut out);
                engine.handle(secs(2.0), GossipInput::Sync(damaged.into()), &mut out);
                engine.handle(secs(2.0), GossipInput::Packet { from: addr(1), data: valid.clone() }, &mut out);
            }
        }
    }
}
