//! A cluster: where its instances come from, and how Envoy connects to them and selects one.
//!
//! Envoy only gets healthy instances. Like the built-in proxy, it avoids one for ten seconds after
//! connections to it have failed, unless that has happened to all.

use std::{
    collections::{BTreeMap, BTreeSet},
    net::{IpAddr, SocketAddr},
    sync::Arc,
    time::Duration,
};

use api::protocol::Protocol;
use discovery::{
    instance::{Instance, InstanceQuery},
    links::Link,
    load_balancer::LoadBalancer,
    routing::{self, Gateways, Routing},
    settings::LocalTarget,
    upstream::{Limits, PassiveHealthCheck},
};

use super::{
    Builder,
    endpoints::{self, Host, PEER_KEY},
    tls::{self, Peer},
};
use crate::{
    encoding::{duration, from_stream, pack, pipe_address, socket_address, struct_of},
    messages::{
        CircuitBreakers, Cluster, CommonLbConfig, DiscoveryType, EdsClusterConfig,
        ExplicitHttpConfig, Http2ProtocolOptions, HttpProtocolOptions, LbPolicy,
        LeastRequestLbConfig, LocalityWeightedLbConfig, OutlierDetection, Percent,
        RingHashLbConfig, Thresholds, TransportSocketMatch,
    },
};

pub(super) const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);

/// For connections and requests, as in the built-in proxy. Envoy's defaults are 1024, and 3 retries.
const LIMIT: u32 = 10_000;

const AVOID_TIME: Duration = Duration::from_secs(10);

/// How often Envoy looks for instances that have been avoided long enough.
const AVOID_CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// Envoy's limit and default for the largest ring, and its default for the smallest.
const RING_LEN_MAX: u64 = 8 << 20;
const RING_LEN_MIN: u64 = 1024;

#[derive(Debug, Clone, PartialEq)]
pub(super) struct ClusterPlan {
    pub(super) source: HostSource,
    pub(super) security: Security,
    pub(super) protocol: Protocol,
    pub(super) connect_timeout: Duration,
    pub(super) limits: Option<Limits>,
    pub(super) passive_health_check: Option<PassiveHealthCheck>,
    pub(super) load_balancer: LoadBalancer,
}

#[derive(Debug, Clone, PartialEq)]
pub(super) enum HostSource {
    Lookup(InstanceQuery, Routing),
    /// The mesh gateways of another datacenter.
    Gateways(String),
    /// The service of a sidecar.
    Local(LocalTarget),
}

#[derive(Debug, Clone, PartialEq)]
pub(super) enum Security {
    Plain,
    /// Mutual TLS, with the peer that is expected while there is no failover.
    Mesh(Peer),
    External(Link),
}

/// The addresses of a priority with their weights, and the host names that they come from.
type Reachable = BTreeMap<(SocketAddr, Peer), (u64, String)>;

impl ClusterPlan {
    pub(super) fn new(source: HostSource, security: Security) -> Self {
        Self {
            source,
            security,
            protocol: Protocol::Tcp,
            connect_timeout: CONNECT_TIMEOUT,
            limits: None,
            passive_health_check: None,
            load_balancer: LoadBalancer::default(),
        }
    }
}

