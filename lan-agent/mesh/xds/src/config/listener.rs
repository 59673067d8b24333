//! Listeners and their filters.
//!
//! Envoy closes the connections of a filter chain that has changed, after its drain time. So a listener
//! for HTTP only names its routes, which can change at any time.

use std::{
    collections::BTreeSet,
    net::{Ipv4Addr, SocketAddr},
    time::Duration,
};

use discovery::{ingress_ports::HEAD_TIMEOUT, settings::ProxySettings};

use super::{Builder, access_log, failure_log::FailureLog};
use crate::{
    encoding::{dual_address, duration, from_stream, pack, socket_address},
    messages::{
        AccessLog, Address, BackoffStrategy, CommonHttpOptions, ConnectionBalanceConfig,
        ExactBalance, Filter, FilterChain, FilterChainMatch, Http1ProtocolOptions,
        HttpConnectionManager, HttpFilter, HttpTracing, Listener, ListenerFilter, Named, Percent,
        Rds, Router, TcpProxy, TlsInspector, TrafficDirection, UpgradeConfig,
    },
};

/// Enough to get past an instance that fails, or past all instances of a small datacenter.
const CONNECT_ATTEMPTS: u32 = 6;

/// Gives Envoy the time to notice that it should avoid an instance.
const RETRY_DELAY: Duration = Duration::from_millis(10);

/// Envoy's limit for `max_request_headers_kb`.
const HEADERS_KIB_MAX: u64 = 8192;

impl Builder<'_> {
    pub(super) fn add_listener(&mut self, mut listener: Listener, is_provisional: bool) {
        listener.access_log.extend(self.access_logs.as_ref().and_then(access_log::of_listener));
        self.config.snapshot.add(&listener.name, &listener, is_provisional);
    }

    pub(super) fn tcp_filter(&self, stat_prefix: &str, cluster: &str) -> Filter {
        let access_log = self.filter_logs(FailureLog::Connections);
        filter(&TcpProxy { access_log, ..tcp_proxy(stat_prefix, cluster) })
    }

    /// Adds the settings that apply to all HTTP listeners of the proxy.
    pub(super) fn http_filter(&self, mut http: HttpConnectionManager) -> Filter {
        let options = &self.settings.options;
        let headers_kib = options.max_request_headers_kb.min(HEADERS_KIB_MAX) as u32;
        // As with Consul, applications decide which requests are traced.
        let tracing = HttpTracing { random_sampling: Some(Percent { value: 0.0 }) };
        let router =
            Router { upstream_log: Vec::from_iter(self.failure_log(FailureLog::Attempts)) };
        http.http_filters
            .push(HttpFilter { name: "router".to_owned(), typed_config: pack(&router) });
        let mut access_log = self.filter_logs(FailureLog::Cancelled);
        access_log.extend(self.failure_log(FailureLog::Timeouts));
        access_log.extend(self.failure_log(FailureLog::Rejected));
        filter(&HttpConnectionManager {
            access_log,
            tracing: options.envoy_tracing_json.is_string().then_some(tracing),
            max_request_headers_kb: (headers_kib > 0).then_some(headers_kib),
            ..http
        })
    }

    /// Returns the configured access log, and the log for the failures of a filter.
    fn filter_logs(&self, failures: FailureLog) -> Vec<AccessLog> {
        let configured = self.access_logs.iter().map(access_log::of_filter);
        configured.chain(self.failure_log(failures)).collect()
    }

    fn failure_log(&self, log: FailureLog) -> Option<AccessLog> {
        Some(log.access_log(self.proxy.features.log_token.as_ref()?))
    }
}

pub(super) fn listener(
    name: &str,
    address: Address,
    direction: TrafficDirection,
    filter_chains: Vec<FilterChain>,
) -> Listener {
    let needs_hello = filter_chains.iter().any(|chain| chain.filter_chain_match.is_some());
    let inspector = || ListenerFilter {
        name: "tls_inspector".to_owned(),
        typed_config: pack(&TlsInspector {}),
    };
    Listener {
        name: name.to_owned(),
        address: Some(address),
        filter_chains,
        listener_filters: needs_hello.then(inspector).into_iter().collect(),
        traffic_direction: direction.into(),
        ..Listener::default()
    }
}

/// If `is_exact`, Envoy gives each of its threads the same number of connections of the listener.
pub(super) fn balanced(listener: Listener, is_exact: bool) -> Listener {
    let exact = || ConnectionBalanceConfig { exact_balance: Some(ExactBalance {}) };
    Listener { connection_balance_config: is_exact.then(exact), ..listener }
}

/// Returns the listeners of a gateway that selects a filter chain by the server name. Without a chain,
/// they close all connections.
pub(super) fn gateway_listeners(
    settings: &ProxySettings,
    mut chains: Vec<FilterChain>,
) -> Vec<Listener> {
    if chains.is_empty() {
        chains.push(chain(Vec::new()));
    }
    let addrs = gateway_addresses(settings, None);
    let address = if addrs.len() == 1 { dual_address } else { socket_address };
    let listen = |addr| {
        let direction = TrafficDirection::Inbound;
        listener(&format!("gateway:{addr}"), address(addr), direction, chains.clone())
    };
    addrs.into_iter().map(listen).collect()
}

