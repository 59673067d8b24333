//! Tasks of a datacenter's leader, and the bootstrap that creates the first one.
//!
//! [`LeaderTasks::run`] checks the LAN pool and Raft once per second and on every change. Pure functions
//! decide what to do: [`bootstrap`] until there is a Raft log; [`autopilot`], [`wan_pool`], [`reconcile`] and
//! the removal of old tombstones on the leader. Failures are logged, and the next check plans again.

use std::{
    borrow::Cow,
    collections::{BTreeMap, BTreeSet},
    future::Future,
    sync::Arc,
    time::Duration,
};

use futures::{StreamExt, TryStreamExt, future::try_join_all, stream};
use host::metrics::count_overflow;
use lan_agent::pool::{JoinError, LanPool};
use raft::{Raft, RaftError};
use state::{
    ApplyResult, LogCommand, WriteOp,
    requests::REQUESTS_MAX,
    tombstone_reaper::{GRANULARITY, TombstoneReaper},
};
use tokio::time::{Instant, timeout};
use topology::{Datacenter, MemberStatus, NodeName, PoolMember};
use tracing::{debug, info, warn};
use transport::{LinkEndpoint, LinkRequest, LinkTarget};
use uuid::Uuid;
use wan_federation::Federation;

use super::{
    autopilot::{
        self, LanServer, MembershipChange, RaftMembership,
        health::{AutopilotHandle, ClusterHealth, ServerHealth},
        sites,
    },
    bootstrap::{
        self, BootstrapStep,
        agreement::{BOOTSTRAP, BootstrapAgreement, VoterProposal},
    },
    reconcile,
    wan_pool::{self, WanPoolRemoval},
};
use crate::context::stretched::site_violation;

/// Interval of checks without a change.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// Timeout for a membership change. A quorum normally answers within one or two heartbeats.
const CHANGE_TIMEOUT: Duration = Duration::from_secs(10);

/// Timeout for a server's answer to a proposal. It searches for an existing cluster first.
const PROPOSAL_TIMEOUT: Duration = Duration::from_secs(3);

/// How long a new server waits for a cluster before it logs why there is none.
const QUIET_BOOTSTRAP: Duration = Duration::from_secs(10);

/// A transfer of the leadership that fails costs an election, so it is not repeated earlier.
const TRANSFER_PAUSE: Duration = Duration::from_secs(30);

/// Maximum number of concurrent catalog changes. Raft writes them to disk together.
const CATALOG_CHANGES_MAX: usize = 64;

#[derive(Clone)]
pub struct LeaderConfig {
    pub dc: Datacenter,
    pub me: NodeName,
    /// `bootstrap_expect`; `None` joins an existing cluster.
    pub expect: Option<usize>,
    pub autopilot: AutopilotHandle,
    /// Cluster ID to assign if the cluster has none.
    pub cluster: Uuid,
}

/// Maintains the servers and the catalog of a datacenter.
pub struct LeaderTasks {
    config: LeaderConfig,
    raft: Raft,
    pool: LanPool,
    /// `None` without a WAN.
    federation: Option<Federation>,
    link: LinkEndpoint,
    agreement: BootstrapAgreement,
    /// Why there was no bootstrap at the last check.
    delay: String,
    /// How the voters violated the rule for sites at the last check as the leader.
    violation: Option<String>,
    /// The servers that could not vote for lack of a site, at the last check as the leader.
    lacking_site: BTreeSet<NodeName>,
    /// When a transfer to a better leader has last failed.
    failed_transfer: Option<Instant>,
    /// The servers in the LAN pool at the last check, and those that were removed from it.
    servers: BTreeMap<u64, LanServer>,
    /// Status of each member, and since when it has had it.
    statuses: BTreeMap<NodeName, (MemberStatus, Instant)>,
    /// The members that `statuses` is about.
    recorded: Arc<Vec<PoolMember>>,
    /// `None` if this server is not the leader.
    leader_since: Option<Instant>,
    reaper: TombstoneReaper,
    last_reap: Instant,
    /// When the catalog was last reconciled with the LAN pool, and its lineage; `None` if it is due
    /// now.
    last_reconcile: Option<(Instant, u64)>,
    /// The result of [`origin_of_nodes`], and when it has last changed.
    restored: ((u64, u64), Option<Instant>),
    /// When this server started, or when the LAN pool has last rejected it.
    in_pool_since: Instant,
    start: Instant,
}

