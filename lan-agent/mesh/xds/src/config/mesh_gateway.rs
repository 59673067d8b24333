//! A mesh gateway: forwards TLS connections by their server name, to a service of its datacenter or to
//! the gateways of another one. It has no keys.

use api::discovery_chain::{WHOLE_SERVICE, server_name};
use discovery::{
    instance::{InstanceQuery, Scope, Subject},
    records::milliseconds,
    routing::SubsetNames,
};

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
        let (own_dc, trust_domain) = (self.dc, self.trust_domain);
        let domain = |dc: &str| format!("{dc}.internal.{trust_domain}");
        let chain = |dc, filters| {
            listener::for_names(vec![format!("*.{}", domain(dc))], listener::chain(filters))
        };
        // The server name selects the cluster. Its domain keeps clients away from Envoy's other clusters.
        let local = listener::tcp_proxy("mesh_gateway_local", &domain(self.dc));
        let mut chains =
            vec![chain(self.dc, vec![listener::filter(&SniCluster {}), listener::filter(&local)])];
        for dc in datacenters.iter().filter(|dc| *dc != own_dc) {
            let cluster = self.add_transit_cluster(&domain(dc), HostSource::Gateways(dc.clone()));
            let remote = listener::tcp_proxy(&format!("mesh_gateway_remote.{dc}"), &cluster);
            chains.push(chain(dc, vec![listener::filter(&remote)]));
        }
        for gateway in listener::gateway_listeners(self.registration, chains) {
            self.config.snapshot.add(&gateway.name, &gateway, false);
        }
    }

    fn add_local_services(&mut self) {
        let (services, subsets) =
            (self.require(|it| it.services()), self.require(|it| it.subsets()));
        for service in services.iter().flat_map(|services| services.iter()) {
            let is_ambiguous = subsets.as_ref().is_some_and(|it| it.split(service).1.is_some());
            let whole = if is_ambiguous { WHOLE_SERVICE } else { "" };
            let subsets = subsets.iter().flat_map(|subsets| subsets.of(service));
            for subset in [None].into_iter().chain(subsets.cloned().map(Some)) {
                let label = subset.as_ref().map_or(whole, |subset| &subset.name);
                let name = server_name(label, service, self.dc, self.trust_domain);
                // The source has chosen this datacenter, and only accepts its identities.
                let query = InstanceQuery {
                    subset,
                    ..InstanceQuery::new(Subject::Mesh, service, Scope::Local)
                };
                self.add_transit_cluster(
                    &name,
                    HostSource::Lookup(query, self.routing(None, SubsetNames::default())),
                );
            }
        }
    }

    fn add_transit_cluster(&mut self, name: &str, source: HostSource) -> String {
        let timeout =
            milliseconds(self.defaults.config(&self.registration["Proxy"], "connect_timeout_ms"));
        let plan = ClusterPlan {
            connect_timeout: timeout.unwrap_or(CONNECT_TIMEOUT),
            ..ClusterPlan::new(source, Security::Plain)
        };
        self.add_cluster(name, plan).0
    }
}
