//! How agents trust each other: certificates, the shared secret and gossip keys.

mod enrolment;
mod gossip_keys;
mod revocation;
mod shared_secret;
mod untrusted_peers;
