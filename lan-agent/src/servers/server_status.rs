//! The reachability of the servers, known before a request is sent.
//!
//! A client agent is connected while it has a connection to a server, a server while it knows a
//! leader. Servers include in every heartbeat whether they know one ([`heartbeat_payload`]).

use std::{sync::Arc, time::Duration};

use bytes::Bytes;
use tokio::{
    sync::watch,
    time::{Instant, timeout_at},
};
use topology::{NodeRole, gossip::SMALL_POOL_MAX};
use transport::{PeerPath, RARE_HEARTBEAT_INTERVAL};

/// How long an agent without a connection looks for another server before it counts as
/// disconnected: several round trips and handshakes of any LAN.
pub(super) const SEARCH_TIMEOUT: Duration = Duration::from_millis(250);

/// Interval of heartbeats, unless they are rare.
pub(super) const HEARTBEAT_INTERVAL: Duration = Duration::from_millis(500);

/// Silence after which an agent also connects to the other servers: two heartbeats.
pub(super) const PROBE_AFTER: Duration = Duration::from_millis(1200);

/// Silence after which requests no longer wait for a server: three heartbeats. The connection is
/// closed slightly later.
pub(super) const SILENT_AFTER: Duration = Duration::from_millis(1700);

/// Maximum time until a lost connection or leader is noticed. Data may have been outdated for this
/// long before.
pub(crate) const DETECTION_TIME_MAX: Duration = Duration::from_secs(2);

/// How long a problem lasts before it is logged as one: longer than the restart of a server and the
/// election of a leader. Requests are repeated or wait in the meantime.
pub const REPORTED_AFTER: Duration = Duration::from_secs(3);

/// Heartbeat payload of a server with and without a leader.
const LEADER_KNOWN: Bytes = Bytes::from_static(&[1]);
const LEADER_UNKNOWN: Bytes = Bytes::from_static(&[0]);

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ServerStatus {
    pub reachability: Reachability,
    pub since: Instant,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Reachability {
    /// At least one server has a leader.
    Connected,
    /// No server has a leader. Only stale reads are possible.
    Leaderless,
    /// No server is reachable, with the reason.
    Disconnected(Arc<str>),
}

impl ServerStatus {
    /// Returns the status before the first connection.
    pub fn initial(now: Instant) -> Self {
        let why = "this agent does not know any server of its datacenter".into();
        Self { reachability: Reachability::Disconnected(why), since: now }
    }

    pub fn is_connected(&self) -> bool {
        self.reachability == Reachability::Connected
    }

    /// Returns the reason if no server is reachable.
    pub fn disconnect_reason(&self) -> Option<&Arc<str>> {
        match &self.reachability {
            Reachability::Disconnected(why) => Some(why),
            Reachability::Connected | Reachability::Leaderless => None,
        }
    }

    /// Updates the status. Returns whether the state changed; a different reason alone does not
    /// count.
    pub fn update(&mut self, reachability: Reachability, now: Instant) -> bool {
        let same =
            std::mem::discriminant(&self.reachability) == std::mem::discriminant(&reachability);
        if !same {
            self.since = now;
        }
        self.reachability = reachability;
        !same
    }
}

impl Reachability {
    /// State names, as shown to operators.
    pub const NAMES: [&str; 3] = ["connected", "leaderless", "cut off"];

    /// Returns the state name, as shown to operators.
    pub fn as_str(&self) -> &'static str {
        let [connected, leaderless, disconnected] = Self::NAMES;
        match self {
            Reachability::Connected => connected,
            Reachability::Leaderless => leaderless,
            Reachability::Disconnected(_) => disconnected,
        }
    }
}

/// Returns the heartbeat payload of a server.
pub fn heartbeat_payload(leader_known: bool) -> Bytes {
    if leader_known { LEADER_KNOWN } else { LEADER_UNKNOWN }
}

/// Derives the state from the heartbeats of the reachable servers; `None` if there are none.
/// Unknown payloads of newer versions count as having a leader, because a request will show it. So
/// does a missing payload, unless other servers have sent one: new connections have not received a
/// heartbeat yet.
pub fn from_heartbeats(payloads: &[&[u8]]) -> Option<Reachability> {
    let leaderless = |payload: &[u8]| payload == LEADER_UNKNOWN.as_ref();
    let mut known = payloads.iter().filter(|payload| !payload.is_empty()).peekable();
    match payloads {
        [] => None,
        _ if known.peek().is_some() && known.all(|payload| leaderless(payload)) => {
            Some(Reachability::Leaderless)
        }
        _ => Some(Reachability::Connected),
    }
}

