//! The cache of the cluster's objects, and which Service may use which name in the catalog.
//!
//! A list replaces the cache only when it is complete, so a broken watch never looks like a deletion.
//! A name belongs to the first Service that uses it, so nobody can take over another team's name.
//! Deleting and creating a Service is routine, so a name does not pass to a waiting Service of another
//! namespace either, unless the annotations of that Service change.

use std::{
    collections::{BTreeMap, BTreeSet},
    mem,
    sync::Arc,
};

use crate::{
    companions,
    constraints::{Constraint, Constraints},
    export::Catalog,
    names::{COMPANION_LABEL, ObjectKey, SERVICE_NAME_LABEL},
    objects::{Change, EndpointSlice, Labels, Node, Service, ServiceKind},
    settings::{self, Settings},
    view::{Mode, ServiceView},
};

const POD_LOAD_BALANCER: &str = "the Service cannot be drained, because a cloud's load balancer sends traffic \
    directly to its pods and skips remote endpoints: give the load balancer a Service of its own, or node targets";

/// Which Services may take part.
#[derive(Debug, Clone, Default, PartialEq)]
pub enum Scope {
    #[default]
    All,
    Namespaces(Vec<String>),
    /// The chart is being uninstalled.
    Nothing,
}

impl NameConflict {
    fn is_across_namespaces(&self, claimant: &ObjectKey) -> bool {
        self.owner.as_ref().is_some_and(|owner| owner.namespace != claimant.namespace)
    }

    fn advice(&self) -> String {
        let owner = self.owner.as_ref().map_or("the servers".to_owned(), ToString::to_string);
        format!("the name {} belongs to {owner}: choose another one with causeway/name", self.name)
    }
}

impl Scope {
    fn contains(&self, namespace: &String) -> bool {
        match self {
            Scope::All => true,
            Scope::Namespaces(listed) => listed.contains(namespace),
            Scope::Nothing => false,
        }
    }
}

/// Its methods `update_*` return the Services whose view may have changed.
#[derive(Debug, Default)]
pub struct Cluster {
    scope: Scope,
    services: BTreeMap<ObjectKey, Arc<Service>>,
    /// By Service, and then by their own name.
    slices: BTreeMap<ObjectKey, BTreeMap<String, Arc<EndpointSlice>>>,
    service_of_slice: BTreeMap<ObjectKey, ObjectKey>,
    node_addresses: BTreeMap<String, String>,
    constraints: Constraints,
    last_valid: BTreeMap<ObjectKey, Settings>,
    /// The last selector that each Service has had. It stands in for an annotation with a typing error.
    last_selectors: BTreeMap<ObjectKey, Labels>,
    name_owners: BTreeMap<String, ObjectKey>,
    owned_names: BTreeMap<ObjectKey, Vec<String>>,
    /// Services that have asked for a name of another namespace, with their annotations at that time.
    claimants: BTreeMap<ObjectKey, (Labels, NameConflict)>,
    are_names_restored: bool,
}

#[derive(Debug)]
struct NameConflict {
    name: String,
    /// `None` for the name of the servers.
    owner: Option<ObjectKey>,
}

impl Cluster {
    pub fn new(scope: Scope) -> Self {
        Self { scope, ..Self::default() }
    }

    pub fn keys(&self) -> BTreeSet<ObjectKey> {
        self.services.keys().cloned().collect()
    }

    /// Returns the Services that an earlier leader has served. Observing them first preserves their names
    /// even if they have no pods, and therefore nothing in the catalog.
    pub fn served_keys(&self) -> BTreeSet<ObjectKey> {
        let mut keys = self.keys();
        keys.retain(|key| {
            self.annotated_service(&key.sibling(&companions::local_name(key))) == *key
                || self.slices_of(key).any(|slice| slice.is_imported())
        });
        keys
    }

    pub fn update_services(&mut self, change: Change<Service>) -> BTreeSet<ObjectKey> {
        match change {
            Change::Listed(services) => {
                let listed = services.into_iter().map(|it| (it.metadata.key(), Arc::new(it)));
                let before = mem::replace(&mut self.services, listed.collect());
                before.into_keys().chain(self.keys()).collect()
            }
            Change::Applied(service) => {
                let key = service.metadata.key();
                self.services.insert(key.clone(), Arc::new(service));
                [self.annotated_service(&key)].into()
            }
            Change::Deleted(service) => {
                let affected = self.annotated_service(&service.metadata.key());
                self.services.remove(&service.metadata.key());
                [affected].into()
            }
        }
    }

    pub fn update_slices(&mut self, change: Change<EndpointSlice>) -> BTreeSet<ObjectKey> {
        let services = match change {
            Change::Listed(slices) => {
                self.slices.clear();
                self.service_of_slice.clear();
                for slice in slices {
                    self.insert_slice(slice);
                }
                return self.keys();
            }
            Change::Applied(slice) => [self.remove_slice(&slice), self.insert_slice(slice)],
            Change::Deleted(slice) => [self.remove_slice(&slice), None],
        };
        services.iter().flatten().map(|key| self.annotated_service(key)).collect()
    }

