//! The answers of the HTTP API below `/v1/federation` and `/v1/operator`. Servers write these types; the commands,
//! the web UI and the drills read them.
//!
//! ```text
//! status  timeline  diagnosis  promotion     the datacenters, and the paths between them
//! forecast  error_rates  readiness  drain    where lookups go, and whether a datacenter can be lost
//! mesh                                       the certificate authority, and the traffic of proxies
//! operator                                   Raft, autopilot and usage, in Consul's format
//! ```
//!
//! A reader may have another version than the server. So unknown fields are ignored, missing fields get their
//! defaults, and no enum rejects an unknown value. The exception is a [`topology::Datacenter`], which has no default:
//! every version sends these fields.
//!
//! The comments on the types are the descriptions in docs/reference/openapi.json, so they speak of JSON ("absent",
//! "null"). `make reference` generates that file.

pub mod diagnosis;
pub mod drain;
pub mod error_rates;
pub mod forecast;
pub mod mesh;
mod open_enum;
#[cfg(test)]
mod openapi;
pub mod operator;
pub mod promotion;
pub mod readiness;
pub mod status;
pub mod timeline;

pub use self::open_enum::OpenEnum;
