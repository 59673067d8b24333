//! Service failover: other datacenters answer lookups and prepared queries when the local one has too
//! few healthy instances, or is drained.
//!
//! ```text
//!                                        ┌─▶ cache ─▶ portions ─▶ answer, from the state and the mirrors
//! view ─▶ decision: ceilings, shares ────┼─▶ moves: timeline, metrics; share_log: the last hour
//!  ▲                                     └─▶ forecast, on a changed view ─▶ readiness, status of drains
//!  └── stored sizes (size) and ceilings (progress, pause), steps of drains, outages, failed paths and errors (signals)
//! ```
//!
//! All inputs are local: the state, the mirrors (this server's copies of the catalogs of other
//! datacenters), and the health of these datacenters. A lookup with a policy only costs an
//! additional comparison of versions, and sends no request. Lookups that name a remote datacenter
//! never fail over. A prepared query applies its own failover settings in any datacenter.
//!
//! The answer has its own index, which grows on each server whenever the decision or a version that
//! it depends on changes. It differs between servers, so a blocking query returns when the index is
//! different, not only when it is higher. Answers about the catalog have a hash instead: see `catalog`.

mod answer;
mod cache;
pub mod candidate;
mod catalog;
pub mod ceiling;
mod check_limit;
mod comparison;
pub mod counts;
pub mod decision;
pub mod drain;
pub(crate) mod explain;
#[cfg(test)]
mod fixture;
pub mod forecast;
pub(crate) mod hidden_names;
pub mod merge;
mod monitor;
mod moves;
pub mod outages;
mod pause;
pub mod plan;
mod portions;
pub mod progress;
pub mod readiness;
mod record;
pub mod requests;
mod scope;
mod service_records;
pub mod share_log;
mod shares;
pub mod signals;
mod size;
mod states;
mod step;
pub mod subject;
mod survey;
pub mod task;
pub mod usage;
pub mod view;

use std::{
    sync::{Arc, atomic::AtomicU64},
    time::Duration,
};

use answers::forecast::Reason;
use api::{
    catalog::{CatalogLookup, LookupSubject, TargetSelection},
    config_entry::ConfigEntries,
    failover_policy::{CallingAgent, DatacenterPreference, FailoverPolicy},
    rpc::{Answer, AnswerMeta, AnswerOutcome, Blocking, RpcError},
};
use arc_swap::{ArcSwap, ArcSwapOption};
use bytes::Bytes;
use parking_lot::Mutex;
use state::view::StateView;
use tokio::{sync::watch, time::Instant};
use topology::Datacenter;
use wan_federation::{Federation, health::HealthVerdict};

