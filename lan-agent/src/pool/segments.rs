//! Further LAN segments of a server.
//!
//! A server is a member of all segments: for each one it has a gossip engine with its own socket and
//! task. All of them share one [`LanPool`](super::LanPool) handle, so that other modules see a single
//! pool:
//!
//! ```text
//! default segment ── task ──┐            ┌── MemberLists: one list of all members
//! segment "alpha" ── task ──┼── LanPool ─┼── commands: to the tasks that they concern
//! segment "beta"  ── task ──┘            └── events: relayed between the tasks
//! ```
//!
//! The tasks of further segments find the other servers in the default segment and exchange states
//! with them over server links ([`LAN_SEGMENT_STATE`]). They use the network coordinate of the
//! default segment.

use std::{
    collections::BTreeMap,
    net::SocketAddr,
    path::{Path, PathBuf},
    sync::Arc,
};

use bytes::Bytes;
use topology::{MemberProfile, MemberStatus, NodeRole, PoolMember, gossip::PoolScope};
use transport::RequestKind;

use super::{Config, LanPoolError};

/// Link request kind: the full state of a LAN segment, answered with the server's state. The body is
/// the length of the segment's name in one byte, the name, and the state.
pub const LAN_SEGMENT_STATE: RequestKind = RequestKind(5);

/// A further segment of a server.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SegmentConfig {
    /// At most 255 bytes.
    pub name: String,
    pub bind: SocketAddr,
    /// The address that other members use.
    pub advertise: SocketAddr,
    /// Address for requests from this segment; `None`: that of the default segment.
    pub link: Option<SocketAddr>,
}

impl SegmentConfig {
    /// Returns the profile of the server `me` in this segment.
    pub(super) fn profile(&self, me: &MemberProfile) -> MemberProfile {
        let link = self.link.or(me.link);
        MemberProfile { addr: self.advertise, link, ..me.clone() }.in_segment(&self.name)
    }

    /// Returns the configuration of the pool of this segment, which is number `index` of the node.
    pub(super) fn pool_config(&self, own: &Config, index: usize) -> Config {
        let roster = own.roster.as_ref().map(|path| self.roster_path(path));
        Config {
            me: self.profile(&own.me),
            bind: self.bind,
            join: Vec::new(),
            roster,
            // Nonces depend on the seed, and all segments use the same key.
            seed: own.seed.wrapping_add(index as u64),
            ..own.clone()
        }
    }

    fn roster_path(&self, own: &Path) -> PathBuf {
        let stem = own.file_stem().unwrap_or_default().to_string_lossy();
        own.with_file_name(format!("{stem}-{}.json", self.name))
    }
}

/// Adds the name of the segment to a full state.
pub(super) fn encode_state(segment: &str, state: &[u8]) -> Bytes {
    let len = u8::try_from(segment.len()).unwrap_or(u8::MAX);
    [&[len], &segment.as_bytes()[..usize::from(len)], state].concat().into()
}

/// Splits the body of a [`LAN_SEGMENT_STATE`] request into the name of the segment and the state.
pub(super) fn decode_state(body: &Bytes) -> Result<(&str, Bytes), LanPoolError> {
    let name = body.split_first().and_then(|(len, rest)| rest.get(..usize::from(*len)));
    let name = name.and_then(|name| std::str::from_utf8(name).ok());
    let name = name.ok_or(LanPoolError::InvalidState)?;
    Ok((name, body.slice(1 + name.len()..)))
}

/// The members of all segments of this node.
#[derive(Debug, Default)]
pub(super) struct MemberLists {
    /// Sorted by name, with one entry for each name.
    pub(super) all: Arc<Vec<PoolMember>>,
    /// The members of each segment, the own or default one first.
    pub(super) segments: Vec<Arc<Vec<PoolMember>>>,
}

impl MemberLists {
    /// Returns the lists with new members of the segment number `index`.
    pub(super) fn replace(&self, index: usize, members: Arc<Vec<PoolMember>>) -> Self {
        let mut segments = self.segments.clone();
        segments.resize_with(segments.len().max(index + 1), Arc::default);
        segments[index] = members;
        let all = match segments.as_slice() {
            [own] => own.clone(),
            segments => Arc::new(merge(segments)),
        };
        Self { all, segments }
    }

    /// Returns the address of the member in the segment number `index` that has the address `own` in
    /// the first one.
    pub(super) fn addr_in(&self, index: usize, own: SocketAddr) -> Option<SocketAddr> {
        let member = self.segments.first()?.iter().find(|it| it.profile.addr == own)?;
        let same = |it: &&PoolMember| it.profile.name == member.profile.name;
        Some(self.segments.get(index)?.iter().find(same)?.profile.addr)
    }

