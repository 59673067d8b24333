//! TLS over TCP for the channels of a LAN. A channel is a long-lived stream that carries many short
//! calls. It belongs to a link, which is the QUIC connection to the same peer. The TCP port has the
//! same number as the UDP port of the link.
//!
//! Both sides verify certificates as for links. The first message, the hello, names the link by the
//! random instance number that its sender chose at its start. If the port is blocked or used by
//! another program, the link carries the channels.

use std::{
    io,
    net::{IpAddr, Ipv4Addr, SocketAddr},
    sync::Arc,
};

use certs::verify::ExpectedPeer;
use quinn::rustls::pki_types::ServerName;
use tokio::time::timeout;
use tokio_rustls::{TlsConnector, client};
use topology::{NodeRole, gateway};
use tracing::debug;

use super::{channel::greet, link::LinkConnection};
use crate::{
    config::NetworkProfile,
    connections::{
        local_node::LocalNode,
        settings::{self, LinkTimeouts},
    },
    sockets::TcpStream,
};

/// Protocol name (ALPN).
pub(crate) const PROTOCOL: &[u8] = b"causeway-calls/1";

/// Opens a TLS connection to the peer of a link and exchanges the hellos. Returns `None` if that
/// fails, or if the peer is not a server in a LAN, or has the virtual address of a peer behind a
/// gateway. The channels then use QUIC.
pub(super) async fn connect(
    node: &LocalNode,
    link: &LinkConnection,
) -> Option<client::TlsStream<TcpStream>> {
    let is_possible = node.config.profile == NetworkProfile::Lan
        && link.peer.role == NodeRole::Server
        && !gateway::is_virtual(link.addr);
    if !is_possible {
        return None;
    }

    let within = LinkTimeouts::new(node.config.profile).handshake;
    let connected = timeout(within, dial(node, link)).await;
    connected
        .unwrap_or_else(|_| Err(io::ErrorKind::TimedOut.into()))
        .inspect_err(|error| debug!(addr = %link.addr, %error, "no channel over TCP"))
        .ok()
}

async fn dial(node: &LocalNode, link: &LinkConnection) -> io::Result<client::TlsStream<TcpStream>> {
    let expect = ExpectedPeer::same_as(&link.peer);
    let mut tls = settings::client_tls(&node.config.keys, &expect).map_err(io::Error::other)?;
    tls.alpn_protocols = vec![PROTOCOL.to_vec()];
    let name = ServerName::try_from(expect.server_name()).map_err(io::Error::other)?;

    let stream = open(node, link.addr).await?;
    let mut stream = TlsConnector::from(Arc::new(tls)).connect(name, stream).await?;
    greet(&mut stream, node.instance).await.map_err(io::Error::other)?;
    Ok(stream)
}

/// Opens a plain TCP connection from the IP address of this node's UDP socket. If that socket is
/// IPv6 and the peer is IPv4, the kernel selects the source address.
pub(crate) async fn open(node: &LocalNode, to: SocketAddr) -> io::Result<TcpStream> {
    let local = match (node.config.addr.ip(), to.ip()) {
        (IpAddr::V6(_), IpAddr::V4(_)) => Ipv4Addr::UNSPECIFIED.into(),
        (local, _) => local,
    };
    node.tcp.connect(local, to).await
}
