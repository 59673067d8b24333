//! Recovery after the permanent loss of a quorum: a new membership from `peers.json`.
//!
//! Servers that are gone for good cannot agree to their removal. So an operator lists the remaining
//! servers in a file on each of them, and restarts them. Such a server writes a snapshot that contains
//! its state at the last membership change in its log, but the new membership:
//!
//! ```text
//! log        ... | membership change | entries ..... | last entry
//! snapshot       state ^ and new membership          ^ committed by the next leader
//! ```
//!
//! The log is not changed. As after any restart, the server with the latest log becomes the leader and
//! commits all of it. So no entry is lost that one of the remaining servers has, and Raft itself
//! resolves differences between their logs. The leader writes the new membership to the log
//! ([`Raft::log_membership`](super::Raft::log_membership)). The lost servers may have granted further
//! locks, so [`state::WriteOp::FenceLocks`] comes first.
//!
//! The snapshot appears either completely or not at all, and the file is removed afterwards. After a
//! crash in between, the next start repeats the recovery with the same result. An invalid file prevents
//! the start, and nothing is changed.

mod peers_file;

use std::{
    collections::{BTreeMap, BTreeSet},
    fs, io,
    path::Path,
    pin::pin,
    sync::Arc,
};

use futures::TryStreamExt;
use openraft::{EntryPayload, RaftLogReader, entry::RaftEntry};
use primitives::text;
use state::{ApplyError, ChangeSet, ReplicatedState};
use topology::MemberProfile;

use self::peers_file::Peer;
use super::{
    StartError,
    disk::{Disk, DiskError},
    health::RunHealth,
    log::LogStore,
    protocol::{LogId, Membership, RaftNode, SnapshotMeta},
    snapshot::SnapshotStore,
};

/// Name of the file in `<data_dir>/raft`.
const FILE_NAME: &str = "peers.json";

/// Maximum size of `peers.json` in bytes: far more than all servers of a datacenter need.
const LEN_MAX: u64 = 64 * 1024;

#[derive(Debug, thiserror::Error)]
pub enum RecoveryError {
    #[error("cannot {action} {path}: {source}")]
    File { action: &'static str, path: String, source: io::Error },
    #[error("invalid {path}: {reason}. Correct the file, or remove it to keep the membership")]
    Invalid { path: String, reason: String },
    #[error(
        "this server has no Raft data to recover. Remove peers.json to let it join the others as a new one"
    )]
    NoData,
    #[error("cannot apply entry {index} of the Raft log: {source}")]
    Entry { index: u64, source: ApplyError },
    #[error(transparent)]
    Start(#[from] StartError),
}

impl From<io::Error> for RecoveryError {
    fn from(source: io::Error) -> Self {
        StartError::Disk(DiskError::Io { path: "the Raft log".to_owned(), source }).into()
    }
}

/// If there is a `peers.json` in `dir` (`<data_dir>/raft`), replaces the membership and removes the file.
/// The file must list this server, `me`. Has to be called before Raft is started.
pub async fn recover(
    dir: &Path,
    me: &MemberProfile,
    disk: &Arc<dyn Disk>,
) -> Result<(), RecoveryError> {
    let file = dir.join(FILE_NAME);
    let path = file.display().to_string();
    let error = |action| {
        let path = path.clone();
        move |source| RecoveryError::File { action, path, source }
    };

    let text = match fs::metadata(&file) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(()),
        Ok(found) if found.len() > LEN_MAX => {
            Err(io::Error::other(format!("longer than {LEN_MAX} bytes")))
        }
        _ => fs::read(&file),
    };
    let text = text.map_err(error("read"))?;
    let peers = peers_file::parse(text::decode_lossy(text).as_bytes(), me.id)
        .map_err(|reason| RecoveryError::Invalid { path: path.clone(), reason })?;

    let own = RaftNode::of(me).unwrap_or_else(|| RaftNode::new(me.name.clone(), me.addr));
    let membership = replace_membership((me.id.raft_id(), &own), disk, &peers).await?;

    fs::remove_file(&file)
        .and_then(|()| fs::File::open(dir)?.sync_all())
        .map_err(error("remove"))?;

    let servers: Vec<String> = membership.nodes().map(|(_, node)| node.to_string()).collect();
    let servers = servers.join(", ");
    tracing::warn!(%path, servers, "replaced the Raft membership and removed the file");
    Ok(())
}

