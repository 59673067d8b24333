//! A sidecar: a public listener in front of one service, a local one for each upstream, and one for each
//! exposed path. Listeners are named by their address, so that Envoy replaces them without a gap.

use std::net::SocketAddr;

use api::{http_route::HttpMatch, protocol::Protocol};
use discovery::{
    chain::ChainQuery,
    settings::{ExposedPath, LocalTarget},
    upstream::{EXACT_BALANCE, Limits, Upstream},
};
use serde_json::json;

use super::{
    Builder, LOCAL_CLUSTER, UPSTREAM_PREFIX,
    cluster::{CONNECT_TIMEOUT, ClusterPlan, HostSource, Security},
    inbound::Inbound,
    listener, route,
    upstream::Forwarding,
};
use crate::{
    encoding::{dual_address, pipe_address, socket_address},
    messages::{Address, HttpConnectionManager, RouteAction, TrafficDirection},
};

/// As in Consul's statistics.
const PUBLIC_LISTENER: &str = "public_listener";

impl Builder<'_> {
    pub(super) fn sidecar(&mut self) {
        let settings = self.settings;
        if self.add_leaf(self.service) {
            for upstream in &settings.registration.proxy.upstreams {
                self.upstream_listener(upstream);
            }
        }
        let Some(addr) = settings.mesh_addr() else { return };
        self.public_listener(addr);
        for (addr, paths) in settings.exposed_paths() {
            self.exposed_listener(addr, paths);
        }
    }

    fn public_listener(&mut self, addr: SocketAddr) {
        let options = &self.settings.options;
        let protocol = options.protocol;
        let source = HostSource::Local(self.settings.local_target());
        let limits =
            Limits { max_connections: options.max_inbound_connections, ..Limits::default() };
        let plan = ClusterPlan {
            protocol,
            connect_timeout: options.local_connect_timeout.unwrap_or(CONNECT_TIMEOUT),
            limits: Some(limits),
            ..ClusterPlan::new(source, Security::Plain)
        };
        let inbound = Inbound {
            name: PUBLIC_LISTENER,
            service: self.service,
            protocol,
            cluster: &self.add_cluster(LOCAL_CLUSTER, plan).0,
            server_names: Vec::new(),
            request_timeout: None,
            rewrites_host: false,
        };
        let Some(chains) = self.inbound_chains(&inbound) else { return };
        let name = format!("{PUBLIC_LISTENER}:{addr}");
        let public =
            listener::listener(&name, dual_address(addr), TrafficDirection::Inbound, chains);
        let is_exact = options.balance_inbound_connections == EXACT_BALANCE;
        self.add_listener(listener::balanced(public, is_exact), false);
    }

    fn upstream_listener(&mut self, upstream: &Upstream) {
        let found = upstream.name().and_then(|name| Ok((name, local_address(upstream)?)));
        let (name, (place, address)) = match found {
            Ok(found) => found,
            Err(reason) => {
                let quoted = json!(upstream.destination_name);
                return self.config.unsupported.push(format!("the upstream {quoted}: {reason}"));
            }
        };
        let own_mode =
            upstream.gateway_mode.or(self.settings.registration.proxy.layer.gateway_mode);
        let settings = self.defaults.upstream(&name.name, &upstream.config, own_mode);
        let forwarding = if name.is_query {
            Some(self.query_upstream(&name, &settings))
        } else {
            let query = ChainQuery {
                service: name.name.clone(),
                dc: name.dc.clone(),
                protocol: settings.protocol,
            };
            self.service_upstream(&query, &settings)
        };
        let dc = name.dc.as_ref().map_or(self.dc, |dc| dc.as_str());
        let key = format!("{UPSTREAM_PREFIX}{place}");
        let stat_prefix = format!("upstream.{}.default.default.{dc}", name.name);
        let filter = match forwarding {
            None => return,
            Some(Forwarding::Tcp(cluster)) => self.tcp_filter(&stat_prefix, &cluster),
            Some(Forwarding::Http(routes)) => {
                let routes = route::configuration(&key, vec![route::only_host(&name.name, routes)]);
                self.config.snapshot.add(&key, &routes, false);
                self.http_filter(listener::http(&stat_prefix, &key))
            }
        };
        let chains = vec![listener::chain(vec![filter])];
        let local = listener::listener(&key, address, TrafficDirection::Outbound, chains);
        self.add_listener(listener::balanced(local, settings.has_exact_balance), false);
    }

    /// Serves some paths of the service without TLS and intentions, usually for health checks.
    fn exposed_listener(&mut self, addr: SocketAddr, paths: Vec<ExposedPath>) {
        let mut routes = Vec::new();
        for ExposedPath { path, target, is_http2 } in paths {
            let http = HttpMatch { path_exact: path.into(), ..HttpMatch::default() };
            let port = target.port;
            let plan = ClusterPlan {
                protocol: if is_http2 { Protocol::Http2 } else { Protocol::Http },
                ..ClusterPlan::new(HostSource::Local(LocalTarget::Tcp(target)), Security::Plain)
            };
            let (cluster, _) = self.add_cluster(&format!("exposed_cluster_{port}"), plan);
            routes.push(route::direct(&http, &cluster, RouteAction::default()));
        }
        let name = format!("exposed_path:{addr}");
        let routes = route::configuration(&name, vec![route::only_host("exposed", routes)]);
        self.config.snapshot.add(&name, &routes, false);
        let http = HttpConnectionManager {
            upgrade_configs: Vec::new(),
            ..listener::public_http("exposed_path", &name)
        };
        let chains = vec![listener::chain(vec![self.http_filter(http)])];
        let exposed =
            listener::listener(&name, socket_address(addr), TrafficDirection::Inbound, chains);
        self.add_listener(exposed, false);
    }
}

/// Returns where an upstream listens, as a text and for Envoy.
fn local_address(upstream: &Upstream) -> Result<(String, Address), &'static str> {
    let path = &upstream.local_bind_socket_path;
    if path.is_empty() {
        return upstream.bind_addr().map(|addr| (addr.to_string(), socket_address(addr)));
    }
    let parsed = match upstream.local_bind_socket_mode.as_str() {
        "" => Ok(0),
        digits => u32::from_str_radix(digits, 8),
    };
    let mode = parsed
        .ok()
        .filter(|mode| *mode <= 0o777)
        .ok_or("its LocalBindSocketMode is no octal mode")?;
    Ok((path.to_owned(), pipe_address(path, mode)))
}
