//! A terminating gateway: the destination of connections to services that have no proxy.
//!
//! It has the leaf certificate of each linked service, selects one by the server name, enforces the
//! intentions, and forwards to the healthy instances of its datacenter.
//!
//! It registers itself as a proxy of each service, which is healthy as long as the service has a
//! healthy instance. So lookups, failover and mesh gateways treat it like a sidecar.

use std::{
    collections::BTreeMap,
    convert::Infallible,
    net::{IpAddr, SocketAddr},
    sync::Arc,
};

use api::{catalog::CONNECT_PROXY, config_entry::TERMINATING_GATEWAY, intention::WILDCARD};
use certs::{
    error::CertError,
    https::{ConnectorConfig, HttpsConnector, ServerVerification},
    mesh::tls::Destination,
    store::WallClock,
};
use serde_json::{Value, json};
use tracing::{error, warn};

use crate::{
    context::Context,
    credentials::{self, Roots},
    error::ProxyError,
    frontend::Frontend,
    inbound::{HANDSHAKE_TIMEOUT, Inbound, requested_name},
    instance::{self, Scope, Subject},
    intentions::Rules,
    listener::handler,
    pool::{CONNECT_TIMEOUT, Pool},
    records::{list, text, watch_entry},
    registrar::OwnService,
    routing,
    socket::{Socket, own_or_any},
    usage::{Flow, Reporter},
    watch::{Watched, any_changed},
};

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct TerminatingConfig {
    /// The name of its registrations and of its configuration entry.
    pub service: String,
    /// The beginning of the IDs of its registrations.
    pub id: String,
    /// The registered address.
    pub addr: SocketAddr,
    /// `None`: the registered address.
    pub bind: Option<SocketAddr>,
    /// Empty: those of the configuration entry.
    pub links: Vec<String>,
}

/// A linked service.
#[derive(Debug, Clone, Default, PartialEq, Eq, PartialOrd, Ord)]
struct Link {
    service: String,
    /// Set if the instances expect TLS.
    ca_file: Option<String>,
    client_certificate: Option<(String, String)>,
    server_name: Option<String>,
}

struct Linked {
    inbound: Arc<Inbound>,
    /// Missing until certificates and intentions are there.
    is_healthy: Watched<bool>,
}

struct TerminatingGateway {
    context: Arc<Context>,
    /// By the name of the service in lower case.
    services: BTreeMap<String, Arc<Inbound>>,
}

pub(crate) async fn run(
    context: &Arc<Context>,
    config: TerminatingConfig,
    frontend: &mut Frontend,
) -> Result<Infallible, ProxyError> {
    let mut links = if config.links.is_empty() {
        watch_entry(&context.agent, TERMINATING_GATEWAY, &config.service).map(parse_links)
    } else {
        let link = |service: &String| Link { service: service.clone(), ..Link::default() };
        Watched::fixed(config.links.iter().map(link).collect())
    };
    let roots = credentials::watch_roots(context);
    let bind = config.bind.unwrap_or(own_or_any(config.addr));
    let mut linked = BTreeMap::<Link, Linked>::new();
    loop {
        let wanted = links.latest().await;
        linked.retain(|link, _| wanted.contains(link));
        for link in wanted.iter() {
            if !linked.contains_key(link) {
                let started = Linked::start(context, &roots, &config, link).inspect_err(|error| {
                    error!(service = link.service, %error, "cannot link the service");
                });
                linked.extend(started.map(|started| (link.clone(), started)));
            }
        }
        let services =
            linked.iter().map(|(link, it)| (link.service.to_lowercase(), it.inbound.clone()));
        let gateway = TerminatingGateway { context: context.clone(), services: services.collect() };
        frontend.public.update([(bind, handler(Arc::new(gateway), TerminatingGateway::serve))])?;
        let own = linked.iter_mut().filter_map(|(link, it)| {
            Some(own_service(&config, &link.service, *it.is_healthy.observe()?))
        });
        frontend.registrar.set(own.collect());
        frontend.announce_ready();
        tokio::select! {
            () = links.changed() => {}
            () = any_changed(linked.values_mut().map(|it| &mut it.is_healthy).collect()) => {}
        }
    }
}

impl Linked {
    fn start(
        context: &Arc<Context>,
        roots: &Roots,
        config: &TerminatingConfig,
        link: &Link,
    ) -> Result<Self, CertError> {
        let service = &link.service;
        let mut endpoints = instance::watch(&context.agent, Subject::Plain, service, &Scope::Local)
            .map(|instances| routing::direct(instances, |instance| &instance.addr));
        let reporter = Reporter { proxy: proxy_id(config, service), service: service.clone() };
        let inbound = Arc::new(Inbound {
            context: context.clone(),
            service: service.clone(),
            connector: link.connector()?,
            credentials: credentials::watch(context, roots.clone(), service),
            rules: Rules::watch(&context.agent, service),
            pool: Pool::new(context, Flow::Inbound(reporter), endpoints.clone()),
            handshake_timeout: HANDSHAKE_TIMEOUT,
            connect_timeout: CONNECT_TIMEOUT,
        });
        let loading = inbound.clone();
        let is_healthy = Watched::computed(|publisher| async move {
            loading.ready().await;
            loop {
                publisher.set_if_different(!endpoints.latest().await.is_empty());
                endpoints.changed().await;
            }
        });
        Ok(Self { inbound, is_healthy })
    }
}

impl Link {
    fn connector(&self) -> Result<Option<HttpsConnector>, CertError> {
        let Some(ca_file) = &self.ca_file else { return Ok(None) };
        let files = self.client_certificate.as_ref();
        let config = ConnectorConfig {
            verification: ServerVerification::Authorities(vec![ca_file.into()]),
            client_certificate: files.map(|(certificate, key)| (certificate.into(), key.into())),
            server_name: self.server_name.clone(),
        };
        HttpsConnector::new(&config, WallClock::System, &[]).map(Some)
    }
}

impl TerminatingGateway {
    async fn serve(self: Arc<Self>, mut socket: Socket, client: IpAddr) {
        let Some(name) = requested_name(&mut socket, client).await else { return };
        match Destination::from_server_name(&name).and_then(|it| self.services.get(it.service)) {
            Some(inbound) => inbound.clone().serve(socket, client).await,
            None => self.context.record_unknown_name(&name, client),
        }
    }
}

fn parse_links(entry: &Value) -> Vec<Link> {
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
        warn!("no service is linked: write a terminating-gateway entry, or use -link");
    }
    links
}

fn proxy_id(config: &TerminatingConfig, service: &str) -> String {
    format!("{}-{service}", config.id)
}

fn own_service(config: &TerminatingConfig, service: &str, is_healthy: bool) -> OwnService {
    let own =
        OwnService::new(CONNECT_PROXY, &config.service, &proxy_id(config, service), config.addr);
    let own = own.with("Proxy", json!({ "DestinationServiceName": service }));
    OwnService { problem: (!is_healthy).then_some("The service has no healthy instance."), ..own }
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
