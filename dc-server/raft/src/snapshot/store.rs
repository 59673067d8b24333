//! Creates, stores and restores the snapshots of this server.
//!
//! A run of Raft lasts from opening the log to closing it; a new run follows each storage failure.
//! A partial file (`*.part`) is one that is still being written or received.

use std::{io, sync::Arc};

use bytes::Bytes;
use parking_lot::Mutex;
use state::{
    ReplicatedState,
    snapshot::{SnapshotDecoder, SnapshotEncoder, SnapshotFormatError},
};

use super::SnapshotFile;
use crate::{
    disk::{Disk, StoredLogState},
    protocol::SnapshotMeta,
};

/// Number of snapshots to keep. If the newest is damaged, the previous one replaces it, provided
/// that the log still has the entries in between.
const SNAPSHOTS_KEPT: usize = 2;

/// Size in bytes of the chunks in which snapshot files are read, written and sent.
pub const CHUNK_LEN: usize = 1024 * 1024;

const SUFFIX: &str = ".snap";

/// Suffix of files that are being written.
const PARTIAL_SUFFIX: &str = ".part";

#[derive(Debug, thiserror::Error)]
pub enum SnapshotError {
    #[error("cannot read the snapshots at {location}: {source}")]
    Io { location: String, source: io::Error },
    #[error(
        "{location} is {source}, and there is no older snapshot that the log continues. If a majority of \
         the other servers is healthy, remove the data directory, so that this server joins again as a new one. \
         Otherwise, restore the file from a backup"
    )]
    Damaged { location: String, source: SnapshotFormatError },
    /// The log was compacted, and the snapshot of the removed entries is gone.
    #[error(
        "the log at {location} was compacted up to entry {purged}, but the snapshot with these entries is missing"
    )]
    Missing {
        location: String,
        /// The last entry that was removed from the log.
        purged: u64,
    },
}

/// The snapshots on a disk; clones share what is known about them.
#[derive(Clone)]
pub struct SnapshotStore {
    disk: Arc<dyn Disk>,
    /// The number of the current run. It is part of the names of partial files, because an earlier
    /// run may still be writing its own if the disk did not respond.
    run: u64,
    newest: Arc<Mutex<Option<(SnapshotMeta, SnapshotFile)>>>,
}

impl SnapshotStore {
    pub fn new(disk: Arc<dyn Disk>, run: u64) -> Self {
        Self { disk, run, newest: Arc::default() }
    }

    pub fn disk(&self) -> &Arc<dyn Disk> {
        &self.disk
    }

    pub fn newest(&self) -> Option<(SnapshotMeta, SnapshotFile)> {
        self.newest.lock().clone()
    }

    /// Returns the length of the newest snapshot file in bytes; 0 if there is none.
    pub fn newest_len(&self) -> u64 {
        let newest = self.newest.lock();
        newest.as_ref().map_or(0, |(_, file)| file.len)
    }

    /// Returns the index of the last entry in the snapshot that will be deleted when the next one
    /// is published. `None` if too few snapshots exist for that, or if the disk fails.
    pub async fn next_replaced(&self) -> Option<u64> {
        let name = self.names().await.ok()?.into_iter().nth(SNAPSHOTS_KEPT - 1)?;
        name.split_once('-')?.0.parse().ok()
    }

    /// Returns the name of a file that is still being written: `building-3.part` if `what` is
    /// `building` in run 3. A process starts another run of Raft after each storage failure, while the
    /// previous run may still be writing its files.
    pub fn partial_name(&self, what: &str) -> String {
        format!("{what}-{}{PARTIAL_SUFFIX}", self.run)
    }

    /// Removes all partial files, so it must be called before this run writes one. They only waste space,
    /// so the server can start even if this fails.
    async fn remove_partial_files(&self) -> io::Result<()> {
        for (name, _) in self.disk.list().await? {
            if name.ends_with(PARTIAL_SUFFIX) {
                self.disk.remove(&name).await?;
            }
        }
        Ok(())
    }

    /// Reads the newest undamaged snapshot from which the log `found` continues, and records it as
    /// the newest. Without such a snapshot, returns `None` if the log still has all entries from
    /// the first, or if there are neither entries nor snapshots; otherwise fails. Has to be called
    /// at the start of a run, because it also removes all partial files.
    pub async fn restore(
        &self,
        found: &StoredLogState,
    ) -> Result<Option<(SnapshotMeta, Arc<ReplicatedState>)>, SnapshotError> {
        if let Err(error) = self.remove_partial_files().await {
            tracing::warn!(%error, "cannot remove an incomplete snapshot");
        }
        let names = self.names().await.map_err(|source| {
            let location = self.disk.location("");
            SnapshotError::Io { location, source }
        })?;

        let mut damaged = None;
        for name in names {
            match self.read(&name).await {
                Ok((state, meta, len)) => {
                    let last = meta.last_log_id.map(|last| last.index);
                    if found.purged.is_some_and(|purged| Some(purged.index) > last) {
                        break;
                    }
                    let state = Arc::new(state);
                    self.set_newest(meta.clone(), SnapshotFile { name, len, state: None });
                    return Ok(Some((meta, state)));
                }
                Err(error) => {
                    let location = self.disk.location(&name);
                    let source = match error.downcast::<SnapshotFormatError>() {
                        Ok(source) => source,
                        Err(source) => return Err(SnapshotError::Io { location, source }),
                    };
                    tracing::error!(%location, %source, "cannot read a snapshot");
                    damaged.get_or_insert(SnapshotError::Damaged { location, source });
                }
            }
        }

        match (damaged, &found.purged) {
            (None, None) => Ok(None),
            // The log is complete from its first entry, so no snapshot is needed.
            (Some(_), None) if found.last.is_some() => Ok(None),
            (Some(damaged), _) => Err(damaged),
            (None, Some(purged)) => Err(SnapshotError::Missing {
                location: self.disk.location(""),
                purged: purged.index,
            }),
        }
    }

