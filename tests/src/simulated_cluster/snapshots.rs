//! Backups of a simulated datacenter.

use api::rpc::{
    Answer, Operation,
    snapshot::{SnapshotPart, SnapshotRequest},
};
use bytes::{Bytes, BytesMut};
use uuid::Uuid;

/// Saves a snapshot, with a function that sends requests.
pub fn save(mut request: impl FnMut(Operation) -> Answer) -> Bytes {
    let mut snapshot = BytesMut::new();
    let mut next = SnapshotRequest::Begin;
    for number in 1.. {
        let answer = request(Operation::Snapshot(next));
        let SnapshotPart { server, id, more, data, .. } =
            SnapshotPart::decode(&answer.body).unwrap();
        snapshot.extend_from_slice(&data.0);
        if !more {
            break;
        }
        next = SnapshotRequest::Next { server, id, part: number };
    }
    snapshot.freeze()
}

/// Restores a snapshot that fits into one part, without its global records if others have newer ones.
pub fn restore(snapshot: Bytes, id: Uuid, mut request: impl FnMut(Operation) -> Answer) {
    request(Operation::Snapshot(SnapshotRequest::Upload { id, part: 0, data: snapshot.into() }));
    request(Operation::Snapshot(SnapshotRequest::Restore { id, parts: 1, global: false }));
}
