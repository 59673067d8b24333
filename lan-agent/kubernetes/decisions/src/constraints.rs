//! Objects other than Services that make a move of traffic unsafe.
//!
//! | object | danger |
//! | --- | --- |
//! | StatefulSet | a new pod finds its peers through the Service, and joins the database of another cluster |
//! | NetworkPolicy for egress | callers cannot reach the other cluster, although the path checks of the servers can |
//! | TargetGroupBinding | a load balancer of AWS skips remote endpoints, and has no target left |

use std::collections::{BTreeMap, BTreeSet};

use serde::Deserialize;

use crate::{
    names::{self, ObjectKey},
    objects::{Change, Labels, Metadata, Service},
};

/// The group, version and kind of each watched resource, and its plural. The last two only exist on AWS.
pub const RESOURCES: [[&str; 4]; 4] = [
    ["apps", "v1", "StatefulSet", "statefulsets"],
    ["networking.k8s.io", "v1", "NetworkPolicy", "networkpolicies"],
    ["elbv2.k8s.aws", "v1beta1", "TargetGroupBinding", "targetgroupbindings"],
    ["eks.amazonaws.com", "v1", "TargetGroupBinding", "targetgroupbindings"],
];

/// So many names fit into the 512 bytes of a metadata value.
const LISTED_NAMESPACES_MAX: usize = 8;

/// An object of one of the [`RESOURCES`].
#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub struct Constraint {
    metadata: Metadata,
    spec: Spec,
}

/// Each kind has only some of the fields.
#[derive(Debug, Default, PartialEq, Deserialize)]
#[serde(default, rename_all = "camelCase")]
struct Spec {
    template: Option<PodTemplate>,
    policy_types: Vec<String>,
    service_ref: Option<ServiceReference>,
    target_type: String,
}

#[derive(Debug, PartialEq, Deserialize)]
struct PodTemplate {
    metadata: Metadata,
}

#[derive(Debug, PartialEq, Deserialize)]
struct ServiceReference {
    name: String,
}

/// By the group of the resource, and then by object.
#[derive(Debug, Default)]
pub(crate) struct Constraints(BTreeMap<&'static str, BTreeMap<ObjectKey, Spec>>);

impl Constraints {
    /// Returns the namespaces in which something may have changed.
    pub(crate) fn update(
        &mut self,
        group: &'static str,
        change: Change<Constraint>,
    ) -> BTreeSet<String> {
        let objects = self.0.entry(group).or_default();
        match change {
            Change::Listed(listed) => {
                let listed = listed.into_iter().map(|object| (object.metadata.key(), object.spec));
                let before = std::mem::replace(objects, listed.collect());
                before.keys().chain(objects.keys()).map(|key| key.namespace.clone()).collect()
            }
            // The status of a StatefulSet changes with each of its pods.
            Change::Applied(object)
                if objects.get(&object.metadata.key()) == Some(&object.spec) =>
            {
                BTreeSet::new()
            }
            Change::Applied(Constraint { metadata, spec }) => {
                objects.insert(metadata.key(), spec);
                [metadata.namespace].into()
            }
            Change::Deleted(Constraint { metadata, .. }) => {
                objects.remove(&metadata.key());
                [metadata.namespace].into()
            }
        }
    }

    /// Returns a StatefulSet whose pods the selector matches. It is known before its first pod starts.
    pub(crate) fn stateful_set(&self, namespace: &str, selector: &Labels) -> Option<&str> {
        let mut found = self.in_namespace(namespace).filter(|(key, spec)| {
            let Some(PodTemplate { metadata }) = &spec.template else { return false };
            let matches = |(name, value): (&String, &String)| match name.as_str() {
                // Kubernetes adds these two labels to each pod of a StatefulSet.
                "statefulset.kubernetes.io/pod-name" => {
                    value.rsplit_once('-').is_some_and(|(set, _)| set == key.name)
                }
                "apps.kubernetes.io/pod-index" | names::DETACHED_LABEL => true,
                _ => metadata.labels.get(name) == Some(value),
            };
            selector.keys().any(|name| name != names::DETACHED_LABEL)
                && selector.iter().all(matches)
        });
        found.next().map(|(key, _)| key.name.as_str())
    }

    /// Tells whether a cloud's load balancer sends traffic directly to the pods of the Service.
    pub(crate) fn has_pod_load_balancer(&self, Service { metadata, .. }: &Service) -> bool {
        let is_bound = |spec: &Spec| {
            spec.service_ref.as_ref().is_some_and(|service| service.name == metadata.name)
                && spec.target_type != "instance"
        };
        metadata.annotations.iter().any(|(name, value)| names::asks_for_pod_targets(name, value))
            || self.in_namespace(&metadata.namespace).any(|(_, spec)| is_bound(spec))
    }

    /// Lists the namespaces with egress policies, separated by commas. An operator accepts each name once.
    pub(crate) fn egress_namespaces(&self) -> String {
        let restricting =
            self.0.values().flatten().filter(|(_, spec)| {
                spec.policy_types.iter().any(|direction| direction == "Egress")
            });
        let namespaces = BTreeSet::from_iter(restricting.map(|(key, _)| key.namespace.as_str()));
        if namespaces.len() > LISTED_NAMESPACES_MAX {
            return "many-namespaces".into();
        }
        Vec::from_iter(namespaces).join(",")
    }

    fn in_namespace(&self, namespace: &str) -> impl Iterator<Item = (&ObjectKey, &Spec)> {
        let first = ObjectKey { namespace: namespace.into(), name: String::new() };
        self.0.values().flat_map(move |objects| {
            let namespace = first.namespace.clone();
            objects.range(first.clone()..).take_while(move |(key, _)| key.namespace == namespace)
        })
    }
}
