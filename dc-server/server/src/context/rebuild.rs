//! Whether this cluster replaces an earlier one, and what it must not answer from its empty state.
//!
//! ```text
//! a request names another cluster ──▶ this request is treated as after a rebuild
//!                                 └─▶ cluster::rebuild ──▶ Raft ──▶ all requests are
//! ```
//!
//! What is not known yet is an error. Client agents and mirrors then answer from their caches, as during the outage.

use std::{collections::BTreeMap, time::Duration};

use api::{
    catalog::{CatalogLookup, LookupSubject},
    error_text::REBUILT_WITHOUT_TOKENS,
    rpc::{
        Answer, AnswerOutcome, RpcError, RpcRequest,
        rebuild::{ClusterFingerprint, ClusterSize, KnownCluster},
    },
};
use arc_swap::ArcSwap;
use parking_lot::Mutex;
use primitives::duration::millis;
use state::{
    ReplicatedState,
    command::support::REBUILDS_REVISION,
    rebuild::{AgentProgress, GlobalRecords, Rebuild},
};
use tokio::sync::Notify;
use topology::Datacenter;

use super::{Context, all_servers_know};

/// An older cluster ignores evidence of a rebuild: it comes from a machine that has been switched off for a long time.
const NEW_CLUSTER_AGE_MAX: Duration = Duration::from_hours(24);

/// What this server knows about earlier clusters, in memory.
#[derive(Default)]
pub struct ClusterHistory {
    /// The first cluster that this server has known of each remote datacenter.
    remote: ArcSwap<BTreeMap<Datacenter, ClusterFingerprint>>,
    /// Notified while requests show a rebuild that the state does not have yet.
    evidence: Notify,
    /// What these requests have said about the earlier cluster.
    earlier: Mutex<ClusterSize>,
}

impl ClusterHistory {
    /// Waits for evidence of a rebuild. Returns what is known about the earlier cluster.
    pub(crate) async fn wait_for_evidence(&self) -> ClusterSize {
        self.evidence.notified().await;
        *self.earlier.lock()
    }

    /// Forgets the datacenters that have left. A later one with the same name is a new installation.
    pub(crate) fn retain(&self, datacenters: &[Datacenter]) {
        if self.remote.load().keys().any(|dc| !datacenters.contains(dc)) {
            self.remote.rcu(|known| {
                let mut known = BTreeMap::clone(known);
                known.retain(|dc, _| datacenters.contains(dc));
                known
            });
        }
    }
}

impl Context {
    /// Returns what this cluster still lacks, if the state or the sender of a request shows that it replaces another one.
    pub(crate) fn rebuild(&self, known: Option<KnownCluster>) -> Option<Rebuild> {
        let state = self.raft.view().load();
        state.rebuild().or_else(|| {
            let earlier = known.filter(|known| self.is_earlier_cluster(known.id, &state))?;
            Some(state.new_rebuild(earlier.size))
        })
    }

    /// Lets the leader record a rebuild if a request is evidence of one.
    pub(crate) fn notice_rebuild(&self, request: &RpcRequest) {
        let Some(known) = request.known_cluster else { return };
        let state = self.raft.view().load();
        let is_news = match state.rebuild() {
            // A state without a cluster ID may also be that of a server that joins the known cluster.
            None => state.cluster().is_some(),
            Some(Rebuild { earlier, agents, .. }) => {
                agents != AgentProgress::Registered && earlier.merge(known.size) != earlier
            }
        };
        if is_news && self.is_earlier_cluster(known.id, &state) {
            let mut earlier = self.history.earlier.lock();
            *earlier = earlier.merge(known.size);
            self.history.evidence.notify_one();
        }
    }

    fn is_earlier_cluster(&self, known: ClusterFingerprint, state: &ReplicatedState) -> bool {
        state.cluster().map(ClusterFingerprint::of) != Some(known)
            && is_new_cluster(state)
            // The leader of an earlier version would never end the rebuild.
            && all_servers_know(&self.pool.members(), REBUILDS_REVISION)
    }

    /// Returns what a request to another datacenter says about the cluster there.
    pub(super) fn known_cluster_of(&self, dc: &Datacenter) -> Option<KnownCluster> {
        let remembered = self.history.remote.load().get(dc).copied();
        let id = remembered.or_else(|| {
            let id = self.announced_cluster_of(dc)?;
            self.history.remote.rcu(|known| {
                let mut known = BTreeMap::clone(known);
                known.entry(dc.clone()).or_insert(id);
                known
            });
            Some(id)
        })?;
        Some(KnownCluster { id, size: ClusterSize { is_federated: true, clients: 0 } })
    }

