//! One server of another datacenter: its connection, and the observations of local peers.

use std::{net::SocketAddr, time::Duration};

use tokio::sync::watch;
use transport::HeartbeatRate;

use super::{FIRST_DIAL_TIMEOUT, LinkState, PathReport, SILENT_AFTER, STALE_AFTER};
use crate::{
    health::{
        Observation, PathStatus,
        silence::{DELAYED_AFTER, Silence},
    },
    protocol::heartbeat::Heartbeat,
    routing::ranking::ServerReachability,
};

pub(super) struct TrackedServer {
    pub(super) addr: SocketAddr,
    pub(super) left: bool,
    /// Whether gossip reports the server as alive.
    pub(super) is_alive: bool,
    /// The heartbeat rate of the connection; `Off` if the remote server is not monitored from here.
    pub(super) pace: HeartbeatRate,
    /// The state of this server's own connection; unknown while it is not monitored.
    pub(super) path: PathStatus,
    /// When `path` last changed, or when monitoring started or stopped.
    pub(super) since: Duration,
    /// Whether a heartbeat, or the response to one, is late.
    pub(super) is_answer_delayed: bool,
    /// Why the connection is down; empty if it is not, or if the link gives no reason.
    pub(super) reason: String,
    /// The last known round-trip time, from the own connection or else from a local peer.
    pub(super) rtt: Option<Duration>,
    pub(super) heartbeat: Option<Heartbeat>,
    pub(super) reachability: watch::Sender<ServerReachability>,
    /// Whether the connection has been up since monitoring started. If so, its loss counts as down
    /// at once, without waiting for [`FIRST_DIAL_TIMEOUT`].
    ever_up: bool,
    silence: Option<Silence>,
    inbound_attempt: bool,
    heartbeats: u32,
    heartbeats_lost: u32,
}

impl TrackedServer {
    pub(super) fn new(now: Duration, addr: SocketAddr) -> Self {
        Self {
            addr,
            left: false,
            is_alive: false,
            pace: HeartbeatRate::Off,
            path: PathStatus::Unknown,
            since: now,
            is_answer_delayed: false,
            reason: String::new(),
            rtt: None,
            heartbeat: None,
            reachability: watch::Sender::new(ServerReachability::Dialing),
            ever_up: false,
            silence: None,
            inbound_attempt: false,
            heartbeats: 0,
            heartbeats_lost: 0,
        }
    }

    /// Sets the heartbeat rate. When monitoring starts or stops, the state of the connection
    /// becomes unknown again.
    pub(super) fn set_pace(&mut self, now: Duration, pace: HeartbeatRate) {
        if (self.pace == HeartbeatRate::Off) != (pace == HeartbeatRate::Off) {
            self.path = PathStatus::Unknown;
            self.since = now;
            self.ever_up = false;
        }
        self.pace = pace;
    }

    /// Updates the state. `report` is `None` if the link does not know the server;
    /// `peer_observation` is the best observation of a local peer.
    pub(super) fn update(
        &mut self,
        now: Duration,
        report: Option<&PathReport>,
        peer_observation: Option<&Observation>,
    ) {
        let up = report.filter(|report| report.link == LinkState::Up);
        if self.pace != HeartbeatRate::Off {
            self.update_path(now, up.is_some());
        }

        self.inbound_attempt = report.is_some_and(|report| report.inbound_attempt);
        self.silence = report.and_then(|report| self.current_silence(now, report));
        self.is_answer_delayed = up.is_some_and(|report| {
            report.awaited_for >= Some(DELAYED_AFTER) || self.silence.is_some()
        });
        self.heartbeats = report.map_or(0, |report| report.heartbeats);
        self.heartbeats_lost = report.map_or(0, |report| report.heartbeats_lost);

        let peer_up =
            peer_observation.filter(|peer_observation| peer_observation.path == PathStatus::Up);
        let responsive = up.filter(|report| report.silent_for < STALE_AFTER);
        self.rtt =
            up.and_then(|report| report.rtt).or(peer_up.and_then(|seen| seen.rtt)).or(self.rtt);
        self.heartbeat = match responsive {
            Some(report) => report.heartbeat.clone(),
            None => peer_up.and_then(|peer_observation| peer_observation.heartbeat.clone()),
        };

        self.reason = match (report.map(|report| &report.link), self.path) {
            (Some(LinkState::Down { reason }), PathStatus::Down) => reason.clone(),
            _ => String::new(),
        };
        let reachability = self.current_reachability(up, peer_observation);
        self.reachability
            .send_if_modified(|current| std::mem::replace(current, reachability) != reachability);
    }

    fn update_path(&mut self, now: Duration, up: bool) {
        let waited = self.path == PathStatus::Unknown && now - self.since >= FIRST_DIAL_TIMEOUT;
        let path = if up {
            PathStatus::Up
        } else if self.ever_up || self.path == PathStatus::Down || waited {
            PathStatus::Down
        } else {
            PathStatus::Unknown
        };
        if path != self.path {
            self.path = path;
            self.since = now;
        }
        self.ever_up |= up;
    }

    fn current_silence(&self, now: Duration, report: &PathReport) -> Option<Silence> {
        let silence = |lasted| Silence::new(lasted, report.awaited_for);
        match self.path {
            PathStatus::Up => {
                Some(silence(report.no_packet_for)).filter(|silence| silence.is_unusual())
            }
            // A server that has never been connected has no last packet.
            PathStatus::Down => Some(silence(report.no_packet_for.max(now - self.since))),
            PathStatus::Unknown => None,
        }
    }

    fn current_reachability(
        &self,
        up: Option<&PathReport>,
        peer_observation: Option<&Observation>,
    ) -> ServerReachability {
        let is_down_for_peer = peer_observation.is_some_and(|seen| seen.path == PathStatus::Down);
        match up {
            Some(report) if report.awaited_for >= Some(SILENT_AFTER) => ServerReachability::Silent,
            Some(report) if report.silent_for >= STALE_AFTER => ServerReachability::Silent,
            Some(report) if report.awaited_for >= Some(DELAYED_AFTER) => {
                ServerReachability::Delayed
            }
            Some(_) => ServerReachability::Live,
            None if self.path == PathStatus::Down || is_down_for_peer => ServerReachability::Down,
            None => ServerReachability::Dialing,
        }
    }

    /// Returns this server's own observation.
    pub(super) fn observation(&self, now: Duration) -> Observation {
        Observation {
            path: self.path,
            age: now.saturating_sub(self.since),
            reason: self.reason.clone(),
            silence: self.silence,
            inbound_attempt: self.inbound_attempt,
            rtt: self.rtt,
            heartbeats: self.heartbeats,
            heartbeats_lost: self.heartbeats_lost,
            heartbeat: self.heartbeat.clone().filter(|_| self.path == PathStatus::Up),
        }
    }
}
