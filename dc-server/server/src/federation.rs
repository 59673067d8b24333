//! This datacenter among the others.
//!
//! ```text
//! requests      `/v1/federation`: collects status and timeline from other servers, removes datacenters
//! status        the format of the status; timeline: that of the events. Pure functions
//! warnings      what only this server knows to be wrong, for `causeway status`
//! diagnosis     tests the paths to the other servers, and says what to do
//! mirror/       local copies of the catalogs of other datacenters
//! primary/      promotion of the primary datacenter
//! removal       removed datacenters, on disk; roster: the addresses of remote servers, on disk
//! lost_members  the members of lost datacenters, on disk; known_clusters: the first cluster of each datacenter, on disk
//! coordinates   distances between the datacenters
//! ```

pub(crate) mod coordinates;
mod diagnosis;
pub mod known_clusters;
pub mod lost_members;
pub mod mirror;
pub mod primary;
pub mod removal;
pub mod requests;
pub mod roster;
pub mod status;
pub mod timeline;
pub(crate) mod warnings;

use std::time::Duration;

/// Converts to milliseconds with three decimals.
fn millis(time: Duration) -> f64 {
    (time.as_secs_f64() * 1e6).round() / 1e3
}

/// Converts to seconds with three decimals.
fn seconds(time: Duration) -> f64 {
    (time.as_secs_f64() * 1e3).round() / 1e3
}
