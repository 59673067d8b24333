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
    replication::joining,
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
        let context = &self.context;
        let write = async |op: WriteOp| {
            let applied = context.write(request, &op, None).await;
            applied.map(|applied| applied == ApplyResult::Done(true))
        };
        let advance = |step| write(WriteOp::AdvanceRebuild { step });
        let has_ended = match warning {
            AcceptableWarning::EmptyState => advance(RebuildStep::AcceptEmptyState).await?,
            AcceptableWarning::GossipKey => advance(RebuildStep::AcceptGossipKey).await?,
            AcceptableWarning::MergedTokens => write(WriteOp::AcceptMergedTokens {}).await?,
            AcceptableWarning::JoinedRecords => joining::accept(context, request).await?,
        };

        if has_ended {
            let actor = context.actor(request);
            let subject = (&context.home, TimelineEventKind::Restore);
            context
                .record_action(&actor, subject, format!("{} accepted", warning.as_str()), "")
                .await;
        }
        Ok(json(&has_ended))
    }
}
