//! The agent of a node: LAN pool membership, requests to the servers, and the HTTP and DNS
//! interfaces for local applications.
//!
//! From the top to the bottom; no module uses one further up:
//!
//! - [`http`] and [`dns`] are the interfaces. [`watches`] run handlers when something changes, and
//!   [`remote_exec`] runs commands for `causeway exec`.
//! - [`lookup`] answers catalog lookups from the servers or the cache. [`anti_entropy`] syncs the
//!   services and checks of the node to the catalog, [`coordinates`] sends its network coordinate.
//!   [`events`] has the user events that concern the node.
//! - [`agent`] combines all parts below.
//! - [`process`] has functions of the process: reload, metrics ([`telemetry`]) and [`log`].
//! - [`checks`] runs the checks. [`cache`] has answers of the servers.
//! - [`local`] has the services of the node, its checks and their results. [`link_client`] sends the
//!   requests of client agents to the servers: [`servers`] selects one, and [`fallback`] uses other
//!   datacenters if none is reachable. [`gossip_keys`] keeps the keys of the pool up to date.
//! - [`pool`] is the LAN gossip pool, [`tokens`] are those that the agent itself uses, and
//!   [`rpc_client`] is the interface for requests, which servers implement themselves.
//! - [`long_work`] runs what would delay other requests. [`envoy_support`] has the versions of Envoy.

pub mod address;
pub mod agent;
pub mod anti_entropy;
pub mod cache;
pub mod checks;
mod coalescer;
mod connections;
pub mod coordinates;
pub mod dns;
pub mod envoy_support;
pub mod event_log;
pub mod events;
pub mod fallback;
pub mod files;
pub mod gossip_keys;
pub mod http;
pub mod http_client;
pub mod large_bodies;
pub mod leaf_table;
pub mod limits;
pub mod link_client;
pub mod local;
pub mod log;
pub mod long_work;
pub mod lookup;
mod mesh;
pub mod metrics;
pub mod new_file;
pub mod ordered_watch;
pub mod pool;
pub mod process;
pub mod remote_exec;
pub mod rpc_client;
pub mod server_status;
pub mod servers;
pub mod telemetry;
pub mod token_cache;
mod token_recency;
pub mod tokens;
pub mod watches;
pub mod wrapped_base64;

pub use agent::Agent;
