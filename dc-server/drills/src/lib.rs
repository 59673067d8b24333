//! Fault injection: federations of real agents, drills that inject faults into them, and reports.
//!
//! [`processes`] runs the datacenters of a plan as local processes, [`compose`] as containers.
//! [`drill`] injects the faults of a drill definition while clients read and write, and checks
//! limits on the recovery. [`application`] does that to an application of the user, and judges by the
//! user's probes. [`report`] writes the results as text, HTML, JSON and JUnit. [`map`] draws a plan.

pub mod application;
pub mod compose;
pub mod demo_service;
pub mod drill;
pub mod http_client;
pub mod map;
pub mod processes;
pub mod report;

/// The version of the program, which all crates share.
const VERSION: &str = env!("CARGO_PKG_VERSION");
