//! Settings for DNS answers (`dns_config`, `domain`, `alt_domain`, `recursors`).
//!
//! A reload replaces all settings at once. Every question is answered with the settings that were
//! valid when it arrived.

use std::{collections::BTreeMap, net::SocketAddr, str::FromStr, time::Duration};

use api::go_json;
use hickory_proto::rr::Name;
use primitives::duration;
use serde::{Serialize, Serializer};
use topology::letter_case::{has_prefix, is_same_name};

use crate::cache::rules::CacheControl;

/// Most answers for clients without EDNS, whatever the configuration, as in Consul.
pub const PLAIN_ANSWERS_MAX: usize = 8;

/// The settings as JSON are part of `/v1/agent/self`.
#[derive(Debug, Clone, PartialEq, Serialize)]
pub struct DnsSettings {
    /// The zone of the datacenter.
    #[serde(skip)]
    pub domain: Zone,
    /// An additional name of the zone. Answers use the name of the question.
    pub alt_domain: Option<Zone>,
    /// TTL of node records.
    #[serde(serialize_with = "go_json::duration")]
    pub node_ttl: Duration,
    /// TTL of service records by service name. A `*` at the end matches any suffix.
    #[serde(serialize_with = "durations")]
    pub service_ttl: BTreeMap<String, Duration>,
    /// Whether any server may answer, not only the leader.
    pub allow_stale: bool,
    /// Maximum time since the last contact of a server with its leader. After that, the leader is
    /// asked.
    #[serde(serialize_with = "go_json::duration")]
    pub max_stale: Duration,
    /// Whether to answer from the agent's cache, and not only if no server responds.
    pub use_cache: bool,
    /// Maximum age of cached answers; zero for no limit.
    #[serde(serialize_with = "go_json::duration")]
    pub cache_max_age: Duration,
    /// Omit instances whose checks are not all passing.
    pub only_passing: bool,
    /// Most answers for clients without EDNS; at most [`PLAIN_ANSWERS_MAX`].
    pub udp_answer_limit: usize,
    /// Most addresses in an answer; 0 for no limit.
    pub a_record_limit: usize,
    /// Set the TC bit if `udp_answer_limit` omits answers, so that clients retry over TCP. Answers
    /// that are too long always have it.
    pub enable_truncate: bool,
    /// Whether names are written without compression.
    pub disable_compression: bool,
    /// Include node metadata in the additional section.
    pub enable_additional_node_meta_txt: bool,
    pub soa: Soa,
    #[serde(flatten)]
    pub recursors: Recursors,
}

/// Recursors for names outside the zone.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct Recursors {
    /// If empty, questions about such names are refused.
    #[serde(rename = "recursors")]
    pub servers: Vec<SocketAddr>,
    /// Timeout for each recursor.
    #[serde(rename = "recursor_timeout", serialize_with = "go_json::duration")]
    pub timeout: Duration,
    /// Whether they are tried in random order, instead of the configured one.
    #[serde(rename = "recursors_at_random")]
    pub at_random: bool,
}

impl Recursors {
    /// Consul's default of `recursor_timeout`.
    pub const TIMEOUT: Duration = Duration::from_secs(2);

    /// Removes the agent's own addresses, which would cause an endless loop.
    pub(super) fn exclude(&mut self, own: &[SocketAddr]) {
        self.servers.retain(|server| {
            let is_it = |own: &SocketAddr| {
                let here = own.ip().is_unspecified() && server.ip().is_loopback();
                own.port() == server.port() && (own.ip() == server.ip() || here)
            };
            !own.iter().any(is_it)
        });
    }
}

impl Default for Recursors {
    fn default() -> Self {
        Self { servers: Vec::new(), timeout: Self::TIMEOUT, at_random: false }
    }
}

/// Values of the SOA record, in seconds.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
pub struct Soa {
    pub refresh: u32,
    pub retry: u32,
    pub expire: u32,
    /// TTL of negative answers.
    pub min_ttl: u32,
}

impl Default for DnsSettings {
    fn default() -> Self {
        Self {
            domain: Zone(Name::from_labels(["consul"]).unwrap_or_default()),
            alt_domain: None,
            node_ttl: Duration::ZERO,
            service_ttl: BTreeMap::new(),
            allow_stale: true,
            max_stale: Self::MAX_STALE,
            use_cache: false,
            cache_max_age: Duration::ZERO,
            only_passing: false,
            udp_answer_limit: 3,
            a_record_limit: 0,
            enable_truncate: false,
            disable_compression: false,
            enable_additional_node_meta_txt: true,
            soa: Soa::default(),
            recursors: Recursors::default(),
        }
    }
}

