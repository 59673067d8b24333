//! Catalog lookups: the parts of the catalog that an answer contains, and the selection and order
//! of its records.
//!
//! As in Consul, records are sorted by node name and then by ID, ignoring case. With `near`, those
//! of the given node come first, the others follow by distance.

pub(super) mod gateways;
pub(super) mod portion;
pub mod served;

use std::{
    cell::LazyCell,
    collections::{BTreeMap, BTreeSet},
};

use api::{
    catalog::{
        AddressMatches, AnswerFormat, CatalogLookup, CatalogService, CheckStatus, CheckView,
        HealthCheck, LookupSubject, NodeView, Presentation, Selection, Text, Trust, WeightScale,
        fold,
    },
    failover_policy::InstanceCount,
    filter::{self, Filter},
    rpc::RpcError,
};
use bytes::Bytes;
use rand::{SeedableRng, rngs::SmallRng, seq::SliceRandom};
use state::{
    ReplicatedState,
    catalog::{
        Catalog, CatalogHost, CatalogInstance, CatalogPart, FoldedKey, IndexedRecord,
        connect_group, kind_group,
    },
    coordinates,
};
use topology::Datacenter;

use self::portion::{CheckRule, InstancePortion};
use super::{json::catalog as json, records, summary, visibility::Visibility};

/// Minimum length of a node ID prefix.
const ID_PREFIX_LEN_MIN: usize = 2;

/// An instance with its node.
pub(super) type PlacedInstance<'a> = (&'a CatalogHost, &'a CatalogInstance);

/// A check with its node.
pub(super) type PlacedCheck<'a> = (&'a CatalogHost, &'a IndexedRecord<HealthCheck>);

/// Service names with their tags.
pub(super) type ServiceTags<'a> = BTreeMap<&'a str, BTreeSet<&'a Text>>;

/// A node with its selected instances.
pub(super) struct NodeInstances<'a> {
    pub(super) host: &'a CatalogHost,
    pub(super) instances: Vec<&'a CatalogInstance>,
    /// Whether a filter was applied.
    pub(super) filtered: bool,
}

/// Returns the parts of the catalog that the answer depends on in the current state.
pub(super) fn parts(catalog: &Catalog, lookup: &CatalogLookup) -> Vec<CatalogPart> {
    let by_meta = !lookup.selection.node_meta.is_empty();
    let mut parts = match &lookup.subject {
        // The result of a query depends on more than the catalog.
        LookupSubject::Query(_) => return Vec::new(),
        LookupSubject::Nodes => return vec![CatalogPart::Nodes],
        LookupSubject::Node(name) | LookupSubject::NodeServices(name) => {
            return parts_of_node(catalog, name);
        }
        LookupSubject::GatewayServices(name) if gateways::has_wildcard(catalog, name) => {
            return vec![CatalogPart::Gateways, CatalogPart::Instances];
        }
        LookupSubject::GatewayServices(_) => return vec![CatalogPart::Gateways],
        LookupSubject::Services if lookup.selection.connect => {
            return vec![CatalogPart::Instances, CatalogPart::Nodes, CatalogPart::Gateways];
        }
        LookupSubject::Services if is_filtered(&lookup.selection) => {
            // The fields of the nodes determine the selection.
            return vec![CatalogPart::Instances, CatalogPart::Nodes];
        }
        LookupSubject::Services => vec![CatalogPart::Names],
        LookupSubject::ServiceSummaries => {
            return vec![CatalogPart::Instances, CatalogPart::Nodes, CatalogPart::Checks(None)];
        }
        LookupSubject::Service(name) => {
            return service_parts(catalog, name, &lookup.selection, CatalogPart::Service);
        }
        LookupSubject::NodeChecks(name) => return vec![CatalogPart::NodeChecks(fold(name))],
        LookupSubject::ServiceChecks(name) => vec![CatalogPart::ServiceChecks(fold(name))],
        LookupSubject::State(status) => vec![CatalogPart::Checks(*status)],
        LookupSubject::Health { service, .. } => {
            return service_parts(catalog, service, &lookup.selection, CatalogPart::Health);
        }
        LookupSubject::Address(_) => return vec![CatalogPart::Nodes, CatalogPart::Instances],
    };

    if by_meta {
        // The nodes' metadata determines the selection.
        parts.push(CatalogPart::Nodes);
    }
    parts
}

