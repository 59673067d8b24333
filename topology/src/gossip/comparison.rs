//! Compares the member lists of a LAN pool with more than 64 members instead of exchanging them.
//!
//! ```text
//! member                                        server
//!   | own record, digest of its list -----------> |    admission
//!   | <-------------- servers, digest of its list |    if the digests differ: the list, deflated
//!   | records that this list lacks -------------> |    only if there are any
//! ```
//!
//! Equal lists cost a few packets. A server encodes its list once for all members that ask within a
//! short time. Other servers always get the list. Clients get lists at a limited rate, and none while
//! nodes queue for their admission. A client without a list is admitted nevertheless and asks again later.
//! While it lacks most members it only answers probes: its own would all go to the servers.

use std::{collections::BTreeSet, time::Duration};

use bytes::Bytes;
use primitives::{
    deflate::{deflate, inflate},
    hash::mix,
};
use serde::{Deserialize, Serialize};

use super::{
    GossipEngine, GossipOutput, PoolScope,
    member_list::MemberEntry,
    packet::MalformedMessage,
    record::{MemberRecord, Stamp},
    state::{self, DecodedState, StateEntry},
    timers::jittered,
};
use crate::{
    member::{MemberProfile, NodeRole},
    name::NodeId,
};

/// Member lists up to this length are exchanged completely instead of compared by digest. Such a
/// list takes about ten packets.
const WHOLE_LIST_MAX: usize = 64;

/// How long a server reuses its digest and its encoded list, per member of the pool: 300 ms for
/// 1,000 members. Encoding the list takes about a hundredth of that time.
const REUSE_PER_MEMBER: Duration = Duration::from_micros(300);

/// How far a server may get ahead of its rate of lists. At 250,000 members per second, an idle
/// server can send about ten lists of 5,000 members at once.
const BURST: Duration = Duration::from_millis(200);

/// Average time between two requests for a list, if all members wait for one. Each member
/// multiplies it by the size of the pool: one of 1,000 members asks every 5 s.
const RETRY_SPACING: Duration = Duration::from_millis(5);

/// Shortest interval at which a member asks for a list, before jitter.
const RETRY_MIN: Duration = Duration::from_secs(1);

/// Maximum length of an inflated list in bytes: enough for the largest pool with large profiles.
const LIST_LEN_MAX: usize = 128 << 20;

/// Size and digest of the sender's member list, sent as the first entry of a state.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub(crate) struct ListSummary {
    /// Length of the list, including failed and left members.
    members: usize,
    /// Wrapping sum of a hash of each member, so it does not depend on their order.
    digest: u64,
    /// The server's full state, deflated. Only in answers, and only if the digests differ.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    list: Option<Bytes>,
    /// Set in an answer if the digests differ, but the server is too busy to send its list. The
    /// member asks again later.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    is_deferred: bool,
}

#[derive(Debug, Default)]
pub(super) struct Comparisons {
    /// On a server: its cached summary, with the time at which it was computed. The deflated list
    /// is added when the first member needs it.
    summary: Option<(Duration, ListSummary)>,
    /// On a server: until when the lists that it has sent to clients use up its rate. Each list
    /// adds its length divided by `listed_per_second`.
    busy_until: Duration,
    /// Length of the server's list according to its last answer; 0 if that answer had no summary.
    awaited: usize,
    /// Names of the members whose records the server's last answer lacked, or had in another
    /// version; only names of servers if that answer had no list. The next request sends these
    /// records.
    unreported: Vec<String>,
}

impl GossipEngine {
    /// Returns the size of the pool: the number of live members, or the length of the server's list
    /// while this node still waits for that list.
    pub fn size(&self) -> usize {
        if self.awaits_list() { self.comparisons.awaited } else { self.alive() }
    }

    /// Tells whether this node is admitted, but knows fewer than half of the members that its
    /// server has reported.
    pub fn awaits_list(&self) -> bool {
        self.member_list.len() * 2 < self.comparisons.awaited
    }

    /// Returns the request to a server that admits this node or renews its admission
    /// ([`GossipEngine::admit`]): the size and digest of this node's list, and all its records.
    /// Above 64 members, the request has only this node's record and those that the server's last
    /// answer lacked.
    pub fn admission_request(&self) -> Bytes {
        let list = &self.member_list;
        let summary = self.summarize();
        let entries: Vec<&MemberEntry> = if list.len() <= WHOLE_LIST_MAX {
            list.entries().map(|(_, entry)| entry).collect()
        } else {
            let unreported = self.comparisons.unreported.iter().filter_map(|key| list.get(key));
            std::iter::once(list.me()).chain(unreported).collect()
        };
        self.encode_state(Some(summary), &entries, Some(self.swim.me().addr))
    }

    /// Returns the answer to an admission request, after its records were merged. `theirs` is the
    /// summary in the request, and `node` its sender. The answer is the plain full state if the request has no summary, or
    /// if neither list has more than 64 members.
    pub(super) fn answer_comparison(
        &mut self,
        theirs: Option<ListSummary>,
        node: &MemberRecord,
    ) -> Bytes {
        let members =
            theirs.as_ref().map_or(0, |theirs| theirs.members).max(self.member_list.len());
        let Some(theirs) = theirs.filter(|_| members > WHOLE_LIST_MAX) else {
            return self.export();
        };

        let mut summary = self.recent_summary();
        if summary.digest == theirs.digest {
            summary.list = None;
        } else if node.profile.role == NodeRole::Server || self.reserve_list(members) {
            summary.list.get_or_insert_with(|| deflate(&self.export()).into());
            if let Some((_, recent)) = &mut self.comparisons.summary {
                recent.list.clone_from(&summary.list);
            }
        } else {
            summary = ListSummary { list: None, is_deferred: true, ..summary };
        }

        // The answer includes the server's record of the node, which the node may have to refute.
        let known = self.member_list.get(&self.config.scope.key(&node.profile));
        let entries: Vec<&MemberEntry> = self.member_list.servers().chain(known).collect();
        self.encode_state(Some(summary), &entries, Some(self.swim.me().addr))
    }

