//! Rejected connections, with the reason on both sides.

use std::time::Duration;

use bytes::Bytes;
use certs::{
    ca::{Authority, KeyAlgorithm},
    identity::Identity,
    store::PemBundle,
    verify::{AcceptPolicy, ExpectedPeer},
};
use topology::NodeRole;

use super::nodes::{
    DAYS, ECHO, LinkNode, authority, bundle, bundle_at, identity, keys, network, server, start,
};
use crate::{
    config::LinkTarget,
    error::{CallError, ConnectError},
};

/// Certificate and trust of a node, and the expected result of its call to server `b` of dc1.
struct RejectionCase {
    me: Identity,
    bundle: PemBundle,
    expect: ExpectedPeer,
    rejected_by: fn(&ConnectError) -> Option<&str>,
    reason: &'static str,
}

fn rejected_here(error: &ConnectError) -> Option<&str> {
    match error {
        ConnectError::PeerRejected { reason, .. } => Some(reason),
        _ => None,
    }
}

fn rejected_by_peer(error: &ConnectError) -> Option<&str> {
    match error {
        ConnectError::RejectedByPeer { reason, .. } => Some(reason),
        _ => None,
    }
}

fn expect_b() -> ExpectedPeer {
    ExpectedPeer::server_of(server("dc1", "b").dc)
}

fn cases(ca: &Authority) -> Vec<RejectionCase> {
    let foreign = authority();
    let year = Duration::from_secs(u64::from(DAYS) * 24 * 3600);
    let a = server("dc1", "a");
    let other = server("dc2", "a");
    let good = || bundle(ca, &a, &[ca]);
    vec![
        RejectionCase {
            me: a.clone(),
            bundle: bundle_at(ca, &a, &[ca], start() - year),
            expect: expect_b(),
            rejected_by: rejected_by_peer,
            reason: "the certificate expired on 2027-01-15",
        },
        RejectionCase {
            me: a.clone(),
            bundle: bundle_at(ca, &a, &[ca], start() + year),
            expect: expect_b(),
            rejected_by: rejected_by_peer,
            reason: "not valid before 2028-01-15",
        },
        RejectionCase {
            me: a.clone(),
            bundle: bundle(&foreign, &a, &[ca, &foreign]),
            expect: expect_b(),
            rejected_by: rejected_by_peer,
            reason: "issued by an unknown authority",
        },
        RejectionCase {
            me: a.clone(),
            bundle: bundle(ca, &a, &[&foreign]),
            expect: expect_b(),
            rejected_by: rejected_here,
            reason: "issued by an unknown authority",
        },
        RejectionCase {
            me: other.clone(),
            bundle: bundle(ca, &other, &[ca]),
            expect: expect_b(),
            rejected_by: rejected_by_peer,
            reason: "the certificate is for server a of dc2, expected a node of dc1",
        },
        RejectionCase {
            me: a.clone(),
            bundle: good(),
            expect: ExpectedPeer::server_of(other.dc.clone()),
            rejected_by: rejected_here,
            reason: "the certificate is for server b of dc1, expected a server of dc2",
        },
        RejectionCase {
            me: a.clone(),
            bundle: good(),
            expect: expect_b().named(other.node.clone().unwrap()),
            rejected_by: rejected_here,
            reason: "the certificate is for server b of dc1, expected server a of dc1",
        },
    ]
}

#[tokio::test(start_paused = true)]
async fn the_caller_learns_why_it_was_rejected() {
    let network = network();
    let ca = authority();
    let b = server("dc1", "b");
    let peer = LinkNode::start(&network, "10.0.0.2:8300", &b, keys(bundle(&ca, &b, &[&ca])), 2);
    for case in cases(&ca) {
        let node = LinkNode::start(&network, "10.0.0.1:0", &case.me, keys(case.bundle), 1);
        let to = LinkTarget { addr: peer.endpoint.local_addr(), expect: case.expect };
        let error = node.call_target(&to, ECHO, Bytes::new()).await.unwrap_err();
        assert!(error.is_safe_to_retry());
        let CallError::Dial(error) = error else { panic!("{error}") };
        let reason = (case.rejected_by)(&error).unwrap_or_else(|| panic!("{error:?}"));
        assert!(reason.contains(case.reason), "{reason:?} lacks {:?}", case.reason);
        node.endpoint.shutdown("next").await;
    }
    assert_eq!(peer.endpoint.paths().len(), 0);
}

