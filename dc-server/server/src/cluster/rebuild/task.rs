//! Reports the evidence of a rebuild to the leader. As the leader, copies the global records and records the progress.
//!
//! A new leader begins its waits from zero. Failures are repeated at the next check.

use std::{sync::Arc, time::Duration};

use api::rpc::{Operation, rebuild::ClusterSize};
use lan_agent::{pool::gossip_keys::has_reverted_keys, servers::rpc_client::RpcClient};
use raft::RaftError;
use state::{
    LogCommand, WriteOp,
    rebuild::{AgentProgress, GlobalRecords, GossipKeyState, Rebuild, RebuildStep},
};
use tokio::time::{Instant, sleep};
use tracing::{debug, info};

use super::{AgentCount, RecordSearch, Waits, agent_progress, global_records};
use crate::{
    cluster::task::attempt,
    context::{Context, rebuild::is_new_cluster},
    replication::recovery::RemoteCopies,
};

const CHECK_INTERVAL: Duration = Duration::from_secs(1);

pub struct RebuildTask {
    pub context: Arc<Context>,
    pub client: Arc<dyn RpcClient>,
    /// Whether `retry_join_wan` is set.
    pub joins_wan: bool,
}

/// Since when this leader has seen the conditions of [`Waits`].
#[derive(Default)]
struct WaitStarts {
    registering: Option<Instant>,
    complete: Option<Instant>,
}

impl RebuildTask {
    /// Runs until it is dropped.
    pub async fn run(self) {
        let Context { raft, history, .. } = &*self.context;
        let mut starts = WaitStarts::default();
        loop {
            tokio::select! {
                biased;
                earlier = history.wait_for_evidence() => self.report(earlier).await,
                () = sleep(api::poll::delay(CHECK_INTERVAL)) => {}
            }
            history.retain(&self.context.remote_datacenters());

            let rebuild = raft.view().load().rebuild();
            match rebuild.filter(|_| raft.is_leader()) {
                Some(rebuild) => self.check(rebuild, &mut starts).await,
                None => starts = WaitStarts::default(),
            }
        }
    }

    /// The next request with the same evidence repeats a report that has failed.
    async fn report(&self, earlier: ClusterSize) {
        let request = self.context.internal_request(Operation::ReportRebuild { earlier });
        if let Err(error) = self.client.call(request).await {
            debug!(%error, "could not report the rebuild to the leader");
            sleep(CHECK_INTERVAL).await;
        }
    }

    async fn check(&self, rebuild: Rebuild, starts: &mut WaitStarts) {
        let mut steps = Vec::new();
        if rebuild.gossip_key == GossipKeyState::Unchanged && self.is_gossip_key_reverted() {
            steps.push(RebuildStep::RevertGossipKey);
        }
        if rebuild.agents != AgentProgress::Registered {
            let progress = agent_progress(rebuild, self.waits(rebuild, starts));
            steps.extend((progress != rebuild.agents).then_some(RebuildStep::Agents(progress)));
        }
        if rebuild.global_records == GlobalRecords::Unknown {
            match self.copy_global_records(rebuild).await {
                Ok(GlobalRecords::Unknown) => {}
                Ok(records) => steps.push(RebuildStep::GlobalRecords(records)),
                Err(error) => debug!(%error, "could not store the global records, retrying"),
            }
        }

        for step in steps {
            let command = LogCommand::new(None, &WriteOp::AdvanceRebuild { step });
            let write = async { self.context.raft.write(command).await.map(|_applied| ()) };
            if attempt("recording the progress of the rebuild", write).await.is_ok() {
                info!(?step, "rebuild of the datacenter has advanced");
            }
        }
    }

    fn is_gossip_key_reverted(&self) -> bool {
        let Context { raft, pool, .. } = &*self.context;
        is_new_cluster(&raft.view().load())
            && pool.members().iter().any(|member| has_reverted_keys(&member.profile))
    }

    fn waits(&self, rebuild: Rebuild, starts: &mut WaitStarts) -> Waits {
        let Context { raft, pool, acl, .. } = &*self.context;
        let now = Instant::now();
        let elapsed = |start: &mut Option<Instant>, holds: bool| {
            *start = holds.then(|| start.unwrap_or(now));
            start.map(|start| now - start)
        };

        let lacks_tokens =
            acl.settings().enabled && rebuild.global_records == GlobalRecords::Unknown;
        let count = AgentCount::of(&pool.members(), raft.view().load().catalog());
        let registering = elapsed(&mut starts.registering, !lacks_tokens).unwrap_or_default();
        let complete = elapsed(&mut starts.complete, count.is_complete(rebuild, registering));
        Waits { registering, complete }
    }

    async fn copy_global_records(&self, rebuild: Rebuild) -> Result<GlobalRecords, RaftError> {
        let context = &*self.context;
        let copies = RemoteCopies::fetch(context).await;
        let search = RecordSearch {
            has_copied: copies.merge(context).await?,
            answered: copies.answered(),
            silent: copies.silent().len(),
            misses_others: (rebuild.earlier.is_federated && copies.answered() == 0)
                || (self.joins_wan && context.has_unreached_wan_address().await),
        };
        Ok(global_records(search, context.acl.settings().enabled))
    }
}
