//! Copies one table from the primary datacenter, and restores what the primary has lost.

use std::{
    mem::{Discriminant, discriminant},
    time::Duration,
};

use api::rpc::{Answer, Blocking, Consistency, Operation, RpcError, RpcRequest};
use lan_agent::servers::rpc_client::RpcClient;
use primitives::backoff::Backoff;
use raft::{RaftError, ReadConsistency};
use rand::{SeedableRng, rngs::SmallRng};
use serde_json::Value;
use state::{LogCommand, WriteOp, record_table::changes::RecordChanges};
use tokio::{
    task::spawn_blocking,
    time::{Instant, sleep, timeout},
};
use topology::Primary;
use tracing::{debug, info, warn};

use super::{
    joining,
    plan::{ChangeBatches, InvalidResponse, SyncPlan, TableOrigin},
    status::ReplicationStatus,
    table::{Comparison, ReplicatedTable},
};
use crate::{
    context::{Context, decode},
    metrics::ReplicationMetrics,
};

/// Wait time of the blocking query.
const WAIT_TIME: Duration = Duration::from_secs(60);

/// Minimum time between two requests. Changes in between are transferred together.
const REQUEST_INTERVAL_MIN: Duration = Duration::from_millis(200);

/// Highest average rate of the responses after the first copy, in bytes per second. If a whole table of 8 MiB arrives in
/// place of the changes, the next request waits for 8 seconds. So replication uses about 8 Mbit/s of the WAN at most.
const TRANSFER_RATE: usize = 1024 * 1024;

/// Maximum wait for a promoted datacenter to copy the changes of the former primary, which has a shorter limit.
const TAKE_OVER_TIMEOUT: Duration = Duration::from_secs(5);

/// Size above which a response is compared on a separate thread, because it takes milliseconds.
const LARGE_LEN: usize = 256 * 1024;

/// Delay after the first failure, doubled after each further one.
const RETRY: Backoff = Backoff::new(Duration::from_millis(500), Duration::from_secs(10));

/// After this many failures in a row, which take about a minute, the status warns. Fewer are usual while a federation starts.
const LASTING_FAILURES: u32 = 10;

#[derive(Debug, thiserror::Error)]
pub(super) enum ReplicationError {
    #[error(transparent)]
    RequestFailed(#[from] RpcError),
    #[error(transparent)]
    InvalidResponse(#[from] InvalidResponse),
    #[error("could not write the replicated records: {0}")]
    WriteFailed(#[from] RaftError),
    #[error("could not restore {changes} changes that the primary datacenter has lost: {error}")]
    NotRecovered {
        changes: usize,
        #[source]
        error: RpcError,
    },
    #[error("{0}")]
    NotAccepted(String),
}

/// What the replication of every table depends on.
#[derive(Clone, Copy)]
pub(super) struct ReplicationContext<'a> {
    pub(super) server: &'a Context,
    pub(super) client: &'a dyn RpcClient,
    pub(super) primary: &'a Primary,
    pub(super) status: &'a ReplicationStatus,
}

/// Replicates one table while this server is the leader of a secondary datacenter.
pub(super) struct PrimaryFollower<'a> {
    context: ReplicationContext<'a>,
    table: ReplicatedTable,
    metrics: ReplicationMetrics,
    random: SmallRng,
    /// Index of the primary up to which the table is replicated; 0 if unknown.
    index: u64,
    /// The index that the primary's table had then. Unlike `index`, it does not identify the cluster.
    table_index: u64,
    /// When the table was last known to be identical.
    last_success: Instant,
    /// Whether this leader has recorded that the table is replicated.
    is_recorded: bool,
    failures: u32,
    /// Used to log each kind of failure once.
    last_failure: Option<Discriminant<ReplicationError>>,
}

/// What the primary datacenter has sent.
struct Response {
    comparison: Comparison,
    index: u64,
    /// In bytes.
    len: usize,
}

impl<'a> PrimaryFollower<'a> {
    pub(super) fn new(context: ReplicationContext<'a>, table: ReplicatedTable) -> Self {
        Self {
            context,
            table,
            metrics: table.metrics(),
            random: SmallRng::seed_from_u64(context.server.next_seed()),
            index: 0,
            table_index: 0,
            last_success: Instant::now(),
            is_recorded: false,
            failures: 0,
            last_failure: None,
        }
    }

    /// Runs until it is dropped.
    pub(super) async fn run(mut self) {
        loop {
            let is_first = self.index == 0;
            match self.sync().await {
                // The next request only asks for changes, so it need not wait for the size of the first copy.
                Ok(_) if is_first && self.index > 0 => sleep(REQUEST_INTERVAL_MIN).await,
                Ok(len) => sleep(transfer_interval(len)).await,
                Err(failure @ ReplicationError::NotAccepted(_)) => {
                    let pause = self.record_failure(&failure);
                    let _compared_again = timeout(pause, self.wait_for_admission()).await;
                }
                Err(failure) => sleep(self.record_failure(&failure)).await,
            }
        }
    }

