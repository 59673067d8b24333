//! Selects servers of other datacenters that can relay a request when there is no direct path.
//!
//! A pure function: takes what is known about the other datacenters, returns the servers to try,
//! best first. Datacenters that report a path to the target come before those that have not
//! reported; those that report none are skipped, and so is every server that refused recently,
//! because the reports may be older than the refusal. Among equals, the shortest route comes first.
//! Only servers that respond right now, or can probably be connected to, are used: a detour has to
//! be fast, because it is often the second attempt. A blocking query has time, so it also uses a server
//! that has missed a heartbeat. One server of each datacenter is tried before
//! any second one, because servers of the same datacenter mostly have the same paths.

mod refusals;

use std::time::Duration;

use topology::Datacenter;

pub(crate) use self::refusals::{RelayRefusals, RelayTarget};
use super::ranking::{self, ServerCandidate, ServerReachability, ServerRequirement};
use crate::{
    health::{DatacenterHealth, Degradation, matrix::Matrix},
    protocol::envelope::EnvelopeConsistency,
};

/// The maximum number of servers that are asked to relay one request. Each costs a round trip to
/// find out that it can't help. A federation with more datacenters of unknown reachability is rare.
pub const ATTEMPTS_MAX: usize = 8;

/// Whether requests may go through other datacenters.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum Detours {
    /// Requests may take detours, and this server relays requests of other datacenters.
    #[default]
    On,
    /// Requests take no detours, and this server relays nothing.
    Off,
}

/// What a datacenter reports about its path to the target datacenter.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum OnwardPath {
    /// There is a path, with this round-trip time.
    Open(Duration),
    /// Not reported yet.
    Unknown,
    /// There is no path.
    Closed,
}

impl OnwardPath {
    /// Looks up what datacenter `through` reports about its path to a server of `wanted` that meets
    /// `requirement`.
    pub fn of(
        matrix: &Matrix,
        through: &Datacenter,
        wanted: &Datacenter,
        requirement: ServerRequirement,
    ) -> Self {
        let report = matrix.rows.get(through).filter(|report| report.current);
        // A new datacenter is not in all rows yet.
        let Some(cell) = report.and_then(|report| report.row.0.get(wanted)) else {
            return OnwardPath::Unknown;
        };
        let leaderless = Some(DatacenterHealth::Degraded(Degradation::Leaderless));
        match matrix.reachable_rtt(through, wanted) {
            Some(rtt) if requirement == ServerRequirement::Path || cell.health != leaderless => {
                OnwardPath::Open(rtt)
            }
            _ => OnwardPath::Closed,
        }
    }
}

/// A datacenter that may relay a request.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RelayCandidate {
    /// The round-trip time from this server to the relaying datacenter; `None` if not measured yet.
    pub rtt: Option<Duration>,
    /// What the relaying datacenter reports about its path to the target datacenter.
    pub onward: OnwardPath,
    pub servers: Vec<ServerCandidate>,
    /// Indexes of the servers that recently refused to relay such a request.
    pub refused: Vec<usize>,
    /// Whether the request is a blocking query.
    pub is_blocking: bool,
}

/// Ranks the servers that may relay a request, best first. Returns indexes into `candidates` and
/// into their servers, at most [`ATTEMPTS_MAX`]. `spread` distributes the load among equally good
/// servers.
pub fn rank(candidates: &[RelayCandidate], spread: u64) -> Vec<(usize, usize)> {
    let mut ranked = Vec::new();
    for (index, candidate) in candidates.iter().enumerate() {
        let (known, onward) = match candidate.onward {
            OnwardPath::Open(rtt) => (0, rtt),
            OnwardPath::Unknown => (1, Duration::ZERO),
            OnwardPath::Closed => continue,
        };
        let servers = ranking::rank(&candidate.servers, EnvelopeConsistency::Any, spread);
        let usable = servers.into_iter().filter(|server| candidate.is_usable(*server));
        let rtt = candidate.rtt.unwrap_or(Duration::MAX).saturating_add(onward);
        ranked.extend(usable.enumerate().map(|(turn, server)| {
            let reachability = candidate.servers[server].reachability;
            ((known, turn, reachability, rtt, index), (index, server))
        }));
    }
    ranked.sort_unstable();
    ranked.into_iter().map(|(_, indexes)| indexes).take(ATTEMPTS_MAX).collect()
}

