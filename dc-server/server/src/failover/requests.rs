//! Requests about failover. This file has those about lookups; the others are next to their decisions:
//! `explain`, `drain::requests`, `readiness::requests`, `signals::requests` and `usage::requests`.

use std::{collections::BTreeSet, sync::Arc};

use api::{
    acl::{Authorizer, Resource},
    catalog::{CatalogLookup, LookupSubject, Text, fold},
    config_entry::SERVICE_RESOLVER,
    rpc::{Answer, RpcError, RpcRequest},
};
use host::blocking::in_place;
use parking_lot::Mutex;
use state::{
    catalog::FoldedKey,
    failovers::ServiceFailover,
    sizes::{LookupScope, TargetSize},
    watch::WatchTopic,
};
use tokio::time::Instant;
use wan_federation::health::timeline::TimelineEventKind;

use super::{
    Failover, candidate::Targets, plan::plan_subject, progress::permit_return,
    readiness::ReadinessReport, scope, size, task::RecordChanges, view::FederationView,
};
use crate::{context::Context, federation::mirror::Mirrors, mesh::traffic::TrafficTable};

pub struct FailoverRequests {
    pub(crate) context: Arc<Context>,
    pub(crate) failover: Arc<Failover>,
    pub(crate) mirrors: Mirrors,
    pub(crate) traffic: Arc<TrafficTable>,
    /// The cached readiness reports of all datacenters, and when they were last renewed. An
    /// operator's change of a drain clears them, but only on the server that handles the request.
    pub(crate) readiness: Mutex<Option<(Instant, Vec<ReadinessReport>)>>,
}

impl FailoverRequests {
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
        may_apply && self.failover.applies_to(lookup)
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
        let watch = self.context.raft.view().watches().watch(topics);
        loop {
            let changed = watch.changed();
            if self.may_fail_over(request, lookup, authorizer) {
                return;
            }
            changed.await;
        }
    }

    /// Lets the lookups of a service move back after a failover; an empty name selects all services. Only the
    /// leader may call it. Answers `true` if any service had a stored failover or a move because of errors.
    ///
    /// It also ends moves because of errors and the protection by `max_failing`, resets relapses, and accepts
    /// a smaller registered size as normal. Targets must still recover and wait for the hold-down time.
    pub(crate) async fn permit_return(
        &self,
        request: &RpcRequest,
        service: &Text,
    ) -> Result<Answer, RpcError> {
        let wanted = fold(service);
        let has_ended_moves = self.end_error_moves(&wanted).await?;
        let view = self.failover.view();
        let state = view.rules();
        let with_records = state.failovers().all().map(|(name, _)| name);
        let names =
            BTreeSet::from_iter(with_records.chain(state.sizes().all().map(|(name, _)| name)));

        let mut changes = RecordChanges::default();
        in_place(|| {
            for name in names.into_iter().filter(|name| wanted.is_empty() || wanted == **name) {
                permit(&view, name, &mut changes);
            }
        });
        changes.write(&self.context.raft).await?;
        let has_changed =
            has_ended_moves || !changes.failovers.is_empty() || !changes.sizes.is_empty();
        if has_changed {
            let subject = (&self.context.home, TimelineEventKind::Return);
            let details = format!(": {}", if wanted.is_empty() { "all services" } else { &wanted });
            let actor = self.context.actor(request);
            self.context
                .record_action(&actor, subject, "return permitted".to_owned(), &details)
                .await;
        }
        Ok(Answer::plain(if has_changed { "true" } else { "false" }))
    }
}

/// Adds the records that a service has after an operator has permitted its return.
fn permit(view: &FederationView, service: &FoldedKey, changes: &mut RecordChanges) {
    let known = view.failover(service);
    let ignores_checks = known.is_some_and(|known| known.ignores_checks);
    let mut sizes = view.sizes(service).cloned().unwrap_or_default();
    let mut ceilings = Vec::new();
    for scope in [LookupScope::default()].into_iter().chain(sizes.scopes.clone()) {
        // The leader drops a scope that has become invalid.
        let subject = scope::subject(service, &scope);
        let Ok(Some((plan, _))) = plan_subject(view, &subject) else { continue };
        for candidate in Targets::new(view, &plan, &subject).all().unwrap_or_default() {
            ceilings.extend(permit_return(&candidate));
            let stored = sizes.targets.iter_mut().find(|(name, _)| *name == candidate.name);
            if let Some((_, stored)) = stored.filter(|_| candidate.status.reachable) {
                let failed = if ignores_checks { 0 } else { stored.failed };
                *stored = TargetSize { failed, ..size::registered(*stored) };
            }
        }
    }

    if view.sizes(service).is_some_and(|stored| *stored != sizes) {
        changes.sizes.push((service.clone(), sizes));
    }
    if let Some(known) = known {
        let has_ceilings = !ceilings.is_empty();
        let record =
            has_ceilings.then(|| ServiceFailover { ceilings, may_return: true, ..known.clone() });
        changes.failovers.push((service.clone(), record.unwrap_or_default()));
    }
}