impl LeaderTasks {
    pub fn new(
        config: LeaderConfig,
        raft: &Raft,
        (pool, federation): (&LanPool, Option<&Federation>),
        link: &LinkEndpoint,
        agreement: &BootstrapAgreement,
    ) -> Self {
        let start = Instant::now();
        Self {
            config,
            raft: raft.clone(),
            pool: pool.clone(),
            federation: federation.cloned(),
            link: link.clone(),
            agreement: agreement.clone(),
            delay: String::new(),
            violation: None,
            lacking_site: BTreeSet::new(),
            failed_transfer: None,
            servers: BTreeMap::new(),
            statuses: BTreeMap::new(),
            recorded: Arc::default(),
            leader_since: None,
            reaper: TombstoneReaper::default(),
            last_reap: start,
            last_reconcile: None,
            restored: (origin_of_nodes(&raft.view().load()), None),
            in_pool_since: start,
            start,
        }
    }

    /// Runs until it is dropped.
    pub async fn run(mut self) {
        let mut members = self.pool.changes();
        let mut leadership = self.raft.leadership();
        let mut tick = api::poll::interval(CHECK_INTERVAL);
        loop {
            tokio::select! {
                biased;
                Ok(()) = members.changed() => self.last_reconcile = None,
                Ok(()) = leadership.changed() => {}
                _ = tick.tick() => {}
            }
            self.check().await;
        }
    }

    async fn check(&mut self) {
        let members = self.pool.members();
        // A rejected node forgets all members, for example after a change of its address. They have not left.
        if matches!(self.pool.join_error().as_deref(), Some(JoinError::Rejected(_))) {
            self.servers.clear();
            self.in_pool_since = Instant::now();
        }
        self.record_statuses(&members);
        let origin = origin_of_nodes(&self.raft.view().load());
        if origin != self.restored.0 {
            self.restored = (origin, Some(Instant::now()));
        }
        let since = |member: &PoolMember| match self.statuses.get(&member.profile.name) {
            Some((_, when)) => when.elapsed(),
            None => Duration::ZERO,
        };
        let mut pool = autopilot::lan_servers(members.iter(), since);
        let peers = self.raft.servers();
        let wan = self.wan_members();
        let before = std::mem::take(&mut self.servers);
        autopilot::add_forgotten(&mut pool, before, |id| {
            let in_wan = |member: &PoolMember| member.profile.id.raft_id() == id;
            peers.iter().any(|peer| peer.id == id) || wan.iter().any(in_wan)
        });
        self.servers.clone_from(&pool);
        pool.retain(|id, _| !self.raft.was_removed(*id));
        if self.raft.is_leader() {
            let elected = *self.leader_since.get_or_insert_with(Instant::now);
            let since = elected.max(self.in_pool_since).elapsed();
            let health = self.observe_health(peers.clone(), &members);
            self.maintain_cluster(since, &health, &pool).await;
            self.clear_wan_pool(&peers, &members, &wan).await;
            self.reconcile(&members, &peers).await;
            return;
        }
        self.last_reconcile = None;
        if self.leader_since.take().is_some() {
            self.reaper = TombstoneReaper::default();
            self.config.autopilot.publish(None);
        }
        if let Some(expect) = self.config.expect {
            self.bootstrap(expect, &pool).await;
        }
    }

    /// Records when the status of each member changed.
    fn record_statuses(&mut self, members: &Arc<Vec<PoolMember>>) {
        if Arc::ptr_eq(&std::mem::replace(&mut self.recorded, members.clone()), members) {
            return;
        }
        let now = Instant::now();
        let before = std::mem::take(&mut self.statuses);
        let since = |member: &PoolMember| match before.get(&member.profile.name) {
            Some((status, since)) if *status == member.status => *since,
            _ => now,
        };
        let statuses = members.iter().map(|it| (it.profile.name.clone(), (it.status, since(it))));
        self.statuses = statuses.collect();
    }

    /// Returns the servers of this datacenter in the WAN pool.
    fn wan_members(&self) -> Vec<PoolMember> {
        let members = self.federation.as_ref().map(Federation::members).unwrap_or_default();
        members.iter().filter(|member| member.profile.dc == self.config.dc).cloned().collect()
    }

