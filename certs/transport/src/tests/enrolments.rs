//! What peers without a certificate can do: send a single enrolment request, and nothing else.

use std::{
    net::SocketAddr,
    sync::{Arc, atomic::Ordering},
    time::Duration,
};

use bytes::Bytes;
use certs::{
    metrics::RejectionReason,
    store::TlsClock,
    verify::{self, ENROLMENT_PROTOCOL, ExpectedPeer},
};
use quinn::{Connection, ConnectionError, Endpoint, EndpointConfig, TokioRuntime};
use rustls::version::TLS13;
use tokio::time::Instant;

use super::{
    enrolled_agents::{Issuer, known},
    nodes::{ECHO, LENGTH, LinkNode, authority, bundle, keys, network, server},
};
use crate::{
    connections::close::{rejected_by, uncounted_rejection},
    endpoint::enrolment::{self, REQUEST_LEN_MAX},
    frames::{body::read_to_end, header::RequestHeader},
};

const LINK_PROTOCOL: &[u8] = b"causeway-lan/1";

/// A server that issues certificates.
struct EnrolmentScenario {
    issuer: Issuer,
    node: LinkNode,
}

impl EnrolmentScenario {
    fn new() -> Self {
        let issuer = Issuer::new(Arc::new(network()));
        let node = issuer.start_server("10.0.0.1:8300");
        Self { issuer, node }
    }

    /// Connects from an address without a certificate and offers these protocols.
    async fn connect(
        &self,
        from: &str,
        protocols: &[&[u8]],
    ) -> Result<Connection, ConnectionError> {
        self.connect_to(self.node.endpoint.local_addr(), from, protocols).await
    }

    async fn connect_to(
        &self,
        to: SocketAddr,
        from: &str,
        protocols: &[&[u8]],
    ) -> Result<Connection, ConnectionError> {
        let me = server("dc1", "x");
        let ca = &self.issuer.ca;
        let keys = keys(bundle(ca, &me, &[ca]));
        let provider = Arc::clone(keys.provider());
        let clock = Arc::new(TlsClock(keys.clock()));
        let verifier = verify::peer_verifier(keys, ExpectedPeer::any_server());
        let tls = rustls::ClientConfig::builder_with_details(provider, clock)
            .with_protocol_versions(&[&TLS13])
            .unwrap()
            .dangerous()
            .with_custom_certificate_verifier(verifier)
            .with_no_client_auth();
        let client = enrolment::client(tls, protocols).unwrap();
        let socket = self.issuer.sockets.udp(from.parse().unwrap()).unwrap();
        let settings = EndpointConfig::default();
        let runtime = Arc::new(TokioRuntime);
        let endpoint = Endpoint::new_with_abstract_socket(settings, None, socket, runtime).unwrap();
        endpoint.connect_with(client, to, "server").unwrap().await
    }

    /// Returns why the server closed a connection, and how long it took.
    async fn closed(&self, peer: &Connection) -> (String, Duration) {
        let began = Instant::now();
        let reason = peer.closed().await.to_string();
        (reason, began.elapsed())
    }
}

#[tokio::test(start_paused = true)]
async fn links_need_a_certificate() {
    let scenario = EnrolmentScenario::new();
    let ca = authority();
    let me = server("dc1", "b");
    let sockets = &*scenario.issuer.sockets;
    let ordinary = LinkNode::over(sockets, "10.0.0.2:8300", &me, keys(bundle(&ca, &me, &[&ca])), 2);
    let link: &[&[u8]] = &[LINK_PROTOCOL];
    let cases: [&[&[u8]]; 3] =
        [link, &[LINK_PROTOCOL, ENROLMENT_PROTOCOL], &[ENROLMENT_PROTOCOL, LINK_PROTOCOL]];
    for protocols in cases {
        // In TLS 1.3, the server verifies the client after the handshake has ended there.
        let peer = scenario.connect("10.0.0.9:0", protocols).await.unwrap();
        let sent = async {
            let (mut send, _receive) = peer.open_bi().await?;
            let header = RequestHeader { kind: ECHO, time_left: Duration::from_secs(9) };
            let _ = send.write_all(&header.encode()).await;
            let _ = send.finish();
            Err::<(), _>(peer.closed().await)
        };
        let error = sent.await.unwrap_err();
        assert!(rejected_by(&error).is_some(), "{protocols:?}: {error}");
        assert!(error.to_string().contains("certificate"), "{error}");
    }
    for protocols in [&[][..], &[&b"h3"[..]], &[b"causeway-wan/1"]] {
        let error = scenario.connect("10.0.0.9:0", protocols).await.unwrap_err();
        assert!(rejected_by(&error).is_some(), "{protocols:?}: {error}");
    }
    // A server that issues no certificates does not know the protocol.
    let addr = ordinary.endpoint.local_addr();
    let error = scenario.connect_to(addr, "10.0.0.9:0", &[ENROLMENT_PROTOCOL]).await.unwrap_err();
    assert_eq!(uncounted_rejection(&error), Some(RejectionReason::ByPeer));
    assert_eq!(scenario.node.service.answered.load(Ordering::SeqCst), 0);
    assert!(scenario.node.endpoint.paths().iter().all(|path| path.peer.is_none()));
}

