//! The versions of other programs that Causeway is compatible with.

/// The version of Consul that agents report. It is the lowest one with which Nomad uses all that Causeway supports: Nomad needs
/// 1.11.2 for the TLS settings of ingress gateways, and 1.14.0 for `ports.grpc_tls`.
pub const CONSUL_VERSION: &str = "1.14.0";

/// The newest patch release of each supported version. Nomad runs the image of the first one.
pub const ENVOY_VERSIONS: [&str; 3] = ["1.38.3", "1.37.0", "1.36.4"];
