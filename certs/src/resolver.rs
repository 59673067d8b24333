//! Resolves host names with the system's resolver.
//!
//! `getaddrinfo` blocks its thread. If the name servers don't respond, this takes half a minute and
//! can't be interrupted. Therefore each lookup has its own thread, instead of using the runtime's
//! blocking threads, which are needed for disk writes. Concurrent lookups of the same name share a
//! thread. Callers can drop the future at any time; the thread ends by itself.

use std::{
    collections::BTreeMap,
    io,
    net::{IpAddr, SocketAddr, ToSocketAddrs},
    sync::Arc,
    thread,
};

use parking_lot::Mutex;
use tokio::sync::watch;

/// Maximum number of concurrent lookups. It is only reached if name servers don't respond, because
/// a lookup normally takes milliseconds.
const LOOKUPS_MAX: usize = 512;

/// Stack size of a lookup thread; the C library and its name service modules need less than a
/// quarter.
const STACK_LEN: usize = 512 * 1024;

/// Returns the addresses of a name. Can block.
type LookupFn = dyn Fn(&str) -> io::Result<Vec<IpAddr>> + Send + Sync;

/// Result of a lookup. Unlike `io::Error`, it can be cloned.
type ResolvedIps = Result<Vec<IpAddr>, (io::ErrorKind, String)>;

/// Clones share their lookups and the limit.
#[derive(Clone, derive_more::Debug)]
#[debug("Resolver {{ pending: {:?} }}", _0.pending.lock().len())]
pub struct HostResolver(Arc<ResolverState>);

struct ResolverState {
    lookup: Box<LookupFn>,
    pending: Mutex<BTreeMap<String, watch::Receiver<Option<ResolvedIps>>>>,
}

impl Default for HostResolver {
    /// Uses the system's resolver.
    fn default() -> Self {
        Self::new(|host| Ok((host, 0).to_socket_addrs()?.map(|addr| addr.ip()).collect()))
    }
}

impl HostResolver {
    /// Uses another resolver function, for tests. It can block.
    pub fn new(lookup: impl Fn(&str) -> io::Result<Vec<IpAddr>> + Send + Sync + 'static) -> Self {
        Self(Arc::new(ResolverState { lookup: Box::new(lookup), pending: Mutex::default() }))
    }

    /// Returns the addresses of a host name or IP address in a stable order, at least one. The
    /// caller must set a timeout.
    pub async fn resolve(&self, host: &str, port: u16) -> io::Result<Vec<SocketAddr>> {
        let addr = |ip| SocketAddr::new(ip, port);
        if let Ok(ip) = host.parse() {
            return Ok(vec![addr(ip)]);
        }
        let mut pending = self.look_up(host)?;
        let found = pending.wait_for(Option::is_some).await;
        match found.as_deref() {
            Ok(Some(Ok(ips))) => Ok(ips.iter().copied().map(addr).collect()),
            Ok(Some(Err((kind, reason)))) => Err(io::Error::new(*kind, reason.clone())),
            Ok(None) | Err(_) => Err(io::Error::other("the lookup ended without a result")),
        }
    }

    /// Starts a lookup, unless there is already one for this name.
    fn look_up(&self, host: &str) -> io::Result<watch::Receiver<Option<ResolvedIps>>> {
        let mut pending = self.0.pending.lock();
        if let Some(found) = pending.get(host) {
            return Ok(found.clone());
        }
        if pending.len() >= LOOKUPS_MAX {
            let reason = format!(
                "too many pending lookups, the limit is {LOOKUPS_MAX}: check that the name servers of \
                 this machine respond"
            );
            return Err(io::Error::new(io::ErrorKind::ResourceBusy, reason));
        }
        let (answer, found) = watch::channel(None);
        let shared = self.0.clone();
        let name = host.to_owned();
        let thread = thread::Builder::new().name("resolver".to_owned()).stack_size(STACK_LEN);
        thread.spawn(move || {
            let found = shared.look_up(&name);
            // The next call starts a new lookup.
            shared.pending.lock().remove(&name);
            answer.send_replace(Some(found));
        })?;
        pending.insert(host.to_owned(), found.clone());
        Ok(found)
    }
}

impl ResolverState {
    fn look_up(&self, host: &str) -> ResolvedIps {
        let mut ips = (self.lookup)(host).map_err(|error| (error.kind(), error.to_string()))?;
        ips.sort_unstable();
        ips.dedup();
        if ips.is_empty() {
            Err((io::ErrorKind::NotFound, format!("{host} has no address")))
        } else {
            Ok(ips)
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::{
        atomic::{AtomicUsize, Ordering},
        mpsc,
    };

    use super::*;

    /// Returns a resolver that blocks for names with the prefix `silent` until the sender is
    /// dropped, and the number of its lookups.
    fn silent() -> (HostResolver, mpsc::Sender<()>, Arc<AtomicUsize>) {
        let (unblock, blocked) = mpsc::channel::<()>();
        let blocked = Mutex::new(blocked);
        let lookups = Arc::new(AtomicUsize::new(0));
        let count = lookups.clone();
        let resolver = HostResolver::new(move |host| {
            count.fetch_add(1, Ordering::Relaxed);
            if host.starts_with("silent") {
                let _ended = blocked.lock().recv();
            }
            Ok(vec![IpAddr::from([127, 0, 0, 1])])
        });
        (resolver, unblock, lookups)
    }

    #[tokio::test]
    async fn ip_addresses_and_host_names_are_resolved() {
        let resolver = HostResolver::default();
        assert_eq!(resolver.resolve("::1", 9).await.unwrap(), ["[::1]:9".parse().unwrap()]);
        let found = resolver.resolve("localhost", 9).await.unwrap();
        assert!(found.iter().all(|addr| addr.ip().is_loopback() && addr.port() == 9), "{found:?}");
        assert!(resolver.resolve("no.such.name.invalid", 9).await.is_err());
    }

    #[tokio::test]
    async fn slow_lookups_do_not_block_others_and_are_shared() {
        let (resolver, unblock, lookups) = silent();
        let pending: Vec<_> =
            (0..300).map(|n| resolver.look_up(&format!("silent{}", n % 100)).unwrap()).collect();
        resolver.resolve("other", 1).await.unwrap();
        drop(unblock);
        for mut found in pending {
            found.wait_for(Option::is_some).await.unwrap();
        }
        assert_eq!(lookups.load(Ordering::Relaxed), 101);
    }

    #[tokio::test]
    async fn the_lookup_limit_is_reported() {
        let (resolver, unblock, _) = silent();
        let _pending: Vec<_> =
            (0..LOOKUPS_MAX).map(|n| resolver.look_up(&format!("silent{n}")).unwrap()).collect();
        let error = resolver.resolve("other", 1).await.unwrap_err();
        assert!(error.to_string().contains("name servers"), "{error}");
        drop(unblock);
    }
}
