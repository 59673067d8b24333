//! The field `LoadBalancer` of a resolver: how Envoy selects an instance. Servers store it unchecked.
//!
//! Texts that are missing are empty, and numbers 0 ([`crate::tolerant`]).

use api::discovery_chain::Split;
use serde::Deserialize;

use crate::tolerant::decode;

#[derive(Debug, Clone, Default, PartialEq, Deserialize)]
pub struct LoadBalancer {
    pub policy: String,
    pub least_request_config: LeastRequestConfig,
    pub ring_hash_config: RingHashConfig,
    pub hash_policies: Vec<HashInput>,
}

#[derive(Debug, Clone, Default, PartialEq, Deserialize)]
pub struct LeastRequestConfig {
    pub choice_count: u64,
}

#[derive(Debug, Clone, Default, PartialEq, Deserialize)]
pub struct RingHashConfig {
    pub minimum_ring_size: u64,
    pub maximum_ring_size: u64,
}

/// A part of a request that goes into its hash.
#[derive(Debug, Clone, PartialEq, Deserialize)]
pub struct HashInput {
    /// `header`, `query_parameter` or `cookie`.
    pub field: String,
    /// The name of that header, parameter or cookie.
    pub field_value: String,
    pub cookie_config: CookieConfig,
    pub source_ip: bool,
    /// Whether later inputs are skipped if the request has this one.
    pub terminal: bool,
}

#[derive(Debug, Clone, PartialEq, Deserialize)]
pub struct CookieConfig {
    pub session: bool,
    pub ttl: String,
    pub path: String,
}

impl LoadBalancer {
    pub fn of(split: &Split) -> Self {
        decode(&split.load_balancer)
    }
}
