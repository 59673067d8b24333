//! Ranks the servers of a datacenter for a request.
//!
//! A pure function. Requests for the leader go to the leader, then to a server that knows it. Other
//! requests go to the nearest server; servers at about the same distance share the load.
//! Unreachable servers come last. Not all servers are monitored all the time: one that still has to
//! be dialled counts as usable as long as no other server of its datacenter is unreachable.

use std::time::Duration;

use topology::NodeName;

use crate::{
    health::{DatacenterHealth, Degradation},
    protocol::envelope::EnvelopeConsistency,
};

/// Servers within this margin of the nearest one count as equally near: below it, the load of a
/// server matters more than its distance.
const EQUAL_RTT_MARGIN: Duration = Duration::from_millis(2);

/// What is known about the connection to a server.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum ServerReachability {
    /// It responds to heartbeats.
    Live,
    /// It has missed one or two heartbeats, which is not unusual.
    Delayed,
    /// Connected, but silent for longer than can be explained by packet loss.
    Silent,
    /// Not connected: it is not monitored from here, or is being dialled.
    Dialing,
    /// The connection was lost or could not be established.
    Down,
}

impl ServerReachability {
    /// Returns whether a request may wait for a response from this server.
    pub fn is_responsive(self) -> bool {
        matches!(self, ServerReachability::Live | ServerReachability::Delayed)
    }
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ServerCandidate {
    pub name: NodeName,
    pub reachability: ServerReachability,
    /// `None`: not measured yet.
    pub rtt: Option<Duration>,
    /// Whether the server's last heartbeat says that it is the leader.
    pub is_leader: bool,
    /// Whether the server's last heartbeat says that it knows a leader.
    pub leader_known: bool,
}

/// What a server has to provide for a request.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum ServerRequirement {
    /// The server only has to be reachable.
    Path,
    /// The server must be reachable and know the leader.
    Leader,
}

impl ServerRequirement {
    /// Returns the requirement for a request to a datacenter with this health. Servers without a
    /// leader are only avoided if this lasts longer than an election; during an election, they wait
    /// for the result.
    pub fn of(consistency: EnvelopeConsistency, health: DatacenterHealth) -> Self {
        match (consistency, health) {
            (EnvelopeConsistency::Leader, DatacenterHealth::Degraded(Degradation::Leaderless)) => {
                ServerRequirement::Leader
            }
            _ => ServerRequirement::Path,
        }
    }
}

impl ServerCandidate {
    /// Returns whether the server can handle the request, if it is reachable.
    pub fn meets(&self, requirement: ServerRequirement) -> bool {
        requirement == ServerRequirement::Path || self.leader_known
    }
}

/// Returns whether servers that still have to be dialled can be expected to answer: no server of
/// their datacenter is silent or lost, which might affect all of them.
pub fn none_unreachable(reachabilities: impl IntoIterator<Item = ServerReachability>) -> bool {
    reachabilities.into_iter().all(|reachability| {
        !matches!(reachability, ServerReachability::Silent | ServerReachability::Down)
    })
}

/// Ranks servers, best first, and returns their indexes in `candidates`.
///
/// `spread` is a number that differs between requests; it distributes the load among equally good
/// servers. Servers that are [`ServerReachability::Down`] are omitted if there is any other.
pub fn rank(
    candidates: &[ServerCandidate],
    consistency: EnvelopeConsistency,
    spread: u64,
) -> Vec<usize> {
    let nearest = candidates.iter().filter_map(|candidate| candidate.rtt).min().unwrap_or_default();
    let mut ranked: Vec<usize> = (0..candidates.len()).collect();
    ranked.sort_by_cached_key(|&index| {
        let candidate = &candidates[index];
        let leader_rank = match consistency {
            EnvelopeConsistency::Leader if candidate.is_leader => 0,
            EnvelopeConsistency::Leader if candidate.leader_known => 1,
            EnvelopeConsistency::Leader => 2,
            EnvelopeConsistency::Any => 0,
        };
        let rtt = candidate.rtt.unwrap_or(Duration::MAX);
        let distance =
            if rtt <= nearest.saturating_add(EQUAL_RTT_MARGIN) { Duration::ZERO } else { rtt };
        let turn = (index as u64).wrapping_add(spread) % candidates.len() as u64;
        (candidate.reachability, leader_rank, distance, turn)
    });

    if candidates.iter().any(|candidate| candidate.reachability != ServerReachability::Down) {
        ranked.retain(|&index| candidates[index].reachability != ServerReachability::Down);
    }
    ranked
}

