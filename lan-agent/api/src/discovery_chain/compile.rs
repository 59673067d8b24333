//! Compiles configuration entries into a discovery chain. Pure functions.

use std::{
    cell::RefCell,
    collections::{BTreeMap, BTreeSet},
    rc::Rc,
    time::Duration,
};

use primitives::duration;
use serde::Deserialize;
use serde_json::Value;
use topology::{Datacenter, letter_case::is_same_name};

use super::{
    ChainEdge, ChainFailover, ChainNode, ChainRequest, ChainSplit, ChainTarget, DiscoveryChain,
    MeshGatewaySetting, Protocol, ResolverNode, SubsetSelection, WHOLE_SERVICE, server_name,
};
use crate::{
    catalog::Text,
    config_entry::{
        ConfigEntries, ConfigEntryDefinition, GLOBAL, PROXY_DEFAULTS, SERVICE_DEFAULTS,
        SERVICE_RESOLVER, SERVICE_ROUTER, SERVICE_SPLITTER, ServiceResolver, ServiceTarget,
        TrafficEntry,
    },
    failover_policy::ErrorResponse,
    gateway_mode::GatewayMode,
    http_route::{RouteDestination, ServiceRoute, ServiceSplit},
    json_record::{FieldError, timeout},
};

/// As in Consul.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);

/// Splitters that are read for one route. Nested ones multiply their splits.
const SPLITTERS_MAX: usize = 128;

/// Splits and failover targets of one chain.
const BRANCHES_MAX: usize = 16 * 1024;

/// Estimated bytes of a chain in a proxy, where each route has a copy of its splits.
const EXPANDED_MAX: usize = 32 << 20;

/// Estimates for a target, and for each byte of a load balancer in JSON.
const TARGET_SIZE: usize = 512;
const JSON_BYTE_SIZE: usize = 16;

/// Problems that a chain lists.
const PROBLEMS_MAX: usize = 1024;

/// The only namespace, and the only partition.
const DEFAULT: &str = "default";

struct Compiler<'a, E> {
    entries: &'a E,
    request: &'a ChainRequest,
    trust_domain: &'a str,
    /// The entries that have been parsed, by kind and name.
    bodies: RefCell<BTreeMap<(&'static str, Text), Rc<Value>>>,
    splitters_read: usize,
    branches: usize,
    /// The estimated size of a copy of each node, and of all copies so far.
    sizes: BTreeMap<Text, usize>,
    expanded: usize,
    chain: DiscoveryChain,
}

/// A write or a deletion of an entry.
#[derive(Debug, Clone)]
pub struct EntryChange {
    pub kind: Text,
    pub name: Text,
    /// `None` for a deletion.
    pub definition: Option<ConfigEntryDefinition>,
}

/// The entries as they would be after a change.
struct AfterChange<'a, E>(&'a E, &'a EntryChange);

/// `home` is the datacenter of the server.
pub fn compile(
    entries: &impl ConfigEntries,
    request: &ChainRequest,
    home: &Datacenter,
    trust_domain: &str,
) -> DiscoveryChain {
    let service = &request.service;
    let chain = DiscoveryChain {
        service_name: service.clone(),
        namespace: DEFAULT.into(),
        partition: DEFAULT.into(),
        datacenter: request.dc.as_ref().unwrap_or(home).clone(),
        default: true,
        protocol: Protocol::default(),
        service_meta: Deserialize::deserialize(&body(entries, SERVICE_DEFAULTS, service)["Meta"])
            .unwrap_or_default(),
        start_node: Text::default(),
        nodes: BTreeMap::new(),
        targets: BTreeMap::new(),
        problems: Vec::new(),
    };
    let bodies = RefCell::default();
    Compiler {
        entries,
        request,
        trust_domain,
        bodies,
        splitters_read: 0,
        branches: 0,
        sizes: BTreeMap::new(),
        expanded: 0,
        chain,
    }
    .run()
}

