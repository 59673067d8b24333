//! QUIC and TLS settings for LAN and WAN.
//!
//! Both sides are authenticated with TLS 1.3. Session resumption is disabled: a handshake only
//! takes a millisecond, and a resumed session would keep a chain that was verified before the
//! authorities changed.
//!
//! A link is a connection between two nodes with certificates. On an enrolment connection, an agent
//! asks for a certificate. A channel is a long-lived stream that carries many short calls; it
//! starts with a greeting, the hello.

use std::{sync::Arc, time::Duration};

use aws_lc_rs::hmac;
use certs::{
    identity::Identity,
    store::{KeyStore, TlsClock},
    verify::{self, ClientVerifier, ENROLMENT_PROTOCOL, ExpectedPeer},
};
use quinn::{
    EndpointConfig, IdleTimeout, MtuDiscoveryConfig, ServerConfig, TransportConfig, VarInt,
    crypto::rustls::{QuicClientConfig, QuicServerConfig},
};
use rand::{Rng, rngs::SmallRng};
use rustls::{
    client::Resumption,
    server::{NoServerSessionStorage, ResolvesServerCert},
    version::TLS13,
};
use topology::gateway;

use super::{
    congestion::WanCongestion, connection_ids::ConnectionIds, heartbeat::RARE_HEARTBEAT_INTERVAL,
};
use crate::config::{LinkConfig, NetworkProfile};

/// Initial limit for the streams of a peer. It is raised on demand, because streams use memory.
pub(crate) const STREAMS_START: u32 = 128;

/// Maximum number of simultaneous streams for long replies on a WAN connection. Further long
/// replies are sent on their channels.
const LONG_REPLIES_MAX: u32 = 32;

/// Flow control window of a stream in bytes: 16 MiB allow 160 MB/s at 100 ms.
const STREAM_WINDOW_LEN: u32 = 16 << 20;

/// Flow control window of a connection in bytes.
pub(crate) const CONNECTION_WINDOW_LEN: u32 = 32 << 20;

/// Buffer for datagrams in bytes; the oldest ones are dropped.
const DATAGRAM_BUFFER_LEN: usize = 1 << 20;

/// Maximum number of handshakes that quinn queues, and the bytes per handshake. The first flight
/// has at most 2 packets.
const INCOMING_MAX: usize = 1024;
const INCOMING_BUFFER_LEN: u64 = 16 << 10;

/// Minimum interval between stateless resets, which tell peers that their connections are gone. It
/// is short so that thousands of peers are notified within seconds after a restart. That amplifies
/// no attack, because a reset is shorter than the packet that it answers.
const RESET_INTERVAL_MIN: Duration = Duration::from_millis(1);

/// Smallest step in bytes by which path MTU discovery changes the packet size in a LAN. With this
/// step, a single probe tries the packet size of Ethernet. The default search takes four probes for
/// each agent and direction.
const LAN_MTU_STEP: u16 = 200;

/// Timeouts that depend on the kind of network.
pub(crate) struct LinkTimeouts {
    /// QUIC's idle timeout, in addition to the heartbeats.
    pub(crate) idle: Duration,
    /// Assumed round-trip time before the first measurement.
    pub(crate) initial_rtt: Duration,
    /// How long a caller waits for a new connection, including the peer's first heartbeat. Also the
    /// time for opening a channel over TCP.
    pub(crate) handshake: Duration,
    /// Total time for a handshake on either side, and for opening a channel over QUIC. After
    /// `handshake`, dialling continues in the background until this limit, so that even a very slow
    /// WAN path connects eventually.
    pub(crate) late_handshake: Duration,
    /// Time for receiving the header of a request or the hello of a channel after its stream was
    /// opened. Also the time for sending the rejection of a request that cannot be read.
    pub(crate) header: Duration,
}

