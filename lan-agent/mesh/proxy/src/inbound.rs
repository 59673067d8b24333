//! The destination of connections in the mesh: authenticates the source, enforces the intentions, and
//! forwards to the service.
//!
//! The service sees nothing of a denied connection. An open one is closed as soon as it would be
//! denied.

use std::{net::IpAddr, sync::Arc, time::Duration};

use certs::{https::HttpsConnector, mesh::tls::MeshProtocol};
use client::exchange::IoStream;
use discovery::{intentions::Rules, watch::Watched};
use tokio::{io::AsyncWriteExt, time::timeout};
use tracing::{debug, info};

use crate::{
    access_log::{FAILURE, INSTANCE, SERVICE},
    context::Context,
    credentials::Credentials,
    dialer::Admission,
    error::ConnectionError,
    member::Member,
    pool::Pool,
    socket::Socket,
};

/// Default time for a client to complete its handshake, as in Consul.
pub(crate) const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(10);

pub(crate) struct Inbound {
    pub(crate) context: Arc<Context>,
    pub(crate) service: String,
    pub(crate) credentials: Credentials,
    pub(crate) rules: Watched<Rules>,
    /// The plain instances of the service.
    pub(crate) pool: Pool,
    /// For instances that expect TLS.
    pub(crate) connector: Option<HttpsConnector>,
    pub(crate) handshake_timeout: Duration,
    pub(crate) connect_timeout: Duration,
}

/// A connection that has been admitted.
struct Admitted {
    source: String,
    client: Box<dyn IoStream>,
    server: Box<dyn IoStream>,
    member: Arc<Member>,
}

impl Inbound {
    /// Waits until connections can be served.
    pub(crate) async fn ready(&self) {
        tokio::join!(self.credentials.get(), self.rules.get());
    }

    pub(crate) async fn serve(self: Arc<Self>, socket: Socket, addr: IpAddr) {
        let record = socket.record.clone();
        // Boxed, so that open connections do not keep the memory of their handshakes.
        let Admitted { source, client, server, member } = match Box::pin(self.admit(socket)).await {
            Ok(admitted) => admitted,
            // Health checks, probes, and attempts that the source has given up.
            Err(error @ ConnectionError::Handshake(_)) => {
                return debug!(client = %addr, %error, "connection ended during the handshake");
            }
            Err(error) => {
                record.set(SERVICE, &self.service);
                record.set(FAILURE, error.reason());
                return self.context.record_failure(&self.service, addr, &error);
            }
        };
        record.set(SERVICE, &self.service);
        record.set(INSTANCE, &member.endpoint.addr);
        tokio::select! {
            biased;
            () = self.denied(&source) => {
                self.context.metrics.closed.with(["denied"]).increment(1);
                if self.context.should_warn(&format!("closed {source} {}", self.service)) {
                    info!(source, destination = self.service, "closing connections: now denied");
                }
            }
            () = member.lease().forward(client, server) => {}
        }
    }

    async fn admit(&self, mut socket: Socket) -> Result<Admitted, ConnectionError> {
        let record = socket.record.clone();
        let confirmation = std::mem::take(&mut socket.confirmation);
        let failed = |error: std::io::Error| ConnectionError::Handshake(error.to_string());
        let handshake = async {
            if !self.pool.has_available() {
                // A mesh gateway can only turn to another instance before the handshake.
                socket.peek().await.map_err(failed)?;
                self.connect().await?;
            }
            let accepted = self.credentials.get().await.accept(socket.reading_ahead()).await?;
            Ok::<_, ConnectionError>((accepted, self.rules.get().await))
        };
        let handshake = timeout(self.handshake_timeout, handshake).await;
        let ((mut client, source, protocol), rules) =
            handshake.map_err(|_| ConnectionError::Handshake("timeout".to_owned()))??;
        confirmation.confirm();
        record.set("DOWNSTREAM_PEER_URI_SAN", &source);
        let source = source.service;
        let outcome = if rules.allows(&source) {
            self.connect().await
        } else {
            Err(ConnectionError::SourceDenied(source.clone()))
        };
        if protocol == MeshProtocol::Confirmed {
            let admission = match &outcome {
                Ok(_) => Admission::Accepted,
                Err(ConnectionError::SourceDenied(_)) => Admission::Denied,
                Err(_) => Admission::Unavailable,
            };
            let written =
                async { client.write_u8(admission as u8).await.and(client.flush().await) };
            written.await.map_err(failed)?;
        }
        let (server, member) = outcome?;
        Ok(Admitted { source, client: Box::new(client), server, member })
    }

    async fn connect(&self) -> Result<(Box<dyn IoStream>, Arc<Member>), ConnectionError> {
        let attempt = |member: Arc<Member>| async move {
            let socket = member.connect().await?;
            let Some(connector) = &self.connector else {
                return Ok(Box::new(socket) as Box<dyn IoStream>);
            };
            let host = &member.endpoint.addr.host;
            Ok(Box::new(connector.connect(host, socket.reading_ahead()).await?))
        };
        self.pool.dial(self.connect_timeout, attempt).await
    }

    /// Returns when the rules deny a source.
    async fn denied(&self, source: &str) {
        let mut rules = self.rules.clone();
        while rules.latest().await.allows(source) {
            rules.changed().await;
        }
    }
}

/// Returns the server name that a client of a gateway asks for; `None` if it does not speak TLS.
pub(crate) async fn requested_name(socket: &mut Socket, client: IpAddr) -> Option<String> {
    let name = timeout(HANDSHAKE_TIMEOUT, socket.peek_server_name()).await;
    let name = name.unwrap_or_else(|elapsed| Err(elapsed.into()));
    name.inspect(|name| socket.record.set("REQUESTED_SERVER_NAME", name))
        .inspect_err(|error| debug!(%client, %error, "connection ended before the handshake"))
        .ok()
}