#[tokio::test(start_paused = true)]
async fn issuing_certificates_does_not_slow_links_down() {
    let scenario = EnrolmentScenario::new();
    let ca = &scenario.issuer.ca;
    let sockets = &*scenario.issuer.sockets;
    let open = |addr, name, seed| {
        let me = server("dc1", name);
        LinkNode::over(sockets, addr, &me, keys(bundle(ca, &me, &[ca])), seed)
    };
    let ordinary = open("10.0.0.2:8300", "b", 2);
    let caller = open("10.0.0.3:8300", "c", 3);
    let mut durations = Vec::new();
    for node in [&ordinary, &scenario.node] {
        caller.call(node, LENGTH, b"").await.unwrap();
        let began = Instant::now();
        let body = vec![0; 8 << 20];
        assert_eq!(caller.call(node, LENGTH, &body).await.unwrap(), body.len().to_string());
        durations.push(began.elapsed());
    }
    assert!(durations[1] < durations[0] * 3 / 2, "{durations:?}");
}

#[tokio::test(start_paused = true)]
async fn an_enrolment_can_not_call_services() {
    let scenario = EnrolmentScenario::new();
    let header = RequestHeader { kind: ECHO, time_left: Duration::from_secs(9) }.encode();
    let too_long = vec![0; REQUEST_LEN_MAX + 1];
    let cases: [(&[u8], &str); 4] = [
        (b"", "invalid message"),
        (&header, "invalid message"),
        (b"\x82\xa3csr\xc4\x01r\xabcredentials\xc4\x01c", "signing request"),
        (&too_long, "longer than 65536 bytes"),
    ];
    for (body, expected) in cases {
        let peer = scenario.connect("10.0.0.9:0", &[ENROLMENT_PROTOCOL]).await.unwrap();
        let (mut send, mut receive) = peer.open_bi().await.unwrap();
        let _ = send.write_all(body).await;
        let _ = send.finish();
        let reply = read_to_end(&mut receive, 1 << 20).await.ok().unwrap();
        let reply = String::from_utf8_lossy(&reply[2..]).into_owned();
        assert!(reply.contains(expected), "{reply}");
        let (reason, after) = scenario.closed(&peer).await;
        assert!(reason.contains("the enrolment is complete"), "{reason}");
        assert!(after < Duration::from_secs(1), "{after:?}");
    }
    assert_eq!(scenario.node.service.answered.load(Ordering::SeqCst), 0);
}

#[tokio::test(start_paused = true)]
async fn other_input_closes_an_enrolment() {
    let scenario = EnrolmentScenario::new();
    for is_datagram in [true, false] {
        let peer = scenario.connect("10.0.0.9:0", &[ENROLMENT_PROTOCOL]).await.unwrap();
        let (mut send, _receive) = peer.open_bi().await.unwrap();
        send.write_all(b"x").await.unwrap();
        let mut second = None;
        if is_datagram {
            peer.send_datagram(Bytes::from_static(b"x")).unwrap();
        } else {
            let (mut send, receive) = peer.open_bi().await.unwrap();
            send.write_all(b"x").await.unwrap();
            second = Some((send, receive));
        }
        let (reason, after) = scenario.closed(&peer).await;
        assert!(reason.contains("an enrolment is a single request"), "{reason}");
        assert!(after < Duration::from_secs(1), "{after:?}");
        drop(second);
    }
}

#[tokio::test(start_paused = true)]
async fn a_slow_enrolment_times_out() {
    let scenario = EnrolmentScenario::new();
    for sends_something in [true, false] {
        let peer = scenario.connect("10.0.0.9:0", &[ENROLMENT_PROTOCOL]).await.unwrap();
        let (mut send, _receive) = peer.open_bi().await.unwrap();
        if sends_something {
            send.write_all(b"x").await.unwrap();
        }
        let (reason, after) = scenario.closed(&peer).await;
        assert!(reason.contains("the enrolment took too long"), "{reason}");
        assert!(after < Duration::from_secs(11), "{after:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn one_address_can_not_use_up_the_enrolments() {
    let scenario = EnrolmentScenario::new();
    let mut peers = Vec::new();
    let mut refused = 0;
    for _ in 0..20 {
        let peer = scenario.connect("10.0.0.9:0", &[ENROLMENT_PROTOCOL]).await.unwrap();
        tokio::time::sleep(Duration::from_millis(5)).await;
        if let Some(reason) = peer.close_reason() {
            assert!(reason.to_string().contains("too many enrolments"), "{reason}");
            refused += 1;
        }
        peers.push(peer);
    }
    assert!(refused >= 4, "{refused}");
    // Agents at other addresses are served.
    let source = known(&scenario.node);
    scenario.issuer.agent_at("10.0.0.8").attempt(&source, None).await.unwrap();
}
