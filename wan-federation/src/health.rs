//! The health of another datacenter, derived from the observations of the local servers.
//!
//! Each server of the local datacenter is an observer: it monitors some servers of the other
//! datacenters ([`crate::monitor::assignment`]) and sends its observations to its peers
//! ([`crate::monitor::observations`]). A server is *down* if at least [`OBSERVERS_MIN`] observers (or all,
//! if there are fewer) report it as down, and none as up:
//!
//! ```text
//!                 all servers are down
//!   Healthy <--> Degraded ------------------> Lost, or one-way if they still try to connect
//!      ^            ^                           |
//!      +------------+---------------------------+
//!        one server is up for RECOVERY_MIN and knows a leader,
//!        or is up for LEADERLESS_RECOVERY_MIN without one
//! ```
//!
//! A datacenter is also lost before its connections close, if all of them are silent for longer than
//! a pause ([`silence`]).
//!
//! The observations of a single server never make a datacenter `Lost`, because its own connection
//! may be the cause. It only decides alone if it has no contact to another observer: then it is the
//! last server of its datacenter or isolated, and can't reach anything anyway. Packet loss does not
//! make a datacenter lost either, unless it affects every packet on all connections for more than
//! a second.
//!
//! A problem changes the health after it has lasted for a minimum time, and a recovery as well: the
//! constants below define these times. If there are several problems, the most severe one is
//! reported. The evidence describes the current observations and changes even if the health does
//! not.
//!
//! [`evaluator::HealthEvaluator::evaluate`] is a pure state machine. In case of doubt, a datacenter
//! counts as reachable: requests then fail by their own timeouts.

pub(crate) mod evaluator;
pub mod matrix;
pub mod report;
pub mod silence;
pub mod timeline;

mod outages;
mod round_trip;
mod tally;

use std::{collections::BTreeMap, time::Duration};

use topology::{Datacenter, NodeName};

use self::silence::Silence;
use crate::protocol::heartbeat::Heartbeat;

/// The number of observers that must agree that a server is down, if there are as many.
pub const OBSERVERS_MIN: usize = 2;

/// The default for the longest silence that never makes a datacenter lost. The heartbeats permit no shorter one.
pub const DETECTION_TIME: Duration = Duration::from_secs(1);

/// How long a connection must be down to count. Replacing a connection takes less.
pub const DOWN_MIN: Duration = Duration::from_millis(400);

/// How long there must be no leader before the datacenter is leaderless. An election takes less.
pub const LEADERLESS_MIN: Duration = Duration::from_secs(2);

/// How long some servers must be down before the datacenter is partial. When a whole datacenter
/// fails, its other servers follow within this time, so it becomes lost without being partial
/// first.
pub const PARTIAL_MIN: Duration = Duration::from_secs(1);

/// How long a server must be up before its datacenter is no longer lost or degraded.
pub const RECOVERY_MIN: Duration = Duration::from_secs(1);

/// How long a server must be up before its datacenter is no longer lost, if no server reports a
/// leader. Such a datacenter can still answer stale reads.
pub const LEADERLESS_RECOVERY_MIN: Duration = Duration::from_secs(5);

/// The heartbeat loss in percent that makes a datacenter lossy: requests become noticeably slower.
/// A normal WAN may lose 2 % in each direction, which is 4 % of heartbeats and their responses.
pub const LOSSY_PERCENT_MIN: u32 = 10;

/// A lossy datacenter recovers when the heartbeat loss falls below this percentage. It is twice the
/// 4 % of a normal WAN, so that normal loss does not keep a datacenter lossy.
pub const LOSSY_PERCENT_CLEARED: u32 = 8;

/// The loss is calculated over at least this many heartbeats, and missing ones count as received: 5
/// lost of 20 are 5 %, not 25 %. A normal WAN with 4 % loss loses 10 of 100 heartbeats only about
/// once in 200 times.
pub const LOSSY_HEARTBEATS_MIN: u32 = 100;

/// How long high loss or a long round trip must last before the datacenter is lossy or slow. The
/// effects of a short failure are over by then.
pub const BAD_LINE_AFTER: Duration = Duration::from_secs(5);

/// The local mirror of a datacenter counts as behind when its data is at least this old. Normally
/// the data is about a second old.
pub const MIRROR_LAG_MIN: Duration = Duration::from_secs(30);

/// How long a mirror may be behind before its datacenter is lagging. The time starts when the
/// datacenter is reachable and has a leader, so that the mirror can catch up after an outage.
pub const LAGGING_AFTER: Duration = Duration::from_secs(10);

/// What operators see instead of the health of a reachable datacenter that rejects this one, for example
/// because this one was removed from the federation.
pub const REJECTING: &str = "rejecting";

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, derive_more::Display)]
#[display("{}", self.as_str())]
pub enum DatacenterHealth {
    /// All servers are reachable and there is a leader.
    Healthy,
    /// Reachable, but with a problem.
    Degraded(Degradation),
    /// No server is reachable.
    Lost,
    /// All servers have left.
    Left,
}

/// The problem of a datacenter that is still reachable.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Degradation {
    /// No server has been reached yet.
    Unseen,
    /// Some servers are unreachable.
    Partial,
    /// Many heartbeats are lost, or the line flaps.
    Lossy,
    /// The round trip to all servers takes far longer than usual.
    Slow,
    /// The local mirror of its data is behind.
    Lagging,
    /// No reachable server knows a leader.
    Leaderless,
    /// Its servers try to connect but can't be reached: packets get through in one direction only.
    OneWay,
}