    /// Removes former servers of this datacenter from the WAN pool.
    async fn clear_wan_pool(
        &self,
        peers: &[raft::RaftServer],
        lan: &[PoolMember],
        wan: &[PoolMember],
    ) {
        let Some(federation) = &self.federation else { return };
        let peers = peers.iter().map(|peer| peer.name.clone()).collect();
        let forgotten = |id| !lan.iter().any(|member| member.profile.id.raft_id() == id);
        for (name, removal) in wan_pool::plan(wan, &peers, &self.servers, forgotten) {
            info!(server = %name, ?removal, "removing a former server of this datacenter from the WAN pool");
            let name = name.wan_name(&self.config.dc);
            if let Err(error) =
                federation.force_leave(&name, removal == WanPoolRemoval::Prune).await
            {
                warn!(%name, %error, "could not remove a former server from the WAN pool, retrying");
            }
        }
    }

    /// Evaluates and publishes the health of the servers.
    fn observe_health(
        &self,
        servers: Vec<raft::RaftServer>,
        members: &[PoolMember],
    ) -> Arc<ClusterHealth> {
        let autopilot = &self.config.autopilot;
        let state = self.raft.view().load();
        let heartbeat = self.raft.timing().heartbeat;
        let settings = autopilot.settings(&state);
        let previous = autopilot.health();
        let previous = previous.as_deref();
        let now = Instant::now();
        let health = ClusterHealth::observe(previous, settings, heartbeat, servers, members, now);
        log_stalls(previous, &health);
        let health = Arc::new(health);
        autopilot.publish(Some(health.clone()));
        health
    }

    async fn maintain_cluster(
        &mut self,
        since: Duration,
        health: &ClusterHealth,
        pool: &BTreeMap<u64, LanServer>,
    ) {
        if self.raft.has_unlogged_membership() {
            let _retry_later =
                attempt("logging the recovered membership", self.raft.log_membership()).await;
        }
        self.change_voters(since, &RaftMembership::new(health), pool).await;
        if self.raft.view().load().cluster().is_none() {
            let cluster = self.config.cluster;
            info!(%cluster, "assigning the cluster ID");
            let command = LogCommand::new(None, &WriteOp::SetClusterId { cluster });
            let assign = async { self.raft.write(command).await.map(|_applied| ()) };
            let _retry_later = attempt("assigning the cluster ID", assign).await;
        }
        if self.last_reap.elapsed() >= GRANULARITY {
            self.last_reap = Instant::now();
            if self.raft.view().load().requests().len() >= REQUESTS_MAX {
                count_overflow("request_ids");
            }
            let index = self.raft.view().load().kv().index();
            if let Some(upto) = self.reaper.tick(self.start.elapsed(), index) {
                let command = LogCommand::new(None, &WriteOp::ReapTombstones { upto });
                let reap = async { self.raft.write(command).await.map(|_applied| ()) };
                if attempt("reaping tombstones", reap).await.is_ok() {
                    self.reaper.mark_reaped();
                }
            }
        }
    }

    /// Makes the next change of the membership. If none is needed, hands over to a better leader.
    async fn change_voters(
        &mut self,
        since: Duration,
        peers: &RaftMembership,
        pool: &BTreeMap<u64, LanServer>,
    ) {
        let leader = autopilot::CurrentLeader { id: self.raft.id(), since };
        let (change, drained) = {
            let state = self.raft.view().load();
            let change = match &self.raft.voter_sets()[..] {
                // A former leader has failed in the middle of a joint change.
                [_, voters] => Some(MembershipChange::SetVoters(voters.clone())),
                _ => autopilot::plan(self.config.autopilot.settings(&state), leader, peers, pool),
            };
            let drained = state.drains().all().filter(|drain| drain.empties_site());
            (change, drained.map(|drain| drain.datacenter.clone()).collect())
        };
        if let Some(change) = change {
            info!(?change, "changing the Raft membership");
            let _retry_later = attempt("membership", self.change(change)).await;
            return;
        }
        self.report_sites();
        if self.failed_transfer.is_none_or(|when| when.elapsed() >= TRANSFER_PAUSE)
            && let Some(better) = sites::better_leader(leader.id, peers, &drained)
        {
            let transfer = self.raft.transfer_leadership(Some(better));
            let result = attempt("transfer to a better leader", transfer).await;
            self.failed_transfer = result.is_err().then(Instant::now);
        }
    }

