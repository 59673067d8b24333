//! Format of the full state of a pool, which is pulled over a link: all records with their SWIM
//! state.
//!
//! The format is MessagePack with field names after a version byte, so that both sides can have
//! different versions. An entry that this version can't read, for example a member with an unknown
//! role, is skipped.

use std::{collections::BTreeMap, net::SocketAddr, time::Duration};

use bytes::Bytes;
use primitives::msgpack;
use serde::{Deserialize, Serialize};

use super::{
    JoinRejection,
    comparison::ListSummary,
    member_list::{MEMBERS_MAX, MemberEntry},
    packet::MalformedMessage,
    record::MemberRecord,
    removal::{DatacenterRemoval, REMOVALS_MAX},
    swim::{self, SwimMember},
};

/// Version of the state format.
pub(super) const VERSION: u8 = 1;

/// Prefix of a rejection, which a server sends instead of its state.
const REJECTION: &[u8] = b"\xffrejected:";

/// Maximum length of a received reason for a rejection, in bytes. Longer reasons are truncated.
const REASON_LEN_MAX: usize = 1024;

/// SWIM states as numbers, which later versions may extend.
pub(super) const ALIVE: u8 = 0;
const SUSPECT: u8 = 1;
const DOWN: u8 = 2;

/// One member in a full state.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct StateEntry {
    pub(crate) record: MemberRecord,
    /// The sender's SWIM state for the record's address, which another node may have taken over;
    /// `None` if the sender has no state for the address.
    #[serde(default)]
    #[serde(rename = "life")]
    pub(crate) swim: Option<SwimState>,
    /// Seconds since the member stopped responding; `None` if it responds.
    #[serde(default)]
    pub(crate) silent_secs: Option<u64>,
    /// Marks the member that sends the state. In a request, it tells the server which node to
    /// admit. In an answer, it tells the node to which server to send missing records.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(crate) is_sender: bool,
}

/// The removal of a datacenter. Sent as an additional entry.
#[derive(Debug, Serialize, Deserialize)]
struct RemovalEntry {
    removal: DatacenterRemoval,
}

/// The summary of the sender's member list. Sent as an additional entry.
#[derive(Debug, Serialize, Deserialize)]
struct SummaryEntry {
    summary: ListSummary,
}

#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct SwimState {
    pub(super) boot: u64,
    pub(super) incarnation: u16,
    /// [`ALIVE`], [`SUSPECT`] or [`DOWN`].
    pub(super) state: u8,
}

impl SwimState {
    fn from_member(member: &SwimMember) -> Self {
        let state = match member.state() {
            foca::State::Alive => ALIVE,
            foca::State::Suspect => SUSPECT,
            foca::State::Down => DOWN,
        };
        Self { boot: member.id().boot, incarnation: member.incarnation(), state }
    }

    /// Returns the SWIM state of the member at `addr`; `None` for a state that only a later version
    /// knows.
    pub(crate) fn to_member(&self, addr: SocketAddr) -> Option<SwimMember> {
        let state = match self.state {
            ALIVE => foca::State::Alive,
            SUSPECT => foca::State::Suspect,
            DOWN => foca::State::Down,
            _ => return None,
        };
        Some(swim::new_member(addr, self.boot, self.incarnation, state))
    }
}

/// An entry of a full state for encoding.
#[derive(Serialize)]
#[serde(untagged)]
enum EncodedEntry {
    Summary(SummaryEntry),
    Member(Box<StateEntry>),
    Removal(RemovalEntry),
}

/// Encodes a full state. `sender` marks the member that sends it.
///
/// How long a member has been silent follows from its time of reaping: with a `reap_after` of 72
/// hours, a member that is reaped in 70 hours has been silent for 2 hours.
pub(crate) fn encode<'a>(
    summary: Option<ListSummary>,
    entries: impl Iterator<Item = &'a MemberEntry>,
    sender: Option<SocketAddr>,
    removals: impl Iterator<Item = &'a DatacenterRemoval>,
    swim_members: &BTreeMap<SocketAddr, SwimMember>,
    reap_after: Duration,
    now: Duration,
) -> Bytes {
    let encoded = entries
        .map(|entry| StateEntry {
            record: entry.record(),
            swim: swim_members.get(&entry.member.profile.addr).map(SwimState::from_member),
            silent_secs: entry
                .reap_at
                .map(|at| reap_after.saturating_sub(at.saturating_sub(now)).as_secs()),
            is_sender: sender == Some(entry.member.profile.addr),
        })
        .map(|entry| EncodedEntry::Member(Box::new(entry)));
    let removals = removals.cloned().map(|removal| EncodedEntry::Removal(RemovalEntry { removal }));
    let summary = summary.map(|summary| EncodedEntry::Summary(SummaryEntry { summary }));
    let encoded: Vec<EncodedEntry> = summary.into_iter().chain(encoded).chain(removals).collect();

    let mut bytes = vec![VERSION];
    msgpack::append(&mut bytes, &encoded).expect("plain values can be encoded in memory");
    bytes.into()
}

pub(crate) fn encode_rejection(reason: &JoinRejection) -> Bytes {
    [REJECTION, reason.to_string().as_bytes()].concat().into()
}

/// Returns the reason if the bytes are a rejection.
pub(crate) fn decode_rejection(bytes: &[u8]) -> Option<String> {
    let reason = bytes.strip_prefix(REJECTION)?;
    let reason = &reason[..reason.len().min(REASON_LEN_MAX)];
    Some(String::from_utf8_lossy(reason).into_owned())
}

#[derive(Debug, Default)]
pub(crate) struct DecodedState {
    pub(crate) summary: Option<ListSummary>,
    pub(crate) entries: Vec<StateEntry>,
    pub(crate) removals: Vec<DatacenterRemoval>,
    /// Number of skipped entries.
    pub(crate) unreadable: usize,
    /// Error of the first skipped entry.
    pub(crate) first_error: String,
}

impl DecodedState {
    fn add_entry(&mut self, bytes: &[u8]) {
        let why = match msgpack::decode::<StateEntry>(bytes) {
            Ok(entry) if entry.record.is_within_limits() => return self.entries.push(entry),
            Ok(_) => "a string is too long".to_owned(),
            Err(error) => {
                if let Ok(RemovalEntry { removal }) = msgpack::decode(bytes) {
                    return self.removals.push(removal);
                }
                if let Ok(SummaryEntry { summary }) = msgpack::decode(bytes) {
                    self.summary = Some(summary);
                    return;
                }
                error.to_string()
            }
        };
        self.unreadable += 1;
        if self.first_error.is_empty() {
            self.first_error = why;
        }
    }
}

/// Decodes a full state and skips the entries that it can't read. Fails for another format version,
/// for invalid MessagePack, and for more entries than a pool can have.
pub(crate) fn decode(bytes: &[u8]) -> Result<DecodedState, MalformedMessage> {
    let Some((&VERSION, mut rest)) = bytes.split_first() else { return Err(MalformedMessage) };
    let count = rmp::decode::read_array_len(&mut rest).map_err(|_| MalformedMessage)? as usize;
    if count > 1 + MEMBERS_MAX + REMOVALS_MAX {
        return Err(MalformedMessage);
    }
    let mut read = DecodedState::default();
    for _ in 0..count {
        let (entry, after) = msgpack::split_first(rest).map_err(|_| MalformedMessage)?;
        read.add_entry(entry);
        rest = after;
    }
    if rest.is_empty() { Ok(read) } else { Err(MalformedMessage) }
}
