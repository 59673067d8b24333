//! ClientHellos of real clients: complete, split, truncated, modified and random.

use std::{net::SocketAddr, sync::Arc, time::Duration};

use certs::verify::ExpectedPeer;
use proptest::prelude::*;
use quinn::{ClientConfig, Endpoint, crypto::rustls::QuicClientConfig};
use rustls::{
    RootCertStore,
    crypto::{
        CryptoProvider, SupportedKxGroup,
        aws_lc_rs::{
            default_provider,
            kx_group::{X25519, X25519MLKEM768},
        },
    },
    version::TLS13,
};
use tokio::{net::UdpSocket, time::timeout};

use super::*;

const NAME: &str = "dc2-s1.server.dc2.causeway";

/// Returns the first datagrams of a client that offers these key exchanges.
async fn first_flight(groups: Vec<&'static dyn SupportedKxGroup>, name: &str) -> Vec<Vec<u8>> {
    let provider = CryptoProvider { kx_groups: groups, ..default_provider() };
    let mut tls = rustls::ClientConfig::builder_with_provider(Arc::new(provider))
        .with_protocol_versions(&[&TLS13])
        .unwrap()
        .with_root_certificates(RootCertStore::empty())
        .with_no_client_auth();
    tls.alpn_protocols = vec![b"causeway-wan/1".to_vec()];
    let client = ClientConfig::new(Arc::new(QuicClientConfig::try_from(tls).unwrap()));
    let any: SocketAddr = "127.0.0.1:0".parse().unwrap();
    let server = UdpSocket::bind(any).await.unwrap();
    let endpoint = Endpoint::client(any).unwrap();
    let _connecting = endpoint.connect_with(client, server.local_addr().unwrap(), name).unwrap();
    let mut datagrams = Vec::new();
    let mut buffer = [0; 2048];
    // The client retransmits only later.
    while let Ok(len) = timeout(Duration::from_millis(150), server.recv(&mut buffer)).await {
        datagrams.push(buffer[..len.unwrap()].to_vec());
    }
    datagrams
}

async fn classic() -> Vec<u8> {
    first_flight(vec![X25519], NAME).await.remove(0)
}

async fn post_quantum() -> Vec<Vec<u8>> {
    let mut datagrams = first_flight(vec![X25519MLKEM768, X25519], NAME).await;
    datagrams.truncate(2);
    datagrams
}

fn hello(datagram: &[u8]) -> ClientHelloAssembler {
    let Some(QuicHeader::Long { kind: QuicPacketType::Initial, dcid, .. }) =
        QuicHeader::parse(datagram)
    else {
        panic!("not an Initial packet");
    };
    ClientHelloAssembler::new(dcid)
}

#[tokio::test]
async fn the_server_name_is_read() {
    let datagram = classic().await;
    assert_eq!(hello(&datagram).add_datagram(&datagram), Ok(Some(NAME.to_owned())));
    assert!(parses_initial(&datagram));
}

#[tokio::test]
async fn a_client_hello_split_over_two_packets_is_read_in_any_order() {
    let parts = post_quantum().await;
    let [first, second] = &parts[..] else { panic!("{} datagrams", parts.len()) };
    for (one, other) in [(first, second), (second, first)] {
        let mut hello = hello(first);
        assert_eq!(hello.add_datagram(one), Ok(None));
        assert_eq!(hello.add_datagram(one), Ok(None), "duplicate");
        assert_eq!(hello.add_datagram(other), Ok(Some(NAME.to_owned())));
    }
}

#[tokio::test]
async fn a_client_hello_for_an_ip_address_has_no_server_name() {
    let datagram = first_flight(vec![X25519], "127.0.0.1").await.remove(0);
    assert_eq!(hello(&datagram).add_datagram(&datagram), Err(ClientHelloError::NoServerName));
}

#[tokio::test]
async fn truncated_and_modified_packets_are_rejected() {
    let datagram = classic().await;
    for len in 0..datagram.len() {
        let cut = hello(&datagram).add_datagram(&datagram[..len]);
        assert_eq!(cut, Err(ClientHelloError::InvalidPacket), "{len} bytes");
    }
    for index in (0..datagram.len()).step_by(7) {
        let mut changed = datagram.clone();
        changed[index] ^= 0x10;
        assert_eq!(
            hello(&datagram).add_datagram(&changed),
            Err(ClientHelloError::InvalidPacket),
            "byte {index}"
        );
    }
}

