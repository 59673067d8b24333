//! Reads the annotations of a Service.
//!
//! A mistake that leaves open what to export rejects all annotations. An unknown annotation only causes
//! a warning, and a policy is checked when it is written, so that neither stops a failover.

use crate::{
    names::{ANNOTATION_PREFIX, DETACHED_LABEL, NAME_LEN_MAX, ObjectKey},
    objects::{Labels, Service, ServiceKind, ServicePort},
};

const ANNOTATIONS: [&str; 9] = [
    "selector",
    "export",
    "name",
    "namespaces",
    "machines",
    "stateful",
    "policy",
    "wan",
    "wan-annotations",
];

const BOOLEAN: &str = "\"true\" or \"false\"";

#[derive(Debug, Clone, PartialEq)]
pub struct Settings {
    /// The name in the catalog.
    pub name: String,
    /// The Services in other clusters whose pods may get its traffic, beginning with its own key.
    pub exporters: Vec<ObjectKey>,
    /// The datacenters whose instances may get its traffic although no Service has exported them.
    pub machines: Vec<String>,
    /// Whether it may take part although its pods belong to a StatefulSet.
    pub allows_stateful: bool,
    /// Whether a cloud's load balancer needs the local pods among its endpoints. [`crate::cluster`] sets this.
    pub has_pod_load_balancer: bool,
    /// `None` if the controller does not own the selector of the Service.
    pub selector: Option<Labels>,
    /// The type of the companion through which other datacenters connect; `None` for pod addresses.
    pub wan: Option<ServiceKind>,
    pub wan_annotations: Option<Labels>,
    pub policy: Option<String>,
    /// The annotations from which these settings were read.
    pub annotations: Labels,
}

#[derive(Debug, PartialEq, thiserror::Error)]
pub enum SettingsError {
    #[error("causeway/{annotation} is {value:?}: write {expected}")]
    Invalid { annotation: &'static str, value: String, expected: &'static str },
    #[error("the annotations have no effect: add causeway/selector, or causeway/export: \"true\"")]
    NotEnabled,
    #[error("a headless or ExternalName Service cannot fail over: annotate one with a cluster IP")]
    NoClusterIp,
    #[error("causeway/wan needs to know the pods: add causeway/selector")]
    WanWithoutSelector,
    #[error("causeway/export: \"false\" contradicts causeway/selector: remove one of them")]
    Contradiction,
}

impl Settings {
    /// Returns `None` if the Service does not ask for Causeway.
    pub fn parse(service: &Service) -> Result<Option<Self>, SettingsError> {
        let spec = &service.spec;
        let export = read(service, "export", BOOLEAN, |text| text.parse().ok())?;
        let selector =
            read(service, "selector", "labels such as app=web,tier=front", parse_labels)?;
        match (export, &selector) {
            (Some(false), Some(_)) => return Err(SettingsError::Contradiction),
            (Some(false), None) => return Ok(None),
            (None, None) if service.settings().is_empty() => return Ok(None),
            (None, None) => return Err(SettingsError::NotEnabled),
            (Some(true), _) | (None, Some(_)) => {}
        }
        if !service.has_cluster_ip() {
            return Err(SettingsError::NoClusterIp);
        }
        let wan = read(service, "wan", "NodePort or LoadBalancer", |text| match text {
            "NodePort" => Some(ServiceKind::NodePort),
            "LoadBalancer" => Some(ServiceKind::LoadBalancer),
            _ => None,
        })?;
        if wan.is_some() && selector.is_none() && spec.selector.is_empty() {
            return Err(SettingsError::WanWithoutSelector);
        }
        let wan_annotations = read(
            service,
            "wan-annotations",
            "a JSON object of strings, with any source ranges as in 10.0.0.0/8",
            parse_wan_annotations,
        )?;
        let name =
            read(service, "name", "up to 63 lower-case letters, digits and dashes", |text| {
                parse_name(text)
            })?;
        let exporters: Option<Vec<ObjectKey>> = read(
            service,
            "namespaces",
            "namespaces or Services, such as shop-eu,shop-us/web",
            |text| {
                text.split(',')
                    .map(|item| parse_exporter(item.trim(), &service.metadata.name))
                    .collect()
            },
        )?;
        let machines = read(service, "machines", "datacenters such as dc3,dc4", |text| {
            let names = text.split(',').map(str::trim);
            names.map(|name| is_word(name, "-_").then(|| name.to_lowercase())).collect()
        })?;
        let allows_stateful = read(service, "stateful", BOOLEAN, |text| text.parse().ok())?;

        Ok(Some(Self {
            name: name.unwrap_or_else(|| default_name(service)),
            exporters: [service.metadata.key()]
                .into_iter()
                .chain(exporters.into_iter().flatten())
                .collect(),
            machines: machines.unwrap_or_default(),
            allows_stateful: allows_stateful.unwrap_or(false),
            has_pod_load_balancer: false,
            selector: selector.filter(|_| competing_manager(service).is_none()),
            wan,
            wan_annotations,
            policy: annotation(service, "policy").map(str::to_owned),
            annotations: service.settings(),
        }))
    }

    /// Returns each port with its name in the catalog. The first port has no suffix, so that adding a
    /// second one renames nothing.
    pub fn ports<'a>(&self, service: &'a Service) -> Vec<(String, &'a ServicePort)> {
        let named = service.spec.ports.iter().enumerate().map(|(position, port)| match position {
            0 => (self.name.clone(), port),
            _ => (format!("{}-{}", self.name, port.name), port),
        });
        named.collect()
    }

    /// Tells whether the controller can take the local endpoints out of the Service.
    pub fn can_detach(&self, service: &Service) -> bool {
        self.selector.is_some()
            && !self.has_pod_load_balancer
            && routing_obstacle(service).is_none()
    }
}

