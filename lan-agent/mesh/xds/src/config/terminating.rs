//! A terminating gateway: the destination of connections to services that have no proxy. The server name
//! selects the service and its subset.

use api::protocol::Protocol;
use discovery::{chain::ChainQuery, instance::Subject, links::Link, routing::SubsetNames};

use super::{
    Builder,
    cluster::{ClusterPlan, HostSource, Security},
    inbound::Inbound,
    listener,
    tls::Peer,
};
use crate::messages::FilterChain;

impl Builder<'_> {
    pub(super) fn terminating_gateway(&mut self) {
        let name = self.service;
        let named = &self.settings.registration.proxy.linked_services;
        let Some(links) = self.require(|inputs| inputs.links(name, named)) else { return };
        let mut distinct = links.to_vec();
        distinct.sort_by_key(|link| link.service.to_lowercase());
        distinct.dedup_by_key(|link| link.service.to_lowercase());
        // A service that the token may not represent must not hold up the intentions of the others.
        distinct
            .retain(|link| self.proxy.inputs.leaf(&link.service).is_none_or(|leaf| leaf.is_some()));
        let chains =
            distinct.iter().filter_map(|link| self.linked_chains(link)).flatten().collect();
        for gateway in listener::gateway_listeners(self.settings, chains) {
            self.add_listener(gateway, !self.is_complete);
        }
    }

    fn linked_chains(&mut self, link: &Link) -> Option<Vec<FilterChain>> {
        let service = &link.service;
        // The chain for TCP only has the resolver.
        let [whole, resolved] = [None, Some(Protocol::Tcp)].map(|protocol| {
            let query = ChainQuery { service: service.clone(), dc: None, protocol };
            self.require(|inputs| inputs.chain(&query))
        });
        let subsets = self.require(|inputs| inputs.subsets())?;
        let protocol = whole?.protocol;
        let resolved = resolved?;
        let route = resolved.routes.first()?;
        let split = route.splits.first()?;
        let own_timeout = self.settings.options.connect_timeout;
        let mut chains = Vec::new();
        for (label, query) in subsets.lookups(Subject::Plain, service) {
            let source = HostSource::Lookup(query, self.routing(None, SubsetNames::default()));
            let plan = ClusterPlan {
                protocol,
                connect_timeout: own_timeout.unwrap_or(split.target.connect_timeout),
                ..ClusterPlan::new(source, Security::External(link.clone()))
            };
            let server_name = Peer::new(service, self.dc, &label).server_name(self.trust_domain);
            let name = format!("terminating_gateway.{service}/{label}");
            let inbound = Inbound {
                name: name.strip_suffix('/').unwrap_or(&name),
                service,
                protocol,
                cluster: &self.add_cluster(&server_name, plan).0,
                server_names: vec![server_name],
                request_timeout: route.request_timeout(),
                rewrites_host: !link.keeps_host,
            };
            chains.extend(self.inbound_chains(&inbound)?);
        }
        Some(chains)
    }
}
