//! Tests of flows: start, address validation, migration, floods and forged packets. The
//! ClientHellos were recorded from a real client.

use proptest::prelude::*;
use topology::{Datacenter, NodeName, gateway};

use super::*;

const CLASSIC: &[u8] = include_bytes!("../../../../tests/corpus/initial/classic");
const FIRST: &[u8] = include_bytes!("../../../../tests/corpus/initial/post_quantum_first");
const SECOND: &[u8] = include_bytes!("../../../../tests/corpus/initial/post_quantum_second");
const NAMELESS: &[u8] = include_bytes!("../../../../tests/corpus/initial/nameless");

const SERVER: &str = "10.0.0.1:8302";
const SECOND_OF_TIME: Duration = Duration::from_secs(1);

fn node() -> (Datacenter, NodeName) {
    ("dc2".parse().unwrap(), "dc2-s1".parse().unwrap())
}

fn flows_of(name: &str, bounds: FlowLimits) -> Flows {
    let mut map = ServerMap::new(node().0, [NodeName::new(name).unwrap()]);
    for server in map.indexes() {
        map.set_addr(server, SERVER.parse().unwrap());
    }
    Flows::new(map, bounds)
}

fn flows() -> Flows {
    flows_of("dc2-s1", FlowLimits::default())
}

fn client(addr: &str) -> GatewayClient {
    GatewayClient { addr: addr.parse().unwrap(), local_ip: None }
}

fn default_client() -> GatewayClient {
    client("192.0.2.1:1000")
}

/// Returns a connection ID as the server chooses them, with its prefix.
fn server_id(last: u8) -> [u8; CONNECTION_ID_LEN] {
    let (dc, name) = node();
    let [first, second] = gateway::connection_id_prefix(&dc, &name);
    [first, second, 9, 9, 9, 9, last]
}

/// Returns a handshake packet to or from the server.
fn handshake(to: &[u8], from: &[u8], len: usize) -> Vec<u8> {
    let mut packet = vec![0xe0, 0, 0, 0, 1, to.len() as u8];
    packet.extend(to);
    packet.push(from.len() as u8);
    packet.extend(from);
    packet.resize(len, 0);
    packet
}

fn short(id: &[u8], len: usize) -> Vec<u8> {
    let mut packet = vec![0x40];
    packet.extend(id);
    packet.resize(len, 0);
    packet
}

fn opened(step: DatagramAction) -> FlowId {
    match step {
        DatagramAction::Open { flow, .. } => flow,
        other => panic!("{other:?}"),
    }
}

/// Opens a flow and proves the client's address.
fn verified(flows: &mut Flows, client: GatewayClient) -> FlowId {
    let flow = opened(flows.receive_from_client(Duration::ZERO, client, CLASSIC));
    flows.receive_from_server(flow, &handshake(&[1; 8], &server_id(1), 1200)).unwrap();
    let answer = handshake(&server_id(1), &[1; 8], 200);
    assert_eq!(
        flows.receive_from_client(Duration::ZERO, client, &answer),
        DatagramAction::Forward(flow)
    );
    assert_eq!(flows.unverified(), 0);
    flow
}

#[test]
fn handshake_opens_flow_to_named_server() {
    let mut flows = flows();
    let DatagramAction::Open { flow, server, first } =
        flows.receive_from_client(Duration::ZERO, default_client(), CLASSIC)
    else {
        panic!("no flow");
    };
    assert_eq!((server.to_string().as_str(), first), (SERVER, vec![CLASSIC.to_vec()]));
    assert_eq!(
        flows.receive_from_client(Duration::ZERO, default_client(), CLASSIC),
        DatagramAction::Forward(flow),
        "retransmission"
    );
    assert_eq!(
        flows.receive_from_server(flow, &handshake(&[1; 8], &server_id(1), 1200)),
        Ok(default_client())
    );
    assert_eq!(flows.len(), 1);
}

#[test]
fn client_hello_in_two_packets_is_buffered_until_complete() {
    for (early, late) in [(FIRST, SECOND), (SECOND, FIRST)] {
        let mut flows = flows();
        assert_eq!(
            flows.receive_from_client(Duration::ZERO, default_client(), early),
            DatagramAction::Buffer
        );
        let DatagramAction::Open { first, .. } =
            flows.receive_from_client(Duration::ZERO, default_client(), late)
        else {
            panic!("no flow");
        };
        assert_eq!(first, [early.to_vec(), late.to_vec()]);
    }
}