#[tokio::test]
async fn packets_of_another_handshake_are_rejected() {
    let one = classic().await;
    let other = classic().await;
    assert_eq!(hello(&one).add_datagram(&other), Err(ClientHelloError::InvalidPacket));
}

#[tokio::test]
async fn the_number_of_packets_is_limited() {
    let parts = post_quantum().await;
    let mut hello = hello(&parts[0]);
    let given_up = (0..100).find_map(|_| hello.add_datagram(&parts[0]).err());
    assert_eq!(given_up, Some(ClientHelloError::TooLong));
}

#[test]
fn headers_contain_the_connection_ids() {
    let long = [0xc0, 0, 0, 0, 1, 2, 7, 8, 1, 9, 0];
    let wanted = QuicHeader::Long { kind: QuicPacketType::Initial, dcid: &[7, 8], scid: &[9] };
    assert_eq!(QuicHeader::parse(&long), Some(wanted));
    let other = [0xc0, 0, 0, 0, 2, 2, 7, 8, 1, 9, 0];
    assert!(matches!(
        QuicHeader::parse(&other),
        Some(QuicHeader::Long { kind: QuicPacketType::OtherVersion, .. })
    ));
    assert_eq!(QuicHeader::parse(&[0x40, 1, 2]), Some(QuicHeader::Short { rest: &[1, 2] }));
    assert_eq!(QuicHeader::parse(&[]), None);
    assert_eq!(QuicHeader::parse(&[0xc0, 0, 0, 0, 1, 21]), None);
}

#[test]
fn server_names_round_trip() {
    let dc = || topology::Datacenter::new("dc2").unwrap();
    let node = |name| topology::NodeName::new(name).unwrap();
    for expect in [
        ExpectedPeer::any_server(),
        ExpectedPeer::server_of(dc()),
        ExpectedPeer::server_of(dc()).named(node("s1")),
        ExpectedPeer::server_of(dc()).named(node("web.rack-1_a")),
        ExpectedPeer::server_of(dc()).named(node("server")),
        ExpectedPeer::server_of(topology::Datacenter::new("server").unwrap()),
    ] {
        assert_eq!(ExpectedPeer::from_server_name(&expect.server_name()), Some(expect));
    }
    for nothing in ["", "causeway", "dc2.causeway", "s1.dc2.causeway", ".server.dc2.causeway"] {
        assert_eq!(ExpectedPeer::from_server_name(nothing), None, "{nothing}");
    }
}

proptest! {
    #[test]
    fn random_datagrams_are_harmless(bytes in prop::collection::vec(any::<u8>(), 0..1500)) {
        let _ = parses_initial(&bytes);
    }

    #[test]
    fn random_initial_payloads_are_rejected(
        ids in (prop::collection::vec(any::<u8>(), 0..=20), prop::collection::vec(any::<u8>(), 0..=20)),
        rest in prop::collection::vec(any::<u8>(), 0..1500),
    ) {
        let mut bytes = vec![0xc0, 0, 0, 0, 1, ids.0.len() as u8];
        bytes.extend(&ids.0);
        bytes.push(ids.1.len() as u8);
        bytes.extend(&ids.1);
        bytes.extend(rest);
        prop_assert!(!parses_initial(&bytes));
    }
}

fn hello_over_tcp() -> Vec<u8> {
    certs::mesh::tls::Destination { service: "DB", dc: "dc2", subset: "" }
        .client_hello("consul")
        .unwrap()
}

#[test]
fn a_hello_over_tcp_is_read_when_its_last_record_is_complete() {
    let whole = hello_over_tcp();
    let record = |part: &[u8]| [&[22, 3, 1, 0, part.len() as u8], part].concat();
    let split: Vec<u8> = whole[5..].chunks(150).flat_map(record).collect();
    for bytes in [whole, split] {
        assert!((0..bytes.len()).all(|len| server_name_in_records(&bytes[..len]) == Ok(None)));
        let name = server_name_in_records(&bytes).unwrap();
        assert_eq!(name.as_deref(), Some("db.default.dc2.internal.consul"));
    }
}

#[test]
fn other_protocols_and_endless_hellos_over_tcp_are_rejected() {
    assert_eq!(server_name_in_records(b"G"), Err(ClientHelloError::NotClientHello));
    assert_eq!(server_name_in_records(&[22, 3, 1, 255, 255]), Err(ClientHelloError::TooLong));
    let empty_records = [22, 3, 1, 0, 0].repeat(100);
    assert_eq!(server_name_in_records(&empty_records), Err(ClientHelloError::TooLong));
}
