//! Service failover: other datacenters answer lookups and prepared queries when the local one has too
//! few healthy instances, or is drained.
//!
//! ```text
//!                        ┌─▶ cache ─▶ answers from the local state and the mirrors
//! view ─▶ decision ──────┤
//!  ▲                     └─▶ forecast, on a changed view ─▶ readiness, status of drains
//!  └── records of the leader (progress), steps of drains
//! ```
//!
//! All inputs are local: the state, the mirrors of other datacenters, and their health. A lookup
//! with a policy only costs an additional comparison of versions, and sends no request. Lookups
//! that name a remote datacenter never fail over. A prepared query applies its own failover settings in
//! any datacenter.
//!
//! The answer has its own index, which grows on each server whenever the decision or a version that
//! it depends on changes. It differs between servers, so a blocking query returns when the index is
//! different, not only when it is higher. Answers about the catalog have a hash instead: see `catalog`.

mod cache;
mod catalog;
pub mod decision;
pub mod drain;
pub(crate) mod explain;
#[cfg(test)]
mod fixture;
pub mod forecast;
pub(crate) mod hidden_names;
pub mod history;
pub mod merge;
mod monitor;
pub mod plan;
pub mod progress;
pub mod readiness;
pub mod requests;
mod states;
mod step;
pub mod subject;
pub mod task;
pub mod usage;
pub mod view;

use std::{
    borrow::Cow,
    net::IpAddr,
    sync::{
        Arc,
        atomic::{AtomicU64, AtomicUsize, Ordering},
    },
    time::Duration,
};

use api::{
    acl::Authorizer,
    catalog::{AnswerFormat, CatalogLookup, LookupSubject, Selection, TargetSelection},
    config_entry::ConfigEntries,
    failover_policy::FailoverPolicy,
    prepared_query::QuerySpec,
    rpc::{Answer, AnswerMeta, AnswerOutcome, Blocking, RpcError},
};
use arc_swap::ArcSwap;
use bytes::Bytes;
use parking_lot::Mutex;
use rand::{RngExt, SeedableRng, rngs::SmallRng};
use state::view::{CurrentState, StateView};
use tokio::time::Instant;
use topology::Datacenter;
use wan_federation::Federation;

use self::{
    cache::{CachedDecision, DecisionKey},
    decision::{Decision, Reason, shares::TargetPart},
    history::HealthHistory,
    states::RequestStates,
    step::LookupRequest,
    subject::{FailoverSubject, query_body},
    usage::Usage,
    view::{DatacenterView, FederationView},
};
use crate::{
    context::access::engine::RequestAccess,
    federation::mirror::{Mirror, Mirrors},
    query::{
        self, AnswerSubject, CATALOG, InstancePortion, InstanceSample, QueryEngine, VisibleChanges,
    },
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
    decisions: ArcSwap<cache::Decisions>,
    /// The length of the filters in `decisions`.
    filters_len: AtomicUsize,
    usage: Usage,
    /// When the answers for restricted tokens have last changed.
    changes: VisibleChanges,
    /// The health of all services in the last minutes.
    history: Mutex<HealthHistory>,
    start: Instant,
    jitter: AtomicU64,
}

/// The state of the local datacenter.
#[derive(Debug, Clone)]
pub struct LocalState {
    pub view: StateView,
    pub queries: Arc<QueryEngine>,
}

impl Failover {
    /// `default` applies to services without failover settings. `seed` determines the jitter of
    /// blocking queries.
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
            federation,
            decisions: ArcSwap::default(),
            filters_len: AtomicUsize::new(0),
            usage: Usage::default(),
            changes: VisibleChanges::default(),
            history: Mutex::default(),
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

    /// Returns the present view for callers in this datacenter.
    pub fn view(&self) -> FederationView {
        self.view_with(&mut self.states())
    }