use self::{
    cache::DecisionKey,
    outages::MirrorState,
    share_log::ShareLog,
    signals::Signals,
    states::RequestStates,
    step::LookupRequest,
    subject::FailoverSubject,
    usage::Usage,
    view::{DatacenterView, FederationView, Observations},
};
use crate::{
    context::access::engine::RequestAccess,
    federation::mirror::{Mirror, Mirrors},
    query::{self, QueryEngine, VisibleChanges},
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
    decisions: cache::Decisions,
    usage: Usage,
    signals: Signals,
    share_log: Mutex<ShareLog>,
    /// Remembers when each answer last changed for tokens with restricted access, so that their indexes do
    /// not reveal changes of hidden instances.
    changes: VisibleChanges,
    observations: ArcSwap<Observations>,
    /// Increases when `observations` change in a way that no catalog version shows, such as a drain that
    /// another datacenter reports. That invalidates cached decisions and wakes blocking queries.
    observations_version: watch::Sender<u64>,
    /// `None` unless this server is the leader.
    survey: ArcSwapOption<survey::Survey>,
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
            decisions: cache::Decisions::default(),
            usage: Usage::default(),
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
            // The observations replace this, unless the mirror is too new for them.
            let age = self.mirrors.get(&name).and_then(|mirror| mirror.age()).unwrap_or_default();
            let mirror = MirrorState::of(age, health, self.mirrors.limits());
            DatacenterView { state: states.mirror(&name), name, health, mirror }
        });
        FederationView::new(self.home().clone(), state, self.default.clone(), others)
            .with_observations(self.observations.load_full())
    }

    /// Returns the view for the callers in `remote_caller`, or for local callers if it is `None`. Fails if
    /// this server has no mirror of the callers' datacenter.
    fn view_for(
        &self,
        states: &mut RequestStates<'_>,
        remote_caller: Option<&Datacenter>,
    ) -> Result<FederationView, RpcError> {
        let view = self.view_with(states);
        let Some(dc) = remote_caller else { return Ok(view) };
        view.for_callers_in(dc).ok_or_else(|| no_mirror(dc))
    }

    /// Returns whether the default policy tries the nearest datacenters. Resolvers always name their targets.
    fn services_follow_distance(&self) -> bool {
        self.default.as_ref().is_some_and(|it| matches!(it.to, DatacenterPreference::Nearest(_)))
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
        self.start.elapsed() > service_records::MIRRORS_WAIT
    }

    /// Returns the datacenters that an operator has removed from the federation.
    fn removed_datacenters(&self) -> Vec<Datacenter> {
        let removals = self.federation.as_ref().map(Federation::removals).unwrap_or_default();
        removals.iter().filter(|it| !it.is_lifted).map(|it| it.dc.clone()).collect()
    }

    /// Returns whether failover handles a lookup. It handles prepared queries, catalog reads with
    /// `catalog_failover`, and health lookups without `no_failover` that have a resolver, a default
    /// policy or a target selection (subset, preferred datacenter, standby or gateway).
    pub fn applies_to(&self, lookup: &CatalogLookup) -> bool {
        match &lookup.subject {
            LookupSubject::Health { service, .. } if !lookup.selection.no_failover => {
                lookup.selection.target != TargetSelection::default()
                    || self.default.is_some()
                    || self.local.view.load().config_entries().resolver(service).is_some()
            }
            LookupSubject::Query(_) => true,
            _ => lookup.selection.catalog_failover,
        }
    }

    /// Answers a health lookup, a prepared query or a catalog read with what the token may read, after
    /// waiting for a change if `blocking` has an index. May record the lookup in the usage table. Fails if a
    /// needed mirror is missing. `last_contact` returns the age of the callers' state after the wait.
    pub async fn answer(
        self: &Arc<Self>,
        lookup: &CatalogLookup,
        caller: LookupCaller<'_>,
        blocking: Option<Blocking>,
        last_contact: impl FnOnce() -> Duration,
    ) -> Result<Answer, RpcError> {
        if lookup.selection.catalog_failover {
            let answer = Box::pin(self.answer_catalog(lookup, caller, blocking));
            return Ok(with_contact(answer.await?, last_contact()));
        }
        let key = self.decision_key(lookup, caller.remote)?;
        let request =
            LookupRequest { lookup, key: &key, agent: caller.agent, access: caller.access };
        if let Some(blocking) = blocking.filter(|blocking| blocking.index > 0) {
            query::check_lookup(lookup)?;
            self.wait_for_visible(request, blocking).await?;
        }
        let last_contact = last_contact();
        Ok(with_contact(self.run_step(request, Self::current_answer).await?, last_contact))
    }

    fn current_answer(&self, request: LookupRequest<'_>) -> Result<Answer, RpcError> {
        let LookupRequest { lookup, key, .. } = request;
        let mut states = self.states();
        match self.decide_cached(&mut states, key)? {
            Some(cached) => {
                let answer = self.build_answer(&mut states, request, &cached)?;
                self.record_use(lookup, key, &cached);
                Ok(answer)
            }
            None => {
                let index = key.subject.rules_index(&states.local).max(1);
                let meta = AnswerMeta { index, ..AnswerMeta::default() };
                Ok(Answer { outcome: AnswerOutcome::Absent, meta, body: Bytes::new() })
            }
        }
    }

    fn decision_key(
        &self,
        lookup: &CatalogLookup,
        remote_caller: Option<&Datacenter>,
    ) -> Result<DecisionKey, RpcError> {
        let Some(subject) = FailoverSubject::from_lookup(lookup, &self.local.view.load()) else {
            let reason = "failover only applies to lookups of a service's health";
            return Err(RpcError::Bad(reason.to_owned()));
        };
        Ok(DecisionKey { remote_caller: remote_caller.cloned(), subject })
    }

    /// Waits until the index of the answer, as the caller's token sees it, differs from `blocking.index`, or
    /// the wait time ends. Changes of instances that the token may not read do not end the wait.
    async fn wait_for_visible(
        self: &Arc<Self>,
        request: LookupRequest<'_>,
        blocking: Blocking,
    ) -> Result<(), RpcError> {
        if request.access.here().is_unrestricted() {
            return self.wait(request, blocking).await;
        }
        // Returns the index of the decision, to wait on, or `None` if the caller's answer has changed.
        let unchanged = move |this: &Self, request: LookupRequest<'_>| {
            let mut states = this.states();
            let Some(cached) = this.decide_cached(&mut states, request.key)? else {
                return Ok(None);
            };
            let is_same = cached.decision.reason == Reason::NoMirror
                || this.build_answer(&mut states, request, &cached)?.meta.index == blocking.index;
            Ok(is_same.then_some(cached.index))
        };
        let until = Instant::now() + blocking.wait;
        while Instant::now() < until {
            let Some(index) = self.run_step(request, unchanged).await? else { break };
            let wait = until.saturating_duration_since(Instant::now());
            self.wait(request, Blocking { index, wait }).await?;
        }
        Ok(())
    }
}

/// Sets the age of an answer to `last_contact`, unless a mirror in the answer is even older.
/// `last_contact` is the time since the last contact with the leader or, for remote callers, the
/// age of the mirror of their datacenter.
fn with_contact(answer: Answer, last_contact: Duration) -> Answer {
    let last_contact = answer.meta.last_contact.max(last_contact);
    Answer { meta: AnswerMeta { last_contact, ..answer.meta }, ..answer }
}

/// Returns the error for a datacenter that has no mirror yet. It is `NoServer` because agents react to that
/// error by answering from their caches.
fn no_mirror(dc: &Datacenter) -> RpcError {
    RpcError::NoServer { dc: dc.clone(), reason: format!("no mirror of {dc} yet: retry later") }
}

fn mirror_age(mirror: &Mirror) -> Duration {
    mirror.age().unwrap_or(Duration::MAX)
}
