//! The member list: records written by members, combined with the state of SWIM.
//!
//! A [`MemberRecord`] contains the name and address of a member. [`PeerLiveness`] tells whether an
//! address responds. The status of a member depends on both; the columns are the leave state in its
//! record:
//!
//! ```text
//!               stays        forced, pruned   left
//! responds      alive        leaving *        leaving *
//! silent        failed       left             left
//! * alive if it responds with a higher boot number than that of the record
//! ```
//!
//! A name belongs to the first node that used it, until that node stops responding or another node
//! starts at its address. An address belongs to the node with the highest boot number, which grows
//! each time a node starts or rejoins. A record's stamp is its version; the higher one is newer.

mod cluster_conflicts;
mod duplicates;
mod invariants;
mod reaping;
mod removed_datacenters;
mod status;

use std::{
    collections::{BTreeMap, BTreeSet},
    net::SocketAddr,
    time::Duration,
};

pub(crate) use self::removed_datacenters::DroppedMember;
use crate::{
    member::{MemberStatus, NodeRole, PoolMember},
    name::NodeId,
};

use super::{
    ClusterConflict, GossipEvent, JoinRejection, MemberPresence,
    config::PoolScope,
    identity::{SwimIdentity, is_same_process},
    record::{LeaveState, MemberRecord, RecordHeader, Stamp},
    removal::DatacenterRemovals,
};

/// Maximum number of members: four times the largest supported pool. Protects the memory against a
/// faulty peer. Departed clients make room for new members ([`MemberList::make_room`]).
pub(crate) const MEMBERS_MAX: usize = 20_000;

/// Maximum number of addresses whose rejection is remembered, so that it is not reported again. At
/// this limit, all of them are forgotten.
const REJECTED_MAX: usize = 256;

/// SWIM state of an address.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct PeerLiveness {
    /// Highest known boot number.
    pub(crate) boot: u64,
    /// Whether it responds, or is not yet known to have failed.
    pub(crate) active: bool,
}

/// A member and the data from which its status is derived.
#[derive(Debug, Clone)]
pub(crate) struct MemberEntry {
    /// As reported to users.
    pub(crate) member: PoolMember,
    pub(crate) stamp: Stamp,
    /// When to remove the member from the list; `None` unless it has failed or left.
    pub(crate) reap_at: Option<Duration>,
    /// When this node saw the member fail or leave; `None` while it responds.
    silent_since: Option<Duration>,
    /// Since when the member is known and how long it was away; `None` until it is alive for the
    /// first time, and always for this node.
    presence: Option<MemberPresence>,
    reported: ReportedState,
}

/// What the last [`GossipEvent`] about a member has told users, so that each change is reported
/// once.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum ReportedState {
    /// Users do not know the member: it is new, or was reported as reaped.
    Unreported,
    /// This status was reported, but the profile has changed since.
    Outdated(MemberStatus),
    /// This status was reported with the current profile.
    Current(MemberStatus),
}

impl MemberEntry {
    fn new(member: PoolMember, stamp: Stamp, reported: ReportedState) -> Self {
        Self { member, stamp, reap_at: None, silent_since: None, presence: None, reported }
    }

    /// Creates the entry of a member that has not joined yet: users do not see it, and it does not
    /// count as alive. [`MemberList::update_status`] makes it join.
    fn absent(record: &MemberRecord) -> Self {
        let member = PoolMember { profile: record.profile.clone(), status: MemberStatus::Left };
        Self::new(member, record.stamp, ReportedState::Unreported)
    }

    /// Tells whether the member is visible to users. Pruned members are only kept to remember that
    /// they were pruned.
    fn is_reported(&self) -> bool {
        self.reported != ReportedState::Unreported
    }

    pub(crate) fn is_live_server(&self) -> bool {
        self.member.is_alive() && self.member.profile.role == NodeRole::Server
    }

    /// Applies a newer record.
    fn update(&mut self, record: &MemberRecord) {
        if let ReportedState::Current(status) = self.reported
            && self.member.profile != record.profile
        {
            self.reported = ReportedState::Outdated(status);
        }
        self.member.profile.clone_from(&record.profile);
        self.stamp = record.stamp;
    }