/// Returns the parts that a lookup of a service depends on. `part` is what it shows of an instance.
pub fn service_parts(
    catalog: &Catalog,
    service: &Text,
    selection: &Selection,
    part: fn(FoldedKey) -> CatalogPart,
) -> Vec<CatalogPart> {
    let mut parts = vec![part(group_key(service, selection))];
    if let Some(kind) = gateways::kind(selection) {
        parts.push(CatalogPart::Gateways);
        parts.extend(
            catalog.gateway_dependencies(kind, service).into_iter().map(CatalogPart::Health),
        );
    }
    parts
}

/// Tells whether service names are selected by their instances.
pub(super) fn is_filtered(selection: &Selection) -> bool {
    selection.connect || !(selection.node_meta.is_empty() && selection.filter.is_empty())
}

/// Returns the group of the instances that a lookup of a service is about.
pub(super) fn group_key(service: &Text, selection: &Selection) -> FoldedKey {
    match selection {
        // Ingress gateways are found through their configuration entries, so this group is empty.
        Selection { ingress: true, .. } => kind_group(""),
        Selection { by_kind: true, .. } => kind_group(service),
        Selection { connect: true, .. } => connect_group(service),
        _ => fold(service),
    }
}

/// Returns the parts that the lookup of a node depends on: only that node for a name, and all nodes for a possible ID prefix.
fn parts_of_node(catalog: &Catalog, name: &Text) -> Vec<CatalogPart> {
    let by_name = CatalogPart::Node(fold(name));
    if catalog.host(name).is_some() || !may_be_id_prefix(name) {
        return vec![by_name];
    }
    vec![by_name, CatalogPart::Nodes, CatalogPart::Instances]
}

/// Returns the index of the last change of the data in the answer; 0 if there was none.
pub(super) fn index(catalog: &Catalog, lookup: &CatalogLookup) -> u64 {
    let parts = parts(catalog, lookup);
    parts.iter().map(|part| catalog.index_of(part)).max().unwrap_or(0)
}

/// The datacenter that a catalog belongs to.
#[derive(Debug, Clone, Copy)]
pub(super) struct CatalogSource<'a> {
    pub(super) home: &'a Datacenter,
    /// Set for mirrors of other datacenters. Records for agents contain it.
    pub(super) remote: Option<&'a Datacenter>,
}

/// Counts all matching instances, including those that the token may not read.
pub fn count(
    state: &ReplicatedState,
    home: &Datacenter,
    lookup: &CatalogLookup,
    trust: Trust,
) -> Result<InstanceCount, RpcError> {
    let (LookupSubject::Health { service, .. } | LookupSubject::Service(service)) = &lookup.subject
    else {
        return Ok(InstanceCount::default());
    };
    let everything = Visibility::unrestricted();
    let selector = RecordSelector::new(state, home, lookup, &everything)?;

    // Count unhealthy instances too.
    let mut count = InstanceCount::default();
    for (found, behind) in selector.instances(state.catalog(), service) {
        let (host, instance) = found;
        count.newest = count.newest.max(instance.service().create_index);

        let weights = instance.service().value.weights;
        let passes = is_passing(&found) && behind == CheckStatus::Passing;
        let is_healthy = match lookup.selection.worst_status {
            Some(worst) => selector.is_healthy(&found) && behind <= worst,
            None => passes,
        };
        count.total += 1;
        count.total_weight += u64::from(weights.passing.max(1));
        if !is_healthy && host.checks_of(instance).any(|check| check.is_starting) {
            count.starting += 1;
            count.starting_weight += u64::from(weights.passing.max(1));
        }

        let node = &host.node().value;
        let unconfirmed = node.unconfirmed_instance(&instance.service().value);
        if unconfirmed.is_some() && !is_critical(&found) {
            count.unconfirmed += 1;
            count.unconfirmed_by = count.unconfirmed_by.max(unconfirmed);
        }
        if !is_trusted(&found, trust) {
            continue;
        }

        if is_healthy {
            count.healthy += 1;
            count.healthy_weight += u64::from(weights.passing.max(1));
            count.weight_max = count.weight_max.max(weights.passing);
        }
        if !is_critical(&found) && behind != CheckStatus::Critical {
            count.available += 1;
            let weight = if passes { weights.passing } else { weights.warning };
            count.available_weight += u64::from(weight);
            count.available_weight_max = count.available_weight_max.max(weight);
        } else if is_on_live_node(&found) && behind != CheckStatus::Critical {
            count.failing += 1;
        }
    }

    // A filter that needs too much work makes the lookups of this service fail, so nothing is counted. An error
    // here would also end the forecasts of other services.
    Ok(selector.filter.check_work().map(|()| count).unwrap_or_default())
}

