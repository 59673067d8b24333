//! Connects the pool's task to [`topology::coordinate`], which measures round trips and computes
//! the coordinate.

use std::{net::SocketAddr, time::Duration};

use bytes::Bytes;
use topology::{
    coordinate::rtt_prober::{ProbeOutcome, RttProber},
    gossip::GossipEngine,
};

use super::{PoolPublisher, RttMeasurement};

/// Separates the random numbers from other uses of the seed.
const SEED_MASK: u64 = 0x636f_6f72_6469_6e61;

/// Measures round trips and answers the pings of others.
pub(super) enum RttMeter {
    Active(Box<RttProber>),
    /// Only answers, with the coordinate that the node has measured in its first segment. So all
    /// coordinates of a datacenter are comparable.
    Passive,
}

impl RttMeter {
    /// Starts to measure if enabled, and publishes the initial coordinate.
    pub(super) fn new(
        measuring: RttMeasurement,
        seed: u64,
        publisher: &PoolPublisher,
    ) -> Option<Self> {
        match measuring {
            RttMeasurement::Off => None,
            RttMeasurement::On if publisher.is_further_segment() => Some(Self::Passive),
            RttMeasurement::On => {
                let prober = RttProber::new(seed ^ SEED_MASK);
                publisher.set_coordinate(*prober.coordinate());
                Some(Self::Active(Box::new(prober)))
            }
        }
    }

    /// Returns whether a packet belongs to a measurement.
    pub(super) fn is_rtt_packet(packet: &[u8]) -> bool {
        RttProber::is_probe_packet(packet)
    }

    /// Returns the delay until the next ping; `None` if this node sends none.
    pub(super) fn pause(&mut self) -> Option<Duration> {
        match self {
            Self::Active(prober) => Some(prober.next_interval()),
            Self::Passive => None,
        }
    }

    /// Returns a ping for a live member.
    pub(super) fn ping(
        &mut self,
        now: Duration,
        engine: &GossipEngine,
        me: SocketAddr,
    ) -> Option<(SocketAddr, Bytes)> {
        let Self::Active(prober) = self else { return None };
        if engine.awaits_list() {
            return None;
        }
        let alive = engine.members().filter(|member| member.is_alive());
        let addrs = alive.map(|member| member.profile.addr).filter(|addr| *addr != me);
        prober.ping(now, &addrs.collect::<Vec<_>>())
    }

    /// Handles a packet and returns the response to send.
    pub(super) fn packet(
        &mut self,
        now: Duration,
        from: SocketAddr,
        packet: &[u8],
        engine: &GossipEngine,
        publisher: &PoolPublisher,
    ) -> Option<Bytes> {
        let is_member = || engine.members().any(|member| member.profile.addr == from);
        let prober = match self {
            Self::Active(prober) => prober,
            Self::Passive => {
                let coordinate = publisher.coordinate()?;
                return is_member().then(|| RttProber::answer(packet, &coordinate)).flatten();
            }
        };
        match prober.handle_packet(now, from, packet, is_member) {
            ProbeOutcome::Ignored => None,
            ProbeOutcome::Reply(pong) => Some(pong),
            ProbeOutcome::CoordinateUpdated => {
                publisher.set_coordinate(*prober.coordinate());
                None
            }
        }
    }
}