impl DatacenterHealth {
    pub const ALL: [Self; 10] = [
        DatacenterHealth::Healthy,
        DatacenterHealth::Degraded(Degradation::Unseen),
        DatacenterHealth::Degraded(Degradation::Partial),
        DatacenterHealth::Degraded(Degradation::Lossy),
        DatacenterHealth::Degraded(Degradation::Slow),
        DatacenterHealth::Degraded(Degradation::Lagging),
        DatacenterHealth::Degraded(Degradation::Leaderless),
        DatacenterHealth::Degraded(Degradation::OneWay),
        DatacenterHealth::Lost,
        DatacenterHealth::Left,
    ];

    /// Returns the name in logs, metrics and API responses.
    pub fn as_str(self) -> &'static str {
        match self {
            DatacenterHealth::Healthy => "healthy",
            DatacenterHealth::Degraded(Degradation::Unseen) => "unseen",
            DatacenterHealth::Degraded(Degradation::Partial) => "partial",
            DatacenterHealth::Degraded(Degradation::Lossy) => "lossy",
            DatacenterHealth::Degraded(Degradation::Slow) => "slow",
            DatacenterHealth::Degraded(Degradation::Lagging) => "lagging",
            DatacenterHealth::Degraded(Degradation::Leaderless) => "leaderless",
            DatacenterHealth::Degraded(Degradation::OneWay) => "one-way",
            DatacenterHealth::Lost => "lost",
            DatacenterHealth::Left => "left",
        }
    }

    /// Returns `None` for a name that only a later version knows.
    pub fn from_name(name: &str) -> Option<Self> {
        Self::ALL.into_iter().find(|health| health.as_str() == name)
    }

    /// Returns whether the datacenter has a problem. `Left` and `Unseen` do not count as problems.
    pub fn is_unhealthy(self) -> bool {
        match self {
            DatacenterHealth::Healthy
            | DatacenterHealth::Left
            | DatacenterHealth::Degraded(Degradation::Unseen) => false,
            DatacenterHealth::Lost | DatacenterHealth::Degraded(_) => true,
        }
    }

    /// Returns whether requests should be sent there.
    pub fn accepts_requests(self) -> bool {
        match self {
            DatacenterHealth::Degraded(Degradation::OneWay)
            | DatacenterHealth::Lost
            | DatacenterHealth::Left => false,
            DatacenterHealth::Healthy | DatacenterHealth::Degraded(_) => true,
        }
    }
}

/// The health of a datacenter, since when, and why.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct HealthVerdict {
    pub health: DatacenterHealth,
    /// When the datacenter got this health, on the federation's clock.
    pub since: Duration,
    /// The observations, and which servers made them.
    pub evidence: String,
}

/// The state of a connection to a server.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum PathStatus {
    /// It responds.
    Up,
    /// It does not respond, although it did before or should by now.
    Down,
    /// Too early to tell.
    Unknown,
}

/// What one observer knows about one server.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Observation {
    pub path: PathStatus,
    /// How long `path` has been unchanged.
    pub age: Duration,
    /// Why the server is down; empty if it is not.
    pub reason: String,
    /// `None` while packets arrive as usual.
    pub silence: Option<Silence>,
    /// Whether the server tries to connect: then it is alive, even if it can't be reached.
    pub inbound_attempt: bool,
    pub rtt: Option<Duration>,
    /// The number of recent heartbeats.
    pub heartbeats: u32,
    /// How many of `heartbeats` were lost.
    pub heartbeats_lost: u32,
    /// The latest heartbeat payload, if the server is up.
    pub heartbeat: Option<Heartbeat>,
}

impl Observation {
    /// Nothing is known yet.
    pub const UNKNOWN: Self = Self {
        path: PathStatus::Unknown,
        age: Duration::ZERO,
        reason: String::new(),
        silence: None,
        inbound_attempt: false,
        rtt: None,
        heartbeats: 0,
        heartbeats_lost: 0,
        heartbeat: None,
    };

    /// Marks a connection as down that is silent but still open. That is what operators expect to
    /// see when the silence has made its datacenter lost.
    pub(crate) fn count_silence_as_down(&mut self) {
        if let (PathStatus::Up, Some(silence)) = (self.path, self.silence) {
            self.path = PathStatus::Down;
            self.age = silence.lasted;
            self.reason = silence::REASON.to_owned();
        }
    }
}

/// What the local servers have observed about one remote server.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct ObservedServer {
    /// Whether the server has announced that it leaves the WAN pool.
    pub left: bool,
    /// The current observations, by the local server that made them.
    pub observations: BTreeMap<NodeName, Observation>,
}

/// What the local servers have observed about one remote datacenter.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct DatacenterObservations {
    /// The number of available observers, including this server.
    pub observers: usize,
    pub servers: BTreeMap<NodeName, ObservedServer>,
    /// How far this server's mirror of the datacenter is behind.
    pub mirror_lag: Duration,
}

/// A change of a datacenter's health.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct HealthChange {
    pub dc: Datacenter,
    /// The previous health.
    pub before: DatacenterHealth,
    /// How long the previous health lasted.
    pub lasted: Duration,
    pub verdict: HealthVerdict,
}

#[cfg(test)]
mod tests;
