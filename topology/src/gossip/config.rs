//! Timing and size limits of a gossip pool.
//!
//! There is a preset for each kind of pool. In a datacenter, packets take less than a millisecond
//! and cost little, so members gossip often. Between datacenters, packets take up to 300 ms and
//! some are lost, so suspicion takes longer. There, failures are detected faster by the connections
//! themselves ([`super::GossipInput::PathDown`]).
//!
//! A LAN pool is large if it has more than 16 members. A pull exchanges member lists with a server.
//! A verdict is another node's claim that a member has failed, which this node may check first.

use std::{
    num::{NonZeroU8, NonZeroUsize},
    time::Duration,
};

use crate::member::{MemberProfile, NodeRole};

use super::packet::HEADER_LEN_MAX;

/// Up to this size, a LAN pool favours fast detection: suspicions have a fixed timeout, and agents
/// ping their server all the time. A slow member is rare among so few, and the pings cost little.
pub const SMALL_POOL_MAX: usize = 16;

/// Lower limit for the packet size that SWIM assumes: a header and a few members.
const PACKET_LEN_MIN: usize = 256;

/// Number of times that each member sends an update, per decimal digit of the pool size, as in
/// memberlist. Each transmission reduces the probability that a member misses the update by a
/// factor of e.
const TRANSMITS_PER_DIGIT: usize = 4;

/// Below this pool size, full states are pulled at the base interval. This size and each doubling
/// of it add one interval, so that the traffic grows more slowly than the pool.
const PULL_SCALE_FROM: usize = 32;

/// Minimum average time between two regular pulls of any members of a pool, except LAN servers.
/// While members change, each pull transfers the whole list, so without this limit the traffic
/// would grow with the square of the pool size.
const PULL_SPACING_MIN: Duration = Duration::from_millis(200);

#[derive(Debug, Clone, Copy, PartialEq, Eq, derive_more::Display)]
pub enum PoolScope {
    /// All nodes of one datacenter, by node name.
    #[display("LAN")]
    Lan,
    /// The servers of all datacenters, by `node.dc`.
    #[display("WAN")]
    Wan,
}

impl PoolScope {
    /// Returns the name of a member in this pool: the node name in lower case (LAN), or `node.dc`
    /// (WAN).
    pub fn key(self, profile: &MemberProfile) -> String {
        match self {
            // The catalog and DNS ignore case.
            PoolScope::Lan => profile.name.as_str().to_ascii_lowercase(),
            PoolScope::Wan => profile.name.wan_name(&profile.dc),
        }
    }

    /// Tells whether a member's full state can be pulled: in the LAN pool only from a server with a
    /// link address, in the WAN pool from any member.
    pub(crate) fn supports_pull(self, profile: &MemberProfile) -> bool {
        match self {
            PoolScope::Lan => profile.role == NodeRole::Server && profile.link.is_some(),
            PoolScope::Wan => true,
        }
    }
}

/// Parameters of a pool. All members should use the same.
#[derive(Debug, Clone)]
pub struct GossipConfig {
    pub scope: PoolScope,
    /// Maximum packet length in bytes; a single longer profile is sent nevertheless.
    pub packet_len_max: usize,
    /// Interval at which a random member is probed. In a large LAN pool, a slow node stretches it,
    /// and it is also the time in which a suspect must answer a member that verifies the suspicion.
    pub probe_period: Duration,
    /// How long to wait for a direct response before others are asked to probe, or before a member
    /// is asked again about a verdict. A periodic check that is later than this counts as a pause.
    pub probe_rtt: Duration,
    /// Number of members that are asked to probe.
    pub probe_helpers: NonZeroUsize,
    /// How long a suspected member can refute before it is marked as failed, in the WAN pool or a
    /// small LAN pool. The timeouts of a large LAN pool and the wait before a verdict is accepted
    /// are derived from it.
    pub suspicion_timeout: Duration,
    /// How long a member can refute the suspicion that its closed connection has caused, in the WAN
    /// pool or a small LAN pool.
    pub path_suspicion_timeout: Duration,
    /// Interval at which updates are sent.
    pub gossip_interval: Duration,
    /// Number of members that receive updates in each gossip interval.
    pub gossip_fanout: NonZeroUsize,
    /// Interval at which a random member is asked for the members that it knows. A large LAN pool
    /// uses `pull_interval` instead.
    pub announce_interval: Duration,
    /// Interval at which failed members are contacted, so that partitions heal. An isolated node
    /// contacts three of them every second instead.
    pub reconnect_interval: Duration,
    /// Number of failed members that are contacted in each reconnect interval.
    pub reconnect_fanout: usize,
    /// Interval of full state pulls below 32 members, and on LAN servers at any pool size.
    pub pull_interval: Duration,
    /// Limits the member lists of more than 64 members that a server sends to clients, in listed
    /// members per second. 250,000 permits 50 lists of 5,000 members per second.
    pub listed_per_second: f64,
    /// How long failed and left members are remembered.
    pub reap_after: Duration,
}

const fn non_zero(number: usize) -> NonZeroUsize {
    match NonZeroUsize::new(number) {
        Some(number) => number,
        None => NonZeroUsize::MIN,
    }
}

