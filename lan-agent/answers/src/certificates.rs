//! `/v1/connect/ca/roots` and `/v1/agent/connect/ca/leaf`: the certificates of the service mesh. All are in PEM form.

use api::{acl_record::Timestamp, catalog::Text};
use serde::{Deserialize, Serialize};

#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct RootList {
    #[serde(rename = "ActiveRootID")]
    pub active_root_id: Text,
    pub trust_domain: Text,
    pub roots: Vec<RootCertificate>,
}

#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct RootCertificate {
    #[serde(rename = "ID")]
    pub id: Text,
    pub name: String,
    /// The last 32 bits of the serial number, because clients read a number.
    pub serial_number: u64,
    #[serde(rename = "SigningKeyID")]
    pub signing_key_id: String,
    pub external_trust_domain: String,
    pub not_before: Timestamp,
    pub not_after: Timestamp,
    pub root_cert: String,
    /// `None` unless the root is active.
    pub intermediate_certs: Option<Vec<String>>,
    pub active: bool,
    pub private_key_type: String,
    pub private_key_bits: usize,
    pub create_index: u64,
    pub modify_index: u64,
}

/// The certificate of a service.
#[derive(derive_more::Debug, Default, Serialize, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct LeafCertificate {
    pub serial_number: String,
    /// The certificate, followed by its intermediates.
    #[serde(rename = "CertPEM")]
    pub chain: String,
    #[debug(skip)]
    #[serde(rename = "PrivateKeyPEM")]
    pub key: String,
    pub service: String,
    #[serde(rename = "ServiceURI")]
    pub service_uri: String,
    pub valid_after: Timestamp,
    pub valid_before: Timestamp,
    pub create_index: u64,
    pub modify_index: u64,
}