/// Returns how much later than [`DETECTION_TIME_MAX`] an agent may notice a failure in a pool of this size.
pub(crate) fn detection_delay(role: NodeRole, members: usize) -> Duration {
    let pings_rarely = role == NodeRole::Client && members > SMALL_POOL_MAX;
    if pings_rarely { RARE_HEARTBEAT_INTERVAL } else { Duration::ZERO }
}

/// Returns since when a server is silent. The time in which it was not pinged does not count.
pub(crate) fn silent_since(path: &PeerPath, now: Instant) -> Instant {
    let expected = path.unanswered_since.unwrap_or(now).checked_sub(HEARTBEAT_INTERVAL);
    path.last_heard.max(expected).unwrap_or(now)
}

/// Waits until the state differs from the last one that was reported: immediately for a connection,
/// after [`REPORTED_AFTER`] for a problem. Returns the new state; `None` if there are no more changes.
pub(crate) async fn next_report(
    changes: &mut watch::Receiver<ServerStatus>,
    reported: &Reachability,
) -> Option<Reachability> {
    loop {
        let ServerStatus { reachability, since } = changes.borrow_and_update().clone();
        let changed = if reachability.as_str() == reported.as_str() {
            changes.changed().await
        } else if reachability == Reachability::Connected {
            return Some(reachability);
        } else {
            match timeout_at(since + REPORTED_AFTER, changes.changed()).await {
                Ok(changed) => changed,
                Err(_) => return Some(reachability),
            }
        };
        changed.ok()?;
    }
}

#[cfg(test)]
mod tests {
    use tokio::time::advance;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn only_lasting_problems_are_reported() {
        use Reachability::{Connected, Leaderless};
        let set = |status: &watch::Sender<ServerStatus>, reachability| {
            status.send_modify(|status| {
                status.update(reachability, Instant::now());
            });
        };
        let (status, mut changes) = watch::channel(ServerStatus::initial(Instant::now()));
        let initial = changes.borrow().reachability.clone();
        set(&status, Connected);
        assert_eq!(next_report(&mut changes, &initial).await, Some(Connected));
        set(&status, Leaderless);
        let election = async {
            advance(Duration::from_secs(1)).await;
            set(&status, Connected);
            advance(Duration::from_secs(60)).await;
            set(&status, Leaderless);
        };
        let start = Instant::now();
        let (reported, ()) = tokio::join!(next_report(&mut changes, &Connected), election);
        assert_eq!(reported, Some(Leaderless));
        assert_eq!(start.elapsed(), Duration::from_secs(61) + REPORTED_AFTER);
        set(&status, Connected);
        assert_eq!(next_report(&mut changes, &Leaderless).await, Some(Connected));
    }

    #[test]
    fn one_server_with_a_leader_is_enough() {
        let led = heartbeat_payload(true);
        let leaderless = heartbeat_payload(false);
        assert_eq!(from_heartbeats(&[&leaderless, &led]), Some(Reachability::Connected));
        assert_eq!(from_heartbeats(&[&leaderless, &leaderless]), Some(Reachability::Leaderless));
        assert_eq!(
            from_heartbeats(&[&leaderless, b""]),
            Some(Reachability::Leaderless),
            "no heartbeat received yet"
        );
        assert_eq!(from_heartbeats(&[b"", &led, &leaderless]), Some(Reachability::Connected));
        assert_eq!(from_heartbeats(&[b""]), Some(Reachability::Connected));
        assert_eq!(from_heartbeats(&[&leaderless, b"\x02later"]), Some(Reachability::Connected));
        assert_eq!(from_heartbeats(&[b"\x02later"]), Some(Reachability::Connected));
        assert_eq!(from_heartbeats(&[]), None);
    }

    #[test]
    fn status_age_ignores_a_changed_reason() {
        let start = Instant::now();
        let later = start + Duration::from_secs(1);
        let mut status = ServerStatus::initial(start);
        assert!(!status.update(Reachability::Disconnected("other".into()), later));
        assert_eq!(
            (status.since, status.disconnect_reason().map(|it| &**it)),
            (start, Some("other"))
        );
        assert!(status.update(Reachability::Connected, later));
        assert_eq!((status.since, status.is_connected()), (later, true));
    }
}
