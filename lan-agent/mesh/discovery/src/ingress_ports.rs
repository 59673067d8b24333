//! Which ports an ingress gateway listens on, and which service a host name stands for.

use std::{collections::BTreeMap, time::Duration};

use api::{config_entry::mesh::ListenerTls, http_route::HeaderChanges, intention::WILDCARD};
use serde::Deserialize;
use serde_json::Value;
use topology::Datacenter;
use tracing::warn;

use crate::{
    tolerant::decode,
    upstream::{Limits, PassiveHealthCheck, UpstreamOptions},
};

/// Time for the head of a request, also between requests. Longer than the minute for which load
/// balancers usually keep their connections.
pub const HEAD_TIMEOUT: Duration = Duration::from_secs(75);

/// Longest name in DNS.
const HOST_LEN_MAX: usize = 253;

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum IngressPort {
    /// Connections go to this service.
    Tcp(String),
    Http(HostRoutes),
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct IngressListener {
    pub served: IngressPort,
    pub tls: Option<ListenerTls>,
    /// The limits and passive health checks, by the name of the service in lower case, or `*`.
    pub upstreams: BTreeMap<String, UpstreamOptions>,
}

/// The services of a port. All names are in lower case.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct HostRoutes {
    /// Services by host name. A name may be `*`, or start with `*.`.
    pub hosts: BTreeMap<String, String>,
    /// Services that are found by their names in DNS; `*` for all.
    pub by_dns_name: Vec<String>,
    /// By the name of the service, or `*`.
    pub headers: BTreeMap<String, HeaderChanges>,
}

#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct Target {
    pub service: String,
    /// `None` for the own datacenter, with failover.
    pub dc: Option<Datacenter>,
}

#[derive(Default, Deserialize)]
struct IngressEntry {
    tls: TlsFields,
    listeners: Vec<ListenerFields>,
    defaults: ServiceLimits,
}

#[derive(Deserialize)]
struct ListenerFields {
    port: u16,
    protocol: String,
    tls: TlsFields,
    services: Vec<ServiceFields>,
    /// For [`ListenerTls`], with which servers validate the listener, too.
    #[serde(rename = ".written")]
    written: Value,
}

#[derive(Deserialize)]
struct ServiceFields {
    name: Option<String>,
    hosts: Vec<String>,
    tls: TlsFields,
    #[serde(rename = ".headers")]
    headers: HeaderChanges,
    #[serde(rename = ".limits")]
    limits: ServiceLimits,
}

/// The fields that a service has in common with `Defaults` of the entry.
#[derive(Default, Deserialize)]
struct ServiceLimits {
    max_connections: u64,
    max_pending_requests: u64,
    max_concurrent_requests: u64,
    passive_health_check: Option<PassiveHealthCheck>,
}

#[derive(Default, Deserialize)]
struct TlsFields {
    /// Not supported.
    sds: Value,
}

impl TlsFields {
    /// Nomad sends an empty `SDS` with all TLS settings.
    fn uses_sds(&self) -> bool {
        let mut fields = self.sds.as_object().into_iter().flat_map(|fields| fields.values());
        fields.any(|value| !value.is_null() && value != "")
    }
}

impl IngressPort {
    /// Returns what a port with TLS offers in ALPN.
    pub fn protocols(&self) -> &'static [&'static str] {
        match self {
            Self::Tcp(_) => &[],
            Self::Http(_) => &["h2", "http/1.1"],
        }
    }
}

impl HostRoutes {
    /// `host` has no port. `domain` is that of the agent's DNS names.
    pub fn resolve(&self, host: &str, domain: &str) -> Option<Target> {
        if host.len() > HOST_LEN_MAX {
            return None;
        }
        let host = host.trim_end_matches('.').to_ascii_lowercase();
        let configured =
            |pattern: &str| Some(Target { service: self.hosts.get(pattern)?.clone(), dc: None });
        let is_exposed = |target: &Target| {
            self.by_dns_name.iter().any(|name| name == WILDCARD || *name == target.service)
        };
        let mut suffixes = host.match_indices('.').map(|(at, _)| format!("*{}", &host[at..]));
        configured(&host)
            .or_else(|| parse_dns_name(&host, domain).filter(is_exposed))
            .or_else(|| suffixes.find_map(|pattern| configured(&pattern)))
            .or_else(|| configured(WILDCARD))
    }

