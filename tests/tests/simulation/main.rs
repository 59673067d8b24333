//! Whole pools, federations and datacenters in one process, on simulated networks and disks.
//!
//! A failing test prints the command that repeats its seed.
//! See `simulated_network`, `tests::gossip_simulation`, `tests::simulated_federation` and
//! `tests::simulated_cluster`.
#![allow(clippy::unwrap_used, reason = "tests panic on errors")]

mod clients;
mod cold_starts;
mod coordinates;
mod detection;
mod drain;
mod events;
mod failover;
mod federation;
mod forecasts;
mod gossip_keys;
mod idle_agents;
mod lan_pool;
mod lines;
mod locks;
mod mesh_rules;
mod mirrors;
mod operators;
mod primary;
mod random_faults;
mod random_lines;
mod rebuilds;
mod remote_locks;
mod rolling_restarts;
mod second_clusters;
mod shares;
mod signals;
mod silent_server;
mod sites;
mod snapshots;
mod tombstones;
mod traffic;

use tests::credentials::credentials;
