//! The names of services as registered, with the number of instances and their tags.

use std::sync::Arc;

use api::catalog::{CatalogService, Text};
use imbl::OrdMap;

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct ServiceNameTable {
    table: OrdMap<Text, Arc<ServiceNameUsage>>,
}

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct ServiceNameUsage {
    instances: usize,
    /// How many of the instances have a kind.
    proxies_and_gateways: usize,
    tags: OrdMap<Text, usize>,
}

impl ServiceNameTable {
    pub fn len(&self) -> usize {
        self.table.len()
    }

    pub fn is_empty(&self) -> bool {
        self.table.is_empty()
    }

    /// Returns the names, sorted.
    pub fn iter(&self) -> impl Iterator<Item = (&Text, &ServiceNameUsage)> {
        self.table.iter().map(|(name, usage)| (name, &**usage))
    }

    /// Counts an instance. Returns whether its name or one of its tags is new.
    pub(super) fn add(&mut self, service: &CatalogService) -> bool {
        let entry = self.table.entry(service.name.clone()).or_default();
        let usage = Arc::make_mut(entry);
        usage.instances += 1;
        usage.proxies_and_gateways += usize::from(!service.kind.is_empty());
        let mut is_new = usage.instances == 1;
        for tag in &service.tags {
            let count = usage.tags.entry(tag.clone()).or_default();
            *count += 1;
            is_new |= *count == 1;
        }
        is_new
    }

    /// Stops counting an instance. Returns whether its name or one of its tags is gone.
    pub(super) fn remove(&mut self, service: &CatalogService) -> bool {
        let Some(entry) = self.table.get_mut(&service.name) else { return false };
        let usage = Arc::make_mut(entry);
        usage.instances -= 1;
        usage.proxies_and_gateways -= usize::from(!service.kind.is_empty());
        if usage.instances == 0 {
            self.table.remove(&service.name);
            return true;
        }
        let mut is_removed = false;
        for tag in &service.tags {
            if let Some(count) = usage.tags.get_mut(tag) {
                *count -= 1;
                if *count == 0 {
                    usage.tags.remove(tag);
                    is_removed = true;
                }
            }
        }
        is_removed
    }

    /// Lets an instance share the memory of its name and tags with other instances, because there
    /// may be very many.
    pub(super) fn intern(&self, service: &mut CatalogService) {
        let Some((name, usage)) = self.table.get_key_value(&service.name) else { return };
        service.name = name.clone();
        for tag in &mut service.tags {
            if let Some((shared, _)) = usage.tags.get_key_value(tag) {
                *tag = shared.clone();
            }
        }
    }
}

impl ServiceNameUsage {
    pub fn has_proxies_or_gateways(&self) -> bool {
        self.proxies_and_gateways > 0
    }

    /// Returns the tags of the instances, sorted.
    pub fn tags(&self) -> impl Iterator<Item = &Text> {
        self.tags.keys()
    }
}
