//! Turns the answers to the lookups of a Service into EndpointSlices.
//!
//! Whoever can register an instance can put any address into an answer, so only addresses in the allowed
//! networks are imported. Any namespace of another cluster can export pods under any name, so only pods
//! of the Service's own namespace, and of those that it lists, are imported. About its own pods,
//! the controller believes Kubernetes rather than the answer.
//! If no usable instance remains, the Service stays with its pods.

use std::{
    collections::{BTreeMap, BTreeSet},
    net::{IpAddr, SocketAddr},
};

use ipnet::IpNet;
use serde::Deserialize;

use crate::{
    export::{PENDING_ADDRESS, PORT_META, Record},
    names::{self, CONTROLLER, MANAGED_BY_LABEL, ObjectKey, SERVICE_NAME_LABEL},
    objects::{AddressType, Conditions, Endpoint, EndpointSlice, Service, ServicePort, SlicePort},
    settings::Settings,
    view::ServiceView,
};

/// The API server rejects larger slices.
const SLICE_ENDPOINTS_MAX: usize = 1000;

/// The answers of `/v1/health/service/NAME?passing`, by name.
pub type Answers = BTreeMap<String, Vec<Entry>>;

#[derive(Debug, Clone, PartialEq, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub struct Entry {
    pub node: EntryNode,
    pub service: Record,
}

#[derive(Debug, Clone, PartialEq, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub struct EntryNode {
    pub node: String,
    pub address: String,
    pub datacenter: String,
}

#[derive(Debug, Clone, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct ImportRules {
    pub datacenter: String,
    pub allowed_networks: Vec<IpNet>,
}

#[derive(Debug, Default, PartialEq)]
pub struct Import {
    pub slices: Vec<EndpointSlice>,
    /// Whether the slices replace the pods of the Service, rather than add to them.
    pub detach: bool,
    pub remote_datacenters: BTreeSet<String>,
    /// One for each datacenter with rejected instances.
    pub warnings: BTreeMap<String, String>,
}

/// What would happen if the traffic had to leave the local pods.
#[derive(Debug, Default, PartialEq)]
pub struct Outlook {
    /// Whether a port has instances that would take over, and all of them are rejected.
    pub rejects_takeover: bool,
    /// One for each datacenter with rejected instances.
    pub warnings: BTreeMap<String, String>,
}

/// Decides which instances may get the traffic of one port.
#[derive(Clone, Copy)]
struct Admission<'a> {
    rules: &'a ImportRules,
    settings: &'a Settings,
    family: AddressType,
    port: &'a ServicePort,
}

#[derive(Debug, thiserror::Error)]
enum Rejection {
    #[error(
        "it is a pod in the namespace {0}: if you trust that namespace, list it in causeway/namespaces"
    )]
    Namespace(String),
    #[error(
        "its Service has no WAN address yet: if this lasts, read the Events of the Service there"
    )]
    PendingAddress,
    #[error("it is not an IP address of the Service's family: register the instance with one")]
    Address,
    #[error("it is a loopback, link-local or multicast address: register a routable one")]
    Special,
    #[error(
        "it is outside the allowed networks: if you trust it, extend controller.allowedNetworks"
    )]
    Network,
    #[error("it has no port: register the instance with one")]
    NoPort,
    #[error("its port is named {0:?}: give the ports the same names and order in all clusters")]
    OtherPort(String),
}

/// Returns `None` while an answer or the pods are unknown.
pub fn decide(view: &ServiceView, answers: &Answers, rules: &ImportRules) -> Option<Import> {
    let mut import = Import::default();
    let Some((service, settings)) = view.active() else { return Some(import) };
    view.pod_slices.as_ref()?;
    let mut ports = Vec::new();
    for (name, port) in settings.ports(service) {
        let (own, others): (Vec<&Entry>, Vec<&Entry>) =
            answers.get(&name)?.iter().partition(|entry| {
                entry.node.datacenter == rules.datacenter
                    && entry.exported_by().as_ref() == Some(&view.key)
            });
        let imported =
            import.accept(&others, Admission { rules, settings, family: service.family(), port });
        let answered: BTreeSet<SocketAddr> = own.into_iter().filter_map(Entry::address).collect();
        let mut pods = view.pods(&port.name);
        pods.retain(|address, pod| {
            pod.is_ready && (imported.is_empty() || answered.contains(address))
        });
        ports.push((port, imported, pods));
    }
    import.detach = !import.remote_datacenters.is_empty() && settings.can_detach(service);
    for (port, mut addresses, pods) in ports {
        if import.detach {
            addresses.extend(pods.into_keys());
        }
        import.slices.extend(slices(service, port, &addresses));
    }
    Some(import)
}

