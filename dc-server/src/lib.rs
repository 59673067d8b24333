//! The `causeway` program: it reads the configuration, and runs a server or a client agent with it.
//!
//! No folder uses one further up. What a running server does is in the crate `server`.
//!
//! ```text
//! entrypoint    in the container image, runs commands of other programs
//! commands/     commands that run something themselves: agent, gateway, drill, proxies
//! node/         builds and runs a node; certificates of client agents; export of telemetry
//! config/       settings from files and flags
//! auto_join/    addresses to join from AWS or from a program
//! data_dir/     what survives a restart
//! ```

pub mod auto_join;
pub mod commands;
pub mod config;
pub mod data_dir;
pub mod entrypoint;
pub mod node;
