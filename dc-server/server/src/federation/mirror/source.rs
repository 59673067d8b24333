//! Where a server asks for the changes of another datacenter.
//!
//! Usually the leader asks the other datacenter, and the followers ask the leader. So each pair of
//! datacenters needs a single transfer over the WAN. But the leader may be the only server without
//! a route, or may have restarted while the other datacenter is lost. Then any source that has
//! newer data will do.

use api::rpc::{Answer, RpcError, RpcRequest};
use lan_agent::servers::rpc_client::RpcClient;
use topology::{Datacenter, MemberProfile};

use crate::context::Context;

#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum MirrorSource {
    /// A server of the mirrored datacenter.
    Datacenter,
    /// The mirror of the local leader.
    Leader,
    /// The mirror of a local server that is not the leader.
    Follower(Box<MemberProfile>),
}

impl MirrorSource {
    /// Returns the source that this server uses if it works.
    pub(super) fn usual(context: &Context) -> Self {
        let raft = &context.raft;
        match raft.leader() {
            Some(leader) if leader.id != raft.id() => Self::Leader,
            Some(_) | None => Self::Datacenter,
        }
    }

    /// Returns all sources, the best one first.
    pub(super) fn all(context: &Context) -> Vec<Self> {
        let mut sources = vec![Self::usual(context), Self::Datacenter];
        sources.dedup();

        let leader = context.raft.leader().map(|leader| leader.id);
        let peers = context.live_peers().into_iter();
        let followers = peers.filter(|peer| Some(peer.id.raft_id()) != leader);
        sources.extend(followers.map(|peer| Self::Follower(peer.into())));
        sources
    }

    pub(super) async fn ask(
        &self,
        context: &Context,
        client: &dyn RpcClient,
        dc: &Datacenter,
        request: RpcRequest,
    ) -> Result<Answer, RpcError> {
        match self {
            Self::Datacenter => context.forward(&request, dc.clone()).await,
            Self::Leader => client.call(request).await,
            Self::Follower(peer) => context.ask_peer(peer, &request).await,
        }
    }
}