/// Checks the remote instances that answer now, or else those that would answer next (`standby`). So a
/// mistake shows before the outage in which it would matter.
pub fn outlook(
    view: &ServiceView,
    answers: &Answers,
    standby: &Answers,
    rules: &ImportRules,
) -> Outlook {
    let mut outlook = Outlook::default();
    let Some((service, settings)) = view.active() else { return outlook };
    for (name, port) in settings.ports(service) {
        let [current, next] = [answers, standby].map(|answers| {
            let entries = answers.get(&name).into_iter().flatten();
            Vec::from_iter(entries.filter(|entry| entry.node.datacenter != rules.datacenter))
        });
        let remote = if current.is_empty() { next } else { current };
        let mut trial = Import::default();
        let admission = Admission { rules, settings, family: service.family(), port };
        let accepted = trial.accept(&remote, admission);
        outlook.rejects_takeover |= accepted.is_empty() && !remote.is_empty();
        outlook.warnings.extend(trial.warnings);
    }
    outlook
}

impl Import {
    fn accept(&mut self, entries: &[&Entry], admission: Admission<'_>) -> BTreeSet<SocketAddr> {
        let mut addresses = BTreeSet::new();
        for entry in entries {
            let datacenter = &entry.node.datacenter;
            match entry.check(admission) {
                Ok(address) => {
                    addresses.insert(address);
                    if *datacenter != admission.rules.datacenter {
                        self.remote_datacenters.insert(datacenter.clone());
                    }
                }
                Err(why) => {
                    let instance = match why {
                        Rejection::PendingAddress => "a pod",
                        _ => entry.host(),
                    };
                    let text =
                        format!("{instance} in {datacenter} cannot get traffic, because {why}");
                    self.warnings.entry(datacenter.clone()).or_insert(text);
                }
            }
        }
        addresses
    }
}

impl Entry {
    fn host(&self) -> &str {
        if self.service.address.is_empty() { &self.node.address } else { &self.service.address }
    }

    fn address(&self) -> Option<SocketAddr> {
        let ip: IpAddr = self.host().parse().ok()?;
        Some(SocketAddr::new(ip.to_canonical(), self.service.port))
    }

    /// Returns `None` for an instance that no controller has exported, such as a virtual machine.
    fn exported_by(&self) -> Option<ObjectKey> {
        let is_pod = self.node.node == names::catalog_node(&self.node.datacenter);
        ObjectKey::parse(&self.service.id).filter(|_| is_pod)
    }

    fn check(&self, admission: Admission<'_>) -> Result<SocketAddr, Rejection> {
        let Admission { rules, settings, family, port } = admission;
        if let Some(ObjectKey { namespace, .. }) = self.exported_by()
            && !settings.namespaces.contains(&namespace)
        {
            return Err(Rejection::Namespace(namespace));
        }
        if self.host() == PENDING_ADDRESS {
            return Err(Rejection::PendingAddress);
        }
        let address = self.address().ok_or(Rejection::Address)?;
        let ip = address.ip();
        let is_link_local = match (ip, family) {
            (IpAddr::V4(ip), AddressType::IPv4) => ip.is_link_local(),
            (IpAddr::V6(ip), AddressType::IPv6) => ip.is_unicast_link_local(),
            _ => return Err(Rejection::Address),
        };
        if is_link_local || ip.is_loopback() || ip.is_unspecified() || ip.is_multicast() {
            return Err(Rejection::Special);
        }
        if !rules.allowed_networks.iter().any(|network| network.contains(&ip)) {
            return Err(Rejection::Network);
        }
        if address.port() == 0 {
            return Err(Rejection::NoPort);
        }
        // The only port of a Service needs no name, and gets one when a second port is added.
        match self.service.meta.get(PORT_META) {
            Some(name) if *name != port.name && !name.is_empty() && !port.name.is_empty() => {
                Err(Rejection::OtherPort(name.clone()))
            }
            _ => Ok(address),
        }
    }
}

/// All endpoints of a slice have the same port number, so each number gets slices of its own.
fn slices(
    service: &Service,
    port: &ServicePort,
    addresses: &BTreeSet<SocketAddr>,
) -> Vec<EndpointSlice> {
    let mut by_number: BTreeMap<u16, Vec<Endpoint>> = BTreeMap::new();
    for address in addresses {
        by_number.entry(address.port()).or_default().push(Endpoint {
            addresses: vec![address.ip().to_string()],
            conditions: Conditions {
                ready: Some(true),
                serving: Some(true),
                terminating: Some(false),
            },
            ..Endpoint::default()
        });
    }
    let service_name = service.metadata.name.as_str();
    let labels = [(SERVICE_NAME_LABEL, service_name), (MANAGED_BY_LABEL, CONTROLLER)];
    let mut slices = Vec::new();
    for (number, endpoints) in by_number {
        let ServicePort { name, protocol, .. } = port.clone();
        let port = SlicePort { name, protocol, port: number.into() };
        for (part, endpoints) in endpoints.chunks(SLICE_ENDPOINTS_MAX).enumerate() {
            // Names of Services contain no dot, so the slices of two Services cannot collide.
            let name = format!("{service_name}.causeway-{}-{number}-{part}", port.name);
            slices.push(EndpointSlice {
                metadata: service.dependent(name, &labels),
                address_type: service.family(),
                ports: vec![port.clone()],
                endpoints: endpoints.to_vec(),
            });
        }
    }
    slices
}
