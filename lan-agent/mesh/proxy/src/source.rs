//! A service as the source of connections: its certificates, and its settings.

use std::sync::Arc;

use discovery::{
    defaults::Defaults,
    instance::{HostPort, InstanceKind},
    routing::{Endpoint, Endpoints},
    settings::LocalTarget,
    watch::Watched,
};
use topology::Datacenter;

use crate::{
    context::{Context, DEFAULTS_TIMEOUT},
    credentials::{self, Credentials},
    dialer::Upstream,
    pool::Pool,
    usage::{Flow, Reporter},
};

pub(crate) struct Source {
    pub(crate) context: Arc<Context>,
    pub(crate) reporter: Reporter,
    pub(crate) credentials: Credentials,
    pub(crate) defaults: Watched<Defaults>,
    pub(crate) dc: Datacenter,
}

impl Source {
    /// Waits for the first certificate.
    pub(crate) async fn load(context: &Arc<Context>, reporter: Reporter) -> Arc<Self> {
        let credentials = credentials::watch(context, &reporter.service);
        let defaults = Defaults::watch(&context.agent, &reporter.service);
        let dc = credentials.get().await.identity().dc.clone();
        let defaults = defaults.or_after(DEFAULTS_TIMEOUT, Defaults::default());
        Arc::new(Self { context: context.clone(), reporter, credentials, defaults, dc })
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
        Pool::new(
            &self.context,
            flow,
            Watched::fixed(endpoint.map(|it| (it, 1)).into_iter().collect()),
        )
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
