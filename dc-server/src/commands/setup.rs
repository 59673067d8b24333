//! `setup`: creates and maintains a secured federation from one file.
//!
//! ```text
//! federation.toml, the user's files --+--> render --> bundles/ --> install, on each machine
//!       secrets/, federation.lock <-->+
//!                                     +--> tokens --> ACL records, gossip keys, the catalog
//! ```
//!
//! `render` is offline. It stores everything random in the secrets and the lock file first, and all its
//! other files follow from these and the user's files. So a repeated run changes nothing, and completes
//! an interrupted one. Agents know nothing of this tool: a bundle only has ordinary configuration files.
//!
//! Each change is a [`revision`]. The machines and the federation remember theirs, and refuse a
//! copy of the directory that does not build on it.

pub(super) mod install;
pub(super) mod render;
pub(super) mod tokens;

mod acl_records;
mod acl_sync;
mod application;
mod authorities;
mod bundle;
mod connection;
mod directory;
mod eviction;
mod expiry;
mod inventory;
mod operator_files;
mod rendered_files;
mod revision;
mod secrets;
mod servers;
mod verification;

#[cfg(test)]
mod tests;
