//! The destination of connections in the mesh: mutual TLS, intentions, and then the service.
//!
//! For HTTP, the intentions are part of the routes, so that a change applies to the next request of
//! each open connection. For TCP, they are part of the handshake.
//!
//! Envoy can only close all connections of a filter chain, and selects the chain before the handshake. So a
//! source that is allowed by name has a chain of its own, which it selects in ALPN and which only accepts its
//! identity. Other intentions do not change that chain. All other sources share the last chain.

use std::time::Duration;

use api::{http_route::HttpMatch, protocol::Protocol};

use super::{Builder, allowed_sources, listener, rbac, route, tls};
use crate::{
    encoding::{duration, pack},
    messages::{
        ClientCertDetails, CommonHttpOptions, ConnectionLimit, Filter, FilterChain,
        FilterChainMatch, ForwardClientCertDetails, HttpConnectionManager, HttpFilter, HttpRbac,
        HttpRbacPerRoute, RbacRules, RouteAction,
    },
};

/// As in the built-in proxy.
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(10);

const RBAC_FILTER: &str = "intentions";

pub(super) struct Inbound<'a> {
    /// The name of the routes and of the statistics of this destination.
    pub(super) name: &'a str,
    pub(super) service: &'a str,
    pub(super) protocol: Protocol,
    pub(super) cluster: &'a str,
    /// The server names that select this destination; empty to accept any name.
    pub(super) server_names: Vec<String>,
    /// Replaces `local_request_timeout_ms`.
    pub(super) request_timeout: Option<Duration>,
    pub(super) rewrites_host: bool,
}

impl Builder<'_> {
    /// Returns `None` while the certificate or the intentions are missing.
    pub(super) fn inbound_chains(&mut self, inbound: &Inbound<'_>) -> Option<Vec<FilterChain>> {
        let has_leaf = self.add_leaf(inbound.service);
        let rules = self.require(|inputs| inputs.rules(inbound.service)).filter(|_| has_leaf)?;
        let options = &self.settings.options;
        let mut filters = Vec::new();
        if options.max_inbound_connections > 0 {
            filters.push(listener::filter(&ConnectionLimit {
                stat_prefix: inbound.name.to_owned(),
                max_connections: Some(options.max_inbound_connections),
            }));
        }
        let sources = if inbound.protocol.is_http() {
            filters.push(self.inbound_http(inbound, rbac::rules(&rules)));
            vec![(Vec::new(), vec![tls::any_identity()])]
        } else {
            filters.push(self.tcp_filter(inbound.name, inbound.cluster));
            let named = allowed_sources::by_hint(&rules)
                .into_iter()
                .map(|(hint, identities)| (vec![hint], identities));
            named.chain([(Vec::new(), allowed_sources::matchers(&rules))]).collect()
        };
        let timeout = options.handshake_timeout.unwrap_or(HANDSHAKE_TIMEOUT);
        let chain = |(application_protocols, identities)| FilterChain {
            filter_chain_match: Some(FilterChainMatch {
                server_names: inbound.server_names.clone(),
                application_protocols,
            }),
            filters: filters.clone(),
            transport_socket: tls::server(inbound.service, identities, &self.mesh.incoming),
            transport_socket_connect_timeout: Some(duration(timeout)),
        };
        Some(sources.into_iter().map(chain).collect())
    }

    fn inbound_http(&mut self, inbound: &Inbound<'_>, rules: RbacRules) -> Filter {
        let options = &self.settings.options;
        let action = RouteAction {
            timeout: inbound.request_timeout.or(options.local_request_timeout).map(duration),
            idle_timeout: options.local_idle_timeout.map(duration),
            auto_host_rewrite: inbound.rewrites_host.then_some(true),
            retry_policy: Some(route::retry_policy(&Default::default())),
            ..RouteAction::default()
        };
        let to_service = route::direct(&HttpMatch::default(), inbound.cluster, action);
        let mut host = route::only_host(inbound.name, vec![to_service]);
        let intentions = pack(&HttpRbacPerRoute { rbac: Some(HttpRbac { rules: Some(rules) }) });
        host.typed_per_filter_config.extend(intentions.map(|it| (RBAC_FILTER.to_owned(), it)));
        let routes = route::configuration(inbound.name, vec![host]);
        self.config.snapshot.add(inbound.name, &routes, false);
        let mut http = HttpConnectionManager {
            // Intentions must see `/admin` in `/public/../admin`.
            normalize_path: Some(!self.mesh.keeps_paths),
            merge_slashes: self.mesh.merges_slashes,
            path_with_escaped_slashes_action: self.mesh.escaped_slashes_action.into(),
            common_http_protocol_options: Some(CommonHttpOptions {
                idle_timeout: None,
                headers_with_underscores_action: self.mesh.underscores_action.into(),
            }),
            ..listener::http(inbound.name, inbound.name)
        };
        if !self.mesh.hides_client_certificate {
            http.forward_client_cert_details = ForwardClientCertDetails::SanitizeSet.into();
            http.set_current_client_cert_details = Some(ClientCertDetails {
                subject: Some(true),
                uri: true,
                cert: true,
                chain: true,
                dns: true,
            });
        }
        let deny_all = pack(&HttpRbac { rules: Some(RbacRules::default()) });
        http.http_filters
            .insert(0, HttpFilter { name: RBAC_FILTER.to_owned(), typed_config: deny_all });
        self.http_filter(http)
    }
}
