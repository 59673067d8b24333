//! The versions of other programs that Causeway is compatible with.

/// The version of Consul that agents are compatible with. Nomad and other clients reject agents of
/// versions that they consider too old.
pub const CONSUL_VERSION: &str = "1.8.7";

/// The newest patch release of each supported version. Nomad runs the image of the first one.
pub const ENVOY_VERSIONS: [&str; 3] = ["1.38.3", "1.37.0", "1.36.4"];
