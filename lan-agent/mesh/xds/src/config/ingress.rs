//! An ingress gateway: the listeners of its entry, for clients outside the mesh.

use std::collections::BTreeMap;

use api::{intention::WILDCARD, protocol::Protocol};
use discovery::{
    chain::ChainQuery,
    ingress_ports::{HEAD_TIMEOUT, HostRoutes, IngressListener, IngressPort},
    upstream::UpstreamOptions,
};

use super::{Builder, listener, route, tls, upstream::Forwarding};
use crate::{
    encoding::{duration, socket_address},
    messages::{Filter, FilterChain, HttpConnectionManager, TrafficDirection},
};

impl Builder<'_> {
    pub(super) fn ingress_gateway(&mut self) {
        let name = self.service;
        let has_leaf = self.add_leaf(name);
        let ports = self.require(|inputs| inputs.ingress_ports(name)).filter(|_| has_leaf);
        for (port, wanted) in ports.iter().flat_map(|ports| ports.iter()) {
            let stat_prefix = format!("ingress_upstream_{port}");
            let filter = match &wanted.served {
                IngressPort::Http(routes) => self.ingress_routes(&stat_prefix, routes, wanted),
                IngressPort::Tcp(service) => {
                    match self.ingress_upstream(service, Some(Protocol::Tcp), wanted) {
                        Some(Forwarding::Tcp(cluster)) => self.tcp_filter(&stat_prefix, &cluster),
                        Some(Forwarding::Http(_)) | None => continue,
                    }
                }
            };
            let chain = self.ingress_chain(filter, wanted);
            for addr in listener::gateway_addresses(self.settings, Some(*port)) {
                let name = format!("ingress:{addr}");
                let chains = vec![chain.clone()];
                let direction = TrafficDirection::Outbound;
                let ingress = listener::listener(&name, socket_address(addr), direction, chains);
                self.add_listener(ingress, false);
            }
        }
    }

    fn ingress_chain(&mut self, filter: Filter, wanted: &IngressListener) -> FilterChain {
        let plain = listener::chain(vec![filter]);
        let Some(settings) = &wanted.tls else { return plain };
        let secret = match settings.files.as_ref().map(tls::file_secret) {
            Some(secret) => {
                self.config.snapshot.add(&secret.name, &secret, false);
                secret.name
            }
            None => tls::leaf_name(self.service),
        };
        let protocols = wanted.served.protocols();
        FilterChain {
            transport_socket: tls::public_server(secret, &settings.policy, protocols),
            transport_socket_connect_timeout: Some(duration(HEAD_TIMEOUT)),
            ..plain
        }
    }

    fn ingress_routes(
        &mut self,
        name: &str,
        routes: &HostRoutes,
        wanted: &IngressListener,
    ) -> Filter {
        let misses = self.proxy.inputs.misses();
        let mut domains = BTreeMap::<String, Vec<String>>::new();
        for (domain, service) in self.services_by_domain(routes) {
            domains.entry(service).or_default().push(domain);
        }
        let mut is_provisional = self.proxy.inputs.misses() > misses;
        let mut hosts = Vec::new();
        for (service, domains) in domains {
            // As in Consul, the wildcard only stands for services whose protocol is HTTP.
            let query = ChainQuery { service: service.clone(), dc: None, protocol: None };
            let protocol = match self.require(|inputs| inputs.chain(&query)) {
                Some(chain) if chain.protocol.is_http() => None,
                Some(_) if routes.names(&service) => Some(Protocol::Http),
                Some(_) => continue,
                None => None,
            };
            let Some(Forwarding::Http(found)) = self.ingress_upstream(&service, protocol, wanted)
            else {
                is_provisional = true;
                continue;
            };
            let changes = routes.headers_of(&service).cloned().unwrap_or_default();
            hosts.push(route::virtual_host(&service, domains, found, &changes));
        }
        self.config.snapshot.add(name, &route::configuration(name, hosts), is_provisional);
        self.http_filter(HttpConnectionManager {
            // Keeps `X-Forwarded-Proto` of a load balancer that has terminated TLS.
            xff_num_trusted_hops: wanted.tls.is_none().into(),
            use_remote_address: Some(true),
            ..listener::public_http(name, name)
        })
    }

    /// Envoy rejects all hosts if two of them have the same domain, or one has two wildcards.
    fn services_by_domain(&mut self, routes: &HostRoutes) -> BTreeMap<String, String> {
        let mut named = routes.by_dns_name.clone();
        if named.iter().any(|name| name == WILDCARD) {
            named
                .extend(self.require(|inputs| inputs.services()).iter().flat_map(|it| it.to_vec()));
        }
        let by_name = named.into_iter().map(|service| (format!("{service}.ingress.*"), service));
        let all = by_name.chain(routes.hosts.clone()).filter(|(_, service)| service != WILDCARD);
        all.filter(|(domain, _)| {
            domain.matches('*').count() <= 1 && !domain.contains(char::is_control)
        })
        .collect()
    }

    fn ingress_upstream(
        &mut self,
        service: &str,
        protocol: Option<Protocol>,
        wanted: &IngressListener,
    ) -> Option<Forwarding> {
        let own = wanted.upstreams.get(&service.to_lowercase()).or(wanted.upstreams.get(WILDCARD));
        let own_mode = self.settings.registration.proxy.layer.gateway_mode;
        let settings =
            self.defaults.upstream(service, own.unwrap_or(&UpstreamOptions::default()), own_mode);
        let query = ChainQuery { service: service.to_owned(), dc: None, protocol };
        self.service_upstream(&query, &settings)
    }
}
