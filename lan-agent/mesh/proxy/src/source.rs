//! A service as the source of connections: its certificates, and its settings.

use std::{sync::Arc, time::Duration};

use discovery::{defaults::Defaults, routing::Endpoints, watch::Watched};
use topology::Datacenter;

use crate::{
    context::Context,
    credentials::{self, Credentials},
    dialer::Upstream,
    pool::Pool,
    usage::{Flow, Reporter},
};

/// How long the start waits for the defaults. The servers may be away.
const DEFAULTS_TIMEOUT: Duration = Duration::from_secs(2);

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

    pub(crate) fn upstream(&self, name: &str, endpoints: Watched<Endpoints>) -> Upstream {
        Upstream {
            context: self.context.clone(),
            name: name.to_owned(),
            pool: Pool::new(&self.context, Flow::Outbound(self.reporter.clone()), endpoints),
            credentials: self.credentials.clone(),
        }
    }
}
