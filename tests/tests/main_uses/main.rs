//! The main uses of Causeway with real processes, which `make test` runs: services and their names, requests to
//! other datacenters, the files for Docker Compose, and a drill that loses a datacenter.
//!
//! These tests need no root, no network and no other program. The rest of the tests with processes are in `processes`.
#![allow(clippy::unwrap_used, reason = "tests panic on errors")]

mod commands;
mod compose;
mod dns_names;
mod drill;
mod remote_requests;
mod services;

use tests::harness::cluster::dc1;
