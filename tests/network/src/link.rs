//! One direction between two hosts: its properties, and what they do to a packet.
//!
//! ```text
//! packet ─▶ lost? too long? down? ─▶ queue (bandwidth) ─▶ latency, jitter ─▶ in order, unless it is reordered
//! ```
//!
//! Jitter does not reorder packets, because QUIC treats that as loss; only [`Link::reordering`] does.

use std::time::Duration;

use rand::{RngExt, rngs::SmallRng};

/// The longest additional delay of a reordered packet.
const REORDERING_DELAY_MAX: Duration = Duration::from_millis(100);

/// Properties of a link.
#[derive(Debug, Clone, Copy, PartialEq)]
pub struct Link {
    /// One-way latency.
    pub latency: Duration,
    /// Maximum random latency added to each packet. Packets stay in order.
    pub jitter: Duration,
    /// Fraction of lost packets, from 0 to 1.
    pub loss: f64,
    /// If not zero, a loss is an outage of this length, and `loss` is the fraction of the time with outages.
    pub burst: Duration,
    /// If not zero, the link is up for this time, then down for this time, and so on.
    pub flapping: Duration,
    /// Fraction of the packets that take up to 100 ms longer, so that later ones overtake them.
    pub reordering: f64,
    /// Longer IPv4 packets are dropped without a notice.
    pub mtu: usize,
    /// Bytes per second; `None` means unlimited.
    pub bandwidth: Option<u64>,
    /// Packets that would wait longer for their bandwidth are dropped.
    pub queue: Duration,
}

impl Link {
    /// A local network.
    pub const LAN: Self = Self {
        latency: Duration::from_micros(200),
        jitter: Duration::from_micros(100),
        loss: 0.0,
        burst: Duration::ZERO,
        flapping: Duration::ZERO,
        reordering: 0.0,
        mtu: usize::MAX,
        bandwidth: None,
        queue: Duration::from_secs(1),
    };

    /// A WAN link with a round-trip time of 30 ms.
    pub const WAN: Self =
        Self { latency: Duration::from_millis(15), jitter: Duration::from_millis(2), ..Self::LAN };

    /// Delivers every packet at once.
    pub const LOOPBACK: Self =
        Self { latency: Duration::ZERO, jitter: Duration::ZERO, ..Self::LAN };

    /// Returns the link with another fraction of lost packets.
    pub fn with_loss(self, loss: f64) -> Self {
        Self { loss, ..self }
    }

    /// Returns the link with another one-way latency.
    pub fn with_latency(self, latency: Duration) -> Self {
        Self { latency, ..self }
    }
}

/// What the earlier packets of a link have left behind.
#[derive(Debug, Default)]
pub(crate) struct LinkState {
    last_arrival: Duration,
    /// When the queue is empty.
    busy_until: Duration,
    /// The end of the current period of [`Link::burst`], and whether its packets are lost.
    burst_end: Duration,
    is_losing: bool,
}

impl LinkState {
    /// Returns when a packet arrives; `None` if it is lost. `len` includes all headers.
    pub(crate) fn send(
        &mut self,
        link: &Link,
        now: Duration,
        len: usize,
        rng: &mut SmallRng,
    ) -> Option<Duration> {
        if link.burst.is_zero() || now >= self.burst_end {
            self.burst_end = now + link.burst;
            self.is_losing = link.loss > 0.0 && rng.random_bool(link.loss);
        }
        let period = now.as_nanos().checked_div(link.flapping.as_nanos());
        let is_down = period.is_some_and(|period| period % 2 == 1);
        if self.is_losing || is_down || len > link.mtu {
            return None;
        }
        let sent = self.enqueue(link, now, len)?;
        let jitter = match link.jitter.as_micros() as u64 {
            0 => Duration::ZERO,
            max => Duration::from_micros(rng.random_range(0..=max)),
        };
        self.last_arrival = self.last_arrival.max(sent + link.latency + jitter);
        if link.reordering > 0.0 && rng.random_bool(link.reordering) {
            return Some(self.last_arrival + REORDERING_DELAY_MAX.mul_f64(rng.random()));
        }
        Some(self.last_arrival)
    }

    /// Returns when a packet leaves the queue; `None` if the queue is full.
    fn enqueue(&mut self, link: &Link, now: Duration, len: usize) -> Option<Duration> {
        let Some(bandwidth) = link.bandwidth else { return Some(now) };
        let duration = Duration::from_nanos(len as u64 * 1_000_000_000 / bandwidth.max(1));
        let sent = self.busy_until.max(now) + duration;
        if sent - now > link.queue {
            return None;
        }
        self.busy_until = sent;
        Some(sent)
    }
}
