//! Tests with real processes: failures, partitions, damaged disks, invalid certificates and
//! packets.
//!
//! Each test has its own loopback addresses, directories and certificates, and removes them; see
//! `tests::harness`. The tests need `target/PROFILE/causeway`, which `make build` creates.
#![allow(clippy::unwrap_used, clippy::expect_used, reason = "tests panic on errors")]

mod acl;
mod agent;
mod catalog;
mod cli;
mod cluster;
mod compatibility;
mod dns;
mod drills;
mod failover;
mod federation;
mod mesh;
mod security;
mod ui;

use tests::harness::cluster::DatacenterSpec;

fn dc1(servers: u8, clients: u8) -> [DatacenterSpec; 1] {
    [DatacenterSpec { dc: "dc1", servers, clients }]
}
