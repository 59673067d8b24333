//! Fault injection: federations of real agents, drills that inject faults into them, and reports.
//!
//! ```text
//!   federation_drill   application   external     whose requests judge a drill: built-in clients, or the user's probes
//!   runner                                        executes the steps of a drill file
//!   target                                        injects faults: into a test federation, with Docker, or with the user's programs
//!   drill                                         drill files, the built-in clients, the history and its limits
//!   processes, compose                            run the datacenters of a plan
//!   report                                        text, HTML, JSON and JUnit
//! ```
//!
//! [`load_monitor`] notices other work on the machine, and [`map`] draws a plan.

pub mod application;
pub mod compose;
pub mod demo_service;
pub mod drill;
pub mod external;
pub mod federation_drill;
pub mod http_client;
pub mod load_monitor;
pub mod map;
mod poll;
pub mod processes;
pub mod report;
pub mod runner;
pub mod target;
pub mod wording;

/// The version of the program, which all crates share.
const VERSION: &str = env!("CARGO_PKG_VERSION");

/// What the parsers of /proc need. Linux reports processor times in hundredths of a second, on all supported architectures.
const SYSTEM: procfs_core::ExplicitSystemInfo = procfs_core::ExplicitSystemInfo {
    boot_time_secs: 0,
    ticks_per_second: 100,
    page_size: 4096,
    is_little_endian: true,
};