/// Returns the hosts and ports of the instances that [`count`] counts as healthy; with `wan`, their WAN addresses.
pub fn healthy_addresses(
    state: &ReplicatedState,
    home: &Datacenter,
    lookup: &CatalogLookup,
    wan: bool,
) -> Vec<(Text, u16)> {
    let everything = Visibility::unrestricted();
    let selector = RecordSelector::new(state, home, lookup, &everything);
    let (LookupSubject::Health { service, .. }, Ok(selector)) = (&lookup.subject, selector) else {
        return Vec::new();
    };

    let is_healthy =
        |placed: &PlacedInstance<'_>| lookup.selection.worst_status.is_some() || is_passing(placed);
    let address = |(host, instance): PlacedInstance<'_>| {
        let presentation = Presentation { wan, weight: None, qualifies_nodes: false };
        let node = host.node().value.translate_address(wan);
        let service = instance.service().value.present(presentation);
        let address = if service.address.is_empty() { &node.address } else { &service.address };
        (address.clone(), service.port)
    };

    let mut found = instances(state.catalog(), service, &selector, is_healthy);
    found.retain(|instance| is_trusted(instance, Trust::Remote));
    found.into_iter().map(address).collect()
}

fn is_trusted((host, instance): &PlacedInstance<'_>, trust: Trust) -> bool {
    trust.includes(&host.node().value, &instance.service().value)
}

/// Tells whether no check of the node itself is critical.
fn is_on_live_node((host, _): &PlacedInstance<'_>) -> bool {
    host.own_checks().all(|check| check.value.status != CheckStatus::Critical)
}

/// Limits and shuffles the instances of a service.
#[derive(Debug, Clone, Copy)]
pub struct InstanceSample {
    pub limit: usize,
    /// Seed for a random order; `None` for the usual order.
    pub seed: Option<u64>,
    pub portion: InstancePortion,
}

impl InstanceSample {
    /// All instances in the usual order.
    pub const ALL: Self = Self { limit: usize::MAX, seed: None, portion: InstancePortion::ALL };

    fn apply(self, found: &mut Vec<PlacedInstance<'_>>) -> Option<WeightScale> {
        let scale = self.portion.apply(found);
        if let Some(seed) = self.seed {
            found.shuffle(&mut SmallRng::seed_from_u64(seed));
        }
        found.truncate(self.limit);
        scale
    }
}