/// Returns the round-trip time of a datacenter: the median of its servers' times, or the larger of
/// the two middle ones. `None` if there are no times.
pub fn median_rtt(mut rtts: Vec<Duration>) -> Option<Duration> {
    rtts.sort();
    rtts.get(rtts.len() / 2).copied()
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn server(name: &str, reachability: ServerReachability, millis: u64) -> ServerCandidate {
        ServerCandidate {
            name: NodeName::new(name).unwrap(),
            reachability,
            rtt: Some(Duration::from_millis(millis)),
            is_leader: false,
            leader_known: true,
        }
    }

    fn names(
        candidates: &[ServerCandidate],
        consistency: EnvelopeConsistency,
        spread: u64,
    ) -> Vec<&str> {
        rank(candidates, consistency, spread)
            .into_iter()
            .map(|index| candidates[index].name.as_str())
            .collect()
    }

    #[test]
    fn leader_comes_first_if_required() {
        let mut servers = [
            server("a", ServerReachability::Live, 10),
            server("b", ServerReachability::Live, 200),
            server("c", ServerReachability::Live, 90),
        ];
        servers[1].is_leader = true;
        assert_eq!(names(&servers, EnvelopeConsistency::Leader, 0), ["b", "a", "c"]);
    }

    #[test]
    fn server_that_knows_leader_is_preferred() {
        let mut servers =
            [server("a", ServerReachability::Live, 10), server("b", ServerReachability::Live, 200)];
        servers[0].leader_known = false;
        assert_eq!(names(&servers, EnvelopeConsistency::Leader, 0), ["b", "a"]);
    }

    #[test]
    fn nearest_server_comes_first_for_any_server() {
        let servers = [
            server("a", ServerReachability::Live, 90),
            server("b", ServerReachability::Live, 10),
            server("c", ServerReachability::Live, 50),
        ];
        assert_eq!(names(&servers, EnvelopeConsistency::Any, 5), ["b", "c", "a"]);
    }

    #[test]
    fn equally_near_servers_share_the_load() {
        let servers =
            [server("a", ServerReachability::Live, 10), server("b", ServerReachability::Live, 11)];
        assert_ne!(
            names(&servers, EnvelopeConsistency::Any, 0)[0],
            names(&servers, EnvelopeConsistency::Any, 1)[0]
        );
    }

    #[test]
    fn silent_leader_comes_after_live_follower() {
        let mut servers = [
            server("a", ServerReachability::Silent, 10),
            server("b", ServerReachability::Live, 10),
        ];
        servers[0].is_leader = true;
        assert_eq!(names(&servers, EnvelopeConsistency::Leader, 0), ["b", "a"]);
    }

    #[test]
    fn down_servers_are_only_ranked_if_all_are_down() {
        let mut servers = [
            server("a", ServerReachability::Down, 10),
            server("b", ServerReachability::Dialing, 10),
        ];
        assert_eq!(names(&servers, EnvelopeConsistency::Any, 0), ["b"]);
        servers[1].reachability = ServerReachability::Down;
        assert_eq!(names(&servers, EnvelopeConsistency::Any, 0).len(), 2);
    }

    #[test]
    fn silent_or_down_server_counts_as_unreachable() {
        assert!(none_unreachable([
            ServerReachability::Dialing,
            ServerReachability::Delayed,
            ServerReachability::Live
        ]));
        for unreachable in [ServerReachability::Silent, ServerReachability::Down] {
            assert!(
                !none_unreachable([ServerReachability::Dialing, unreachable]),
                "{unreachable:?}"
            );
        }
    }

    #[test]
    fn server_without_leader_is_excluded_if_datacenter_is_leaderless() {
        let mut one = server("a", ServerReachability::Live, 10);
        let leaderless = DatacenterHealth::Degraded(Degradation::Leaderless);
        assert!(one.meets(ServerRequirement::of(EnvelopeConsistency::Leader, leaderless)));
        one.leader_known = false;
        assert!(!one.meets(ServerRequirement::of(EnvelopeConsistency::Leader, leaderless)));
        assert!(one.meets(ServerRequirement::of(EnvelopeConsistency::Any, leaderless)));
        assert!(
            one.meets(ServerRequirement::of(
                EnvelopeConsistency::Leader,
                DatacenterHealth::Healthy
            ))
        );
    }

    #[test]
    fn median_of_two_is_the_larger() {
        let [low, high] = [Duration::from_millis(1), Duration::from_millis(2)];
        assert_eq!(median_rtt(vec![high, low]), Some(high));
        assert_eq!(median_rtt(Vec::new()), None);
    }

    fn candidate() -> impl Strategy<Value = ServerCandidate> {
        let reachability = prop_oneof![
            Just(ServerReachability::Live),
            Just(ServerReachability::Delayed),
            Just(ServerReachability::Silent),
            Just(ServerReachability::Dialing),
            Just(ServerReachability::Down)
        ];
        (reachability, proptest::option::of(0u64..400), any::<bool>(), any::<bool>()).prop_map(
            |(reachability, rtt, is_leader, leader_known)| ServerCandidate {
                rtt: rtt.map(Duration::from_millis),
                is_leader,
                leader_known,
                ..server("x", reachability, 0)
            },
        )
    }

    proptest! {
        #[test]
        fn live_servers_come_first_without_duplicates(
            candidates in proptest::collection::vec(candidate(), 0..8),
            leader: bool,
            spread: u64,
        ) {
            let consistency = if leader {
                EnvelopeConsistency::Leader
            } else {
                EnvelopeConsistency::Any
            };
            let ranked = rank(&candidates, consistency, spread);
            prop_assert_eq!(ranked.is_empty(), candidates.is_empty());
            prop_assert!(ranked.is_sorted_by_key(|&index| candidates[index].reachability));
            let mut once = ranked.clone();
            once.sort();
            once.dedup();
            prop_assert_eq!(once.len(), ranked.len());
            if let Some(&first) = ranked.first() {
                let is_live = |c: &ServerCandidate| c.reachability == ServerReachability::Live;
                let live_leader = candidates.iter().any(|c| is_live(c) && c.is_leader);
                prop_assert!(!leader || !live_leader || candidates[first].is_leader);
            }
        }
    }
}
