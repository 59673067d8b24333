//! Combines the observations of all observers at one moment, and describes them.

use std::time::Duration;

use topology::NodeName;

use super::{
    DOWN_MIN, DatacenterHealth, DatacenterObservations, Degradation, LEADERLESS_RECOVERY_MIN,
    LOSSY_HEARTBEATS_MIN, LOSSY_PERCENT_CLEARED, LOSSY_PERCENT_MIN, OBSERVERS_MIN, Observation,
    ObservedServer, PathStatus, RECOVERY_MIN, silence,
};

/// The status of one server that the observers agree on.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum AgreedStatus {
    /// No observer has seen the server down for [`DOWN_MIN`], and at least one sees it up or only
    /// briefly down.
    Up,
    /// Enough observers have seen the server down for [`DOWN_MIN`], and none sees it up. Or the
    /// whole datacenter is silent.
    Down,
    /// Some observers have seen the server down for [`DOWN_MIN`], but too few, or another observer
    /// sees it up.
    Disputed,
    /// No observer has a result yet.
    Unknown,
}

/// The status of all servers that have not left.
pub(super) struct ObserverTally<'a> {
    servers: Vec<(&'a NodeName, &'a ObservedServer, AgreedStatus)>,
    /// The number of servers that have left.
    left: usize,
    /// Whether all servers have been silent for longer than a pause.
    pub(super) is_silent: bool,
    /// Whether any observer has a working connection.
    pub(super) is_any_up: bool,
    /// Whether any server that is up knows a leader; `None` if none has reported yet.
    pub(super) leader_known: Option<bool>,
    /// The shortest round trip of all connections that are up. Using the shortest means that a long
    /// transfer on one connection does not make the datacenter slow.
    pub(super) shortest_rtt: Option<Duration>,
    pub(super) mirror_lag: Duration,
    heartbeats: u32,
    heartbeats_lost: u32,
}

impl<'a> ObserverTally<'a> {
    pub(super) fn of(observations: &'a DatacenterObservations) -> Self {
        let needed = observations.observers.clamp(1, OBSERVERS_MIN);
        let present = || observations.servers.iter().filter(|(_, server)| !server.left);
        let all = || present().flat_map(|(_, server)| server.observations.values());
        let up = || all().filter(|seen| seen.path == PathStatus::Up);

        // The loss is counted on the connections that are up. If there are none, the last counts of
        // the failed connections are used.
        let is_any_up = up().next().is_some();
        let counted = || all().filter(|seen| seen.path == PathStatus::Up || !is_any_up);

        let is_silent = silence::are_all_silent(present().map(|(_, server)| server));
        let status =
            |server| if is_silent { AgreedStatus::Down } else { agreed_status(server, needed) };

        Self {
            servers: present().map(|(name, server)| (name, server, status(server))).collect(),
            is_silent,
            is_any_up,
            left: observations.servers.len() - present().count(),
            leader_known: up()
                .filter_map(|seen| seen.heartbeat.as_ref())
                .map(|heartbeat| heartbeat.leader_known)
                .max(),
            shortest_rtt: up().filter_map(|seen| seen.rtt).min(),
            mirror_lag: observations.mirror_lag,
            heartbeats: counted().map(|seen| seen.heartbeats).sum(),
            heartbeats_lost: counted().map(|seen| seen.heartbeats_lost).sum(),
        }
    }

    /// Returns the health without considering the previous one.
    pub(super) fn health(&self) -> DatacenterHealth {
        if self.servers.is_empty() {
            return if self.left > 0 {
                DatacenterHealth::Left
            } else {
                DatacenterHealth::Degraded(Degradation::Unseen)
            };
        }

        if self.all(AgreedStatus::Down) {
            return match self.with_inbound_attempts().next() {
                Some(_) => DatacenterHealth::Degraded(Degradation::OneWay),
                None => DatacenterHealth::Lost,
            };
        }
        if self.all(AgreedStatus::Unknown) {
            return DatacenterHealth::Degraded(Degradation::Unseen);
        }
        if self
            .servers
            .iter()
            .any(|(_, _, status)| matches!(status, AgreedStatus::Down | AgreedStatus::Disputed))
        {
            return DatacenterHealth::Degraded(Degradation::Partial);
        }
        DatacenterHealth::Healthy
    }

    /// Returns whether a lost datacenter has recovered.
    pub(super) fn is_recovered(&self) -> bool {
        let needed =
            if self.leader_known == Some(true) { RECOVERY_MIN } else { LEADERLESS_RECOVERY_MIN };
        self.servers
            .iter()
            .flat_map(|(_, server, _)| server.observations.values())
            .any(|seen| seen.path == PathStatus::Up && seen.silence.is_none() && seen.age >= needed)
    }

    /// Returns whether the heartbeat loss is too high. A datacenter that is already lossy has a
    /// lower limit, so that its health does not flap.
    pub(super) fn is_lossy(&self, was_lossy: bool) -> bool {
        let bound = if was_lossy { LOSSY_PERCENT_CLEARED } else { LOSSY_PERCENT_MIN };
        self.heartbeats_lost * 100 >= bound * self.heartbeats.max(LOSSY_HEARTBEATS_MIN)
    }

