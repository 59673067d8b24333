//! Connections on which an agent without a certificate asks for one.
//!
//! ```text
//! agent                                               server
//!   | == handshake: the agent needs no certificate ======= |
//!   | -- request, FIN ------------------------------------> |   at most 64 KiB
//!   | <------------------------------- status, reply, FIN -- |
//!   | <------------------------------------------- close -- |   also after 10 s, or any other input
//! ```
//!
//! Such a connection is an enrolment. Enrolments use the socket of the links, which are the regular
//! connections between nodes, and a protocol name (ALPN) of their own. Connections with any other
//! protocol name need a valid certificate, as without this module. Before a peer has shown one, the
//! server buffers only as much as the longest request.

use std::{net::SocketAddr, sync::Arc, time::Duration};

use aws_lc_rs::hmac;
use bytes::Bytes;
use certs::{identity::Identity, verify::ENROLMENT_PROTOCOL};
use parking_lot::Mutex;
use quinn::{
    ClientConfig, Connecting, Connection, ConnectionError, Endpoint, Incoming, ServerConfig,
    VarInt, crypto::rustls::HandshakeData,
};
use tokio::time::{Instant, timeout, timeout_at};
use tracing::error;

use crate::{
    config::{LinkConfig, NetworkProfile},
    connections::{
        admission::EnrolmentLimits,
        close::describe,
        settings::{self, CONNECTION_WINDOW_LEN, LinkTimeouts},
    },
    error::EndpointError,
    frames::body::{ReadStreamError, ReplyError, read_reply, read_to_end, write_reply},
    service::{ReplyFuture, ServiceRejection},
};

/// Longest request. A signing request has 300 bytes, a JWT with many groups some KiB.
pub(crate) const REQUEST_LEN_MAX: usize = 64 << 10;

/// Longest reply: a certificate and a few settings.
const REPLY_LEN_MAX: usize = 64 << 10;

/// Time for the request and its reply. It is long because the server may need requests of its own
/// to check the credentials.
const EXCHANGE_TIMEOUT: Duration = Duration::from_secs(10);

/// Interval of QUIC's keep-alive packets while an agent waits for its reply. An enrolment has no
/// heartbeats.
const KEEP_ALIVE_INTERVAL: Duration = Duration::from_secs(1);

/// QUIC error code for the TLS alert of a server that does not accept the protocol name (RFC 7301,
/// section 3.2).
const NO_APPLICATION_PROTOCOL: u64 = 0x100 + 120;

/// A value that only the two ends of a connection know. Proofs that depend on it are worthless on
/// any other connection (RFC 9266).
#[derive(Clone, Copy)]
pub struct ChannelBinding([u8; 32]);

impl ChannelBinding {
    fn new(quic: &Connection) -> Result<Self, &'static str> {
        let mut binding = [0; 32];
        quic.export_keying_material(&mut binding, b"EXPORTER-causeway-enroll", b"")
            .map_err(|_| "can't derive a value from the TLS session")?;
        Ok(Self(binding))
    }

    /// Proves that this side knows a secret, without revealing it.
    pub fn prove(&self, secret: &[u8]) -> Vec<u8> {
        let key = hmac::Key::new(hmac::HMAC_SHA256, secret);
        hmac::sign(&key, &self.0).as_ref().to_vec()
    }

    /// Tells whether `proof` was made by [`Self::prove`] with this secret on this connection.
    pub fn verify(&self, secret: &[u8], proof: &[u8]) -> bool {
        let key = hmac::Key::new(hmac::HMAC_SHA256, secret);
        hmac::verify(&key, &self.0, proof).is_ok()
    }
}

/// The agent at the other end of an enrolment.
pub struct EnrolmentPeer {
    pub from: SocketAddr,
    /// Identity in the agent's current certificate; `None` if it has shown none.
    pub holder: Option<Identity>,
    pub binding: ChannelBinding,
}

/// Answers the requests of agents for certificates ([`crate::enroll`]). Anyone who reaches the port can
/// send one, so the service must check the agent's credentials itself.
pub trait EnrolmentService: Send + Sync + 'static {
    fn answer(self: Arc<Self>, request: Bytes, peer: EnrolmentPeer) -> ReplyFuture;
}

/// Accepts enrolments besides the links of an endpoint.
pub(super) struct EnrolmentAcceptor {
    service: Arc<dyn EnrolmentService>,
    limits: Mutex<EnrolmentLimits>,
    /// QUIC settings for all accepted connections. [`Self::accept`] adds new TLS settings to each
    /// one.
    settings: ServerConfig,
}

impl EnrolmentAcceptor {
    /// Also shrinks the receive window of the endpoint's new connections to the longest request.
    /// [`Self::serve_if_requested`] restores it for links, whose peers have shown a certificate.
    pub(super) fn new(
        config: &LinkConfig,
        quic: &Endpoint,
        service: impl EnrolmentService,
    ) -> Result<Self, EndpointError> {
        let mut settings = settings::server(config)?;
        let mut transport = settings::transport(config.profile);
        transport.receive_window(VarInt::from_u32(REQUEST_LEN_MAX as u32));
        settings.transport_config(Arc::new(transport));
        // The endpoint and `accept` must use the same settings, because these contain the key for
        // address validation tokens.
        quic.set_server_config(Some(settings.clone()));
        Ok(Self { service: Arc::new(service), limits: Mutex::default(), settings })
    }

    /// Accepts a connection that can be a link or an enrolment.
    pub(super) fn accept(
        &self,
        config: &LinkConfig,
        incoming: Incoming,
    ) -> Result<Connecting, ConnectionError> {
        match settings::link_or_enrolment_tls(config) {
            Ok(tls) => {
                let mut settings = self.settings.clone();
                settings.crypto = Arc::new(tls);
                incoming.accept_with(Arc::new(settings))
            }
            Err(error) => {
                error!(%error, "can't accept enrolments");
                incoming.accept()
            }
        }
    }