    pub async fn build(
        &self,
        state: ReplicatedState,
        meta: SnapshotMeta,
    ) -> io::Result<SnapshotFile> {
        let partial = self.partial_name("building");
        let built = self.write(&partial, state, meta).await;
        if built.is_err() {
            // The log may need the space, and the next attempt starts with an empty file anyway.
            drop(self.disk.remove(&partial).await);
        }
        built
    }

    async fn write(
        &self,
        partial: &str,
        state: ReplicatedState,
        meta: SnapshotMeta,
    ) -> io::Result<SnapshotFile> {
        let mut encoder = SnapshotEncoder::new(state, meta.clone());
        let mut len = 0;
        let mut buffered: Vec<Bytes> = Vec::new();
        while let Some(chunk) = encoder.next_chunk().map_err(io::Error::other)? {
            buffered.push(chunk);
            if buffered.iter().map(Bytes::len).sum::<usize>() >= CHUNK_LEN {
                len = self.append(partial, len, std::mem::take(&mut buffered)).await?;
            }
        }
        len = self.append(partial, len, buffered).await?;
        let file = SnapshotFile { name: file_name(&meta), len, state: None };
        self.publish(partial, meta, file.clone()).await?;
        Ok(file)
    }

    async fn append(&self, partial: &str, offset: u64, chunks: Vec<Bytes>) -> io::Result<u64> {
        let data: Bytes = chunks.concat().into();
        let end = offset + data.len() as u64;
        self.disk.append(partial, offset, data).await?;
        Ok(end)
    }

    /// Makes the complete file `from` durable and renames it to `file.name`. Records it as the newest
    /// snapshot unless a newer one is known, and removes all but the newest two snapshots.
    pub async fn publish(
        &self,
        from: &str,
        meta: SnapshotMeta,
        file: SnapshotFile,
    ) -> io::Result<()> {
        self.disk.publish(from, &file.name).await?;
        self.set_newest(meta, SnapshotFile { state: None, ..file });
        for name in self.names().await?.into_iter().skip(SNAPSHOTS_KEPT) {
            self.disk.remove(&name).await?;
        }
        Ok(())
    }

    /// Reads and decodes a snapshot file. Returns its state, its metadata and its length in bytes.
    /// A damaged or incomplete file fails with `InvalidData`.
    pub async fn read(&self, name: &str) -> io::Result<(ReplicatedState, SnapshotMeta, u64)> {
        let invalid = |error| io::Error::new(io::ErrorKind::InvalidData, error);
        let mut decoder = SnapshotDecoder::default();
        let mut offset = 0;
        loop {
            let chunk = self.disk.read(name, offset, CHUNK_LEN).await?;
            if chunk.is_empty() {
                break;
            }
            offset += chunk.len() as u64;
            decoder.feed(&chunk).map_err(invalid)?;
        }
        let (state, meta) = decoder.finish().map_err(invalid)?;
        Ok((state, meta, offset))
    }

    /// Returns the names of the snapshots, newest first.
    async fn names(&self) -> io::Result<Vec<String>> {
        let files = self.disk.list().await?;
        let names = files.into_iter().map(|(name, _)| name);
        let mut names: Vec<String> = names.filter(|name| name.ends_with(SUFFIX)).collect();
        names.reverse();
        Ok(names)
    }

    /// Records a snapshot as the newest one, unless a newer one is known: a received snapshot may
    /// be late.
    fn set_newest(&self, meta: SnapshotMeta, file: SnapshotFile) {
        let mut newest = self.newest.lock();
        if newest.as_ref().is_none_or(|(known, _)| known.last_log_id <= meta.last_log_id) {
            *newest = Some((meta, file));
        }
    }
}

/// Returns the file name of a snapshot: its last index and term, padded with zeros so that names
/// sort from the oldest snapshot to the newest.
pub(super) fn file_name(meta: &SnapshotMeta) -> String {
    let (index, term) =
        meta.last_log_id.map_or((0, 0), |last| (last.index, last.committed_leader_id().term));
    format!("{index:020}-{term:010}{SUFFIX}")
}
