//! The names by which the controller recognises what it has written, also after a restart.

use std::fmt;

/// The field manager of all writes, and the value of [`MANAGED_BY_LABEL`] on imported slices.
pub const CONTROLLER: &str = "causeway-controller";
pub const MANAGED_BY_LABEL: &str = "endpointslice.kubernetes.io/managed-by";
pub const SERVICE_NAME_LABEL: &str = "kubernetes.io/service-name";

/// On a companion Service: the name of the annotated Service.
pub const COMPANION_LABEL: &str = "causeway/companion-of";

/// No pod has this label, so a selector that requires it matches nothing. Removing the selector would
/// not do: Kubernetes then leaves the old endpoints in place.
pub const DETACHED_LABEL: &str = "causeway/detached";

pub const ANNOTATION_PREFIX: &str = "causeway/";

/// On a Service: the shares that its endpoints give each datacenter. Only the controller writes it.
pub const SHARES_ANNOTATION: &str = "status.causeway/shares";

/// The length of a DNS label, which limits the names of Services.
pub const NAME_LEN_MAX: usize = 63;

#[derive(Debug, Clone, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct ObjectKey {
    pub namespace: String,
    pub name: String,
}

impl ObjectKey {
    /// Reads `NAMESPACE/NAME`, which is also how the ID of an instance begins.
    pub fn parse(text: &str) -> Option<Self> {
        let mut parts = text.split('/');
        Some(Self { namespace: parts.next()?.into(), name: parts.next()?.into() })
    }

    /// Returns the key of another object in the same namespace.
    pub fn sibling(&self, name: &str) -> Self {
        Self { namespace: self.namespace.clone(), name: name.into() }
    }
}

impl fmt::Display for ObjectKey {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, "{}/{}", self.namespace, self.name)
    }
}

/// Takes the place of `loadBalancerSourceRanges` in a Service without that field.
pub(crate) const SOURCE_RANGES_ANNOTATION: &str =
    "service.beta.kubernetes.io/load-balancer-source-ranges";

/// Tells whether an annotation of a Service shows a load balancer of GKE or AWS whose targets are pods.
pub(crate) fn asks_for_pod_targets(annotation: &str, value: &str) -> bool {
    annotation == "cloud.google.com/neg-status"
        || (annotation.ends_with("target-type") && value == "ip")
        || (annotation.ends_with("aws-load-balancer-type") && value == "nlb-ip")
}

/// Returns the node in the catalog that has all instances of a cluster.
pub fn catalog_node(datacenter: &str) -> String {
    format!("kubernetes-{datacenter}")
}

/// Returns the end of the marker's name for a Service whose local callers a drain cannot move.
pub fn undrainable_marker(datacenter: &str) -> String {
    format!("cannot-be-drained-in-{datacenter}")
}

/// Appends a suffix. If the result would be too long, a hash replaces the end of the name.
pub fn with_suffix(name: &str, suffix: &str) -> String {
    let whole = format!("{name}-{suffix}");
    if whole.len() <= NAME_LEN_MAX {
        return whole;
    }
    let end = format!("-{}-{suffix}", fingerprint(name));
    name.chars().take(NAME_LEN_MAX - end.len()).chain(end.chars()).collect()
}

/// FNV-1a. The result is stored, and the hash of the standard library may change between versions.
pub fn fingerprint(text: &str) -> String {
    let mix = |hash: u64, byte: u8| (hash ^ u64::from(byte)).wrapping_mul(0x100_0000_01b3);
    format!("{:016x}", text.bytes().fold(0xcbf2_9ce4_8422_2325, mix))
}
