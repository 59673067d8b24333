//! Requests and replies with their limits, and the service that answers the requests of peers.

use std::{fmt, future::Future, net::SocketAddr, pin::Pin, sync::Arc, time::Duration};

use bytes::Bytes;
use certs::identity::Identity;
use tokio::time::Instant;

/// Longest request body. A batch of the Raft log has up to 8 MiB.
pub const REQUEST_LEN_MAX: usize = 16 << 20;

/// Longest reply body, for example a recursive read of a large part of the state.
pub const REPLY_LEN_MAX: usize = 256 << 20;

/// Longest heartbeat payload, so that a heartbeat fits into any packet.
pub const HEARTBEAT_PAYLOAD_LEN_MAX: usize = 512;

/// Longest remaining time that is sent with a request or accepted from a peer: more than the
/// longest blocking query (10 minutes plus jitter).
pub const DEADLINE_MAX: Duration = Duration::from_secs(15 * 60);

/// If an attempt of a blocking query fails after at least this long, the query may be sent again to
/// the servers that failed earlier, and the server that handles it restarts its timeout for finding
/// a leader. A rolling restart would otherwise use up the servers one by one.
pub const RETRIES_RENEWED_AFTER: Duration = Duration::from_secs(1);

/// Kind of a request; its meaning is defined by the services on both sides. It must not be 0, which
/// cancels a request on a channel.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct RequestKind(pub u16);

#[derive(Debug, Clone)]
pub struct LinkRequest {
    pub kind: RequestKind,
    /// When the caller stops waiting. It is sent as the remaining time, because clocks differ. A
    /// long transfer extends the deadline ([`crate::progress`]).
    pub deadline: Instant,
    /// At most [`REQUEST_LEN_MAX`] bytes.
    pub body: Bytes,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LinkReply {
    pub body: Bytes,
}

/// Why a service or the link rejects a request. The request had no effect, unless the service
/// defines the code otherwise, as the federation does for an unknown outcome.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ServiceRejection {
    /// The codes below [`ServiceRejection::SERVICE_MIN`] are defined by the link, and services may
    /// use them too. The other codes are defined by each service.
    pub code: u16,
    /// The reason in words. The link truncates it to 4 KiB when it sends the rejection.
    pub message: String,
}

impl ServiceRejection {
    /// The header or body of the request is invalid.
    pub const MALFORMED: u16 = 1;
    /// The request body is longer than [`REQUEST_LEN_MAX`], or than 64 KiB if an agent asks for a
    /// certificate.
    pub const TOO_LARGE: u16 = 2;
    /// The lowest code that a service may define.
    pub const SERVICE_MIN: u16 = 16;

    pub fn new(code: u16, message: impl fmt::Display) -> Self {
        Self { code, message: message.to_string() }
    }

    pub(crate) fn too_large(len_max: usize) -> Self {
        Self::new(Self::TOO_LARGE, format!("the request is longer than {len_max} bytes"))
    }
}

/// Pending reply of a service.
pub type ReplyFuture = Pin<Box<dyn Future<Output = Result<Bytes, ServiceRejection>> + Send>>;

/// Handles the requests and datagrams of peers.
pub trait PeerService: Send + Sync + 'static {
    /// Handles a request. `from` is the address that identifies the peer, which is virtual behind a
    /// gateway. Must not block, nor may the future: both can run in the task that reads the peer's
    /// other requests.
    ///
    /// The future is dropped when the caller cancels, the connection or channel ends, or the
    /// deadline has passed and no long request or reply is still arriving for this call.
    fn call(&self, peer: Arc<Identity>, from: SocketAddr, request: LinkRequest) -> ReplyFuture;

    /// Handles a datagram. Must not block.
    fn datagram(&self, peer: &Identity, from: SocketAddr, data: Bytes);

    /// Returns the payload of the next heartbeat. Must not block. If it is longer than
    /// [`HEARTBEAT_PAYLOAD_LEN_MAX`], an empty payload is sent instead.
    fn heartbeat_payload(&self) -> Bytes;
}
