//! Answers requests of operators: changes of the Raft cluster, events, and the number of services.

use std::sync::Arc;

use api::rpc::{
    Answer, RpcError, RpcRequest,
    event::{EventError, UserEvent},
    operation::RaftChange,
};
use lan_agent::pool::LanPoolError;
use raft::{RaftServer, coordinates::CoordinateWriter};
use tracing::warn;

use super::{
    autopilot::health::AutopilotHandle,
    status,
    usage::{self, AnswerSource},
};
use crate::context::{Context, json, retry::RetryReason};

pub(crate) struct ClusterRequests {
    pub(crate) context: Arc<Context>,
    pub(crate) autopilot: AutopilotHandle,
    pub(crate) coordinates: CoordinateWriter,
}

impl ClusterRequests {
    pub(crate) async fn fire(&self, event: &UserEvent) -> Result<Answer, RpcError> {
        match self.context.pool.fire(event.clone()).await {
            Ok(()) => Ok(Answer::plain("true")),
            Err(error @ LanPoolError::Event(EventError::Busy)) => {
                Err(RpcError::Busy(error.to_string()))
            }
            Err(error @ LanPoolError::Event(_)) => Err(RpcError::Bad(error.to_string())),
            Err(error) => Err(RpcError::Failed(error.to_string())),
        }
    }

    pub(crate) async fn usage(&self, request: &RpcRequest) -> Result<Answer, RetryReason> {
        self.context.confirm_unless_stale(request).await?;
        let raft = &self.context.raft;
        let source =
            AnswerSource::new(raft.last_contact(), raft.leader().is_some(), request.consistency);
        let state = raft.view().load();
        Ok(json(&usage::view(&self.context.home, state.catalog(), source)))
    }

    /// Changes the Raft cluster, as the leader.
    pub(crate) async fn change_raft(&self, change: &RaftChange) -> Result<Answer, RetryReason> {
        match change {
            RaftChange::TransferLeadership { to } => {
                let to = to.as_ref().map(|id| self.server_with_id(id)).transpose()?;
                if to.as_ref().is_some_and(|server| server.id == self.context.raft.id()) {
                    let text = "cannot transfer leadership to itself".to_owned();
                    return Err(RpcError::Failed(text).into());
                }
                self.context.raft.transfer_leadership(to.map(|server| server.id)).await?;
                Ok(Answer::plain(r#"{"Success":true}"#))
            }
            RaftChange::RemoveId(id) => self.remove_server(self.server_with_id(id)?).await,
            RaftChange::RemoveAddress(address) => {
                let mut servers = self.context.raft.servers().into_iter();
                let server = servers.find(|server| server.addr.to_string() == **address);
                self.remove_server(server.ok_or_else(|| not_found("address", address))?).await
            }
        }
    }

    async fn remove_server(&self, server: RaftServer) -> Result<Answer, RetryReason> {
        let raft = &self.context.raft;
        if server.id == raft.id() && raft.servers().len() > 1 {
            // The next leader removes this server.
            raft.transfer_leadership(None).await?;
            return Err(RetryReason::LeaderChanged);
        }
        raft.remove_by_operator(server.id).await?;
        warn!(server = %server.name, address = %server.addr, "server removed from the Raft cluster by an operator");
        Ok(Answer::plain(""))
    }

    fn server_with_id(&self, id: &str) -> Result<RaftServer, RpcError> {
        let members = self.context.pool.members();
        let mut servers = self.context.raft.servers().into_iter();
        let server = servers.find(|server| status::id_of(server, &members) == id);
        server.ok_or_else(|| not_found("id", id))
    }
}

fn not_found(kind: &str, value: &str) -> RpcError {
    RpcError::Failed(format!("{kind} {value:?} was not found in the Raft configuration"))
}