/// Returns the kinds and names of all entries that the chain of a service may depend on, including missing
/// ones.
pub fn dependencies(entries: &impl ConfigEntries, service: &Text) -> Vec<(&'static str, Text)> {
    let mut found = vec![(PROXY_DEFAULTS, GLOBAL.into())];
    let mut seen = BTreeSet::new();
    let mut pending = vec![service.clone()];
    found.push((SERVICE_ROUTER, service.clone()));
    pending.extend(
        entries.entry(SERVICE_ROUTER, service).into_iter().flat_map(|it| it.target_services()),
    );
    while let Some(service) = pending.pop() {
        if seen.insert(service.to_lowercase()) {
            // One of its subsets may have the name of this service.
            found
                .extend(service.split_once('.').map(|(_, other)| (SERVICE_RESOLVER, other.into())));
            for kind in [SERVICE_DEFAULTS, SERVICE_RESOLVER, SERVICE_SPLITTER] {
                pending.extend(
                    entries.entry(kind, &service).into_iter().flat_map(|it| it.target_services()),
                );
                found.push((kind, service.clone()));
            }
        }
    }
    found
}

/// Rejects a change after which a router, a splitter or a redirect would be ignored, in whole or in part. Problems
/// that other entries already have are no reason: they may be repaired in any order.
///
/// `routed` has the services with a router or a splitter.
pub fn check_change<'a>(
    entries: &impl ConfigEntries,
    routed: impl IntoIterator<Item = &'a Text>,
    change: &'a EntryChange,
    home: &Datacenter,
) -> Result<(), String> {
    let EntryChange { kind, name, .. } = change;
    let after = AfterChange(entries, change);
    let mut services = BTreeSet::from_iter(routed);
    match &**kind {
        SERVICE_ROUTER => services = BTreeSet::from([name]),
        SERVICE_SPLITTER => services.extend([name]),
        SERVICE_RESOLVER => ServiceTarget::new(name.clone())
            .check_redirects(&after)
            .map_err(|error| format!("{kind}/{name}: {error}"))?,
        SERVICE_DEFAULTS | PROXY_DEFAULTS => {}
        _ => return Ok(()),
    }

    let own = format!("{kind}/{name}:");
    let is_changed = |entry: &(&str, Text)| *entry.0 == **kind && is_same_name(&entry.1, name);
    for service in services {
        if !dependencies(&after, service).iter().any(is_changed) {
            continue;
        }
        let request = ChainRequest { service: service.clone(), ..ChainRequest::default() };
        let before = compile(entries, &request, home, "").problems;
        for problem in compile(&after, &request, home, "").problems {
            if problem.starts_with(&own) && is_same_name(service, name) {
                return Err(problem);
            }
            if !before.contains(&problem) {
                return Err(format!(
                    "this change would break another entry, so change or delete that entry first: {problem}"
                ));
            }
        }
    }
    Ok(())
}

impl<'a, E: ConfigEntries> Compiler<'a, E> {
    fn run(mut self) -> DiscoveryChain {
        let service = &self.request.service;
        let own = self.protocol(service).unwrap_or_else(|reason| {
            self.report(SERVICE_DEFAULTS, service, FieldError::new(reason));
            Protocol::Tcp
        });
        self.chain.protocol = self.request.protocol.unwrap_or(own);
        self.chain.start_node = if self.chain.protocol.is_http() {
            self.router(service).unwrap_or_else(|| self.splitter_or_resolver(service))
        } else {
            if !own.is_http() {
                self.report_unused(service);
            }
            self.resolver(self.target(service, &Text::default()))
        };
        self.chain.default &= !self.chain.is_routed();
        self.chain
    }

    /// Reports the entries that a service would need HTTP for, in Consul's words.
    fn report_unused(&mut self, service: &Text) {
        for kind in [SERVICE_ROUTER, SERVICE_SPLITTER] {
            if self.entries.entry(kind, service).is_some() {
                let reason = format!(
                    "discovery chain {service:?} uses a protocol \"tcp\" that does not permit \
                     advanced routing or splitting behavior: set Protocol to http, http2 or grpc \
                     in its service-defaults"
                );
                self.report(kind, service, FieldError::new(reason));
            }
        }
    }

