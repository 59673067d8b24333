//! Automatic certificates: client agents obtain them from the servers of their datacenter.
//!
//! ```text
//! EnrolmentClient                                    EnrolmentServer
//!   new key ── signing request, credentials ─────────▶ EnrolmentPolicy: may this node have it?
//!   file    ◀─ certificate for 30 days, settings ───── Authority, with the key from ca_key_file
//!     │
//!     ▼
//!   KeyStore ──▶ links are renewed with the new certificate
//! ```
//!
//! The agent needs only the certificate of the authority, so that no server can be impersonated, and
//! credentials, which this module does not interpret. The private key never leaves the agent. The
//! server decides about the content of the certificate: the role client, the claimed node name, for
//! which the policy has checked the credentials, and its own datacenter.
//!
//! Key and certificate are stored in one private file, so an agent can restart while no server is
//! reachable. They are renewed after two days; the agent then also shows the old certificate. If this fails, it is
//! retried while the old certificate is used. An agent only waits for a server if it has no certificate of a trusted authority.
//!
//! Messages are MessagePack maps with named fields. Unknown fields are ignored, so that agents and
//! servers can have different versions.

mod client;
mod server;

use bytes::Bytes;
use certs::ca::SigningRequest;
use primitives::msgpack;
use serde::{Deserialize, Serialize, de::DeserializeOwned};

pub use self::{
    client::{EnrolledKeys, EnrolmentClient, EnrolmentConfig, EnrolmentSource},
    server::{EnrolmentClaim, EnrolmentDecision, EnrolmentPolicy, EnrolmentServer, IssuerConfig},
};
pub use crate::endpoint::enrolment::{ChannelBinding, EnrolmentPeer, EnrolmentService};

#[derive(Serialize, Deserialize)]
struct EnrolmentRequest {
    /// Certificate signing request (DER).
    #[serde(rename = "csr")]
    signing_request: Bytes,
    /// See [`EnrolmentSource::credentials`].
    credentials: Bytes,
}

#[derive(Serialize, Deserialize)]
struct EnrolmentReply {
    /// PEM.
    certificate: String,
    /// See [`EnrolmentPolicy::authorize`].
    #[serde(default)]
    settings: Bytes,
}

fn encode(message: &impl Serialize) -> Result<Bytes, String> {
    msgpack::encode(message).map(Bytes::from).map_err(|error| error.to_string())
}

fn decode<T: DeserializeOwned>(body: &[u8]) -> Result<T, String> {
    msgpack::decode(body).map_err(|error| format!("invalid message: {error}"))
}

/// Tells whether a request and its signing request can be parsed. For fuzz tests.
pub fn parses_request(body: &[u8]) -> bool {
    decode::<EnrolmentRequest>(body)
        .is_ok_and(|request| SigningRequest::parse(&request.signing_request).is_ok())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_message_format_is_stable() {
        let signing_request = Bytes::from_static(b"r");
        let credentials = Bytes::from_static(b"c");
        let request = encode(&EnrolmentRequest { signing_request, credentials }).unwrap();
        assert_eq!(request, b"\x82\xa3csr\xc4\x01r\xabcredentials\xc4\x01c"[..]);
        let reply = encode(&EnrolmentReply { certificate: "c".into(), settings: Bytes::new() });
        assert_eq!(reply.unwrap(), b"\x82\xabcertificate\xa1c\xa8settings\xc4\x00"[..]);
        let later = b"\x82\xabcertificate\xa1c\xa5later\x01";
        assert_eq!(decode::<EnrolmentReply>(later).unwrap().certificate, "c");
    }
}