    /// Tells whether a service is listed, and not only covered by `*`.
    pub fn names(&self, service: &str) -> bool {
        self.by_dns_name.iter().chain(self.hosts.values()).any(|name| name == service)
    }

    /// Returns the changes of the messages of a service.
    pub fn headers_of(&self, service: &str) -> Option<&HeaderChanges> {
        self.headers.get(service).or_else(|| self.headers.get(WILDCARD))
    }
}

/// Parses `SERVICE.service[.DC].DOMAIN`, also with `ingress` or `connect` in the second place.
fn parse_dns_name(host: &str, domain: &str) -> Option<Target> {
    let labels: Vec<&str> = host.strip_suffix(domain)?.strip_suffix('.')?.split('.').collect();
    let is_valid = |label: &&str| {
        !label.is_empty()
            && label.bytes().all(|it| it.is_ascii_alphanumeric() || b"-_".contains(&it))
    };
    let dc = match labels[..] {
        [_, "service" | "ingress" | "connect"] => None,
        [_, "service" | "ingress" | "connect", dc] => Some(dc.parse().ok()?),
        _ => return None,
    };
    labels.iter().all(is_valid).then(|| Target { service: labels[0].to_owned(), dc })
}

/// Reads an `ingress-gateway` entry. Listeners whose TLS is not supported are left out, rather than
/// opened without it.
pub fn from_entry(written: &Value) -> BTreeMap<u16, IngressListener> {
    let entry: IngressEntry = decode(written);
    let mut ports = BTreeMap::new();
    for listener in entry.listeners.iter().filter(|listener| listener.port != 0) {
        let ListenerFields { port, services, .. } = listener;
        let of_services = services.iter().map(|service| &service.tls);
        if of_services.chain([&entry.tls, &listener.tls]).any(TlsFields::uses_sds) {
            warn!(port, "listener not opened: TLS.SDS is not supported: use CertFile and KeyFile");
            continue;
        }
        let parsed = ListenerTls::parse(written, &listener.written);
        let Ok(tls) = parsed.inspect_err(|error| warn!(port, %error, "listener not opened")) else {
            continue;
        };
        let upstreams = services.iter().filter_map(|service| {
            let name = service.name.as_ref()?.to_lowercase();
            Some((name, upstream_options(&service.limits, &entry.defaults)))
        });
        let upstreams = upstreams.collect();
        let served = match listener.protocol.as_str() {
            "" | "tcp" => {
                services.first().and_then(|service| service.name.clone()).map(IngressPort::Tcp)
            }
            _ => Some(IngressPort::Http(host_routes(services))),
        };
        ports.extend(served.map(|served| (*port, IngressListener { served, tls, upstreams })));
    }
    if ports.is_empty() {
        warn!("no listeners: write an ingress-gateway entry with the name of the gateway");
    }
    ports
}

/// Each limit has its own default, but a passive health check replaces the default one as a whole.
fn upstream_options(own: &ServiceLimits, defaults: &ServiceLimits) -> UpstreamOptions {
    let or_default = |limit: u64, default: u64| if limit == 0 { default } else { limit };
    let limits = Limits {
        max_connections: or_default(own.max_connections, defaults.max_connections),
        max_pending_requests: or_default(own.max_pending_requests, defaults.max_pending_requests),
        max_concurrent_requests: or_default(
            own.max_concurrent_requests,
            defaults.max_concurrent_requests,
        ),
        ..Limits::default()
    };
    let check = own.passive_health_check.as_ref().or(defaults.passive_health_check.as_ref());
    UpstreamOptions {
        // Without any limit here, those of the gateway's `service-defaults` apply.
        limits: (limits != Limits::default()).then_some(limits),
        passive_health_check: check.cloned(),
        ..UpstreamOptions::default()
    }
}

