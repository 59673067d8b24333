//! The faults of real lines, for random simulations.

use std::time::Duration;

use rand::{RngExt, rngs::SmallRng};

use crate::Link;

/// A change of some properties of a [`Link`].
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum LineFault {
    /// Bytes per second, and the longest wait in the queue.
    Thin(u64, Duration),
    /// Still enough for QUIC.
    SmallMtu(usize),
    /// The loss in percent, and the length of its bursts. With zero, each packet is lost on its own.
    Loss(u8, Duration),
    /// Additional latency.
    LongDelay(Duration),
    /// In percent of the packets.
    Reordering(u8),
    /// How long the line is up, and then down.
    Flapping(Duration),
}

impl LineFault {
    /// Draws a fault and its strength.
    pub fn random(rng: &mut SmallRng) -> Self {
        let millis = |rng: &mut SmallRng, range| Duration::from_millis(rng.random_range(range));
        match rng.random_range(0..8) {
            0 | 1 => Self::Thin(rng.random_range(30_000..1_000_000), millis(rng, 50..5_000)),
            2 => Self::SmallMtu(rng.random_range(1228..1480)),
            3 => Self::Loss(rng.random_range(1..=90), Duration::ZERO),
            4 => Self::Loss(rng.random_range(5..=60), millis(rng, 1..2_000)),
            5 => Self::LongDelay(millis(rng, 0..2_500)),
            6 => Self::Reordering(rng.random_range(1..=50)),
            _ => Self::Flapping(millis(rng, 100..5_000)),
        }
    }

    /// Returns the link with this fault.
    pub fn apply(self, link: Link) -> Link {
        let fraction = |percent: u8| f64::from(percent) / 100.0;
        match self {
            Self::Thin(bandwidth, queue) => Link { bandwidth: Some(bandwidth), queue, ..link },
            Self::SmallMtu(mtu) => Link { mtu, ..link },
            Self::Loss(percent, burst) => Link { loss: fraction(percent), burst, ..link },
            Self::LongDelay(delay) => link.with_latency(link.latency + delay),
            Self::Reordering(percent) => Link { reordering: fraction(percent), ..link },
            Self::Flapping(flapping) => Link { flapping, ..link },
        }
    }
}
