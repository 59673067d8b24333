//! Records a rebuild, and ends the warnings that an operator accepts. Only the leader answers these requests.

use api::rpc::{
    Answer, RpcRequest,
    rebuild::{AcceptableWarning, ClusterSize},
};
use state::{ApplyResult, WriteOp, rebuild::RebuildStep};
use tracing::warn;
use wan_federation::health::timeline::TimelineEventKind;

use crate::{
    cluster::requests::ClusterRequests,
    context::{json, retry::RetryReason},
};

impl ClusterRequests {
    pub(crate) async fn begin_rebuild(
        &self,
        request: &RpcRequest,
        earlier: ClusterSize,
    ) -> Result<Answer, RetryReason> {
        let op = WriteOp::AdvanceRebuild { step: RebuildStep::Begin(earlier) };
        let is_new = self.context.raft.view().load().rebuild().is_none();
        self.context.write(request, &op, None).await?;
        if is_new {
            warn!(
                "this cluster replaces an earlier one of the datacenter: restore a snapshot, or run `causeway operator accept empty-state`"
            );
        }
        Ok(json(&is_new))
    }

    /// Answers `false` if the datacenter does not have the warning.
    pub(crate) async fn accept_warning(
        &self,
        request: &RpcRequest,
        warning: AcceptableWarning,
    ) -> Result<Answer, RetryReason> {
        let advance = |step| WriteOp::AdvanceRebuild { step };
        let op = match warning {
            AcceptableWarning::EmptyState => advance(RebuildStep::AcceptEmptyState),
            AcceptableWarning::GossipKey => advance(RebuildStep::AcceptGossipKey),
            AcceptableWarning::MergedTokens => WriteOp::AcceptMergedTokens {},
        };
        let context = &self.context;
        let actor = context.actor(request);
        let has_ended = context.write(request, &op, None).await? == ApplyResult::Done(true);

        if has_ended {
            let subject = (&context.home, TimelineEventKind::Restore);
            context
                .record_action(&actor, subject, format!("{} accepted", warning.as_str()), "")
                .await;
        }
        Ok(json(&has_ended))
    }
}