    async fn wait_for_admission(&self) {
        while !joining::is_member(self.context.server, self.context.primary) {
            sleep(REQUEST_INTERVAL_MIN).await;
        }
    }

    /// Copies the records that are newer in the primary datacenter, while [`Self::run`] may do the
    /// same.
    pub(super) async fn copy(&mut self) -> Result<(), ReplicationError> {
        let SyncPlan { pull, .. } = self.fetch().await?.comparison.plan;
        for changes in pull.iter() {
            self.write(changes.clone().recovered()).await?;
        }
        Ok(())
    }

    /// Fetches the table or its changes once, and applies the differences. Returns the size of the response.
    async fn sync(&mut self) -> Result<usize, ReplicationError> {
        if !self.is_recorded && self.context.primary.epoch > 0 {
            self.wait_for_take_over().await?;
        }
        let Response { comparison, index, len } = self.fetch().await?;
        let Comparison {
            plan: SyncPlan { pull, push },
            table_index,
            acl_indexes,
            merged_tokens,
            is_foreign,
        } = comparison;
        let ReplicationContext { server, primary, status, .. } = self.context;
        match is_foreign {
            Some(is_foreign) if !joining::admit(server, primary, is_foreign).await? => {
                return Err(ReplicationError::NotAccepted(server.explain_unaccepted()));
            }
            // The follower of the ACL records decides for both tables. A newer entry of the primary could replace a deny here.
            None if (push.changes() > 0 || server.is_unaccepted())
                && status.includes_acl()
                && !joining::is_member(server, primary) =>
            {
                self.wait_for_admission().await;
                return Ok(len);
            }
            Some(_) | None => {}
        }

        super::merged_tokens::record(server, merged_tokens).await?;
        self.restore_primary(&push).await?;
        let is_first = !server.raft.view().load().has_replicated(self.table.into());
        if is_first && pull.iter().count() > 1 {
            self.set_replicated(false).await?;
        }
        for changes in pull.iter() {
            self.write(changes.clone()).await?;
            self.metrics.commands.increment(1);
        }
        if !self.is_recorded {
            self.set_replicated(true).await?;
            self.is_recorded = true;
        }
        let table = self.table.name();
        let primary = &primary.dc;
        if pull.changes() > 0 {
            info!(%primary, changes = pull.changes(), "{table} replicated");
        }
        self.index = index;
        self.table_index = table_index;
        self.last_failure = None;
        self.last_success = Instant::now();
        if std::mem::take(&mut self.failures) > 0 {
            info!(%primary, "replication of {table} works again");
        }
        if let Some(indexes) = acl_indexes {
            status.succeed(indexes, server.unix_time_ms());
        }
        status.set_lasting_failure(table, None);
        self.metrics.failing.set(0.0);
        self.metrics.lag.set(0.0);
        Ok(len)
    }

    /// Waits until a promoted datacenter no longer replicates from another one. Others learn of a hand-over
    /// while it still copies the latest changes, and would take these for lost.
    async fn wait_for_take_over(&self) -> Result<(), RpcError> {
        let dc = &self.context.primary.dc;
        let until = Instant::now() + TAKE_OVER_TIMEOUT;
        while Instant::now() < until {
            let request = self.request(Operation::AclReplicationStatus, None);
            let answer = self.context.server.forward(&request, dc.clone()).await;
            // The next request reports a failure.
            let status = answer.and_then(|answer| decode::<Value>(&answer));
            if !status.is_ok_and(|status| status["SourceDatacenter"] != "") {
                return Ok(());
            }
            sleep(REQUEST_INTERVAL_MIN).await;
        }
        Err(RpcError::NotPrimary(format!("{dc} was promoted, but has not taken over yet")))
    }

    /// Fetches the table when it has changed, and compares it with the one of this datacenter.
    async fn fetch(&mut self) -> Result<Response, ReplicationError> {
        if self.index > 0 {
            let view = self.context.server.raft.view();
            let operation = self.table.read_changes(&view.load(), self.table_index);
            let blocking = Blocking { index: self.index, wait: WAIT_TIME };
            let request = self.request(operation, Some(blocking));
            match self.fetch_with(request).await {
                Err(ReplicationError::InvalidResponse(error)) => {
                    debug!(%error, "requesting the whole table");
                }
                result => return result,
            }
        }
        let request = self.request(self.table.read(), None);
        self.fetch_with(request).await
    }

