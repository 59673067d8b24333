//! Turns the annotation `causeway/policy` into a resolver.
//!
//! A resolver applies to the whole federation, but each cluster has its own copy of the annotation. So
//! that clusters do not overwrite each other, a resolver belongs to the cluster that has created it. The
//! others warn if their annotation differs. A resolver that an operator has written is never changed.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use serde_json::{Map, Value, json};

use crate::{
    names::{self, ObjectKey},
    objects::nullable,
    view::{Mode, ServiceView},
};

/// A policy needs one of these fields, in any spelling.
const TARGET_FIELDS: [&str; 4] = ["datacenters", "targets", "service", "servicesubset"];

#[derive(Debug, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub struct Resolver {
    pub name: String,
    #[serde(default, deserialize_with = "nullable")]
    meta: Origin,
}

#[derive(Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
struct Origin {
    #[serde(rename = "kubernetes-datacenter")]
    datacenter: String,
    #[serde(rename = "kubernetes-service")]
    service: String,
    /// A hash of the annotation. The servers normalise the policy, so it cannot be compared itself.
    #[serde(rename = "kubernetes-policy")]
    fingerprint: String,
}

pub type WantedPolicies = BTreeMap<ObjectKey, WantedPolicy>;

/// What a Service asks for.
#[derive(Debug, Clone, PartialEq)]
pub enum WantedPolicy {
    Known {
        names: Vec<String>,
        /// The Services that may set its policy from another cluster.
        exporters: Vec<ObjectKey>,
        /// `None` for the default policy.
        text: Option<String>,
    },
    /// Its annotations cannot be read, so its resolvers stay.
    Unknown,
}

#[derive(Debug, PartialEq)]
pub enum PolicyWrite {
    Create(Value),
    Update(Value),
}

#[derive(Debug, thiserror::Error)]
pub enum PolicyError {
    #[error(r#"{0}: write a JSON object such as {{"Datacenters": ["dc1", "dc2"]}}"#)]
    Syntax(serde_json::Error),
    #[error(r#"it names no targets: add a list such as "Datacenters": ["dc1", "dc2"]"#)]
    NoTargets,
    #[error("an operator has written the resolver {0}: delete the resolver or the annotation")]
    Operator(String),
    #[error("the Service in {0} has set another policy: use the same annotation in all clusters")]
    OtherCluster(String),
}

/// Returns the write that gives the service `name` the policy in `text`, if one is needed.
pub fn decide(
    datacenter: &str,
    key: &ObjectKey,
    name: &str,
    text: &str,
    existing: Option<&Resolver>,
) -> Result<Option<PolicyWrite>, PolicyError> {
    let policy: Map<String, Value> = serde_json::from_str(text).map_err(PolicyError::Syntax)?;
    if !policy
        .keys()
        .any(|field| TARGET_FIELDS.contains(&field.to_lowercase().replace('_', "").as_str()))
    {
        return Err(PolicyError::NoTargets);
    }
    let mut policy = Value::Object(policy);
    policy.sort_all_objects();
    let origin = Origin {
        datacenter: datacenter.into(),
        service: key.to_string(),
        fingerprint: names::fingerprint(&policy.to_string()),
    };
    let entry = json!({"Kind": "service-resolver", "Name": name, "Meta": origin, "Failover": {"*": policy}});
    match existing.map(|resolver| &resolver.meta) {
        None => Ok(Some(PolicyWrite::Create(entry))),
        Some(old) if old.datacenter == datacenter => {
            Ok((*old != origin).then_some(PolicyWrite::Update(entry)))
        }
        Some(old) if old.datacenter.is_empty() => Err(PolicyError::Operator(name.into())),
        Some(old) if old.fingerprint == origin.fingerprint => Ok(None),
        Some(old) => Err(PolicyError::OtherCluster(old.datacenter.clone())),
    }
}

/// Returns a warning if the policy in `text` names a datacenter that is not among the `known` ones. The
/// servers accept such a policy, because the datacenter may join later.
pub fn unknown_datacenter(text: &str, known: &[String]) -> Option<String> {
    #[derive(Default, Deserialize)]
    #[serde(default)]
    struct Places {
        datacenters: Vec<String>,
        targets: Vec<Target>,
        weights: Map<String, Value>,
    }
    #[derive(Deserialize)]
    struct Target {
        datacenter: Option<String>,
    }

    // The servers ignore letter case, in the names of fields and of datacenters.
    let places: Places = serde_json::from_str(&text.to_lowercase()).ok()?;
    let targets = places.targets.into_iter().filter_map(|target| target.datacenter);
    let mut named = places
        .datacenters
        .into_iter()
        .chain(targets)
        .chain(places.weights.into_iter().map(|(name, _)| name));
    let unknown = named.find(|name| {
        !name.is_empty() && !known.iter().any(|other| other.eq_ignore_ascii_case(name))
    })?;
    Some(format!(
        "causeway/policy names {unknown}, but the datacenters are {}: correct the name, or join that datacenter",
        known.join(", ")
    ))
}

impl Resolver {
    /// Returns a warning if a Service other than the `exporters` has set this policy from another cluster.
    pub fn foreign_origin(&self, datacenter: &str, exporters: &[ObjectKey]) -> Option<String> {
        let Origin { datacenter: origin, service, .. } = &self.meta;
        let is_foreign = origin != datacenter && !exporters.contains(&ObjectKey::parse(service)?);
        is_foreign.then(|| format!("the Service {service} in {origin} has set the policy of {}: rename one of the Services, or list that Service in causeway/namespaces", self.name))
    }

    /// Tells whether this cluster has written the resolver, and no longer asks for it.
    pub fn is_abandoned(&self, datacenter: &str, wanted: &WantedPolicies) -> bool {
        self.meta.datacenter == datacenter
            && match ObjectKey::parse(&self.meta.service).and_then(|key| wanted.get(&key)) {
                Some(WantedPolicy::Known { names, text, .. }) => {
                    text.is_none() || !names.contains(&self.name)
                }
                Some(WantedPolicy::Unknown) => false,
                None => true,
            }
    }
}

impl WantedPolicy {
    pub fn of(view: &ServiceView) -> Option<Self> {
        match &view.mode {
            Mode::Active(settings) => Some(Self::Known {
                names: view.names(),
                exporters: settings.exporters.clone(),
                text: settings.policy.clone(),
            }),
            Mode::Frozen(_) => Some(Self::Unknown),
            Mode::LocalOnly(_) | Mode::Released => None,
        }
    }
}
