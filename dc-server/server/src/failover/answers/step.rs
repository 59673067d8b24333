//! Runs the steps of a lookup that decide or build the answer. Each compiles the filter, which takes too long for the
//! threads that serve requests if it has regular expressions.

use std::sync::Arc;

use api::{catalog::CatalogLookup, failover_policy::CallingAgent, filter, rpc::RpcError};

use super::cache::DecisionKey;
use crate::{context::access::engine::RequestAccess, failover::Failover};

#[derive(Clone, Copy)]
pub(super) struct LookupRequest<'a> {
    pub(super) lookup: &'a CatalogLookup,
    pub(super) key: &'a DecisionKey,
    pub(super) agent: CallingAgent,
    pub(super) access: &'a RequestAccess,
}

impl Failover {
    /// Runs `step` directly, or on a separate thread if the lookup's filter has regular expressions.
    pub(super) async fn run_step<T: Send + 'static>(
        self: &Arc<Self>,
        request: LookupRequest<'_>,
        step: impl FnOnce(&Self, LookupRequest<'_>) -> Result<T, RpcError> + Send + 'static,
    ) -> Result<T, RpcError> {
        if !filter::has_patterns(&request.lookup.selection.filter) {
            return step(self, request);
        }
        // Box this rare branch: otherwise the future of every lookup would reserve room for the copies.
        Box::pin(async {
            let this = self.clone();
            let lookup = request.lookup.clone();
            let key = request.key.clone();
            let agent = request.agent;
            let access = request.access.clone();
            let work = move || {
                step(&this, LookupRequest { lookup: &lookup, key: &key, agent, access: &access })
            };
            self.local.queries.run_apart(request.access.here(), work).await
        })
        .await
    }
}
