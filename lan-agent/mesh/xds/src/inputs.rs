//! What the configuration of one Envoy is made from.
//!
//! A build asks for values as it needs them. Each one is followed from then on, until a build does not
//! ask for it any more. A value that the agent does not know yet is `None`.

use std::{
    any::Any,
    collections::BTreeMap,
    net::{IpAddr, SocketAddr},
    sync::Arc,
    time::Duration,
};

use api::config_entry::{INGRESS_GATEWAY, mesh::MeshSettings};
use certs::resolver::HostResolver;
use discovery::{
    certificates::{Leaf, Roots},
    chain::{Chain, ChainQuery},
    defaults::{Defaults, watch_mesh},
    ingress_ports::{self, IngressListener},
    instance::{self, HostPort, Instance, InstanceQuery},
    intentions::Rules,
    links::Link,
    query::AgentApi,
    records::{watch_entry, watch_registration},
    registration::Registration,
    source::Read,
    subsets::Subsets,
    watch::{Publisher, Watched},
};
use futures::future::{BoxFuture, select_all};
use serde_json::Value;
use tokio::time::{Instant, sleep};
use tracing::warn;

use crate::gateway_probes::GatewayProbes;

/// How long a configuration is held back for a value that it needs. Usually takes milliseconds.
const LOAD_TIMEOUT: Duration = Duration::from_secs(2);

/// How often host names are resolved. Envoy only accepts addresses.
const RESOLVE_INTERVAL: Duration = Duration::from_secs(10);

pub(crate) struct Inputs {
    agent: AgentApi,
    resolver: HostResolver,
    probes: GatewayProbes,
    followed: BTreeMap<InputKey, Input>,
    /// Counts the requests for values that were missing.
    misses: usize,
}

#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
enum InputKey {
    Registration(String),
    Defaults(String),
    Roots,
    Leaf(String),
    Rules(String),
    Chain(ChainQuery),
    Instances(InstanceQuery),
    Gateways(String),
    IngressPorts(String),
    Links(String, Vec<String>),
    Mesh,
    Probe(SocketAddr),
    Services,
    Subsets,
    Datacenters,
    Host(String),
}

struct Input {
    value: Box<dyn AnyWatched>,
    /// What the current build has read; `None` if it has not asked.
    read: Option<Option<AnyValue>>,
    /// Until when builds wait for it; `None` as soon as one has seen it.
    awaited_until: Option<Instant>,
}

type AnyValue = Arc<dyn Any + Send + Sync>;

trait AnyWatched: Send {
    fn observe(&mut self) -> Option<AnyValue>;

    fn changed(&mut self) -> BoxFuture<'_, ()>;
}

impl<T: Send + Sync + 'static> AnyWatched for Watched<T> {
    fn observe(&mut self) -> Option<AnyValue> {
        Some(Watched::observe(self)?)
    }

    fn changed(&mut self) -> BoxFuture<'_, ()> {
        Box::pin(Watched::changed(self))
    }
}

impl Input {
    fn new(value: impl AnyWatched + 'static) -> Self {
        let awaited_until = Some(Instant::now() + LOAD_TIMEOUT);
        Self { value: Box::new(value), read: None, awaited_until }
    }

    /// A build sees one value, however often it asks. A later one causes the next build.
    fn read<T: Send + Sync + 'static>(&mut self) -> Option<Arc<T>> {
        let value = self.read.get_or_insert_with(|| self.value.observe()).clone()?;
        self.awaited_until = None;
        value.downcast().ok()
    }
}

impl Inputs {
    pub(crate) fn new(agent: AgentApi, resolver: HostResolver, probes: GatewayProbes) -> Self {
        Self { agent, resolver, probes, followed: BTreeMap::new(), misses: 0 }
    }

    pub(crate) fn len(&self) -> usize {
        self.followed.len()
    }

    /// Grows whenever a build asks for a value that is missing.
    pub(crate) fn misses(&self) -> usize {
        self.misses
    }

    /// Stops following the values that this build has not asked for. Returns until when it is worth
    /// waiting for missing ones; `None` if the result should be used.
    pub(crate) fn end_build(&mut self, now: Instant) -> Option<Instant> {
        self.misses = 0;
        self.followed.retain(|_, input| input.read.take().is_some());
        let deadlines = self.followed.values().filter_map(|input| input.awaited_until);
        deadlines.filter(|until| *until > now).min()
    }

    /// Waits until a value differs from what the last build has seen.
    pub(crate) async fn changed(&mut self) {
        select_all(self.followed.values_mut().map(|input| input.value.changed())).await;
    }

    pub(crate) fn registration(&mut self, id: &str) -> Option<Arc<Registration>> {
        self.get(InputKey::Registration(id.to_owned()), |agent| watch_registration(agent, id))
    }

    pub(crate) fn defaults(&mut self, service: &str) -> Option<Arc<Defaults>> {
        self.get(InputKey::Defaults(service.to_owned()), |agent| Defaults::watch(agent, service))
    }

    pub(crate) fn roots(&mut self) -> Option<Arc<Roots>> {
        self.get(InputKey::Roots, Roots::watch)
    }

    pub(crate) fn leaf(&mut self, service: &str) -> Option<Arc<Option<Leaf>>> {
        self.get(InputKey::Leaf(service.to_owned()), |agent| Leaf::watch(agent, service))
    }