    /// Returns the cluster that the servers of a datacenter announce in the WAN pool, or announced before they failed.
    pub(crate) fn announced_cluster_of(&self, dc: &Datacenter) -> Option<ClusterFingerprint> {
        let members = self.federation.as_ref()?.members();
        let mut servers = members.iter().filter(|member| member.profile.dc == *dc);
        servers.find_map(|server| ClusterFingerprint::announced_by(&server.profile))
    }

    /// Fails while another datacenter may have tokens and policies that this rebuilt one lacks.
    pub(super) fn require_global_records(
        &self,
        known: Option<KnownCluster>,
    ) -> Result<(), RpcError> {
        if self.rebuild(known).is_some_and(|it| it.global_records == GlobalRecords::Unknown) {
            let dc = self.home.clone();
            return Err(RpcError::NoServer {
                reason: format!("{dc} {REBUILT_WITHOUT_TOKENS}"),
                dc,
            });
        }
        Ok(())
    }

    /// Returns "unreachable" instead of "does not exist" for a datacenter that this rebuilt one may not have reached yet.
    pub(crate) fn doubt_unknown_datacenter(
        &self,
        request: &RpcRequest,
        error: RpcError,
    ) -> RpcError {
        let is_incomplete = |rebuild: Rebuild| {
            rebuild.global_records == GlobalRecords::Unknown
                || rebuild.agents != AgentProgress::Registered
        };
        match error {
            RpcError::NoPath { dc, .. }
                if self.rebuild(request.known_cluster).is_some_and(is_incomplete) =>
            {
                let reason = format!("{} was rebuilt, and has not reached {dc} yet", self.home);
                RpcError::NoServer { dc, reason }
            }
            error => error,
        }
    }

    /// Marks the answer to a lookup as partial while the agents of this rebuilt datacenter register again. Fails if it
    /// would say that something does not exist.
    pub(crate) fn check_lookup(
        &self,
        request: &RpcRequest,
        lookup: &CatalogLookup,
        answer: &mut Answer,
    ) -> Result<(), RpcError> {
        let Some(rebuild) = self.rebuild(request.known_cluster) else { return Ok(()) };
        let home = &self.home;
        let is_query = matches!(lookup.subject, LookupSubject::Query(_));
        if is_query && answer.outcome == AnswerOutcome::Absent && rebuild.awaits_restore {
            let reason = format!(
                "{home} was rebuilt, and has lost its prepared queries: restore a snapshot, or create the query again"
            );
            return Err(RpcError::NoServer { dc: home.clone(), reason });
        }

        if rebuild.agents != AgentProgress::Registered {
            require_found(home, lookup, answer)?;
        }
        answer.meta.partial = rebuild.agents == AgentProgress::Registering;
        Ok(())
    }
}

pub(crate) fn is_new_cluster(state: &ReplicatedState) -> bool {
    state.clock().now_ms() < millis(NEW_CLUSTER_AGE_MAX)
}

/// Fails if an answer says that a node or a service does not exist. For a datacenter whose catalog is incomplete.
pub(crate) fn require_found(
    dc: &Datacenter,
    lookup: &CatalogLookup,
    answer: &Answer,
) -> Result<(), RpcError> {
    let finds_something = match lookup.subject {
        LookupSubject::Nodes
        | LookupSubject::Node(_)
        | LookupSubject::Services
        | LookupSubject::ServiceSummaries
        | LookupSubject::Service(_)
        | LookupSubject::ServiceChecks(_)
        | LookupSubject::Health { .. }
        | LookupSubject::State(None) => true,
        // Agents compare these with their own services and checks, in order to register them.
        LookupSubject::NodeServices(_) | LookupSubject::NodeChecks(_) => false,
        // Reverse lookups continue at the recursors.
        LookupSubject::Address(_) => false,
        LookupSubject::State(Some(_))
        | LookupSubject::Query(_)
        | LookupSubject::GatewayServices(_) => false,
    };
    if finds_something && answer.is_empty() {
        let reason = format!("{dc} was rebuilt, and its agents may not have registered again yet");
        return Err(RpcError::NoServer { dc: dc.clone(), reason });
    }
    Ok(())
}