    pub fn update_nodes(&mut self, change: Change<Node>) -> BTreeSet<ObjectKey> {
        let entry =
            |node: &Node| Some((node.metadata.name.clone(), node.wan_address()?.to_owned()));
        let has_changed = match change {
            Change::Listed(nodes) => {
                self.node_addresses = nodes.iter().filter_map(entry).collect();
                true
            }
            Change::Applied(node) => entry(&node).is_some_and(|(name, address)| {
                self.node_addresses.insert(name, address.clone()) != Some(address)
            }),
            Change::Deleted(node) => self.node_addresses.remove(&node.metadata.name).is_some(),
        };
        if has_changed { self.keys() } else { BTreeSet::new() }
    }

    pub fn update_constraints(
        &mut self,
        group: &'static str,
        change: Change<Constraint>,
    ) -> BTreeSet<ObjectKey> {
        let namespaces = self.constraints.update(group, change);
        self.services.keys().filter(|key| namespaces.contains(&key.namespace)).cloned().collect()
    }

    /// Returns the namespaces with egress policies as the servers read them. They only matter while Services
    /// take part.
    pub fn egress_namespaces(&self) -> String {
        if self.scope == Scope::Nothing {
            String::new()
        } else {
            self.constraints.egress_namespaces()
        }
    }

    /// Gives each name to the Service that had it before the controller started.
    pub fn restore_names(&mut self, catalog: &Catalog) {
        self.are_names_restored = true;
        for (key, instances) in catalog {
            self.claim(key, instances.values().map(|it| it.record.service.clone()).collect());
        }
    }

    /// Returns the view of a Service, and records the names that it uses.
    pub fn observe(&mut self, key: &ObjectKey) -> ServiceView {
        let find = |name: &str| self.services.get(&key.sibling(name)).cloned();
        let mut view = ServiceView {
            key: key.clone(),
            service: find(&key.name).filter(|it| it.metadata.deletion_timestamp.is_none()),
            local: find(&companions::local_name(key)),
            wan: find(&companions::wan_name(key)),
            slices: self.slices_of(key).collect(),
            is_in_scope: self.scope.contains(&key.namespace),
            ..ServiceView::default()
        };
        self.decide_mode(&mut view);
        if !matches!(view.mode, Mode::Frozen(_)) {
            self.claim(key, view.names());
        }

        self.find_pods(&mut view);
        if view.active().is_some_and(|(_, settings)| settings.wan == Some(ServiceKind::NodePort)) {
            let endpoints = view.pod_slices.iter().flatten().flat_map(|slice| &slice.endpoints);
            let nodes = endpoints.filter_map(|it| self.node_addresses.get_key_value(&it.node_name));
            view.node_addresses = nodes.map(|(name, ip)| (name.clone(), ip.clone())).collect();
        }
        view
    }

    fn decide_mode(&mut self, view: &mut ServiceView) {
        let last_valid = self.last_valid.remove(&view.key);
        let earlier_claim = self.claimants.remove(&view.key);
        let last_selector = self.last_selectors.remove(&view.key).unwrap_or_default();
        let service =
            view.service.clone().filter(|it| it.metadata.label(COMPANION_LABEL).is_none());
        let Some(service) = service else { return };
        let present = Some(service.spec.selector.clone()).filter(|labels| !labels.is_empty());
        let last_selector = present.unwrap_or(last_selector);
        self.last_selectors.insert(view.key.clone(), last_selector.clone());

        let settings = Settings::parse(&service).unwrap_or_else(|error| {
            view.warnings.push(error.to_string());
            let selector = settings::selector(&service).unwrap_or(last_selector);
            view.mode =
                if view.is_in_scope { Mode::Frozen(selector) } else { Mode::LocalOnly(selector) };
            last_valid.or_else(|| companions::last_valid(&service, view.local.as_ref()?))
        });
        let Some(mut settings) = settings else { return };
        self.last_valid.insert(view.key.clone(), settings.clone());
        view.warnings.extend(settings::warnings(&service));
        settings.has_pod_load_balancer = self.constraints.has_pod_load_balancer(&service);
        if settings.has_pod_load_balancer && settings.selector.is_some() {
            view.warnings.push(POD_LOAD_BALANCER.into());
        }

        let unchanged_claim =
            earlier_claim.filter(|(annotations, _)| *annotations == settings.annotations);
        let conflict = self
            .name_conflict(view, &service, &settings)
            .or(unchanged_claim.map(|(_, conflict)| conflict));
        if conflict.is_some() && !self.are_names_restored && self.scope != Scope::Nothing {
            // The catalog may still show that the name belongs to this Service.
            view.mode = Mode::Frozen(settings.selector.unwrap_or(service.spec.selector.clone()));
            return;
        }

        let refusal =
            self.refusal(view, &service, &settings).or(conflict.as_ref().map(NameConflict::advice));
        if let Some(conflict) = conflict.filter(|conflict| conflict.is_across_namespaces(&view.key))
        {
            self.claimants.insert(view.key.clone(), (settings.annotations.clone(), conflict));
        }
        view.mode = if refusal.is_some() || self.scope == Scope::Nothing {
            settings.selector.map_or(Mode::Released, Mode::LocalOnly)
        } else {
            Mode::Active(settings)
        };
        view.warnings.extend(refusal.map(|reason| format!("not exported, because {reason}")));
    }