    /// Describes the observations that explain a health.
    pub(super) fn evidence(&self, health: DatacenterHealth, usual_rtt: Duration) -> String {
        let up = self.up();
        let total = self.servers.len();
        match health {
            DatacenterHealth::Left => format!("all {} servers left", self.left),
            DatacenterHealth::Degraded(Degradation::Unseen) => "not connected yet".to_owned(),
            DatacenterHealth::Healthy => format!("{up} of {total} servers up"),
            DatacenterHealth::Degraded(Degradation::Lossy) => format!(
                "{up} of {total} servers up, {} % of {} heartbeats lost",
                self.loss(),
                self.heartbeats
            ),
            DatacenterHealth::Degraded(Degradation::Slow) => format!(
                "{up} of {total} servers up, a round trip takes {} ms, usually at most {} ms",
                self.shortest_rtt.unwrap_or_default().as_millis(),
                usual_rtt.as_millis().max(1)
            ),
            DatacenterHealth::Degraded(Degradation::Lagging) => format!(
                "{up} of {total} servers up, but the mirror is {} s behind: the line may be too thin for the changes, or the datacenter was rebuilt",
                self.mirror_lag.as_secs()
            ),
            DatacenterHealth::Degraded(Degradation::Leaderless)
                if self.leader_known == Some(true) =>
            {
                format!("{up} of {total} servers up, there is a leader again")
            }
            DatacenterHealth::Degraded(Degradation::Leaderless) => {
                format!("{up} of {total} servers up, none knows a leader")
            }
            DatacenterHealth::Lost
            | DatacenterHealth::Degraded(Degradation::Partial | Degradation::OneWay)
                if up == total =>
            {
                format!("{total} of {total} servers up again, waiting until this lasts")
            }
            DatacenterHealth::Degraded(Degradation::OneWay) => {
                let connecting: Vec<&str> =
                    self.with_inbound_attempts().map(NodeName::as_str).collect();
                format!(
                    "{} trying to connect but unreachable; {}",
                    connecting.join(", "),
                    self.describe_down_servers()
                )
            }
            DatacenterHealth::Lost | DatacenterHealth::Degraded(Degradation::Partial) => {
                self.describe_down_servers()
            }
        }
    }

    /// Describes a line that has only just become normal.
    pub(super) fn describe_recovery(&self) -> String {
        format!(
            "{} of {} servers up, normal again, waiting until this lasts",
            self.up(),
            self.servers.len()
        )
    }

    fn all(&self, status: AgreedStatus) -> bool {
        self.servers.iter().all(|(_, _, agreed)| *agreed == status)
    }

    fn up(&self) -> usize {
        self.servers.iter().filter(|(_, _, status)| *status == AgreedStatus::Up).count()
    }

    /// Returns the servers that try to connect.
    fn with_inbound_attempts(&self) -> impl Iterator<Item = &'a NodeName> {
        let inbound_attempt =
            |server: &ObservedServer| server.observations.values().any(|seen| seen.inbound_attempt);
        self.servers
            .iter()
            .filter(move |(_, server, _)| inbound_attempt(server))
            .map(|(name, ..)| *name)
    }

    /// Returns the percentage of lost heartbeats.
    fn loss(&self) -> u32 {
        (self.heartbeats_lost * 100).checked_div(self.heartbeats).unwrap_or(0)
    }

    /// Names the servers that are down, grouped by the reason and who reports it.
    fn describe_down_servers(&self) -> String {
        let mut groups: Vec<(String, Vec<&str>)> = Vec::new();
        for (name, server, status) in &self.servers {
            if !matches!(status, AgreedStatus::Down | AgreedStatus::Disputed) {
                continue;
            }
            let failure = describe_failure(server, *status);
            match groups.iter_mut().find(|(known, _)| *known == failure) {
                Some((_, names)) => names.push(name.as_str()),
                None => groups.push((failure, vec![name.as_str()])),
            }
        }
        let down: usize = groups.iter().map(|(_, names)| names.len()).sum();
        let groups: Vec<String> = groups
            .iter()
            .map(|(failure, names)| format!("{} ({failure})", names.join(", ")))
            .collect();
        format!("{down} of {} servers down: {}", self.servers.len(), groups.join("; "))
    }
}

/// Combines the observations of one server. `needed` observers must agree that it is down.
fn agreed_status(server: &ObservedServer, needed: usize) -> AgreedStatus {
    let count = |test: &dyn Fn(&Observation) -> bool| {
        server.observations.values().filter(|s| test(s)).count()
    };
    let down = count(&|seen| seen.path == PathStatus::Down && seen.age >= DOWN_MIN);
    let up = count(&|seen| seen.path == PathStatus::Up);
    let briefly_down = count(&|seen| seen.path == PathStatus::Down && seen.age < DOWN_MIN);
    match (up, down) {
        (0, down) if down >= needed => AgreedStatus::Down,
        (0, 0) if briefly_down == 0 => AgreedStatus::Unknown,
        (_, 0) => AgreedStatus::Up,
        _ => AgreedStatus::Disputed,
    }
}

/// Describes why a server is down, and which observers report it.
fn describe_failure(server: &ObservedServer, status: AgreedStatus) -> String {
    let mut observers: Vec<&str> = Vec::new();
    let mut reason = "";
    for (observer, seen) in &server.observations {
        let is_silent = status == AgreedStatus::Down && seen.silence.is_some();
        if seen.path != PathStatus::Down && !is_silent {
            continue;
        }
        observers.push(observer.as_str());
        if !seen.reason.is_empty() {
            reason = &seen.reason;
        } else if reason.is_empty() && seen.path == PathStatus::Up {
            reason = silence::REASON;
        }
    }
    let disputed = if status == AgreedStatus::Disputed { ", not by all" } else { "" };
    let why = if reason.is_empty() { "no path" } else { reason };
    format!("{why}; seen by {}{disputed}", observers.join(", "))
}
