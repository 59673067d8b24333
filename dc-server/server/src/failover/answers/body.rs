//! Builds the answer to a lookup from its decision: the instances of each target that answers, as
//! far as the token may read them. A target is the instances of a service in one datacenter, and
//! its share is the part of the lookups that it gets.
//!
//! A server cannot distinguish monitoring from other callers. So without `?passing`, the failed instances of the requested target follow at the
//! end, also if other targets answer.

use std::{borrow::Cow, net::IpAddr, sync::atomic::Ordering};

use api::{
    acl::Authorizer,
    catalog::{AnswerFormat, CatalogLookup, LookupSubject, Selection},
    failover_policy::CallingAgent,
    prepared_query::QuerySpec,
    rpc::{Answer, AnswerMeta, AnswerOutcome, RpcError},
};
use rand::{RngExt, SeedableRng, rngs::SmallRng};
use state::view::CurrentState;
use topology::Datacenter;

use super::{
    cache::CachedDecision,
    merge, mirror_age, no_mirror,
    portions::{Balancing, portions},
    step::LookupRequest,
};
use crate::{
    failover::{
        Failover,
        decision::{Decision, TargetPart, candidate::Candidate},
        facts::{
            states::RequestStates,
            subject::query_body,
            target::{FailoverTarget, NEAR_CLIENT},
        },
    },
    query::{AnswerSubject, CATALOG, CheckRule, InstancePortion, InstanceSample, QueryEngine},
};

/// A target in the answer for one agent.
pub(super) struct ServedTarget<'a> {
    /// The index of the target in [`Decision::candidates`].
    position: usize,
    pub(super) target: &'a FailoverTarget,
    pub(super) dc: &'a Datacenter,
    pub(super) portion: InstancePortion,
}

impl Failover {
    /// Reads the instances of each target that answers, from the local state or a mirror, and merges them
    /// into one body. If a prepared query has its own token, that token replaces the caller's. Fails if the
    /// decision needs a mirror that does not exist yet.
    pub(super) fn build_answer(
        &self,
        states: &mut RequestStates<'_>,
        LookupRequest { lookup, agent, access, .. }: LookupRequest<'_>,
        cached: &CachedDecision,
    ) -> Result<Answer, RpcError> {
        let decision = &cached.decision;
        if let Some(dc) = &cached.missing_mirror {
            // An empty list would be wrong, and would replace a good one in caches.
            return Err(no_mirror(dc));
        }

        let mut meta = AnswerMeta {
            index: cached.index,
            unconfirmed: decision.is_last_resort,
            ..AnswerMeta::default()
        };

        let access = match &decision.query {
            Some(query) if !query.token.is_empty() => Cow::Owned(access.with_token(&query.token)?),
            _ => Cow::Borrowed(access),
        };
        let request = match &decision.query {
            Some(query) => locate_client(&states.local, lookup, query),
            None => Cow::Borrowed(lookup),
        };

        let mut views = Vec::new();
        let mut bodies = Vec::new();
        let mut sorted = false;
        let served = self.served_targets(states, lookup, agent, cached);
        meta.served.extend(served.iter().map(|target| target.dc.clone()));
        let answering = served.iter().map(|target| (target, decision.worst_status()));
        let failed = failed_instances(lookup, cached);
        let all = answering.chain(failed.iter().map(|target| (target, None)));
        for (&ServedTarget { target, dc, portion, .. }, worst_status) in all {
            let wan = target.shows_wan(&request.selection, dc, self.translate_wan);
            let lookup = target.lookup(&request, worst_status, wan);
            let near = &lookup.selection.near;
            let sample = self.sample(&request, !near.is_empty(), portion);
            // The instances can only be sorted by distance if the `near` node has a coordinate.
            sorted = states.local.coordinates().get(near).is_some();

            let (found, view) = if dc == self.home() {
                let engine =
                    if cached.caller == *dc { &*self.local.queries } else { &self.exported };
                let found = engine.sampled_answer(&states.local, &lookup, sample, access.here())?;
                (found, access.here().view(&CATALOG))
            } else {
                let known = self.mirrors.get(dc).zip(states.mirror(dc));
                let (mirror, state) = known.ok_or_else(|| no_mirror(dc))?;
                meta.mirrored = true;
                meta.last_contact = meta.last_contact.max(mirror_age(&mirror));
                let authorizer = access.in_datacenter(dc)?;
                let found =
                    mirror.answers().sampled_answer(&state, &lookup, sample, &authorizer)?;
                (found, authorizer.view(&CATALOG))
            };

            views.push(view);
            meta.filtered |= found.meta.filtered;
            bodies.push(found.body);
        }

        let mut body = merge::lists(lookup.format, bodies)?;
        if views.iter().any(|view| *view != 0) {
            // While targets share the lookups, each agent has its own answer.
            views.extend((decision.parts.len() > 1).then_some(u64::from(agent.seed)));
            let subject = AnswerSubject::Lookup(Box::new(lookup.clone()));
            meta.index = self.changes.index(subject, &views, cached.version(), cached.index, &body);
        }

        if let Some(query) = &decision.query {
            let (dc, position) =
                served.first().map_or((self.home(), 0), |first| (first.dc, first.position));
            body =
                query_body(lookup.format, query, dc, decision.failovers(position), sorted, &body)?;
        }

        Ok(Answer { outcome: AnswerOutcome::Found, meta, body })
    }

