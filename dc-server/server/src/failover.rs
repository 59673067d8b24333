//! Service failover: other datacenters answer lookups and prepared queries when the local one has too
//! few healthy instances, or is drained.
//!
//! ```text
//!                       ┌─▶ answers ─▶ callers
//! facts ─▶ decision ────┼─▶ reports ─▶ operators
//!   ▲                   └─▶ returns, signals, drain ─┐
//!   └───────────────────── Raft ◀────────────────────┘
//! ```
//!
//! A *target* is the instances of a service in one datacenter. Its *ceiling* is the part of the lookups that it
//! accepts, and its *share* is the part that it gets.
//!
//! Each module only uses the modules above it in this table. They share their state in [`Failover`].
//!
//! | module | change it for |
//! | --- | --- |
//! | [`facts`] | what a decision reads: counts and normal sizes of instances, outages, tags and subsets |
//! | [`decision`] | who answers: the targets of a policy, their ceilings and shares, `max_failing` |
//! | [`signals`] | path checks and errors that proxies report, and the moves that they cause |
//! | [`callers`] | who still connects to the instances of a drained datacenter |
//! | [`usage`] | what callers look up, and what they use in other datacenters |
//! | [`returns`] | when lookups move back: hold-down time, steps, relapses, `failover return` |
//! | [`answers`] | what a caller gets: instances and weights, indexes, blocking queries, the cache |
//! | [`reports`] | what operators see: log, timeline, metrics, `failover explain`, the status, readiness |
//! | [`drain`] | planned moves: drains, practices and their schedule |
//! | [`task`] | the loop that updates the facts and, on the leader, stores the records of services |
//! | [`handlers`] | how the types that handle requests are connected |
//!
//! All inputs are local: the state, the mirrors (this server's copies of the catalogs of other
//! datacenters), and the health of these datacenters. A lookup with a policy only costs an
//! additional comparison of versions, and sends no request. Lookups that name a remote datacenter
//! never fail over. A prepared query applies its own failover settings in any datacenter.
//!
//! # A failover and its return
//!
//! 1. The instances of `web` in dc1 fail. On every server, `answers/cache.rs` notices the new version of the catalog
//!    and decides again. `decision/ceiling.rs` gives dc1 a ceiling of 0, and `decision/shares.rs` gives the lookups to dc2.
//! 2. On the leader, `task.rs` asks `returns/service_records.rs` for the records of `web`. `returns/progress.rs` lowers
//!    the stored ceiling of dc1 to 0, and `returns/changes.rs` writes it through Raft.
//! 3. The instances recover. The lookups stay in dc2, because `decision/candidate.rs` reads the stored ceiling, which is
//!    now the lowest limit; dc1 only answers as far as dc2 would be overloaded.
//!    `reports/forecast/pending_return.rs` tells operators what the return waits for.
//! 4. If the return is manual, it waits until `returns/requests.rs` has stored the permission of an operator.
//! 5. After the hold-down time, `returns/progress.rs` raises the stored ceiling in steps of 10 %. Each step is a write, which
//!    wakes the blocking queries (`answers/monitor.rs`), and which `reports/moves.rs` announces.
//! 6. At 100 %, the leader removes the ceiling. If dc1 fails during the steps or soon after them, its next hold-down time
//!    is twice as long.
//!
//! After a short outage of a datacenter, `returns/pause.rs` skips steps 3 to 5. A drain returns by its own steps, in
//! `drain/progress.rs`.

pub mod answers;
pub mod callers;
pub mod decision;
pub mod drain;
pub mod facts;
#[cfg(test)]
mod fixture;
pub mod handlers;
pub mod reports;
pub mod returns;
pub mod signals;
pub mod task;
pub mod usage;

use std::sync::{Arc, atomic::AtomicU64};

use api::failover_policy::{CallingAgent, DatacenterPreference, FailoverPolicy};
use arc_swap::{ArcSwap, ArcSwapOption};
use parking_lot::Mutex;
use state::view::StateView;
use tokio::{sync::watch, time::Instant};
use topology::Datacenter;
use wan_federation::{Federation, health::HealthVerdict};

use self::{
    answers::cache::Decisions,
    facts::{
        outages::MirrorState,
        states::RequestStates,
        subject::FailoverSubject,
        view::{DatacenterView, FederationView, Observations},
    },
    reports::share_log::ShareLog,
    returns::{service_records::MIRRORS_WAIT, survey::Survey},
    signals::Signals,
    usage::{Usage, asked::AskedTable},
};
use crate::{
    context::access::engine::RequestAccess,
    federation::mirror::Mirrors,
    query::{QueryEngine, VisibleChanges},
};