    /// Logs each problem with the sites of the servers once.
    fn report_sites(&mut self) {
        let violation = site_violation(&self.raft);
        match &violation {
            _ if violation == self.violation => {}
            Some(reason) => warn!(reason, "the datacenter does not survive the loss of every site"),
            None => info!("every site has fewer than half of the voters again"),
        }
        self.violation = violation;
        let servers = self.raft.servers();
        let lacking = sites::lacking_site(&servers, &self.pool.members());
        let lacking: BTreeSet<NodeName> = lacking.iter().map(|it| it.name.clone()).collect();
        for server in lacking.difference(&self.lacking_site) {
            warn!(%server, "server cannot become a voter, because it has no site: set site and restart it");
        }
        self.lacking_site = lacking;
    }

    /// Updates the catalog from the LAN pool, after changes and at regular intervals.
    async fn reconcile(&mut self, members: &[PoolMember], peers: &[raft::RaftServer]) {
        let state = self.raft.view().load();
        // A restored snapshot contains earlier states of the nodes.
        let is_recent = |(when, lineage): (Instant, u64)| {
            when.elapsed() < reconcile::RECONCILE_INTERVAL && lineage == state.lineage()
        };
        if self.last_reconcile.is_some_and(is_recent) {
            return;
        }
        let since_restore = self.restored.1.map(|at| at.elapsed());
        let settled = reconcile::settled(self.in_pool_since.elapsed(), since_restore);
        let is_refuted = |member: &PoolMember| {
            let since = self.statuses.get(&member.profile.name).map(|(_, when)| when.elapsed());
            reconcile::is_refuted(member, since.unwrap_or_default(), peers)
        };
        let mut members = Cow::Borrowed(members);
        while let Some(at) = members.iter().position(is_refuted) {
            members.to_mut()[at].status = MemberStatus::Alive;
        }
        let changes = reconcile::plan(&members, state.catalog(), &self.config.me, settled);
        let done = changes.is_empty() && matches!(members, Cow::Borrowed(_));
        if !changes.is_empty() {
            info!(changes = changes.len(), "reconciling the catalog with the LAN pool");
        }
        let raft = &self.raft;
        let write = |op: WriteOp| async move { raft.write(LogCommand::new(None, &op)).await };
        let written = stream::iter(changes)
            .map(write)
            .buffer_unordered(CATALOG_CHANGES_MAX)
            .try_for_each(|applied| async move {
                if let ApplyResult::Refused(refusal) = applied {
                    warn!(reason = %refusal.sentence, "the catalog rejected a node of the LAN pool");
                }
                Ok(())
            });
        // A change may require further ones. Reconciliation is complete when none are left.
        if attempt("reconciling the catalog", written).await.is_ok() && done {
            self.last_reconcile = Some((Instant::now(), state.lineage()));
        }
    }

    async fn change(&self, change: MembershipChange) -> Result<(), RaftError> {
        match change {
            MembershipChange::AddLearner { id, peer } => self.raft.add_learner(id, peer).await,
            MembershipChange::Promote(id) => self.raft.promote(BTreeSet::from([id])).await,
            MembershipChange::Demote(id) => self.raft.demote(BTreeSet::from([id])).await,
            MembershipChange::SetVoters(ids) => self.raft.set_voters(ids).await,
            MembershipChange::TransferLeadership(id) => {
                self.raft.transfer_leadership(Some(id)).await
            }
            MembershipChange::Remove(id) => self.raft.remove(BTreeSet::from([id])).await,
        }
    }