    /// Returns the key of the node; `None` if the service has no router.
    fn router(&mut self, service: &Text) -> Option<Text> {
        let entry = self.traffic_entry(SERVICE_ROUTER, service)?;
        let destination = RouteDestination { service: service.clone(), ..Default::default() };
        let mut last = ServiceRoute { destination, ..Default::default() };
        last.matcher.http.path_prefix = "/".into();
        // It is compiled first, so that other routes cannot use up the limits.
        let last = ChainEdge { definition: last, next_node: self.splitter_or_resolver(service) };
        let mut routes = Vec::new();
        for (at, definition) in entry.routes.into_iter().enumerate() {
            let node = self.route_destination(service, &definition);
            match node.and_then(|node| self.expand(self.sizes[&node]).map(|()| node)) {
                Ok(next_node) => routes.push(ChainEdge { definition, next_node }),
                Err(error) => {
                    self.report(SERVICE_ROUTER, service, error.in_item(at).in_field("Routes"));
                }
            }
        }
        routes.push(last);
        let name: Text = format!("{service}.{DEFAULT}.{DEFAULT}").into();
        Some(self.add_node(format!("router:{name}"), ChainNode::Router { name, routes }))
    }

    fn route_destination(&mut self, own: &Text, route: &ServiceRoute) -> Result<Text, FieldError> {
        route.check()?;
        let RouteDestination { service, service_subset, .. } = &route.destination;
        let service = if service.is_empty() { own } else { service };
        if service_subset.is_empty() {
            return Ok(self.splitter_or_resolver(service));
        }
        self.subset_resolver(service, service_subset).map_err(|error| error.in_field("Destination"))
    }

    fn splitter_or_resolver(&mut self, service: &Text) -> Text {
        let name: Text = format!("{service}.{DEFAULT}.{DEFAULT}").into();
        let key = format!("splitter:{name}");
        if self.chain.nodes.contains_key(&*key) {
            return key.into();
        }
        self.splitters_read = 0;
        match self.splits(service, &mut Vec::new()) {
            Some(splits) => self.add_node(key, ChainNode::Splitter { name, splits }),
            None => self.resolver(self.target(service, &Text::default())),
        }
    }

    /// Returns the splits of a service and of the splitters that they lead to; `None` if there is no
    /// valid one with a weight. `outer` has the services whose splitters have led here.
    fn splits(&mut self, service: &Text, outer: &mut Vec<Text>) -> Option<Vec<ChainSplit>> {
        let entry = self.traffic_entry(SERVICE_SPLITTER, service)?;
        self.splitters_read += 1;
        outer.push(service.clone());
        let mut splits = Vec::new();
        for (at, split) in entry.splits.into_iter().enumerate() {
            if self.branches > BRANCHES_MAX {
                break;
            }
            match self.split(service, split, outer) {
                Ok(found) => splits.extend(found),
                Err(error) => {
                    self.report(SERVICE_SPLITTER, service, error.in_item(at).in_field("Splits"));
                }
            }
        }
        outer.pop();
        splits.iter().any(|split| split.weight > 0.0).then_some(splits)
    }

    fn split(
        &mut self,
        own: &Text,
        definition: ServiceSplit,
        outer: &mut Vec<Text>,
    ) -> Result<Vec<ChainSplit>, FieldError> {
        self.add_branch()?;
        definition.headers.check()?;
        let ServiceSplit { weight, service, service_subset, headers } = &definition;
        let service = if service.is_empty() { own } else { service };
        let weight = *weight;
        if service_subset.is_empty() && !is_same_name(service, own) {
            if outer.iter().any(|other| is_same_name(other, service)) {
                return Err(FieldError::new(format!("the splitter of {service} leads back here")));
            }
            if self.splitters_read >= SPLITTERS_MAX {
                return Err(FieldError::new(format!("more than {SPLITTERS_MAX} splitters")));
            }
            if let Some(mut inner) = self.splits(service, outer) {
                self.expand(inner.len() * headers.size())?;
                for ChainSplit { edge, weight: share } in &mut inner {
                    *share = (*share * weight * 100.0).round() / 10_000.0;
                    edge.definition.headers = headers.followed_by(&edge.definition.headers);
                }
                return Ok(inner);
            }
        }
        let next_node = self.subset_resolver(service, service_subset)?;
        self.expand(self.sizes[&next_node] + headers.size())?;
        Ok(vec![ChainSplit { edge: ChainEdge { definition, next_node }, weight }])
    }

