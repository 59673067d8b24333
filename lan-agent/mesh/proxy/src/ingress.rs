//! An ingress gateway: looks services up for clients outside of the mesh, and forwards their TCP
//! connections or HTTP requests.
//!
//! Services in the mesh see the identity of the gateway, and their intentions apply to it. Other
//! services get plain connections if the operator has named them, or if a fixed port offers all services
//! and the intentions allow it. A gateway with only fixed TCP ports needs no certificate for them.

use std::{
    collections::BTreeMap,
    convert::Infallible,
    net::{IpAddr, SocketAddr},
    sync::Arc,
};

use api::{
    config_entry::INGRESS_GATEWAY, gateway_mode::GatewayMode, http_route::HeaderChanges,
    protocol::Protocol,
};
use discovery::{
    chain::ChainQuery,
    ingress_ports::{self, IngressListener, IngressPort, Target},
    intentions::PlainAccess,
    records::watch_entry,
    registrar::OwnService,
    upstream::UpstreamOptions,
    watch::Watched,
};
use hyper::{StatusCode, http::uri::Authority};

use crate::{
    chain_upstream::{ChainUpstream, Reach, UpstreamPlan},
    context::Context,
    error::ProxyError,
    frontend::Frontend,
    http_session::{self, HttpPort, Rejection},
    ingress_tls,
    listener::handler,
    pool_cache::PoolCache,
    source::Source,
    usage::Reporter,
};

/// For the services that a port or a route names.
const NAMED_REACH: Reach = Reach::MeshOrPlain(PlainAccess::UnlessDenied);

pub type IngressPorts = BTreeMap<SocketAddr, IngressPort>;

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct IngressConfig {
    /// The identity of the gateway, and the name of its configuration entry.
    pub service: String,
    /// If this is empty, the gateway has the listeners of its configuration entry.
    pub ports: IngressPorts,
    /// The address for the ports of the entry.
    pub entry_ip: IpAddr,
    /// The domain of the agent's DNS names, in lower case and without dots at its ends.
    pub domain: String,
    /// The ID with which it registers itself, if it does.
    pub register_as: Option<String>,
    /// `None`: as in configuration entries.
    pub gateway_mode: Option<GatewayMode>,
}

struct Ingress {
    source: Arc<Source>,
    ports: Watched<BTreeMap<SocketAddr, IngressListener>>,
    domain: String,
    gateway_mode: Option<GatewayMode>,
    /// For the services that no route names.
    wildcard_reach: Reach,
    http_upstreams: PoolCache<UpstreamPlan, ChainUpstream>,
}

struct IngressHttpPort(Arc<Ingress>, SocketAddr);

pub(crate) async fn run(
    context: &Arc<Context>,
    config: IngressConfig,
    frontend: &mut Frontend,
) -> Result<Infallible, ProxyError> {
    let IngressConfig { service, ports, entry_ip, domain, register_as, gateway_mode } = config;
    let proxy = register_as.clone().unwrap_or_else(|| context.unique_id(&service));
    let source = load_source(context, Reporter { proxy, service: service.clone() }, &ports).await;
    let wildcard_reach = if ports.is_empty() {
        Reach::HttpInMesh
    } else {
        Reach::MeshOrPlain(PlainAccess::IfAllowed)
    };
    let mut ports = if ports.is_empty() {
        watch_entry(&context.agent, INGRESS_GATEWAY, &service).map(move |entry| {
            let ports = ingress_ports::from_entry(entry).into_iter();
            ports.map(|(port, served)| ((entry_ip, port).into(), served)).collect()
        })
    } else {
        let plain = |served| IngressListener { served, tls: None, upstreams: BTreeMap::new() };
        Watched::fixed(ports.into_iter().map(|(addr, served)| (addr, plain(served))).collect())
    };
    let ingress = Arc::new(Ingress {
        source,
        ports: ports.clone(),
        domain,
        gateway_mode,
        wildcard_reach,
        http_upstreams: PoolCache::new(),
    });
    let mut defaults = ingress.source.defaults.clone();
    let mut tcp_upstreams = BTreeMap::new();
    loop {
        let wanted = ports.latest().await;
        // `Ingress::plan` reads the current defaults, so they must have arrived.
        defaults.latest().await;
        let mut former = std::mem::take(&mut tcp_upstreams);
        let mut serve = |addr, port: &IngressPort| match port {
            IngressPort::Http(_) => {
                handler(Arc::new(IngressHttpPort(ingress.clone(), addr)), http_session::serve)
            }
            IngressPort::Tcp(service) => {
                let target = Target { service: service.clone(), dc: None };
                let plan = ingress.plan(target, Some(Protocol::Tcp), NAMED_REACH);
                let upstream = tcp_upstreams.entry(plan).or_insert_with_key(|plan| {
                    former
                        .remove(plan)
                        .unwrap_or_else(|| ChainUpstream::new(&ingress.source, plan.clone()))
                });
                handler(upstream.clone(), ChainUpstream::serve_tcp)
            }
        };
        frontend.public.update(wanted.iter().map(|(addr, listener)| {
            (*addr, ingress_tls::secure(&ingress.source, listener, serve(*addr, &listener.served)))
        }))?;
        drop(former);
        let own = register_as.as_ref().zip(wanted.keys().next());
        let own = own.map(|(id, addr)| OwnService::new(INGRESS_GATEWAY, &service, id, *addr));
        frontend.registrar.set(own.into_iter().collect());
        frontend.announce_ready();
        tokio::select! {
            () = ports.changed() => {}
            () = defaults.changed() => {}
        }
    }
}

