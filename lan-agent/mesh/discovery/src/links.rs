//! The services behind a terminating gateway.
//!
//! The gateway is registered as a proxy of each one, which is healthy as long as the service has a
//! healthy instance. So lookups, failover and mesh gateways treat it like a sidecar.

use api::{catalog::CONNECT_PROXY, intention::WILDCARD};
use serde_json::{Value, json};
use tracing::{error, warn};

use crate::{
    records::{list, text},
    registrar::OwnService,
};

/// A linked service.
#[derive(Debug, Clone, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Link {
    pub service: String,
    /// Set if the instances expect TLS.
    pub ca_file: Option<String>,
    pub client_certificate: Option<(String, String)>,
    pub server_name: Option<String>,
}

impl Link {
    /// Returns the registration of a gateway as the proxy of the service.
    pub fn proxy(&self, gateway: OwnService, is_healthy: bool) -> OwnService {
        let proxy = gateway.with("Kind", CONNECT_PROXY.into());
        let proxy = proxy.with("Proxy", json!({ "DestinationServiceName": self.service }));
        let problem = (!is_healthy).then_some("The service has no healthy instance.");
        OwnService { id: self.proxy_id(&proxy.id), problem, ..proxy }
    }

    pub fn proxy_id(&self, gateway_id: &str) -> String {
        format!("{gateway_id}-{}", self.service)
    }
}

/// Reads a `terminating-gateway` entry.
pub fn parse_links(entry: &Value) -> Vec<Link> {
    let links = list(&entry["Services"]).iter().filter_map(|service| {
        let field = |name: &str| text(&service[name]).map(str::to_owned);
        let name = field("Name")?;
        let [ca, certificate, key, sni] =
            ["CAFile", "CertFile", "KeyFile", "SNI"].map(|it| field(it).is_some());
        if certificate != key || (!ca && (certificate || sni)) {
            error!(
                service = name,
                "service not linked: TLS needs CAFile, and CertFile needs KeyFile"
            );
            return None;
        }
        Some(Link {
            service: name,
            ca_file: field("CAFile"),
            client_certificate: field("CertFile").zip(field("KeyFile")),
            server_name: field("SNI"),
        })
    });
    let (wildcards, links): (Vec<_>, Vec<_>) = links.partition(|link| link.service == WILDCARD);
    if !wildcards.is_empty() {
        warn!("the wildcard in the terminating-gateway entry is ignored: name each service");
    }
    if links.is_empty() {
        warn!(
            "no service is linked: write a terminating-gateway entry with the name of the gateway"
        );
    }
    links
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn services_with_incomplete_tls_settings_are_not_linked_without_tls() {
        let links = parse_links(&json!({ "Services": [
            { "Name": "*" },
            { "Name": "plain" },
            { "Name": "secure", "CAFile": "ca", "CertFile": "c", "KeyFile": "k" },
            { "Name": "no-ca", "SNI": "a.example" },
            { "Name": "no-key", "CAFile": "ca", "CertFile": "c" },
        ] }));
        let links: Vec<_> = links.iter().map(|it| (&*it.service, it.ca_file.is_some())).collect();
        assert_eq!(links, [("plain", false), ("secure", true)]);
    }
}
