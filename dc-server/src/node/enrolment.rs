//! Automatic certificates of client agents: `auto_encrypt` and `auto_config`.
//!
//! ```text
//! credentials              accepted if                                          returned
//! token of the agent       it permits node:write for the name                   certificate
//! none, ACLs are disabled  the agent knows the gossip key, or has a certificate certificate
//! JWT (`auto_config`)      its claims match the assertions                      certificate, settings
//! ```
//!
//! With `auto_encrypt.allow_tls`, but without ACLs and a gossip key, every agent gets a certificate, as in
//! Consul. The settings are a
//! configuration with Consul's keys, which the agent loads before its own. [`transport::enroll`] transmits
//! credentials and settings, and issues the certificates.

mod agent;
mod policy;
mod rebuilt_servers;

#[cfg(test)]
mod tests;

use api::{acl::Secret, rpc::rebuild::ClusterFingerprint};
use bytes::Bytes;
use serde::{Deserialize, Serialize};

pub use self::{
    agent::{CertificateRenewal, keys, settings},
    policy::{EnrolmentBackend, server},
};

/// What an agent sends to prove that it may have a certificate.
#[derive(Default, Serialize, Deserialize)]
#[serde(default)]
struct Credentials {
    token: Secret,
    jwt: Secret,
    /// Proves that the agent knows the gossip key; empty if it has none.
    gossip_key_proof: Bytes,
    /// With a JWT: the cluster that has enrolled the agent before, if the agent only asks in case it was replaced.
    issuer: Option<ClusterFingerprint>,
}
