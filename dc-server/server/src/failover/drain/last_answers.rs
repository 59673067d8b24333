//! While any drain is active, records when a lookup was last answered with the instances of each
//! datacenter. The status of a drain shows that time for the drained datacenter.

use api::{
    catalog::{CatalogLookup, LookupSubject},
    rpc::{Answer, Operation, RpcRequest},
};
use topology::drain::DatacenterDrain;

use crate::failover::{requests::FailoverRequests, usage::is_internal_service};

impl FailoverRequests {
    pub(crate) fn record_lookup(&self, request: &RpcRequest, answer: &Answer) {
        let Operation::Lookup(CatalogLookup { subject, .. }) = &request.operation else { return };
        match subject {
            LookupSubject::Health { service, .. } if !is_internal_service(service) => {}
            LookupSubject::Query(_) => {}
            _ => return,
        }
        if !self.context.raft.view().load().drains().all().any(DatacenterDrain::is_active) {
            return;
        }
        let home = std::slice::from_ref(&self.context.home);
        let served = if answer.meta.served.is_empty() { home } else { &answer.meta.served };
        served.iter().for_each(|dc| self.failover.usage().record_answer(dc));
    }
}
