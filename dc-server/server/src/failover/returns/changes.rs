//! Writes the changed records of services through Raft, in batches.

use api::rpc::RpcError;
use raft::Raft;
use state::{
    LogCommand, WriteOp, catalog::FoldedKey, failovers::ServiceFailover, sizes::ServiceSizes,
};

/// Maximum number of services in one Raft command.
const BATCH_LEN: usize = 256;

/// Maximum number of targets in one Raft command, unless one service has more. Each name may contain a filter.
const BATCH_TARGETS_MAX: usize = 1024;

/// The records to write. The default record removes its service.
#[derive(Default)]
pub(crate) struct RecordChanges {
    pub(crate) failovers: Vec<(FoldedKey, ServiceFailover)>,
    pub(crate) sizes: Vec<(FoldedKey, ServiceSizes)>,
}

impl RecordChanges {
    /// Writes ceilings before sizes: a tag or subset uses the ceilings of its whole service until its size is stored.
    pub(crate) async fn write(&self, raft: &Raft) -> Result<(), RpcError> {
        let failovers = batches(&self.failovers, |record| record.ceilings.len());
        let failovers = failovers.map(|services| WriteOp::SetFailovers { services });
        let sizes = batches(&self.sizes, |sizes| sizes.targets.len());
        for op in
            Vec::from_iter(failovers.chain(sizes.map(|services| WriteOp::SetSizes { services })))
        {
            let written = raft.write(LogCommand::new(None, &op)).await;
            written.map_err(|error| RpcError::Failed(error.to_string()))?;
        }
        Ok(())
    }
}

/// Divides records into the contents of Raft commands.
fn batches<R: Clone>(
    mut records: &[(FoldedKey, R)],
    targets: fn(&R) -> usize,
) -> impl Iterator<Item = Vec<(FoldedKey, R)>> {
    std::iter::from_fn(move || {
        let mut sum = 0;
        let fitting = records.iter().take(BATCH_LEN).take_while(|(_, record)| {
            sum += targets(record);
            sum <= BATCH_TARGETS_MAX
        });
        let (batch, rest) = records.split_at_checked(fitting.count().max(1))?;
        records = rest;
        Some(batch.to_vec())
    })
}
