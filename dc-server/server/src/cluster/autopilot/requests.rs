//! Answers requests about autopilot: its settings, and the health of the servers.

use api::rpc::{Answer, RpcRequest, autopilot::AutopilotRequest};
use serde::Serialize;
use state::{ReplicatedState, WriteOp};

use super::{health::ClusterHealth, servers, settings};
use crate::{
    cluster::requests::ClusterRequests,
    context::{json, retry::RetryReason},
};

impl ClusterRequests {
    pub(crate) async fn answer_autopilot(
        &self,
        request: &RpcRequest,
        autopilot: &AutopilotRequest,
    ) -> Result<Answer, RetryReason> {
        match autopilot {
            AutopilotRequest::Settings => {
                self.context.confirm_unless_stale(request).await?;
                let state = self.context.raft.view().load();
                Ok(json(&settings::view(self.autopilot.settings(&state), &state)))
            }
            AutopilotRequest::Configure { settings, cas } => {
                let op = WriteOp::SetAutopilot { settings: settings::parse(settings)?, cas: *cas };
                let applied = self.context.write(request, &op, None).await?;
                let authorizer = self.context.authorize(request, &self.context.home)?;
                Ok(self.context.queries.write_answer(&applied, &authorizer)?)
            }
            AutopilotRequest::Health => self.answer_with_health(request, servers::health).await,
            AutopilotRequest::State => self.answer_with_health(request, servers::state).await,
        }
    }

    /// Answers as the leader, the only server that knows the health of the others.
    async fn answer_with_health<T: Serialize>(
        &self,
        request: &RpcRequest,
        view: fn(&ClusterHealth, &ReplicatedState, servers::WallClock) -> T,
    ) -> Result<Answer, RetryReason> {
        let raft = &self.context.raft;
        if !raft.is_leader() {
            return self.context.forward_to_leader(request, &raft.leader()).await;
        }
        let health = self.autopilot.health().ok_or(RetryReason::LeaderChanged)?;
        let clock = servers::WallClock::new(self.context.link.clock().now());
        Ok(json(&view(&health, &raft.view().load(), clock)))
    }
}
