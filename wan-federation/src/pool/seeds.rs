//! The addresses through which this server joins the WAN pool, retried until a server responds.
//!
//! Pure: returns what is due; the driver resolves the names and joins. An entry is skipped while
//! one of its addresses belongs to an alive member. All others are retried, first quickly, because
//! datacenters are often started together, then at the configured interval. This continues after
//! the server has joined: the datacenter behind an entry may be started later. An entry at which nothing responds is
//! reported.

use std::{collections::BTreeMap, net::SocketAddr, time::Duration};

use primitives::backoff::{Backoff, RetryDelays};

/// The port of an entry that names none.
pub const DEFAULT_PORT: u16 = 8302;

/// The first delay between attempts. It doubles up to the configured interval: with 30 s, the
/// delays are 1, 2, 4, 8, 16 and then 30 s.
const RETRY_MIN: Duration = Duration::from_secs(1);

/// An entry is reported when nothing has responded at its addresses for this long. That is longer
/// than a restart, and than the slowest handshake.
const REPORT_AFTER: Duration = Duration::from_secs(15);

const REPORT_INTERVAL: Duration = Duration::from_secs(300);

/// The maximum number of entries. Operators configure a handful.
pub const SEEDS_MAX: usize = 64;

#[derive(Debug, Clone)]
pub struct Seeds {
    interval: Duration,
    entries: Vec<SeedEntry>,
}

#[derive(Debug, Clone)]
struct SeedEntry {
    host: String,
    /// The addresses to which `host` was last resolved; empty before the first lookup.
    addrs: Vec<SocketAddr>,
    /// Why the last lookup of `host` has failed.
    lookup_error: Option<String>,
    due: Duration,
    delays: RetryDelays,
    /// When to report that the entry does not respond; `None` before the first attempt, and if it
    /// has responded since the last one.
    report_at: Option<Duration>,
}

impl Seeds {
    /// Uses up to [`SEEDS_MAX`] entries of the form `host`, `host:port` or `[v6]:port`. Panics if
    /// `interval` is zero, which the configuration rejects.
    pub fn new(entries: &[String], interval: Duration) -> Self {
        let backoff = Backoff::new(RETRY_MIN.min(interval), interval);
        let entries = entries
            .iter()
            .take(SEEDS_MAX)
            .map(|entry| SeedEntry {
                host: with_port(entry),
                addrs: Vec::new(),
                lookup_error: None,
                due: Duration::ZERO,
                delays: backoff.delays(),
                report_at: None,
            })
            .collect();
        Self { interval, entries }
    }

    /// Returns the entries to resolve and join now, with their ports. `alive` returns whether an
    /// address belongs to an alive member.
    pub fn due(&mut self, now: Duration, alive: impl Fn(SocketAddr) -> bool) -> Vec<String> {
        let mut due = Vec::new();
        for entry in &mut self.entries {
            if now < entry.due {
                continue;
            }
            if entry.addrs.iter().any(|addr| alive(*addr)) {
                entry.delays.reset();
                entry.due = now + self.interval;
                entry.report_at = None;
                continue;
            }
            entry.due = now + entry.delays.next_delay();
            entry.report_at.get_or_insert(now + REPORT_AFTER);
            due.push(entry.host.clone());
        }
        due
    }

    /// Returns the entries to report as not responding, each with one of its addresses. Must be
    /// called often to notice a response: a connection to an address that is not a member's is soon
    /// closed again.
    pub fn overdue(
        &mut self,
        now: Duration,
        responds: impl Fn(SocketAddr) -> bool,
    ) -> Vec<(String, SocketAddr)> {
        let mut overdue = Vec::new();
        for entry in &mut self.entries {
            let (Some(report_at), Some(first)) = (entry.report_at, entry.addrs.first()) else {
                continue;
            };
            if entry.addrs.iter().any(|addr| responds(*addr)) {
                entry.report_at = None;
            } else if now >= report_at {
                entry.report_at = Some(now + REPORT_INTERVAL);
                overdue.push((entry.host.clone(), *first));
            }
        }
        overdue
    }

    /// Updates the addresses of an entry.
    pub fn resolved(&mut self, host: &str, addrs: &[SocketAddr]) {
        for entry in self.entries.iter_mut().filter(|entry| entry.host == host) {
            entry.addrs = addrs.to_vec();
            entry.lookup_error = None;
        }
    }

    pub fn lookup_failed(&mut self, host: &str, error: &str) {
        for entry in self.entries.iter_mut().filter(|entry| entry.host == host) {
            entry.lookup_error = Some(format!("cannot resolve the name: {error}"));
        }
    }

