//! Turns the pods of a Service into instances, and finds the transactions that register them.
//!
//! The servers know nothing about Kubernetes. To make `causeway federation ready` report a Service that
//! cannot be drained, the controller registers a marker: a service whose name says so, and which only
//! runs in this datacenter. The rule `nowhere` finds it.

use std::{collections::BTreeMap, net::SocketAddr};

use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use crate::{
    names::{self, ObjectKey},
    objects::{Labels, ServiceKind, ServicePort, nullable},
    settings,
    view::{Mode, Pod, ServiceView},
};

/// The key in `Meta` for the name of the port.
pub const PORT_META: &str = "kubernetes-port";

/// The key in `Meta` that keeps the servers from calling a drain complete while local callers still reach
/// the pods. The controller has to remove it, so a controller that has failed confirms nothing. With the
/// value `fixed`, the servers refuse the drain, also a drain of only this service, which leaves out its marker.
pub const LOCAL_CALLERS_META: &str = "causeway-local-callers";

/// A transaction has up to 128 operations, and an instance needs two.
const INSTANCES_PER_TRANSACTION: usize = 64;

/// Stands in for a missing WAN address. Without one, other datacenters would get the address of the pod,
/// which may belong to an unrelated pod there.
pub const PENDING_ADDRESS: &str = "pending.invalid";

/// By ID.
pub type Instances = BTreeMap<String, Instance>;
pub type Catalog = BTreeMap<ObjectKey, Instances>;

#[derive(Debug, Clone, Default, PartialEq)]
pub struct Instance {
    pub record: Record,
    /// `None` if its check is missing, or if a write has an unknown outcome.
    pub is_ready: Option<bool>,
}

#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct Record {
    #[serde(rename = "ID")]
    pub id: String,
    pub service: String,
    pub address: String,
    pub port: u16,
    #[serde(deserialize_with = "nullable")]
    pub tags: Vec<String>,
    #[serde(deserialize_with = "nullable")]
    pub meta: Labels,
    #[serde(deserialize_with = "nullable")]
    pub tagged_addresses: TaggedAddresses,
}

#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
pub struct TaggedAddresses {
    #[serde(skip_serializing_if = "Option::is_none")]
    pub wan: Option<WanAddress>,
}

#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct WanAddress {
    pub address: String,
    pub port: u16,
}

#[derive(Debug, Deserialize)]
pub struct Check {
    #[serde(rename = "CheckID")]
    id: String,
    #[serde(rename = "Status")]
    status: String,
}

#[derive(Debug, Default)]
pub struct Export {
    pub instances: Instances,
    pub warning: Option<String>,
}

/// Groups what is registered on the node of the cluster by Service.
pub fn catalog(records: Vec<Record>, checks: Vec<Check>) -> Catalog {
    let ready: BTreeMap<_, _> =
        checks.into_iter().map(|it| (it.id, it.status == "passing")).collect();
    let mut catalog = Catalog::new();
    for record in records {
        let Some(key) = ObjectKey::parse(&record.id) else { continue };
        let is_ready = ready.get(&record.id).copied();
        catalog.entry(key).or_default().insert(record.id.clone(), Instance { record, is_ready });
    }
    catalog
}

/// Returns what the catalog should contain instead of `registered`, or `None` if the pods are not known.
pub fn decide(view: &ServiceView, datacenter: &str, registered: &Instances) -> Option<Export> {
    let mut export = Export::default();
    let mut markers =
        Vec::from_iter(view.is_undrainable().then(|| names::undrainable_marker(datacenter)));
    let Some((service, settings)) = view.active() else {
        if let Mode::Frozen(_) = view.mode {
            export.instances = still_ready(view, registered);
        }
        if let Some(service) = &view.service {
            // The name in its annotation may be invalid, or belong to another Service.
            export.add_markers(&view.key, &settings::default_name(service), markers);
        }
        return Some(export);
    };
    view.pod_slices.as_ref()?;
    let callers = if view.is_undrainable() { "fixed" } else { "true" };
    let mut lacks_wan_address = false;
    for (name, port) in settings.ports(service) {
        let mut meta = Labels::from([(PORT_META.into(), port.name.clone())]);
        if view.routes_to_pods(&port.name) {
            meta.insert(LOCAL_CALLERS_META.into(), callers.into());
        }

        for (address, pod) in view.pods(&port.name) {
            let wan = settings.wan.map(|kind| {
                wan_address(view, kind, port, &pod).unwrap_or_else(|| {
                    lacks_wan_address = true;
                    WanAddress { address: PENDING_ADDRESS.into(), port: port.port }
                })
            });
            let record = Record {
                id: format!("{}/{name}/{address}", view.key),
                service: name.clone(),
                address: address.ip().to_string(),
                port: address.port(),
                tags: Vec::new(),
                meta: meta.clone(),
                tagged_addresses: TaggedAddresses { wan },
            };
            export.add(record, pod.is_ready);
        }
    }
    if lacks_wan_address {
        markers.push(format!("has-no-wan-address-in-{datacenter}"));
        export.warning = view.wan.as_ref().map(|wan| {
            let name = &wan.metadata.name;
            format!(
                "other datacenters cannot connect until {name} has an address: check its Events"
            )
        });
    }
    export.add_markers(&view.key, &settings.name, markers);
    Some(export)
}

