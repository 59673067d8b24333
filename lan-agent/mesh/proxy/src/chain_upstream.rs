//! An upstream that follows its discovery chain: a pool for each target, and the routes to them.
//!
//! Without a router or a splitter, one pool follows the only target, also when a resolver replaces
//! it. So connections to the former instances are drained, as after a failover.

use std::{
    collections::BTreeMap,
    net::IpAddr,
    sync::{Arc, atomic::AtomicU64},
    time::Duration,
};

use api::{
    catalog::Text,
    discovery_chain::{Route, Split},
    gateway_mode::GatewayMode,
};
use discovery::{
    chain::{Chain, ChainQuery, subset_names},
    instance::{InstanceKind, InstanceQuery},
    intentions::PlainAccess,
    routing::{Endpoints, Routing},
    watch::{Publisher, Watched},
};

use crate::{
    balancer::{self, Candidate},
    http_exchange::HttpUpstream,
    pool_cache::CachedPool,
    socket::Socket,
    source::Source,
    usage::{Flow, Outcome},
};

/// How long connections wait for the first chain. The servers may be away.
const LOAD_TIMEOUT: Duration = Duration::from_secs(2);

#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct UpstreamPlan {
    pub(crate) chain: ChainQuery,
    /// `None` for the mode in the chain.
    pub(crate) gateway_mode: Option<GatewayMode>,
    /// `None` for the timeout in the chain.
    pub(crate) connect_timeout: Option<Duration>,
    pub(crate) reach: Reach,
}

/// The services that an upstream may lead to.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Reach {
    Mesh,
    /// The services of the mesh whose protocol is HTTP: what `*` means in an ingress entry.
    HttpInMesh,
    /// Services outside of the mesh get plain connections.
    MeshOrPlain(PlainAccess),
}

pub(crate) struct ChainUpstream {
    pub(crate) source: Arc<Source>,
    /// For [`Targets::select`].
    pub(crate) tickets: AtomicU64,
    pub(crate) plan: UpstreamPlan,
    targets: Watched<Targets>,
}

/// A chain with the pools of its targets.
pub(crate) struct Targets {
    pub(crate) chain: Arc<Chain>,
    /// By the ID of the target.
    upstreams: BTreeMap<Text, Arc<HttpUpstream>>,
}

/// All that the endpoints of a target depend on.
type TargetLookup = (InstanceQuery, Routing);

impl ChainUpstream {
    pub(crate) fn new(source: &Arc<Source>, plan: UpstreamPlan) -> Arc<Self> {
        let targets = Watched::computed(|it| follow(source.clone(), plan.clone(), it));
        let tickets = source.context.seed.into();
        Arc::new(Self { source: source.clone(), tickets, plan, targets })
    }

    pub(crate) async fn targets(&self) -> Arc<Targets> {
        self.targets.get().await
    }

    /// Returns the time for all attempts of a connection.
    pub(crate) fn connect_timeout(&self, split: &Split) -> Duration {
        self.plan.connect_timeout.unwrap_or(split.target.connect_timeout)
    }

    /// Counts a request that found no instance as an error of the target that it was meant for.
    pub(crate) fn count_without_instance(&self, Split { target, .. }: &Split) {
        let context = &self.source.context;
        let flow = Flow::Outbound(self.source.reporter.clone());
        let dc = target.datacenter.as_str();
        context.usage.meter(&context.metrics, &flow, &target.service, dc).count(Outcome::Failed);
    }

    /// Forwards a connection without looking at its content.
    pub(crate) async fn serve_tcp(self: Arc<Self>, socket: Socket, client: IpAddr) {
        let targets = self.targets().await;
        let route = targets.chain.routes.last();
        let Some((split, upstream)) = route.and_then(|route| targets.select(route, 0)) else {
            return;
        };
        if targets.chain.protocol.is_http() && upstream.upstream.pool.is_empty() {
            self.count_without_instance(split);
        }

        let upstream = upstream.clone();
        let timeout = self.connect_timeout(split);
        drop(targets);
        upstream.upstream.serve(socket, client, timeout).await;
    }
}

impl CachedPool for ChainUpstream {
    fn was_ever_filled(&self) -> bool {
        let is_filled = |it: &Arc<HttpUpstream>| it.upstream.pool.was_ever_filled();
        self.targets.current().is_some_and(|targets| targets.upstreams.values().any(is_filled))
    }

