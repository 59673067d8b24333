//! Everything that the cluster says about one Service: the input of the decisions about it.

use std::{collections::BTreeMap, net::SocketAddr, sync::Arc};

use crate::{
    names::{COMPANION_LABEL, ObjectKey},
    objects::{Endpoint, EndpointSlice, Labels, Service},
    settings::Settings,
};

#[derive(Debug, Clone, Default, PartialEq)]
pub struct ServiceView {
    pub key: ObjectKey,
    /// `None` if it has been deleted.
    pub service: Option<Arc<Service>>,
    pub mode: Mode,
    /// The Services that have the names of its companions, whoever has created them.
    pub local: Option<Arc<Service>>,
    pub wan: Option<Arc<Service>>,
    /// The slices of the Service itself, including imported ones.
    pub slices: Vec<Arc<EndpointSlice>>,
    /// The slices that list its pods; `None` until Kubernetes has written them.
    pub pod_slices: Option<Vec<Arc<EndpointSlice>>>,
    /// Whether these slices belong to `NAME-local`, and so list the pods while the Service is detached.
    pub has_local_slices: bool,
    /// The WAN addresses of the nodes of its pods, if it uses node ports.
    pub node_addresses: BTreeMap<String, String>,
    pub warnings: Vec<String>,
    /// Whether `controller.namespaces` lets the Service take part. If not, it cannot block drains either.
    pub is_in_scope: bool,
    /// Whether the controller could not move its traffic now, because of [`crate::import::outlook`] or
    /// because Kubernetes keeps rejecting the writes.
    pub is_blocked: bool,
}

#[derive(Debug, Clone, Default, PartialEq)]
pub enum Mode {
    Active(Settings),
    /// No pod is registered and no answer is followed, because no valid annotations are known, or the owner
    /// of the name is not. The Service gets this selector, and its ready pods get the traffic.
    Frozen(Labels),
    /// The Service may not take part. It still gets the selector of its annotation, so that it works.
    LocalOnly(Labels),
    /// Everything that the controller has written is removed.
    #[default]
    Released,
}

/// One port of a pod that is not terminating.
#[derive(Debug, Clone, PartialEq)]
pub struct Pod<'a> {
    pub is_ready: bool,
    pub endpoint: &'a Endpoint,
}

impl ServiceView {
    pub fn active(&self) -> Option<(&Service, &Settings)> {
        let Mode::Active(settings) = &self.mode else { return None };
        Some((self.service.as_deref()?, settings))
    }

    /// Returns the names of its ports in the catalog.
    pub fn names(&self) -> Vec<String> {
        let ports =
            self.active().into_iter().flat_map(|(service, settings)| settings.ports(service));
        ports.map(|(name, _)| name).collect()
    }

    pub fn owns(&self, companion: &Service) -> bool {
        companion.metadata.label(COMPANION_LABEL) == Some(&self.key.name)
    }

    pub fn imported_slices(&self) -> impl Iterator<Item = &Arc<EndpointSlice>> {
        self.slices.iter().filter(|slice| slice.is_imported())
    }

    pub fn is_importing(&self) -> bool {
        self.imported_slices().next().is_some()
    }

    /// Tells whether the controller can take the local pods out of the Service, and still see them.
    pub fn can_detach(&self) -> bool {
        self.has_local_slices
            && self.active().is_some_and(|(service, settings)| settings.can_detach(service))
    }

    /// Tells whether the cluster contains anything that the controller has to undo in the end.
    pub fn is_modified(&self) -> bool {
        self.is_importing()
            || self.local.iter().chain(&self.wan).any(|companion| self.owns(companion))
            || self
                .service
                .as_ref()
                .is_some_and(|service| service.is_detached() || service.shares().is_some())
    }

    /// Tells whether the Service asks for Causeway, but local callers would keep using its local endpoints
    /// during a drain.
    pub fn is_undrainable(&self) -> bool {
        let has_endpoints =
            |slice: &Arc<EndpointSlice>| !slice.is_imported() && !slice.endpoints.is_empty();
        match self.active() {
            Some((service, settings)) => {
                (self.is_blocked || !settings.can_detach(service))
                    && self.pod_slices.iter().flatten().any(has_endpoints)
            }
            // Each Service that is annotated but not served has a warning with the reason. A headless one can
            // never be served, so it counts like a Service without annotations.
            None => {
                self.is_in_scope
                    && !self.warnings.is_empty()
                    && self.service.as_ref().is_some_and(|service| service.has_cluster_ip())
                    && self.slices.iter().any(has_endpoints)
            }
        }
    }

    /// Returns how many of the pods behind its first port are ready, and how many there are.
    pub fn count_pods(&self) -> (usize, usize) {
        let port = self.service.as_ref().and_then(|service| service.spec.ports.first());
        let pods = port.map(|port| self.pods(&port.name)).unwrap_or_default();
        (pods.values().filter(|pod| pod.is_ready).count(), pods.len())
    }

    /// Tells whether local callers of a port reach the local pods, or would as soon as one is ready.
    pub fn routes_to_pods(&self, port_name: &str) -> bool {
        let pods = self.pods(port_name);
        self.service.as_ref().is_some_and(|service| !service.is_detached())
            || pods_in(self.slices.iter(), port_name)
                .iter()
                .any(|(address, listed)| listed.is_ready && pods.contains_key(address))
    }

    pub fn has_ready_pods(&self) -> bool {
        let mut ports = self.service.iter().flat_map(|service| &service.spec.ports);
        ports.any(|port| self.pods(&port.name).values().any(|pod| pod.is_ready))
    }

    pub fn pods(&self, port_name: &str) -> BTreeMap<SocketAddr, Pod<'_>> {
        pods_in(self.pod_slices.iter().flatten(), port_name)
    }
}

/// Returns the pods behind a port. While a pod moves between slices, it is ready if either says so.
pub fn pods_in<'a>(
    slices: impl Iterator<Item = &'a Arc<EndpointSlice>>,
    port_name: &str,
) -> BTreeMap<SocketAddr, Pod<'a>> {
    let mut pods = BTreeMap::new();
    for slice in slices {
        let port = slice.ports.iter().find(|port| port.name == port_name);
        let Some(port) = port.and_then(|port| u16::try_from(port.port).ok()) else { continue };
        for endpoint in slice.endpoints.iter().filter(|it| it.conditions.terminating != Some(true))
        {
            let Some(ip) = endpoint.addresses.first().and_then(|it| it.parse().ok()) else {
                continue;
            };
            let unready = Pod { is_ready: false, endpoint };
            // As for kube-proxy, every pod is ready if the Service has publishNotReadyAddresses.
            let is_ready = endpoint.conditions.ready.unwrap_or(true);
            pods.entry(SocketAddr::new(ip, port)).or_insert(unready).is_ready |= is_ready;
        }
    }
    pods
}
