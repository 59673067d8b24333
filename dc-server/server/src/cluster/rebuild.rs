//! Tells agents about a rebuild, and ends the warnings that an operator accepts.

use api::{
    catalog::Text,
    rpc::{
        Answer, RpcRequest,
        rebuild::{AcceptableWarning, RebuildStatus},
    },
};
use state::{ApplyResult, WriteOp, rebuild::RebuildStep};
use wan_federation::health::timeline::TimelineEventKind;

use crate::{
    cluster::requests::ClusterRequests,
    context::{json, retry::RetryReason},
    replication::joining,
};

impl ClusterRequests {
    pub(crate) async fn rebuild_status(
        &self,
        request: &RpcRequest,
        instances: &[(Text, Text)],
    ) -> Result<Answer, RetryReason> {
        let context = &self.context;
        context.confirm_unless_stale(request).await?;
        let state = context.raft.view().load();
        let is_rebuilt = context
            .rebuild(request.known_cluster)
            .is_some_and(|rebuild| rebuild.awaits_restore || context.is_new_cluster(&state));
        let states = instances.iter().map(|(node, id)| state.catalog().instance_state(node, id));
        Ok(json(&RebuildStatus { is_rebuilt, instances: states.collect() }))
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
        let has_ended = match warning {
            AcceptableWarning::EmptyState => {
                write(WriteOp::AdvanceRebuild { step: RebuildStep::AcceptEmptyState }).await?
            }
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
