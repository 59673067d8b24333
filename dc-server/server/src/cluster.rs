//! The servers of this datacenter as a Raft cluster, and the duties of its leader.
//!
//! ```text
//! task            the leader checks the LAN pool and Raft, and carries out these decisions:
//!   bootstrap/      the first voters
//!   autopilot/      who votes; the health of the servers
//!   reconcile       nodes of the LAN pool in the catalog
//!   wan_pool        former servers in the WAN pool
//! requests        changes by operators, events; status and usage: what they read
//! sessions/       sessions, their TTL, the order of attempts to lock
//! keyring/        gossip keys
//! snapshots/      save and restore
//! rebuild         requests about a cluster that replaces a lost one
//! raft_transport  Raft messages over the link
//! id              the ID of the cluster
//! leader_loss     logs why there is no leader
//! ```

pub mod autopilot;
pub mod bootstrap;
pub mod confirmation;
pub mod id;
pub mod keyring;
pub mod leader_loss;
pub mod raft_transport;
mod rebuild;
pub mod reconcile;
pub mod requests;
pub mod sessions;
pub mod snapshots;
pub mod status;
pub mod task;
pub(crate) mod usage;
pub mod wan_pool;
