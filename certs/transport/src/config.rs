//! The configuration of an endpoint, and the address and identity by which it calls a peer.

use std::net::SocketAddr;

use certs::{
    identity::Identity,
    store::KeyStore,
    verify::{AcceptPolicy, ExpectedPeer},
};
use topology::{Datacenter, NodeName};

/// Configuration of an endpoint.
#[derive(Debug, Clone)]
pub struct LinkConfig {
    /// Listen address; port 0 selects a free port.
    pub addr: SocketAddr,
    /// Identity of this node, which must match its certificate.
    pub me: Identity,
    pub keys: KeyStore,
    /// Which peers may connect to this endpoint.
    pub accept: AcceptPolicy,
    pub profile: NetworkProfile,
    /// Seed for IDs and jitter; `None` uses the operating system's random numbers.
    pub seed: Option<u64>,
    pub limits: LinkLimits,
}

/// Kind of network between the peers.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum NetworkProfile {
    /// Within a datacenter: short round-trip times, hardly any packet loss.
    Lan,
    /// Between datacenters: long round-trip times and packet loss.
    Wan,
}

/// Resource limits for the peers of an endpoint.
#[derive(Debug, Clone, Copy)]
pub struct LinkLimits {
    /// Incoming connections are refused while this many are open or in their handshake. The default
    /// allows for 10,000 agents that reconnect before their old connections have timed out.
    pub connections: usize,
    /// Maximum number of incoming handshakes that run or wait for their turn; one IP address may use
    /// half of them. Each takes about 1 ms of CPU time. From an eighth of this number (32 of 256), a
    /// new peer must first prove that its address is not forged.
    pub handshakes: usize,
    /// Maximum number of streams that a peer may have open on a connection; 128 are always allowed. It
    /// also limits the running requests on each channel, including blocking queries: one more ends the
    /// channel and all its calls.
    pub streams: u32,
    /// Maximum number of requests with a body above 64 KiB that are read or handled at a time on a
    /// connection. Further ones wait.
    pub large_bodies: usize,
}

impl Default for LinkLimits {
    fn default() -> Self {
        Self { connections: 32_768, handshakes: 256, streams: 16_384, large_bodies: 4 }
    }
}

/// Address and expected identity of a peer.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LinkTarget {
    pub addr: SocketAddr,
    pub expect: ExpectedPeer,
}

impl LinkTarget {
    /// Returns the target for a server of a datacenter.
    pub fn server(dc: &Datacenter, name: &NodeName, addr: SocketAddr) -> Self {
        Self { addr, expect: ExpectedPeer::server_of(dc.clone()).named(name.clone()) }
    }
}
