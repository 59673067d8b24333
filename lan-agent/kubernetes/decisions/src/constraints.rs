//! Objects other than Services that make a move of traffic unsafe.
//!
//! | object | danger |
//! | --- | --- |
//! | StatefulSet | a new pod finds its peers through the Service, and joins the database of another cluster |
//! | NetworkPolicy for egress | callers cannot reach the other cluster, although the path checks of the servers can |
//! | TargetGroupBinding | a load balancer of AWS skips remote endpoints, and has no target left |

use std::collections::{BTreeMap, BTreeSet};

use serde::Deserialize;
use serde_json::Value;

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

/// The limit of the catalog for a metadata value.
const LIST_LEN_MAX: usize = 512;

/// The digits of a fingerprint that an operator has to copy.
const FINGERPRINT_LEN: usize = 6;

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
    pod_selector: Value,
    egress: Value,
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

    /// Lists the namespaces with egress policies, separated by commas. Each name ends with a fingerprint of its policies,
    /// so that an operator's acceptance ends when they change.
    pub(crate) fn egress_namespaces(&self) -> String {
        let mut rules: BTreeMap<&str, String> = BTreeMap::new();
        for (key, spec) in self.0.values().flatten() {
            if spec.policy_types.iter().any(|direction| direction == "Egress") {
                *rules.entry(&key.namespace).or_default() +=
                    &format!("{}{}", spec.pod_selector, spec.egress);
            }
        }

        let named = |name: &str, content: &str| {
            format!("{name}@{}", &names::fingerprint(content)[..FINGERPRINT_LEN])
        };
        let list = Vec::from_iter(rules.iter().map(|(namespace, rules)| named(namespace, rules)))
            .join(",");
        if list.len() <= LIST_LEN_MAX { list } else { named("many-namespaces", &list) }
    }

    fn in_namespace(&self, namespace: &str) -> impl Iterator<Item = (&ObjectKey, &Spec)> {
        let first = ObjectKey { namespace: namespace.into(), name: String::new() };
        self.0.values().flat_map(move |objects| {
            let namespace = first.namespace.clone();
            objects.range(first.clone()..).take_while(move |(key, _)| key.namespace == namespace)
        })
    }
}