impl LinkTimeouts {
    pub(crate) fn new(profile: NetworkProfile) -> Self {
        match profile {
            NetworkProfile::Lan => Self {
                idle: RARE_HEARTBEAT_INTERVAL * 2,
                initial_rtt: Duration::from_millis(50),
                handshake: Duration::from_secs(2),
                late_handshake: Duration::from_secs(2),
                header: Duration::from_secs(2),
            },
            NetworkProfile::Wan => Self {
                // Servers gossip with each other without monitoring. Keeping these connections for
                // a while is cheaper than opening new ones each time.
                idle: Duration::from_secs(30),
                initial_rtt: Duration::from_millis(200),
                handshake: Duration::from_secs(4),
                // Two round trips of 5 s, and a lost packet.
                late_handshake: Duration::from_secs(12),
                header: Duration::from_secs(5),
            },
        }
    }
}

/// Protocol name and version (ALPN).
fn protocols(profile: NetworkProfile) -> Vec<Vec<u8>> {
    match profile {
        NetworkProfile::Lan => vec![b"causeway-lan/1".to_vec()],
        NetworkProfile::Wan => vec![b"causeway-wan/1".to_vec()],
    }
}

pub(crate) fn transport(profile: NetworkProfile) -> TransportConfig {
    let timing = LinkTimeouts::new(profile);
    let mut transport = TransportConfig::default();
    transport
        .max_concurrent_bidi_streams(STREAMS_START.into())
        .max_concurrent_uni_streams(VarInt::from_u32(0))
        .stream_receive_window(STREAM_WINDOW_LEN.into())
        .receive_window(CONNECTION_WINDOW_LEN.into())
        .send_window(CONNECTION_WINDOW_LEN.into())
        .datagram_receive_buffer_size(Some(DATAGRAM_BUFFER_LEN))
        .datagram_send_buffer_size(DATAGRAM_BUFFER_LEN)
        .initial_rtt(timing.initial_rtt)
        .max_idle_timeout(IdleTimeout::try_from(timing.idle).ok());

    if profile == NetworkProfile::Wan {
        // With 0.1 % packet loss and 110 ms, Cubic drops to 0.6 MiB/s; BBR reaches 17 MiB/s.
        transport.congestion_controller_factory(Arc::new(WanCongestion));
        transport.max_concurrent_uni_streams(LONG_REPLIES_MAX.into());
    } else {
        let mut discovery = MtuDiscoveryConfig::default();
        discovery.minimum_change(LAN_MTU_STEP);
        transport.mtu_discovery_config(Some(discovery));
    }
    transport
}

/// Returns the settings for accepting connections.
pub(crate) fn server(config: &LinkConfig) -> Result<ServerConfig, rustls::Error> {
    let mut tls = server_tls(config)?;
    tls.alpn_protocols = protocols(config.profile);
    let tls = QuicServerConfig::try_from(tls).map_err(no_suite)?;

    let mut server = ServerConfig::with_crypto(Arc::new(tls));
    server
        .transport_config(Arc::new(transport(config.profile)))
        // Peers can change to another gateway, or get a new port from a NAT.
        .migration(true)
        .max_incoming(INCOMING_MAX)
        .incoming_buffer_size(INCOMING_BUFFER_LEN)
        .incoming_buffer_size_total(INCOMING_BUFFER_LEN * INCOMING_MAX as u64);
    Ok(server)
}

/// Returns the TLS settings for a single connection, which can be a link or an enrolment. They must not
/// be shared, because their verifier remembers whether the peer may omit its certificate.
pub(crate) fn link_or_enrolment_tls(
    config: &LinkConfig,
) -> Result<QuicServerConfig, rustls::Error> {
    let verifier = Arc::new(ClientVerifier::new(config.keys.clone(), config.accept.clone()));
    let mut protocols = protocols(config.profile);
    protocols.push(ENROLMENT_PROTOCOL.to_vec());
    let mut tls = verified_by(config, Arc::clone(&verifier), verifier)?;
    tls.alpn_protocols = protocols;
    QuicServerConfig::try_from(tls).map_err(no_suite)
}

