//! Determines which cluster owns a datacenter name, based on the known members.
//!
//! All known members of a datacenter that have a cluster ID have the same one. A record of another
//! cluster is only accepted when these members have been silent for [`NAME_HOLD_DURATION`] or were
//! removed. A newer process at the address of such a member proves that the member is gone, so a
//! datacenter that is wiped and restarted can rejoin immediately.
//!
//! A record is a member's profile with a version, its stamp. A silent member has failed or left.

use std::{net::SocketAddr, time::Duration};

use primitives::overflow::count_overflow;

use super::{DroppedMember, MemberEntry, MemberList, RecordOutcome};
use crate::{
    gossip::{
        cluster_conflict::{ClusterConflict, NAME_HOLD_DURATION},
        config::PoolScope,
        record::{MemberRecord, Stamp},
    },
    name::Datacenter,
};

/// Maximum number of remembered conflicts: the servers of some dozen datacenters. A further server
/// displaces one that has stopped responding. If there is none, it is rejected, too, but neither listed
/// nor reported.
const CLUSTER_CONFLICTS_MAX: usize = 256;

/// A rejected server and the version of its record.
#[derive(Debug)]
pub(super) struct ConflictEntry {
    conflict: ClusterConflict,
    stamp: Stamp,
    /// Since when the server does not respond; `None` while it does.
    silent_since: Option<Duration>,
}

/// Result of checking a record against the owner of its datacenter name.
#[derive(Debug, PartialEq, Eq)]
enum NameClaim {
    /// No other cluster uses the name, or the record has no cluster ID.
    Free,
    /// Another cluster had the name, but its servers have been silent for long enough to lose it.
    Inherits,
    /// Another cluster owns the name. Contains the ID of that cluster.
    Taken(String),
    /// The record is outdated, or another cluster has the name and the record's server is silent.
    Stale,
}

impl MemberList {
    /// In the WAN pool, removes and returns the members of a record's datacenter that the record
    /// replaces: old processes at its address, and the cluster that has lost the datacenter name.
    /// If the record's server is rejected for its cluster, its own earlier entry is removed, too.
    pub(crate) fn remove_superseded(
        &mut self,
        record: &MemberRecord,
        now: Duration,
    ) -> Vec<DroppedMember> {
        if !self.is_other_node(record) || self.rejection(record).is_some() {
            return Vec::new();
        }
        let claim = self.check_name_claim(record, now);
        let name = self.scope.key(&record.profile);
        let is_superseded_by_record = |key: &str, entry: &MemberEntry| match claim {
            NameClaim::Stale => false,
            NameClaim::Inherits if has_cluster_conflict(entry, record) => true,
            // The server is rejected, so even its own earlier record, which had no cluster ID yet,
            // is removed.
            NameClaim::Taken(_) => is_superseded(entry, record),
            NameClaim::Free | NameClaim::Inherits => key != name && is_superseded(entry, record),
        };
        self.remove_others(|_, key, entry| {
            entry.member.profile.dc == record.profile.dc && is_superseded_by_record(key, entry)
        })
    }

    /// Checks a record against the cluster that owns its datacenter name; `None` if it can be
    /// accepted.
    pub(super) fn check_cluster(
        &self,
        record: &MemberRecord,
        now: Duration,
    ) -> Option<RecordOutcome> {
        if !self.is_other_node(record) {
            return None;
        }
        match self.check_name_claim(record, now) {
            NameClaim::Free | NameClaim::Inherits => None,
            NameClaim::Stale => Some(RecordOutcome::Stale),
            NameClaim::Taken(holder) => {
                let profile = record.profile.clone();
                Some(RecordOutcome::ClusterConflict(ClusterConflict {
                    profile,
                    holder,
                    since: now,
                }))
            }
        }
    }

    /// Tells whether the silent member `known` keeps its node name against the node of `record`. It
    /// does for `NAME_HOLD_DURATION` if it has a cluster ID and that node has none or another one.
    /// Always `false` in the LAN pool, which ignores clusters.
    pub(super) fn holds_name(
        &self,
        known: &MemberEntry,
        record: &MemberRecord,
        now: Duration,
    ) -> bool {
        let cluster = known.member.profile.cluster();
        self.scope == PoolScope::Wan
            && cluster.is_some()
            && cluster != record.profile.cluster()
            && holds_datacenter_name(known, now)
    }

