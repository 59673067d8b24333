//! Reads registrations and configuration entries, in Consul's JSON.

use std::{
    collections::BTreeMap,
    net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, UdpSocket},
    time::Duration,
};

use api::{catalog::CONNECT_PROXY, config_entry::effects, json_record::timeout::NO_TIMEOUT};
use serde_json::Value;
use topology::{Datacenter, letter_case::is_same_name};
use tracing::warn;

use crate::{
    instance::HostPort,
    query::AgentApi,
    source::{Read, Refusal},
    watch::Watched,
};

/// Longest timeout in a registration.
const TIMEOUT_MAX: Duration = Duration::from_hours(24 * 365);

/// What an upstream of a registration connects to.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct UpstreamName {
    pub name: String,
    /// Whether the name is that of a prepared query.
    pub is_query: bool,
    /// `None` for the own datacenter, with failover.
    pub dc: Option<Datacenter>,
}

/// Where a sidecar finds its service.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum LocalTarget {
    Tcp(HostPort),
    Socket(String),
    /// It only calls others. Its sidecar still listens, for its health check.
    None,
}

/// A path of a service that is served without TLS and intentions.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ExposedPath {
    pub path: String,
    pub target: HostPort,
    pub is_http2: bool,
}

impl LocalTarget {
    pub fn of(proxy: &Value) -> Self {
        match text(&proxy["LocalServiceSocketPath"]) {
            Some(path) => Self::Socket(path.to_owned()),
            None => local_addr(proxy, &proxy["LocalServicePort"]).map_or(Self::None, Self::Tcp),
        }
    }
}

impl UpstreamName {
    pub fn of(upstream: &Value) -> Result<Self, &'static str> {
        if text(&upstream["DestinationPeer"]).is_some() {
            return Err("cluster peers are not supported");
        }
        let dc = text(&upstream["Datacenter"]).map(Datacenter::new).transpose();
        Ok(Self {
            name: text(&upstream["DestinationName"]).ok_or("it has no name")?.to_owned(),
            is_query: upstream["DestinationType"] == "prepared_query",
            dc: dc.map_err(|_| "its Datacenter is no valid name")?,
        })
    }
}

/// Returns the service of a sidecar, or the name of a gateway.
pub fn represented_service(registration: &Value) -> &str {
    let names = [&registration["Proxy"]["DestinationServiceName"], &registration["Service"]];
    names.into_iter().find_map(text).unwrap_or_default()
}

/// Returns where a proxy listens for an upstream.
pub fn upstream_addr(upstream: &Value) -> Result<SocketAddr, &'static str> {
    let port = port(&upstream["LocalBindPort"]).ok_or("it has no LocalBindPort")?;
    let ip = match text(&upstream["LocalBindAddress"]) {
        None => Ipv4Addr::LOCALHOST.into(),
        Some(host) => parse_ip(host).ok_or("its LocalBindAddress is no IP address")?,
    };
    Ok(SocketAddr::new(ip, port))
}

fn parse_ip(host: &str) -> Option<IpAddr> {
    if host == "localhost" { Some(Ipv4Addr::LOCALHOST.into()) } else { host.parse().ok() }
}

/// Follows a service of the agent. The last registration stays if the service is removed.
pub fn watch_registration(agent: &AgentApi, id: &str) -> Watched<Value> {
    Read::Registration(id.to_owned()).watch(agent, |response| response.json())
}

/// Returns the IDs of the proxies of the service with this ID. `services` are those of its agent.
pub fn sidecars_of(services: BTreeMap<String, Value>, id: &str) -> anyhow::Result<Vec<String>> {
    // The owner of any service can register a proxy that names this ID.
    let similar = services.iter().find(|(other, _)| is_same_name(other, id));
    let own = services.get(id).or(similar.map(|(_, it)| it));
    let name = own.and_then(|it| text(&it["Service"])).map(str::to_owned);
    let is_sidecar = |it: &Value| {
        let is = |field: &str, expected: &str| {
            text(&it["Proxy"][field]).is_some_and(|found| is_same_name(found, expected))
        };
        it["Kind"] == CONNECT_PROXY
            && is("DestinationServiceID", id)
            && name.as_ref().is_none_or(|name| is("DestinationServiceName", name))
    };
    let ids: Vec<_> =
        services.into_iter().filter(|(_, it)| is_sidecar(it)).map(|it| it.0).collect();
    anyhow::ensure!(
        !ids.is_empty(),
        "no sidecar proxy is registered for the service ID {id}, or the token may not read it: add \
         connect.sidecar_service to the definition of the service"
    );
    Ok(ids)
}

