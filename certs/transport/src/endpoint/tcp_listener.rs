//! Accepts the channels that peers in a LAN open over TCP ([`crate::calls::tcp`]), and finds the
//! connection to which each one belongs.

use std::{future::poll_fn, io, net::SocketAddr, sync::Arc, time::Duration};

use tokio::{
    io::AsyncReadExt,
    time::{sleep, timeout},
};
use tokio_rustls::{TlsAcceptor, server};
use tokio_util::sync::CancellationToken;
use topology::NodeRole;
use tracing::{debug, warn};

use super::state::EndpointState;
use crate::{
    calls::{channel_requests, link::LinkConnection, tcp::PROTOCOL},
    config::{LinkConfig, NetworkProfile},
    connections::settings::{self, LinkTimeouts},
    frames::channel_frame::{HELLO_LEN, decode_hello},
    sockets::{TcpListener, TcpSockets, TcpStream},
};

/// Pause after a connection could not be accepted, for example because of too many open files.
const ACCEPT_PAUSE: Duration = Duration::from_millis(100);

/// Listens on the TCP port with the same address as the UDP socket `link`. Returns `None` unless
/// this node is a server in a LAN, or if the port cannot be bound.
pub(crate) fn listen(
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

/// Accepts channels and answers their requests until the endpoint closes. A peer's new channel ends its
/// previous one.
pub(crate) async fn accept(shared: &Arc<EndpointState>, listener: Box<dyn TcpListener>) {
    let mut tls = match settings::server_tls(&shared.node.config) {
        Ok(tls) => tls,
        Err(error) => return warn!(%error, "cannot accept channels over TCP"),
    };
    tls.alpn_protocols = vec![PROTOCOL.to_vec()];
    let acceptor = TlsAcceptor::from(Arc::new(tls));

    loop {
        let (stream, from) = match poll_fn(|cx| listener.poll_accept(cx)).await {
            Ok(accepted) => accepted,
            Err(error) => {
                shared.node.warn_once(
                    shared.node.config.addr,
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
        Arc::clone(&shared.node).spawn(async move {
            let within = LinkTimeouts::new(shared.node.config.profile).handshake;
            let greeted = timeout(within, greeted(&shared, &acceptor, stream)).await;
            drop(handshake);

            match greeted {
                Ok(Ok((link, stream))) => {
                    // A link has at most one TCP channel from its peer. The peer only opens a new
                    // channel if the previous one is broken, so end the previous channel.
                    let replaced = CancellationToken::new();
                    std::mem::replace(&mut *link.tcp_channel.lock(), replaced.clone()).cancel();
                    let role = link.peer.role;
                    let served =
                        Box::pin(channel_requests::serve(&shared.node, link, stream, None));
                    replaced.run_until_cancelled(shared.node.serve_in_turn(role, served)).await;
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
    let peer = shared.node.identity_of(chain).map_err(io::Error::other)?;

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
