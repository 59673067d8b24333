//! Measures round-trip times in a pool and updates the node's own coordinate.
//!
//! ```text
//! ping = magic | 1 | nonce 8                       10 bytes
//! pong = magic | 2 | nonce 8 | 11 × f64            98 bytes, with the coordinate of the sender
//! ```
//!
//! The packets use the same transport as gossip but start with another byte, so nodes that do not
//! know them ignore them. A node pings one neighbour at a time, from a small random set that
//! changes slowly. It therefore has several samples of each neighbour, of which it uses the median,
//! regardless of the size of the pool. It starts with one ping per second and continues with one
//! every five seconds.
//!
//! A lost packet only costs one sample. A pong is accepted once, from the pinged node and with the
//! right nonce; invalid coordinates are rejected. Only pings from members are answered, so that the
//! pool can't be used to send packets to third parties.

use std::{net::SocketAddr, time::Duration};

use bytes::{Buf, BufMut, Bytes, BytesMut};
use rand::{Rng, RngExt, SeedableRng, rngs::SmallRng, seq::IndexedRandom};

use super::{Coordinate, DIMENSIONS, RttSample, Vivaldi};

/// First byte of every packet; no gossip packet starts with it.
const MAGIC: u8 = 0xc0;
const PING: u8 = 1;
const PONG: u8 = 2;

const PING_LEN: usize = 2 + 8;
const PONG_LEN: usize = PING_LEN + 8 * (DIMENSIONS + 3);

/// With 64 neighbours, Vivaldi converges nearly as fast as with all members; with 32 it does not.
const NEIGHBOURS_MAX: usize = 64;

/// One in this many pings goes to a random member, which becomes a neighbour, so that all parts of
/// the pool are covered.
const RANDOM_PEER_RATIO: u32 = 8;

/// Number of samples per neighbour for the median.
const SAMPLES_PER_NEIGHBOUR: usize = 3;

/// Number of pings at the initial interval, until the coordinate is stable.
const INITIAL_PINGS: u32 = 160;

const INITIAL_PING_INTERVAL: Duration = Duration::from_secs(1);

const PING_INTERVAL: Duration = Duration::from_secs(5);

/// A member that is pinged, with its last samples, oldest first.
#[derive(Debug)]
struct VivaldiNeighbour {
    addr: SocketAddr,
    samples: Vec<Duration>,
}

#[derive(Debug)]
struct PendingPing {
    nonce: u64,
    to: SocketAddr,
    at: Duration,
}

/// Result of a received packet.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum ProbeOutcome {
    Ignored,
    /// Send this packet back.
    Reply(Bytes),
    CoordinateUpdated,
}

/// Pings members and maintains the node's coordinate.
#[derive(Debug)]
pub struct RttProber {
    vivaldi: Vivaldi,
    neighbours: Vec<VivaldiNeighbour>,
    next_neighbour: usize,
    pings_sent: u32,
    pending: Option<PendingPing>,
    rng: SmallRng,
}

impl RttProber {
    /// Starts at the origin; `seed` determines all random choices.
    pub fn new(seed: u64) -> Self {
        let vivaldi = Vivaldi::default();
        let neighbours = Vec::new();
        let rng = SmallRng::seed_from_u64(seed);
        Self { vivaldi, neighbours, next_neighbour: 0, pings_sent: 0, pending: None, rng }
    }

    /// Tells whether a received packet is a ping or pong.
    pub fn is_probe_packet(packet: &[u8]) -> bool {
        packet.first() == Some(&MAGIC)
    }

    pub fn coordinate(&self) -> &Coordinate {
        self.vivaldi.coordinate()
    }

    /// Returns the time until the next ping, with jitter so that nodes do not synchronise.
    pub fn next_interval(&mut self) -> Duration {
        let period =
            if self.pings_sent < INITIAL_PINGS { INITIAL_PING_INTERVAL } else { PING_INTERVAL };
        period.mul_f64(self.rng.random_range(1.0..1.2))
    }

    /// Pings one of `peers`, which are the live members without this node.
    pub fn ping(&mut self, now: Duration, peers: &[SocketAddr]) -> Option<(SocketAddr, Bytes)> {
        let to = self.choose_peer(peers)?;
        self.pings_sent = self.pings_sent.saturating_add(1);
        let nonce = self.rng.next_u64();
        self.pending = Some(PendingPing { nonce, to, at: now });
        Some((to, packet_header(PING, nonce, PING_LEN).freeze()))
    }

