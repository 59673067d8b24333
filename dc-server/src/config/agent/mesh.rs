//! Settings of the service mesh.

use std::ops::RangeInclusive;

use api::{
    acl::{AclSettings, DefaultPolicy},
    definition::SIDECAR_PORTS,
    mesh_ca::{CaConfiguration, check_provider},
};
use serde::{Serialize, Serializer};
use serde_json::json;
use topology::duration;

use crate::{
    config::{
        build::ConfigBuilder,
        keys::{
            CONSUL_INTERNAL, ConfigKey, NO_ENVOY, NOT_IMPLEMENTED,
            ValueKind::{Block, Bool, Port, Raw, Text, Time},
            ignored, used,
        },
    },
    mesh::{MeshActivation, MeshConfig, authority::load_external},
};

pub(in crate::config) const KEYS: &[ConfigKey] = &[
    used("connect", Block),
    used("connect.enabled", Bool),
    used("connect.ca_provider", Text),
    used("connect.ca_config", Raw),
    ignored("connect.enable_mesh_gateway_wan_federation", Bool, NOT_IMPLEMENTED),
    ignored("connect.enable_serverless_plugin", Bool, NO_ENVOY),
    ignored("connect.virtual_ip_cidr_v4", Text, NOT_IMPLEMENTED),
    ignored("connect.virtual_ip_cidr_v6", Text, NOT_IMPLEMENTED),
    ignored("connect.test_ca_leaf_root_change_spread", Time, CONSUL_INTERNAL),
    used("ports.sidecar_min_port", Port).default_integer(*SIDECAR_PORTS.start() as i64),
    used("ports.sidecar_max_port", Port).default_integer(*SIDECAR_PORTS.end() as i64),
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
}

/// Omits the key of an external root.
impl Serialize for MeshOptions {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let CaConfiguration { lifetimes, external, .. } = &self.server.initial;
        let shown = json!({
            "activation": self.server.activation,
            "default_intention_policy": self.default_intention,
            "sidecar_ports": [self.sidecar_ports.start(), self.sidecar_ports.end()],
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
        let configured = match self.optional_bool("connect.enabled") {
            Some(true) => MeshActivation::AtStart,
            Some(false) => MeshActivation::Never,
            None => MeshActivation::AtFirstUse,
        };
        let (activation, initial) = match self.ca_configuration() {
            Ok(initial) => (configured, initial),
            // Released versions ignore these settings, so the agent must still start. It must not
            // use another authority than the configured one.
            Err(reason) => {
                self.disabled.push(format!("{reason}; the service mesh is disabled"));
                (MeshActivation::Never, CaConfiguration::default())
            }
        };
        // As in Consul, 0 disables the choice of ports.
        let first = self.port("ports.sidecar_min_port").unwrap_or(u16::MAX);
        let sidecar_ports = first..=self.port("ports.sidecar_max_port").unwrap_or(0);
        MeshOptions { server: MeshConfig { activation, initial }, default_intention, sidecar_ports }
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
