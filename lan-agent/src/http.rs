//! The HTTP interface, compatible with Consul: paths, parameters, JSON, headers, plain-text errors.
//!
//! ```text
//! listen (TCP, TLS, socket files)
//!   `-> serve (limits, timeouts) -> routes (path, method)
//!         -> endpoint (rules, access) -> handler -> reply (headers, gzip)
//! ```
//!
//! A handler receives a [`context::RequestContext`], sends requests through the
//! [`crate::agent::Agent`], and returns a [`reply::ApiReply`] or an [`error::RequestError`]. Only
//! these types determine status codes. If a client disconnects, its handler and the pending request
//! are dropped.

pub mod in_process;
pub mod listen;
pub mod network;
mod pages;
pub mod rules;

mod access;
mod acl;
mod catalog;
mod checks;
mod config;
mod context;
mod coordinate;
mod debug_config;
mod discovery_chain;
mod encoding;
mod endpoint;
mod error;
mod event;
mod federation;
mod go_json;
mod host_info;
mod intentions;
mod internal_ui;
mod json;
mod json_filter;
mod keyring;
mod kv;
mod local;
mod lookup;
mod mesh;
mod monitor;
mod operator;
mod origin;
mod profile;
mod query;
mod query_params;
mod reply;
mod request_body;
mod routes;
mod serve;
mod serves;
mod services;
mod session;
mod sign_in_limit;
mod snapshot;
mod stall;
mod stats;
mod tree_reads;
mod txn;
mod union;
mod unsupported;
mod warnings;
mod write_params;

use std::{
    net::SocketAddr,
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering},
    },
    time::Duration,
};

use axum::http::{HeaderName, HeaderValue};
use host::web_pages::WebPages;
use topology::Datacenter;

use self::{
    listen::ListenConfig,
    rules::{AccessRules, HttpLimits},
};

pub use self::{context::parses_request, serve::bind};

pub const CONNECTIONS_PER_CLIENT_MAX: usize = 200;

/// How long requests may continue after the agent was told to stop.
pub const SHUTDOWN_GRACE: Duration = Duration::from_secs(5);

/// A limit that can change at run time. Clones share the value.
#[derive(Debug, Clone)]
pub struct AdjustableLimit(Arc<AtomicUsize>);

impl AdjustableLimit {
    pub fn new(limit: usize) -> Self {
        Self(Arc::new(AtomicUsize::new(limit)))
    }

    /// Changes the limit. Does not affect what already exceeds it.
    pub fn set(&self, limit: usize) {
        self.0.store(limit, Ordering::Relaxed);
    }

    pub fn get(&self) -> usize {
        self.0.load(Ordering::Relaxed)
    }
}

/// What listeners answer.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Endpoints {
    All,
    /// Only `/v1/federation/serves/:service`.
    HealthUrl,
}

#[derive(Clone)]
pub struct Config {
    pub listen: Vec<ListenConfig>,
    pub endpoints: Endpoints,
    /// Further listeners for clients that cannot name a datacenter: keys, transactions and sessions belong
    /// to this one.
    pub remote: Option<(Datacenter, Vec<ListenConfig>)>,
    /// Limit for each client address and each socket file.
    pub connections_per_client_max: AdjustableLimit,
    /// Limit for all connections; `None` derives it from the open files limit.
    pub connections_max: Option<usize>,
    pub rules: AccessRules,
    pub bounds: HttpLimits,
    /// Added to every response (`http_config.response_headers`).
    pub headers: Vec<(HeaderName, HeaderValue)>,
    /// The DNS domains that belong to the agent (`domain`, `alt_domain`), without trailing dot.
    pub domains: Vec<String>,
    /// How long requests may continue after the agent was told to stop.
    pub shutdown_grace: Duration,
    /// Pages next to the API; `None` if they are disabled.
    pub pages: Option<Arc<dyn WebPages>>,
}

impl Config {
    /// Listens at these addresses with Consul's default limits.
    pub fn new(addrs: Vec<SocketAddr>) -> Self {
        Self {
            listen: addrs.into_iter().map(ListenConfig::Http).collect(),
            connections_per_client_max: AdjustableLimit::new(CONNECTIONS_PER_CLIENT_MAX),
            endpoints: Endpoints::All,
            remote: None,
            connections_max: None,
            rules: AccessRules::default(),
            bounds: HttpLimits::default(),
            headers: Vec::new(),
            domains: Vec::new(),
            shutdown_grace: SHUTDOWN_GRACE,
            pages: None,
        }
    }
}

#[cfg(test)]
mod tests;