/// Decides which datacenter answers the lookups of a server.
pub struct Failover {
    local: LocalState,
    /// Policy for services without failover settings of their own; `None` disables failover for
    /// them.
    default: Option<Arc<FailoverPolicy>>,
    /// Encodes local instances for the callers of other datacenters.
    exported: QueryEngine,
    /// Whether instances in other datacenters are shown with their WAN addresses.
    translate_wan: bool,
    mirrors: Mirrors,
    federation: Option<Federation>,
    /// Counts the changes of the datacenters' health; `None` without a federation.
    health_changes: Option<watch::Receiver<u64>>,
    /// Counts the changes of the datacenters' order by distance; `None` without a federation.
    order_changes: Option<watch::Receiver<u64>>,
    decisions: Decisions,
    usage: Usage,
    asked: AskedTable,
    signals: Signals,
    share_log: Mutex<ShareLog>,
    /// Remembers when each answer last changed for tokens with restricted access, so that their indexes do
    /// not reveal changes of hidden instances.
    changes: VisibleChanges,
    observations: ArcSwap<Observations>,
    /// Increases when `observations` change in a way that no catalog version shows, such as a mirror that
    /// has become too old. That invalidates cached decisions and wakes blocking queries.
    observations_version: watch::Sender<u64>,
    /// `None` unless this server is the leader.
    survey: ArcSwapOption<Survey>,
    /// When this server started. Points in time of the type `Duration` in this module count from here.
    start: Instant,
    /// The next random seed, for the jitter of blocking queries, and for prepared queries to draw a
    /// datacenter and shuffle instances. Each use adds 1.
    jitter: AtomicU64,
}

/// The state of the local datacenter.
#[derive(Debug, Clone)]
pub struct LocalState {
    pub view: StateView,
    pub queries: Arc<QueryEngine>,
}

/// Who has sent a lookup.
#[derive(Clone, Copy)]
pub struct LookupCaller<'a> {
    /// The caller's datacenter if its agent uses this server as a fallback server; `None` for local callers.
    pub remote: Option<&'a Datacenter>,
    pub agent: CallingAgent,
    pub access: &'a RequestAccess,
}

impl Failover {
    /// `default` applies to services without failover settings. `seed` determines the jitter of
    /// blocking queries and the random choices of prepared queries.
    pub fn new(
        local: LocalState,
        default: Option<FailoverPolicy>,
        translate_wan: bool,
        mirrors: Mirrors,
        federation: Option<Federation>,
        seed: u64,
    ) -> Arc<Self> {
        Arc::new(Self {
            exported: QueryEngine::for_mirror(local.queries.home().clone()),
            local,
            default: default.map(Arc::new),
            translate_wan,
            mirrors,
            health_changes: federation.as_ref().map(Federation::health_changes),
            order_changes: federation.as_ref().map(Federation::order_changes),
            federation,
            decisions: Decisions::default(),
            usage: Usage::default(),
            asked: AskedTable::new(),
            signals: Signals::default(),
            share_log: Mutex::default(),
            changes: VisibleChanges::default(),
            observations: ArcSwap::default(),
            observations_version: watch::Sender::new(0),
            survey: ArcSwapOption::empty(),
            start: Instant::now(),
            jitter: AtomicU64::new(seed),
        })
    }

    pub fn local(&self) -> &LocalState {
        &self.local
    }

    pub fn usage(&self) -> &Usage {
        &self.usage
    }

    fn home(&self) -> &Datacenter {
        self.local.queries.home()
    }

    /// Returns a snapshot of all inputs of decisions, for callers in this datacenter.
    pub fn view(&self) -> FederationView {
        self.view_with(&mut self.states())
    }

    fn states(&self) -> RequestStates<'_> {
        RequestStates::new(self.local.view.load(), &self.mirrors)
    }

    fn view_with(&self, states: &mut RequestStates<'_>) -> FederationView {
        let state = states.local.clone();
        let others = self.federation.iter().flat_map(Federation::datacenters).skip(1);
        let others = others.map(|(name, HealthVerdict { health, .. })| {
            // This state is a fallback: the observations override it, unless the mirror was created after the last observation.
            let age = self.mirrors.get(&name).and_then(|mirror| mirror.age()).unwrap_or_default();
            let mirror = MirrorState::of(age, health, self.mirrors.limits());
            DatacenterView { state: states.mirror(&name), name, health, mirror }
        });
        FederationView::new(self.home().clone(), state, self.default.clone(), others)
            .with_observations(self.observations.load_full())
    }

    /// Returns whether the default policy tries the nearest datacenters. Resolvers always name their targets.
    fn services_follow_distance(&self) -> bool {
        self.default
            .as_ref()
            .is_some_and(|policy| matches!(policy.to, DatacenterPreference::Nearest(_)))
    }

    /// Returns the counters of the changes in the federation that can affect the decision for a
    /// subject: that of the datacenters' health, and that of their order by distance if the subject
    /// is a prepared query or the default policy tries the nearest datacenters.
    fn federation_versions(
        &self,
        subject: &FailoverSubject,
    ) -> impl Iterator<Item = &watch::Receiver<u64>> {
        let follows_distance = subject.as_service().is_none() || self.services_follow_distance();
        self.health_changes.iter().chain(self.order_changes.as_ref().filter(|_| follows_distance))
    }

    /// Returns whether the server has run long enough that it should know all datacenters. This
    /// only checks the time since its start.
    pub fn knows_federation(&self) -> bool {
        self.start.elapsed() > MIRRORS_WAIT
    }

    /// Returns the datacenters that an operator has removed from the federation.
    fn removed_datacenters(&self) -> Vec<Datacenter> {
        let removals = self.federation.as_ref().map(Federation::removals).unwrap_or_default();
        removals
            .iter()
            .filter(|removal| !removal.is_lifted)
            .map(|removal| removal.dc.clone())
            .collect()
    }
}
