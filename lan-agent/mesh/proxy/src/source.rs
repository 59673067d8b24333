//! A service as the source of connections: its certificates, and its settings.

use std::{sync::Arc, time::Duration};

use discovery::{
    chain::ChainQuery,
    defaults::Defaults,
    instance::{HostPort, InstanceKind},
    routing::{Endpoint, Endpoints},
    settings::LocalTarget,
    watch::Watched,
};
use futures::{StreamExt, stream::FuturesUnordered};
use tokio::time::sleep;
use tokio_util::sync::CancellationToken;
use topology::Datacenter;

use crate::{
    context::{Context, DEFAULTS_TIMEOUT},
    credentials::{self, Credentials},
    dialer::Upstream,
    pool::Pool,
    usage::{Flow, Reporter},
};

/// How long a source without a certificate waits for a discovery chain before it asks for a certificate, too.
/// While the local servers are away, fallback servers sign certificates, but compile no chains.
const CHAIN_TIMEOUT: Duration = Duration::from_secs(5);

pub(crate) struct Source {
    pub(crate) context: Arc<Context>,
    pub(crate) reporter: Reporter,
    pub(crate) credentials: Credentials,
    pub(crate) defaults: Watched<Defaults>,
    pub(crate) dc: Datacenter,
    /// Cancelled when the first upstream turns out to be in the mesh.
    uses_mesh: CancellationToken,
}

impl Source {
    /// Waits for the first certificate.
    pub(crate) async fn load(context: &Arc<Context>, reporter: Reporter) -> Arc<Self> {
        let credentials = credentials::watch(context, &reporter.service);
        let defaults = Defaults::watch(&context.agent, &reporter.service);
        let dc = credentials.get().await.identity().dc.clone();
        let defaults = defaults.or_after(DEFAULTS_TIMEOUT, Defaults::default());
        let uses_mesh = CancellationToken::new();
        Arc::new(Self { context: context.clone(), reporter, credentials, defaults, dc, uses_mesh })
    }

    /// Waits until the agent has answered for one of the `upstreams`, and puts the certificate off until
    /// [`Self::request_certificate`]. So plain connections need neither a mesh CA nor `service:write`.
    pub(crate) async fn load_without_certificate(
        context: &Arc<Context>,
        reporter: Reporter,
        upstreams: &[ChainQuery],
    ) -> Arc<Self> {
        let defaults = Defaults::watch(&context.agent, &reporter.service);
        let dc = find_datacenter(context, &reporter.service, upstreams).await;
        let defaults = defaults.or_after(DEFAULTS_TIMEOUT, Defaults::default());

        let uses_mesh = CancellationToken::new();
        let credentials = Watched::computed(|publisher| {
            let requested = uses_mesh.clone().cancelled_owned();
            let context = context.clone();
            let service = reporter.service.clone();
            async move {
                requested.await;
                credentials::watch(&context, &service).forward(&publisher).await;
            }
        });
        Arc::new(Self { context: context.clone(), reporter, credentials, defaults, dc, uses_mesh })
    }

    /// Requests the certificate as soon as an endpoint is in the mesh, because the agent may be away when
    /// the first connection arrives. Returns the same endpoints.
    pub(crate) fn request_certificate(&self, endpoints: Watched<Endpoints>) -> Watched<Endpoints> {
        let uses_mesh = self.uses_mesh.clone();
        endpoints.map(move |endpoints| {
            if endpoints.keys().any(|endpoint| endpoint.kind != InstanceKind::Plain) {
                uses_mesh.cancel();
            }
            endpoints.clone()
        })
    }

    /// Returns a pool with the service of this sidecar.
    pub(crate) fn local_pool(&self, flow: Flow, target: LocalTarget) -> Pool {
        let found = match target {
            LocalTarget::Tcp(addr) => Some((addr, InstanceKind::Plain)),
            LocalTarget::Socket(host) => Some((HostPort { host, port: 0 }, InstanceKind::Socket)),
            LocalTarget::None => None,
        };
        let endpoint = found.map(|(addr, kind)| Endpoint {
            addr,
            service: self.reporter.service.clone(),
            dc: self.dc.to_string(),
            kind,
            is_gateway: false,
            subset: String::new(),
        });
        let endpoints = endpoint.map(|endpoint| (endpoint, 1)).into_iter().collect();
        Pool::new(&self.context, flow, Watched::fixed(endpoints))
    }

    pub(crate) fn upstream(&self, name: &str, endpoints: Watched<Endpoints>) -> Upstream {
        Upstream {
            context: self.context.clone(),
            name: name.to_owned(),
            pool: Pool::new(&self.context, Flow::Outbound(self.reporter.clone()), endpoints),
            credentials: self.credentials.clone(),
        }
    }
}

/// Returns the datacenter of the agent. One chain is enough, so that an upstream that the token may not
/// read does not block the others.
async fn find_datacenter(
    context: &Arc<Context>,
    service: &str,
    upstreams: &[ChainQuery],
) -> Datacenter {
    let mut from_chains = FuturesUnordered::new();
    for upstream in upstreams {
        let dc = upstream.watch_datacenter(&context.agent);
        from_chains.push(async move { dc.get().await });
    }
    let from_certificate = async {
        sleep(CHAIN_TIMEOUT).await;
        credentials::watch(context, service).get().await
    };
    tokio::select! {
        Some(dc) = from_chains.next() => Datacenter::clone(&dc),
        tls = from_certificate => tls.identity().dc.clone(),
    }
}
