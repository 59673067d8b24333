//! Follows the redirects and default subsets of resolvers. Lookups and discovery chains share this,
//! so that they arrive at the same instances.

use topology::Datacenter;

use super::{ConfigEntries, ResolverTarget, ServiceResolver};
use crate::catalog::Text;

/// Maximum number of redirects, in case they form a loop.
const REDIRECTS_MAX: usize = 8;

/// Instances of a service, as resolvers name them.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ServiceTarget {
    pub service: Text,
    pub subset: Option<Text>,
    /// `None` for the datacenter of the client.
    pub dc: Option<Datacenter>,
}

impl ServiceTarget {
    pub fn new(service: Text) -> Self {
        Self { service, subset: None, dc: None }
    }

    /// Returns the final target, and the resolver of its service.
    pub fn resolve(mut self, entries: &impl ConfigEntries) -> (Self, Option<&ServiceResolver>) {
        for _ in 0..REDIRECTS_MAX {
            let resolver = entries.resolver(&self.service);
            let Some(redirect) = resolver.and_then(|it| it.redirect.as_ref()) else { break };
            let next = self.follow(redirect);
            let ends = next.service == self.service;
            self = next;
            if ends {
                break;
            }
        }
        let resolver = entries.resolver(&self.service);
        self.subset = self.subset.or_else(|| resolver?.default_subset.clone());
        (self, resolver)
    }

    /// Returns where a redirect or a failover leads from here.
    pub fn follow(&self, to: &ResolverTarget) -> Self {
        let service = to.service.clone().unwrap_or_else(|| self.service.clone());
        let is_same = service == self.service;
        Self {
            dc: to.datacenter.clone().or_else(|| self.dc.clone()),
            subset: to.subset.clone().or_else(|| self.subset.clone().filter(|_| is_same)),
            service,
        }
    }
}
