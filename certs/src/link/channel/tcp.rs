//! TLS over TCP for the channels of a LAN. A channel is a long-lived stream that carries many short
//! calls. It belongs to a link, which is the QUIC connection to the same peer. The TCP port has the
//! same number as the UDP port of the link.
//!
//! Both sides verify certificates as for links. The first message, the hello, names the link by the
//! random instance number that its sender chose at its start. If the port is blocked or used by
//! another program, the link carries the channels.

use std::{
    future::poll_fn,
    io,
    net::{IpAddr, Ipv4Addr, SocketAddr},
    sync::Arc,
    time::Duration,
};

use quinn::rustls::pki_types::ServerName;
use tokio::{
    io::AsyncReadExt,
    time::{sleep, timeout},
};
use tokio_rustls::{TlsAcceptor, TlsConnector, client, server};
use tokio_util::sync::CancellationToken;
use topology::{NodeRole, gateway};
use tracing::{debug, warn};

use super::{
    frame::{HELLO_LEN, decode_hello},
    inbound,
};
use crate::link::{
    ExpectedPeer, LinkConfig, NetworkProfile,
    connection::LinkConnection,
    endpoint::EndpointState,
    sockets::{TcpListener, TcpSockets, TcpStream},
    transport::{self, LinkTimeouts},
};

/// Protocol name (ALPN).
const PROTOCOL: &[u8] = b"causeway-calls/1";

/// Pause after a connection could not be accepted, for example because of too many open files.
const ACCEPT_PAUSE: Duration = Duration::from_millis(100);

/// Listens on the TCP port with the same address as the UDP socket `link`. Returns `None` unless
/// this node is a server in a LAN, or if the port cannot be bound.
pub(in crate::link) fn listen(
    sockets: &dyn TcpSockets,
    config: &LinkConfig,
    link: SocketAddr,
) -> Option<Box<dyn TcpListener>> {
    if config.me.role != NodeRole::Server || config.profile != NetworkProfile::Lan {
        return None;
    }
    sockets
        .listen(link)
        .inspect_err(|error| warn!(%error, "cannot listen on TCP port {link}: requests use UDP, which costs more CPU time"))
        .ok()
}

/// Opens a TLS connection to the peer of a link and exchanges the hellos. Returns `None` if that
/// fails, or if the peer is not a server in a LAN, or has the virtual address of a peer behind a
/// gateway. The channels then use QUIC.
pub(super) async fn connect(
    shared: &EndpointState,
    link: &LinkConnection,
) -> Option<client::TlsStream<TcpStream>> {
    let is_possible = shared.config.profile == NetworkProfile::Lan
        && link.peer.role == NodeRole::Server
        && !gateway::is_virtual(link.addr);
    if !is_possible {
        return None;
    }
    let within = LinkTimeouts::new(shared.config.profile).handshake;
    let connected = timeout(within, dial(shared, link)).await;
    connected
        .unwrap_or_else(|_| Err(io::ErrorKind::TimedOut.into()))
        .inspect_err(|error| debug!(addr = %link.addr, %error, "no channel over TCP"))
        .ok()
}

async fn dial(
    shared: &EndpointState,
    link: &LinkConnection,
) -> io::Result<client::TlsStream<TcpStream>> {
    let expect = ExpectedPeer::same_as(&link.peer);
    let mut tls = transport::client_tls(&shared.config.keys, &expect).map_err(io::Error::other)?;
    tls.alpn_protocols = vec![PROTOCOL.to_vec()];
    let name = ServerName::try_from(expect.server_name()).map_err(io::Error::other)?;
    let stream = open(shared, link.addr).await?;
    let mut stream = TlsConnector::from(Arc::new(tls)).connect(name, stream).await?;
    super::greet(&mut stream, shared.instance).await.map_err(io::Error::other)?;
    Ok(stream)
}

/// Opens a plain TCP connection from the IP address of this node's UDP socket. If that socket is
/// IPv6 and the peer is IPv4, the kernel selects the source address.
pub(in crate::link) async fn open(shared: &EndpointState, to: SocketAddr) -> io::Result<TcpStream> {
    let local = match (shared.config.addr.ip(), to.ip()) {
        (IpAddr::V6(_), IpAddr::V4(_)) => Ipv4Addr::UNSPECIFIED.into(),
        (local, _) => local,
    };
    shared.tcp.connect(local, to).await
}

/// Accepts channels and answers their requests until the endpoint closes. A peer's new channel ends its
/// previous one.
pub(in crate::link) async fn accept(shared: &Arc<EndpointState>, listener: Box<dyn TcpListener>) {
    let mut tls = match transport::server_tls(&shared.config) {
        Ok(tls) => tls,
        Err(error) => return warn!(%error, "cannot accept channels over TCP"),
    };
    tls.alpn_protocols = vec![PROTOCOL.to_vec()];
    let acceptor = TlsAcceptor::from(Arc::new(tls));
    loop {
        let (stream, from) = match poll_fn(|cx| listener.poll_accept(cx)).await {
            Ok(accepted) => accepted,
            Err(error) => {
                shared.warn_once(
                    shared.config.addr,
                    "cannot accept a TCP connection",
                    &error.to_string(),
                );
                sleep(ACCEPT_PAUSE).await;
                continue;
            }
        };
        // With too many handshakes, the TCP connection is dropped. The peer then opens its channels
        // over QUIC.
        let Some(handshake) = shared.begin_handshake(from.ip()) else { continue };
        let shared = Arc::clone(shared);
        let acceptor = acceptor.clone();
        shared.clone().spawn(async move {
            let within = LinkTimeouts::new(shared.config.profile).handshake;
            let greeted = timeout(within, greeted(&shared, &acceptor, stream)).await;
            drop(handshake);
            match greeted {
                Ok(Ok((link, stream))) => {
                    // A link has at most one TCP channel from its peer. The peer only opens a new
                    // channel if the previous one is broken, so end the previous channel.
                    let replaced = CancellationToken::new();
                    std::mem::replace(&mut *link.tcp_channel.lock(), replaced.clone()).cancel();
                    let role = link.peer.role;
                    let served = Box::pin(inbound::serve(&shared, link, stream, None));
                    replaced.run_until_cancelled(shared.serve_in_turn(role, served)).await;
                }
                Ok(Err(error)) => debug!(%from, %error, "channel rejected"),
                Err(_) => debug!(%from, "no channel: the handshake took too long"),
            }
        });
    }
}

/// Completes the TLS handshake and reads the peer's hello. Returns the stream, and the link that
/// has the same identity and instance number. Fails if there is no such link.
async fn greeted(
    shared: &EndpointState,
    acceptor: &TlsAcceptor,
    stream: TcpStream,
) -> io::Result<(Arc<LinkConnection>, server::TlsStream<TcpStream>)> {
    let mut stream = acceptor.accept(stream).await?;
    let chain = stream.get_ref().1.peer_certificates().unwrap_or_default();
    let peer = shared.identity_of(chain).map_err(io::Error::other)?;
    let mut hello = [0; HELLO_LEN];
    stream.read_exact(&mut hello).await?;
    let instance = decode_hello(&hello).ok_or(io::ErrorKind::InvalidData)?;
    let links = shared.live_connections.load();
    let link =
        links.values().find(|link| link.instance.get() == Some(&instance) && *link.peer == peer);
    let link =
        link.ok_or_else(|| io::Error::new(io::ErrorKind::NotConnected, "the peer has no link"))?;
    Ok((Arc::clone(link), stream))
}
