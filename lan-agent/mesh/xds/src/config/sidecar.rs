//! A sidecar: a public listener in front of one service, a local one for each upstream, and one for each
//! exposed path. Listeners are named by their address, so that Envoy replaces them without a gap.

use std::{
    net::{Ipv4Addr, SocketAddr},
    time::Duration,
};

use api::{discovery_chain::Protocol, http_route::HttpMatch};
use discovery::{
    chain::ChainQuery,
    instance::HostPort,
    records::{
        UpstreamName, list, milliseconds, number, port, registered_addr, text, upstream_addr,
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
    encoding::{pipe_address, socket_address},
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
        let Some(addr) = registered_addr(self.registration) else { return };
        self.public_listener(addr);
        let exposed = [proxy, &self.defaults.service, &self.defaults.global]
            .map(|it| list(&it["Expose"]["Paths"]));
        let paths = exposed.into_iter().find(|paths| !paths.is_empty()).unwrap_or_default();
        for paths in by_listener_port(paths) {
            self.exposed_listener(addr, &paths);
        }
    }

    fn public_listener(&mut self, addr: SocketAddr) {
        let (proxy, defaults) = (&self.registration["Proxy"], self.defaults);
        let setting = |key| defaults.inbound(proxy, key);
        // In registrations, 0 disables a timeout. Entries cannot tell it from a missing one.
        let timeout = |key| {
            milliseconds(setting(key)).or((proxy["Config"][key] == 0).then_some(Duration::ZERO))
        };
        let protocol =
            text(setting("protocol")).and_then(|it| Protocol::parse(it).ok()).unwrap_or_default();
        let source = match text(&proxy["LocalServiceSocketPath"]) {
            Some(path) => HostSource::LocalSocket(path.to_owned()),
            // A client without a port still needs the listener for its health check.
            None => self.local_port(port(&proxy["LocalServicePort"]).unwrap_or(1)),
        };
        let connections_max = number(setting("max_inbound_connections"));
        let plan = ClusterPlan {
            is_http2: protocol.is_http2(),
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
            handshake_timeout: milliseconds(setting("handshake_timeout_ms")),
            request_timeout: timeout("local_request_timeout_ms"),
            idle_timeout: timeout("local_idle_timeout_ms"),
            connections_max,
        };
        let Some(chain) = self.inbound_chain(&inbound) else { return };
        let (name, balance) =
            (format!("{PUBLIC_LISTENER}:{addr}"), setting("balance_inbound_connections"));
        let public = listener::listener(
            &name,
            socket_address(addr),
            TrafficDirection::Inbound,
            balance,
            vec![chain],
        );
        self.config.snapshot.add(&name, &public, false);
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
            Some(Forwarding::Tcp(cluster)) => {
                listener::filter(&listener::tcp_proxy(&stat_prefix, &cluster))
            }
            Some(Forwarding::Http(routes)) => {
                let routes = route::configuration(&key, vec![route::only_host(&name.name, routes)]);
                self.config.snapshot.add(&key, &routes, false);
                listener::filter(&listener::http(&stat_prefix, &key))
            }
        };
        let (chains, balance) =
            (vec![listener::chain(vec![filter])], settings.get("balance_outbound_connections"));
        let local = listener::listener(&key, address, TrafficDirection::Outbound, balance, chains);
        self.config.snapshot.add(&key, &local, false);
    }

    /// Serves some paths of the service without TLS and intentions, usually for health checks.
    fn exposed_listener(
        &mut self,
        public: SocketAddr,
        (listener_port, paths): &(u16, Vec<&Value>),
    ) {
        let mut routes = Vec::new();
        for path in paths {
            let http = HttpMatch {
                path_exact: text(&path["Path"]).unwrap_or("/").into(),
                ..HttpMatch::default()
            };
            let Some(port) = port(&path["LocalPathPort"]) else { continue };
            let is_http2 = path["Protocol"] == "http2";
            let plan = ClusterPlan {
                is_http2,
                ..ClusterPlan::new(self.local_port(port), Security::Plain)
            };
            let (cluster, _) = self.add_cluster(&format!("exposed_cluster_{port}"), plan);
            routes.push(route::direct(&http, &cluster, RouteAction::default()));
        }
        let addr = SocketAddr::new(public.ip(), *listener_port);
        let name = format!("exposed_path:{addr}");
        let routes = route::configuration(&name, vec![route::only_host("exposed", routes)]);
        self.config.snapshot.add(&name, &routes, false);
        let http = HttpConnectionManager {
            upgrade_configs: Vec::new(),
            ..listener::public_http("exposed_path", &name)
        };
        let chains = vec![listener::chain(vec![listener::filter(&http)])];
        let exposed = listener::listener(
            &name,
            socket_address(addr),
            TrafficDirection::Inbound,
            &Value::Null,
            chains,
        );
        self.config.snapshot.add(&name, &exposed, false);
    }

    fn local_port(&self, port: u16) -> HostSource {
        let host = text(&self.registration["Proxy"]["LocalServiceAddress"]);
        HostSource::Local(HostPort {
            host: host.map_or(Ipv4Addr::LOCALHOST.to_string(), str::to_owned),
            port,
        })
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

fn by_listener_port(paths: &[Value]) -> impl Iterator<Item = (u16, Vec<&Value>)> {
    let mut ports = std::collections::BTreeMap::<u16, Vec<&Value>>::new();
    for (port, path) in paths.iter().filter_map(|it| Some((port(&it["ListenerPort"])?, it))) {
        ports.entry(port).or_default().push(path);
    }
    ports.into_iter()
}