impl GossipConfig {
    /// Returns the parameters of a LAN pool.
    ///
    /// The probability that a failed member is probed within a second is 1 - 1/e, and the remaining
    /// probability shrinks by e each second. The member is suspected 1 s later and marked as failed
    /// after another 4 s, or 8 s among 100 members if two of them confirm the suspicion; all
    /// members know 1 s later.
    pub fn lan() -> Self {
        Self {
            scope: PoolScope::Lan,
            // An encrypted packet must fit into an Ethernet frame inside a tunnel (1400 bytes),
            // including nonce, tag and key number.
            packet_len_max: 1340,
            probe_period: Duration::from_secs(1),
            // Much longer than a LAN round trip, so that a busy process is not suspected.
            probe_rtt: Duration::from_millis(500),
            probe_helpers: non_zero(3),
            suspicion_timeout: Duration::from_secs(4),
            path_suspicion_timeout: Duration::from_secs(2),
            gossip_interval: Duration::from_millis(200),
            gossip_fanout: non_zero(3),
            announce_interval: Duration::from_secs(5),
            reconnect_interval: Duration::from_secs(5),
            reconnect_fanout: 2,
            pull_interval: Duration::from_secs(30),
            // About 10 MB per second.
            listed_per_second: 250_000.0,
            // Consul's `reconnect_timeout`.
            reap_after: Duration::from_secs(72 * 3600),
        }
    }

    /// Returns the parameters of the WAN pool.
    ///
    /// Failures are usually detected by monitored connections; probes only cover the others. Probes
    /// are rare. Their timeouts are long enough for opening a connection at 300 ms round-trip time
    /// and 2 % packet loss, also through a helper.
    pub fn wan() -> Self {
        Self {
            scope: PoolScope::Wan,
            // A QUIC datagram holds 1162 bytes before path MTU discovery.
            packet_len_max: 1150,
            probe_period: Duration::from_secs(5),
            probe_rtt: Duration::from_secs(2),
            suspicion_timeout: Duration::from_secs(8),
            // Ten gossip intervals, so that a refutation can arrive through other members.
            path_suspicion_timeout: Duration::from_secs(5),
            gossip_interval: Duration::from_millis(500),
            gossip_fanout: non_zero(4),
            announce_interval: Duration::from_secs(10),
            reconnect_interval: Duration::from_secs(5),
            reconnect_fanout: 3,
            ..Self::lan()
        }
    }

    /// Returns foca's configuration for a pool with this number of members.
    pub(crate) fn swim(&self, members: usize) -> foca::Config {
        let packet_len_max = self.packet_len_max.max(PACKET_LEN_MIN);
        let copies = u8::try_from(transmit_limit(members)).unwrap_or(u8::MAX);
        let periodic =
            |frequency, num_members| Some(foca::PeriodicParams { frequency, num_members });

        foca::Config {
            probe_period: self.probe_period,
            probe_rtt: self.probe_rtt,
            num_indirect_probes: self.probe_helpers,
            max_transmissions: NonZeroU8::new(copies).unwrap_or(NonZeroU8::MIN),
            suspect_to_down_after: self.suspicion_timeout,
            // The engine removes members itself, because it distinguishes left and failed ones.
            remove_down_after: None,
            max_packet_size: non_zero(packet_len_max - HEADER_LEN_MAX),
            notify_down_members: true,
            periodic_announce: periodic(self.announce_interval, NonZeroUsize::MIN),
            // The engine contacts failed members itself, also when this node is isolated.
            periodic_announce_to_down_members: None,
            periodic_gossip: periodic(self.gossip_interval, self.gossip_fanout),
        }
    }

    /// Returns the timeout of a fully confirmed suspicion in a large LAN pool. It grows with the
    /// logarithm of the pool size, because a refutation needs more rounds to spread: 8 s for 100
    /// members and 12 s for 1,000. Other pools only use it to decide when to accept a verdict.
    pub(crate) fn suspicion_timeout_min(&self, members: usize) -> Duration {
        self.suspicion_timeout.mul_f64((members as f64).log10().max(1.0))
    }

    /// Returns the interval of full state pulls for this number of members. With a base interval of
    /// 30 s, that is 60 s for 32 members, 90 s for 100 and 200 s for 1,000.
    pub fn pull_interval(&self, members: usize) -> Duration {
        let doublings = (members / PULL_SCALE_FROM).checked_ilog2().map_or(0, |n| n + 1);
        let members = u32::try_from(members).unwrap_or(u32::MAX);
        (self.pull_interval * (1 + doublings)).max(PULL_SPACING_MIN * members)
    }
}

/// Returns how many times each member sends an update: 4 times up to 9 members, 8 times up to 99.
pub(crate) fn transmit_limit(members: usize) -> usize {
    TRANSMITS_PER_DIGIT * members.checked_ilog10().map_or(1, |n| n as usize + 1)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_pull_interval_grows_with_the_pool() {
        let config = GossipConfig::lan();
        assert_eq!(config.pull_interval(3), Duration::from_secs(30));
        assert_eq!(config.pull_interval(31), Duration::from_secs(30));
        assert_eq!(config.pull_interval(64), Duration::from_secs(90));
        assert_eq!(config.pull_interval(5_000), Duration::from_secs(1_000));
    }
}
