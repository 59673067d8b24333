//! Finds the datacenters that policies name, but that the federation does not have.
//!
//! Such a name may be stored, because its datacenter can join later. More often it is a typing error, which nobody would
//! notice before the failover.

use answers::report::UnknownTarget;
use api::{catalog::Text, config_entry::SERVICE_RESOLVER};
use topology::Datacenter;

use crate::{
    context::access::engine::RequestAccess,
    failover::{Failover, facts::view::FederationView},
};

const TARGETS_MAX: usize = 100;

impl Failover {
    /// Leaves out datacenters that have left or were removed, and services that the token may not read.
    pub(crate) fn unknown_targets(
        &self,
        view: &FederationView,
        access: &RequestAccess,
    ) -> Vec<UnknownTarget> {
        let Some(federation) = self.federation.as_ref().filter(|_| self.knows_federation()) else {
            return Vec::new();
        };
        let state = view.rules();
        let removed = self.removed_datacenters();
        let is_known = |dc: &Datacenter| {
            view.datacenter(dc).is_some()
                || federation.health(dc).is_some()
                || removed.contains(dc)
                || state.drains().get(dc).is_some_and(|drain| drain.is_active())
        };

        let mut unknown = Vec::new();
        let mut check = |dc: &Datacenter, service: &Text, query: bool| {
            if !is_known(dc)
                && (service.is_empty() || access.may_read_service(view.home(), service))
            {
                let is_local = query || service.is_empty();
                unknown.push(UnknownTarget {
                    datacenter: dc.to_string(),
                    service: service.clone(),
                    query,
                    source: if is_local { view.home().to_string() } else { String::new() },
                });
            }
        };
        for dc in view.default_policy().into_iter().flat_map(|policy| policy.datacenters()) {
            check(dc, &Text::default(), false);
        }
        for entry in state.config_entries().of_kind(SERVICE_RESOLVER) {
            let resolver = entry.definition.resolver().into_iter();
            for dc in resolver.flat_map(|resolver| resolver.datacenters()) {
                check(dc, &entry.definition.name, false);
            }
        }
        for query in state.queries().all().map(|entry| entry.definition.spec()) {
            query.datacenters.iter().for_each(|dc| check(dc, &query.service, true));
        }

        unknown.sort_unstable();
        unknown.dedup();
        unknown.truncate(TARGETS_MAX);
        unknown
    }
}
