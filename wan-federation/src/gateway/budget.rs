//! Limits per source: flows, unverified flows, and the rate of new ones.
//!
//! A source is an IPv4 address or a /64 of IPv6, which a single customer of any provider has.
//! Source addresses can be forged, so there are also limits for all sources together and for the
//! number of sources that are tracked.

use std::{
    collections::BTreeMap,
    net::{IpAddr, Ipv6Addr},
    time::Duration,
};

use primitives::token_bucket::TokenBucket;

/// The maximum number of sources that are tracked. Further ones share one rate.
const SOURCES_MAX: usize = 65_536;

/// New flows per source: burst, and rate per second. A thousand agents behind one address can
/// reconnect within 15 seconds.
const BURST: f64 = 128.0;
const RATE: f64 = 64.0;

/// New flows for all sources together: burst, and rate per second. Reading an Initial packet takes
/// at most 50 µs, so this rate costs a fifth of a core.
const TOTAL_BURST: f64 = 4000.0;
const TOTAL_RATE: f64 = 4000.0;

/// The address that datagrams claim to come from.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct TrafficSource(IpAddr);

#[derive(Debug)]
pub(super) struct SourceBudgets {
    all: TokenBucket,
    sources: BTreeMap<TrafficSource, SourceBudget>,
}

#[derive(Debug)]
pub(super) struct SourceBudget {
    bucket: TokenBucket,
    pub(super) flows: usize,
    pub(super) unverified: usize,
}

impl TrafficSource {
    pub(super) fn from_ip(addr: IpAddr) -> Self {
        match addr.to_canonical() {
            IpAddr::V4(addr) => Self(addr.into()),
            IpAddr::V6(addr) => {
                let network = addr.to_bits() & !u128::from(u64::MAX);
                Self(Ipv6Addr::from_bits(network).into())
            }
        }
    }
}

impl SourceBudgets {
    pub(super) fn new() -> Self {
        Self { all: TokenBucket::new(TOTAL_RATE, TOTAL_BURST), sources: BTreeMap::new() }
    }

    /// Takes a token for a new flow; `false` if the rate is exceeded.
    pub(super) fn try_take(&mut self, now: Duration, source: TrafficSource) -> bool {
        let is_tracked = self.sources.contains_key(&source) || self.sources.len() < SOURCES_MAX;
        let source = if is_tracked { source } else { TrafficSource(Ipv6Addr::UNSPECIFIED.into()) };
        self.source(source).bucket.take(now).is_ok() && self.all.take(now).is_ok()
    }

    /// Returns the budget of a source, and creates it even beyond the limit on tracked sources. A
    /// flow must be released from the same budget that it was counted in.
    pub(super) fn source(&mut self, source: TrafficSource) -> &mut SourceBudget {
        self.sources.entry(source).or_insert_with(|| SourceBudget {
            bucket: TokenBucket::new(RATE, BURST),
            flows: 0,
            unverified: 0,
        })
    }

    /// Removes sources without flows whose tokens are all available again.
    pub(super) fn prune(&mut self, now: Duration) {
        self.sources.retain(|_, budget| {
            budget.flows > 0 || budget.unverified > 0 || !budget.bucket.is_full(now)
        });
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SECOND: Duration = Duration::from_secs(1);

    fn source(addr: &str) -> TrafficSource {
        TrafficSource::from_ip(addr.parse().unwrap())
    }

    /// Returns how many of `attempts` are allowed.
    fn allowed(
        budgets: &mut SourceBudgets,
        now: Duration,
        source: TrafficSource,
        attempts: usize,
    ) -> usize {
        (0..attempts).filter(|_| budgets.try_take(now, source)).count()
    }

    #[test]
    fn each_source_has_its_own_rate() {
        let mut budgets = SourceBudgets::new();
        let one = source("10.0.0.1");
        let other = source("10.0.0.2");
        assert_eq!(allowed(&mut budgets, Duration::ZERO, one, 1000), BURST as usize);
        assert_eq!(allowed(&mut budgets, Duration::ZERO, other, 10), 10);
        assert_eq!(allowed(&mut budgets, SECOND, one, 1000), RATE as usize);
    }

    #[test]
    fn all_sources_share_total_rate() {
        let mut budgets = SourceBudgets::new();
        let allowed = (0..10_000_u32).filter(|n| {
            budgets.try_take(
                Duration::ZERO,
                TrafficSource::from_ip(std::net::Ipv4Addr::from_bits(*n).into()),
            )
        });
        assert_eq!(allowed.count(), TOTAL_BURST as usize);
    }

    #[test]
    fn ipv6_network_is_one_source_and_mapped_ipv4_is_ipv4() {
        assert_eq!(source("2001:db8::1"), source("2001:db8::ffff:2"));
        assert_ne!(source("2001:db8::1"), source("2001:db8:0:1::1"));
        assert_eq!(source("::ffff:10.0.0.1"), source("10.0.0.1"));
    }

    #[test]
    fn idle_sources_are_removed_and_their_number_is_limited() {
        let mut budgets = SourceBudgets::new();
        for n in 0..SOURCES_MAX as u32 + 100 {
            budgets.try_take(
                Duration::ZERO,
                TrafficSource::from_ip(std::net::Ipv4Addr::from_bits(n).into()),
            );
        }
        assert_eq!(budgets.sources.len(), SOURCES_MAX + 1);
        budgets.source(source("10.0.0.1")).flows = 1;
        budgets.prune(SECOND * 2);
        assert_eq!(budgets.sources.len(), 1);
        assert_eq!(budgets.source(source("10.0.0.1")).flows, 1);
    }
}