    fn is_empty(&self) -> bool {
        let is_empty = |it: &Arc<HttpUpstream>| it.upstream.pool.is_empty();
        self.targets.current().is_some_and(|targets| targets.upstreams.values().all(is_empty))
    }
}

impl Targets {
    /// Selects a split of a route by weight. Consecutive tickets follow the weights closely.
    pub(crate) fn select<'a>(
        &'a self,
        route: &'a Route,
        ticket: u64,
    ) -> Option<(&'a Split, &'a Arc<HttpUpstream>)> {
        let upstream = |split: &Split| self.upstreams.get(&split.target.id);
        let usable =
            route.usable_splits(|it| upstream(it).is_some_and(|it| !it.upstream.pool.is_empty()));
        let candidate =
            |item: &'a Split| Candidate { item, weight: item.weight.into(), avoided_since: None };
        let split =
            balancer::select(&usable.into_iter().map(candidate).collect::<Vec<_>>(), ticket)?;
        Some((split, upstream(split)?))
    }
}

async fn follow(source: Arc<Source>, plan: UpstreamPlan, publisher: Publisher<Targets>) {
    let mut chains = plan.chain.watch_or_plain(&source.context.agent, &source.dc, LOAD_TIMEOUT);
    let upstream = |lookups| target_upstream(&source, &plan, lookups);
    let (direct_lookup, lookups) = Watched::channel();
    let direct = upstream(lookups);
    let mut routed = BTreeMap::<TargetLookup, Arc<HttpUpstream>>::new();
    loop {
        let chain = chains.latest().await;
        let mut former = std::mem::take(&mut routed);
        let mut upstreams = BTreeMap::new();
        for split in chain.routes.iter().flat_map(|route| &route.splits) {
            let mode = plan.gateway_mode.or(split.target.mesh_gateway.mode).unwrap_or_default();
            let routing =
                Routing { mode, own_dc: source.dc.to_string(), subsets: subset_names(split) };
            let lookup = (plan.chain.instances(split, &routing), routing);
            let selected = if chain.is_routed {
                &*routed.entry(lookup).or_insert_with_key(|lookup| {
                    former
                        .remove(lookup)
                        .unwrap_or_else(|| upstream(Watched::fixed(lookup.clone())))
                })
            } else {
                direct_lookup.set_if_different(lookup);
                &direct
            };
            upstreams.insert(split.target.id.clone(), selected.clone());
        }
        drop(former);
        publisher.set(Targets { chain, upstreams });
        chains.changed().await;
    }
}

/// Returns the pool of a target, with its standby endpoints.
fn target_upstream(
    source: &Arc<Source>,
    plan: &UpstreamPlan,
    lookups: Watched<TargetLookup>,
) -> Arc<HttpUpstream> {
    let reach = plan.reach;
    let endpoints = {
        let source = source.clone();
        lookups.clone().switch(move |lookup| watch_endpoints(&source, lookup, reach))
    };
    let mut upstream = source.upstream(&plan.chain.service, endpoints.clone());

    let source = source.clone();
    upstream.pool.set_standby(move || {
        watch_standby(source.clone(), lookups.clone(), endpoints.clone(), reach)
    });
    HttpUpstream::new(upstream)
}

/// Plain instances only stand in for plain instances: a service in the mesh never gets plain connections.
fn watch_standby(
    source: Arc<Source>,
    lookups: Watched<TargetLookup>,
    current: Watched<Endpoints>,
    reach: Reach,
) -> Watched<Endpoints> {
    let is_plain =
        current.map(|endpoints| endpoints.keys().any(|it| it.kind == InstanceKind::Plain));
    is_plain.switch(move |&is_plain| {
        let reach = if is_plain { reach } else { Reach::Mesh };
        let source = source.clone();
        lookups.clone().switch(move |(query, routing)| match query.standby() {
            Some(standby) => watch_endpoints(&source, &(standby, routing.clone()), reach),
            None => Watched::fixed(Endpoints::new()),
        })
    })
}

fn watch_endpoints(source: &Source, lookup: &TargetLookup, reach: Reach) -> Watched<Endpoints> {
    let (query, routing) = lookup;
    let agent = &source.context.agent;
    if let Reach::MeshOrPlain(access) = reach {
        let instances = query.watch_mesh_or_plain(agent, &source.reporter.service, access);
        source.request_certificate(routing.clone().watch(agent, instances))
    } else {
        routing.clone().watch(agent, query.watch(agent))
    }
}
