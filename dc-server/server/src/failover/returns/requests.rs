//! An operator's request to let lookups move back (`causeway failover return`).

use std::{collections::BTreeSet, sync::Arc};

use api::{
    catalog::{Text, fold},
    rpc::{Answer, RpcError, RpcRequest},
};
use host::blocking::in_place;
use state::{catalog::FoldedKey, failovers::ServiceFailover, sizes::LookupScope};
use wan_federation::health::timeline::TimelineEventKind;

use super::{changes::RecordChanges, progress::permit_return};
use crate::{
    context::Context,
    failover::{
        Failover,
        decision::{
            candidate::{Candidate, Targets},
            plan::plan_subject,
        },
        facts::{scope, size, view::FederationView},
        signals::requests::SignalRequests,
    },
};

/// Stores the permission of an operator in the records of services.
pub(crate) struct ReturnRequests {
    pub(crate) context: Arc<Context>,
    pub(crate) failover: Arc<Failover>,
    pub(crate) signals: Arc<SignalRequests>,
}

impl ReturnRequests {
    /// Lets the lookups of a service move back after a failover; an empty name selects all services. Only the
    /// leader may call it. Answers `true` if any service had a stored failover or a move because of errors.
    ///
    /// It also ends moves because of errors and the protection by `max_failing`, resets relapses, and accepts
    /// the present size as normal. Targets must still meet a number in `min_healthy`, and wait for the hold-down time.
    pub(crate) async fn permit_return(
        &self,
        request: &RpcRequest,
        service: &Text,
    ) -> Result<Answer, RpcError> {
        let wanted = fold(service);
        let has_ended_moves = self.signals.end_error_moves(&wanted).await?;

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
    let ignores_checks = known.is_some_and(|known| known.unchecked_target.is_some());
    let mut sizes = view.sizes(service).cloned().unwrap_or_default();
    for scope in [LookupScope::default()].into_iter().chain(sizes.scopes.clone()) {
        // A scope that has become invalid has no plan or no targets. The leader would drop its records, too.
        let subject = scope::subject(service, &scope);
        let Ok(Some((plan, _))) = plan_subject(view, &subject) else { continue };
        for Candidate { name, status, size, .. } in
            Targets::new(view, &plan, &subject).all().unwrap_or_default()
        {
            let stored = sizes.targets.iter_mut().find(|(other, _)| *other == name);
            if let Some((_, stored)) = stored.filter(|_| status.reachable) {
                // Otherwise the failed instances would make `max_failing` apply again.
                *stored = if ignores_checks {
                    size::first(status.count, 0)
                } else {
                    size::accepted(size, status.count)
                };
            }
        }
    }

    if view.sizes(service).is_some_and(|stored| *stored != sizes) {
        changes.sizes.push((service.clone(), sizes));
    }
    if let Some(known) = known {
        let ceilings = known.ceilings.iter().map(permit_return).collect();
        let record = ServiceFailover { ceilings, unchecked_target: None };
        changes.failovers.push((service.clone(), record));
    }
}