    /// Performs the next step of the bootstrap, if there is no Raft log yet.
    async fn bootstrap(&mut self, expect: usize, pool: &BTreeMap<u64, LanServer>) {
        match self.raft.is_bootstrapped().await {
            Ok(false) => {}
            Ok(true) | Err(_) => {
                self.config.expect = None;
                return;
            }
        }
        let step = bootstrap::plan(self.raft.id(), expect, pool);
        let me = self.config.me.clone();
        let BootstrapStep::Initiate { servers, voters } = step else {
            let known = self.agreement.search().check_known(expect);
            let delay = known.and_then(|()| match step {
                BootstrapStep::Wait { missing } => Err(format!(
                    "{missing} of {expect} servers (bootstrap_expect) are missing in the LAN pool"
                )),
                BootstrapStep::WaitForSites { reason } => Err(reason),
                BootstrapStep::Follow { .. } | BootstrapStep::Initiate { .. } => Ok(()),
            });
            if let Err(reason) = delay {
                self.report_delay(&me, reason);
            }
            return;
        };
        // If this server rejects the proposal, the others stay free for the next one.
        if let Err(reason) = self.agreement.accept(&self.raft, Some(expect), &servers).await {
            return self.report_delay(&me, reason);
        }
        let others = pool.values().filter(|it| servers.contains(&it.id) && it.id != self.raft.id());
        let proposals = others.map(|server| self.propose_voters(server, &servers));
        if let Err((server, reason)) = try_join_all(proposals).await {
            return self.report_delay(&server, reason);
        }
        let initial = pool.values().filter(|server| voters.contains(&server.id));
        let servers = initial.map(|server| (server.id, server.node.clone())).collect();
        info!(servers = voters.len(), "bootstrapping a new Raft cluster");
        let _retry_later = attempt("bootstrap", self.raft.bootstrap(servers)).await;
    }

    /// Logs each reason once. Usually a new server belongs to a cluster within seconds.
    fn report_delay(&mut self, server: &NodeName, reason: String) {
        if self.start.elapsed() >= QUIET_BOOTSTRAP && self.delay != reason {
            warn!(%server, %reason, "no new cluster is created");
            self.delay = reason;
        }
    }

    /// Proposes the initial voters to another server. An error contains its name and the reason.
    async fn propose_voters(
        &self,
        server: &LanServer,
        voters: &BTreeSet<u64>,
    ) -> Result<(), (NodeName, String)> {
        let failed = |reason: String| (server.node.name.clone(), reason);
        let body = VoterProposal { voters: voters.clone() }.encode().map_err(failed)?;
        let deadline = Instant::now() + PROPOSAL_TIMEOUT;
        let request = LinkRequest { kind: BOOTSTRAP, deadline, body };
        let target = LinkTarget::server(&self.config.dc, &server.node.name, server.node.addr);
        let answered = self.link.call(&target, request).await;
        answered.map(|_agreed| ()).map_err(|error| failed(error.to_string()))
    }
}

/// The failure was logged. The next check tries again.
pub(super) struct RetryLater;

/// Runs an operation with a timeout and logs its failure, unless another leader continues.
pub(super) async fn attempt(
    what: &'static str,
    operation: impl Future<Output = Result<(), RaftError>>,
) -> Result<(), RetryLater> {
    match timeout(CHANGE_TIMEOUT, operation).await {
        Ok(Ok(())) => return Ok(()),
        Ok(Err(error @ (RaftError::NotLeader { .. } | RaftError::Shutdown))) => {
            debug!(what, %error, "leader task ended");
        }
        Ok(Err(error)) => warn!(what, %error, "leader task failed, retrying"),
        Err(_) => warn!(what, "leader task timed out, retrying"),
    }
    Err(RetryLater)
}

/// Changes whenever a restore or an import may have brought nodes whose agents have yet to join.
fn origin_of_nodes(state: &state::view::CurrentState) -> (u64, u64) {
    (state.lineage(), state.import().map_or(0, |import| import.active_ms()))
}

/// Logs the servers that have begun or ceased to make no progress.
fn log_stalls(previous: Option<&ClusterHealth>, health: &ClusterHealth) {
    let was_stalled = |id| previous.is_some_and(|it| it.stalled().any(|server| server.id == id));
    for server in health.stalled().filter(|server| !was_stalled(server.id)) {
        warn!(
            server = %server.name,
            missing_entries = server.progress.map(|progress| progress.lag),
            "a server makes no progress although it is alive: check its disk, and the path to it with `causeway federation diagnose`"
        );
    }
    for ServerHealth { server, healthy, .. } in &health.servers {
        let is_stalled = health.stalled().any(|stalled| stalled.id == server.id);
        if was_stalled(server.id) && !is_stalled && *healthy {
            info!(server = %server.name, "a server makes progress again");
        }
    }
}
