//! Settings of the service mesh.

use std::ops::RangeInclusive;

use api::{
    acl::{AclSettings, DefaultPolicy},
    definition::SIDECAR_PORTS,
    mesh_ca::{CaConfiguration, check_provider},
};
use lan_agent::local::EXPOSE_PORTS;
use primitives::duration;
use serde::{Serialize, Serializer};
use serde_json::json;
use server::mesh::{MeshActivation, MeshConfig, authority::load_external};
use topology::NodeRole;

use crate::config::{
    build::ConfigBuilder,
    keys::{
        CONSUL_INTERNAL, ConfigKey, NO_ENVOY, NOT_IMPLEMENTED,
        ValueKind::{Block, Bool, Port, Raw, Text, Time},
        WAN_GATEWAYS, ignored, used,
    },
};

pub(in crate::config) const KEYS: &[ConfigKey] = &[
    used("connect", Block),
    used("connect.enabled", Bool),
    used("connect.ca_provider", Text),
    used("connect.ca_config", Raw),
    ignored("connect.enable_mesh_gateway_wan_federation", Bool, WAN_GATEWAYS),
    ignored("connect.enable_serverless_plugin", Bool, NO_ENVOY),
    ignored("connect.virtual_ip_cidr_v4", Text, NOT_IMPLEMENTED),
    ignored("connect.virtual_ip_cidr_v6", Text, NOT_IMPLEMENTED),
    ignored("connect.test_ca_leaf_root_change_spread", Time, CONSUL_INTERNAL),
    used("ports.sidecar_min_port", Port).default_integer(*SIDECAR_PORTS.start() as i64),
    used("ports.sidecar_max_port", Port).default_integer(*SIDECAR_PORTS.end() as i64),
    used("ports.expose_min_port", Port).default_integer(*EXPOSE_PORTS.start() as i64),
    used("ports.expose_max_port", Port).default_integer(*EXPOSE_PORTS.end() as i64),
    used("default_intention_policy", Text).flag(
        "default-intention-policy=policy",
        "Allow or deny connections that match no intention. The default is the default policy of ACLs.",
    ),
];

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct MeshOptions {
    pub server: MeshConfig,
    /// For connections that match no intention.
    pub default_intention: DefaultPolicy,
    /// For sidecars without a port of their own.
    pub sidecar_ports: RangeInclusive<u16>,
    /// For checks that run through a proxy.
    pub expose_ports: RangeInclusive<u16>,
}

/// Omits the key of an external root.
impl Serialize for MeshOptions {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let CaConfiguration { lifetimes, external, .. } = &self.server.initial;
        let shown = json!({
            "activation": self.server.activation,
            "default_intention_policy": self.default_intention,
            "sidecar_ports": [self.sidecar_ports.start(), self.sidecar_ports.end()],
            "expose_ports": [self.expose_ports.start(), self.expose_ports.end()],
            "trust_domain": self.server.initial.trust_domain,
            "leaf_cert_ttl": duration::format(lifetimes.leaf),
            "intermediate_cert_ttl": duration::format(lifetimes.intermediate),
            "root_cert_ttl": duration::format(lifetimes.root),
            "root_cert": external.as_ref().map(|root| &root.certificate),
        });
        shown.serialize(serializer)
    }
}

impl ConfigBuilder<'_> {
    pub(super) fn mesh(&mut self, acl: &AclSettings) -> MeshOptions {
        const POLICY: &str = "default_intention_policy";
        let default_intention = match self.text(POLICY) {
            Some(_) => self.one_of(POLICY, DefaultPolicy::ALL, DefaultPolicy::as_str),
            None if acl.enabled => acl.default_policy,
            None => DefaultPolicy::Allow,
        };
        let activation = match self.optional_bool("connect.enabled") {
            Some(true) => MeshActivation::AtStart,
            Some(false) => MeshActivation::Never,
            None => MeshActivation::AtFirstUse,
        };
        let initial = self.ca_configuration().unwrap_or_else(|reason| {
            let text = format!(
                "{reason}; servers only start with this if the service mesh is disabled (connect.enabled = false)"
            );
            if self.role == NodeRole::Server && activation != MeshActivation::Never {
                self.add_rule_violation(text);
            } else {
                self.disabled.push(text);
            }
            CaConfiguration::default()
        });
        for name in initial.unused_settings.keys() {
            self.warn(format!("connect.ca_config: {name} has no effect"));
        }
        let domains = [self.text("domain").or(Some("consul")), self.text("alt_domain")];
        let domains = domains.into_iter().flatten().map(|it| it.trim_matches('.').to_lowercase());
        let domains = domains.filter(|it| !it.is_empty()).collect();
        // As in Consul, 0 disables the choice of ports.
        let ports = |min, max| self.port(min).unwrap_or(u16::MAX)..=self.port(max).unwrap_or(0);
        MeshOptions {
            server: MeshConfig { activation, initial, domains },
            default_intention,
            sidecar_ports: ports("ports.sidecar_min_port", "ports.sidecar_max_port"),
            expose_ports: ports("ports.expose_min_port", "ports.expose_max_port"),
        }
    }

    fn ca_configuration(&self) -> Result<CaConfiguration, String> {
        const PROVIDER: &str = "connect.ca_provider";
        const CONFIG: &str = "connect.ca_config";
        let at = |path: &str, reason: String| format!("{}: {path}: {reason}", self.location(path));
        check_provider(self.text(PROVIDER).unwrap_or_default())
            .map_err(|error| at(PROVIDER, error.to_string()))?;
        let blocks = self.definitions(CONFIG).iter().filter_map(|block| block.as_object());
        let merged = blocks.flatten().map(|(name, value)| (name.clone(), value.clone())).collect();
        let config = CaConfiguration::from_provider_config(&serde_json::Value::Object(merged))
            .map_err(|error| at(CONFIG, error.to_string()))?;
        if let Some(external) = &config.external {
            load_external(external).map_err(|error| at(CONFIG, error.to_string()))?;
        }
        Ok(config)
    }
}