/// Follows a configuration entry; `null` while there is none.
pub fn watch_entry(agent: &AgentApi, kind: &str, name: &str) -> Watched<Value> {
    let query = Read::Entry { kind: kind.to_owned(), name: Some(name.to_owned()) };
    query.watch(agent, |response| match response.body {
        Err(Refusal::Absent(_)) => Ok(Value::Null),
        _ => response.json(),
    })
}

/// Returns where a registered proxy listens; `None` if it has no port.
pub fn registered_addr(registration: &Value) -> Option<SocketAddr> {
    let config = &registration["Proxy"]["Config"];
    let port = port(&config["bind_port"]).or(port(&registration["Port"]))?;
    let bound = text(&config["bind_address"]).and_then(parse_ip).map(|ip| (ip, port).into());
    let registered =
        || Some(own_or_any(SocketAddr::new(text(&registration["Address"])?.parse().ok()?, port)));
    Some(bound.or_else(registered).unwrap_or((Ipv4Addr::UNSPECIFIED, port).into()))
}

/// Like [`registered_addr`], for a port with mutual TLS. A proxy without an IP address has that of its
/// node, so it listens for both IPv4 and IPv6.
pub fn mesh_addr(registration: &Value) -> Option<SocketAddr> {
    let addr = registered_addr(registration)?;
    let given = [&registration["Proxy"]["Config"]["bind_address"], &registration["Address"]];
    let is_ipv4 = given.into_iter().filter_map(text).any(|ip| ip.parse::<Ipv4Addr>().is_ok());
    let any = Ipv6Addr::UNSPECIFIED;
    let is_dual = addr.ip().is_unspecified() && !is_ipv4 && UdpSocket::bind((any, 0)).is_ok();
    Some(if is_dual { (any, addr.port()).into() } else { addr })
}

/// Returns the exposed paths of a sidecar, by the address of their listener.
pub fn exposed_paths(registration: &Value) -> BTreeMap<SocketAddr, Vec<ExposedPath>> {
    let proxy = &registration["Proxy"];
    let read = |path: &Value| {
        let addr =
            SocketAddr::new(registered_addr(registration)?.ip(), port(&path["ListenerPort"])?);
        let exposed = ExposedPath {
            path: text(&path["Path"]).unwrap_or("/").to_owned(),
            target: local_addr(proxy, &path["LocalPathPort"])?,
            is_http2: path["Protocol"] == "http2",
        };
        Some((addr, exposed))
    };
    let mut listeners = BTreeMap::<_, Vec<_>>::new();
    for (addr, path) in list(&proxy["Expose"]["Paths"]).iter().filter_map(read) {
        if registered_addr(registration) == Some(addr) {
            warn!(%addr, path.path, "path not exposed: its ListenerPort is the port of the proxy");
            continue;
        }
        listeners.entry(addr).or_default().push(path);
    }
    listeners
}

fn local_addr(proxy: &Value, local_port: &Value) -> Option<HostPort> {
    let host = text(&proxy["LocalServiceAddress"]).unwrap_or("127.0.0.1").to_owned();
    Some(HostPort { host, port: port(local_port)? })
}

/// Returns where to listen for a registered address: there if it is an address of this machine, or
/// else on all addresses, as for a container behind a forwarded port.
pub fn own_or_any(addr: SocketAddr) -> SocketAddr {
    let is_own = UdpSocket::bind((addr.ip(), 0)).is_ok();
    match addr {
        _ if is_own => addr,
        SocketAddr::V4(_) => (Ipv4Addr::UNSPECIFIED, addr.port()).into(),
        SocketAddr::V6(_) => (Ipv6Addr::UNSPECIFIED, addr.port()).into(),
    }
}