    /// Returns the event for changes that were not reported yet, and marks them as reported; `None`
    /// if there are none.
    fn take_event(&mut self) -> Option<GossipEvent> {
        let status = self.member.status;
        if status == MemberStatus::Left && self.stamp.leave_state == LeaveState::Pruned {
            let reported = std::mem::replace(&mut self.reported, ReportedState::Unreported);
            return (reported != ReportedState::Unreported)
                .then(|| GossipEvent::Reaped(self.member.clone()));
        }

        let make: fn(PoolMember) -> GossipEvent = match (self.reported, status) {
            (ReportedState::Current(reported), status) if reported == status => return None,
            (ReportedState::Outdated(reported), status) if reported == status => {
                GossipEvent::Updated
            }
            (
                ReportedState::Current(MemberStatus::Leaving)
                | ReportedState::Outdated(MemberStatus::Leaving),
                MemberStatus::Alive,
            ) => GossipEvent::Updated,
            (_, MemberStatus::Alive) => GossipEvent::Joined,
            (_, MemberStatus::Leaving) => GossipEvent::Updated,
            (_, MemberStatus::Left) => GossipEvent::Left,
            (_, MemberStatus::Failed) => GossipEvent::Failed,
        };

        self.reported = ReportedState::Current(status);
        Some(make(self.member.clone()))
    }

    pub(crate) fn record(&self) -> MemberRecord {
        MemberRecord { stamp: self.stamp, profile: self.member.profile.clone() }
    }
}

/// Result of merging a record.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum RecordOutcome {
    /// The record is ignored without a report: it is not new, or it conflicts with a known member
    /// and its node is neither accepted nor rejected yet.
    Stale,
    /// The record claims to replace this node's own record, so this node must refute it.
    Own,
    /// The member is rejected.
    Rejected(JoinRejection),
    /// The member is rejected because another cluster uses its datacenter name.
    ClusterConflict(ClusterConflict),
    /// The record was merged. The caller must update the status of `key` and of `displaced`.
    Accepted {
        /// Name of the member.
        key: String,
        /// Name of the previous member at this address.
        displaced: Option<String>,
    },
}

/// The members of a pool as known by this node.
#[derive(Debug)]
pub(crate) struct MemberList {
    scope: PoolScope,
    own_key: String,
    reap_after: Duration,
    entries: BTreeMap<String, MemberEntry>,
    /// Name of the member at each address.
    owners: BTreeMap<SocketAddr, String>,
    /// Name that was last seen with each node ID.
    ids: BTreeMap<NodeId, String>,
    /// Names of the members that are or were servers, so that finding the servers does not take a
    /// pass over all members.
    servers: BTreeSet<String>,
    peers: BTreeMap<SocketAddr, PeerLiveness>,
    /// Addresses to ask for their record: they respond, but their profile is unknown or belongs to
    /// an earlier process of a server.
    unknown: BTreeSet<SocketAddr>,
    /// Addresses whose rejection was reported. They are not asked for their record.
    rejected: BTreeSet<SocketAddr>,
    cluster_conflicts: BTreeMap<SocketAddr, cluster_conflicts::ConflictEntry>,
    removals: DatacenterRemovals,
    /// Number of live members, including this node.
    alive: usize,
}

impl MemberList {
    /// Creates a list that contains only this node.
    pub(crate) fn new(scope: PoolScope, reap_after: Duration, me: MemberRecord) -> Self {
        let key = scope.key(&me.profile);
        let owners = BTreeMap::from([(me.profile.addr, key.clone())]);
        let ids = BTreeMap::from([(me.profile.id, key.clone())]);
        let servers = (me.profile.role == NodeRole::Server).then(|| key.clone());
        let member = PoolMember { profile: me.profile, status: MemberStatus::Alive };
        let entry = MemberEntry::new(member, me.stamp, ReportedState::Current(MemberStatus::Alive));

        Self {
            scope,
            own_key: key.clone(),
            reap_after,
            entries: BTreeMap::from([(key, entry)]),
            owners,
            ids,
            servers: servers.into_iter().collect(),
            peers: BTreeMap::new(),
            unknown: BTreeSet::new(),
            rejected: BTreeSet::new(),
            cluster_conflicts: BTreeMap::new(),
            removals: DatacenterRemovals::default(),
            alive: 1,
        }
    }

    /// Returns this node's name in the pool.
    pub(crate) fn own_key(&self) -> &str {
        &self.own_key
    }

    pub(crate) fn me(&self) -> &MemberEntry {
        &self.entries[&self.own_key]
    }

    pub(crate) fn write_own(&mut self, record: MemberRecord, status: MemberStatus) {
        if let Some(entry) = self.entries.get_mut(&self.own_key) {
            entry.member = PoolMember { profile: record.profile, status };
            entry.stamp = record.stamp;
        }
        self.assert_invariants();
    }