#[test]
fn incomplete_client_hello_expires() {
    let mut flows = flows();
    assert_eq!(
        flows.receive_from_client(Duration::ZERO, default_client(), FIRST),
        DatagramAction::Buffer
    );
    flows.expire(SECOND_OF_TIME * 4);
    assert_eq!(
        flows.receive_from_client(SECOND_OF_TIME * 4, default_client(), SECOND),
        DatagramAction::Buffer,
        "starts again"
    );
}

#[test]
fn packets_for_unknown_servers_are_dropped() {
    let drop = |flows: &mut Flows, datagram: &[u8]| match flows.receive_from_client(
        Duration::ZERO,
        default_client(),
        datagram,
    ) {
        DatagramAction::Drop(reason) => reason,
        other => panic!("{other:?}"),
    };
    let mut flows = flows_of("dc2-s2", FlowLimits::default());
    assert_eq!(drop(&mut flows, CLASSIC), DropReason::UnknownName);
    assert_eq!(drop(&mut flows, NAMELESS), DropReason::Unreadable);
    assert_eq!(drop(&mut flows, &[]), DropReason::Garbage);
    assert_eq!(drop(&mut flows, &CLASSIC[..1199]), DropReason::UnknownFlow);
    assert_eq!(drop(&mut flows, &short(&[7; 7], 60)), DropReason::UnknownFlow);
    assert_eq!(drop(&mut flows, &short(&[7; 7], 20)), DropReason::Garbage);
    assert_eq!(drop(&mut flows, &handshake(&server_id(1), &[], 60)), DropReason::UnknownFlow);
    let mut changed = CLASSIC.to_vec();
    changed[700] ^= 1;
    assert_eq!(drop(&mut flows, &changed), DropReason::Unreadable);
    assert!(flows.is_empty());
}

#[test]
fn unverified_client_gets_at_most_three_times_what_it_sent() {
    let mut flows = flows();
    let flow = opened(flows.receive_from_client(Duration::ZERO, default_client(), CLASSIC));
    let answer = handshake(&[1; 8], &server_id(1), CLASSIC.len());
    for _ in 0..3 {
        assert_eq!(flows.receive_from_server(flow, &answer), Ok(default_client()));
    }
    assert_eq!(flows.receive_from_server(flow, &answer), Err(DropReason::Unverified));
    // The prefix is no proof: anybody can compute it.
    let forged =
        flows.receive_from_client(Duration::ZERO, default_client(), &short(&server_id(2), 60));
    assert_eq!(forged, DatagramAction::Forward(flow));
    assert_eq!(flows.receive_from_server(flow, &answer), Err(DropReason::Unverified));
    assert_eq!(flows.unverified(), 1);
    flows.receive_from_client(
        Duration::ZERO,
        default_client(),
        &handshake(&server_id(1), &[1; 8], 60),
    );
    assert_eq!(flows.unverified(), 0);
    for _ in 0..100 {
        assert_eq!(flows.receive_from_server(flow, &answer), Ok(default_client()));
    }
}

#[test]
fn unverified_client_can_send_limited_data() {
    let mut flows = flows();
    let flow = opened(flows.receive_from_client(Duration::ZERO, default_client(), CLASSIC));
    let passed = (0..1000)
        .filter(|_| {
            flows.receive_from_client(Duration::ZERO, default_client(), CLASSIC)
                == DatagramAction::Forward(flow)
        })
        .count();
    assert!((10..100).contains(&passed), "{passed}");
}

#[test]
fn migrated_client_is_routed_by_prefix_and_verified_again() {
    let mut flows = flows();
    verified(&mut flows, default_client());
    let moved = client("198.51.100.7:2000");
    // An ID that was announced in an encrypted packet, which the gateway can't read.
    let packet = short(&server_id(77), 100);
    let DatagramAction::Open { flow, server, first } =
        flows.receive_from_client(SECOND_OF_TIME, moved, &packet)
    else {
        panic!("no flow");
    };
    assert_eq!((server.to_string().as_str(), first.len()), (SERVER, 0));
    assert_eq!(flows.receive_from_server(flow, &short(&[1; 8], 300)), Ok(moved));
    assert_eq!(flows.receive_from_server(flow, &short(&[1; 8], 300)), Err(DropReason::Unverified));
    assert_eq!(
        flows.receive_from_client(SECOND_OF_TIME, moved, &packet),
        DatagramAction::Forward(flow)
    );
    assert_eq!(flows.unverified(), 0);
    assert_eq!(flows.receive_from_server(flow, &short(&[1; 8], 1200)), Ok(moved));
}

