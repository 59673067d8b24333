//! Tests that gossip is only accepted from the member whose certificate was used.

use std::collections::BTreeMap;

use certs::{
    ca::{Authority, CertificateSubject, KeyAlgorithm},
    identity::{Identity, IdentityDomains},
    store::{KeyStore, PemBundle, WallClock},
    verify::AcceptPolicy,
};
use topology::{
    NodeId, NodeRole,
    gossip::{self, GossipOutput},
};
use transport::{LinkConfig, LinkLimits, NetworkProfile as Network, sockets};
use uuid::Uuid;

use super::*;

fn identity(dc: &str, role: NodeRole, name: &str) -> Identity {
    Identity::new(dc.parse().unwrap(), role, Some(name.parse().unwrap()))
}

fn profile(dc: &str, name: &str, number: u8) -> MemberProfile {
    MemberProfile {
        name: name.parse().unwrap(),
        id: NodeId(Uuid::from_u128(number.into())),
        dc: dc.parse().unwrap(),
        role: NodeRole::Server,
        addr: SocketAddr::from(([127, 0, 1, number], 8302)),
        link: None,
        wan: None,
        version: "0.1.0".to_owned(),
        tags: BTreeMap::new(),
    }
}

/// Returns a pool that is never run, so nothing is sent.
fn pool(me: &MemberProfile) -> WanPool {
    let now = WallClock::System.now();
    let authority = Authority::create("test", KeyAlgorithm::EcdsaP256, now, 1).unwrap();
    let who = identity(me.dc.as_str(), me.role, me.name.as_str());
    let issued = authority.issue(&CertificateSubject::new(who.clone()), now, 1).unwrap();
    let bundle = PemBundle {
        certificates: issued.certificate_pem,
        key: issued.key_pem,
        authorities: vec![authority.certificate_pem().to_owned()],
    };
    let config = LinkConfig {
        addr: "127.0.0.1:0".parse().unwrap(),
        me: who,
        keys: KeyStore::from_memory(bundle, IdentityDomains::default(), WallClock::System).unwrap(),
        accept: AcceptPolicy::Servers,
        profile: Network::Wan,
        seed: Some(1),
        limits: LinkLimits::default(),
    };
    let (endpoint, _run) = LinkEndpoint::bind(config, &sockets::KernelSockets).unwrap();
    let engine = GossipEngine::new(gossip::GossipConfig::wan(), me.clone(), 1, 1);
    WanPool::new(engine, endpoint, me, Instant::now(), &FederationState::new(1))
}

/// Returns the packets that a member sends to another one when it leaves.
fn leave_packets(leaver: &MemberProfile, pool: Bytes, to: SocketAddr) -> Vec<Bytes> {
    let mut engine = GossipEngine::new(gossip::GossipConfig::wan(), leaver.clone(), 1, 2);
    let mut out = Vec::new();
    for input in [GossipInput::Start, GossipInput::Sync(pool), GossipInput::Leave] {
        engine.handle(Duration::ZERO, input, &mut out);
    }
    let packets = out.into_iter().filter_map(|output| match output {
        GossipOutput::Send { to: other, data } if other == to => Some(data),
        _ => None,
    });
    packets.collect()
}

#[tokio::test]
async fn gossip_from_member_address_requires_its_certificate() {
    let a1 = profile("dc1", "a1", 1);
    let b1 = profile("dc2", "b1", 2);
    let mut pool = pool(&a1);
    let newcomer = GossipEngine::new(gossip::GossipConfig::wan(), b1.clone(), 1, 2);
    assert!(pool.handle(GossipInput::Sync(newcomer.export())));
    let status = |pool: &WanPool| {
        let members = pool.state.members.load();
        members.iter().find(|member| member.profile.name == b1.name).map(|member| member.status)
    };
    assert_eq!(status(&pool), Some(MemberStatus::Alive));

    let packets = leave_packets(&b1, pool.export(), a1.addr);
    assert!(!packets.is_empty(), "leaving sends packets");
    for other in [
        identity("dc3", NodeRole::Server, "b1"),
        identity("dc2", NodeRole::Server, "b2"),
        identity("dc2", NodeRole::Client, "b1"),
    ] {
        for packet in &packets {
            assert_eq!(pool.receive_packet(&other, b1.addr, packet.clone()), None, "{other}");
        }
        assert_eq!(status(&pool), Some(MemberStatus::Alive), "{other}");
    }
    for packet in packets {
        pool.receive_packet(&identity("dc2", NodeRole::Server, "b1"), b1.addr, packet);
    }
    assert_eq!(status(&pool), Some(MemberStatus::Left));
}

#[tokio::test]
async fn failed_server_behind_gateways_is_expected_by_name() {
    let me = profile("dc1", "a1", 1);
    let mut pool = pool(&me);
    let behind = gateway::virtual_addr(&"dc2".parse().unwrap(), &"b1".parse().unwrap(), 8302);
    let direct = profile("dc2", "b2", 2);
    for profile in [MemberProfile { addr: behind, ..profile("dc2", "b1", 1) }, direct.clone()] {
        let failed = PoolMember { profile, status: MemberStatus::Failed };
        pool.by_addr.insert(failed.profile.addr, failed);
    }
    let b1 = ExpectedPeer::server_of("dc2".parse().unwrap()).named("b1".parse().unwrap());
    let expected = |addr| pool.target(addr).map(|target| target.expect);
    assert_eq!(expected(behind), Some(b1), "a gateway could lead to another server");
    assert_eq!(
        expected(direct.addr),
        Some(ExpectedPeer::any_server()),
        "another server may have its address"
    );
    let unknown = gateway::virtual_addr(&"dc2".parse().unwrap(), &"b3".parse().unwrap(), 8302);
    assert_eq!(expected(unknown), None, "any server could answer");
}
