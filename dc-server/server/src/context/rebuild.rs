//! Decides whether this cluster replaces an earlier one. [`super::empty_state`] has the effect on requests.
//!
//! A request is evidence if it names another cluster, while this one is less than a day old:
//!
//! | sender | counts |
//! | --- | --- |
//! | another datacenter | always. It forgets a cluster that has left |
//! | a client agent | if more live client agents have known another cluster than only this one |
//!
//! The leader records the rebuild before the request is answered, so it then applies to all requests.

use std::{collections::BTreeMap, time::Duration};

use api::rpc::{
    Operation, RpcError, RpcRequest,
    rebuild::{ClusterFingerprint, EarlierCluster, KnownCluster},
};
use arc_swap::ArcSwap;
use primitives::duration::millis;
use raft::{RaftError, ReadConsistency};
use state::{
    LogCommand, ReplicatedState, WriteOp,
    rebuild::{GlobalRecords, Rebuild, RebuildStep},
};
use tokio::sync::Semaphore;
use topology::{Datacenter, MemberStatus, NodeName, PoolMember};
use tracing::{debug, warn};

use super::Context;

/// An older cluster ignores evidence of a rebuild: it comes from a machine that has been switched off for a long time.
const NEW_CLUSTER_AGE_MAX: Duration = Duration::from_hours(24);

pub struct ClusterHistory {
    /// The first cluster that this server has known of each remote datacenter ([`crate::federation::known_clusters`]).
    pub(crate) remote: ArcSwap<BTreeMap<Datacenter, ClusterFingerprint>>,
    /// Lets one request record the rebuild, although all agents bring the evidence at once.
    recording: Semaphore,
}

/// The live client agents, by the first cluster that they have known. Agents that do not announce one are left out.
#[derive(Default)]
pub(crate) struct AgentOrigins<'a> {
    pub(crate) from_other_cluster: Vec<&'a NodeName>,
    from_this_cluster: usize,
}

impl Default for ClusterHistory {
    fn default() -> Self {
        Self { remote: ArcSwap::default(), recording: Semaphore::new(1) }
    }
}

impl<'a> AgentOrigins<'a> {
    pub(crate) fn of(members: &'a [PoolMember], state: &ReplicatedState) -> Self {
        let this_cluster = state.cluster().map(ClusterFingerprint::of);
        let mut origins = Self::default();
        for member in members.iter().filter(|member| member.is_alive()) {
            match ClusterFingerprint::first_known_by(&member.profile) {
                None => {}
                first if first == this_cluster => origins.from_this_cluster += 1,
                Some(_) => origins.from_other_cluster.push(&member.profile.name),
            }
        }
        origins
    }
}

/// Tells whether the client agents from another cluster outweigh the client agents of this one. Once this cluster has keys or
/// prepared queries, its servers count like one of its agents, so that a single stray agent cannot stop a datacenter without others.
pub(crate) fn outweighs(from_other: usize, from_this: usize, state: &ReplicatedState) -> bool {
    let has_data = !state.kv().is_empty() || state.queries().all().next().is_some();
    let is_in_use = has_data && state.rebuild().is_none();
    from_other > from_this + usize::from(is_in_use)
}

impl Context {
    /// Returns what this cluster still lacks, if the state or the sender of a request shows that it replaces another one.
    pub(crate) fn rebuild(&self, known: Option<KnownCluster>) -> Option<Rebuild> {
        let state = self.raft.view().load();
        state.rebuild().or_else(|| Some(state.new_rebuild(self.new_evidence(known, &state)?)))
    }

    pub(crate) fn is_new_cluster(&self, state: &ReplicatedState) -> bool {
        let created_ms = state.clock().created_ms();
        created_ms == 0
            || self.unix_time_ms().saturating_sub(created_ms) < millis(NEW_CLUSTER_AGE_MAX)
    }

    /// Tells whether a request says something about a rebuild that the state does not have yet.
    pub(crate) fn brings_evidence(&self, request: &RpcRequest) -> bool {
        request.known_cluster.is_some()
            && self.new_evidence(request.known_cluster, &self.raft.view().load()).is_some()
    }

