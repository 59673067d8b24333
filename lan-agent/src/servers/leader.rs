//! When requests go directly to the leader.
//!
//! ```text
//! few requests      agent ──▶ preferred server ──▶ leader
//! many requests     agent ───────────────────────▶ leader
//! ```
//!
//! Every server forwards requests to the leader. Without this hop, a request takes less time and
//! less CPU. But the leader has to answer the heartbeats of each connection, so only agents that
//! send many such requests connect to it.
//!
//! The preferred server names the leader in its heartbeats ([`heartbeat_payload`]). As soon as it
//! names another one or none, requests go through it again, so that a failed leader delays them no
//! longer than without the direct connection.

use std::time::Duration;

use bytes::Bytes;
use tokio::time::Instant;
use topology::NodeName;

use super::server_status;

/// An agent connects to the leader if it sends this many requests that need it within
/// [`COUNT_INTERVAL`]. Forwarding fewer requests costs less than the heartbeats.
const REQUESTS_MIN: u32 = 100;

const COUNT_INTERVAL: Duration = Duration::from_secs(10);

/// How long the connection to the leader is used after [`REQUESTS_MIN`] was last reached.
const USED_AFTER_DEMAND: Duration = Duration::from_secs(60);

/// How long requests are not sent directly to a leader that did not respond. An election is
/// complete by then.
const AVOIDED_AFTER_SILENCE: Duration = Duration::from_secs(3);

/// Follows the name of the leader in a heartbeat while the datacenter is drained. Agents of earlier versions then find no
/// valid name, and send their requests through their preferred server.
const DRAIN_MARK: &[u8] = b"\xffdrained";

/// Decides whether requests may be sent directly to the leader.
#[derive(Debug, Default)]
pub(super) struct DirectRequests {
    /// When the current interval began, and the number of requests since then.
    counted: Option<(Instant, u32)>,
    worthwhile_until: Option<Instant>,
    avoided_until: Option<Instant>,
}

impl DirectRequests {
    /// Counts a request that needs the leader.
    pub(super) fn count(&mut self, now: Instant) {
        let (began, count) = match self.counted {
            Some((began, count)) if now < began + COUNT_INTERVAL => (began, count + 1),
            _ => (now, 1),
        };
        self.counted = Some((began, count));
        if count >= REQUESTS_MIN {
            self.worthwhile_until = Some(now + USED_AFTER_DEMAND);
        }
    }

    /// Notes that the leader did not respond.
    pub(super) fn avoid(&mut self, now: Instant) {
        self.avoided_until = Some(now + AVOIDED_AFTER_SILENCE);
    }

    /// Returns whether a connection to the leader is worthwhile.
    pub(super) fn are_worthwhile(&self, now: Instant) -> bool {
        self.worthwhile_until.is_some_and(|until| now < until)
    }

    pub(super) fn are_possible(&self, now: Instant) -> bool {
        self.are_worthwhile(now) && self.avoided_until.is_none_or(|until| now >= until)
    }
}

/// Returns the heartbeat payload of a server: whether it knows a leader, and its name. Agents of
/// earlier versions ignore the name.
pub fn heartbeat_payload(leader: Option<&NodeName>) -> Bytes {
    let is_known = server_status::heartbeat_payload(leader.is_some());
    match leader {
        Some(name) => [&is_known, name.as_str().as_bytes()].concat().into(),
        None => is_known,
    }
}

/// Returns the heartbeat payload of a server that knows the leader of a drained datacenter.
pub fn drained_heartbeat_payload(leader: &NodeName) -> Bytes {
    [&heartbeat_payload(Some(leader)), DRAIN_MARK].concat().into()
}

pub(crate) fn has_drain_mark(payload: &[u8]) -> bool {
    payload.ends_with(DRAIN_MARK)
}

/// Returns the leader that a server names in its heartbeats.
pub(crate) fn named_leader(payload: &[u8]) -> Option<NodeName> {
    let name = payload.strip_prefix(&*server_status::heartbeat_payload(true))?;
    let name = name.strip_suffix(DRAIN_MARK).unwrap_or(name);
    NodeName::new(std::str::from_utf8(name).ok()?).ok()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::servers::server_status::{Reachability, from_heartbeats};

    #[test]
    fn only_many_requests_make_a_connection_to_the_leader_worthwhile() {
        let start = Instant::now();
        let mut requests = DirectRequests::default();
        // Many in total, but not within an interval.
        for number in 0..10 * REQUESTS_MIN {
            let now = start + COUNT_INTERVAL * 2 * number / REQUESTS_MIN;
            requests.count(now);
            assert!(!requests.are_worthwhile(now), "{number}");
        }
        let busy = start + Duration::from_secs(1000);
        (0..REQUESTS_MIN).for_each(|_| requests.count(busy));
        assert!(requests.are_possible(busy));
        assert!(!requests.are_worthwhile(busy + USED_AFTER_DEMAND));
        requests.avoid(busy);
        assert!(requests.are_worthwhile(busy) && !requests.are_possible(busy));
        assert!(requests.are_possible(busy + AVOIDED_AFTER_SILENCE));
    }

    #[test]
    fn heartbeats_name_the_leader() {
        let leader: NodeName = "s1".parse().unwrap();
        let payload = heartbeat_payload(Some(&leader));
        assert_eq!(&payload[..], b"\x01s1");
        let drained = drained_heartbeat_payload(&leader);
        assert!(has_drain_mark(&drained) && !has_drain_mark(&payload));
        assert_eq!(named_leader(&drained), named_leader(&payload));
        assert_eq!(named_leader(&payload), Some(leader));
        assert_eq!(from_heartbeats(&[&payload]), Some(Reachability::Connected));
        assert_eq!(from_heartbeats(&[&heartbeat_payload(None)]), Some(Reachability::Leaderless));
        let payloads: [&[u8]; 5] = [b"", b"\x00", b"\x01", b"\x02s1", b"\x01\xff"];
        for unnamed in payloads {
            assert_eq!(named_leader(unnamed), None, "{unnamed:?}");
        }
    }
}
