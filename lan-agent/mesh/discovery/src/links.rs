//! The services behind a terminating gateway.
//!
//! The gateway has one registration. The servers link it to the services of its entry, and expand the wildcard.

use api::config_entry::{INGRESS_GATEWAY, mesh::check_link_tls};
use serde::Deserialize;
use serde_json::Value;
use tracing::{error, warn};

use crate::{query::AgentApi, source::Read, tolerant::decode, watch::Watched};

/// A linked service.
#[derive(Debug, Clone, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Link {
    pub service: String,
    /// Set if the instances expect TLS.
    pub ca_file: Option<String>,
    pub client_certificate: Option<(String, String)>,
    pub server_name: Option<String>,
    /// Whether requests keep their `Host`. Otherwise, an instance with a host name gets that name there.
    pub keeps_host: bool,
}

/// An item of `/v1/catalog/gateway-services/:name`.
#[derive(Deserialize)]
struct GatewayService {
    gateway_kind: String,
    service: ServiceName,
    ca_file: Option<String>,
    cert_file: Option<String>,
    key_file: Option<String>,
    sni: Option<String>,
    disable_auto_host_rewrite: bool,
    /// For the validation that servers apply, too.
    #[serde(rename = ".written")]
    written: Value,
}

#[derive(Deserialize)]
struct ServiceName {
    name: Option<String>,
}

impl Link {
    /// Follows the services of the gateway with this name. `named` replaces the services of its entry.
    pub fn watch_all(agent: &AgentApi, gateway: &str, named: &[String]) -> Watched<Vec<Self>> {
        if named.is_empty() {
            let mut was_filtered = false;
            let rows = Read::GatewayServices(gateway.to_owned()).watch(agent, move |response| {
                if response.is_filtered && !was_filtered {
                    warn!("services of the entry are not linked: the token needs service:write for each one");
                }
                was_filtered = response.is_filtered;
                response.json::<Value>()
            });
            return rows.map(parse_links);
        }
        let link = |service: &String| Self { service: service.clone(), ..Self::default() };
        Watched::fixed(named.iter().map(link).collect())
    }
}

fn parse_links(rows: &Value) -> Vec<Link> {
    let rows: Vec<GatewayService> = decode(rows);
    let own = rows.into_iter().filter(|row| row.gateway_kind != INGRESS_GATEWAY);
    let links = own.filter_map(|row| {
        let service = row.service.name?;
        check_link_tls(&row.written)
            .inspect_err(|error| error!(service, %error, "service not linked"))
            .ok()?;
        Some(Link {
            service,
            ca_file: row.ca_file,
            client_certificate: row.cert_file.zip(row.key_file),
            server_name: row.sni,
            keeps_host: row.disable_auto_host_rewrite,
        })
    });
    let links: Vec<_> = links.collect();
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
        let links = parse_links(&serde_json::json!([
            { "Service": { "Name": "plain" } },
            { "Service": { "Name": "secure" }, "CAFile": "ca", "CertFile": "c", "KeyFile": "k" },
            { "Service": { "Name": "no-ca" }, "SNI": "a.example" },
            { "Service": { "Name": "no-key" }, "CAFile": "ca", "CertFile": "c" },
        ]));
        let links: Vec<_> = links.iter().map(|it| (&*it.service, it.ca_file.is_some())).collect();
        assert_eq!(links, [("plain", false), ("secure", true)]);
    }
}