    /// Returns the numbers of the segments in which to mark a member as left: those in which it is
    /// not alive, otherwise all that know it. The first one rejects unknown names.
    pub(super) fn segments_to_leave(&self, name: &str) -> Vec<usize> {
        let find = |members: &Arc<Vec<PoolMember>>| {
            let mut members = members.iter();
            members.find(|it| it.profile.name.as_str().eq_ignore_ascii_case(name)).cloned()
        };
        let known = self.segments.iter().enumerate();
        let known: Vec<_> = known.filter_map(|(index, it)| Some((index, find(it)?))).collect();
        let has_silent = known.iter().any(|(_, it)| !it.is_alive());
        let found = known.iter().filter(|(_, it)| !has_silent || !it.is_alive());
        let found: Vec<usize> = found.map(|(index, _)| *index).collect();
        if found.is_empty() { vec![0] } else { found }
    }
}

/// Merges the clients of further segments into the members of the first one, which has all servers.
fn merge(segments: &[Arc<Vec<PoolMember>>]) -> Vec<PoolMember> {
    // A client that moved to another segment remains in the old one as failed or left. It may have
    // left there before it failed here.
    let priority = |member: &PoolMember| match member.status {
        MemberStatus::Alive => 0,
        MemberStatus::Leaving => 1,
        MemberStatus::Failed => 2,
        MemberStatus::Left => 3,
    };
    let Some((own, further)) = segments.split_first() else { return Vec::new() };
    let clients = further.iter().flat_map(|members| members.iter());
    let clients = clients.filter(|member| member.profile.role == NodeRole::Client);
    let mut merged: BTreeMap<String, &PoolMember> = BTreeMap::new();
    for member in own.iter().chain(clients) {
        let known = merged.entry(PoolScope::Lan.key(&member.profile)).or_insert(member);
        if priority(member) < priority(known) {
            *known = member;
        }
    }
    merged.into_values().cloned().collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::agent::fixture::profile;

    fn member(name: &str, role: NodeRole, port: u16, status: MemberStatus) -> PoolMember {
        let addr = SocketAddr::from(([10, 0, 0, 1], port));
        PoolMember { profile: MemberProfile { addr, ..profile(name, role) }, status }
    }

    /// The server `s1` and its clients in the default segment and in another one.
    fn lists(default: MemberStatus, other: MemberStatus) -> MemberLists {
        let server = |port| member("s1", NodeRole::Server, port, MemberStatus::Alive);
        let client = |name, port, status| member(name, NodeRole::Client, port, status);
        let first = vec![client("c1", 1, default), server(8301)];
        let second = vec![client("C1", 2, other), server(8303)];
        MemberLists::default().replace(0, Arc::new(first)).replace(1, Arc::new(second))
    }

    #[test]
    fn each_name_is_listed_once() {
        use MemberStatus::{Alive, Failed, Left};
        for (default, other, port) in
            [(Alive, Failed, 1), (Failed, Alive, 2), (Left, Failed, 2), (Failed, Left, 1)]
        {
            let all = lists(default, other).all;
            let found: Vec<u16> = all.iter().map(|it| it.profile.addr.port()).collect();
            assert_eq!(found, [port, 8301], "{default} {other}");
        }
    }

    #[test]
    fn members_leave_the_segments_in_which_they_are_silent() {
        use MemberStatus::{Alive, Failed};
        assert_eq!(lists(Alive, Failed).segments_to_leave("c1"), [1]);
        assert_eq!(lists(Failed, Failed).segments_to_leave("c1"), [0, 1]);
        assert_eq!(lists(Alive, Alive).segments_to_leave("s1"), [0, 1]);
        assert_eq!(lists(Alive, Alive).segments_to_leave("nobody"), [0]);
    }

    #[test]
    fn server_has_an_address_in_each_segment() {
        let lists = lists(MemberStatus::Alive, MemberStatus::Alive);
        let addr = |port| SocketAddr::from(([10, 0, 0, 1], port));
        assert_eq!(lists.addr_in(1, addr(8301)), Some(addr(8303)));
        assert_eq!(lists.addr_in(1, addr(9)), None);
        assert_eq!(lists.addr_in(2, addr(8301)), None);
    }

    #[test]
    fn state_requests_name_their_segment() {
        let body = encode_state("alpha", b"state");
        assert_eq!(decode_state(&body), Ok(("alpha", Bytes::from_static(b"state"))));
        for invalid in [&b""[..], b"\x05alph", b"\x01\xff"] {
            let decoded = decode_state(&Bytes::copy_from_slice(invalid)).map(drop);
            assert_eq!(decoded, Err(LanPoolError::InvalidState));
        }
    }
}