    fn new_evidence(
        &self,
        known: Option<KnownCluster>,
        state: &ReplicatedState,
    ) -> Option<EarlierCluster> {
        let known = known?;
        if state.cluster().map(ClusterFingerprint::of) == Some(known.id) {
            return None;
        }

        let is_news = match state.rebuild() {
            Some(rebuild) => {
                rebuild.awaits_restore
                    && known.earlier.is_federated
                    && !rebuild.earlier.is_federated
            }
            None if !self.is_new_cluster(state) => false,
            None if known.is_remote => true,
            None => {
                let members = self.pool.members();
                let origins = AgentOrigins::of(&members, state);
                // Gossip may not have brought the tag of the sender yet.
                let from_other = origins.from_other_cluster.len().max(1);
                outweighs(from_other, origins.from_this_cluster, state)
            }
        };
        is_news.then_some(known.earlier)
    }

    /// Records the rebuild that a request shows, as the leader.
    pub(crate) async fn record_rebuild(&self, request: &RpcRequest) -> Result<(), RaftError> {
        let _turn = self.history.recording.acquire().await;
        // A new leader may not have applied the ID of its cluster yet.
        self.raft.confirm_leadership(ReadConsistency::Lease).await?;
        let state = self.raft.view().load();
        let Some(earlier) = self.new_evidence(request.known_cluster, &state) else { return Ok(()) };

        if state.rebuild().is_none() {
            if state.new_rebuild(earlier).awaits_restore {
                warn!(
                    "this cluster replaces an earlier one of the datacenter: restore a snapshot, or run `causeway operator accept empty-state`"
                );
            }
            // The earlier cluster may have granted any lock.
            let fence = LogCommand::new(None, &WriteOp::FenceLocks {});
            self.raft.write(LogCommand { written_ms: Some(self.unix_time_ms()), ..fence }).await?;
        }
        let begin = WriteOp::AdvanceRebuild { step: RebuildStep::Begin(earlier) };
        self.raft.write(LogCommand::new(None, &begin)).await?;
        Ok(())
    }

    /// Passes the evidence in a request on to the leader. After a failure, the next such request repeats that.
    pub(crate) async fn report_rebuild(&self, request: &RpcRequest) {
        let status = self.internal_request(Operation::RebuildStatus { instances: Vec::new() });
        let report = RpcRequest { known_cluster: request.known_cluster, ..status };
        if let Err(reason) = self.forward_to_leader(&report, &self.raft.leader()).await {
            debug!(error = %reason.into_error(), "could not report the rebuild to the leader");
        }
    }

    /// Returns what a request to another datacenter says about the cluster there.
    pub(super) fn known_cluster_of(&self, dc: &Datacenter) -> Option<KnownCluster> {
        let remembered = self.history.remote.load().get(dc).copied();
        let id = remembered.or_else(|| self.announced_cluster_of(dc))?;
        Some(KnownCluster { id, earlier: EarlierCluster { is_federated: true }, is_remote: true })
    }

    /// Returns the cluster that the servers of a datacenter announce in the WAN pool, or announced before they failed.
    pub(crate) fn announced_cluster_of(&self, dc: &Datacenter) -> Option<ClusterFingerprint> {
        let members = self.federation.as_ref()?.members();
        let mut servers = members.iter().filter(|member| {
            member.profile.dc == *dc
                && matches!(member.status, MemberStatus::Alive | MemberStatus::Failed)
        });
        servers.find_map(|server| ClusterFingerprint::announced_by(&server.profile))
    }

    /// Tells whether this datacenter was rebuilt, and has yet to ask the other datacenters for the global records.
    pub(crate) fn awaits_global_records(&self, known: Option<KnownCluster>) -> bool {
        self.rebuild(known).is_some_and(|rebuild| rebuild.global_records == GlobalRecords::Unknown)
    }

    /// Returns "unreachable" instead of "does not exist" for a datacenter that this rebuilt one may not have reached yet.
    pub(crate) fn doubt_unknown_datacenter(
        &self,
        request: &RpcRequest,
        error: RpcError,
    ) -> RpcError {
        match error {
            RpcError::NoPath { dc, .. } if self.awaits_global_records(request.known_cluster) => {
                let reason = format!("{} was rebuilt, and has not reached {dc} yet", self.home);
                RpcError::NoServer { dc, reason }
            }
            error => error,
        }
    }
}
