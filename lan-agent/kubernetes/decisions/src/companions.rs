//! The Services that the controller keeps beside an annotated Service. Both always select its pods.
//!
//! `NAME-local` makes Kubernetes list the pods while the Service itself is detached from them.
//! `NAME-wan` receives the traffic of other datacenters. If they used the Service itself, two clusters
//! that share lookups would pass connections back and forth.

use crate::{
    names::{self, COMPANION_LABEL, DETACHED_LABEL, ObjectKey},
    objects::{Service, ServicePort, ServiceSpec},
    settings::Settings,
};

/// A hash of the companion's other annotations, which are not cached.
const FINGERPRINT_ANNOTATION: &str = "causeway/fingerprint";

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
    Some(local)
}

pub fn wan(service: &Service, settings: &Settings) -> Option<Service> {
    let mut wan = companion(service, settings, wan_name(&service.metadata.key()));
    wan.spec.kind = settings.wan?;
    let fingerprint = names::fingerprint(&format!("{:?}", settings.wan_annotations));
    wan.metadata.annotations.clone_from(&settings.wan_annotations);
    wan.metadata.annotations.insert(FINGERPRINT_ANNOTATION.into(), fingerprint);
    Some(wan)
}

/// Compares two companions without the fields that Kubernetes fills in.
pub fn is_current(existing: &Service, wanted: &Service) -> bool {
    let fingerprint = |it: &Service| it.metadata.annotations.get(FINGERPRINT_ANNOTATION).cloned();
    existing.spec.kind == wanted.spec.kind
        && existing.spec.selector == wanted.spec.selector
        && ports(existing) == wanted.spec.ports
        && existing.metadata.owner_references == wanted.metadata.owner_references
        && fingerprint(existing) == fingerprint(wanted)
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
            ..ServiceSpec::default()
        },
        ..Service::default()
    }
}

fn ports(service: &Service) -> Vec<ServicePort> {
    service.spec.ports.iter().map(|port| ServicePort { node_port: None, ..port.clone() }).collect()
}
