//! Simulates one direction of a link. A function of send time, packet length and random numbers.
//!
//! ```text
//!   sent ─▶ cut? lost? ─▶ queue (bandwidth) ─▶ latency, jitter ─▶ not before the previous packet
//! ```
//!
//! Each packet consumes one random number, whatever the quality of the link, so the same seed drops
//! the same packets. An unmodified link consumes none.

use std::time::Duration;

use rand::{Rng, SeedableRng, rngs::SmallRng};
use topology::link::LinkQuality;

/// Maximum time in the bandwidth queue before packets are dropped, similar to routers.
const QUEUE_MAX: Duration = Duration::from_millis(400);

/// Maximum number of packets in flight: 12 MB of full packets, or 2.4 Gbit/s with 40 ms latency.
pub const IN_FLIGHT_MAX: usize = 8192;

/// Size of IP and UDP headers.
pub const HEADERS_LEN: usize = 28;

#[derive(Debug)]
pub struct SimulatedLink {
    quality: LinkQuality,
    rng: SmallRng,
    /// When all queued packets are transmitted.
    line_free_at: Duration,
    /// Arrival time of the last packet.
    last_arrival: Duration,
    in_flight: usize,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum PacketFate {
    Immediate,
    /// Arrives at this time. The caller must then call [`SimulatedLink::mark_delivered`].
    Delayed(Duration),
    Dropped,
}

impl SimulatedLink {
    /// Creates an unmodified link.
    pub fn new(seed: u64) -> Self {
        Self {
            quality: LinkQuality::default(),
            rng: SmallRng::seed_from_u64(seed),
            line_free_at: Duration::ZERO,
            last_arrival: Duration::ZERO,
            in_flight: 0,
        }
    }

    /// Applies to new packets only.
    pub fn set_quality(&mut self, quality: LinkQuality) {
        self.quality = quality;
    }

    /// Whether new packets are delivered immediately.
    pub fn is_clear(&self) -> bool {
        self.quality == LinkQuality::default() && self.in_flight == 0
    }

    /// Decides about a packet. `now` must not decrease.
    pub fn send(&mut self, now: Duration, len: usize) -> PacketFate {
        if self.is_clear() {
            return PacketFate::Immediate;
        }
        let random = self.rng.next_u64();
        let loss = random >> 32;
        let jitter = random & u64::from(u32::MAX);
        let is_lost = (loss * 1_000_000) >> 32 < u64::from(self.quality.lost_per_million);
        let is_too_long = self.quality.mtu.is_some_and(|mtu| len + HEADERS_LEN > mtu.into());
        if self.quality.cut || is_lost || is_too_long || self.in_flight == IN_FLIGHT_MAX {
            return PacketFate::Dropped;
        }
        let Some(carried) = self.transmit(now, len) else { return PacketFate::Dropped };
        let jitter = self.quality.jitter.mul_f64(jitter as f64 / f64::from(u32::MAX));
        let arrival = (carried + self.quality.latency + jitter).max(self.last_arrival);
        if arrival <= now && self.in_flight == 0 {
            return PacketFate::Immediate;
        }
        self.last_arrival = arrival;
        self.in_flight += 1;
        PacketFate::Delayed(arrival)
    }

    /// Returns when the packet is transmitted; `None` if the queue is full.
    fn transmit(&mut self, now: Duration, len: usize) -> Option<Duration> {
        let Some(rate) = self.quality.bits_per_second else { return Some(now) };
        let begin = now.max(self.line_free_at);
        if begin - now > QUEUE_MAX {
            return None;
        }
        let bits = (len + HEADERS_LEN) as u64 * 8;
        self.line_free_at =
            begin + Duration::from_nanos(bits.saturating_mul(1_000_000_000) / rate.max(1));
        Some(self.line_free_at)
    }