/// Encodes the body of an answer with the visible records. `sample` selects and weights the instances of a
/// service; for other subjects, pass [`InstanceSample::ALL`]. Fails for invalid lookups.
pub(super) fn body(
    state: &ReplicatedState,
    CatalogSource { home, remote }: CatalogSource<'_>,
    lookup: &CatalogLookup,
    sample: InstanceSample,
    visibility: &Visibility<'_>,
) -> Result<Bytes, RpcError> {
    let catalog = state.catalog();
    let CatalogLookup { subject, selection, format } = lookup;
    let json = *format == AnswerFormat::Json;
    let InstancePortion { checks: check_rule, qualifies_nodes, .. } = sample.portion;
    let shown = Presentation { wan: selection.wan, weight: None, qualifies_nodes };
    let view = json::CatalogView::new(home, shown);
    let selector = RecordSelector::new(state, home, lookup, visibility)?;

    let body = match subject {
        LookupSubject::Nodes => {
            let nodes = nodes(catalog, &selector);
            if json { json::nodes(view, &nodes) } else { records::nodes(shown.wan, &nodes) }
        }
        LookupSubject::Node(name) if json => {
            json::node_with_services(view, node_instances(catalog, name, &selector))
        }
        LookupSubject::NodeServices(name) if json => {
            json::node_and_services(view, node_instances(catalog, name, &selector))
        }
        LookupSubject::Node(name) | LookupSubject::NodeServices(name) => {
            records::inventory(shown, node_instances(catalog, name, &selector))
        }
        LookupSubject::Services if json => json::names(&names(catalog, &selector)),
        LookupSubject::Services => records::write(&names(catalog, &selector)),
        LookupSubject::ServiceSummaries => summaries(home, catalog, &selector),
        LookupSubject::Service(name) => {
            let mut found = instances(catalog, name, &selector, |_| true);
            sample.apply(&mut found);
            selector.with_destinations(catalog, name, &found, |found| match format {
                AnswerFormat::Json => json::instances(view, found),
                AnswerFormat::Records => records::instances(shown, remote, found),
            })
        }
        LookupSubject::Health { service, passing } => {
            let mut found = shown_instances(catalog, service, &selector, *passing, check_rule);
            if !selection.no_failover {
                prefer_confirmed(&mut found, remote.map_or(Trust::Local, |_| Trust::Remote));
            }

            let presentation = Presentation { weight: sample.apply(&mut found), ..shown };
            let derives_ids = check_rule == CheckRule::OnlyCritical;
            let view = json::CatalogView { presentation, derives_ids, ..view };
            selector.with_destinations(catalog, service, &found, |found| match format {
                AnswerFormat::Json => json::health(view, found),
                // The DNS interface omits instances with critical checks.
                AnswerFormat::Records if check_rule == CheckRule::Ignored => {
                    records::instances(presentation, remote, found)
                }
                AnswerFormat::Records => records::health(presentation, remote, found),
            })
        }
        LookupSubject::GatewayServices(name) => gateways::services(catalog, name, visibility),
        LookupSubject::Query(_) => {
            return Err(RpcError::Bad("prepared queries are executed, not looked up".to_owned()));
        }
        // Only agents send this lookup, so there is no JSON format.
        LookupSubject::Address(address) => records::write(&residents(catalog, address, visibility)),
        LookupSubject::NodeChecks(_)
        | LookupSubject::ServiceChecks(_)
        | LookupSubject::State(_) => {
            let checks = checks(catalog, subject, &selector);
            if json { json::checks(view, &checks) } else { records::checks(&checks) }
        }
    };

    selector.filter.check_work()?;
    Ok(body)
}

/// Returns the instances whose checks permit a lookup of their service's health to return them.
fn shown_instances<'a>(
    catalog: &'a Catalog,
    service: &Text,
    selector: &RecordSelector<'_>,
    only_passing: bool,
    rule: CheckRule,
) -> Vec<PlacedInstance<'a>> {
    instances(catalog, service, selector, |found| match rule {
        CheckRule::AsRequested => !only_passing || is_passing(found),
        CheckRule::Ignored => is_on_live_node(found),
        CheckRule::OnlyCritical => is_critical(found),
    })
}

/// Removes the unconfirmed instances that callers would use, unless they are the only ones.
fn prefer_confirmed(found: &mut Vec<PlacedInstance<'_>>, trust: Trust) {
    let is_confirmed = |instance: &PlacedInstance<'_>| is_trusted(instance, trust);
    if found.iter().any(|instance| is_confirmed(instance) && !is_critical(instance)) {
        found.retain(|instance| is_confirmed(instance) || is_critical(instance));
    }
}

