//! The interface between an agent and the servers. Server agents call themselves, client agents use
//! links.

use std::{net::SocketAddr, sync::Arc};

use api::{
    acl::{Authorizer, Secret},
    rpc::{Answer, RpcError, RpcRequest, SendFuture},
};
use tokio::{sync::watch, time::Instant};
use topology::PoolMember;

use super::{cluster_memory::ClusterMemory, server_status::ServerStatus};

/// Handles requests: a server through its own dispatch, a client agent through a link to a server.
pub trait RpcClient: Send + Sync + 'static {
    /// Waits for the answer until the deadline of the request.
    fn call(&self, request: RpcRequest) -> SendFuture<Result<Answer, RpcError>>;

    /// Returns the reachability of the servers and all later changes.
    fn server_status(&self) -> watch::Receiver<ServerStatus>;

    /// Returns the present reachability of the servers. It is a copy, because a borrowed status holds a
    /// lock: a second borrow would wait for a pending change, which waits for the first.
    fn current_status(&self) -> ServerStatus {
        self.server_status().borrow().clone()
    }

    /// Returns since when no server has been heard; `None` unless the status is disconnected.
    fn silent_since(&self) -> Option<Instant> {
        let status = self.current_status();
        status.disconnect_reason().map(|_| status.since)
    }

    /// Returns whether a server cannot be reached because one side rejects the certificate of the other.
    fn has_rejected_certificate(&self) -> bool {
        false
    }

    /// Returns whether the servers reject the certificate of this agent as revoked.
    fn is_revoked(&self) -> bool {
        false
    }

    /// Returns whether the last step of a drain of the local datacenter is taken. Sends no request.
    fn is_drained(&self) -> bool;

    /// Returns the functions that only servers have; `None` on a client agent.
    fn server(&self) -> Option<&dyn ServerControl>;

    /// Returns what a client agent remembers of its clusters; `None` on a server.
    fn memory(&self) -> Option<&ClusterMemory> {
        None
    }
}

/// Server functions used by the agent's HTTP interface, in addition to requests.
pub trait ServerControl: Send + Sync {
    /// Returns what a token permits. Fails if it does not exist.
    fn authorizer(&self, secret: &Secret) -> SendFuture<Result<Arc<Authorizer>, RpcError>>;

    /// Returns the members of the WAN pool, sorted by name. Names have the form `node.dc`.
    fn wan_members(&self) -> Vec<PoolMember>;

    /// Joins the WAN pool through the given addresses. Returns how many responded.
    fn wan_join(&self, addrs: Vec<SocketAddr>) -> SendFuture<Result<usize, String>>;

    /// Marks a failed server in the WAN pool as left; `prune` also removes it from the list. The
    /// name has the form `node.dc`; the datacenter may be omitted for local servers.
    fn wan_force_leave(&self, name: &str, prune: bool) -> SendFuture<Result<(), String>>;

    /// Gives up the vote of a server with a site, before it leaves. Fails if the datacenter would then not
    /// survive the loss of every site, unless `force` is set.
    fn resign(&self, force: bool) -> SendFuture<Result<(), RpcError>>;

    /// Sends the client agents to other servers gradually. They would all move at once when gossip announces a leave.
    fn release_clients(&self) -> SendFuture<()>;

    /// Leaves Raft and the WAN pool. Called before the agent leaves the LAN pool.
    fn leave(&self) -> SendFuture<Result<(), String>>;

    /// Applies a `force-leave` of the LAN pool to the WAN pool if the node is a server. Returns
    /// whether the WAN pool knows the node.
    fn force_leave(&self, node: &str, prune: bool) -> SendFuture<Result<bool, String>>;

    /// Returns the Raft and WAN statistics for `info` and `agent/self`: section, key, value.
    fn stats(&self) -> Vec<(&'static str, String, String)>;
}
