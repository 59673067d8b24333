//! Turns instances into the endpoints to connect to: the instances themselves, or mesh gateways.
//!
//! ```text
//! none     proxy ───────────────────────────────────▶ instance in dc2
//! remote   proxy ─────────────────▶ gateway of dc2 ─▶ instance in dc2
//! local    proxy ─▶ own gateway ──▶ gateway of dc2 ─▶ instance in dc2
//! ```
//!
//! Instances of the own datacenter are always called directly. Those of a datacenter without a
//! healthy gateway are left out.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use api::gateway_mode::GatewayMode;
use tokio::time::timeout;

use crate::{
    instance::{self, HostPort, Instance, InstanceKind, InstanceQuery, Instances},
    query::AgentApi,
    watch::{Watched, any_changed},
};

/// How long new instances wait for the gateways of their datacenter.
const GATEWAYS_TIMEOUT: Duration = Duration::from_secs(1);

/// Multiplies weights, so that the shares of gateways are whole numbers.
const WEIGHT_SCALE: u64 = 1 << 16;

/// How a proxy reaches the instances of a target.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct Routing {
    pub mode: GatewayMode,
    pub own_dc: String,
    pub subsets: SubsetNames,
}

/// The subset that instances belong to, by their service and datacenter. Lookups do not tell it.
#[derive(Debug, Clone, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct SubsetNames {
    names: BTreeMap<(String, Option<String>), String>,
    /// The lookups of subsets that fail over to each other within a datacenter, in their order.
    pub(crate) alternatives: Vec<InstanceQuery>,
}

/// An address, and what is behind it.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct Endpoint {
    pub addr: HostPort,
    pub service: String,
    pub dc: String,
    pub kind: InstanceKind,
    /// Whether the address is that of a mesh gateway, which selects the instance.
    pub is_gateway: bool,
    /// The subset that a mesh or terminating gateway selects from; empty for all instances.
    pub subset: String,
}

/// Endpoints with their weights, which are not 0.
pub type Endpoints = BTreeMap<Endpoint, u64>;

/// The mesh gateways of datacenters.
pub type Gateways<'a> = BTreeMap<&'a str, Arc<Vec<Instance>>>;

impl SubsetNames {
    /// `subset` applies to the service in all datacenters that are not added.
    pub fn new(service: &str, subset: &str) -> Self {
        let names = BTreeMap::from([((service.to_lowercase(), None), subset.to_owned())]);
        Self { names, alternatives: Vec::new() }
    }

    /// The first subset of a datacenter applies, until [`Routing::with_healthy_subsets`] selects another one.
    pub fn add(&mut self, service: &str, dc: &str, subset: &str) {
        let known = self.names.entry((service.to_lowercase(), Some(dc.to_owned())));
        known.or_insert_with(|| subset.to_owned());
    }

    fn of(&self, service: &str, dc: &str) -> String {
        let get = |dc| self.names.get(&(service.to_lowercase(), dc));
        get(Some(dc.to_owned())).or_else(|| get(None)).cloned().unwrap_or_default()
    }
}

impl Endpoint {
    fn new(instance: &Instance, addr: &HostPort) -> Self {
        Self {
            addr: addr.clone(),
            service: instance.service.clone(),
            dc: instance.dc.clone(),
            kind: instance.kind,
            is_gateway: false,
            subset: String::new(),
        }
    }
}

/// Returns the healthy instances themselves, each at the address that `addr` selects.
pub fn direct<'a>(
    instances: impl IntoIterator<Item = &'a Instance>,
    addr: fn(&Instance) -> &HostPort,
) -> Endpoints {
    let mut endpoints = Endpoints::new();
    for instance in instances.into_iter().filter(|instance| instance.weight > 0) {
        let endpoint = Endpoint::new(instance, addr(instance));
        *endpoints.entry(endpoint).or_default() += u64::from(instance.weight) * WEIGHT_SCALE;
    }
    endpoints
}

impl Routing {
    /// Follows the endpoints of instances.
    pub fn watch(self, agent: &AgentApi, mut instances: Instances) -> Watched<Endpoints> {
        let agent = agent.clone();
        Watched::computed(|publisher| async move {
            // Those of all datacenters that have been needed so far.
            let mut known = BTreeMap::<String, Instances>::new();
            let mut subsets = BTreeMap::<InstanceQuery, Instances>::new();
            loop {
                let current = instances.latest().await;
                let mut needed = BTreeMap::new();
                for dc in current.iter().filter_map(|instance| self.gateway_dc(instance)) {
                    let watch = || instance::watch_gateways(&agent, dc);
                    needed.entry(dc).or_insert_with(|| {
                        known.entry(dc.to_owned()).or_insert_with(watch).clone()
                    });
                }
                let loading = futures::future::join_all(needed.values().map(Watched::get));
                let _ = timeout(GATEWAYS_TIMEOUT, loading).await;
                let loaded = needed.iter_mut().filter_map(|(dc, it)| Some((*dc, it.observe()?)));
                let routing = self.with_healthy_subsets(|query| {
                    subsets.entry(query.clone()).or_insert_with(|| query.watch(&agent)).observe()
                });
                publisher.set_if_different(routing.endpoints(&current, &loaded.collect()));
                tokio::select! {
                    () = instances.changed() => {}
                    () = any_changed(needed.values_mut().chain(subsets.values_mut()).collect()) => {}
                }
            }
        })
    }