    /// In the WAN pool, removes members of other clusters in this node's own datacenter. Call this
    /// when this node's cluster ID may have changed.
    pub(crate) fn drop_conflicting_clusters(&mut self) -> Vec<DroppedMember> {
        let me = self.me().record();
        let dropped = self.remove_others(|list, _, entry| {
            list.scope == PoolScope::Wan && has_cluster_conflict(entry, &me)
        });
        let addrs = dropped.iter().map(|dropped| dropped.member.profile.addr);
        // Servers that still respond are asked for their records again, so that they are rejected
        // and reported as conflicts.
        let responding: Vec<_> = addrs.filter(|addr| self.responds(*addr)).collect();
        self.unknown.extend(responding);
        dropped
    }

    /// Returns the servers that are rejected for their cluster.
    pub(crate) fn cluster_conflicts(&self) -> impl Iterator<Item = &ClusterConflict> {
        self.cluster_conflicts.values().map(|stored| &stored.conflict)
    }

    /// Remembers a server that is rejected for its cluster. Returns whether the conflict is new and
    /// there was room to remember it.
    pub(crate) fn add_cluster_conflict(
        &mut self,
        mut conflict: ClusterConflict,
        stamp: Stamp,
    ) -> bool {
        let addr = conflict.profile.addr;
        self.unknown.remove(&addr);
        self.rejected.remove(&addr);
        let known = self.cluster_conflicts.get(&addr).map(|stored| &stored.conflict);
        let same = known.filter(|known| {
            (known.cluster(), &known.holder) == (conflict.cluster(), &conflict.holder)
        });
        let is_new = same.is_none();
        conflict.since = same.map_or(conflict.since, |known| known.since);
        if known.is_none() && self.cluster_conflicts.len() >= CLUSTER_CONFLICTS_MAX {
            count_overflow("cluster_conflicts");
            let conflicts = self.cluster_conflicts.iter();
            let silent = conflicts.filter_map(|(at, stored)| Some((stored.silent_since?, *at)));
            let Some((_, longest_silent)) = silent.min() else { return false };
            self.cluster_conflicts.remove(&longest_silent);
        }
        self.cluster_conflicts.insert(addr, ConflictEntry { conflict, stamp, silent_since: None });
        is_new
    }

    pub(crate) fn remove_cluster_conflict(&mut self, addr: SocketAddr) -> Option<ClusterConflict> {
        self.cluster_conflicts.remove(&addr).map(|stored| stored.conflict)
    }

    /// Removes and returns the conflicts whose server has been silent for [`NAME_HOLD_DURATION`] or
    /// whose datacenter name has become free. Servers that still respond are asked for their
    /// records again, so that they can join. Call this regularly: silence counts from the call that
    /// notices it.
    pub(crate) fn review_cluster_conflicts(&mut self, now: Duration) -> Vec<ClusterConflict> {
        for (addr, stored) in &mut self.cluster_conflicts {
            let responds = self.peers.get(addr).is_some_and(|peer| peer.active);
            stored.silent_since = (!responds).then(|| stored.silent_since.unwrap_or(now));
        }

        let is_resolved = |stored: &ConflictEntry| {
            let silent =
                stored.silent_since.map_or(Duration::ZERO, |since| now.saturating_sub(since));
            silent >= NAME_HOLD_DURATION || !self.is_taken(&stored.conflict, now)
        };
        let resolved: Vec<(SocketAddr, bool)> = self
            .cluster_conflicts
            .iter()
            .filter(|(_, stored)| is_resolved(stored))
            .map(|(addr, stored)| (*addr, stored.silent_since.is_none()))
            .collect();

        let responding =
            resolved.iter().filter(|(addr, responds)| *responds && !self.owners.contains_key(addr));
        self.unknown.extend(responding.map(|(addr, _)| *addr));
        resolved.iter().filter_map(|(addr, _)| self.remove_cluster_conflict(*addr)).collect()
    }

    /// Tells whether another cluster still reserves the datacenter name of a rejected server.
    fn is_taken(&self, conflict: &ClusterConflict, now: Duration) -> bool {
        let mut others = self.clusters(&conflict.profile.dc);
        others.any(|(cluster, entry)| {
            cluster != conflict.cluster() && holds_datacenter_name(entry, now)
        })
    }