    fn states(&self) -> RequestStates<'_> {
        RequestStates::new(self.local.view.load(), &self.mirrors)
    }

    fn view_with(&self, states: &mut RequestStates<'_>) -> FederationView {
        let state = states.local.clone();
        let others = self.federation.iter().flat_map(Federation::datacenters).skip(1);
        let others = others.map(|(name, verdict)| DatacenterView {
            state: states.mirror(&name),
            name,
            health: verdict.health,
        });
        FederationView::new(self.home().clone(), state, self.default.clone(), others)
    }

    fn view_for(
        &self,
        states: &mut RequestStates<'_>,
        remote_caller: Option<&Datacenter>,
    ) -> Result<FederationView, RpcError> {
        let view = self.view_with(states);
        let Some(dc) = remote_caller else { return Ok(view) };
        view.for_callers_in(dc).ok_or_else(|| no_mirror(dc))
    }

    /// Returns whether the server has run long enough to know all datacenters.
    pub fn knows_federation(&self) -> bool {
        self.start.elapsed() > task::MIRRORS_WAIT
    }

    /// Tells whether a resolver, a policy or a query decides how a lookup is answered.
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

    /// Answers a lookup of a service or a prepared query with what the token may read, after waiting
    /// for a change if `blocking` is set. `remote_caller` is the datacenter of a client agent that uses
    /// this server as a fallback.
    pub async fn answer(
        self: &Arc<Self>,
        lookup: &CatalogLookup,
        remote_caller: Option<&Datacenter>,
        access: &RequestAccess,
        blocking: Option<Blocking>,
        last_contact: impl FnOnce() -> Duration,
    ) -> Result<Answer, RpcError> {
        if lookup.selection.catalog_failover {
            let answer = Box::pin(self.answer_catalog(lookup, remote_caller, access, blocking));
            return Ok(with_contact(answer.await?, last_contact()));
        }
        let key = self.decision_key(lookup, remote_caller)?;
        let request = LookupRequest { lookup, key: &key, access };
        if let Some(blocking) = blocking.filter(|blocking| blocking.index > 0) {
            query::check_lookup(lookup)?;
            self.wait_for_visible(request, blocking).await?;
        }
        let last_contact = last_contact();
        Ok(with_contact(self.run_step(request, Self::current_answer).await?, last_contact))
    }

    fn current_answer(&self, request: LookupRequest<'_>) -> Result<Answer, RpcError> {
        let LookupRequest { lookup, key, access } = request;
        let mut states = self.states();
        match self.decide_cached(&mut states, key)? {
            Some(cached) => {
                let answer = self.build_answer(&mut states, lookup, &cached, access)?;
                self.record_use(key, &cached);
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

    /// Returns which instances of a target are shown; `None` for all of them in the usual order.
    /// `ordered`: they are sorted by distance.
    fn sample(
        &self,
        lookup: &CatalogLookup,
        ordered: bool,
        portion: InstancePortion,
    ) -> Option<InstanceSample> {
        let LookupSubject::Query(run) = &lookup.subject else {
            let is_all = portion == InstancePortion::default();
            return (!is_all).then_some(InstanceSample { portion, ..InstanceSample::ALL });
        };
        if lookup.format == AnswerFormat::Records {
            // The DNS interface shuffles the records itself.
            return None;
        }
        let limit = if run.limit == 0 { usize::MAX } else { run.limit as usize };
        let seed = self.jitter.fetch_add(1, Ordering::Relaxed);
        Some(InstanceSample {
            limit,
            seed: (!ordered).then_some(seed),
            portion: InstancePortion::default(),
        })
    }

    /// Waits until the index differs from the one that the client has seen.
    async fn wait_for_visible(
        self: &Arc<Self>,
        request: LookupRequest<'_>,
        blocking: Blocking,
    ) -> Result<(), RpcError> {
        if request.access.here().is_unrestricted() {
            return self.wait(request, blocking).await;
        }
        // Returns the index of the decision, unless the answer has changed.
        let unchanged =
            move |this: &Self, LookupRequest { lookup, key, access }: LookupRequest<'_>| {
                let mut states = this.states();
                let Some(cached) = this.decide_cached(&mut states, key)? else { return Ok(None) };
                let is_same = cached.decision.reason == Reason::NoMirror
                    || this.build_answer(&mut states, lookup, &cached, access)?.meta.index
                        == blocking.index;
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

    /// Returns the parts in the answer. A query is answered by one datacenter. If several share its
    /// lookups, it is drawn according to their parts.
    fn answering_parts<'a>(&self, decision: &'a Decision) -> &'a [TargetPart] {
        if decision.query.is_none() || decision.parts.len() < 2 {
            return &decision.parts;
        }
        let size = |TargetPart { portion, .. }: &TargetPart| {
            portion.limit.unwrap_or(1) * usize::from(portion.weight.unwrap_or(1))
        };
        let all: usize = decision.parts.iter().map(size).sum();
        let seed = self.jitter.fetch_add(1, Ordering::Relaxed);
        let mut drawn = SmallRng::seed_from_u64(seed).random_range(0..all.max(1));
        let at = decision.parts.iter().position(|part| {
            let is_drawn = drawn < size(part);
            drawn = drawn.saturating_sub(size(part));
            is_drawn
        });
        std::slice::from_ref(&decision.parts[at.unwrap_or(0)])
    }

    fn build_answer(
        &self,
        states: &mut RequestStates<'_>,
        lookup: &CatalogLookup,
        cached: &CachedDecision,
        access: &RequestAccess,
    ) -> Result<Answer, RpcError> {
        let decision = &cached.decision;
        if let Some(dc) = &cached.missing_mirror {
            // An empty list would be wrong, and would replace a good one in caches.
            return Err(no_mirror(dc));
        }
        let mut meta = AnswerMeta { index: cached.index, ..AnswerMeta::default() };
        let access = match &decision.query {
            Some(query) if !query.token.is_empty() => Cow::Owned(access.with_token(&query.token)?),
            _ => Cow::Borrowed(access),
        };
        let mut views = Vec::new();
        let mut bodies = Vec::with_capacity(decision.parts.len());
        let request = match &decision.query {
            Some(query) => locate_client(&states.local, lookup, query),
            None => Cow::Borrowed(lookup),
        };
        let mut sorted = false;
        for part in self.answering_parts(decision) {
            let target = &decision.candidates[part.target].target;
            let lookup = target.lookup(&request, part.is_substitute(), self.translate_wan);
            let near = &lookup.selection.near;
            let sample = self.sample(&request, !near.is_empty(), part.portion);
            // Without the coordinate of the node there are no distances.
            sorted = states.local.coordinates().get(near).is_some();
            let dc = target.dc.as_ref().unwrap_or(&cached.caller);
            meta.served.push(dc.clone());
            let (found, view) = match self.mirrors.get(dc) {
                _ if dc == self.home() => {
                    let is_local = cached.caller == *dc;
                    let engine = if is_local { &*self.local.queries } else { &self.exported };
                    let found =
                        engine.sampled_answer(&states.local, &lookup, sample, access.here())?;
                    (found, access.here().view(&CATALOG))
                }
                Some(mirror) => {
                    meta.mirrored = true;
                    meta.last_contact = meta.last_contact.max(mirror_age(&mirror));
                    let state = states.mirror(dc).ok_or_else(|| no_mirror(dc))?;
                    let authorizer = access.in_datacenter(dc)?;
                    let found =
                        mirror.answers().sampled_answer(&state, &lookup, sample, &authorizer)?;
                    (found, authorizer.view(&CATALOG))
                }
                None => return Err(no_mirror(dc)),
            };
            views.push(view);
            meta.filtered |= found.meta.filtered;
            bodies.push(found.body);
        }
        let mut body = merge::lists(lookup.format, bodies)?;
        if views.iter().any(|view| *view != 0) {
            let subject = AnswerSubject::Lookup(Box::new(lookup.clone()));
            meta.index = self.changes.index(subject, &views, cached.version(), cached.index, &body);
        }
        if let Some(query) = &decision.query {
            let dc = meta.served.first().unwrap_or(self.home());
            body = query_body(lookup.format, query, dc, decision.failovers(), sorted, &body)?;
        }
        Ok(Answer { outcome: AnswerOutcome::Found, meta, body })
    }
}

/// Adds the time since the contact with the leader. The oldest part of an answer counts.
fn with_contact(answer: Answer, last_contact: Duration) -> Answer {
    let last_contact = answer.meta.last_contact.max(last_contact);
    Answer { meta: AnswerMeta { last_contact, ..answer.meta }, ..answer }
}

/// With this error, agents answer from their caches.
fn no_mirror(dc: &Datacenter) -> RpcError {
    RpcError::NoServer { dc: dc.clone(), reason: format!("no mirror of {dc} yet: retry later") }
}

/// Replaces `near = "_ip"` of the request or the query by the node that has the client's address. A
/// client without an address of the network is on the machine of its agent.
fn locate_client<'a>(
    state: &CurrentState,
    request: &'a CatalogLookup,
    query: &QuerySpec,
) -> Cow<'a, CatalogLookup> {
    let Selection { near, client, .. } = &request.selection;
    let near = if near.is_empty() { &query.selection.near } else { near };
    let LookupSubject::Query(run) = &request.subject else { return Cow::Borrowed(request) };
    if **near != *plan::NEAR_CLIENT {
        return Cow::Borrowed(request);
    }
    let mut found = state.catalog().at_address(client);
    let is_local = client.parse::<IpAddr>().ok().is_none_or(|address| address.is_loopback());
    let node = found.find(|(_, instance)| instance.is_none());
    let node = node.map(|(host, _)| &host.node().value.name);
    let node = node.or_else(|| is_local.then_some(&run.agent));
    let mut located = request.clone();
    located.selection.near = node.cloned().unwrap_or_default();
    Cow::Owned(located)
}

fn mirror_age(mirror: &Mirror) -> Duration {
    mirror.age().unwrap_or(Duration::MAX)
}

impl QueryEngine {
    fn sampled_answer(
        &self,
        state: &CurrentState,
        lookup: &CatalogLookup,
        sample: Option<InstanceSample>,
        authorizer: &Authorizer,
    ) -> Result<Answer, RpcError> {
        match sample {
            None => self.look_up(state, lookup, authorizer),
            Some(sample) => self.sampled(state, lookup, sample, authorizer),
        }
    }
}
