//! Answers lookups, prepared queries and catalog reads by their decisions.
//!
//! ```text
//! lookup ─▶ monitor: waits, if it blocks ─▶ cache: the decision ─▶ portions: which instances ─▶ body, merge
//! ```
//!
//! The answer has its own index, which grows on each server whenever the decision or a version that
//! it depends on changes. It differs between servers, so a blocking query returns when the index is
//! different, not only when it is higher. Answers about the catalog have a hash instead: see `catalog`.

mod body;
pub(super) mod cache;
mod catalog;
pub mod merge;
mod monitor;
mod portions;
mod step;

use std::{sync::Arc, time::Duration};

use answers::forecast::Reason;
use api::{
    acl::{Authorizer, Resource},
    catalog::{CatalogLookup, LookupSubject, TargetSelection},
    config_entry::{ConfigEntries, SERVICE_RESOLVER},
    rpc::{Answer, AnswerMeta, AnswerOutcome, Blocking, RpcError, RpcRequest},
};
use bytes::Bytes;
use state::watch::WatchTopic;
use tokio::time::Instant;
use topology::Datacenter;

use self::{cache::DecisionKey, step::LookupRequest};
use super::{
    Failover, LookupCaller,
    facts::{states::RequestStates, subject::FailoverSubject, view::FederationView},
};
use crate::{federation::mirror::Mirror, query};

impl Failover {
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

    /// Tells whether failover answers a lookup, by [`Failover::applies_to`] and two exceptions. A lookup that
    /// names a datacenter does not fail over, unless it is a prepared query. A service that the
    /// token may not read does not fail over, because that would reveal that it exists.
    pub(crate) fn may_fail_over(
        &self,
        request: &RpcRequest,
        lookup: &CatalogLookup,
        authorizer: &Authorizer,
    ) -> bool {
        let may_apply = match &lookup.subject {
            LookupSubject::Query(_) => true,
            LookupSubject::Service(service) | LookupSubject::Health { service, .. } => {
                request.dc.is_none() && authorizer.may_read(Resource::Service, service)
            }
            _ => request.dc.is_none(),
        };
        may_apply && self.applies_to(lookup)
    }

    /// Waits, without a timeout, until a change of the resolvers makes failover apply to a lookup.
    /// A blocking query that began without a policy must end when its service gets one.
    pub(crate) async fn wait_for_policy(
        &self,
        request: &RpcRequest,
        lookup: &CatalogLookup,
        authorizer: &Authorizer,
    ) {
        let topics = vec![WatchTopic::ConfigKind(SERVICE_RESOLVER.into())];
        let watch = self.local.view.watches().watch(topics);
        loop {
            let changed = watch.changed();
            if self.may_fail_over(request, lookup, authorizer) {
                return;
            }
            changed.await;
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