#[tokio::test(start_paused = true)]
async fn name_constraints_are_enforced() {
    let network = network();
    let a = server("dc1", "a");
    let b = server("dc1", "b");
    let make = |name: &str| {
        let names = [name.to_owned()];
        Authority::create_with_uri("test", KeyAlgorithm::Ed25519, start(), DAYS, &names, None)
            .unwrap()
    };
    let ca = make("causeway");
    let one = LinkNode::start(&network, "10.0.0.1:0", &a, keys(bundle(&ca, &a, &[&ca])), 1);
    let two = LinkNode::start(&network, "10.0.0.2:8300", &b, keys(bundle(&ca, &b, &[&ca])), 2);
    assert_eq!(one.call(&two, ECHO, b"x").await.unwrap(), "x");
    // An attacker uses a stolen key for names that are not permitted.
    let ca = make("elsewhere").without_constraints();
    let one = LinkNode::start(&network, "10.0.0.1:0", &a, keys(bundle(&ca, &a, &[&ca])), 1);
    let two = LinkNode::start(&network, "10.0.0.2:8300", &b, keys(bundle(&ca, &b, &[&ca])), 2);
    let error = one.call(&two, ECHO, b"x").await.unwrap_err();
    let CallError::Dial(ConnectError::PeerRejected { reason, .. }) = error else {
        panic!("{error}")
    };
    assert!(reason.contains("names that its authority is not permitted to certify"), "{reason}");
}

#[tokio::test(start_paused = true)]
async fn a_client_can_not_act_as_a_server() {
    let network = network();
    let ca = authority();
    let a = server("dc1", "a");
    let c = identity("dc1", NodeRole::Client, "c");
    let node = LinkNode::start(&network, "10.0.0.1:8300", &a, keys(bundle(&ca, &a, &[&ca])), 1);
    let client = LinkNode::start(&network, "10.0.0.2:8300", &c, keys(bundle(&ca, &c, &[&ca])), 2);
    let to = LinkTarget { addr: client.endpoint.local_addr(), expect: expect_b() };
    let error = node.call_target(&to, ECHO, Bytes::new()).await.unwrap_err();
    assert!(error.to_string().contains("is for client c of dc1, expected a server"), "{error}");
    assert_eq!(client.call(&node, ECHO, b"ask").await.unwrap(), "ask");
    // The same on a connection that the client dialled.
    let to = LinkTarget { addr: client.endpoint.local_addr(), expect: expect_b() };
    let error = node.call_target(&to, ECHO, Bytes::new()).await.unwrap_err();
    assert!(matches!(error, CallError::Dial(ConnectError::UnexpectedPeer { .. })), "{error}");
}

#[tokio::test(start_paused = true)]
async fn only_servers_are_accepted_between_datacenters() {
    let network = network();
    let ca = authority();
    let open = |addr: &str, me: &Identity, seed| {
        let keys = keys(bundle(&ca, me, &[&ca]));
        LinkNode::accepting(&network, addr, me, keys, seed, AcceptPolicy::Servers)
    };
    let one = open("10.0.0.1:8302", &server("dc1", "a"), 1);
    let two = open("10.0.0.2:8302", &server("dc2", "b"), 2);
    let client = open("10.0.0.3:8302", &identity("dc1", NodeRole::Client, "c"), 3);
    let anyone = LinkTarget { addr: one.endpoint.local_addr(), expect: ExpectedPeer::any_server() };
    assert_eq!(two.call_target(&anyone, ECHO, Bytes::from_static(b"x")).await.unwrap(), "x");
    let error = client.call_target(&anyone, ECHO, Bytes::new()).await.unwrap_err();
    assert!(error.to_string().contains("client c of dc1, expected a server"), "{error}");
}

#[tokio::test(start_paused = true)]
async fn callers_with_different_expectations_share_an_address() {
    let network = network();
    let (a, b) = super::nodes::pair(&network);
    let wrong =
        LinkTarget { expect: ExpectedPeer::server_of(super::nodes::dc("dc9")), ..b.target() };
    let right = b.target();
    let first = a.call_target(&wrong, ECHO, Bytes::new());
    let second = a.call_target(&right, ECHO, Bytes::from_static(b"x"));
    let (first, second) = tokio::join!(first, second);
    assert!(matches!(first, Err(CallError::Dial(ConnectError::PeerRejected { .. }))), "{first:?}");
    assert_eq!(second.unwrap(), "x");
}