    pub(crate) fn rules(&mut self, service: &str) -> Option<Arc<Rules>> {
        self.get(InputKey::Rules(service.to_owned()), |agent| Rules::watch(agent, service))
    }

    pub(crate) fn chain(&mut self, query: &ChainQuery) -> Option<Arc<Chain>> {
        self.get(InputKey::Chain(query.clone()), |agent| query.watch(agent))
    }

    pub(crate) fn instances(&mut self, query: &InstanceQuery) -> Option<Arc<Vec<Instance>>> {
        self.get(InputKey::Instances(query.clone()), |agent| query.watch(agent))
    }

    pub(crate) fn gateways(&mut self, dc: &str) -> Option<Arc<Vec<Instance>>> {
        self.get(InputKey::Gateways(dc.to_owned()), |agent| instance::watch_gateways(agent, dc))
    }

    pub(crate) fn ingress_ports(
        &mut self,
        name: &str,
    ) -> Option<Arc<BTreeMap<u16, IngressListener>>> {
        self.get(InputKey::IngressPorts(name.to_owned()), |agent| {
            watch_entry(agent, INGRESS_GATEWAY, name).map(ingress_ports::from_entry)
        })
    }

    pub(crate) fn links(&mut self, gateway: &str, named: &[String]) -> Option<Arc<Vec<Link>>> {
        self.get(InputKey::Links(gateway.to_owned(), named.to_vec()), |agent| {
            Link::watch_all(agent, gateway, named)
        })
    }

    pub(crate) fn mesh(&mut self) -> Option<Arc<MeshSettings>> {
        self.get(InputKey::Mesh, watch_mesh)
    }

    pub(crate) fn is_frozen(&mut self, gateway: SocketAddr) -> bool {
        let probes = self.probes.clone();
        self.get(InputKey::Probe(gateway), |_| probes.watch(gateway)).is_some_and(|it| *it)
    }

    /// Returns the services of the mesh in this datacenter, in lower case.
    pub(crate) fn services(&mut self) -> Option<Arc<Vec<String>>> {
        self.get(InputKey::Services, |agent| {
            Read::MeshServices.watch(agent, |response| {
                Ok(sorted(response.json::<BTreeMap<String, Value>>()?.into_keys()))
            })
        })
    }

    pub(crate) fn subsets(&mut self) -> Option<Arc<Subsets>> {
        self.get(InputKey::Subsets, Subsets::watch)
    }

    pub(crate) fn datacenters(&mut self) -> Option<Arc<Vec<String>>> {
        self.get(InputKey::Datacenters, |agent| {
            Read::Datacenters.watch(agent, |response| Ok(sorted(response.json::<Vec<String>>()?)))
        })
    }

    /// Returns the addresses of a host; none while its name cannot be resolved.
    pub(crate) fn addresses(&mut self, HostPort { host, port }: &HostPort) -> Vec<SocketAddr> {
        if let Ok(ip) = host.parse::<IpAddr>() {
            return vec![(ip, *port).into()];
        }
        let resolver = self.resolver.clone();
        let ips = self.get(InputKey::Host(host.clone()), |_| {
            Watched::computed(|publisher| resolve(resolver, host.clone(), publisher))
        });
        ips.iter().flat_map(|ips| ips.iter()).map(|ip| (*ip, *port).into()).collect()
    }

    fn get<T: Send + Sync + 'static>(
        &mut self,
        key: InputKey,
        watch: impl FnOnce(&AgentApi) -> Watched<T>,
    ) -> Option<Arc<T>> {
        let input = self.followed.entry(key).or_insert_with(|| Input::new(watch(&self.agent)));
        let value = input.read();
        self.misses += usize::from(value.is_none());
        value
    }
}

fn sorted(names: impl IntoIterator<Item = String>) -> Vec<String> {
    let mut names: Vec<_> = names.into_iter().map(|name| name.to_lowercase()).collect();
    names.sort();
    names.dedup();
    names
}

/// Prefers IPv4, on which most services listen. The last addresses stay after a failure.
async fn resolve(resolver: HostResolver, host: String, publisher: Publisher<Vec<IpAddr>>) {
    let mut ips = Vec::new();
    let mut is_failing = false;
    loop {
        let resolved = resolver.resolve(&host, 0).await;
        if let Err(error) = &resolved
            && !is_failing
        {
            warn!(host, %error, "cannot resolve the address of an instance for Envoy");
        }
        is_failing = resolved.is_err();
        if let Ok(addrs) = resolved {
            let has_ipv4 = addrs.iter().any(SocketAddr::is_ipv4);
            ips = addrs.iter().map(SocketAddr::ip).filter(|ip| ip.is_ipv4() == has_ipv4).collect();
            ips.sort();
            ips.dedup();
        }
        publisher.set_if_different(ips.clone());
        sleep(RESOLVE_INTERVAL).await;
    }
}

#[cfg(test)]
mod tests {
    use futures::FutureExt;

    use super::*;

    #[tokio::test]
    async fn a_value_that_arrives_during_a_build_causes_another_one() {
        let (publisher, watched) = Watched::channel();
        let mut input = Input::new(watched);
        assert_eq!(input.read::<u8>(), None);
        publisher.set(1_u8);
        assert_eq!(input.read::<u8>(), None);
        assert!(input.value.changed().now_or_never().is_some());
        input.read = None;
        assert_eq!(input.read(), Some(Arc::new(1_u8)));
    }
}
