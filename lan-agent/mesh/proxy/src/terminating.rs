//! A terminating gateway: the destination of connections to services that have no proxy.
//!
//! It has the leaf certificate of each linked service, selects one by the server name, enforces the
//! intentions, and forwards to the healthy instances of its datacenter.

use std::{
    collections::BTreeMap,
    convert::Infallible,
    net::{IpAddr, SocketAddr},
    sync::Arc,
};

use api::config_entry::TERMINATING_GATEWAY;
use certs::{
    error::CertError,
    https::{ConnectorConfig, HttpsConnector, ServerVerification},
    mesh::tls::Destination,
    store::WallClock,
};
use discovery::{
    instance::{InstanceQuery, Subject},
    intentions::Rules,
    links::Link,
    records::own_or_any,
    registrar::OwnService,
    routing,
    subsets::Subsets,
    watch::{Watched, any_changed},
};
use serde_json::json;
use tracing::error;

use crate::{
    context::{Context, DEFAULTS_TIMEOUT},
    credentials,
    error::ProxyError,
    frontend::Frontend,
    inbound::{HANDSHAKE_TIMEOUT, Inbound, requested_name},
    listener::handler,
    pool::{CONNECT_TIMEOUT, Pool},
    socket::Socket,
    usage::{Flow, Reporter},
};

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct TerminatingConfig {
    /// The name of its registration and of its configuration entry.
    pub service: String,
    /// The ID of its registration.
    pub id: String,
    /// The registered address.
    pub addr: SocketAddr,
    /// `None`: the registered address.
    pub bind: Option<SocketAddr>,
    /// Empty: those of the configuration entry.
    pub links: Vec<String>,
}

struct TerminatingGateway {
    context: Arc<Context>,
    /// By `[SUBSET.]SERVICE` in lower case.
    services: BTreeMap<String, Arc<Inbound>>,
}

pub(crate) async fn run(
    context: &Arc<Context>,
    config: TerminatingConfig,
    frontend: &mut Frontend,
) -> Result<Infallible, ProxyError> {
    let mut links = Link::watch_all(&context.agent, &config.service, &config.links);
    let mut subsets = Subsets::watch(&context.agent).or_after(DEFAULTS_TIMEOUT, Subsets::default());
    let own = OwnService::new(TERMINATING_GATEWAY, &config.service, &config.id, config.addr)
        .with("Proxy", json!({ "LinkedServices": config.links }));
    let bind = config.bind.unwrap_or(own_or_any(config.addr));
    let mut linked = BTreeMap::<(Link, InstanceQuery), Arc<Inbound>>::new();
    loop {
        let wanted = links.latest().await;
        let known = subsets.latest().await;
        let mut former = std::mem::take(&mut linked);
        let mut services = BTreeMap::new();
        for link in wanted.iter() {
            for (label, query) in known.lookups(Subject::Plain, &link.service) {
                let key = (link.clone(), query);
                let Some(inbound) =
                    former.remove(&key).or_else(|| start(context, &config.id, &key))
                else {
                    continue;
                };
                let dot = if label.is_empty() { "" } else { "." };
                let name = format!("{label}{dot}{}", link.service.to_lowercase());
                services.insert(name, inbound.clone());
                linked.insert(key, inbound);
            }
        }
        drop(former);
        let gateway = TerminatingGateway { context: context.clone(), services };
        frontend.public.update([(bind, handler(Arc::new(gateway), TerminatingGateway::serve))])?;
        let mut rules: Vec<_> = linked.values().map(|it| it.rules.clone()).collect();
        let usable =
            rules.iter_mut().filter_map(Watched::observe).filter(|it| !it.is_locked_out).count();
        let problem = (usable == 0 && !wanted.is_empty())
            .then_some("No service has its certificate and intentions.");
        frontend.registrar.set(vec![OwnService { problem, ..own.clone() }]);
        frontend.announce_ready();
        tokio::select! {
            () = links.changed() => {}
            () = subsets.changed() => {}
            () = any_changed(rules.iter_mut().collect()) => {}
        }
    }
}

fn start(
    context: &Arc<Context>,
    gateway_id: &str,
    (link, query): &(Link, InstanceQuery),
) -> Option<Arc<Inbound>> {
    let service = &link.service;
    let connector = connector(link)
        .inspect_err(|error| error!(service, %error, "cannot link the service"))
        .ok()?;
    let endpoints = query
        .watch(&context.agent)
        .map(|instances| routing::direct(instances, |instance| &instance.addr));
    let reporter = Reporter { proxy: format!("{gateway_id}-{service}"), service: service.clone() };
    Some(Arc::new(Inbound {
        context: context.clone(),
        service: service.clone(),
        connector,
        credentials: credentials::watch(context, service),
        rules: Rules::watch_own(&context.agent, service),
        pool: Pool::new(context, Flow::Inbound(reporter), endpoints),
        handshake_timeout: HANDSHAKE_TIMEOUT,
        connect_timeout: CONNECT_TIMEOUT,
    }))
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

fn connector(link: &Link) -> Result<Option<HttpsConnector>, CertError> {
    let Some(ca_file) = &link.ca_file else { return Ok(None) };
    let files = link.client_certificate.as_ref();
    let config = ConnectorConfig {
        verification: ServerVerification::Authorities(vec![ca_file.into()]),
        client_certificate: files.map(|(certificate, key)| (certificate.into(), key.into())),
        server_name: link.server_name.clone(),
    };
    HttpsConnector::new(&config, WallClock::System, &[]).map(Some)
}
