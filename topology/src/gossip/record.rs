//! Versioned member records, which are spread by gossip.
//!
//! A record is written by its member, except for a forced leave. Stamps are ordered by boot number,
//! version and leave state. Therefore a live member refutes a forced leave with a higher version,
//! and a restarted one replaces all records of its previous run.

use std::net::SocketAddr;

use serde::{Deserialize, Serialize};

use super::identity::SwimIdentity;
use crate::{
    member::{LABEL_LEN_MAX, MemberProfile, NodeRole, TAGS_MAX},
    name::NodeId,
};

/// Whether and how a member left the pool. With the same version, the higher value wins.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum LeaveState {
    /// Has not left.
    Stays,
    /// Forced to leave by another node.
    Forced,
    /// Forced to leave, and removed from the member lists.
    Pruned,
    /// Left voluntarily.
    Left,
}

/// Version of a record. The higher stamp wins; the fields are compared in this order.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) struct Stamp {
    /// Boot number of the member, which grows each time it starts or rejoins.
    pub(crate) boot: u64,
    /// Starts at 0 for each boot number, and grows with each change that the member makes itself. A
    /// forced leave does not increment it.
    pub(crate) version: u32,
    #[serde(rename = "word")]
    pub(crate) leave_state: LeaveState,
}

impl Stamp {
    /// Returns the first stamp for a boot number.
    pub(crate) fn first(boot: u64) -> Self {
        Self { boot, version: 0, leave_state: LeaveState::Stays }
    }

    pub(crate) fn next(self, leave_state: LeaveState) -> Self {
        Self { version: self.version.saturating_add(1), leave_state, ..self }
    }
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct MemberRecord {
    pub(crate) stamp: Stamp,
    pub(crate) profile: MemberProfile,
}

/// The first fields of an encoded [`MemberRecord`], which are sufficient to recognise a known
/// record.
#[derive(Debug, Deserialize)]
pub(crate) struct RecordHeader<'a> {
    pub(crate) stamp: Stamp,
    pub(crate) name: &'a str,
    pub(crate) id: NodeId,
    pub(crate) dc: &'a str,
    _role: NodeRole,
    pub(crate) addr: SocketAddr,
}

impl MemberRecord {
    /// Returns the SWIM identity of the member that the record describes.
    pub(crate) fn identity(&self) -> SwimIdentity {
        SwimIdentity { addr: self.profile.addr, boot: self.stamp.boot }
    }

    /// Decodes a record; `None` if it is invalid or a field is too long.
    pub(crate) fn decode(bytes: &[u8]) -> Option<Self> {
        // Ignore fields that later versions append.
        let (record, _rest) = postcard::take_from_bytes::<Self>(bytes).ok()?;
        record.is_within_limits().then_some(record)
    }

    pub(crate) fn encode(&self) -> Vec<u8> {
        postcard::to_stdvec(self).expect("plain values can be encoded in memory")
    }

    /// Tells whether the number of tags and the lengths of the tags and of the program version are
    /// within their limits.
    pub(crate) fn is_within_limits(&self) -> bool {
        let short = |text: &str| text.len() <= LABEL_LEN_MAX;
        let profile = &self.profile;
        profile.tags.len() <= TAGS_MAX
            && short(&profile.version)
            && profile.tags.iter().all(|(key, value)| short(key) && short(value))
    }
}

impl<'a> RecordHeader<'a> {
    /// Decodes the first fields of a record without checking the rest; `None` if they are invalid.
    pub(crate) fn decode(bytes: &'a [u8]) -> Option<Self> {
        postcard::take_from_bytes(bytes).ok().map(|(head, _rest)| head)
    }
}