    /// Returns true if the peer has asked for an enrolment, which was then served, or refused
    /// because of a limit; the connection is closed in both cases. Returns false for a link, and
    /// gives it its full receive window. `holder` is the identity in the peer's certificate, if it
    /// has shown one.
    pub(super) async fn serve_if_requested(
        &self,
        quic: &Connection,
        from: SocketAddr,
        holder: Option<Identity>,
    ) -> bool {
        let handshake =
            quic.handshake_data().and_then(|data| data.downcast::<HandshakeData>().ok());
        let protocol = handshake.and_then(|data| data.protocol);
        if protocol.as_deref() != Some(ENROLMENT_PROTOCOL) {
            quic.set_receive_window(CONNECTION_WINDOW_LEN.into());
            return false;
        }

        let admitted = EnrolmentLimits::admit(&self.limits, Instant::now(), from.ip());
        let reason = match (admitted, ChannelBinding::new(quic)) {
            (Some(_admitted), Ok(binding)) => {
                let serving = self.serve(quic, EnrolmentPeer { from, holder, binding });
                timeout(EXCHANGE_TIMEOUT, serving).await.unwrap_or("the enrolment took too long")
            }
            (None, _) => "too many enrolments, try again later",
            (_, Err(reason)) => reason,
        };

        quic.close(VarInt::from_u32(0), reason.as_bytes());
        true
    }

    /// Answers a single request. Returns why the connection must be closed.
    async fn serve(&self, quic: &Connection, peer: EnrolmentPeer) -> &'static str {
        let Ok((mut send, mut receive)) = quic.accept_bi().await else { return "no request" };
        let deadline = Instant::now() + EXCHANGE_TIMEOUT;
        let answer = async {
            let answer = match read_to_end(&mut receive, REQUEST_LEN_MAX).await {
                Ok(request) => Arc::clone(&self.service).answer(request, peer).await,
                Err(ReadStreamError::TooLong) => Err(ServiceRejection::too_large(REQUEST_LEN_MAX)),
                Err(ReadStreamError::Read(_)) => return "the request is incomplete",
            };
            write_reply(&mut send, answer, deadline).await;
            // Closing the connection earlier would discard the reply.
            let _ = send.stopped().await;
            "the enrolment is complete"
        };

        tokio::select! {
            biased;
            _ = quic.accept_bi() => "an enrolment is a single request",
            _ = quic.read_datagram() => "an enrolment is a single request",
            reason = answer => reason,
        }
    }
}

/// Returns the settings for connecting to a server with these protocol names.
pub(crate) fn client(
    tls: rustls::ClientConfig,
    protocols: &[&[u8]],
) -> Result<ClientConfig, rustls::Error> {
    let mut transport = settings::transport(NetworkProfile::Lan);
    transport.keep_alive_interval(Some(KEEP_ALIVE_INTERVAL));
    let protocols = protocols.iter().map(|protocol| protocol.to_vec()).collect();
    settings::quic_client(tls, protocols, transport)
}

/// Connects to a server, sends the request that `prepare` creates, and returns the reply or the reason
/// why there is none. `name` is the server name for TLS.
pub(crate) async fn request(
    endpoint: &Endpoint,
    client: ClientConfig,
    (addr, name): (SocketAddr, &str),
    prepare: impl FnOnce(&ChannelBinding) -> Result<Bytes, String>,
) -> Result<Bytes, String> {
    let connecting =
        endpoint.connect_with(client, addr, name).map_err(|error| error.to_string())?;
    let within = LinkTimeouts::new(NetworkProfile::Lan).handshake;
    let quic = match timeout(within, connecting).await {
        Ok(connected) => connected.map_err(|error| reason(&error))?,
        Err(_) => return Err(format!("no response within {within:?}")),
    };

    let body = prepare(&ChannelBinding::new(&quic)?)?;
    let deadline = Instant::now() + EXCHANGE_TIMEOUT;
    let reply = timeout_at(deadline, exchange(&quic, &body)).await;
    quic.close(VarInt::from_u32(0), b"done");
    reply.unwrap_or_else(|_| Err(format!("no reply within {EXCHANGE_TIMEOUT:?}")))
}

async fn exchange(quic: &Connection, body: &[u8]) -> Result<Bytes, String> {
    let closed =
        || quic.close_reason().map_or("connection lost".to_owned(), |error| reason(&error));
    let (mut send, mut receive) = quic.open_bi().await.map_err(|error| reason(&error))?;
    // Fails if the server rejects the request before it has read all of it. The reply says why.
    let _ = send.write_all(body).await;
    let _ = send.finish();
    read_reply(&mut receive, REPLY_LEN_MAX).await.map_err(|error| match error {
        ReplyError::TooLong => "the reply is too long".to_owned(),
        ReplyError::Rejected(ServiceRejection { message, .. }) => message,
        ReplyError::Lost | ReplyError::Reset => closed(),
    })
}

/// Describes why a connection failed. A server that rejects the protocol name does not accept
/// enrolments, so that error becomes the advice to set `auto_encrypt.allow_tls` on the server.
fn reason(error: &ConnectionError) -> String {
    match error {
        ConnectionError::ConnectionClosed(close)
            if u64::from(close.error_code) == NO_APPLICATION_PROTOCOL =>
        {
            "the server does not issue certificates: set auto_encrypt.allow_tls on it".to_owned()
        }
        error => describe(error),
    }
}
