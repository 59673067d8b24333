//! Insecure settings of agents that other machines can reach.
//!
//! The agent logs them at startup, and `causeway validate -strict` rejects them. Agents that only this
//! machine can reach have none.

use api::acl::DefaultPolicy;

use super::agent::{
    AgentConfig,
    addresses::{AgentAddresses, ListenAddress},
};

const ACLS_DISABLED: &str = "ACLs are disabled: everyone who can connect to the HTTP API can change everything. \
    Set acl.enabled = true and acl.default_policy = \"deny\"";
const ACLS_ALLOW: &str = "acl.default_policy is \"allow\": requests without a token can change everything that no \
    rule protects. Set it to \"deny\" when all clients have tokens";
const REMOTE_SCRIPTS: &str = "enable_script_checks is true: clients of the HTTP API that can register checks can run \
    programs on this machine. Set enable_local_script_checks instead";
const REMOTE_EXEC: &str = "disable_remote_exec is false: everyone who can connect to the HTTP API of an agent in \
    this datacenter can run programs on this machine. Set acl.enabled = true and \
    acl.default_policy = \"deny\"";
const SHARED_SECRET: &str = "agents trust a shared secret: every holder of it can act as any node, also as a server, \
    whatever ACLs permit. For production, use certificates from 'causeway tls ca create'";

impl AgentConfig {
    /// Returns a sentence for each insecure setting, with the remedy.
    pub fn insecure_settings(&self) -> Vec<String> {
        if !is_reachable(&self.addresses) {
            return Vec::new();
        }
        let mut found = Vec::new();
        let acl = &self.acl.settings;
        let is_protected = acl.enabled && acl.default_policy == DefaultPolicy::Deny;
        if !is_protected {
            found.push(if acl.enabled { ACLS_ALLOW } else { ACLS_DISABLED }.to_owned());
        }

        if let Some(address) = self.addresses.plain_http().find(|address| is_public(address)) {
            found.push(format!(
                "the HTTP API on {address} is not encrypted: others can read tokens and data. Set \
                 ports.https, and addresses.http to a loopback address or a Unix socket"
            ));
        }
        if let Some(address) = self.addresses.grpc.iter().find(|address| is_public(address)) {
            found.push(format!(
                "gRPC on {address} is not encrypted: others can read tokens and the keys of services. Use \
                 ports.grpc_tls, or set addresses.grpc to a loopback address or a Unix socket"
            ));
        }

        if self.checks.remote_scripts && self.addresses.all_http().next().is_some() {
            found.push(REMOTE_SCRIPTS.to_owned());
        }
        if self.remote_exec && !is_protected {
            found.push(REMOTE_EXEC.to_owned());
        }
        if self.tls.shared_secret.is_some() {
            found.push(SHARED_SECRET.to_owned());
        }
        found
    }
}

/// Returns whether other machines can connect to the agent.
fn is_reachable(addresses: &AgentAddresses) -> bool {
    !addresses.are_loopback_only()
        || addresses.all_http().chain(&addresses.grpc).any(is_public)
        || addresses.dns.iter().any(|address| !address.ip().is_loopback())
}

fn is_public(address: &ListenAddress) -> bool {
    address.ip().is_some_and(|ip| !ip.is_loopback())
}