/// Returns what the owner of an annotated Service should correct, although the Service is exported.
pub fn warnings(service: &Service) -> Vec<String> {
    let names = service.settings().into_keys();
    let unknown =
        names.filter(|name| !ANNOTATIONS.contains(&name.trim_start_matches(ANNOTATION_PREFIX)));
    let mut warnings: Vec<String> = unknown
        .map(|name| format!("unknown annotation {name}: use one of {}", ANNOTATIONS.join(", ")))
        .collect();
    if let (Some(_), Some(manager)) = (annotation(service, "selector"), competing_manager(service))
    {
        warnings.push(format!(
            "causeway/selector is ignored and the Service cannot be drained, because {manager} has set \
             spec.selector: remove spec.selector from the manifest"
        ));
    }
    if annotation(service, "wan") == Some("LoadBalancer")
        && annotation(service, "wan-annotations").is_none()
    {
        warnings.push(
            "the load balancer for causeway/wan is not created, because it might be public: set \
             causeway/wan-annotations to the annotations that make it internal, or to {}"
                .into(),
        );
    }
    warnings.extend(routing_obstacle(service).map(str::to_owned));
    warnings
}

/// Returns the selector in the annotation, even if another annotation is invalid.
pub(crate) fn selector(service: &Service) -> Option<Labels> {
    parse_labels(annotation(service, "selector")?).filter(|_| competing_manager(service).is_none())
}

/// Returns who would get a conflict, or undo a drain, if the controller changed the selector. A detached
/// selector with the labels of the annotation is the controller's, even if another program has restored it
/// from a backup.
pub fn competing_manager(service: &Service) -> Option<&str> {
    let mut labels = service.spec.selector.clone();
    let is_restored = labels.remove(DETACHED_LABEL).is_some()
        && annotation(service, "selector").and_then(parse_labels).is_none_or(|own| own == labels);
    service.metadata.selector_manager.as_deref().filter(|_| !labels.is_empty() && !is_restored)
}

fn routing_obstacle(Service { spec, .. }: &Service) -> Option<&'static str> {
    if spec.internal_traffic_policy == "Local" || spec.external_traffic_policy == "Local" {
        Some("traffic with the policy Local neither fails over nor drains: set the policy Cluster")
    } else if spec.ip_families.len() > 1 {
        Some(
            "only the first IP family fails over, and none drains: set ipFamilyPolicy: SingleStack",
        )
    } else {
        None
    }
}

pub(crate) fn default_name(Service { metadata, .. }: &Service) -> String {
    match metadata.namespace.as_str() {
        "default" => metadata.name.clone(),
        namespace => format!("{}-{namespace}", metadata.name),
    }
}

fn annotation<'a>(service: &'a Service, name: &str) -> Option<&'a str> {
    service.metadata.annotations.get(&format!("{ANNOTATION_PREFIX}{name}")).map(|text| text.trim())
}

fn read<T>(
    service: &Service,
    name: &'static str,
    expected: &'static str,
    parse: impl Fn(&str) -> Option<T>,
) -> Result<Option<T>, SettingsError> {
    let Some(text) = annotation(service, name) else { return Ok(None) };
    let invalid = || SettingsError::Invalid { annotation: name, value: text.into(), expected };
    parse(text).map(Some).ok_or_else(invalid)
}

/// Empty source ranges would open the load balancer to everyone, and Kubernetes rejects invalid ones.
fn parse_wan_annotations(text: &str) -> Option<Labels> {
    let annotations: Labels = serde_json::from_str(text).ok()?;
    let is_valid =
        |list: &String| list.split(',').all(|range| range.trim().parse::<ipnet::IpNet>().is_ok());
    annotations
        .get(crate::names::SOURCE_RANGES_ANNOTATION)
        .is_none_or(is_valid)
        .then_some(annotations)
}

fn parse_name(text: &str) -> Option<String> {
    (is_word(text, "-") && text == text.to_lowercase()).then(|| text.to_owned())
}

/// Reads `NAMESPACE/SERVICE`, or `NAMESPACE` for the Service with the name `own_name`.
fn parse_exporter(text: &str, own_name: &str) -> Option<ObjectKey> {
    let (namespace, name) = text.split_once('/').unwrap_or((text, own_name));
    Some(ObjectKey { namespace: parse_name(namespace)?, name: parse_name(name)? })
}

fn parse_labels(text: &str) -> Option<Labels> {
    let mut labels = Labels::new();
    for pair in text.split(',') {
        let (name, value) =
            pair.split_once('=').map(|(name, value)| (name.trim(), value.trim()))?;
        let is_valid = name.splitn(2, '/').all(|part| is_word(part, "-_."))
            && !name.starts_with(ANNOTATION_PREFIX)
            && (value.is_empty() || is_word(value, "-_."));
        if !is_valid || labels.insert(name.into(), value.into()).is_some() {
            return None;
        }
    }
    Some(labels)
}

/// Tells whether the text consists of letters and digits, with `separators` between them.
fn is_word(text: &str, separators: &str) -> bool {
    let is_alphanumeric = |character: char| character.is_ascii_alphanumeric();
    text.len() <= NAME_LEN_MAX
        && text.starts_with(is_alphanumeric)
        && text.ends_with(is_alphanumeric)
        && text.chars().all(|it| is_alphanumeric(it) || separators.contains(it))
}
