//! The snapshots that clients are saving.
//!
//! Each one keeps the state from its start, which costs the memory of everything that has changed
//! since. So their number is limited, and they end when the client stops requesting parts.

use std::{
    collections::{BTreeMap, VecDeque},
    sync::Arc,
    time::Duration,
};

use api::rpc::{RpcError, snapshot::PART_LEN_AIM};
use bytes::{Bytes, BytesMut};
use host::metrics::count_overflow;
use parking_lot::Mutex;
use state::snapshot::SnapshotEncoder;
use tokio::time::{Instant, sleep_until};

use super::conversion::GzippedSnapshot;

/// Maximum number of snapshots that are being saved. Operators and backups need one or two.
const SAVES_MAX: usize = 8;

/// Longest pause between two requests. A client that reads this slowly is disconnected anyway.
const IDLE_TIMEOUT: Duration = Duration::from_secs(90);

/// Clones share the table.
#[derive(Debug, Clone, Default)]
pub(super) struct OpenSaves(Arc<Mutex<SaveTable>>);

#[derive(Debug, Default)]
struct SaveTable {
    last_id: u64,
    saves: BTreeMap<u64, Arc<Mutex<OpenSave>>>,
}

/// The data of a snapshot.
#[derive(Debug)]
pub(super) enum SnapshotSource {
    /// Encoded while the client receives it.
    Encoder(Box<SnapshotEncoder>),
    /// Encoded completely.
    Chunks(VecDeque<Bytes>),
    Gzipped(Box<GzippedSnapshot>),
}

#[derive(Debug)]
struct OpenSave {
    /// `None` after the last part, which may be requested again.
    source: Option<SnapshotSource>,
    /// The last part, and the number of the next one.
    last: Bytes,
    next: u32,
    /// Whether the snapshot has the state of this datacenter, and not that of a converted file.
    is_backup: bool,
    used: Instant,
}

impl OpenSaves {
    /// Adds a snapshot, and returns its ID.
    pub(super) fn begin(&self, source: SnapshotSource, is_backup: bool) -> Result<u64, RpcError> {
        let save = OpenSave {
            source: Some(source),
            last: Bytes::new(),
            next: 0,
            is_backup,
            used: Instant::now(),
        };
        let mut table = self.0.lock();
        if table.saves.len() >= SAVES_MAX {
            table.saves.retain(|_, save| save.lock().source.is_some());
        }
        if table.saves.len() >= SAVES_MAX {
            count_overflow("open_snapshots");
            let text =
                format!("{SAVES_MAX} snapshots are being saved from this server: retry later");
            return Err(RpcError::Busy(text));
        }
        table.last_id += 1;
        let id = table.last_id;
        table.saves.insert(id, Arc::new(Mutex::new(save)));
        drop(table);
        tokio::spawn(self.clone().remove_when_idle(id));
        Ok(id)
    }

    /// Returns a part, and whether others follow: the next one, or the last one again.
    pub(super) fn part(&self, id: u64, part: u32) -> Result<(Bytes, bool), RpcError> {
        let save = self.0.lock().saves.get(&id).cloned();
        let save = save.ok_or_else(|| {
            RpcError::Failed("the server no longer keeps this snapshot: save it again".to_owned())
        })?;
        let mut save = save.lock();
        save.used = Instant::now();
        if part == save.next {
            save.encode_next()?;
        } else if part + 1 != save.next {
            let text =
                format!("part {part} of the snapshot was requested after part {}", save.next);
            return Err(RpcError::Bad(text));
        }
        Ok((save.last.clone(), save.source.is_some()))
    }

    pub(super) fn is_backup(&self, id: u64) -> bool {
        let save = self.0.lock().saves.get(&id).cloned();
        save.is_some_and(|save| save.lock().is_backup)
    }

    async fn remove_when_idle(self, id: u64) {
        loop {
            let Some(save) = self.0.lock().saves.get(&id).cloned() else { return };
            let end = save.lock().used + IDLE_TIMEOUT;
            drop(save);
            if end <= Instant::now() {
                self.0.lock().saves.remove(&id);
                return;
            }
            sleep_until(end).await;
        }
    }
}

impl SnapshotSource {
    fn next_chunk(&mut self) -> Result<Option<Bytes>, RpcError> {
        match self {
            Self::Encoder(encoder) => {
                encoder.next_chunk().map_err(|error| RpcError::Failed(error.to_string()))
            }
            Self::Chunks(chunks) => Ok(chunks.pop_front()),
            Self::Gzipped(snapshot) => snapshot.next_chunk(),
        }
    }
}

impl OpenSave {
    fn encode_next(&mut self) -> Result<(), RpcError> {
        let mut data = BytesMut::new();
        while let Some(source) = &mut self.source
            && data.len() < PART_LEN_AIM
        {
            match source.next_chunk()? {
                Some(chunk) => data.extend_from_slice(&chunk),
                None => self.source = None,
            }
        }
        (self.last, self.next) = (data.freeze(), self.next + 1);
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use state::{ChangeSet, LogCommand, ReplicatedState, WriteOp, snapshot::SnapshotDecoder};

    use super::*;

    fn state() -> ReplicatedState {
        let mut state = ReplicatedState::default();
        for index in 1..=30 {
            let key = format!("k{index}").as_str().into();
            let value = vec![7; 100_000].into();
            let set = WriteOp::KvSet { key, value, flags: 0, cas: None };
            state.apply(index, &LogCommand::new(None, &set), &mut ChangeSet::default()).unwrap();
        }
        state
    }

    fn source() -> SnapshotSource {
        SnapshotSource::Encoder(SnapshotEncoder::new(state(), 7).into())
    }

    #[tokio::test]
    async fn the_parts_of_a_snapshot_are_complete_and_can_be_repeated() {
        let saves = OpenSaves::default();
        let id = saves.begin(source(), true).unwrap();
        let mut decoder = SnapshotDecoder::default();
        let mut number = 0;
        loop {
            let (data, more) = saves.part(id, number).unwrap();
            assert_eq!(saves.part(id, number), Ok((data.clone(), more)));
            decoder.feed(&data).unwrap();
            number += 1;
            if !more {
                break;
            }
        }
        assert!(number > 2);
        assert_eq!(decoder.finish().unwrap(), (state(), 7));
        assert!(saves.part(id, 0).is_err() && saves.part(id, number + 1).is_err());
    }

    #[tokio::test(start_paused = true)]
    async fn unused_snapshots_end() {
        let saves = OpenSaves::default();
        let begin = || saves.begin(source(), true);
        let ids: Vec<u64> = (0..SAVES_MAX).map(|_| begin().unwrap()).collect();
        assert!(matches!(begin(), Err(RpcError::Busy(_))));
        tokio::time::sleep(IDLE_TIMEOUT / 2).await;
        saves.part(ids[0], 0).unwrap();
        tokio::time::sleep(IDLE_TIMEOUT * 3 / 4).await;
        assert!(saves.part(ids[0], 1).is_ok() && saves.part(ids[1], 0).is_err());
        assert!(begin().is_ok());
    }
}