    /// Returns whether there are entries, and each of them leads to an alive member.
    pub fn are_all_alive(&self, alive: impl Fn(SocketAddr) -> bool) -> bool {
        let is_alive = |entry: &SeedEntry| entry.addrs.iter().any(|addr| alive(*addr));
        !self.entries.is_empty() && self.entries.iter().all(is_alive)
    }

    /// Returns the entries that lead to no alive member, with the reasons. `failure` returns why an address
    /// cannot be joined, or `None` before the first attempt has ended.
    pub fn failures(
        &self,
        alive: impl Fn(SocketAddr) -> bool,
        failure: impl Fn(SocketAddr) -> Option<String>,
    ) -> BTreeMap<String, String> {
        let mut failures = BTreeMap::new();
        for SeedEntry { host, addrs, lookup_error, .. } in &self.entries {
            if addrs.iter().any(|addr| alive(*addr)) {
                continue;
            }
            let reason =
                lookup_error.clone().or_else(|| addrs.iter().find_map(|addr| failure(*addr)));
            if let Some(reason) = reason {
                failures.insert(host.clone(), reason);
            }
        }
        failures
    }
}

/// Adds the default port to a `host` or `[v6]` without one.
pub fn with_port(entry: &str) -> String {
    if let Ok(addr) = entry.parse::<std::net::IpAddr>() {
        return SocketAddr::new(addr, DEFAULT_PORT).to_string();
    }
    let unbracketed = entry.strip_prefix('[').and_then(|rest| rest.strip_suffix(']'));
    if let Some(Ok(addr)) = unbracketed.map(str::parse::<std::net::Ipv6Addr>) {
        return SocketAddr::from((addr, DEFAULT_PORT)).to_string();
    }
    let has_port = entry.rsplit_once(':').is_some_and(|(_, port)| port.parse::<u16>().is_ok());
    if has_port { entry.to_owned() } else { format!("{entry}:{DEFAULT_PORT}") }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SECOND: Duration = Duration::from_secs(1);

    fn seeds() -> Seeds {
        Seeds::new(&["10.0.0.1".to_owned()], SECOND * 3)
    }

    #[test]
    fn default_port_is_added() {
        for (entry, wanted) in [
            ("10.0.0.1", "10.0.0.1:8302"),
            ("10.0.0.1:9", "10.0.0.1:9"),
            ("fe80::1", "[fe80::1]:8302"),
            ("[fe80::1]", "[fe80::1]:8302"),
            ("[fe80::1]:9", "[fe80::1]:9"),
            ("wan.example", "wan.example:8302"),
            ("wan.example:9", "wan.example:9"),
        ] {
            assert_eq!(with_port(entry), wanted);
        }
    }

    #[test]
    fn retry_interval_grows_to_configured_value() {
        let mut seeds = seeds();
        let mut times = Vec::new();
        for second in 0..12 {
            if !seeds.due(SECOND * second, |_| false).is_empty() {
                times.push(second);
            }
        }
        assert_eq!(times, [0, 1, 3, 6, 9]);
    }

    #[test]
    fn entry_with_alive_member_is_skipped() {
        let mut seeds = seeds();
        assert_eq!(seeds.due(Duration::ZERO, |_| false), ["10.0.0.1:8302"]);
        seeds.resolved("10.0.0.1:8302", &["10.0.0.1:8302".parse().unwrap()]);
        assert!(seeds.due(SECOND, |_| true).is_empty());
        assert_eq!(seeds.due(SECOND * 4, |_| false).len(), 1);
    }

    #[test]
    fn an_entry_is_reported_while_nothing_responds() {
        let mut seeds = seeds();
        seeds.resolved("10.0.0.1:8302", &["10.0.0.1:8302".parse().unwrap()]);
        let is_reported = |second: &u32| {
            seeds.due(SECOND * *second, |_| false);
            !seeds.overdue(SECOND * *second, |_| *second >= 400).is_empty()
        };
        assert_eq!((0..1000).filter(is_reported).collect::<Vec<_>>(), [15, 315]);
    }

    #[test]
    fn an_entry_has_its_latest_failure_until_it_leads_to_a_member() {
        let host = "10.0.0.1:8302";
        let rejected = |_| Some("rejected".to_owned());
        let mut seeds = seeds();
        assert!(seeds.failures(|_| false, rejected).is_empty());

        seeds.lookup_failed(host, "timed out");
        assert_eq!(seeds.failures(|_| false, rejected)[host], "cannot resolve the name: timed out");

        seeds.resolved(host, &[host.parse().unwrap()]);
        assert_eq!(seeds.failures(|_| false, rejected)[host], "rejected");
        assert!(seeds.failures(|_| true, rejected).is_empty());
    }
}