    /// Handles a received packet. `is_member` tells whether the sender is a member.
    pub fn handle_packet(
        &mut self,
        now: Duration,
        from: SocketAddr,
        mut packet: &[u8],
        is_member: impl FnOnce() -> bool,
    ) -> ProbeOutcome {
        let len = packet.len();
        let kind = packet.get(1).copied();
        if !Self::is_probe_packet(packet) || len < PING_LEN {
            return ProbeOutcome::Ignored;
        }
        packet.advance(2);
        let nonce = packet.get_u64();
        match kind {
            // Fields that later versions append are ignored.
            Some(PING) if is_member() => ProbeOutcome::Reply(encode_pong(nonce, self.coordinate())),
            Some(PONG) if len >= PONG_LEN => self.handle_pong(now, from, nonce, packet),
            _ => ProbeOutcome::Ignored,
        }
    }

    /// Answers a ping with a coordinate that the node has measured in another pool. The sender must be
    /// a member.
    pub fn answer(packet: &[u8], coordinate: &Coordinate) -> Option<Bytes> {
        let nonce = packet.strip_prefix(&[MAGIC, PING])?.first_chunk::<8>()?;
        Some(encode_pong(u64::from_be_bytes(*nonce), coordinate))
    }

    fn choose_peer(&mut self, peers: &[SocketAddr]) -> Option<SocketAddr> {
        let random = *peers.choose(&mut self.rng)?;
        let incomplete = self.neighbours.len() < NEIGHBOURS_MAX.min(peers.len());
        if incomplete || self.rng.random_ratio(1, RANDOM_PEER_RATIO) {
            return Some(self.add_neighbour(random));
        }
        self.next_neighbour = (self.next_neighbour + 1) % self.neighbours.len();
        let addr = self.neighbours[self.next_neighbour].addr;
        if peers.contains(&addr) {
            return Some(addr);
        }
        self.neighbours.swap_remove(self.next_neighbour);
        Some(self.add_neighbour(random))
    }

    /// Adds a neighbour; replaces a random one if the set is full.
    fn add_neighbour(&mut self, addr: SocketAddr) -> SocketAddr {
        if self.neighbours.iter().any(|neighbour| neighbour.addr == addr) {
            return addr;
        }
        let neighbour =
            VivaldiNeighbour { addr, samples: Vec::with_capacity(SAMPLES_PER_NEIGHBOUR) };
        if self.neighbours.len() < NEIGHBOURS_MAX {
            self.neighbours.push(neighbour)
        } else {
            let index = self.rng.random_range(0..NEIGHBOURS_MAX);
            self.neighbours[index] = neighbour;
        }
        addr
    }

    fn handle_pong(
        &mut self,
        now: Duration,
        from: SocketAddr,
        nonce: u64,
        mut rest: &[u8],
    ) -> ProbeOutcome {
        let matches = |ping: &mut PendingPing| ping.nonce == nonce && ping.to == from;
        let Some(ping) = self.pending.take_if(matches) else { return ProbeOutcome::Ignored };
        let vec = std::array::from_fn(|_| rest.get_f64());
        let error = rest.get_f64();
        let adjustment = rest.get_f64();
        let height = rest.get_f64();
        let peer = Coordinate { vec, error, adjustment, height };
        let rtt = self.median_rtt(from, now.saturating_sub(ping.at));
        match self.vivaldi.update(&RttSample { peer, rtt }, &mut self.rng) {
            Ok(()) => ProbeOutcome::CoordinateUpdated,
            Err(_) => ProbeOutcome::Ignored,
        }
    }

    /// Adds a sample and returns the median of the neighbour's last samples (the lower one of two).
    fn median_rtt(&mut self, from: SocketAddr, rtt: Duration) -> Duration {
        let known = self.neighbours.iter_mut().find(|neighbour| neighbour.addr == from);
        let Some(VivaldiNeighbour { samples, .. }) = known else { return rtt };
        if samples.len() == SAMPLES_PER_NEIGHBOUR {
            samples.remove(0);
        }
        samples.push(rtt);
        let mut sorted = samples.clone();
        sorted.sort();
        sorted[(sorted.len() - 1) / 2]
    }
}

fn encode_pong(nonce: u64, coordinate: &Coordinate) -> Bytes {
    let mut packet = packet_header(PONG, nonce, PONG_LEN);
    coordinate.fields().into_iter().for_each(|field| packet.put_f64(field));
    packet.freeze()
}

fn packet_header(kind: u8, nonce: u64, len: usize) -> BytesMut {
    let mut packet = BytesMut::with_capacity(len);
    packet.put_u8(MAGIC);
    packet.put_u8(kind);
    packet.put_u64(nonce);
    packet
}

#[cfg(test)]
mod tests;
