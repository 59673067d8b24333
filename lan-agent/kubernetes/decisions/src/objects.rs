//! The fields of Kubernetes' objects that the controller uses.
//!
//! It caches all Services, EndpointSlices and Nodes. Without the other fields, the cache is small, and
//! a change to one of them wakes no task.

use std::collections::BTreeMap;

use serde::{Deserialize, Deserializer, Serialize};

use crate::names::{self, ObjectKey};

pub type Labels = BTreeMap<String, String>;

/// What a list or a watch has reported.
#[derive(Debug)]
pub enum Change<T> {
    Listed(Vec<T>),
    Applied(T),
    Deleted(T),
}

#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct Metadata {
    pub name: String,
    pub namespace: String,
    pub labels: Labels,
    #[serde(deserialize_with = "used_annotations")]
    pub annotations: Labels,
    pub owner_references: Vec<Owner>,
    #[serde(skip_serializing)]
    pub uid: String,
    #[serde(skip_serializing)]
    pub resource_version: String,
    #[serde(skip_serializing)]
    pub deletion_timestamp: Option<String>,
    /// A program other than the controller that has set `spec.selector`.
    #[serde(skip_serializing, rename = "managedFields", deserialize_with = "selector_manager")]
    pub selector_manager: Option<String>,
}

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Owner {
    api_version: String,
    kind: String,
    name: String,
    uid: String,
}

#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct Service {
    pub metadata: Metadata,
    pub spec: ServiceSpec,
    #[serde(skip_serializing)]
    pub status: ServiceStatus,
}

#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct ServiceSpec {
    #[serde(rename = "type")]
    pub kind: ServiceKind,
    pub selector: Labels,
    pub ports: Vec<ServicePort>,
    #[serde(rename = "clusterIP", skip_serializing_if = "String::is_empty")]
    pub cluster_ip: String,
    pub ip_families: Vec<AddressType>,
    pub publish_not_ready_addresses: bool,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub load_balancer_source_ranges: Vec<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub load_balancer_class: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub allocate_load_balancer_node_ports: Option<bool>,
    #[serde(skip_serializing)]
    pub internal_traffic_policy: String,
    #[serde(skip_serializing)]
    pub external_traffic_policy: String,
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Serialize, Deserialize)]
pub enum ServiceKind {
    #[default]
    ClusterIP,
    NodePort,
    LoadBalancer,
    ExternalName,
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Serialize, Deserialize)]
pub enum AddressType {
    #[default]
    IPv4,
    IPv6,
    #[serde(other)]
    Other,
}

#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct ServicePort {
    pub name: String,
    pub protocol: String,
    pub port: u16,
    /// A number or a name, which is only copied.
    pub target_port: serde_json::Value,
    #[serde(skip_serializing)]
    pub node_port: Option<u16>,
}

#[derive(Debug, Clone, Default, PartialEq, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct ServiceStatus {
    pub load_balancer: LoadBalancer,
}

#[derive(Debug, Clone, Default, PartialEq, Deserialize)]
#[serde(default)]
pub struct LoadBalancer {
    pub ingress: Vec<Ingress>,
}

#[derive(Debug, Clone, PartialEq, Deserialize)]
pub struct Ingress {
    pub ip: Option<String>,
    pub hostname: Option<String>,
}

#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct EndpointSlice {
    pub metadata: Metadata,
    pub address_type: AddressType,
    #[serde(deserialize_with = "nullable")]
    pub ports: Vec<SlicePort>,
    #[serde(deserialize_with = "nullable")]
    pub endpoints: Vec<Endpoint>,
}

#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct SlicePort {
    pub name: String,
    pub protocol: String,
    /// The API server does not check the range.
    pub port: i32,
}

#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct Endpoint {
    pub addresses: Vec<String>,
    pub conditions: Conditions,
    #[serde(skip_serializing_if = "String::is_empty")]
    pub node_name: String,
    #[serde(skip_serializing_if = "String::is_empty")]
    pub zone: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub target_ref: Option<Box<Target>>,
}

/// The pod behind an endpoint.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct Target {
    kind: String,
    namespace: String,
    name: String,
    uid: String,
}

#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
pub struct Conditions {
    pub ready: Option<bool>,
    pub serving: Option<bool>,
    pub terminating: Option<bool>,
}