    /// Returns the members of a datacenter that have a cluster ID.
    fn clusters(&self, dc: &Datacenter) -> impl Iterator<Item = (&str, &MemberEntry)> {
        let entries = self.entries.values().filter(move |entry| entry.member.profile.dc == *dc);
        entries.filter_map(|entry| Some((entry.member.profile.cluster()?, entry)))
    }

    /// Tells whether a record is subject to the check of clusters: it is about another node, and
    /// this is the WAN pool.
    fn is_other_node(&self, record: &MemberRecord) -> bool {
        self.scope == PoolScope::Wan && !self.is_own(record)
    }

    fn check_name_claim(&self, record: &MemberRecord, now: Duration) -> NameClaim {
        if self.is_outdated(record) {
            return NameClaim::Stale;
        }
        let Some(cluster) = record.profile.cluster() else { return NameClaim::Free };
        let others = || {
            let others = self.clusters(&record.profile.dc).filter(|(other, _)| *other != cluster);
            others.filter(|(_, entry)| !self.is_superseded_for(entry, record))
        };
        let holder =
            others().find(|(_, entry)| holds_datacenter_name(entry, now)).map(|(holder, _)| holder);
        let responds = self.responds(record.profile.addr);
        match holder {
            _ if others().next().is_none() => NameClaim::Free,
            // A server that doesn't respond is neither rejected nor accepted.
            _ if !responds => NameClaim::Stale,
            Some(holder) => NameClaim::Taken(holder.to_owned()),
            None => NameClaim::Inherits,
        }
    }

    /// Tells whether a newer record has the same address as `record`. Only members of the same
    /// datacenter count, and servers that were rejected because of their cluster.
    fn is_outdated(&self, record: &MemberRecord) -> bool {
        let addr = record.profile.addr;
        let rejected_later =
            self.cluster_conflicts.get(&addr).is_some_and(|stored| stored.stamp > record.stamp);
        let owner = self.at(addr);
        let is_later = |owner: &MemberEntry| {
            owner.member.profile.dc == record.profile.dc && owner.stamp > record.stamp
        };
        rejected_later || owner.is_some_and(is_later)
    }

    /// Like [`is_superseded`], except that no record supersedes a member at this node's own
    /// address.
    fn is_superseded_for(&self, entry: &MemberEntry, record: &MemberRecord) -> bool {
        is_superseded(entry, record) && entry.member.profile.addr != self.me().member.profile.addr
    }
}

/// Tells whether a member still reserves the datacenter name for its cluster: it responds, or has
/// been silent for less than `NAME_HOLD_DURATION`.
fn holds_datacenter_name(entry: &MemberEntry, now: Duration) -> bool {
    entry.silent_since.is_none_or(|since| now.saturating_sub(since) < NAME_HOLD_DURATION)
}

/// Tells whether member and record have different cluster IDs in the same datacenter; `false` if
/// either has no cluster ID.
fn has_cluster_conflict(entry: &MemberEntry, record: &MemberRecord) -> bool {
    let known = &entry.member.profile;
    let new = &record.profile;
    known.dc == new.dc
        && known.cluster().zip(new.cluster()).is_some_and(|(known, new)| known != new)
}

/// Tells whether a record has the address of a member and a higher stamp. The record can be from a
/// newer process or from the same one.
fn is_superseded(entry: &MemberEntry, record: &MemberRecord) -> bool {
    entry.member.profile.addr == record.profile.addr && entry.stamp < record.stamp
}

#[cfg(test)]
mod tests {
    use std::collections::{BTreeMap, BTreeSet};

    use proptest::prelude::*;
    use uuid::Uuid;

    use super::*;
    use crate::{
        gossip::identity::SwimIdentity,
        member::{CLUSTER_TAG, MemberProfile, MemberStatus, NodeRole},
        name::NodeId,
    };

    const SECOND: Duration = Duration::from_secs(1);

    /// An event for one of four servers of dc2, or elapsed time.
    #[derive(Debug, Clone)]
    enum ClusterStep {
        /// The server announces its cluster ID, or that it has none, optionally after a restart.
        Announce {
            server: u16,
            cluster: Option<u8>,
            restarted: bool,
        },
        SetActive {
            server: u16,
            active: bool,
        },
        /// An older record arrives again.
        Replay {
            server: u16,
        },
        Elapse {
            secs: u32,
        },
    }

