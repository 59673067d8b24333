//! Connects the servers of all datacenters.
//!
//! The servers form the WAN pool, keep connections to each other, and derive from these which
//! datacenters are reachable. A request to another datacenter is sent in an [`Envelope`] to one of
//! its servers. The content of an envelope is opaque to this crate, so that datacenters with
//! different versions can work together.
//!
//! Each folder only uses the folders listed below it.
//!
//! ```text
//! federation/   the handle, the task that owns everything below, and requests from other datacenters
//! metrics
//! gateway/      one UDP port through which all servers of a datacenter are reached
//! pool/         the WAN gossip pool: joining, servers behind gateways, removed datacenters
//! monitor/      which servers to observe, and what the observations mean
//! forward/      sends a request to another datacenter, directly or through a relay
//! routing/      which servers to try: ranking, detours, circuit breakers, limits, hedged reads
//! health/       the health of datacenters, the reachability matrix, the timeline
//! error
//! protocol/     what servers of different datacenters send to each other
//! ```

pub mod error;
pub mod federation;
pub mod forward;
pub mod gateway;
pub mod health;
pub mod metrics;
pub mod monitor;
pub mod pool;
pub mod protocol;
pub mod routing;

use std::pin::Pin;

pub use crate::federation::inbound::FederationHandler;
pub use crate::health::matrix::Matrix;
pub use crate::health::report::FederationReport;
pub use crate::protocol::envelope::{Envelope, EnvelopeConsistency};
pub use crate::protocol::heartbeat::Heartbeat;
pub use crate::routing::detour::Detours;
pub use error::{ForwardError, WanPoolError};
pub use federation::{Federation, FederationConfig, Randomness, Runner};
pub use forward::Forwarded;
pub use health::{DatacenterHealth, Degradation, HealthVerdict};

/// A future for traits that are used as trait objects.
pub type BoxedFuture<T> = Pin<Box<dyn Future<Output = T> + Send + 'static>>;
