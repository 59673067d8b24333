//! What users of Consul and of earlier releases rely on: interfaces, stored data and migration.

mod consul_clients;
mod consul_snapshots;
mod import;
mod migrated_commands;
pub(crate) mod public_interface;
mod stored_data;
