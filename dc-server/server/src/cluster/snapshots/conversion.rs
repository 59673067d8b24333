//! Converts snapshots of Consul to those of Causeway, and the state to a snapshot for Consul.
//!
//! A client transfers a snapshot of Consul to the leader, which keeps it in memory until it is complete.
//! The client then receives the converted snapshot, and restores it like any other. So the other
//! servers do not need to know the format of Consul. A compressed snapshot of Causeway takes the
//! same route, and is only decompressed.

use std::{
    collections::VecDeque,
    io::{self, BufWriter, Read, Write},
    sync::Arc,
    time::Duration,
};

use api::rpc::{RpcError, snapshot::ConversionReport};
use bytes::{Buf, Bytes};
use flate2::read::MultiGzDecoder;
use parking_lot::Mutex;
use state::{
    consul_snapshot::{self, ExportSource},
    restore::ABANDONED,
    snapshot::{SnapshotEncoder, gzip},
};
use tokio::{
    task::spawn_blocking,
    time::{Instant, sleep_until},
};
use tracing::{info, warn};
use uuid::Uuid;

use super::{SnapshotSource, Snapshots, invalid, upload_in_progress};

/// Maximum size of a compressed snapshot. Larger ones would not fit into memory either.
const IMPORT_LEN_MAX: usize = 4 * 1024 * 1024 * 1024;

/// Longest pause between two parts, as for other snapshots.
const IDLE_TIMEOUT: Duration = Duration::from_secs(120);

/// Size of the chunks of an encoded snapshot.
const CHUNK_LEN: usize = 256 * 1024;

/// The snapshot of Consul that a client is transferring. Another one replaces it, except in a dry run: the client of the
/// first one may be gone. Clones share it.
#[derive(Debug, Clone, Default)]
pub(super) struct PendingImport(Arc<Mutex<Option<ImportParts>>>);

#[derive(Debug)]
pub(super) struct ImportParts {
    id: Uuid,
    parts: VecDeque<Bytes>,
    len: usize,
    used: Instant,
}

impl PendingImport {
    pub(super) fn add(
        &self,
        id: Uuid,
        part: u32,
        data: Bytes,
        is_dry_run: bool,
    ) -> Result<(), RpcError> {
        let mut pending = self.0.lock();
        let used = Instant::now();
        match &mut *pending {
            Some(import) if import.id == id && (part as usize) < import.parts.len() => {}
            Some(import) if import.id == id && part as usize == import.parts.len() => {
                import.len += data.len();
                if import.len > IMPORT_LEN_MAX {
                    *pending = None;
                    return Err(invalid(format!("larger than {IMPORT_LEN_MAX} bytes")));
                }
                import.parts.push_back(data);
                import.used = used;
            }
            Some(_) if is_dry_run => return Err(upload_in_progress()),
            _ if part == 0 => {
                let len = data.len();
                *pending = Some(ImportParts { id, parts: VecDeque::from([data]), len, used });
                tokio::spawn(self.clone().remove_when_idle(id));
            }
            _ => return Err(RpcError::Failed(ABANDONED.to_owned())),
        }
        Ok(())
    }

    /// Returns the transferred snapshot if it is complete.
    fn take(&self, id: Uuid, parts: u32) -> Result<ImportParts, RpcError> {
        let is_complete =
            |import: &mut ImportParts| import.id == id && import.parts.len() == parts as usize;
        let import = self.0.lock().take_if(is_complete);
        import.ok_or_else(|| RpcError::Failed(ABANDONED.to_owned()))
    }

    pub(super) fn remove(&self, id: Uuid) {
        self.0.lock().take_if(|import| import.id == id);
    }

    async fn remove_when_idle(self, id: Uuid) {
        loop {
            let used = self.0.lock().as_ref().filter(|import| import.id == id).map(|it| it.used);
            let Some(end) = used.map(|used| used + IDLE_TIMEOUT) else { return };
            if end <= Instant::now() {
                self.remove(id);
                return;
            }
            sleep_until(end).await;
        }
    }
}

/// Each part is released when it was read.
impl Read for ImportParts {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        self.parts.pop_front_if(|part| part.is_empty());
        let Some(part) = self.parts.front_mut() else { return Ok(0) };
        let len = part.len().min(buffer.len());
        part.copy_to_slice(&mut buffer[..len]);
        Ok(len)
    }
}