fn summaries(home: &Datacenter, catalog: &Catalog, selector: &RecordSelector<'_>) -> Bytes {
    let of_host = |host| CatalogHost::instances(host).map(move |instance| (host, instance));
    let found = catalog.hosts().flat_map(of_host);
    let visible = found.filter(|it| selector.visibility.shows_instance(it));
    summary::services(home, visible.filter(|it| selector.matches_instance(it)))
}

fn nodes<'a>(catalog: &'a Catalog, selector: &RecordSelector<'_>) -> Vec<&'a CatalogHost> {
    let mut nodes: Vec<_> = catalog.hosts().filter(|host| selector.matches_node(host)).collect();
    selector.nearest_first(&mut nodes, |host| host);
    nodes
}

fn node_instances<'a>(
    catalog: &'a Catalog,
    name: &Text,
    selector: &RecordSelector<'_>,
) -> Option<NodeInstances<'a>> {
    let host = host(catalog, name).filter(|host| selector.visibility.shows_host(host))?;
    let instances = host.instances().filter(|instance| {
        let service = &instance.service().value;
        selector.visibility.shows_service(&service.name) && selector.filter.matches(service)
    });
    let filtered = !selector.selection.filter.is_empty();
    Some(NodeInstances { host, instances: instances.collect(), filtered })
}

fn residents(catalog: &Catalog, address: &Text, visibility: &Visibility<'_>) -> AddressMatches {
    let mut nodes = Vec::new();
    let mut services = BTreeSet::new();
    for (host, instance) in catalog.at_address(address) {
        match instance.map(|instance| &instance.service().value.name) {
            _ if !visibility.shows_host(host) => {}
            None => nodes.push(host.node().value.name.clone()),
            Some(service) if visibility.shows_service(service) => {
                services.insert(service.clone());
            }
            Some(_) => {}
        }
    }
    AddressMatches { nodes, services: services.into_iter().collect() }
}

fn host<'a>(catalog: &'a Catalog, name: &Text) -> Option<&'a CatalogHost> {
    let by_id = || catalog.host_by_id(name).filter(|_| may_be_id_prefix(name));
    catalog.host(name).or_else(by_id)
}

fn names<'a>(catalog: &'a Catalog, selector: &RecordSelector<'_>) -> ServiceTags<'a> {
    if !is_filtered(selector.selection) {
        let names =
            catalog.names().iter().filter(|(name, _)| selector.visibility.shows_service(name));
        return names.map(|(name, usage)| (&**name, usage.tags().collect())).collect();
    }

    let mut names = ServiceTags::new();
    // Skip hidden nodes: the selection reads the fields of nodes, so its result could reveal them.
    let hosts = catalog.hosts().filter(|host| selector.visibility.shows_host(host));
    for host in hosts.filter(|host| has_meta(host, selector.selection)) {
        let visible = host
            .instances()
            .filter(|instance| selector.visibility.shows_service(&instance.service().value.name));
        for instance in visible.filter(|instance| selector.matches_filter(&(host, instance))) {
            let service = &instance.service().value;
            let name = if selector.selection.connect {
                service.connect_service().filter(|name| selector.visibility.shows_service(name))
            } else {
                Some(&*service.name)
            };
            if let Some(name) = name {
                names.entry(name).or_default().extend(&service.tags);
            }
        }
    }

    if selector.selection.connect {
        selector.add_linked_names(catalog, &mut names);
    }
    names
}

fn instances<'a>(
    catalog: &'a Catalog,
    service: &Text,
    selector: &RecordSelector<'_>,
    also: impl Fn(&PlacedInstance<'a>) -> bool,
) -> Vec<PlacedInstance<'a>> {
    // Check the permission for the service itself, because its proxies and gateways have other names.
    if gateways::kind(selector.selection).is_some() && !selector.visibility.shows_service(service) {
        return Vec::new();
    }

    let selected = selector.instances(catalog, service);
    let healthy = selected
        .filter(|(placed, behind)| *behind <= selector.worst_behind && selector.is_healthy(placed));
    let mut found: Vec<_> = healthy.map(|(placed, _)| placed).filter(also).collect();
    selector.nearest_first(&mut found, |(host, _)| host);
    found
}

