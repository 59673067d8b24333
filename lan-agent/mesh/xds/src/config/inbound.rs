//! The destination of connections in the mesh: mutual TLS, intentions, and then the service.
//!
//! For HTTP, the intentions are part of the routes, so that a change applies to the next request of
//! each open connection. For TCP, they are part of the handshake.

use std::time::Duration;

use api::{discovery_chain::Protocol, http_route::HttpMatch};

use super::{Builder, allowed_sources, listener, rbac, route, tls};
use crate::{
    encoding::{duration, pack},
    messages::{
        ClientCertDetails, ConnectionLimit, Filter, FilterChain, ForwardClientCertDetails,
        HttpConnectionManager, HttpFilter, HttpRbac, HttpRbacPerRoute, RbacRules, RouteAction,
        TcpProxy,
    },
};

/// As in the built-in proxy.
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(10);

const RBAC_FILTER: &str = "intentions";

/// Settings that are `None` have the defaults of Envoy; a timeout of zero is none.
#[derive(Default)]
pub(super) struct Inbound<'a> {
    /// The name of its routes and of its statistics.
    pub(super) name: &'a str,
    pub(super) service: &'a str,
    pub(super) protocol: Protocol,
    pub(super) cluster: &'a str,
    pub(super) handshake_timeout: Option<Duration>,
    pub(super) request_timeout: Option<Duration>,
    pub(super) idle_timeout: Option<Duration>,
    pub(super) connections_max: Option<u64>,
}

impl Builder<'_> {
    /// Returns `None` while the certificate or the intentions are missing.
    pub(super) fn inbound_chain(&mut self, inbound: &Inbound<'_>) -> Option<FilterChain> {
        let has_leaf = self.add_leaf(inbound.service);
        let rules = self.require(|inputs| inputs.rules(inbound.service)).filter(|_| has_leaf)?;
        let mut filters = Vec::from_iter(inbound.connections_max.map(|max| {
            listener::filter(&ConnectionLimit {
                stat_prefix: inbound.name.to_owned(),
                max_connections: Some(max),
            })
        }));
        let sources = if inbound.protocol.is_http() {
            filters.push(self.http_filter(inbound, rbac::rules(&rules)));
            vec![tls::any_identity()]
        } else {
            let idle_timeout = inbound.idle_timeout.map(duration);
            let proxy =
                TcpProxy { idle_timeout, ..listener::tcp_proxy(inbound.name, inbound.cluster) };
            filters.push(listener::filter(&proxy));
            allowed_sources::matchers(&rules)
        };
        let timeout = inbound.handshake_timeout.unwrap_or(HANDSHAKE_TIMEOUT);
        Some(FilterChain {
            transport_socket: tls::server(inbound.service, sources),
            transport_socket_connect_timeout: Some(duration(timeout)),
            ..listener::chain(filters)
        })
    }

    fn http_filter(&mut self, inbound: &Inbound<'_>, rules: RbacRules) -> Filter {
        let action = RouteAction {
            timeout: inbound.request_timeout.map(duration),
            idle_timeout: inbound.idle_timeout.map(duration),
            retry_policy: Some(route::retry_policy(&Default::default())),
            ..RouteAction::default()
        };
        let mut host = route::only_host(
            inbound.name,
            vec![route::direct(&HttpMatch::default(), inbound.cluster, action)],
        );
        let intentions = pack(&HttpRbacPerRoute { rbac: Some(HttpRbac { rules: Some(rules) }) });
        host.typed_per_filter_config.extend(intentions.map(|it| (RBAC_FILTER.to_owned(), it)));
        self.config.snapshot.add(
            inbound.name,
            &route::configuration(inbound.name, vec![host]),
            false,
        );
        let mut http = HttpConnectionManager {
            // Intentions must see `/admin` in `/public/../admin`.
            normalize_path: Some(true),
            forward_client_cert_details: ForwardClientCertDetails::SanitizeSet.into(),
            set_current_client_cert_details: Some(ClientCertDetails {
                subject: Some(true),
                uri: true,
            }),
            ..listener::http(inbound.name, inbound.name)
        };
        let deny_all = pack(&HttpRbac { rules: Some(RbacRules::default()) });
        http.http_filters
            .insert(0, HttpFilter { name: RBAC_FILTER.to_owned(), typed_config: deny_all });
        listener::filter(&http)
    }
}