impl Builder<'_> {
    /// Adds a cluster with its endpoints. Returns its name, which has a prefix if another cluster has
    /// the wanted one, and whether it may have instances.
    pub(super) fn add_cluster(&mut self, wanted: &str, plan: ClusterPlan) -> (String, bool) {
        let mut name = wanted.to_owned();
        for number in 1.. {
            match self.clusters.get(&name) {
                Some((other, has_hosts)) if *other == plan => return (name, *has_hosts),
                Some(_) => name = format!("{number}~{wanted}"),
                None => break,
            }
        }
        let misses = self.proxy.inputs.misses();
        let hosts = self.hosts(&plan.source);
        let has_hosts = hosts.iter().any(|hosts| !hosts.is_empty());
        let is_provisional = self.proxy.inputs.misses() > misses && hosts[0].is_empty();
        let cluster = self.cluster(&name, &plan, &hosts);
        self.config.snapshot.add(&name, &cluster, is_provisional);
        self.shares.insert(name.clone(), shares(&plan, &hosts));
        let assignment = endpoints::assignment(&name, hosts, plan.protocol);
        self.config.snapshot.add(&name, &assignment, is_provisional);
        self.clusters.insert(name.clone(), (plan, has_hosts || is_provisional));
        (name, has_hosts || is_provisional)
    }

    /// Returns at least one priority.
    fn hosts(&mut self, source: &HostSource) -> Vec<Vec<Host>> {
        let own = Peer::new(self.service, self.dc, "");
        let priorities = match source {
            HostSource::Lookup(query, routing) => {
                let queries = [Some(query.clone()), query.standby()].into_iter().flatten();
                queries.map(|query| self.look_up(&query, routing)).collect()
            }
            HostSource::Gateways(dc) => {
                let gateways = self.gateways(dc).unwrap_or_default();
                vec![self.resolve(routing::direct(gateways.iter(), |gateway| &gateway.wan_addr))]
            }
            HostSource::Local(LocalTarget::None) => vec![Reachable::new()],
            HostSource::Local(LocalTarget::Tcp(addr)) => {
                let addrs = self.proxy.inputs.addresses(addr).into_iter();
                vec![addrs.map(|addr| ((addr, own.clone()), (1, String::new()))).collect()]
            }
            HostSource::Local(LocalTarget::Socket(path)) => {
                let address = pipe_address(path, 0);
                return vec![vec![Host { address, peer: own, weight: 1, name: String::new() }]];
            }
        };
        self.distinct_hosts(priorities)
    }

    /// Returns the mesh gateways of a datacenter without the frozen ones, unless no other one is healthy.
    fn gateways(&mut self, dc: &str) -> Option<Arc<Vec<Instance>>> {
        let inputs = &mut self.proxy.inputs;
        let all = inputs.gateways(dc)?;
        let mut usable: Vec<_> = all.iter().filter(|it| it.weight > 0).cloned().collect();
        if usable.len() > 1 {
            usable.retain(|gateway| {
                let addr = if dc == self.dc { &gateway.addr } else { &gateway.wan_addr };
                inputs.addresses(addr).into_iter().any(|addr| !inputs.is_frozen(addr))
            });
        }
        Some(if usable.is_empty() { all } else { Arc::new(usable) })
    }

    fn look_up(&mut self, query: &InstanceQuery, routing: &Routing) -> Reachable {
        let instances = self.proxy.inputs.instances(query).unwrap_or_default();
        let dcs: BTreeSet<&str> =
            instances.iter().filter_map(|it| routing.gateway_dc(it)).collect();
        let gateways: Gateways<'_> =
            dcs.into_iter().filter_map(|dc| Some((dc, self.gateways(dc)?))).collect();
        let routing = routing.with_healthy_subsets(|query| self.proxy.inputs.instances(query));
        self.resolve(routing.endpoints(&instances, &gateways))
    }

    fn resolve(&mut self, endpoints: routing::Endpoints) -> Reachable {
        let mut reachable = Reachable::new();
        for (endpoint, weight) in endpoints.iter().filter(|(it, _)| it.addr.port != 0) {
            let addrs = self.proxy.inputs.addresses(&endpoint.addr);
            for addr in &addrs {
                let (sum, name) = reachable.entry((*addr, Peer::of(endpoint))).or_default();
                *sum += weight.div_ceil(addrs.len() as u64);
                if endpoint.addr.host.parse::<IpAddr>().is_err() {
                    name.clone_from(&endpoint.addr.host);
                }
            }
        }
        reachable
    }

    /// Gives each peer at an address one host, at its best priority.
    fn distinct_hosts(&mut self, priorities: Vec<Reachable>) -> Vec<Vec<Host>> {
        let mut seen = BTreeMap::<SocketAddr, BTreeSet<Peer>>::new();
        let mut host = |((addr, peer), (weight, name)): ((SocketAddr, Peer), _)| {
            self.addresses.insert(addr);
            let peers = seen.entry(addr).or_default();
            if !peers.insert(peer.clone()) {
                return None;
            }
            // A cluster can have an address only once, so each further peer there needs a relay.
            let address = if peers.len() == 1 {
                socket_address(addr)
            } else if self.proxy.features.has_relays {
                self.proxy.relays.insert(addr);
                endpoints::relayed(addr, &peer)
            } else {
                return None;
            };
            Some(Host { address, peer, weight, name })
        };
        priorities.into_iter().map(|it| it.into_iter().filter_map(&mut host).collect()).collect()
    }

    fn cluster(&mut self, name: &str, plan: &ClusterPlan, hosts: &[Vec<Host>]) -> Cluster {
        let mut cluster = Cluster {
            name: name.to_owned(),
            r#type: Some(DiscoveryType::Eds.into()),
            eds_cluster_config: Some(EdsClusterConfig { eds_config: from_stream() }),
            connect_timeout: Some(duration(plan.connect_timeout)),
            circuit_breakers: Some(circuit_breakers(plan.limits.as_ref())),
            outlier_detection: Some(outlier_detection(plan)),
            common_lb_config: Some(CommonLbConfig {
                // With 0, Envoy would try no instance at all if it avoids all of them.
                healthy_panic_threshold: Some(Percent { value: 1.0 }),
                locality_weighted_lb_config: Some(LocalityWeightedLbConfig {}),
            }),
            ..load_balancing(&plan.load_balancer)
        };
        if plan.protocol.is_http2() {
            let explicit =
                ExplicitHttpConfig { http2_protocol_options: Some(Http2ProtocolOptions {}) };
            let options = pack(&HttpProtocolOptions { explicit_http_config: Some(explicit) });
            let key = "envoy.extensions.upstreams.http.v3.HttpProtocolOptions";
            cluster.typed_extension_protocol_options.extend(options.map(|it| (key.to_owned(), it)));
        }
        match &plan.security {
            Security::Plain => {}
            Security::External(link) => cluster.transport_socket = tls::external_client(link),
            Security::Mesh(usual) => {
                let policy = &self.mesh.outgoing;
                let socket = |peer| {
                    tls::client(self.service, peer, self.trust_domain, plan.protocol, policy)
                };
                let peers = self.proxy.peers.entry(name.to_owned()).or_default();
                let current = hosts.iter().flatten().map(|host| &host.peer);
                peers.extend(current.filter(|peer| *peer != usual).cloned());
                cluster.transport_socket = socket(usual);
                cluster.transport_socket_matches.extend(peers.iter().map(|peer| {
                    TransportSocketMatch {
                        name: peer.key(),
                        r#match: Some(struct_of(PEER_KEY, &peer.key())),
                        transport_socket: socket(peer),
                    }
                }));
            }
        }
        cluster
    }
}

