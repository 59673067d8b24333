//! Restores the pending returns of a rebuilt datacenter: the targets that were waiting for their lookups to
//! move back. Its backup may be too old to have them, but the other datacenters have mirrored them.
//!
//! Until then, the local instances are held back, because any of them may have been waiting
//! ([`FederationView::awaits_earlier_waits`](crate::failover::facts::view::FederationView::awaits_earlier_waits)).

use api::rpc::{Operation, RpcError, RpcRequest, operation::FederationScope};
use tokio::time::Instant;
use topology::Datacenter;

use super::changes::RecordChanges;
use crate::{
    context::{Context, decode, forward::GATHER_TIMEOUT},
    failover::usage::UsageReport,
};

/// Fetches the pending returns that the other datacenters have mirrored, and stores them. Only the
/// leader calls this. A datacenter that does not answer is left out.
pub(crate) async fn adopt_earlier_waits(context: &Context) -> Result<(), RpcError> {
    let request = |dc: &Datacenter| RpcRequest {
        dc: Some(dc.clone()),
        deadline: Instant::now() + GATHER_TIMEOUT,
        ..context.internal_request(Operation::RemoteUsage { scope: FederationScope::Datacenter })
    };
    for (_, answer) in context.ask_datacenters(&context.remote_datacenters(), request).await {
        let Ok(report) = answer.and_then(|answer| decode::<UsageReport>(&answer)) else { continue };
        let earlier = report.earlier_failovers.get(&context.home).into_iter().flatten();
        let earlier = earlier.map(|(service, record)| (service, record));
        let failovers = context.raft.view().load().failovers().with_waits_of(earlier);
        RecordChanges { failovers, sizes: Vec::new() }.write(&context.raft).await?;
    }
    Ok(())
}
