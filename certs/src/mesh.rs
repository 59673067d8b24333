//! Certificates of the service mesh. They are independent of those between agents.
//!
//! ```text
//! root ──▶ intermediate of a datacenter ──▶ leaf of a service
//!  ▲
//!  └── cross-signed by the previous root, for peers that do not know it yet
//! ```
//!
//! [`identity`] is what a leaf certificate proves; [`authority`] issues all of them. [`tls`] uses them.

pub mod authority;
pub mod identity;
pub mod tls;
