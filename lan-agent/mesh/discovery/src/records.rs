//! Finds and follows the registrations and configuration entries at an agent.

use std::{
    collections::BTreeMap,
    net::{Ipv4Addr, Ipv6Addr, SocketAddr, UdpSocket},
};

use api::catalog::CONNECT_PROXY;
use serde_json::Value;
use topology::letter_case::is_same_name;

use crate::{
    query::AgentApi,
    registration::Registration,
    source::{Read, Refusal, Reply},
    watch::Watched,
};

/// Follows a service of the agent. The last registration stays if the service is removed.
pub fn watch_registration(agent: &AgentApi, id: &str) -> Watched<Registration> {
    Read::Registration(id.to_owned()).watch(agent, Reply::registration)
}

/// Follows a configuration entry; `null` while there is none.
pub fn watch_entry(agent: &AgentApi, kind: &str, name: &str) -> Watched<Value> {
    let query = Read::Entry { kind: kind.to_owned(), name: Some(name.to_owned()) };
    query.watch(agent, |response| match response.body {
        Err(Refusal::Absent(_)) => Ok(Value::Null),
        _ => response.json(),
    })
}

/// Returns the IDs of the proxies of the service with this ID. `services` is the answer of
/// `/v1/agent/services`.
pub fn sidecars_of(services: BTreeMap<String, Value>, id: &str) -> anyhow::Result<Vec<String>> {
    // The owner of any service can register a proxy that names this ID, so the name must match, too.
    let similar = services.iter().find(|(other, _)| is_same_name(other, id));
    let destination = services.get(id).or(similar.map(|(_, service)| service));
    let name = destination.map(Registration::parse).unwrap_or_default().service;
    let is_sidecar = |Registration { kind, proxy, .. }: Registration| {
        kind == CONNECT_PROXY
            && !id.is_empty()
            && is_same_name(&proxy.destination_service_id, id)
            && (name.is_empty() || is_same_name(&proxy.destination_service_name, &name))
    };
    let sidecars =
        services.into_iter().filter(|(_, service)| is_sidecar(Registration::parse(service)));
    let ids: Vec<_> = sidecars.map(|(proxy_id, _)| proxy_id).collect();
    anyhow::ensure!(
        !ids.is_empty(),
        "no sidecar proxy is registered for the service ID {id}, or the token may not read it: add \
         connect.sidecar_service to the definition of the service"
    );
    Ok(ids)
}

/// Returns where to listen for a registered address: there if it is an address of this machine, or
/// else on all addresses, as for a container behind a forwarded port.
pub fn own_or_any(addr: SocketAddr) -> SocketAddr {
    if UdpSocket::bind((addr.ip(), 0)).is_ok() {
        return addr;
    }
    match addr {
        SocketAddr::V4(_) => (Ipv4Addr::UNSPECIFIED, addr.port()).into(),
        SocketAddr::V6(_) => (Ipv6Addr::UNSPECIFIED, addr.port()).into(),
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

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
}
