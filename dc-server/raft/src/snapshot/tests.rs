//! A server restores its latest intact snapshot, and transfers between servers can be interrupted.

use std::sync::Arc;

use openraft::{LogId, Membership as Members, vote::RaftLeaderId};
use state::fixtures::state;

use super::{SnapshotStore, receive};
use crate::{
    disk::{Disk, MemoryDisk, StoredLogState},
    protocol::{LeaderId, Membership, RaftNode, SnapshotMeta, Vote},
};

fn meta(index: u64) -> SnapshotMeta {
    let id = |index| Some(LogId::new(LeaderId::new(3, 1), index));
    let peer = RaftNode::new("s1".parse().unwrap(), "10.0.0.1:8300".parse().unwrap());
    let members = Members::new(
        vec![[1].into()],
        [(1, peer)].into_iter().collect::<std::collections::BTreeMap<_, _>>(),
    );
    SnapshotMeta {
        last_log_id: id(index),
        last_membership: Membership::new(id(1), members.unwrap()),
    }
}

fn found(purged: Option<u64>, last: u64) -> StoredLogState {
    let id = |index| LogId::new(LeaderId::new(3, 1), index);
    StoredLogState { vote: None, committed: None, purged: purged.map(id), last: Some(id(last)) }
}

async fn damage(disk: &MemoryDisk, name: &str) {
    let mut bytes = disk.read(name, 0, usize::MAX / 2).await.unwrap().to_vec();
    let middle = bytes.len() / 2;
    bytes[middle] ^= 1;
    disk.append(name, 0, bytes.into()).await.unwrap();
}

#[tokio::test]
async fn the_previous_snapshot_is_used_when_the_newest_is_damaged_and_the_log_continues_from_it() {
    let disk = MemoryDisk::default();
    let store = SnapshotStore::new(Arc::new(disk.clone()), 0);
    let older = state(10, 10);
    store.build(older.clone(), meta(12)).await.unwrap();
    let newest = store.build(state(20, 10), meta(22)).await.unwrap();
    damage(&disk, &newest.name).await;
    let (read, state) = store.restore(&found(Some(5), 30)).await.unwrap().unwrap();
    assert_eq!((read, &*state), (meta(12), &older));
    let refused = store.restore(&found(Some(15), 30)).await.unwrap_err().to_string();
    assert!(refused.contains(&newest.name) && refused.contains("damaged at offset"), "{refused}");
}

#[tokio::test]
async fn a_log_without_its_snapshot_is_refused() {
    let store = SnapshotStore::new(Arc::new(MemoryDisk::default()), 0);
    assert!(store.restore(&found(None, 9)).await.unwrap().is_none());
    let refused = store.restore(&found(Some(5), 9)).await.unwrap_err();
    assert!(refused.to_string().contains("compacted up to entry 5"), "{refused}");
}

#[tokio::test]
async fn a_transfer_resumes_where_it_stopped_and_rejects_damaged_chunks() {
    let source = SnapshotStore::new(Arc::new(MemoryDisk::default()), 0);
    let sent = state(100, 100);
    let file = source.build(sent.clone(), meta(102)).await.unwrap();
    let bytes = source.disk().read(&file.name, 0, usize::MAX / 2).await.unwrap();
    let receiver =
        receive::SnapshotReceiver::new(SnapshotStore::new(Arc::new(MemoryDisk::default()), 0));
    let chunk = |from: usize, to: usize, damage: bool| receive::SnapshotChunk {
        vote: Vote::new_committed(3, 1),
        meta: meta(102),
        len: file.len,
        offset: from as u64,
        data: bytes.slice(from..to),
        crc: crc32fast::hash(&bytes[from..to]) ^ u32::from(damage),
    };
    for (from, to, damage, expected) in [
        (0, 0, false, 0),
        (0, 50, false, 50),
        (0, 50, false, 50),
        (70, 90, false, 50),
        (50, 80, true, 50),
        (50, 80, false, 80),
    ] {
        let progress = receiver.take(chunk(from, to, damage)).await.unwrap();
        assert!(
            matches!(progress, receive::TransferProgress::Incomplete(offset) if offset == expected)
        );
    }
    let last = receiver.take(chunk(80, bytes.len(), false)).await.unwrap();
    let receive::TransferProgress::Complete(read, file) = last else { panic!("not complete") };
    assert_eq!((read, file.state.as_deref()), (meta(102), Some(&sent)));
}
