//! The settings in `service-defaults` and `proxy-defaults` that concern the built-in proxy.
//!
//! They are optional: a proxy starts without them if the servers are away.

use std::time::Duration;

use cli::client::AgentConnection;
use serde_json::Value;
use tokio::time::timeout;

use crate::{
    routing::GatewayMode,
    watch::{Query, Watched},
};

/// How long the start waits for the entries.
const LOAD_TIMEOUT: Duration = Duration::from_secs(2);

#[derive(Debug, Default, PartialEq)]
pub(crate) struct Defaults {
    services: Vec<Value>,
    global: Value,
}

impl Defaults {
    pub(crate) fn watch(agent: &AgentConnection) -> Watched<Self> {
        let [mut services, mut global] = ["service-defaults", "proxy-defaults"].map(|kind| {
            let query = Query::new(format!("/v1/config/{kind}")).with("stale", "");
            query.watch(agent, |response| response.json::<Vec<Value>>())
        });
        Watched::computed(|publisher| async move {
            let _ =
                timeout(LOAD_TIMEOUT, async { tokio::join!(services.get(), global.get()) }).await;
            loop {
                publisher.set_if_different(Self {
                    services: services.observe().unwrap_or_default().to_vec(),
                    global: global.observe().and_then(|it| it.first().cloned()).unwrap_or_default(),
                });
                tokio::select! {
                    () = services.changed() => {}
                    () = global.changed() => {}
                }
            }
        })
    }

    /// Returns the mode of connections from `source` to `upstream`. The most specific setting wins.
    pub(crate) fn gateway_mode(&self, source: &str, upstream: &str) -> GatewayMode {
        let own = self.of(source);
        let config = &own["UpstreamConfig"];
        let overrides = config["Overrides"].as_array().map_or(&[][..], Vec::as_slice);
        let places =
            [named(overrides, upstream), &config["Defaults"], self.of(upstream), own, &self.global];
        places.into_iter().find_map(gateway_mode).unwrap_or_default()
    }

    /// Tells whether the instances of a service expect HTTP/2.
    pub(crate) fn speaks_http2(&self, service: &str) -> bool {
        let protocols = [&self.of(service)["Protocol"], &self.global["Config"]["protocol"]];
        let mut protocols = protocols.into_iter().filter_map(Value::as_str);
        matches!(protocols.find(|protocol| !protocol.is_empty()), Some("http2" | "grpc"))
    }

    fn of(&self, service: &str) -> &Value {
        named(&self.services, service)
    }
}

/// Returns `MeshGateway.Mode` of an object.
pub(crate) fn gateway_mode(object: &Value) -> Option<GatewayMode> {
    object["MeshGateway"]["Mode"].as_str()?.parse().ok()
}

fn named<'a>(objects: &'a [Value], name: &str) -> &'a Value {
    let has_name =
        |it: &&Value| it["Name"].as_str().is_some_and(|it| it.eq_ignore_ascii_case(name));
    objects.iter().find(has_name).unwrap_or(&Value::Null)
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn the_most_specific_gateway_mode_applies() {
        let mode =
            |name: &str, mode: &str| json!({ "Name": name, "MeshGateway": { "Mode": mode } });
        let web = json!({ "Name": "web", "UpstreamConfig": { "Overrides": [mode("db", "none")] } });
        let services = vec![web, mode("db", "remote"), mode("cache", "")];
        let defaults = Defaults { services, global: mode("global", "local") };
        assert_eq!(defaults.gateway_mode("web", "db"), GatewayMode::None);
        assert_eq!(defaults.gateway_mode("api", "db"), GatewayMode::Remote);
        assert_eq!(defaults.gateway_mode("web", "cache"), GatewayMode::Local);
        assert_eq!(Defaults::default().gateway_mode("web", "db"), GatewayMode::None);
    }

    #[test]
    fn the_protocol_of_a_service_overrides_the_global_one() {
        let services = vec![json!({ "Name": "web", "Protocol": "http" })];
        let defaults = Defaults { services, global: json!({ "Config": { "protocol": "grpc" } }) };
        assert!(!defaults.speaks_http2("web"));
        assert!(defaults.speaks_http2("api"));
    }
}
