//! Service failover: another datacenter answers lookups and prepared queries when the local one has
//! too few healthy instances.
//!
//! ```text
//! lookup ─▶ plan: policy, targets ─▶ choice ─▶ bodies from local state and mirrors ─▶ merged body
//!                                    ▲
//!           choice cache: last choice with the versions it depends on; renewed when one changes
//! ```
//!
//! All inputs are local: the state, the mirrors of other datacenters, and their health. A lookup
//! with a policy only costs an additional comparison of versions, and sends no request. Lookups
//! that name a datacenter never fail over. A prepared query applies its own failover settings in
//! any datacenter.
//!
//! The answer has its own index, which grows on each server whenever the choice or a version that
//! it depends on changes. It differs between servers, so a blocking query returns when the index is
//! different, not only when it is higher.

mod capacity;
pub mod choice;
mod choice_cache;
pub mod explain;
pub mod history;
pub mod merge;
mod monitor;
pub mod plan;
pub mod progress;
pub mod recorder;
pub mod subject;

use std::{
    borrow::Cow,
    net::IpAddr,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
    time::Duration,
};

use api::{
    acl::Authorizer,
    catalog::{AnswerFormat, CatalogLookup, LookupSubject, Selection, TargetSelection},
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
use wan_federation::Federation;

use self::{
    choice_cache::CachedChoice,
    history::HealthHistory,
    plan::FailoverTarget,
    subject::{FailoverSubject, SubjectKey, query_body},
};
use crate::{
    acl::engine::RequestAccess,
    mirror::{Mirror, Mirrors},
    query::{
        self, AnswerSubject, CATALOG, InstancePortion, InstanceSample, QueryEngine, VisibleChanges,
    },
};

/// Decides which datacenter answers the lookups of a server.
pub struct Failover {
    local: LocalState,
    /// Policy for services without failover settings of their own; `None` disables failover for
    /// them.
    default: Option<FailoverPolicy>,
    /// Whether instances in other datacenters are shown with their WAN addresses.
    translate_wan: bool,
    mirrors: Mirrors,
    federation: Option<Federation>,
    choices: ArcSwap<imbl::HashMap<SubjectKey, Arc<CachedChoice>>>,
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
            local,
            default,
            translate_wan,
            mirrors,
            federation,
            choices: ArcSwap::default(),
            changes: VisibleChanges::default(),
            history: Mutex::default(),
            start: Instant::now(),
            jitter: AtomicU64::new(seed),
        })
    }

    pub fn local(&self) -> &LocalState {
        &self.local
    }

    /// Tells whether a resolver, a policy or a query decides how a lookup is answered.
    pub fn applies_to(&self, lookup: &CatalogLookup) -> bool {
        match FailoverSubject::from_lookup(lookup) {
            Some(FailoverSubject::Target { target, .. })
                if *target != TargetSelection::default() =>
            {
                true
            }
            Some(FailoverSubject::Service(service) | FailoverSubject::Target { service, .. }) => {
                let state = self.local.view.load();
                plan::has_policy(state.config_entries(), self.default.as_ref(), service)
            }
            Some(FailoverSubject::Query(_)) => true,
            None => false,
        }
    }

    /// Answers a lookup of a service or a prepared query with what the token may read, after waiting
    /// for a change if `blocking` is set.
    pub async fn answer(
        self: &Arc<Self>,
        lookup: &CatalogLookup,
        access: &RequestAccess,
        blocking: Option<Blocking>,
        last_contact: impl FnOnce() -> Duration,
    ) -> Result<Answer, RpcError> {
        let Some(subject) = FailoverSubject::from_lookup(lookup) else {
            return Err(RpcError::Bad(
                "failover only applies to lookups of a service's health".to_owned(),
            ));
        };
        if let Some(blocking) = blocking.filter(|blocking| blocking.index > 0) {
            query::check_lookup(lookup)?;
            self.wait_for_visible(lookup, subject, access, blocking).await?;
        }
        let last_contact = last_contact();
        let state = self.local.view.load();
        match self.choose_cached(&state, subject)? {
            Some(choice) => {
                let answer = self.build_answer(&state, lookup, &choice, access)?;
                let last_contact = answer.meta.last_contact.max(last_contact);
                Ok(Answer { meta: AnswerMeta { last_contact, ..answer.meta }, ..answer })
            }
            None => {
                let index = subject.rules_index(&state).max(1);
                let meta = AnswerMeta { index, last_contact, ..AnswerMeta::default() };
                Ok(Answer { outcome: AnswerOutcome::Absent, meta, body: Bytes::new() })
            }
        }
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
        lookup: &CatalogLookup,
        subject: FailoverSubject<'_>,
        access: &RequestAccess,
        blocking: Blocking,
    ) -> Result<(), RpcError> {
        if access.here().is_unrestricted() {
            return self.wait(subject, blocking).await;
        }
        let until = Instant::now() + blocking.wait;
        while Instant::now() < until {
            let state = self.local.view.load();
            let Some(choice) = self.choose_cached(&state, subject)? else { break };
            if self.build_answer(&state, lookup, &choice, access)?.meta.index != blocking.index {
                break;
            }
            let wait = until.saturating_duration_since(Instant::now());
            self.wait(subject, Blocking { index: choice.index, wait }).await?;
        }
        Ok(())
    }

    /// Returns the targets in the answer. A query is answered by one datacenter. If several share its
    /// lookups, it is drawn according to their parts.
    fn answering_parts<'a>(
        &self,
        choice: &'a CachedChoice,
    ) -> &'a [(FailoverTarget, InstancePortion)] {
        if choice.query.is_none() || choice.parts.len() < 2 {
            return &choice.parts;
        }
        let size = |(_, portion): &(FailoverTarget, InstancePortion)| {
            portion.limit.unwrap_or(1) * usize::from(portion.weight.unwrap_or(1))
        };
        let all: usize = choice.parts.iter().map(size).sum();
        let seed = self.jitter.fetch_add(1, Ordering::Relaxed);
        let mut drawn = SmallRng::seed_from_u64(seed).random_range(0..all.max(1));
        let at = choice.parts.iter().position(|part| {
            let is_drawn = drawn < size(part);
            drawn = drawn.saturating_sub(size(part));
            is_drawn
        });
        std::slice::from_ref(&choice.parts[at.unwrap_or(0)])
    }

    fn build_answer(
        &self,
        state: &CurrentState,
        lookup: &CatalogLookup,
        choice: &CachedChoice,
        access: &RequestAccess,
    ) -> Result<Answer, RpcError> {
        let local = &self.local.queries;
        let mut meta = AnswerMeta { index: choice.index, ..AnswerMeta::default() };
        let access = match &choice.query {
            Some(query) if !query.token.is_empty() => Cow::Owned(access.with_token(&query.token)?),
            _ => Cow::Borrowed(access),
        };
        let mut views = Vec::new();
        let mut bodies = Vec::with_capacity(choice.parts.len());
        let request = match &choice.query {
            Some(query) => locate_client(state, lookup, query),
            None => Cow::Borrowed(lookup),
        };
        let mut sorted = false;
        let parts = self.answering_parts(choice);
        let drained = choice.drained.iter().map(|target| (target, &InstancePortion::ALL));
        let parts = parts.iter().map(|(target, portion)| (target, portion));
        for (position, (target, portion)) in parts.clone().chain(drained).enumerate() {
            if position >= parts.len() {
                if !bodies.iter().all(merge::is_empty) {
                    break;
                }
                // The only instances that match the request may be in the drained datacenter.
                bodies.clear();
                meta.served.clear();
            }
            let is_substitute = choice.preferred != *target || portion.limit.is_some();
            let lookup = target.lookup(&request, is_substitute, self.translate_wan);
            let near = &lookup.selection.near;
            let sample = self.sample(&request, !near.is_empty(), *portion);
            // Without the coordinate of the node there are no distances.
            sorted = state.coordinates().get(near).is_some();
            let found = self.ask_target(state, target, &lookup, sample, &access, &mut meta)?;
            let Some((found, view)) = found else { continue };
            views.push(view);
            meta.filtered |= found.meta.filtered;
            bodies.push(found.body);
        }
        if bodies.is_empty()
            && let Some(dc) = meta.served.first()
        {
            // No mirror yet: return an error rather than an empty list.
            return Err(RpcError::Failed(format!("no mirror of {dc} yet: retry later")));
        }
        let mut body = merge::lists(lookup.format, bodies)?;
        if views.iter().any(|view| *view != 0) {
            let subject = AnswerSubject::Lookup(Box::new(lookup.clone()));
            let (index, version) = (choice.index, choice.version());
            meta.index = self.changes.index(subject, &views, version, index, &body);
        }
        if let Some(query) = &choice.query {
            let dc = meta.served.first().unwrap_or(local.home());
            body = query_body(lookup.format, query, dc, choice.failovers, sorted, &body)?;
        }
        Ok(Answer { outcome: AnswerOutcome::Found, meta, body })
    }

    /// Looks up the instances of a target, and adds their origin to `meta`. Also returns what the token can
    /// see; `None` if the mirror was dropped because its datacenter has left.
    fn ask_target(
        &self,
        state: &CurrentState,
        target: &FailoverTarget,
        lookup: &CatalogLookup,
        sample: Option<InstanceSample>,
        access: &RequestAccess,
        meta: &mut AnswerMeta,
    ) -> Result<Option<(Answer, u64)>, RpcError> {
        let local = &self.local.queries;
        meta.served.push(target.dc.as_ref().unwrap_or(local.home()).clone());
        let Some(dc) = &target.dc else {
            let found = local.sampled_answer(state, lookup, sample, access.here())?;
            return Ok(Some((found, access.here().view(&CATALOG))));
        };
        let Some(mirror) = self.mirrors.get(dc) else { return Ok(None) };
        meta.mirrored = true;
        meta.last_contact = meta.last_contact.max(mirror_age(&mirror));
        let (state, authorizer) = (mirror.view().load(), access.in_datacenter(dc)?);
        let found = mirror.answers().sampled_answer(&state, lookup, sample, &authorizer)?;
        Ok(Some((found, authorizer.view(&CATALOG))))
    }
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

impl std::fmt::Debug for Failover {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let choices = self.choices.load().len();
        f.debug_struct("Failover")
            .field("default", &self.default)
            .field("choices", &choices)
            .finish()
    }
}
