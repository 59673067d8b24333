//! Requests about failover. This file has those about lookups; the others are next to their decisions:
//! `explain`, `drain::requests`, `readiness::requests`, `signals::requests` and `usage::requests`.

use std::sync::Arc;

use api::{
    acl::{Authorizer, Resource},
    catalog::{CatalogLookup, LookupSubject, Text, fold},
    config_entry::SERVICE_RESOLVER,
    rpc::{Answer, RpcError, RpcRequest},
};
use parking_lot::Mutex;
use state::{LogCommand, WriteOp, failovers::ServiceFailover, watch::WatchTopic};
use tokio::time::Instant;

use super::{
    Failover, decision::candidates, plan::plan_subject, progress::permit_return,
    readiness::ReadinessReport, subject::FailoverSubject,
};
use crate::{context::Context, federation::mirror::Mirrors, mesh::traffic::TrafficTable};

/// Maximum number of services whose return is permitted in one Raft command.
const RETURNS_BATCH_LEN: usize = 256;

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
    pub(crate) async fn permit_return(&self, service: &Text) -> Result<Answer, RpcError> {
        let wanted = fold(service);
        let has_ended_moves = self.end_error_moves(&wanted).await?;
        let view = self.failover.view();
        let mut services = Vec::new();
        for (name, known) in view.rules().failovers().all() {
            if (wanted.is_empty() || wanted == *name)
                && let Some((plan, _)) = plan_subject(&view, &FailoverSubject::service(name))?
            {
                let targets = candidates(&view, &plan, Some(known))?;
                let ceilings: Vec<_> = targets.iter().filter_map(permit_return).collect();
                let record = if ceilings.is_empty() && !known.ignores_checks {
                    ServiceFailover::default()
                } else {
                    ServiceFailover { ceilings, may_return: true, ..known.clone() }
                };
                services.push((name.clone(), record));
            }
        }
        for batch in services.chunks(RETURNS_BATCH_LEN) {
            let op = WriteOp::SetFailovers { services: batch.to_vec() };
            let written = self.context.raft.write(LogCommand::new(None, &op)).await;
            written.map_err(|error| RpcError::Failed(error.to_string()))?;
        }
        Ok(Answer::plain(if services.is_empty() && !has_ended_moves { "false" } else { "true" }))
    }
}