    pub(crate) fn get(&self, key: &str) -> Option<&MemberEntry> {
        self.entries.get(key)
    }

    /// Returns all entries sorted by name, including pruned members, which users do not see.
    pub(crate) fn entries(&self) -> impl Iterator<Item = (&String, &MemberEntry)> {
        self.entries.iter()
    }

    pub(crate) fn len(&self) -> usize {
        self.entries.len()
    }

    /// Returns the member that owns an address.
    pub(crate) fn at(&self, addr: SocketAddr) -> Option<&MemberEntry> {
        self.entries.get(self.owners.get(&addr)?)
    }

    /// Returns the servers sorted by name, whatever their status is. Includes this node if it is a
    /// server.
    pub(crate) fn servers(&self) -> impl Iterator<Item = &MemberEntry> {
        let entries = self.servers.iter().filter_map(|key| self.entries.get(key));
        entries.filter(|entry| entry.member.profile.role == NodeRole::Server)
    }

    /// Returns the live servers without this node.
    pub(crate) fn other_servers(&self) -> impl Iterator<Item = &MemberEntry> {
        self.servers().filter(|entry| entry.is_live_server() && !std::ptr::eq(*entry, self.me()))
    }

    /// Returns the members that users see, sorted by name: this node, and failed and left members
    /// too, but no pruned ones.
    pub(crate) fn members(&self) -> impl Iterator<Item = &PoolMember> {
        self.entries.values().filter(|entry| entry.is_reported()).map(|entry| &entry.member)
    }

    /// Returns the members with a status, without this node.
    pub(crate) fn others(&self, status: MemberStatus) -> impl Iterator<Item = &PoolMember> {
        let me = &self.own_key;
        self.entries
            .iter()
            .filter(move |(key, entry)| *key != me && entry.member.status == status)
            .map(|(_, entry)| &entry.member)
    }

    /// Returns the number of live members, including this node.
    pub(crate) fn alive(&self) -> usize {
        self.alive
    }

    pub(crate) fn peer(&self, addr: SocketAddr) -> Option<PeerLiveness> {
        self.peers.get(&addr).copied()
    }

    /// Tells whether SWIM considers an address alive or only suspects it; `false` for an unknown
    /// address and for this node's own.
    pub(crate) fn responds(&self, addr: SocketAddr) -> bool {
        self.peers.get(&addr).is_some_and(|peer| peer.active)
    }

    /// Tells whether SWIM knows a later process at the address of `node`. Responses from the address
    /// then say nothing about `node`, which may have moved.
    fn is_replaced(&self, node: SwimIdentity) -> bool {
        self.peers
            .get(&node.addr)
            .is_some_and(|peer| peer.boot > node.boot && !is_same_process(peer.boot, node.boot))
    }

    /// Tells whether the process that wrote a record responds, and not merely its address.
    fn is_running(&self, record: &MemberRecord) -> bool {
        self.responds(record.profile.addr) && !self.is_replaced(record.identity())
    }

    /// Tells whether a member keeps its name and node ID against other nodes, because its process
    /// responds. The status alone is not enough: a member is also listed as alive between the start
    /// of another node at its address and the arrival of that node's record.
    fn is_in_use(&self, entry: &MemberEntry) -> bool {
        let node = SwimIdentity { addr: entry.member.profile.addr, boot: entry.stamp.boot };
        matches!(entry.member.status, MemberStatus::Alive | MemberStatus::Leaving)
            && !self.is_replaced(node)
    }

    /// Returns the record of the member at an address, with the highest known boot number: SWIM may
    /// know a newer one than the record.
    pub(crate) fn latest(&self, addr: SocketAddr) -> Option<MemberRecord> {
        let entry = self.at(addr)?;
        let boot = self.peers.get(&addr).map_or(0, |peer| peer.boot);
        let record = entry.record();
        Some(MemberRecord { stamp: record.stamp.max(Stamp::first(boot)), ..record })
    }

    pub(crate) fn unknown(&self) -> &BTreeSet<SocketAddr> {
        &self.unknown
    }

    /// Tells from the header of a record whether the list has this version or a newer one, so that
    /// the rest need not be decoded.
    pub(crate) fn is_known(&self, header: &RecordHeader<'_>) -> bool {
        let key = match self.scope {
            PoolScope::Lan => header.name.to_ascii_lowercase(),
            PoolScope::Wan => format!("{}.{}", header.name, header.dc),
        };
        let Some(entry) = self.entries.get(&key) else { return false };
        let profile = &entry.member.profile;
        (profile.id, profile.addr) == (header.id, header.addr) && entry.stamp >= header.stamp
    }