impl RelayCandidate {
    fn is_usable(&self, server: usize) -> bool {
        let usable = match self.servers[server].reachability {
            ServerReachability::Live => true,
            ServerReachability::Dialing => {
                ranking::none_unreachable(self.servers.iter().map(|server| server.reachability))
            }
            ServerReachability::Delayed => self.is_blocking,
            ServerReachability::Silent | ServerReachability::Down => false,
        };
        usable && !self.refused.contains(&server)
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use topology::NodeName;

    use super::*;
    use crate::health::matrix::{MatrixCell, MatrixRow, ReportedRow};

    const MILLI: Duration = Duration::from_millis(1);

    fn server(reachability: ServerReachability) -> ServerCandidate {
        ServerCandidate {
            name: NodeName::new("x").unwrap(),
            reachability,
            rtt: Some(MILLI),
            is_leader: false,
            leader_known: false,
        }
    }

    fn candidate(
        millis: u32,
        onward: OnwardPath,
        reachabilities: &[ServerReachability],
    ) -> RelayCandidate {
        RelayCandidate {
            rtt: Some(MILLI * millis),
            onward,
            servers: reachabilities.iter().copied().map(server).collect(),
            refused: Vec::new(),
            is_blocking: false,
        }
    }

    #[test]
    fn nearest_datacenter_first_then_one_server_of_each() {
        let two = [ServerReachability::Live, ServerReachability::Live];
        let all =
            [candidate(90, OnwardPath::Unknown, &two), candidate(10, OnwardPath::Unknown, &two)];
        assert_eq!(rank(&all, 0), [(1, 0), (0, 0), (1, 1), (0, 1)]);
    }

    #[test]
    fn whole_route_determines_distance() {
        let one = [ServerReachability::Live];
        let all = [
            candidate(10, OnwardPath::Open(MILLI * 90), &one),
            candidate(40, OnwardPath::Open(MILLI * 40), &one),
        ];
        assert_eq!(rank(&all, 0), [(1, 0), (0, 0)]);
    }

    #[test]
    fn reported_path_is_preferred_and_missing_path_excluded() {
        let one = [ServerReachability::Live];
        let all = [
            candidate(1, OnwardPath::Closed, &one),
            candidate(2, OnwardPath::Unknown, &one),
            candidate(90, OnwardPath::Open(MILLI * 90), &one),
        ];
        assert_eq!(rank(&all, 0), [(2, 0), (1, 0)]);
    }

    #[test]
    fn only_responsive_servers_are_used() {
        let reachabilities = [
            ServerReachability::Down,
            ServerReachability::Silent,
            ServerReachability::Delayed,
            ServerReachability::Dialing,
            ServerReachability::Live,
        ];
        assert_eq!(rank(&[candidate(1, OnwardPath::Open(MILLI), &reachabilities)], 0), [(0, 4)]);
        assert_eq!(rank(&[candidate(1, OnwardPath::Open(MILLI), &reachabilities[..4])], 0), []);
    }

    #[test]
    fn unmonitored_server_is_dialled_unless_another_one_is_unreachable() {
        let all = [
            candidate(1, OnwardPath::Unknown, &[ServerReachability::Dialing]),
            candidate(
                90,
                OnwardPath::Unknown,
                &[
                    ServerReachability::Delayed,
                    ServerReachability::Dialing,
                    ServerReachability::Live,
                ],
            ),
            candidate(
                1,
                OnwardPath::Unknown,
                &[ServerReachability::Dialing, ServerReachability::Down],
            ),
        ];
        assert_eq!(rank(&all, 0), [(1, 2), (0, 0), (1, 1)]);
    }

    #[test]
    fn server_that_refused_recently_is_skipped() {
        let mut one = candidate(
            1,
            OnwardPath::Open(MILLI),
            &[ServerReachability::Live, ServerReachability::Live],
        );
        one.refused = vec![0];
        assert_eq!(rank(&[one], 0), [(0, 1)]);
    }

    #[test]
    fn reported_path_counts_only_while_current() {
        let dc2 = "dc2".parse().unwrap();
        let dc3 = "dc3".parse().unwrap();
        let onward = |health: Option<DatacenterHealth>,
                      current: bool,
                      requirement: ServerRequirement| {
            let cell = health.map(|health| MatrixCell { health: Some(health), rtt: Some(MILLI) });
            let row =
                MatrixRow(cell.map(|cell| (Datacenter::clone(&dc2), cell)).into_iter().collect());
            let by = NodeName::new("c1").unwrap();
            let report = ReportedRow { row, reported_by: by, received_at: Duration::ZERO, current };
            let matrix = Matrix { rows: [(Datacenter::clone(&dc3), report)].into() };
            OnwardPath::of(&matrix, &dc3, &dc2, requirement)
        };
        let leaderless = DatacenterHealth::Degraded(Degradation::Leaderless);
        for (health, current, requirement, expected) in [
            (
                Some(DatacenterHealth::Healthy),
                true,
                ServerRequirement::Leader,
                OnwardPath::Open(MILLI),
            ),
            (
                Some(DatacenterHealth::Healthy),
                false,
                ServerRequirement::Leader,
                OnwardPath::Unknown,
            ),
            (Some(leaderless), true, ServerRequirement::Path, OnwardPath::Open(MILLI)),
            (Some(leaderless), true, ServerRequirement::Leader, OnwardPath::Closed),
            (Some(DatacenterHealth::Lost), true, ServerRequirement::Path, OnwardPath::Closed),
            (None, true, ServerRequirement::Path, OnwardPath::Unknown),
        ] {
            assert_eq!(
                onward(health, current, requirement),
                expected,
                "{health:?} {current} {requirement:?}"
            );
        }
    }

    fn any_neighbour() -> impl Strategy<Value = RelayCandidate> {
        let onward = prop_oneof![
            (0u32..200).prop_map(|millis| OnwardPath::Open(MILLI * millis)),
            Just(OnwardPath::Unknown),
            Just(OnwardPath::Closed)
        ];
        let reachability = prop_oneof![
            Just(ServerReachability::Live),
            Just(ServerReachability::Delayed),
            Just(ServerReachability::Dialing),
            Just(ServerReachability::Down)
        ];
        let refused = proptest::collection::vec(0usize..4, 0..2);
        (0u32..200, onward, proptest::collection::vec(reachability, 0..4), refused).prop_map(
            |(millis, onward, reachabilities, refused)| RelayCandidate {
                refused,
                ..candidate(millis, onward, &reachabilities)
            },
        )
    }

    proptest! {
        #[test]
        fn servers_are_unique_and_open_routes_come_first(
            all in proptest::collection::vec(any_neighbour(), 0..20),
            spread: u64,
        ) {
            let indexes = rank(&all, spread);
            prop_assert!(indexes.len() <= ATTEMPTS_MAX);
            let mut once = indexes.clone();
            once.sort_unstable();
            once.dedup();
            prop_assert_eq!(once.len(), indexes.len());
            let open = |index: usize| matches!(all[index].onward, OnwardPath::Open(_));
            prop_assert!(indexes.is_sorted_by_key(|(index, _)| !open(*index)));
            prop_assert!(indexes.iter().all(|(index, server)| all[*index].is_usable(*server)));
            let usable = |index: &usize| {
                let candidate = &all[*index];
                let mut servers = 0..candidate.servers.len();
                candidate.onward != OnwardPath::Closed && servers.any(|it| candidate.is_usable(it))
            };
            let usable: Vec<usize> = (0..all.len()).filter(usable).collect();
            prop_assert_eq!(indexes.is_empty(), usable.is_empty());
            if usable.iter().any(|index| open(*index)) {
                prop_assert!(open(indexes[0].0));
            }
        }
    }
}
