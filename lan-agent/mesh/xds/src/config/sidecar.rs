//! A sidecar: a public listener in front of one service, a local one for each upstream, and one for each
//! exposed path. Listeners are named by their address, so that Envoy replaces them without a gap.

use std::net::SocketAddr;

use api::{http_route::HttpMatch, protocol::Protocol};
use discovery::{
    chain::ChainQuery,
    records::{
        ExposedPath, LocalTarget, UpstreamName, exposed_paths, list, mesh_addr, milliseconds,
        number, text, upstream_addr,
    },
};
use serde_json::{Value, json};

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
        let proxy = &self.registration["Proxy"];
        if self.add_leaf(self.service) {
            list(&proxy["Upstreams"]).iter().for_each(|upstream| self.upstream_listener(upstream));
        }
        let Some(addr) = mesh_addr(self.registration) else { return };
        self.public_listener(addr);
        for (addr, paths) in exposed_paths(self.registration) {
            self.exposed_listener(addr, paths);
        }
    }

    fn public_listener(&mut self, addr: SocketAddr) {
        let proxy = &self.registration["Proxy"];
        let setting = |key: &str| &proxy["Config"][key];
        let protocol =
            text(setting("protocol")).and_then(|it| Protocol::parse(it).ok()).unwrap_or_default();
        let source = HostSource::Local(LocalTarget::of(proxy));
        let connections_max = number(setting("max_inbound_connections"));
        let plan = ClusterPlan {
            protocol,
            connect_timeout: milliseconds(setting("local_connect_timeout_ms"))
                .unwrap_or(CONNECT_TIMEOUT),
            limits: json!({ "max_connections": connections_max }),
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
        let (name, balance) =
            (format!("{PUBLIC_LISTENER}:{addr}"), setting("balance_inbound_connections"));
        let public =
            listener::listener(&name, dual_address(addr), TrafficDirection::Inbound, chains);
        self.add_listener(listener::balanced(public, balance), false);
    }

    fn upstream_listener(&mut self, upstream: &Value) {
        let found =
            UpstreamName::of(upstream).and_then(|name| Ok((name, local_address(upstream)?)));
        let (name, (place, address)) = match found {
            Ok(found) => found,
            Err(reason) => {
                return self
                    .config
                    .unsupported
                    .push(format!("the upstream {}: {reason}", upstream["DestinationName"]));
            }
        };
        let defaults = self.defaults;
        let settings = defaults.upstream(&name.name, &self.registration["Proxy"], upstream);
        let forwarding = if name.is_query {
            Some(self.query_upstream(&name, &settings))
        } else {
            let query = ChainQuery {
                service: name.name.clone(),
                dc: name.dc.clone(),
                protocol: settings.protocol(),
            };
            self.service_upstream(&query, &settings)
        };
        let dc = name.dc.as_ref().map_or(self.dc, |dc| dc.as_str());
        let (key, stat_prefix) = (
            format!("{UPSTREAM_PREFIX}{place}"),
            format!("upstream.{}.default.default.{dc}", name.name),
        );
        let filter = match forwarding {
            None => return,
            Some(Forwarding::Tcp(cluster)) => self.tcp_filter(&stat_prefix, &cluster),
            Some(Forwarding::Http(routes)) => {
                let routes = route::configuration(&key, vec![route::only_host(&name.name, routes)]);
                self.config.snapshot.add(&key, &routes, false);
                self.http_filter(listener::http(&stat_prefix, &key))
            }
        };
        let (chains, balance) =
            (vec![listener::chain(vec![filter])], settings.get("balance_outbound_connections"));
        let local = listener::listener(&key, address, TrafficDirection::Outbound, chains);
        self.add_listener(listener::balanced(local, balance), false);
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
fn local_address(upstream: &Value) -> Result<(String, Address), &'static str> {
    let Some(path) = text(&upstream["LocalBindSocketPath"]) else {
        return upstream_addr(upstream).map(|addr| (addr.to_string(), socket_address(addr)));
    };
    let mode =
        text(&upstream["LocalBindSocketMode"]).map_or(Ok(0), |mode| u32::from_str_radix(mode, 8));
    let mode = mode
        .ok()
        .filter(|mode| *mode <= 0o777)
        .ok_or("its LocalBindSocketMode is no octal mode")?;
    Ok((path.to_owned(), pipe_address(path, mode)))
}