/// Returns what the catalog should contain if the servers refuse the instances of a Service: only a
/// marker. Its name begins with the name of the cluster's node, which the controller's token may always write.
pub fn after_refusal(key: &ObjectKey, datacenter: &str) -> Instances {
    let name = format!("{}-{}-{}", names::catalog_node(datacenter), key.name, key.namespace);
    let mut export = Export::default();
    export.add_markers(key, &name, vec!["cannot-be-exported".into()]);
    export.instances
}

/// Tells whether the Service `key` is registered as one that cannot be drained.
pub fn has_marker(registered: &Instances, key: &ObjectKey, datacenter: &str) -> bool {
    registered.contains_key(&format!("{key}/{}", names::undrainable_marker(datacenter)))
}

/// Returns the registered pods that are still ready. Without valid annotations, no pod can be added, but
/// a dead one must not stay healthy.
fn still_ready(view: &ServiceView, registered: &Instances) -> Instances {
    let mut instances = registered.clone();
    if view.pod_slices.is_some() {
        instances.retain(|_, Instance { record, .. }| {
            let (Some(port_name), Ok(ip)) = (record.meta.get(PORT_META), record.address.parse())
            else {
                return false;
            };
            view.pods(port_name)
                .get(&SocketAddr::new(ip, record.port))
                .is_some_and(|pod| pod.is_ready)
        });
    }
    instances
}

/// Returns the bodies for `PUT /v1/txn`. Ready instances come first and deletions last, so that a
/// deployment that needs several transactions does not look like a failure in between.
pub fn transactions(node: &str, registered: &Instances, wanted: &Instances) -> Vec<Vec<Value>> {
    let mut changed: Vec<&Instance> =
        wanted.values().filter(|it| registered.get(&it.record.id) != Some(it)).collect();
    changed.sort_by_key(|instance| instance.is_ready != Some(true));
    let writes = changed.into_iter().map(|Instance { record, is_ready }| {
        let status = if *is_ready == Some(true) { "passing" } else { "critical" };
        let check = json!({
            "Node": node, "CheckID": record.id, "ServiceID": record.id,
            "Name": "Kubernetes readiness", "Status": status,
        });
        vec![
            json!({"Service": {"Verb": "set", "Node": node, "Service": record}}),
            json!({"Check": {"Verb": "set", "Check": check}}),
        ]
    });
    let deletions = registered
        .values()
        .filter(|it| !wanted.contains_key(&it.record.id))
        .map(|it| vec![json!({"Service": {"Verb": "delete", "Node": node, "Service": it.record}})]);
    let operations: Vec<Vec<Value>> = writes.chain(deletions).collect();
    operations.chunks(INSTANCES_PER_TRANSACTION).map(<[_]>::concat).collect()
}

/// Returns what may be registered after a failed write. It may still have been applied, so the next
/// attempt has to write or delete each instance that it touched.
pub fn after_failure(registered: &Instances, wanted: &Instances) -> Instances {
    let mut instances = registered.clone();
    instances.extend(wanted.clone());
    for (id, instance) in &mut instances {
        if registered.get(id) != wanted.get(id) {
            instance.is_ready = None;
        }
    }
    instances
}

impl Export {
    fn add_markers(&mut self, key: &ObjectKey, name: &str, markers: Vec<String>) {
        for marker in markers {
            let id = format!("{key}/{marker}");
            self.add(Record { id, service: format!("{name}-{marker}"), ..Record::default() }, true);
        }
    }

    fn add(&mut self, record: Record, is_ready: bool) {
        self.instances.insert(record.id.clone(), Instance { record, is_ready: Some(is_ready) });
    }
}

fn wan_address(
    view: &ServiceView,
    kind: ServiceKind,
    port: &ServicePort,
    pod: &Pod<'_>,
) -> Option<WanAddress> {
    let wan = view.wan.as_ref()?;
    let port = wan.spec.ports.iter().find(|other| other.name == port.name)?;
    if kind == ServiceKind::NodePort {
        let address = view.node_addresses.get(&pod.endpoint.node_name)?.clone();
        return Some(WanAddress { address, port: port.node_port? });
    }

    let ingresses = &wan.status.load_balancer.ingress;
    let ip = ingresses.iter().find_map(|ingress| ingress.ip.clone());
    let address = ip.or_else(|| ingresses.iter().find_map(|ingress| ingress.hostname.clone()))?;
    Some(WanAddress { address, port: port.port })
}
