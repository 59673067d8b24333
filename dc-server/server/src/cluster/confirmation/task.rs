//! Writes the marks of unconfirmed nodes and the sync failures of agents, and renews leases. Runs on all servers, and acts on the leader.
//!
//! A renewal only changes the memory of the leader. A new leader leaves the marks of leased nodes as they are, until their
//! sources have had the time to renew.

use std::{
    collections::{BTreeMap, BTreeSet},
    future::Future,
    sync::Arc,
    time::Duration,
};

use api::{
    catalog::{LEASE_TIME, SyncFailure, Text, Unconfirmed},
    rpc::{Answer, RpcError},
};
use lan_agent::pool::LanPool;
use parking_lot::Mutex;
use raft::{Raft, RaftRole, ReadConsistency};
use state::{LogCommand, WriteOp, catalog::CatalogPart};
use tokio::time::{Instant, timeout};
use topology::PoolMember;
use tracing::{info, warn};

use super::{
    Election, GRACE_TIME, SourceFacts, changed_sync_failures, grace_time, plan, returned_agents,
};
use crate::{
    cluster::task::{RetryLater, attempt},
    context::retry::RetryReason,
};

const CHECK_INTERVAL: Duration = Duration::from_millis(500);

/// How often a new leader looks whether it has applied the log of its predecessors.
const ELECTION_INTERVAL: Duration = Duration::from_millis(20);

/// Maximum number of nodes in one Raft command.
const MARKS_MAX: usize = 2048;

/// Renews leases. Clones share them.
#[derive(Clone)]
pub struct NodeConfirmation(Arc<Shared>);

struct Shared {
    raft: Raft,
    pool: LanPool,
    /// When each lease was last renewed. It only has leases that nodes name, and drops them when they expire.
    renewals: Mutex<BTreeMap<Text, Instant>>,
    feed: Mutex<FeedGate>,
}

/// Whether the mirrors in other datacenters may copy the catalog of this server.
enum FeedGate {
    NotAsked,
    Closed { since: Instant },
    Open,
}

/// What a server knows during one term as the leader.
struct Term {
    /// The Raft term, and the lineage of the state: a restore invalidates the renewals.
    id: (u64, u64),
    since: Instant,
    grace_time: Duration,
    /// `None` once the first marks are written.
    election: Option<Election>,
    /// Since when each of the [`returned_agents`] has been alive.
    returned: BTreeMap<Text, Instant>,
    /// The inputs of the last plan that changed nothing: the index of the nodes, the pool and the other facts.
    settled: Option<(u64, Arc<Vec<PoolMember>>, SourceFacts)>,
}

/// Returns the handle for requests, and the task that writes the marks.
pub fn start(
    raft: Raft,
    pool: LanPool,
) -> (NodeConfirmation, impl Future<Output = ()> + Send + 'static) {
    let feed = Mutex::new(FeedGate::NotAsked);
    let shared = Arc::new(Shared { raft, pool, renewals: Mutex::default(), feed });
    (NodeConfirmation(shared.clone()), shared.run())
}

impl NodeConfirmation {
    /// Renews a lease, as the leader. Answers `false` if no node names it.
    pub(crate) async fn renew_lease(&self, name: &Text) -> Result<Answer, RetryReason> {
        let Shared { raft, renewals, .. } = &*self.0;
        raft.confirm_leadership(ReadConsistency::Lease).await?;
        let state = raft.view().load();
        let is_named = state.catalog().hosts().any(|host| host.node().value.lease() == Some(name));
        if is_named {
            renewals.lock().insert(name.clone(), Instant::now());
        }
        Ok(Answer::plain(if is_named { "true" } else { "false" }))
    }

    /// Fails after a cold start until the leader has marked the missing agents. A mirror would take their instances for
    /// confirmed ones.
    pub(crate) fn check_feed(&self) -> Result<(), RpcError> {
        let Shared { raft, pool, feed, .. } = &*self.0;
        let mut gate = feed.lock();
        let since = match *gate {
            FeedGate::Open => return Ok(()),
            FeedGate::NotAsked => Instant::now(),
            FeedGate::Closed { since } => since,
        };

        let facts = SourceFacts {
            election: Some(Election::Succession),
            is_grace_over: false,
            overdue_agents: BTreeSet::new(),
            current_leases: BTreeSet::new(),
            knows_leases: false,
        };
        let members = pool.members();
        let lacks_marks =
            plan(&raft.view().load(), &members, &facts).iter().any(|(_, mark)| mark.is_some());
        if lacks_marks && since.elapsed() < GRACE_TIME {
            *gate = FeedGate::Closed { since };
            return Err(RpcError::NoLeader);
        }
        *gate = FeedGate::Open;
        Ok(())
    }
}