    /// Like [`Self::resolver`], but requires that the subset is empty or defined.
    fn subset_resolver(&mut self, service: &Text, subset: &Text) -> Result<Text, FieldError> {
        let target = self.target(service, subset);
        let (resolved, resolver) = target.clone().resolve(self.entries);
        let is_defined = resolver.is_some_and(|it| it.subsets.contains_key(subset));
        if resolved.subset.as_ref() == Some(subset) && !is_defined {
            let reason = format!(
                "service {service:?} does not have a subset named {subset:?}: define it in its \
                 service-resolver"
            );
            return Err(FieldError::new(reason).in_field("ServiceSubset"));
        }
        Ok(self.resolver(target))
    }

    fn resolver(&mut self, requested: ServiceTarget) -> Text {
        self.chain.default &= self.entries.resolver(&requested.service).is_none();
        if let Err(error) = requested.check_redirects(self.entries) {
            self.report(SERVICE_RESOLVER, &requested.service, error);
        }
        let (target, resolver) = requested.resolve(self.entries);
        let entry = self.body(SERVICE_RESOLVER, &target.service);
        let connect_timeout = self.request.connect_timeout.or(time(&entry["ConnectTimeout"]));
        let connect_timeout = connect_timeout.unwrap_or(CONNECT_TIMEOUT);
        let name = self.add_target(&target, resolver, connect_timeout);
        let key = format!("resolver:{name}");
        if self.chain.nodes.contains_key(&*key) {
            return key.into();
        }
        let failover = resolver.and_then(|resolver| resolver.failover(target.subset.as_deref()));
        let mut targets = Vec::new();
        for other in failover.iter().flat_map(|failover| &failover.targets) {
            if let Err(error) = self.add_branch() {
                self.report(SERVICE_RESOLVER, &target.service, error);
                break;
            }
            let (other, resolver) = target.follow(other).resolve(self.entries);
            let id = self.add_target(&other, resolver, connect_timeout);
            if id != name && !targets.contains(&id) {
                targets.push(id);
            }
        }
        let resolver = ResolverNode {
            default: resolver.is_none(),
            connect_timeout,
            request_timeout: timeout::parse(&entry["RequestTimeout"]).unwrap_or_default(),
            target: name.clone(),
            failover: ChainFailover { targets },
        };
        let load_balancer = entry["LoadBalancer"].clone();
        self.add_node(key, ChainNode::Resolver { name, resolver, load_balancer })
    }

    fn expand(&mut self, size: usize) -> Result<(), FieldError> {
        if self.expanded + size > EXPANDED_MAX {
            let mib = EXPANDED_MAX >> 20;
            return Err(FieldError::new(format!(
                "the chain would take more than {mib} MiB in a proxy: use fewer routes, splits or headers"
            )));
        }
        self.expanded += size;
        Ok(())
    }

    fn add_branch(&mut self) -> Result<(), FieldError> {
        self.branches += 1;
        if self.branches > BRANCHES_MAX {
            return Err(FieldError::new(format!("the chain has more than {BRANCHES_MAX} targets")));
        }
        Ok(())
    }

    /// Returns its ID.
    fn add_target(
        &mut self,
        target: &ServiceTarget,
        resolver: Option<&ServiceResolver>,
        connect_timeout: Duration,
    ) -> Text {
        let service = &target.service;
        // A redirect or a failover to an undefined subset leads to the service itself.
        let defined = resolver
            .zip(target.subset.as_ref())
            .and_then(|(it, name)| it.subsets.get_key_value(name));
        let subset = defined.map(|(name, _)| name.clone()).unwrap_or_default();
        let dc = target.dc.as_ref().unwrap_or(&self.chain.datacenter);
        let dot = if subset.is_empty() { "" } else { "." };
        // Otherwise the service `v1.api` would have the ID of the subset `v1` of `api`.
        let escaped = service.replace('%', "%25").replace('.', "%2E");
        let id: Text = format!("{subset}{dot}{escaped}.{DEFAULT}.{DEFAULT}.{dc}").into();
        let label =
            if subset.is_empty() && self.is_subset_name(service) { WHOLE_SERVICE } else { &subset };
        let name: Text = server_name(label, service, dc.as_str(), self.trust_domain).into();
        let entries = [self.body(SERVICE_DEFAULTS, service), self.body(PROXY_DEFAULTS, GLOBAL)];
        let modes = entries.map(|entry| GatewayMode::of(&entry));
        let selection = defined.map(|(_, subset)| SubsetSelection {
            filter: subset.filter_text.clone(),
            only_passing: subset.only_passing,
        });
        let protocol = self.protocol(service).ok().filter(|protocol| protocol.is_http());
        let failover = resolver.and_then(|it| it.failover(target.subset.as_deref()));
        let target = ChainTarget {
            moves_on_errors: failover.is_some_and(|it| it.policy.on_errors == ErrorResponse::Move),
            id: id.clone(),
            service: service.clone(),
            service_subset: subset,
            namespace: DEFAULT.into(),
            partition: DEFAULT.into(),
            datacenter: dc.clone(),
            mesh_gateway: MeshGatewaySetting {
                mode: self.request.gateway_mode.or(modes[0]).or(modes[1]),
            },
            subset: selection.unwrap_or_default(),
            connect_timeout,
            server_name: name.clone(),
            name,
            protocol: self.request.protocol.or(protocol).unwrap_or(self.chain.protocol),
        };
        self.chain.targets.insert(id.clone(), target);
        id
    }

