//! A service as the source of connections: its certificates, and how it reaches upstreams.

use std::{sync::Arc, time::Duration};

use crate::{
    context::Context,
    credentials::{self, Credentials},
    dialer::Upstream,
    instance::Instances,
    pool::Pool,
    routing::{GatewayMode, Gateways},
    usage::{Flow, Reporter},
};

pub(crate) struct Source {
    pub(crate) context: Arc<Context>,
    pub(crate) reporter: Reporter,
    pub(crate) credentials: Credentials,
    pub(crate) dc: String,
    gateways: Arc<Gateways>,
}

impl Source {
    /// Waits for the first certificate.
    pub(crate) async fn load(context: &Arc<Context>, reporter: Reporter) -> Self {
        let roots = credentials::watch_roots(context);
        let credentials = credentials::watch(context, roots, &reporter.service);
        let dc = credentials.get().await.identity().dc.to_string();
        let gateways = Gateways::new(&context.agent);
        Self { context: context.clone(), reporter, credentials, dc, gateways }
    }

    pub(crate) fn upstream(
        &self,
        name: &str,
        instances: Instances,
        mode: GatewayMode,
        connect_timeout: Duration,
    ) -> Upstream {
        let endpoints = self.gateways.route(instances, mode, self.dc.clone());
        Upstream {
            context: self.context.clone(),
            name: name.to_owned(),
            pool: Pool::new(&self.context, Flow::Outbound(self.reporter.clone()), endpoints),
            credentials: self.credentials.clone(),
            connect_timeout,
        }
    }
}