    fn steps() -> impl Strategy<Value = Vec<ClusterStep>> {
        let step = prop_oneof![
            4 => (0..4_u16, prop::option::weighted(0.8, 0..2_u8), any::<bool>())
                .prop_map(|(server, cluster, restarted)| ClusterStep::Announce { server, cluster, restarted }),
            3 => (0..4_u16, any::<bool>()).prop_map(|(server, active)| ClusterStep::SetActive { server, active }),
            1 => (0..4_u16).prop_map(|server| ClusterStep::Replay { server }),
            3 => (0..7_u32).prop_map(|secs| ClusterStep::Elapse { secs }),
        ];
        prop::collection::vec(step, 1..60)
    }

    fn profile(dc: &str, number: u16, cluster: Option<String>) -> MemberProfile {
        MemberProfile {
            name: format!("s{number}").parse().unwrap(),
            id: NodeId(Uuid::from_u128(number.into())),
            dc: dc.parse().unwrap(),
            role: NodeRole::Server,
            addr: SocketAddr::from(([10, 0, 0, number as u8], 8302)),
            link: None,
            wan: None,
            version: String::new(),
            tags: cluster.into_iter().map(|it| (CLUSTER_TAG.to_owned(), it)).collect(),
        }
    }

    struct ClusterModel {
        members: MemberList,
        now: Duration,
        records: BTreeMap<u16, Vec<MemberRecord>>,
        /// When each member with a cluster ID was last alive.
        last_alive: BTreeMap<SocketAddr, Duration>,
    }

    impl ClusterModel {
        fn new() -> Self {
            let me = MemberRecord { stamp: Stamp::first(1), profile: profile("dc1", 200, None) };
            let members = MemberList::new(PoolScope::Wan, SECOND * 100_000, me);
            Self { members, now: SECOND, records: BTreeMap::new(), last_alive: BTreeMap::new() }
        }

        fn step(&mut self, step: &ClusterStep) {
            match *step {
                ClusterStep::Elapse { secs } => self.now += SECOND * secs,
                ClusterStep::SetActive { server, active } => {
                    let stamp =
                        self.records.get(&server).and_then(|all| all.last()).map(|it| it.stamp);
                    let boot = stamp.map_or(1, |stamp| stamp.boot);
                    let addr = profile("dc2", server, None).addr;
                    self.members.set_liveness(SwimIdentity { addr, boot }, active);
                }
                ClusterStep::Announce { server, cluster, restarted } => {
                    let all = self.records.entry(server).or_default();
                    let stamp = match all.last().map(|record| record.stamp) {
                        None => Stamp::first(1),
                        Some(last) if restarted => Stamp::first(last.boot + 1),
                        Some(last) => last.next(last.leave_state),
                    };
                    let cluster = cluster.map(|it| format!("cluster {it}"));
                    let record = MemberRecord { stamp, profile: profile("dc2", server, cluster) };
                    all.push(record.clone());
                    self.receive(&record);
                }
                ClusterStep::Replay { server } => {
                    let first = self.records.get(&server).and_then(|all| all.first()).cloned();
                    first.iter().for_each(|record| self.receive(record));
                }
            }
            for server in 0..4 {
                self.members.update_status(&format!("s{server}.dc2"), self.now);
            }
            self.members.review_cluster_conflicts(self.now);
        }

        fn receive(&mut self, record: &MemberRecord) {
            self.members.remove_superseded(record, self.now);
            match self.members.accept(record, self.now) {
                RecordOutcome::Accepted { .. } => {
                    self.members.remove_cluster_conflict(record.profile.addr);
                }
                RecordOutcome::ClusterConflict(conflict) => {
                    self.members.add_cluster_conflict(conflict, record.stamp);
                }
                _ => {}
            }
        }

        fn clusters(&self) -> BTreeSet<String> {
            let dc = "dc2".parse().unwrap();
            self.members.clusters(&dc).map(|(cluster, _)| cluster.to_owned()).collect()
        }

