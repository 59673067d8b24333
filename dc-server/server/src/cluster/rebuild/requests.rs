//! Records a rebuild, and ends the warnings that an operator accepts. Only the leader answers these requests.

use api::rpc::{Answer, RpcRequest, rebuild::AcceptableWarning};
use state::{ApplyResult, WriteOp, rebuild::RebuildStep};
use tracing::warn;
use wan_federation::health::timeline::TimelineEventKind;

use crate::context::{Context, json, retry::RetryReason};

pub(crate) async fn begin(
    context: &Context,
    request: &RpcRequest,
    is_federated: bool,
) -> Result<Answer, RetryReason> {
    let op = WriteOp::AdvanceRebuild { step: RebuildStep::Begin { is_federated } };
    let is_new = context.write(request, &op, None).await? == ApplyResult::Done(true);
    if is_new {
        warn!(
            "this cluster replaces an earlier one of the datacenter: restore a snapshot, or run `causeway operator accept empty-state`"
        );
    }
    Ok(json(&is_new))
}

/// Answers `false` if the datacenter does not have the warning.
pub(crate) async fn accept(
    context: &Context,
    request: &RpcRequest,
    warning: AcceptableWarning,
) -> Result<Answer, RetryReason> {
    let advance = |step| WriteOp::AdvanceRebuild { step };
    let op = match warning {
        AcceptableWarning::EmptyState => advance(RebuildStep::AcceptEmptyState),
        AcceptableWarning::GossipKey => advance(RebuildStep::AcceptGossipKey),
        AcceptableWarning::MergedTokens => WriteOp::AcceptMergedTokens {},
    };
    let actor = context.actor(request);
    let has_ended = context.write(request, &op, None).await? == ApplyResult::Done(true);

    if has_ended {
        let subject = (&context.home, TimelineEventKind::Restore);
        context.record_action(&actor, subject, format!("{} accepted", warning.as_str()), "").await;
    }
    Ok(json(&has_ended))
}
