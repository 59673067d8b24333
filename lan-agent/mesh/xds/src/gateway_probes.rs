//! Finds mesh gateways that are frozen. Their kernel still accepts connections, so they pass TCP checks.
//!
//! A gateway that runs closes a connection whose client has nothing to send. Envoy's own health checks cannot
//! test that, so the agent does, once for all its proxies.

use std::{collections::BTreeMap, net::SocketAddr, sync::Arc, time::Duration};

use discovery::watch::{Publisher, Watched};
use parking_lot::Mutex;
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    net::TcpStream,
    time::{sleep, timeout},
};

/// The time for a probe, and the pause after it. A frozen gateway is noticed within both.
const PROBE_TIME: Duration = Duration::from_secs(2);

#[derive(Clone, Default)]
pub(crate) struct GatewayProbes(Arc<Mutex<BTreeMap<SocketAddr, Watched<bool>>>>);

impl GatewayProbes {
    /// Follows whether a gateway is frozen.
    pub(crate) fn watch(&self, addr: SocketAddr) -> Watched<bool> {
        let start = || Watched::computed(|publisher| self.clone().run(addr, publisher));
        self.0.lock().entry(addr).or_insert_with(start).clone()
    }

    async fn run(self, addr: SocketAddr, publisher: Publisher<bool>) {
        publisher.set(false);
        loop {
            let probe = async {
                let mut stream = TcpStream::connect(addr).await?;
                stream.shutdown().await?;
                stream.read_u8().await
            };
            publisher.set_if_different(timeout(PROBE_TIME, probe).await.is_err());
            // Also ends this task when no proxy needs it any more.
            self.0.lock().retain(|_, probe| probe.is_shared());
            sleep(PROBE_TIME).await;
        }
    }
}