#[derive(Debug, Clone, Default, Deserialize)]
#[serde(default)]
pub struct Node {
    pub metadata: Metadata,
    status: NodeStatus,
}

#[derive(Debug, Clone, Default, Deserialize)]
#[serde(default)]
struct NodeStatus {
    addresses: Vec<NodeAddress>,
}

#[derive(Debug, Clone, Deserialize)]
struct NodeAddress {
    #[serde(rename = "type")]
    kind: String,
    address: String,
}

impl Metadata {
    pub fn key(&self) -> ObjectKey {
        ObjectKey { namespace: self.namespace.clone(), name: self.name.clone() }
    }

    pub fn label(&self, name: &str) -> Option<&str> {
        self.labels.get(name).map(String::as_str)
    }
}

impl Service {
    /// Returns the family of its first cluster IP.
    pub fn family(&self) -> AddressType {
        self.spec.ip_families.first().copied().unwrap_or_default()
    }

    /// Returns the annotations with which its owner asks for Causeway.
    pub fn settings(&self) -> Labels {
        let mut annotations = self.metadata.annotations.clone();
        annotations.retain(|name, _| name.starts_with(names::ANNOTATION_PREFIX));
        annotations
    }

    pub fn shares(&self) -> Option<&String> {
        self.metadata.annotations.get(names::SHARES_ANNOTATION)
    }

    pub fn is_detached(&self) -> bool {
        self.spec.selector.contains_key(names::DETACHED_LABEL)
    }

    pub fn has_cluster_ip(&self) -> bool {
        self.spec.kind != ServiceKind::ExternalName && self.spec.cluster_ip != "None"
    }

    /// Returns the metadata of an object that Kubernetes deletes together with this Service.
    pub fn dependent(&self, name: String, labels: &[(&str, &str)]) -> Metadata {
        let owner = Owner {
            api_version: "v1".into(),
            kind: "Service".into(),
            name: self.metadata.name.clone(),
            uid: self.metadata.uid.clone(),
        };
        Metadata {
            name,
            namespace: self.metadata.namespace.clone(),
            labels: labels.iter().map(|&(label, value)| (label.into(), value.into())).collect(),
            owner_references: vec![owner],
            ..Metadata::default()
        }
    }
}

impl EndpointSlice {
    pub fn is_imported(&self) -> bool {
        self.metadata.label(names::MANAGED_BY_LABEL) == Some(names::CONTROLLER)
    }
}

impl Node {
    /// Returns the address at which other datacenters reach the node ports.
    pub fn wan_address(&self) -> Option<&str> {
        let find = |kind: &str| self.status.addresses.iter().find(|address| address.kind == kind);
        find("ExternalIP").or(find("InternalIP")).map(|found| found.address.as_str())
    }
}

/// Reads `null` as the default. Both APIs write it for empty lists and maps.
pub fn nullable<'de, D: Deserializer<'de>, T: Deserialize<'de> + Default>(
    input: D,
) -> Result<T, D::Error> {
    Ok(Option::deserialize(input)?.unwrap_or_default())
}

fn used_annotations<'de, D: Deserializer<'de>>(input: D) -> Result<Labels, D::Error> {
    let mut annotations = Labels::deserialize(input)?;
    annotations.retain(|name, value| {
        name.starts_with(names::ANNOTATION_PREFIX)
            || name == names::SHARES_ANNOTATION
            || name == names::SOURCE_RANGES_ANNOTATION
            || names::asks_for_pod_targets(name, value)
    });
    Ok(annotations)
}

fn selector_manager<'de, D: Deserializer<'de>>(input: D) -> Result<Option<String>, D::Error> {
    #[derive(Default, Deserialize)]
    #[serde(default, rename_all = "camelCase")]
    struct Entry {
        manager: String,
        fields_v1: FieldSet,
    }
    #[derive(Default, Deserialize)]
    struct FieldSet(BTreeMap<String, FieldSet>);

    let entries = Vec::<Entry>::deserialize(input)?.into_iter().filter(|entry| {
        entry.fields_v1.0.get("f:spec").is_some_and(|spec| spec.0.contains_key("f:selector"))
    });
    Ok(entries.map(|entry| entry.manager).find(|manager| manager != names::CONTROLLER))
}
