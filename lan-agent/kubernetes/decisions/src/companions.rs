//! The Services that the controller keeps beside an annotated Service. Both always select its pods.
//!
//! `NAME-local` makes Kubernetes list the pods while the Service itself is detached from them.
//! `NAME-wan` receives the traffic of other datacenters. If they used the Service itself, two clusters
//! that share lookups would pass connections back and forth.

use crate::{
    names::{self, COMPANION_LABEL, DETACHED_LABEL, ObjectKey, SOURCE_RANGES_ANNOTATION},
    objects::{Labels, Service, ServiceKind, ServicePort, ServiceSpec},
    settings::Settings,
};

/// A hash of the companion's other annotations, which are not cached.
const FINGERPRINT_ANNOTATION: &str = "causeway/fingerprint";

/// On `NAME-local`: the last valid annotations of the Service as JSON, so that they survive a restart.
const LAST_VALID_ANNOTATION: &str = "causeway/last-valid";

pub fn local_name(key: &ObjectKey) -> String {
    names::with_suffix(&key.name, "local")
}

pub fn wan_name(key: &ObjectKey) -> String {
    names::with_suffix(&key.name, "wan")
}

pub fn local(service: &Service, settings: &Settings) -> Option<Service> {
    settings.selector.as_ref()?;
    let mut local = companion(service, settings, local_name(&service.metadata.key()));
    local.spec.cluster_ip = "None".into();
    let last_valid = serde_json::json!(settings.annotations).to_string();
    local.metadata.annotations.insert(LAST_VALID_ANNOTATION.into(), last_valid);
    Some(local)
}

/// Returns the settings that are stored on the companion `local`. They are parsed like new ones, because
/// whoever may change the Service may also change its companion.
pub fn last_valid(service: &Service, local: &Service) -> Option<Settings> {
    let mut earlier = service.clone();
    earlier.metadata.annotations =
        serde_json::from_str(local.metadata.annotations.get(LAST_VALID_ANNOTATION)?).ok()?;
    Settings::parse(&earlier).ok()?
}

/// Returns no load balancer until the user has stated its annotations, because clouds make it public by default.
pub fn wan(service: &Service, settings: &Settings, existing: Option<&Service>) -> Option<Service> {
    let mut wan = companion(service, settings, wan_name(&service.metadata.key()));
    wan.spec.kind = settings.wan?;
    if wan.spec.kind == ServiceKind::LoadBalancer {
        let existing = existing.filter(|existing| existing.spec.kind == ServiceKind::LoadBalancer);
        restrict(&mut wan.spec, service, settings.wan_annotations.as_ref()?, existing);
    }

    wan.metadata.annotations = settings.wan_annotations.clone().unwrap_or_default();
    let fingerprint = names::fingerprint(&format!("{:?}", wan.metadata.annotations));
    wan.metadata.annotations.insert(FINGERPRINT_ANNOTATION.into(), fingerprint);
    Some(wan)
}

/// Makes a load balancer no more open than `service`, unless its `annotations` state other source ranges.
fn restrict(
    wan: &mut ServiceSpec,
    service: &Service,
    annotations: &Labels,
    existing: Option<&Service>,
) {
    // Kubernetes drops the restrictions of a Service that stops being a load balancer.
    let model = existing
        .filter(|_| {
            service.spec.kind != ServiceKind::LoadBalancer && source_ranges(service).is_empty()
        })
        .unwrap_or(service);
    let stated = annotations.get(SOURCE_RANGES_ANNOTATION);
    wan.load_balancer_source_ranges =
        stated.map_or_else(|| source_ranges(model), |list| split_ranges(list));

    let classes =
        [service].into_iter().chain(existing).map(|service| &service.spec.load_balancer_class);
    wan.load_balancer_class = classes.flatten().next().cloned();
    let is_closed =
        model.spec.allocate_load_balancer_node_ports == Some(false) && !has_node_ports(model);
    wan.allocate_load_balancer_node_ports = Some(!is_closed);
}

fn source_ranges(Service { metadata, spec, .. }: &Service) -> Vec<String> {
    let annotation = metadata.annotations.get(SOURCE_RANGES_ANNOTATION);
    match annotation.filter(|_| spec.load_balancer_source_ranges.is_empty()) {
        Some(list) => split_ranges(list),
        None => spec.load_balancer_source_ranges.clone(),
    }
}

fn split_ranges(list: &str) -> Vec<String> {
    list.split(',').map(str::trim).filter(|range| !range.is_empty()).map(str::to_owned).collect()
}

fn has_node_ports(service: &Service) -> bool {
    service.spec.ports.iter().any(|port| port.node_port.is_some())
}

/// Kubernetes does not change the class of a load balancer, and does not release its node ports.
pub fn needs_replacement(existing: &Service, wanted: &Service) -> bool {
    [existing, wanted].iter().all(|service| service.spec.kind == ServiceKind::LoadBalancer)
        && (existing.spec.load_balancer_class != wanted.spec.load_balancer_class
            || (wanted.spec.allocate_load_balancer_node_ports == Some(false)
                && has_node_ports(existing)))
}

/// Compares two companions without the fields that Kubernetes fills in.
pub fn is_current(existing: &Service, wanted: &Service) -> bool {
    let is_equal =
        |name| existing.metadata.annotations.get(name) == wanted.metadata.annotations.get(name);
    let allocates =
        |service: &Service| service.spec.allocate_load_balancer_node_ports.unwrap_or(true);
    existing.spec.kind == wanted.spec.kind
        && allocates(existing) == allocates(wanted)
        && existing.spec.selector == wanted.spec.selector
        && existing.spec.publish_not_ready_addresses == wanted.spec.publish_not_ready_addresses
        && existing.spec.load_balancer_source_ranges == wanted.spec.load_balancer_source_ranges
        && ports(existing) == wanted.spec.ports
        && existing.metadata.owner_references == wanted.metadata.owner_references
        && [FINGERPRINT_ANNOTATION, LAST_VALID_ANNOTATION].into_iter().all(is_equal)
}

fn companion(service: &Service, settings: &Settings, name: String) -> Service {
    let mut selector = settings.selector.as_ref().unwrap_or(&service.spec.selector).clone();
    selector.remove(DETACHED_LABEL);
    let ip_families = vec![service.family()];
    Service {
        metadata: service.dependent(name, &[(COMPANION_LABEL, &service.metadata.name)]),
        spec: ServiceSpec {
            selector,
            ports: ports(service),
            ip_families,
            publish_not_ready_addresses: service.spec.publish_not_ready_addresses,
            ..ServiceSpec::default()
        },
        ..Service::default()
    }
}

fn ports(service: &Service) -> Vec<ServicePort> {
    service.spec.ports.iter().map(|port| ServicePort { node_port: None, ..port.clone() }).collect()
}
