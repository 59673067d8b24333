//! The server of a datacenter (an agent with Raft and WAN federation), and the `causeway` program.
//!
//! No folder uses one further up. Each feature has its decisions, and its `requests` and `task` where it needs them.
//!
//! ```text
//! commands/     commands that run something themselves: agent, gateway, drill, proxies
//! node/         builds and runs a node; certificates of client agents; export of telemetry
//! dispatch/     where a request is answered, its rate, and which feature handles it
//! config/       settings from files and flags
//! auto_join/    addresses to join from AWS or from a program
//! data_dir/     what survives a restart
//!
//! failover/     which datacenters answer a lookup; explain, drain/, readiness/, usage/
//! federation/   status, timeline, removal, mirror/, primary/
//! mesh/         the CA of the service mesh, intentions, reports of proxies
//! cluster/      duties of the leader, bootstrap/, autopilot/, keyring/, sessions/, snapshots/
//! acl/          tokens, policies, roles, login/
//!
//! context/      what all features need: datacenter, time, Raft, access, forwarding
//! query/        reads of the state, in Consul's format; blocking queries
//! metrics       the metrics of a server
//! ```

pub mod acl;
pub mod auto_join;
pub mod cluster;
pub mod commands;
pub mod config;
pub mod context;
pub mod data_dir;
pub mod dispatch;
pub mod failover;
pub mod federation;
pub mod mesh;
pub mod metrics;
pub mod node;
pub mod query;