    /// Updates the SWIM state of an address, and whether to ask the address for its record. Returns
    /// the name of the member whose status the caller must update; `None` if no member owns the
    /// address.
    pub(crate) fn set_liveness(&mut self, identity: SwimIdentity, active: bool) -> Option<String> {
        let SwimIdentity { addr, boot } = identity;
        self.peers.insert(addr, PeerLiveness { boot, active });
        self.update_unknown(addr);
        self.owners.get(&addr).cloned()
    }

    /// Decides whether to ask an address for its record.
    fn update_unknown(&mut self, addr: SocketAddr) {
        let Some(PeerLiveness { boot, active }) = self.peer(addr) else { return };
        let is_rejected =
            self.rejected.contains(&addr) || self.cluster_conflicts.contains_key(&addr);
        // A restarted server is asked for its new record: gossip may miss this node, and the next
        // pull would be too late.
        let is_outdated = |entry: &MemberEntry| {
            entry.member.profile.role == NodeRole::Server && entry.stamp.boot < boot
        };
        if active && self.at(addr).is_none_or(is_outdated) && !is_rejected {
            self.unknown.insert(addr);
        } else {
            self.unknown.remove(&addr);
        }
    }

    /// Merges a record, unless it is old, is about this node, or its node is rejected or conflicts
    /// with a known member. Does not update any status. Call [`MemberList::remove_superseded`]
    /// first.
    pub(crate) fn accept(&mut self, record: &MemberRecord, now: Duration) -> RecordOutcome {
        if let Some(rejection) = self.rejection(record) {
            return RecordOutcome::Rejected(rejection);
        }
        if let Some(outcome) = self.check_cluster(record, now) {
            return outcome;
        }
        if let Some(outcome) = self.check_duplicate(record) {
            return outcome;
        }

        let key = self.scope.key(&record.profile);
        let outcome = match self.entries.get(&key) {
            Some(known) if known.member.profile.id == record.profile.id => {
                self.compare_same_node(&key, known, record)
            }
            Some(known) => self.resolve_name_conflict(known, record, now),
            None if self.entries.len() < MEMBERS_MAX => None,
            None if record.stamp.leave_state != LeaveState::Stays => Some(RecordOutcome::Stale),
            None => Some(RecordOutcome::Rejected(JoinRejection::PoolFull)),
        };

        outcome.unwrap_or_else(|| {
            let displaced = self.insert(&key, record);
            self.assert_member_invariants(&key);
            RecordOutcome::Accepted { key, displaced }
        })
    }

    /// Returns why a record must not replace the `known` member, which has the same name and node
    /// ID; `None` if the record should be merged.
    fn compare_same_node(
        &self,
        key: &str,
        known: &MemberEntry,
        record: &MemberRecord,
    ) -> Option<RecordOutcome> {
        let is_own = key == self.own_key;
        if !is_own && self.replaces(known, record) {
            // The known member may be a copy that ran on another machine, so the boot numbers of
            // the two can't be compared.
            return None;
        }
        if record.stamp <= known.stamp {
            return Some(RecordOutcome::Stale);
        }
        if !is_own {
            return None;
        }
        if self.answers_elsewhere(known, record) {
            // A copy of this node's data directory runs elsewhere; refuting it would never end.
            return Some(RecordOutcome::Rejected(known.conflict(record)));
        }
        Some(RecordOutcome::Own)
    }

    /// Returns why a record must not replace the `known` member, which has the same name but
    /// another node ID; `None` if the record's node takes over the name.
    fn resolve_name_conflict(
        &self,
        known: &MemberEntry,
        record: &MemberRecord,
        now: Duration,
    ) -> Option<RecordOutcome> {
        if record.profile.addr == known.member.profile.addr && record.stamp.boot > known.stamp.boot
        {
            // A higher boot number at the same address means that a new node has replaced the known
            // one. If the known one is this node, that is impossible: the record is from a former
            // node whose clock was ahead, and must be refuted.
            return self.is_me(known).then_some(RecordOutcome::Own);
        }

        match (self.is_in_use(known), self.answers_elsewhere(known, record)) {
            (true, true) => Some(RecordOutcome::Rejected(known.conflict(record))),
            (true, false) => Some(RecordOutcome::Stale),
            // The known member may have been marked as failed by mistake. The new node is asked
            // again later.
            (false, true) if self.holds_name(known, record, now) => Some(RecordOutcome::Stale),
            (false, true) => None,
            (false, false) => {
                let is_later =
                    (record.stamp, record.profile.id) > (known.stamp, known.member.profile.id);
                (!is_later).then_some(RecordOutcome::Stale)
            }
        }
    }

