//! The DNS interface. Its names are compatible with Consul's.
//!
//! ```text
//! serve (UDP, TCP; limits) ──▶ request (parse a question)
//!   `-> resolve ──▶ name (parse the name) ──▶ source (query the catalog) ──▶ decode_cache, records
//!           │            `────▶ recursor (names outside the zone)
//!           |─────▶ answer (create the records) ──▶ aliases (resolve the names in them)
//!           `─────▶ message (encode within the size limit)
//! ```
//!
//! All decisions are functions of values: a name, records, settings and a seeded random number
//! generator. Every query is answered within 2 s: with SERVFAIL if no server responds, with
//! NXDOMAIN if the name is invalid. Messages are encoded and decoded by `hickory-proto`.

mod aliases;
mod answer;
mod datagrams;
mod decode_cache;
mod message;
mod name;
mod order;
mod records;
mod recursor;
mod request;
mod resolve;
mod serve;
mod source;

pub mod settings;

use std::{
    io,
    net::{IpAddr, SocketAddr},
    sync::Arc,
};

use self::{
    request::IncomingMessage, resolve::DnsResolver, serve::DnsSockets, settings::DnsSettings,
};
use crate::agent::Agent;

#[derive(Debug, Clone)]
pub struct Config {
    /// Addresses to listen on, over UDP and TCP.
    pub listen: Vec<SocketAddr>,
    pub settings: DnsSettings,
}

#[derive(Debug, thiserror::Error)]
#[error("DNS cannot listen on {addr}")]
pub struct DnsBindError {
    pub addr: SocketAddr,
    pub source: io::Error,
}

/// A handle to the running interface.
#[derive(Clone)]
pub struct DnsHandle {
    resolver: Arc<DnsResolver>,
    addresses: Arc<[SocketAddr]>,
}

impl DnsHandle {
    /// Returns the addresses that it listens on.
    pub fn addresses(&self) -> &[SocketAddr] {
        &self.addresses
    }

    /// Answers a message as if it had arrived over TCP; `None` if it is no question. For simulations,
    /// which have no sockets.
    pub async fn answer(&self, message: &[u8], from: IpAddr) -> Option<Vec<u8>> {
        let IncomingMessage::Question(request) = request::parse(message) else { return None };
        Some(self.resolver.clone().answer(request, message::Transport::Tcp, from).await.1)
    }

    /// Replaces the settings.
    pub fn update_settings(&self, mut settings: DnsSettings) {
        settings.recursors.exclude(&self.addresses);
        self.resolver.update_settings(settings);
    }
}

/// Returns whether a datagram is a question about a name in the zone or a reverse lookup. For fuzz
/// tests of the parsers.
pub fn can_parse(bytes: &[u8]) -> bool {
    let settings = DnsSettings::default();
    let IncomingMessage::Question(request) = request::parse(bytes) else { return false };
    let parsed = name::parse(&request.query.name, request.query.query_type, &settings);
    parsed != name::ParsedName::External
}

/// Listens on the configured addresses. Returns a handle, and a future that serves until the agent
/// stops.
///
/// Must be called within a tokio runtime.
pub fn bind(
    config: Config,
    agent: Arc<Agent>,
) -> Result<(DnsHandle, impl Future<Output = ()> + Send + use<>), DnsBindError> {
    let mut sockets = Vec::new();
    let mut addresses = Vec::new();
    for addr in config.listen {
        let (bound, addr) = DnsSockets::bind(addr)?;
        sockets.push(bound);
        addresses.push(addr);
    }
    let mut settings = config.settings;
    settings.recursors.exclude(&addresses);
    let resolver = Arc::new(DnsResolver::new(agent, settings));
    let dns = DnsHandle { resolver: resolver.clone(), addresses: addresses.into() };
    Ok((dns, serve::run(resolver, sockets)))
}