        /// Returns the addresses of the members that reserve the name.
        fn keepers(&mut self) -> Vec<SocketAddr> {
            let dc: Datacenter = "dc2".parse().unwrap();
            for (_, entry) in self.members.clusters(&dc) {
                if matches!(entry.member.status, MemberStatus::Alive | MemberStatus::Leaving) {
                    self.last_alive.insert(entry.member.profile.addr, self.now);
                }
            }
            let addrs = self.members.clusters(&dc).map(|(_, entry)| entry.member.profile.addr);
            let last_alive = |addr: &SocketAddr| {
                self.last_alive.get(addr).is_some_and(|at| self.now < *at + NAME_HOLD_DURATION)
            };
            addrs.filter(last_alive).collect()
        }
    }

    #[test]
    fn name_of_a_failed_server_is_reserved_only_in_the_wan_pool() {
        let record = |profile| MemberRecord { stamp: Stamp::first(1), profile };
        for (scope, is_reserved) in [(PoolScope::Lan, false), (PoolScope::Wan, true)] {
            let me = record(profile("dc1", 200, None));
            let mut members = MemberList::new(scope, SECOND * 100, me);
            let failed = record(profile("dc1", 1, Some("cluster".to_owned())));
            let key = scope.key(&failed.profile);
            members.accept(&failed, SECOND);
            for active in [true, false] {
                let identity = SwimIdentity { addr: failed.profile.addr, boot: 1 };
                members.set_liveness(identity, active);
                members.update_status(&key, SECOND);
            }
            let other = profile("dc1", 2, None);
            members.set_liveness(SwimIdentity { addr: other.addr, boot: 1 }, true);
            let other = record(MemberProfile { name: failed.profile.name, ..other });
            let outcome = members.accept(&other, 2 * SECOND);
            assert_eq!(matches!(outcome, RecordOutcome::Stale), is_reserved, "{outcome:?}");
            let is_accepted = matches!(outcome, RecordOutcome::Accepted { .. });
            assert_eq!(is_accepted, !is_reserved, "{outcome:?}");
        }
    }

    #[test]
    fn a_new_conflict_displaces_a_silent_one() {
        let add = |members: &mut MemberList, port: u16| {
            let addr = SocketAddr::from(([10, 0, 0, 1], port));
            let profile = MemberProfile { addr, ..profile("dc1", 1, Some("other".to_owned())) };
            let conflict = ClusterConflict { profile, holder: "own".to_owned(), since: SECOND };
            members.add_cluster_conflict(conflict, Stamp::first(1))
        };
        let own = profile("dc1", 200, Some("own".to_owned()));
        let me = MemberRecord { stamp: Stamp::first(1), profile: own };
        let mut members = MemberList::new(PoolScope::Wan, SECOND * 100, me);
        let junk = 0..2 * CLUSTER_CONFLICTS_MAX as u16;
        assert_eq!(junk.filter(|port| add(&mut members, *port)).count(), CLUSTER_CONFLICTS_MAX);

        // The review notices that none of the servers responds.
        assert!(members.review_cluster_conflicts(SECOND).is_empty());
        assert!(add(&mut members, 8302));
        assert!(members.cluster_conflicts().any(|it| it.profile.addr.port() == 8302));
        assert_eq!(members.cluster_conflicts().count(), CLUSTER_CONFLICTS_MAX);
    }

    proptest! {
        #[test]
        fn a_name_has_one_cluster_while_its_servers_are_alive(steps in steps()) {
            let mut model = ClusterModel::new();
            for step in steps {
                let before = model.clusters();
                let keepers = model.keepers();
                model.step(&step);
                let after = model.clusters();
                prop_assert!(after.len() <= 1, "{step:?}: {after:?}");
                let own = match step {
                    // A new record replaces the previous one of the same server.
                    ClusterStep::Announce { server, .. } => Some(profile("dc2", server, None).addr),
                    _ => None,
                };
                let keeps = keepers.iter().any(|addr| {
                    Some(*addr) != own && model.now < model.last_alive[addr] + NAME_HOLD_DURATION
                });
                if keeps {
                    prop_assert_eq!(&before, &after, "{:?}", step);
                }
                for conflict in model.members.cluster_conflicts() {
                    prop_assert!(!model.members.owners.contains_key(&conflict.profile.addr));
                    prop_assert!(!after.contains(conflict.cluster()), "{step:?}");
                }
            }
        }
    }
}