/// Returns a field of an object in any spelling, such as `max_failures` or `MaxFailures`. In settings
/// that agents do not interpret, a block of HCL is a list of one object.
pub fn field<'a>(object: &'a Value, name: &str) -> &'a Value {
    fn letters(name: &str) -> impl Iterator<Item = u8> {
        name.bytes().filter(|byte| *byte != b'_').map(|byte| byte.to_ascii_lowercase())
    }
    let mut fields = object.get(0).unwrap_or(object).as_object().into_iter().flatten();
    fields.find(|(key, _)| letters(key).eq(letters(name))).map_or(&Value::Null, |(_, value)| value)
}

/// Returns a time that is not 0.
pub fn milliseconds(value: &Value) -> Option<Duration> {
    Some(Duration::from_millis(number(value)?).min(TIMEOUT_MAX))
}

/// Like [`milliseconds`], for a timeout that 0 or less turns off.
pub fn optional_timeout(value: &Value) -> Option<Duration> {
    let number = value.as_f64().or_else(|| value.as_str()?.parse().ok())?;
    if number > 0.0 { milliseconds(value) } else { Some(NO_TIMEOUT) }
}

/// Returns a text that is not empty.
pub fn text(value: &Value) -> Option<&str> {
    value.as_str().filter(|text| !text.is_empty())
}

/// Returns a number above 0.
pub fn number(value: &Value) -> Option<u64> {
    effects::whole_number(value)?.try_into().ok().filter(|number| *number > 0)
}

pub fn port(value: &Value) -> Option<u16> {
    number(value)?.try_into().ok()
}

pub fn list(value: &Value) -> &[Value] {
    value.as_array().map_or(&[], Vec::as_slice)
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn a_proxy_with_the_address_of_its_node_also_listens_for_ipv6() {
        let has_ipv6 = UdpSocket::bind("[::]:0").is_ok();
        assert_eq!(mesh_addr(&json!({ "Port": 1 })).unwrap().is_ipv6(), has_ipv6);
        let bound = json!({ "Port": 1, "Proxy": { "Config": { "bind_address": "0.0.0.0" } } });
        assert!(mesh_addr(&bound).unwrap().is_ipv4());
        let local = json!({ "Port": 1, "Proxy": { "Config": { "bind_address": "localhost" } } });
        assert_eq!(mesh_addr(&local).unwrap().to_string(), "127.0.0.1:1");
    }

    #[test]
    fn a_service_whose_id_differs_in_case_does_not_provide_the_sidecar() {
        let proxy = |name, id| json!({ "Kind": CONNECT_PROXY, "Proxy": { "DestinationServiceName": name, "DestinationServiceID": id } });
        let services = json!({
            "API": { "Service": "other" }, "API-proxy": proxy("other", "API"),
            "api": { "Service": "api" }, "api-proxy": proxy("api", "api"),
        });
        let found = sidecars_of(serde_json::from_value(services).unwrap(), "api");
        assert_eq!(found.unwrap(), ["api-proxy"]);
    }

    #[test]
    fn an_exposed_path_does_not_take_the_port_of_the_mesh() {
        let paths = [1, 2].map(|port| json!({ "ListenerPort": port, "LocalPathPort": 80 }));
        let registration = json!({ "Port": 1, "Proxy": { "Expose": { "Paths": paths } } });
        assert_eq!(Vec::from_iter(exposed_paths(&registration).keys().map(SocketAddr::port)), [2]);
    }

    #[test]
    fn a_proxy_without_a_local_address_listens_on_all_addresses() {
        let addr = |host| registered_addr(&json!({ "Address": host, "Port": 1 })).unwrap();
        assert_eq!(addr("127.0.0.2").to_string(), "127.0.0.2:1");
        assert_eq!([addr("web.example"), addr("")].map(|it| it.to_string()), ["0.0.0.0:1"; 2]);
    }
}
