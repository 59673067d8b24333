//! The server of a datacenter (an agent with Raft and WAN federation), and the `causeway` command
//! line.

pub mod acl;
pub mod blocking;
mod ca_renewal;
pub mod catalog_replication;
pub mod cluster_id;
pub mod commands;
pub mod config;
pub mod config_replication;
pub mod data_dir;
pub mod dispatch;
pub mod enrolment;
pub mod failover;
pub mod federation;
pub mod gossip_keys;
pub mod lan_segment;
pub mod leader;
mod leader_loss;
pub mod link_service;
pub mod mesh;
pub mod metrics;
pub mod mirror;
pub mod node;
pub mod primary;
pub mod promotion;
pub mod query;
pub mod removals;
pub mod server;
pub mod status;
pub mod telemetry;
pub mod union;
mod wan_coordinates;
pub mod wan_roster;
