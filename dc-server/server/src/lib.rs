//! What the servers of a datacenter do: they answer requests, fail over lookups and mirror other datacenters.
//!
//! No folder uses one further up. Each feature has its decisions, and its `requests` and `task` where it needs them.
//! The crate `dc-server` configures these parts and assembles them into a node.
//!
//! ```text
//! dispatch/     where a request is answered, its rate, and which feature handles it
//! rebuild       gets the global records and the failovers of a cluster that replaces a lost one
//!
//! failover/     which datacenters answer a lookup: facts/, decision/, answers/, reports/; returns/, drain/, signals/, usage/
//! federation/   status, timeline, removal, mirror/, primary/
//! mesh/         the CA of the service mesh, intentions, reports of proxies
//! cluster/      duties of the leader, bootstrap/, autopilot/, keyring/, sessions/, snapshots/
//! acl/          tokens, policies, roles, login/
//! replication/  keeps configuration entries and global ACLs identical in all datacenters
//!
//! context/      what all features need: datacenter, time, Raft, access, forwarding
//! query/        reads of the state, in Consul's format; blocking queries
//! metrics       the metrics of a server
//! swept_map     a cache whose entries end with their subject
//! ```

pub mod acl;
pub mod cluster;
pub mod context;
pub mod dispatch;
pub mod failover;
pub mod federation;
pub mod mesh;
pub mod metrics;
pub mod query;
pub mod rebuild;
pub mod replication;

mod swept_map;