impl DnsSettings {
    /// Consul's default of `max_stale`: ten years.
    pub const MAX_STALE: Duration = Duration::from_secs(87_600 * 3600);

    /// Returns the settings for another zone.
    pub fn in_domain(&self, domain: &str) -> Self {
        let domain = domain.parse().unwrap_or_else(|_| self.domain.clone());
        Self { domain, ..self.clone() }
    }

    /// Returns how the agent's cache may be used; `None` if only when no server responds.
    pub(super) fn cache_control(&self) -> Option<CacheControl> {
        let max_age = Some(self.cache_max_age).filter(|age| !age.is_zero());
        self.use_cache.then(|| CacheControl { max_age, ..CacheControl::default() })
    }

    /// Returns the TTL in seconds of a service. Its own one has precedence over that of the longest
    /// prefix.
    pub(super) fn ttl_of_service(&self, service: &str) -> u32 {
        let applies = |(pattern, _): &(&String, &Duration)| match pattern.strip_suffix('*') {
            None => is_same_name(service, pattern),
            Some(prefix) => has_prefix(service, prefix),
        };
        let found = self.service_ttl.iter().filter(applies);
        let best = found.max_by_key(|(pattern, _)| (!pattern.ends_with('*'), pattern.len()));
        best.map_or(0, |(_, ttl)| seconds(*ttl))
    }
}

impl Default for Soa {
    fn default() -> Self {
        Self { refresh: 3600, retry: 600, expire: 86400, min_ttl: 0 }
    }
}

#[derive(Debug, Clone, PartialEq, Eq, derive_more::Display)]
#[display("{}", _0.to_ascii().trim_end_matches('.'))]
pub struct Zone(Name);

#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("invalid zone name: {0}")]
pub struct InvalidZone(String);

impl Zone {
    /// Returns the absolute name.
    pub fn name(&self) -> &Name {
        &self.0
    }
}

impl FromStr for Zone {
    type Err = InvalidZone;

    /// Parses a name with or without a trailing dot.
    fn from_str(text: &str) -> Result<Self, InvalidZone> {
        let labels = text.strip_suffix('.').unwrap_or(text).split('.').map(str::as_bytes);
        let name = Name::from_labels(labels).map_err(|error| InvalidZone(error.to_string()))?;
        Ok(Self(name.to_lowercase()))
    }
}

/// Without a trailing dot.
impl Serialize for Zone {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_str(self)
    }
}

fn durations<S: Serializer>(
    times: &BTreeMap<String, Duration>,
    serializer: S,
) -> Result<S::Ok, S::Error> {
    serializer.collect_map(times.iter().map(|(name, time)| (name, duration::format(*time))))
}

/// Converts a TTL to seconds.
pub(super) fn seconds(ttl: Duration) -> u32 {
    u32::try_from(ttl.as_secs()).unwrap_or(u32::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn exact_ttl_wins_over_longest_prefix() {
        let patterns = [("*", 1), ("Web*", 2), ("web-api*", 3), ("Web-api-1", 4)];
        let service_ttl = patterns.map(|(name, ttl)| (name.to_owned(), Duration::from_secs(ttl)));
        let settings = DnsSettings { service_ttl: service_ttl.into(), ..DnsSettings::default() };
        for (service, ttl) in [("db", 1), ("web", 2), ("web-api", 3), ("web-api-1", 4)] {
            assert_eq!(settings.ttl_of_service(service), ttl, "{service}");
        }
        assert_eq!(DnsSettings::default().ttl_of_service("web"), 0);
    }

    #[test]
    fn zone_names_are_validated() {
        assert_eq!("Consul".parse::<Zone>().unwrap().to_string(), "consul");
        assert_eq!("sd.example.com.".parse::<Zone>().unwrap().to_string(), "sd.example.com");
        let long = "a".repeat(64);
        for bad in ["", ".", "a..b", &long] {
            assert!(bad.parse::<Zone>().is_err(), "{bad:?}");
        }
    }

    #[test]
    fn own_addresses_are_excluded_from_recursors() {
        let addr = |text: &str| text.parse::<SocketAddr>().unwrap();
        let servers = ["10.0.0.1:53", "127.0.0.1:8600", "10.0.0.2:8600"].map(addr).to_vec();
        let mut recursors = Recursors { servers, ..Recursors::default() };
        recursors.exclude(&[addr("0.0.0.0:8600"), addr("10.0.0.1:53")]);
        assert_eq!(recursors.servers, [addr("10.0.0.2:8600")]);
    }
}
