//! Assigns the servers of other datacenters to the local servers that monitor them.
//!
//! Uses rendezvous hashing (Thaler and Ravishankar 1998): each pair of servers has a weight, and a
//! remote server is monitored by the [`WATCHERS_PER_SERVER`] local servers with the largest
//! weights. When a local server fails, only its part is reassigned. Weights are symmetric, so that
//! two servers often monitor each other over one connection, with one stream of heartbeats.
//!
//! Each server monitors at least one server of every other datacenter, so that requests never have
//! to wait for a handshake.
//!
//! A pure function: all servers of a datacenter that know the same members compute matching
//! assignments. While their members differ, a server may briefly have too many or too few
//! observers.

use std::collections::{BTreeMap, BTreeSet};

use primitives::hash;
use topology::{Datacenter, NodeName};

/// The number of local servers that monitor the same remote server: two, because two must agree
/// that it is down.
pub(crate) const WATCHERS_PER_SERVER: usize = 2;

pub(crate) type ServerKey = (Datacenter, NodeName);

/// Returns the remote servers that `me` monitors. `peers` are the other available servers of its
/// datacenter.
pub(crate) fn assigned_servers<'a>(
    me: &ServerKey,
    peers: &BTreeSet<NodeName>,
    remote: impl IntoIterator<Item = &'a ServerKey>,
) -> BTreeSet<ServerKey> {
    let mut assigned = BTreeSet::new();
    // For each datacenter, the server with the largest weight is monitored in any case.
    let mut heaviest: BTreeMap<&Datacenter, (u64, &ServerKey)> = BTreeMap::new();
    for server in remote {
        let weight = pair_weight(me, server);
        let before = |peer: &&NodeName| {
            let peer_weight = pair_weight(&(me.0.clone(), (**peer).clone()), server);
            (peer_weight, *peer) > (weight, &me.1)
        };
        if peers.iter().filter(|peer| **peer != me.1).filter(before).count() < WATCHERS_PER_SERVER {
            assigned.insert(server.clone());
        }
        let best = heaviest.entry(&server.0).or_insert((weight, server));
        *best = (*best).max((weight, server));
    }
    assigned.extend(heaviest.into_values().map(|(_, server)| server.clone()));
    assigned
}

/// Returns the weight of a pair of servers, which does not depend on their order.
fn pair_weight(one: &ServerKey, other: &ServerKey) -> u64 {
    let (first, second) = if one <= other { (one, other) } else { (other, one) };
    let names = [first.0.as_str(), first.1.as_str(), second.0.as_str(), second.1.as_str()];
    hash::hash(names.into_iter().flat_map(|name| name.bytes().chain([0])))
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn servers(dc: usize, count: usize) -> Vec<ServerKey> {
        let name = Datacenter::new(format!("dc{dc}")).unwrap();
        let node = |n: usize| NodeName::new(format!("server-{dc}-{n}")).unwrap();
        (1..=count).map(|n| (name.clone(), node(n))).collect()
    }

    /// Returns what each server of the first datacenter monitors.
    fn assignments(
        own: &[ServerKey],
        remote: &[ServerKey],
    ) -> BTreeMap<ServerKey, BTreeSet<ServerKey>> {
        let names: BTreeSet<NodeName> = own.iter().map(|(_, name)| name.clone()).collect();
        own.iter().map(|me| (me.clone(), assigned_servers(me, &names, remote))).collect()
    }

    fn remotes(dcs: usize, count: usize) -> Vec<ServerKey> {
        (2..=dcs).flat_map(|dc| servers(dc, count)).collect()
    }

    proptest! {
        #[test]
        fn every_server_has_two_observers_and_every_observer_covers_all_datacenters(
            own in 1..6_usize, dcs in 2..6_usize, count in 1..6_usize,
        ) {
            let remote = remotes(dcs, count);
            let assignments = assignments(&servers(1, own), &remote);
            for server in &remote {
                let is_observer = |assigned: &&BTreeSet<ServerKey>| assigned.contains(server);
                let observers = assignments.values().filter(is_observer).count();
                prop_assert!(observers >= WATCHERS_PER_SERVER.min(own));
            }
            for assigned in assignments.values() {
                let dcs: BTreeSet<_> = assigned.iter().map(|(dc, _)| dc).collect();
                prop_assert_eq!(dcs.len(), remote.len() / count);
            }
        }

        #[test]
        fn only_assignments_of_failed_server_move(failed in 0..5_usize) {
            let mut own = servers(1, 5);
            let remote = remotes(20, 3);
            let before = assignments(&own, &remote);
            let failed = own.remove(failed);
            let after = assignments(&own, &remote);
            for me in &own {
                let lost: Vec<_> = before[me].difference(&after[me]).collect();
                prop_assert!(lost.is_empty());
                let added = after[me].difference(&before[me]);
                prop_assert!(added.clone().all(|server| before[&failed].contains(server)));
            }
        }
    }

    #[test]
    fn assignments_are_balanced() {
        let assignments = assignments(&servers(1, 5), &remotes(100, 3));
        let average = assignments.values().map(BTreeSet::len).sum::<usize>() / assignments.len();
        for (me, assigned) in assignments {
            assert!(
                assigned.len().abs_diff(average) < average / 5,
                "{me:?}: {} of {average}",
                assigned.len()
            );
        }
    }

    #[test]
    fn weights_are_symmetric() {
        for (one, other) in servers(1, 5).iter().zip(&servers(2, 5)) {
            assert_eq!(pair_weight(one, other), pair_weight(other, one));
        }
    }
}
