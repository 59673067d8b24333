//! A mesh gateway: forwards TLS connections by the server name in their handshake.
//!
//! | datacenter in the name | forwarded to |
//! | --- | --- |
//! | its own | a healthy instance of the service, or of its subset |
//! | another one | a healthy mesh gateway of that datacenter |
//!
//! It has no keys; the proxies at both ends authenticate each other. It holds the ClientHello back
//! until the next hop has answered it, so it can turn to another one.

use std::{
    convert::Infallible,
    net::{IpAddr, SocketAddr},
    sync::Arc,
    time::Duration,
};

use certs::mesh::tls::Destination;
use discovery::{
    instance::{self, HostPort, InstanceQuery, Scope, Subject},
    records::own_or_any,
    registrar::OwnService,
    routing,
    subsets::Subsets,
    watch::Watched,
};
use serde_json::json;
use tokio::io::AsyncWriteExt;
use tracing::warn;

use crate::{
    access_log::{FAILURE, INSTANCE, SERVICE},
    context::Context,
    error::{ConnectionError, ProxyError},
    frontend::Frontend,
    inbound::requested_name,
    listener::handler,
    member::Member,
    pool::{CONNECT_TIMEOUT, Pool},
    pool_cache::{CachedPool, PoolCache},
    registration,
    socket::Socket,
    usage::Flow,
};

/// How long connections wait for the subsets after the start. The servers may be away.
const SUBSETS_TIMEOUT: Duration = Duration::from_secs(2);

const KIND: &str = "mesh-gateway";

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct MeshGatewayConfig {
    /// The ID of its registration.
    pub id: String,
    /// `None`: it is registered by somebody else.
    pub register: Option<GatewayRegistration>,
    /// `None`: the registered address.
    pub bind: Option<SocketAddr>,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct GatewayRegistration {
    pub service: String,
    pub addr: SocketAddr,
    /// The address for other datacenters, if it differs from `addr`.
    pub wan_addr: Option<HostPort>,
}

#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
enum NextHop {
    Service(InstanceQuery),
    Datacenter(String),
}

struct MeshGateway {
    context: Arc<Context>,
    dc: String,
    subsets: Watched<Subsets>,
    pools: PoolCache<NextHop, Pool>,
}

pub(crate) async fn run(
    context: &Arc<Context>,
    config: MeshGatewayConfig,
    frontend: &mut Frontend,
) -> Result<Infallible, ProxyError> {
    let own_addr = config.register.as_ref().map(|registration| own_or_any(registration.addr));
    let own = config.register.map(|registration| registration.into_service(&config.id));
    // Only the registration tells the datacenter without further permissions.
    let starting = |own| OwnService { problem: Some("The gateway is starting."), ..own };
    frontend.registrar.set(own.clone().map(starting).into_iter().collect());
    let mut settings = registration::watch(context, &config.id, KIND).await?;
    let dc = settings.get().await.registration.datacenter.clone();
    let subsets = Subsets::watch(&context.agent).or_after(SUBSETS_TIMEOUT, Subsets::default());
    let gateway =
        Arc::new(MeshGateway { context: context.clone(), dc, subsets, pools: PoolCache::new() });
    loop {
        let addr = config.bind.or(own_addr).or(settings.latest().await.mesh_addr());
        frontend
            .public
            .update(addr.map(|addr| (addr, handler(gateway.clone(), MeshGateway::serve))))?;
        frontend.registrar.set(own.iter().cloned().collect());
        frontend.announce_ready();
        settings.changed().await;
    }
}

impl GatewayRegistration {
    fn into_service(self, id: &str) -> OwnService {
        let service = OwnService::new(KIND, &self.service, id, self.addr);
        let Some(HostPort { host, port }) = self.wan_addr else { return service };
        service.with("TaggedAddresses", json!({ "wan": { "Address": host, "Port": port } }))
    }
}

impl MeshGateway {
    async fn serve(self: Arc<Self>, mut socket: Socket, client: IpAddr) {
        let Some(name) = requested_name(&mut socket, client).await else { return };
        let Some(Destination { service, dc, .. }) = Destination::from_server_name(&name) else {
            return self.context.record_unknown_name(&name, client);
        };
        socket.record.set(SERVICE, service);
        let next = if dc.eq_ignore_ascii_case(&self.dc) {
            let (service, subset) = self.subsets.get().await.split(service);
            // The source has chosen this datacenter, and only accepts its identities.
            NextHop::Service(InstanceQuery {
                subset,
                ..InstanceQuery::new(Subject::Mesh, service, Scope::Local)
            })
        } else {
            NextHop::Datacenter(dc.to_owned())
        };
        let Some(pool) = self.pools.get(&next, || Arc::new(self.pool(&next))) else {
            if self.context.should_warn("pools") {
                warn!(name, %client, "connection rejected: too many different destinations");
            }
            return self.context.metrics.rejected.increment(1);
        };
        let hello = socket.take_peeked();
        let dialing = Box::pin(pool.dial(CONNECT_TIMEOUT, |member| greet(member, &hello)));
        let dialed = dialing.await.inspect_err(|error| socket.record.set(FAILURE, error.reason()));
        match dialed {
            Ok((server, member)) => {
                drop(hello);
                socket.record.set(INSTANCE, &member.endpoint.addr);
                member.lease().forward(socket, server).await;
            }
            // Names that clients make up must not become labels of metrics.
            Err(_) if !pool.was_ever_filled() => self.context.record_unknown_name(&name, client),
            Err(error) => match &next {
                NextHop::Service(query) => self.context.record_failure(&query.name, client, &error),
                NextHop::Datacenter(_) => self.context.record_failure(KIND, client, &error),
            },
        }
    }

    fn pool(&self, next: &NextHop) -> Pool {
        let agent = &self.context.agent;
        let endpoints = match next {
            NextHop::Service(query) => query
                .watch(agent)
                .map(|instances| routing::direct(instances, |instance| &instance.addr)),
            NextHop::Datacenter(dc) => instance::watch_gateways(agent, dc)
                .map(|gateways| routing::direct(gateways, |gateway| &gateway.wan_addr)),
        };
        Pool::new(&self.context, Flow::Transit, endpoints)
    }
}

/// Passes a ClientHello on, and waits for the beginning of the answer.
async fn greet(member: Arc<Member>, hello: &[u8]) -> Result<Socket, ConnectionError> {
    let mut socket = member.connect().await?;
    socket.write_all(hello).await?;
    socket.peek().await?;
    Ok(socket)
}
