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
    instance::{InstanceQuery, Scope, Subject},
    intentions::Rules,
    links::{Link, parse_links},
    records::{own_or_any, watch_entry},
    registrar::OwnService,
    routing,
    watch::{Watched, any_changed},
};
use tracing::error;

use crate::{
    context::Context,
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
    let gateway_service =
        OwnService::new(TERMINATING_GATEWAY, &config.service, &config.id, config.addr);
    let bind = config.bind.unwrap_or(own_or_any(config.addr));
    let mut linked = BTreeMap::<Link, Linked>::new();
    loop {
        let wanted = links.latest().await;
        linked.retain(|link, _| wanted.contains(link));
        for link in wanted.iter() {
            if !linked.contains_key(link) {
                let started = Linked::start(context, &config, link).inspect_err(|error| {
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
            Some(link.proxy(gateway_service.clone(), *it.is_healthy.observe()?))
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
        config: &TerminatingConfig,
        link: &Link,
    ) -> Result<Self, CertError> {
        let service = &link.service;
        let mut endpoints = InstanceQuery::new(Subject::Plain, service, Scope::Local)
            .watch(&context.agent)
            .map(|instances| routing::direct(instances, |instance| &instance.addr));
        let reporter = Reporter { proxy: link.proxy_id(&config.id), service: service.clone() };
        let inbound = Arc::new(Inbound {
            context: context.clone(),
            service: service.clone(),
            connector: connector(link)?,
            credentials: credentials::watch(context, service),
            rules: Rules::watch(&context.agent, service),
            pool: Pool::new(context, Flow::Inbound(reporter), endpoints.clone()),
            handshake_timeout: HANDSHAKE_TIMEOUT,
            connect_timeout: CONNECT_TIMEOUT,
        });
        let loading = inbound.clone();
        let is_healthy = Watched::computed(|publisher| async move {
            loading.ready().await;
            let mut rules = loading.rules.clone();
            loop {
                let has_instances = !endpoints.latest().await.is_empty();
                publisher.set_if_different(has_instances && !rules.latest().await.is_locked_out);
                tokio::select! {
                    () = endpoints.changed() => {}
                    () = rules.changed() => {}
                }
            }
        });
        Ok(Self { inbound, is_healthy })
    }
}

impl TerminatingGateway {
    async fn serve(self: Arc<Self>, mut socket: Socket, client: IpAddr) {
        let Some(name) = requested_name(&mut socket, client).await else { return };
        let linked =
            Destination::from_server_name(&name).and_then(|Destination { service, .. }| {
                let without_subset = || self.services.get(service.split_once('.')?.1);
                self.services.get(service).or_else(without_subset)
            });
        match linked {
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
