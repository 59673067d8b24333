//! An ingress gateway: looks services up for clients outside of the mesh, and forwards their TCP
//! connections or HTTP requests.
//!
//! Services in the mesh see the identity of the gateway, and their intentions apply to it. Other
//! services get plain connections.

pub mod routes;

mod exchange;
mod headers;
mod http;

use std::{collections::BTreeMap, convert::Infallible, net::IpAddr, sync::Arc};

use api::config_entry::INGRESS_GATEWAY;

use self::{
    exchange::HttpUpstream,
    routes::{IngressPort, IngressPorts, Target},
};
use crate::{
    context::Context,
    defaults::Defaults,
    dialer::Upstream,
    error::ProxyError,
    frontend::Frontend,
    instance::{self, Scope},
    listener::handler,
    pool::CONNECT_TIMEOUT,
    pool_cache::PoolCache,
    records::watch_entry,
    registrar::OwnService,
    routing::GatewayMode,
    source::Source,
    usage::Reporter,
    watch::Watched,
};

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct IngressConfig {
    /// Its identity, and the name of its configuration entry.
    pub service: String,
    /// Empty: those of the configuration entry.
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
    source: Source,
    ports: Watched<IngressPorts>,
    defaults: Watched<Defaults>,
    domain: String,
    gateway_mode: Option<GatewayMode>,
    http_upstreams: PoolCache<(Target, GatewayMode), HttpUpstream>,
}

pub(crate) async fn run(
    context: &Arc<Context>,
    config: IngressConfig,
    frontend: &mut Frontend,
) -> Result<Infallible, ProxyError> {
    let IngressConfig { service, ports, entry_ip, domain, register_as, gateway_mode } = config;
    let mut ports = if ports.is_empty() {
        watch_entry(&context.agent, INGRESS_GATEWAY, &service)
            .map(move |it| routes::from_entry(it, entry_ip))
    } else {
        Watched::fixed(ports)
    };
    let mut defaults = Defaults::watch(&context.agent);
    let proxy = register_as.clone().unwrap_or_else(|| context.unique_id(&service));
    let ingress = Arc::new(Ingress {
        source: Source::load(context, Reporter { proxy, service: service.clone() }).await,
        ports: ports.clone(),
        defaults: defaults.clone(),
        domain,
        gateway_mode,
        http_upstreams: PoolCache::new(),
    });
    let mut tcp_upstreams = BTreeMap::new();
    loop {
        let (wanted, settings) = (ports.latest().await, defaults.latest().await);
        let mut former = std::mem::take(&mut tcp_upstreams);
        frontend.public.update(wanted.iter().map(|(addr, port)| match port {
            IngressPort::Http(_) => {
                (*addr, handler(Arc::new((ingress.clone(), *addr)), http::serve))
            }
            IngressPort::Tcp(service) => {
                let target = Target { service: service.clone(), scope: Scope::Nearest };
                let key = (ingress.mode(&target, &settings), target);
                let upstream = tcp_upstreams.entry(key).or_insert_with_key(|key| {
                    former.remove(key).unwrap_or_else(|| Arc::new(ingress.look_up(&key.1, key.0)))
                });
                (*addr, handler(upstream.clone(), Upstream::serve))
            }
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

impl Ingress {
    /// Returns `None` if there are too many.
    fn upstream(&self, target: &Target, defaults: &Defaults) -> Option<Arc<HttpUpstream>> {
        let mode = self.mode(target, defaults);
        let create = || HttpUpstream::new(self.look_up(target, mode));
        self.http_upstreams.get(&(target.clone(), mode), create)
    }

    fn mode(&self, target: &Target, defaults: &Defaults) -> GatewayMode {
        let configured = || defaults.gateway_mode(&self.source.reporter.service, &target.service);
        self.gateway_mode.unwrap_or_else(configured)
    }

    fn look_up(&self, Target { service, scope }: &Target, mode: GatewayMode) -> Upstream {
        let instances = instance::watch_mesh_or_plain(&self.source.context.agent, service, scope);
        self.source.upstream(service, instances, mode, CONNECT_TIMEOUT)
    }
}
