//! The answers of the HTTP API. Agents and servers write these types; the commands, the web UI, the drills and the proxies
//! read them.
//!
//! ```text
//! status  timeline  diagnosis  promotion     the datacenters, and the paths between them
//! forecast  error_rates  readiness  drain    where lookups go, and whether a datacenter can be lost
//! report                                     the facts for `causeway status`
//! callers                                    who still connects to a drained datacenter
//! mesh                                       the certificate authority, and the traffic of proxies
//! operator                                   Raft, autopilot and usage, in Consul's format
//! catalog  kv  agent                         nodes, instances, keys, sessions and members, in Consul's format
//! coordinates  certificates                  network coordinates and certificates of the mesh, in Consul's format
//! access                                     what a token or a service may do, in Consul's format
//! failure                                    the kinds of errors
//! ```
//!
//! A reader may have another version than the server. So unknown fields are ignored, missing fields get their
//! defaults, and no enum rejects an unknown value. The exception is a [`topology::Datacenter`], which has no default:
//! every version sends these fields.
//!
//! The comments on the types of `/v1/federation` are the descriptions in docs/reference/openapi.json, so they speak of
//! JSON ("absent", "null"). `make reference` generates that file.

pub mod access;
pub mod agent;
pub mod callers;
pub mod catalog;
pub mod certificates;
pub mod coordinates;
pub mod diagnosis;
pub mod drain;
pub mod error_rates;
pub mod failure;
pub mod forecast;
pub mod kv;
pub mod mesh;
mod open_enum;
#[cfg(test)]
mod openapi;
pub mod operator;
pub mod promotion;
pub mod readiness;
pub mod report;
pub mod status;
pub mod timeline;

use serde::{Deserialize, Deserializer, Serialize};

pub use self::open_enum::OpenEnum;

/// The answer to a request that creates a record, such as a session.
#[derive(Debug, Serialize, Deserialize)]
pub struct CreatedRecord {
    #[serde(rename = "ID")]
    pub id: String,
}

/// For lists and maps in Consul's format, which are `null` if they are empty.
fn null_as_default<'de, D: Deserializer<'de>, T: Deserialize<'de> + Default>(
    from: D,
) -> Result<T, D::Error> {
    Option::deserialize(from).map(Option::unwrap_or_default)
}