fn host_routes(services: &[ServiceFields]) -> HostRoutes {
    let mut routes = HostRoutes::default();
    for service in services {
        let Some(name) = service.name.as_deref().map(str::to_lowercase) else { continue };
        for host in service.hosts.iter().filter(|host| !host.is_empty()) {
            let host = host.rsplit_once(':').map_or(host.as_str(), |(host, _port)| host);
            routes.hosts.insert(host.to_ascii_lowercase(), name.clone());
        }
        if service.headers.check().is_ok() {
            routes.headers.insert(name.clone(), service.headers.clone());
        }
        if service.hosts.is_empty() {
            routes.by_dns_name.push(name);
        }
    }
    routes
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn routes(services: Value) -> impl Fn(&str) -> Option<String> {
        let routes = host_routes(&decode::<Vec<_>>(&services));
        move |host| {
            routes.resolve(host, "consul").map(|Target { service, dc }| match dc {
                Some(dc) => format!("{service} in {dc}"),
                None => service,
            })
        }
    }

    #[test]
    fn dns_names_select_the_service_and_the_datacenter() {
        let resolve = routes(json!([{ "Name": "*" }]));
        assert_eq!(resolve("Web.service.consul.").as_deref(), Some("web"));
        assert_eq!(resolve("web.ingress.dc2.consul").as_deref(), Some("web in dc2"));
        for host in ["", "consul", ".service.consul", "a.service.xconsul", "a.node.consul"] {
            assert_eq!(resolve(host), None, "{host}");
        }
        assert_eq!(resolve("web.service.*.consul"), None);
    }

    #[test]
    fn only_listed_services_are_exposed_and_the_most_specific_name_wins() {
        let resolve = routes(json!([
            { "Name": "web" },
            { "Name": "api", "Hosts": ["API.example.com:8080", "*.v2.example.com"] },
            { "Name": "shop", "Hosts": ["*.example.com"] },
        ]));
        assert_eq!(resolve("web.service.consul").as_deref(), Some("web"));
        assert_eq!(resolve("api.example.com").as_deref(), Some("api"));
        assert_eq!(resolve("a.v2.example.com").as_deref(), Some("api"));
        assert_eq!(resolve("a.b.example.com").as_deref(), Some("shop"));
        for host in ["db.service.consul", "api.service.consul", "example.com"] {
            assert_eq!(resolve(host), None, "{host}");
        }
    }

    #[test]
    fn each_limit_of_a_service_falls_back_to_the_defaults_in_any_spelling() {
        let services = json!([{ "Name": "DB", "MaxConnections": 1, "MaxPendingRequests": 0 }]);
        let ports = from_entry(&json!({
            "Defaults": { "MaxConnections": 2, "max_pending_requests": "3", "passive_health_check": [{}] },
            "Listeners": [{ "Port": 1, "Services": services }],
        }));
        let options = &ports[&1].upstreams["db"];
        let expected = Limits { max_connections: 1, max_pending_requests: 3, ..Limits::default() };
        assert_eq!(options.limits, Some(expected));
        assert!(options.passive_health_check.is_some());
    }

    #[test]
    fn listeners_that_ask_for_tls_are_not_opened_without_it() {
        let services = json!([{ "Name": "db" }]);
        let mut entry = json!({ "Listeners": [
            { "Port": 1, "Services": services },
            { "Port": 2, "Services": services, "TLS": { "Enabled": true } },
        ] });
        let has_tls =
            |entry: &Value| Vec::from_iter(from_entry(entry).values().map(|it| it.tls.is_some()));
        assert_eq!(has_tls(&entry), [false, true]);
        entry["TLS"] = json!({ "Enabled": true });
        assert_eq!(has_tls(&entry), [true, true]);
        entry["TLS"] = json!({ "Enabled": true, "SDS": {} });
        assert_eq!(has_tls(&entry), [true, true]);
        entry["TLS"] = json!({ "SDS": { "ClusterName": "sds" } });
        assert_eq!(from_entry(&entry), BTreeMap::new());
    }
}
