//! Decides which instances of an answer may get the traffic of a port.
//!
//! Whoever can register an instance can put any address into an answer, so only addresses in the allowed
//! networks are imported. Any Service of another cluster can export pods under any name, and without ACLs any
//! pod can register itself. So a Service only imports the pods of the Service with the same namespace and name,
//! and what its annotations list.

use std::{
    collections::{BTreeMap, BTreeSet},
    net::{IpAddr, SocketAddr},
};

use ipnet::IpNet;
use serde::Deserialize;

use crate::{
    answer::{Answer, Entry},
    export::{PENDING_ADDRESS, PORT_META},
    names::ObjectKey,
    objects::{AddressType, ServicePort},
    settings::Settings,
};

#[derive(Debug, Clone, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct ImportRules {
    pub datacenter: String,
    pub allowed_networks: Vec<IpNet>,
}

#[derive(Clone, Copy)]
pub(crate) struct Admission<'a> {
    pub(crate) rules: &'a ImportRules,
    pub(crate) settings: &'a Settings,
    pub(crate) family: AddressType,
    pub(crate) port: &'a ServicePort,
}

/// The instances of one datacenter that may get traffic.
#[derive(Debug, Default)]
pub(crate) struct Admitted {
    pub(crate) addresses: BTreeSet<SocketAddr>,
    pub(crate) instances: usize,
    pub(crate) weight: u64,
}

/// One warning for each datacenter with rejected instances.
pub type Rejections = BTreeMap<String, String>;

#[derive(Debug, thiserror::Error)]
enum Rejection {
    #[error(
        "it is a pod of the Service {0}: if you trust that Service, list it in causeway/namespaces"
    )]
    OtherService(ObjectKey),
    #[error(
        "no Service has exported it: if you trust the machines of that datacenter, list it in causeway/machines"
    )]
    NotExported,
    #[error(
        "its Service has no WAN address yet: if this lasts, read the Events of the Service there"
    )]
    PendingAddress,
    #[error("the controller cannot resolve this name: check the DNS of the cluster")]
    Unresolved,
    #[error("it has no IP address of the Service's family: register the instance with one")]
    Family,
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

impl Admission<'_> {
    /// Returns the admitted instances among the `selected` entries of an answer, by datacenter.
    pub(crate) fn admit(
        &self,
        answer: &Answer,
        selected: impl Fn(&Entry) -> bool,
        rejections: &mut Rejections,
    ) -> BTreeMap<String, Admitted> {
        let mut admitted: BTreeMap<String, Admitted> = BTreeMap::new();
        for entry in answer.entries.iter().filter(|entry| selected(entry)) {
            let datacenter = &entry.node.datacenter;
            match self.check(entry, answer) {
                Ok(addresses) => {
                    admitted.entry(datacenter.clone()).or_default().add(entry, addresses)
                }
                Err(why) => {
                    let instance = match why {
                        Rejection::PendingAddress => "a pod",
                        _ => entry.host(),
                    };
                    let text =
                        format!("{instance} in {datacenter} cannot get traffic, because {why}");
                    rejections.entry(datacenter.clone()).or_insert(text);
                }
            }
        }
        admitted
    }

    fn check(&self, entry: &Entry, answer: &Answer) -> Result<Vec<SocketAddr>, Rejection> {
        match entry.exported_by() {
            Some(exporter) if !self.settings.exporters.contains(&exporter) => {
                return Err(Rejection::OtherService(exporter));
            }
            None if !self.settings.machines.contains(&entry.node.datacenter) => {
                return Err(Rejection::NotExported);
            }
            Some(_) | None => {}
        }
        if entry.host() == PENDING_ADDRESS {
            return Err(Rejection::PendingAddress);
        }

        let mut ips = match entry.address() {
            Some(address) => vec![address.ip()],
            None => answer.hosts.get(entry.host()).ok_or(Rejection::Unresolved)?.0.clone(),
        };
        ips.retain(|ip| match self.family {
            AddressType::IPv4 => ip.is_ipv4(),
            AddressType::IPv6 => ip.is_ipv6(),
            AddressType::Other => false,
        });
        if ips.is_empty() {
            return Err(Rejection::Family);
        }
        ips.iter().try_for_each(|ip| self.check_ip(*ip))?;

        let record = &entry.service.record;
        if record.port == 0 {
            return Err(Rejection::NoPort);
        }
        // The only port of a Service needs no name, and gets one when a second port is added.
        let own_name = &self.port.name;
        match record.meta.get(PORT_META) {
            Some(name) if name != own_name && !name.is_empty() && !own_name.is_empty() => {
                Err(Rejection::OtherPort(name.clone()))
            }
            _ => Ok(ips.into_iter().map(|ip| SocketAddr::new(ip, record.port)).collect()),
        }
    }

    fn check_ip(&self, ip: IpAddr) -> Result<(), Rejection> {
        let is_link_local = match ip {
            IpAddr::V4(ip) => ip.is_link_local(),
            IpAddr::V6(ip) => ip.is_unicast_link_local(),
        };
        if is_link_local || ip.is_loopback() || ip.is_unspecified() || ip.is_multicast() {
            return Err(Rejection::Special);
        }
        if !self.rules.allowed_networks.iter().any(|network| network.contains(&ip)) {
            return Err(Rejection::Network);
        }
        Ok(())
    }
}

impl Admitted {
    pub(crate) fn add(&mut self, entry: &Entry, addresses: impl IntoIterator<Item = SocketAddr>) {
        self.addresses.extend(addresses);
        self.instances += 1;
        self.weight += u64::from(entry.service.weights.passing.max(1));
    }
}