    fn add_node(&mut self, key: String, node: ChainNode) -> Text {
        let key = Text::from(key);
        let of_split =
            |it: &ChainSplit| self.sizes[&it.edge.next_node] + it.edge.definition.headers.size();
        let size = match &node {
            ChainNode::Router { .. } => 0,
            ChainNode::Splitter { splits, .. } => splits.iter().map(of_split).sum(),
            ChainNode::Resolver { resolver, load_balancer, .. } => {
                TARGET_SIZE * (1 + resolver.failover.targets.len())
                    + JSON_BYTE_SIZE * load_balancer.to_string().len()
            }
        };
        self.sizes.insert(key.clone(), size);
        self.chain.nodes.insert(key.clone(), node);
        key
    }

    fn target(&self, service: &Text, subset: &Text) -> ServiceTarget {
        let subset = Some(subset.clone()).filter(|subset| !subset.is_empty());
        ServiceTarget { service: service.clone(), subset, dc: self.request.dc.clone() }
    }

    fn protocol(&self, service: &str) -> Result<Protocol, String> {
        let defaults = self.body(SERVICE_DEFAULTS, service);
        let global = self.body(PROXY_DEFAULTS, GLOBAL);
        let settings = [&defaults["Protocol"], &global["Config"]["protocol"]];
        let name = settings.into_iter().filter_map(Value::as_str).find(|name| !name.is_empty());
        name.map_or(Ok(Protocol::Tcp), Protocol::parse)
    }

    fn body(&self, kind: &'static str, name: &str) -> Rc<Value> {
        let parse = || Rc::new(body(self.entries, kind, name));
        self.bodies.borrow_mut().entry((kind, name.into())).or_insert_with(parse).clone()
    }

    /// Tells whether the name of a service is also `SUBSET.SERVICE` of a resolver.
    fn is_subset_name(&self, name: &str) -> bool {
        let Some((label, service)) = name.split_once('.') else { return false };
        let resolver = self.entries.resolver(service);
        resolver
            .is_some_and(|it| it.subsets.keys().any(|subset| subset.eq_ignore_ascii_case(label)))
    }

    fn traffic_entry(&mut self, kind: &str, service: &Text) -> Option<TrafficEntry> {
        let parsed = serde_json::from_str(&self.entries.entry(kind, service)?.body);
        parsed.map_err(|error| self.report(kind, service, FieldError::new(error))).ok()
    }

    fn report(&mut self, kind: &str, service: &str, error: FieldError) {
        let problem = format!("{kind}/{service}: {error}");
        if self.chain.problems.len() < PROBLEMS_MAX && !self.chain.problems.contains(&problem) {
            self.chain.problems.push(problem);
        }
    }
}

impl<E: ConfigEntries> ConfigEntries for AfterChange<'_, E> {
    fn entry(&self, kind: &str, name: &str) -> Option<&ConfigEntryDefinition> {
        let Self(others, change) = self;
        let is_changed = *change.kind == *kind && is_same_name(&change.name, name);
        if is_changed { change.definition.as_ref() } else { others.entry(kind, name) }
    }
}

/// Returns `null` for a missing entry.
fn body(entries: &impl ConfigEntries, kind: &str, name: &str) -> Value {
    let entry = entries.entry(kind, name);
    entry.and_then(|entry| serde_json::from_str(&entry.body).ok()).unwrap_or_default()
}

fn time(value: &Value) -> Option<Duration> {
    duration::parse(value.as_str()?).ok()
}
