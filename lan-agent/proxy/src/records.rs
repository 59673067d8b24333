//! Reads registrations and configuration entries, in Consul's JSON.

use std::net::{Ipv4Addr, SocketAddr};

use cli::client::AgentConnection;
use hyper::StatusCode;
use serde_json::Value;

use crate::{
    error::ProxyError,
    socket::own_or_any,
    watch::{Query, Watched},
};

/// Waits until the agent has a service, and follows it. The last registration stays if the service is
/// removed, or replaced by one of another kind.
pub(crate) async fn watch_registration(
    agent: &AgentConnection,
    id: &str,
    kind: &'static str,
) -> Result<Watched<Value>, ProxyError> {
    let query = Query::new(format!("/v1/agent/service/{id}"));
    let mut all = query.watch(agent, |response| response.json::<Value>());
    if all.get().await["Kind"] != kind {
        return Err(ProxyError::OtherKind { id: id.to_owned(), expected: kind });
    }
    Ok(Watched::computed(|publisher| async move {
        loop {
            let registration = all.latest().await;
            if registration["Kind"] == kind {
                publisher.set(Value::clone(&registration));
            }
            all.changed().await;
        }
    }))
}

/// Follows a configuration entry; `null` while there is none.
pub(crate) fn watch_entry(agent: &AgentConnection, kind: &str, name: &str) -> Watched<Value> {
    let query = Query::new(format!("/v1/config/{kind}/{name}")).with("stale", "");
    query.watch(agent, |response| match response.status {
        StatusCode::NOT_FOUND => Ok(Value::Null),
        _ => response.json(),
    })
}

/// Returns where a registered proxy listens; `None` if it has no port.
pub(crate) fn registered_addr(registration: &Value) -> Option<SocketAddr> {
    let config = &registration["Proxy"]["Config"];
    let port = port(&config["bind_port"]).or(port(&registration["Port"]))?;
    let addr = |ip: &Value| Some(SocketAddr::new(text(ip)?.parse().ok()?, port));
    let registered = || addr(&registration["Address"]).map(own_or_any);
    let any = (Ipv4Addr::UNSPECIFIED, port).into();
    Some(addr(&config["bind_address"]).or_else(registered).unwrap_or(any))
}

/// Returns a text that is not empty.
pub(crate) fn text(value: &Value) -> Option<&str> {
    value.as_str().filter(|text| !text.is_empty())
}

/// Returns a number that is not 0. Opaque settings may have it as a text.
pub(crate) fn number(value: &Value) -> Option<u64> {
    value.as_u64().or_else(|| value.as_str()?.parse().ok()).filter(|number| *number > 0)
}

pub(crate) fn port(value: &Value) -> Option<u16> {
    number(value)?.try_into().ok()
}

pub(crate) fn list(value: &Value) -> &[Value] {
    value.as_array().map_or(&[], Vec::as_slice)
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn a_proxy_without_a_local_address_listens_on_all_addresses() {
        let addr = |host| registered_addr(&json!({ "Address": host, "Port": 1 })).unwrap();
        assert_eq!(addr("127.0.0.2").to_string(), "127.0.0.2:1");
        assert_eq!([addr("web.example"), addr("")].map(|it| it.to_string()), ["0.0.0.0:1"; 2]);
    }
}
