//! A mesh gateway: forwards TLS connections by their server name, to a service of its datacenter or to
//! the gateways of another one. It has no keys.

use api::discovery_chain::server_name;
use discovery::{instance::Subject, routing::SubsetNames};

use super::{
    Builder,
    cluster::{CONNECT_TIMEOUT, ClusterPlan, HostSource, Security},
    listener,
};
use crate::messages::SniCluster;

impl Builder<'_> {
    pub(super) fn mesh_gateway(&mut self) {
        self.add_local_services();
        let Some(datacenters) = self.require(|inputs| inputs.datacenters()) else { return };
        let own_dc = self.dc;
        let trust_domain = self.trust_domain;
        let domain = |dc: &str| format!("{dc}.internal.{trust_domain}");
        let chain = |dc, filters| {
            listener::for_names(vec![format!("*.{}", domain(dc))], listener::chain(filters))
        };
        // The server name selects the cluster. Its domain keeps clients away from Envoy's other clusters.
        let local = self.tcp_filter("mesh_gateway_local", &domain(self.dc));
        let mut chains = vec![chain(self.dc, vec![listener::filter(&SniCluster {}), local])];
        for dc in datacenters.iter().filter(|dc| *dc != own_dc) {
            let cluster = self.add_transit_cluster(&domain(dc), HostSource::Gateways(dc.clone()));
            let remote = self.tcp_filter(&format!("mesh_gateway_remote.{dc}"), &cluster);
            chains.push(chain(dc, vec![remote]));
        }
        for gateway in listener::gateway_listeners(self.settings, chains) {
            self.add_listener(gateway, false);
        }
    }

    fn add_local_services(&mut self) {
        let services = self.require(|inputs| inputs.services());
        let subsets = self.require(|inputs| inputs.subsets()).unwrap_or_default();
        for service in services.iter().flat_map(|services| services.iter()) {
            for (label, query) in subsets.lookups(Subject::Mesh, service) {
                let name = server_name(&label, service, self.dc, self.trust_domain);
                let source = HostSource::Lookup(query, self.routing(None, SubsetNames::default()));
                self.add_transit_cluster(&name, source);
            }
        }
    }

    fn add_transit_cluster(&mut self, name: &str, source: HostSource) -> String {
        let plan = ClusterPlan {
            connect_timeout: self.settings.options.connect_timeout.unwrap_or(CONNECT_TIMEOUT),
            ..ClusterPlan::new(source, Security::Plain)
        };
        self.add_cluster(name, plan).0
    }
}