    /// Of several subsets in a datacenter, selects the first one that has a healthy instance.
    pub fn with_healthy_subsets(
        &self,
        mut look_up: impl FnMut(&InstanceQuery) -> Option<Arc<Vec<Instance>>>,
    ) -> Self {
        let mut routing = self.clone();
        for query in self.subsets.alternatives.iter().rev() {
            // One that is not known yet is not skipped.
            let is_healthy =
                look_up(query).is_none_or(|found| found.iter().any(|it| it.weight > 0));
            if let (true, instance::Scope::Datacenter(dc), Some(subset)) =
                (is_healthy, &query.scope, &query.subset)
            {
                let key = (query.name.to_lowercase(), Some(dc.clone()));
                routing.subsets.names.insert(key, subset.name.clone());
            }
        }
        routing
    }

    /// Returns the datacenter whose gateways lead to an instance; `None` if it is called directly.
    pub fn gateway_dc<'a>(&'a self, instance: &'a Instance) -> Option<&'a str> {
        // Gateways only forward TLS.
        if instance.dc == self.own_dc || instance.kind == InstanceKind::Plain {
            return None;
        }
        match self.mode {
            GatewayMode::None => None,
            GatewayMode::Local => Some(&self.own_dc),
            GatewayMode::Remote => Some(&instance.dc),
        }
    }

    /// Divides the weight of each instance among its gateways, so that datacenters keep their shares.
    pub fn endpoints(&self, instances: &[Instance], gateways: &Gateways<'_>) -> Endpoints {
        let near = instances.iter().filter(|instance| self.gateway_dc(instance).is_none());
        let mut endpoints = Endpoints::new();
        for (mut endpoint, weight) in direct(near, |instance| &instance.addr) {
            if endpoint.kind == InstanceKind::Terminating {
                endpoint.subset = self.subsets.of(&endpoint.service, &endpoint.dc);
            }
            endpoints.insert(endpoint, weight);
        }
        for instance in instances.iter().filter(|instance| instance.weight > 0) {
            let Some(dc) = self.gateway_dc(instance) else { continue };
            let Some(gateways) = gateways.get(dc) else { continue };
            let total: u64 = gateways.iter().map(|gateway| u64::from(gateway.weight)).sum();
            for gateway in gateways.iter().filter(|gateway| gateway.weight > 0) {
                let addr = if dc == self.own_dc { &gateway.addr } else { &gateway.wan_addr };
                let subset = self.subsets.of(&instance.service, &instance.dc);
                let endpoint =
                    Endpoint { is_gateway: true, subset, ..Endpoint::new(instance, addr) };
                let share = (WEIGHT_SCALE * u64::from(gateway.weight) / total).max(1);
                *endpoints.entry(endpoint).or_default() += share * u64::from(instance.weight);
            }
        }
        endpoints
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn instance(dc: &str, host: &str, weight: u32) -> Instance {
        let addr = |host: String| HostPort { host, port: 1 };
        Instance {
            service: "db".to_owned(),
            dc: dc.to_owned(),
            kind: InstanceKind::Proxy,
            addr: addr(host.to_owned()),
            wan_addr: addr(format!("{host}-wan")),
            weight,
        }
    }

    /// Returns the endpoints of a proxy in dc1. dc3 has no healthy gateway.
    fn routed(mode: GatewayMode) -> Vec<String> {
        let instances = [
            instance("dc1", "a", 1),
            instance("dc1", "failed", 0),
            instance("dc2", "b", 2),
            instance("dc2", "c", 2),
            instance("dc3", "d", 1),
        ];
        let gateways = [
            ("dc1", vec![instance("dc1", "g1", 1)]),
            ("dc2", vec![instance("dc2", "g2", 1), instance("dc2", "g3", 3)]),
            ("dc3", vec![instance("dc3", "g4", 0)]),
        ];
        let gateways = gateways.into_iter().map(|(dc, list)| (dc, Arc::new(list))).collect();
        let routing = Routing { mode, own_dc: "dc1".to_owned(), subsets: SubsetNames::default() };
        let endpoints = routing.endpoints(&instances, &gateways).into_iter();
        let describe = |(it, weight): (Endpoint, u64)| {
            format!("{} {} {}", it.addr.host, it.dc, weight / WEIGHT_SCALE)
        };
        endpoints.map(describe).collect()
    }

    #[test]
    fn gateways_select_the_first_subset_of_their_datacenter() {
        let mut names = SubsetNames::new("DB", "v1");
        for (dc, subset) in [("dc2", "v2"), ("dc3", "v1"), ("dc3", "v2")] {
            names.add("db", dc, subset);
        }
        assert_eq!(["dc2", "dc3", "dc4"].map(|dc| names.of("db", dc)), ["v2", "v1", "v1"]);
    }

    #[test]
    fn without_gateways_all_healthy_instances_are_called_directly() {
        assert_eq!(routed(GatewayMode::None), ["a dc1 1", "b dc2 2", "c dc2 2", "d dc3 1"]);
    }

    #[test]
    fn the_local_gateway_leads_to_all_other_datacenters() {
        assert_eq!(routed(GatewayMode::Local), ["a dc1 1", "g1 dc2 4", "g1 dc3 1"]);
    }

    #[test]
    fn healthy_remote_gateways_share_the_weight_of_their_datacenter() {
        assert_eq!(routed(GatewayMode::Remote), ["a dc1 1", "g2-wan dc2 1", "g3-wan dc2 3"]);
    }
}