/// Returns where a gateway listens. `fixed_port` replaces all ports.
pub(super) fn gateway_addresses(
    settings: &ProxySettings,
    fixed_port: Option<u16>,
) -> BTreeSet<SocketAddr> {
    let ProxySettings { registration, options, .. } = settings;
    let tagged = options.gateway_binds_tagged_addresses().then_some(&registration.tagged_addresses);
    let groups = options.gateway_bind_addresses().into_iter().chain(tagged);
    let mut addrs = BTreeSet::new();
    for named in groups.flat_map(|group| group.values()) {
        let ip = match named.host.as_str() {
            "" => Ok(Ipv4Addr::UNSPECIFIED.into()),
            host => host.parse(),
        };
        let port = fixed_port.unwrap_or(named.port);
        if let Ok(ip) = ip
            && port != 0
        {
            addrs.insert(SocketAddr::new(ip, port));
        }
    }
    if options.gateway_binds_registered_address() {
        let is_only_mesh_port = addrs.is_empty() && fixed_port.is_none();
        addrs.extend(if is_only_mesh_port {
            settings.mesh_addr()
        } else {
            let addr = settings.bind_addr(fixed_port.unwrap_or(registration.port));
            addr.map(|addr| SocketAddr::new(addr.ip(), fixed_port.unwrap_or(addr.port())))
        });
    }
    let all = addrs.clone();
    let is_covered = |addr: &SocketAddr| all.contains(&(Ipv4Addr::UNSPECIFIED, addr.port()).into());
    addrs.retain(|addr| addr.ip().is_unspecified() || addr.is_ipv6() || !is_covered(addr));
    addrs
}

pub(super) fn chain(filters: Vec<Filter>) -> FilterChain {
    FilterChain { filters, ..FilterChain::default() }
}

/// Restricts a chain to server names, which may begin with `*.`.
pub(super) fn for_names(server_names: Vec<String>, chain: FilterChain) -> FilterChain {
    FilterChain {
        filter_chain_match: Some(FilterChainMatch { server_names, ..Default::default() }),
        ..chain
    }
}

pub(super) fn filter<M: Named>(config: &M) -> Filter {
    let name = M::TYPE_URL.rsplit('.').next().unwrap_or_default().to_owned();
    Filter { name, typed_config: pack(config) }
}

pub(super) fn tcp_proxy(stat_prefix: &str, cluster: &str) -> TcpProxy {
    TcpProxy {
        stat_prefix: stat_prefix.to_owned(),
        cluster: Some(cluster.to_owned()),
        idle_timeout: None,
        access_log: Vec::new(),
        max_connect_attempts: Some(CONNECT_ATTEMPTS),
        backoff_options: Some(BackoffStrategy {
            base_interval: Some(duration(RETRY_DELAY)),
            max_interval: None,
        }),
    }
}

/// Serves HTTP/1, HTTP/2 and WebSocket with the routes of this name. [`Builder::http_filter`] adds the router.
pub(super) fn http(stat_prefix: &str, routes: &str) -> HttpConnectionManager {
    HttpConnectionManager {
        stat_prefix: stat_prefix.to_owned(),
        rds: Some(Rds { config_source: from_stream(), route_config_name: routes.to_owned() }),
        http_protocol_options: Some(Http1ProtocolOptions {
            accept_http_10: true,
            default_host_for_http_10: "localhost".to_owned(),
        }),
        upgrade_configs: vec![UpgradeConfig { upgrade_type: "websocket".to_owned() }],
        ..HttpConnectionManager::default()
    }
}

/// Like [`http`], for clients outside of the mesh: closes connections that send no request.
pub(super) fn public_http(stat_prefix: &str, routes: &str) -> HttpConnectionManager {
    let timeout = Some(duration(HEAD_TIMEOUT));
    HttpConnectionManager {
        common_http_protocol_options: Some(CommonHttpOptions {
            idle_timeout: timeout.clone(),
            ..Default::default()
        }),
        request_headers_timeout: timeout,
        ..http(stat_prefix, routes)
    }
}

#[cfg(test)]
mod tests {
    use discovery::{defaults::Defaults, registration::Registration};
    use serde_json::{Value, json};

    use super::*;

    #[test]
    fn a_gateway_listens_on_the_addresses_that_consul_and_nomad_configure() {
        let addrs = |config: Value, port| {
            let tagged = json!({ "wan": { "Address": "127.0.0.3", "Port": 2 }, "dns": { "Address": "gw.example", "Port": 3 } });
            let registration = json!({ "Address": "127.0.0.2", "Port": 1, "TaggedAddresses": tagged, "Proxy": { "Config": config } });
            let settings = Defaults::default().apply(&Registration::parse(&registration));
            gateway_addresses(&settings, port).iter().map(|it| format!("{it} ")).collect::<String>()
        };
        assert_eq!(addrs(json!({}), None), "127.0.0.2:1 ");
        assert_eq!(addrs(json!({ "bind_port": 7 }), None), "127.0.0.2:7 ");
        assert_eq!(addrs(json!({ "bind_port": 7 }), Some(9)), "127.0.0.2:9 ");
        assert_eq!(
            addrs(json!({ "envoy_mesh_gateway_bind_tagged_addresses": true }), Some(9)),
            "127.0.0.2:9 127.0.0.3:9 "
        );
        let any = |port| json!({ "envoy_gateway_bind_addresses": { "a": { "Address": "0.0.0.0", "Port": port } } });
        assert_eq!(addrs(any(1), None), "0.0.0.0:1 ");
        let mut only = any(5);
        only["envoy_gateway_no_default_bind"] = true.into();
        assert_eq!(addrs(only, None), "0.0.0.0:5 ");
    }
}