#[test]
fn server_without_prefix_is_found_by_its_connection_ids() {
    let mut flows = flows();
    let untagged = [0xee; CONNECTION_ID_LEN];
    let flow = opened(flows.receive_from_client(Duration::ZERO, default_client(), CLASSIC));
    flows.receive_from_server(flow, &handshake(&[1; 8], &untagged, 1200)).unwrap();
    let moved = client("198.51.100.7:2000");
    opened(flows.receive_from_client(Duration::ZERO, moved, &short(&untagged, 100)));
    // An ID that the server chose later: the client address has only one flow.
    let later = flows.receive_from_client(
        Duration::ZERO,
        default_client(),
        &short(&[0xdd; CONNECTION_ID_LEN], 100),
    );
    assert_eq!(later, DatagramAction::Forward(flow));
}

#[test]
fn migrated_client_is_verified_when_it_starts_connection() {
    let mut flows = flows();
    let flow = opened(flows.receive_from_client(
        Duration::ZERO,
        default_client(),
        &short(&server_id(1), 60),
    ));
    flows.receive_from_server(flow, &short(&[1; 8], 60)).unwrap();
    flows.receive_from_client(Duration::ZERO, default_client(), &short(&server_id(1), 60));
    assert_eq!(flows.unverified(), 0);
    assert_eq!(opened(flows.receive_from_client(Duration::ZERO, default_client(), CLASSIC)), flow);
    assert_eq!(flows.unverified(), 1);
    let much = handshake(&[1; 8], &server_id(1), 4 * CLASSIC.len());
    assert_eq!(flows.receive_from_server(flow, &much), Err(DropReason::Unverified));
}

#[test]
fn flood_from_one_source_does_not_affect_others() {
    let mut flows = flows();
    let before = verified(&mut flows, default_client());
    let flood = |port: u16| GatewayClient {
        addr: SocketAddr::from(([203, 0, 113, 9], port)),
        local_ip: None,
    };
    for port in 1..20_000 {
        flows.receive_from_client(SECOND_OF_TIME, flood(port), CLASSIC);
    }
    assert!(flows.len() <= 1 + FlowLimits::default().unverified_per_source, "{}", flows.len());
    let full = flows.receive_from_client(SECOND_OF_TIME, flood(20_000), CLASSIC);
    assert!(
        matches!(full, DatagramAction::Drop(DropReason::Rate | DropReason::Source)),
        "{full:?}"
    );
    let packet = short(&server_id(1), 60);
    assert_eq!(
        flows.receive_from_client(SECOND_OF_TIME, default_client(), &packet),
        DatagramAction::Forward(before)
    );
    opened(flows.receive_from_client(SECOND_OF_TIME, client("192.0.2.2:1"), CLASSIC));
    // Verified flows stay, all others are removed.
    flows.expire(SECOND_OF_TIME * 11);
    assert_eq!(flows.len(), 1);
}

#[test]
fn flood_from_many_sources_leaves_room_for_verified_clients() {
    let mut flows = flows();
    let before = verified(&mut flows, default_client());
    let mut accepted = 0;
    for n in 0..30_000_u32 {
        // 3000 per second, which is below the limit.
        let now = SECOND_OF_TIME * n / 3000;
        let spoofed = SocketAddr::from((std::net::Ipv4Addr::from_bits(0x0a00_0000 + n), 1));
        flows.receive_from_client(now, GatewayClient { addr: spoofed, local_ip: None }, CLASSIC);
        assert!(flows.unverified() <= FlowLimits::default().unverified);
        if n % 1000 == 0 {
            // A round trip of 100 ms, in which 300 others arrive.
            let newcomer = client(&format!("192.0.2.77:{}", 1 + n / 1000));
            let flow = opened(flows.receive_from_client(now, newcomer, CLASSIC));
            for other in 0..300_u32 {
                let addr = SocketAddr::from((std::net::Ipv4Addr::from_bits(!n - other), 1));
                flows.receive_from_client(now, GatewayClient { addr, local_ip: None }, CLASSIC);
            }
            let id = server_id((n / 1000) as u8);
            flows.receive_from_server(flow, &handshake(&[1; 8], &id, 1200)).unwrap();
            let proof = flows.receive_from_client(now, newcomer, &handshake(&id, &[1; 8], 100));
            accepted += usize::from(proof == DatagramAction::Forward(flow));
        }
    }
    assert_eq!(accepted, 30);
    let packet = short(&server_id(1), 60);
    assert_eq!(
        flows.receive_from_client(SECOND_OF_TIME * 10, default_client(), &packet),
        DatagramAction::Forward(before)
    );
}

