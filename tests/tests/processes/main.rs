//! Tests with real processes: failures, partitions, damaged disks, invalid certificates and
//! packets.
//!
//! Each test has its own loopback addresses, directories and certificates, and removes them; see
//! `tests::harness`. `make test-all` runs them with nextest, which runs the heavy ones alone.
#![allow(clippy::unwrap_used, reason = "tests panic on errors")]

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

use tests::harness::cluster::dc1;