impl Shared {
    async fn run(self: Arc<Self>) {
        let mut leadership = self.raft.leadership();
        let mut election = Election::ColdStart;
        let mut term: Option<Term> = None;
        loop {
            let status = *leadership.borrow_and_update();
            let mut delay = api::poll::delay(CHECK_INTERVAL);
            if status.role != RaftRole::Leader {
                term = None;
                if self.raft.leader().is_some_and(|leader| leader.id != self.raft.id()) {
                    election = Election::Succession;
                }
            } else if self.raft.applied_own_term().is_none() {
                delay = ELECTION_INTERVAL;
            } else {
                let id = (status.term, self.raft.view().load().lineage());
                let known = term.take().filter(|term| term.id == id);
                let term = term.insert(known.unwrap_or_else(|| self.begin_term(id, election)));
                if self.check(term).await.is_ok() {
                    term.election = None;
                    election = Election::Succession;
                }
            }
            if let Ok(Err(_stopped)) = timeout(delay, leadership.changed()).await {
                return;
            }
        }
    }

    fn begin_term(&self, id: (u64, u64), election: Election) -> Term {
        self.renewals.lock().clear();
        let grace_time = grace_time(&self.raft.view().load());
        Term {
            id,
            since: Instant::now(),
            grace_time,
            election: Some(election),
            returned: BTreeMap::new(),
            settled: None,
        }
    }

    async fn check(&self, term: &mut Term) -> Result<(), RetryLater> {
        let current_leases = {
            let mut renewals = self.renewals.lock();
            renewals.retain(|_, renewed| renewed.elapsed() < LEASE_TIME);
            renewals.keys().cloned().collect()
        };
        let overdue = term.returned.iter().filter(|(_, since)| since.elapsed() >= term.grace_time);
        let facts = SourceFacts {
            election: term.election,
            is_grace_over: term.since.elapsed() >= term.grace_time,
            overdue_agents: overdue.map(|(node, _)| node.clone()).collect(),
            current_leases,
            knows_leases: term.since.elapsed() >= LEASE_TIME,
        };
        let state = self.raft.view().load();
        let index = state.catalog().index_of(&CatalogPart::Nodes);
        let members = self.pool.members();
        let is_settled = term.settled.as_ref().is_some_and(|(nodes, pool, known)| {
            *nodes == index && Arc::ptr_eq(pool, &members) && *known == facts
        });
        if is_settled {
            return Ok(());
        }

        let with_time = |node: Text| {
            let since = term.returned.get(&node).copied().unwrap_or_else(Instant::now);
            (node, since)
        };
        term.returned = returned_agents(&state, &members).into_iter().map(with_time).collect();

        let marks = plan(&state, &members, &facts);
        let failures = changed_sync_failures(&state, &members);
        drop(state);
        term.settled = (marks.is_empty() && failures.is_empty()).then_some((index, members, facts));

        log_marks(&marks);
        log_sync_failures(&failures);
        let marks = marks.chunks(MARKS_MAX).map(|it| WriteOp::MarkNodes { marks: it.to_vec() });
        let failures =
            failures.chunks(MARKS_MAX).map(|it| WriteOp::SetSyncFailures { failures: it.to_vec() });
        for operation in Vec::from_iter(marks.chain(failures)) {
            let command = LogCommand::new(None, &operation);
            let write = async { self.raft.write(command).await.map(|_applied| ()) };
            attempt("marking unconfirmed nodes", write).await?;
        }
        Ok(())
    }
}

fn log_sync_failures(failures: &[(Text, Option<SyncFailure>)]) {
    for (node, failure) in failures {
        match failure {
            Some(failure) => {
                warn!(%node, cause = failure.cause(), "agent cannot write to the servers")
            }
            None => info!(%node, "agent can write to the servers again"),
        }
    }
}

fn log_marks(marks: &[(Text, Option<Unconfirmed>)]) {
    let mut groups: BTreeMap<Option<Unconfirmed>, (usize, &Text)> = BTreeMap::new();
    for (node, mark) in marks {
        groups.entry(*mark).or_insert((0, node)).0 += 1;
    }
    for (mark, (nodes, first)) in groups {
        match mark {
            None => info!(nodes, %first, "nodes are confirmed again"),
            Some(Unconfirmed::Restarted) => {
                info!(nodes, %first, "waiting for the sources of nodes")
            }
            Some(reason) => warn!(nodes, %first, %reason, "nodes are unconfirmed"),
        }
    }
}
