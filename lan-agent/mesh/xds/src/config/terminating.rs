//! A terminating gateway: the destination of connections to services that have no proxy. The agent
//! registers it as a proxy of each one ([`discovery::links`]).

use api::config_entry::TERMINATING_GATEWAY;
use discovery::{
    chain::ChainQuery,
    instance::{InstanceQuery, Scope, Subject},
    links::Link,
    registrar::OwnService,
    routing::SubsetNames,
};
use serde_json::json;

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
        let Some(links) = self.require(|inputs| inputs.links(name)) else { return };
        let mut distinct = links.to_vec();
        distinct.sort_by_key(|link| link.service.to_lowercase());
        distinct.dedup_by_key(|link| link.service.to_lowercase());
        let chains = distinct.iter().filter_map(|link| self.linked_chain(link)).collect();
        for gateway in listener::gateway_listeners(self.registration, chains) {
            self.config.snapshot.add(&gateway.name, &gateway, !self.is_complete);
        }
    }

    fn linked_chain(&mut self, link: &Link) -> Option<FilterChain> {
        let service = &link.service;
        let query = ChainQuery { service: service.clone(), dc: None, protocol: None };
        let protocol = self.require(|inputs| inputs.chain(&query))?.protocol;
        let instances = InstanceQuery::new(Subject::Plain, service, Scope::Local);
        let source = HostSource::Lookup(instances, self.routing(None, SubsetNames::default()));
        let plan = ClusterPlan {
            is_http2: protocol.is_http2(),
            ..ClusterPlan::new(source, Security::External(link.clone()))
        };
        let server_name = Peer::new(service, self.dc, "").server_name(self.trust_domain);
        let (cluster, is_healthy) = self.add_cluster(&server_name, plan);
        let name = &format!("terminating_gateway.{service}");
        let chain = self.inbound_chain(&Inbound {
            name,
            service,
            protocol,
            cluster: &cluster,
            ..Inbound::default()
        })?;
        let mut definition = json!({ "Kind": TERMINATING_GATEWAY, "Name": self.service });
        for field in ["Address", "Port", "TaggedAddresses"] {
            definition[field] = self.registration[field].clone();
        }
        let gateway = OwnService { id: self.proxy.id.clone(), definition, problem: None };
        self.config.own_services.push(link.proxy(gateway, is_healthy));
        // The second name has a subset.
        Some(listener::for_names(vec![server_name.clone(), format!("*.{server_name}")], chain))
    }
}
