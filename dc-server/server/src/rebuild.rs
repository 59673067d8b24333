//! Copies the configuration entries and global ACL records of the other datacenters to a rebuilt one, as its leader,
//! together with the failovers that they have mirrored.
//!
//! [`crate::context::rebuild`] decides whether the datacenter was rebuilt. Failures are repeated at the next check.

use std::{sync::Arc, time::Duration};

use raft::RaftError;
use state::{
    LogCommand, WriteOp,
    rebuild::{GlobalRecords, Rebuild, RebuildStep},
};
use tokio::time::sleep;
use tracing::{debug, info};

use crate::{
    context::Context, failover::returns::earlier_cluster::adopt_earlier_waits,
    replication::recovery::RemoteCopies,
};

const CHECK_INTERVAL: Duration = Duration::from_secs(1);

pub struct RebuildTask {
    pub context: Arc<Context>,
    /// Whether `retry_join_wan` is set.
    pub joins_wan: bool,
}

/// What the other datacenters have answered when the leader asked for their global records.
#[derive(Debug, Clone, Copy)]
struct RecordSearch {
    has_copied: bool,
    answered: usize,
    silent: usize,
    /// Whether there are datacenters that this server has not met yet, or may be.
    misses_others: bool,
}

impl RebuildTask {
    /// Runs until it is dropped.
    pub async fn run(self) {
        let raft = &self.context.raft;
        loop {
            sleep(api::poll::delay(CHECK_INTERVAL)).await;
            let Some(rebuild) = raft.view().load().rebuild() else { continue };
            if rebuild.global_records == GlobalRecords::Unknown
                && raft.is_leader()
                && let Err(error) = self.copy_global_records(rebuild).await
            {
                debug!(%error, "could not store the global records, retrying");
            }
        }
    }

    async fn copy_global_records(&self, rebuild: Rebuild) -> Result<(), RaftError> {
        let context = &*self.context;
        let copies = RemoteCopies::fetch(context).await;
        let search = RecordSearch {
            has_copied: copies.merge(context).await?,
            answered: copies.answered(),
            silent: copies.silent().len(),
            misses_others: (rebuild.earlier.is_federated && copies.answered() == 0)
                || (self.joins_wan && context.has_unreached_wan_address().await),
        };

        let records = global_records(search, context.acl.settings().enabled);
        if records != GlobalRecords::Unknown {
            if let Err(error) = adopt_earlier_waits(context).await {
                debug!(%error, "could not store the failovers of the earlier cluster, retrying");
                return Ok(());
            }
            let op = WriteOp::AdvanceRebuild { step: RebuildStep::GlobalRecords(records) };
            context.raft.write(LogCommand::new(None, &op)).await?;
            info!(?records, "asked the other datacenters for the global records");
        }
        Ok(())
    }
}

/// With ACLs, an empty answer proves nothing while another datacenter is silent: its sender may have been rebuilt, too. Without
/// ACLs, waiting for a lost datacenter would do more harm than a missing configuration entry.
fn global_records(search: RecordSearch, has_acls: bool) -> GlobalRecords {
    let has_asked_all = search.silent == 0 && !search.misses_others;
    if search.has_copied {
        GlobalRecords::Copied
    } else if has_asked_all || (!has_acls && search.answered > 0) {
        GlobalRecords::Lost
    } else {
        GlobalRecords::Unknown
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn acls_stay_unknown_while_a_datacenter_may_have_them() {
        use GlobalRecords::{Copied, Lost, Unknown};
        for (has_copied, answered, silent, misses_others, expected) in [
            (true, 1, 1, true, [Copied, Copied]),
            (false, 1, 1, true, [Unknown, Lost]),
            (false, 1, 0, true, [Unknown, Lost]),
            (false, 2, 0, false, [Lost, Lost]),
            (false, 0, 1, false, [Unknown, Unknown]),
            (false, 0, 0, true, [Unknown, Unknown]),
            (false, 0, 0, false, [Lost, Lost]),
        ] {
            let search = RecordSearch { has_copied, answered, silent, misses_others };
            let found = [true, false].map(|has_acls| global_records(search, has_acls));
            assert_eq!(found, expected, "{search:?}");
        }
    }
}