#[test]
fn flow_expires_when_client_is_silent() {
    let mut flows = flows();
    let flow = verified(&mut flows, default_client());
    flows.receive_from_client(SECOND_OF_TIME * 40, default_client(), &short(&server_id(1), 60));
    flows.expire(SECOND_OF_TIME * 80);
    assert_eq!(flows.len(), 1);
    // Datagrams from the server do not keep a flow open.
    flows.receive_from_server(flow, &short(&[1; 8], 60)).unwrap();
    flows.expire(SECOND_OF_TIME * 86);
    assert!(flows.is_empty());
    assert_eq!(flows.take_ended(), [flow]);
    assert_eq!(flows.receive_from_server(flow, &short(&[1; 8], 60)), Err(DropReason::UnknownFlow));
    assert!(flows.by_id.is_empty() && flows.server_ids.is_empty() && flows.by_server.is_empty());
}

#[test]
fn number_of_flows_is_limited() {
    let bounds = FlowLimits { flows: 4, unverified: 2, ..FlowLimits::default() };
    let mut flows = flows_of("dc2-s1", bounds);
    for n in 1..=9 {
        let client = client(&format!("192.0.2.{n}:1"));
        let step = flows.receive_from_client(Duration::ZERO, client, CLASSIC);
        if n > 4 {
            assert_eq!(step, DatagramAction::Drop(DropReason::Full));
            continue;
        }
        let flow = opened(step);
        flows.receive_from_server(flow, &handshake(&[1; 8], &server_id(n), 1200)).unwrap();
        flows.receive_from_client(Duration::ZERO, client, &handshake(&server_id(n), &[1; 8], 60));
    }
    assert_eq!((flows.len(), flows.unverified()), (4, 0));
}

#[derive(Debug, Clone)]
enum GatewayEvent {
    /// A datagram with a forged source address, whose owner does not respond.
    Spoofed(u8, Forgery),
    /// The server sends datagrams of this length into all flows.
    Answers(u16),
    Passes(u8),
}

#[derive(Debug, Clone)]
enum Forgery {
    Classic,
    First,
    Second,
    Garbage(Vec<u8>),
    Handshake(u8),
}

fn event() -> impl Strategy<Value = GatewayEvent> {
    let forgery = prop_oneof![
        Just(Forgery::Classic),
        Just(Forgery::First),
        Just(Forgery::Second),
        prop::collection::vec(any::<u8>(), 0..80).prop_map(Forgery::Garbage),
        any::<u8>().prop_map(Forgery::Handshake),
    ];
    prop_oneof![
        4 => (0..4_u8, forgery).prop_map(|(who, what)| GatewayEvent::Spoofed(who, what)),
        2 => (1..1500_u16).prop_map(GatewayEvent::Answers),
        1 => (0..4_u8).prop_map(GatewayEvent::Passes),
    ]
}

proptest! {
    #[test]
    fn spoofed_address_gets_at_most_three_times_the_data(
        events in prop::collection::vec(event(), 1..60),
    ) {
        let bounds = FlowLimits { flows: 3, unverified: 2, ..FlowLimits::default() };
        let mut flows = flows_of("dc2-s1", bounds);
        let mut now = Duration::ZERO;
        let mut open = Vec::new();
        let mut lens: BTreeMap<SocketAddr, (usize, usize)> = BTreeMap::new();
        for event in events {
            match event {
                GatewayEvent::Spoofed(who, what) => {
                    let client = client(&format!("192.0.2.{who}:1"));
                    let datagram = match what {
                        Forgery::Classic => CLASSIC.to_vec(),
                        Forgery::First => FIRST.to_vec(),
                        Forgery::Second => SECOND.to_vec(),
                        Forgery::Garbage(bytes) => bytes,
                        // An attacker can't guess the server's IDs: the server never uses this one.
                        Forgery::Handshake(last) => handshake(&server_id(last), &[1; 8], 100),
                    };
                    lens.entry(client.addr).or_default().0 += datagram.len();
                    let action = flows.receive_from_client(now, client, &datagram);
                    if let DatagramAction::Open { flow, .. } = action {
                        open.push(flow);
                    }
                }
                GatewayEvent::Answers(len) => {
                    for flow in &open {
                        let answer = handshake(&[1; 8], &[0xaa; CONNECTION_ID_LEN], len.into());
                        if let Ok(client) = flows.receive_from_server(*flow, &answer) {
                            lens.entry(client.addr).or_default().1 += answer.len();
                        }
                    }
                }
                GatewayEvent::Passes(seconds) => {
                    now += SECOND_OF_TIME * seconds.into();
                    flows.expire(now);
                }
            }
            prop_assert!(flows.len() <= 3 && flows.unverified() <= 2);
            prop_assert_eq!(flows.by_server.len(), flows.len());
            for (addr, (received, sent)) in &lens {
                prop_assert!(*sent <= 3 * received, "{}: {} for {}", addr, sent, received);
            }
        }
    }
}