/// Returns the shares of the hosts that get the requests now. Without hosts, the usual peer has all of them.
fn shares(plan: &ClusterPlan, priorities: &[Vec<Host>]) -> Vec<(Peer, f64)> {
    match (priorities.iter().find(|hosts| !hosts.is_empty()), &plan.security) {
        (Some(hosts), _) => {
            let total: f64 = hosts.iter().map(|host| host.weight as f64).sum();
            hosts.iter().map(|host| (host.peer.clone(), host.weight as f64 / total)).collect()
        }
        (None, Security::Mesh(usual)) => vec![(usual.clone(), 1.0)],
        (None, Security::Plain | Security::External(_)) => Vec::new(),
    }
}

/// Converts a count for Envoy; `None` for 0, which stands for the default.
fn count(setting: u64) -> Option<u32> {
    (setting > 0).then(|| u32::try_from(setting).unwrap_or(u32::MAX))
}

fn circuit_breakers(configured: Option<&Limits>) -> CircuitBreakers {
    let none = Limits::default();
    let limits = configured.unwrap_or(&none);
    let thresholds = Thresholds {
        max_connections: count(limits.max_connections).or(Some(LIMIT)),
        max_pending_requests: count(limits.max_pending_requests).or(Some(LIMIT)),
        max_requests: count(limits.max_concurrent_requests).or(Some(LIMIT)),
        max_retries: Some(LIMIT),
    };
    CircuitBreakers { thresholds: vec![thresholds] }
}

/// Responses with errors only count if the upstream has a `passive_health_check`.
fn outlier_detection(plan: &ClusterPlan) -> OutlierDetection {
    let configured = plan.passive_health_check.as_ref();
    let none = PassiveHealthCheck::default();
    let check = configured.unwrap_or(&none);
    let enforcing = if configured.is_some() { 100 } else { 0 };
    let ejection_time = check.base_ejection_time.unwrap_or(AVOID_TIME);
    OutlierDetection {
        consecutive_5xx: count(check.consecutive_5xx).or(count(check.max_failures)),
        consecutive_gateway_failure: count(check.consecutive_gateway_failure),
        enforcing_consecutive_gateway_failure: check.enforcing_consecutive_gateway_failure,
        enforcing_consecutive_5xx: check.enforcing_consecutive_5xx.or(Some(enforcing)),
        interval: Some(duration(check.interval.unwrap_or(AVOID_CHECK_INTERVAL))),
        base_ejection_time: Some(duration(ejection_time)),
        max_ejection_time: Some(duration(ejection_time)),
        max_ejection_percent: check.max_ejection_percent.or(Some(100)),
        split_external_local_origin_errors: true,
        // Requests that time out count, too. For them, the number is the same as with Consul.
        consecutive_local_origin_failure: count(check.max_failures)
            .or(Some(if plan.protocol.is_http() { 5 } else { 2 })),
        enforcing_success_rate: Some(0),
        enforcing_local_origin_success_rate: Some(0),
    }
}

/// Returns a cluster with only these settings. Values that Envoy would reject are corrected.
fn load_balancing(balancer: &LoadBalancer) -> Cluster {
    let mut cluster = Cluster::default();
    let policy = match balancer.policy.as_str() {
        "least_request" => {
            let choice_count =
                count(balancer.least_request_config.choice_count).map(|choices| choices.max(2));
            cluster.least_request_lb_config = Some(LeastRequestLbConfig { choice_count });
            LbPolicy::LeastRequest
        }
        "ring_hash" => {
            let ring = &balancer.ring_hash_config;
            let or_default = |len, default| if len == 0 { default } else { len };
            let max = or_default(ring.maximum_ring_size, RING_LEN_MAX).min(RING_LEN_MAX);
            let min = or_default(ring.minimum_ring_size, RING_LEN_MIN).min(max);
            cluster.ring_hash_lb_config = Some(RingHashLbConfig {
                minimum_ring_size: Some(min),
                maximum_ring_size: Some(max),
            });
            LbPolicy::RingHash
        }
        "maglev" => LbPolicy::Maglev,
        "random" => LbPolicy::Random,
        _ => LbPolicy::RoundRobin,
    };
    Cluster { lb_policy: policy.into(), ..cluster }
}