/// Returns the TLS settings for accepting peers, without a protocol name.
pub(crate) fn server_tls(config: &LinkConfig) -> Result<rustls::ServerConfig, rustls::Error> {
    let verifier = ClientVerifier::new(config.keys.clone(), config.accept.clone());
    verified_by(config, Arc::new(verifier), Arc::new(config.keys.clone()))
}

fn verified_by(
    config: &LinkConfig,
    verifier: Arc<ClientVerifier>,
    certificates: Arc<dyn ResolvesServerCert>,
) -> Result<rustls::ServerConfig, rustls::Error> {
    let keys = &config.keys;
    let mut tls = rustls::ServerConfig::builder_with_details(
        Arc::clone(keys.provider()),
        Arc::new(TlsClock(keys.clock())),
    )
    .with_protocol_versions(&[&TLS13])?
    .with_client_cert_verifier(verifier)
    .with_cert_resolver(certificates);
    tls.session_storage = Arc::new(NoServerSessionStorage {});
    tls.send_tls13_tickets = 0;
    Ok(tls)
}

/// Returns the settings for dialling a peer with an expected identity.
pub(crate) fn client(
    keys: &KeyStore,
    profile: NetworkProfile,
    expect: &ExpectedPeer,
) -> Result<quinn::ClientConfig, rustls::Error> {
    quic_client(client_tls(keys, expect)?, protocols(profile), transport(profile))
}

/// Returns the TLS settings for dialling a peer, without a protocol name.
pub(crate) fn client_tls(
    keys: &KeyStore,
    expect: &ExpectedPeer,
) -> Result<rustls::ClientConfig, rustls::Error> {
    let verifier = verify::peer_verifier(keys.clone(), expect.clone());
    let mut tls = rustls::ClientConfig::builder_with_details(
        Arc::clone(keys.provider()),
        Arc::new(TlsClock(keys.clock())),
    )
    .with_protocol_versions(&[&TLS13])?
    .dangerous()
    .with_custom_certificate_verifier(verifier)
    .with_client_cert_resolver(Arc::new(keys.clone()));
    tls.resumption = Resumption::disabled();
    Ok(tls)
}

/// Returns the QUIC settings for dialling with `tls` and `transport`. Sets `protocols` as the protocol
/// names (ALPN), and disables session resumption.
pub(crate) fn quic_client(
    mut tls: rustls::ClientConfig,
    protocols: Vec<Vec<u8>>,
    transport: TransportConfig,
) -> Result<quinn::ClientConfig, rustls::Error> {
    tls.alpn_protocols = protocols;
    tls.resumption = Resumption::disabled();
    let tls = QuicClientConfig::try_from(tls).map_err(no_suite)?;
    let mut client = quinn::ClientConfig::new(Arc::new(tls));
    client.transport_config(Arc::new(transport));
    Ok(client)
}

/// Returns the settings of the endpoint. The key for stateless resets is derived from the node's
/// private key. Therefore a node that restarts with the same key as at its previous start can tell
/// its peers immediately that their connections are gone.
pub(crate) fn endpoint(me: &Identity, keys: &KeyStore, random: &mut SmallRng) -> EndpointConfig {
    let reset_key = hmac::Key::new(hmac::HMAC_SHA256, &keys.current().secret);
    let mut seed = [0; 32];
    let mut id_seed = [0; 32];
    random.fill_bytes(&mut seed);
    random.fill_bytes(&mut id_seed);

    // A node without a name can't be reached through a gateway.
    let tag = me
        .node
        .as_ref()
        .map(|node| gateway::connection_id_prefix(&me.dc, node))
        .unwrap_or_default();

    let mut endpoint = EndpointConfig::new(Arc::new(reset_key));
    endpoint
        .cid_generator(move || Box::new(ConnectionIds::new(tag, id_seed)))
        .min_reset_interval(RESET_INTERVAL_MIN)
        .rng_seed(Some(seed));
    endpoint
}

fn no_suite(error: quinn::crypto::rustls::NoInitialCipherSuite) -> rustls::Error {
    rustls::Error::General(error.to_string())
}
