//! What a proxy or gateway shows to others, and the order in which that ends.

use std::{sync::Arc, time::Duration};

use discovery::registrar::Registrar;
use tokio::time::timeout;
use tokio_util::sync::CancellationToken;
use tracing::{info, warn};

use crate::{context::Context, listener::Listeners};

pub(crate) struct Frontend {
    /// For other machines.
    pub(crate) public: Listeners,
    /// For the upstreams of the local service.
    pub(crate) local: Listeners,
    pub(crate) registrar: Registrar,
    ready: CancellationToken,
}

impl Frontend {
    pub(crate) fn new(context: &Arc<Context>, ready: CancellationToken) -> Self {
        let public = Listeners::new(context.clone());
        let local = Listeners::new(context.clone());
        Self { public, local, registrar: Registrar::start(&context.connection), ready }
    }

    pub(crate) fn announce_ready(&self) {
        if !self.ready.is_cancelled() {
            info!("proxy ready");
            self.ready.cancel();
        }
    }

    /// Upstreams stay open until the last inbound connection has ended, because the service needs
    /// them to answer.
    pub(crate) async fn shutdown(self, drain_timeout: Duration) {
        let Self { mut public, mut local, registrar, .. } = self;
        info!(connections = public.open_connections() + local.open_connections(), "proxy stopping");
        let draining = async {
            public.drain().await;
            local.drain().await;
        };
        if tokio::join!(timeout(drain_timeout, draining), registrar.shutdown()).0.is_err() {
            let connections = public.open_connections() + local.open_connections();
            warn!(connections, "drain timeout reached; closing connections");
        }
    }
}
