//! What an agent tells about its support for Envoy, as `xDS` in `/v1/agent/self`.

use std::collections::BTreeMap;

use answers::agent::{EnvoyPorts, EnvoySupport};
use api::versions::ENVOY_VERSIONS;

/// How Consul shows a port that is not open.
const CLOSED: i32 = -1;

/// The gRPC ports that the agent listens on.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct GrpcPorts {
    pub plaintext: Option<u16>,
    pub tls: Option<u16>,
    /// Whether it listens on a Unix socket.
    pub has_socket: bool,
}

impl GrpcPorts {
    /// Returns the plaintext port and the TLS port.
    pub(crate) fn numbers(self) -> [i32; 2] {
        [self.plaintext, self.tls].map(|port| port.map_or(CLOSED, i32::from))
    }

    /// Returns `None` if the agent does not serve Envoy.
    pub(crate) fn describe(self) -> Option<EnvoySupport> {
        let [plaintext, tls] = self.numbers();
        let port =
            self.tls.or(self.plaintext).map(i32::from).or(self.has_socket.then_some(CLOSED))?;
        let versions = ENVOY_VERSIONS.map(str::to_owned).into();
        let supported_proxies = BTreeMap::from([("envoy".to_owned(), versions)]);
        Some(EnvoySupport { supported_proxies, port, ports: EnvoyPorts { plaintext, tls } })
    }
}
