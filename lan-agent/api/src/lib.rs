//! What agents and servers say to each other: records, operations, permissions and filters, in
//! Consul's JSON and in the encoding between nodes.
//!
//! - [`rpc`] defines the operations that servers perform, their permissions and their answers.
//! - [`catalog`] has nodes, services and checks; [`definition`] reads them from requests and
//!   configuration files. [`config_entry`], [`prepared_query`] and [`acl_record`] are the other
//!   records that operators write. [`json_record`] reads records from Consul's JSON.
//! - [`acl`] evaluates what a token permits, [`filter`] evaluates filter expressions.
//! - [`intention`] tells which services may connect, [`mesh_ca`] is the authority that identifies them.
//!   [`discovery_chain`] tells where their traffic goes, with the rules of [`http_route`].
//! - [`failover_policy`] tells which datacenters may stand in for a service. [`hcl`] reads the
//!   language of rules and configuration files.
//!
//! Nothing here uses a socket or the disk.

pub mod acl;
pub mod acl_record;
pub mod catalog;
mod confidential;
pub mod config_entry;
pub mod definition;
pub mod discovery_chain;
pub mod drill;
mod error;
pub mod error_text;
pub mod failover_policy;
pub mod filter;
pub mod gateway_mode;
pub mod go_json;
pub mod hcl;
pub mod http_route;
pub mod intention;
pub mod intention_change;
pub mod json_record;
pub mod limits;
pub mod mesh_ca;
pub mod ordered_watch;
pub mod poll;
pub mod prepared_query;
pub mod protocol;
pub mod re2;
pub mod remote_exec;
pub mod rpc;
mod timestamp;
pub mod token_name;
pub mod versions;
pub mod watch;
pub mod wrapped_base64;
