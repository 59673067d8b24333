//! Resolves the host names of instances, such as load balancers on AWS.

use std::{
    net::{IpAddr, ToSocketAddrs},
    sync::Arc,
    time::Duration,
};

use tokio::{sync::Semaphore, task::spawn_blocking, time::timeout};

const TIMEOUT: Duration = Duration::from_secs(3);

/// The resolver of the system blocks a thread, also after the timeout. The other threads stay free for the
/// name of the Causeway servers, so that a DNS server that hangs does not disconnect the controller.
const THREADS_MAX: usize = 4;

pub(crate) struct HostResolver(Arc<Semaphore>);

impl Default for HostResolver {
    fn default() -> Self {
        Self(Arc::new(Semaphore::new(THREADS_MAX)))
    }
}

impl HostResolver {
    /// Returns the host with its addresses; `None` if DNS does not answer, or knows no address.
    pub(crate) async fn resolve(&self, host: &str) -> Option<(String, Vec<IpAddr>)> {
        // With the last dot, the name is not tried in all search domains of the cluster first.
        let absolute = format!("{}.", host.trim_end_matches('.'));
        let lookup = async {
            let permit = Arc::clone(&self.0).acquire_owned().await.ok()?;
            let blocking = move || {
                let _permit = permit;
                (absolute, 0).to_socket_addrs().ok()
            };
            spawn_blocking(blocking).await.ok()?
        };

        let found = timeout(TIMEOUT, lookup).await.ok()??;
        let mut ips = Vec::from_iter(found.map(|address| address.ip().to_canonical()));
        ips.sort_unstable();
        Some((host.to_owned(), ips))
    }
}