    /// Merges the answer of a server. If the server has deferred its list, plans the next request.
    /// If the server lacks records, sends them in one follow-up request. Fails, and merges nothing,
    /// if the deflated list is malformed.
    pub(super) fn merge_answer(
        &mut self,
        mut answer: DecodedState,
        out: &mut Vec<GossipOutput>,
    ) -> Result<(), MalformedMessage> {
        let was_follow_up = !std::mem::take(&mut self.comparisons.unreported).is_empty();
        let summary = answer.summary.take().filter(|_| self.config.scope == PoolScope::Lan);
        let sender = answer.entries.iter().find(|entry| entry.is_sender && summary.is_some());
        let server: Option<MemberProfile> = sender.map(|entry| entry.record.profile.clone());
        let ListSummary { members, list, is_deferred, .. } = summary.unwrap_or_default();

        let has_list = list.is_some();
        if let Some(list) = list {
            let list = inflate(&list, LIST_LEN_MAX).map_err(|_| MalformedMessage)?;
            let mut list = state::decode(&list)?;
            list.entries.append(&mut answer.entries);
            answer = list;
        }

        let theirs: BTreeSet<u64> = answer.entries.iter().map(StateEntry::fingerprint).collect();
        self.comparisons.awaited = members;
        self.merge_state(answer, NodeRole::Server, out);

        if is_deferred {
            self.pulls.next = self.now + jittered(self.list_retry_interval(), &mut self.rng);
        } else if let Some(server) = server.filter(|_| !was_follow_up) {
            let own = self.member_list.entries();
            // An answer without a list only shows which servers the server knows.
            let own =
                own.filter(|(_, entry)| has_list || entry.member.profile.role == NodeRole::Server);
            let unreported = own.filter(|(_, entry)| !theirs.contains(&entry.fingerprint()));
            self.comparisons.unreported = unreported.map(|(key, _)| key.clone()).collect();
            if !self.comparisons.unreported.is_empty() {
                out.push(GossipOutput::Pull { from: server });
            }
        }
        Ok(())
    }

    /// Returns the interval at which this node asks again for a list that it needs: 5 ms per member
    /// of the pool, but at least 1 s.
    pub(super) fn list_retry_interval(&self) -> Duration {
        RETRY_SPACING.mul_f64(self.size() as f64).max(RETRY_MIN)
    }

    fn summarize(&self) -> ListSummary {
        let parts = self.member_list.entries().map(|(_, entry)| entry.digest_part());
        let digest = parts.fold(0, u64::wrapping_add);
        ListSummary { members: self.member_list.len(), digest, ..ListSummary::default() }
    }

    /// Returns the cached summary, or computes a new one if it has expired ([`REUSE_PER_MEMBER`]).
    fn recent_summary(&mut self) -> ListSummary {
        let now = self.now;
        let age_max = REUSE_PER_MEMBER.mul_f64(self.member_list.len() as f64);
        let recent = self.comparisons.summary.take().filter(|(made, _)| now < *made + age_max);
        let recent = recent.unwrap_or_else(|| (now, self.summarize()));
        self.comparisons.summary.insert(recent).1.clone()
    }

    /// Counts a list of this length towards the rate of this server. Returns `false`, and counts
    /// nothing, if the rate is exceeded or nodes queue for their admission.
    fn reserve_list(&mut self, members: usize) -> bool {
        let busy_until = self.comparisons.busy_until.max(self.now);
        let is_permitted = busy_until <= self.now + BURST && !self.has_queue();
        if is_permitted {
            // The length may come from the request, so it must be bounded.
            let members = members.min(super::member_list::MEMBERS_MAX) as f64;
            let time = Duration::from_secs_f64(members / self.config.listed_per_second);
            self.comparisons.busy_until = busy_until + time;
        }
        is_permitted
    }
}

impl MemberEntry {
    /// Returns what this member adds to the digest. For a server, only the node ID counts: each
    /// answer contains the records of the servers anyway, and the restart of a server must not make
    /// all members fetch the list.
    fn digest_part(&self) -> u64 {
        match self.member.profile.role {
            NodeRole::Server => fingerprint(self.member.profile.id, Stamp::first(0), false),
            NodeRole::Client => self.fingerprint(),
        }
    }

    fn fingerprint(&self) -> u64 {
        fingerprint(self.member.profile.id, self.stamp, self.reap_at.is_some())
    }
}

impl StateEntry {
    fn fingerprint(&self) -> u64 {
        fingerprint(self.record.profile.id, self.record.stamp, self.silent_secs.is_some())
    }
}

/// Hashes the properties of a member on which all nodes eventually agree. Incarnations and
/// suspicions are left out, because they may differ permanently.
fn fingerprint(id: NodeId, stamp: Stamp, is_silent: bool) -> u64 {
    let (high, low) = id.0.as_u64_pair();
    let state = (stamp.leave_state as u64) << 1 | u64::from(is_silent);
    let parts = [high, low, stamp.boot, u64::from(stamp.version) << 8 | state];
    parts.into_iter().fold(0, |hash, part| mix(hash ^ part))
}
