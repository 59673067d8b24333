//! The services behind a terminating gateway.
//!
//! The gateway has one registration. The servers link it to the services of its entry, and expand the wildcard.

use api::config_entry::mesh::check_link_tls;
use serde_json::Value;
use tracing::{error, warn};

use crate::{
    query::AgentApi,
    records::{list, text},
    source::Read,
    watch::Watched,
};

/// A linked service.
#[derive(Debug, Clone, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Link {
    pub service: String,
    /// Set if the instances expect TLS.
    pub ca_file: Option<String>,
    pub client_certificate: Option<(String, String)>,
    pub server_name: Option<String>,
    /// Otherwise, an instance with a host name gets that name in `Host`.
    pub keeps_host: bool,
}

impl Link {
    /// Follows the services of the gateway with this name. `named` replace those of its entry.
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
    let own =
        list(rows).iter().filter(|row| row["GatewayKind"] != api::config_entry::INGRESS_GATEWAY);
    let links = own.filter_map(|service| {
        let field = |name: &str| text(&service[name]).map(str::to_owned);
        let name = text(&service["Service"]["Name"])?.to_owned();
        check_link_tls(service)
            .inspect_err(|error| error!(service = name, %error, "service not linked"))
            .ok()?;
        Some(Link {
            service: name,
            ca_file: field("CAFile"),
            client_certificate: field("CertFile").zip(field("KeyFile")),
            server_name: field("SNI"),
            keeps_host: service["DisableAutoHostRewrite"] == true,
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