    /// Returns the targets in the answer for one agent, each with the portion of its instances that the agent
    /// gets. A prepared query gets a single target, which each call draws at random by the shares.
    pub(super) fn served_targets<'a>(
        &self,
        states: &mut RequestStates<'_>,
        lookup: &CatalogLookup,
        agent: CallingAgent,
        CachedDecision { decision, caller, .. }: &'a CachedDecision,
    ) -> Vec<ServedTarget<'a>> {
        let parts = self.answering_parts(decision);
        let balancing = Balancing::of(lookup, agent);

        let served = |part: &TargetPart, portion| {
            let target = &decision.candidates[part.target].target;
            let dc = target.dc.as_ref().unwrap_or(caller);
            ServedTarget { position: part.target, target, dc, portion }
        };

        let mut all = if let [only] = parts {
            let checks =
                if decision.ignores_checks() { CheckRule::Ignored } else { CheckRule::AsRequested };
            vec![served(only, InstancePortion { checks, ..InstancePortion::ALL })]
        } else {
            let counts = parts.iter().map(|part| (part.share, decision.status(part.target).count));
            let portions = portions(&Vec::from_iter(counts), balancing, lookup.format, agent.seed);
            parts
                .iter()
                .zip(portions)
                .filter_map(|(part, portion)| Some(served(part, portion?)))
                .collect()
        };

        if balancing == Balancing::Instances && decision.query.is_none() {
            self.qualify_repeated_nodes(states, caller, &mut all);
        }
        all
    }

    /// Marks the remote targets whose nodes are shown as `NODE.DATACENTER`. Load balancers identify an
    /// instance by its node name, so a target is marked if one of its node names also exists in the callers'
    /// datacenter or in the datacenter of an earlier target.
    fn qualify_repeated_nodes(
        &self,
        states: &mut RequestStates<'_>,
        caller: &Datacenter,
        served: &mut [ServedTarget<'_>],
    ) {
        let mut state_of = |dc: &Datacenter| {
            if dc == self.home() { Some(states.local.clone()) } else { states.mirror(dc) }
        };

        let mut earlier = Vec::from_iter(state_of(caller).map(|state| (caller, state)));
        for ServedTarget { target, dc, portion, .. } in
            served.iter_mut().filter(|entry| entry.dc != caller)
        {
            let Some(state) = state_of(dc) else { continue };
            portion.qualifies_nodes =
                state.catalog().instances(&target.service).any(|(host, _)| {
                    let mut others = earlier.iter().filter(|(other, _)| other != dc);
                    others.any(|(_, other)| other.catalog().host(&host.node().value.name).is_some())
                });
            earlier.push((dc, state));
        }
    }

    /// Returns the parts of a decision that go into the answer: all of them for a service. A prepared query
    /// is answered by a single datacenter, which is drawn at random with its share as the probability.
    fn answering_parts<'a>(&self, decision: &'a Decision) -> &'a [TargetPart] {
        if decision.query.is_none() || decision.parts.len() < 2 {
            return &decision.parts;
        }

        let seed = self.jitter.fetch_add(1, Ordering::Relaxed);
        let mut rest: f64 = SmallRng::seed_from_u64(seed).random();
        let drawn = decision.parts.iter().position(|part| {
            rest -= part.share;
            rest < 0.0
        });
        std::slice::from_ref(&decision.parts[drawn.unwrap_or(0)])
    }

    /// Returns which instances of a target are shown; `None` for all of them in the usual order. A
    /// lookup of a service gets its `portion`. The instances of a prepared query are cut to its
    /// limit, and shuffled unless `ordered` (sorted by distance); for DNS, neither happens here.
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
}

/// Returns the failed instances that an answer with substitutes lists at its end; `None` if it lists none.
fn failed_instances<'a>(
    lookup: &CatalogLookup,
    CachedDecision { decision, caller, .. }: &'a CachedDecision,
) -> Option<ServedTarget<'a>> {
    let Candidate { target, status, .. } = &decision.candidates[0];
    // DNS clients and proxies have no use for failed instances.
    let wants_all = matches!(lookup.subject, LookupSubject::Health { passing: false, .. })
        && lookup.format == AnswerFormat::Json
        && !(lookup.selection.connect || lookup.selection.target.standby || target.only_passing);
    let has_failed = status.reachable && status.count.total > status.count.available;
    (wants_all && has_failed && decision.has_substitutes()).then(|| ServedTarget {
        position: 0,
        target,
        dc: target.dc.as_ref().unwrap_or(caller),
        portion: InstancePortion { checks: CheckRule::OnlyCritical, ..InstancePortion::ALL },
    })
}

/// Replaces `near = "_ip"` in the request or the prepared query with the node that has the client's
/// address. If no node has it, a client with a loopback or unknown address counts as being on the
/// node of its agent, and the instances for any other client are not sorted by distance.
fn locate_client<'a>(
    state: &CurrentState,
    request: &'a CatalogLookup,
    query: &QuerySpec,
) -> Cow<'a, CatalogLookup> {
    let Selection { near, client, .. } = &request.selection;
    let near = if near.is_empty() { &query.selection.near } else { near };
    let LookupSubject::Query(run) = &request.subject else { return Cow::Borrowed(request) };
    if **near != *NEAR_CLIENT {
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