    fn refusal(
        &self,
        view: &ServiceView,
        service: &Service,
        settings: &Settings,
    ) -> Option<String> {
        if !view.is_in_scope && self.scope != Scope::Nothing {
            return Some("its namespace is not allowed: add it to controller.namespaces".into());
        }
        let local = view.local.iter().filter(|_| settings.selector.is_some());
        let wan = view.wan.iter().filter(|_| settings.wan.is_some());
        if let Some(other) = local.chain(wan).find(|other| !view.owns(other)) {
            let name = &other.metadata.name;
            return Some(format!("the controller needs the name {name}: rename that Service"));
        }

        let selector = settings.selector.as_ref().unwrap_or(&service.spec.selector);
        let stateful_set = self.constraints.stateful_set(&view.key.namespace, selector);
        stateful_set.filter(|_| !settings.allows_stateful).map(|name| format!(
            "the pods of the StatefulSet {name} could join their peers in another cluster: if they do not \
             find each other through this Service, add causeway/stateful: \"true\""
        ))
    }

    fn name_conflict(
        &self,
        view: &ServiceView,
        service: &Service,
        settings: &Settings,
    ) -> Option<NameConflict> {
        settings.ports(service).into_iter().find_map(|(name, _)| {
            if name == "consul" {
                return Some(NameConflict { name, owner: None });
            }
            let owner = self.name_owners.get(&name).filter(|owner| **owner != view.key)?;
            Some(NameConflict { name, owner: Some(owner.clone()) })
        })
    }

    fn claim(&mut self, key: &ObjectKey, names: Vec<String>) {
        for name in self.owned_names.remove(key).unwrap_or_default() {
            if self.name_owners.get(&name) == Some(key) {
                self.name_owners.remove(&name);
            }
        }
        if !names.is_empty() {
            self.name_owners.extend(names.iter().map(|name| (name.clone(), key.clone())));
            self.owned_names.insert(key.clone(), names);
        }
    }

    /// Kubernetes keeps at least one slice for a Service with a selector, even if no pod matches. So
    /// without a slice, the pods are unknown. Without `NAME-local`, which a quota may refuse, they are only
    /// known while the Service is attached.
    fn find_pods(&self, view: &mut ServiceView) {
        let Some(service) = view.service.clone() else { return };
        let listed_by = |source: &Service| {
            let mut slices = Vec::from_iter(self.slices_of(&source.metadata.key()));
            slices.retain(|slice| !slice.is_imported() && slice.address_type == service.family());
            Some(slices).filter(|slices| !slices.is_empty())
        };
        let local = view.local.as_deref().filter(|local| view.owns(local)).and_then(listed_by);
        view.has_local_slices = local.is_some();

        let gets_selector = view.active().is_some_and(|(_, settings)| settings.selector.is_some());
        let has_no_pods = service.spec.selector.is_empty() && !gets_selector;
        let own = || listed_by(&service).or(has_no_pods.then(Vec::new));
        view.pod_slices = local.or_else(|| own().filter(|_| !service.is_detached()));
    }

    fn slices_of(&self, key: &ObjectKey) -> impl Iterator<Item = Arc<EndpointSlice>> {
        self.slices.get(key).into_iter().flat_map(BTreeMap::values).cloned()
    }

    /// Returns the Service to which a companion belongs, and any other Service itself.
    fn annotated_service(&self, key: &ObjectKey) -> ObjectKey {
        let owner = self.services.get(key).and_then(|it| it.metadata.label(COMPANION_LABEL));
        key.sibling(owner.unwrap_or(&key.name))
    }

    fn insert_slice(&mut self, slice: EndpointSlice) -> Option<ObjectKey> {
        let key = slice.metadata.key();
        let service = key.sibling(slice.metadata.label(SERVICE_NAME_LABEL)?);
        self.slices.entry(service.clone()).or_default().insert(key.name.clone(), Arc::new(slice));
        self.service_of_slice.insert(key, service.clone());
        Some(service)
    }

    fn remove_slice(&mut self, slice: &EndpointSlice) -> Option<ObjectKey> {
        let service = self.service_of_slice.remove(&slice.metadata.key())?;
        let slices = self.slices.get_mut(&service)?;
        slices.remove(&slice.metadata.name);
        if slices.is_empty() {
            self.slices.remove(&service);
        }
        Some(service)
    }
}
