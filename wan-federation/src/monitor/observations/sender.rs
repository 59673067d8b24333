//! Decides which observations to send to which local peer, and when.
//!
//! Pure. A peer that has just become reachable, or missed a message, receives all observations. The
//! others receive significant changes immediately, and everything at an interval.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use bytes::Bytes;
use topology::NodeName;

use super::{ObservationSequence, Observations, is_significant};
use crate::{health::Observation, monitor::assignment::ServerKey};

/// How often all observations are sent. Values that are only displayed can be this old.
pub(crate) const FULL_INTERVAL: Duration = Duration::from_secs(10);

/// How long the observations of a peer are used after its last message. By then, two of its full
/// updates are missing, although the peer is reachable.
pub(crate) const OBSERVATION_TTL: Duration = Duration::from_secs(25);

#[derive(Debug, Default)]
pub(crate) struct ObservationSender {
    sequence: ObservationSequence,
    /// The observations as of their last significant change. The peers in `up_to_date` know them.
    sent: BTreeMap<ServerKey, Observation>,
    last_full: Option<Duration>,
    /// The peers that only need changes. All other peers get a full update at the next step.
    up_to_date: BTreeSet<NodeName>,
}

impl ObservationSender {
    /// `boot` must increase with every start of this server.
    pub(crate) fn new(boot: u64) -> Self {
        Self { sequence: (boot, 0), ..Self::default() }
    }

    /// Returns the messages to send now; `peers` are the reachable peers.
    pub(crate) fn step(
        &mut self,
        now: Duration,
        seen: &BTreeMap<ServerKey, Observation>,
        peers: &BTreeSet<NodeName>,
    ) -> Vec<(NodeName, Bytes)> {
        self.sequence.1 += 1;
        self.up_to_date.retain(|name| peers.contains(name));
        if self.last_full.is_none_or(|at| now >= at + FULL_INTERVAL) {
            self.last_full = Some(now);
            self.up_to_date.clear();
        }
        let removed = self.sent.keys().any(|key| !seen.contains_key(key));
        if removed {
            // Only a full update can remove an observation. That is rarely needed: when the
            // assignment changes, or a server leaves.
            self.up_to_date.clear();
        }

        let changed: BTreeMap<ServerKey, Observation> = seen
            .iter()
            .filter(|(key, current)| {
                self.sent.get(*key).is_none_or(|before| is_significant(before, current))
            })
            .map(|(key, seen)| (key.clone(), seen.clone()))
            .collect();

        let sequence = self.sequence;
        let encode = |is_full, servers| Observations { sequence, is_full, servers }.encode();
        let mut messages = Vec::new();
        if !changed.is_empty() && !self.up_to_date.is_empty() {
            let body = encode(false, changed.clone());
            messages.extend(self.up_to_date.iter().map(|name| (name.clone(), body.clone())));
        }
        if self.up_to_date.len() < peers.len() {
            let body = encode(true, seen.clone());
            let others = peers.difference(&self.up_to_date);
            messages.extend(others.map(|name| (name.clone(), body.clone())));
            self.up_to_date.clone_from(peers);
        }

        if removed {
            self.sent.clone_from(seen);
        } else {
            self.sent.extend(changed);
        }
        messages
    }

    /// Records that a peer did not receive a message.
    pub(crate) fn mark_undelivered(&mut self, peer: &NodeName) {
        self.up_to_date.remove(peer);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::health::PathStatus;

    const SECOND: Duration = Duration::from_secs(1);

    fn seen(paths: &[(&str, PathStatus)]) -> BTreeMap<ServerKey, Observation> {
        let one = |(name, path): &(&str, PathStatus)| {
            let key = ("dc2".parse().unwrap(), name.parse().unwrap());
            (key, Observation { path: *path, ..Observation::UNKNOWN })
        };
        paths.iter().map(one).collect()
    }

    fn peers(names: &[&str]) -> BTreeSet<NodeName> {
        names.iter().map(|name| name.parse().unwrap()).collect()
    }

    /// Formats messages as `a2 full b1 b2`.
    fn format_messages(messages: Vec<(NodeName, Bytes)>) -> Vec<String> {
        let show = |(name, body): (NodeName, Bytes)| {
            let observations = Observations::decode(&body).unwrap();
            let kind = if observations.is_full { "full" } else { "changes" };
            let nodes: Vec<&str> =
                observations.servers.keys().map(|(_, node)| node.as_str()).collect();
            format!("{name} {kind} {}", nodes.join(" "))
        };
        messages.into_iter().map(show).collect()
    }

    #[test]
    fn sends_full_update_then_changes_and_full_update_at_interval() {
        let mut sender = ObservationSender::new(1);
        let all = peers(&["a2", "a3"]);
        let healthy = seen(&[("b1", PathStatus::Up), ("b2", PathStatus::Up)]);
        let mut step = |now, seen: &BTreeMap<ServerKey, Observation>| {
            format_messages(sender.step(now, seen, &all))
        };
        assert_eq!(step(SECOND, &healthy), ["a2 full b1 b2", "a3 full b1 b2"]);
        assert!(step(SECOND * 2, &healthy).is_empty());
        let worse = seen(&[("b1", PathStatus::Up), ("b2", PathStatus::Down)]);
        assert_eq!(step(SECOND * 3, &worse), ["a2 changes b2", "a3 changes b2"]);
        assert!(step(SECOND * 4, &worse).is_empty());
        assert_eq!(step(SECOND * 11, &worse), ["a2 full b1 b2", "a3 full b1 b2"]);
    }

    #[test]
    fn new_peers_and_those_with_missed_message_get_full_update() {
        let mut sender = ObservationSender::new(1);
        let healthy = seen(&[("b1", PathStatus::Up)]);
        sender.step(SECOND, &healthy, &peers(&["a2"]));
        let messages = sender.step(SECOND * 2, &healthy, &peers(&["a2", "a3"]));
        assert_eq!(format_messages(messages), ["a3 full b1"]);
        sender.mark_undelivered(&"a2".parse().unwrap());
        let messages = sender.step(SECOND * 3, &healthy, &peers(&["a2", "a3"]));
        assert_eq!(format_messages(messages), ["a2 full b1"]);
    }

    #[test]
    fn unmonitored_server_is_missing_in_full_update() {
        let mut sender = ObservationSender::new(1);
        let all = peers(&["a2"]);
        sender.step(SECOND, &seen(&[("b1", PathStatus::Up), ("b2", PathStatus::Up)]), &all);
        let messages = sender.step(SECOND * 2, &seen(&[("b1", PathStatus::Up)]), &all);
        assert_eq!(format_messages(messages), ["a2 full b1"]);
        assert!(sender.step(SECOND * 3, &seen(&[("b1", PathStatus::Up)]), &all).is_empty());
    }
}