/// An HTTP port or a configuration entry can lead to a service in the mesh at any time, so such a gateway
/// waits for its certificate.
async fn load_source(
    context: &Arc<Context>,
    reporter: Reporter,
    ports: &IngressPorts,
) -> Arc<Source> {
    let tcp_chain = |port: &IngressPort| match port {
        IngressPort::Tcp(service) => {
            Some(ChainQuery { service: service.clone(), dc: None, protocol: Some(Protocol::Tcp) })
        }
        IngressPort::Http(_) => None,
    };
    let chains: Option<Vec<_>> = ports.values().map(tcp_chain).collect();
    match chains.filter(|chains| !chains.is_empty()) {
        Some(chains) => Source::load_without_certificate(context, reporter, &chains).await,
        None => Source::load(context, reporter).await,
    }
}

impl Ingress {
    fn plan(
        &self,
        Target { service, dc }: Target,
        protocol: Option<Protocol>,
        reach: Reach,
    ) -> UpstreamPlan {
        let defaults = self.source.defaults.current().unwrap_or_default();
        let settings = defaults.upstream(&service, &UpstreamOptions::default(), None);
        UpstreamPlan {
            gateway_mode: self.gateway_mode.or(settings.gateway_mode),
            connect_timeout: settings.connect_timeout,
            chain: ChainQuery { service, dc, protocol },
            reach,
        }
    }
}

impl HttpPort for IngressHttpPort {
    const IS_INGRESS: bool = true;

    fn context(&self) -> &Context {
        &self.0.source.context
    }

    fn upstream(
        self: &Arc<Self>,
        host: &Authority,
    ) -> Result<(Arc<ChainUpstream>, HeaderChanges), Rejection> {
        let Self(ingress, addr) = &**self;
        let ports = ingress.ports.current().unwrap_or_default();
        let found = match ports.get(addr).map(|listener| &listener.served) {
            Some(IngressPort::Http(routes)) => {
                routes.resolve(host.host(), &ingress.domain).zip(Some(routes))
            }
            Some(IngressPort::Tcp(_)) | None => None,
        };
        let Some((target, routes)) = found else {
            self.context().metrics.failures.with(["", "unknown_name"]).increment(1);
            return Err(Rejection(StatusCode::NOT_FOUND, format!("no route for the host {host}")));
        };
        let mut changes = routes.headers_of(&target.service).cloned().unwrap_or_default();
        if ports.get(addr).is_some_and(|listener| listener.tls.is_some()) {
            changes.request_headers.set.insert("x-forwarded-proto".into(), "https".into());
        }
        let reach =
            if routes.names(&target.service) { NAMED_REACH } else { ingress.wildcard_reach };
        let plan = ingress.plan(target, None, reach);
        let upstream =
            ingress.http_upstreams.get(&plan, || ChainUpstream::new(&ingress.source, plan.clone()));
        let too_many =
            || Rejection(StatusCode::SERVICE_UNAVAILABLE, "too many different services".to_owned());
        Ok((upstream.ok_or_else(too_many)?, changes))
    }
}