    fn is_me(&self, entry: &MemberEntry) -> bool {
        entry.member.profile.id == self.me().member.profile.id
    }

    /// Tells whether a record has both this node's name in the pool and its ID. The address may
    /// differ.
    fn is_own(&self, record: &MemberRecord) -> bool {
        self.scope.key(&record.profile) == self.own_key
            && record.profile.id == self.me().member.profile.id
    }

    /// Tells whether the member of a record responds at another address than the known one.
    fn answers_elsewhere(&self, known: &MemberEntry, record: &MemberRecord) -> bool {
        record.profile.addr != known.member.profile.addr && self.is_running(record)
    }

    /// Returns why the node of a record does not belong in this pool, whatever the other members
    /// are; `None` if it does.
    pub(crate) fn rejection(&self, record: &MemberRecord) -> Option<JoinRejection> {
        match self.scope {
            PoolScope::Lan if record.profile.dc != self.me().member.profile.dc => {
                Some(JoinRejection::ForeignDatacenter)
            }
            PoolScope::Lan if record.profile.segment() != self.me().member.profile.segment() => {
                let segment = record.profile.segment().to_owned();
                Some(JoinRejection::OtherSegment { segment })
            }
            PoolScope::Wan if record.profile.role != NodeRole::Server => {
                Some(JoinRejection::NotAServer)
            }
            PoolScope::Wan if self.is_removed(&record.profile.dc) => {
                Some(JoinRejection::DatacenterRemoved)
            }
            PoolScope::Lan | PoolScope::Wan => None,
        }
    }

    /// Stores a record. If its member takes over the address from another member, returns the name
    /// of that other member.
    fn insert(&mut self, key: &str, record: &MemberRecord) -> Option<String> {
        debug_assert!(key != self.own_key, "only this node writes its own record");

        let MemberRecord { stamp, ref profile } = *record;
        self.ids.insert(profile.id, key.to_owned());
        if profile.role == NodeRole::Server {
            self.servers.insert(key.to_owned());
        }

        match self.entries.get_mut(key) {
            Some(entry) => {
                let former = entry.member.profile.addr;
                entry.update(record);
                if former != profile.addr
                    && self.owners.get(&former).is_some_and(|owner| owner == key)
                {
                    self.owners.remove(&former);
                    self.update_unknown(former);
                }
            }
            None => {
                self.entries.insert(key.to_owned(), MemberEntry::absent(record));
            }
        }

        let owner = self.owners.get(&profile.addr);
        let yields = |owner: &String| {
            *owner != self.own_key
                && self.entries.get(owner).is_none_or(|entry| entry.stamp.boot <= stamp.boot)
        };
        if owner.is_none_or(yields) {
            self.unknown.remove(&profile.addr);
            let former = self.owners.insert(profile.addr, key.to_owned());
            return former.filter(|former| former != key);
        }
        None
    }

    /// Remembers a rejected address, and stops asking it for its record. Returns `false` if the
    /// address was already remembered.
    pub(crate) fn note_rejected(&mut self, addr: SocketAddr) -> bool {
        if self.rejected.len() >= REJECTED_MAX {
            self.rejected.clear();
        }
        self.unknown.remove(&addr);
        self.rejected.insert(addr)
    }

    /// Tells whether the member's process with this boot number has the status failed.
    pub(crate) fn is_failed_run(&self, key: &str, boot: u64) -> bool {
        self.entries.get(key).is_some_and(|entry| {
            entry.member.status == MemberStatus::Failed && entry.stamp.boot == boot
        })
    }

    /// Marks a member as forced to leave, and returns its boot number; `None` for an unknown name
    /// and for this node. The caller must update the member's status and spread its record.
    pub(crate) fn force_leave(&mut self, key: &str, leave_state: LeaveState) -> Option<u64> {
        if key == self.own_key {
            return None;
        }
        let entry = self.entries.get_mut(key)?;
        // Applies to the latest process of the member, even if its record has not arrived yet.
        let boot = self.peers.get(&entry.member.profile.addr).map_or(0, |peer| peer.boot);
        if boot > entry.stamp.boot {
            entry.stamp = Stamp::first(boot);
        }
        entry.stamp.leave_state = entry.stamp.leave_state.max(leave_state);
        Some(entry.stamp.boot)
    }
}
