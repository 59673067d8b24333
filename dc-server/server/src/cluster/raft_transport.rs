//! The Raft transport of a real server: the server link of its datacenter.

pub mod directory;

use api::rpc::SendFuture;
use bytes::Bytes;
use lan_agent::pool::{JoinError, LanPool};
use raft::{
    network::{RaftTransport, RaftTransportError},
    protocol::RaftNode,
};
use tokio::time::Instant;
use topology::Datacenter;
use transport::{LinkEndpoint, LinkRequest, LinkTarget, RequestKind, error::CallError};

use self::directory::ServerDirectory;

/// Sends Raft messages over the server link. The peer has to present a server certificate of this
/// datacenter with the name that it has in the LAN pool.
pub struct RaftLinkTransport {
    endpoint: LinkEndpoint,
    dc: Datacenter,
    directory: ServerDirectory,
    pool: LanPool,
}

impl RaftLinkTransport {
    /// Finds the other servers in the LAN pool.
    pub fn new(endpoint: LinkEndpoint, dc: Datacenter, pool: LanPool) -> Self {
        Self { endpoint, dc, directory: ServerDirectory::new(pool.clone()), pool }
    }
}

impl RaftTransport for RaftLinkTransport {
    fn locate(&self, id: u64, logged: &RaftNode) -> RaftNode {
        self.directory.find(id).unwrap_or_else(|| logged.clone())
    }

    fn call(
        &self,
        _: u64,
        peer: &RaftNode,
        kind: u16,
        body: Bytes,
        deadline: Instant,
    ) -> SendFuture<Result<Bytes, RaftTransportError>> {
        // A copy of another server has the same ID, and would vote in its place.
        if let Some(JoinError::Rejected(reason)) = self.pool.join_error().as_deref() {
            let error =
                RaftTransportError::Unreachable(format!("rejected by the LAN pool: {reason}"));
            return Box::pin(std::future::ready(Err(error)));
        }
        let target = LinkTarget::server(&self.dc, &peer.name, peer.addr);
        let endpoint = self.endpoint.clone();
        Box::pin(async move {
            let request = LinkRequest { kind: RequestKind(kind), deadline, body };
            match endpoint.call(&target, request).await {
                Ok(reply) => Ok(reply.body),
                Err(CallError::Rejected { message, .. }) => {
                    Err(RaftTransportError::Refused(message))
                }
                Err(error) if error.is_safe_to_retry() => {
                    Err(RaftTransportError::Unreachable(error.to_string()))
                }
                Err(error) => Err(RaftTransportError::NoResponse(error.to_string())),
            }
        })
    }
}
