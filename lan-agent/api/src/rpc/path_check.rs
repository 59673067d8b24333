//! Path checks: whether the callers of a datacenter can reach the instances that their lookups would fail over to.
//!
//! ```text
//! agent ──── PathCheckRequest: the results of the last probes ────▶ leader
//!       ◀─── PathAssignment: the next probes, and a pause ─────────
//! ```

use serde::{Deserialize, Serialize};
use topology::Datacenter;

use crate::catalog::{Text, fold};

/// Most probes in one assignment, and so most results in one request.
pub const PROBES_MAX: usize = 16;

/// Most addresses in one probe.
pub const ADDRESSES_MAX: usize = 4;

/// Most names in each list of a [`ServiceScope`].
pub const SCOPE_NAMES_MAX: usize = 256;

/// Most services that an agent checks with [`PathCheckMode::WhileMoved`].
pub const MOVED_SERVICES_MAX: usize = 32;

/// When an agent checks a path.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum PathCheckMode {
    /// `path_checks.enabled = true`.
    Always,
    /// The default: while the lookups of a service that the agent's callers use are in another datacenter.
    WhileMoved,
}

/// What the instances of a service listen for, as a server of their own datacenter has found.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum PortProtocol {
    /// Nothing listens, or the server has no route to the instances.
    #[default]
    Unknown,
    /// No response, as from a firewall.
    Silent,
    /// Only UDP.
    Udp,
    Tcp,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct PathCheckRequest {
    pub node: Text,
    pub scope: ServiceScope,
    /// Whether the agent shows remote instances with their WAN addresses (`translate_wan_addrs`).
    pub translates_wan: bool,
    /// Always set. Without it, servers of release 0.6 assign no probes of gateways.
    #[serde(default)]
    pub probes_gateways: bool,
    pub results: Vec<(ServicePath, PathOutcome)>,
}

/// The services whose paths an agent checks. A name that ends with `*` is a prefix.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ServiceScope {
    /// Empty for all services.
    pub services: Vec<Text>,
    pub exclude: Vec<Text>,
}

/// The path from the local datacenter to the instances of a service in another one.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct ServicePath {
    /// In lower case.
    pub service: Text,
    pub dc: Datacenter,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum PathOutcome {
    Open,
    /// With an address and its error.
    Failed(Text),
    /// The agent may not connect to any of the addresses.
    Skipped,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct PathAssignment {
    pub probes: Vec<PathProbe>,
    /// Whether enough other agents check the paths, so that this agent only needs to ask now and then.
    pub is_spare: bool,
    /// With [`PathCheckMode::WhileMoved`]: whether none of the agent's services has moved lookups any more.
    #[serde(default)]
    pub is_idle: bool,
    /// A datacenter with services that the agent would check, but that its token may not read.
    pub denied_in: Option<Datacenter>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct PathProbe {
    pub path: ServicePath,
    /// Hosts and ports.
    pub addresses: Vec<(Text, u16)>,
    /// Whether the addresses belong to mesh gateways. A gateway accepts every connection, so the probe
    /// waits for the instance behind the gateway to begin a TLS handshake.
    pub is_gateway: bool,
    /// The trust domain of the mesh, for the server name in a handshake; empty for a route without the mesh. Proxies get a
    /// handshake, too, because the kernel accepts connections for a frozen one.
    #[serde(default)]
    pub trust_domain: Text,
}

impl ServiceScope {
    /// `service` is in lower case.
    pub fn contains(&self, service: &str) -> bool {
        let matches = |name: &Text| match fold(name).strip_suffix('*') {
            Some(prefix) => service.starts_with(prefix),
            None => *fold(name) == *service,
        };
        (self.services.is_empty() || self.services.iter().any(matches))
            && !self.exclude.iter().any(matches)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_scope_selects_names_and_prefixes_in_any_letter_case() {
        let services = vec!["Web".into(), "shop-*".into()];
        let scope = ServiceScope { services, exclude: vec!["SHOP-udp".into()] };
        let names = ["web", "web2", "shop-api", "shop-udp"];
        assert_eq!(names.map(|name| scope.contains(name)), [true, false, true, false]);
        assert!(ServiceScope::default().contains("web"));
    }
}