/// A compressed snapshot of Causeway, which is decompressed while the client receives it.
#[derive(Debug)]
pub(super) struct GzippedSnapshot {
    decoder: MultiGzDecoder<ImportParts>,
    offset: u64,
}

impl GzippedSnapshot {
    /// Returns `None` after the last chunk.
    pub(super) fn next_chunk(&mut self) -> Result<Option<Bytes>, RpcError> {
        let mut chunk = Vec::with_capacity(CHUNK_LEN);
        let read = self.decoder.by_ref().take(CHUNK_LEN as u64).read_to_end(&mut chunk);
        self.offset += chunk.len() as u64;
        read.map_err(|error| invalid(gzip::damaged(self.offset, &error)))?;
        Ok((!chunk.is_empty()).then(|| chunk.into()))
    }
}

/// Collects what is written.
#[derive(Default)]
struct Chunks(VecDeque<Bytes>);

impl Write for Chunks {
    fn write(&mut self, data: &[u8]) -> io::Result<usize> {
        self.0.push_back(Bytes::copy_from_slice(data));
        Ok(data.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

impl Snapshots {
    /// Converts a transferred gzip file. There is only a report for a snapshot of Consul.
    pub(super) async fn convert(
        &self,
        id: Uuid,
        parts: u32,
    ) -> Result<(SnapshotSource, Option<ConversionReport>), RpcError> {
        let import = self.import.take(id, parts)?;
        if import.parts.front().is_some_and(|start| gzip::is_gzipped(start)) {
            let snapshot = GzippedSnapshot { decoder: MultiGzDecoder::new(import), offset: 0 };
            return Ok((SnapshotSource::Gzipped(snapshot.into()), None));
        }
        let (source, report) = self.convert_from_consul(import).await?;
        Ok((source, Some(report)))
    }

    async fn convert_from_consul(
        &self,
        import: ImportParts,
    ) -> Result<(SnapshotSource, ConversionReport), RpcError> {
        let converted = spawn_blocking(move || consul_snapshot::read(import)).await;
        let converted = converted.map_err(|error| RpcError::Failed(error.to_string()))?;
        let mut snapshot = converted.map_err(invalid)?;
        snapshot.state.mark_imported();
        let mut report = snapshot.report;
        let names = &self.context;
        let primary = names.primary.current().dc;
        if primary != names.home {
            report.add_note(format!(
                "configuration entries, policies, roles and global tokens remain as they are: they \
                 belong to the primary datacenter {primary}"
            ));
        }
        info!(records = ?report.converted, "converted a snapshot of Consul");
        if !report.skipped.is_empty() {
            let skipped = &report.skipped;
            let notes = &report.notes;
            warn!(?skipped, ?notes, "records of Consul will not be restored");
        }
        let encoder = SnapshotEncoder::with_datacenter(snapshot.state, (), snapshot.datacenter);
        Ok((SnapshotSource::Encoder(encoder.into()), report))
    }

    /// Encodes the state of this server for Consul. Returns its index, too.
    pub(super) async fn export_for_consul(
        &self,
    ) -> Result<(SnapshotSource, u64, ConversionReport), RpcError> {
        let (state, meta) = self.context.raft.archived();
        let index = state.applied();
        let term = meta.last_log_id.map_or(1, |last| last.committed_leader_id().term);
        let datacenter = self.context.home.clone();
        let source = ExportSource { state, datacenter, term };
        let report = source.report();
        info!(index, "saving a snapshot for Consul");
        if !report.skipped.is_empty() {
            warn!(skipped = ?report.skipped, names = ?report.notes, "the snapshot lacks records that Consul does not know");
        }
        let encode = move || -> io::Result<Chunks> {
            let mut out = BufWriter::with_capacity(CHUNK_LEN, Chunks::default());
            consul_snapshot::write(&source, &mut out)?;
            out.into_inner().map_err(|error| error.into_error())
        };
        let encoded = spawn_blocking(encode).await.map_err(io::Error::other).flatten();
        let Chunks(chunks) = encoded.map_err(|error| RpcError::Failed(error.to_string()))?;
        Ok((SnapshotSource::Chunks(chunks), index, report))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_dry_run_does_not_replace_the_transfer_of_a_restore() {
        let [restore, dry_run] = [1, 2].map(Uuid::from_u128);
        let pending = PendingImport::default();
        pending.add(restore, 0, Bytes::new(), false).unwrap();

        assert_eq!(pending.add(dry_run, 0, Bytes::new(), true), Err(upload_in_progress()));
        assert!(pending.take(restore, 1).is_ok());
    }
}