    /// Reports the delivery of a packet that was delayed by [`Self::send`].
    pub fn mark_delivered(&mut self) {
        self.in_flight = self.in_flight.saturating_sub(1);
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    const MILLISECOND: Duration = Duration::from_millis(1);

    fn link(seed: u64, quality: LinkQuality) -> SimulatedLink {
        let mut link = SimulatedLink::new(seed);
        link.set_quality(quality);
        link
    }

    fn lossy(lost_per_million: u32) -> LinkQuality {
        LinkQuality { lost_per_million, ..LinkQuality::default() }
    }

    /// Sends packets of 1,000 bytes, one per millisecond, and delivers them on time.
    fn decisions(mut link: SimulatedLink, count: u32) -> Vec<PacketFate> {
        let mut due = std::collections::VecDeque::new();
        let send = |nth| {
            let now = nth * MILLISECOND;
            while due.front().is_some_and(|at| *at <= now) {
                due.pop_front();
                link.mark_delivered();
            }
            let decision = link.send(now, 1000);
            if let PacketFate::Delayed(at) = decision {
                due.push_back(at);
            }
            decision
        };
        (0..count).map(send).collect()
    }

    #[test]
    fn clear_link_delivers_immediately() {
        assert!(
            decisions(SimulatedLink::new(1), 9)
                .iter()
                .all(|decision| *decision == PacketFate::Immediate)
        );
    }

    #[test]
    fn cut_link_drops_everything() {
        assert!(
            decisions(link(1, LinkQuality::CUT), 9)
                .iter()
                .all(|decision| *decision == PacketFate::Dropped)
        );
    }

    #[test]
    fn packets_above_the_mtu_are_dropped() {
        let mut link = link(1, LinkQuality { mtu: Some(1280), ..LinkQuality::default() });
        assert_eq!(link.send(Duration::ZERO, 1252), PacketFate::Immediate);
        assert_eq!(link.send(Duration::ZERO, 1253), PacketFate::Dropped);
    }

    #[test]
    fn loss_rate_matches_the_configuration() {
        let lost = decisions(link(2, lossy(100_000)), 10_000)
            .iter()
            .filter(|it| **it == PacketFate::Dropped)
            .count();
        assert!((800..1200).contains(&lost), "{lost}");
        assert!(
            decisions(link(2, lossy(1_000_000)), 1000)
                .iter()
                .all(|decision| *decision == PacketFate::Dropped)
        );
    }

    #[test]
    fn packets_keep_their_order_when_latency_drops() {
        let mut link = link(3, LinkQuality { latency: 9 * MILLISECOND, ..LinkQuality::default() });
        assert_eq!(link.send(MILLISECOND, 1), PacketFate::Delayed(10 * MILLISECOND));
        link.set_quality(LinkQuality::default());
        assert_eq!(link.send(2 * MILLISECOND, 1), PacketFate::Delayed(10 * MILLISECOND));
        // Due, but not delivered yet.
        assert_eq!(link.send(11 * MILLISECOND, 1), PacketFate::Delayed(11 * MILLISECOND));
        (0..3).for_each(|_| link.mark_delivered());
        assert_eq!(link.send(11 * MILLISECOND, 1), PacketFate::Immediate);
    }

    #[test]
    fn limited_bandwidth_queues_then_drops() {
        // 1,028 bytes per millisecond are 8.2 Mbit/s.
        let narrow = LinkQuality { bits_per_second: Some(4_112_000), ..LinkQuality::default() };
        let decisions = decisions(link(4, narrow), 4000);
        let delivered =
            decisions.iter().filter(|decision| **decision != PacketFate::Dropped).count();
        assert!(
            (2000..2300).contains(&delivered),
            "half of the packets and the queue: {delivered}"
        );
        let delays = decisions.iter().enumerate().filter_map(|(nth, decision)| match decision {
            PacketFate::Delayed(at) => Some(*at - nth as u32 * MILLISECOND),
            PacketFate::Immediate | PacketFate::Dropped => None,
        });
        assert!(delays.max().unwrap() <= QUEUE_MAX + 2 * MILLISECOND);
    }

    #[test]
    fn in_flight_packets_are_bounded() {
        let mut link = link(5, LinkQuality { latency: MILLISECOND, ..LinkQuality::default() });
        let decisions: Vec<PacketFate> =
            (0..=IN_FLIGHT_MAX).map(|_| link.send(MILLISECOND, 9)).collect();
        assert_eq!(
            decisions.iter().position(|decision| *decision == PacketFate::Dropped),
            Some(IN_FLIGHT_MAX)
        );
    }

    proptest! {
        #[test]
        fn packets_arrive_in_order_and_seeds_are_reproducible(
            seed: u64,
            latency in 0..50u64,
            jitter in 0..50u64,
            lost_per_million in 0..500_000u32,
            rate in proptest::option::of(1_000_000..100_000_000u64),
        ) {
            let quality = LinkQuality {
                latency: Duration::from_millis(latency),
                jitter: Duration::from_millis(jitter),
                lost_per_million,
                bits_per_second: rate,
                ..LinkQuality::default()
            };
            let once = decisions(link(seed, quality), 300);
            prop_assert_eq!(&once, &decisions(link(seed, quality), 300));
            let mut last = Duration::ZERO;
            for (nth, decision) in once.iter().enumerate() {
                let sent = nth as u32 * MILLISECOND;
                let at = match decision {
                    PacketFate::Dropped => continue,
                    PacketFate::Immediate => sent,
                    PacketFate::Delayed(at) => *at,
                };
                prop_assert!(at >= last, "packet {} arrives out of order", nth);
                prop_assert!(at >= sent + quality.latency);
                last = at;
            }
        }
    }
}
