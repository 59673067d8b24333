//! The services for which this agent has sent its callers to another datacenter. Without `path_checks.enabled`, the agent only
//! checks the paths of these services, so it sends no request while all its lookups are answered locally.

use api::{
    acl::Secret,
    catalog::{CatalogLookup, LookupSubject, Text, fold},
    rpc::{AnswerMeta, path_check::MOVED_SERVICES_MAX},
};
use parking_lot::Mutex;
use tokio::sync::Notify;
use topology::Datacenter;

use crate::cache::{CacheKey, CachedRead};

#[derive(Debug, Default)]
pub(crate) struct RemoteLookups {
    /// The services in lower case, each with the token of a caller, since the last call of [`Self::take`].
    services: Mutex<Vec<(Text, Secret)>>,
    added: Notify,
}

impl RemoteLookups {
    pub(crate) fn record(&self, key: &CacheKey, meta: &AnswerMeta, home: &Datacenter) {
        if key.dc.is_some() || !meta.is_served_by_other_datacenter(home) {
            return;
        }
        let CachedRead::Catalog(CatalogLookup { subject, .. }) = &key.lookup else { return };
        let (LookupSubject::Health { service, .. } | LookupSubject::Service(service)) = subject
        else {
            return;
        };

        let service = fold(service);
        let mut services = self.services.lock();
        if services.len() < MOVED_SERVICES_MAX
            && services.iter().all(|(known, _)| *known != service)
        {
            services.push((service, key.token.clone()));
            self.added.notify_one();
        }
    }

    pub(crate) fn take(&self) -> Vec<(Text, Secret)> {
        std::mem::take(&mut self.services.lock())
    }

    /// Returns when [`Self::take`] may have a service.
    pub(crate) async fn wait(&self) {
        self.added.notified().await;
    }
}
