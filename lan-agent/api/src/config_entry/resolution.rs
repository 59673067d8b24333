//! Follows the redirects and default subsets of resolvers. Lookups and discovery chains share this,
//! so that they arrive at the same instances.

use topology::{Datacenter, letter_case::is_same_name};

use super::{ConfigEntries, ResolverTarget, ServiceResolver};
use crate::{catalog::Text, json_record::FieldError};

/// Maximum number of redirects, in case they form a loop.
const REDIRECTS_MAX: usize = 32;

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
        self.follow_redirects(entries);
        let resolver = entries.resolver(&self.service);
        self.subset = self.subset.or_else(|| resolver?.default_subset.clone());
        (self, resolver)
    }

    /// Fails if the redirects from here do not end.
    pub fn check_redirects(&self, entries: &impl ConfigEntries) -> Result<(), FieldError> {
        if self.clone().follow_redirects(entries) {
            return Ok(());
        }
        let reason = format!("the redirects form a cycle, or are more than {REDIRECTS_MAX}");
        Err(FieldError::new(reason).in_field("Redirect"))
    }

    /// Returns whether they end.
    fn follow_redirects(&mut self, entries: &impl ConfigEntries) -> bool {
        for _ in 0..REDIRECTS_MAX {
            let resolver = entries.resolver(&self.service);
            let Some(redirect) = resolver.and_then(|it| it.redirect.as_ref()) else { return true };
            let next = self.follow(redirect);
            if is_same_name(&std::mem::replace(self, next).service, &self.service) {
                return true;
            }
        }
        false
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