/// Writes a snapshot whose members are `peers`, and returns that membership. Opens the log, and
/// closes it again before it returns. `me` is this server's ID and membership entry.
async fn replace_membership(
    me: (u64, &RaftNode),
    disk: &Arc<dyn Disk>,
    peers: &[Peer],
) -> Result<Membership, RecoveryError> {
    let health = RunHealth::default();
    let _end = health.end_with_guard();
    let mut log = LogStore::open(me.0, disk, health.clone()).await.map_err(StartError::Disk)?;
    let closed = log.closed.clone();
    let written = write_snapshot(me, &mut log, disk, peers).await;
    // Wait until the log is closed, because Raft opens it again after the recovery.
    health.end();
    closed.cancelled().await;
    written
}

async fn write_snapshot(
    me: (u64, &RaftNode),
    log: &mut LogStore,
    disk: &Arc<dyn Disk>,
    peers: &[Peer],
) -> Result<Membership, RecoveryError> {
    let store = SnapshotStore::new(disk.clone(), 0);
    let restored = store.restore(&log.stored_state().await?).await.map_err(StartError::Snapshot)?;
    let (meta, state) = restored.unwrap_or_default();
    log.start_after(meta.last_log_id).await?;
    let base = MembershipPoint {
        state: ReplicatedState::clone(&state),
        last: meta.last_log_id,
        members: nodes(&meta.last_membership),
    };
    let point = last_membership_change(log, base).await?;
    let last_log_id = Some(point.last.ok_or(RecoveryError::NoData)?);
    let last_membership = new_membership(me, &point.members, peers)?;
    let meta = SnapshotMeta { last_log_id, last_membership };
    store.build(point.state, meta.clone()).await?;
    Ok(meta.last_membership)
}

/// The state and the members right after a membership change, or in a snapshot.
#[derive(Clone)]
struct MembershipPoint {
    state: ReplicatedState,
    /// The last entry that `state` contains; `None` for the empty state.
    last: Option<LogId>,
    members: BTreeMap<u64, RaftNode>,
}

fn nodes(membership: &Membership) -> BTreeMap<u64, RaftNode> {
    membership.nodes().map(|(id, node)| (*id, node.clone())).collect()
}

/// Applies the log entries after `base` to a copy of its state, and returns the point of the last
/// membership change, or `base` if there is none. Fails if any entry cannot be applied, even one
/// after that change.
async fn last_membership_change(
    log: &mut LogStore,
    base: MembershipPoint,
) -> Result<MembershipPoint, RecoveryError> {
    let end = log.stored_state().await?.last.map_or(0, |last| last.index + 1);
    let start = base.last.map_or(0, |last| last.index + 1);
    // A clone of the state is cheap.
    let mut state = base.state.clone();
    let mut point = base;

    let mut entries = pin!(log.entries_stream(start..end).await);
    while let Some(entry) = entries.try_next().await? {
        let id = entry.log_id();
        match &entry.payload {
            EntryPayload::Normal(command) => {
                let applied = state.apply(id.index, command, &mut ChangeSet::default());
                applied.map_err(|source| RecoveryError::Entry { index: id.index, source })?;
            }
            EntryPayload::Blank => state.skip_to(id.index),
            EntryPayload::Membership(membership) => {
                state.skip_to(id.index);
                let members = nodes(&Membership::new(Some(id), membership.clone()));
                point = MembershipPoint { state: state.clone(), last: Some(id), members };
            }
        }
    }
    Ok(point)
}

/// Returns the membership that `peers` describes, without a log ID, because it is not in the log
/// yet. Names and sites come from the membership `before` the recovery, and for this server from
/// `own`.
fn new_membership(
    (me, own): (u64, &RaftNode),
    before: &BTreeMap<u64, RaftNode>,
    peers: &[Peer],
) -> Result<Membership, RecoveryError> {
    let node = |peer: &Peer| {
        let node = match before.get(&peer.id) {
            _ if peer.id == me => own.clone(),
            Some(node) => node.clone(),
            // An unknown server is named after its ID until the LAN pool knows it.
            None => RaftNode::new(peer.label.clone(), peer.addr),
        };
        (peer.id, RaftNode { addr: peer.addr, ..node })
    };
    let nodes: BTreeMap<u64, RaftNode> = peers.iter().map(node).collect();
    let voters: BTreeSet<u64> =
        peers.iter().filter(|peer| peer.voter).map(|peer| peer.id).collect();
    let membership = openraft::Membership::new(vec![voters], nodes);
    let membership = membership.map_err(|error| StartError::Raft(error.to_string()))?;
    Ok(Membership::new(None, membership))
}

#[cfg(test)]
mod tests;
