//! Insecure settings of agents that other machines can reach.
//!
//! The agent logs them at startup, and `causeway validate -strict` rejects them. Agents that only this
//! machine can reach have none.

use api::acl::DefaultPolicy;

use super::agent::{
    AgentConfig,
    addresses::{AgentAddresses, ListenAddress},
};

impl AgentConfig {
    /// Returns a sentence for each insecure setting, with the remedy.
    pub fn insecure_settings(&self) -> Vec<String> {
        if !is_reachable(&self.addresses) {
            return Vec::new();
        }
        let found = [
            self.permissive_acls(),
            self.plain_http(),
            self.plain_grpc(),
            self.remote_scripts(),
            self.remote_exec(),
            self.shared_secret(),
        ];
        found.into_iter().flatten().collect()
    }

    fn permissive_acls(&self) -> Option<String> {
        let acl = &self.acl.settings;
        if !acl.enabled {
            return Some(
                "ACLs are disabled: everyone who can connect to the HTTP API can change everything. \
                 Set acl.enabled = true and acl.default_policy = \"deny\""
                    .to_owned(),
            );
        }
        (acl.default_policy == DefaultPolicy::Allow).then(|| {
            "acl.default_policy is \"allow\": requests without a token can change everything that no \
             rule protects. Set it to \"deny\" when all clients have tokens"
                .to_owned()
        })
    }

    fn plain_http(&self) -> Option<String> {
        let address = self.addresses.plain_http().find(|address| is_public(address))?;
        Some(format!(
            "the HTTP API on {address} is not encrypted: others can read tokens and data. Set \
             ports.https, and addresses.http to a loopback address or a Unix socket"
        ))
    }

    fn plain_grpc(&self) -> Option<String> {
        let address = self.addresses.grpc.iter().find(|address| is_public(address))?;
        Some(format!(
            "gRPC on {address} is not encrypted: others can read tokens and the keys of services. Use \
             ports.grpc_tls, or set addresses.grpc to a loopback address or a Unix socket"
        ))
    }

    fn remote_scripts(&self) -> Option<String> {
        let has_api = self.addresses.plain_http().chain(self.addresses.tls_http()).next().is_some();
        (self.checks.remote_scripts && has_api).then(|| {
            "enable_script_checks is true: clients of the HTTP API that can register checks can run \
             programs on this machine. Set enable_local_script_checks instead"
                .to_owned()
        })
    }

    fn remote_exec(&self) -> Option<String> {
        let acl = &self.acl.settings;
        let is_protected = acl.enabled && acl.default_policy == DefaultPolicy::Deny;
        (self.remote_exec && !is_protected).then(|| {
            "disable_remote_exec is false: everyone who can connect to the HTTP API of an agent in \
             this datacenter can run programs on this machine. Set acl.enabled = true and \
             acl.default_policy = \"deny\""
                .to_owned()
        })
    }

    fn shared_secret(&self) -> Option<String> {
        self.tls.shared_secret.as_ref().map(|_| {
            "agents trust a shared secret: every holder of it can act as any node, also as a server, \
             whatever ACLs permit. For production, use certificates from 'causeway tls ca create'"
                .to_owned()
        })
    }
}

/// Returns whether other machines can connect to the agent.
fn is_reachable(addresses: &AgentAddresses) -> bool {
    !addresses.are_loopback_only()
        || addresses.plain_http().chain(addresses.tls_http()).chain(&addresses.grpc).any(is_public)
        || addresses.dns.iter().any(|address| !address.ip().is_loopback())
}

fn is_public(address: &ListenAddress) -> bool {
    address.ip().is_some_and(|ip| !ip.is_loopback())
}
