//! Tests with real processes: failures, partitions, damaged disks, invalid certificates and
//! packets.
//!
//! Each test has its own loopback addresses, directories and certificates, and removes them; see
//! `tests::harness`. The tests need `target/PROFILE/causeway`, which `make build` creates.
#![allow(clippy::unwrap_used, clippy::expect_used, reason = "tests panic on errors")]

mod acl;
mod acl_federation;
mod acl_lifecycle;
mod acl_permissions;
mod application_drills;
mod auto_join;
mod backups;
mod blocking_queries;
mod browser;
mod catalog;
mod checks;
mod command_line;
mod config_entries;
mod consul_clients;
mod consul_snapshots;
mod coordinates;
mod degraded_datacenter;
mod detour;
mod diagnose;
mod diagnostics;
mod disconnected_agent;
mod disks;
mod dns;
mod dns_clients;
mod drills;
mod enrolment;
mod envoy;
mod escaping;
mod events;
mod failover;
mod federation;
mod flapping;
mod forwarded_answers;
mod gateways;
mod gossip_keys;
mod import;
mod leaders;
mod listeners;
mod lock_command;
mod locks;
mod membership;
mod mesh;
mod mesh_commands;
mod mesh_drills;
mod mesh_gateways;
mod mesh_guards;
mod mesh_pairs;
mod mesh_proxies;
mod mesh_routes;
mod mesh_settings;
mod migrated_commands;
mod minority_partition;
mod mirrors;
mod monitor;
mod multi_datacenter_lookups;
mod name_conflicts;
mod partial_failover;
mod partitions;
mod path_checks;
mod planned_failover;
mod prepared_queries;
mod primary_features;
mod promotion;
mod proxies;
mod public_interface;
mod raft_operations;
mod random_faults;
mod reload;
mod relocation;
mod remote_exec;
mod remote_requests;
mod removal;
mod repeated_reads;
mod replacement;
mod request_limits;
mod second_clusters;
mod services;
mod sessions;
mod shared_secret;
mod sites;
mod snapshots;
mod startup;
mod stored_data;
mod topology_runs;
mod traces;
mod untrusted_peers;
mod wan_addresses;
mod watch_handlers;

use tests::harness::cluster::DatacenterSpec;

fn dc1(servers: u8, clients: u8) -> [DatacenterSpec; 1] {
    [DatacenterSpec { dc: "dc1", servers, clients }]
}
