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

use std::{collections::BTreeMap, str::FromStr, sync::Arc, time::Duration};

use cli::client::AgentConnection;
use parking_lot::Mutex;
use tokio::time::timeout;

use crate::{
    instance::{self, HostPort, Instance, InstanceKind, Instances},
    watch::{Watched, any_changed},
};

/// How long new instances wait for the gateways of their datacenter.
const GATEWAYS_TIMEOUT: Duration = Duration::from_secs(1);

/// Multiplies weights, so that the shares of gateways are whole numbers.
const WEIGHT_SCALE: u64 = 1 << 16;

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum GatewayMode {
    #[default]
    None,
    Local,
    Remote,
}

/// An address, and what is behind it.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Endpoint {
    pub(crate) addr: HostPort,
    pub(crate) service: String,
    pub(crate) dc: String,
    pub(crate) kind: InstanceKind,
    /// Whether the address is that of a mesh gateway, which selects the instance.
    pub(crate) is_gateway: bool,
}

/// Endpoints with their weights, which are not 0.
pub(crate) type Endpoints = BTreeMap<Endpoint, u64>;

/// The mesh gateways of the datacenters that have been needed so far. Upstreams share them.
pub(crate) struct Gateways {
    agent: AgentConnection,
    by_dc: Mutex<BTreeMap<String, Instances>>,
}

impl FromStr for GatewayMode {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        match text {
            "none" => Ok(Self::None),
            "local" => Ok(Self::Local),
            "remote" => Ok(Self::Remote),
            _ => Err(format!("unknown mesh gateway mode {text:?}: use none, local or remote")),
        }
    }
}

impl Endpoint {
    fn new(instance: &Instance, addr: &HostPort, is_gateway: bool) -> Self {
        let (service, dc) = (instance.service.clone(), instance.dc.clone());
        Self { addr: addr.clone(), service, dc, kind: instance.kind, is_gateway }
    }
}

/// Returns the healthy instances themselves, each at the address that `addr` selects.
pub(crate) fn direct<'a>(
    instances: impl IntoIterator<Item = &'a Instance>,
    addr: fn(&Instance) -> &HostPort,
) -> Endpoints {
    let mut endpoints = Endpoints::new();
    for instance in instances.into_iter().filter(|instance| instance.weight > 0) {
        let endpoint = Endpoint::new(instance, addr(instance), false);
        *endpoints.entry(endpoint).or_default() += u64::from(instance.weight) * WEIGHT_SCALE;
    }
    endpoints
}

impl Gateways {
    pub(crate) fn new(agent: &AgentConnection) -> Arc<Self> {
        Arc::new(Self { agent: agent.another(), by_dc: Mutex::default() })
    }

    /// Follows the endpoints of instances for a proxy in `own_dc`.
    pub(crate) fn route(
        self: &Arc<Self>,
        mut instances: Instances,
        mode: GatewayMode,
        own_dc: String,
    ) -> Watched<Endpoints> {
        let directory = self.clone();
        Watched::computed(|publisher| async move {
            loop {
                let current = instances.latest().await;
                let mut needed = BTreeMap::new();
                for dc in current.iter().filter_map(|it| gateway_dc(it, mode, &own_dc)) {
                    needed.entry(dc).or_insert_with(|| directory.of(dc));
                }
                let loading = futures::future::join_all(needed.values().map(Watched::get));
                let _ = timeout(GATEWAYS_TIMEOUT, loading).await;
                let known = needed.iter_mut().filter_map(|(dc, it)| Some((*dc, it.observe()?)));
                let gateways = known.collect();
                publisher.set_if_different(endpoints(&current, mode, &own_dc, &gateways));
                tokio::select! {
                    () = instances.changed() => {}
                    () = any_changed(needed.values_mut().collect()) => {}
                }
            }
        })
    }

    fn of(&self, dc: &str) -> Instances {
        let watch = || instance::watch_gateways(&self.agent, dc);
        self.by_dc.lock().entry(dc.to_owned()).or_insert_with(watch).clone()
    }
}

/// Returns the datacenter whose gateways lead to an instance; `None` if it is called directly.
fn gateway_dc<'a>(instance: &'a Instance, mode: GatewayMode, own_dc: &'a str) -> Option<&'a str> {
    // Gateways only forward TLS.
    if instance.dc == own_dc || instance.kind == InstanceKind::Plain {
        return None;
    }
    match mode {
        GatewayMode::None => None,
        GatewayMode::Local => Some(own_dc),
        GatewayMode::Remote => Some(&instance.dc),
    }
}

/// Divides the weight of each instance among its gateways, so that datacenters keep their shares.
fn endpoints(
    instances: &[Instance],
    mode: GatewayMode,
    own_dc: &str,
    gateways: &BTreeMap<&str, Arc<Vec<Instance>>>,
) -> Endpoints {
    let near = instances.iter().filter(|it| gateway_dc(it, mode, own_dc).is_none());
    let mut endpoints = direct(near, |instance| &instance.addr);
    for instance in instances.iter().filter(|instance| instance.weight > 0) {
        let Some(dc) = gateway_dc(instance, mode, own_dc) else { continue };
        let Some(gateways) = gateways.get(dc) else { continue };
        let total: u64 = gateways.iter().map(|gateway| u64::from(gateway.weight)).sum();
        for gateway in gateways.iter().filter(|gateway| gateway.weight > 0) {
            let addr = if dc == own_dc { &gateway.addr } else { &gateway.wan_addr };
            let share = (WEIGHT_SCALE * u64::from(gateway.weight) / total).max(1);
            let weight = endpoints.entry(Endpoint::new(instance, addr, true)).or_default();
            *weight += share * u64::from(instance.weight);
        }
    }
    endpoints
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
        let endpoints = endpoints(&instances, mode, "dc1", &gateways).into_iter();
        let describe = |(it, weight): (Endpoint, u64)| {
            format!("{} {} {}", it.addr.host, it.dc, weight / WEIGHT_SCALE)
        };
        endpoints.map(describe).collect()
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