fn checks<'a>(
    catalog: &'a Catalog,
    subject: &LookupSubject,
    selector: &RecordSelector<'_>,
) -> Vec<PlacedCheck<'a>> {
    let admitted = |placed: &PlacedCheck<'a>| {
        let (host, check) = *placed;
        selector.visibility.shows_check(placed)
            && selector.filter.matches(&shown_check(host, &check.value))
    };
    let of_host = |host: &'a CatalogHost| host.checks().map(move |check| (host, check));

    let mut checks: Vec<PlacedCheck<'a>> = match subject {
        LookupSubject::NodeChecks(name) => {
            return catalog.host(name).into_iter().flat_map(of_host).filter(admitted).collect();
        }
        LookupSubject::ServiceChecks(name) => {
            let instances = catalog.instances(name);
            let of_instance = |(host, instance): PlacedInstance<'a>| {
                host.checks_of(instance).map(move |check| (host, check))
            };
            instances.flat_map(of_instance).collect()
        }
        LookupSubject::State(Some(status)) => catalog.checks_in(*status).collect(),
        _ => catalog.hosts().flat_map(of_host).collect(),
    };

    checks.retain(|&(host, check)| admitted(&(host, check)) && has_meta(host, selector.selection));
    selector.nearest_first(&mut checks, |(host, _)| host);
    checks
}

/// Selects and sorts records.
struct RecordSelector<'a> {
    home: &'a Datacenter,
    visibility: &'a Visibility<'a>,
    selection: &'a Selection,
    filter: Filter,
    /// Terminating gateways need an instance behind them that has at least this status.
    worst_behind: CheckStatus,
    coordinates: &'a coordinates::CoordinateTable,
}

impl<'a> RecordSelector<'a> {
    fn new(
        state: &'a ReplicatedState,
        home: &'a Datacenter,
        lookup: &'a CatalogLookup,
        visibility: &'a Visibility<'a>,
    ) -> Result<Self, RpcError> {
        let selection = &lookup.selection;
        let filter = Filter::for_lookup(lookup)?;
        let worst_behind = match (&lookup.subject, selection.worst_status) {
            (LookupSubject::Health { passing: true, .. }, _) | (_, Some(CheckStatus::Passing)) => {
                CheckStatus::Passing
            }
            _ => CheckStatus::Warning,
        };
        let coordinates = state.coordinates();
        Ok(Self { home, visibility, selection, filter, worst_behind, coordinates })
    }

    /// Returns the visible and selected instances of a service, or its proxies and gateways. A
    /// terminating gateway has the status of the instances behind it, all others `Passing`.
    fn instances<'c>(
        &self,
        catalog: &'c Catalog,
        service: &Text,
    ) -> impl Iterator<Item = (PlacedInstance<'c>, CheckStatus)> {
        let linked =
            gateways::kind(self.selection).map(|kind| gateways::linked(catalog, kind, service));
        let own = catalog.instances_in(&group_key(service, self.selection));
        let all = own.chain(linked.unwrap_or_default());

        let behind = LazyCell::new(move || self.status_behind_gateways(catalog, service));
        all.filter(|it| self.visibility.shows_instance(it)).filter_map(move |found| {
            if self.is_terminating(&found) {
                return Some((found, (*behind)?));
            }
            self.is_selected(&found).then_some((found, CheckStatus::Passing))
        })
    }

    /// Sorts by the distance from the `near` node, if there is one.
    fn nearest_first<T>(&self, rows: &mut [T], host: impl Fn(&T) -> &CatalogHost) {
        let near = &self.selection.near;
        if !near.is_empty() {
            self.coordinates.sort_by_distance(near, rows, |row| &host(row).node().value.name);
        }
    }

    fn matches_node(&self, host: &CatalogHost) -> bool {
        let shown = || NodeView { datacenter: self.home.as_str(), node: &host.node().value };
        self.visibility.shows_host(host)
            && has_meta(host, self.selection)
            && self.filter.matches(&shown())
    }

    fn matches_instance(&self, found: &PlacedInstance<'_>) -> bool {
        self.is_selected(found) && self.is_healthy(found)
    }

    /// Tells whether an instance matches the selection, regardless of its health.
    fn is_selected(&self, found: &PlacedInstance<'_>) -> bool {
        let (host, instance) = found;
        has_meta(host, self.selection)
            && has_tags(instance, self.selection)
            && self.matches_filter(found)
    }

    fn matches_filter(&self, &(host, instance): &PlacedInstance<'_>) -> bool {
        self.filter.matches(&FilteredInstance { home: self.home, host, instance })
    }

    /// Tells whether all relevant checks have at least the required status.
    fn is_healthy(&self, found: &PlacedInstance<'_>) -> bool {
        let Selection { worst_status: Some(worst), ignored_checks, .. } = self.selection else {
            return true;
        };
        let counts =
            |check: &&IndexedRecord<HealthCheck>| !ignored_checks.contains(&check.value.id);
        checks_at(found).filter(counts).all(|check| check.value.status <= *worst)
    }
}

