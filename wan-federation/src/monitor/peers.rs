//! The observations of the local peers.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use topology::NodeName;

use super::{
    assignment::ServerKey,
    observations::{ObservationSequence, Observations, sender::OBSERVATION_TTL},
};
use crate::health::{Observation, PathStatus};

#[derive(Debug, Default)]
pub(super) struct PeerObservations {
    peers: BTreeMap<NodeName, PeerState>,
}

#[derive(Debug, Default)]
struct PeerState {
    received_at: Duration,
    /// The sequence number of the peer's last full update. Messages with a lower number are
    /// outdated.
    last_full: ObservationSequence,
    servers: BTreeMap<ServerKey, TimedObservation>,
}

#[derive(Debug)]
struct TimedObservation {
    observation: Observation,
    received_at: Duration,
    sequence: ObservationSequence,
}

impl PeerObservations {
    /// Stores observations, unless newer ones have arrived before.
    pub(super) fn receive(&mut self, now: Duration, name: NodeName, observations: Observations) {
        let Observations { sequence, is_full, servers } = observations;
        let peer = self.peers.entry(name).or_default();
        if sequence < peer.last_full {
            return;
        }
        peer.received_at = now;
        if is_full {
            peer.last_full = sequence;
            peer.servers.retain(|_, stored| stored.sequence > sequence);
        }
        for (key, observation) in servers {
            if peer.servers.get(&key).is_none_or(|stored| stored.sequence <= sequence) {
                peer.servers
                    .insert(key, TimedObservation { observation, received_at: now, sequence });
            }
        }
    }

    /// Removes peers that are unreachable or have not sent anything recently.
    pub(super) fn retain_reachable(&mut self, now: Duration, present: &BTreeSet<NodeName>) {
        self.peers.retain(|name, peer| {
            present.contains(name) && now.saturating_sub(peer.received_at) <= OBSERVATION_TTL
        });
    }

    /// Returns the number of peers with current observations.
    pub(super) fn count(&self) -> usize {
        self.peers.len()
    }

    /// Returns the current observations of a server, by peer.
    pub(super) fn observations_of(
        &self,
        now: Duration,
        key: &ServerKey,
    ) -> impl Iterator<Item = (&NodeName, Observation)> {
        self.peers.iter().filter_map(move |(name, peer)| {
            let TimedObservation { observation, received_at, .. } = peer.servers.get(key)?;
            let elapsed = now.saturating_sub(*received_at);
            let age = observation.age + elapsed;
            let silence = observation.silence.map(|silence| silence.after(elapsed));
            Some((name, Observation { age, silence, ..observation.clone() }))
        })
    }

    /// Returns whether a peer has a connection to the server that is open, but silent.
    pub(super) fn has_silent_connection(&self, key: &ServerKey) -> bool {
        let stored = self.peers.values().filter_map(|peer| peer.servers.get(key));
        let mut observations = stored.map(|stored| &stored.observation);
        observations.any(|seen| seen.path == PathStatus::Up && seen.silence.is_some())
    }

    /// Returns the most favourable observation of a server: up, then unknown, then down, because a
    /// peer with a connection knows more than one without. Among equal ones, the latest is used.
    pub(super) fn best_observation(&self, key: &ServerKey) -> Option<&Observation> {
        let of = self.peers.values().filter_map(|peer| peer.servers.get(key));
        let rank = |path: PathStatus| match path {
            PathStatus::Up => 2,
            PathStatus::Unknown => 1,
            PathStatus::Down => 0,
        };
        of.max_by_key(|stored| (rank(stored.observation.path), stored.received_at))
            .map(|stored| &stored.observation)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn key(name: &str) -> ServerKey {
        ("dc2".parse().unwrap(), name.parse().unwrap())
    }

    /// Sends observations of a peer; returns the resulting best ones.
    fn receive_from_a2(
        peers: &mut PeerObservations,
        (sequence, is_full): (u64, bool),
        paths: &[(&str, PathStatus)],
    ) -> Vec<(&'static str, PathStatus)> {
        let seen = |(name, path): &(&str, PathStatus)| {
            (key(name), Observation { path: *path, ..Observation::UNKNOWN })
        };
        let servers = paths.iter().map(seen).collect();
        let observations = Observations { sequence: (1, sequence), is_full, servers };
        peers.receive(Duration::ZERO, "a2".parse().unwrap(), observations);
        let best = |name| peers.best_observation(&key(name)).map(|seen| (name, seen.path));
        ["b1", "b2"].into_iter().filter_map(best).collect()
    }

    #[test]
    fn older_observations_are_ignored() {
        let mut peers = PeerObservations::default();
        let up = PathStatus::Up;
        let down = PathStatus::Down;
        let is_full = receive_from_a2(&mut peers, (1, true), &[("b1", up), ("b2", up)]);
        assert_eq!(is_full, [("b1", up), ("b2", up)]);
        assert_eq!(
            receive_from_a2(&mut peers, (3, false), &[("b1", up)]),
            [("b1", up), ("b2", up)]
        );
        let late = receive_from_a2(&mut peers, (2, false), &[("b1", down), ("b2", down)]);
        assert_eq!(late, [("b1", up), ("b2", down)]);
        assert_eq!(
            receive_from_a2(&mut peers, (5, false), &[("b2", up)]),
            [("b1", up), ("b2", up)]
        );
        assert_eq!(receive_from_a2(&mut peers, (4, true), &[("b2", down)]), [("b2", up)]);
        assert_eq!(receive_from_a2(&mut peers, (3, false), &[("b1", up)]), [("b2", up)]);
    }
}
