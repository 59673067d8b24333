//! Backups of a simulated datacenter.

use api::rpc::{
    Answer, Operation,
    snapshot::{RestoreRequest, SnapshotPart, SnapshotRequest},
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

/// Restores a snapshot that fits into one part.
pub fn restore(snapshot: Bytes, id: Uuid, mut request: impl FnMut(Operation) -> Answer) {
    request(upload(id, 0, snapshot));
    request(finish(id, 1));
}

/// Returns the request that uploads a part for a restore.
pub fn upload(id: Uuid, part: u32, data: Bytes) -> Operation {
    Operation::Snapshot(SnapshotRequest::Upload { id, part, data: data.into(), is_dry_run: false })
}

/// Returns the request that restores the uploaded parts, without any options.
pub fn finish(id: Uuid, parts: u32) -> Operation {
    let wanted = RestoreRequest { id, parts, ..RestoreRequest::default() };
    Operation::Snapshot(SnapshotRequest::Restore(wanted))
}