/// An instance as input of a filter.
struct FilteredInstance<'a> {
    home: &'a Datacenter,
    host: &'a CatalogHost,
    instance: &'a CatalogInstance,
}

impl filter::FilterRecord for FilteredInstance<'_> {
    fn node(&self) -> Option<NodeView<'_>> {
        Some(NodeView { datacenter: self.home.as_str(), node: &self.host.node().value })
    }

    fn service(&self) -> Option<&CatalogService> {
        Some(&self.instance.service().value)
    }

    fn checks(&self) -> impl Iterator<Item = CheckView<'_>> {
        checks_at(&(self.host, self.instance)).map(|check| shown_check(self.host, &check.value))
    }
}

/// Adds the name of the node and the tags of the service to a check.
pub(super) fn shown_check<'a>(host: &'a CatalogHost, check: &'a HealthCheck) -> CheckView<'a> {
    let instance = host.instance(&check.service_id);
    let tags = instance.map_or(&[][..], |instance| &instance.service().value.tags);
    CheckView { node: &host.node().value.name, check, tags }
}

/// Returns the checks of an instance and of its node.
pub(super) fn checks_at<'a>(
    (host, instance): &PlacedInstance<'a>,
) -> impl Iterator<Item = &'a IndexedRecord<HealthCheck>> + use<'a> {
    host.own_checks().chain(host.checks_of(instance))
}

fn has_meta(host: &CatalogHost, selection: &Selection) -> bool {
    let meta = &host.node().value.meta;
    selection.node_meta.iter().all(|(key, value)| meta.get(key) == Some(value))
}

fn has_tags(instance: &CatalogInstance, selection: &Selection) -> bool {
    let CatalogService { tags, meta, .. } = &instance.service().value;
    let has = |required: &Text| {
        let required = fold(required);
        tags.iter().any(|tag| fold(tag) == required)
    };
    selection.tags.iter().all(has)
        && !selection.without_tags.iter().any(has)
        && selection.service_meta.iter().all(|(key, value)| meta.get(key) == Some(value))
}

/// Tells whether all checks of an instance and of its node pass.
fn is_passing(found: &PlacedInstance<'_>) -> bool {
    checks_at(found).all(|check| check.value.status == CheckStatus::Passing)
}

fn is_critical(found: &PlacedInstance<'_>) -> bool {
    checks_at(found).any(|check| check.value.status == CheckStatus::Critical)
}

/// Tells whether a text may be the prefix of a UUID.
fn may_be_id_prefix(text: &str) -> bool {
    const PATTERN: &[u8] = b"xxxxxxxx-xxxx-xxxx-xxxx-xxxxxxxxxxxx";
    let fits = |(byte, pattern): (u8, &u8)| match pattern {
        b'-' => byte == b'-',
        _ => byte.is_ascii_hexdigit(),
    };
    (ID_PREFIX_LEN_MIN..=PATTERN.len()).contains(&text.len()) && text.bytes().zip(PATTERN).all(fits)
}
