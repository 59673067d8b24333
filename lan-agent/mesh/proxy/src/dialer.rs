//! Opens connections to instances, with mutual TLS if they are in the mesh.
//!
//! ```text
//! source                    destination
//!   │──── TLS handshake ─────▶│
//!   │                         │ checks the intentions, connects to its service
//!   │◀──── Admission ─────────│
//!   │◀═══ the application ═══▶│
//! ```
//!
//! Until the admission, the source can turn to another instance without losing a byte. Destinations
//! that are not Causeway's proxies send none, and just close a connection that they reject.

use std::{net::IpAddr, sync::Arc, time::Duration};

use certs::mesh::tls::{Destination, MeshProtocol, handshake_error};
use client::exchange::IoStream;
use discovery::{instance::InstanceKind, routing::Endpoint};
use tokio::io::AsyncReadExt;

use crate::{
    access_log::{FAILURE, INSTANCE, SERVICE},
    context::Context,
    credentials::Credentials,
    error::ConnectionError,
    member::Member,
    pool::Pool,
    socket::Socket,
};

/// The first byte of a destination in [`MeshProtocol::Confirmed`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Admission {
    Accepted = 0,
    Denied = 1,
    /// Also stands for unknown values.
    Unavailable = 2,
}

/// A service that a proxy connects to.
pub(crate) struct Upstream {
    pub(crate) context: Arc<Context>,
    pub(crate) name: String,
    pub(crate) pool: Pool,
    /// The leaf certificate of the calling service, and the roots of the mesh.
    pub(crate) credentials: Credentials,
}

impl Upstream {
    /// Forwards the connection of a client to an instance.
    pub(crate) async fn serve(&self, socket: Socket, client: IpAddr, connect_timeout: Duration) {
        // Boxed, so that open connections do not keep the memory of their handshakes.
        let dialing = self.pool.dial(connect_timeout, |member| self.connect(member));
        socket.record.set(SERVICE, &self.name);
        match Box::pin(dialing).await {
            Ok((server, member)) => {
                socket.record.set(INSTANCE, &member.endpoint.addr);
                member.lease().forward(socket, server).await;
            }
            Err(error) => {
                socket.record.set(FAILURE, error.reason());
                self.context.record_failure(&self.name, client, &error);
            }
        }
    }

    /// Makes one attempt. The caller sets the timeout.
    pub(crate) async fn connect(
        &self,
        member: Arc<Member>,
    ) -> Result<Box<dyn IoStream>, ConnectionError> {
        let Endpoint { service, dc, subset, kind, .. } = &member.endpoint;
        let socket = member.connect().await?;
        let offered = match kind {
            InstanceKind::Plain | InstanceKind::Socket => return Ok(Box::new(socket)),
            InstanceKind::Proxy | InstanceKind::Terminating => MeshProtocol::Confirmed,
            InstanceKind::Native => MeshProtocol::Bare,
        };
        let tls = self.credentials.get().await;
        let handshake =
            tls.connect(Destination { service, dc, subset }, offered, socket.reading_ahead());
        let (mut stream, protocol) = handshake.await?;
        if protocol == MeshProtocol::Confirmed {
            match stream.read_u8().await.map_err(|error| handshake_error(&error))? {
                byte if byte == Admission::Accepted as u8 => {}
                byte if byte == Admission::Denied as u8 => return Err(ConnectionError::Denied),
                _ => return Err(ConnectionError::Unavailable),
            }
        }
        Ok(Box::new(stream))
    }
}