    async fn fetch_with(&mut self, request: RpcRequest) -> Result<Response, ReplicationError> {
        let ReplicationContext { server, primary, .. } = self.context;
        let raft = &server.raft;
        let Answer { meta, body, .. } =
            server.forward_by_any_server(&request, primary.dc.clone()).await?;
        // The comparison must include everything that earlier leaders wrote.
        raft.confirm_leadership(ReadConsistency::Index).await?;
        let state = raft.view().load();
        let table = self.table;
        let index = meta.index;
        let len = body.len();
        // After a promotion, this datacenter may have been the primary until its first replication.
        let is_copy = primary.epoch == 0 || self.is_recorded;
        let origin = if is_copy { TableOrigin::Copy } else { TableOrigin::Unknown };
        let compare = move || table.compare(&state, origin, &body);
        let comparison = if len > LARGE_LEN {
            spawn_blocking(compare).await.map_err(InvalidResponse::new)??
        } else {
            compare()?
        };
        Ok(Response { comparison, index, len })
    }

    async fn write(&self, changes: RecordChanges) -> Result<(), ReplicationError> {
        // It must not revert changes that were made here after a promotion.
        let epoch = Some(self.context.primary.epoch);
        let command = LogCommand::new(None, &self.table.write(changes));
        self.context.server.raft.write(LogCommand { epoch, ..command }).await?;
        Ok(())
    }

    async fn set_replicated(&self, is_complete: bool) -> Result<(), ReplicationError> {
        let op = WriteOp::SetReplicated { table: self.table.into(), is_complete };
        self.context.server.raft.write(LogCommand::new(None, &op)).await?;
        Ok(())
    }

    /// Sends the primary datacenter the changes that it lost.
    async fn restore_primary(&mut self, batches: &ChangeBatches) -> Result<(), ReplicationError> {
        let changes = batches.changes();
        if changes == 0 {
            return Ok(());
        }
        let ReplicationContext { server, client, primary, .. } = self.context;
        for batch in batches.iter() {
            let request = self.request(self.table.recover(server.home.clone(), batch), None);
            let response = client.call(request).await;
            response.map_err(|error| ReplicationError::NotRecovered { changes, error })?;
        }
        // After a promotion, the changes went to another datacenter than the one that lacked them.
        if server.primary.current() == *primary {
            super::report_restored(server, &primary.dc, batches.names()).await;
            self.metrics.recovered.increment(changes as u64);
        }
        Ok(())
    }

    fn request(&self, operation: Operation, blocking: Option<Blocking>) -> RpcRequest {
        let wait = blocking.map_or(Duration::ZERO, |blocking| blocking.wait);
        RpcRequest {
            dc: Some(self.context.primary.dc.clone()),
            // A stale answer could revert changes that were already replicated.
            consistency: Consistency::Default,
            blocking,
            deadline: Instant::now() + wait + self.table.transfer_timeout(),
            ..self.context.server.internal_request(operation)
        }
    }

    /// Returns the delay before the next attempt. Logs each kind of failure only once.
    fn record_failure(&mut self, failure: &ReplicationError) -> Duration {
        let table = self.table.name();
        let primary = &self.context.primary.dc;
        if self.last_failure.replace(discriminant(failure)) != Some(discriminant(failure)) {
            warn!(%primary, error = %failure, "replication of {table} failed, using the last known ones");
        } else {
            debug!(%primary, error = %failure, "replication of {table} still fails");
        }
        if matches!(self.table, ReplicatedTable::Acl) {
            let now_ms = self.context.server.unix_time_ms();
            self.context.status.fail(failure.to_string(), now_ms);
        }
        self.metrics.failures.increment(1);
        self.metrics.failing.set(1.0);
        self.metrics.lag.set(self.last_success.elapsed().as_secs_f64());
        self.failures = self.failures.saturating_add(1);
        if self.failures >= LASTING_FAILURES || matches!(failure, ReplicationError::NotAccepted(_))
        {
            self.context.status.set_lasting_failure(table, Some(failure.to_string()));
        }
        self.index = 0;
        RETRY.jittered_delay(self.failures, &mut self.random)
    }
}

/// Returns the time until the next request, after a response of `len` bytes.
fn transfer_interval(len: usize) -> Duration {
    REQUEST_INTERVAL_MIN.max(Duration::from_secs_f64(len as f64 / TRANSFER_RATE as f64))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn large_tables_are_transferred_less_often() {
        assert_eq!(transfer_interval(100 * 1024), REQUEST_INTERVAL_MIN);
        assert_eq!(transfer_interval(8 * TRANSFER_RATE), Duration::from_secs(8));
    }
}
